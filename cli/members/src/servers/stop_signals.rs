//! Handles the signals that stop a process.

use futures::future::OptionFuture;
use lote_client::interrupts::IgnoredSignals;
use tokio::signal::unix::{Signal, SignalKind, signal as listen};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopSignal {
    /// Ctrl-C.
    Interrupt,
    /// SIGTERM, as service managers send it.
    Terminate,
}

/// Catches SIGINT and SIGTERM. Until this value exists, either signal ends the process at once.
#[derive(Debug)]
pub struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    pub fn listen() -> anyhow::Result<StopSignals> {
        Ok(StopSignals {
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
        })
    }

    pub async fn next(&mut self) -> StopSignal {
        tokio::select! {
            _ = self.terminate.recv() => StopSignal::Terminate,
            _ = self.interrupt.recv() => StopSignal::Interrupt,
        }
    }
}

/// Also takes the hang-up of a terminal for SIGTERM, for a process that has to clean up.
#[derive(Debug)]
pub(crate) struct StopSignalsAndHangup {
    signals: StopSignals,
    /// `None` if the process was started with `nohup`.
    hangup: Option<Signal>,
}

impl StopSignalsAndHangup {
    pub fn listen() -> anyhow::Result<StopSignalsAndHangup> {
        let kind = SignalKind::hangup();
        let is_ignored = IgnoredSignals::read().is_ok_and(|ignored| ignored.contains(kind));
        let hangup = if is_ignored { None } else { Some(listen(kind)?) };
        Ok(StopSignalsAndHangup { signals: StopSignals::listen()?, hangup })
    }

    pub async fn next(&mut self) -> StopSignal {
        let hangup = OptionFuture::from(self.hangup.as_mut().map(Signal::recv));
        tokio::select! {
            signal = self.signals.next() => signal,
            Some(_) = hangup => StopSignal::Terminate,
        }
    }
}

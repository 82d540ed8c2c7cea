//! Handles the signals that stop a process.

use futures::future::OptionFuture;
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
        let hangup = if is_hangup_ignored() { None } else { Some(listen(SignalKind::hangup())?) };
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

fn is_hangup_ignored() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());

    let bit = 1 << (SignalKind::hangup().as_raw_value() - 1);
    mask.is_some_and(|mask| mask & bit != 0)
}

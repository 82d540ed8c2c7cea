//! The signals that end a command.

use anyhow::Context;
use procfs::FromRead;
use procfs::process::Stat;
use signal_hook::consts::SIGINT;
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;
use std::sync::{Mutex, PoisonError};
use std::task::Poll;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The `si_code` of a signal that no process has sent, such as the terminal's for Ctrl-C.
const SI_KERNEL: i32 = 0x80;

/// Each SIGINT that the process has caught, with its origin, which tokio does not report.
static CAUGHT: Mutex<Option<SignalsInfo<WithRawSiginfo>>> = Mutex::new(None);

/// Catches the signals that end a command: SIGINT, SIGTERM and SIGHUP. A signal ignored at
/// start-up, as by `nohup`, stays ignored.
#[derive(Debug)]
pub struct Interrupts(Vec<(Signal, u8)>);

impl Interrupts {
    pub fn listen() -> anyhow::Result<Interrupts> {
        let ignored =
            IgnoredSignals::read().context("could not check which signals are ignored")?;

        let kinds = [SignalKind::hangup(), SignalKind::interrupt(), SignalKind::terminate()];
        let signals = kinds.into_iter().filter(|kind| !ignored.contains(*kind));
        let exit_code =
            |kind: SignalKind| u8::try_from(128 + kind.as_raw_value()).unwrap_or(u8::MAX);
        let signals = signals.map(|kind| anyhow::Ok((listen(kind)?, exit_code(kind))));
        Ok(Interrupts(signals.collect::<anyhow::Result<Vec<_>>>()?))
    }

    /// Waits for a signal, and returns the exit code that shells report for it.
    pub async fn next(&mut self) -> u8 {
        std::future::poll_fn(|context| {
            let received = self
                .0
                .iter_mut()
                .find_map(|(signal, code)| signal.poll_recv(context).is_ready().then_some(*code));
            received.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

/// The signals that this process ignores. Read them before listening, which replaces the setting.
#[derive(Debug, Clone, Copy)]
pub struct IgnoredSignals {
    /// Signal number 1 is the lowest bit.
    mask: u64,
}

impl IgnoredSignals {
    pub fn read() -> std::io::Result<IgnoredSignals> {
        let own = Stat::from_file("/proc/self/stat").map_err(std::io::Error::other)?;
        Ok(IgnoredSignals { mask: own.sigignore })
    }

    pub fn contains(self, kind: SignalKind) -> bool {
        self.mask & (1 << (kind.as_raw_value() - 1)) != 0
    }
}

fn listen(kind: SignalKind) -> std::io::Result<Signal> {
    let mut caught = CAUGHT.lock().unwrap_or_else(PoisonError::into_inner);
    if kind == SignalKind::interrupt() && caught.is_none() {
        *caught = Some(SignalsInfo::new([SIGINT])?);
    }
    signal(kind)
}

/// Waits for SIGINT, from the terminal or from `kill`.
pub async fn ctrl_c() -> std::io::Result<()> {
    listen(SignalKind::interrupt())?.recv().await;
    Ok(())
}

/// Ends the process with SIGINT if it has caught one from the terminal. A shell takes any exit
/// code, even 130, to mean that the command has dealt with Ctrl-C, and continues its script.
pub fn die_if_ctrl_c_was_typed() {
    let mut caught = CAUGHT.lock().unwrap_or_else(PoisonError::into_inner);
    if caught.iter_mut().flat_map(SignalsInfo::pending).any(|info| info.si_code == SI_KERNEL) {
        // This fails only for an unknown signal.
        let _ = signal_hook::low_level::emulate_default_handler(SIGINT);
    }
}

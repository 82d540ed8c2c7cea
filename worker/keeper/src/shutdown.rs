//! How the keeper learns that its machine shuts down, and which exits the shutdown may have caused.
//!
//! systemd stops the tasks' scope with [`SCOPE_SIGNAL`], which only the keeper heeds, so the keeper
//! alone ends the tasks. Any other shutdown sends SIGTERM to all processes, in no fixed order. A
//! task may then exit just before the keeper gets its signal, even with code 0. So the keeper holds
//! back such an exit for a moment, and blames the shutdown if SIGTERM arrives meanwhile.

use super::wire::{Cause, Exit};
use super::{Keeper, sys};
use std::sync::Arc;

/// Processes ignore this signal by default.
pub const SCOPE_SIGNAL: i32 = libc::SIGURG;

const TERMINATED: i32 = 128 + libc::SIGTERM;
/// How long the exit of a process that died of SIGTERM is held back.
const TERMINATED_DOUBT_MS: u64 = 1_000;
/// Many programs handle SIGTERM, so the delay of their exits has to be cheap: a tenth of the run
/// time, up to this limit.
const HANDLED_DOUBT_MAX_MS: u64 = 500;
/// The exit of a shorter task with a handler is reported at once.
pub const SHORT_TASK_MS: u64 = 1_000;

/// Why the keeper ends all attempts and exits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shutdown {
    /// The worker has asked for it, or is gone for good.
    OfKeeper { grace_ms: u64 },
    /// A signal has arrived. Each attempt gets its own grace period.
    OfMachine,
}

/// Until when a SIGTERM to the keeper explains this exit; `None` if no shutdown can have caused it.
pub fn doubted_until_ms(exit: &Exit, handles_sigterm: bool) -> Option<u64> {
    if exit.cause != Cause::Itself {
        return None;
    }
    if exit.exit_code == TERMINATED {
        return Some(exit.ended_ms + TERMINATED_DOUBT_MS);
    }

    let run_ms = exit.ended_ms.saturating_sub(exit.started_ms);
    (handles_sigterm && run_ms >= SHORT_TASK_MS)
        .then(|| exit.ended_ms + HANDLED_DOUBT_MAX_MS.min(run_ms / 10))
}

/// The body of the thread that receives the keeper's signals.
pub(super) fn watch_signals(keeper: &Arc<Keeper>) {
    while let Ok(signal) = sys::wait_for_termination() {
        // The keeper must survive the hang-up of a terminal.
        if signal == libc::SIGHUP {
            continue;
        }

        let now_ms = sys::boottime_ms();
        let table = &mut keeper.lock().table;
        if signal == libc::SIGTERM {
            table.terminated_ms.get_or_insert(now_ms);
        }
        table.shutdown.get_or_insert(Shutdown::OfMachine);
        table.tell_shutdown();
        keeper.writer.notify_all();
        keeper.warden.notify_one();
    }
}

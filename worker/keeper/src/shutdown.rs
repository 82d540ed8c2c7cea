//! How the keeper learns that its machine shuts down, and which exits the shutdown may have caused.
//!
//! systemd stops the tasks' scope with [`SCOPE_SIGNAL`], which only the keeper heeds, so the keeper
//! alone ends the tasks. Any other shutdown sends SIGTERM to all processes, in no fixed order. A
//! task may then exit just before the keeper gets its signal, even with code 0. So the keeper holds
//! back such an exit for a moment, and blames the shutdown if SIGTERM arrives meanwhile.

use super::protocol::wire::{AttemptExit, ExitCause};
use super::{Keeper, sys};
use std::sync::Arc;

/// Processes ignore this signal by default.
pub const SCOPE_SIGNAL: i32 = libc::SIGURG;

const SIGTERM_EXIT_CODE: i32 = 128 + libc::SIGTERM;
/// How long the exit of a process that died of SIGTERM is held back.
const SIGTERM_HOLD_MS: u64 = 1_000;
/// Many programs handle SIGTERM, so the delay of their exits has to be cheap: a tenth of the run
/// time, up to this limit.
const HANDLED_SIGTERM_HOLD_MAX_MS: u64 = 500;
/// The exit of a shorter task with a handler is reported at once.
pub const SHORT_TASK_MS: u64 = 1_000;

/// Why the keeper ends all attempts and exits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShutdownReason {
    /// The worker has asked for it, or is gone for good.
    Keeper { grace_ms: u64 },
    /// A signal has arrived. Each attempt gets its own grace period.
    Machine,
}

/// Until when a SIGTERM to the keeper explains this exit; `None` if no shutdown can have caused it.
pub fn hold_until_ms(exit: &AttemptExit, handles_sigterm: bool) -> Option<u64> {
    if exit.cause != ExitCause::Itself {
        return None;
    }
    if exit.exit_code == SIGTERM_EXIT_CODE {
        return Some(exit.ended_ms + SIGTERM_HOLD_MS);
    }

    let run_ms = exit.ended_ms.saturating_sub(exit.started_ms);
    (handles_sigterm && run_ms >= SHORT_TASK_MS)
        .then(|| exit.ended_ms + HANDLED_SIGTERM_HOLD_MAX_MS.min(run_ms / 10))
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
        table.shutdown.get_or_insert(ShutdownReason::Machine);
        table.report_shutdown();
        keeper.wake_writer.notify_all();
        keeper.wake_warden.notify_one();
    }
}

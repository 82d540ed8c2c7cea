//! Reaps the keeper's children, and keeps the exits of attempts until the worker acknowledges them.

use super::attempt_table::{AttemptEnding, ChildExit, Reaped};
use super::launch::spawn::ProcessHandles;
use super::monitoring::process_tree;
use super::protocol::wire::{AttemptExit, ExitCause};
use super::task_logs::{Completion, LogsId};
use super::{Keeper, KeeperState, sys};
use rustix::io::Errno;
use rustix::process::{WaitId, WaitIdOptions, waitid};

/// The grace period for processes that remain after an attempt's main process has exited.
pub const LEFTOVER_GRACE_MS: u64 = 5_000;
/// `__WNOTHREAD`: wait only for children of the calling thread.
const WAIT_NO_THREAD: u32 = 0x2000_0000;

impl Keeper {
    /// Reaps all child processes. Runs on the main thread.
    pub(super) fn run_reaper(&self) {
        loop {
            let started_count = {
                let state = self.lock();
                if state.is_finished {
                    return;
                }
                state.table.started_count
            };

            match sys::wait_for_exit() {
                Ok(Some(process)) => self.reap(process),
                Ok(None) => {}
                // No child at all: wait for the next one to be started.
                Err(_) => {
                    let mut state = self.lock();
                    while !state.is_finished && state.table.started_count == started_count {
                        self.wake_reaper.wait(&mut state);
                    }
                }
            }
        }
    }

    fn reap(&self, process: u32) {
        let now_ms = sys::boottime_ms();
        let may_be_doubted = self.lock().table.may_hold_exit(process, now_ms);
        let handles_sigterm = may_be_doubted && process_tree::handles_sigterm(process);

        if self.helpers.forget(process) {
            self.on_helper_exit(process);
        }

        let Some(child) = sys::reap(process) else { return };
        let has_orphans = has_live_orphans();
        let end = ChildExit {
            exit_code: exit_code(child.status),
            usage: child.usage,
            peak_mib: child.peak_mib,
            result_properties: child.result_properties(),
            has_orphans,
            handles_sigterm,
        };

        let mut state = self.lock();
        state.pid_records.remove(process);
        match state.table.record_reaped(process, end, now_ms) {
            Reaped::Main(key) => self.on_main_exit(&mut state, &key, has_orphans, now_ms),
            Reaped::Other => _ = self.wake_warden.notify_one(),
        }
    }

    /// Handles the exit of the main process of attempt `key`.
    pub(super) fn on_main_exit(
        &self,
        state: &mut KeeperState,
        key: &str,
        has_orphans: bool,
        now_ms: u64,
    ) {
        let has_orphans =
            has_orphans || state.table.entries.get(key).is_some_and(|entry| entry.has_guests);
        let ends_all =
            state.table.entries.get(key).is_some_and(|e| !e.leave_children || e.ending.is_some());

        if has_orphans && !ends_all {
            self.complete_logs_of(state, key, Completion::KeepOpen);
            if let Some(exit) = state.table.linger(key, now_ms) {
                self.record_exit(state, &exit);
            }
        } else if has_orphans {
            let Some(entry) = state.table.entries.get_mut(key) else { return };
            if entry.begin_leftover_wait(now_ms) {
                self.wake_leftover_watch.notify_one();
            } else {
                entry.ending.get_or_insert_with(|| {
                    AttemptEnding::new(ExitCause::Itself, LEFTOVER_GRACE_MS)
                });
                self.wake_warden.notify_one();
            }
        } else {
            self.finish(state, key, 0, now_ms);
        }
    }

    /// Called when no process of `key` is left. Runs the attempt's clean-up command, if needed,
    /// then records and reports the exit.
    pub(super) fn finish(&self, state: &mut KeeperState, key: &str, survivors: u32, now_ms: u64) {
        if survivors == 0
            && let Some(clean_up) = state.table.begin_clean_up(key)
        {
            state.spawn_queue.push_back((clean_up, ProcessHandles::default()));
            self.wake_spawner.notify_one();
            return;
        }

        self.check_kernel_oom(state, key);
        self.release_observer(state, key, now_ms);
        self.release(state, key, survivors == 0);
        self.complete_logs_of(state, key, Completion::Close);
        if let Some(exit) = state.table.finish(key, survivors, now_ms) {
            self.record_exit(state, &exit);
        }
        self.wake_warden_for_exits(state);
    }

    pub(super) fn complete_logs_of(&self, state: &KeeperState, key: &str, completion: Completion) {
        if let Some(logs) = state.table.entries.get(key).and_then(|entry| entry.logs) {
            self.logs.complete(logs, completion);
        }
    }

    /// Reports the exit that has waited for these logs. Call this without the lock.
    pub(super) fn on_logs_complete(&self, key: &str, logs: LogsId, failure_code: Option<i32>) {
        let mut state = self.lock();
        if let Some(exit) = state.table.on_logs_complete(key, logs, failure_code) {
            self.record_exit(&mut state, &exit);
        }
        self.wake_warden_for_exits(&state);
    }

    /// The warden records an exit that is held back, and ends the keeper after its last exit.
    fn wake_warden_for_exits(&self, state: &KeeperState) {
        if state.table.next_release_ms().is_some() || state.table.shutdown.is_some() {
            self.wake_warden.notify_one();
        }
    }

    pub(super) fn record_exit(&self, state: &mut KeeperState, exit: &AttemptExit) {
        state.records.add_exit(&exit.key);
        self.request_recording(state);

        // The recorder sends the exit, unless it is stuck on a disk that hangs.
        if state.records.is_writing() {
            self.wake_writer.notify_all();
        }
    }

    pub(super) fn forget_exit(&self, state: &mut KeeperState, key: &str) {
        state.table.exited.remove(key);
        state.table.awaited.remove(key);
        state.table.main_exits.remove(key);
        state.terminals.remove(key);
        state.records.remove_exit(key);
    }
}

fn exit_code(status: i32) -> i32 {
    if libc::WIFEXITED(status) {
        libc::WEXITSTATUS(status)
    } else if libc::WIFSIGNALED(status) {
        128 + libc::WTERMSIG(status)
    } else {
        128
    }
}

/// Reaps dead re-parented processes, and returns whether any are still alive. Call it only on the
/// main thread.
fn has_live_orphans() -> bool {
    let options = WaitIdOptions::EXITED
        | WaitIdOptions::NOHANG
        | WaitIdOptions::from_bits_retain(WAIT_NO_THREAD);
    loop {
        match waitid(WaitId::All, options) {
            Ok(Some(_)) | Err(Errno::INTR) => {}
            Ok(None) => return true,
            Err(_) => return false,
        }
    }
}

//! Reaps the keeper's children, and keeps the exits of attempts on disk until the worker
//! acknowledges them.

use super::spawn::ProcessHandles;
use super::table::{Ending, MainEnd, Reaped};
use super::wire::{Cause, Exit};
use super::{Keeper, State, say, sys, tree};
use rustix::io::Errno;
use rustix::process::{WaitId, WaitIdOptions, waitid};

/// The grace period for processes that remain after an attempt's main process has exited.
pub const LEFTOVER_GRACE_MS: u64 = 5_000;
/// The exit journal is compacted once it reaches this size and has doubled since the last
/// compaction.
const RECORDS_KEPT_BYTES: u64 = 64 * 1024;
/// `__WNOTHREAD`: wait only for children of the calling thread.
const WAIT_NO_THREAD: u32 = 0x2000_0000;

impl Keeper {
    /// Reaps all child processes. Runs on the main thread.
    pub(super) fn run_reaper(&self) {
        loop {
            let started = {
                let state = self.lock();
                if state.finished {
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
                    while !state.finished && state.table.started_count == started {
                        self.reaper.wait(&mut state);
                    }
                }
            }
        }
    }

    fn reap(&self, process: u32) {
        let now_ms = sys::boottime_ms();
        let may_be_doubted = self.lock().table.may_doubt_exit_of(process, now_ms);
        let handles_sigterm = may_be_doubted && tree::handles_sigterm(process);

        let Some(child) = sys::reap(process) else { return };
        let orphans = orphans_live();
        let end = MainEnd {
            exit_code: exit_code(child.status),
            usage: child.usage,
            peak_mib: child.peak_mib,
            members: child.members(),
            orphans,
            handles_sigterm,
        };

        let mut state = self.lock();
        state.mains.remove(process);
        match state.table.reaped(process, end, now_ms) {
            Reaped::Main(key) => self.main_ended(&mut state, &key, orphans, now_ms),
            Reaped::Other => _ = self.warden.notify_one(),
        }
    }

    /// Handles the exit of the main process of attempt `key`.
    pub(super) fn main_ended(&self, state: &mut State, key: &str, orphans: bool, now_ms: u64) {
        let orphans = orphans || state.table.entries.get(key).is_some_and(|entry| entry.has_guests);
        let ends_all =
            state.table.entries.get(key).is_some_and(|e| !e.leave_children || e.ending.is_some());

        if orphans && !ends_all {
            if let Some(exit) = state.table.linger(key, now_ms) {
                self.record(state, &exit);
            }
        } else if orphans {
            if let Some(entry) = state.table.entries.get_mut(key) {
                entry.ending.get_or_insert_with(|| Ending::new(Cause::Itself, LEFTOVER_GRACE_MS));
            }
            self.warden.notify_one();
        } else {
            self.finish(state, key, 0, now_ms);
        }
    }

    /// Called when no process of `key` is left. Runs the attempt's clean-up command, if needed,
    /// then records and reports the exit.
    pub(super) fn finish(&self, state: &mut State, key: &str, survivors: u32, now_ms: u64) {
        if survivors == 0
            && let Some(clean_up) = state.table.begin_clean_up(key)
        {
            state.spawns.push_back((clean_up, ProcessHandles::default()));
            self.spawner.notify_one();
            return;
        }

        self.ask_kernel_about_memory(state, key);
        self.release(state, key, survivors == 0);
        match state.table.finish(key, survivors, now_ms) {
            Some(exit) => self.record(state, &exit),
            // The warden records an exit that is held back.
            None => _ = self.warden.notify_one(),
        }
    }

    pub(super) fn record(&self, state: &mut State, exit: &Exit) {
        // Report the exit even if a full disk prevents recording it. The exit is lost only if both
        // keeper and worker die before the disk has space again.
        if let Err(error) = state.records.append(std::slice::from_ref(exit)) {
            if state.unrecorded.is_empty() {
                say(&format!("exit of `{}` not recorded, tried again: {error}", exit.key));
            }
            state.unrecorded.insert(exit.key.clone());
        }
        self.writer.notify_all();
    }

    /// Retries writing the unacknowledged exits that could not be recorded earlier.
    pub(super) fn record_again(&self, state: &mut State) {
        if state.unrecorded.is_empty() {
            return;
        }

        let held = state.unrecorded.iter().filter_map(|key| state.table.exited.get(key));
        let exits: Vec<Exit> = held.map(|(exit, _)| exit.clone()).collect();
        if state.records.append(&exits).is_ok() {
            say(&format!("{} exits are recorded late", exits.len()));
            state.unrecorded.clear();
        }
    }

    pub(super) fn forget_exit(&self, state: &mut State, key: &str) {
        state.table.exited.remove(key);
        state.table.awaited.remove(key);
        state.table.ends.remove(key);
        state.terminals.remove(key);
        state.unrecorded.remove(key);

        if state.records.length() > RECORDS_KEPT_BYTES.max(2 * state.compacted_bytes) {
            self.compact(state);
        }
    }

    /// Rewrites the journal with only the unacknowledged exits. There are always some while tasks
    /// upload their output.
    fn compact(&self, state: &mut State) {
        let held: Vec<Exit> = state.table.exited.values().map(|(exit, _)| exit.clone()).collect();
        state.unrecorded.clear();
        if let Err(error) = state.records.keep(&held) {
            say(&format!("{} exits are not recorded, tried again: {error}", held.len()));
            state.unrecorded = held.into_iter().map(|exit| exit.key).collect();
        }
        state.compacted_bytes = state.records.length();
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
fn orphans_live() -> bool {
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

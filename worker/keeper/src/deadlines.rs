//! The warden thread: enforces deadlines, ends attempts, and shuts the keeper down.
//!
//! To end an attempt, the warden sends SIGTERM (and SIGCONT, for stopped processes) to all its
//! processes and waits for the grace period. It then sends SIGKILL until two searches in a row find
//! no process. One search is not enough: it reads the processes one by one, and can miss a process
//! that forks and exits during the search.

use super::attempt_table::{AttemptEntry, AttemptTable};
use super::exits::LEFTOVER_GRACE_MS;
use super::monitoring::process_tree;
use super::protocol::wire::{ExitCause, KeeperEvent};
use super::shutdown::ShutdownReason;
use super::{EXIT_DELAY, Keeper, KeeperState};
use parking_lot::MutexGuard;
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::Duration;

/// Longest pause between checks of the clock and the directory.
const POLL_INTERVAL_MAX_MS: u64 = 1_000;
/// The time between SIGTERM and SIGKILL when the host's lease expires. It is short, because the
/// leader waits only a further tenth of a lease plus a second.
const DEADLINE_GRACE_MS: u64 = 200;
/// A process that survives SIGKILL this long is stuck in the kernel; the attempt's exit is then
/// reported with a count of survivors.
const UNKILLABLE_AFTER_MS: u64 = 10_000;
/// An observer is killed if a main process that SIGKILL has hit is not reaped within this time.
const OBSERVER_HANGS_AFTER_MS: u64 = 2_000;
/// The shutdown of a keeper that has lost its directory or its worker.
const UNATTENDED_SHUTDOWN: ShutdownReason = ShutdownReason::Keeper { grace_ms: LEFTOVER_GRACE_MS };

/// The attempts that processes may belong to.
pub(super) fn process_owners(table: &AttemptTable) -> Vec<process_tree::ProcessOwner> {
    let owner = |(key, entry): (&String, &AttemptEntry)| process_tree::ProcessOwner {
        key: key.clone(),
        main_pid: entry.main_pid(),
        started_ms: entry.started_ms,
    };
    table.entries.iter().map(owner).collect()
}

pub(super) fn run(keeper: &Arc<Keeper>) {
    // For each attempt, the number of consecutive searches that found no process after its main
    // process exited.
    let mut empty_searches: BTreeMap<String, u32> = BTreeMap::new();
    let mut pause_ms = 1;
    loop {
        let mut state = keeper.lock();
        let now_ms = super::sys::boottime_ms();
        begin_endings(&mut state, now_ms);
        for exit in state.table.release_held_exits(now_ms) {
            keeper.record_exit(&mut state, &exit);
        }
        keeper.replace_stuck_spawners(&mut state, now_ms);
        keeper.end_idle_observers(now_ms);
        // The disk may have begun to hang while the recorder wrote these events' exits.
        if state.records.is_writing() && !state.table.outbox.is_empty() {
            keeper.wake_writer.notify_all();
        }

        let dying: BTreeMap<String, bool> = state
            .table
            .entries
            .iter()
            .filter(|(_, entry)| entry.main_pid().is_some() && entry.ending.is_some())
            .map(|(key, entry)| (key.clone(), entry.has_main_exited()))
            .collect();
        if dying.is_empty() {
            empty_searches.clear();
            pause_ms = 1;
            if state.table.shutdown.is_some() && state.table.has_reported_all() {
                return exit_keeper(keeper, state);
            }

            // A past deadline has already been handled, so wait a full interval instead of
            // spinning.
            let deadline_ms = state.table.deadline_ms.filter(|at_ms| *at_ms > now_ms);
            let due = deadline_ms.into_iter().chain(state.table.next_release_ms());
            let wait_ms =
                due.map(|at_ms| at_ms.saturating_sub(now_ms)).fold(POLL_INTERVAL_MAX_MS, u64::min);
            keeper.wake_warden.wait_for(&mut state, Duration::from_millis(wait_ms));
            continue;
        }

        drop(state);
        let processes = process_tree::list_processes();
        let owners = process_owners(&keeper.lock().table);
        let members = keeper.attribute_processes(&processes, &owners);
        for (pid, process) in &members.ownerless {
            process_tree::signal(*pid, process, Signal::KILL);
        }

        let mut state = keeper.lock();
        for (key, has_main_exited) in dying {
            let attempt_processes = members.by_key.get(&key).map_or(&[][..], Vec::as_slice);
            if attempt_processes.is_empty() && has_main_exited {
                let count = empty_searches.entry(key.clone()).or_default();
                *count += 1;
                if *count >= 2 {
                    empty_searches.remove(&key);
                    keeper.finish(&mut state, &key, 0, now_ms);
                }
                continue;
            }

            empty_searches.remove(&key);
            send_due_signals(keeper, &mut state, &key, attempt_processes, now_ms);
        }

        keeper.wake_warden.wait_for(&mut state, Duration::from_millis(pause_ms));
        pause_ms = (pause_ms * 2).min(20);
    }
}

/// Shuts the keeper down when its directory is gone. This has a thread of its own, because looking
/// at the directory may block.
pub(super) fn watch_directory(keeper: &Arc<Keeper>) {
    while !has_lost_directory(keeper) {
        std::thread::sleep(Duration::from_millis(POLL_INTERVAL_MAX_MS));
    }

    keeper.lock().table.shutdown.get_or_insert(UNATTENDED_SHUTDOWN);
    keeper.wake_warden.notify_one();
}

/// Whether the keeper should end because of its directory. A disk that fails or is unmounted may
/// come back, so it ends no tasks while a worker looks after them.
fn has_lost_directory(keeper: &Keeper) -> bool {
    let Ok(found) = std::fs::metadata(keeper.directory.join("lock")) else {
        let is_deleted = keeper.lock_file.metadata().is_ok_and(|held| held.nlink() == 0);
        return is_deleted || !keeper.lock().table.is_connected;
    };

    // A disk that returns as another device has lost its unsynced data, as in a power cut. Under a
    // new keeper, the start tasks and the running tasks start again.
    (found.dev(), found.ino()) != keeper.lock_identity
}

/// Starts ending the attempts whose deadline has passed, or all if the keeper shuts down.
fn begin_endings(state: &mut KeeperState, now_ms: u64) {
    let table = &mut state.table;
    if let Some(deadline_ms) = table.deadline_ms.filter(|deadline| *deadline <= now_ms) {
        // The lease's deadline ends only attempts, not the background processes of a start task.
        let is_spared = |entry: &AttemptEntry| {
            entry.is_lingering() || entry.is_spared(now_ms, deadline_ms, table.is_connected)
        };
        let fenced = table.entries.iter().filter(|(_, entry)| !is_spared(entry));
        for key in fenced.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            table.end(&key, ExitCause::Deadline, DEADLINE_GRACE_MS);
        }
    }

    // The thread that watches the leftovers may hang.
    let is_overdue = |entry: &AttemptEntry| {
        entry.leftover_wait.as_ref().is_some_and(|wait| wait.bound_ms() <= now_ms)
    };
    let overdue = table.entries.iter().filter(|(_, entry)| is_overdue(entry));
    for key in overdue.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
        table.end_leftovers(&key, now_ms);
    }

    if is_abandoned(table, now_ms) {
        table.shutdown.get_or_insert(UNATTENDED_SHUTDOWN);
    }

    let Some(shutdown) = table.shutdown else { return };
    let graces = table.entries.iter().map(|(key, entry)| match shutdown {
        ShutdownReason::Keeper { grace_ms } => (key.clone(), grace_ms),
        ShutdownReason::Machine => {
            (key.clone(), entry.shutdown_grace_ms.unwrap_or(LEFTOVER_GRACE_MS))
        }
    });
    for (key, grace_ms) in graces.collect::<Vec<_>>() {
        table.request_end(&key, grace_ms, now_ms);
    }
}

/// Whether the keeper has nothing to keep, and no worker has been connected for the length of a
/// lease.
fn is_abandoned(table: &AttemptTable, now_ms: u64) -> bool {
    let is_alone =
        !table.is_connected && now_ms > table.disconnected_since_ms.saturating_add(table.lease_ms);
    is_alone && table.is_idle() && table.awaited.is_empty()
}

/// Sends the signals that are due to an attempt's processes.
fn send_due_signals(
    keeper: &Keeper,
    state: &mut KeeperState,
    key: &str,
    processes: &[(u32, process_tree::ProcessInfo)],
    now_ms: u64,
) {
    let Some(entry) = state.table.entries.get_mut(key) else { return };
    let main_pid = entry.main_pid();
    let has_main_exited = entry.has_main_exited();
    let Some(ending) = &mut entry.ending else { return };

    let send = |signal: Signal| {
        for (pid, process) in processes {
            process_tree::signal(*pid, process, signal);
        }
    };

    match ending.sigterm_ms {
        None => {
            // The main process of a subtask is suspended, so it outlasts a SIGTERM that has ended
            // the rest of the subtask.
            let is_request = ending.cause == ExitCause::Asked && state.table.shutdown.is_none();
            if is_request && main_pid.is_some_and(process_tree::is_suspended_with_sigterm) {
                ending.cause = ExitCause::Itself;
            }

            // Send SIGHUP too, because an interactive shell ignores SIGTERM.
            if state.terminals.contains_key(key) {
                send(Signal::HUP);
            }
            send(Signal::TERM);
            send(Signal::CONT);
            ending.sigterm_ms = Some(now_ms);
        }
        Some(sigterm_ms) if now_ms >= sigterm_ms.saturating_add(ending.grace_ms) => {
            send(Signal::KILL);
            let sigkill_ms = *ending.sigkill_ms.get_or_insert(now_ms);
            if !has_main_exited && now_ms > sigkill_ms + OBSERVER_HANGS_AFTER_MS {
                keeper.kill_observer_of(key);
            }
            if now_ms > sigkill_ms + UNKILLABLE_AFTER_MS {
                keeper.finish(
                    state,
                    key,
                    u32::try_from(processes.len()).unwrap_or(u32::MAX),
                    now_ms,
                );
            }
        }
        Some(_) => {}
    }
}

fn exit_keeper(keeper: &Arc<Keeper>, mut state: MutexGuard<'_, KeeperState>) {
    // No task is left, so no deadline can be missed.
    keeper.wait_until_recorded(&mut state);

    state.table.outbox.push_back(KeeperEvent::Bye);
    keeper.wake_writer.notify_all();
    MutexGuard::unlocked(&mut state, || std::thread::sleep(EXIT_DELAY));

    state.is_finished = true;
    keeper.helpers.kill_all();
    keeper.wake_reaper.notify_all();
    MutexGuard::unlocked(&mut state, || std::thread::sleep(EXIT_DELAY));

    // The main thread is still waiting for an unkillable process, so exit without it.
    keeper.close_cgroups();
    let _ = std::fs::remove_file(keeper.directory.join(super::SOCKET));
    std::process::exit(0);
}

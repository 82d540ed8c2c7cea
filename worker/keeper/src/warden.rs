//! The warden thread: enforces deadlines, ends attempts, and shuts the keeper down.
//!
//! To end an attempt, the warden sends SIGTERM (and SIGCONT, for stopped processes) to all its
//! processes and waits for the grace period. It then sends SIGKILL until two searches in a row find
//! no process. One search is not enough: it reads the processes one by one, and can miss a process
//! that forks and exits during the search.

use super::exits::LEFTOVER_GRACE_MS;
use super::shutdown::Shutdown;
use super::table::{Entry, Table};
use super::wire::{Cause, Event};
use super::{FAREWELL, Keeper, State, tree};
use parking_lot::MutexGuard;
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Longest pause between checks of the clock and the directory.
const ROUND_MAX_MS: u64 = 1_000;
/// The time between SIGTERM and SIGKILL when the host's lease expires. It is short, because the
/// leader waits only a further tenth of a lease plus a second.
const DEADLINE_GRACE_MS: u64 = 200;
/// A process that survives SIGKILL this long is stuck in the kernel; the attempt's exit is then
/// reported with a count of survivors.
const UNKILLABLE_AFTER_MS: u64 = 10_000;
/// The shutdown of a keeper that has lost its directory or its worker.
const UNATTENDED: Shutdown = Shutdown::OfKeeper { grace_ms: LEFTOVER_GRACE_MS };

/// The attempts that processes may belong to.
pub(super) fn owners(table: &Table) -> Vec<tree::Owner> {
    let owner = |(key, entry): (&String, &Entry)| tree::Owner {
        key: key.clone(),
        main: entry.main,
        started_ms: entry.started_ms,
    };
    table.entries.iter().map(owner).collect()
}

pub(super) fn run(keeper: &Arc<Keeper>) {
    // For each attempt, the number of consecutive searches that found no process after its main
    // process exited.
    let mut clean: BTreeMap<String, u32> = BTreeMap::new();
    let mut pause_ms = 1;
    loop {
        let mut state = keeper.lock();
        let now_ms = super::sys::boottime_ms();
        if !keeper.directory.join("lock").exists() {
            state.table.shutdown.get_or_insert(UNATTENDED);
        }

        begin_endings(&mut state, now_ms);
        for exit in state.table.resolve_doubts(now_ms) {
            keeper.record(&mut state, &exit);
        }
        keeper.record_again(&mut state);
        keeper.replace_stuck_spawners(&mut state, now_ms);

        let dying: BTreeMap<String, bool> = state
            .table
            .entries
            .iter()
            .filter(|(_, entry)| entry.main.is_some() && entry.ending.is_some())
            .map(|(key, entry)| (key.clone(), entry.main_exit.is_some()))
            .collect();
        if dying.is_empty() {
            clean.clear();
            pause_ms = 1;
            if state.table.shutdown.is_some() && state.table.entries.is_empty() {
                return farewell(keeper, state);
            }

            // A past deadline has already been handled, so wait a full round instead of spinning.
            let deadline_ms = state.table.deadline_ms.filter(|at_ms| *at_ms > now_ms);
            let due = deadline_ms.into_iter().chain(state.table.next_doubt_ms());
            let wait_ms =
                due.map(|at_ms| at_ms.saturating_sub(now_ms)).fold(ROUND_MAX_MS, u64::min);
            keeper.warden.wait_for(&mut state, Duration::from_millis(wait_ms));
            continue;
        }

        drop(state);
        let processes = tree::processes();
        let owners = owners(&keeper.lock().table);
        let members = keeper.members(&processes, &owners);
        for (id, process) in &members.ownerless {
            tree::signal(*id, process, Signal::KILL);
        }

        let mut state = keeper.lock();
        for (key, main_gone) in dying {
            let found = members.by_key.get(&key).map_or(&[][..], Vec::as_slice);
            if found.is_empty() && main_gone {
                let count = clean.entry(key.clone()).or_default();
                *count += 1;
                if *count >= 2 {
                    clean.remove(&key);
                    keeper.finish(&mut state, &key, 0, now_ms);
                }
                continue;
            }

            clean.remove(&key);
            step(keeper, &mut state, &key, found, now_ms);
        }

        keeper.warden.wait_for(&mut state, Duration::from_millis(pause_ms));
        pause_ms = (pause_ms * 2).min(20);
    }
}

/// Starts ending the attempts when the lease's deadline has passed or the keeper shuts down.
fn begin_endings(state: &mut State, now_ms: u64) {
    let table = &mut state.table;
    if table.deadline_ms.is_some_and(|deadline| deadline <= now_ms) {
        // The lease's deadline ends only attempts, not the background processes of a start task.
        let is_spared = |entry: &Entry| {
            entry.lingering
                || entry
                    .spared_until_ms
                    .is_some_and(|until_ms| table.connected || now_ms < until_ms)
        };
        let fenced = table.entries.iter().filter(|(_, entry)| !is_spared(entry));
        for key in fenced.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            table.end(&key, Cause::Deadline, DEADLINE_GRACE_MS);
        }
    }

    if abandoned(table, now_ms) {
        table.shutdown.get_or_insert(UNATTENDED);
    }

    let Some(shutdown) = table.shutdown else { return };
    let graces = table.entries.iter().map(|(key, entry)| match shutdown {
        Shutdown::OfKeeper { grace_ms } => (key.clone(), grace_ms),
        Shutdown::OfMachine => (key.clone(), entry.shutdown_grace_ms.unwrap_or(LEFTOVER_GRACE_MS)),
    });
    for (key, grace_ms) in graces.collect::<Vec<_>>() {
        table.end(&key, Cause::Asked, grace_ms);
    }
}

/// Whether the keeper has nothing to keep, and no worker has been connected for the length of a
/// lease.
fn abandoned(table: &Table, now_ms: u64) -> bool {
    let is_alone = !table.connected && now_ms > table.alone_since_ms.saturating_add(table.lease_ms);
    is_alone && table.is_idle() && table.awaited.is_empty()
}

/// Sends the signals that are due to an attempt's processes.
fn step(
    keeper: &Keeper,
    state: &mut State,
    key: &str,
    found: &[(u32, tree::Process)],
    now_ms: u64,
) {
    let Some(Entry { ending: Some(ending), main, .. }) = state.table.entries.get_mut(key) else {
        return;
    };

    let send = |signal: Signal| {
        for (id, process) in found {
            tree::signal(*id, process, signal);
        }
    };

    match ending.asked_ms {
        None => {
            // The main process of a subtask is suspended, so it outlasts a SIGTERM that has ended
            // the rest of the subtask.
            let is_request = ending.cause == Cause::Asked && state.table.shutdown.is_none();
            if is_request && main.is_some_and(tree::is_suspended_with_sigterm) {
                ending.cause = Cause::Itself;
            }

            // Send SIGHUP too, because an interactive shell ignores SIGTERM.
            if state.terminals.contains_key(key) {
                send(Signal::HUP);
            }
            send(Signal::TERM);
            send(Signal::CONT);
            ending.asked_ms = Some(now_ms);
        }
        Some(asked_ms) if now_ms >= asked_ms.saturating_add(ending.grace_ms) => {
            send(Signal::KILL);
            let killed_ms = *ending.killed_ms.get_or_insert(now_ms);
            if now_ms > killed_ms + UNKILLABLE_AFTER_MS {
                keeper.finish(state, key, u32::try_from(found.len()).unwrap_or(u32::MAX), now_ms);
            }
        }
        Some(_) => {}
    }
}

fn farewell(keeper: &Arc<Keeper>, mut state: MutexGuard<'_, State>) {
    state.table.outbox.push_back(Event::Bye);
    keeper.writer.notify_all();
    MutexGuard::unlocked(&mut state, || std::thread::sleep(FAREWELL));

    state.finished = true;
    keeper.reaper.notify_all();
    MutexGuard::unlocked(&mut state, || std::thread::sleep(FAREWELL));

    // The main thread is still waiting for an unkillable process, so exit without it.
    keeper.close_groups();
    let _ = std::fs::remove_file(keeper.directory.join(super::SOCKET));
    std::process::exit(0);
}

//! Pins attempts to their cores, and moves attempts on shared cores when the reservations change.

use super::{Keeper, State, tree, warden};
use rustix::process::Pid;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use std::sync::Arc;
use std::time::Duration;

/// The pause between two re-pinnings. Short tasks reserve cores hundreds of times a second, and
/// re-pinning may have to scan all processes.
const MOVE_PAUSE: Duration = Duration::from_millis(100);

/// The cores on which the calling thread may run.
pub fn allowed() -> Vec<u32> {
    let set = sched_getaffinity(None).unwrap_or_default();
    (0..CpuSet::MAX_CPU).filter(|core| set.is_set(*core)).map(|core| core as u32).collect()
}

pub fn list(cores: &[u32]) -> String {
    cores.iter().map(u32::to_string).collect::<Vec<_>>().join(",")
}

/// Converts a list of cores to an affinity mask. An empty list means all cores.
fn set_of(cores: &[u32]) -> CpuSet {
    if cores.is_empty() {
        return sched_getaffinity(None).unwrap_or_default();
    }

    let mut set = CpuSet::new();
    cores
        .iter()
        .map(|core| *core as usize)
        .filter(|core| *core < CpuSet::MAX_CPU)
        .for_each(|core| set.set(core));
    set
}

/// Runs `start` with this thread pinned to `cores`, so that the new process inherits the affinity.
pub(super) fn on_cores<T>(cores: &[u32], start: impl FnOnce() -> T) -> T {
    if cores.is_empty() {
        return start();
    }

    let before = sched_getaffinity(None);
    // An offline core must not prevent a task from running.
    if let Err(error) = sched_setaffinity(None, &set_of(cores)) {
        tracing::warn!(%error, cores = list(cores), "could not bind a task to its cores; it may use all cores");
    }

    let started = start();
    if let Ok(before) = before {
        let _ = sched_setaffinity(None, &before);
    }
    started
}

impl Keeper {
    pub(super) fn share_cores(&self, state: &mut State, cores: &[u32]) {
        if state.shared_cores != cores {
            state.shared_cores = cores.to_vec();
            self.mover.notify_one();
        }
    }
}

pub(super) fn run_mover(keeper: &Arc<Keeper>) {
    loop {
        let mut state = keeper.lock();
        let wanted = state.shared_cores.clone();
        let mut moves = Vec::new();
        for (key, entry) in state.table.entries.iter_mut().filter(|(_, entry)| entry.main.is_some())
        {
            if let Some(cores) = entry.shared_cores.as_mut().filter(|cores| **cores != wanted) {
                moves.push((key.clone(), std::mem::replace(cores, wanted.clone())));
            }
        }

        if moves.is_empty() {
            keeper.mover.wait(&mut state);
            continue;
        }
        drop(state);

        moves.retain(|(key, _)| {
            !keeper.groups.as_ref().is_some_and(|groups| groups.move_to(key, &wanted))
        });

        // Scan twice, to catch processes that were forked during the first scan.
        for _ in 0..if moves.is_empty() { 0 } else { 2 } {
            let processes = tree::processes();
            let owners = warden::owners(&keeper.lock().table);
            let members = keeper.members(&processes, &owners).by_key;
            for (key, before) in &moves {
                let before = set_of(before);
                let wanted = set_of(&wanted);
                members
                    .get(key)
                    .into_iter()
                    .flatten()
                    .for_each(|(process, _)| move_threads(*process, &before, &wanted));
            }
        }

        std::thread::sleep(MOVE_PAUSE);
    }
}

/// Re-pins a process's threads from `before` to `wanted`. Skips threads that have set their own
/// affinity.
fn move_threads(process: u32, before: &CpuSet, wanted: &CpuSet) {
    let threads =
        std::fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten();
    for thread in
        threads.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?))
    {
        if sched_getaffinity(Some(thread)).is_ok_and(|cores| cores == *before) {
            // Ignore errors: the thread may have ended.
            let _ = sched_setaffinity(Some(thread), wanted);
        }
    }
}

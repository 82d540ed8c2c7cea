//! Pins attempts to their cores, and moves attempts on shared cores when the reservations change.

use crate::monitoring::process_tree;
use crate::{Keeper, KeeperState, deadlines};
use rustix::process::Pid;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use std::sync::Arc;
use std::time::Duration;

/// The pause between two re-pinnings. Short tasks reserve cores hundreds of times a second, and
/// re-pinning may have to scan all processes.
const REPIN_INTERVAL: Duration = Duration::from_millis(100);

/// The cores on which the calling thread may run.
pub fn allowed() -> Vec<u32> {
    let set = sched_getaffinity(None).unwrap_or_default();
    (0..CpuSet::MAX_CPU).filter(|core| set.is_set(*core)).map(|core| core as u32).collect()
}

pub(crate) fn format_list(cores: &[u32]) -> String {
    cores.iter().map(u32::to_string).collect::<Vec<_>>().join(",")
}

/// Converts a list of cores to an affinity mask. An empty list means all cores.
fn affinity_mask(cores: &[u32]) -> CpuSet {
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
pub(crate) fn with_affinity<T>(cores: &[u32], start: impl FnOnce() -> T) -> T {
    if cores.is_empty() {
        return start();
    }

    let previous = sched_getaffinity(None);
    // An offline core must not prevent a task from running.
    if let Err(error) = sched_setaffinity(None, &affinity_mask(cores)) {
        tracing::warn!(
            %error,
            cores = format_list(cores),
            "could not bind a task to its cores; it may use all cores"
        );
    }

    let started = start();
    if let Ok(previous) = previous {
        let _ = sched_setaffinity(None, &previous);
    }
    started
}

impl Keeper {
    pub(crate) fn share_cores(&self, state: &mut KeeperState, cores: &[u32]) {
        if state.shared_cores != cores {
            state.shared_cores = cores.to_vec();
            self.wake_core_mover.notify_one();
        }
    }
}

pub(crate) fn run_core_mover(keeper: &Arc<Keeper>) {
    loop {
        let mut state = keeper.lock();
        let target = state.shared_cores.clone();
        let mut moves = Vec::new();
        for (key, entry) in
            state.table.entries.iter_mut().filter(|(_, entry)| entry.main_pid().is_some())
        {
            if let Some(cores) = entry.shared_cores.as_mut().filter(|cores| **cores != target) {
                moves.push((key.clone(), std::mem::replace(cores, target.clone())));
            }
        }

        if moves.is_empty() {
            keeper.wake_core_mover.wait(&mut state);
            continue;
        }
        drop(state);

        moves.retain(|(key, _)| {
            !keeper.cgroups.as_ref().is_some_and(|groups| groups.move_to_cores(key, &target))
        });

        // Scan twice, to catch processes that were forked during the first scan.
        for _ in 0..if moves.is_empty() { 0 } else { 2 } {
            let processes = process_tree::list_processes();
            let owners = deadlines::process_owners(&keeper.lock().table);
            let members = keeper.attribute_processes(&processes, &owners).by_key;
            for (key, previous) in &moves {
                let previous = affinity_mask(previous);
                let target = affinity_mask(&target);
                members
                    .get(key)
                    .into_iter()
                    .flatten()
                    .for_each(|(process, _)| move_threads(*process, &previous, &target));
            }
        }

        std::thread::sleep(REPIN_INTERVAL);
    }
}

/// Re-pins a process's threads from `previous` to `target`. Skips threads that have set their own
/// affinity.
fn move_threads(process: u32, previous: &CpuSet, target: &CpuSet) {
    let threads =
        std::fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten();
    for thread in
        threads.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?))
    {
        if sched_getaffinity(Some(thread)).is_ok_and(|cores| cores == *previous) {
            // Ignore errors: the thread may have ended.
            let _ = sched_setaffinity(Some(thread), target);
        }
    }
}

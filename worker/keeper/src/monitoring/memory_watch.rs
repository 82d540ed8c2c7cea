//! Ends attempts that exceed their memory limit.
//!
//! Where an attempt's control group has the limit, the kernel kills a process, and this module only
//! ends the rest. Elsewhere it polls the processes. It counts only memory that the kernel cannot
//! reclaim, so mapped files do not count. Each process is charged its proportional share of shared
//! memory (PSS).
//!
//! Reading a process's resident size is fast. To compute PSS, the kernel walks all of the process's
//! memory, which takes about 30 ms per gigabyte. So PSS is measured only for attempts that could be
//! over their limit, each on its own thread. The longer a measurement takes, the less often it is
//! repeated.

use crate::isolation::priorities;
use crate::monitoring::process_tree;
use crate::protocol::wire::ExitCause;
use crate::{Keeper, KeeperState, deadlines, sys};
use lote_types::spec::slurm::steps::OverMemory;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

/// Assumed allocation rate. The closer an attempt is to its limit, the sooner it is checked again.
const ALLOCATION_MIB_PER_MS: u64 = 4;
const PAUSE_MS: RangeInclusive<u64> = 20..=500;
const KERNEL_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Minimum pause after a measurement, as a multiple of the measurement's duration.
const PAUSE_FACTOR: u64 = 10;

/// State of an attempt's PSS measurement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PssMeasurement {
    Running,
    /// The next measurement is due at this time, in milliseconds since boot.
    DueAt(u64),
}

impl Default for PssMeasurement {
    fn default() -> PssMeasurement {
        PssMeasurement::DueAt(0)
    }
}

impl PssMeasurement {
    /// Returns the time until the next measurement. 0: measure now; the state becomes `Running`.
    /// `None`: a measurement is running.
    fn wait_ms(&mut self, now_ms: u64) -> Option<u64> {
        let PssMeasurement::DueAt(due_ms) = *self else { return None };
        let wait = due_ms.saturating_sub(now_ms);
        if wait == 0 {
            *self = PssMeasurement::Running;
        }
        Some(wait)
    }
}

type PssMeasurements = Arc<Mutex<BTreeMap<String, PssMeasurement>>>;

pub(crate) fn run(keeper: &Arc<Keeper>) {
    let measurements = PssMeasurements::default();
    loop {
        let mut limited: Vec<(String, u64)> = {
            let mut state = keeper.lock();
            keeper.end_over_memory(&mut state);
            loop {
                let watched =
                    state.table.entries.iter().filter(|(_, entry)| entry.ending.is_none());
                let limited: Vec<_> = watched
                    .filter_map(|(key, entry)| Some((key.clone(), entry.memory_mib?)))
                    .collect();
                if !limited.is_empty() {
                    break limited;
                }
                keeper.wake_memory_watch.wait(&mut state);
            }
        };

        limited.retain(|(key, _)| !keeper.check_kernel_oom(&mut keeper.lock(), key));
        if limited.is_empty() {
            thread::sleep(KERNEL_POLL_INTERVAL);
            continue;
        }

        let is_known = |key: &String| limited.iter().any(|(known, _)| known == key);
        measurements
            .lock()
            .retain(|key, measurement| *measurement == PssMeasurement::Running || is_known(key));

        let started_ms = sys::boottime_ms();
        let processes = process_tree::list_processes();
        let owners = deadlines::process_owners(&keeper.lock().table);
        let mut members = keeper.attribute_processes(&processes, &owners);

        let mut pause = *PAUSE_MS.end();
        for (key, limit_mib) in limited {
            let attempt_processes = members.by_key.remove(&key).unwrap_or_default();
            let bound_mib = upper_bound_mib(&pids(&attempt_processes));
            pause = pause.min(if bound_mib <= limit_mib {
                pause_ms(limit_mib - bound_mib, 0)
            } else {
                let wait = measurements.lock().entry(key.clone()).or_default().wait_ms(started_ms);
                if wait == Some(0) {
                    spawn_pss_measurement(
                        Arc::clone(keeper),
                        Arc::clone(&measurements),
                        key,
                        attempt_processes,
                        limit_mib,
                    );
                }
                wait.unwrap_or(0)
            });
        }

        let elapsed_ms = sys::boottime_ms() - started_ms;
        thread::sleep(Duration::from_millis(
            pause.max(*PAUSE_MS.start()).max(elapsed_ms * PAUSE_FACTOR),
        ));
    }
}

impl Keeper {
    /// Ends the attempt if the kernel has killed a process for exceeding the attempt's memory
    /// limit. Returns whether the kernel enforces that limit.
    pub(crate) fn check_kernel_oom(&self, state: &mut KeeperState, key: &str) -> bool {
        let Some(entry) = state.table.entries.get(key) else { return false };
        let Some(limit_mib) = entry.memory_mib else { return false };
        let Some(is_over) = self.cgroups.as_ref().and_then(|groups| groups.is_over_memory(key))
        else {
            return false;
        };

        if is_over && entry.ending.as_ref().is_none_or(|ending| ending.cause == ExitCause::Itself) {
            self.record_excess(state, key, OverMemory { used_mib: limit_mib, limit_mib });
            self.end_over_memory(state);
        }
        true
    }

    /// Ends the attempts that have exceeded their memory limit, once their grace period is over.
    fn end_over_memory(&self, state: &mut KeeperState) {
        let now_ms = sys::boottime_ms();
        let due = state.table.entries.iter().filter_map(|(key, entry)| {
            let (since_ms, cause) = entry.over_memory?;
            (now_ms >= since_ms.saturating_add(entry.memory_grace_ms)).then(|| (key.clone(), cause))
        });
        for (key, cause) in due.collect::<Vec<_>>() {
            state.table.end(&key, cause, 0);
            self.wake_warden.notify_one();
        }
    }

    fn record_excess(&self, state: &mut KeeperState, key: &str, excess: OverMemory) {
        let Some(entry) = state.table.entries.get_mut(key) else { return };
        let OverMemory { used_mib, limit_mib } = excess;
        entry
            .over_memory
            .get_or_insert((sys::boottime_ms(), ExitCause::Memory { used_mib, limit_mib }));

        if let Some(path) = entry.memory_mark.take() {
            state.records.add_memory_mark(path, excess);
            self.request_recording(state);
        }
    }
}

fn pids(processes: &[(u32, process_tree::ProcessInfo)]) -> Vec<u32> {
    processes.iter().map(|(id, _)| *id).collect()
}

fn spawn_pss_measurement(
    keeper: Arc<Keeper>,
    measurements: PssMeasurements,
    key: String,
    processes: Vec<(u32, process_tree::ProcessInfo)>,
    limit_mib: u64,
) {
    let cleanup_measurements = Arc::clone(&measurements);
    let cleanup_key = key.clone();

    let work = move || {
        priorities::lower_thread_priority();
        let started_ms = sys::boottime_ms();
        let used_mib = pss_mib(&pids(&processes));
        if used_mib > limit_mib {
            let largest = processes.iter().max_by_key(|(id, _)| resident_and_swap_kib(*id));
            let mut state = keeper.lock();
            keeper.record_excess(&mut state, &key, OverMemory { used_mib, limit_mib });
            // `srun` looks for the mark when it sees its process killed.
            keeper.wait_briefly_until_recorded(&mut state);

            let entry = state.table.entries.get(&key);
            if entry.is_some_and(|entry| entry.memory_grace_ms > 0)
                && let Some((id, process)) = largest
            {
                process_tree::signal(*id, process, rustix::process::Signal::KILL);
            }
            keeper.end_over_memory(&mut state);
        }

        let now_ms = sys::boottime_ms();
        let pause = pause_ms(limit_mib.saturating_sub(used_mib), now_ms - started_ms);
        measurements.lock().insert(key, PssMeasurement::DueAt(now_ms + pause));
    };

    if thread::Builder::new().name("weigher".into()).spawn(work).is_err() {
        cleanup_measurements.lock().remove(&cleanup_key);
    }
}

/// Returns the pause before the next check of an attempt that is `headroom_mib` below its limit,
/// after a measurement that took `elapsed_ms`.
fn pause_ms(headroom_mib: u64, elapsed_ms: u64) -> u64 {
    (headroom_mib / ALLOCATION_MIB_PER_MS)
        .clamp(*PAUSE_MS.start(), *PAUSE_MS.end())
        .max(elapsed_ms * PAUSE_FACTOR)
}

/// Returns an upper bound on the processes' total memory use: shared memory counts in full for each
/// process.
fn upper_bound_mib(processes: &[u32]) -> u64 {
    total_mib(processes.iter().map(|process| resident_and_swap_kib(*process)))
}

/// Returns the processes' total memory use, with shared memory counted proportionally (PSS).
pub(crate) fn pss_mib(processes: &[u32]) -> u64 {
    total_mib(processes.iter().map(|process| {
        let rollup = process_tree::read_private_file(*process, "smaps_rollup").ok();
        let pss_kib = rollup.and_then(|text| sum_kib(&text, &["Pss_Anon", "Pss_Shmem", "SwapPss"]));
        // Fall back to the upper bound: kernels before 5.4 lack these fields, and some programs
        // deny access to the file.
        pss_kib.unwrap_or_else(|| resident_and_swap_kib(*process))
    }))
}

pub(crate) fn resident_and_swap_kib(process: u32) -> u64 {
    status_kib(process, &["RssAnon", "RssShmem", "VmSwap"])
}

pub(crate) fn status_kib(process: u32, fields: &[&str]) -> u64 {
    let text = std::fs::read(format!("/proc/{process}/status")).unwrap_or_default();
    sum_kib(&text, fields).unwrap_or(0)
}

/// Sums KiB values and rounds up to whole MiB.
fn total_mib(kib: impl Iterator<Item = u64>) -> u64 {
    kib.fold(0, u64::saturating_add).div_ceil(1_024)
}

/// Sums these fields of a `/proc` file. `None`: the text has none of the fields.
fn sum_kib(text: &[u8], fields: &[&str]) -> Option<u64> {
    let text = String::from_utf8_lossy(text);
    let lines = text.lines().filter_map(|line| line.split_once(':'));
    let matching = lines.filter(|(name, _)| fields.contains(name));
    let values =
        matching.filter_map(|(_, value)| value.split_whitespace().next()?.parse::<u64>().ok());
    values.reduce(u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_held_is_counted_and_what_is_mapped_is_not() {
        let status = b"Name:\tx: y\n\
                       VmRSS:\t  900 kB\n\
                       RssAnon:\t  500 kB\n\
                       RssFile:\t  300 kB\n\
                       RssShmem:\t  100 kB\n\
                       VmSwap:\t  24 kB\n";
        assert_eq!(sum_kib(status, &["RssAnon", "RssShmem", "VmSwap"]), Some(624));
        assert_eq!(sum_kib(status, &["Pss_Anon"]), None);
        let own = [std::process::id()];
        let before = upper_bound_mib(&own);
        let held = vec![1_u8; 64 << 20];
        let more = upper_bound_mib(&own);
        assert!(held[1 << 20] == 1 && more >= before + 60, "{before} {more}");
        let exactly = pss_mib(&own);
        assert!(exactly.abs_diff(more) < 30, "{exactly} {more}");
    }

    #[test]
    fn the_longer_a_look_takes_the_longer_is_the_rest() {
        assert_eq!(pause_ms(0, 0), 20);
        assert_eq!(pause_ms(400, 1), 100);
        assert_eq!(pause_ms(1_000_000, 1), 500);
        assert_eq!(pause_ms(400, 9_000), 90_000, "a core is free for nine parts in ten");
    }

    #[test]
    fn an_attempt_is_weighed_once_at_a_time() {
        let mut weighing = PssMeasurement::default();
        assert_eq!(weighing.wait_ms(5), Some(0));
        assert_eq!(weighing.wait_ms(5), None);
        weighing = PssMeasurement::DueAt(90);
        assert_eq!(weighing.wait_ms(60), Some(30));
        assert_eq!(weighing.wait_ms(90), Some(0));
    }
}

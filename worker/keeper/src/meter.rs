//! Ends attempts that exceed their memory limit.
//!
//! Where an attempt's control group has the limit, the kernel kills a process, and the meter only
//! ends the rest. Elsewhere the meter polls the processes. It counts only memory that the kernel
//! cannot reclaim, so mapped files do not count. Each process is charged its proportional share of
//! shared memory (PSS).
//!
//! Reading a process's resident size is fast. To compute PSS, the kernel walks all of the process's
//! memory, which takes about 30 ms per gigabyte. So the meter measures PSS ("weighs") only for
//! attempts that could be over their limit, each on its own thread. The longer a measurement takes,
//! the less often it is repeated.

use super::table::Entry;
use super::wire::Cause;
use super::{Keeper, State, priorities, sys, tree, warden};
use lote_types::spec::slurm::steps::OverMemory;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

/// Assumed allocation rate. The closer an attempt is to its limit, the sooner the meter checks it
/// again.
const FILLS_MIB_PER_MS: u64 = 4;
const PAUSE_MS: RangeInclusive<u64> = 20..=500;
const KERNEL_PAUSE: Duration = Duration::from_millis(200);
/// Minimum pause after a measurement, as a multiple of the measurement's duration.
const REST: u64 = 10;

/// State of an attempt's PSS measurement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Weighing {
    UnderWay,
    /// The next measurement is due at this time, in milliseconds since boot.
    Again(u64),
}

impl Default for Weighing {
    fn default() -> Weighing {
        Weighing::Again(0)
    }
}

impl Weighing {
    /// Returns the time until the next measurement. 0: measure now; the state becomes `UnderWay`.
    /// `None`: a measurement is running.
    fn wait_ms(&mut self, now_ms: u64) -> Option<u64> {
        let Weighing::Again(again_ms) = *self else { return None };
        let wait = again_ms.saturating_sub(now_ms);
        if wait == 0 {
            *self = Weighing::UnderWay;
        }
        Some(wait)
    }
}

type Weighed = Arc<Mutex<BTreeMap<String, Weighing>>>;

pub(super) fn run(keeper: &Arc<Keeper>) {
    let weighed = Weighed::default();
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
                keeper.meter.wait(&mut state);
            }
        };

        limited.retain(|(key, _)| !keeper.ask_kernel_about_memory(&mut keeper.lock(), key));
        if limited.is_empty() {
            thread::sleep(KERNEL_PAUSE);
            continue;
        }

        let is_known = |key: &String| limited.iter().any(|(known, _)| known == key);
        weighed.lock().retain(|key, weighing| *weighing == Weighing::UnderWay || is_known(key));

        let began_ms = sys::boottime_ms();
        let processes = tree::processes();
        let owners = warden::owners(&keeper.lock().table);
        let mut members = keeper.members(&processes, &owners);

        let mut pause = *PAUSE_MS.end();
        for (key, limit_mib) in limited {
            let found = members.by_key.remove(&key).unwrap_or_default();
            let most_mib = most_mib(&ids(&found));
            pause = pause.min(if most_mib <= limit_mib {
                pause_ms(limit_mib - most_mib, 0)
            } else {
                let wait = weighed.lock().entry(key.clone()).or_default().wait_ms(began_ms);
                if wait == Some(0) {
                    weigh(Arc::clone(keeper), Arc::clone(&weighed), key, found, limit_mib);
                }
                wait.unwrap_or(0)
            });
        }

        let took_ms = sys::boottime_ms() - began_ms;
        thread::sleep(Duration::from_millis(pause.max(*PAUSE_MS.start()).max(took_ms * REST)));
    }
}

impl Keeper {
    /// Ends the attempt if the kernel has killed a process for exceeding the attempt's memory
    /// limit. Returns whether the kernel enforces that limit.
    pub(super) fn ask_kernel_about_memory(&self, state: &mut State, key: &str) -> bool {
        let Some(entry) = state.table.entries.get_mut(key) else { return false };
        let Some(limit_mib) = entry.memory_mib else { return false };
        let Some(is_over) = self.groups.as_ref().and_then(|groups| groups.is_over_memory(key))
        else {
            return false;
        };

        if is_over && entry.ending.as_ref().is_none_or(|ending| ending.cause == Cause::Itself) {
            note_excess(entry, OverMemory { used_mib: limit_mib, limit_mib });
            self.end_over_memory(state);
        }
        true
    }

    /// Ends the attempts that have exceeded their memory limit, once their grace period is over.
    fn end_over_memory(&self, state: &mut State) {
        let now_ms = sys::boottime_ms();
        let due = state.table.entries.iter().filter_map(|(key, entry)| {
            let (since_ms, cause) = entry.over_memory?;
            (now_ms >= since_ms.saturating_add(entry.memory_grace_ms)).then(|| (key.clone(), cause))
        });
        for (key, cause) in due.collect::<Vec<_>>() {
            state.table.end(&key, cause, 0);
            self.warden.notify_one();
        }
    }
}

fn note_excess(entry: &mut Entry, excess: OverMemory) {
    let OverMemory { used_mib, limit_mib } = excess;
    entry.over_memory.get_or_insert((sys::boottime_ms(), Cause::Memory { used_mib, limit_mib }));
    // `create_new` avoids following a symlink that the task made. Ignore errors: `srun` then merely
    // cannot report the reason.
    if let Some(Ok(mark)) = entry.memory_mark.take().map(std::fs::File::create_new) {
        let _ = serde_json::to_writer(mark, &excess);
    }
}

fn ids(processes: &[(u32, tree::Process)]) -> Vec<u32> {
    processes.iter().map(|(id, _)| *id).collect()
}

fn weigh(
    keeper: Arc<Keeper>,
    weighed: Weighed,
    key: String,
    processes: Vec<(u32, tree::Process)>,
    limit_mib: u64,
) {
    let all = Arc::clone(&weighed);
    let name = key.clone();

    let work = move || {
        priorities::run_behind();
        let began_ms = sys::boottime_ms();
        let used_mib = taken_mib(&ids(&processes));
        if used_mib > limit_mib {
            let largest = processes.iter().max_by_key(|(id, _)| all_kib(*id));
            let mut state = keeper.lock();
            if let Some(entry) = state.table.entries.get_mut(&key) {
                note_excess(entry, OverMemory { used_mib, limit_mib });
                if let Some((id, process)) = largest.filter(|_| entry.memory_grace_ms > 0) {
                    tree::signal(*id, process, rustix::process::Signal::KILL);
                }
            }
            keeper.end_over_memory(&mut state);
        }

        let now_ms = sys::boottime_ms();
        let pause = pause_ms(limit_mib.saturating_sub(used_mib), now_ms - began_ms);
        weighed.lock().insert(key, Weighing::Again(now_ms + pause));
    };

    if thread::Builder::new().name("weigher".into()).spawn(work).is_err() {
        all.lock().remove(&name);
    }
}

/// Returns the pause before the next check of an attempt that is `left_mib` below its limit, after
/// a measurement that took `took_ms`.
fn pause_ms(left_mib: u64, took_ms: u64) -> u64 {
    (left_mib / FILLS_MIB_PER_MS).clamp(*PAUSE_MS.start(), *PAUSE_MS.end()).max(took_ms * REST)
}

/// Returns an upper bound on the processes' total memory use: shared memory counts in full for each
/// process.
fn most_mib(processes: &[u32]) -> u64 {
    in_mib(processes.iter().map(|process| all_kib(*process)))
}

/// Returns the processes' total memory use, with shared memory counted proportionally (PSS).
pub(super) fn taken_mib(processes: &[u32]) -> u64 {
    in_mib(processes.iter().map(|process| {
        let told = tree::read_closed(*process, "smaps_rollup").ok();
        let part = told.and_then(|text| sum_kib(&text, &["Pss_Anon", "Pss_Shmem", "SwapPss"]));
        // Fall back to the upper bound: kernels before 5.4 lack these fields, and some programs
        // deny access to the file.
        part.unwrap_or_else(|| all_kib(*process))
    }))
}

fn all_kib(process: u32) -> u64 {
    status_kib(process, &["RssAnon", "RssShmem", "VmSwap"])
}

pub(super) fn status_kib(process: u32, fields: &[&str]) -> u64 {
    let text = std::fs::read(format!("/proc/{process}/status")).unwrap_or_default();
    sum_kib(&text, fields).unwrap_or(0)
}

/// Sums KiB values and rounds up to whole MiB.
fn in_mib(kib: impl Iterator<Item = u64>) -> u64 {
    kib.fold(0, u64::saturating_add).div_ceil(1_024)
}

/// Sums these fields of a `/proc` file. `None`: the text has none of the fields.
fn sum_kib(text: &[u8], fields: &[&str]) -> Option<u64> {
    let text = String::from_utf8_lossy(text);
    let lines = text.lines().filter_map(|line| line.split_once(':'));
    let wanted = lines.filter(|(name, _)| fields.contains(name));
    let found =
        wanted.filter_map(|(_, value)| value.split_whitespace().next()?.parse::<u64>().ok());
    found.reduce(u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_held_is_counted_and_what_is_mapped_is_not() {
        let status = b"Name:\tx: y\nVmRSS:\t  900 kB\nRssAnon:\t  500 kB\nRssFile:\t  300 kB\nRssShmem:\t  100 kB\nVmSwap:\t  24 kB\n";
        assert_eq!(sum_kib(status, &["RssAnon", "RssShmem", "VmSwap"]), Some(624));
        assert_eq!(sum_kib(status, &["Pss_Anon"]), None);
        let own = [std::process::id()];
        let before = most_mib(&own);
        let held = vec![1_u8; 64 << 20];
        let more = most_mib(&own);
        assert!(held[1 << 20] == 1 && more >= before + 60, "{before} {more}");
        let exactly = taken_mib(&own);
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
        let mut weighing = Weighing::default();
        assert_eq!(weighing.wait_ms(5), Some(0));
        assert_eq!(weighing.wait_ms(5), None);
        weighing = Weighing::Again(90);
        assert_eq!(weighing.wait_ms(60), Some(30));
        assert_eq!(weighing.wait_ms(90), Some(0));
    }
}

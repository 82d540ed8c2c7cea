//! Decides how long the leftovers of a successful command may run, and what a stop cuts. Pure.
//!
//! They may run while one of them computes or writes, or while a stop would fail the task. It would
//! if a process holds a result open, was runnable for most of the wait, or has written much. So a
//! monitor or an idle server is stopped after a moment, and a task fails only at the bound.

use super::StoppedWork;
use crate::exits::LEFTOVER_GRACE_MS;
use std::collections::{BTreeMap, BTreeSet};

/// How long leftovers may rest.
const REST_MS: u64 = 200;
const BOUND_MS: u64 = 60_000;
/// A monitor writes less than this until the bound.
const MONITOR_BYTES_MAX: u64 = 1 << 20;
const REPORTED_MAX: usize = 256;

/// What one look shows of a process.
#[derive(Debug, Clone, Default)]
pub struct Leftover {
    pub pid: u32,
    pub parent: u32,
    pub name: String,
    /// Includes the children that it has waited for.
    pub cpu_ms: u64,
    /// Whether a thread is runnable, or waits for a disk.
    pub is_busy: bool,
    /// All that it has written since its start, also to pipes.
    pub written_bytes: u64,
    /// The sum of its positions in the files that it writes, without the task's logs.
    pub file_positions: u64,
    /// Those of the files to which it does not append.
    pub open_files: Vec<OpenFile>,
    /// Whether its files cannot be seen, as those of a set-group-ID program.
    pub hides_files: bool,
}

#[derive(Debug, Clone)]
pub struct OpenFile {
    pub path: String,
    pub is_result: bool,
}

/// What the looks have shown of a process.
#[derive(Debug)]
struct History {
    latest: Leftover,
    first_written_bytes: u64,
    /// At how many looks it or a descendant was busy.
    busy_looks: u32,
}

#[derive(Debug)]
pub struct LeftoverWait {
    bound_ms: u64,
    /// Whether a request to end the attempt has moved the bound.
    is_hurried: bool,
    /// When a leftover was last seen to work.
    worked_ms: u64,
    looks: u32,
    processes: BTreeMap<u32, History>,
}

impl LeftoverWait {
    pub fn begin(now_ms: u64) -> LeftoverWait {
        LeftoverWait {
            bound_ms: now_ms + BOUND_MS,
            is_hurried: false,
            worked_ms: now_ms,
            looks: 0,
            processes: BTreeMap::new(),
        }
    }

    pub fn bound_ms(&self) -> u64 {
        self.bound_ms
    }

    /// Lets the leftovers work during the grace period of a request to end their attempt.
    pub fn hurry(&mut self, until_ms: u64) {
        self.bound_ms = self.bound_ms.min(until_ms);
        self.is_hurried = true;
    }

    /// The time between SIGTERM and SIGKILL, if the wait ends now.
    pub fn grace_ms(&self, now_ms: u64) -> u64 {
        if self.is_hurried {
            LEFTOVER_GRACE_MS.min(self.bound_ms.saturating_sub(now_ms))
        } else {
            LEFTOVER_GRACE_MS
        }
    }

    /// Whether a request has ended the wait before anything was known about the leftovers.
    pub fn is_interrupted(&self) -> bool {
        self.is_hurried && self.looks == 0
    }

    pub fn note_work(&mut self, now_ms: u64) {
        self.worked_ms = now_ms;
    }

    pub fn keeps_waiting(&mut self, now_ms: u64, leftovers: &[Leftover]) -> bool {
        if leftovers.iter().any(|leftover| self.has_worked(leftover)) {
            self.note_work(now_ms);
        }
        self.record_look(leftovers);

        let is_working = now_ms < self.worked_ms + REST_MS;
        let would_cut = || self.stopped_work().iter().any(|work| work.is_cut);
        now_ms < self.bound_ms && (is_working || would_cut())
    }

    /// A new process counts, because short ones may start and end between two looks.
    fn has_worked(&self, leftover: &Leftover) -> bool {
        self.processes.get(&leftover.pid).is_none_or(|History { latest, .. }| {
            leftover.is_busy
                || leftover.cpu_ms > latest.cpu_ms
                || leftover.file_positions != latest.file_positions
        })
    }

    fn record_look(&mut self, leftovers: &[Leftover]) {
        // A script that runs many short programs is busy, although none of its processes is for
        // long.
        let parents: BTreeMap<u32, u32> = leftovers.iter().map(|it| (it.pid, it.parent)).collect();
        let busy = leftovers.iter().filter(|leftover| leftover.is_busy);
        let busy: BTreeSet<u32> = busy.flat_map(|it| lineage(it.pid, &parents)).collect();

        self.looks += 1;
        let earlier = std::mem::take(&mut self.processes);
        for leftover in leftovers {
            let known = earlier.get(&leftover.pid);
            let history = History {
                latest: leftover.clone(),
                first_written_bytes: known
                    .map_or(leftover.written_bytes, |it| it.first_written_bytes),
                busy_looks: known.map_or(0, |it| it.busy_looks)
                    + u32::from(busy.contains(&leftover.pid)),
            };
            self.processes.insert(leftover.pid, history);
        }
    }

    /// What a stop after the latest look interrupts, the most telling entry first.
    pub fn stopped_work(&self) -> Vec<StoppedWork> {
        let mut stopped = Vec::new();
        // A later process is usually the child that does the work.
        for history in self.processes.values().rev() {
            let process = &history.latest.name;
            stopped.extend(history.latest.open_files.iter().map(|file| StoppedWork {
                process: process.clone(),
                path: Some(file.path.clone()),
                is_cut: file.is_result,
            }));
            if self.is_unfinished(history) {
                stopped.push(StoppedWork { process: process.clone(), path: None, is_cut: true });
            }
        }

        stopped.sort_by_key(|work| (!work.is_cut, work.path.is_none()));
        stopped.truncate(REPORTED_MAX);
        stopped
    }

    fn is_unfinished(&self, history: &History) -> bool {
        let latest = &history.latest;
        let was_mostly_runnable = 2 * history.busy_looks > self.looks;
        let written_bytes = latest.written_bytes.saturating_sub(history.first_written_bytes);
        let may_write_result = latest.hides_files && latest.is_busy;
        was_mostly_runnable || written_bytes > MONITOR_BYTES_MAX || may_write_result
    }
}

/// A process, and then its ancestors.
fn lineage(pid: u32, parents: &BTreeMap<u32, u32>) -> impl Iterator<Item = u32> {
    std::iter::successors(Some(pid), |pid| parents.get(pid).copied()).take(parents.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(name: &str) -> Leftover {
        Leftover { pid: 2, parent: 1, name: name.to_owned(), cpu_ms: 500, ..Leftover::default() }
    }

    fn holding(path: &str, is_result: bool) -> Leftover {
        let open_files = vec![OpenFile { path: path.to_owned(), is_result }];
        Leftover { open_files, ..process("writer") }
    }

    /// Checks when the wait ends, and what the stop cuts: the file, or else the process.
    #[track_caller]
    fn check(look: impl Fn(u64) -> Vec<Leftover>, ends_ms: u64, expected: &[&str]) {
        let mut wait = LeftoverWait::begin(0);
        let ended_ms =
            (0..).step_by(20).find(|now_ms| !wait.keeps_waiting(*now_ms, &look(*now_ms)));

        let cut = wait.stopped_work().into_iter().filter(|work| work.is_cut);
        let cut: Vec<String> = cut.map(|work| work.path.unwrap_or(work.process)).collect();
        assert_eq!(ended_ms, Some(ends_ms));
        assert_eq!(cut, expected);
    }

    #[test]
    fn idle_servers_and_slow_monitors_are_stopped_after_a_moment() {
        check(|_| vec![process("server")], REST_MS, &[]);
        check(|_| vec![Leftover { hides_files: true, ..process("agent") }], REST_MS, &[]);

        let vmstat = |now_ms| Leftover { file_positions: now_ms / 1_000, ..holding("log", false) };
        check(|now_ms| vec![vmstat(now_ms)], REST_MS, &[]);
    }

    #[test]
    fn a_result_that_stays_open_is_cut_at_the_bound() {
        check(|_| vec![holding("out", true)], BOUND_MS, &["out"]);
        check(|now_ms| vec![holding("out", now_ms < 2_000)], 2_000, &[]);
    }

    #[test]
    fn a_process_that_computes_until_the_bound_is_cut() {
        check(|_| vec![Leftover { is_busy: true, ..process("sim") }], BOUND_MS, &["sim"]);

        let step = |now_ms: u64| Leftover {
            pid: 3 + now_ms as u32,
            parent: 2,
            is_busy: true,
            ..process("step")
        };
        check(|now_ms| vec![process("script"), step(now_ms)], BOUND_MS, &["script"]);
    }

    #[test]
    fn a_server_that_was_busy_at_first_is_stopped_once_it_has_mostly_rested() {
        let server = |now_ms| Leftover { is_busy: now_ms < 1_000, ..process("server") };
        check(|now_ms| vec![server(now_ms)], 1_980, &[]);
    }

    #[test]
    fn a_writer_that_mostly_sleeps_is_cut_only_if_it_has_written_much() {
        let writing = |bytes_per_ms: u64| {
            move |now_ms: u64| {
                let bytes = (1 << 30) + now_ms * bytes_per_ms;
                vec![Leftover { file_positions: bytes, written_bytes: bytes, ..process("copy") }]
            }
        };
        check(writing(10), BOUND_MS, &[]);
        check(writing(1_000), BOUND_MS, &["copy"]);
    }

    #[test]
    fn hidden_files_count_while_their_process_is_busy() {
        let pack = |now_ms: u64| Leftover {
            is_busy: now_ms.is_multiple_of(100),
            hides_files: true,
            ..process("pack")
        };
        check(|now_ms| vec![pack(now_ms)], BOUND_MS, &["pack"]);
    }
}

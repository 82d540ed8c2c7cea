//! Decides how long the leftovers of a successful command may run. Pure.
//!
//! They may run while they have output and work. They have output if one of them writes a file, or
//! reads a pipe that none of them writes, because it may then open its file later.
//!
//! A monitor often inherits such a pipe, for example a here-document, and never reads it. But it
//! mostly sleeps, whereas a compressor is mostly busy. A watchdog inherits such a pipe too, and may
//! overwrite a result when it wakes up. So a reader may sleep only while its pipe has unread bytes.

use super::StoppedWriter;
use std::collections::{BTreeMap, BTreeSet};

/// How long leftovers may rest, or be busy without output.
const REST_MS: u64 = 200;
/// How long they may rest while such a pipe has unread bytes.
const PIPE_REST_MS: u64 = 5_000;
const BOUND_MS: u64 = 60_000;
const WRITERS_MAX: usize = 256;

/// What one look shows of a process.
#[derive(Debug, Clone, Default)]
pub struct Leftover {
    pub pid: u32,
    pub parent: u32,
    /// Includes the children that it has waited for.
    pub cpu_ms: u64,
    /// Whether a thread is runnable, or waits for a disk.
    pub is_busy: bool,
    /// The inode of its standard input, if that is a pipe.
    pub input_pipe: Option<u64>,
    pub may_have_unread_input: bool,
    pub written_pipes: Vec<u64>,
    /// Without the task's logs, and without files to which it appends.
    pub written_files: Vec<WrittenFile>,
}

#[derive(Debug, Clone)]
pub enum WrittenFile {
    Named(String),
    Deleted,
}

/// What the looks have shown of the reader of an ended pipe, together with its descendants.
#[derive(Debug, Clone, Copy, Default)]
struct ReaderActivity {
    looks: u32,
    busy_looks: u32,
    busy_ms: u64,
}

impl ReaderActivity {
    /// Whether the reader seems to work through its input.
    fn is_consuming(self, now_ms: u64) -> bool {
        2 * self.busy_looks > self.looks && now_ms < self.busy_ms + PIPE_REST_MS
    }
}

#[derive(Debug)]
pub struct LeftoverWait {
    began_ms: u64,
    /// When a leftover was last seen to work; `None` before the first look.
    worked_ms: Option<u64>,
    /// When a reader was last seen to consume its pipe.
    consumed_ms: u64,
    cpu_ms_by_pid: BTreeMap<u32, u64>,
    readers: BTreeMap<u32, ReaderActivity>,
    has_seen_file: bool,
    has_seen_pipe: bool,
    writers: Vec<StoppedWriter>,
}

impl LeftoverWait {
    pub fn begin(now_ms: u64) -> LeftoverWait {
        LeftoverWait {
            began_ms: now_ms,
            worked_ms: None,
            consumed_ms: now_ms,
            cpu_ms_by_pid: BTreeMap::new(),
            readers: BTreeMap::new(),
            has_seen_file: false,
            has_seen_pipe: false,
            writers: Vec::new(),
        }
    }

    pub fn bound_ms(&self) -> u64 {
        self.began_ms + BOUND_MS
    }

    /// The files that a stop would leave open; `None` before the first look.
    pub fn into_writers(self) -> Option<Vec<StoppedWriter>> {
        self.worked_ms.map(|_| self.writers)
    }

    pub fn keeps_waiting(&mut self, now_ms: u64, leftovers: &[Leftover]) -> bool {
        let parents: BTreeMap<u32, u32> = leftovers.iter().map(|it| (it.pid, it.parent)).collect();
        let worked_ms = self.note_work(now_ms, leftovers);
        self.note_readers(now_ms, leftovers, &parents);
        self.has_seen_pipe |= !self.readers.is_empty();
        self.has_seen_file |= leftovers.iter().any(|leftover| !leftover.written_files.is_empty());
        self.writers = self.list_writers(now_ms, leftovers, &parents);

        let is_busy = leftovers.iter().any(|leftover| leftover.is_busy);
        let may_open_output = is_busy && now_ms < self.began_ms + REST_MS;
        let is_writing = self.has_seen_file && now_ms < worked_ms + REST_MS;
        let is_reading =
            self.has_seen_pipe && (is_busy || now_ms < self.consumed_ms + self.rest_ms(leftovers));
        (may_open_output || is_writing || is_reading) && now_ms < self.bound_ms()
    }

    /// How long the readers of ended pipes may rest.
    fn rest_ms(&self, leftovers: &[Leftover]) -> u64 {
        let has_input_left = |leftover: &Leftover| {
            leftover.may_have_unread_input && self.readers.contains_key(&leftover.pid)
        };
        if leftovers.iter().any(has_input_left) { PIPE_REST_MS } else { REST_MS }
    }

    /// Returns when a leftover last worked. The first look counts as work.
    fn note_work(&mut self, now_ms: u64, leftovers: &[Leftover]) -> u64 {
        let has_worked = |leftover: &Leftover| {
            let earlier_ms = self.cpu_ms_by_pid.get(&leftover.pid).copied().unwrap_or(0);
            leftover.is_busy || leftover.cpu_ms > earlier_ms
        };
        let worked_ms = match self.worked_ms {
            Some(worked_ms) if !leftovers.iter().any(has_worked) => worked_ms,
            _ => now_ms,
        };

        self.cpu_ms_by_pid = leftovers.iter().map(|it| (it.pid, it.cpu_ms)).collect();
        self.worked_ms = Some(worked_ms);
        worked_ms
    }

    fn note_readers(&mut self, now_ms: u64, leftovers: &[Leftover], parents: &BTreeMap<u32, u32>) {
        let busy = leftovers.iter().filter(|leftover| leftover.is_busy);
        let with_busy_family: BTreeSet<u32> =
            busy.flat_map(|it| lineage(it.pid, parents)).collect();

        let readers = readers_of_ended_pipes(leftovers);
        let earlier = std::mem::take(&mut self.readers);
        for &pid in &readers {
            // A child inherits the pipe, but is part of its parent's family.
            if lineage(pid, parents).skip(1).any(|ancestor| readers.contains(&ancestor)) {
                continue;
            }

            let mut activity = earlier.get(&pid).copied().unwrap_or_default();
            activity.looks += 1;
            if with_busy_family.contains(&pid) {
                activity.busy_looks += 1;
                activity.busy_ms = now_ms;
                if activity.is_consuming(now_ms) {
                    self.consumed_ms = now_ms;
                }
            }
            self.readers.insert(pid, activity);
        }
    }

    /// A file is cut if its writer is or descends from a reader that consumes its pipe.
    fn list_writers(
        &self,
        now_ms: u64,
        leftovers: &[Leftover],
        parents: &BTreeMap<u32, u32>,
    ) -> Vec<StoppedWriter> {
        let is_consuming =
            |pid| self.readers.get(&pid).is_some_and(|reader| reader.is_consuming(now_ms));

        let mut files: BTreeMap<&str, bool> = BTreeMap::new();
        for leftover in leftovers {
            let is_cut = lineage(leftover.pid, parents).any(is_consuming);
            for file in &leftover.written_files {
                if let WrittenFile::Named(path) = file {
                    *files.entry(path).or_default() |= is_cut;
                }
            }
        }

        let to_writer = |(path, is_cut): (&str, bool)| StoppedWriter { path: path.into(), is_cut };
        let mut writers: Vec<StoppedWriter> = files.into_iter().map(to_writer).collect();
        writers.sort_by_key(|writer| !writer.is_cut);
        writers.truncate(WRITERS_MAX);
        writers
    }
}

/// A process, and then its ancestors.
fn lineage(pid: u32, parents: &BTreeMap<u32, u32>) -> impl Iterator<Item = u32> {
    std::iter::successors(Some(pid), |pid| parents.get(pid).copied()).take(parents.len())
}

/// The processes whose standard input is a pipe that no leftover writes.
fn readers_of_ended_pipes(leftovers: &[Leftover]) -> BTreeSet<u32> {
    let written: BTreeSet<&u64> = leftovers.iter().flat_map(|it| &it.written_pipes).collect();
    let has_ended_pipe =
        |it: &&Leftover| it.input_pipe.is_some_and(|pipe| !written.contains(&pipe));
    leftovers.iter().filter(has_ended_pipe).map(|leftover| leftover.pid).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(pid: u32, parent: u32) -> Leftover {
        Leftover { pid, parent, cpu_ms: 500, ..Leftover::default() }
    }

    fn writing(path: &str, leftover: Leftover) -> Leftover {
        Leftover { written_files: vec![WrittenFile::Named(path.to_owned())], ..leftover }
    }

    fn piped(leftover: Leftover) -> Leftover {
        Leftover { input_pipe: Some(7), may_have_unread_input: true, ..leftover }
    }

    fn busy(leftover: Leftover) -> Leftover {
        Leftover { is_busy: true, ..leftover }
    }

    /// Checks when the wait ends, and its writers. A cut file has a `!`.
    #[track_caller]
    fn check(look: impl Fn(u64) -> Vec<Leftover>, ends_ms: u64, expected: &[&str]) {
        let mut wait = LeftoverWait::begin(0);
        let ended_ms =
            (0..).step_by(20).find(|now_ms| !wait.keeps_waiting(*now_ms, &look(*now_ms)));

        let describe = |it: StoppedWriter| if it.is_cut { it.path + "!" } else { it.path };
        let writers: Vec<String> = wait.into_writers().unwrap().into_iter().map(describe).collect();
        assert_eq!(ended_ms, Some(ends_ms));
        assert_eq!(writers, expected);
    }

    #[test]
    fn a_daemon_waits_only_for_what_it_might_write() {
        check(|_| vec![process(2, 1)], 0, &[]);
        check(|_| vec![busy(process(2, 1))], REST_MS, &[]);
        check(|_| vec![writing("log", process(2, 1))], REST_MS, &["log"]);
        check(|_| vec![piped(writing("log", process(2, 1)))], PIPE_REST_MS, &["log"]);

        let feeder = Leftover { written_pipes: vec![7], ..process(3, 1) };
        check(|_| vec![piped(process(2, 1)), feeder.clone()], 0, &[]);
    }

    #[test]
    fn a_watchdog_that_has_inherited_an_empty_pipe_does_not_wake_up() {
        let watchdog = Leftover { may_have_unread_input: false, ..piped(process(2, 1)) };
        check(|_| vec![watchdog.clone()], REST_MS, &[]);
        check(|now_ms| vec![Leftover { is_busy: now_ms == 0, ..watchdog.clone() }], REST_MS, &[]);
        check(|_| vec![busy(watchdog.clone())], BOUND_MS, &[]);
    }

    #[test]
    fn rising_processor_time_is_work() {
        let until_two_seconds = |now_ms: u64| {
            vec![Leftover { cpu_ms: now_ms.min(2_000), ..writing("a", process(2, 1)) }]
        };
        check(until_two_seconds, 2_000 + REST_MS, &["a"]);
    }

    #[test]
    fn a_monitor_that_has_inherited_a_pipe_cuts_nothing() {
        let sampling_every = |interval_ms: u64| {
            move |now_ms: u64| {
                let shell = piped(writing("log", process(2, 1)));
                let sampler = busy(piped(process(100 + now_ms as u32, 2)));
                let is_sampling = now_ms % interval_ms == 60;
                [shell].into_iter().chain(is_sampling.then_some(sampler)).collect()
            }
        };
        check(sampling_every(1_000), PIPE_REST_MS, &["log"]);
        check(sampling_every(100), BOUND_MS, &["log"]);
    }

    #[test]
    fn at_the_bound_only_the_files_of_a_working_reader_are_cut() {
        let monitor = || busy(writing("log", process(5, 1)));
        check(|_| vec![monitor()], BOUND_MS, &["log"]);

        // A shell holds the pipe, `sort` works, and `gzip` waits for it.
        let family = [piped(process(2, 1)), busy(process(3, 2)), writing("z.gz", process(4, 2))];
        check(|_| [&family[..], &[monitor()]].concat(), BOUND_MS, &["z.gz!", "log"]);

        let idle_reader = piped(writing("z", process(2, 1)));
        check(|_| vec![idle_reader.clone(), monitor()], BOUND_MS, &["log", "z"]);
    }
}

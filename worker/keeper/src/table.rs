//! The keeper's table of all attempts that it tracks: a plain structure behind one lock.
//!
//! An entry goes `Spawning → Running → Ending → Exited` and is forgotten when its exit is
//! acknowledged. `Ending` means the main process has ended, or is being ended, and the attempt's
//! other processes are being ended; only when no process is left does the entry become `Exited` and
//! the exit go to the record file and to the worker. Some attempts first run a clean-up command,
//! for example to remove a container ([`Table::begin_clean_up`]).

use super::process::ProcessSpec;
use super::shutdown::{self, Shutdown};
use super::wire::{Cause, Event, Exit, Running, SpawnError, Usage};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// How an attempt is being ended.
#[derive(Debug, Clone)]
pub struct Ending {
    pub cause: Cause,
    pub grace_ms: u64,
    /// When SIGTERM was sent.
    pub asked_ms: Option<u64>,
    /// When SIGKILL was first sent.
    pub killed_ms: Option<u64>,
}

impl Ending {
    pub fn new(cause: Cause, grace_ms: u64) -> Ending {
        Ending { cause, grace_ms, asked_ms: None, killed_ms: None }
    }
}

#[derive(Debug, Default)]
pub struct Entry {
    pub context: Vec<u8>,
    /// The id of the main process; `None` while the process is being started.
    pub main: Option<u32>,
    pub started_ms: u64,
    /// Exit code and time of the main process, once it was reaped.
    pub main_exit: Option<(i32, u64)>,
    pub ending: Option<Ending>,
    /// The clean-up command to run after the attempt was killed.
    pub clean_up: Option<Box<ProcessSpec>>,
    /// The cause of the attempt's end; set only while the clean-up command runs. That command is
    /// never interrupted.
    pub closing: Option<Cause>,
    /// Whether background processes may keep running after the main process exits.
    pub leave_children: bool,
    /// The attempt's memory limit.
    pub memory_mib: Option<u64>,
    /// Whether the exit was reported, and only permitted background processes remain.
    pub lingering: bool,
    /// See [`ProcessSpec::spared_until_ms`].
    pub spared_until_ms: Option<u64>,
    /// The cores on which an attempt without cores of its own runs now.
    pub shared_cores: Option<Vec<u32>>,
    pub has_private_tmp: bool,
    /// See [`ProcessSpec::memory_grace_ms`].
    pub memory_grace_ms: u64,
    pub memory_mark: Option<std::path::PathBuf>,
    /// When the attempt first exceeded its memory limit, and by how much.
    pub over_memory: Option<(u64, Cause)>,
    pub guest_template: Option<std::sync::Arc<super::guests::GuestTemplate>>,
    /// Keeps the attempt's overlays mounted, so that its last process does not wait for the
    /// unmount.
    pub overlays: Option<std::sync::Arc<super::mounts::Namespaces>>,
    pub has_guests: bool,
    pub shutdown_grace_ms: Option<u64>,
}

/// An exit that is held back, because a shutdown may turn out to be its cause; see [`shutdown`].
#[derive(Debug)]
struct DoubtedExit {
    until_ms: u64,
    exit: Exit,
    context: Vec<u8>,
}

/// How a child of the keeper ended.
#[derive(Debug, Clone, Default)]
pub struct MainEnd {
    pub exit_code: i32,
    pub usage: Usage,
    pub peak_mib: u32,
    /// See [`Event::Result`].
    pub members: String,
    /// Whether re-parented processes were alive when the child was reaped.
    pub orphans: bool,
    pub handles_sigterm: bool,
}

/// The result of [`Table::reaped`].
#[derive(Debug, PartialEq, Eq)]
pub enum Reaped {
    /// The main process of the attempt with this key. The caller must still check for leftover
    /// processes.
    Main(String),
    /// A re-parented process, or a main process that is not registered yet.
    Other,
}

#[derive(Debug, Default)]
pub struct Table {
    pub entries: BTreeMap<String, Entry>,
    pub exited: BTreeMap<String, (Exit, Vec<u8>)>,
    doubted: BTreeMap<String, DoubtedExit>,
    /// The unacknowledged exits of attempts that outlive the lease. The keeper stays for them,
    /// however late its worker returns.
    pub awaited: BTreeSet<String>,
    /// How the main processes of attempts ended, until the exit is acknowledged.
    pub ends: BTreeMap<String, MainEnd>,
    /// Whether the connected worker wants reports of resource usage.
    pub tells_usage: bool,
    /// Whether the connected worker also wants reports of peak memory.
    pub tells_peaks: bool,
    pub tells_results: bool,
    pub tells_shutdowns: bool,
    by_main: BTreeMap<u32, String>,
    /// The number of spawns in progress, between `posix_spawn` and [`Table::spawned`].
    starting: usize,
    /// The processes reaped while a spawn was in progress: a very short process can exit before its
    /// start is registered.
    early: BTreeMap<u32, MainEnd>,
    /// Counts started processes, so that the reaper thread knows whether waiting again can succeed.
    pub started_count: u64,
    /// The events queued for the writer thread.
    pub outbox: VecDeque<Event>,
    pub deadline_ms: Option<u64>,
    pub lease_ms: u64,
    pub shutdown: Option<Shutdown>,
    /// When the keeper received SIGTERM.
    pub terminated_ms: Option<u64>,
    /// The number of the current connection, which alone receives events.
    pub connection: u64,
    pub connected: bool,
    /// When the last connection ended (or the keeper started).
    pub alone_since_ms: u64,
}

impl Table {
    /// Registers a new attempt. Returns false if the key is already in use.
    pub fn reserve(
        &mut self,
        key: &str,
        context: Vec<u8>,
        leave_children: bool,
        now_ms: u64,
    ) -> bool {
        let is_used = self.entries.contains_key(key)
            || self.doubted.contains_key(key)
            || self.exited.contains_key(key);
        if self.shutdown.is_some() || is_used {
            return false;
        }

        let entry = Entry { context, started_ms: now_ms, leave_children, ..Entry::default() };
        self.entries.insert(key.to_owned(), entry);
        self.starting += 1;
        true
    }

    /// Registers a started process. If it was already reaped, returns the `orphans` flag that
    /// [`Table::reaped`] got.
    pub fn spawned(&mut self, key: &str, main: u32, now_ms: u64) -> Option<bool> {
        self.starting -= 1;
        self.started_count += 1;
        let early = self.early.remove(&main);
        if self.starting == 0 {
            self.early.clear();
        }

        let entry = self.entries.get_mut(key)?;
        entry.main = Some(main);
        let Some(end) = early else {
            self.by_main.insert(main, key.to_owned());
            return None;
        };

        entry.main_exit.get_or_insert((end.exit_code, now_ms));
        let orphans = end.orphans;
        self.ends.entry(key.to_owned()).or_insert(end);
        Some(orphans)
    }

    /// Records that the attempt's process could not be started.
    pub fn not_spawned(&mut self, key: &str, error: SpawnError, message: String) {
        self.start_failed();
        self.entries.remove(key);
        self.outbox.push_back(Event::NotSpawned { key: key.to_owned(), error, message });
    }

    /// Whether a child that has just exited may be the main process of an attempt that is old
    /// enough for its SIGTERM handler to matter.
    pub fn may_doubt_exit_of(&self, process: u32, now_ms: u64) -> bool {
        let is_old = |entry: &Entry| now_ms >= entry.started_ms + shutdown::SHORT_TASK_MS;
        match self.by_main.get(&process) {
            Some(key) => self.entries.get(key).is_some_and(is_old),
            // The process may belong to any start that is not registered yet.
            None => {
                self.starting > 0
                    && self.entries.values().any(|entry| entry.main.is_none() && is_old(entry))
            }
        }
    }

    /// Records that a child of the keeper was reaped.
    pub fn reaped(&mut self, process: u32, end: MainEnd, now_ms: u64) -> Reaped {
        let Some(key) = self.by_main.remove(&process) else {
            if self.starting > 0 {
                self.early.insert(process, end);
            }
            return Reaped::Other;
        };

        if let Some(entry) = self.entries.get_mut(&key) {
            entry.main_exit.get_or_insert((end.exit_code, now_ms));
            self.ends.entry(key.clone()).or_insert(end);
        }
        Reaped::Main(key)
    }

    /// Starts ending an attempt. A repeated call can only shorten the grace period.
    pub fn end(&mut self, key: &str, cause: Cause, grace_ms: u64) {
        let Some(entry) = self.entries.get_mut(key) else { return };
        if let Some(ended_by) = &mut entry.closing {
            if cause == Cause::Deadline {
                *ended_by = cause;
            }
            return;
        }

        match &mut entry.ending {
            Some(ending) => {
                ending.grace_ms = ending.grace_ms.min(grace_ms);
                if cause == Cause::Deadline {
                    ending.cause = cause;
                }
            }
            none => *none = Some(Ending::new(cause, grace_ms)),
        }
    }

    /// Returns the clean-up command of a killed attempt whose processes are gone. The caller spawns
    /// it, and [`Table::finish`] waits for it.
    pub fn begin_clean_up(&mut self, key: &str) -> Option<Box<ProcessSpec>> {
        let entry = self.entries.get_mut(key)?;
        let clean_up = entry.clean_up.take()?;
        let (exit_code, _) = entry.main_exit?;
        let cause = entry.ending.as_ref().map(|ending| ending.cause);
        if cause.is_none() && exit_code != 128 + 9 {
            return None;
        }

        entry.closing = Some(cause.unwrap_or(Cause::Itself));
        entry.ending = None;
        self.starting += 1;
        Some(clean_up)
    }

    /// Records that the clean-up command could not start. `false` if the failed spawn was the
    /// attempt itself.
    pub fn clean_up_failed(&mut self, key: &str) -> bool {
        let is_clean_up = self.entries.get(key).is_some_and(|entry| entry.closing.is_some());
        if is_clean_up {
            self.start_failed();
        }
        is_clean_up
    }

    fn start_failed(&mut self) {
        self.starting -= 1;
        if self.starting == 0 {
            self.early.clear();
        }
    }

    /// Stores and returns the exit of an attempt whose processes are all gone. `None` for an
    /// unknown key, or if the exit is held back.
    pub fn finish(&mut self, key: &str, survivors: u32, now_ms: u64) -> Option<Exit> {
        let entry = self.entries.remove(key)?;
        if entry.lingering {
            return None;
        }

        let (exit_code, ended_ms) = entry.main_exit.unwrap_or((128 + 9, now_ms));
        let exit = Exit {
            key: key.to_owned(),
            exit_code,
            cause: match entry.closing.or(entry.ending.map(|ending| ending.cause)) {
                None | Some(Cause::Itself) => {
                    entry.over_memory.map_or(Cause::Itself, |(_, cause)| cause)
                }
                Some(cause) => cause,
            },
            started_ms: entry.started_ms,
            ended_ms,
            survivors,
        };

        if entry.spared_until_ms.is_some() {
            self.awaited.insert(key.to_owned());
        }

        let handles_sigterm = self.ends.get(key).is_some_and(|end| end.handles_sigterm);
        if let Some(until_ms) = shutdown::doubted_until_ms(&exit, handles_sigterm) {
            self.doubted
                .insert(key.to_owned(), DoubtedExit { until_ms, exit, context: entry.context });
            return None;
        }
        Some(self.publish(exit, entry.context))
    }

    fn publish(&mut self, exit: Exit, context: Vec<u8>) -> Exit {
        self.exited.insert(exit.key.clone(), (exit.clone(), context));
        self.tell_end(&exit.key);
        self.outbox.push_back(Event::Exited(exit.clone()));
        exit
    }

    /// Stores and returns the exits that were held back and whose cause is now known.
    pub fn resolve_doubts(&mut self, now_ms: u64) -> Vec<Exit> {
        let mut resolved = Vec::new();
        for (key, mut doubted) in std::mem::take(&mut self.doubted) {
            if self.shutdown.is_none() && now_ms < doubted.until_ms {
                self.doubted.insert(key, doubted);
                continue;
            }
            if self.terminated_ms.is_some_and(|at_ms| at_ms <= doubted.until_ms) {
                doubted.exit.cause = Cause::Asked;
            }
            resolved.push(self.publish(doubted.exit, doubted.context));
        }
        resolved
    }

    /// When [`Table::resolve_doubts`] is due next.
    pub fn next_doubt_ms(&self) -> Option<u64> {
        self.doubted.values().map(|doubted| doubted.until_ms).min()
    }

    pub fn tell_shutdown(&mut self) {
        if self.tells_shutdowns && self.shutdown == Some(Shutdown::OfMachine) {
            self.outbox.push_back(Event::ShuttingDown);
        }
    }

    /// Returns the exit of an attempt whose background processes may stay, and keeps tracking those
    /// processes.
    pub fn linger(&mut self, key: &str, now_ms: u64) -> Option<Exit> {
        let started_ms = self.entries.get(key)?.started_ms;
        let exit = self.finish(key, 0, now_ms);
        let entry = Entry {
            // Forget the main process's id, because another process may reuse it.
            main: Some(0),
            started_ms,
            main_exit: Some((0, now_ms)),
            leave_children: true,
            lingering: true,
            ..Entry::default()
        };
        self.entries.insert(key.to_owned(), entry);
        exit
    }

    fn tell_end(&mut self, key: &str) {
        let Some(MainEnd { usage, peak_mib, members, .. }) = self.ends.get(key).cloned() else {
            return;
        };

        let key = key.to_owned();
        if self.tells_peaks {
            self.outbox.push_back(Event::UsedAtMost { key: key.clone(), usage, peak_mib });
        } else if self.tells_usage {
            self.outbox.push_back(Event::Used { key: key.clone(), usage });
        }
        if self.tells_results && !members.is_empty() {
            self.outbox.push_back(Event::Result { key, members });
        }
    }

    /// Answers a list request.
    pub fn list(&mut self) {
        self.tell_shutdown();
        for key in self.exited.keys().cloned().collect::<Vec<_>>() {
            self.tell_end(&key);
        }
        let listing = self.listing();
        self.outbox.push_back(listing);
    }

    /// Whether nothing runs except permitted background processes.
    pub fn is_idle(&self) -> bool {
        self.entries.values().all(|entry| entry.lingering)
    }

    /// Lists all tracked attempts. The list covers the events that were queued for the writer.
    fn listing(&self) -> Event {
        let held = self.entries.iter().filter(|(_, entry)| !entry.lingering);
        let running = held.map(|(key, entry)| Running {
            key: key.clone(),
            started_ms: entry.started_ms,
            context: entry.context.clone(),
        });
        let doubted = self.doubted.values().map(|DoubtedExit { exit, context, .. }| Running {
            key: exit.key.clone(),
            started_ms: exit.started_ms,
            context: context.clone(),
        });
        Event::Listing {
            running: running.chain(doubted).collect(),
            exited: self.exited.values().cloned().collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table() -> Table {
        Table::default()
    }

    fn ended(exit_code: i32) -> MainEnd {
        let usage = Usage { user_ms: 7, ..Usage::default() };
        MainEnd { exit_code, usage, peak_mib: 90, members: "{}".to_owned(), ..MainEnd::default() }
    }

    #[test]
    fn usage_is_told_to_who_knows_it_alone() {
        for tells_usage in [false, true] {
            let mut table = Table { tells_usage, ..table() };
            table.reserve("a", vec![], false, 5);
            table.spawned("a", 70, 6);
            table.reaped(70, ended(0), 7);
            table.finish("a", 0, 8);
            table.list();
            let told =
                table.outbox.iter().filter(|event| matches!(event, Event::Used { .. })).count();
            assert_eq!(told, if tells_usage { 2 } else { 0 });
            table.tells_peaks = true;
            table.list();
            let told = table
                .outbox
                .iter()
                .any(|event| matches!(event, Event::UsedAtMost { peak_mib: 90, .. }));
            assert!(
                told && !table.outbox.iter().any(|event| matches!(event, Event::Result { .. }))
            );
            table.tells_results = true;
            table.list();
            assert!(table.outbox.iter().any(|event| matches!(event, Event::Result { .. })));
            assert!(matches!(table.outbox.back(), Some(Event::Listing { .. })));
        }
    }

    #[test]
    fn an_exit_seen_before_its_start_is_not_lost() {
        let mut table = table();
        assert!(table.reserve("a", vec![1], false, 5));
        assert_eq!(table.reaped(70, ended(3), 6), Reaped::Other);
        assert_eq!(table.spawned("a", 70, 7), Some(false), "the caller must finish it");
        let exit = table.finish("a", 0, 8).unwrap();
        assert_eq!((exit.exit_code, exit.cause), (3, Cause::Itself));
        // An unknown process matters only while a spawn is in progress.
        assert_eq!(table.reaped(71, ended(1), 9), Reaped::Other);
        assert!(table.early.is_empty());
    }

    #[test]
    fn an_end_that_overtakes_the_start_still_counts() {
        let mut table = table();
        table.reserve("a", vec![], false, 5);
        table.end("a", Cause::Asked, 100);
        assert_eq!(table.spawned("a", 70, 7), None);
        table.end("a", Cause::Deadline, 10);
        assert_eq!(table.reaped(70, ended(143), 9), Reaped::Main("a".into()));
        let exit = table.finish("a", 0, 9).unwrap();
        assert_eq!((exit.exit_code, exit.cause), (143, Cause::Deadline));
    }

    #[test]
    fn a_last_command_runs_once_and_only_after_an_end_by_force() {
        let clean_up = || Some(Box::new(ProcessSpec::default()));
        let run = |exit_code, end: Option<Cause>| {
            let mut table = table();
            table.reserve("a", vec![], false, 5);
            table.entries.get_mut("a").unwrap().clean_up = clean_up();
            table.spawned("a", 70, 6);
            if let Some(cause) = end {
                table.end("a", cause, 0);
            }
            table.reaped(70, ended(exit_code), 7);
            let begun = table.begin_clean_up("a").is_some();
            if begun {
                // A request to end the attempt does not affect its clean-up command.
                table.end("a", Cause::Asked, 0);
                assert!(table.entries["a"].ending.is_none() && !table.is_idle());
                assert_eq!(table.spawned("a", 80, 8), None);
                assert_eq!(table.reaped(80, ended(1), 9), Reaped::Main("a".into()));
                assert!(table.begin_clean_up("a").is_none());
            }
            let exit = table.finish("a", 0, 10).unwrap();
            assert_eq!((exit.exit_code, exit.ended_ms), (exit_code, 7));
            (begun, exit.cause)
        };
        assert_eq!(run(0, None), (false, Cause::Itself));
        assert_eq!(run(3, None), (false, Cause::Itself));
        assert_eq!(run(137, None), (true, Cause::Itself), "somebody killed it");
        assert_eq!(run(143, Some(Cause::Asked)), (true, Cause::Asked));
        assert_eq!(run(137, Some(Cause::Deadline)), (true, Cause::Deadline));
    }

    #[test]
    fn a_sigterm_just_after_an_exit_explains_it() {
        let cases = [
            (143, false, Some(10_900), Cause::Asked),
            (143, false, None, Cause::Itself),
            (0, true, Some(10_300), Cause::Asked),
            (0, true, Some(10_600), Cause::Itself),
            (0, false, Some(10_001), Cause::Itself),
        ];
        for (exit_code, handles_sigterm, terminated_ms, cause) in cases {
            let mut table = table();
            table.reserve("a", vec![], false, 0);
            table.spawned("a", 70, 0);
            table.reaped(70, MainEnd { handles_sigterm, ..ended(exit_code) }, 10_000);
            table.finish("a", 0, 10_000);
            assert_eq!(table.resolve_doubts(10_001), []);
            let Event::Listing { running, exited } = table.listing() else { unreachable!() };
            assert_eq!(running.len() + exited.len(), 1, "a restarted worker must find the attempt");

            table.terminated_ms = terminated_ms;
            table.resolve_doubts(11_000);
            assert_eq!(table.exited["a"].0.cause, cause, "{exit_code} {terminated_ms:?}");
        }
    }

    #[test]
    fn the_signal_handlers_of_a_short_task_are_not_read() {
        let mut table = table();
        table.reserve("a", vec![], false, 5);
        assert!(!table.may_doubt_exit_of(70, 1_004));
        assert!(table.may_doubt_exit_of(70, 1_005), "its start may be registered late");

        table.spawned("a", 70, 6);
        assert!(!table.may_doubt_exit_of(70, 1_004));
        assert!(table.may_doubt_exit_of(70, 1_005));
        assert!(!table.may_doubt_exit_of(71, 1_005), "an orphan ends no attempt");
    }

    #[test]
    fn a_key_is_used_once_until_acknowledged() {
        let mut table = table();
        assert!(table.reserve("a", vec![], false, 5));
        assert!(!table.reserve("a", vec![], false, 5));
        table.spawned("a", 70, 7);
        table.reaped(70, ended(0), 8);
        table.finish("a", 0, 8);
        assert!(!table.reserve("a", vec![], false, 9));
        table.exited.remove("a");
        assert!(table.reserve("a", vec![], false, 9));
        table.shutdown = Some(Shutdown::OfMachine);
        assert!(!table.reserve("b", vec![], false, 9));
    }
}

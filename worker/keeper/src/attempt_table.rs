//! The keeper's table of all attempts that it tracks: a plain structure behind one lock.
//!
//! ```text
//! Spawning ─► Running ─► MainExited ─► (CleaningUp) ─► the exit is stored ─► it is acknowledged
//! ```
//!
//! An entry passes through these phases ([`EntryPhase`]), and is removed when no process of the
//! attempt is left. Once its logs are complete, its exit goes to the record file and to the worker,
//! and stays in [`AttemptTable::exited`] until the worker acknowledges it. If background processes
//! may stay, the exit is stored while they run, and the entry remains as `Lingering`.
//!
//! Ending an attempt ([`AttemptEnding`]) is no phase, because it can begin in any of them. In
//! `MainExited`, a [`LeftoverWait`] may come first.

use super::leftovers::{LeftoverView, LeftoverWait, STOPPED_WORK_PROPERTY};
use super::process::ProcessSpec;
use super::protocol::wire::{
    AttemptExit, ExitCause, KeeperEvent, ListedAttempt, ProcessUsage, SpawnError,
};
use super::shutdown::{self, ShutdownReason};
use super::task_logs::LogsId;
use lote_types::model::CutOffBounds;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The exit code that shells report after SIGKILL.
pub(crate) const SIGKILL_EXIT_CODE: i32 = 128 + 9;

/// How an attempt is being ended.
#[derive(Debug, Clone)]
pub struct AttemptEnding {
    pub cause: ExitCause,
    pub grace_ms: u64,
    /// When SIGTERM was sent.
    pub sigterm_ms: Option<u64>,
    /// When SIGKILL was first sent.
    pub sigkill_ms: Option<u64>,
}

impl AttemptEnding {
    pub fn new(cause: ExitCause, grace_ms: u64) -> AttemptEnding {
        AttemptEnding { cause, grace_ms, sigterm_ms: None, sigkill_ms: None }
    }
}

/// The exit of an attempt's main process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct MainExit {
    code: i32,
    at_ms: u64,
}

/// How far an attempt's processes have come.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum EntryPhase {
    #[default]
    Spawning,
    Running {
        pid: u32,
    },
    /// The main process was reaped, but other processes may be left.
    MainExited {
        pid: u32,
        exit: MainExit,
    },
    /// The clean-up command starts or runs, for example to remove a container. It is never
    /// interrupted. Once it has started, `pid` is its id.
    CleaningUp {
        pid: u32,
        exit: MainExit,
        cause: ExitCause,
    },
    /// The exit was reported, and only permitted background processes remain.
    Lingering,
}

#[derive(Debug, Default)]
pub struct AttemptEntry {
    pub context: Vec<u8>,
    phase: EntryPhase,
    pub started_ms: u64,
    pub ending: Option<AttemptEnding>,
    pub logs: Option<LogsId>,
    /// The clean-up command to run after the attempt was killed.
    pub clean_up: Option<Box<ProcessSpec>>,
    /// Whether background processes may keep running after the main process exits.
    pub leave_children: bool,
    /// Set if [`ProcessSpec::waits_for_leftovers`] is.
    pub leftover_view: Option<std::sync::Arc<LeftoverView>>,
    pub leftover_wait: Option<LeftoverWait>,
    /// The attempt's memory limit.
    pub memory_mib: Option<u64>,
    /// See [`ProcessSpec::spared_until_ms`].
    pub spared_until_ms: Option<u64>,
    pub cut_off_bounds: Option<CutOffBounds>,
    /// The cores on which an attempt without cores of its own runs now.
    pub shared_cores: Option<Vec<u32>>,
    pub has_private_tmp: bool,
    /// See [`ProcessSpec::memory_grace_ms`].
    pub memory_grace_ms: u64,
    pub memory_mark: Option<std::path::PathBuf>,
    /// When the attempt first exceeded its memory limit, and by how much.
    pub over_memory: Option<(u64, ExitCause)>,
    pub guest_template: Option<std::sync::Arc<super::launch::exec_in_task::GuestTemplate>>,
    /// Keeps the attempt's overlays mounted, so that its last process does not wait for the
    /// unmount.
    pub overlays: Option<std::sync::Arc<super::isolation::mounts::Namespaces>>,
    pub has_guests: bool,
    pub shutdown_grace_ms: Option<u64>,
}

impl AttemptEntry {
    /// Whether the attempt still survives a lease that expired at `deadline_ms`.
    pub fn is_spared(&self, now_ms: u64, deadline_ms: u64, has_worker: bool) -> bool {
        let Some(limit_ms) = self.spared_until_ms else { return false };
        let is_within_bounds = self.cut_off_bounds.is_none_or(|bounds| {
            now_ms < limit_ms.saturating_add(bounds.overtime_ms)
                && bounds.without_lease_ms.is_none_or(|ms| now_ms < deadline_ms.saturating_add(ms))
        });

        is_within_bounds && (has_worker || now_ms < limit_ms)
    }

    /// The id of the main process; `None` while the process is being started.
    pub fn main_pid(&self) -> Option<u32> {
        match self.phase {
            EntryPhase::Spawning => None,
            EntryPhase::Running { pid }
            | EntryPhase::MainExited { pid, .. }
            | EntryPhase::CleaningUp { pid, .. } => Some(pid),
            // Another process may have reused the id, and no process has this one.
            EntryPhase::Lingering => Some(0),
        }
    }

    pub fn has_main_exited(&self) -> bool {
        !matches!(self.phase, EntryPhase::Spawning | EntryPhase::Running { .. })
    }

    pub fn is_lingering(&self) -> bool {
        self.phase == EntryPhase::Lingering
    }

    /// Lets the leftovers of a command that has succeeded run on, if the attempt wants that.
    /// Returns whether they may.
    pub fn begin_leftover_wait(&mut self, now_ms: u64) -> bool {
        let has_succeeded =
            matches!(self.phase, EntryPhase::MainExited { exit: MainExit { code: 0, .. }, .. });
        let may_wait = has_succeeded && self.ending.is_none() && self.leftover_view.is_some();
        self.leftover_wait = may_wait.then(|| LeftoverWait::begin(now_ms));
        may_wait
    }

    fn on_spawned(&mut self, new_pid: u32) {
        match &mut self.phase {
            EntryPhase::CleaningUp { pid, .. } => *pid = new_pid,
            phase => *phase = EntryPhase::Running { pid: new_pid },
        }
    }

    /// The exit of a clean-up command does not replace that of the main process.
    fn on_reaped(&mut self, exit: MainExit) {
        if let EntryPhase::Running { pid } = self.phase {
            self.phase = EntryPhase::MainExited { pid, exit };
        }
    }
}

/// An exit that is not reported yet.
#[derive(Debug)]
struct HeldExit {
    /// The logs that are still being copied.
    incomplete_logs: Option<LogsId>,
    /// Until then, a shutdown may turn out to be the exit's cause; see [`shutdown`].
    until_ms: Option<u64>,
    exit: AttemptExit,
    context: Vec<u8>,
}

impl HeldExit {
    fn release_ms(&self) -> Option<u64> {
        self.until_ms.filter(|_| self.incomplete_logs.is_none())
    }
}

/// How a child of the keeper ended.
#[derive(Debug, Clone, Default)]
pub struct ChildExit {
    pub exit_code: i32,
    pub usage: ProcessUsage,
    pub peak_mib: u32,
    /// See [`KeeperEvent::Result`].
    pub result_properties: String,
    /// Whether re-parented processes were alive when the child was reaped.
    pub has_orphans: bool,
    pub handles_sigterm: bool,
}

/// The result of [`AttemptTable::record_reaped`].
#[derive(Debug, PartialEq, Eq)]
pub enum Reaped {
    /// The main process of the attempt with this key. The caller must still check for leftover
    /// processes.
    Main(String),
    /// A re-parented process, or a main process that is not registered yet.
    Other,
}

#[derive(Debug, Default)]
pub struct AttemptTable {
    pub entries: BTreeMap<String, AttemptEntry>,
    pub exited: BTreeMap<String, (AttemptExit, Vec<u8>)>,
    held_exits: BTreeMap<String, HeldExit>,
    /// The unacknowledged exits of attempts that outlive the lease. The keeper stays for them,
    /// however late its worker returns.
    pub awaited: BTreeSet<String>,
    /// How the main processes of attempts ended, until the exit is acknowledged.
    pub main_exits: BTreeMap<String, ChildExit>,
    /// Whether the connected worker wants reports of resource usage.
    pub reports_usage: bool,
    /// Whether the connected worker also wants reports of peak memory.
    pub reports_peaks: bool,
    pub reports_results: bool,
    pub reports_shutdowns: bool,
    by_main_pid: BTreeMap<u32, String>,
    /// The number of spawns in progress, between `posix_spawn` and [`AttemptTable::record_spawn`].
    starting: usize,
    /// The processes reaped while a spawn was in progress: a very short process can exit before its
    /// start is registered.
    reaped_early: BTreeMap<u32, ChildExit>,
    /// Counts started processes, so that the reaper thread knows whether waiting again can succeed.
    pub started_count: u64,
    /// The events queued for the writer thread.
    pub outbox: VecDeque<KeeperEvent>,
    pub deadline_ms: Option<u64>,
    pub lease_ms: u64,
    pub shutdown: Option<ShutdownReason>,
    /// When the keeper received SIGTERM.
    pub terminated_ms: Option<u64>,
    /// The number of the current connection, which alone receives events.
    pub connection: u64,
    pub is_connected: bool,
    /// When the last connection ended (or the keeper started).
    pub disconnected_since_ms: u64,
}

impl AttemptTable {
    /// Registers a new attempt. Returns false if the key is already in use.
    pub fn reserve(
        &mut self,
        key: &str,
        context: Vec<u8>,
        leave_children: bool,
        now_ms: u64,
    ) -> bool {
        let is_used = self.entries.contains_key(key)
            || self.held_exits.contains_key(key)
            || self.exited.contains_key(key);
        if self.shutdown.is_some() || is_used {
            return false;
        }

        let entry =
            AttemptEntry { context, started_ms: now_ms, leave_children, ..AttemptEntry::default() };
        self.entries.insert(key.to_owned(), entry);
        self.starting += 1;
        true
    }

    /// Registers a started process. If it was already reaped, returns the `has_orphans` flag that
    /// [`AttemptTable::record_reaped`] got.
    pub fn record_spawn(&mut self, key: &str, main_pid: u32, now_ms: u64) -> Option<bool> {
        self.starting -= 1;
        self.started_count += 1;
        let early = self.reaped_early.remove(&main_pid);
        if self.starting == 0 {
            self.reaped_early.clear();
        }

        let entry = self.entries.get_mut(key)?;
        entry.on_spawned(main_pid);
        let Some(end) = early else {
            self.by_main_pid.insert(main_pid, key.to_owned());
            return None;
        };

        entry.on_reaped(MainExit { code: end.exit_code, at_ms: now_ms });
        let has_orphans = end.has_orphans;
        self.main_exits.entry(key.to_owned()).or_insert(end);
        Some(has_orphans)
    }

    /// Records that the attempt's process could not be started.
    pub fn record_spawn_failure(&mut self, key: &str, error: SpawnError, message: String) {
        self.start_failed();
        self.entries.remove(key);
        self.outbox.push_back(KeeperEvent::NotSpawned { key: key.to_owned(), error, message });
    }

    /// Whether a child that has just exited may be the main process of an attempt that is old
    /// enough for its SIGTERM handler to matter.
    pub fn may_hold_exit(&self, pid: u32, now_ms: u64) -> bool {
        let is_old = |entry: &AttemptEntry| now_ms >= entry.started_ms + shutdown::SHORT_TASK_MS;
        match self.by_main_pid.get(&pid) {
            Some(key) => self.entries.get(key).is_some_and(is_old),
            // The process may belong to any start that is not registered yet.
            None => {
                self.starting > 0
                    && self
                        .entries
                        .values()
                        .any(|entry| entry.main_pid().is_none() && is_old(entry))
            }
        }
    }

    /// Records that a child of the keeper was reaped.
    pub fn record_reaped(&mut self, pid: u32, end: ChildExit, now_ms: u64) -> Reaped {
        let Some(key) = self.by_main_pid.remove(&pid) else {
            if self.starting > 0 {
                self.reaped_early.insert(pid, end);
            }
            return Reaped::Other;
        };

        if let Some(entry) = self.entries.get_mut(&key) {
            entry.on_reaped(MainExit { code: end.exit_code, at_ms: now_ms });
            self.main_exits.entry(key.clone()).or_insert(end);
        }
        Reaped::Main(key)
    }

    /// Ends an attempt on request. If its command has succeeded already, the leftovers spend the
    /// grace period on their work, unless a SIGTERM to all processes may have hit them too.
    pub fn request_end(&mut self, key: &str, grace_ms: u64, now_ms: u64) {
        match self.entries.get_mut(key).and_then(|entry| entry.leftover_wait.as_mut()) {
            Some(wait) if self.terminated_ms.is_none() => {
                wait.hurry(now_ms.saturating_add(grace_ms))
            }
            _ => self.end(key, ExitCause::Asked, grace_ms),
        }
    }

    /// Starts ending an attempt. A repeated call can only shorten the grace period.
    pub fn end(&mut self, key: &str, cause: ExitCause, grace_ms: u64) {
        let Some(entry) = self.entries.get_mut(key) else { return };
        entry.leftover_wait = None;
        if let EntryPhase::CleaningUp { cause: ended_by, .. } = &mut entry.phase {
            if cause == ExitCause::Deadline {
                *ended_by = cause;
            }
            return;
        }

        match &mut entry.ending {
            Some(ending) => {
                ending.grace_ms = ending.grace_ms.min(grace_ms);
                if cause == ExitCause::Deadline {
                    ending.cause = cause;
                }
            }
            none => *none = Some(AttemptEnding::new(cause, grace_ms)),
        }
    }

    /// Kills the attempt whose log cannot grow. Returns false if only its services are left.
    pub fn end_for_logs(&mut self, key: &str, logs: LogsId) -> bool {
        let Some(entry) = self.entries.get(key).filter(|entry| entry.logs == Some(logs)) else {
            return true;
        };
        if entry.is_lingering() {
            return false;
        }

        self.end(key, ExitCause::Itself, 0);
        true
    }

    /// Notes that the attempt's processes were killed from outside. Unless the exit code shows
    /// that, the exit gets a cause for which the worker runs the task again.
    pub fn note_interruption(&mut self, key: &str) {
        let Some(entry) = self.entries.get_mut(key) else { return };
        let EntryPhase::MainExited { exit, .. } = entry.phase else { return };

        let ending = entry.ending.get_or_insert(AttemptEnding::new(ExitCause::Itself, 0));
        if exit.code != SIGKILL_EXIT_CODE && ending.cause == ExitCause::Itself {
            ending.cause = ExitCause::Asked;
        }
    }

    /// Ends the wait for an attempt's leftovers, and notes what they were still doing.
    pub fn end_leftovers(&mut self, key: &str, now_ms: u64) {
        let wait = self.entries.get_mut(key).and_then(|entry| entry.leftover_wait.take());
        let Some(wait) = wait else { return };

        // After exit code 0, the result has no other property.
        let work = wait.stopped_work();
        if let Some(exit) = self.main_exits.get_mut(key).filter(|_| !work.is_empty()) {
            exit.result_properties = json!({ STOPPED_WORK_PROPERTY: work }).to_string();
        }

        let cause = if wait.is_interrupted() { ExitCause::Asked } else { ExitCause::Itself };
        self.end(key, cause, wait.grace_ms(now_ms));
    }

    /// Returns the clean-up command of a killed attempt whose processes are gone. The caller spawns
    /// it, and [`AttemptTable::finish`] waits for it.
    pub fn begin_clean_up(&mut self, key: &str) -> Option<Box<ProcessSpec>> {
        let entry = self.entries.get_mut(key)?;
        let clean_up = entry.clean_up.take()?;
        let EntryPhase::MainExited { pid, exit } = entry.phase else { return None };
        let cause = entry.ending.as_ref().map(|ending| ending.cause);
        if cause.is_none() && exit.code != SIGKILL_EXIT_CODE {
            return None;
        }

        let cause = cause.unwrap_or(ExitCause::Itself);
        entry.phase = EntryPhase::CleaningUp { pid, exit, cause };
        entry.ending = None;
        self.starting += 1;
        Some(clean_up)
    }

    /// Records that the clean-up command could not start. `false` if the failed spawn was the
    /// attempt itself.
    pub fn clean_up_failed(&mut self, key: &str) -> bool {
        let phase = self.entries.get(key).map(|entry| entry.phase);
        let is_clean_up = matches!(phase, Some(EntryPhase::CleaningUp { .. }));
        if is_clean_up {
            self.start_failed();
        }
        is_clean_up
    }

    fn start_failed(&mut self) {
        self.starting -= 1;
        if self.starting == 0 {
            self.reaped_early.clear();
        }
    }

    /// Stores and returns the exit of an attempt whose processes are all gone. `None` for an
    /// unknown key, or if the exit is held back.
    pub fn finish(&mut self, key: &str, survivors: u32, now_ms: u64) -> Option<AttemptExit> {
        let entry = self.entries.remove(key)?;
        let ending_cause = entry.ending.map(|ending| ending.cause);
        let (main_exit, cause) = match entry.phase {
            // The main process is stuck in the kernel, and has survived SIGKILL.
            EntryPhase::Spawning | EntryPhase::Running { .. } => {
                (MainExit { code: SIGKILL_EXIT_CODE, at_ms: now_ms }, ending_cause)
            }
            EntryPhase::MainExited { exit, .. } => (exit, ending_cause),
            EntryPhase::CleaningUp { exit, cause, .. } => (exit, Some(cause)),
            EntryPhase::Lingering => return None,
        };

        let exit = AttemptExit {
            key: key.to_owned(),
            exit_code: main_exit.code,
            cause: match cause {
                None | Some(ExitCause::Itself) => {
                    entry.over_memory.map_or(ExitCause::Itself, |(_, cause)| cause)
                }
                Some(cause) => cause,
            },
            started_ms: entry.started_ms,
            ended_ms: main_exit.at_ms,
            survivors,
        };

        if entry.spared_until_ms.is_some() {
            self.awaited.insert(key.to_owned());
        }

        let handles_sigterm = self.main_exits.get(key).is_some_and(|end| end.handles_sigterm);
        self.publish_or_hold(HeldExit {
            // A process that is stuck in the kernel may hold the lock of its pipe.
            incomplete_logs: entry.logs.filter(|_| survivors == 0),
            until_ms: shutdown::hold_until_ms(&exit, handles_sigterm),
            exit,
            context: entry.context,
        })
    }

    /// Stores and returns the exit that has waited for these logs, unless it is held back further.
    /// If the logs are not whole, `failure_code` replaces an exit code of 0.
    pub fn on_logs_complete(
        &mut self,
        key: &str,
        logs: LogsId,
        failure_code: Option<i32>,
    ) -> Option<AttemptExit> {
        self.held_exits.get_mut(key)?.incomplete_logs.take_if(|awaited| *awaited == logs)?;

        let mut held = self.held_exits.remove(key)?;
        if held.exit.exit_code == 0 {
            held.exit.exit_code = failure_code.unwrap_or(0);
        }
        self.publish_or_hold(held)
    }

    fn publish_or_hold(&mut self, held: HeldExit) -> Option<AttemptExit> {
        if held.incomplete_logs.is_some() || held.until_ms.is_some() {
            self.held_exits.insert(held.exit.key.clone(), held);
            return None;
        }
        Some(self.publish(held.exit, held.context))
    }

    fn publish(&mut self, exit: AttemptExit, context: Vec<u8>) -> AttemptExit {
        self.exited.insert(exit.key.clone(), (exit.clone(), context));
        self.report_exit_details(&exit.key);
        self.outbox.push_back(KeeperEvent::Exited(exit.clone()));
        exit
    }

    /// Stores and returns the exits that were held back and whose cause is now known.
    pub fn release_held_exits(&mut self, now_ms: u64) -> Vec<AttemptExit> {
        let mut resolved = Vec::new();
        for (key, mut held) in std::mem::take(&mut self.held_exits) {
            let is_due = |until_ms: &u64| self.shutdown.is_some() || now_ms >= *until_ms;
            let Some(until_ms) = held.release_ms().filter(is_due) else {
                self.held_exits.insert(key, held);
                continue;
            };
            if self.terminated_ms.is_some_and(|at_ms| at_ms <= until_ms) {
                held.exit.cause = ExitCause::Asked;
            }
            resolved.push(self.publish(held.exit, held.context));
        }
        resolved
    }

    /// When [`AttemptTable::release_held_exits`] is due next.
    pub fn next_release_ms(&self) -> Option<u64> {
        self.held_exits.values().filter_map(HeldExit::release_ms).min()
    }

    /// Whether no process is left, and no exit is held back.
    pub fn has_reported_all(&self) -> bool {
        self.entries.is_empty() && self.held_exits.is_empty()
    }

    pub fn report_shutdown(&mut self) {
        if self.reports_shutdowns && self.shutdown == Some(ShutdownReason::Machine) {
            self.outbox.push_back(KeeperEvent::ShuttingDown);
        }
    }

    /// Returns the exit of an attempt whose background processes may stay, and keeps tracking those
    /// processes.
    pub fn linger(&mut self, key: &str, now_ms: u64) -> Option<AttemptExit> {
        let AttemptEntry { started_ms, logs, .. } = *self.entries.get(key)?;
        let exit = self.finish(key, 0, now_ms);
        let entry = AttemptEntry {
            phase: EntryPhase::Lingering,
            started_ms,
            logs,
            leave_children: true,
            ..AttemptEntry::default()
        };
        self.entries.insert(key.to_owned(), entry);
        exit
    }

    fn report_exit_details(&mut self, key: &str) {
        let Some(ChildExit { usage, peak_mib, result_properties, .. }) =
            self.main_exits.get(key).cloned()
        else {
            return;
        };

        let key = key.to_owned();
        if self.reports_peaks {
            self.outbox.push_back(KeeperEvent::UsedAtMost { key: key.clone(), usage, peak_mib });
        } else if self.reports_usage {
            self.outbox.push_back(KeeperEvent::Used { key: key.clone(), usage });
        }
        if self.reports_results && !result_properties.is_empty() {
            self.outbox.push_back(KeeperEvent::Result { key, members: result_properties });
        }
    }

    /// Answers a list request.
    pub fn list(&mut self) {
        self.report_shutdown();
        for key in self.exited.keys().cloned().collect::<Vec<_>>() {
            self.report_exit_details(&key);
        }
        let listing = self.listing();
        self.outbox.push_back(listing);
    }

    /// Whether nothing runs except permitted background processes.
    pub fn is_idle(&self) -> bool {
        self.entries.values().all(AttemptEntry::is_lingering)
    }

    /// Lists all tracked attempts. The list covers the events that were queued for the writer.
    fn listing(&self) -> KeeperEvent {
        let active = self.entries.iter().filter(|(_, entry)| !entry.is_lingering());
        let running = active.map(|(key, entry)| ListedAttempt {
            key: key.clone(),
            started_ms: entry.started_ms,
            context: entry.context.clone(),
        });
        let held = self.held_exits.values().map(|HeldExit { exit, context, .. }| ListedAttempt {
            key: exit.key.clone(),
            started_ms: exit.started_ms,
            context: context.clone(),
        });
        KeeperEvent::Listing {
            running: running.chain(held).collect(),
            exited: self.exited.values().cloned().collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table() -> AttemptTable {
        AttemptTable::default()
    }

    fn ended(exit_code: i32) -> ChildExit {
        let usage = ProcessUsage { user_ms: 7, ..ProcessUsage::default() };
        ChildExit {
            exit_code,
            usage,
            peak_mib: 90,
            result_properties: "{}".to_owned(),
            ..ChildExit::default()
        }
    }

    #[test]
    fn usage_is_told_to_who_knows_it_alone() {
        for tells_usage in [false, true] {
            let mut table = AttemptTable { reports_usage: tells_usage, ..table() };
            table.reserve("a", vec![], false, 5);
            table.record_spawn("a", 70, 6);
            table.record_reaped(70, ended(0), 7);
            table.finish("a", 0, 8);
            table.list();
            let told = table
                .outbox
                .iter()
                .filter(|event| matches!(event, KeeperEvent::Used { .. }))
                .count();
            assert_eq!(told, if tells_usage { 2 } else { 0 });
            table.reports_peaks = true;
            table.list();
            let told = table
                .outbox
                .iter()
                .any(|event| matches!(event, KeeperEvent::UsedAtMost { peak_mib: 90, .. }));
            assert!(
                told && !table
                    .outbox
                    .iter()
                    .any(|event| matches!(event, KeeperEvent::Result { .. }))
            );
            table.reports_results = true;
            table.list();
            assert!(table.outbox.iter().any(|event| matches!(event, KeeperEvent::Result { .. })));
            assert!(matches!(table.outbox.back(), Some(KeeperEvent::Listing { .. })));
        }
    }

    #[test]
    fn an_exit_seen_before_its_start_is_not_lost() {
        let mut table = table();
        assert!(table.reserve("a", vec![1], false, 5));
        assert_eq!(table.record_reaped(70, ended(3), 6), Reaped::Other);
        assert_eq!(table.record_spawn("a", 70, 7), Some(false), "the caller must finish it");
        let exit = table.finish("a", 0, 8).unwrap();
        assert_eq!((exit.exit_code, exit.cause), (3, ExitCause::Itself));
        // An unknown process matters only while a spawn is in progress.
        assert_eq!(table.record_reaped(71, ended(1), 9), Reaped::Other);
        assert!(table.reaped_early.is_empty());
    }

    #[test]
    fn an_end_that_overtakes_the_start_still_counts() {
        let mut table = table();
        table.reserve("a", vec![], false, 5);
        table.end("a", ExitCause::Asked, 100);
        assert_eq!(table.record_spawn("a", 70, 7), None);
        table.end("a", ExitCause::Deadline, 10);
        assert_eq!(table.record_reaped(70, ended(143), 9), Reaped::Main("a".into()));
        let exit = table.finish("a", 0, 9).unwrap();
        assert_eq!((exit.exit_code, exit.cause), (143, ExitCause::Deadline));
    }

    #[test]
    fn a_request_leaves_its_grace_period_to_the_leftovers_of_a_success() {
        for (terminated_ms, cause) in [(None, ExitCause::Itself), (Some(8), ExitCause::Asked)] {
            let mut table = AttemptTable { terminated_ms, ..table() };
            table.reserve("a", vec![], false, 5);
            table.record_spawn("a", 70, 6);
            table.record_reaped(70, ended(0), 7);
            table.entries.get_mut("a").unwrap().leftover_wait = Some(LeftoverWait::begin(7));

            table.request_end("a", 100, 8);
            let bound_ms = table.entries["a"].leftover_wait.as_ref().map(LeftoverWait::bound_ms);
            assert_eq!(bound_ms, terminated_ms.is_none().then_some(108));
            assert_eq!(table.finish("a", 0, 9).unwrap().cause, cause);
        }
    }

    #[test]
    fn a_last_command_runs_once_and_only_after_an_end_by_force() {
        let clean_up = || Some(Box::new(ProcessSpec::default()));
        let run = |exit_code, end: Option<ExitCause>| {
            let mut table = table();
            table.reserve("a", vec![], false, 5);
            table.entries.get_mut("a").unwrap().clean_up = clean_up();
            table.record_spawn("a", 70, 6);
            if let Some(cause) = end {
                table.end("a", cause, 0);
            }
            table.record_reaped(70, ended(exit_code), 7);
            let begun = table.begin_clean_up("a").is_some();
            if begun {
                // A request to end the attempt does not affect its clean-up command.
                table.end("a", ExitCause::Asked, 0);
                assert!(table.entries["a"].ending.is_none() && !table.is_idle());
                assert_eq!(table.record_spawn("a", 80, 8), None);
                assert_eq!(table.record_reaped(80, ended(1), 9), Reaped::Main("a".into()));
                assert!(table.begin_clean_up("a").is_none());
            }
            let exit = table.finish("a", 0, 10).unwrap();
            assert_eq!((exit.exit_code, exit.ended_ms), (exit_code, 7));
            (begun, exit.cause)
        };
        assert_eq!(run(0, None), (false, ExitCause::Itself));
        assert_eq!(run(3, None), (false, ExitCause::Itself));
        assert_eq!(run(137, None), (true, ExitCause::Itself), "somebody killed it");
        assert_eq!(run(143, Some(ExitCause::Asked)), (true, ExitCause::Asked));
        assert_eq!(run(137, Some(ExitCause::Deadline)), (true, ExitCause::Deadline));
    }

    #[test]
    fn a_sigterm_just_after_an_exit_explains_it() {
        let cases = [
            (143, false, Some(10_900), ExitCause::Asked),
            (143, false, None, ExitCause::Itself),
            (0, true, Some(10_300), ExitCause::Asked),
            (0, true, Some(10_600), ExitCause::Itself),
            (0, false, Some(10_001), ExitCause::Itself),
        ];
        for (exit_code, handles_sigterm, terminated_ms, cause) in cases {
            let mut table = table();
            table.reserve("a", vec![], false, 0);
            table.record_spawn("a", 70, 0);
            table.record_reaped(70, ChildExit { handles_sigterm, ..ended(exit_code) }, 10_000);
            table.finish("a", 0, 10_000);
            assert_eq!(table.release_held_exits(10_001), []);
            let KeeperEvent::Listing { running, exited } = table.listing() else { unreachable!() };
            assert_eq!(running.len() + exited.len(), 1, "a restarted worker must find the attempt");

            table.terminated_ms = terminated_ms;
            table.release_held_exits(11_000);
            assert_eq!(table.exited["a"].0.cause, cause, "{exit_code} {terminated_ms:?}");
        }
    }

    #[test]
    fn an_exit_waits_for_its_logs_and_fails_without_them() {
        for (exit_code, failure_code, expected) in [(0, None, 0), (0, Some(1), 1), (3, Some(1), 3)]
        {
            let mut table = table();
            table.reserve("a", vec![], false, 5);
            table.entries.get_mut("a").unwrap().logs = Some(LogsId(2));
            table.record_spawn("a", 70, 6);
            table.record_reaped(70, ended(exit_code), 7);
            assert_eq!(table.finish("a", 0, 8), None);

            table.request_end("a", 0, 9);
            table.shutdown = Some(ShutdownReason::Machine);
            assert_eq!(table.release_held_exits(10), []);
            assert_eq!(table.on_logs_complete("a", LogsId(1), None), None);
            assert!(!table.has_reported_all());

            let exit = table.on_logs_complete("a", LogsId(2), failure_code).unwrap();
            assert_eq!((exit.exit_code, exit.cause), (expected, ExitCause::Itself));
        }
    }

    #[test]
    fn the_signal_handlers_of_a_short_task_are_not_read() {
        let mut table = table();
        table.reserve("a", vec![], false, 5);
        assert!(!table.may_hold_exit(70, 1_004));
        assert!(table.may_hold_exit(70, 1_005), "its start may be registered late");

        table.record_spawn("a", 70, 6);
        assert!(!table.may_hold_exit(70, 1_004));
        assert!(table.may_hold_exit(70, 1_005));
        assert!(!table.may_hold_exit(71, 1_005), "an orphan ends no attempt");
    }

    #[test]
    fn bounds_end_a_spared_attempt_although_its_worker_is_connected() {
        let first_unspared_ms = |cut_off_bounds, has_worker| {
            let entry =
                AttemptEntry { spared_until_ms: Some(100), cut_off_bounds, ..Default::default() };
            (10..1_000).find(|now_ms| !entry.is_spared(*now_ms, 10, has_worker))
        };
        let bounds = |without_lease_ms| Some(CutOffBounds { overtime_ms: 5, without_lease_ms });

        assert_eq!(first_unspared_ms(None, true), None);
        assert_eq!(first_unspared_ms(bounds(None), false), Some(100));
        assert_eq!(first_unspared_ms(bounds(None), true), Some(105));
        assert_eq!(first_unspared_ms(bounds(Some(50)), true), Some(60));
    }

    #[test]
    fn a_key_is_used_once_until_acknowledged() {
        let mut table = table();
        assert!(table.reserve("a", vec![], false, 5));
        assert!(!table.reserve("a", vec![], false, 5));
        table.record_spawn("a", 70, 7);
        table.record_reaped(70, ended(0), 8);
        table.finish("a", 0, 8);
        assert!(!table.reserve("a", vec![], false, 9));
        table.exited.remove("a");
        assert!(table.reserve("a", vec![], false, 9));
        table.shutdown = Some(ShutdownReason::Machine);
        assert!(!table.reserve("b", vec![], false, 9));
    }
}

//! Invariants that hold after any sequence of committed commands. Each has a name and a file;
//! tests, the simulator and a debug endpoint call the same functions.
//!
//! Some invariants concern a single state, others the transition from the previous one; for those,
//! a [`InvariantChecker`] remembers the last state it checked. Checking after every command catches
//! everything; checking less often only weakens the transition checks.
//!
//! Every check scans all records. Tasks are numerous, and fetching a record costs more than
//! checking it. So each round of checks fetches a task once, runs the per-task checks on it, and
//! keeps a summary for the checks over all tasks.

mod arrays_know_their_tasks;
mod completed_tasks_stay_completed;
mod counts_match_records;
mod dependencies_run_in_order;
mod every_waiting_task_has_a_reason;
mod fenced_attempts_change_nothing;
mod gangs_are_whole;
mod latest_runs_count;
mod loans_have_live_borrowers;
mod members_keep_their_numbers;
mod one_live_attempt_per_task;
mod preparations_come_first;
mod quotas_respected;
mod resources_are_counted;
mod slots_never_oversubscribed;
mod start_conditions_are_kept;
mod terminated_jobs_start_nothing;
mod time_never_runs_backwards;

use super::cluster::Cluster;
use super::records::{TaskPlace, TaskRecord};
use super::reply::RecordVersion;
use super::subjects::tasks::index_entry::{OccupancyPhase, TaskIndexEntry, VisibleTaskState};
use lote_types::model::{Attempt, JobKey, JobState, NodeKey, TaskKey, Timestamp};
use std::collections::BTreeMap;
use std::iter::Peekable;
use std::slice::Iter;

/// An invariant that does not hold.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{invariant}: {what}")]
pub struct InvariantViolation {
    pub invariant: &'static str,
    pub what: String,
}

/// The summary of a task, kept until the invariants are checked again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct TaskSummary {
    key: TaskKey,
    job: JobKey,
    place: TaskPlace,
    attempt: Attempt,
    last_node: Option<NodeKey>,
    held_by: Option<NodeKey>,
    is_given_up: bool,
    version: RecordVersion,
    state_changed: Timestamp,
    slots: u16,
    held_slots: u16,
    visible_state: VisibleTaskState,
    ready: bool,
    has_started: bool,
    held: Option<(NodeKey, OccupancyPhase)>,
    retry_at: Option<Timestamp>,
}

impl TaskSummary {
    fn new(cluster: &Cluster, task: &TaskRecord) -> TaskSummary {
        let entry = cluster.tasks.index_entry(task);
        let TaskIndexEntry { visible_state, ready, has_started, held, retry_at, .. } = entry;
        TaskSummary {
            key: task.key,
            job: task.job,
            is_given_up: task.ending == Some(super::AwaitedEnd::Lost),
            place: task.place,
            attempt: task.attempt,
            last_node: task.last_node,
            held_by: task.held_by(),
            version: task.version,
            state_changed: task.state_changed,
            slots: task.slots,
            held_slots: entry.held_slots(),
            visible_state,
            ready,
            has_started,
            held,
            retry_at,
        }
    }
}

/// The parts of the previously checked state that the invariants need.
#[derive(Debug, Default)]
pub struct PreviousState {
    clock: Timestamp,
    jobs: BTreeMap<JobKey, JobState>,
    /// The member numbers of the coordinators, by peer id.
    member_numbers: BTreeMap<String, u64>,
    /// The most recently allocated member number.
    last_member_number: u64,
    /// Whether the invariants are checked after every command.
    every_step: bool,
}

/// The input of the checks over all tasks: the state and the task summaries.
struct Observation<'a> {
    before: &'a PreviousState,
    cluster: &'a Cluster,
    /// The summaries of all tasks, in key order.
    tasks: &'a [TaskSummary],
    /// The task summaries from the previous check.
    previous_tasks: &'a [TaskSummary],
}

impl<'a> Observation<'a> {
    /// The tasks that changed since the previous check, as (old, new) pairs. The old summary is
    /// `None` for a new task.
    fn changed(
        &self,
    ) -> impl Iterator<Item = (Option<&'a TaskSummary>, &'a TaskSummary)> + use<'a> {
        let mut previous_tasks = self.previous_tasks.iter().peekable();
        let pairs =
            self.tasks.iter().map(move |new| (advance_to(&mut previous_tasks, new.key), new));
        pairs.filter(|(old, new)| *old != Some(new))
    }

    /// Like `changed` if the checks run after every command; otherwise empty, as several commands
    /// may have changed a task.
    fn changed_by_last_command(
        &self,
    ) -> impl Iterator<Item = (Option<&'a TaskSummary>, &'a TaskSummary)> + use<'a> {
        let tasks = if self.before.every_step { self.tasks } else { &[] };
        Observation { tasks, ..*self }.changed()
    }
}

type Check = fn(&PreviousState, &Cluster) -> Result<(), String>;
type ObservationCheck = fn(&Observation) -> Result<(), String>;
/// Checks one task, given its previous summary (`None` for a new task) and its current record.
type TaskCheck =
    fn(&PreviousState, &Cluster, Option<&TaskSummary>, &TaskRecord) -> Result<(), String>;

/// The invariants of single tasks, each with its name.
const TASK_CHECKS: [(&str, TaskCheck); 6] = [
    ("start_conditions_are_kept", start_conditions_are_kept::check_task),
    ("dependencies_run_in_order", dependencies_run_in_order::check),
    ("completed_tasks_stay_completed", completed_tasks_stay_completed::check),
    ("fenced_attempts_change_nothing", fenced_attempts_change_nothing::check),
    ("time_never_runs_backwards", time_never_runs_backwards::check_task),
    ("loans_have_live_borrowers", loans_have_live_borrowers::check),
];

/// The invariants over all tasks, each with its name. They work on the task summaries.
const SUMMARY_CHECKS: [(&str, ObservationCheck); 6] = [
    ("slots_never_oversubscribed", slots_never_oversubscribed::check),
    ("one_live_attempt_per_task", one_live_attempt_per_task::check),
    ("every_waiting_task_has_a_reason", every_waiting_task_has_a_reason::check),
    ("counts_match_records", counts_match_records::check),
    ("terminated_jobs_start_nothing", terminated_jobs_start_nothing::check),
    ("quotas_respected", quotas_respected::check),
];

/// All other invariants, each with its name.
const CLUSTER_CHECKS: [(&str, Check); 8] = [
    ("start_conditions_are_kept", start_conditions_are_kept::check),
    ("latest_runs_count", latest_runs_count::check),
    ("arrays_know_their_tasks", arrays_know_their_tasks::check),
    ("gangs_are_whole", gangs_are_whole::check),
    ("preparations_come_first", preparations_come_first::check),
    ("resources_are_counted", resources_are_counted::check),
    ("members_keep_their_numbers", members_keep_their_numbers::check),
    ("time_never_runs_backwards", time_never_runs_backwards::check),
];

/// Checks a cluster's invariants repeatedly, and remembers the previous state for the transition
/// checks.
#[derive(Debug, Default)]
pub struct InvariantChecker {
    before: PreviousState,
    /// Task summaries of the previous check, in key order.
    previous_tasks: Vec<TaskSummary>,
    /// Buffer for the next check's task summaries. Reused because it is large when there are many
    /// tasks.
    buffer: Vec<TaskSummary>,
}

impl InvariantChecker {
    /// Creates a checker that must be called after every command. This enables stricter checks.
    pub fn every_step() -> InvariantChecker {
        InvariantChecker {
            before: PreviousState { every_step: true, ..PreviousState::default() },
            ..InvariantChecker::default()
        }
    }

    /// Creates a checker that may be called at any interval.
    #[cfg(test)]
    pub(crate) fn now_and_then() -> InvariantChecker {
        InvariantChecker::default()
    }

    /// Checks all invariants against the current and the previous state.
    pub fn check(&mut self, cluster: &Cluster) -> Result<(), InvariantViolation> {
        let InvariantChecker { before, previous_tasks, buffer: tasks } = self;
        tasks.clear();

        let mut previous_summaries = previous_tasks.iter().peekable();
        for task in cluster.all_tasks() {
            let old = advance_to(&mut previous_summaries, task.key);
            for (invariant, check) in TASK_CHECKS {
                check(before, cluster, old, task)
                    .map_err(|what| InvariantViolation { invariant, what })?;
            }
            tasks.push(TaskSummary::new(cluster, task));
        }

        let observation = Observation { before, cluster, tasks, previous_tasks };
        for (invariant, check) in SUMMARY_CHECKS {
            check(&observation).map_err(|what| InvariantViolation { invariant, what })?;
        }

        for (invariant, check) in CLUSTER_CHECKS {
            check(before, cluster).map_err(|what| InvariantViolation { invariant, what })?;
        }

        *before = PreviousState {
            clock: cluster.clock(),
            jobs: cluster.all_jobs().map(|job| (job.key, job.state)).collect(),
            member_numbers: cluster
                .coordinators()
                .filter_map(|member| Some((member.peer.clone(), member.member?)))
                .collect(),
            last_member_number: cluster.members.last_number(),
            every_step: before.every_step,
        };
        std::mem::swap(previous_tasks, tasks);
        Ok(())
    }
}

/// Advances `previous_tasks` to `key` and returns that task's summary, if any. Callers must pass
/// keys in ascending order.
fn advance_to<'a>(
    previous_tasks: &mut Peekable<Iter<'a, TaskSummary>>,
    key: TaskKey,
) -> Option<&'a TaskSummary> {
    while previous_tasks.next_if(|previous_tasks| previous_tasks.key < key).is_some() {}
    previous_tasks.next_if(|previous_tasks| previous_tasks.key == key)
}

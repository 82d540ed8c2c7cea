//! Checks that every count and index matches the value recomputed from the records: task counts and
//! queues of jobs, loads of nodes, node counts of pools, active jobs of accounts, deadlines of
//! retries.

use super::super::cluster::Cluster;
use super::{Observation, TaskSummary};
use crate::state::collections::task_set::TaskBitSet;
use crate::state::records::{ChoreKind, Deadline, JobTaskCounts};
use crate::state::subjects::ensure;
use crate::state::subjects::jobs::indexed_job::ManagerTaskStatus;
use crate::state::subjects::pools::indexed_node::NodeLoad;
use crate::state::subjects::tasks::index_entry::{OccupancyPhase, VisibleTaskState};
use lote_types::model::{JobKey, NodeKey, TaskKey, Timestamp};
use std::collections::{BTreeMap, BTreeSet};

/// A job's counts and indexes, for comparison. Tasks are in key order, because the check scans them
/// in that order.
#[derive(Debug, Default, PartialEq, Eq)]
struct JobIndexes {
    counts: JobTaskCounts,
    tasks: Vec<TaskKey>,
    ready: BTreeMap<u16, Vec<TaskKey>>,
    ready_gangs: TaskBitSet,
    held: Vec<TaskKey>,
    live: u64,
    used_slots: u64,
    open_subtasks: BTreeSet<TaskKey>,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct JobChoreIndexes {
    chores: BTreeMap<(ChoreKind, NodeKey), TaskKey>,
    open: BTreeSet<TaskKey>,
    owed: BTreeSet<NodeKey>,
}

/// The counts and indexes that the tasks and subtasks imply.
#[derive(Default)]
struct ExpectedIndexes {
    jobs: BTreeMap<JobKey, JobIndexes>,
    /// Each node's load, and the tasks that it holds.
    loads: BTreeMap<NodeKey, (NodeLoad, TaskBitSet)>,
    /// The open subtasks on each node.
    subtasks: BTreeMap<NodeKey, BTreeSet<TaskKey>>,
    retries: BTreeSet<(Timestamp, Deadline)>,
}

pub(super) fn check(&Observation { cluster, tasks, .. }: &Observation) -> Result<(), String> {
    let mut expected = ExpectedIndexes::default();
    expected.add_tasks(cluster, tasks)?;
    expected.add_subtasks(cluster);

    ensure(tasks.len() == cluster.tasks.len(), || {
        format!("{} tasks, counted {}", tasks.len(), cluster.tasks.len())
    })?;

    check_job_indexes(cluster, expected.jobs)?;
    check_node_loads(cluster, expected.loads, expected.subtasks)?;
    check_chores(cluster)?;
    cluster.tasks.check_retries(expected.retries)?;
    cluster.pools.check_indexes()?;
    cluster.jobs.check_followers()?;
    cluster.jobs.check_accounts(cluster.schedules.records())
}

impl ExpectedIndexes {
    /// Counts the tasks, and checks the status of each job's manager task on the way.
    fn add_tasks(&mut self, cluster: &Cluster, tasks: &[TaskSummary]) -> Result<(), String> {
        // Process the tasks in chunks per job, which is faster because a job's tasks are mostly
        // adjacent.
        for job_tasks in tasks.chunk_by(|task, next| task.job == next.job) {
            let Some(job_key) = job_tasks.first().map(|task| task.job) else { continue };
            let job = self.jobs.entry(job_key).or_default();
            let manager = cluster.jobs.get(&job_key).and_then(|job| job.manager);
            job.tasks.extend(job_tasks.iter().map(|task| task.key));

            for task in job_tasks {
                count_task(&mut job.counts, task);
                if let Some(manager) = manager.filter(|manager| manager.task == task.key) {
                    let expected = ManagerTaskStatus {
                        task: task.key,
                        ready: task.ready,
                        has_started: task.has_started,
                    };
                    ensure(manager == expected, || {
                        format!("job {job_key} has {manager:?}, not {expected:?}")
                    })?;
                } else if task.ready && cluster.instances(task.key).is_some() {
                    job.ready_gangs.insert(task.key);
                } else if task.ready {
                    job.ready.entry(task.slots).or_default().push(task.key);
                }

                self.retries.extend(task.retry_at.map(|at| (at, Deadline::Retry(task.key))));
                if let Some((node, phase)) = task.held {
                    count_held_task(job, self.loads.entry(node).or_default(), task, phase);
                }
            }
        }

        Ok(())
    }

    fn add_subtasks(&mut self, cluster: &Cluster) {
        for subtask in cluster.all_subtasks().filter(|subtask| subtask.is_open()) {
            let job = self.jobs.entry(subtask.job).or_default();
            job.open_subtasks.insert(subtask.key);
            self.subtasks.entry(subtask.node).or_default().insert(subtask.key);
            if let Some(phase) = subtask.hold() {
                self.loads.entry(subtask.node).or_default().0.adjust(phase, 1, true);
                job.used_slots += u64::from(phase != OccupancyPhase::Closing);
            }
        }
    }
}

/// Counts a task that a node holds, both for its job and for that node.
fn count_held_task(
    job: &mut JobIndexes,
    (load, held): &mut (NodeLoad, TaskBitSet),
    task: &TaskSummary,
    phase: OccupancyPhase,
) {
    job.held.push(task.key);
    held.insert(task.key);

    let slots = u32::from(task.held_slots);
    match phase {
        OccupancyPhase::Assigned => {
            load.assigned += 1;
            load.assigned_slots += slots;
        }
        OccupancyPhase::Running => {
            load.running += 1;
            load.running_slots += slots;
        }
        OccupancyPhase::Storing => load.running += 1,
        OccupancyPhase::Closing => load.closing += 1,
    }

    if phase != OccupancyPhase::Closing {
        job.live += 1;
        job.used_slots += u64::from(slots);
    }
}

fn check_job_indexes(
    cluster: &Cluster,
    mut jobs: BTreeMap<JobKey, JobIndexes>,
) -> Result<(), String> {
    for job in cluster.jobs.values() {
        let key = &job.record.key;
        let expected = jobs.remove(key).unwrap_or_default();
        let mut tasks: Vec<TaskKey> = job.tasks.iter().map(|(_, task)| task).collect();
        tasks.sort_unstable();
        let in_order = |tasks: &TaskBitSet| tasks.iter().collect();
        let actual = JobIndexes {
            counts: job.record.counts,
            tasks,
            ready: job.ready.iter().map(|(slots, tasks)| (*slots, in_order(tasks))).collect(),
            ready_gangs: (*job.ready_gangs).clone(),
            open_subtasks: (*job.open_subtasks).clone(),
            held: in_order(&job.held),
            live: job.live,
            used_slots: job.used_slots,
        };

        ensure(actual == expected, || {
            format!("job {key} has {actual:?}, its tasks give {expected:?}")
        })?;
        ensure(job.queued.as_deref() == job.expected_queue_entry(&cluster.tasks).as_ref(), || {
            format!("job {key} is queued as {:?}", job.queued)
        })?;
    }
    ensure(jobs.is_empty(), || format!("tasks of jobs that do not exist: {jobs:?}"))
}

fn check_node_loads(
    cluster: &Cluster,
    mut loads: BTreeMap<NodeKey, (NodeLoad, TaskBitSet)>,
    mut subtasks: BTreeMap<NodeKey, BTreeSet<TaskKey>>,
) -> Result<(), String> {
    for node in cluster.pools.nodes() {
        let key = &node.record.key;
        let expected = loads.remove(key).unwrap_or_default();
        let open = subtasks.remove(key).unwrap_or_default();
        ensure(node.subtasks == open, || {
            format!("node {key} has {:?}, not {open:?}", node.subtasks)
        })?;
        let actual = (node.load, node.held.clone());
        ensure(actual == expected, || {
            format!("node {key} has {actual:?}, tasks give {expected:?}")
        })?;
    }
    ensure(loads.is_empty(), || format!("tasks held by nodes that do not exist: {loads:?}"))?;
    ensure(subtasks.is_empty(), || format!("subtasks on nodes that do not exist: {subtasks:?}"))
}

/// Checks the indexes of job preparation and release tasks, per job and per node.
fn check_chores(cluster: &Cluster) -> Result<(), String> {
    let mut by_job: BTreeMap<JobKey, JobChoreIndexes> = BTreeMap::new();
    let mut by_node: BTreeMap<NodeKey, BTreeSet<TaskKey>> = BTreeMap::new();
    for chore in cluster.all_chores() {
        let job = by_job.entry(chore.job).or_default();
        job.chores.insert((chore.kind, chore.node), chore.key);
        if chore.owes_release {
            job.owed.insert(chore.node);
        }
        if chore.is_open() {
            job.open.insert(chore.key);
            by_node.entry(chore.node).or_default().insert(chore.key);
        }
    }

    for job in cluster.jobs.values() {
        let key = &job.record.key;
        let chores = (*job.chores).clone();
        let open = (*job.open_chores).clone();
        let actual = JobChoreIndexes { chores, open, owed: (*job.owed_releases).clone() };
        let expected = by_job.remove(key).unwrap_or_default();
        ensure(actual == expected, || {
            format!("job {key} has {actual:?}, its chores give {expected:?}")
        })?;
    }
    ensure(by_job.is_empty(), || format!("chores of jobs that do not exist: {by_job:?}"))?;

    for node in cluster.pools.nodes() {
        let key = &node.record.key;
        let expected = by_node.remove(key).unwrap_or_default();
        ensure(node.open_chores == expected, || {
            format!("node {key} has {:?}, chores give {expected:?}", node.open_chores)
        })?;
    }
    ensure(by_node.is_empty(), || format!("chores open on nodes that do not exist: {by_node:?}"))
}

fn count_task(counts: &mut JobTaskCounts, task: &TaskSummary) {
    let slots = u64::from(task.slots);
    let (tasks, total_slots) = match task.visible_state {
        VisibleTaskState::Active => (&mut counts.active, &mut counts.active_slots),
        VisibleTaskState::Running => (&mut counts.running, &mut counts.running_slots),
        VisibleTaskState::Succeeded => (&mut counts.succeeded, &mut counts.succeeded_slots),
        VisibleTaskState::Failed => (&mut counts.failed, &mut counts.failed_slots),
    };
    *tasks += 1;
    *total_slots += slots;
}

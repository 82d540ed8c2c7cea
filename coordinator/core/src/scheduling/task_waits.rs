//! Finds the tasks that would wait for their own jobs for ever
//! (`docs/development/behaviour/scheduling.md`).
//!
//! A task that waits for a job keeps its cores, which the job may need. Only the waiting command
//! knows that it waits, so it repeats that to each coordinator every few seconds. These reports are
//! not replicated, and a command that was killed simply stops reporting.
//!
//! All waiting tasks are first assumed to be *stuck*. A task is cleared if one of its jobs can
//! proceed beside the stuck tasks, and that is repeated until no further task is cleared.

use crate::state::people::{HeldResources, Person};
use crate::state::planner_view::{PlannedNode, WaitingTask};
use crate::state::query::ReadyPool;
use crate::state::{Cluster, JobRecord, TaskRecord};
use lote_types::model::{
    AccountId, AllocationState, AttemptRef, HostKey, JobKey, JobState, NodeKey, Resources, TaskKey,
};
use std::collections::{BTreeMap, BTreeSet};

/// A task that has not repeated its report for this long no longer waits.
const REPORT_VALID_MS: u64 = 8_000;
/// A task has to be stuck for longer than a report is valid, so that no verdict rests on a wait
/// that has ended.
const STUCK_MIN_MS: u64 = 10_000;
/// Each judgement reads the machines of all awaited jobs.
const JUDGEMENT_INTERVAL_MS: u64 = 1_000;
/// Maximum number of jobs that are followed from one awaited job along its dependencies.
const DEPENDENCIES_MAX: usize = 1_000;

/// The jobs that running tasks wait for. All times are those of one monotonic clock.
#[derive(Debug, Default)]
pub struct TaskWaits {
    /// When each wait was last reported.
    reported_ms: BTreeMap<(AttemptRef, JobKey), u64>,
    /// Since when each task keeps a job that it waits for from starting.
    blocking_since_ms: BTreeMap<TaskKey, u64>,
    next_judgement_ms: u64,
}

impl TaskWaits {
    /// Records that `waiter` waits for `jobs`. Returns whether it has to give up, because they
    /// could not start even if all work ended that does not wait in turn.
    pub fn report(
        &mut self,
        cluster: &Cluster,
        waiter: AttemptRef,
        jobs: &[JobKey],
        now_ms: u64,
    ) -> bool {
        self.reported_ms.extend(jobs.iter().map(|job| ((waiter, *job), now_ms)));
        if now_ms >= self.next_judgement_ms {
            self.judge(cluster, now_ms);
        }

        let since_ms = self.blocking_since_ms.get(&waiter.task);
        let gives_up = since_ms.is_some_and(|since_ms| now_ms >= since_ms + STUCK_MIN_MS);
        if gives_up {
            // The room of this task may be enough for the jobs of all others.
            self.reported_ms.retain(|(attempt, _), _| *attempt != waiter);
            self.judge(cluster, now_ms);
        }
        gives_up
    }

    fn judge(&mut self, cluster: &Cluster, now_ms: u64) {
        // Nothing is known about a time without any reports.
        if now_ms > self.next_judgement_ms + REPORT_VALID_MS {
            self.blocking_since_ms.clear();
        }
        self.next_judgement_ms = now_ms + JUDGEMENT_INTERVAL_MS;
        self.reported_ms.retain(|(attempt, _), reported_ms| {
            now_ms <= *reported_ms + REPORT_VALID_MS
                && cluster.run(*attempt).is_some_and(|run| run.is_held)
        });

        let mut waits: BTreeMap<TaskKey, Vec<JobKey>> = BTreeMap::new();
        for (attempt, job) in self.reported_ms.keys() {
            waits.entry(attempt.task).or_default().push(*job);
        }

        let since_ms = |task| self.blocking_since_ms.get(&task).copied().unwrap_or(now_ms);
        let blocking = find_blocking_tasks(cluster, waits).into_iter();
        self.blocking_since_ms = blocking.map(|task| (task, since_ms(task))).collect();
    }
}

/// Returns the stuck tasks that wait for a job with a task that cannot start. The other stuck tasks
/// only wait for these.
fn find_blocking_tasks(
    cluster: &Cluster,
    mut waits: BTreeMap<TaskKey, Vec<JobKey>>,
) -> Vec<TaskKey> {
    loop {
        let stuck = StuckTasks::new(cluster, waits.keys().copied().collect());
        let mut blocking = Vec::new();
        waits.retain(|task, jobs| {
            let prospect = jobs.iter().map(|job| stuck.prospect_with_dependencies(*job)).max();
            if prospect == Some(Prospect::LacksRoom) {
                blocking.push(*task);
            }
            prospect != Some(Prospect::Proceeds)
        });

        if waits.len() == stuck.tasks.len() {
            return blocking;
        }
    }
}

/// What becomes of a job while the stuck tasks stay. Of several jobs, the greatest value counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Prospect {
    /// The job only waits for its own stuck tasks, or for other jobs.
    WaitsForOthers,
    LacksRoom,
    /// The job runs, can start later, or waits for something other than the stuck tasks.
    Proceeds,
}

/// Tasks that are assumed never to end, and what they hold.
struct StuckTasks<'a> {
    cluster: &'a Cluster,
    tasks: BTreeSet<TaskKey>,
    resources: BTreeMap<HostKey, Resources>,
    slots: BTreeMap<NodeKey, u32>,
    by_owner: BTreeMap<(AccountId, &'a Person), HeldResources>,
    of_all_owners: HeldResources,
}

impl<'a> StuckTasks<'a> {
    fn none(cluster: &'a Cluster) -> StuckTasks<'a> {
        StuckTasks {
            cluster,
            tasks: BTreeSet::new(),
            resources: BTreeMap::new(),
            slots: BTreeMap::new(),
            by_owner: BTreeMap::new(),
            of_all_owners: HeldResources::default(),
        }
    }

    fn new(cluster: &'a Cluster, tasks: BTreeSet<TaskKey>) -> StuckTasks<'a> {
        let mut stuck = StuckTasks::none(cluster);
        for task in tasks.iter().filter_map(|task| cluster.task(*task)) {
            stuck.add_slots_and_limits(task);
        }

        let hosts = stuck.slots.keys().filter_map(|node| Some(cluster.node(*node)?.host));
        let machines: BTreeSet<HostKey> = hosts.map(|host| cluster.machine_key(host)).collect();
        for machine in machines {
            let claims = cluster.claims_on_machine(machine);
            let claims = claims.filter(|(task, _)| tasks.contains(&task.key));
            let held = claims.fold(Resources::default(), |sum, (_, claim)| sum.plus(&claim));
            stuck.resources.insert(machine, held);
        }

        StuckTasks { tasks, ..stuck }
    }

    fn add_slots_and_limits(&mut self, task: &TaskRecord) {
        let cluster = self.cluster;
        let Some(run) = cluster.run(task.attempt_ref()) else { return };
        let Some(node) = run.node.and_then(|node| cluster.node(node)) else { return };

        let mut machines = 1;
        *self.slots.entry(node.key).or_default() += u32::from(run.slots);
        for subtask in cluster.subtasks_of(task.key).filter(|subtask| subtask.node != node.key) {
            *self.slots.entry(subtask.node).or_default() += 1;
            machines += 1;
        }

        let Some(view) = cluster.pool_ready(node.pool) else { return };
        let (work, limits) = view.work(task.job, task.slots);
        let of_owner = self.by_owner.entry((task.account, cluster.person(task.job))).or_default();
        of_owner.take(work, limits, 1);
        of_owner.take(work, &[], machines - 1);
        self.of_all_owners.take(work, limits, 1);
    }

    fn prospect_with_dependencies(&self, job: JobKey) -> Prospect {
        let cluster = self.cluster;
        let mut unvisited: Vec<&JobRecord> = cluster.job(job).into_iter().collect();
        if unvisited.is_empty() {
            return Prospect::Proceeds;
        }

        let mut seen = BTreeSet::from([job]);
        let mut best = Prospect::WaitsForOthers;
        while let Some(job) = unvisited.pop() {
            let run = cluster.current_run(job);
            let awaited = cluster.awaited_jobs(run);
            best = best.max(self.prospect(run, !awaited.is_empty()));
            if best == Prospect::Proceeds || seen.len() > DEPENDENCIES_MAX {
                return Prospect::Proceeds;
            }
            unvisited.extend(awaited.into_iter().filter(|other| seen.insert(other.key)));
        }
        best
    }

    fn prospect(&self, job: &JobRecord, awaits_other_jobs: bool) -> Prospect {
        let cluster = self.cluster;
        let pool = cluster.pool_by_id(job.account, &job.spec.pool);
        let Some(view) = pool.and_then(|pool| cluster.pool_ready(pool.key)) else {
            return Prospect::Proceeds;
        };

        let mut prospect = awaits_other_jobs.then_some(Prospect::WaitsForOthers);
        for task in cluster.tasks_on_nodes(job.key, TaskKey::default()) {
            if self.tasks.contains(&task.key) {
                prospect = prospect.max(Some(Prospect::WaitsForOthers));
            } else if cluster.may_be_prefetched(task) && !self.leave_a_slot(&view, job.key) {
                prospect = prospect.max(Some(Prospect::LacksRoom));
            } else {
                return Prospect::Proceeds;
            }
        }

        if job.state == JobState::Active && view.parallel_left(job.key) > 0 {
            for task in view.first_tasks(job.key) {
                let fits_empty_machines = || StuckTasks::none(cluster).leave_room_for(&view, &task);
                if self.leave_room_for(&view, &task) || !fits_empty_machines() {
                    return Prospect::Proceeds;
                }
                prospect = Some(Prospect::LacksRoom);
            }
        }

        match prospect {
            Some(Prospect::LacksRoom) if self.may_get_more_machines(&view, job) => {
                Prospect::Proceeds
            }
            _ => prospect.unwrap_or(Prospect::Proceeds),
        }
    }

    fn may_get_more_machines(&self, view: &ReadyPool, job: &JobRecord) -> bool {
        let scaling = self.cluster.pool_scaling(view.pool.key);
        job.spec.remotes.is_some()
            || view.pool.allocation == AllocationState::Resizing
            || scaling.is_some_and(|scaling| scaling.settings.is_some())
    }

    fn free_slots(&self, node: &PlannedNode) -> u32 {
        let held = self.slots.get(&node.record.key).copied().unwrap_or(0);
        u32::from(node.record.slots).saturating_sub(held)
    }

    fn leave_a_slot(&self, view: &ReadyPool, job: JobKey) -> bool {
        let mut nodes = view.planned_nodes();
        nodes.any(|node| self.free_slots(&node) > 0 && !view.is_barred(job, node.record.key))
    }

    fn leave_room_for(&self, view: &ReadyPool, task: &WaitingTask<'a>) -> bool {
        let is_used_up = |(name, most, _): (&str, u32, u32)| {
            let held = self.of_all_owners.limits.get(name).copied().unwrap_or(0);
            held >= most && task.limits.iter().any(|needed| needed == name)
        };
        if self.cluster.limits().any(is_used_up) {
            return false;
        }

        let nothing = HeldResources::default();
        let of_owner = self.by_owner.get(&(task.record.account, task.owner)).unwrap_or(&nothing);
        let fits = |part: &WaitingTask, node: &PlannedNode| {
            let held = self.resources.get(&node.machine).copied().unwrap_or_default();
            part.fits_in(node, &node.has.minus(&held))
                && u32::from(part.needs.slots(node.record.slots)) <= self.free_slots(node)
        };

        if let Some(ranks) = task.ranks {
            let room = view.planned_nodes().map(|node| {
                (node.record.key, view.room_for_ranks(task, &node, |part| fits(part, &node)))
            });
            return ranks.divide(room).is_some_and(|parts| {
                view.allows_share(task.record.job, view.parts_work(task, &parts), of_owner)
            });
        }

        let mut nodes = view.planned_nodes().filter(|node| {
            fits(task, node)
                && view.suits(task, node)
                && view.allows_task(task, node.record.key, of_owner)
        });
        nodes.nth(usize::from(task.machines).saturating_sub(1)).is_some()
    }
}

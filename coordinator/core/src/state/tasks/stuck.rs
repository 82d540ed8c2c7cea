//! Finds tasks that will wait for ever unless a user intervenes, and summarises what a job's tasks
//! wait for.
//!
//! Azure accepts such tasks, so Lote does not refuse them; it reports them on request. Only cases
//! that can be found by reading a few records are detected.

use crate::state::cluster::Cluster;
use crate::state::query::WaitReason;
use crate::state::records::{Dependency, TaskPlace, TaskRecord};
use crate::state::subjects::jobs::indexed_job::IndexedJob;
use lote_types::model::{JobKey, PoolId, TaskId, TaskKey, TaskState};
use std::collections::BTreeSet;
use std::fmt;

/// Length, in tasks, of the longest dependency cycle that is detected.
const CYCLE_LENGTH_MAX: usize = 1_000;
/// Maximum number of tasks listed for a dependency cycle.
const CYCLE_SHOWN_MAX: usize = 8;
/// Maximum number of dependencies (tasks that others wait for) listed for a job.
const DEPENDENCIES_SHOWN_MAX: usize = 20;

/// The reason why a task will never start unless something changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NeverStarts {
    /// The task needs more slots than any node of the pool will ever have.
    TooLarge { needs: u16, slots: u16, pool: PoolId },
    /// A task that this task depends on has ended without satisfying the dependency.
    Blocked { on: Dependency },
    /// The task depends on an id that no ordinary task can have: the job's preparation or release
    /// task uses it.
    Taken { id: TaskId },
    /// The task depends on itself; `through` lists the first tasks of the cycle.
    Circle { through: Vec<TaskId> },
}

impl fmt::Display for NeverStarts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NeverStarts::TooLarge { needs, slots, pool } => write!(
                f,
                "it needs {needs} slots, and nodes of pool `{pool}` have only {slots}; use \
                 another pool, or ask for fewer slots"
            ),
            NeverStarts::Blocked { on: dependency } => {
                write!(
                    f,
                    "it depends on {dependency}, which ended without satisfying the dependency; \
                     retry that task"
                )
            }
            NeverStarts::Taken { id } => write!(
                f,
                "it depends on `{id}`, which is the id of the job's preparation or release task; \
                 tasks cannot depend on those"
            ),
            NeverStarts::Circle { through } => {
                let names: Vec<String> = through.iter().map(|id| format!("`{id}`")).collect();
                write!(
                    f,
                    "it depends on itself, through {}; delete one of these tasks to break the \
                     cycle",
                    names.join(", ")
                )
            }
        }
    }
}

/// A group of a job's tasks that wait for the same reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WaitingGroup {
    pub tasks: usize,
    /// The first task of the group.
    pub example: TaskId,
    pub reason: WaitReason,
    pub never: Option<NeverStarts>,
}

impl Cluster {
    /// Returns why a task will never start, if that can be detected.
    pub fn never_starts(&self, key: TaskKey) -> Option<NeverStarts> {
        let task = self.task(key)?;
        let job = self.jobs.get(&task.job)?;
        match task.place {
            TaskPlace::Ready | TaskPlace::Waiting { .. } => self.never_fits(job, task),
            TaskPlace::Dependent => {
                self.never_satisfied(job, task).or_else(|| self.never_fits(job, task))
            }
            _ => None,
        }
    }

    fn never_fits(&self, job: &IndexedJob, task: &TaskRecord) -> Option<NeverStarts> {
        let pool = self.pool_by_id(job.record.account, &job.record.spec.pool)?;
        let needs = job.node_requirements(task).slots(pool.spec.task_slots_per_node);
        let is_too_large = needs > pool.spec.task_slots_per_node;
        is_too_large.then(|| NeverStarts::TooLarge {
            needs,
            slots: pool.spec.task_slots_per_node,
            pool: pool.id.clone(),
        })
    }

    fn never_satisfied(&self, job: &IndexedJob, task: &TaskRecord) -> Option<NeverStarts> {
        let dependency = job.dependencies.watched(task.key)?;
        let Some(awaited) = self.dependency_task(job, dependency) else {
            let id = dependency_id(dependency)?;
            let chore_ids = [
                job.record.spec.preparation.as_deref().map(|task| &task.spec.id),
                job.record.spec.release.as_deref().map(|task| &task.spec.id),
            ];
            return chore_ids.contains(&Some(&id)).then_some(NeverStarts::Taken { id });
        };

        if awaited.state() == TaskState::Completed {
            return Some(NeverStarts::Blocked { on: dependency.clone() });
        }
        self.find_cycle(job, task)
    }

    /// Looks for a dependency cycle through `task`, by following the one dependency that each task
    /// currently waits for.
    fn find_cycle(&self, job: &IndexedJob, task: &TaskRecord) -> Option<NeverStarts> {
        let mut through = Vec::new();
        let mut seen = BTreeSet::new();
        let mut next = task;

        while seen.len() < CYCLE_LENGTH_MAX && seen.insert(next.key) {
            next = self.dependency_task(job, job.dependencies.watched(next.key)?)?;
            if through.len() < CYCLE_SHOWN_MAX {
                through.push(next.id.clone());
            }
            if next.key == task.key {
                return Some(NeverStarts::Circle { through });
            }
        }

        None
    }

    /// The task that a dependency names, if it exists.
    fn dependency_task(&self, job: &IndexedJob, dependency: &Dependency) -> Option<&TaskRecord> {
        self.task(job.tasks.get(&dependency_id(dependency)?)?)
    }

    /// Groups a job's waiting tasks by reason. The job manager task and the multi-node tasks form
    /// one group each. Other ready tasks are grouped by size, and dependent tasks by the dependency
    /// that they wait for (only the first few dependencies).
    pub fn waiting(&self, job: JobKey) -> impl Iterator<Item = WaitingGroup> {
        self.jobs.get(&job).into_iter().flat_map(|job| self.waiting_groups(job))
    }

    fn waiting_groups(&self, job: &IndexedJob) -> impl Iterator<Item = WaitingGroup> {
        let manager =
            job.manager.filter(|manager| manager.ready).map(|manager| (Some(manager.task), 1));
        let gangs = (job.ready_gangs.iter().next(), job.ready_gangs.len());
        let ready = job.ready.values().map(|tasks| (tasks.first(), tasks.len()));
        let dependent = job.dependencies.watchers().take(DEPENDENCIES_SHOWN_MAX);
        let dependent = dependent.map(|tasks| (tasks.first().copied(), tasks.len()));

        let at_gate = job.dependent.len().saturating_sub(job.dependencies.waiting_count());
        let first_at_gate =
            || job.dependent.iter().find(|task| job.dependencies.watched(*task).is_none());
        let gated = ((at_gate > 0).then(first_at_gate).flatten(), at_gate);

        manager.into_iter().chain([gangs]).chain(ready).chain(dependent).chain([gated]).filter_map(
            |(first, tasks)| {
                let first = first?;
                Some(WaitingGroup {
                    tasks,
                    example: self.task(first)?.id.clone(),
                    reason: self.explain_task(first)?,
                    never: self.never_starts(first),
                })
            },
        )
    }
}

fn dependency_id(dependency: &Dependency) -> Option<TaskId> {
    match dependency {
        Dependency::Id(id) => Some(id.clone()),
        Dependency::Number(number) => TaskId::new(&number.to_string()).ok(),
    }
}

//! Random commands for start conditions and retries.
//!
//! A command has only three random numbers, but needs many more choices. So each number decides
//! several of them, by its remainders after division by different numbers ([`Draw`]).

use super::{names, pick, whole};
use crate::state::Cluster;
use crate::state::command::{Action, CursorKey, JobWithTasks};
use crate::state::testing::*;
use lote_types::model::*;
use lote_types::spec::*;

/// The number of cases in [`action`].
const COMMAND_KINDS: u16 = 16;
/// The histories use so few job ids that commands meet each other's jobs.
const JOB_IDS: u16 = 3;
/// The number of cases in [`dependency`].
const TARGET_KINDS: u16 = 8;

/// The events for which a job can wait in a single task.
const TASK_EVENTS: [DependencyEvent; 4] = [
    DependencyEvent::Started,
    DependencyEvent::Succeeded,
    DependencyEvent::Failed,
    DependencyEvent::Ended,
];
/// The events for which it can wait in a whole job. `Each` has the most rules, so it comes twice.
const JOB_EVENTS: [DependencyEvent; 6] = [
    DependencyEvent::Started,
    DependencyEvent::Succeeded,
    DependencyEvent::Failed,
    DependencyEvent::Ended,
    DependencyEvent::Each,
    DependencyEvent::Each,
];

/// A random number, from which choices are taken.
#[derive(Clone, Copy)]
struct Draw(u16);

impl Draw {
    fn below(self, count: u16) -> u16 {
        self.0 % count
    }

    fn one_in(self, count: u16) -> bool {
        self.below(count) == 0
    }

    fn pick<T: Copy>(self, options: &[T]) -> T {
        pick(options, self.0)
    }

    /// What is left of the number after a choice among `count` cases. Further choices from it are
    /// independent of that one.
    fn after(self, count: u16) -> Draw {
        Draw(self.0 / count)
    }
}

/// The random numbers of one command.
#[derive(Clone, Copy)]
struct Draws {
    /// Chooses a job, and the settings that concern the whole of it.
    job: Draw,
    /// Chooses the kind of command, and then its first dependency.
    kind: Draw,
    /// Chooses tasks, times and the second dependency.
    detail: Draw,
}

/// A command that changes or checks the start conditions of `job`, or creates a job that has some.
pub(super) fn action(cluster: &Cluster, job: JobId, numbers: [u16; 3]) -> Action {
    let [job_draw, kind, detail] = numbers.map(Draw);
    let draws = Draws { job: job_draw, kind, detail };

    // An empty list stands for the whole job.
    let tasks =
        if detail.one_in(3) { Vec::new() } else { vec![task_of(cluster, &job, detail.after(3))] };
    // If the job does not exist, the key may be another job's, or unused.
    let other_key = JobKey(u32::from(draws.job.below(6)));
    let key = cluster.job_by_id(ACCOUNT, &job).map_or(other_key, |job| job.key);

    let change = match kind.below(COMMAND_KINDS) {
        0 | 1 => StartChange::Hold(tasks),
        2 | 3 => StartChange::Release(tasks),
        4 => StartChange::Proceed,
        5 => StartChange::NotBefore(detail.one_in(2).then_some(soon(cluster, detail))),
        6..=8 => {
            StartChange::After { jobs: dependencies(cluster, draws), any: draws.job.one_in(5) }
        }
        9 => return Action::JobBegin { job: key },
        10 => return Action::Continue { cursor: CursorKey::Gates(key) },
        11..=13 => return new_job(cluster, draws, tasks, None),
        _ => return new_job(cluster, draws, tasks, Some(key)),
    };
    Action::JobStart { job, change }
}

/// Creates a job with start conditions. Its hold sometimes makes an exception for one of `tasks`.
fn new_job(
    cluster: &Cluster,
    draws: Draws,
    tasks: Vec<TaskId>,
    retry_of: Option<JobKey>,
) -> Action {
    let Draws { job, detail, .. } = draws;
    let has_exception = detail.below(5) == 1;
    let excepted = tasks.into_iter().take(usize::from(has_exception));
    let start = StartConditions {
        hold: UserHold { all: detail.one_in(7), except: excepted.collect() },
        cluster_hold: None,
        not_before: detail.one_in(11).then_some(soon(cluster, detail)),
        after: dependencies(cluster, draws),
        after_any: job.one_in(5),
        if_never: job.after(8).pick(&[IfNever::Skip, IfNever::Refuse, IfNever::Wait]),
    };

    let spec = JobSpec {
        // Jobs of one name wait for each other if they depend on `Singleton`.
        display_name: Some("twin".to_owned()),
        uses_task_dependencies: true,
        on_all_tasks_complete: AllTasksAction::TerminateJob,
        start: start.for_spec(),
        retry_of,
        ..job_spec(&job_name(job.after(8)), "p0")
    };
    let with_tasks = whole(spec, job.after(32).0, detail.after(2).0);
    Action::JobsMake { jobs: vec![JobWithTasks { after: Vec::new(), ..with_tasks }] }
}

/// Up to two dependencies, and usually one.
fn dependencies(cluster: &Cluster, Draws { kind, detail, .. }: Draws) -> Vec<JobDependency> {
    let count = detail.after(7).pick(&[0, 1, 1, 1, 2]);
    let targets = [kind.after(COMMAND_KINDS), detail];
    targets.into_iter().take(count).map(|target| dependency(cluster, target, detail)).collect()
}

/// A dependency on the jobs of the same name, on a job by its number or id, or on a single task.
fn dependency(cluster: &Cluster, target: Draw, task: Draw) -> JobDependency {
    let other = job_id(&job_name(target));
    let kind = target.after(JOB_IDS);
    let event = kind.after(TARGET_KINDS);

    match kind.below(TARGET_KINDS) {
        0 => JobDependency::new(DependencyTarget::Singleton, DependencyEvent::Ended),
        1 => {
            let number = JobKey(u32::from(target.below(5)));
            JobDependency::new(DependencyTarget::Number(number), event.pick(&JOB_EVENTS))
        }
        2 | 3 => JobDependency {
            task: Some(task_of(cluster, &other, task)),
            ..JobDependency::new(DependencyTarget::Id(other), event.pick(&TASK_EVENTS))
        },
        _ => JobDependency::new(DependencyTarget::Id(other), event.pick(&JOB_EVENTS)),
    }
}

fn job_name(draw: Draw) -> String {
    format!("j{}", draw.below(JOB_IDS))
}

/// One of the job's first four tasks, or an arbitrary id if it has none.
fn task_of(cluster: &Cluster, job: &JobId, draw: Draw) -> TaskId {
    let tasks =
        cluster.job_by_id(ACCOUNT, job).into_iter().flat_map(|job| cluster.tasks_of(job.key, None));
    let task = tasks.take(usize::from(draw.below(4)) + 1).last();
    task.map_or_else(|| task_id(&names(draw.0)), |task| task.id.clone())
}

/// A time within the next 66 seconds, which a history is likely to reach.
fn soon(cluster: &Cluster, delay_ms: Draw) -> Timestamp {
    cluster.clock().plus_ms(u64::from(delay_ms.0))
}

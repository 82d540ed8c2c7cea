//! Random commands for start conditions and retries.

use super::{names, pick, whole};
use crate::state::Cluster;
use crate::state::command::{Action, CursorKey, JobWithTasks};
use crate::state::testing::*;
use lote_types::model::*;
use lote_types::spec::*;

const UNTIL: [DependencyEvent; 6] = [
    DependencyEvent::Started,
    DependencyEvent::Succeeded,
    DependencyEvent::Failed,
    DependencyEvent::Ended,
    DependencyEvent::Each,
    DependencyEvent::Each,
];

/// Picks a task id, usually of a task that exists in the job.
fn task_of(cluster: &Cluster, job: &JobId, n: u16) -> TaskId {
    let tasks =
        cluster.job_by_id(ACCOUNT, job).into_iter().flat_map(|job| cluster.tasks_of(job.key, None));
    tasks
        .take(usize::from(n % 4) + 1)
        .last()
        .map_or_else(|| task_id(&names(n)), |task| task.id.clone())
}

fn dependencies(cluster: &Cluster, b: u16, c: u16) -> Vec<JobDependency> {
    let one = |n: u16| {
        let other = job_id(&format!("j{}", n % 3));
        match n / 3 % 8 {
            0 => JobDependency::new(DependencyTarget::Singleton, DependencyEvent::Ended),
            1 => JobDependency::new(
                DependencyTarget::Number(JobKey(u32::from(n % 5))),
                pick(&UNTIL, n / 24),
            ),
            2 | 3 => JobDependency {
                task: Some(task_of(cluster, &other, c)),
                ..JobDependency::new(DependencyTarget::Id(other), pick(&UNTIL[..4], n / 24))
            },
            _ => JobDependency::new(DependencyTarget::Id(other), pick(&UNTIL, n / 24)),
        }
    };
    [b / 16, c].into_iter().take(pick(&[0, 1, 1, 1, 2], c / 7)).map(one).collect()
}

pub(super) fn action(cluster: &Cluster, job: JobId, a: u16, b: u16, c: u16) -> Action {
    let tasks = if c.is_multiple_of(3) { Vec::new() } else { vec![task_of(cluster, &job, c / 3)] };
    let soon = cluster.clock().plus_ms(u64::from(c));
    let key = cluster.job_by_id(ACCOUNT, &job).map_or(JobKey(u32::from(a % 6)), |job| job.key);
    let change = match b % 16 {
        0 | 1 => StartChange::Hold(tasks),
        2 | 3 => StartChange::Release(tasks),
        4 => StartChange::Proceed,
        5 => StartChange::NotBefore(c.is_multiple_of(2).then_some(soon)),
        6..=8 => StartChange::After { jobs: dependencies(cluster, b, c), any: a.is_multiple_of(5) },
        9 => return Action::JobBegin { job: key },
        10 => return Action::Continue { cursor: CursorKey::Gates(key) },
        kind => {
            let start = StartConditions {
                hold: UserHold {
                    all: c.is_multiple_of(7),
                    except: tasks.into_iter().take(usize::from(c % 5 == 1)).collect(),
                },
                cluster_hold: None,
                not_before: c.is_multiple_of(11).then_some(soon),
                after: dependencies(cluster, b, c),
                after_any: a.is_multiple_of(5),
                if_never: pick(&[IfNever::Skip, IfNever::Refuse, IfNever::Wait], a / 8),
            };
            let spec = JobSpec {
                display_name: Some("twin".to_owned()),
                uses_task_dependencies: true,
                on_all_tasks_complete: AllTasksAction::TerminateJob,
                start: start.for_spec(),
                retry_of: (kind > 13).then_some(key),
                ..job_spec(&format!("j{}", a / 8 % 3), "p0")
            };
            let job = JobWithTasks { after: Vec::new(), ..whole(spec, a / 32, c / 2) };
            return Action::JobsMake { jobs: vec![job] };
        }
    };
    Action::JobStart { job, change }
}

//! The tasks for which a remote requests workers.

use super::*;
use crate::state::command::{SteppedRange, TaskArray};
use crate::state::remotes::DemandGroup;

fn demanded_tasks(queue: &Queue) -> u64 {
    queue.w.cluster.remote_demand(&uni()).iter().map(|group| group.count).sum()
}

/// A queue whose remote has had one allocation of an hour.
fn queue_with_known_size() -> Queue {
    let mut queue = Queue::new();
    queue.change_uni(RemoteChange::SetTimeLimit(Some(HOUR_MS)));
    let host = queue.start_allocation("1", Some(HOUR_MS));
    queue.w.ok(Action::HostLeft { host });
    queue
}

#[test]
fn ready_tasks_are_grouped_by_their_needs() {
    let mut queue = queue_with_known_size();
    let mut exclusive = Job::new("exclusive", "uni", cores(1));
    exclusive.request().is_exclusive = true;
    queue.submit(exclusive);
    queue.submit(Job::new("a", "uni", Resources::default()).tasks(3));
    queue.submit(Job::new("b", "uni,local", cores(1)).tasks(2));
    queue.submit(Job::new("c", "uni", cores(2)).time_limit(10));

    assert_eq!(
        queue.w.cluster.remote_demand(&uni()),
        [
            DemandGroup { count: 5, resources: cores(1), duration_ms: None },
            DemandGroup { count: 1, resources: cores(2), duration_ms: Some(10 * MINUTE_MS) },
            DemandGroup { count: 1, resources: GPU_NODE, duration_ms: None },
        ]
    );
}

#[test]
fn tasks_that_could_not_start_are_no_demand() {
    let mut queue = queue_with_known_size();
    queue.submit(Job::new("local", "", cores(1)));
    queue.submit(Job::new("elsewhere", "other", cores(1)));
    queue.submit(Job::new("long", "uni", cores(1)).time_limit(58));
    queue.submit(Job::new("large", "uni", cores(8)));
    queue.submit(Job::new("held", "uni", cores(1)));
    queue.w.disable("held", DisableTasks::Requeue).unwrap();

    let spec = Job::new("dependent", "uni", cores(1)).spec;
    let after = vec![(job_id("local"), JobEnd::Succeeded)];
    let tasks = FirstTasks::Few(vec![task_add("0")]);
    queue.w.ok(Action::JobsMake { jobs: vec![JobWithTasks { spec, after, tasks }] });
    assert_eq!(demanded_tasks(&queue), 0);

    queue.change_uni(RemoteChange::ForgetSize);
    assert_eq!(demanded_tasks(&queue), 1, "the large task may fit a worker of unknown size");
}

#[test]
fn the_demand_keeps_to_all_limits() {
    let mut queue = Queue::new();
    let mut throttled = Job::new("throttled", "uni", cores(1)).tasks(50);
    throttled.spec.max_parallel_tasks = 3;
    queue.submit(throttled);
    assert_eq!(demanded_tasks(&queue), 3);

    queue.w.ok(Action::LimitSet { name: "licence".to_owned(), most: Some(5) });
    let mut licensed = Vec::new();
    for id in ["a", "b"] {
        let mut job = Job::new(id, "uni", cores(1)).tasks(4);
        job.request().limits.push("licence".to_owned());
        licensed.push(queue.submit(job));
    }
    assert_eq!(demanded_tasks(&queue), 3 + 5);

    queue.w.ok(Action::LimitEach { name: "cores".to_owned(), each: Some(6) });
    assert_eq!(demanded_tasks(&queue), 6);

    queue.w.ok(Action::LimitSet { name: "licence".to_owned(), most: Some(0) });
    assert!(queue.why(licensed[0]).starts_with("it needs `licence`"));
}

#[test]
fn a_large_array_is_one_group() {
    let mut queue = Queue::new();
    queue.w.job_with(Job::new("j", "uni", cores(1)).spec);
    let numbers = SteppedRange { first: 1, step: 1, count: 100_000 };
    let array = TaskArray { numbers, task: task_add("0") };
    queue.w.ok(Action::ArrayAdd { job: job_id("j"), array: Box::new(array) });
    queue.w.obey();

    let group = DemandGroup { count: 100_000, resources: cores(1), duration_ms: None };
    assert_eq!(queue.w.cluster.remote_demand(&uni()), [group]);
}

#[test]
fn an_allocation_is_remembered_as_used_after_its_worker_has_left() {
    let mut queue = Queue::new();
    let busy = queue.start_allocation("busy", Some(HOUR_MS));
    let task = queue.submit(Job::new("j", "uni", cores(3)));
    queue.dispatch();
    let idle = queue.start_allocation("idle", Some(HOUR_MS));

    let name = uni();
    let workers = queue.w.cluster.remote_workers(&name);
    let loads: Vec<_> = workers.map(|worker| (worker.tasks, worker.free.cores)).collect();
    assert_eq!(loads, [(1, 1), (0, 4)]);

    queue.end(task, exited(0));
    for host in [busy, idle] {
        queue.w.ok(Action::HostLeft { host });
    }
    let reloaded = queue.w.reload();
    let remote = reloaded.remote(&name).unwrap();
    assert_eq!(remote.used_allocations().map(AllocationId::as_str).collect::<Vec<_>>(), ["busy"]);
    assert_eq!(remote.size(), Some(GPU_NODE));
}

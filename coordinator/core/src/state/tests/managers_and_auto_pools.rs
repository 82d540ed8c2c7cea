//! Tests the scenarios of `jobs-and-tasks.md` §13.4 and §13.5 on managers and auto pools (only the
//! parts that the state machine decides).

use crate::state::command::{Action, PackageChange, Precondition, ScheduleOperation};
use crate::state::testing::*;
use crate::state::{POOLS_MAX, RefusalCode, Reply, TaskPlace};
use lote_types::model::*;
use lote_types::spec::*;

fn manager(kill_job: bool) -> ManagerTask {
    ManagerTask { kill_job_on_completion: kill_job, ..crate::state::testing::manager() }
}

fn add(w: &mut World, spec: JobSpec) -> Reply {
    w.act(Action::JobAdd { spec: Box::new(spec) })
}

fn managed(w: &mut World, manager: ManagerTask) -> TaskKey {
    add(w, JobSpec { manager: Some(Box::new(manager)), ..job_spec("j", "p") }).unwrap();
    w.task_named("j", "manager").key
}

/// Asserts that a coordinator that restarts from the rows has the same state.
fn reloads(w: &World) {
    let reloaded = w.reload();
    assert_eq!(reloaded.digest(), w.cluster.digest());
    for task in w.cluster.all_tasks() {
        assert_eq!(reloaded.explain_task(task.key), w.cluster.explain_task(task.key));
    }
}

#[test]
fn only_the_manager_may_start_first() {
    let mut w = World::new();
    w.pool("p", 2, 4);
    let nodes = w.nodes("p");
    let key = managed(&mut w, manager(true));
    let a = w.task("j", "a");
    assert!(w.assign(nodes[0], &[a]).is_empty());
    assert!(w.cluster.explain_task(a).unwrap().to_string().contains("manager"));
    let view = w.cluster.pool_ready(w.pool_key("p")).unwrap();
    let job = w.job_record("j").key;
    assert_eq!(view.manager(job).map(|(task, _)| task), Some(key));
    assert_eq!(view.tasks(job).count(), 0);
    let waiting: Vec<_> = w.cluster.waiting(job).collect();
    assert_eq!(
        waiting.iter().map(|one| (one.example.as_str(), one.tasks)).collect::<Vec<_>>(),
        [("manager", 1), ("a", 1)]
    );
    reloads(&w);
    let given = w.assign(nodes[0], &[key]);
    assert!(w.assign(nodes[0], &[a]).is_empty(), "it is given, not started");
    w.report(nodes[0], given[0], true, None);
    reloads(&w);
    w.run(nodes[0], a);
    assert_eq!(w.job_record("j").counts.running, 2);
}

#[test]
fn spec_j_s6_an_exclusive_manager_is_alone_on_its_node() {
    let mut w = World::new();
    w.pool("p", 2, 4);
    let nodes = w.nodes("p");
    w.job("other", "p");
    let a = w.task("other", "a");
    let b = w.task("other", "b");
    w.run(nodes[0], a);
    let key = managed(&mut w, ManagerTask { run_exclusive: true, ..manager(true) });
    assert!(w.assign(nodes[0], &[key]).is_empty(), "another task runs there");
    w.run(nodes[1], key);
    assert_eq!(w.cluster.node_load(nodes[1]).slots(), 4);
    // Another task may queue on the manager's node, but does not run beside the manager.
    let queued = w.assign(nodes[1], &[b]);
    w.report(nodes[1], queued[0], true, None);
    assert_eq!(
        w.record(b).state(),
        TaskState::Active,
        "a node that runs more than its slots is not believed"
    );
    reloads(&w);
}

#[test]
fn a_manager_may_be_kept_from_nodes_of_low_priority() {
    let mut w = World::new();
    w.pool_with(PoolSpec { target_dedicated: 1, target_low_priority: 1, ..pool_spec("p", 1, 1) });
    let key = managed(&mut w, ManagerTask { allow_low_priority_node: false, ..manager(true) });
    let nodes = w.nodes("p");
    let (dedicated, low): (Vec<_>, Vec<_>) =
        nodes.into_iter().partition(|node| w.node(*node).dedicated);
    assert!(w.assign(low[0], &[key]).is_empty());
    w.run(dedicated[0], key);
}

#[test]
fn spec_j_s7_the_job_ends_with_its_manager() {
    let mut w = World::new();
    w.pool("p", 2, 1);
    let nodes = w.nodes("p");
    let key = managed(&mut w, manager(true));
    let run = w.run(nodes[0], key);
    let a = w.task("j", "a");
    w.run(nodes[1], a);
    w.exit(nodes[0], run, 0);
    assert_eq!(w.job_record("j").state, JobState::Terminating);
    w.obey();
    let job = w.job_record("j");
    assert_eq!(
        (job.state, job.terminate_reason.as_deref()),
        (JobState::Completed, Some("JMComplete"))
    );
    assert_eq!(w.record(a).failure.as_ref().unwrap().code, "TaskEnded");
}

#[test]
fn spec_j_s8_a_manager_is_retried_like_any_task() {
    let mut w = World::new();
    w.pool("p", 1, 1);
    let node = w.nodes("p")[0];
    let key = managed(&mut w, ManagerTask { max_retry_count: Some(1), ..manager(true) });
    let a = w.task("j", "a");
    let run = w.run(node, key);
    w.exit(node, run, 1);
    assert_eq!(w.job_record("j").state, JobState::Active);
    assert!(w.assign(node, &[a]).is_empty(), "the manager has the first claim on its way back");
    let run = w.run(node, key);
    w.exit(node, run, 0);
    w.obey();
    assert_eq!(w.job_record("j").terminate_reason.as_deref(), Some("JMComplete"));
}

#[test]
fn spec_j_s9_a_manager_that_does_not_end_its_job() {
    let mut w = World::new();
    w.pool("p", 1, 1);
    let node = w.nodes("p")[0];
    let spec =
        JobSpec { on_all_tasks_complete: AllTasksAction::TerminateJob, ..job_spec("j", "p") };
    add(&mut w, JobSpec { manager: Some(Box::new(manager(false))), ..spec }).unwrap();
    let key = w.task_named("j", "manager").key;
    let run = w.run(node, key);
    let a = w.task("j", "a");
    w.exit(node, run, 0);
    assert_eq!(w.job_record("j").state, JobState::Active);
    let run = w.run(node, a);
    w.exit(node, run, 0);
    w.obey();
    assert_eq!(w.job_record("j").terminate_reason.as_deref(), Some("AllTasksComplete"));
}

#[test]
fn a_manager_that_is_ended_or_deleted_by_hand_ends_its_job_and_one_that_is_disabled_does_not() {
    for delete in [false, true] {
        let mut w = World::new();
        w.pool("p", 1, 1);
        managed(&mut w, manager(true));
        if delete {
            let job = job_id("j");
            let task = task_id("manager");
            let condition = Precondition::default();
            w.ok(Action::TaskDelete { job, task, condition });
        } else {
            w.terminate_task("j", "manager").unwrap();
        }
        w.obey();
        assert_eq!(w.job_record("j").terminate_reason.as_deref(), Some("JMComplete"));
        reloads(&w);
    }
    let mut w = World::new();
    w.pool("p", 1, 1);
    let key = managed(&mut w, manager(true));
    w.run(w.nodes("p")[0], key);
    w.disable("j", DisableTasks::Terminate).unwrap();
    w.obey();
    assert_eq!(w.job_record("j").state, JobState::Disabled);
}

fn auto(lifetime: PoolLifetime, keep_alive: bool) -> AutoPool {
    AutoPool { prefix: "x".into(), lifetime, keep_alive, pool: pool_spec("placeholder", 0, 1) }
}

fn with_pool(w: &mut World, id: &str, auto: AutoPool) -> Reply {
    add(w, JobSpec { auto_pool: Some(Box::new(auto)), ..job_spec(id, "placeholder") })
}

fn pool_of(w: &World, job: &str) -> PoolId {
    w.job_record(job).spec.pool.clone()
}

#[test]
fn spec_j_s10_s11_a_pool_lives_as_long_as_its_job_unless_it_is_kept() {
    for keep in [false, true] {
        let mut w = World::new();
        with_pool(&mut w, "j", auto(PoolLifetime::Job, keep)).unwrap();
        let pool = pool_of(&w, "j");
        let guid = pool.as_str().strip_prefix("x_").expect("the prefix");
        assert!(guid.len() == 36 && guid.to_uppercase() == guid, "{guid}");
        assert!(w.cluster.pool_by_id(ACCOUNT, &pool).is_some());
        with_pool(&mut w, "k", auto(PoolLifetime::Job, keep)).unwrap();
        assert_ne!(pool_of(&w, "k"), pool);
        reloads(&w);
        w.terminate("j").unwrap();
        w.obey();
        assert_eq!(w.job_record("j").state, JobState::Completed);
        assert_eq!(w.cluster.pool_by_id(ACCOUNT, &pool).is_some(), keep);
        w.delete("j").unwrap();
        w.obey();
        assert_eq!(w.cluster.pool_by_id(ACCOUNT, &pool).is_some(), keep);
        // Deleting a job without terminating it first also deletes its auto pool, unless
        // `keepAlive` is set.
        let other = pool_of(&w, "k");
        w.delete("k").unwrap();
        w.obey();
        assert_eq!(w.cluster.pool_by_id(ACCOUNT, &other).is_some(), keep);
    }
}

#[test]
fn spec_j_s13_a_job_whose_pool_cannot_be_made_is_completed_and_says_why() {
    let mut w = World::new();
    for n in 0..POOLS_MAX {
        w.ok(Action::PoolAdd { spec: Box::new(pool_spec(&format!("p{n}"), 0, 1)) });
    }
    add(
        &mut w,
        JobSpec {
            manager: Some(Box::new(manager(true))),
            ..pooled(auto(PoolLifetime::Job, false))
        },
    )
    .unwrap();
    let job = w.job_record("j");
    assert_eq!((job.state, job.ended), (JobState::Completed, Some(w.now)));
    let error = job.scheduling_error.as_ref().unwrap();
    assert_eq!(error.code, "AutoPoolCreationFailedWithQuotaReached");
    assert_eq!(w.cluster.task_count(job.key), 0);
    reloads(&w);
}

#[test]
fn of_an_auto_pool_only_keep_alive_changes_and_only_if_it_is_the_jobs_own() {
    let mut w = World::new();
    with_pool(&mut w, "j", auto(PoolLifetime::Job, false)).unwrap();
    let mut change = |auto: AutoPool| {
        w.act(Action::JobPatch {
            job: job_id("j"),
            condition: Precondition::default(),
            patch: Box::new(JobPatch {
                priority: Some(7),
                auto_pool: Some(Box::new(auto)),
                ..JobPatch::default()
            }),
        })
    };
    change(auto(PoolLifetime::Job, false)).unwrap();
    let other = AutoPool { prefix: "y".into(), ..auto(PoolLifetime::Job, false) };
    assert_eq!(code(change(other)), RefusalCode::OperationInvalidForCurrentState);
    change(auto(PoolLifetime::Job, true)).unwrap();
    assert_eq!(w.job_record("j").spec.priority, 7);
    reloads(&w);
    let pool = pool_of(&w, "j");
    w.terminate("j").unwrap();
    w.obey();
    assert!(w.cluster.pool_by_id(ACCOUNT, &pool).is_some(), "it is kept now");
    // A job on an ordinary pool cannot be given an auto pool.
    w.job("k", "p");
    let refused = w.act(Action::JobPatch {
        job: job_id("k"),
        condition: Precondition::default(),
        patch: Box::new(JobPatch {
            auto_pool: Some(Box::new(auto(PoolLifetime::Job, false))),
            ..JobPatch::default()
        }),
    });
    assert_eq!(code(refused), RefusalCode::OperationInvalidForCurrentState);
}

fn move_to(w: &mut World, job: &str, pool: &PoolId) -> Reply {
    w.disable(job, DisableTasks::Wait).unwrap();
    let patch = Box::new(JobPatch { pool: Some(pool.clone()), ..JobPatch::default() });
    w.act(Action::JobPatch { job: job_id(job), condition: Precondition::default(), patch })
}

#[test]
fn a_job_stays_in_the_pool_that_was_made_for_it() {
    let mut w = World::new();
    with_pool(&mut w, "j", auto(PoolLifetime::Job, false)).unwrap();
    let own = pool_of(&w, "j");
    let refused = move_to(&mut w, "j", &pool_id("users"));
    assert_eq!(code(refused), RefusalCode::OperationInvalidForCurrentState);
    move_to(&mut w, "j", &own).unwrap();
}

fn scheduled(w: &mut World, job: JobSpec) -> Reply {
    let recurrence = Recurrence { interval: Some(Span::from_secs(600)), ..Recurrence::default() };
    let spec = ScheduleSpec::new(ScheduleId::new("s").unwrap(), recurrence, job);
    w.act(Action::ScheduleAdd { spec: Box::new(spec) })
}

fn replace_job(schedule: &ScheduleId, job: JobSpec) -> Action {
    let change = ScheduleOperation::Patch(Box::new(SchedulePatch {
        job: Some(job),
        ..SchedulePatch::default()
    }));
    Action::ScheduleChange {
        schedule: schedule.clone(),
        condition: Precondition::default(),
        change,
    }
}

/// A job `j` with this auto pool.
fn pooled(auto: AutoPool) -> JobSpec {
    JobSpec { auto_pool: Some(Box::new(auto)), ..job_spec("j", "placeholder") }
}

fn schedule(w: &mut World, auto: AutoPool) -> ScheduleId {
    scheduled(w, pooled(auto)).unwrap();
    ScheduleId::new("s").unwrap()
}

#[test]
fn packages_of_a_schedules_manager_are_looked_for_at_once_and_may_be_deleted_later() {
    let mut w = World::new();
    let application = ApplicationId::new("a").unwrap();
    let version = PackageVersion::new("1").unwrap();
    let change = |w: &mut World, change| {
        w.ok(Action::ApplicationChange { application: application.clone(), change });
    };
    let packages =
        vec![PackageReference { application: application.clone(), version: Some(version.clone()) }];
    let mut manager = manager(true);
    manager.spec.packages = packages;
    let job = JobSpec { manager: Some(Box::new(manager)), ..job_spec("job", "placeholder") };
    let refused = scheduled(&mut w, job.clone());
    assert_eq!(code(refused), RefusalCode::InvalidApplicationPackageReferences);
    let container = "c".to_owned();
    let blob = "b".to_owned();
    let activate =
        PackageChange::Activate { version: version.clone(), container, blob, is_default: false };
    change(&mut w, activate);
    scheduled(&mut w, job.clone()).unwrap();
    change(&mut w, PackageChange::Delete { version });
    let id = ScheduleId::new("s").unwrap();
    next_job(&mut w, &id, "s:job-1");
    assert_eq!(
        w.task_named("s:job-2", "manager").place,
        TaskPlace::Ready,
        "its node says what is missing"
    );
    let refused = w.act(replace_job(&id, job));
    assert_eq!(code(refused), RefusalCode::InvalidApplicationPackageReferences);
}

fn next_job(w: &mut World, id: &ScheduleId, ended: &str) {
    w.terminate(ended).unwrap();
    w.obey();
    w.pass_ms(600_000);
    let schedule = w.cluster.schedule_by_id(ACCOUNT, id).unwrap();
    w.ok(Action::ScheduleCheck { schedule });
}

#[test]
fn spec_j_r11_jobs_of_a_schedule_share_a_pool_that_goes_with_it() {
    let mut w = World::new();
    let id = schedule(&mut w, auto(PoolLifetime::JobSchedule, false));
    let pool = pool_of(&w, "s:job-1");
    next_job(&mut w, &id, "s:job-1");
    assert_eq!(pool_of(&w, "s:job-2"), pool);
    assert!(w.cluster.pool_by_id(ACCOUNT, &pool).is_some());
    reloads(&w);
    let change = ScheduleOperation::Terminate { force: false };
    w.ok(Action::ScheduleChange { schedule: id, condition: Precondition::default(), change });
    w.obey();
    assert!(w.cluster.pool_by_id(ACCOUNT, &pool).is_none());
    reloads(&w);
}

#[test]
fn each_job_of_a_schedule_may_have_a_pool_of_its_own() {
    let mut w = World::new();
    let id = schedule(&mut w, auto(PoolLifetime::Job, false));
    let pool = pool_of(&w, "s:job-1");
    next_job(&mut w, &id, "s:job-1");
    assert_ne!(pool_of(&w, "s:job-2"), pool);
    assert!(w.cluster.pool_by_id(ACCOUNT, &pool).is_none());
}

#[test]
fn a_schedule_with_another_pool_makes_a_new_one_for_its_next_job() {
    let mut w = World::new();
    let id = schedule(&mut w, auto(PoolLifetime::JobSchedule, false));
    let pool = pool_of(&w, "s:job-1");
    next_job(&mut w, &id, "s:job-1");
    assert_eq!(pool_of(&w, "s:job-2"), pool);
    let other = AutoPool { prefix: "y".into(), ..auto(PoolLifetime::JobSchedule, true) };
    w.ok(replace_job(&id, pooled(other)));
    w.obey();
    w.delete("s:job-1").unwrap();
    w.obey();
    assert!(w.cluster.pool_by_id(ACCOUNT, &pool).is_some(), "a job still runs in it");
    reloads(&w);
    next_job(&mut w, &id, "s:job-2");
    assert!(w.cluster.pool_by_id(ACCOUNT, &pool).is_none(), "it was not to stay");
    assert!(pool_of(&w, "s:job-3").as_str().starts_with("y_"));
    reloads(&w);
}

#[test]
fn a_deleted_schedule_takes_its_pool_along() {
    let mut w = World::new();
    let id = schedule(&mut w, auto(PoolLifetime::JobSchedule, false));
    let pool = pool_of(&w, "s:job-1");
    w.ok(Action::ScheduleChange {
        schedule: id.clone(),
        condition: Precondition::default(),
        change: ScheduleOperation::Delete,
    });
    w.obey();
    assert!(w.cluster.schedule_by_id(ACCOUNT, &id).is_none());
    assert!(w.cluster.pool_by_id(ACCOUNT, &pool).is_none());
    reloads(&w);
}

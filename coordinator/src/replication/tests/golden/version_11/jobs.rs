//! Start conditions, retries and the new fields of jobs and tasks.

use super::{cores, make, owned, whole};
use crate::state::command::{CursorKey, WholeJob};
use crate::state::testing::*;
use crate::state::{Action, Condition, RefusalCode, TaskPlace, keys};
use lote_shared::model::*;
use lote_shared::spec::folder::{Awaited, SentTree, Snapshot};
use lote_shared::spec::process::{FileSums, Limit, Process, Start};
use lote_shared::spec::slurm::{Array, Order, RareOptions};
use lote_shared::spec::*;

fn on(job: &str, until: Until) -> JobDependency {
    JobDependency::new(OtherJob::Id(job_id(job)), until)
}

fn after(dependency: JobDependency) -> StartConditions {
    StartConditions { after: vec![dependency], ..StartConditions::default() }
}

fn waiting(id: &str, start: StartConditions) -> JobSpec {
    JobSpec { start: start.for_spec(), ..job_spec(id, "p") }
}

fn change(w: &mut World, job: &str, change: StartChange) {
    w.ok(Action::JobStart { job: job_id(job), change });
}

fn patch(w: &mut World, job: &str, patch: JobPatch) {
    w.ok(Action::JobPatch { job: job_id(job), condition: Condition::default(), patch: Box::new(patch) });
}

fn end(w: &mut World, job: &str, task: &str, exit_code: i32) {
    let node = w.nodes("p")[0];
    let attempt = w.run(node, w.task_named(job, task).key);
    w.exit(node, attempt, exit_code);
}

fn is_ready(w: &World, job: &str, task: &str) -> bool {
    w.job_record(job).state == JobState::Active && w.task_named(job, task).place == TaskPlace::Ready
}

pub fn start_conditions(w: &mut World) {
    let check = Action::JobsCheck { jobs: vec![whole(job_spec("first", "p"), 1)] };
    w.ok(check.clone());
    make(w, job_spec("first", "p"), 1).unwrap();
    assert_eq!(code(w.act(check)), RefusalCode::JobExists);

    let (hold, not_before) = (Hold::of_job(true), Some(w.now.plus_ms(30_000)));
    let all = StartConditions { hold, not_before, ..after(on("first", Until::Succeeded)) };
    make(w, waiting("timed", all), 1).unwrap();
    for job in ["either", "proceeds", "never"] {
        make(w, waiting(job, after(on("first", Until::Failed))), 1).unwrap();
    }
    let jobs = vec![on("timed", Until::Ended), on("first", Until::Started)];
    change(w, "either", StartChange::After { jobs, any: true });
    change(w, "proceeds", StartChange::Proceed);
    change(w, "timed", StartChange::NotBefore(Some(w.now.plus_ms(60_000))));
    change(w, "timed", StartChange::Release(Vec::new()));
    end(w, "first", "1", 0);
    assert!(is_ready(w, "either", "1") && is_ready(w, "proceeds", "1") && w.job_record("never").is_skipped());
    for is_due in [false, true] {
        w.pass_ms(30_000);
        let _ = w.act(Action::JobBegin { job: w.job_record("timed").key });
        assert_eq!(is_ready(w, "timed", "1"), is_due);
    }

    for id in ["single-1", "single-2"] {
        let spec = waiting(id, after(JobDependency::new(OtherJob::Singleton, Until::Ended)));
        make(w, JobSpec { display_name: Some("fit".to_owned()), ..owned("ann", spec) }, 1).unwrap();
    }
    assert!(!is_ready(w, "single-2", "1"));
    end(w, "single-1", "1", 1);
    assert!(is_ready(w, "single-2", "1"));
}

/// Single tasks are held, or wait for their counterparts in another job.
pub fn gates(w: &mut World) {
    make(w, waiting("held", StartConditions { hold: Hold::of_job(true), ..StartConditions::default() }), 700)
        .unwrap();
    change(w, "held", StartChange::Release(vec![task_id("2"), task_id("3")]));
    assert!(w.cluster.cursors().any(|cursor| cursor == CursorKey::Gates(w.job_record("held").key)));
    w.obey();
    change(w, "held", StartChange::Hold(vec![task_id("3")]));
    w.obey();
    assert_eq!(["2", "3", "700"].map(|task| is_ready(w, "held", task)), [true, false, false]);

    make(w, job_spec("left", "p"), 3).unwrap();
    make(w, waiting("right", after(on("left", Until::Each))), 3).unwrap();
    end(w, "left", "1", 0);
    end(w, "left", "3", 1);
    assert_eq!(["1", "2"].map(|task| is_ready(w, "right", task)), [true, false]);
    assert!(w.task_named("right", "3").failure.is_some());
}

/// The dependencies of version 10 become start conditions.
pub fn released_dependencies(w: &mut World) {
    change(w, "old-follower", StartChange::Hold(Vec::new()));
    change(w, "old-follower", StartChange::Release(Vec::new()));
    let others = vec![(job_id("old-first"), JobEnd::Succeeded)];
    let made = WholeJob { after: others.clone(), ..whole(job_spec("made-after", "p"), 1) };
    w.ok(Action::JobsMake { jobs: vec![made, whole(job_spec("follows", "p"), 1)] });
    w.disable("follows", DisableTasks::Wait).unwrap();
    w.ok(Action::JobFollow { job: job_id("follows"), others });
    let jobs = ["old-follower", "made-after", "follows"];
    assert_eq!(jobs.map(|job| w.job_record(job).spec.start.is_some()), [true; 3]);
    end(w, "old-first", "1", 0);
    assert_eq!(jobs.map(|job| is_ready(w, job, "1")), [true; 3]);
}

/// A job counts as started once its last waiting task is deleted.
pub fn removed_task(w: &mut World) {
    make(w, job_spec("shrinks", "p"), 2).unwrap();
    make(w, waiting("watches", after(on("shrinks", Until::Started))), 1).unwrap();
    let node = w.nodes("p")[0];
    let attempt = w.run(node, w.task_named("shrinks", "1").key);
    assert!(!is_ready(w, "watches", "1"));
    w.ok(Action::TaskDelete { job: job_id("shrinks"), task: task_id("2"), condition: Condition::default() });
    assert!(is_ready(w, "watches", "1"));
    w.exit(node, attempt, 0);
}

pub fn retry(w: &mut World) {
    make(w, job_spec("fails", "p"), 2).unwrap();
    end(w, "fails", "1", 1);
    end(w, "fails", "2", 0);
    let needs =
        |if_never| waiting("needs", StartConditions { if_never, ..after(on("fails", Until::Succeeded)) });
    assert_eq!(code(make(w, needs(IfNever::Refuse), 1)), RefusalCode::JobDependencyFailed);
    make(w, needs(IfNever::Wait), 1).unwrap();
    let retry_of = Some(w.job_record("fails").key);
    make(w, JobSpec { retry_of, is_resumed: true, ..job_spec("repairs", "p") }, 1).unwrap();
    assert!(!is_ready(w, "needs", "1"));
    end(w, "repairs", "1", 0);
    assert!(is_ready(w, "needs", "1"));
}

pub fn partial(w: &mut World) {
    let [_, abandoned] =
        ["finished", "abandoned"].map(|id| w.job_with(JobSpec { is_partial: true, ..job_spec(id, "p") }));
    w.pass_ms(100_000);
    let tasks = [w.task("finished", "t"), w.task("abandoned", "t")];
    assert!(w.assign(w.nodes("p")[0], &tasks).is_empty());
    let on_all_tasks_complete = Some(AllTasksAction::TerminateJob);
    patch(w, "finished", JobPatch { on_all_tasks_complete, ..JobPatch::default() });
    end(w, "finished", "t", 0);
    for is_due in [false, true] {
        w.pass_ms(90_000);
        assert_eq!(w.act(Action::JobCheckComplete { job: abandoned }).is_ok(), is_due);
    }
    w.obey();
    assert!(w.cluster.job(abandoned).is_none_or(|job| job.state == JobState::Deleting));
}

pub fn new_fields(w: &mut World) {
    let order = Box::new(Order {
        name: "fit".to_owned(),
        user: "ann".to_owned(),
        uid: 1_000,
        stdout: "slurm-%A_%a.out".to_owned(),
        array: Some(Box::new(Array { min: 1, max: 3, step: 1, count: 3, most: Some(2), first_number: 0 })),
        nodes: 1,
        cpus: 2,
        time_limit_s: Some(600),
        rare: Some(Box::new(RareOptions { nice: 5, ..RareOptions::default() })),
        ..Order::default()
    });
    let snapshot = Some(Box::new(Snapshot {
        folder: SentTree { path: "/home/ann/fit".to_owned(), id: "ab".repeat(32) },
        taken: w.now,
        after: vec![Awaited { job: job_id("first"), is_each: true }],
        home: Some("/home/ann".to_owned()),
        courier: Some(w.node(w.nodes("p")[0]).host),
        libc: Some((2, 36)),
        container: "folders".to_owned(),
        ..Snapshot::default()
    }));
    let mut task = task_add("1");
    task.spec.process = Some(Box::new(Process {
        folder: Some("/home/ann/fit".to_owned()),
        start: Start::Script,
        text: Some("#!/bin/sh\ntrue\n".to_owned()),
        sums: Some(FileSums { hash: "cd".repeat(32), count: 2 }),
        umask: Some(0o22),
        limits: [(Limit::Nofile, Some(1_024)), (Limit::Stack, None)].into(),
        output: Some(OutputTo { stdout: Some("fit.out".to_owned()), stderr: None, append: true }),
        slurm: Some(order.clone()),
        ..Process::default()
    }));
    let [first, mut second] = ["slurm-1", "slurm-2"].map(|id| {
        w.job_with(JobSpec {
            slurm: Some(order.clone()),
            snapshot: snapshot.clone(),
            worker_protocol: FAULTS_PROTOCOL,
            later_owner_id: Some(1_000),
            ..owned("ann", job_spec(id, "p"))
        });
        let task = w.task_with(id, task.clone());
        assert!(w.assign(w.nodes("p")[0], &[task]).is_empty(), "the worker is too old");
        w.job_record(id).spec.slurm.clone().unwrap()
    });
    let first_number = |order: &Order| order.array.as_ref().unwrap().first_number;
    assert_eq!(first_number(&second), first_number(&first) + 3);
    assert!(w.rows.contains_key(&keys::element_numbers()[..]));

    second.comment = Some("changed".to_owned());
    let changed = JobPatch {
        slurm: Some(second),
        display_name: Some("renamed".to_owned()),
        request: Some(Box::new(cores(2))),
        ..JobPatch::default()
    };
    patch(w, "slurm-2", changed.clone());
    let spec = &w.job_record("slurm-2").spec;
    assert_eq!((&spec.slurm, &spec.display_name), (&changed.slurm, &changed.display_name));
    assert_eq!((&spec.request, &spec.snapshot), (&changed.request, &snapshot));
}

//! Overdue jobs, successors, lending and idle GPUs.

use super::lab::{Lab, MACHINE, cores, preemptible, submit};
use super::{check, count_rows, is_raised};
use lote_core::state::command::{FirstTasks, JobWithTasks};
use lote_core::state::keys::StoreTable;
use lote_core::state::preemption::RUN_BEFORE_PREEMPTION_MS;
use lote_core::state::testing::*;
use lote_core::state::{Action, StateEvent, keys};
use lote_types::model::*;
use lote_types::spec::{JobPatch, JobSpec, PoolRulesPatch};

pub fn limit_cores(w: &mut World, each: Option<u32>) {
    w.ok(Action::LimitEach { name: "cores".to_owned(), each });
}

/// Starts a task after a long wait. Returns whether the start counted as that of its owner's
/// overdue job.
fn starts_overdue(w: &mut World, lab: &Lab, node: NodeKey, task: TaskKey) -> bool {
    lab.set_rules(w, PoolRulesPatch { overdue_s: Some(Some(120)), ..PoolRulesPatch::default() });
    w.pass_ms(120_000);
    w.run(node, task);
    w.rows.contains_key(&keys::overdue_start(ACCOUNT, w.cluster.owner(w.record(task).job))[..])
}

/// After the raise, a person's overdue job is the one of the highest priority instead of the
/// oldest.
pub fn overdue_by_priority(w: &mut World) {
    let (lab, [node]) = Lab::new(w, "priority");
    lab.task(w, "oldest", cores(2));
    w.pass_ms(1_000);
    let urgent = submit(w, JobSpec { priority: 10, ..lab.spec_of("oldest", "urgent", cores(3)) });
    assert_eq!(starts_overdue(w, &lab, node, urgent), is_raised(w));
}

/// After the raise, a job is not overdue while its owner runs a task of its size.
pub fn overdue_while_served(w: &mut World) {
    let (lab, [node]) = Lab::new(w, "served");
    let runs = lab.task(w, "runs", cores(2));
    w.run(node, runs);
    let waits = submit(w, lab.spec_of("runs", "waits", cores(2)));
    assert_eq!(starts_overdue(w, &lab, node, waits), !is_raised(w));
}

/// `apply` only stores these fields. The planner and the API read them.
pub fn new_fields(w: &mut World) {
    let (lab, []) = Lab::new(w, "fields");
    for (keep, qos) in [(Some(2), vec!["scavenger".to_owned()]), (None, Vec::new())] {
        let patch = PoolRulesPatch {
            keep_cores_per_gpu: Some(keep),
            preemptible_qos: Some(qos.clone()),
            ..PoolRulesPatch::default()
        };
        let rules = lab.set_rules(w, patch);
        assert_eq!((rules.keep_cores_per_gpu, rules.preemptible_qos), (keep, qos));
    }

    let spec = JobSpec { is_interactive: true, ..lab.spec("shell", cores(1)) };
    let job = JobWithTasks { spec, after: Vec::new(), tasks: FirstTasks::Few(vec![task_add("t")]) };
    w.ok(Action::JobsMake { jobs: vec![job] });
    assert!(w.job_record(&lab.job("shell")).spec.is_interactive);
}

/// Only the task beyond its owner's limit gives way to a job of a lower priority.
pub fn lending(w: &mut World) {
    let (lab, [node]) = Lab::new(w, "lending");
    limit_cores(w, Some(2));
    let within = submit(w, JobSpec { priority: 10, ..lab.spec("borrows", preemptible(2)) });
    let beyond = w.task(&lab.job("borrows"), "beyond");
    let first = w.run(node, within);
    assert!(w.assign(node, &[beyond]).is_empty());

    lab.set_rules(w, PoolRulesPatch { lends: Some(true), ..PoolRulesPatch::default() });
    let attempts = vec![first, w.run(node, beyond)];
    check(w);

    w.pass_ms(RUN_BEFORE_PREEMPTION_MS);
    let waits = lab.task(w, "waits", cores(2));
    w.ok(Action::MakeRoom { job: w.record(waits).job, attempts });
    w.obey();
    assert_eq!(
        [within, beyond].map(|task| w.cluster.restart_cause(task)),
        [None, Some(RestartCause::Preempted)]
    );
    limit_cores(w, None);
}

/// An idle task ends only after the pool's time, if its job is not exempt, and if its worker
/// confirms promptly.
pub fn idle_gpus(w: &mut World) {
    let (lab, [node]) = Lab::new(w, "idle");
    lab.set_rules(
        w,
        PoolRulesPatch { reclaim_idle_s: Some(Some(600)), ..PoolRulesPatch::default() },
    );
    let [idles, waits] = ["idles", "waits"].map(|name| {
        lab.task(w, name, TaskResources { resources: MACHINE, ..TaskResources::default() })
    });
    let attempt = w.run(node, idles);
    let waiter = w.record(waits).job;

    let span = IdleSpan { since: w.now, until: w.now.plus_ms(300_000) };
    for idle in [Some(span), None, Some(span)] {
        w.ok(Action::IdleReport { node, report: IdleReport { attempt, idle, answers: None } });
        assert_eq!(count_rows(w, StoreTable::Idle), usize::from(idle.is_some()));
    }
    check(w);

    // The worker also answers without a question, because questions are events and do not reach the
    // state hash.
    let reclaim = |w: &mut World, delay_ms| {
        w.ok(Action::MakeRoom { job: waiter, attempts: vec![attempt] });
        let is_asked =
            w.take_events().iter().any(|event| matches!(event, StateEvent::ConfirmIdle { .. }));
        let answers = Some(IdleQuestion { waiter, asked: w.now });
        w.pass_ms(delay_ms);
        w.ok(Action::IdleReport {
            node,
            report: IdleReport { attempt, idle: Some(span), answers },
        });
        (is_asked, w.record(idles).state())
    };
    w.pass_ms(599_999);
    assert_eq!(reclaim(w, 1), (false, TaskState::Running));

    lab.patch(w, "idles", JobPatch { may_idle: Some(true), ..JobPatch::default() });
    assert_eq!(reclaim(w, 1), (false, TaskState::Running));

    lab.patch(w, "idles", JobPatch { may_idle: Some(false), ..JobPatch::default() });
    assert_eq!(reclaim(w, 5_001), (true, TaskState::Running));
    assert_eq!(reclaim(w, 5_000), (true, TaskState::Completed));
    w.obey();
    assert_eq!(count_rows(w, StoreTable::Idle), 0);
    w.run(node, waits);
}

/// After the raise, a small task may wait on a node that is full of another job's small tasks.
pub fn successors(w: &mut World) {
    let (lab, [of_small, of_wide]) = Lab::new(w, "successors");
    w.job_with(lab.spec("sweep", cores(1)));
    let sweep = w.tasks(&lab.job("sweep"), 5);
    assert_eq!(w.assign(of_small, &sweep).len(), 5);
    let wide = lab.task(w, "wide", cores(4));
    w.run(of_wide, wide);

    let slot_mib = MACHINE.memory_mib / u64::from(MACHINE.cores);
    for (name, memory_mib, may_wait) in
        [("large", slot_mib + 1, false), ("small", slot_mib, is_raised(w))]
    {
        let resources = Resources { cores: 1, memory_mib, gpus: 0 };
        let task = lab.task(w, name, TaskResources { resources, ..TaskResources::default() });
        assert!(w.assign(of_wide, &[task]).is_empty());
        assert_eq!(w.assign(of_small, &[task]).len(), usize::from(may_wait));
    }
}

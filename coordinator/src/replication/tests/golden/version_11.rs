//! The history for the log `version-11/new`: the raise to version 11, and the commands, rows and rules that this version added.

mod hosts;
mod jobs;

use crate::state::blobs::leases::LeaseChange;
use crate::state::blobs::{BlobAction, Headers};
use crate::state::command::{FirstTasks, SteppedRange, TaskAdd, TaskArray, WholeJob};
use crate::state::invariants::Watch;
use crate::state::keys::{self, Table};
use crate::state::machines::SLOTS_MAX;
use crate::state::people::roster::PersonChange;
use crate::state::preemption::PREEMPTED_AFTER_MS;
use crate::state::testing::*;
use crate::state::{Action, ClusterVersion, Condition, LEAP_MS, Outcome, RefusalCode, Reply};
use lote_shared::chunks::{Manifest, Position, Tree, tree};
use lote_shared::model::*;
use lote_shared::spec::{JobSpec, PoolRulesPatch, PoolSpec};

/// Some commands are refused on purpose: a build that accepts one of them comes to another state.
pub fn history() -> World {
    let mut w = World::unsaid();
    let parts = [
        raise,
        pool_rules,
        preemption,
        spread,
        multi_node,
        jobs::start_conditions,
        jobs::gates,
        jobs::released_dependencies,
        jobs::removed_task,
        jobs::retry,
        jobs::partial,
        jobs::new_fields,
        hosts::faults,
        hosts::drains,
        hosts::settings,
        people,
        blobs,
        clock,
        restore,
    ];
    for part in parts {
        w.pass_ms(1_000);
        part(&mut w);
        Watch::every_step().look(&w.cluster).unwrap();
        assert_eq!(w.reload().digest(), w.cluster.digest());
    }
    w
}

fn count_rows(w: &World, table: Table) -> usize {
    w.rows.keys().filter(|key| keys::split(key).is_some_and(|(_, found, _)| found == table)).count()
}

fn owned(owner: &str, spec: JobSpec) -> JobSpec {
    JobSpec { others: Others::from(format!(r#"{{"owner":"{owner}"}}"#).as_str()), ..spec }
}

/// A job with the tasks `1..=count`, which ends with its last task.
fn whole(spec: JobSpec, count: u32) -> WholeJob {
    let array = TaskArray { numbers: SteppedRange { first: 1, step: 1, count }, task: task_add("any") };
    let spec = JobSpec { on_all_tasks_complete: AllTasksAction::TerminateJob, ..spec };
    WholeJob { spec, after: Vec::new(), tasks: FirstTasks::Array(Box::new(array)) }
}

fn make(w: &mut World, spec: JobSpec, count: u32) -> Reply {
    w.act(Action::JobsMake { jobs: vec![whole(spec, count)] })
}

fn cores(cores: u32) -> Demand {
    Demand { resources: Resources { cores, ..Resources::default() }, ..Demand::default() }
}

fn asking(id: &str, demand: Demand) -> JobSpec {
    JobSpec { request: Some(Box::new(demand)), ..job_spec(id, "all") }
}

fn free_cores(w: &World, node: NodeKey) -> u32 {
    w.cluster.machine_of(w.node(node).host).unwrap().1.cores
}

fn add_pool_of_machines(w: &mut World, id: &str) -> PoolKey {
    let spec = PoolSpec { follows_machines: true, ..pool_spec(id, 0, SLOTS_MAX) };
    w.ok(Action::PoolAdd { spec: Box::new(spec) });
    w.pool_key(id)
}

/// An attempt runs and a job waits across the raise. Slots count as cores only for the jobs made after it.
fn raise(w: &mut World) {
    w.ok(Action::VersionRaise { to: ClusterVersion::V10, witnesses: Vec::new() });
    let host = w.host("big", 4);
    w.machine("big", Resources { cores: 16, memory_mib: 32_768, gpus: 2 });
    let pool = add_pool_of_machines(w, "all");
    let node = w.grant(pool, host, true);
    w.ready(node);
    w.pool("p", 1, 4);
    for job in ["old-first", "old-follower"] {
        make(w, job_spec(job, "p"), 1).unwrap();
    }
    w.ok(Action::JobFollow { job: job_id("old-follower"), others: vec![(job_id("old-first"), JobEnd::Any)] });
    let run = |w: &mut World, job, id| {
        let task = w.task_with(job, TaskAdd { slots: 4, ..task_add(id) });
        w.run(node, task)
    };
    w.job_with(owned("ann", asking("old", cores(1))));
    let across = run(w, "old", "across");
    assert!(w.act(Action::LeaseSet { lease_ms: 5_000 }).is_err());

    w.ok(Action::VersionRaise { to: ClusterVersion::V11, witnesses: Vec::new() });
    assert!(w.rows.contains_key(&keys::last_released_job()[..]));
    w.job_with(owned("bob", asking("new", cores(1))));
    let attempts = [across, run(w, "old", "after"), run(w, "new", "after")];
    assert_eq!(free_cores(w, node), 10);
    // Claims are not stored, so they reach the state hash through the tasks that fit.
    for (job, wanted, given) in [("too-wide", 11, 0), ("fits", 10, 1)] {
        w.job_with(asking(job, cores(wanted)));
        let task = w.task(job, "t");
        assert_eq!(w.assign(node, &[task]).len(), given);
        w.terminate(job).unwrap();
        w.obey();
    }
    w.pass_ms(60_000);
    for attempt in attempts {
        w.exit(node, attempt, 0);
    }
    add_pool_of_machines(w, "later");
    assert_eq!(
        ["all", "later"].map(|id| w.pool_record(id).spec.rules.if_cut_off),
        [None, Some(IfCutOff::Run)]
    );
}

fn pool_rules(w: &mut World) {
    let patch = PoolRulesPatch {
        is_default: Some(true),
        default_time_s: Some(Some(600)),
        max_time_s: Some(Some(3_600)),
        memory_per_core_mib: Some(Some(512)),
        overdue_s: Some(Some(120)),
        if_cut_off: Some(Some(IfCutOff::Stop)),
        wait_s: Some(Some(90)),
        private_tmp: Some(true),
        ..PoolRulesPatch::default()
    };
    let clear = PoolRulesPatch { max_time_s: Some(None), ..PoolRulesPatch::default() };
    for (pool, patch) in [("later", patch.clone()), ("all", patch), ("later", clear)] {
        w.ok(Action::PoolRulesSet { pool: pool_id(pool), patch: Box::new(patch) });
    }
    let rules = w.pool_record("all").spec.rules.clone();
    assert_eq!(w.pool_record("later").spec.rules, PoolRules { is_default: false, max_time_s: None, ..rules });

    let job = w.job_with(owned("cleo", asking("overdue", cores(1))));
    w.pass_ms(1_000);
    let (node, task) = (w.nodes("all")[0], w.task("overdue", "t"));
    assert!(w.rows.contains_key(&keys::ready_since(ACCOUNT, job)[..]));
    assert_eq!(w.record(task).constraints.max_wall_clock, Span::from_secs(600));
    w.pass_ms(120_000);
    let attempt = w.run(node, task);
    assert_eq!(count_rows(w, Table::OverdueStart), 1);
    w.exit(node, attempt, 0);
}

fn preemption(w: &mut World) {
    w.job_with(asking("yields", Demand { is_preemptible: true, ..cores(2) }));
    let (node, victim) = (w.nodes("all")[0], w.task("yields", "t"));
    let attempt = w.run(node, victim);
    let mut demand = Demand { is_exclusive: true, gpu_type: Some("a100".to_owned()), ..cores(1) };
    demand.resources.gpus = 1;
    let job = w.job_with(JobSpec { priority: 10, ..asking("urgent", demand) });
    let task = w.task("urgent", "t");
    assert!(w.assign(node, &[task]).is_empty());
    for (wait_ms, cause) in [(PREEMPTED_AFTER_MS - 1, None), (1, Some(RestartCause::Preempted))] {
        w.pass_ms(wait_ms);
        w.ok(Action::MakeRoom { job, attempts: vec![attempt] });
        w.obey();
        assert_eq!(w.cluster.restart_cause(victim), cause);
    }
    assert_eq!(count_rows(w, Table::Restarts), 1);
    let attempt = w.run(node, task);
    assert!(w.assign(node, &[victim]).is_empty());
    w.pass_ms(5_000);
    w.exit(node, attempt, 0);
}

fn spread(w: &mut World) {
    w.pool("one", 1, 4);
    w.machine("one-host-0", Resources { cores: 4, memory_mib: 8_192, gpus: 0 });
    w.job("spreads", "one");
    let (node, task) = (w.nodes("one")[0], w.task("spreads", "t"));
    let attempt = w.run(node, task);
    w.ok(Action::PoolSpread { pool: pool_id("one") });
    assert_eq!((w.pool_record("one").spec.follows_machines, free_cores(w, node)), (true, 3));
    w.pass_ms(5_000);
    w.exit(node, attempt, 0);
}

/// A multi-node task claims resources on each of its machines.
fn multi_node(w: &mut World) {
    w.pool_with(PoolSpec { inter_node_communication: true, ..pool_spec("pair", 2, 1) });
    for name in ["pair-host-0", "pair-host-1"] {
        w.machine(name, Resources { cores: 4, memory_mib: 8_192, gpus: 0 });
    }
    w.asking_job("wide", "pair", cores(3));
    let (task, nodes) = (w.gang("wide", task_add("t"), 2), w.nodes("pair"));
    w.ok(Action::AssignGang { task, nodes: nodes.clone() });
    assert_eq!([nodes[0], nodes[1]].map(|node| free_cores(w, node)), [1, 1]);
    w.ok(Action::PoolAdd { spec: Box::new(pool_spec("beside", 1, 1)) });
    let node = w.grant(w.pool_key("beside"), w.node(nodes[1]).host, true);
    w.ready(node);
    w.asking_job("beside", "beside", cores(2));
    let task = w.task("beside", "t");
    assert!(w.assign(node, &[task]).is_empty());
}

fn people(w: &mut World) {
    let change = |w: &mut World, change| w.ok(Action::PersonChange { name: "zoe".to_owned(), change });
    let submit = |w: &mut World, id, count| make(w, owned("zoe", job_spec(id, "p")), count);
    for id in [1_001, 1_002] {
        change(w, PersonChange::SignIn { id });
    }
    assert_eq!((count_rows(w, Table::Person), w.cluster.as_owner("zoe", 1_002).later_id), (1, Some(1_002)));
    change(w, PersonChange::Remove);
    assert!(submit(w, "removed", 1).is_err());
    change(w, PersonChange::Allow);
    for (name, each) in [("open-jobs", 2), ("waiting-tasks", 5), ("memory", 1_024)] {
        w.ok(Action::LimitEach { name: name.to_owned(), each: Some(each) });
    }
    submit(w, "within", 3).unwrap();
    assert_eq!(code(submit(w, "too-many-tasks", 3)), RefusalCode::PersonalLimitReached);
    submit(w, "last", 1).unwrap();
    assert_eq!(code(submit(w, "too-many-jobs", 1)), RefusalCode::ActiveJobAndScheduleQuotaReached);

    let mut demand = cores(1);
    demand.resources.memory_mib = 1_024;
    w.job_with(owned("yan", asking("memory", demand)));
    let (node, tasks) = (w.nodes("all")[0], w.tasks("memory", 2));
    let attempt = w.run(node, tasks[0]);
    assert!(w.assign(node, &tasks[1..]).is_empty());
    w.exit(node, attempt, 0);
}

fn blobs(w: &mut World) {
    let act = |w: &mut World, action| w.act(Action::Blob(Box::new(action)));
    let (container, blob) = ("data".to_owned(), "tagged".to_owned());
    let tags = |value: &str| vec![("Tags".to_owned(), format!("a={value}"))];
    let put = |length| BlobAction::Put {
        container: container.clone(),
        blob: blob.clone(),
        condition: Condition::default(),
        content: Manifest { length, root: tree::chunk_id(b"x", Position::Whole), tree: Tree::Chunk },
        headers: Headers::default(),
        metadata: tags("1"),
        composed: None,
    };
    let metadata = vec![("Owner".to_owned(), "zoe".to_owned())];
    act(w, BlobAction::ContainerCreate { name: container.clone(), metadata }).unwrap();
    w.ok(Action::LimitEach { name: "storage".to_owned(), each: Some(1) });
    assert_eq!(code(act(w, put((1 << 20) + 1))), RefusalCode::PersonalLimitReached);
    let Ok(Outcome::Blob(first)) = act(w, put(1)) else { panic!("the blob was not stored") };
    let swap = |before, after, keeps_etag| BlobAction::SwapMetadata {
        container: container.clone(),
        blob: blob.clone(),
        base: first.etag,
        before: tags(before),
        metadata: tags(after),
        keeps_etag,
    };
    assert_eq!(act(w, swap("1", "2", true)), Ok(Outcome::Blob(first)));
    assert_eq!(code(act(w, swap("1", "3", false))), RefusalCode::ConditionNotMet);
    let lease = BlobAction::Lease {
        container: container.clone(),
        blob: Some(blob.clone()),
        condition: Condition::default(),
        change: LeaseChange::Acquire { id: 1, seconds: None },
    };
    act(w, lease).unwrap();
    let holding = BlobAction::Holding { lease: 1, action: Box::new(swap("2", "3", false)) };
    assert_ne!(act(w, holding).unwrap(), Outcome::Blob(first));
    assert_eq!(w.cluster.blobs().blob(ACCOUNT, &container, &blob).unwrap().metadata.to_vec(), tags("3"));
}

fn clock(w: &mut World) {
    w.job("before-leap", "p");
    let (task, before) = (w.task("before-leap", "t"), w.cluster.clock());
    w.pass_ms(500 * LEAP_MS);
    assert_eq!(w.assign(w.nodes("p")[0], &[task]).len(), 1, "the leap does not age the task");
    assert_eq!(count_rows(w, Table::Clock), 1);
    w.ok(Action::ClockSet { to: before });
    w.pass_ms(8_000);
    w.job("after-leap", "p");
    assert_eq!(w.job_record("after-leap").created, before.plus_ms(8_000));
}

/// A cluster that is founded on existing state skips job numbers.
fn restore(w: &mut World) {
    w.ok(Action::CoordinatorFounded { admission: Box::new(coordinator("restored")), member: 1 });
    assert_eq!(w.job("restored", "p"), JobKey(200_001));
}

//! Random command histories, valid and invalid, with the invariants checked after every command.

mod gangs;
mod nodes;
mod resources;
mod scaling;
mod start_conditions;

use crate::state::cluster_version::{self, VersionSupportReport};
use crate::state::command::{
    Action, AdmissionRequest, Command, CursorKey, FirstTasks, JobWithTasks, PackageChange,
    Precondition, ReplacementMode, ScheduleOperation, SteppedRange, TaskAdd, TaskArray, TokenClaim,
};
use crate::state::invariants::InvariantChecker;
use crate::state::subjects::accounts::audit::{AuditActor, AuditedChange};
use crate::state::testing::*;
use crate::state::{
    Cluster, ClusterSettings, ClusterVersion, MemberRecord, NodeOrder, TaskPlace, TaskRecord,
};
use lote_types::model::*;
use lote_types::protocol::host::{AttemptEnd, AttemptReport, NodePhase};
use lote_types::spec::*;

/// Random numbers that select an action and its arguments. They are reduced to ranges that mostly,
/// but not always, hit existing objects.
pub type Op = (u8, u16, u16, u16);

const OPTIONS: [DeallocationOption; 4] = [
    DeallocationOption::Requeue,
    DeallocationOption::Terminate,
    DeallocationOption::TaskCompletion,
    DeallocationOption::RetainedData,
];
const DISABLES: [DisableTasks; 3] =
    [DisableTasks::Wait, DisableTasks::Requeue, DisableTasks::Terminate];
const PHASES: [NodePhase; 8] = [
    NodePhase::Starting,
    NodePhase::WaitingForStartTask,
    NodePhase::StartTaskFailed,
    NodePhase::Unusable,
    NodePhase::Ready,
    NodePhase::Ready,
    NodePhase::Ready,
    NodePhase::Ready,
];

fn pick<T: Copy>(from: &[T], n: u16) -> T {
    from[usize::from(n) % from.len()]
}

fn outcome(n: u16) -> AttemptOutcome {
    match n % 8 {
        0 | 1 => exited(0),
        2 | 3 => exited(1),
        4 => AttemptOutcome::NotStarted(FailureInfo::user("BlobNotFound", "gone").into()),
        5 => AttemptOutcome::WallClock { exit_code: Some(137) },
        6 => killed(),
        _ => AttemptOutcome::Lost { reason: "test".to_owned() },
    }
}

/// Picks attempts for a command: mostly those that the node holds, sometimes an arbitrary one.
fn attempts(cluster: &Cluster, node: NodeKey, a: u16, b: u16) -> Vec<AttemptRef> {
    let held: Vec<_> = cluster.attempts_on(node).map(|held| held.attempt).collect();
    let count = usize::from(b % 4) + 1;
    let mut out: Vec<_> =
        held.iter().cycle().skip(usize::from(a)).take(count.min(held.len())).copied().collect();
    if b.is_multiple_of(5) {
        out.push(AttemptRef {
            task: TaskKey(u64::from(a % 40)),
            attempt: Attempt(u32::from(b % 4)),
        });
    }
    out
}

/// A random membership or version action. Workers are rarely removed, or no task would ever run.
fn membership(cluster: &Cluster, a: u16, b: u16, c: u16) -> Action {
    let token = TokenId(u64::from(c % 5));
    let coordinator = format!("c-{}", a % 9);
    match b % 13 {
        0..=5 => {
            let worker_wanted = b % 13 < 3;
            let role = if worker_wanted { MemberRole::Worker } else { MemberRole::Coordinator };
            let peer = if worker_wanted { format!("peer-{}", a % 4) } else { coordinator };
            let secret_hash = [u8::from(c.is_multiple_of(7)); 32];
            let token = a.is_multiple_of(2).then_some(TokenClaim { token, secret_hash });
            let replaces = c.is_multiple_of(8).then(|| (c % 9).to_string());
            let admission = Box::new(AdmissionRequest { role, replaces, ..worker(&peer) });
            Action::MemberAdmit { token, admission, replacing: ReplacementMode::AtOnce }
        }
        6 | 7 => Action::TokenAdd {
            token,
            secret_hash: [0; 32],
            role: if a.is_multiple_of(3) { MemberRole::Coordinator } else { MemberRole::Worker },
            expires: cluster.clock().plus_ms(u64::from(a)),
            uses: u32::from(a % 3),
            note: String::new(),
        },
        9 if c.is_multiple_of(8) => Action::MemberRemove { peer: format!("peer-{}", a % 4) },
        8 if c.is_multiple_of(16) => {
            Action::HostDrain { peer: format!("peer-{}", a % 4), forced: c.is_multiple_of(32) }
        }
        8 if c % 16 == 1 => {
            Action::HostMaintain { peer: format!("peer-{}", a % 4), begins: a.is_multiple_of(3) }
        }
        8 => Action::TokenRevoke { token },
        // A cluster recovery, sometimes with a member number that was already assigned.
        10 if c.is_multiple_of(8) => {
            let member =
                (cluster.last_member() + u64::from(a % 3)).saturating_sub(u64::from(c % 3));
            Action::CoordinatorFounded {
                admission: Box::new(crate::state::testing::coordinator(&coordinator)),
                member,
            }
        }
        9 if c.is_multiple_of(3) => Action::CoordinatorLeave { peer: coordinator },
        10 if c.is_multiple_of(3) => Action::CoordinatorLeft { peer: coordinator },
        9 | 10 => Action::MemberRemove { peer: coordinator },
        11 => match c % 4 {
            0 => Action::VersionHold,
            1 | 2 => Action::VersionRelease,
            _ => {
                let supported = cluster_version::supported();
                let witness = |member: &MemberRecord| VersionSupportReport {
                    peer: member.peer.clone(),
                    supported,
                };
                let to = ClusterVersion(u32::from(a) % (cluster_version::NEWEST.0 + 1));
                Action::VersionRaise {
                    to,
                    witnesses: cluster.coordinators().map(witness).collect(),
                }
            }
        },
        _ => {
            let cluster_id = (a % 2).to_string();
            let settings =
                ClusterSettings { cluster_id, lease_ms: 2_000, ca_certificate: String::new() };
            Action::ClusterInit { settings: Box::new(settings) }
        }
    }
}

/// A random action that adds, changes, checks or deletes a schedule.
fn schedule(cluster: &Cluster, a: u16, b: u16, c: u16) -> Action {
    let id = ScheduleId::new(&format!("s{}", a % 2)).expect("a name");
    let recurrence = Recurrence {
        not_before: c.is_multiple_of(4).then(|| cluster.clock().plus_ms(u64::from(c) * 10)),
        not_after: c.is_multiple_of(7).then(|| cluster.clock().plus_ms(u64::from(a) * 100)),
        start_window: c.is_multiple_of(3).then(|| Span::from_ms(i64::from(a))),
        interval: (!c.is_multiple_of(5)).then(|| Span::from_ms(i64::from(b % 5_000))),
    };
    let condition = Precondition::default();
    let change = |change| Action::ScheduleChange {
        schedule: id.clone(),
        condition: condition.clone(),
        change,
    };
    match b % 8 {
        0 | 1 => {
            let job = job_spec("any", "p0");
            let job = if a.is_multiple_of(3) { with_special_tasks(job, c / 3) } else { job };
            Action::ScheduleAdd { spec: Box::new(ScheduleSpec::new(id, recurrence, job)) }
        }
        6 if c.is_multiple_of(3) => {
            let job = Some(with_special_tasks(job_spec("any", "p0"), a));
            change(ScheduleOperation::Patch(Box::new(SchedulePatch {
                job,
                ..SchedulePatch::default()
            })))
        }
        2 => change(ScheduleOperation::Disable),
        3 => change(ScheduleOperation::Enable),
        4 if c.is_multiple_of(3) => {
            change(ScheduleOperation::Terminate { force: a.is_multiple_of(2) })
        }
        5 if c.is_multiple_of(3) && a.is_multiple_of(4) => change(ScheduleOperation::Discard),
        5 if c.is_multiple_of(3) => change(ScheduleOperation::Delete),
        6 => {
            let patch = SchedulePatch { recurrence: Some(recurrence), ..SchedulePatch::default() };
            change(ScheduleOperation::Patch(Box::new(patch)))
        }
        _ => Action::ScheduleCheck { schedule: ScheduleKey(u32::from(a % 6)) },
    }
}

/// Gives a job some of: manager, preparation, release and auto pool.
fn with_special_tasks(job: JobSpec, n: u16) -> JobSpec {
    let add = task_add(&names(n));
    let manager = || ManagerTask {
        spec: TaskSpec { has_token: n.is_multiple_of(11), ..add.spec.clone() },
        slots: n % 3 + 1,
        max_wall_clock: Span::UNLIMITED,
        retention: Span::UNLIMITED,
        max_retry_count: n.is_multiple_of(2).then_some(1),
        kill_job_on_completion: n.is_multiple_of(3),
        run_exclusive: n.is_multiple_of(5),
        allow_low_priority_node: !n.is_multiple_of(7),
    };
    let preparation = || PreparationTask {
        spec: task_add("prepare").spec,
        constraints: TaskConstraints {
            max_retry_count: i32::from(n % 3),
            ..TaskConstraints::default()
        },
        wait_for_success: !n.is_multiple_of(4),
        rerun_on_reboot: n.is_multiple_of(2),
    };
    let release = || ReleaseTask {
        spec: task_add("release").spec,
        max_wall_clock: Span::from_secs(60),
        retention: Span::default(),
    };
    JobSpec {
        manager: n.is_multiple_of(4).then(|| Box::new(manager())),
        preparation: n.is_multiple_of(2).then(|| Box::new(preparation())),
        release: (n.is_multiple_of(2) && !n.is_multiple_of(3)).then(|| Box::new(release())),
        auto_pool: n.is_multiple_of(8).then(|| Box::new(auto_pool(n))),
        ..job
    }
}

fn auto_pool(n: u16) -> AutoPool {
    let lifetime = if n.is_multiple_of(3) { PoolLifetime::JobSchedule } else { PoolLifetime::Job };
    let packages = if n.is_multiple_of(9) { packages(n) } else { Vec::new() };
    let pool = PoolSpec { packages, ..pool_spec("any", u32::from(n % 2), 2) };
    AutoPool { prefix: "x".to_owned(), lifetime, keep_alive: n.is_multiple_of(5), pool }
}

fn packages(n: u16) -> Vec<PackageReference> {
    let application = ApplicationId::new(&format!("a{}", n % 2)).expect("a name");
    let version =
        n.is_multiple_of(3).then(|| PackageVersion::new(&format!("{}.0", n % 3)).expect("a name"));
    vec![PackageReference { application, version }]
}

/// A random change of an application, or a pool action that references packages.
fn application(a: u16, b: u16, c: u16) -> Action {
    let application = ApplicationId::new(&format!("a{}", a % 3)).expect("a name");
    let version = PackageVersion::new(&format!("{}.0", b % 3)).expect("a name");
    let change = match c % 8 {
        0..=3 => PackageChange::Activate {
            version,
            container: "c".to_owned(),
            blob: "b".to_owned(),
            is_default: b.is_multiple_of(2),
        },
        4 => PackageChange::Delete { version },
        5 => PackageChange::Remove,
        6 => {
            let spec = pool_spec(&format!("p{}", a % 2), u32::from(b % 2), 2);
            return Action::PoolAdd { spec: Box::new(PoolSpec { packages: packages(b), ..spec }) };
        }
        _ if b.is_multiple_of(2) => {
            return Action::PoolPatch {
                pool: pool_id(&format!("p{}", a % 2)),
                condition: Precondition::default(),
                patch: Box::new(PoolPatch { packages: Some(packages(a)), ..PoolPatch::default() }),
            };
        }
        _ => PackageChange::Settings {
            display_name: Some(Some("A".to_owned())),
            allow_updates: Some(!b.is_multiple_of(3)),
            default_version: Some(Some(version)),
        },
    };
    Action::ApplicationChange { application, change }
}

/// Task ids, some of them numeric and in more than one spelling (`1`, `01`).
fn names(n: u16) -> String {
    match n % 12 {
        number @ 0..6 => number.to_string(),
        number @ 6..9 => format!("0{}", number - 5),
        number => format!("t{number}"),
    }
}

/// Random dependencies and exit conditions for a task.
fn ties(n: u16) -> TaskDependencyRules {
    let ids = (0..(n % 5).saturating_sub(3)).map(|at| task_id(&names(n / 3 + at * 5))).collect();
    let ranges = (0..(n % 3).saturating_sub(1)).map(|_| {
        let start = i32::from(n / 7 % 5);
        TaskIdRange { start, end: start + i32::from(n % 4) }
    });
    let depends_on = DependsOn { ids, ranges: ranges.collect() };
    let options = ExitOptions {
        job: None,
        dependency: Some(if n.is_multiple_of(3) {
            DependencyAction::Block
        } else {
            DependencyAction::Satisfy
        }),
    };
    let conditions = || ExitConditions {
        default: Some(options),
        codes: vec![(0, options)],
        ..Default::default()
    };
    TaskDependencyRules { depends_on, exit_conditions: n.is_multiple_of(5).then(conditions) }
}

/// A random task array: mostly small, occasionally larger than one command can add.
fn array(b: u16, c: u16) -> Box<TaskArray> {
    let numbers = match c {
        _ if c.is_multiple_of(499) => SteppedRange { first: 10, step: 3, count: 1_100 },
        _ => SteppedRange {
            first: u32::from(b % 12),
            step: u32::from(b % 3),
            count: u32::from(c % 6),
        },
    };
    let ties = if b.is_multiple_of(2) { ties(c) } else { TaskDependencyRules::default() };
    let mut task =
        TaskAdd { slots: c % 3, max_retry_count: Some(i32::from(b % 4)), ties, ..task_add("any") };
    if c.is_multiple_of(13) {
        task.spec.packages = packages(b);
    }
    Box::new(TaskArray { numbers, task })
}

/// A job together with its first tasks and the jobs that it waits for.
fn whole(spec: JobSpec, b: u16, c: u16) -> JobWithTasks {
    let other = (
        job_id(&format!("j{}", b % 4)),
        pick(&[JobEnd::Any, JobEnd::Succeeded, JobEnd::Failed], c),
    );
    let request = TaskResources {
        resources: Resources { cores: u32::from(b % 3), ..Resources::default() },
        ..TaskResources::default()
    };
    let task = |n: u16| TaskAdd { ties: ties(n.wrapping_mul(31)), ..task_add(&names(n)) };
    JobWithTasks {
        spec: JobSpec { request: c.is_multiple_of(5).then(|| Box::new(request)), ..spec },
        after: if c.is_multiple_of(3) { vec![other] } else { Vec::new() },
        tasks: match c % 2 {
            0 => FirstTasks::Array(array(b, c)),
            _ => FirstTasks::Few((b..b.saturating_add(c % 4)).map(task).collect()),
        },
    }
}

fn action(cluster: &Cluster, (kind, a, b, c): Op) -> Action {
    let pool = pool_id(&format!("p{}", a % 2));
    let job = match a % 8 {
        7 => job_id(&format!("s{}:job-{}", b % 2, c % 4)),
        n => job_id(&format!("j{}", n % 3)),
    };
    let task = task_id(&names(b));
    let condition = match c % 16 {
        0 => Precondition { if_match: Some(vec!["0x1".to_owned()]), ..Precondition::default() },
        _ => Precondition::default(),
    };
    let nodes: Vec<_> = cluster.all_nodes().map(|node| node.key).chain([NodeKey(77)]).collect();
    let accepting: Vec<_> =
        nodes.iter().copied().filter(|node| cluster.node_accepts(*node)).collect();
    let node = if accepting.is_empty() || c.is_multiple_of(5) {
        pick(&nodes, a)
    } else {
        pick(&accepting, a)
    };
    let host = HostKey(u32::from(a % 4));
    match kind {
        0 | 1 => {
            let mut spec = pool_spec(pool.as_str(), u32::from(b % 4), c % 4 + 1);
            spec.target_low_priority = u32::from(c % 2);
            Action::PoolAdd { spec: Box::new(spec) }
        }
        2 if b.is_multiple_of(2) => Action::PoolResize {
            pool,
            condition,
            dedicated: Some(u32::from(b % 4)),
            low_priority: Some(u32::from(c % 3)),
            timeout: Span::from_secs(300),
            option: pick(&OPTIONS, c),
        },
        2 => Action::NodeReport {
            node: pick(&nodes, c),
            phase: NodePhase::Ready,
            start_task: None,
            errors: Vec::new(),
        },
        3 if b.is_multiple_of(12) => Action::PoolDelete { pool, condition },
        3 => Action::PoolStopResize { pool, condition },
        4 if b.is_multiple_of(2) => scaling::action(cluster, pool, condition, b, c),
        4 => Action::PoolSettled { pool: PoolKey(u32::from(a % 4)), errors: Vec::new() },
        5 if b.is_multiple_of(2) => nodes::change(cluster, pool, node, b, c),
        5 => {
            let patch = PoolPatch { vm_size: Some("x".to_owned()), ..PoolPatch::default() };
            Action::PoolPatch { pool, condition, patch: Box::new(patch) }
        }
        // The command as an earlier version logged it, without a machine id.
        6 if b.is_multiple_of(16) => Action::HostJoined {
            peer: format!("old-{}", a % 2),
            name: (a % 3).to_string(),
            boot: BootId(1),
            capacity: capacity(4),
            address: String::new(),
            software: String::new(),
            machine: None,
        },
        6 | 7 => Action::HostJoined {
            peer: format!("peer-{}", a % 4),
            name: (a % 3).to_string(),
            boot: BootId(1 + u64::from(b % 64 / 63)),
            capacity: resources::host(a % 4),
            address: String::new(),
            software: String::new(),
            machine: Some(if c.is_multiple_of(9) { "other".to_owned() } else { String::new() }),
        },
        8 => match b % 8 {
            0 => Action::HostLost { host },
            1 | 2 => Action::HostUnknown { host },
            _ => Action::HostJoined {
                peer: "peer-0".to_owned(),
                name: "0".to_owned(),
                boot: BootId(1),
                capacity: capacity(4),
                address: String::new(),
                software: String::new(),
                machine: Some(String::new()),
            },
        },
        9..=11 => Action::NodeGrant {
            pool: PoolKey(u32::from(a % 5)),
            host: HostKey(u32::from(b % 4)),
            node_id: format!("tvm-{b}"),
            dedicated: c % 2 == 0,
        },
        12 if b.is_multiple_of(4) => Action::NodeRevoke { node, option: pick(&OPTIONS, b) },
        12 if b % 4 == 1 => Action::NodePreempt { node },
        12 if cluster.waits_for_host(node) => {
            Action::NodeReturn { node, host: HostKey(u32::from(b % 4)) }
        }
        12 => Action::NodeReport {
            node: pick(&nodes, a),
            phase: NodePhase::Ready,
            start_task: None,
            errors: Vec::new(),
        },
        13 if b.is_multiple_of(8) => Action::NodeGone { node },
        13 | 14 if let Some(NodeOrder::Reboot { asked }) = cluster.node_order(node) => {
            Action::NodeRebooted { node, asked }
        }
        13..=15 => Action::NodeReport {
            node,
            phase: pick(&PHASES, b),
            start_task: None,
            errors: Vec::new(),
        },
        // Delete completed jobs, so that their ids can be used again.
        16 | 17
            if cluster
                .job_by_id(ACCOUNT, &job)
                .is_some_and(|job| job.state == JobState::Completed) =>
        {
            let agent = if b.is_multiple_of(2) {
                AuditActor::Key
            } else {
                AuditActor::Person("anna".to_owned())
            };
            let deed =
                AuditedChange { agent, action: "delete job".to_owned(), object: job.to_string() };
            let action = Box::new(Action::JobDelete { job, condition, force: false });
            Action::By { deed: Box::new(deed), action }
        }
        16 | 17 => {
            let pool = if a.is_multiple_of(4) { pool.as_str() } else { "p0" };
            let mut spec = job_spec(job.as_str(), pool);
            spec.priority = i16::try_from(b % 3).unwrap_or(0);
            spec.max_parallel_tasks = i32::from(c % 5) - 1;
            spec.uses_task_dependencies = !c.is_multiple_of(3);
            spec.constraints.max_task_retry_count = i32::from(b % 4) * 3 - 1;
            if c.is_multiple_of(7) {
                spec.on_all_tasks_complete = AllTasksAction::TerminateJob;
            }
            if let Some(owner) = ["anna", "ben"].get(usize::from(b % 4)) {
                spec.others = JobProperties::owned_by(owner);
            }
            if b.is_multiple_of(5) {
                spec.on_task_failure = TaskFailureAction::PerformExitOptionsJobAction;
            }
            let spec = Box::new(spec);
            match a % 5 {
                0 | 1 => Action::JobAdd { spec: Box::new(with_special_tasks(*spec, b ^ c)) },
                2 if b.is_multiple_of(3) => {
                    let next = JobSpec { id: job_id(&format!("j{}", c % 4)), ..*spec.clone() };
                    let jobs = [whole(with_special_tasks(*spec, b ^ c), b, c), whole(next, c, b)];
                    Action::JobsMake {
                        jobs: jobs.into_iter().take(usize::from(b % 2) + 1).collect(),
                    }
                }
                _ => Action::JobAdd { spec },
            }
        }
        18 if a.is_multiple_of(6) => {
            let auto_pool =
                Some(Box::new(AutoPool { keep_alive: c.is_multiple_of(2), ..auto_pool(b) }));
            Action::JobPatch {
                job,
                condition,
                patch: Box::new(JobPatch { auto_pool, ..JobPatch::default() }),
            }
        }
        18 => {
            let patch = JobPatch {
                priority: Some(i16::try_from(b % 3).unwrap_or(0)),
                max_parallel_tasks: Some(i32::from(c % 5) - 1),
                pool: c.is_multiple_of(3).then_some(pool),
                constraints: c.is_multiple_of(7).then(|| JobConstraints {
                    max_wall_clock: Span::from_secs(i64::from(b)),
                    max_task_retry_count: 1,
                }),
                ..JobPatch::default()
            };
            Action::JobPatch { job, condition, patch: Box::new(patch) }
        }
        63 | 68..=70 => start_conditions::action(cluster, job, [a, b, c]),
        19 => Action::JobDisable { job, condition, tasks: pick(&DISABLES, b) },
        20 if b.is_multiple_of(3) => {
            let end = pick(&[JobEnd::Any, JobEnd::Succeeded, JobEnd::Failed], c);
            Action::JobFollow { job, others: vec![(job_id(&format!("j{}", b % 4)), end)] }
        }
        21 if b.is_multiple_of(2) => resources::action(cluster, job, node, (kind, a, b, c)),
        20 | 21 => Action::JobEnable { job, condition },
        22 if b.is_multiple_of(6) => {
            Action::JobTerminate { job, condition, reason: None, force: c.is_multiple_of(2) }
        }
        22 => Action::JobExpire { job: JobKey(u32::from(a % 6)) },
        23 if b.is_multiple_of(8) => {
            Action::JobDelete { job, condition, force: c.is_multiple_of(2) }
        }
        23 if c.is_multiple_of(3) => Action::PreparationsRemove { job: JobKey(u32::from(a % 6)) },
        23 => Action::JobCheckComplete { job: JobKey(u32::from(a % 6)) },
        24 if a.is_multiple_of(3) => Action::ArrayAdd { job, array: array(b, c) },
        24 => {
            let tied = |n: u16| {
                let ties = ties(n.wrapping_mul(31).wrapping_add(b));
                TaskAdd { slots: n % 3 + 1, ties, ..task_add(&names(n)) }
            };
            Action::TasksAdd { job, tasks: (b..b.saturating_add(c % 4)).map(tied).collect() }
        }
        25 if a.is_multiple_of(4) => {
            let mut task = task_add(&names(b));
            (task.spec.has_token, task.spec.packages) = (true, packages(c));
            Action::TasksAdd { job, tasks: vec![task] }
        }
        25 | 26 => {
            let add = |n: u16| TaskAdd { slots: n % 3 + 1, ..task_add(&names(n)) };
            Action::TasksAdd { job, tasks: (b..b.saturating_add(c % 4)).map(add).collect() }
        }
        27 => Action::TaskPut {
            job,
            task,
            condition,
            max_wall_clock: Span::from_secs(i64::from(c)),
            retention: Span::UNLIMITED,
            max_retry_count: Some(i32::from(c % 4) - 1),
        },
        28 | 61 | 62 => Action::TaskTerminate { job, task, condition },
        29 if a.is_multiple_of(3) => Action::TaskRequeue { job, task, condition },
        29 => Action::TaskReactivate { job, task, condition },
        30 if c.is_multiple_of(2) => Action::TaskDelete { job, task, condition },
        30 => {
            let chores = cluster.all_chores().map(|chore| chore.key);
            Action::RetryDue {
                tasks: cluster.all_tasks().map(|task| task.key).chain(chores).collect(),
            }
        }
        31..=33 | 39..=48 => {
            // Pick mostly ready tasks, as a dispatcher would.
            let fits =
                |task: &&TaskRecord| c.is_multiple_of(5) || matches!(task.place, TaskPlace::Ready);
            let tasks =
                cluster.all_tasks().filter(fits).map(|task| task.key).chain([TaskKey(9_999)]);
            Action::Assign {
                node,
                tasks: tasks.skip(usize::from(b % 4)).take(usize::from(c % 6)).collect(),
            }
        }
        34 if b.is_multiple_of(3) => Action::Preempt {
            node,
            priority: i16::try_from(c % 200).unwrap_or(0),
            attempts: attempts(cluster, node, b, c),
        },
        34 => Action::Recalled { node, attempts: attempts(cluster, node, b, c) },
        35..=38 | 49..=60 => {
            let at = Timestamp(START.0.saturating_add(u64::from(c) * 100));
            let report = |attempt| AttemptReport {
                attempt,
                started: (b % 3 > 0).then_some(at),
                end: c.is_multiple_of(2).then(|| AttemptEnd { at, outcome: resources::end(c / 4) }),
            };
            Action::Report {
                node,
                attempts: attempts(cluster, node, b, c).into_iter().map(report).collect(),
            }
        }
        74..=103 => gangs::coordinated(cluster, node, b),
        104..=115 => gangs::assign(cluster, &accepting, a, b),
        116..=119 => gangs::add(job, b, c),
        73 => application(a, b, c),
        72 => membership(cluster, a, b, c),
        71 => schedule(cluster, a, b, c),
        _ => {
            let cursor = match b % 7 {
                6 => CursorKey::Array(JobKey(u32::from(a % 6))),
                5 => CursorKey::Releases(JobKey(u32::from(a % 6))),
                4 => CursorKey::Schedule(ScheduleKey(u32::from(a % 6))),
                0 => CursorKey::Job(JobKey(u32::from(a % 6))),
                3 => CursorKey::Deliveries(JobKey(u32::from(a % 6))),
                1 => CursorKey::Pool(PoolKey(u32::from(a % 6))),
                _ => CursorKey::Node(node),
            };
            Action::Continue { cursor }
        }
    }
}

/// Applies `ops` to a new world and calls `look` after each. With `several`, the history includes
/// multi-node tasks and a pool for them.
pub fn history(ops: &[Op], several: bool, look: impl FnMut(&World)) -> World {
    history_of(job_spec("j0", "p0"), ops, several, look)
}

/// As [`history`], but the first job has a preparation and a release task.
pub fn history_with_chores(ops: &[Op], look: impl FnMut(&World)) -> World {
    history_of(with_special_tasks(job_spec("j0", "p0"), 2), ops, false, look)
}

fn history_of(
    first_job: JobSpec,
    ops: &[Op],
    several: bool,
    mut look: impl FnMut(&World),
) -> World {
    let mut world = World::new();
    let mut watch = InvariantChecker::every_step();
    let host = world.host("0", 4);
    let (slots, nodes, kinds) = if several { (1, 4, 120) } else { (2, 2, 74) };
    let pool = world
        .pool_with(PoolSpec { inter_node_communication: several, ..pool_spec("p0", 0, slots) });
    world.resize("p0", nodes, DeallocationOption::Requeue).unwrap();
    for _ in 0..nodes {
        let node = world.grant(pool, host, true);
        world.ready(node);
    }
    world.job_with(JobSpec { allow_task_preemption: true, ..first_job });
    for op in ops {
        // Time mostly advances, but a leader's clock may also be behind.
        world.now = Timestamp(world.now.0.saturating_add(u64::from(op.3)).saturating_sub(500));
        let action = action(&world.cluster, (op.0 % kinds, op.1, op.2, op.3));
        let shown = format!("{action:?}");
        let _ = world.act(action);
        if let Err(violation) = watch.check(&world.cluster) {
            panic!("{violation}, after {shown}");
        }
        look(&world);
    }
    world
}

/// The commands of a random history of `steps` steps. The same seed gives the same commands.
pub fn commands(seed: u64, steps: usize) -> Vec<Command> {
    let mut next = numbers(seed);
    let ops: Vec<Op> = (0..steps).map(|_| (next() as u8, next(), next(), next())).collect();
    let world = history(&ops, true, |_| ());
    world.log.into_iter().map(|(_, command)| command).collect()
}

pub fn numbers(mut seed: u64) -> impl FnMut() -> u16 {
    move || {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        u16::try_from(seed >> 48).unwrap_or(0)
    }
}

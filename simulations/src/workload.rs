//! The workload: the requests that create a pool, jobs and their tasks, in the order in which they
//! are sent.
//!
//! Task ids are integers, so that tasks can depend on ranges of others. The ids of job n (from 1)
//! start at n × 10 000 000.

use crate::scenario::{JobScenario, Scenario};
use crate::world::{Random, RandomStream};
use lote_core::state::command::TaskAdd;
use lote_core::state::people::recent_usage::FairShareRules;
use lote_core::state::persistence::keys;
use lote_core::state::pools::autoscale::INTERVAL_MIN_MS;
use lote_core::state::{Action, AdmissionRequest, cluster_version};
use lote_types::model::{
    AccountId, DependencyAction, DependsOn, ExitConditions, ExitOptions, JobConstraints, JobId,
    MemberRole, PoolId, PoolRules, ResourceFile, ResourceSource, Span, TaskConstraints,
    TaskDependencyRules, TaskId, TaskIdRange,
};
use lote_types::spec::{AutoScale, JobProperties, JobSpec, MultiInstance, PoolSpec, TaskSpec};
use std::ops::Range;

/// The first account.
pub const ACCOUNT: AccountId = AccountId(1);
const TASKS_MAX: u32 = 10_000_000;

/// One request of the workload.
#[derive(Debug)]
pub struct WorkloadRequest {
    /// The earliest time at which the request is sent.
    pub from_ms: u64,
    pub account: AccountId,
    pub action: Action,
}

/// Returns the scenario's job with this name (`job-N`), or its default job.
pub fn find_job<'a>(scenario: &'a Scenario, name: &str) -> &'a JobScenario {
    let number = name.strip_prefix("job-").and_then(|number| number.parse::<usize>().ok());
    number.and_then(|number| scenario.jobs().nth(number)).unwrap_or(&scenario.job)
}

/// Returns the scenario's requests. They are built lazily, because there may be a million tasks.
pub fn requests(scenario: &Scenario) -> impl Iterator<Item = WorkloadRequest> + use<> {
    let pool = PoolId::new("pool").expect("a valid name");
    let pool_add = Action::PoolAdd { spec: Box::new(pool_spec(scenario, pool.clone())) };

    let jobs: Vec<JobScenario> = scenario.jobs().cloned().collect();
    let half_life_hours = scenario.cluster.half_life_hours;
    let rules = FairShareRules { half_life_hours, ..FairShareRules::default() };
    let rules = (half_life_hours > 0).then(|| immediate(ACCOUNT, Action::TurnsSet { rules }));
    let limit = scenario.pool.gpus_each.map(|each| {
        immediate(ACCOUNT, Action::LimitEach { name: "gpus".to_owned(), each: Some(each) })
    });

    let set_lease = |(from_ms, lease_ms)| WorkloadRequest {
        from_ms,
        account: keys::CLUSTER,
        action: Action::LeaseSet { lease_ms },
    };
    let new_leases = scenario.cluster.new_leases.clone().into_iter().map(set_lease);

    cluster_set_up()
        .into_iter()
        .chain([immediate(ACCOUNT, pool_add)])
        .chain(rules)
        .chain(limit)
        .chain((0..).zip(jobs).flat_map(move |(number, job)| job_requests(job, number, &pool)))
        .chain(new_leases)
}

fn immediate(account: AccountId, action: Action) -> WorkloadRequest {
    WorkloadRequest { from_ms: 0, account, action }
}

/// Starts at the newest cluster version, like a cluster created by this build, with one account.
pub fn cluster_set_up() -> [WorkloadRequest; 2] {
    let actions = [
        Action::VersionRaise { to: cluster_version::NEWEST, witnesses: Vec::new() },
        Action::AccountAdd { name: "simulated".to_owned(), keys: vec![vec![7; 32]] },
    ];
    actions.map(|action| immediate(keys::CLUSTER, action))
}

pub fn admission(peer: String, role: MemberRole) -> AdmissionRequest {
    AdmissionRequest {
        peer,
        role,
        name: "simulated".to_owned(),
        addresses: Vec::new(),
        endpoints: None,
        machine: String::new(),
        replaces: None,
    }
}

pub fn pool_spec(scenario: &Scenario, id: PoolId) -> PoolSpec {
    let formula = scenario.pool.formula.clone();
    PoolSpec {
        target_dedicated: scenario.pool.nodes,
        auto_scale: formula.map(|formula| AutoScale { formula, interval_ms: INTERVAL_MIN_MS }),
        resize_timeout: Span::from_secs(3_600),
        task_slots_per_node: scenario.pool.slots_per_node,
        inter_node_communication: scenario.jobs().any(|job| job.instances > 0),
        follows_machines: scenario.pool.machines,
        rules: PoolRules {
            overdue_s: scenario.pool.overdue_s,
            wait_s: scenario.pool.wait_s,
            lends: scenario.pool.gpus_each.is_some(),
            reclaim_idle_s: scenario.pool.reclaim_idle_s,
            ..PoolRules::default()
        },
        ..PoolSpec::new(id, scenario.pool.vm_size.clone())
    }
}

fn job_requests(
    job: JobScenario,
    number: u32,
    pool: &PoolId,
) -> impl Iterator<Item = WorkloadRequest> + use<> {
    let id = JobId::new(&format!("job-{number}")).expect("a valid name");
    let spec = JobSpec {
        priority: job.priority,
        constraints: JobConstraints {
            max_wall_clock: Span::UNLIMITED,
            max_task_retry_count: job.max_retry_count,
        },
        uses_task_dependencies: job.depends_on > 0,
        allow_task_preemption: job.gives_way,
        request: job.demand().map(Box::new),
        faults: job.fault_rules(),
        others: JobProperties::owned_by(&job.owner),
        ..JobSpec::new(id.clone(), pool.clone())
    };

    let from_ms = job.from_ms;
    let request = move |action| WorkloadRequest { from_ms, account: ACCOUNT, action };
    // A fixed seed, so that every run has the same workload.
    let mut rng = Random::new(0).stream("work", &[u64::from(number)]);
    let first_id = (number + 1) * TASKS_MAX;
    let calls = (0..job.tasks).step_by(job.tasks_per_call as usize);
    let adds = calls.map(move |begin| {
        let tasks = begin..job.tasks.min(begin + job.tasks_per_call);
        request(add_tasks(&job, &id, first_id, tasks, &mut rng))
    });
    std::iter::once(request(Action::JobAdd { spec: Box::new(spec) })).chain(adds)
}

fn add_tasks(
    job: &JobScenario,
    id: &JobId,
    first_id: u32,
    offsets: Range<u32>,
    rng: &mut RandomStream,
) -> Action {
    let add = |task| TaskAdd {
        slots: rng.between(1, job.slots.into()) as u16,
        ..task_add(job, first_id + task)
    };
    let mut tasks: Vec<TaskAdd> = offsets.clone().map(add).collect();
    if job.instances == 0 && job.depends_on > 0 {
        for (add, task) in tasks.iter_mut().zip(offsets) {
            add.ties = dependencies(job, first_id, task, rng);
        }
    }
    Action::TasksAdd { job: id.clone(), tasks }
}

fn multi_instance(instances: u16) -> Box<MultiInstance> {
    Box::new(MultiInstance {
        instances,
        coordination_command: "simulated".to_owned(),
        common_files: Vec::new(),
    })
}

/// Makes a task depend on a range of recent tasks and on one earlier task by id. Any outcome of
/// those tasks satisfies the dependency.
fn dependencies(
    job: &JobScenario,
    first_id: u32,
    task: u32,
    rng: &mut RandomStream,
) -> TaskDependencyRules {
    let satisfies =
        ExitOptions { dependency: Some(DependencyAction::Satisfy), ..ExitOptions::default() };
    let exit_conditions = Some(ExitConditions {
        pre_processing_error: Some(satisfies),
        file_upload_error: Some(satisfies),
        default: Some(satisfies),
        ..ExitConditions::default()
    });

    let number = |task: u32| i32::try_from(first_id + task).unwrap_or(i32::MAX);
    let mut depends_on = DependsOn::default();
    let end = task.saturating_sub(rng.between(1, 2 * u64::from(job.depends_on)) as u32);
    if end > 0 {
        let start = end.saturating_sub(job.depends_on);
        depends_on.ranges.push(TaskIdRange { start: number(start), end: number(end - 1) });
        depends_on.ids.push(task_id(first_id + rng.below(end.into()) as u32));
    }
    TaskDependencyRules { depends_on, exit_conditions }
}

fn task_id(number: u32) -> TaskId {
    TaskId::of_number(number)
}

fn large_file() -> ResourceFile {
    let source = ResourceSource::HttpUrl("http://simulated/file".to_owned());
    ResourceFile { source, file_path: "file".to_owned(), file_mode: ResourceFile::DEFAULT_MODE }
}

fn task_add(job: &JobScenario, number: u32) -> TaskAdd {
    let spec = TaskSpec {
        multi_instance: (job.instances > 0).then(|| multi_instance(job.instances)),
        resource_files: (job.file_mib > 0).then(large_file).into_iter().collect(),
        ..TaskSpec::new(task_id(number), "simulated".to_owned())
    };

    let wall_clock_ms = i64::try_from(job.wall_clock_ms).unwrap_or(i64::MAX);
    let max_wall_clock =
        if wall_clock_ms == 0 { Span::UNLIMITED } else { Span::from_ms(wall_clock_ms) };
    let retention = TaskConstraints::DEFAULT_RETENTION;
    TaskAdd {
        spec,
        slots: 1,
        max_wall_clock,
        retention,
        max_retry_count: None,
        ties: TaskDependencyRules::default(),
    }
}

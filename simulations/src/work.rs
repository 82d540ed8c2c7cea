//! The workload: the requests that create a pool, jobs and their tasks, in the order in which they
//! are sent.
//!
//! Task ids are integers, so that tasks can depend on ranges of others. The ids of job n (from 1)
//! start at n × 10 000 000.

use crate::scenario::{JobScenario, Scenario};
use crate::world::{Random, Stream};
use lote_core::state::autoscale::INTERVAL_LEAST_MS;
use lote_core::state::command::TaskAdd;
use lote_core::state::people::OWNER;
use lote_core::state::people::recent::TurnRules;
use lote_core::state::{Action, keys, version};
use lote_types::model::{
    AccountId, DependencyAction, DependsOn, ExitConditions, ExitOptions, JobConstraints, JobId,
    Others, PoolId, PoolRules, ResourceFile, ResourceSource, Span, TaskConstraints, TaskId,
    TaskIdRange, TaskTies,
};
use lote_types::spec::{AutoScale, JobSpec, MultiInstance, PoolSpec, TaskSpec};
use std::ops::Range;

/// The first account.
const ACCOUNT: AccountId = AccountId(1);
const TASKS_MAX: u32 = 10_000_000;

/// One request of the workload.
#[derive(Debug)]
pub struct Step {
    /// The earliest time at which the request is sent.
    pub from_ms: u64,
    pub account: AccountId,
    pub action: Action,
}

/// Returns the scenario's job with this name (`job-N`), or its default job.
pub fn job_named<'a>(scenario: &'a Scenario, name: &str) -> &'a JobScenario {
    let number = name.strip_prefix("job-").and_then(|number| number.parse::<usize>().ok());
    number.and_then(|number| scenario.jobs().nth(number)).unwrap_or(&scenario.job)
}

/// Returns the scenario's requests. They are built lazily, because there may be a million tasks.
pub fn steps(scenario: &Scenario) -> impl Iterator<Item = Step> + use<> {
    let pool = PoolId::new("pool").expect("a valid name");
    let formula = scenario.pool.formula.clone();
    let spec = PoolSpec {
        target_dedicated: scenario.pool.nodes,
        auto_scale: formula.map(|formula| AutoScale { formula, interval_ms: INTERVAL_LEAST_MS }),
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
        ..PoolSpec::new(pool.clone(), scenario.pool.vm_size.clone())
    };

    let at_once = |account, action| Step { from_ms: 0, account, action };
    let first = [
        // Start at the newest cluster version, like a cluster created by this build.
        at_once(keys::CLUSTER, Action::VersionRaise { to: version::NEWEST, witnesses: Vec::new() }),
        at_once(
            keys::CLUSTER,
            Action::AccountAdd { name: "simulated".to_owned(), keys: vec![vec![7; 32]] },
        ),
        at_once(ACCOUNT, Action::PoolAdd { spec: Box::new(spec) }),
    ];

    let jobs: Vec<JobScenario> = scenario.jobs().cloned().collect();
    let half_life_hours = scenario.cluster.half_life_hours;
    let rules = TurnRules { half_life_hours, ..TurnRules::default() };
    let rules = (half_life_hours > 0).then(|| at_once(ACCOUNT, Action::TurnsSet { rules }));
    let limit = scenario.pool.gpus_each.map(|each| {
        at_once(ACCOUNT, Action::LimitEach { name: "gpus".to_owned(), each: Some(each) })
    });

    let set_lease = |(from_ms, lease_ms)| Step {
        from_ms,
        account: keys::CLUSTER,
        action: Action::LeaseSet { lease_ms },
    };
    let new_leases = scenario.cluster.new_leases.clone().into_iter().map(set_lease);

    first
        .into_iter()
        .chain(rules)
        .chain(limit)
        .chain((0..).zip(jobs).flat_map(move |(number, job)| job_steps(job, number, &pool)))
        .chain(new_leases)
}

fn owned_by(owner: &str) -> Others {
    let members = (!owner.is_empty()).then(|| (OWNER.to_owned(), owner.into()));
    Others::new(members.into_iter().collect())
}

fn job_steps(job: JobScenario, number: u32, pool: &PoolId) -> impl Iterator<Item = Step> + use<> {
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
        others: owned_by(&job.owner),
        ..JobSpec::new(id.clone(), pool.clone())
    };

    let from_ms = job.from_ms;
    let step = move |action| Step { from_ms, account: ACCOUNT, action };
    // A fixed seed, so that every run has the same workload.
    let mut chance = Random::new(0).stream("work", &[u64::from(number)]);
    let first = (number + 1) * TASKS_MAX;
    let calls = (0..job.tasks).step_by(job.tasks_per_call as usize);
    let adds = calls.map(move |begin| {
        let tasks = begin..job.tasks.min(begin + job.tasks_per_call);
        step(add_tasks(&job, &id, first, tasks, &mut chance))
    });
    std::iter::once(step(Action::JobAdd { spec: Box::new(spec) })).chain(adds)
}

fn add_tasks(
    job: &JobScenario,
    id: &JobId,
    first: u32,
    call: Range<u32>,
    chance: &mut Stream,
) -> Action {
    let add = |task| TaskAdd {
        slots: chance.between(1, job.slots.into()) as u16,
        ..task_add(job, first + task)
    };
    let mut tasks: Vec<TaskAdd> = call.clone().map(add).collect();
    if job.instances == 0 && job.depends_on > 0 {
        for (add, task) in tasks.iter_mut().zip(call) {
            add.ties = ties(job, first, task, chance);
        }
    }
    Action::TasksAdd { job: id.clone(), tasks }
}

fn gang(instances: u16) -> Box<MultiInstance> {
    Box::new(MultiInstance {
        instances,
        coordination_command: "simulated".to_owned(),
        common_files: Vec::new(),
    })
}

/// Makes a task depend on a range of recent tasks and on one earlier task by id. Any outcome of
/// those tasks satisfies the dependency.
fn ties(job: &JobScenario, first: u32, task: u32, chance: &mut Stream) -> TaskTies {
    let satisfies =
        ExitOptions { dependency: Some(DependencyAction::Satisfy), ..ExitOptions::default() };
    let exit_conditions = Some(ExitConditions {
        pre_processing_error: Some(satisfies),
        file_upload_error: Some(satisfies),
        default: Some(satisfies),
        ..ExitConditions::default()
    });

    let number = |task: u32| i32::try_from(first + task).unwrap_or(i32::MAX);
    let mut depends_on = DependsOn::default();
    let end = task.saturating_sub(chance.between(1, 2 * u64::from(job.depends_on)) as u32);
    if end > 0 {
        let start = end.saturating_sub(job.depends_on);
        depends_on.ranges.push(TaskIdRange { start: number(start), end: number(end - 1) });
        depends_on.ids.push(task_id(first + chance.below(end.into()) as u32));
    }
    TaskTies { depends_on, exit_conditions }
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
        multi_instance: (job.instances > 0).then(|| gang(job.instances)),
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
        ties: TaskTies::default(),
    }
}

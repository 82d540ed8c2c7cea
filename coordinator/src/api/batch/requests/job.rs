//! Parses job requests: add, patch, put, disable, terminate (`jobs-and-tasks.md` §2, §3).

use super::common::{display_name, environment, metadata, required_name, retry_count, wall_clock};
use super::manager_tasks::SpecialTasks;
use super::{
    ValidatedObject, checks, manager_tasks, missing_secrets, parse_body, parse_optional_body, pool,
};
use crate::api::batch::errors::Error;
use lote_types::model::{
    AllTasksAction, DisableTasks, JobConstraints, JobId, PoolId, TaskFailureAction,
};
use lote_types::spec::{AutoPool, JobPatch, JobProperties, JobSpec, PoolLifetime};

/// Job properties stored as raw JSON (`ExtraProperties`). The owner is not
/// listed: it is derived from the caller.
const EXTRA_PROPERTIES: [&str; 5] = ["networkConfiguration", "share", "keep", "hosts", "enableAt"];
const TERMINATE_REASON_MAX: usize = 1_024;
/// Maximum length of `autoPoolIdPrefix`, in characters.
const PREFIX_MAX: usize = 20;

/// JSON pointer to the auto pool in a job's body.
const AUTO_POOL_POINTER: &str = "/poolInfo/autoPoolSpecification/pool";

/// Parses the body of `POST /jobs`.
pub fn add(bytes: &[u8]) -> Result<JobSpec, Error> {
    let mut job = parse_body(bytes, "BatchJobCreateOptions")?;
    let id = required_name(&mut job, "id", checks::new_job_id)?;
    let spec = spec(&mut job, id)?;

    if spec.auto_pool.as_ref().is_some_and(|auto| auto.lifetime == PoolLifetime::JobSchedule) {
        let reason = "it can be `jobschedule` only for the auto pool of a job schedule";
        let path = "poolInfo.autoPoolSpecification.poolLifetimeOption";
        return Err(Error::property(path, "jobschedule", reason));
    }
    Ok(spec)
}

/// Reads all of a job's spec except its id; a schedule's `jobSpecification` has the same
/// properties.
pub fn spec(job: &mut ValidatedObject, id: JobId) -> Result<JobSpec, Error> {
    let SpecialTasks { manager, preparation, release } = manager_tasks::tasks(job)?;
    let (pool, auto_pool) =
        match pool_info(job)?.ok_or_else(|| Error::missing(&job.path("poolInfo")))? {
            PoolInfo::Named(pool) => (pool, None),
            PoolInfo::Auto(auto) => (auto.pool.id.clone(), Some(auto)),
        };

    Ok(JobSpec {
        slurm: None,
        is_partial: false,
        description: None,
        later_owner_id: None,
        met_dependencies: None,
        faults: Default::default(),
        id,
        pool,
        auto_pool,
        request: None,
        start: None,
        retry_of: None,
        worker_protocol: 0,
        uses_azure_names: false,
        snapshot: None,
        is_resumed: false,
        is_interactive: false,
        notification: None,
        may_idle: false,
        failure_limit: None,
        store: None,
        stored: None,
        remotes: None,
        manager,
        preparation,
        release,
        priority: priority(job)?.unwrap_or(0),
        max_parallel_tasks: max_parallel_tasks(job)?.unwrap_or(-1),
        constraints: constraints(job)?.unwrap_or_default(),
        on_all_tasks_complete: on_all_tasks_complete(job).unwrap_or(AllTasksAction::NoAction),
        on_task_failure: match job.text("onTaskFailure").as_deref() {
            Some("performexitoptionsjobaction") => TaskFailureAction::PerformExitOptionsJobAction,
            _ => TaskFailureAction::NoAction,
        },
        uses_task_dependencies: job.boolean("usesTaskDependencies").unwrap_or(false),
        allow_task_preemption: job.boolean("allowTaskPreemption").unwrap_or(false),
        display_name: display_name(job)?,
        environment: environment(job, "commonEnvironmentSettings")?,
        inherited_variables: None,
        metadata: metadata(job)?,
        others: JobProperties::parse(job.extra_properties(&EXTRA_PROPERTIES))?,
    })
}

/// Parses the body of `PATCH /jobs/{id}`. Only the given properties change.
pub fn patch(bytes: &[u8]) -> Result<JobPatch, Error> {
    // Registry passwords may get placeholders too, because `keepAlive` is the only property of an
    // auto pool that can change.
    let mut job = parse_body(
        &missing_secrets::insert_placeholders(bytes, AUTO_POOL_POINTER, true),
        "BatchJobUpdateOptions",
    )?;

    let has_metadata = job.has("metadata");
    let items = metadata(&mut job)?;
    let extra_properties = job.changed_extra_properties(&EXTRA_PROPERTIES);
    let (pool, auto_pool) = split_pool_info(pool_info(&mut job)?);

    Ok(JobPatch {
        may_idle: None,
        faults: None,
        slurm: None,
        display_name: None,
        request: None,
        priority: priority(&mut job)?,
        max_parallel_tasks: max_parallel_tasks(&mut job)?,
        allow_task_preemption: job.boolean("allowTaskPreemption"),
        constraints: constraints(&mut job)?,
        pool,
        on_all_tasks_complete: on_all_tasks_complete(&mut job),
        metadata: has_metadata.then_some(items),
        others: extra_properties,
        auto_pool,
    })
}

/// Parses the body of `PUT /jobs/{id}`: replaces every updatable property. Newer clients send the
/// whole job as they read it; properties that cannot be updated are ignored.
pub fn put(bytes: &[u8]) -> Result<JobPatch, Error> {
    let mut job = parse_body(
        &missing_secrets::insert_placeholders(bytes, AUTO_POOL_POINTER, true),
        "BatchJob",
    )?;
    let pool = pool_info(&mut job)?.ok_or_else(|| Error::missing("poolInfo"))?;
    let (pool, auto_pool) = split_pool_info(Some(pool));

    Ok(JobPatch {
        may_idle: None,
        faults: None,
        slurm: None,
        display_name: None,
        request: None,
        priority: Some(priority(&mut job)?.unwrap_or(0)),
        max_parallel_tasks: Some(max_parallel_tasks(&mut job)?.unwrap_or(-1)),
        allow_task_preemption: Some(job.boolean("allowTaskPreemption").unwrap_or(false)),
        constraints: Some(constraints(&mut job)?.unwrap_or_default()),
        pool,
        on_all_tasks_complete: Some(
            on_all_tasks_complete(&mut job).unwrap_or(AllTasksAction::NoAction),
        ),
        metadata: Some(metadata(&mut job)?),
        others: None,
        auto_pool,
    })
}

/// Parses the body of `POST /jobs/{id}/disable`.
pub fn disable(bytes: &[u8]) -> Result<DisableTasks, Error> {
    let mut disable = parse_body(bytes, "BatchJobDisableOptions")?;
    match disable.text("disableTasks").as_deref() {
        Some("requeue") => Ok(DisableTasks::Requeue),
        Some("terminate") => Ok(DisableTasks::Terminate),
        Some("wait") => Ok(DisableTasks::Wait),
        _ => Err(Error::missing("disableTasks")),
    }
}

/// Parses the body of `POST /jobs/{id}/terminate` and returns the reason, if one was given.
pub fn terminate(bytes: &[u8]) -> Result<Option<String>, Error> {
    let mut terminate = parse_optional_body(bytes, "BatchJobTerminateOptions")?;
    let reason = terminate.text("terminateReason").filter(|reason| !reason.is_empty());
    match reason {
        Some(text) if text.chars().count() > TERMINATE_REASON_MAX => {
            let reason = format!("it is longer than {TERMINATE_REASON_MAX} characters");
            Err(Error::property("terminateReason", &text, reason))
        }
        reason => Ok(reason),
    }
}

/// Where a job's tasks are to run.
enum PoolInfo {
    Named(PoolId),
    Auto(Box<AutoPool>),
}

fn split_pool_info(info: Option<PoolInfo>) -> (Option<PoolId>, Option<Box<AutoPool>>) {
    match info {
        None => (None, None),
        Some(PoolInfo::Named(pool)) => (Some(pool), None),
        Some(PoolInfo::Auto(auto)) => (None, Some(auto)),
    }
}

/// Reads an auto pool, which is created for jobs (`jobs-and-tasks.md` §8).
fn auto_pool(mut auto: ValidatedObject) -> Result<AutoPool, Error> {
    let prefix = auto.text("autoPoolIdPrefix").unwrap_or_default();
    if prefix.chars().count() > PREFIX_MAX {
        let reason = format!("it is longer than {PREFIX_MAX} characters");
        return Err(Error::property(&auto.path("autoPoolIdPrefix"), &prefix, reason));
    }

    // The pool's id begins with the prefix, so the prefix must be valid in an id.
    let id = PoolId::new(&format!("{prefix}_"));
    let id = id.map_err(|error| {
        Error::property(&auto.path("autoPoolIdPrefix"), &prefix, error.to_string())
    })?;

    let lifetime = match auto.text("poolLifetimeOption").as_deref() {
        Some("job") => PoolLifetime::Job,
        Some("jobschedule") => PoolLifetime::JobSchedule,
        _ => return Err(Error::missing(&auto.path("poolLifetimeOption"))),
    };
    let keep_alive = auto.boolean("keepAlive").unwrap_or(false);
    let mut pool = auto.object("pool").ok_or_else(|| Error::missing(&auto.path("pool")))?;

    Ok(AutoPool { prefix, lifetime, keep_alive, pool: pool::spec(&mut pool, id)? })
}

/// Parses `poolInfo`, which must have exactly one of `poolId` and `autoPoolSpecification`.
fn pool_info(job: &mut ValidatedObject) -> Result<Option<PoolInfo>, Error> {
    let Some(mut info) = job.object("poolInfo") else { return Ok(None) };
    if info.has("poolId") == info.has("autoPoolSpecification") {
        let reason = "exactly one of poolId and autoPoolSpecification must be given";
        return Err(Error::property(&job.path("poolInfo"), "", reason));
    }

    if let Some(auto) = info.object("autoPoolSpecification") {
        return Ok(Some(PoolInfo::Auto(Box::new(auto_pool(auto)?))));
    }
    required_name(&mut info, "poolId", PoolId::new).map(|id| Some(PoolInfo::Named(id)))
}

fn priority(job: &mut ValidatedObject) -> Result<Option<i16>, Error> {
    job.integer("priority").map(|number| checks::priority(&job.path, number)).transpose()
}

fn max_parallel_tasks(job: &mut ValidatedObject) -> Result<Option<i32>, Error> {
    job.integer("maxParallelTasks")
        .map(|number| checks::max_parallel_tasks(&job.path, number))
        .transpose()
}

fn constraints(job: &mut ValidatedObject) -> Result<Option<JobConstraints>, Error> {
    let Some(mut constraints) = job.object("constraints") else { return Ok(None) };
    Ok(Some(JobConstraints {
        max_wall_clock: wall_clock(&mut constraints)?,
        max_task_retry_count: retry_count(&mut constraints)?.unwrap_or(0),
    }))
}

fn on_all_tasks_complete(job: &mut ValidatedObject) -> Option<AllTasksAction> {
    match job.text("onAllTasksComplete")?.as_str() {
        "terminatejob" => Some(AllTasksAction::TerminateJob),
        _ => Some(AllTasksAction::NoAction),
    }
}

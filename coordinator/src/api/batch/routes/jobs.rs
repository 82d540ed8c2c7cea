//! Jobs (`jobs-and-tasks.md` §2–§4).

use super::{
    changed_response, collect_page, created_response, expand_stats, field, page_response,
    partial_page_response, partial_resource_response, resource_response,
};
use crate::actors::job_retention::{Uploads, uploaded_container};
use crate::api::batch::access::{AccessProperties, authorize_new_job, check_job, check_sharing};
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::http_response::BatchResponse;
use crate::api::batch::json_writer::{ObjectWriter, Select};
use crate::api::batch::lookup;
use crate::api::batch::record_copies::BatchJobView;
use crate::api::batch::request_context::BatchCall;
use crate::api::batch::requests::job as requests;
use crate::api::batch::responses::{job as answers, manager_tasks, stats};
use crate::api::batch::slurm_jobs;
use crate::api::native::job_control::change_resources;
use crate::api::odata::{FilterField, FilterFieldKind, FilterOperators};
use lote_core::state::{Action, Cluster};
use lote_types::model::JobId;
use lote_types::spec::JobPatch;

pub(super) const FILTER_FIELDS: [FilterField; 8] = [
    field("id", FilterFieldKind::Text, FilterOperators::OrderedAndPrefix),
    field("state", FilterFieldKind::Text, FilterOperators::Equality),
    field("stateTransitionTime", FilterFieldKind::Time, FilterOperators::Ordered),
    field("creationTime", FilterFieldKind::Time, FilterOperators::Ordered),
    field("lastModified", FilterFieldKind::Time, FilterOperators::Ordered),
    field("executionInfo/startTime", FilterFieldKind::Time, FilterOperators::Ordered),
    field("executionInfo/endTime", FilterFieldKind::Time, FilterOperators::Ordered),
    field("executionInfo/poolId", FilterFieldKind::Text, FilterOperators::OrderedAndPrefix),
];

const PREPARATION_FILTER_FIELDS: [FilterField; 12] = [
    field("poolId", FilterFieldKind::Text, FilterOperators::OrderedAndPrefix),
    field("nodeId", FilterFieldKind::Text, FilterOperators::OrderedAndPrefix),
    field(
        "jobPreparationTaskExecutionInfo/state",
        FilterFieldKind::Text,
        FilterOperators::Equality,
    ),
    field(
        "jobPreparationTaskExecutionInfo/startTime",
        FilterFieldKind::Time,
        FilterOperators::Ordered,
    ),
    field(
        "jobPreparationTaskExecutionInfo/endTime",
        FilterFieldKind::Time,
        FilterOperators::Ordered,
    ),
    field(
        "jobPreparationTaskExecutionInfo/exitCode",
        FilterFieldKind::Number,
        FilterOperators::Ordered,
    ),
    field(
        "jobPreparationTaskExecutionInfo/result",
        FilterFieldKind::Text,
        FilterOperators::Equality,
    ),
    field("jobReleaseTaskExecutionInfo/state", FilterFieldKind::Text, FilterOperators::Equality),
    field("jobReleaseTaskExecutionInfo/startTime", FilterFieldKind::Time, FilterOperators::Ordered),
    field("jobReleaseTaskExecutionInfo/endTime", FilterFieldKind::Time, FilterOperators::Ordered),
    field(
        "jobReleaseTaskExecutionInfo/exitCode",
        FilterFieldKind::Number,
        FilterOperators::Ordered,
    ),
    field("jobReleaseTaskExecutionInfo/result", FilterFieldKind::Text, FilterOperators::Equality),
];

/// The properties that a user may see of other users' jobs. The remaining properties can contain
/// commands, variables and file names.
const PUBLIC_PROPERTIES: [&str; 19] = [
    "id",
    "url",
    "eTag",
    "owner",
    "share",
    "creationTime",
    "lastModified",
    "state",
    "stateTransitionTime",
    "previousState",
    "previousStateTransitionTime",
    "priority",
    "maxParallelTasks",
    "allowTaskPreemption",
    "usesTaskDependencies",
    "constraints",
    "onAllTasksComplete",
    "executionInfo",
    "stats",
];

/// The job id in the path; an invalid id is reported as not found.
pub(super) fn job_id_in_path(call: &BatchCall) -> Result<JobId, Error> {
    Ok(JobId::new(call.parameter(0)).map_err(|_| Code::JobNotFound)?)
}

pub async fn add(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let mut spec = requests::add(&call.body)?;
    authorize_new_job(&call.who, &mut spec)?;
    super::pool_systems::choose_for_auto_pool(&mut spec);
    if call.uses_azure_names() {
        spec.enable_azure_names();
    }

    let url = format!("{}/jobs/{}", call.base, spec.id);
    let outcome = call.propose(Action::JobAdd { spec: Box::new(spec) }).await?;
    Ok(created_response(&outcome, url))
}

/// The properties of a job that the caller may see.
pub(super) fn visible_properties(call: &BatchCall, job: &BatchJobView) -> Option<Select> {
    call.select(&AccessProperties::of(&job.record.spec), &PUBLIC_PROPERTIES)
}

pub(super) fn write(object: &mut ObjectWriter, call: &BatchCall, job: &BatchJobView) {
    let slurm_job =
        slurm_jobs::with_options_as_metadata(&call.api.engine, &job.record).map(|spec| {
            let mut job = job.clone();
            job.record.spec = spec.into();
            job
        });

    let hides_reason = job.record.terminate_reason.is_some()
        && !call.may_read(&AccessProperties::of(&job.record.spec));
    let redacted = hides_reason.then(|| {
        let mut job = job.clone();
        job.record.terminate_reason = job.record.public_reason();
        job
    });

    answers::write(
        object,
        &call.base,
        call.version,
        redacted.as_ref().or(slurm_job.as_ref()).unwrap_or(job),
    );
    expand_stats(object, call, &format!("{}/jobs/{}", call.base, job.record.id), &job.stats);
}

pub async fn list(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let filter = call.query.filter(&FILTER_FIELDS)?;
    let page = collect_page(call, super::PAGE_MAX, |cluster, cursor, limit| {
        lookup::jobs(cluster, call.account, cursor, limit, filter.as_ref())
    });
    let write = |object: &mut ObjectWriter, job: &BatchJobView| write(object, call, job);
    Ok(partial_page_response(call, "jobs", page.await?, |job| visible_properties(call, job), write))
}

pub async fn get(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    call.query.expands_stats()?;
    let job = call.read(|cluster| lookup::job(cluster, call.account, call.parameter(0))).await??;
    call.check_read(job.record.version)?;

    let response = partial_resource_response(
        call,
        "jobs/@Element",
        visible_properties(call, &job),
        |object| write(object, call, &job),
    );
    Ok(response.version(job.record.version))
}

pub async fn patch(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    apply_patch(call, requests::patch(&call.body)?).await
}

pub async fn put(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    apply_patch(call, requests::put(&call.body)?).await
}

async fn apply_patch(call: &BatchCall<'_>, patch: JobPatch) -> Result<BatchResponse, Error> {
    // A patch cannot give a job an auto pool.
    check_job(&call.who, &call.subject, patch.priority, false)?;
    if let Some(pool) = &patch.pool {
        if let Some(holder) = call.job_token {
            call.api.engine.read(|cluster| holder.check_pool(cluster, pool))?;
        }
        change_resources::check_move(
            &call.api.engine,
            &call.who,
            call.account,
            &job_id_in_path(call)?,
            pool,
        )
        .await?;
    }

    let job = job_id_in_path(call)?;
    // The read catches up first, so that a coordinator which lags does not miss a new job.
    call.read(|cluster| {
        let record = cluster.job_by_id(call.account, &job);
        record.map_or(Ok(()), |record| check_sharing(&record.spec.patched(&patch)?))
    })
    .await??;

    let condition = call.condition()?;
    let patch = Box::new(patch);
    let outcome = call.propose(Action::JobPatch { job, condition, patch }).await?;
    Ok(changed_response(&outcome, call.address.clone()))
}

/// Lists the status of the job's preparation and release tasks on each node.
pub async fn preparation_status(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let filter = call.query.filter(&PREPARATION_FILTER_FIELDS)?;
    let page = collect_page(call, super::PAGE_MAX, |cluster, cursor, limit| {
        lookup::preparation_statuses(
            cluster,
            call.account,
            call.parameter(0),
            cursor,
            limit,
            filter.as_ref(),
        )
    });
    let fragment = "jobpreparationandreleasetaskstatuslist";
    Ok(page_response(call, fragment, page.await?, |object, status| {
        manager_tasks::write_preparation_status(object, &call.base, status);
    }))
}

pub async fn disable(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let tasks = requests::disable(&call.body)?;
    let job = job_id_in_path(call)?;
    let condition = call.condition()?;
    let outcome = call.propose(Action::JobDisable { job, condition, tasks }).await?;
    Ok(changed_response(&outcome, call.address.clone()))
}

pub async fn enable(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let job = job_id_in_path(call)?;
    let condition = call.condition()?;
    let outcome = call.propose(Action::JobEnable { job, condition }).await?;
    Ok(changed_response(&outcome, call.address.clone()))
}

pub async fn terminate(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let reason = requests::terminate(&call.body)?;
    let force = call.query.boolean("force")?;
    let job = job_id_in_path(call)?;
    let condition = call.condition()?;
    let outcome = call.propose(Action::JobTerminate { job, condition, reason, force }).await?;
    Ok(changed_response(&outcome, call.address.clone()))
}

pub async fn delete(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let force = call.query.boolean("force")?;
    let job = job_id_in_path(call)?;
    let condition = call.condition()?;
    let find_uploads = |cluster: &Cluster| {
        let record = cluster.job_by_id(call.account, &job);
        Uploads::of(record.and_then(|record| uploaded_container(cluster, record)))
    };
    let uploads = call.read(find_uploads).await?;

    call.propose(Action::JobDelete { job, condition, force }).await?;
    uploads.clean_up(&call.api.engine, call.account).await;
    Ok(BatchResponse::empty(202))
}

pub async fn task_counts(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let read_counts = |cluster: &Cluster| {
        let record = lookup::job_record(cluster, call.account, call.parameter(0))?;
        Ok::<_, Error>(cluster.task_counts(record))
    };
    let counts = call.read(read_counts).await??;
    Ok(resource_response(call, "taskcounts/@Element", |object| {
        answers::write_counts(object, call.version, &counts)
    }))
}

/// Statistics of the account's existing jobs; deleted jobs no longer count.
pub async fn lifetime_statistics(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    call.api.engine.linearize().await?;
    let sum = lookup::account_stats(&call.api.engine, call.account).await;
    let url = format!("{}/lifetimejobstats", call.base);
    Ok(resource_response(call, "jobstats/@Element", |object| {
        stats::write_properties(object, &url, &sum, call.now)
    }))
}

//! Jobs (`jobs-and-tasks.md` §2–§4).

use super::{
    collect, created, element, expand_stats, field, page_answer, page_of, selected, written,
};
use crate::api::batch::access::{AccessProperties, check_job, take};
use crate::api::batch::answers::{job as answers, special, stats};
use crate::api::batch::call::Call;
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::json::{Object, Select};
use crate::api::batch::lookup;
use crate::api::batch::requests::job as requests;
use crate::api::batch::response::Answer;
use crate::api::batch::views::JobView;
use crate::api::native::needs;
use crate::api::odata::{Field, Kind, Operators};
use crate::api::versions;
use lote_core::state::{Action, Cluster};
use lote_types::model::JobId;
use lote_types::spec::JobPatch;

pub(super) const FIELDS: [Field; 8] = [
    field("id", Kind::Text, Operators::OrderedAndPrefix),
    field("state", Kind::Text, Operators::Equality),
    field("stateTransitionTime", Kind::Time, Operators::Ordered),
    field("creationTime", Kind::Time, Operators::Ordered),
    field("lastModified", Kind::Time, Operators::Ordered),
    field("executionInfo/startTime", Kind::Time, Operators::Ordered),
    field("executionInfo/endTime", Kind::Time, Operators::Ordered),
    field("executionInfo/poolId", Kind::Text, Operators::OrderedAndPrefix),
];

const PREPARED_FIELDS: [Field; 12] = [
    field("poolId", Kind::Text, Operators::OrderedAndPrefix),
    field("nodeId", Kind::Text, Operators::OrderedAndPrefix),
    field("jobPreparationTaskExecutionInfo/state", Kind::Text, Operators::Equality),
    field("jobPreparationTaskExecutionInfo/startTime", Kind::Time, Operators::Ordered),
    field("jobPreparationTaskExecutionInfo/endTime", Kind::Time, Operators::Ordered),
    field("jobPreparationTaskExecutionInfo/exitCode", Kind::Number, Operators::Ordered),
    field("jobPreparationTaskExecutionInfo/result", Kind::Text, Operators::Equality),
    field("jobReleaseTaskExecutionInfo/state", Kind::Text, Operators::Equality),
    field("jobReleaseTaskExecutionInfo/startTime", Kind::Time, Operators::Ordered),
    field("jobReleaseTaskExecutionInfo/endTime", Kind::Time, Operators::Ordered),
    field("jobReleaseTaskExecutionInfo/exitCode", Kind::Number, Operators::Ordered),
    field("jobReleaseTaskExecutionInfo/result", Kind::Text, Operators::Equality),
];

/// The properties that a user may see of other users' jobs. The remaining properties can contain
/// commands, variables and file names.
const OUTLINE: [&str; 19] = [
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
pub(super) fn named(call: &Call) -> Result<JobId, Error> {
    Ok(JobId::new(call.parameter(0)).map_err(|_| Code::JobNotFound)?)
}

pub async fn add(call: &Call<'_>) -> Result<Answer, Error> {
    let mut spec = requests::add(&call.body)?;
    take(&call.who, &mut spec)?;
    let resource = format!("{}/jobs/{}", call.base, spec.id);
    let outcome = call.propose(Action::JobAdd { spec: Box::new(spec) }).await?;
    Ok(created(&outcome, resource))
}

/// The properties of a job that the caller may see.
pub(super) fn shown(call: &Call, job: &JobView) -> Option<Select> {
    call.select(&AccessProperties::of(&job.record.spec), &OUTLINE)
}

pub(super) fn write(object: &mut Object, call: &Call, job: &JobView) {
    let released = versions::job::as_released(&call.api.engine, &job.record).map(|spec| {
        let mut job = job.clone();
        job.record.spec = spec.into();
        job
    });

    let is_closed = job.record.terminate_reason.is_some()
        && !call.may_read(&AccessProperties::of(&job.record.spec));
    let closed = is_closed.then(|| {
        let mut job = job.clone();
        job.record.terminate_reason = job.record.public_reason();
        job
    });

    answers::write(
        object,
        &call.base,
        call.version,
        closed.as_ref().or(released.as_ref()).unwrap_or(job),
    );
    expand_stats(object, call, &format!("{}/jobs/{}", call.base, job.record.id), &job.stats);
}

pub async fn list(call: &Call<'_>) -> Result<Answer, Error> {
    let filter = call.query.filter(&FIELDS)?;
    let page = collect(call, super::PAGE_MAX, |cluster, after, most| {
        lookup::jobs(cluster, call.account, after, most, filter.as_ref())
    });
    let write = |object: &mut Object, job: &JobView| write(object, call, job);
    Ok(page_of(call, "jobs", page.await?, |job| shown(call, job), write))
}

pub async fn get(call: &Call<'_>) -> Result<Answer, Error> {
    call.query.expands_stats()?;
    let job = call.read(|cluster| lookup::job(cluster, call.account, call.parameter(0))).await??;
    call.check_read(job.record.version)?;

    let answer =
        selected(call, "jobs/@Element", shown(call, &job), |object| write(object, call, &job));
    Ok(answer.version(job.record.version))
}

pub async fn patch(call: &Call<'_>) -> Result<Answer, Error> {
    change(call, requests::patch(&call.body)?).await
}

pub async fn put(call: &Call<'_>) -> Result<Answer, Error> {
    change(call, requests::put(&call.body)?).await
}

async fn change(call: &Call<'_>, patch: JobPatch) -> Result<Answer, Error> {
    // A patch cannot give a job an auto pool.
    check_job(&call.who, &call.subject, patch.priority, false)?;
    if let Some(pool) = &patch.pool {
        needs::check_move(&call.api.engine, &call.who, call.account, &named(call)?, pool).await?;
    }

    let job = named(call)?;
    let condition = call.condition()?;
    let patch = Box::new(patch);
    let outcome = call.propose(Action::JobPatch { job, condition, patch }).await?;
    Ok(written(&outcome, call.address.clone()))
}

/// Lists the status of the job's preparation and release tasks on each node.
pub async fn preparation_status(call: &Call<'_>) -> Result<Answer, Error> {
    let filter = call.query.filter(&PREPARED_FIELDS)?;
    let page = collect(call, super::PAGE_MAX, |cluster, after, most| {
        lookup::prepared(cluster, call.account, call.parameter(0), after, most, filter.as_ref())
    });
    let fragment = "jobpreparationandreleasetaskstatuslist";
    Ok(page_answer(call, fragment, page.await?, |object, one| {
        special::write_prepared(object, &call.base, one);
    }))
}

pub async fn disable(call: &Call<'_>) -> Result<Answer, Error> {
    let tasks = requests::disable(&call.body)?;
    let job = named(call)?;
    let condition = call.condition()?;
    let outcome = call.propose(Action::JobDisable { job, condition, tasks }).await?;
    Ok(written(&outcome, call.address.clone()))
}

pub async fn enable(call: &Call<'_>) -> Result<Answer, Error> {
    let job = named(call)?;
    let condition = call.condition()?;
    let outcome = call.propose(Action::JobEnable { job, condition }).await?;
    Ok(written(&outcome, call.address.clone()))
}

pub async fn terminate(call: &Call<'_>) -> Result<Answer, Error> {
    let reason = requests::terminate(&call.body)?;
    let force = call.query.boolean("force")?;
    let job = named(call)?;
    let condition = call.condition()?;
    let outcome = call.propose(Action::JobTerminate { job, condition, reason, force }).await?;
    Ok(written(&outcome, call.address.clone()))
}

pub async fn delete(call: &Call<'_>) -> Result<Answer, Error> {
    let force = call.query.boolean("force")?;
    let job = named(call)?;
    let condition = call.condition()?;
    call.propose(Action::JobDelete { job, condition, force }).await?;
    Ok(Answer::empty(202))
}

pub async fn task_counts(call: &Call<'_>) -> Result<Answer, Error> {
    let look = |cluster: &Cluster| {
        let record = lookup::job_record(cluster, call.account, call.parameter(0))?;
        Ok::<_, Error>(cluster.task_counts(record))
    };
    let counts = call.read(look).await??;
    Ok(element(call, "taskcounts/@Element", |object| {
        answers::write_counts(object, call.version, &counts)
    }))
}

/// Statistics of the account's existing jobs; deleted jobs no longer count.
pub async fn lifetime_statistics(call: &Call<'_>) -> Result<Answer, Error> {
    call.api.engine.linearize().await?;
    let sum = lookup::account_stats(&call.api.engine, call.account).await;
    let url = format!("{}/lifetimejobstats", call.base);
    Ok(element(call, "jobstats/@Element", |object| stats::fill(object, &url, &sum, call.now)))
}

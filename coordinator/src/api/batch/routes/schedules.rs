//! Job schedules (`jobs-and-tasks.md` §10).

use super::{
    changed_response, collect_page, created_response, expand_stats, field, partial_page_response,
    partial_resource_response,
};
use crate::actors::job_retention::Uploads;
use crate::api::batch::access::{AccessProperties, authorize_new_job, keep_owner};
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::http_response::BatchResponse;
use crate::api::batch::json_writer::{ObjectWriter, Select};
use crate::api::batch::lookup;
use crate::api::batch::record_copies::{BatchJobView, ScheduleView};
use crate::api::batch::request_context::BatchCall;
use crate::api::batch::requests::schedule as requests;
use crate::api::batch::responses::schedule as answers;
use crate::api::odata::{FilterField, FilterFieldKind, FilterOperators};
use lote_core::state::command::ScheduleOperation;
use lote_core::state::{Action, Cluster};
use lote_types::model::{ScheduleId, UserIdentity};
use lote_types::spec::{JobSpec, SchedulePatch, TaskSpec};

const FILTER_FIELDS: [FilterField; 8] = [
    field("id", FilterFieldKind::Text, FilterOperators::OrderedAndPrefix),
    field("state", FilterFieldKind::Text, FilterOperators::Equality),
    field("stateTransitionTime", FilterFieldKind::Time, FilterOperators::Ordered),
    field("creationTime", FilterFieldKind::Time, FilterOperators::Ordered),
    field("lastModified", FilterFieldKind::Time, FilterOperators::Ordered),
    field("executionInfo/endTime", FilterFieldKind::Time, FilterOperators::Ordered),
    field("schedule/doNotRunUntil", FilterFieldKind::Time, FilterOperators::Ordered),
    field("schedule/doNotRunAfter", FilterFieldKind::Time, FilterOperators::Ordered),
];

/// The schedule id in the path; an invalid id is reported as not found.
fn schedule_id_in_path(call: &BatchCall) -> Result<ScheduleId, Error> {
    Ok(ScheduleId::new(call.parameter(0)).map_err(|_| Code::JobScheduleNotFound)?)
}

pub async fn add(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let mut spec = requests::add(&call.body)?;
    authorize_new_job(&call.who, &mut spec.job)?;
    super::pool_systems::choose_for_auto_pool(&mut spec.job);
    if call.uses_azure_names() {
        spec.job.enable_azure_names();
    }

    let url = answers::url(&call.base, spec.id.as_str());
    let outcome = call.propose(Action::ScheduleAdd { spec: Box::new(spec) }).await?;
    Ok(created_response(&outcome, url))
}

/// The properties that a user may see of other users' schedules. The jobs of those schedules are
/// listed separately.
const PUBLIC_PROPERTIES: [&str; 9] = [
    "id",
    "url",
    "eTag",
    "creationTime",
    "lastModified",
    "state",
    "stateTransitionTime",
    "schedule",
    "executionInfo",
];

fn visible_properties(call: &BatchCall, schedule: &ScheduleView) -> Option<Select> {
    call.select(&AccessProperties::of(&schedule.record.spec.job), &PUBLIC_PROPERTIES)
}

fn write(object: &mut ObjectWriter, call: &BatchCall, schedule: &ScheduleView) {
    answers::write(object, &call.base, call.version, schedule);
    let url = answers::url(&call.base, schedule.record.id.as_str());
    if let Some(stats) = &schedule.stats {
        expand_stats(object, call, &url, stats);
    }
}

/// Adds the schedule's statistics if the request asks for them.
async fn load_stats(call: &BatchCall<'_>, schedule: &mut ScheduleView) -> Result<(), Error> {
    if call.query.expands_stats()? {
        schedule.stats = Some(lookup::schedule_stats(&call.api.engine, &schedule.record).await);
    }
    Ok(())
}

pub async fn list(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let filter = call.query.filter(&FILTER_FIELDS)?;
    let page = collect_page(call, super::PAGE_MAX, |cluster, cursor, limit| {
        lookup::schedules(cluster, call.account, cursor, limit, filter.as_ref())
    });
    let mut page = page.await?;
    for schedule in &mut page.0 {
        load_stats(call, schedule).await?;
    }

    let write = |object: &mut ObjectWriter, item: &ScheduleView| write(object, call, item);
    Ok(partial_page_response(
        call,
        "jobschedules",
        page,
        |item| visible_properties(call, item),
        write,
    ))
}

pub async fn get(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    call.query.expands_stats()?;
    let find_schedule =
        |cluster: &Cluster| lookup::schedule(cluster, call.account, call.parameter(0));
    let mut schedule = call.read(find_schedule).await??;
    call.check_read(schedule.record.version)?;
    load_stats(call, &mut schedule).await?;

    let select = visible_properties(call, &schedule);
    let response = partial_resource_response(call, "jobschedules/@Element", select, |object| {
        write(object, call, &schedule)
    });
    Ok(response.version(schedule.record.version))
}

pub async fn exists(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let find_schedule =
        |cluster: &Cluster| lookup::schedule(cluster, call.account, call.parameter(0));
    let version = call.read(find_schedule).await??.record.version;
    call.check_read(version)?;
    Ok(BatchResponse::empty(200).version(version))
}

async fn change(
    call: &BatchCall<'_>,
    propose_change: ScheduleOperation,
) -> Result<BatchResponse, Error> {
    let schedule = schedule_id_in_path(call)?;
    let condition = call.condition()?;
    let outcome = call
        .propose(Action::ScheduleChange { schedule, condition, change: propose_change })
        .await?;
    Ok(changed_response(&outcome, call.address.clone()))
}

async fn apply_patch(
    call: &BatchCall<'_>,
    mut patch: SchedulePatch,
) -> Result<BatchResponse, Error> {
    if let Some(job) = &mut patch.job {
        keep_owner(&call.who, &call.subject, job)?;
        let stored = call
            .read(|cluster| lookup::schedule(cluster, call.account, call.parameter(0)))
            .await??;
        if stored.record.spec.job.uses_azure_names {
            job.enable_azure_names();
        }
        super::pool_systems::choose_for_auto_pool(job);
        keep_hidden_settings(&stored.record.spec.job, job)?;
    }
    change(call, ScheduleOperation::Patch(Box::new(patch))).await
}

/// Keeps the settings of `lote schedule create` that Azure's JSON cannot express, if a client
/// writes back the command that it has read.
fn keep_hidden_settings(stored: &JobSpec, job: &mut JobSpec) -> Result<(), Error> {
    let JobSpec {
        manager,
        request,
        notification,
        inherited_variables,
        faults,
        worker_protocol,
        // `apply_patch` has kept these.
        uses_azure_names: _,
        later_owner_id: _,
        // A schedule's job never has these.
        start: _,
        met_dependencies: _,
        description: _,
        retry_of: _,
        is_resumed: _,
        slurm: _,
        snapshot: _,
        is_partial: _,
        is_interactive: _,
        may_idle: _,
        failure_limit: _,
        store: _,
        stored: _,
        remotes: _,
        // Azure's JSON has these, so the client's values apply.
        id: _,
        display_name: _,
        pool: _,
        auto_pool: _,
        priority: _,
        max_parallel_tasks: _,
        constraints: _,
        on_all_tasks_complete: _,
        on_task_failure: _,
        uses_task_dependencies: _,
        allow_task_preemption: _,
        preparation: _,
        release: _,
        environment: _,
        metadata: _,
        others: _,
    } = stored;
    job.inherited_variables.clone_from(inherited_variables);

    let Some(old) = manager else { return Ok(()) };
    let Some(new) = &mut job.manager else { return Ok(()) };

    let TaskSpec {
        command_line,
        user_identity,
        is_person_optional,
        process,
        // A schedule's task never has these.
        assignment: _,
        multi_instance: _,
        affinity_id: _,
        table_row: _,
        command_template: _,
        file_templates: _,
        has_whole_inputs: _,
        value: _,
        implied_variables: _,
        // Azure's JSON has these, so the client's values apply.
        id: _,
        display_name: _,
        container: _,
        packages: _,
        resource_files: _,
        output_files: _,
        environment: _,
        has_token: _,
        others: _,
    } = &old.spec;

    let is_same_command = new.spec.command_line == *command_line;
    let names_person = matches!(
        (user_identity, &new.spec.user_identity),
        (UserIdentity::Person(person), UserIdentity::UserName(name)) if person.name == *name
    );
    if names_person {
        new.spec.user_identity.clone_from(user_identity);
        new.spec.is_person_optional = *is_person_optional;
    }

    if is_same_command && new.spec.user_identity == *user_identity {
        new.spec.process.clone_from(process);
        job.request.clone_from(request);
        job.notification.clone_from(notification);
        job.faults = *faults;
        job.worker_protocol = *worker_protocol;
    }

    // The person's voucher covered the stored job, and no other.
    if names_person && job != stored {
        let reason = "the jobs of this schedule run as the user who created the schedule; only \
                      that user can change them, with `lote schedule create --replace`";
        return Err(Error::property("jobSpecification", "", reason));
    }
    Ok(())
}

pub async fn patch(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    apply_patch(call, requests::patch(&call.body)?).await
}

pub async fn put(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    apply_patch(call, requests::put(&call.body)?).await
}

pub async fn disable(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    change(call, ScheduleOperation::Disable).await
}

pub async fn enable(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    change(call, ScheduleOperation::Enable).await
}

pub async fn terminate(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let force = call.query.boolean("force")?;
    change(call, ScheduleOperation::Terminate { force }).await
}

pub async fn delete(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let force = call.query.boolean("force")?;
    let schedule = schedule_id_in_path(call)?;
    let engine = &call.api.engine;
    engine.linearize().await?;
    let uploads = Uploads::of_schedule(engine, call.account, &schedule).await;

    change(call, if force { ScheduleOperation::Discard } else { ScheduleOperation::Delete })
        .await?;
    uploads.clean_up(engine, call.account).await;
    Ok(BatchResponse::empty(202))
}

/// Lists the jobs that the schedule created, in the order of creation.
pub async fn jobs(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let filter = call.query.filter(&super::jobs::FILTER_FIELDS)?;
    let page = collect_page(call, super::PAGE_MAX, |cluster, cursor, limit| {
        lookup::jobs_of_schedule(
            cluster,
            call.account,
            call.parameter(0),
            cursor,
            limit,
            filter.as_ref(),
        )
    });
    let write =
        |object: &mut ObjectWriter, job: &BatchJobView| super::jobs::write(object, call, job);
    Ok(partial_page_response(
        call,
        "jobs",
        page.await?,
        |job| super::jobs::visible_properties(call, job),
        write,
    ))
}

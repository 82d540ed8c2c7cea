//! `/lote/schedules`: creates or replaces the schedule of a [`ScheduleSubmission`].
//!
//! The submission's task becomes the manager task of each job, because that is the only task which
//! a schedule stores.

use super::template::{self, span_from_secs};
use super::{
    check_image, check_key, inherited_variables, input_and_store, propose_once, specs, warnings,
};
use crate::actors::job_retention::{Uploads, uploaded_container_of_spec};
use crate::api::batch::access::{self, AccessProperties};
use crate::api::batch::requests::checks;
use crate::api::batch::requests::schedule::PLACEHOLDER_ID;
use crate::api::batch::{BatchApi, BatchCaller, SignedJson};
use crate::api::error::{Code, Error};
use crate::api::native::job_control::vouched_tasks;
use crate::api::native::job_control::vouched_tasks::VouchedRequest;
use crate::auth::rights::{Principal, ResourceRef, Right};
use actix_web::web;
use lote_api::job_control::schedule::{
    ScheduleReceipt, ScheduleSubmission, ScheduleTimes, UnschedulableOption,
};
use lote_api::job_control::submission::{Notification, Submission};
use lote_core::state::command::ScheduleOperation;
use lote_core::state::{Action, Cluster, Precondition, ScheduleRecord};
use lote_types::model::files::file::FILES_PREFIX;
use lote_types::model::{AccountId, IfCutOff, Person, Recurrence, ScheduleId, Timestamp};
use lote_types::spec::{JobSpec, ManagerTask, SchedulePatch, ScheduleSpec};
use serde_json::Value;

pub(super) async fn post(
    caller: BatchCaller,
    api: web::Data<BatchApi>,
    SignedJson(body): SignedJson<Value>,
) -> Result<ScheduleReceipt, Error> {
    let (mut request, person) = VouchedRequest::open::<ScheduleSubmission>(body, &api, &caller)?;
    inherited_variables::remove_duplicates(&mut request.job, api.engine.version());
    let outcome = submit(&api, &caller, &request, person.as_ref()).await;

    // After any other error, the client repeats its request.
    if outcome.as_ref().is_err_and(|error| matches!(error.status, 400 | 403 | 404 | 409)) {
        let uploads =
            api.engine.read(|cluster| Uploads::of(own_upload(cluster, &caller, &request)));
        uploads.clean_up(&api.engine, caller.account).await;
    }
    outcome
}

/// The container that the caller has uploaded for this request, which can name any container.
fn own_upload<'a>(
    cluster: &Cluster,
    caller: &BatchCaller,
    request: &'a ScheduleSubmission,
) -> Option<&'a str> {
    let name = request.job.sent.as_deref().filter(|name| name.starts_with(FILES_PREFIX))?;
    let owner = cluster.blobs().container(caller.account, name).ok()?.owner();
    let is_own = match caller.who(cluster) {
        Principal::Person(person) => owner == Some(person),
        Principal::Operator | Principal::Account => owner.is_none(),
    };
    is_own.then_some(name)
}

/// Creates or replaces the schedule. `person` is the user whose identity a worker has confirmed;
/// the jobs run as that user.
pub async fn submit(
    api: &BatchApi,
    caller: &BatchCaller,
    request: &ScheduleSubmission,
    person: Option<&Person>,
) -> Result<ScheduleReceipt, Error> {
    check_key(&request.job)?;
    let id = checks::id("", "id", &request.id, ScheduleId::new)?;
    let recurrence = recurrence(request.times)?;

    // Catch up with the leader to see the latest schedules and limits.
    api.engine.linearize().await?;
    let principal = api.engine.read(|cluster| caller.who(cluster));
    let mut job = job_spec(&request.job, &principal, person)?;
    job.faults.tries_other_hosts = true;
    job.faults.may_overlap = job.faults.outlives_lease;
    if let Some(task) = &mut job.manager {
        task.retention = template::retention(&request.job);
        task.spec.has_whole_inputs = input_and_store::has_whole_inputs(&request.job);
    }

    if let Some(notify) = &request.job.notification {
        job.notification = Some(Box::new(notification_spec(request, notify, &principal, person)?));
    }

    let mut receipt = ScheduleReceipt::default();
    let existing = api.engine.read(|cluster| find_schedule(cluster, caller.account, &id).cloned());
    let replaced = if request.replaces { existing } else { None };
    match &replaced {
        Some(old) => inherit_owner(api, &principal, person, old, &mut job)?,
        None => access::authorize_new_job(&principal, &mut job)?,
    }

    api.engine.read(|cluster| {
        // The state checks a job's request when the job is added, but not when a schedule creates
        // the job.
        job.request =
            job.request.as_deref().map(|resources| cluster.read_request(resources)).transpose()?;
        super::node_systems::check(cluster, caller.account, &request.job, &job)?;
        check_image(cluster, caller.account, &request.job, &job)
    })?;

    let action = if replaced.is_some() {
        let patch = SchedulePatch { recurrence: Some(recurrence), job: Some(job), metadata: None };
        let change = ScheduleOperation::Patch(Box::new(patch));
        Action::ScheduleChange { schedule: id.clone(), condition: Precondition::default(), change }
    } else {
        Action::ScheduleAdd { spec: Box::new(ScheduleSpec::new(id.clone(), recurrence, job)) }
    };

    let key = key_text(&id, caller.account, &principal, &request.job.key);
    propose_once(api, caller.account, key, action).await?;

    if let Some(old) = replaced {
        let uploads = api.engine.read(|cluster| {
            Uploads::of(uploaded_container_of_spec(cluster, caller.account, &old.spec.job))
        });
        uploads.clean_up(&api.engine, caller.account).await;
    } else if let Some((first, _)) =
        api.engine.read(|cluster| find_schedule(cluster, caller.account, &id)?.latest.clone())
    {
        receipt.warnings.extend(api.engine.read(|cluster| warnings(cluster, first)));
    }

    Ok(receipt)
}

/// Returns the text from which the command's idempotency key is derived. Like
/// [`super::key_text`], it must never change.
pub(super) fn key_text(
    id: &ScheduleId,
    account: AccountId,
    principal: &Principal,
    client_key: &str,
) -> String {
    format!("schedule {id} {account:?} {principal:?} {client_key}")
}

fn find_schedule<'a>(
    cluster: &'a Cluster,
    account: AccountId,
    id: &ScheduleId,
) -> Option<&'a ScheduleRecord> {
    cluster.schedule(cluster.schedule_by_id(account, id)?)
}

fn recurrence(times: ScheduleTimes) -> Result<Recurrence, Error> {
    let recurrence = Recurrence {
        not_before: times.start_after.map(|at| at.min(Timestamp::MAX)),
        not_after: times.end.map(|at| at.min(Timestamp::MAX)),
        start_window: times.window_s.map(span_from_secs),
        interval: times.every_s.map(span_from_secs),
    };
    checks::recurrence("schedule", recurrence)
}

/// Builds the spec from which the schedule creates its jobs.
fn job_spec(
    submission: &Submission,
    principal: &Principal,
    person: Option<&Person>,
) -> Result<JobSpec, Error> {
    if let Some(option) = UnschedulableOption::find_in(submission) {
        return Err(Error::new(Code::InvalidPropertyValue).because(option.to_string()));
    }

    let submission = Submission { id: PLACEHOLDER_ID.to_owned(), ..submission.clone() };
    let (mut job, mut task) = template::build(&submission, principal, person)?;
    task.spec.fill_outputs();
    specs::spec_converter(&submission)(&mut task.spec);

    // The pool's rule does not apply: a schedule never runs two copies of its command, unless its
    // user has accepted that.
    job.faults.outlives_lease = submission.if_cut_off == Some(IfCutOff::Run);
    job.faults.runs_once = submission.no_requeue;

    job.manager = Some(Box::new(ManagerTask {
        spec: task.spec,
        slots: task.slots,
        max_wall_clock: task.max_wall_clock,
        retention: task.retention,
        max_retry_count: task.max_retry_count,
        kill_job_on_completion: true,
        run_exclusive: false,
        allow_low_priority_node: true,
    }));
    Ok(job)
}

/// Builds the template of the jobs that report the end of the schedule's jobs.
fn notification_spec(
    request: &ScheduleSubmission,
    notification: &Notification,
    principal: &Principal,
    person: Option<&Person>,
) -> Result<JobSpec, Error> {
    if ScheduleId::new(&Notification::id(&request.id)).is_err() {
        return Err(Error::property(
            "id",
            &request.id,
            "it is too long for a schedule with --notify",
        ));
    }

    let mut submission = specs::notification_submission(&request.job, notification);
    submission.environment.extend(notification.environment.iter().cloned());
    if submission.process.folder.is_some() {
        submission.hosts.clone_from(&request.job.hosts);
    }

    let mut job = job_spec(&submission, principal, person)?;
    job.faults.tries_other_hosts = true;
    Ok(job)
}

/// Checks that the caller may replace the job of the schedule `old`, and gives `job` the same
/// owner.
fn inherit_owner(
    api: &BatchApi,
    principal: &Principal,
    person: Option<&Person>,
    old: &ScheduleRecord,
    job: &mut JobSpec,
) -> Result<(), Error> {
    let subject = AccessProperties::of(&old.spec.job);
    access::check(principal, Right::Change, ResourceRef::Schedule(old.id.as_str()), &subject)?;
    vouched_tasks::check_same_person(api, &subject, person)?;
    access::keep_owner(principal, &subject, job)
}

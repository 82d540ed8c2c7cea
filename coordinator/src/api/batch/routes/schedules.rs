//! Job schedules (`jobs-and-tasks.md` §10).

use super::{collect, created, expand_stats, field, page_of, selected, written};
use crate::api::batch::access::{AccessProperties, keep_owner, take};
use crate::api::batch::answers::schedule as answers;
use crate::api::batch::call::Call;
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::json::{Object, Select};
use crate::api::batch::lookup;
use crate::api::batch::requests::schedule as requests;
use crate::api::batch::response::Answer;
use crate::api::batch::views::{JobView, ScheduleView};
use crate::api::odata::{Field, Kind, Operators};
use lote_core::state::command::ScheduleChange;
use lote_core::state::{Action, Cluster};
use lote_types::model::{ScheduleId, UserIdentity};
use lote_types::spec::{JobSpec, SchedulePatch};

const FIELDS: [Field; 8] = [
    field("id", Kind::Text, Operators::OrderedAndPrefix),
    field("state", Kind::Text, Operators::Equality),
    field("stateTransitionTime", Kind::Time, Operators::Ordered),
    field("creationTime", Kind::Time, Operators::Ordered),
    field("lastModified", Kind::Time, Operators::Ordered),
    field("executionInfo/endTime", Kind::Time, Operators::Ordered),
    field("schedule/doNotRunUntil", Kind::Time, Operators::Ordered),
    field("schedule/doNotRunAfter", Kind::Time, Operators::Ordered),
];

/// The schedule id in the path; an invalid id is reported as not found.
fn named(call: &Call) -> Result<ScheduleId, Error> {
    Ok(ScheduleId::new(call.parameter(0)).map_err(|_| Code::JobScheduleNotFound)?)
}

pub async fn add(call: &Call<'_>) -> Result<Answer, Error> {
    let mut spec = requests::add(&call.body)?;
    take(&call.who, &mut spec.job)?;
    let resource = answers::url(&call.base, spec.id.as_str());
    let outcome = call.propose(Action::ScheduleAdd { spec: Box::new(spec) }).await?;
    Ok(created(&outcome, resource))
}

/// The properties that a user may see of other users' schedules. The jobs of those schedules are
/// listed separately.
const OUTLINE: [&str; 9] = [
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

fn shown(call: &Call, schedule: &ScheduleView) -> Option<Select> {
    call.select(&AccessProperties::of(&schedule.record.spec.job), &OUTLINE)
}

fn write(object: &mut Object, call: &Call, schedule: &ScheduleView) {
    answers::write(object, &call.base, call.version, schedule);
    let url = answers::url(&call.base, schedule.record.id.as_str());
    if let Some(stats) = &schedule.stats {
        expand_stats(object, call, &url, stats);
    }
}

/// Adds the schedule's statistics if the request asks for them.
async fn expand(call: &Call<'_>, schedule: &mut ScheduleView) -> Result<(), Error> {
    if call.query.expands_stats()? {
        schedule.stats = Some(lookup::schedule_stats(&call.api.engine, &schedule.record).await);
    }
    Ok(())
}

pub async fn list(call: &Call<'_>) -> Result<Answer, Error> {
    let filter = call.query.filter(&FIELDS)?;
    let page = collect(call, super::PAGE_MAX, |cluster, after, most| {
        lookup::schedules(cluster, call.account, after, most, filter.as_ref())
    });
    let mut page = page.await?;
    for schedule in &mut page.0 {
        expand(call, schedule).await?;
    }

    let write = |object: &mut Object, item: &ScheduleView| write(object, call, item);
    Ok(page_of(call, "jobschedules", page, |item| shown(call, item), write))
}

pub async fn get(call: &Call<'_>) -> Result<Answer, Error> {
    call.query.expands_stats()?;
    let look = |cluster: &Cluster| lookup::schedule(cluster, call.account, call.parameter(0));
    let mut schedule = call.read(look).await??;
    call.check_read(schedule.record.version)?;
    expand(call, &mut schedule).await?;

    let select = shown(call, &schedule);
    let answer =
        selected(call, "jobschedules/@Element", select, |object| write(object, call, &schedule));
    Ok(answer.version(schedule.record.version))
}

pub async fn exists(call: &Call<'_>) -> Result<Answer, Error> {
    let look = |cluster: &Cluster| lookup::schedule(cluster, call.account, call.parameter(0));
    let version = call.read(look).await??.record.version;
    call.check_read(version)?;
    Ok(Answer::empty(200).version(version))
}

async fn change(call: &Call<'_>, change: ScheduleChange) -> Result<Answer, Error> {
    let schedule = named(call)?;
    let condition = call.condition()?;
    let outcome = call.propose(Action::ScheduleChange { schedule, condition, change }).await?;
    Ok(written(&outcome, call.address.clone()))
}

async fn change_whole(call: &Call<'_>, mut patch: SchedulePatch) -> Result<Answer, Error> {
    if let Some(job) = &mut patch.job {
        keep_owner(&call.who, &call.subject, job)?;
        let stored = call
            .read(|cluster| lookup::schedule(cluster, call.account, call.parameter(0)))
            .await??;
        keep_hidden_settings(&stored.record.spec.job, job)?;
    }
    change(call, ScheduleChange::Patch(Box::new(patch))).await
}

/// Keeps the settings of `lote schedule create` that Azure's JSON cannot express, if a client
/// writes back the command that it has read.
fn keep_hidden_settings(stored: &JobSpec, job: &mut JobSpec) -> Result<(), Error> {
    let (Some(old), Some(new)) = (&stored.manager, &mut job.manager) else { return Ok(()) };

    let is_same_command = new.spec.command_line == old.spec.command_line;
    let names_person = matches!(
        (&old.spec.user_identity, &new.spec.user_identity),
        (UserIdentity::Person(person), UserIdentity::UserName(name)) if person.name == *name
    );
    if names_person {
        new.spec.user_identity.clone_from(&old.spec.user_identity);
        new.spec.is_person_optional = old.spec.is_person_optional;
    }

    if is_same_command && new.spec.user_identity == old.spec.user_identity {
        new.spec.process.clone_from(&old.spec.process);
        job.request.clone_from(&stored.request);
        job.notification.clone_from(&stored.notification);
        job.faults = stored.faults;
        job.worker_protocol = stored.worker_protocol;
    }

    // The person's voucher covered the stored job, and no other.
    if names_person && job != stored {
        let why = "the jobs run as a person, who has to change them with `lote schedule create \
                   --replace`";
        return Err(Error::property("jobSpecification", "", why));
    }
    Ok(())
}

pub async fn patch(call: &Call<'_>) -> Result<Answer, Error> {
    change_whole(call, requests::patch(&call.body)?).await
}

pub async fn put(call: &Call<'_>) -> Result<Answer, Error> {
    change_whole(call, requests::put(&call.body)?).await
}

pub async fn disable(call: &Call<'_>) -> Result<Answer, Error> {
    change(call, ScheduleChange::Disable).await
}

pub async fn enable(call: &Call<'_>) -> Result<Answer, Error> {
    change(call, ScheduleChange::Enable).await
}

pub async fn terminate(call: &Call<'_>) -> Result<Answer, Error> {
    let force = call.query.boolean("force")?;
    change(call, ScheduleChange::Terminate { force }).await
}

pub async fn delete(call: &Call<'_>) -> Result<Answer, Error> {
    let force = call.query.boolean("force")?;
    change(call, if force { ScheduleChange::Discard } else { ScheduleChange::Delete }).await?;
    Ok(Answer::empty(202))
}

/// Lists the jobs that the schedule created, in the order of creation.
pub async fn jobs(call: &Call<'_>) -> Result<Answer, Error> {
    let filter = call.query.filter(&super::jobs::FIELDS)?;
    let page = collect(call, super::PAGE_MAX, |cluster, after, most| {
        lookup::jobs_of_schedule(
            cluster,
            call.account,
            call.parameter(0),
            after,
            most,
            filter.as_ref(),
        )
    });
    let write = |object: &mut Object, job: &JobView| super::jobs::write(object, call, job);
    Ok(page_of(call, "jobs", page.await?, |job| super::jobs::shown(call, job), write))
}

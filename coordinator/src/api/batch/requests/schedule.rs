//! Parses job schedule requests: add, patch, put (`jobs-and-tasks.md` §10).

use super::parts::{display_name, metadata, name};
use super::{Members, body, checks, job, unread};
use crate::api::batch::errors::Error;
use lote_types::model::{JobId, Recurrence, ScheduleId};
use lote_types::spec::{JobSpec, SchedulePatch, ScheduleSpec};

/// JSON pointer to the auto pool in a schedule's body.
const MADE_POOL: &str = "/jobSpecification/poolInfo/autoPoolSpecification/pool";
/// The id in a schedule's job specification. Each job gets its own id when the schedule creates it.
pub(crate) const PLACEHOLDER_ID: &str = "job";

/// Parses the body of `POST /jobschedules`.
pub fn add(bytes: &[u8]) -> Result<ScheduleSpec, Error> {
    let mut schedule = body(bytes, "BatchJobScheduleCreateOptions")?;
    let id = name(&mut schedule, "id", ScheduleId::new)?;
    let job = specification(&mut schedule)?.ok_or_else(|| Error::missing("jobSpecification"))?;
    Ok(ScheduleSpec {
        recurrence: recurrence(&mut schedule)?.unwrap_or_default(),
        display_name: display_name(&mut schedule)?,
        metadata: metadata(&mut schedule)?,
        job,
        id,
    })
}

/// Parses the body of `PATCH /jobschedules/{id}`. Each given property is replaced as a whole.
pub fn patch(bytes: &[u8]) -> Result<SchedulePatch, Error> {
    let mut schedule =
        body(&unread::fill(bytes, MADE_POOL, false), "BatchJobScheduleUpdateOptions")?;
    let new_metadata = schedule.has("metadata");
    let items = metadata(&mut schedule)?;
    let job = specification(&mut schedule)?;

    Ok(SchedulePatch {
        recurrence: recurrence(&mut schedule)?,
        job,
        metadata: new_metadata.then_some(items),
    })
}

/// Parses the body of `PUT /jobschedules/{id}`: replaces every updatable property. Newer clients
/// send the whole schedule as they read it; properties that cannot be updated are ignored.
pub fn put(bytes: &[u8]) -> Result<SchedulePatch, Error> {
    let mut schedule = body(&unread::fill(bytes, MADE_POOL, false), "BatchJobSchedule")?;
    let job = specification(&mut schedule)?.ok_or_else(|| Error::missing("jobSpecification"))?;
    Ok(SchedulePatch {
        recurrence: Some(recurrence(&mut schedule)?.unwrap_or_default()),
        job: Some(job),
        metadata: Some(metadata(&mut schedule)?),
    })
}

fn specification(schedule: &mut Members) -> Result<Option<JobSpec>, Error> {
    let Some(mut members) = schedule.object("jobSpecification") else { return Ok(None) };
    let placeholder = checks::id("", "id", PLACEHOLDER_ID, JobId::new)?;
    job::spec(&mut members, placeholder).map(Some)
}

fn recurrence(schedule: &mut Members) -> Result<Option<Recurrence>, Error> {
    let Some(mut times) = schedule.object("schedule") else { return Ok(None) };
    let recurrence = Recurrence {
        not_before: times.time("doNotRunUntil"),
        not_after: times.time("doNotRunAfter"),
        start_window: times.span("startWindow"),
        interval: times.span("recurrenceInterval"),
    };
    checks::recurrence(&times.path, recurrence).map(Some)
}

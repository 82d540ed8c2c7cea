//! Parses job schedule requests: add, patch, put (`jobs-and-tasks.md` §10).

use super::common::{display_name, metadata, required_name};
use super::{ValidatedObject, checks, job, missing_secrets, parse_body};
use crate::api::batch::errors::Error;
use lote_types::model::{JobId, Recurrence, ScheduleId};
use lote_types::spec::{JobSpec, SchedulePatch, ScheduleSpec};

/// JSON pointer to the auto pool in a schedule's body.
const AUTO_POOL_POINTER: &str = "/jobSpecification/poolInfo/autoPoolSpecification/pool";
/// The id in a schedule's job specification. Each job gets its own id when the schedule creates it.
pub(crate) const PLACEHOLDER_ID: &str = "job";

/// Parses the body of `POST /jobschedules`.
pub fn add(bytes: &[u8]) -> Result<ScheduleSpec, Error> {
    let mut schedule = parse_body(bytes, "BatchJobScheduleCreateOptions")?;
    let id = required_name(&mut schedule, "id", ScheduleId::new)?;
    let job =
        job_specification(&mut schedule)?.ok_or_else(|| Error::missing("jobSpecification"))?;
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
    let mut schedule = parse_body(
        &missing_secrets::insert_placeholders(bytes, AUTO_POOL_POINTER, false),
        "BatchJobScheduleUpdateOptions",
    )?;
    let has_metadata = schedule.has("metadata");
    let items = metadata(&mut schedule)?;
    let job = job_specification(&mut schedule)?;

    Ok(SchedulePatch {
        recurrence: recurrence(&mut schedule)?,
        job,
        metadata: has_metadata.then_some(items),
    })
}

/// Parses the body of `PUT /jobschedules/{id}`: replaces every updatable property. Newer clients
/// send the whole schedule as they read it; properties that cannot be updated are ignored.
pub fn put(bytes: &[u8]) -> Result<SchedulePatch, Error> {
    let mut schedule = parse_body(
        &missing_secrets::insert_placeholders(bytes, AUTO_POOL_POINTER, false),
        "BatchJobSchedule",
    )?;
    let job =
        job_specification(&mut schedule)?.ok_or_else(|| Error::missing("jobSpecification"))?;
    Ok(SchedulePatch {
        recurrence: Some(recurrence(&mut schedule)?.unwrap_or_default()),
        job: Some(job),
        metadata: Some(metadata(&mut schedule)?),
    })
}

fn job_specification(schedule: &mut ValidatedObject) -> Result<Option<JobSpec>, Error> {
    let Some(mut object) = schedule.object("jobSpecification") else { return Ok(None) };
    let placeholder = checks::id("", "id", PLACEHOLDER_ID, JobId::new)?;
    job::spec(&mut object, placeholder).map(Some)
}

fn recurrence(schedule: &mut ValidatedObject) -> Result<Option<Recurrence>, Error> {
    let Some(mut times) = schedule.object("schedule") else { return Ok(None) };
    let recurrence = Recurrence {
        not_before: times.time("doNotRunUntil"),
        not_after: times.time("doNotRunAfter"),
        start_window: times.span("startWindow"),
        interval: times.span("recurrenceInterval"),
    };
    checks::recurrence(&times.path, recurrence).map(Some)
}

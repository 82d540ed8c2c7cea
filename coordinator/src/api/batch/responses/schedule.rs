//! Writes a job schedule as response JSON (`jobs-and-tasks.md` §10.1).

use super::{job, write_metadata};
use crate::api::batch::json_writer::ObjectWriter;
use crate::api::batch::record_copies::ScheduleView;
use lote_types::model::Recurrence;

pub fn url(base: &str, id: &str) -> String {
    format!("{base}/jobschedules/{id}")
}

pub fn write(object: &mut ObjectWriter, base: &str, version: &str, schedule: &ScheduleView) {
    let record = &schedule.record;
    object.text("id", record.id.as_str());
    object.maybe_text("displayName", schedule.record.spec.display_name.as_deref());
    object.text("url", &url(base, record.id.as_str()));
    object.text("eTag", &record.version.etag_text());
    object.time("lastModified", record.version.modified);
    object.time("creationTime", record.created);

    object.text("state", record.state.as_str());
    object.time("stateTransitionTime", record.state_changed);
    if let Some((state, at)) = record.previous_state {
        object.text("previousState", state.as_str());
        object.time("previousStateTransitionTime", at);
    }

    object.object("schedule", |object| recurrence(object, &record.spec.recurrence));
    object.object("jobSpecification", |object| {
        job::write_spec(object, version, &schedule.record.spec.job);
    });

    object.object("executionInfo", |object| {
        object.maybe_time("nextRunTime", schedule.next_run);
        if let Some((_, id)) = &record.latest {
            object.object("recentJob", |object| {
                object.text("id", id.as_str());
                object.text("url", &format!("{base}/jobs/{id}"));
            });
        }
        object.maybe_time("endTime", record.ended);
    });

    write_metadata(object, &schedule.record.spec.metadata);
}

fn recurrence(object: &mut ObjectWriter, recurrence: &Recurrence) {
    object.maybe_time("doNotRunUntil", recurrence.not_before);
    object.maybe_time("doNotRunAfter", recurrence.not_after);
    if let Some(window) = recurrence.start_window {
        object.span("startWindow", window);
    }
    if let Some(interval) = recurrence.interval {
        object.span("recurrenceInterval", interval);
    }
}

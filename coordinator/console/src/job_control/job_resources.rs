//! The form that changes the time limit and the resources of a job's tasks.

use crate::PageRequest;
use crate::button_actions::{ActionOutcome, SubmittedForm, with_notes};
use crate::job_status::job_labels;
use crate::layout::{FormAction, form};
use lote_api::job_control::change_resources::{NeedsChange, TaskNeeds};
use lote_coordinator::api::error::Error;
use lote_coordinator::api::native::job_control::change_resources;
use lote_coordinator::auth::rights::Right;
use lote_core::state::JobRecord;
use lote_types::parse::MemorySize;
use lote_types::parse::duration::Seconds;
use maud::{Markup, html};
use std::fmt::Display;
use std::str::FromStr;

/// Renders the fields that can still change in `run`, the open run of the job `id`.
pub fn render(request: &PageRequest, id: &str, run: &JobRecord) -> Markup {
    let can_resize = !change_resources::has_started(run);
    html! {
        @if run.counts.active + run.counts.running > 0 {
            details {
                summary { "Time limit" @if can_resize { " and resources" } }
                (form(request, &FormAction {
                    kind: "needs",
                    targets: &[("job", id)],
                    confirmation: None,
                }, &html! {
                    label { "Time for each task " input name="time" size="6" placeholder="2h"; }
                    @if can_resize {
                        label { "Cores " input name="cores" size="3"; }
                        label { "Memory " input name="memory" size="5" placeholder="4G"; }
                        label { "GPUs " input name="gpus" size="3"; }
                    }
                    button { "Change" }
                }))
            }
        }
    }
}

pub async fn change_resources(
    request: &PageRequest,
    form: &SubmittedForm,
) -> Result<ActionOutcome, Error> {
    let job = form.get("job");
    request.check(Right::Change, job)?;

    let cores = form.optional_count("cores")?;
    if cores == Some(0) {
        return Err(Error::property("cores", "0", "a task needs at least one core"));
    }

    let needs = TaskNeeds {
        time_limit_s: parse_field(form, "time")?.map(|Seconds(seconds)| seconds),
        cores,
        memory_mib: parse_field(form, "memory")?.map(MemorySize::mib),
        gpus: parse_field(form, "gpus")?,
    };
    if needs.is_empty() {
        return ActionOutcome::message("Nothing was changed, because all fields are empty.");
    }

    let change = NeedsChange { needs, ..NeedsChange::default() };
    let caller = &request.visitor.caller;
    let changed = change_resources::change(&request.console.api, caller, job, &change).await?;
    let outcome = format!("Job {} has been updated.", job_labels::label(request, job));
    ActionOutcome::message(&with_notes(request, outcome, &changed.warnings))
}

fn parse_field<T: FromStr<Err: Display>>(
    form: &SubmittedForm,
    name: &str,
) -> Result<Option<T>, Error> {
    match form.get(name).trim() {
        "" => Ok(None),
        text => text
            .parse::<T>()
            .map(Some)
            .map_err(|error| Error::property(name, text, error.to_string())),
    }
}

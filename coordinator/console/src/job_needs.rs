//! The form that changes the time limit and the resources of a job's tasks.

use super::PageRequest;
use super::actions::{Form, Said};
use super::layout::{FormAction, form};
use lote_api::needs::{NeedsChange, TaskNeeds};
use lote_coordinator::api::batch::errors::Error;
use lote_coordinator::api::native::needs;
use lote_coordinator::auth::rights::Right;
use lote_core::state::JobRecord;
use lote_types::typed::Memory;
use lote_types::typed::duration::Seconds;
use maud::{Markup, html};
use std::fmt::Display;
use std::num::NonZeroU32;
use std::str::FromStr;

/// Renders the fields that can still change in `run`, the open run of the job `id`.
pub fn shown(ask: &PageRequest, id: &str, run: &JobRecord) -> Markup {
    let can_resize = !needs::has_started(run);
    html! {
        @if run.counts.active + run.counts.running > 0 {
            details {
                summary { "Time limit" @if can_resize { " and resources" } }
                (form(ask, &FormAction { what: "needs", names: &[("job", id)], asks: None }, &html! {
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

pub async fn carry_out(ask: &PageRequest, form: &Form) -> Result<Said, Error> {
    let job = form.get("job");
    ask.check(Right::Change, job)?;

    let needs = TaskNeeds {
        time_limit_s: field(form, "time")?.map(|Seconds(seconds)| seconds),
        cores: field(form, "cores")?.map(NonZeroU32::get),
        memory_mib: field(form, "memory")?.map(Memory::mib),
        gpus: field(form, "gpus")?,
    };
    if needs.is_empty() {
        return Said::here("Nothing is changed: all fields are empty.");
    }

    let change = NeedsChange { needs, ..NeedsChange::default() };
    let mut lines = vec!["The job is changed.".to_owned()];
    lines
        .extend(needs::change(&ask.console.api, &ask.visitor.caller, job, &change).await?.warnings);
    Said::here(&lines.join("\n"))
}

fn field<T: FromStr<Err: Display>>(form: &Form, name: &str) -> Result<Option<T>, Error> {
    match form.get(name).trim() {
        "" => Ok(None),
        text => {
            text.parse::<T>().map(Some).map_err(|why| Error::property(name, text, why.to_string()))
        }
    }
}

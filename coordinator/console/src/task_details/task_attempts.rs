//! A task's attempts through its job's retries: their table, and the log of an earlier one.

use super::log_redaction;
use super::task_files::{self, FileContentQuery, LogState};
use crate::format;
use crate::job_status::specs::SpecRedaction;
use crate::layout::unseen_heading;
use crate::page_url::{PageUrl, encode};
use crate::{PageRequest, ROOT};
use actix_web::{HttpResponse, web};
use lote_api::task_details::task_history::TaskAttempt;
use lote_api::wording;
use lote_coordinator::api::error::Code;
use lote_coordinator::api::native::task_details::task_history;
use lote_coordinator::api::native::task_details::task_history::LocatedAttempt;
use lote_coordinator::node_files::HostFiles;
use lote_types::format::duration;
use lote_types::model::{Timestamp, TransferTimes};
use maud::{Markup, html};

/// The attempts of one task, the oldest first.
pub struct TaskAttempts<'a> {
    /// The id of the job or retry whose task the page shows.
    run: &'a str,
    task: &'a str,
    attempts: Vec<LocatedAttempt>,
}

impl<'a> TaskAttempts<'a> {
    /// The list is empty if the visitor may not read the job, or the task has just been deleted.
    pub fn read(request: &PageRequest, run: &'a str, task: &'a str) -> TaskAttempts<'a> {
        let engine = &request.console.api.engine;
        let attempts = task_history::list(engine, &request.visitor.caller, run, task);
        TaskAttempts { run, task, attempts: attempts.unwrap_or_default() }
    }

    pub fn start_count(&self) -> u32 {
        self.attempts.iter().filter_map(|found| found.attempt.number).max().unwrap_or(0)
    }

    /// The attempt whose files the task has.
    pub fn current(&self) -> Option<&LocatedAttempt> {
        self.attempts.iter().find(|found| self.is_current(&found.attempt))
    }

    fn is_current(&self, attempt: &TaskAttempt) -> bool {
        attempt.has_task_files && attempt.run.eq_ignore_ascii_case(self.run)
    }

    /// The attempt that the address picks, unless that is the current one.
    pub fn picked(&self, address: &PageUrl) -> Option<&LocatedAttempt> {
        let number = address.get("attempt").parse().ok()?;
        let picked = self.attempts.iter().find(|found| found.attempt.number == Some(number));
        picked.filter(|found| !self.is_current(&found.attempt))
    }

    fn url(&self, attempt: &TaskAttempt) -> Option<String> {
        let page = PageUrl::from_segments(&["jobs", &attempt.run, self.task]);
        let number = attempt.number?.to_string();
        // The page of the attempt's own run shows its whole log by default.
        Some(page.with(&[("attempt", if attempt.has_task_files { "" } else { &number })]))
    }

    pub fn render_table(&self, address: &PageUrl, redaction: SpecRedaction) -> Markup {
        let shown = self.picked(address).or(self.current()).and_then(|found| found.attempt.number);
        let has_choice = self.attempts.iter().any(|found| found.attempt.is_earlier);
        let has_transfers = self
            .attempts
            .iter()
            .any(|found| found.attempt.details.transfer_times() != TransferTimes::default());
        let moment =
            |at: &Option<String>| at.as_deref().and_then(Timestamp::parse).map(format::timestamp);

        html! {
            h2 { "Attempts" }
            @if self.attempts.is_empty() { p { "None yet." } }
            @else {
                table {
                    thead {
                        tr {
                            th.number { "No." }
                            th { "Node" }
                            th { "Started" }
                            th { "Ended" }
                            th { "Outcome" }
                            th.number { "Exit code" }
                            th.number { "Peak memory" }
                            @if has_transfers {
                                th.number { "Time for inputs" }
                                th.number { "Time for results" }
                            }
                            @if has_choice { (unseen_heading("Log")) }
                        }
                    }
                    tbody {
                        @for LocatedAttempt { attempt, .. } in self.attempts.iter().rev() {
                            @let details = &attempt.details;
                            @let is_shown = shown.is_some() && attempt.number == shown;
                            @let url = self.url(attempt).filter(|_| !is_shown);
                            tr aria-current=[(has_choice && is_shown).then_some("true")] {
                                td.number { @if let Some(number) = attempt.number { (number) } }
                                td { (wording::node(&details.node)) }
                                td { @if let Some(at) = moment(&details.started) { (at) } }
                                td { @if let Some(at) = moment(&details.ended) { (at) } }
                                td { (redaction.redact(&details.outcome)) }
                                td.number { @if let Some(code) = details.exit_code { (code) } }
                                td.number { (details.peak_memory.as_deref().unwrap_or_default()) }
                                @if has_transfers {
                                    @let times = details.transfer_times();
                                    @for time_ms in [times.inputs_ms, times.results_ms] {
                                        td.number { @if let Some(ms) = time_ms { (duration(ms)) } }
                                    }
                                }
                                @if has_choice {
                                    td {
                                        @if let Some(url) = url {
                                            a href=(url) { "Log and charts" }
                                        }
                                    }
                                }
                            }
                        }
                    }
                }
                @if self.picked(address).is_some() {
                    p.note {
                        "The log and charts show the selected attempt. The list of files does \
                         not depend on the selection."
                    }
                }
            }
        }
    }

    /// Says how the earlier attempts ended, with a link to each.
    pub fn render_earlier(&self, redaction: SpecRedaction) -> Markup {
        let earlier = self.attempts.iter().map(|found| &found.attempt);
        let earlier = earlier.filter(|attempt| attempt.is_earlier);
        html! {
            @for (text, url) in earlier.filter_map(|it| it.describe().zip(self.url(it))) {
                p.note { "Earlier " a href=(url) { (redaction.redact(&text)) } }
            }
        }
    }

    /// Renders the element for what is kept of an attempt's log.
    pub fn render_log(&self, attempt: &TaskAttempt) -> Markup {
        let number = attempt.number.unwrap_or_default();
        let folder = format!("{ROOT}/attempt/{}/{}/{number}", encode(self.run), encode(self.task));
        task_files::render_log_in(
            &folder,
            &format!("Log of attempt {number}"),
            &LogState::default(),
        )
    }
}

pub async fn serve_log(
    request: PageRequest,
    path: web::Path<(String, String, u32, String)>,
    file_query: web::Query<FileContentQuery>,
) -> HttpResponse {
    let (job, task, number, name) = path.into_inner();
    let engine = &request.console.api.engine;
    let caller = &request.visitor.caller;

    let log = match request.app_data::<HostFiles>() {
        Some(hosts) => {
            task_history::read_log(engine, &hosts, caller, (&job, &task), number, &name).await
        }
        None => Err(Code::InternalError.into()),
    };
    match log {
        Ok(mut log) => {
            if log_redaction::applies(&request, &name) {
                log_redaction::mask(&mut log);
            }
            task_files::respond_with_log(&name, log, &file_query)
        }
        Err(error) => task_files::respond_with_error(&error, &file_query),
    }
}

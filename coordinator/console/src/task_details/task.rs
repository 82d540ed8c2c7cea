//! The task page: why the task waits or how it ended, its log and files, and its settings.

use super::task_attempts::TaskAttempts;
use super::task_files::{self, LogState, TaskFileEntry};
use crate::PageRequest;
use crate::file_storage::results::{ResultFile, ResultLocation, preview};
use crate::format::{self, DisplayState, state};
use crate::job_control::retry;
use crate::job_control::retry::Retryable;
use crate::job_status::job_labels;
use crate::job_status::specs;
use crate::job_status::specs::SpecRedaction;
use crate::layout::{FormAction, HtmlPage, button, main_button};
use crate::page_url::{PageUrl, link};
use crate::task_details::{task_charts, task_inputs};
use lote_api::job_status::inspect_job_and_task::TaskInspection;
use lote_api::task_details::resource_usage::MachineUse;
use lote_coordinator::api::batch::operations::Operation;
use lote_coordinator::api::error::Error;
use lote_coordinator::api::native::job_status::inspect::inspect_task;
use lote_coordinator::api::native::task_details::resource_usage;
use lote_coordinator::auth::rights::Right;
use lote_coordinator::node_files::HostFiles;
use lote_types::format::size;
use lote_types::model::{JobId, JobState, OutputTo, TaskId, TaskState};
use maud::{Markup, html};
use serde_json::Value;

/// Maximum number of files listed.
const FILES_MAX: usize = 200;
/// The task settings shown, most frequently needed first.
const SHOWN_PROPERTIES: [&str; 12] = [
    "containerSettings",
    "environmentSettings",
    "resourceFiles",
    "outputFiles",
    "constraints",
    "requiredSlots",
    "userIdentity",
    "dependsOn",
    "exitConditions",
    "multiInstanceSettings",
    "applicationPackageReferences",
    "authenticationTokenSettings",
];

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub async fn page(
    request: &PageRequest,
    address: &PageUrl,
    job: &str,
    task: &str,
) -> Option<HtmlPage> {
    if let Err(error) = request.check(Right::Read, job) {
        return Some(HtmlPage::new(
            task,
            vec![("closed", html! { h1 { (task) } p.note { (error.detail) } })],
        ));
    }

    let account = request.visitor.caller.account;
    let caller = &request.visitor.caller;
    let details = inspect_task(&request.console.status, caller, job, task, true).await.ok()?;
    let spec = request.perform(Operation::TaskGet, &[job, task], &Value::Null).await.ok()?;
    let log_state = LogState::find(request, job, task)?;
    let files = if log_state.is_waiting() {
        Ok((Vec::new(), false))
    } else {
        task_files::list(request, job, task, "", FILES_MAX).await
    };
    let is_running = details.task.state == TaskState::Running;
    let (key, is_over) = request.console.api.engine.read(|cluster| {
        let run = cluster.job_by_id(account, &JobId::new(job).ok()?)?;
        Some((run.key, run.takes_tasks().is_err()))
    })?;
    let kind = DisplayState::from_view(&details.task);
    let state_label =
        if details.task.is_storing { format::STORING_LABEL } else { kind.label(is_over) };
    let redaction = SpecRedaction::for_job(request, key);

    let is_selected = |file: &&TaskFileEntry| file.name == address.get("file");
    let selected = files.as_ref().ok().and_then(|(files, _)| files.iter().find(is_selected));
    let selected = selected.map(|file| {
        let location = ResultLocation::Task { job: job.to_owned(), task: task.to_owned() };
        ResultFile::new(location, file.name.clone(), file.length)
    });

    let name = task_inputs::name_by_id(request, job, task);
    let output_to = details.task.output_to.as_deref().cloned();
    let attempts = TaskAttempts::read(request, job, task);
    let picked = attempts.picked(address);
    let mut sections = vec![
        (
            "head",
            render_head(request, redaction, job, task, &details, &state(kind.name(), state_label)),
        ),
        ("use", render_usage(request, (job, task)).await),
        ("charts", task_charts::render(request, picked.or(attempts.current())).await),
        ("attempts", attempts.render_table(address, redaction)),
        (
            "log",
            html! {
                (render_output_note(output_to))
                @match picked {
                    Some(picked) => (attempts.render_log(&picked.attempt)),
                    None => (task_files::render_log(job, task, &name, &log_state)),
                }
            },
        ),
        ("files", render_files(address, job, task, &files)),
        ("made", render_settings(redaction, &spec)),
    ];

    // A task that is not running writes nothing, so live updates do not read its file again.
    if is_running || !request.wants_event_stream() {
        let preview = match &selected {
            Some(file) => preview::render(request, file).await,
            None if files.is_err() || address.get("file").is_empty() => html! {},
            None => html! { p.warning { "There is no file " (address.get("file")) "." } },
        };
        sections.insert(6, ("file", preview));
    }

    Some(HtmlPage::new(format!("{name} of {}", job_labels::title(request, job)), sections))
}

/// The retry that has the task's latest attempt, unless that is `run` itself.
fn find_later_run(request: &PageRequest, run: &str, task: &str) -> Option<JobId> {
    request.console.api.engine.read(|cluster| {
        let run = cluster.job_by_id(request.visitor.caller.account, &JobId::new(run).ok()?)?;
        let latest = cluster.latest_task(run.first_run(), &TaskId::new(task).ok()?)?;
        let latest_run = cluster.job(latest.job)?;
        (latest_run.key > run.key).then(|| latest_run.id.clone())
    })
}

fn render_head(
    request: &PageRequest,
    redaction: SpecRedaction,
    job: &str,
    task: &str,
    details: &TaskInspection,
    status: &Markup,
) -> Markup {
    let targets = [("job", job), ("task", task)];
    let action = |kind, confirmation| FormAction { kind, targets: &targets, confirmation };

    let is_over = details.task.state == TaskState::Completed;
    let failure = details.task.failure.as_ref().map(ToString::to_string).unwrap_or_default();
    let exit_code = details
        .attempts
        .last()
        .and_then(|last| last.exit_code)
        .filter(|_| details.task.failure_code() == "FailureExitCode");
    let retryable = Retryable::for_job(request, job);
    let later_run = find_later_run(request, job, task);
    let can_repeat = is_over && !failure.is_empty() && later_run.is_none();
    let is_job_over = matches!(
        details.job_state.known(),
        Some(JobState::Terminating | JobState::Completed | JobState::Deleting)
    );

    html! {
        div.head {
            h1 {
                a href=(link(&["jobs", job])) { (job_labels::label(request, job)) }
                " › " (task_inputs::name_by_id(request, job, task))
            }
            p.note {
                (status) " · pool " a href=(link(&["pools", &details.pool])) { (details.pool) }
            }
            div.deeds {
                @if can_repeat && retryable.includes_failed() {
                    (main_button(request, format::RETRY, &action("task-again", None)))
                }
                @if !is_over && !is_job_over {
                    @if retryable == Retryable::All {
                        (button(
                            request,
                            format::RETRY_RUNNING,
                            &action("task-again", Some(format::RETRY_CONFIRMATION))
                        ))
                    }
                    (button(request, format::CANCEL, &action("task-end", Some("Cancel the task?"))))
                }
            }
        }
        @if can_repeat && retryable == Retryable::None {
            @let job = job_labels::argument(request, job);
            (retry::render_command_hint(request, &format!("{job} --tasks {task}")))
        }
        @if let Some(run) = &later_run {
            p.note {
                "This task has been run again since. "
                a href=(link(&["jobs", run.as_str(), task])) { "Show its latest run" }
            }
        }
        @if let Some(code) = exit_code { p.warning { "The task ended with exit code " (code) "." } }
        @else if !failure.is_empty() {
            p.warning { (format::sentence(&redaction.redact(&failure))) }
        }
        @if let Some(reason) = &details.waits_because {
            @let reason = &job_labels::reword(request, reason);
            @if is_job_over { p.warning { "It never ran: " (format::sentence(reason)) "." } }
            @else { p.warning { "The task is waiting: " (format::sentence(reason)) } }
        }
        @if let Some(reason) = &details.waits_for_ever {
            p.warning { "The task will never start: " (format::sentence(reason)) }
        }
    }
}

/// Names the files that the task writes its output to instead of its log, if any.
pub fn render_output_note(output_to: Option<OutputTo>) -> Markup {
    html! {
        @if let Some(output_to) = output_to {
            p.note { "This task's output is redirected: " (output_to.describe()) "." }
        }
    }
}

/// Renders the current resource use of a running task.
pub async fn render_usage(request: &PageRequest, task: (&str, &str)) -> Markup {
    let Some(hosts) = request.app_data::<HostFiles>() else { return html! {} };
    let machines = resource_usage::measure_task(
        &request.console.api.engine,
        &hosts,
        request.visitor.caller.account,
        task,
    )
    .await;
    let lines: Vec<String> = machines.iter().flatten().flat_map(MachineUse::lines).collect();
    html! {
        @if !lines.is_empty() {
            h2 { "In use now" }
            ul { @for line in lines { li { (line) } } }
        }
    }
}

fn render_files(
    address: &PageUrl,
    job: &str,
    task: &str,
    files: &Result<(Vec<TaskFileEntry>, bool), Error>,
) -> Markup {
    let selected = address.get("file");
    html! {
        h2 { "Files" }
        @match files {
            Err(error) => { p { (format::error_text(error)) } }
            Ok((files, has_more)) => {
                @if files.is_empty() { p { "None." } }
                ul.files {
                    @for TaskFileEntry { name, length, .. } in files {
                        li {
                            a href=(format!("{}#file", address.with(&[("file", name)])))
                                aria-current=[(selected == name).then_some("true")]
                            {
                                (name)
                            }
                            " " span.note { (size(*length)) }
                        }
                    }
                }
                @if *has_more {
                    p.note {
                        "The task has more files: "
                        code { "lote job files " (job) " " (task) }
                        " lists them."
                    }
                }
            }
        }
    }
}

fn render_settings(redaction: SpecRedaction, spec: &Value) -> Markup {
    html! {
        h2 { "Command" }
        pre { (redaction.redact(text(&spec["commandLine"]))) }
        details {
            summary { "All settings" }
            (specs::render(redaction, spec, &SHOWN_PROPERTIES))
        }
    }
}

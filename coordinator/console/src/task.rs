//! The task page: why the task waits or how it ended, its log and files, and its settings.

use super::address::{Address, link};
use super::files::{self, Listed};
use super::jobs::is_over;
use super::layout::{FormAction, Page, button, main_button};
use super::results::{Made, ResultLocation, look};
use super::retry::{self, Retryable};
use super::specs::{self, SpecRedaction};
use super::words::{self, Kind, state};
use super::{PageRequest, inputs};
use lote_api::inspect::{AttemptDetails, TaskDetails};
use lote_api::measured::MachineUse;
use lote_api::wording;
use lote_coordinator::api::batch::errors::Error;
use lote_coordinator::api::batch::operations::Operation;
use lote_coordinator::api::native::inspect::whole_task;
use lote_coordinator::api::native::measured;
use lote_coordinator::auth::rights::Right;
use lote_coordinator::node_files::HostFiles;
use lote_types::model::{JobId, JobState, OutputTo, TaskId, TaskState};
use lote_types::words::size;
use maud::{Markup, html};
use serde_json::Value;

/// Maximum number of files listed.
const FILES: usize = 200;
/// The task settings shown, most frequently needed first.
const MADE_WITH: [&str; 12] = [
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

pub async fn page(ask: &PageRequest, address: &Address, job: &str, task: &str) -> Option<Page> {
    if let Err(why) = ask.check(Right::Read, job) {
        return Some(Page::new(
            task,
            vec![("closed", html! { h1 { (task) } p.note { (why.detail) } })],
        ));
    }

    let account = ask.visitor.caller.account;
    let facts = whole_task(&ask.console.watch, &ask.visitor.caller, job, task).await.ok()??;
    let spec = ask.perform(Operation::TaskGet, &[job, task], &Value::Null).await.ok()?;
    let files = files::list(ask, (job, task), "", FILES).await;
    let is_running = facts.state == TaskState::Running;
    let (key, kind, word) = ask.console.api.engine.read(|cluster| {
        let job = cluster.job_by_id(account, &JobId::new(job).ok()?)?;
        let kind = Kind::of(cluster.task_by_id(job.key, &TaskId::new(task).ok()?)?);
        Some((job.key, kind, kind.word(is_over(job))))
    })?;
    let veil = SpecRedaction::of_job(ask, key);

    let named = |file: &&Listed| file.name == address.get("file");
    let chosen = files.as_ref().ok().and_then(|(files, _)| files.iter().find(named));
    let chosen = chosen.map(|file| {
        let place = ResultLocation::Task { job: job.to_owned(), task: task.to_owned() };
        Made::new(place, file.name.clone(), file.length)
    });

    let name = inputs::name_by_id(ask, job, task);
    let output_to = serde_json::from_value(spec[OutputTo::MEMBER].clone()).ok();
    let mut sections = vec![
        ("head", head((ask, veil), (job, task), &facts, &state(kind.name(), word))),
        ("use", in_use(ask, (job, task)).await),
        ("attempts", attempts(&facts.attempts)),
        ("log", html! { (elsewhere(output_to)) (files::log(job, task, &name, is_running)) }),
        ("files", listed(address, (job, task), &files)),
        ("made", made(veil, &spec)),
    ];

    // A task that is not running writes nothing, so live updates do not read its file again.
    if is_running || !ask.follows() {
        let shown = match &chosen {
            Some(made) => look::shown(ask, made).await,
            None if files.is_err() || address.get("file").is_empty() => html! {},
            None => html! { p.warning { "There is no file " (address.get("file")) "." } },
        };
        sections.insert(5, ("file", shown));
    }

    Some(Page::new(format!("{name} of {job}"), sections))
}

fn head(
    (ask, veil): (&PageRequest, SpecRedaction),
    (job, task): (&str, &str),
    facts: &TaskDetails,
    standing: &Markup,
) -> Markup {
    let names = [("job", job), ("task", task)];
    let deed = |what, asks| FormAction { what, names: &names, asks };

    let is_over = facts.state == TaskState::Completed;
    let failure = facts.failure.as_deref().unwrap_or_default();
    let exit_code = facts
        .attempts
        .last()
        .and_then(|last| last.exit_code)
        .filter(|_| failure.starts_with("FailureExitCode"));
    let retryable = Retryable::of(ask, job);
    let has_failed = is_over && !failure.is_empty();
    let is_job_over = matches!(
        facts.job_state.known(),
        Some(JobState::Terminating | JobState::Completed | JobState::Deleting)
    );

    html! {
        div.head {
            h1 { a href=(link(&["jobs", job])) { (job) } " › " (inputs::name_by_id(ask, job, task)) }
            p.note { (standing) " · pool " a href=(link(&["pools", &facts.pool])) { (facts.pool) } }
            div.deeds {
                @if has_failed && retryable != Retryable::None { (main_button(ask, words::RETRY, &deed("task-again", None))) }
                @if !is_over && !is_job_over {
                    @if retryable == Retryable::All { (button(ask, words::RETRY_RUNNING, &deed("task-again", Some(words::ASKS_RETRY)))) }
                    (button(ask, words::CANCEL, &deed("task-end", Some("Cancel the task?"))))
                }
            }
        }
        @if has_failed && retryable == Retryable::None { (retry::command(ask, &format!("{job} --tasks {task}"))) }
        @if let Some(code) = exit_code { p.warning { "The task ended with exit code " (code) "." } }
        @else if !failure.is_empty() { p.warning { (words::sentence(&veil.text(failure))) } }
        @if let Some(why) = &facts.waits_because {
            @if is_job_over { p.warning { "It never ran: " (words::sentence(why)) "." } }
            @else { p.warning { "It waits: " (words::sentence(why)) } }
        }
        @if let Some(why) = &facts.waits_for_ever { p.warning { "It will never start: " (words::sentence(why)) } }
    }
}

/// Names the files that the task writes its output to instead of its log, if any.
pub fn elsewhere(to: Option<OutputTo>) -> Markup {
    html! { @if let Some(to) = to { p.note { "This task writes to files of its user: " (to.said()) "." } } }
}

/// Renders the current resource use of a running task.
pub async fn in_use(ask: &PageRequest, task: (&str, &str)) -> Markup {
    let Some(hosts) = ask.part::<HostFiles>() else { return html! {} };
    let machines =
        measured::of_task(&ask.console.api.engine, &hosts, ask.visitor.caller.account, task).await;
    let lines: Vec<String> = machines.iter().flatten().flat_map(MachineUse::lines).collect();
    html! {
        @if !lines.is_empty() {
            h2 { "In use now" }
            ul { @for line in lines { li { (line) } } }
        }
    }
}

fn attempts(attempts: &[AttemptDetails]) -> Markup {
    let moment = |at: &Option<String>| {
        at.as_deref().and_then(lote_types::model::Timestamp::parse).map(words::moment)
    };

    html! {
        h2 { "Attempts" }
        @if attempts.is_empty() { p { "None yet." } }
        @else {
            table {
                thead { tr { th.number { "No." } th { "Node" } th { "Began" } th { "Ended" } th { "Outcome" } th.number { "Exit code" } th.number { "Peak memory" } } }
                tbody {
                    @for attempt in attempts.iter().rev() {
                        tr {
                            td.number { (attempt.attempt) }
                            td { (wording::node(&attempt.node)) }
                            td { @if let Some(at) = moment(&attempt.started) { (at) } }
                            td { @if let Some(at) = moment(&attempt.ended) { (at) } }
                            td { (attempt.outcome) }
                            td.number { @if let Some(code) = attempt.exit_code { (code) } }
                            td.number { (attempt.peak_memory.as_deref().unwrap_or_default()) }
                        }
                    }
                }
            }
            @if attempts.len() > 1 { p.note { "Each attempt begins in an empty folder. The log and the files are those of the latest." } }
        }
    }
}

fn listed(
    address: &Address,
    (job, task): (&str, &str),
    files: &Result<(Vec<Listed>, bool), Error>,
) -> Markup {
    let here = address.get("file");
    html! {
        h2 { "Files" }
        @match files {
            Err(error) => { p { (error.text()) } }
            Ok((files, has_more)) => {
                @if files.is_empty() { p { "None." } }
                ul.files {
                    @for Listed { name, length, .. } in files {
                        li {
                            a href=(format!("{}#file", address.with(&[("file", name)]))) aria-current=[(here == name).then_some("true")] { (name) }
                            " " span.note { (size(*length)) }
                        }
                    }
                }
                @if *has_more { p.note { "There are more: " code { "lote job files " (job) " " (task) } " lists them." } }
            }
        }
    }
}

fn made(veil: SpecRedaction, spec: &Value) -> Markup {
    html! {
        h2 { "Command" }
        pre { (veil.text(text(&spec["commandLine"]))) }
        details {
            summary { "All settings" }
            (specs::shown(veil, spec, &MADE_WITH))
        }
    }
}

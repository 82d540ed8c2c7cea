//! A job's command, resources and times, and the view of a job that has one task.

use super::specs::SpecRedaction;
use crate::PageRequest;
use crate::page_url::link;
use crate::task_details::task_attempts::TaskAttempts;
use crate::task_details::task_files::LogState;
use crate::task_details::{task, task_charts, task_files};
use lote_api::job_status::job_overview::JobOverview;
use lote_api::stored_jobs::BASH_PREFIX;
use lote_coordinator::api::native::job_status::job_overview;
use lote_coordinator::api::native::task_details::resource_usage;
use lote_core::state::Cluster;
use lote_types::model::{JobKey, TaskKey};
use maud::{Markup, html};

const LINE_BYTES_MAX: usize = 1_000;

/// Reads a job's overview, with the secrets in its URLs hidden. It is empty if the job has just
/// been deleted.
pub fn read(request: &PageRequest, job: JobKey) -> JobOverview {
    let mut job_overview =
        job_overview::with_silent_machine(&request.console.api, &request.visitor.caller, job)
            .unwrap_or_default();
    // A visitor who may not read the job gets no command.
    if job_overview.command.is_some()
        && let Some(line) = request.console.api.engine.read(|cluster| stage_line(cluster, job))
    {
        job_overview.command_template = Some(line);
    }

    let redaction = SpecRedaction::for_job(request, job);
    let JobOverview { command, command_template, last_error, .. } = &mut job_overview;
    for text in [command, command_template, last_error].into_iter().flatten() {
        *text = redaction.redact(text).into_owned();
    }
    job_overview
}

/// The line of a stage as it was last given to `lote make`, unless it is too long to show whole.
fn stage_line(cluster: &Cluster, job: JobKey) -> Option<String> {
    let mut submissions = cluster.runs(job).filter(|run| run.key == job || run.spec.is_resumed);
    let [shell, _, text] = &submissions.next_back()?.spec.stored.as_ref()?.command[..] else {
        return None;
    };

    let line = text.strip_prefix(BASH_PREFIX)?;
    (shell == "bash" && line.len() <= LINE_BYTES_MAX).then(|| line.to_owned())
}

/// Renders the overview. A job of several tasks shows only what they share: its tables have the
/// rest.
pub fn render(job_overview: &JobOverview, has_one_task: bool) -> Markup {
    let mut job_overview = job_overview.clone();
    if !has_one_task {
        job_overview = JobOverview {
            command: job_overview.command,
            command_template: job_overview.command_template,
            folder: job_overview.folder,
            resources: job_overview.resources,
            time_limit_ms: job_overview.time_limit_ms,
            deadline_in_ms: job_overview.deadline_in_ms,
            max_failures: job_overview.max_failures,
            has_reached_max_failures: job_overview.has_reached_max_failures,
            silent_machine: job_overview.silent_machine,
            ..JobOverview::default()
        };
    }

    html! {
        dl.facts.brief[!has_one_task] {
            @for (label, value) in job_overview.facts() {
                div data-fact=(label) { dt { (label) } dd { (value) } }
            }
        }
    }
}

/// The latest run of a job's only task.
pub struct OnlyTask {
    key: TaskKey,
    run: String,
    id: String,
    log: LogState,
    has_started: bool,
    /// Whether the job was submitted whole. Azure's interface adds tasks one by one, so its jobs
    /// keep their table.
    pub is_complete_job: bool,
}

impl OnlyTask {
    pub fn for_job(request: &PageRequest, job: JobKey) -> Option<OnlyTask> {
        request.console.api.engine.read(|cluster| {
            let job = cluster.job(job)?;
            let task = job_overview::only_task(cluster, job)?;
            Some(OnlyTask {
                key: task.key,
                run: cluster.job(task.job)?.id.to_string(),
                id: task.id.to_string(),
                log: LogState::of(task),
                has_started: task.started.is_some(),
                is_complete_job: job.spec.faults.is_native() && !job.spec.is_partial,
            })
        })
    }

    /// Renders the task's use of resources, and its log.
    pub async fn sections(&self, request: &PageRequest) -> [(&'static str, Markup); 3] {
        let engine = &request.console.api.engine;
        let account = request.visitor.caller.account;
        let usage = match resource_usage::job_usage(engine, account, &self.run) {
            Ok(usage) if usage.measured > 0 => {
                html! { h2 { "Resource usage" } p { "The job " (usage) "." } }
            }
            _ => task::render_usage(request, (&self.run, &self.id)).await,
        };

        let output_to =
            engine.task_spec(account, self.key).ok().flatten().and_then(|spec| spec.output_to());
        let attempts = TaskAttempts::read(request, &self.run, &self.id);
        let charts = task_charts::render(request, attempts.current()).await;
        let log = html! {
            (attempts.render_earlier(SpecRedaction::for_visitor(request)))
            (task::render_output_note(output_to))
            @if self.has_started {
                (task_files::render_log(&self.run, &self.id, "Log", &self.log))
            }
            p {
                a href=(link(&["jobs", &self.run, &self.id])) {
                    "Attempts, files and settings of the task"
                }
            }
        };
        [("use", usage), ("charts", charts), ("log", log)]
    }
}

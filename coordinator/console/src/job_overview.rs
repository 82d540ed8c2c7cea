//! A job's command, resources and times, and the view of a job that has one task.

use super::address::link;
use super::specs::SpecRedaction;
use super::{PageRequest, files, task};
use lote_api::overview::JobOverview;
use lote_coordinator::api::native::{measured, overview};
use lote_types::model::{JobKey, TaskKey, TaskState};
use maud::{Markup, html};

/// Reads a job's overview, with the secrets in its URLs hidden. It is empty if the job has just
/// been deleted.
pub fn read(ask: &PageRequest, job: JobKey) -> JobOverview {
    let mut facts =
        overview::of_job(&ask.console.api.engine, &ask.visitor.caller, job).unwrap_or_default();
    let veil = SpecRedaction::of_job(ask, job);
    for text in [&mut facts.command, &mut facts.last_error].into_iter().flatten() {
        *text = veil.text(text).into_owned();
    }
    facts
}

/// Renders the facts. A job of several tasks shows only what they share: its tables have the rest.
pub fn shown(facts: &JobOverview, has_one_task: bool) -> Markup {
    let mut facts = facts.clone();
    if !has_one_task {
        let JobOverview { command, folder, resources, time_limit_ms, .. } = facts;
        facts = JobOverview { command, folder, resources, time_limit_ms, ..JobOverview::default() };
    }

    html! {
        dl.facts.brief[!has_one_task] {
            @for (label, value) in facts.facts() { div data-fact=(label) { dt { (label) } dd { (value) } } }
        }
    }
}

/// The latest run of a job's only task.
pub struct OnlyTask {
    key: TaskKey,
    run: String,
    id: String,
    state: TaskState,
    has_started: bool,
    /// Whether the job was submitted whole. Azure's interface adds tasks one by one, so its jobs
    /// keep their table.
    pub stays_alone: bool,
}

impl OnlyTask {
    pub fn of(ask: &PageRequest, job: JobKey) -> Option<OnlyTask> {
        ask.console.api.engine.read(|cluster| {
            let job = cluster.job(job)?;
            let task = overview::only_task(cluster, job)?;
            Some(OnlyTask {
                key: task.key,
                run: cluster.job(task.job)?.id.to_string(),
                id: task.id.to_string(),
                state: task.state(),
                has_started: task.started.is_some(),
                stays_alone: job.spec.faults.is_native() && !job.spec.is_partial,
            })
        })
    }

    /// Renders the task's use of resources, and its log.
    pub async fn sections(&self, ask: &PageRequest) -> [(&'static str, Markup); 2] {
        let engine = &ask.console.api.engine;
        let account = ask.visitor.caller.account;
        let used = match measured::of_job(engine, account, &self.run) {
            Ok(used) if used.measured > 0 => html! { h2 { "Use" } p { "It " (used) "." } },
            _ => task::in_use(ask, (&self.run, &self.id)).await,
        };

        let output_to =
            engine.task_spec(account, self.key).ok().flatten().and_then(|spec| spec.output_to());
        let log = html! {
            (task::elsewhere(output_to))
            @if self.has_started { (files::log(&self.run, &self.id, "Log", self.state == TaskState::Running)) }
            p { a href=(link(&["jobs", &self.run, &self.id])) { "Attempts, files and settings of the task" } }
        };
        [("use", used), ("log", log)]
    }
}

//! The page of one job: task counts, failure reasons, and a filtered task table with the selected
//! task's log beside it.

use super::job_overview::{self, OnlyTask};
use super::jobs::{blocked_reason, estimate_time_left};
use super::shown_job::ShownJob;
use super::wait_reasons::PageForecast;
use super::{job_labels, pipeline_graph};
use crate::PageRequest;
use crate::file_storage::results;
use crate::format::{self, DisplayState, count, timestamp};
use crate::forms::{NotCopyable, copy_job};
use crate::job_control::job_resources;
use crate::job_control::retry;
use crate::job_control::retry::Retryable;
use crate::job_status::{job_charts, job_failures, job_tabs, stored_job_warnings};
use crate::layout::{FormAction, HtmlPage, button, form, main_button};
use crate::page_url::{PageUrl, encode, link};
use crate::task_details::job_tasks;
use crate::task_details::job_tasks::TaskFilter;
use lote_api::actions::outcomes;
use lote_api::task_details::resource_usage::SEES_NO_GPU_NOTE;
use lote_coordinator::api::native::job_status::gpu_notes::has_task_without_gpu;
use lote_coordinator::api::native::job_status::inspect::results_report;
use lote_coordinator::api::native::job_status::job_names;
use lote_coordinator::api::native::job_status::job_overview::chosen_name;
use lote_coordinator::auth::rights::Right;
use lote_core::state::{Cluster, JobRecord};
use lote_types::model::{JobId, JobKey, JobState, Timestamp};
use lote_types::spec::JobSpec;
use maud::{Markup, html};
use std::slice;
use std::sync::Arc;

/// The head of the page links to this many of the latest retries.
const LINKED_RETRIES_MAX: usize = 3;

/// The data from which the sections of the job page are rendered.
struct JobPageContext<'a> {
    request: &'a PageRequest,
    address: &'a PageUrl,
    cluster: &'a Cluster,
    job: &'a ShownJob,
    /// The job's current run, whose settings the buttons and forms change.
    run: &'a JobRecord,
    outlook: &'a PageForecast<'a>,
    retryable: Retryable,
    /// Whether the page shows the job's only task instead of a table.
    is_single: bool,
    /// Whether the visitor can run the job again; `None` if the visitor can start no job.
    copy: Option<Result<(), NotCopyable>>,
}

pub async fn page(request: &PageRequest, address: &PageUrl, id: &str) -> Option<HtmlPage> {
    let id = JobId::new(id).ok()?;
    let now = (request.console.api.clock)();
    let engine = &request.console.api.engine;
    let (name, key, spec) = engine.read(|cluster| {
        let job = cluster.job_by_id(request.visitor.caller.account, &id)?;
        Some((job.id.to_string(), job.key, Arc::clone(&job.spec)))
    })?;

    let former_tasks = &request.console.former_tasks;
    if request.wants_event_stream() {
        former_tasks.refresh(request, &[key]).await;
    } else {
        former_tasks.reload(request, key).await;
    }
    let job = &ShownJob::find(request, key)?;
    job_charts::refresh_strips(&request.console, slice::from_ref(job)).await;
    let outlook = PageForecast::new(request, now);
    let retryable = Retryable::for_job(request, &name);
    let copy = if request.may_add() { copy_job(request, &id).ok() } else { None };
    let copy = copy.map(|original| original.map(drop));
    let only_task = OnlyTask::for_job(request, key);
    let overview_html =
        job_overview::render(&job_overview::read(request, key), only_task.is_some());
    // An address that picks a task is a link into the table.
    let single = only_task.filter(|task| task.is_complete_job && address.get("task").is_empty());

    // Each section takes the read lock separately, so that other requests do not wait for the whole
    // page.
    let section = |render: fn(&JobPageContext) -> Markup| {
        engine.read(|cluster| {
            Some(render(&JobPageContext {
                request,
                address,
                cluster,
                job,
                run: job.current_run(cluster)?,
                outlook: &outlook,
                retryable,
                copy,
                is_single: single.is_some(),
            }))
        })
    };
    let progress = html! {
        @if address.get("view").is_empty() { (overview_html) }
        (section(|view| view.progress())?)
        @match has_task_without_gpu(engine, key) {
            Ok(true) => { p.warning { (format::sentence(SEES_NO_GPU_NOTE)) } }
            Ok(false) => {}
            Err(error) => { p.warning { (format::error_text(&error.into())) } }
        }
        (outlook.render_next_start(key).await)
        (section(|view| view.change_forms())?)
    };

    let mut sections = vec![("head", section(|view| view.head())?), ("progress", progress)];
    if let Err(error) = request.check(Right::Read, id.as_str()) {
        let reason = job_labels::reword(request, &error.detail);
        sections.push(("closed", html! { p.note { (reason) } }));
        let page = HtmlPage::new(job_labels::title(request, id.as_str()), sections);
        return Some(HtmlPage { layout: "closed", ..page });
    }

    if spec.stored.is_some() && ["", "results"].contains(&address.get("view")) {
        sections.push(("warnings", stored_job_warnings::render(request, key, &name).await));
    }

    match address.get("view") {
        "" if let Some(task) = &single => sections.extend(task.sections(request).await),
        "" => {
            sections.push(("map", section(|view| view.grid())?));
            sections.push(("failures", job_failures::render(request, address, job, retryable)));
            let (list, picked) = job_tasks::render(request, address, job, retryable, now).await;
            sections.extend([("tasks", list), ("picked", picked)]);
        }
        "results" => {
            sections.push(("results", results::gallery::render(request, address, job).await))
        }
        "times" => sections.push((
            "times",
            html! {
                h2 { "When tasks ran, by machine" }
                (job_charts::render_times(request, key, now).await)
            },
        )),
        "graph" => sections.push(("graph", graphs(request, key, &spec).await)),
        "events" => sections.push(("events", job_tabs::events(request, &id))),
        "settings" => sections.push(("settings", job_tabs::settings(request, &id).await)),
        _ => return None,
    }

    let layout = if single.is_some() { "one task" } else { "table" };
    Some(HtmlPage { layout, ..HtmlPage::new(job_labels::title(request, &name), sections) })
}

/// Renders a stored job's pipeline, and the dependencies between the job's own tasks.
async fn graphs(request: &PageRequest, job: JobKey, spec: &JobSpec) -> Markup {
    html! {
        @if spec.stored.is_some() { (pipeline_graph::render(request, job).await) }
        @if spec.uses_task_dependencies {
            h2 { "Dependencies" }
            (job_charts::render_graph(&request.console, job).await)
        } @else if spec.stored.is_none() {
            h2 { "Dependencies" }
            p { "No task of this job depends on another." }
        }
    }
}

impl JobPageContext<'_> {
    fn id(&self) -> &str {
        self.job.id()
    }

    /// Whether a hold would keep any task from starting. It leaves running tasks alone. A job of
    /// Azure's interface may get more tasks at any time.
    fn has_tasks_to_start(&self) -> bool {
        let run = self.run;
        let may_get_more = !run.spec.faults.is_native() || run.spec.is_partial;
        may_get_more || self.job.view.active > 0 || self.cluster.array_left(run.key) > 0
    }

    /// Renders the button for `lote retry`. It asks first if that would also run tasks that were
    /// stopped on purpose.
    fn retry_button(&self) -> Markup {
        let tally = self.job.tally();
        let targets = [("job", self.id())];
        let action = |confirmation| FormAction { kind: "retry", targets: &targets, confirmation };

        let mut kinds = vec![DisplayState::Failed, DisplayState::Cancelled];
        kinds.extend(tally.is_over.then_some(DisplayState::Waiting));
        let total: u64 = kinds.iter().map(|kind| tally.count(*kind)).sum();
        if total == tally.failed() {
            let label = format!("{} {}", format::RETRY, tally.describe(DisplayState::Failed));
            return main_button(self.request, &label, &action(None));
        }

        let tasks = format::counted(total, "task");
        let question = format!("Run {tasks} again ({})?", tally.summarise(&kinds));
        button(self.request, &format!("{} {tasks} …", format::RETRY), &action(Some(&question)))
    }

    /// Renders the buttons for `lote job hold` and `lote job release`.
    fn start_buttons(&self) -> Markup {
        let start = self.cluster.start_conditions(self.run);
        let targets = [("job", self.id())];
        let action = |kind, confirmation| FormAction { kind, targets: &targets, confirmation };
        let question = "Start the job now, without waiting for other jobs or for its begin time?";

        html! {
            @if !start.is_held() && self.has_tasks_to_start() {
                (button(self.request, "Hold", &action("hold", None)))
            }
            @if start.has_hold() {
                (button(self.request, "Release", &action("release", None)))
            } @else if !start.is_empty() {
                (button(self.request, "Start now …", &action("start-now", Some(question))))
            }
        }
    }

    fn delete_question(&self) -> String {
        let question = if self.job.view.retry_of.is_some() {
            "Delete only this retry? The earlier runs of its tasks will count again."
        } else if self.job.view.runs.len() == 1 {
            "Delete the job, with its tasks and their files?"
        } else if self.run.spec.stored.is_some() {
            "Delete the job and its retries, with their tasks and files?"
        } else {
            "Delete the job, with its tasks and their files? Its retries stay as jobs of their own."
        };

        let caller = &self.request.visitor.caller;
        let label = |job: &JobRecord| job_names::label(self.cluster, caller, job).to_string();
        let dependents = self.cluster.jobs_that_need(self.job.key);
        let dependents: Vec<String> = dependents.into_iter().map(label).collect();
        match outcomes::dependents_will_not_run(&self.label_of(self.id()), &dependents) {
            Some(warning) => format!("{question} Note that {warning}."),
            None => question.to_owned(),
        }
    }

    fn label_of(&self, id: &str) -> String {
        let label = job_names::label_by_id(self.cluster, &self.request.visitor.caller, id);
        label.map_or_else(|| id.to_owned(), |label| label.to_string())
    }

    fn head(&self) -> Markup {
        let request = self.request;
        let job = &self.job.view;
        let id = self.id();
        let failed = job.failed;
        let job_targets = [("job", id)];
        let action = |kind, confirmation| FormAction { kind, targets: &job_targets, confirmation };

        let name = chosen_name(&job.name);
        let hidden_retries = job.runs.len().saturating_sub(1 + LINKED_RETRIES_MAX);
        let is_deleting = job.state.known() == Some(JobState::Deleting);
        let delete_question = self.delete_question();

        let tab = |view: &str, text: &str| {
            let is_current = self.address.get("view") == view;
            let url = format!(
                "{}{}{view}",
                link(&["jobs", id]),
                if view.is_empty() { "" } else { "?view=" }
            );
            html! { a href=(url) aria-current=[is_current.then_some("page")] { (text) } }
        };

        html! {
            div.head {
                h1 { @if let Some(name) = name { (name) } @else { "@" (job.number) } }
                p.note {
                    @if name.is_some() { "@" (job.number) } @else { "id " (id) }
                    " · "
                    (self.job.render_status(self.cluster))
                    @if let Some(owner) = &job.owner { " · owner " (owner) }
                    " · pool " a href=(link(&["pools", &job.pool])) { (job.pool) }
                    " · priority " (job.priority)
                    " · created " (timestamp(Timestamp(job.created)))
                    @if let Some(ended) = job.ended { " · ended " (timestamp(Timestamp(ended))) }
                    @if let Some(first) = &job.retry_of {
                        " · retry of " a href=(link(&["jobs", first])) { (self.label_of(first)) }
                    }
                    @if hidden_retries > 0 {
                        " · " (format::counted(hidden_retries as u64, "earlier run"))
                    }
                    @for retry in job.runs.iter().skip(1 + hidden_retries) {
                        " · " a href=(link(&["jobs", &retry.id])) { (retry.id) }
                    }
                }
                div.deeds {
                    @if failed > 0 && self.retryable.includes_failed() { (self.retry_button()) }
                    @if !job.is_over() { (self.start_buttons()) }
                    @if !job.is_over() {
                        (button(
                            request,
                            format::CANCEL,
                            &action("end", Some("Cancel the job and its running tasks?")),
                        ))
                    }
                    @if self.copy == Some(Ok(())) {
                        a.button href=(format!("{}?like={}", link(&["new", "job"]), encode(id))) {
                            "Run again with changes"
                        }
                    }
                    @if !is_deleting {
                        (button(request, "Delete …", &action("delete", Some(&delete_question))))
                    }
                }
            }
            @if failed > 0 && self.retryable == Retryable::None && !is_deleting {
                (retry::render_command_hint(request, &format!("@{}", job.number)))
            }
            @if let Some(Err(obstacle)) = self.copy { p.note data-no-copy { (obstacle.text()) } }
            nav.tabs aria-label="Views of the job" {
                (tab("", if self.is_single { "Overview" } else { "Tasks" }))
                (tab("results", "Results"))
                @if !self.is_single { (tab("times", "Times")) }
                @if !self.is_single || self.run.spec.stored.is_some() { (tab("graph", "Graph")) }
                (tab("events", "Events")) (tab("settings", "Settings"))
            }
        }
    }

    /// Renders the task counts, which filter the table.
    fn counts(&self) -> Markup {
        let job = self.job;
        let active_filter = job_tasks::parse_filter(self.address, self.cluster, job);
        let tally = job.tally();
        let shows_table = self.address.get("view").is_empty();
        // An empty filter is shown only if tasks are likely to arrive in it.
        let is_visible = |kind: &DisplayState| match kind {
            _ if tally.count(*kind) > 0 => true,
            DisplayState::Done | DisplayState::Failed => true,
            DisplayState::Running | DisplayState::Waiting => !tally.is_over,
            DisplayState::Cancelled => false,
        };

        html! {
            @if !shows_table { (self.strip()) }
            nav.chips aria-label="Which tasks" {
                @for kind in DisplayState::ALL.into_iter().filter(is_visible) {
                    @let is_current = shows_table && active_filter == TaskFilter::State(kind);
                    a.(kind.name()) href=(self.filter_url(kind.name()))
                        aria-current=[is_current.then_some("true")]
                    {
                        (tally.describe(kind))
                    }
                }
                a href=(self.filter_url("all"))
                    aria-current=[
                        (shows_table && active_filter == TaskFilter::All).then_some("true")
                    ]
                {
                    "all"
                }
                @if let Some(estimate) = estimate_time_left(job, self.outlook.now) {
                    span.note { (estimate) }
                }
            }
        }
    }

    fn progress(&self) -> Markup {
        let job = self.job;
        let caller = &self.request.visitor.caller;
        let record = self.cluster.job(job.key);
        let results = record.and_then(|record| results_report(self.cluster, caller, record));

        html! {
            @if !self.is_single { (self.counts()) }
            @if let Some(report) = results {
                @for sentence in report.sentences(self.id()) {
                    p.warning { (format::sentence(&sentence)) }
                }
            }
            @if let Some(reason) = blocked_reason(self.cluster, caller, self.outlook, job) {
                p.warning {
                    @if !job.view.is_over() { "No task is running: " }
                    (format::sentence(&reason))
                }
            }
        }
    }

    /// Renders the forms that change an open job.
    fn change_forms(&self) -> Markup {
        let run = self.run;
        // Only an operator can raise a priority above 0.
        let priority_max = if self.request.visitor.caller.person.is_some() {
            run.spec.priority.max(0)
        } else {
            1_000
        };
        html! {
            @if self.request.visitor.may_act && !self.job.view.is_over() {
                div.changes {
                    details {
                        summary { "Priority" }
                        (form(
                            self.request,
                            &FormAction {
                                kind: "priority",
                                targets: &[("job", self.id())],
                                confirmation: None,
                            },
                            &html! {
                                label {
                                    "Priority, −1000 to " (priority_max) " "
                                    input type="number" name="priority"
                                        min="-1000" max=(priority_max) value=(run.spec.priority);
                                }
                                button { "Set" }
                            },
                        ))
                    }
                    (job_resources::render(self.request, self.id(), run))
                }
            }
        }
    }

    fn filter_url(&self, state: &str) -> String {
        self.address.with(&[
            ("state", state),
            ("group", ""),
            ("after", ""),
            ("task", ""),
            ("view", ""),
        ])
    }

    fn strip(&self) -> Markup {
        job_charts::render_strip(&self.request.console, self.job)
    }

    /// Renders the task grid, which the page's script draws; without JavaScript a one-line bar of
    /// the tasks is shown instead.
    fn grid(&self) -> Markup {
        let counts = self.job.view.counts();
        let shown = self.request.console.former_tasks.shown(self.cluster, self.job.key);
        let total = shown.count(self.cluster);
        // The page's script reloads the task grid whenever these counts change.
        let stamp = format!("{} {} {}", counts.succeeded, counts.failed, counts.running);
        let highlighted = match job_tasks::parse_filter(self.address, self.cluster, self.job) {
            TaskFilter::Group(group) => job_charts::group_letter(group),
            _ => None,
        };

        html! {
            @if total > 1 {
                h2 {
                    "All " (count(total as u64)) " tasks "
                    span.note { "Click a task to read its log. Shift-click to select a range." }
                }
                noscript { (self.strip()) }
                canvas.map data-map=(format!("/lote/ui/map/{}", crate::page_url::encode(self.id())))
                    data-stamp=(stamp) data-lit=[highlighted] height="120" role="img"
                    aria-label="All tasks in the order in which they were added, coloured by \
                                state; the list below has the same data" {}
                p.tip hidden {}
            }
        }
    }
}

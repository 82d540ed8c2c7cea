//! The page of one job: task counts, failure reasons, and a filtered task table with the selected
//! task's log beside it.

use super::address::{Address, encoded, link};
use super::forms::copy_of;
use super::job_overview::{self, OnlyTask};
use super::job_tasks::TaskFilter;
use super::jobs::{is_over, left, obstacle, sense, standing};
use super::layout::{FormAction, Page, button, form, main_button};
use super::retry::{self, Retryable};
use super::waiting::Outlook;
use super::words::{self, Kind, count, moment};
use super::{PageRequest, job_facts, job_failures, job_needs, job_tasks, map, results, runs};
use lote_coordinator::api::native::inspect::results_report;
use lote_coordinator::api::native::overview;
use lote_coordinator::auth::rights::Right;
use lote_core::state::{Cluster, JobRecord};
use lote_types::model::{JobId, JobState};
use maud::{Markup, html};

/// The data from which the sections of the job page are rendered.
struct View<'a> {
    ask: &'a PageRequest,
    address: &'a Address,
    cluster: &'a Cluster,
    job: &'a JobRecord,
    outlook: &'a Outlook<'a>,
    retryable: Retryable,
    /// Whether the page shows the job's only task instead of a table.
    is_single: bool,
    can_be_copied: bool,
}

pub async fn page(ask: &PageRequest, address: &Address, id: &str) -> Option<Page> {
    let id = JobId::new(id).ok()?;
    let now = (ask.console.api.clock)();
    let engine = &ask.console.api.engine;
    let (name, key, ties) = engine.read(|cluster| {
        let job = cluster.job_by_id(ask.visitor.caller.account, &id)?;
        Some((job.id.to_string(), job.key, job.spec.uses_task_dependencies))
    })?;

    map::prepare(&ask.console, &[key]).await;
    let outlook = Outlook::new(ask, now);
    let retryable = Retryable::of(ask, &name);
    let can_be_copied = ask.may_add() && matches!(copy_of(ask, &id), Ok(Ok(_)));
    let only_task = OnlyTask::of(ask, key);
    let facts = job_overview::shown(&job_overview::read(ask, key), only_task.is_some());
    // An address that picks a task is a link into the table.
    let single = only_task.filter(|task| task.stays_alone && address.get("task").is_empty());

    // Each section takes the read lock separately, so that other requests do not wait for the whole
    // page.
    let section = |make: fn(&View) -> Markup| {
        engine.read(|cluster| {
            let job = &cluster.with_retries(cluster.job_by_id(ask.visitor.caller.account, &id)?);
            Some(make(&View {
                ask,
                address,
                cluster,
                job,
                outlook: &outlook,
                retryable,
                can_be_copied,
                is_single: single.is_some(),
            }))
        })
    };
    let progress = html! {
        @if address.get("view").is_empty() { (facts) }
        (section(|view| view.progress())?)
        (outlook.of_job(key).await)
        (section(|view| view.changes())?)
    };

    let mut sections = vec![("head", section(|view| view.head())?), ("progress", progress)];
    if let Err(why) = ask.check(Right::Read, id.as_str()) {
        sections.push(("closed", html! { p.note { (why.detail) } }));
        return Some(Page::new(id.as_str(), sections));
    }

    match address.get("view") {
        "" if let Some(task) = &single => sections.extend(task.sections(ask).await),
        "" => {
            sections.push(("map", section(|view| view.map())?));
            sections.push(("failures", job_failures::shown(ask, address, key, retryable)));
            let (list, picked) = job_tasks::shown(ask, address, key, retryable, now).await;
            sections.extend([("tasks", list), ("picked", picked)]);
        }
        "results" => sections.push(("results", results::sheet::shown(ask, address, key).await)),
        "times" => sections.push((
            "times",
            html! { h2 { "When tasks ran, by machine" } (map::times(ask, key, now).await) },
        )),
        "graph" => sections.push((
            "graph",
            html! {
                h2 { "Dependencies" }
                @if ties { (map::graph(&ask.console, key).await) } @else { p { "No task of this job depends on another." } }
            },
        )),
        "events" => sections.push(("events", job_facts::events(ask, &id))),
        "settings" => sections.push(("settings", job_facts::settings(ask, &id).await)),
        _ => return None,
    }

    Some(Page::new(name, sections))
}

impl View<'_> {
    fn id(&self) -> &str {
        self.job.id.as_str()
    }

    fn head(&self) -> Markup {
        let ask = self.ask;
        let job = self.job;
        let id = self.id();
        let failed = job.counts.failed;
        let sense = sense(self.cluster, job);
        let names = [("job", id)];
        let of_run = [(
            "job",
            self.cluster.job(job.key).map_or(id, |job| self.cluster.current_run(job).id.as_str()),
        )];

        // The pause and cancel buttons act on the job's unfinished run.
        let deed = |what, asks| FormAction {
            what,
            names: if ["pause", "resume", "end"].contains(&what) { &of_run } else { &names },
            asks,
        };

        let first_run =
            self.cluster.job(job.key).and_then(|job| self.cluster.job(job.spec.retry_of?));
        let name = overview::name(self.cluster, &ask.visitor.caller, job);
        let is_deleted = job.state == JobState::Deleting;

        let tab = |view: &str, text: &str| {
            let is_here = self.address.get("view") == view;
            let url = format!(
                "{}{}{view}",
                link(&["jobs", id]),
                if view.is_empty() { "" } else { "?view=" }
            );
            html! { a href=(url) aria-current=[is_here.then_some("page")] { (text) } }
        };

        html! {
            div.head {
                h1 { (name.unwrap_or(id)) }
                p.note {
                    "@" (job.key.0) " · "
                    (standing(self.cluster, job))
                    @if let Some(owner) = self.cluster.owner(job.key) { " · owner " (owner) }
                    " · pool " a href=(link(&["pools", job.spec.pool.as_str()])) { (job.spec.pool) }
                    " · priority " (job.spec.priority) " · created " (moment(job.created))
                    @if let Some(ended) = job.ended { " · ended " (moment(ended)) }
                    @if let Some(first) = first_run { " · retries " a href=(link(&["jobs", first.id.as_str()])) { (first.id) } }
                    @for retry in self.cluster.runs(job.key).skip(1) { " · " a href=(link(&["jobs", retry.id.as_str()])) { (retry.id) } }
                }
                div.deeds {
                    @if failed > 0 && self.retryable != Retryable::None { (main_button(ask, &format!("{} {} {}", words::RETRY, count(failed), sense.word(Kind::Failed)), &deed("retry", None))) }
                    @match job.state {
                        JobState::Active => { (button(ask, "Pause", &deed("pause", None))) }
                        JobState::Disabled | JobState::Disabling => { (button(ask, "Resume", &deed("resume", None))) }
                        _ => {}
                    }
                    @if !is_over(job) {
                        (button(ask, words::CANCEL, &deed("end", Some("Cancel the job and its running tasks?"))))
                    }
                    @if self.can_be_copied { a.button href=(format!("{}?like={}", link(&["new", "job"]), encoded(id))) { "Run again with changes" } }
                    @if !is_deleted { (button(ask, "Delete …", &deed("delete", Some("Delete the job, with its tasks and their files?")))) }
                }
            }
            @if failed > 0 && self.retryable == Retryable::None && !is_deleted { (retry::command(ask, &format!("@{}", job.key.0))) }
            nav.tabs aria-label="Views of the job" {
                (tab("", if self.is_single { "Overview" } else { "Tasks" })) (tab("results", "Results"))
                @if !self.is_single { (tab("times", "Times")) (tab("graph", "Graph")) }
                (tab("events", "Events")) (tab("settings", "Settings"))
            }
        }
    }

    /// Renders the task counts, which filter the table.
    fn counts(&self) -> Markup {
        let job = self.job;
        let wanted = job_tasks::wanted(self.address, &job.counts);
        let sense = sense(self.cluster, job);
        let are_listed = self.address.get("view").is_empty();
        // An ended job has no more running or waiting tasks, so hide those filters when they are
        // empty.
        let may_be = |kind: &Kind| {
            !is_over(job)
                || matches!(kind, Kind::Done | Kind::Failed)
                || kind.count(&job.counts) > 0
        };

        html! {
            @if !are_listed { (self.strip()) }
            nav.chips aria-label="Which tasks" {
                @for kind in Kind::ALL.into_iter().filter(may_be) {
                    @let is_here = are_listed && wanted == TaskFilter::Of(kind);
                    a.(sense.kind(kind).name()) href=(self.filter(kind.name())) aria-current=[is_here.then_some("true")] {
                        (count(kind.count(&job.counts))) " " (sense.word(kind))
                    }
                }
                a href=(self.filter("all")) aria-current=[(are_listed && wanted == TaskFilter::All).then_some("true")] { "all" }
                @if let Some(left) = left(self.cluster, job, self.outlook.now) { span.note { (left) } }
            }
        }
    }

    fn progress(&self) -> Markup {
        let job = self.job;
        html! {
            @if !self.is_single { (self.counts()) }
            @if let Some(report) = results_report(self.cluster, &self.ask.visitor.caller, job) {
                @for sentence in report.sentences(self.id()) { p.warning { (words::sentence(&sentence)) } }
            }
            @if let Some(why) = obstacle(self.cluster, &self.ask.visitor.caller, self.outlook, job) { p.warning { @if !is_over(job) { "Nothing runs: " } (words::sentence(&why)) } }
        }
    }

    /// Renders the forms that change an open job.
    fn changes(&self) -> Markup {
        let run = self.cluster.current_run(self.job);
        // Only an operator can raise a priority above 0.
        let highest =
            if self.ask.visitor.caller.person.is_some() { run.spec.priority.max(0) } else { 1_000 };
        html! {
            @if self.ask.visitor.may_act && !is_over(run) {
                div.changes {
                    details {
                        summary { "Priority" }
                        (form(self.ask, &FormAction { what: "priority", names: &[("job", run.id.as_str())], asks: None }, &html! {
                            label { "Priority, −1000 to " (highest) " " input type="number" name="priority" min="-1000" max=(highest) value=(run.spec.priority); }
                            button { "Set" }
                        }))
                    }
                    (job_needs::shown(self.ask, self.id(), run))
                }
            }
        }
    }

    fn filter(&self, state: &str) -> String {
        self.address.with(&[
            ("state", state),
            ("group", ""),
            ("after", ""),
            ("task", ""),
            ("view", ""),
        ])
    }

    fn strip(&self) -> Markup {
        map::strip(&self.ask.console, self.job, sense(self.cluster, self.job))
    }

    /// Renders the task grid, which the page's script draws; without JavaScript a one-line bar of
    /// the tasks is shown instead.
    fn map(&self) -> Markup {
        let counts = &self.job.counts;
        let total = runs::task_count(self.cluster, self.job.key);
        // The page's script reloads the task grid whenever these counts change.
        let stamp = format!("{} {} {}", counts.succeeded, counts.failed, counts.running);
        let lit = match job_tasks::wanted(self.address, counts) {
            TaskFilter::Group(group) => map::letter(group),
            _ => None,
        };

        html! {
            @if total > 1 {
                h2 { "All " (count(total as u64)) " tasks " span.note { "Pick one to read its log. Shift picks a range." } }
                noscript { (self.strip()) }
                canvas.map data-map=(format!("/lote/ui/map/{}", super::address::encoded(self.id()))) data-stamp=(stamp) data-lit=[lit] height="120"
                    role="img" aria-label="Each task in the order of adding, in the colour of its state; the list below has the same" {}
                p.tip hidden {}
            }
        }
    }
}

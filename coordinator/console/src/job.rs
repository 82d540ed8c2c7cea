//! The page of one job: task counts, failure reasons, and a filtered task table with the selected task's log beside it.

use super::address::{Address, encoded, link};
use super::job_tasks::TaskFilter;
use super::jobs::{is_over, left, obstacle, sense, standing};
use super::layout::{FormAction, Page, button, form, main_button};
use super::waiting::Outlook;
use super::words::{self, Kind, count, moment};
use super::{PageRequest, job_facts, job_failures, job_tasks, map, results, runs};
use lote_coordinator::api::native::inspect::results_report;
use lote_coordinator::auth::rights::Right;
use lote_coordinator::state::{Cluster, JobRecord};
use lote_shared::model::{JobId, JobState};
use maud::{Markup, html};

/// The data from which the sections of the job page are rendered.
struct View<'a> {
    ask: &'a PageRequest,
    address: &'a Address,
    cluster: &'a Cluster,
    job: &'a JobRecord,
    outlook: &'a Outlook<'a>,
}

pub async fn page(ask: &PageRequest, address: &Address, id: &str) -> Option<Page> {
    let id = JobId::new(id).ok()?;
    let (now, engine) = ((ask.console.api.clock)(), &ask.console.api.engine);
    let (name, key, ties) = engine.read(|cluster| {
        let job = cluster.job_by_id(ask.visitor.caller.account, &id)?;
        Some((job.id.to_string(), job.key, job.spec.uses_task_dependencies))
    })?;
    map::prepare(&ask.console, &[key]).await;
    let outlook = Outlook::new(ask, now);
    // Each section takes the read lock separately, so that other requests do not wait for the whole page.
    let section = |make: fn(&View) -> Markup| {
        engine.read(|cluster| {
            let job = &cluster.with_retries(cluster.job_by_id(ask.visitor.caller.account, &id)?);
            Some(make(&View { ask, address, cluster, job, outlook: &outlook }))
        })
    };
    let progress = html! { (section(|view| view.progress())?) (outlook.of_job(key).await) (section(|view| view.priority())?) };
    let mut sections = vec![("head", section(|view| view.head())?), ("progress", progress)];
    if let Err(why) = ask.check(Right::Read, id.as_str()) {
        sections.push(("closed", html! { p.note { (why.detail) } }));
        return Some(Page::new(id.as_str(), sections));
    }
    match address.get("view") {
        "" => {
            sections.push(("map", section(|view| view.map())?));
            sections.push(("failures", job_failures::shown(ask, address, key)));
            let (list, picked) = job_tasks::shown(ask, address, key, now).await;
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
        let (ask, job, id) = (self.ask, self.job, self.id());
        let (failed, sense) = (job.counts.failed, sense(self.cluster, job));
        let (names, of_run) = (
            [("job", id)],
            [("job", self.cluster.job(job.key).map_or(id, |job| self.cluster.current_run(job).id.as_str()))],
        );
        // The pause and cancel buttons act on the job's unfinished run.
        let deed = |what, asks| FormAction {
            what,
            names: if ["pause", "resume", "end"].contains(&what) { &of_run } else { &names },
            asks,
        };
        let first_run = self.cluster.job(job.key).and_then(|job| self.cluster.job(job.spec.retry_of?));
        let tab = |view: &str, text: &str| {
            let is_here = self.address.get("view") == view;
            let url = format!("{}{}{view}", link(&["jobs", id]), if view.is_empty() { "" } else { "?view=" });
            html! { a href=(url) aria-current=[is_here.then_some("page")] { (text) } }
        };
        html! {
            div.head {
                h1 { (id) }
                p.note {
                    (standing(self.cluster, job))
                    @if let Some(owner) = self.cluster.owner(job.key) { " · owner " (owner) }
                    " · pool " a href=(link(&["pools", job.spec.pool.as_str()])) { (job.spec.pool) }
                    " · priority " (job.spec.priority) " · created " (moment(job.created))
                    @if let Some(ended) = job.ended { " · ended " (moment(ended)) }
                    @if let Some(first) = first_run { " · retries " a href=(link(&["jobs", first.id.as_str()])) { (first.id) } }
                    @for retry in self.cluster.runs(job.key).skip(1) { " · " a href=(link(&["jobs", retry.id.as_str()])) { (retry.id) } }
                }
                div.deeds {
                    @if failed > 0 { (main_button(ask, &format!("{} {} {}", words::RETRY, count(failed), sense.word(Kind::Failed)), &deed("retry", None))) }
                    @match job.state {
                        JobState::Active => { (button(ask, "Pause", &deed("pause", None))) }
                        JobState::Disabled | JobState::Disabling => { (button(ask, "Resume", &deed("resume", None))) }
                        _ => {}
                    }
                    @if !is_over(job) {
                        (button(ask, words::CANCEL, &deed("end", Some("Cancel the job and its running tasks?"))))
                    }
                    @if ask.may_add() && ask.visitor.caller.may_read(self.cluster, id) { a.button href=(format!("{}?like={}", link(&["new", "job"]), encoded(id))) { "Run again with changes" } }
                    (button(ask, "Delete …", &deed("delete", Some("Delete the job, with its tasks and their files?"))))
                }
            }
            nav.tabs aria-label="Views of the job" {
                (tab("", "Tasks")) (tab("results", "Results")) (tab("times", "Times")) (tab("graph", "Graph")) (tab("events", "Events")) (tab("settings", "Settings"))
            }
        }
    }

    fn progress(&self) -> Markup {
        let job = self.job;
        let wanted = job_tasks::wanted(self.address, &job.counts);
        let sense = sense(self.cluster, job);
        let are_listed = self.address.get("view").is_empty();
        // An ended job has no more running or waiting tasks, so hide those filters when they are empty.
        let may_be = |kind: &Kind| {
            !is_over(job) || matches!(kind, Kind::Done | Kind::Failed) || kind.count(&job.counts) > 0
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
            @if let Some(report) = results_report(self.cluster, &self.ask.visitor.caller, job) {
                @for sentence in report.sentences(self.id()) { p.warning { (sentence) } }
            }
            @if let Some(why) = obstacle(self.cluster, &self.ask.visitor.caller, self.outlook, job) { p.warning { @if !is_over(job) { "Nothing runs: " } (why) } }
        }
    }

    fn priority(&self) -> Markup {
        let job = self.job;
        html! {
            @if self.ask.visitor.may_act && !is_over(job) {
                details {
                    summary { "Priority" }
                    (form(self.ask, &FormAction { what: "priority", names: &[("job", self.id())], asks: None }, &html! {
                        label { "Priority, −1000 to 1000 " input type="number" name="priority" min="-1000" max="1000" value=(job.spec.priority); }
                        button { "Set" }
                    }))
                }
            }
        }
    }

    fn filter(&self, state: &str) -> String {
        self.address.with(&[("state", state), ("group", ""), ("after", ""), ("task", ""), ("view", "")])
    }

    fn strip(&self) -> Markup {
        map::strip(&self.ask.console, self.job, sense(self.cluster, self.job))
    }

    /// Renders the task grid, which the page's script draws; without JavaScript a one-line bar of the tasks is shown instead.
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

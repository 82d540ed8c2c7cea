//! The job list: unfinished jobs first, then the others, newest first.

use super::address::{Address, link};
use super::layout::Page;
use super::waiting::Outlook;
use super::words::{self, Kind, Sense, count, moment};
use super::{PageRequest, attention, job_overview, map, runs};
use lote_api::overview::JobOverview;
use lote_coordinator::api::batch::Caller;
use lote_coordinator::api::native::jobs::{self, JobCursor, JobStatus, Order, find};
use lote_core::state::{Cluster, JobRecord};
use lote_types::model::{AFTER_VARIABLE, JobKey, JobState, Timestamp};
use lote_types::words::duration;
use maud::{Markup, html};

const SHOWN: usize = 80;
/// Maximum number of jobs scanned for one page.
const LOOKED_AT: usize = 100_000;

/// Renders a job's status in words.
pub fn standing(cluster: &Cluster, job: &JobRecord) -> Markup {
    let standing = jobs::standing(cluster, job);
    let is_blocked =
        || cluster.waiting(job.key).next().is_some_and(|first| first.reason.needs_a_change());
    let status = words::job(
        standing,
        cluster.with_retries(job).counts.failed,
        standing == JobStatus::Waiting && is_blocked(),
    );

    let results_wait =
        cluster.results_delay(job.key, None, lote_coordinator::clock::wall()).is_some();
    html! { (status) @if results_wait { ", results wait" } }
}

/// Whether the job will start no more tasks.
pub fn is_over(job: &JobRecord) -> bool {
    matches!(job.state, JobState::Terminating | JobState::Completed | JobState::Deleting)
}

/// Returns two flags that decide the wording of a job's task counts: the job has ended, and all its
/// failed tasks were cancelled.
pub fn sense(cluster: &Cluster, job: &JobRecord) -> Sense {
    let are_cancelled = job.counts.failed > 0
        && jobs::standing(cluster, job) == JobStatus::Cancelled
        && cluster.failure_groups(job.key).next().is_none();
    Sense { is_over: is_over(job), are_cancelled }
}

/// Explains why a job has no running task or never started; `None` if nothing blocks it.
pub fn obstacle(
    cluster: &Cluster,
    caller: &Caller,
    outlook: &Outlook,
    job: &JobRecord,
) -> Option<String> {
    if jobs::standing(cluster, job) == JobStatus::Skipped {
        let told = job.spec.environment.iter().find(|one| one.name == AFTER_VARIABLE);
        let told = told.filter(|_| caller.may_read(cluster, job.id.as_str()));
        let told =
            told.map_or_else(String::new, |told| format!(" ({})", told.value.replace('\n', "; ")));
        return Some(format!("Never started, because of how another job ended{told}"));
    }

    let is_stuck = job.counts.active > 0 && job.counts.running == 0 && !is_over(job);
    is_stuck.then(|| outlook.why(cluster, cluster.current_run(job)))?
}

/// Describes the job's completion rate so far and the time left at that rate.
pub fn left(cluster: &Cluster, job: &JobRecord, now: Timestamp) -> Option<String> {
    // Leave out cancelled tasks: they do not show how long a task takes.
    let failed: u64 = cluster.failure_groups(job.key).map(|(.., tasks)| tasks).sum();
    let done = job.counts.succeeded + failed.min(job.counts.failed);
    let rest = job.counts.active + job.counts.running;
    let goes_on = job.state == JobState::Active && job.counts.running > 0 && done > 0 && rest > 0;

    let took_ms = now.0.saturating_sub(job.created.0).max(1);
    let rate = match done.saturating_mul(60_000) / took_ms {
        0 => format!("{} an hour", count(done.saturating_mul(3_600_000) / took_ms)),
        a_minute => format!("{} a minute", count(a_minute)),
    };
    let left_ms = u128::from(took_ms) * u128::from(rest) / u128::from(done.max(1));
    goes_on.then(|| {
        format!("{rate}, about {} left", duration(u64::try_from(left_ms).unwrap_or(u64::MAX)))
    })
}

/// Parses a pagination token: the position in the job list at which a page begins.
fn place(text: &str) -> Option<JobCursor> {
    let (is_over, job) = text.split_once('.')?;
    Some((is_over == "1", JobKey(job.parse().ok()?)))
}

pub async fn page(ask: &PageRequest, address: &Address) -> Page {
    let now = (ask.console.api.clock)();
    let engine = &ask.console.api.engine;
    let account = ask.visitor.caller.account;

    let only = address.get("state");
    let from = (Order::OpenFirst, place(address.get("after")));
    let has_state = |cluster: &Cluster, job: &JobRecord| {
        only.is_empty()
            || Kind::of_job(jobs::standing(cluster, job)).name() == only
            // A job with failed tasks matches "failed" even while its other tasks run.
            || only == Kind::Failed.name() && cluster.failure_groups(job.key).next().is_some()
    };
    let only_mine = !address.get("mine").is_empty();
    let passes = |cluster: &Cluster, job: &JobRecord| {
        (!only_mine || cluster.exact_owner(job.key) == ask.visitor.caller.person)
            && has_state(cluster, job)
    };

    let (found, next) = find(engine, account, from, passes, SHOWN, LOOKED_AT).await;
    map::prepare(&ask.console, &found).await;
    let outlook = Outlook::new(ask, now);

    // Finding a job's wait reason may scan all nodes of its pool, so each row takes the read lock
    // separately.
    let row = |key: JobKey| {
        let facts = job_overview::read(ask, key);
        engine.read(|cluster| {
            Some(row(ask, cluster, &cluster.with_retries(cluster.job(key)?), &facts, &outlook))
        })
    };
    let rows: Vec<Markup> = found.into_iter().filter_map(row).collect();

    let total = engine.read(|cluster| cluster.job_count(account));
    let attention = attention::shown(ask, now).await;
    Page::new(
        "Jobs",
        vec![("attention", attention), ("jobs", shown(ask, address, &rows, next, total))],
    )
}

fn row(
    ask: &PageRequest,
    cluster: &Cluster,
    job: &JobRecord,
    facts: &JobOverview,
    outlook: &Outlook,
) -> Markup {
    let id = job.id.as_str();
    // The overview of a retry has the name of its job, so show the retry's own id.
    let name = if cluster.is_part_of_another(job) { Some(id) } else { facts.name.as_deref() };
    let note = obstacle(cluster, &ask.visitor.caller, outlook, job)
        .or_else(|| left(cluster, job, outlook.now));

    html! {
        tr {
            th scope="row" {
                a.title href=(link(&["jobs", id])) title=(id) { (name.or(facts.command.as_deref()).unwrap_or(id)) }
                span.title.note {
                    "@" (job.key.0)
                    @if let Some(owner) = cluster.owner(job.key) { " · " (owner) }
                    @if let (Some(_), Some(command)) = (name, &facts.command) { " · " (command) }
                }
            }
            td { (standing(cluster, job)) }
            td.wide {
                (tasks(ask, cluster, job))
                @if let Some(note) = note { p.note { (words::sentence(&note)) } }
                @else if let Some(ms) = facts.time_left_ms { p.note { "at most " (duration(ms)) " left" } }
                @else if let Some(error) = &facts.last_error { p.note.title { (error) } }
            }
            td.number { @if facts.resources.gpus > 0 { (facts.resources.gpus) } }
            td { (facts.machines_text().unwrap_or_default()) }
            td.number { (facts.run_ms.map(duration).unwrap_or_default()) }
            td { (moment(job.created)) }
        }
    }
}

/// Renders the bar and the counts of a job that has several tasks.
fn tasks(ask: &PageRequest, cluster: &Cluster, job: &JobRecord) -> Markup {
    let total = runs::task_count(cluster, job.key) as u64;
    let sense = sense(cluster, job);
    html! {
        @if total > 1 {
            (map::strip(&ask.console, job, sense))
            (count(job.counts.completed())) " of " (count(total)) " ended"
            @if job.counts.failed > 0 {
                ", " a href=(format!("{}?state=failed", link(&["jobs", job.id.as_str()]))) { (count(job.counts.failed)) " " (sense.word(Kind::Failed)) }
            }
        }
    }
}

fn shown(
    ask: &PageRequest,
    address: &Address,
    rows: &[Markup],
    next: Option<JobCursor>,
    total: usize,
) -> Markup {
    let only = address.get("state");
    let only_mine = !address.get("mine").is_empty();

    html! {
        div.head {
            h1 { "Jobs" }
            nav.chips aria-label="Whose jobs" {
                a href=(address.with(&[("mine", "yes"), ("after", "")])) aria-current=[only_mine.then_some("true")] { "mine" }
                a href=(address.with(&[("mine", ""), ("after", "")])) aria-current=[(!only_mine).then_some("true")] { "everyone's" }
            }
            nav.chips aria-label="Which jobs" {
                a href=(address.with(&[("state", ""), ("after", "")])) aria-current=[only.is_empty().then_some("true")] {
                    "all" @if !only_mine { " " (count(total as u64)) }
                }
                @for kind in [Kind::Running, Kind::Waiting, Kind::Failed, Kind::Done, Kind::Cancelled] {
                    @let name = kind.name();
                    a.(name) href=(address.with(&[("state", name), ("after", "")])) aria-current=[(only == name).then_some("true")] { (name) }
                }
            }
            @if ask.may_add() { div.deeds { a.button.main href=(link(&["new", "job"])) { "New job" } } }
        }
        @if !rows.is_empty() {
            table {
                thead { tr {
                    th { "Job" } th { "State" } th { "Progress" } th.number { "GPUs" } th { "Machine" } th.number { "Run time" } th { "Created" }
                } }
                tbody { @for row in rows { (row) } }
            }
        } @else if next.is_some() {
            p { "None among these; there are older ones." }
        } @else {
            p { "No jobs here. " code { "lote job submit --pool POOL -- /bin/echo hello" } " makes one." }
        }
        (more(address, next.map(|(is_over, job)| format!("{}.{job}", u8::from(is_over)))))
    }
}

/// Renders the links to the first and the next page of a list.
pub fn more(address: &Address, next: Option<String>) -> Markup {
    let is_first = address.get("after").is_empty();
    html! {
        @if !is_first || next.is_some() {
            nav.pages aria-label="More" {
                @if !is_first { a rel="prev" href=(address.with(&[("after", "")])) { "First page" } }
                @if let Some(next) = next { a rel="next" href=(address.with(&[("after", &next)])) { "Next page" } }
            }
        }
    }
}

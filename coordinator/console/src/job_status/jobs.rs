//! The job list: unfinished jobs first, then the others, newest first. A job has one row with all
//! its retries, in the place of its current run.

use super::shown_job::ShownJob;
use super::wait_reasons::PageForecast;
use crate::PageRequest;
use crate::cluster::alerts;
use crate::format::{self, DisplayState, count, timestamp};
use crate::job_status::{job_charts, job_overview};
use crate::layout::HtmlPage;
use crate::page_url::{PageUrl, link};
use lote_api::job_status::job_overview::JobOverview;
use lote_api::job_status::jobs::estimate_left_ms;
use lote_coordinator::api::batch::BatchCaller;
use lote_coordinator::api::native::job_status::job_names;
use lote_coordinator::api::native::job_status::jobs::{JobCursor, JobListOrder, JobStatus, find};
use lote_core::state::{Cluster, JobRecord};
use lote_types::format::duration;
use lote_types::model::{AFTER_VARIABLE, JobKey, JobState, Timestamp};
use maud::{Markup, html};

const PAGE_SIZE: usize = 80;
/// Maximum number of jobs scanned for one page.
const SCANNED_JOBS_MAX: usize = 100_000;

/// Whether a job passes the list's filter for this state.
fn is_in_state(job: &ShownJob, wanted: DisplayState) -> bool {
    let status = job.view.status();
    let has_state = DisplayState::from_job_status(status) == wanted;

    // A job with failed or cancelled tasks matches even while its other tasks run.
    match wanted {
        DisplayState::Failed => job.tally().failed() > 0 || status == JobStatus::TimedOut,
        DisplayState::Cancelled => job.tally().cancelled > 0 || has_state,
        _ => has_state,
    }
}

/// Explains why a job has no running task or never started; `None` if nothing blocks it.
pub fn blocked_reason(
    cluster: &Cluster,
    caller: &BatchCaller,
    outlook: &PageForecast,
    job: &ShownJob,
) -> Option<String> {
    let run = job.current_run(cluster)?;
    if job.view.status() == JobStatus::Skipped {
        let dependency =
            run.spec.environment.iter().find(|variable| variable.name == AFTER_VARIABLE);
        let dependency = dependency.filter(|_| caller.may_read(cluster, job.id()));
        let dependency = dependency.map_or_else(String::new, |dependency| {
            let outcomes = dependency.value.lines();
            let outcomes: Vec<String> =
                outcomes.map(|outcome| label_outcome(cluster, caller, outcome)).collect();
            format!(" ({})", outcomes.join("; "))
        });
        return Some(format!(
            "Never started, because a dependency on another job was not met{dependency}"
        ));
    }

    let is_stuck = job.view.active > 0 && job.view.running == 0 && !job.view.is_over();
    is_stuck.then(|| outlook.explain_wait(cluster, run))?
}

/// Replaces the id in the outcome of a dependency, such as `align-56afa406: failed`, with a label.
fn label_outcome(cluster: &Cluster, caller: &BatchCaller, outcome: &str) -> String {
    let labelled = outcome.split_once(": ").and_then(|(id, rest)| {
        Some(format!("{}: {rest}", job_names::label_by_id(cluster, caller, id)?))
    });
    labelled.unwrap_or_else(|| outcome.to_owned())
}

/// Describes the job's completion rate so far and the time left at that rate.
pub fn estimate_time_left(job: &ShownJob, now: Timestamp) -> Option<String> {
    // Leave out cancelled tasks: they do not show how long a task takes.
    let done = job.view.succeeded + job.tally().failed();
    let remaining = job.view.active + job.view.running;
    let is_active = job.view.state.known() == Some(JobState::Active);
    let is_progressing = is_active && job.view.running > 0 && done > 0;

    let took_ms = now.0.saturating_sub(job.view.created).max(1);
    let rate = match done.saturating_mul(60_000) / took_ms {
        0 => format!("{} per hour", count(done.saturating_mul(3_600_000) / took_ms)),
        per_minute => format!("{} per minute", count(per_minute)),
    };
    let left_ms = estimate_left_ms(took_ms, done, remaining)?;
    is_progressing.then(|| format!("{rate}, about {} left", duration(left_ms)))
}

/// Parses a pagination token: the position in the job list at which a page begins.
fn parse_cursor(text: &str) -> Option<JobCursor> {
    let (is_over, job) = text.split_once('.')?;
    Some((is_over == "1", JobKey(job.parse().ok()?)))
}

/// Finds up to `limit` matching jobs after `cursor`, and renders their rows. Also returns the
/// cursor of the next page, if more may follow.
pub async fn find_rows(
    request: &PageRequest,
    cursor: Option<JobCursor>,
    is_match: impl Fn(&Cluster, &JobRecord) -> bool,
    limit: usize,
) -> (Vec<Markup>, Option<JobCursor>) {
    let engine = &request.console.api.engine;
    let account = request.visitor.caller.account;

    let is_listed = |cluster: &Cluster, run: &JobRecord| {
        let job = cluster.listed_job(run);
        cluster.current_run(job).key == run.key && is_match(cluster, job)
    };
    let from = (JobListOrder::OpenFirst, cursor);
    let (runs, next) = find(engine, account, from, is_listed, limit, SCANNED_JOBS_MAX).await;
    let keys: Vec<JobKey> = engine.read(|cluster| {
        let runs = runs.iter().filter_map(|run| cluster.job(*run));
        runs.map(|run| cluster.listed_job(run).key).collect()
    });

    request.console.former_tasks.refresh(request, &keys).await;
    let jobs: Vec<ShownJob> = keys.iter().filter_map(|key| ShownJob::find(request, *key)).collect();
    job_charts::refresh_strips(&request.console, &jobs).await;
    let outlook = PageForecast::new(request, (request.console.api.clock)());

    // Finding a job's wait reason may scan all nodes of its pool, so each row takes the read lock
    // separately.
    let row = |job: &ShownJob| {
        let job_overview = job_overview::read(request, job.key);
        engine.read(|cluster| row(request, cluster, job, &job_overview, &outlook))
    };
    (jobs.iter().map(row).collect(), next)
}

pub async fn page(request: &PageRequest, address: &PageUrl) -> HtmlPage {
    let now = (request.console.api.clock)();
    let engine = &request.console.api.engine;
    let account = request.visitor.caller.account;

    let state_filter =
        DisplayState::ALL.into_iter().find(|kind| kind.name() == address.get("state"));
    let only_mine = !address.get("mine").is_empty();
    let is_match = |cluster: &Cluster, job: &JobRecord| {
        (!only_mine || cluster.exact_owner(job.key) == request.visitor.caller.person)
            && state_filter
                .is_none_or(|wanted| is_in_state(&ShownJob::new(request, cluster, job), wanted))
    };

    let cursor = parse_cursor(address.get("after"));
    let (rows, next) = find_rows(request, cursor, is_match, PAGE_SIZE).await;

    let total = engine.read(|cluster| cluster.listed_job_count(account));
    let attention = alerts::render(request, now).await;
    HtmlPage::new(
        "Jobs",
        vec![("attention", attention), ("jobs", render_list(request, address, &rows, next, total))],
    )
}

fn row(
    request: &PageRequest,
    cluster: &Cluster,
    job: &ShownJob,
    job_overview: &JobOverview,
    outlook: &PageForecast,
) -> Markup {
    let id = job.id();
    let name = job_overview.name.as_deref();
    let note = blocked_reason(cluster, &request.visitor.caller, outlook, job)
        .or_else(|| estimate_time_left(job, outlook.now));

    html! {
        tr {
            th scope="row" {
                a.title href=(link(&["jobs", id])) title=(id) {
                    (name.or(job_overview.shown_command()).unwrap_or(id))
                }
                span.title.note {
                    "@" (job.key.0)
                    @if let Some(owner) = &job.view.owner { " · " (owner) }
                    @if let (Some(_), Some(command)) = (name, job_overview.shown_command()) {
                        " · " (command)
                    }
                }
            }
            td { (job.render_status(cluster)) }
            td.wide {
                (render_progress(request, cluster, job))
                @if let Some(note) = note {
                    p.note { (format::sentence(&note)) }
                } @else if let Some(ms) = job_overview.time_left_ms {
                    p.note { "at most " (duration(ms)) " left" }
                } @else if let Some(error) = &job_overview.last_error {
                    p.note.title { (error) }
                }
            }
            td.number { @if job_overview.resources.gpus > 0 { (job_overview.resources.gpus) } }
            td { (job_overview.machines_text().unwrap_or_default()) }
            td.number { (job_overview.run_ms.map(duration).unwrap_or_default()) }
            td { (timestamp(Timestamp(job.view.created))) }
        }
    }
}

/// Renders the bar and the counts of a job that has several tasks.
fn render_progress(request: &PageRequest, cluster: &Cluster, job: &ShownJob) -> Markup {
    let total = request.console.former_tasks.shown(cluster, job.key).count(cluster) as u64;
    let tally = job.tally();
    html! {
        @if total > 1 {
            (job_charts::render_strip(&request.console, job))
            (count(job.view.succeeded + job.view.failed)) " of " (count(total)) " ended"
            @for kind in [DisplayState::Failed, DisplayState::Cancelled] {
                @if tally.count(kind) > 0 {
                    ", "
                    a href=(format!("{}?state={}", link(&["jobs", job.id()]), kind.name())) {
                        (tally.describe(kind))
                    }
                }
            }
        }
    }
}

fn render_list(
    request: &PageRequest,
    address: &PageUrl,
    rows: &[Markup],
    next: Option<JobCursor>,
    total: usize,
) -> Markup {
    let state_filter = address.get("state");
    let only_mine = !address.get("mine").is_empty();

    html! {
        div.head {
            h1 { "Jobs" }
            @if only_mine || !request.console.api.is_personal_queue {
                nav.chips aria-label="Whose jobs" {
                    a href=(address.with(&[("mine", "yes"), ("after", "")]))
                        aria-current=[only_mine.then_some("true")]
                    {
                        "mine"
                    }
                    a href=(address.with(&[("mine", ""), ("after", "")]))
                        aria-current=[(!only_mine).then_some("true")]
                    {
                        "everyone's"
                    }
                }
            }
            nav.chips aria-label="Which jobs" {
                a href=(address.with(&[("state", ""), ("after", "")]))
                    aria-current=[state_filter.is_empty().then_some("true")]
                {
                    "all" @if !only_mine { " " (count(total as u64)) }
                }
                @for kind in [
                    DisplayState::Running,
                    DisplayState::Waiting,
                    DisplayState::Failed,
                    DisplayState::Done,
                    DisplayState::Cancelled,
                ] {
                    @let name = kind.name();
                    a.(name) href=(address.with(&[("state", name), ("after", "")]))
                        aria-current=[(state_filter == name).then_some("true")]
                    {
                        (name)
                    }
                }
            }
            @if request.may_add() {
                div.deeds { a.button.main href=(link(&["new", "job"])) { "New job" } }
            }
        }
        @if !rows.is_empty() {
            (render_table(rows))
        } @else if next.is_some() {
            p { "No matching jobs on this page; the next page has older jobs." }
        } @else {
            p {
                "No jobs here. "
                code { "lote submit --pool POOL -- /bin/echo hello" } " submits one."
            }
        }
        (pagination_links(
            address,
            next.map(|(is_over, job)| format!("{}.{job}", u8::from(is_over))),
        ))
    }
}

pub fn render_table(rows: &[Markup]) -> Markup {
    html! {
        table {
            thead { tr {
                th { "Job" }
                th { "State" }
                th { "Progress" }
                th.number { "GPUs" }
                th { "Machine" }
                th.number { "Run time" }
                th { "Created" }
            } }
            tbody { @for row in rows { (row) } }
        }
    }
}

/// Renders the links to the first and the next page of a list.
pub fn pagination_links(address: &PageUrl, next: Option<String>) -> Markup {
    let is_first = address.get("after").is_empty();
    html! {
        @if !is_first || next.is_some() {
            nav.pages aria-label="More" {
                @if !is_first {
                    a rel="prev" href=(address.with(&[("after", "")])) { "First page" }
                }
                @if let Some(next) = next {
                    a rel="next" href=(address.with(&[("after", &next)])) { "Next page" }
                }
            }
        }
    }
}

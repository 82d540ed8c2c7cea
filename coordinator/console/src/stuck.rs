//! Lists stuck tasks: running tasks that have written no output for a long time. For the
//! longest-running tasks, the page asks the hosts when the logs last grew.

use super::address::{Address, link};
use super::layout::{FormAction, Page, button};
use super::retry::Retryable;
use super::words::{self, count};
use super::{PageRequest, inputs};
use futures::future::join_all;
use lote_types::model::{JobKey, NodeKey, TaskKey, Timestamp, task_directory};
use lote_types::words::duration;
use maud::html;
use std::cmp::Reverse;
use std::ops::ControlFlow;

/// Maximum number of tasks whose hosts are queried.
const ASKED: usize = 200;
const SHOWN: usize = 100;
const MINUTE_MS: u64 = 60_000;
/// The choices of how long a task must be silent to be listed: minutes and label. The first choice
/// is the default.
const LIMITS: [(u64, &str); 3] = [(10, "10 minutes"), (60, "an hour"), (0, "any time")];

struct Running {
    job: String,
    task: String,
    node: NodeKey,
    directory: String,
    began: Timestamp,
    /// The average run time of the ended tasks of the same job.
    usual_ms: u64,
}

/// All running tasks, the longest-running first.
async fn running(ask: &PageRequest) -> Vec<(Timestamp, TaskKey)> {
    let engine = &ask.console.api.engine;
    let jobs: Vec<JobKey> = engine.read(|cluster| {
        let jobs = cluster.newest_jobs(ask.visitor.caller.account, false, None);
        jobs.filter(|job| job.counts.running > 0).map(|job| job.key).collect()
    });

    let mut running = Vec::new();
    let mut jobs = jobs.into_iter().peekable();
    let mut seen = TaskKey::default();
    let looking = engine.by_turns(|cluster, turn| {
        while let Some(job) = jobs.peek() {
            for task in cluster.tasks_on_nodes(*job, seen) {
                if task.held_by().is_some() {
                    running.extend(task.started.map(|began| (began, task.key)));
                }
                if turn.is_over() {
                    seen = task.key;
                    return ControlFlow::Continue(());
                }
            }

            seen = TaskKey::default();
            jobs.next();
        }
        ControlFlow::Break(())
    });
    looking.await;

    running.sort_unstable();
    running
}

pub async fn page(ask: &PageRequest, address: &Address) -> Page {
    let asked = address.get("for").parse().ok();
    let limit =
        LIMITS.into_iter().find(|(minutes, _)| Some(*minutes) == asked).unwrap_or(LIMITS[0]);

    let now = (ask.console.api.clock)();
    let engine = &ask.console.api.engine;
    let running = running(ask).await;
    let total = running.len();
    let running: Vec<Running> = engine.read(|cluster| {
        let one = |(began, task): (Timestamp, TaskKey)| {
            let task = cluster.task(task)?;
            let job = cluster.job(task.job)?;
            // Lost attempts add run time even before any task has ended, so `ended` may be zero.
            let ended = job.counts.succeeded + job.counts.failed;
            let usual_ms = cluster.job_times(job.key).took_ms.checked_div(ended).unwrap_or(0);
            Some(Running {
                job: job.id.to_string(),
                task: task.id.to_string(),
                node: task.last_node?,
                directory: task_directory(&job.id, &task.id),
                began,
                usual_ms,
            })
        };
        running.into_iter().take(ASKED).filter_map(one).collect()
    });

    let files = &ask.console.api.files;
    let last = running.iter().map(|task| async move {
        let log = |name: &str| format!("{}/{name}", task.directory);
        let out = log("stdout.txt");
        let err = log("stderr.txt");
        let (out, err) = tokio::join!(files.stat(task.node, &out), files.stat(task.node, &err));
        let at = [out, err].into_iter().flatten().map(|file| file.modified).max();
        at.map(|at| now.0.saturating_sub(at.max(task.began).0))
    });
    let last = join_all(last).await;
    let answered = last.iter().flatten().count();

    let mut stuck: Vec<(u64, &Running)> =
        last.into_iter().zip(&running).filter_map(|(ms, task)| Some((ms?, task))).collect();
    stuck.retain(|(ms, _)| *ms >= limit.0 * MINUTE_MS);
    stuck.sort_by_key(|(ms, _)| Reverse(*ms));

    let html = html! {
        div.head {
            h1 { "Stuck tasks" }
            nav.chips aria-label="For how long" {
                "Running, but without output for"
                @for (minutes, text) in LIMITS {
                    a href=(address.with(&[("for", &minutes.to_string())])) aria-current=[(minutes == limit.0).then_some("true")] { (text) }
                }
            }
        }
        @if total > ASKED { p.note { "Only the " (ASKED) " tasks that have run longest are checked, of " (count(total as u64)) "." } }
        @if total == 0 { p { "No tasks are running." } }
        @else if answered == 0 { p { "No machine answers." } }
        @else if stuck.is_empty() { p { (words::state("done", "None: each running task has written something since.")) } }
        @else {
            table {
                thead { tr { th { "Task" } th.number { "No output for" } th.number { "Runs for" } th.number { "Others took" } th {} th {} } }
                tbody {
                    @for (ms, task) in stuck.into_iter().take(SHOWN) {
                        @let ask = &ask.for_job(&task.job);
                        @let can_retry = Retryable::of(ask, &task.job) == Retryable::All;
                        @let names = [("job", task.job.as_str()), ("task", task.task.as_str())];
                        tr {
                            th scope="row" { a href=(link(&["jobs", &task.job, &task.task])) { (task.job) " › " (inputs::name_by_id(ask, &task.job, &task.task)) } }
                            td.number { (duration(ms / 1_000 * 1_000)) }
                            td.number { (duration(now.0.saturating_sub(task.began.0) / 1_000 * 1_000)) }
                            td.number { @if task.usual_ms > 0 { (duration(task.usual_ms)) } }
                            td { @if can_retry { (button(ask, words::RETRY_RUNNING, &FormAction { what: "task-again", names: &names, asks: Some(words::ASKS_RETRY) })) } }
                            td { (button(ask, words::CANCEL, &FormAction { what: "task-end", names: &names, asks: Some("Cancel the task?") })) }
                        }
                    }
                }
            }
        }
    };

    Page::new("Stuck tasks", vec![("stuck", html)])
}

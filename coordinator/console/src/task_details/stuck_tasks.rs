//! Lists stuck tasks: running tasks that have written no output for a long time. For the
//! longest-running tasks, the page asks the hosts when the logs last grew.

use crate::PageRequest;
use crate::format::{self, count};
use crate::job_control::retry::Retryable;
use crate::job_status::job_labels;
use crate::layout::{FormAction, HtmlPage, button, unseen_heading};
use crate::page_url::{PageUrl, link};
use crate::task_details::task_inputs;
use futures::future::join_all;
use lote_types::format::duration;
use lote_types::model::{JobKey, NodeKey, TaskKey, Timestamp, task_directory};
use maud::html;
use std::cmp::Reverse;
use std::ops::ControlFlow;

/// Maximum number of tasks whose hosts are queried.
const CHECKED_TASKS_MAX: usize = 200;
const ROWS_MAX: usize = 100;
const MINUTE_MS: u64 = 60_000;
/// The choices of how long a task must be silent to be listed: minutes and label. The first choice
/// is the default.
const SILENCE_THRESHOLDS: [(u64, &str); 3] =
    [(10, "10 minutes"), (60, "an hour"), (0, "any length of time")];

struct StuckCandidate {
    job: String,
    task: String,
    node: NodeKey,
    directory: String,
    started: Timestamp,
    /// The average run time of the ended tasks of the same job.
    average_ms: u64,
}

/// All running tasks, the longest-running first.
async fn running_tasks(request: &PageRequest) -> Vec<(Timestamp, TaskKey)> {
    let engine = &request.console.api.engine;
    let jobs: Vec<JobKey> = engine.read(|cluster| {
        let jobs = cluster.newest_jobs(request.visitor.caller.account, false, None);
        jobs.filter(|job| job.counts.running > 0).map(|job| job.key).collect()
    });

    let mut running = Vec::new();
    let mut jobs = jobs.into_iter().peekable();
    let mut cursor = TaskKey::default();
    let scan = engine.read_in_batches(|cluster, budget| {
        while let Some(job) = jobs.peek() {
            for task in cluster.tasks_on_nodes(*job, cursor) {
                if task.held_by().is_some() {
                    running.extend(task.started.map(|started| (started, task.key)));
                }
                if budget.is_over() {
                    cursor = task.key;
                    return ControlFlow::Continue(());
                }
            }

            cursor = TaskKey::default();
            jobs.next();
        }
        ControlFlow::Break(())
    });
    scan.await;

    running.sort_unstable();
    running
}

pub async fn page(request: &PageRequest, address: &PageUrl) -> HtmlPage {
    let requested_minutes = address.get("for").parse().ok();
    let threshold = SILENCE_THRESHOLDS
        .into_iter()
        .find(|(minutes, _)| Some(*minutes) == requested_minutes)
        .unwrap_or(SILENCE_THRESHOLDS[0]);

    let now = (request.console.api.clock)();
    let engine = &request.console.api.engine;
    let running = running_tasks(request).await;
    let total = running.len();
    let running: Vec<StuckCandidate> = engine.read(|cluster| {
        let to_candidate = |(started, task): (Timestamp, TaskKey)| {
            let task = cluster.task(task)?;
            let job = cluster.job(task.job)?;
            // Lost attempts add run time even before any task has ended, so `ended` may be zero.
            let ended = job.counts.succeeded + job.counts.failed;
            let average_ms = cluster.job_times(job.key).took_ms.checked_div(ended).unwrap_or(0);
            Some(StuckCandidate {
                job: job.id.to_string(),
                task: task.id.to_string(),
                node: task.last_node?,
                directory: task_directory(&job.id, &task.id),
                started,
                average_ms,
            })
        };
        running.into_iter().take(CHECKED_TASKS_MAX).filter_map(to_candidate).collect()
    });

    let files = &request.console.api.files;
    let silences = running.iter().map(|task| async move {
        let log = |name: &str| format!("{}/{name}", task.directory);
        let out = log("stdout.txt");
        let err = log("stderr.txt");
        let (out, err) = tokio::join!(files.stat(task.node, &out), files.stat(task.node, &err));
        let last_write = [out, err].into_iter().flatten().map(|file| file.modified).max();
        last_write.map(|last_write| now.0.saturating_sub(last_write.max(task.started).0))
    });
    let silences = join_all(silences).await;
    let answered = silences.iter().flatten().count();

    let mut stuck: Vec<(u64, &StuckCandidate)> =
        silences.into_iter().zip(&running).filter_map(|(ms, task)| Some((ms?, task))).collect();
    stuck.retain(|(ms, _)| *ms >= threshold.0 * MINUTE_MS);
    stuck.sort_by_key(|(ms, _)| Reverse(*ms));

    let html = html! {
        div.head {
            h1 { "Stuck tasks" }
            nav.chips aria-label="For how long" {
                "Running, but without output for"
                @for (minutes, text) in SILENCE_THRESHOLDS {
                    a href=(address.with(&[("for", &minutes.to_string())]))
                        aria-current=[(minutes == threshold.0).then_some("true")]
                    {
                        (text)
                    }
                }
            }
        }
        @if total > CHECKED_TASKS_MAX {
            p.note {
                "Only the " (CHECKED_TASKS_MAX) " longest-running tasks are checked, out of "
                (count(total as u64)) "."
            }
        }
        @if total == 0 { p { "No tasks are running." } }
        @else if answered == 0 { p { "None of the machines responded." } }
        @else if stuck.is_empty() {
            p { (format::state("done", "No tasks are stuck: all wrote output in that period.")) }
        } @else {
            table {
                thead {
                    tr {
                        th { "Task" }
                        th.number { "No output for" }
                        th.number { "Running for" }
                        th.number { "Other tasks took" }
                        (unseen_heading("Retry"))
                        (unseen_heading("Cancel"))
                    }
                }
                tbody {
                    @for (ms, task) in stuck.into_iter().take(ROWS_MAX) {
                        @let request = &request.for_job(&task.job);
                        @let can_retry = Retryable::for_job(request, &task.job) == Retryable::All;
                        @let targets = [("job", task.job.as_str()), ("task", task.task.as_str())];
                        tr {
                            th scope="row" {
                                a href=(link(&["jobs", &task.job, &task.task])) {
                                    (job_labels::label(request, &task.job)) " › "
                                    (task_inputs::name_by_id(request, &task.job, &task.task))
                                }
                            }
                            td.number { (duration(ms / 1_000 * 1_000)) }
                            td.number {
                                (duration(now.0.saturating_sub(task.started.0) / 1_000 * 1_000))
                            }
                            td.number { @if task.average_ms > 0 { (duration(task.average_ms)) } }
                            td {
                                @if can_retry {
                                    (button(request, format::RETRY_RUNNING, &FormAction {
                                        kind: "task-again",
                                        targets: &targets,
                                        confirmation: Some(format::RETRY_CONFIRMATION)
                                    }))
                                }
                            }
                            td {
                                (button(request, format::CANCEL, &FormAction {
                                    kind: "task-end",
                                    targets: &targets,
                                    confirmation: Some("Cancel the task?")
                                }))
                            }
                        }
                    }
                }
            }
        }
    };

    HtmlPage::new("Stuck tasks", vec![("stuck", html)])
}

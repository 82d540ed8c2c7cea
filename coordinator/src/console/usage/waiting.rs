//! The table of waiting jobs and their estimated start times.

use crate::api::native::jobs::{Order, find};
use crate::api::native::turn::{self, QueuePosition};
use crate::console::PageRequest;
use crate::console::address::link;
use crate::console::jobs::{is_over, left, obstacle};
use crate::console::words::count;
use crate::state::{Cluster, JobRecord};
use lote_shared::model::{AccountId, Timestamp};
use lote_shared::words::duration;
use maud::{Markup, html};

const SHOWN: usize = 20;
const LOOKED_AT: usize = 10_000;

/// Describes when the job's next tasks will start, as far as that is known.
fn until(
    ask: &PageRequest,
    cluster: &Cluster,
    job: &JobRecord,
    turn: Option<&QueuePosition>,
    now: Timestamp,
) -> String {
    match turn {
        Some(QueuePosition { place, in_ms: Some(ms) }) => {
            format!("starts in about {}, as number {} in its pool", duration(*ms), count(*place))
        }
        _ => {
            let known = obstacle(cluster, &ask.visitor.caller, job).or_else(|| left(cluster, job, now));
            known.unwrap_or_else(|| "not known before a task has ended".to_owned())
        }
    }
}

pub async fn shown(ask: &PageRequest, account: AccountId, now: Timestamp) -> Markup {
    let engine = &ask.console.api.engine;
    let waits = |cluster: &Cluster, job: &JobRecord| !is_over(job) && cluster.task_counts(job).active > 0;
    let (found, next) = find(engine, account, (Order::OpenFirst, None), waits, SHOWN, LOOKED_AT).await;
    let mut turns = turn::of_jobs(engine, account, &found).await;
    let row = |key| {
        let turn = turns.remove(&key);
        let soon = turn.and_then(|turn| turn.in_ms).unwrap_or(u64::MAX);
        // Explaining why a job waits may scan all nodes of its pool, so lock the state separately for each job.
        engine.read(|cluster| {
            let job = cluster.job(key)?;
            Some((soon, row(cluster, job, &until(ask, cluster, job, turn.as_ref(), now))))
        })
    };
    let mut rows: Vec<(u64, Markup)> = found.into_iter().filter_map(row).collect();
    rows.sort_by_key(|(soon, _)| *soon);
    html! {
        h2 { "What waits" }
        @if rows.is_empty() { p { "Nothing waits." } }
        @else {
            table {
                thead { tr { th { "Job" } th { "Owner" } th.number { "Tasks" } th { "When" } } }
                tbody { @for (_, row) in &rows { (row) } }
            }
            @if next.is_some() { p.note { "These are the newest; there may be more." } }
        }
    }
}

fn row(cluster: &Cluster, job: &JobRecord, until: &str) -> Markup {
    html! {
        tr {
            th scope="row" { a href=(link(&["jobs", job.id.as_str()])) { (job.id) } }
            td { (cluster.owner(job.key).unwrap_or_default()) }
            td.number { (count(cluster.task_counts(job).active)) }
            td { (until) }
        }
    }
}

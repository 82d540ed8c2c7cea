//! The search page: finds jobs, tasks, pools and nodes by name.

use super::address::{Address, link};
use super::layout::Page;
use super::nodes::each;
use super::{PageRequest, inputs};
use lote_api::wording;
use lote_coordinator::api::native::overview;
use lote_core::state::{Cluster, JobRecord};
use lote_types::model::{JobId, PoolKey, TaskId};
use maud::html;
use std::ops::ControlFlow;

/// Maximum number of hits of each kind.
const FOUND: usize = 50;

type SearchHits = Vec<(String, String)>;

fn job_found(job: &JobRecord) -> (String, String) {
    (format!("job {}", job.id), link(&["jobs", job.id.as_str()]))
}

fn task_found(ask: &PageRequest, (job, task): (JobId, TaskId)) -> (String, String) {
    let job = job.as_str();
    let task = task.as_str();
    (format!("task {} of {job}", inputs::name_by_id(ask, job, task)), link(&["jobs", job, task]))
}

/// Whether `wanted` is the job's number, or a part of its id, name or owner.
fn is_match(ask: &PageRequest, cluster: &Cluster, job: &JobRecord, wanted: &str) -> bool {
    let has = |text: &str| text.to_lowercase().contains(wanted);
    // The check of rights is slow, so it comes only after the name has matched.
    let has_name = cluster.job_name(job.key).is_some_and(has)
        && overview::name(cluster, &ask.visitor.caller, job).is_some_and(has);
    has_name
        || has(job.id.as_str())
        || cluster.owner(job.key).is_some_and(has)
        || wanted.trim_start_matches('@').parse() == Ok(job.key.0)
}

/// Finds the jobs that match `wanted`, and the tasks with exactly that name.
async fn jobs(ask: &PageRequest, wanted: &str) -> (SearchHits, SearchHits) {
    let task = TaskId::new(wanted).ok();
    let mut jobs = SearchHits::new();
    let mut tasks = Vec::new();
    let mut seen = None;

    let looking = ask.console.api.engine.by_turns(|cluster, turn| {
        let after: Option<JobId> = seen.take();
        for job in cluster.jobs(ask.visitor.caller.account, after.as_ref()) {
            if jobs.len() <= FOUND && is_match(ask, cluster, job, wanted) {
                jobs.push(job_found(job));
            }

            let task = task.as_ref().filter(|_| tasks.len() <= FOUND);
            let task = task.and_then(|task| cluster.task_by_id(job.key, task));
            tasks.extend(task.map(|task| (job.id.clone(), task.id.clone())));

            if turn.is_over() {
                seen = Some(job.id.clone());
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(())
    });
    looking.await;

    (jobs, tasks.into_iter().map(|ids| task_found(ask, ids)).collect())
}

/// Finds the pools and nodes whose names, or whose machines' names, contain `wanted`.
async fn nodes(ask: &PageRequest, wanted: &str) -> SearchHits {
    let engine = &ask.console.api.engine;
    let pools: Vec<(PoolKey, String)> = engine.read(|cluster| {
        cluster
            .pools(ask.visitor.caller.account, None)
            .map(|pool| (pool.key, pool.id.to_string()))
            .collect()
    });

    let has = |name: &str| name.to_lowercase().contains(wanted);
    let named = pools.iter().filter(|(_, id)| has(id));
    let mut found: SearchHits =
        named.map(|(_, id)| (format!("pool {id}"), link(&["pools", id]))).collect();

    let looking = each(ask, pools.iter().map(|(pool, _)| *pool).collect(), |cluster, node| {
        let host = cluster.host(node.host).map(|host| host.name.as_str()).unwrap_or_default();
        if found.len() <= FOUND && (has(&node.id) || has(&wording::node(&node.id)) || has(host)) {
            let pool = cluster.pool(node.pool).map(|pool| pool.id.to_string()).unwrap_or_default();
            found.push((
                format!("{} of pool {pool} on {host}", wording::node(&node.id)),
                link(&["nodes", &pool, &node.id]),
            ));
        }
    });
    looking.await;

    found
}

/// Renders the search results.
pub async fn page(ask: &PageRequest, address: &Address) -> Page {
    let wanted = address.get("q").trim().to_lowercase();
    let mut found = SearchHits::new();
    let mut has_more = false;
    if !wanted.is_empty() {
        // Look up a query of the form `job task` or `job/task` as a task.
        let named = ask.console.api.engine.read(|cluster| {
            let (job, task) = wanted.split_once(['/', ' '])?;
            let job =
                cluster.job_by_id(ask.visitor.caller.account, &JobId::new(job.trim()).ok()?)?;
            Some((
                job.id.clone(),
                cluster.task_by_id(job.key, &TaskId::new(task.trim()).ok()?)?.id.clone(),
            ))
        });
        found.extend(named.map(|ids| task_found(ask, ids)));

        let (jobs, tasks) = jobs(ask, &wanted).await;
        for kind in [jobs, tasks, nodes(ask, &wanted).await] {
            has_more |= kind.len() > FOUND;
            found.extend(kind.into_iter().take(FOUND));
        }
    }

    let html = html! {
        h1 { "Found for “" (address.get("q")) "”" }
        @if found.is_empty() { p { "Nothing has this name. A task of a certain job is found as JOB/TASK." } }
        @else { ul { @for (text, url) in &found { li { a href=(url) { (text) } } } } }
        @if has_more { p.note { "Only the first " (FOUND) " of each kind are listed. Type more of the name to find others." } }
    };
    Page::new("Find", vec![("found", html)])
}

//! The search page: finds jobs, tasks, pools and nodes by name.

use super::layout::HtmlPage;
use super::nodes::for_each_node;
use super::page_url::{PageUrl, link};
use super::{PageRequest, task_inputs};
use lote_api::wording;
use lote_coordinator::api::native::job_overview;
use lote_core::state::{Cluster, JobRecord};
use lote_types::model::{JobId, PoolKey, TaskId};
use maud::html;
use std::ops::ControlFlow;

/// Maximum number of hits of each kind.
const HITS_MAX: usize = 50;

type SearchHits = Vec<(String, String)>;

fn job_hit(job: &JobRecord) -> (String, String) {
    (format!("job {}", job.id), link(&["jobs", job.id.as_str()]))
}

fn task_hit(request: &PageRequest, (job, task): (JobId, TaskId)) -> (String, String) {
    let job = job.as_str();
    let task = task.as_str();
    (
        format!("task {} of {job}", task_inputs::name_by_id(request, job, task)),
        link(&["jobs", job, task]),
    )
}

/// Whether `query` is the job's number, or a part of its id, name or owner.
fn is_match(request: &PageRequest, cluster: &Cluster, job: &JobRecord, query: &str) -> bool {
    let matches_query = |text: &str| text.to_lowercase().contains(query);
    // The check of rights is slow, so it comes only after the name has matched.
    let has_name = cluster.job_name(job.key).is_some_and(matches_query)
        && job_overview::display_name(cluster, &request.visitor.caller, job)
            .is_some_and(matches_query);
    has_name
        || matches_query(job.id.as_str())
        || cluster.owner(job.key).is_some_and(matches_query)
        || query.trim_start_matches('@').parse() == Ok(job.key.0)
}

/// Finds the jobs that match `query`, and the tasks with exactly that name.
async fn search_jobs(request: &PageRequest, query: &str) -> (SearchHits, SearchHits) {
    let task = TaskId::new(query).ok();
    let mut jobs = SearchHits::new();
    let mut tasks = Vec::new();
    let mut cursor = None;

    let scan = request.console.api.engine.read_in_batches(|cluster, budget| {
        let after: Option<JobId> = cursor.take();
        for job in cluster.jobs(request.visitor.caller.account, after.as_ref()) {
            if jobs.len() <= HITS_MAX && is_match(request, cluster, job, query) {
                jobs.push(job_hit(job));
            }

            let task = task.as_ref().filter(|_| tasks.len() <= HITS_MAX);
            let task = task.and_then(|task| cluster.task_by_id(job.key, task));
            tasks.extend(task.map(|task| (job.id.clone(), task.id.clone())));

            if budget.is_over() {
                cursor = Some(job.id.clone());
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(())
    });
    scan.await;

    (jobs, tasks.into_iter().map(|ids| task_hit(request, ids)).collect())
}

/// Finds the pools and nodes whose names, or whose machines' names, contain `query`.
async fn search_nodes(request: &PageRequest, query: &str) -> SearchHits {
    let engine = &request.console.api.engine;
    let pools: Vec<(PoolKey, String)> = engine.read(|cluster| {
        cluster
            .pools(request.visitor.caller.account, None)
            .map(|pool| (pool.key, pool.id.to_string()))
            .collect()
    });

    let matches_query = |name: &str| name.to_lowercase().contains(query);
    let matching_pools = pools.iter().filter(|(_, id)| matches_query(id));
    let mut hits: SearchHits =
        matching_pools.map(|(_, id)| (format!("pool {id}"), link(&["pools", id]))).collect();

    let scan =
        for_each_node(request, pools.iter().map(|(pool, _)| *pool).collect(), |cluster, node| {
            let host = cluster.host(node.host).map(|host| host.name.as_str()).unwrap_or_default();
            if hits.len() <= HITS_MAX
                && (matches_query(&node.id)
                    || matches_query(&wording::node(&node.id))
                    || matches_query(host))
            {
                let pool =
                    cluster.pool(node.pool).map(|pool| pool.id.to_string()).unwrap_or_default();
                hits.push((
                    format!("{} of pool {pool} on {host}", wording::node(&node.id)),
                    link(&["nodes", &pool, &node.id]),
                ));
            }
        });
    scan.await;

    hits
}

/// Renders the search results.
pub async fn page(request: &PageRequest, address: &PageUrl) -> HtmlPage {
    let query = address.get("q").trim().to_lowercase();
    let mut hits = SearchHits::new();
    let mut has_more = false;
    if !query.is_empty() {
        // Look up a query of the form `job task` or `job/task` as a task.
        let exact_task = request.console.api.engine.read(|cluster| {
            let (job, task) = query.split_once(['/', ' '])?;
            let job =
                cluster.job_by_id(request.visitor.caller.account, &JobId::new(job.trim()).ok()?)?;
            Some((
                job.id.clone(),
                cluster.task_by_id(job.key, &TaskId::new(task.trim()).ok()?)?.id.clone(),
            ))
        });
        hits.extend(exact_task.map(|ids| task_hit(request, ids)));

        let (jobs, tasks) = search_jobs(request, &query).await;
        for kind in [jobs, tasks, search_nodes(request, &query).await] {
            has_more |= kind.len() > HITS_MAX;
            hits.extend(kind.into_iter().take(HITS_MAX));
        }
    }

    let html = html! {
        h1 { "Found for “" (address.get("q")) "”" }
        @if hits.is_empty() {
            p { "Nothing has this name. A task of a certain job is found as JOB/TASK." }
        } @else { ul { @for (text, url) in &hits { li { a href=(url) { (text) } } } } }
        @if has_more {
            p.note {
                "Only the first " (HITS_MAX)
                " of each kind are listed. Type more of the name to find others."
            }
        }
    };
    HtmlPage::new("Find", vec![("found", html)])
}

//! The search page: finds jobs by name or command, and tasks, pools and nodes by name.

use crate::PageRequest;
use crate::capacity::nodes::for_each_node;
use crate::job_status::specs::SpecRedaction;
use crate::job_status::{job_labels, job_overview};
use crate::layout::HtmlPage;
use crate::page_url::{PageUrl, link};
use crate::task_details::task_inputs;
use lote_api::job_status::job_overview::JobOverview;
use lote_api::wording;
use lote_coordinator::api::error::Error;
use lote_coordinator::api::native::job_status::job_overview::task_commands;
use lote_coordinator::api::native::job_status::jobs::{JobListOrder, find};
use lote_coordinator::api::native::job_status::{job_names, job_search};
use lote_core::state::{Cluster, JobRecord};
use lote_types::model::{JobId, JobKey, PoolKey, TaskId};
use maud::html;
use std::cell::Cell;
use std::cmp::Reverse;
use std::ops::ControlFlow;

/// Maximum number of hits of each kind.
const HITS_MAX: usize = 50;
/// Each task's command is read from disk, so a search covers only this many of the newest jobs.
const SEARCHED_TASKS_MAX: usize = 20_000;
const TASKS_PER_JOB_MAX: usize = 1_000;
/// Maximum length of a command in a hit, in characters.
const COMMAND_CHARS_MAX: usize = 100;

type SearchHits = Vec<(String, String)>;

fn job_hit(request: &PageRequest, job: JobKey) -> Option<(String, String)> {
    let id = request.console.api.engine.read(|cluster| Some(cluster.job(job)?.id.to_string()))?;
    let mut text = format!("job {}", job_labels::label(request, &id));
    if let Some(command) = job_overview::read(request, job).shown_command() {
        let is_cut = command.chars().nth(COMMAND_CHARS_MAX).is_some();
        text.push_str(": ");
        text.extend(command.chars().take(COMMAND_CHARS_MAX).chain(is_cut.then_some('…')));
    }
    Some((text, link(&["jobs", &id])))
}

fn task_hit(request: &PageRequest, (job, task): (JobId, TaskId)) -> (String, String) {
    let job = job.as_str();
    let task = task.as_str();
    (
        format!(
            "task {} of {}",
            task_inputs::name_by_id(request, job, task),
            job_labels::label(request, job)
        ),
        link(&["jobs", job, task]),
    )
}

/// Finds the jobs whose name, id or command contains `query`. Commands are compared as the visitor
/// sees them, so a search cannot guess a secret that the console hides.
async fn search_job_texts(request: &PageRequest, query: &str) -> Result<Vec<JobKey>, Error> {
    let engine = &request.console.api.engine;
    let is_listed = |cluster: &Cluster, job: &JobRecord| !cluster.is_part_of_another(job);
    let caller = &request.visitor.caller;
    let tasks_left = Cell::new(SEARCHED_TASKS_MAX);

    let shown_commands = |job| {
        let limit = tasks_left.get().min(TASKS_PER_JOB_MAX);
        let mut commands = task_commands(engine, caller, job, limit)?;
        tasks_left.set(tasks_left.get() - commands.len());

        let redaction = SpecRedaction::for_job(request, job);
        for command in &mut commands {
            *command = redaction.redact(command).into_owned();
        }
        // The list shows a sweep's command with its placeholders.
        let JobOverview { command, command_template, .. } = job_overview::read(request, job);
        commands.extend(command_template.into_iter().chain(command));
        Ok(Some(commands.join("\n")))
    };
    job_search::search(engine, caller, query, is_listed, shown_commands, HITS_MAX + 1).await
}

/// Whether `query` is the job's number or id, or a part of its owner's name.
fn is_match(cluster: &Cluster, job: &JobRecord, query: &str) -> bool {
    job.id.as_str().eq_ignore_ascii_case(query)
        || cluster.owner(job.key).is_some_and(|owner| owner.to_lowercase().contains(query))
        || query.trim_start_matches('@').parse() == Ok(job.key.0)
}

/// Finds the jobs for which [`is_match`] holds, and the tasks whose name is exactly `query`.
async fn search_exact(request: &PageRequest, query: &str) -> (Vec<JobKey>, SearchHits) {
    let task = TaskId::new(query).ok();
    let mut jobs = Vec::new();
    let mut tasks = Vec::new();
    let mut cursor = None;

    let scan = request.console.api.engine.read_in_batches(|cluster, budget| {
        let after: Option<JobId> = cursor.take();
        for job in cluster.jobs(request.visitor.caller.account, after.as_ref()) {
            if jobs.len() <= HITS_MAX && is_match(cluster, job, query) {
                jobs.push(job.key);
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

/// Looks up a query of the form `JOB/TASK` or `JOB TASK`. `JOB` is a number, an id or a name.
async fn search_task_of_job(request: &PageRequest, query: &str) -> SearchHits {
    let Some((job, task)) = query.split_once(['/', ' ']) else { return SearchHits::new() };
    let Ok(task) = TaskId::new(task.trim()) else { return SearchHits::new() };

    let engine = &request.console.api.engine;
    let caller = &request.visitor.caller;
    let is_meant = |cluster: &Cluster, record: &JobRecord| {
        let name = || job_names::label(cluster, caller, record).name;
        let is_named = || name().is_some_and(|name| name.to_lowercase() == job);
        record.id.as_str().eq_ignore_ascii_case(job)
            || job.strip_prefix('@').is_some_and(|number| number.parse() == Ok(record.key.0))
            || (!cluster.is_part_of_another(record) && is_named())
    };
    let from = (JobListOrder::Newest, None);
    let (jobs, _) = find(engine, caller.account, from, is_meant, HITS_MAX + 1, usize::MAX).await;

    let latest_run = |job: JobKey| {
        engine.read(|cluster| {
            let latest = cluster.latest_task(job, &task)?;
            Some((cluster.job(latest.job)?.id.clone(), latest.id.clone()))
        })
    };
    jobs.into_iter().filter_map(latest_run).map(|ids| task_hit(request, ids)).collect()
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
    let mut failure = None;
    if !query.is_empty() {
        hits.extend(search_task_of_job(request, &query).await);

        let (mut jobs, tasks) = search_exact(request, &query).await;
        match search_job_texts(request, &query).await {
            Ok(found) => jobs.extend(found),
            Err(error) => failure = Some(error.text()),
        }
        jobs.sort_by_key(|job| Reverse(*job));
        jobs.dedup();

        let jobs: SearchHits = jobs.into_iter().filter_map(|job| job_hit(request, job)).collect();
        for kind in [jobs, tasks, search_nodes(request, &query).await] {
            has_more |= kind.len() > HITS_MAX;
            hits.extend(kind.into_iter().take(HITS_MAX));
        }
    }

    let html = html! {
        h1 { "Results for “" (address.get("q")) "”" }
        @if let Some(failure) = failure {
            p.warning { "The jobs could not be searched: " (failure) }
        }
        @if hits.is_empty() {
            p { "No matches were found. To find a task of a specific job, type JOB/TASK." }
        } @else { ul { @for (text, url) in &hits { li { a href=(url) { (text) } } } } }
        @if has_more {
            p.note {
                "Only the first " (HITS_MAX)
                " matches of each kind are listed. Type more of the name to find others."
            }
        }
    };
    HtmlPage::new("Find", vec![("found", html)])
}

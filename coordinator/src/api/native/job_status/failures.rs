//! `/lote/jobs/{job}/failures`: a job's failed tasks, grouped by cause. Signed like a Batch
//! request.

use crate::api::batch::{BatchApi, BatchCaller, RouteAccess};
use crate::api::error::{Code, Error};
use crate::api::native::TableRoutes;
use crate::auth::rights::Right;
use actix_web::web;
use lote_api::job_status::jobs::{FailedTasks, FailureGroupList, FailureSummary};
use lote_api::routes;
use lote_core::state::{Cluster, TaskRecord};
use lote_types::model::{AccountId, FailureCategory, JobId, JobKey, TaskKey};
use serde::Deserialize;
use std::collections::BTreeMap;

/// Maximum number of tasks on a page.
const PAGE_SIZE: usize = 1_000;
/// Maximum number of failed tasks that are searched for those without a group.
const EXAMINED_MAX: usize = 2_000;
/// Maximum number of example tasks named for each failure group.
const EXAMPLE_TASKS_MAX: usize = 5;
/// Maximum number of groups whose example tasks get their display names, which are read from disk.
const NAMED_GROUPS_MAX: usize = 20;

/// The keys of the tasks that the summaries give as examples, by their ids.
type ExampleKeys = BTreeMap<String, TaskKey>;

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config.serve(routes::FAILURE_GROUPS, RouteAccess::May(Right::Read), list_groups);
    config.serve(routes::FAILED_TASKS, RouteAccess::May(Right::Read), list_tasks);
}

fn summarize_failures(cluster: &Cluster, job: JobKey) -> (FailureGroupList, ExampleKeys) {
    let mut examples = ExampleKeys::new();
    let failed = cluster.job(job).map_or(0, |job| cluster.latest_counts(job).failed);
    let summaries = cluster.failure_groups(job).map(|(number, group, count)| {
        let tasks: Vec<_> = cluster
            .tasks_in_failure_group(job, number, TaskKey::default())
            .take(EXAMPLE_TASKS_MAX)
            .collect();
        examples.extend(tasks.iter().map(|task| (task.id.to_string(), task.key)));

        FailureSummary {
            group: number,
            count,
            exit_code: group.exit_code,
            code: group.code.clone(),
            end_cause: tasks.first().and_then(|task| task.failure.as_ref()?.end_cause()),
            is_server_error: tasks.first().is_some_and(|task| has_server_error(task)),
            said: group.line.clone(),
            machine: cluster.machine_of_failure_group(job, number).map(str::to_owned),
            tasks: tasks.iter().map(|task| task.id.as_str().to_owned()).collect(),
            names: None,
        }
    });

    let mut groups: Vec<FailureSummary> = summaries.collect();
    groups.sort_by_key(|group| std::cmp::Reverse(group.count));
    let grouped: u64 = groups.iter().map(|group| group.count).sum();
    let ungrouped = if grouped < failed {
        summarize_ungrouped(cluster, job, &mut examples)
    } else {
        Vec::new()
    };
    (FailureGroupList { failed, groups, ungrouped }, examples)
}

/// A task joins its group when its last output arrives. That never happens if it was cancelled or
/// ended during an outage, or if the job has too many groups.
fn summarize_ungrouped(
    cluster: &Cluster,
    job: JobKey,
    examples: &mut ExampleKeys,
) -> Vec<FailureSummary> {
    let failed = cluster.runs(job).rev().flat_map(|run| cluster.latest_failures(run.key, None));
    let mut tasks: Vec<_> = failed
        .take(EXAMINED_MAX)
        .filter(|task| !cluster.is_superseded(task) && cluster.failure_group(task).is_none())
        .collect();
    tasks.sort_by_key(|task| task.key);

    let mut by_cause = BTreeMap::new();
    for task in tasks {
        let Some(failure) = task.failure.as_deref() else { continue };
        let cause = (&failure.code, task.exit_code, failure.end_cause().map(|cause| cause as u8));
        let summary = by_cause.entry(cause).or_insert_with(|| FailureSummary {
            exit_code: task.exit_code,
            code: failure.code.clone(),
            end_cause: failure.end_cause(),
            is_server_error: has_server_error(task),
            said: failure.message.clone(),
            ..FailureSummary::default()
        });

        summary.count += 1;
        if summary.tasks.len() < EXAMPLE_TASKS_MAX {
            summary.tasks.push(task.id.to_string());
            examples.insert(task.id.to_string(), task.key);
        }
    }
    by_cause.into_values().collect()
}

/// Adds the display names of the example tasks. A task from a list is named after its input.
fn add_task_names(
    api: &BatchApi,
    account: AccountId,
    list: &mut FailureGroupList,
    examples: &ExampleKeys,
) -> Result<(), Error> {
    for summary in list.groups.iter_mut().chain(&mut list.ungrouped).take(NAMED_GROUPS_MAX) {
        let mut names = BTreeMap::new();
        for (id, key) in summary.tasks.iter().filter_map(|id| examples.get_key_value(id)) {
            // If one task has no name, the job's other tasks have none either.
            let spec = api.engine.task_spec(account, *key)?;
            let Some(name) = spec.and_then(|spec| spec.display_name) else { return Ok(()) };
            names.insert(id.clone(), name);
        }
        summary.names = Some(names);
    }
    Ok(())
}

fn has_server_error(task: &TaskRecord) -> bool {
    task.failure.as_ref().is_some_and(|failure| failure.category == FailureCategory::ServerError)
}

fn find_job(api: &BatchApi, account: AccountId, job: &str) -> Result<JobKey, Error> {
    let found = JobId::new(job).ok().and_then(|id| {
        api.engine.read(|cluster| cluster.job_by_id(account, &id).map(|job| job.key))
    });
    found.ok_or_else(|| Error::new(Code::JobNotFound).because(format!("There is no job `{job}`.")))
}

async fn list_groups(
    caller: BatchCaller,
    job: web::Path<String>,
    api: web::Data<BatchApi>,
) -> Result<FailureGroupList, Error> {
    let job = find_job(&api, caller.account, &job)?;
    let (mut list, examples) = api.engine.read(|cluster| summarize_failures(cluster, job));
    add_task_names(&api, caller.account, &mut list, &examples)?;
    Ok(list)
}

#[derive(Debug, Default, Deserialize)]
struct FailedTasksQuery {
    #[serde(default)]
    after: u64,
}

/// Returns a page of a failure group's task ids, and the start of the next page.
async fn list_tasks(
    caller: BatchCaller,
    path: web::Path<(String, u32)>,
    query: web::Query<FailedTasksQuery>,
    api: web::Data<BatchApi>,
) -> Result<FailedTasks, Error> {
    let (job, group) = path.into_inner();
    let key = find_job(&api, caller.account, &job)?;

    let page: Vec<(TaskKey, String)> = api.engine.read(|cluster| {
        let group_tasks = cluster.tasks_in_failure_group(key, group, TaskKey(query.after));
        group_tasks.take(PAGE_SIZE).map(|task| (task.key, task.id.as_str().to_owned())).collect()
    });

    let next = page.last().filter(|_| page.len() == PAGE_SIZE).map(|(key, _)| key.0);
    let ids: Vec<String> = page.into_iter().map(|(_, id)| id).collect();
    Ok(FailedTasks { tasks: ids, next })
}

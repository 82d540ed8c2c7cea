//! `/lote/queue/jobs`: the jobs that a filter selects, with their tasks, in pages.
//! `/lote/queue/cancel` ends such jobs. The types are in `lote_api`.
//!
//! Waiting tasks of an array are returned as ranges of numbers, so that the response for a large
//! array is short.

mod cancel;
mod search;

use crate::api::batch::{BatchApi, BatchCaller, RouteAccess};
use crate::api::error::{Code, Error};
use crate::api::native::TableRoutes;
use crate::api::native::job_status::job_views::job_view;
use crate::api::native::task_details::resource_usage::{peak_mib, result_properties};
use crate::api::native::task_details::task_views::{is_ending, task_view};
use crate::auth::rights::Right;
use crate::clock;
use crate::engine::Engine;
use actix_web::web;
use lote_api::job_status::job_filter::{JobCursor, JobQuery, TaskDetail};
use lote_api::job_status::job_views::{JobPage, JobView, WaitCause, WaitDetail, WaitingTasks};
use lote_api::routes;
use lote_api::task_details::task_views::TaskView;
use lote_core::scheduling::Forecast;
use lote_core::state::people::user_limits;
use lote_core::state::persistence::keys;
use lote_core::state::query::WaitReason;
use lote_core::state::{Cluster, JobRecord, StartObstacle, TaskPlace, TaskRecord};
use lote_types::model::{
    AccountId, Attempt, ENDING_SIGNAL_PROPERTY, JobKey, TaskId, TaskKey, TaskState, Usage,
};
use lote_types::protocol::results_delivery::ResultsReport;
use lote_types::spec::slurm::steps::ReportedSteps;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::OnceLock;

/// Maximum number of jobs on a page.
const JOBS_MAX: usize = 1_000;
/// Maximum number of tasks and ranges on a page.
const ROWS_MAX: usize = 10_000;
/// The lower row limit that applies when each task's usage is read from disk.
const USAGE_ROWS_MAX: usize = 2_000;
/// Maximum number of steps of one job on a page. The caller reads any further steps from their
/// machines.
const STEP_ROWS_MAX: usize = 50_000;

/// Registers the routes; call this before any catch-all service is registered.
pub fn service(config: &mut web::ServiceConfig) {
    config.serve(routes::LIST_JOBS, RouteAccess::May(Right::See), list_jobs);
    // The handler checks the caller's right to change each job.
    config.serve(routes::CANCEL_JOBS, RouteAccess::May(Right::See), cancel::cancel);
}

/// The query parameter of a route whose conditions are written as JSON.
#[derive(Debug, Deserialize)]
pub(in crate::api::native) struct JsonParameter {
    query: Option<String>,
}

impl JsonParameter {
    pub fn parse<T: DeserializeOwned>(&self) -> Result<T, Error> {
        let text = self.query.as_deref().unwrap_or("{}");
        serde_json::from_str(text).map_err(|error| {
            Error::query(Code::InvalidQueryParameterValue, "query", text, error.to_string())
        })
    }
}

async fn list_jobs(
    caller: BatchCaller,
    parameter: web::Query<JsonParameter>,
    api: web::Data<BatchApi>,
) -> Result<JobPage, Error> {
    let query: JobQuery = parameter.parse()?;

    // Catch up with the leader, so that the response includes a job that was just submitted.
    api.engine.linearize().await?;

    build_page(&api.engine, &caller, &query).await
}

/// Builds one page for a caller.
pub(crate) async fn build_page(
    engine: &Engine,
    caller: &BatchCaller,
    query: &JobQuery,
) -> Result<JobPage, Error> {
    let after = query.after.as_ref();
    let (found, has_more) = search::find(engine, caller, &query.filter, after, JOBS_MAX).await;
    let unfinished = after.filter(|after| after.task.is_some()).cloned();
    let mut page =
        JobPage { next: found.last().filter(|_| has_more).cloned(), ..JobPage::default() };

    let mut rows_left = if query.tasks == TaskDetail::Usage { USAGE_ROWS_MAX } else { ROWS_MAX };
    let mut cursors = unfinished.into_iter().chain(found).peekable();
    let forecast = OnceLock::new();
    while let Some(cursor) = cursors.next() {
        let key = JobKey(cursor.job);
        let read_job = |cluster: &Cluster| {
            let job = cluster.job(key).filter(|job| job.account == caller.account)?;
            // A search finds a retry by the retry's own end time, but shows the original job.
            let is_named = !query.filter.numbers.is_empty() || !query.filter.ids.is_empty();
            let job = if !is_named && cluster.is_part_of_another(job) {
                cluster.job(job.first_run())?
            } else {
                job
            };

            let may_read = caller.may_read(cluster, job.id.as_str());
            let mut view = view_with_settings(cluster, job, may_read);
            if view.active > 0 {
                let forecast = forecast.get_or_init(|| Forecast::compute(cluster, clock::wall()));
                let start = forecast.reservation(job.key).and_then(|reservation| reservation.start);
                view.starts_at = start.map(|at| at.0).or(view.starts_at);
                view.is_behind = forecast.is_behind(cluster, job);
            }
            Some((job.key, view, may_read))
        };
        let Some((key, mut job, may_read)) = engine.read(read_job) else { continue };

        page.continues |= cursor.task.is_some();
        let mut last_task = cursor.task.as_deref().and_then(|id| TaskId::new(id).ok());
        if query.tasks != TaskDetail::Counts {
            let wanted =
                WantedTasks { detail: query.tasks, after: last_task, row_limit: rows_left };
            last_task = add_tasks(engine, caller.account, key, &mut job, wanted).await?;
        }

        if !may_read {
            for task in &mut job.tasks {
                task.steps = None;
                task.results = None;
            }
        }

        rows_left = rows_left
            .saturating_sub(job.tasks.iter().map(row_count).sum::<usize>() + job.waiting.len());
        page.jobs.push(job);
        if last_task.is_some() || (rows_left == 0 && cursors.peek().is_some()) {
            page.next = Some(JobCursor {
                task: last_task
                    .filter(|_| query.tasks != TaskDetail::Counts)
                    .map(|id| id.to_string()),
                ..cursor
            });
            break;
        }
    }

    Ok(JobPage { now: clock::wall().0, ..page })
}

/// Builds the view of a job with what it asks for, as far as the caller may see that.
fn view_with_settings(cluster: &Cluster, job: &JobRecord, may_read: bool) -> JobView {
    let view = job_view(cluster, job, may_read);
    let job = &*cluster.with_retries(job);
    let request = job.spec.request.as_deref();
    let resources = request.map(|request| request.resources).unwrap_or_default();
    let metadata = job.spec.metadata.iter().filter(|_| may_read);
    let options = job.spec.slurm_options();

    JobView {
        max_parallel_tasks: job.spec.max_parallel_tasks.into(),
        cores: resources.cores,
        memory_mib: resources.memory_mib,
        gpus: resources.gpus,
        gpu_type: request.and_then(|request| request.gpu_type.clone()),
        time_limit_ms: super::job_overview::time_limit_ms(cluster, job),
        deadline: cluster
            .job(job.key)
            .and_then(|job| cluster.current_run(job).deadline())
            .map(|at| at.0),
        limits: request.map(|request| request.limits.clone()).unwrap_or_default(),
        starts_at: cluster.start_conditions(job).not_before.map(|at| at.0),
        eligible: cluster.eligible_since(job.key).map(|at| at.0),
        ranks: request.and_then(|request| request.ranks),
        is_preemptible: request.is_some_and(|request| request.is_preemptible),
        has_snapshot: job.spec.snapshot.is_some(),
        runs_once: job.spec.faults.runs_once,
        start: cluster.start_conditions(job).into_owned(),
        hosts: job.spec.others.hosts().cloned(),
        after: cluster.awaited_jobs(job).iter().map(|other| other.key.0.into()).collect(),
        metadata: metadata.map(|item| (item.name.clone(), item.value.clone())).collect(),
        array: options.as_ref().and_then(|options| options.array.as_deref().cloned()),
        slurm: options
            .map(|options| if may_read { options.into_owned() } else { options.outline() }),
        ..view
    }
}

fn array_number(task: &TaskRecord) -> Option<u32> {
    task.id.as_str().parse().ok()
}

/// The tasks of one job that a page may hold.
struct WantedTasks {
    detail: TaskDetail,
    after: Option<TaskId>,
    /// A range of waiting tasks counts as one row.
    row_limit: usize,
}

/// Adds tasks to a view. If more follow, returns the last task examined.
async fn add_tasks(
    engine: &Engine,
    account: AccountId,
    job: JobKey,
    view: &mut JobView,
    wanted: WantedTasks,
) -> Result<Option<TaskId>, Error> {
    let WantedTasks { detail, after: mut last_task, row_limit } = wanted;
    let omits_ended =
        detail == TaskDetail::Open && view.active + view.running + view.succeeded + view.failed > 1;
    let mut attempts = Vec::new();
    let mut waiting = WaitingRanges::default();

    let scan = engine.read_in_batches(|cluster, budget| {
        let after = last_task.take();
        // Cache the wait reason: it is the same for most tasks of a job, and slow to compute.
        let mut cached_cause = None;
        let mut tasks = cluster.latest_tasks(job, after.as_ref()).peekable();
        while let Some(task) = tasks.next() {
            if matches!(task.place, TaskPlace::Assigned { .. } | TaskPlace::Coordinating { .. }) {
                view.starting.extend(array_number(task).map(u64::from));
            }

            match (array_number(task), task.state()) {
                (Some(number), TaskState::Active) if task.ending.is_none() => {
                    let is_ready = task.place == TaskPlace::Ready;
                    let mut find_cause = || {
                        let Some(reason) = cluster.explain_task(task.key) else {
                            return WaitCause::Resources;
                        };
                        view.wait_detail = wait_detail(cluster, task, &reason).or(view.wait_detail);
                        wait_cause(&reason)
                    };
                    waiting.add(
                        number.into(),
                        if is_ready {
                            *cached_cause.get_or_insert_with(find_cause)
                        } else {
                            find_cause()
                        },
                    );
                }
                (Some(_), TaskState::Completed) if omits_ended && !is_ending(cluster, task) => {
                    view.omitted += 1
                }
                _ => {
                    attempts.push((task.key, task.attempt));
                    let results = results_report(cluster, task);
                    view.tasks.push(TaskView { results, ..task_view(cluster, task) });
                }
            }

            let is_full = view.tasks.len() + waiting.0.len() >= row_limit;
            if (is_full || budget.is_over()) && tasks.peek().is_some() {
                last_task = Some(task.id.clone());
                return if is_full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) };
            }
        }
        ControlFlow::Break(())
    });
    scan.await;

    view.waiting = waiting.0.into_values().collect();
    if detail == TaskDetail::Usage {
        let mut rows = 0;
        for (task, (key, attempt)) in view.tasks.iter_mut().zip(attempts) {
            add_usage(task, engine, account, key, attempt)?;
            rows += row_count(task);
            if rows > STEP_ROWS_MAX && task.steps.is_some() {
                task.steps = Some(ReportedSteps::OnlyInLog);
            }
        }
    }

    Ok(last_task)
}

fn row_count(task: &TaskView) -> usize {
    match &task.steps {
        Some(ReportedSteps::All(steps)) => 1 + steps.len(),
        _ => 1,
    }
}

/// Adds the details of an attempt that its host has reported.
fn add_usage(
    view: &mut TaskView,
    engine: &Engine,
    account: AccountId,
    task: TaskKey,
    attempt: Attempt,
) -> Result<(), Error> {
    view.peak_mib = peak_mib(engine, account, task, attempt)?;
    let usage: Option<Usage> = engine.cold_record(&keys::usage(account, task, attempt))?;
    view.cpu_ms = usage.map(|usage| usage.user_ms.saturating_add(usage.kernel_ms));
    view.kernel_ms = usage.map(|usage| usage.kernel_ms);

    if let Some(result) = result_properties(engine, account, task, attempt)? {
        view.signal = result.get(ENDING_SIGNAL_PROPERTY);
        view.steps = result.get(ReportedSteps::MEMBER);
    }
    Ok(())
}

/// Ranges of waiting tasks, keyed by first number. Tasks arrive sorted as text (`10` before `2`)
/// and are merged immediately, so a million tasks need little memory.
#[derive(Debug, Default)]
struct WaitingRanges(BTreeMap<u64, WaitingTasks>);

impl WaitingRanges {
    fn add(&mut self, number: u64, cause: WaitCause) {
        let is_continued = self.0.get(&(number + 1)).is_some_and(|next| next.why == cause);
        let next = is_continued.then(|| self.0.remove(&(number + 1))).flatten();
        let last = next.map_or(number, |next| next.last);

        match self.0.range_mut(..=number).next_back() {
            Some((_, range)) if range.last + 1 == number && range.why == cause => range.last = last,
            // A range may already contain the number: the tasks `7` and `007` have the same number.
            Some((_, range)) if range.last >= number => range.last = range.last.max(last),
            _ => {
                self.0.insert(number, WaitingTasks { first: number, last, why: cause });
            }
        }
    }
}

/// What has happened to the files that a task wrote in a snapshot.
fn results_report(cluster: &Cluster, task: &TaskRecord) -> Option<Box<ResultsReport>> {
    let run = cluster.job(task.job).filter(|run| run.spec.snapshot.is_some())?;
    cluster.results_report(run.first_run(), Some(&task.id), clock::wall()).map(Box::new)
}

fn wait_detail(cluster: &Cluster, task: &TaskRecord, reason: &WaitReason) -> Option<WaitDetail> {
    match reason {
        WaitReason::Share { share, .. } if share.is_memory => Some(WaitDetail::MemoryLimit),
        WaitReason::Share { share, .. } if share.name == user_limits::CORES => {
            Some(WaitDetail::CoreLimit)
        }
        WaitReason::Share { share, .. } if share.name == user_limits::GPUS => {
            Some(WaitDetail::GpuLimit)
        }
        WaitReason::Remote { .. } if reason.needs_a_change() => Some(WaitDetail::FitsNoMachine),
        WaitReason::MachineTooSmall { .. }
        | WaitReason::TooLarge { .. }
        | WaitReason::TooFewNodes { .. }
        | WaitReason::NoGpuType { .. }
        | WaitReason::Ranks { is_too_large: true, .. } => {
            let pool = cluster.pool_by_id(task.account, &cluster.job(task.job)?.spec.pool)?;
            let nodes = cluster.nodes_of(pool.key, None);
            let mut nodes = nodes.filter(|node| cluster.is_place_of_job(node.host, task.job));
            if nodes.all(|node| cluster.node_accepts(node.key)) {
                Some(WaitDetail::FitsNoMachine)
            } else {
                Some(WaitDetail::FitsNoAvailableMachine)
            }
        }
        _ => None,
    }
}

/// Classifies a task's wait reason.
pub(crate) fn wait_cause(reason: &WaitReason) -> WaitCause {
    match reason {
        WaitReason::Start(StartObstacle::Awaits { .. }) | WaitReason::Dependency { .. } => {
            WaitCause::Dependency
        }
        WaitReason::Start(StartObstacle::Never(_)) => WaitCause::Never,
        WaitReason::Start(StartObstacle::HeldByCluster(_)) => WaitCause::HeldByCluster,
        WaitReason::JobNotActive { .. } | WaitReason::Start(StartObstacle::Held) => WaitCause::Held,
        WaitReason::Backoff { .. } | WaitReason::Start(StartObstacle::NotBefore(_)) => {
            WaitCause::Backoff
        }
        WaitReason::ParallelLimit { .. } => WaitCause::Parallel,
        WaitReason::Limit { .. } | WaitReason::Share { .. } => WaitCause::Limit,
        WaitReason::NoPool { .. }
        | WaitReason::PoolDeleting
        | WaitReason::BlockedWorker(_)
        | WaitReason::OtherOwner { .. }
        | WaitReason::NoReadyNode { .. } => WaitCause::Pool,
        _ => WaitCause::Resources,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_that_wait_for_the_same_reason_are_ranges() {
        let mut ranges = WaitingRanges::default();
        for number in [1, 10, 11, 3, 7, 9, 2, 2] {
            ranges.add(number, WaitCause::Resources);
        }
        ranges.add(4, WaitCause::Backoff);
        let ends: Vec<_> = ranges.0.values().map(|range| (range.first, range.last)).collect();
        assert_eq!(ends, [(1, 3), (4, 4), (7, 7), (9, 11)]);
    }
}

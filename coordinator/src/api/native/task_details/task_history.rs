//! The attempts of a task through its job's retries, with their logs and their usage over time.
//!
//! The state knows how each attempt ended, and on which node. The logs and the usage are on that
//! node, and are read from there for each request. A temporary worker also stores the ends of the
//! logs in the cluster.

use super::attempts::{latest_attempt, list_attempts};
use crate::api::batch::{BatchApi, BatchCaller, RouteAccess, access, lookup};
use crate::api::error::{Code, Error};
use crate::api::native::TableRoutes;
use crate::auth::rights::{ResourceRef, Right};
use crate::clock;
use crate::engine::Engine;
use crate::node_files::host_requests::NodeFileAccess;
use crate::node_files::{ArchivedFiles, HostFiles};
use actix_web::{HttpResponse, web};
use futures::future::join_all;
use lote_api::job_status::inspect_job_and_task::AttemptDetails;
use lote_api::routes;
use lote_api::task_details::task_history::{JobHistory, TaskAttempt, UsageSummary};
use lote_core::state::{Cluster, JobRecord, PAST_ATTEMPTS_MAX, TaskRecord};
use lote_types::model::{
    Attempt, AttemptRef, EndCause, FailureInfo, NodeKey, TaskId, TaskState, Timestamp, UsageSeries,
    task_directory,
};
use lote_types::protocol::files::{self, AttemptRecord};
use std::cmp::Reverse;
use std::time::Duration;

/// Maximum number of a job's tasks, counted from the first, that its history examines.
const EXAMINED_TASKS_MAX: usize = 1_000;
/// Maximum number of tasks whose usage a job's summary covers. Those that ran longest are chosen.
const MEASURED_TASKS_MAX: usize = 16;
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Registers the routes. They need the app data that [`super::tunnels::service`] registers.
pub fn service(config: &mut web::ServiceConfig) {
    let access = RouteAccess::May(Right::Read);
    config
        .serve(routes::JOB_HISTORY, access, get_job_history)
        .serve(routes::TASK_ATTEMPTS, access, get_attempts)
        .serve(routes::ATTEMPT_LOG, access, get_log);
}

/// An attempt, and where its logs and its usage are kept.
#[derive(Debug, Clone)]
pub struct LocatedAttempt {
    pub attempt: TaskAttempt,
    source: RecordSource,
}

#[derive(Debug, Clone)]
struct RecordSource {
    attempt: AttemptRef,
    /// `None` if the node has been removed.
    node: Option<NodeKey>,
    /// The latest node of that name that has left. It may have stored the records.
    departed_node: Option<NodeKey>,
    directory: String,
}

async fn get_attempts(
    caller: BatchCaller,
    path: web::Path<(String, String)>,
    api: web::Data<BatchApi>,
) -> Result<Vec<TaskAttempt>, Error> {
    let found = list(&api.engine, &caller, &path.0, &path.1)?;
    Ok(found.into_iter().map(|found| found.attempt).collect())
}

async fn get_log(
    caller: BatchCaller,
    path: web::Path<(String, String, u32, String)>,
    api: web::Data<BatchApi>,
    hosts: web::Data<HostFiles>,
) -> Result<HttpResponse, Error> {
    let (job, task, number, name) = path.into_inner();
    let log = read_log(&api.engine, &hosts, &caller, (&job, &task), number, &name).await?;
    Ok(HttpResponse::Ok().content_type("application/octet-stream").body(log))
}

async fn get_job_history(
    caller: BatchCaller,
    job: web::Path<String>,
    api: web::Data<BatchApi>,
    hosts: web::Data<HostFiles>,
) -> Result<JobHistory, Error> {
    job_history(&api.engine, &hosts, &caller, &job).await
}

fn check_right(
    cluster: &Cluster,
    caller: &BatchCaller,
    right: Right,
    run: &JobRecord,
) -> Result<(), Error> {
    let subject = access::AccessProperties::of(&run.spec);
    access::check(&caller.who(cluster), right, ResourceRef::Job(run.id.as_str()), &subject)
}

/// Lists a task's attempts, the oldest first. `job` is the job or one of its retries. Reads from
/// disk.
pub fn list(
    engine: &Engine,
    caller: &BatchCaller,
    job: &str,
    task: &str,
) -> Result<Vec<LocatedAttempt>, Error> {
    let runs = engine.read(|cluster| {
        let job = lookup::job_key(cluster, caller.account, job)?;
        let job = cluster.listed_job(cluster.job(job).ok_or(Code::JobNotFound)?);
        let id = TaskId::new(task).map_err(|_| Code::TaskNotFound)?;

        let mut runs = Vec::new();
        for run in cluster.runs(job.key) {
            let Some(task) = cluster.task_by_id(run.key, &id) else { continue };
            check_right(cluster, caller, Right::Read, run)?;

            let pool = run.spec.pool.clone();
            runs.push((run.id.clone(), pool, task.clone(), latest_attempt(cluster, task)));
        }
        Ok::<_, Error>(runs)
    })?;
    let last_run = runs.len().checked_sub(1).ok_or(Code::TaskNotFound)?;

    let mut attempts = Vec::new();
    let mut earlier_starts = 0;
    for (index, (run, pool, task, latest)) in runs.into_iter().enumerate() {
        let latest_number = latest.as_ref().map(|latest| latest.attempt);
        let listed = list_attempts(engine, &task, latest, true)?;
        let spec = engine.task_spec(caller.account, task.key)?;
        let is_redirected = spec.is_some_and(|spec| spec.output_to().is_some());

        let started: Vec<u32> = listed
            .iter()
            .filter(|details| details.started.is_some())
            .map(|details| details.attempt)
            .collect();
        for details in listed {
            let is_latest = Some(details.attempt) == latest_number;
            let (node, departed_node) = engine.read(|cluster| {
                let current = cluster.pool_by_id(task.account, &pool);
                let node = current.and_then(|pool| cluster.node_by_id(pool.key, &details.node));
                (node.map(|node| node.key), cluster.departed_node_key(&pool, &details.node))
            });
            let source = RecordSource {
                attempt: AttemptRef { task: task.key, attempt: Attempt(details.attempt) },
                node: if is_latest { task.last_node } else { node },
                departed_node,
                directory: task_directory(&run, &task.id),
            };

            let number = earlier_starts + count_starts(&started, details.attempt, task.attempt.0);
            let attempt = TaskAttempt {
                number: details.started.is_some().then_some(number),
                run: run.to_string(),
                has_task_files: is_latest,
                is_earlier: !is_latest || index < last_run,
                is_redirected,
                reason: reason(&details, task.failure.as_deref().filter(|_| is_latest)),
                details,
            };
            attempts.push(LocatedAttempt { attempt, source });
        }
        earlier_starts += count_starts(&started, task.attempt.0, task.attempt.0);
    }
    Ok(attempts)
}

/// Counts a task's starts up to and including `attempt`. `started` has the stored attempts that
/// started. An attempt can be recalled before it starts, but those too old to be stored all count.
fn count_starts(started: &[u32], attempt: u32, latest: u32) -> u32 {
    let forgotten = latest.saturating_sub(PAST_ATTEMPTS_MAX).min(attempt);
    let stored = started.iter().filter(|number| (forgotten + 1..=attempt).contains(number));
    forgotten + stored.count() as u32
}

/// `failure` is the task's failure, if this attempt has completed the task.
fn reason(details: &AttemptDetails, failure: Option<&FailureInfo>) -> String {
    let exit_code = details.exit_code.filter(|code| *code != 0 && details.ended.is_some());
    match failure.filter(|failure| exit_code.map(FailureInfo::exit_code).as_ref() != Some(failure))
    {
        Some(failure) => match failure.end_cause() {
            Some(EndCause::TimeLimit) => "the task reached its time limit".to_owned(),
            Some(EndCause::Cancelled) => "the task was cancelled".to_owned(),
            _ => failure.message.clone(),
        },
        None => {
            exit_code.map_or_else(|| details.outcome.clone(), |code| format!("exit code {code}"))
        }
    }
}

/// Reads what the node has kept of the log `name` of a task's attempt.
pub async fn read_log(
    engine: &Engine,
    hosts: &HostFiles,
    caller: &BatchCaller,
    (job, task): (&str, &str),
    number: u32,
    name: &str,
) -> Result<Vec<u8>, Error> {
    let record = AttemptRecord::from_log_name(name).ok_or(Code::FileNotFound)?;
    let attempts = list(engine, caller, job, task)?;
    let found = attempts.iter().find(|found| found.attempt.number == Some(number));
    let found = found.ok_or_else(|| {
        Error::new(Code::FileNotFound).because(format!("There is no record of attempt {number}."))
    })?;

    // Sharing a job does not share the files in its owner's folders.
    if found.attempt.is_redirected {
        engine.read(|cluster| {
            let run = lookup::job_key(cluster, caller.account, &found.attempt.run)?;
            check_right(cluster, caller, Right::Change, cluster.job(run).ok_or(Code::JobNotFound)?)
        })?;
    }

    let reason = match found.source.read(engine, hosts, record).await {
        Ok(Some(log)) => return Ok(log),
        Ok(None) => "it is no longer kept".to_owned(),
        Err(reason) => reason,
    };

    // A stored log lacks the output that went to the user's own files.
    let reason = match hosts.stored_log(found.source.attempt, record).await {
        Ok(log) if !found.attempt.is_redirected => return Ok(log.bytes(0, None)),
        Ok(_) | Err(files::Error::NotFound) => reason,
        Err(error) => error.to_string(),
    };
    Err(Error::new(Code::TaskFilesUnavailable)
        .because(format!("The log of attempt {number} cannot be read, because {reason}.")))
}

impl LocatedAttempt {
    /// Reads the attempt's usage over time; `None` if the attempt is too short, or its node has
    /// deleted it. The error is a reason for the user.
    pub async fn usage(
        &self,
        engine: &Engine,
        hosts: &HostFiles,
    ) -> Result<Option<UsageSeries>, String> {
        let time = |text: &Option<String>| Timestamp::parse(text.as_deref()?);
        let Some(started) = time(&self.attempt.details.started) else { return Ok(None) };
        let ended = time(&self.attempt.details.ended).unwrap_or_else(clock::wall);
        if ended.since_ms(started) < UsageSeries::STORED_AFTER_MS {
            return Ok(None);
        }

        self.source.usage(engine, hosts).await
    }
}

impl RecordSource {
    /// `None` if the node does not have the record. The error is a reason for the user.
    async fn read(
        &self,
        engine: &Engine,
        hosts: &HostFiles,
        record: AttemptRecord,
    ) -> Result<Option<Vec<u8>>, String> {
        let on_node = self.read_on_node(engine, hosts, record).await;
        if matches!(on_node, Ok(Some(_))) {
            return on_node;
        }

        for node in self.node.into_iter().chain(self.departed_node) {
            match ArchivedFiles::read_record(hosts, node, self.attempt, record).await {
                Ok(content) => return Ok(Some(content)),
                Err(files::Error::NodeUnavailable) => {}
                Err(error) => return Err(error.to_string()),
            }
        }
        on_node
    }

    async fn read_on_node(
        &self,
        engine: &Engine,
        hosts: &HostFiles,
        record: AttemptRecord,
    ) -> Result<Option<Vec<u8>>, String> {
        let node = engine.read(|cluster| Some(cluster.node(self.node?)?.key));
        let node = node.ok_or("the node that ran the attempt has been removed")?;

        let read = hosts.read_record(node, self.attempt, self.directory.clone(), record);
        match tokio::time::timeout(READ_TIMEOUT, read).await {
            Ok(Ok(content)) => Ok(Some(content)),
            Ok(Err(files::Error::NotFound)) => Ok(None),
            Ok(Err(files::Error::NodeUnavailable)) | Err(_) => {
                Err("the machine that ran the attempt does not answer".to_owned())
            }
            Ok(Err(error)) => Err(error.to_string()),
        }
    }

    async fn usage(
        &self,
        engine: &Engine,
        hosts: &HostFiles,
    ) -> Result<Option<UsageSeries>, String> {
        let Some(content) = self.read(engine, hosts, AttemptRecord::Usage).await? else {
            return Ok(None);
        };

        let series = serde_json::from_slice::<UsageSeries>(&content).ok();
        let series = series.filter(|series| series.points.len() <= UsageSeries::POINTS_MAX);
        series
            .map(Some)
            .ok_or_else(|| "the file with the attempt's measurements is corrupt".to_owned())
    }
}

async fn job_history(
    engine: &Engine,
    hosts: &HostFiles,
    caller: &BatchCaller,
    id: &str,
) -> Result<JobHistory, Error> {
    let (mut history, sources) = engine.read(|cluster| {
        let job = lookup::job_key(cluster, caller.account, id)?;
        let job = cluster.job(job).ok_or(Code::JobNotFound)?;
        cluster.runs(job.key).try_for_each(|run| check_right(cluster, caller, Right::Read, run))?;

        let tasks: Vec<&TaskRecord> =
            cluster.latest_tasks(job.key, None).take(EXAMINED_TASKS_MAX).collect();
        let restarted: Vec<&&TaskRecord> =
            tasks.iter().filter(|task| has_restarted(cluster, job, task)).collect();
        let counts = cluster.latest_counts(job);
        let history = JobHistory {
            examined_tasks: tasks.len() as u64,
            tasks: counts.active + counts.running + counts.completed(),
            restarted_tasks: restarted.len() as u64,
            example_task: restarted.first().map(|task| task.id.to_string()),
            ..JobHistory::default()
        };
        Ok::<_, Error>((history, longest_attempts(cluster, tasks)))
    })?;

    // A task that a user has restarted in its open job is not counted as restarted by the state.
    let only_task = engine.read(|cluster| {
        let job = cluster.job(lookup::job_key(cluster, caller.account, id).ok()?)?;
        crate::api::native::job_status::job_overview::only_task(cluster, job)
            .map(|task| task.id.to_string())
    });
    if let Some(task) = only_task.or(history.example_task.take()) {
        let attempts = list(engine, caller, id, &task)?.into_iter().map(|found| found.attempt);
        history.earlier_attempts =
            attempts.filter(|attempt| attempt.is_earlier && attempt.number.is_some()).collect();
        if !history.earlier_attempts.is_empty() {
            history.restarted_tasks = history.restarted_tasks.max(1);
            history.example_task = Some(task);
        }
    }

    let mut all_series = Vec::new();
    for usage in join_all(sources.iter().map(|source| source.usage(engine, hosts))).await {
        match usage {
            Ok(series) => all_series.extend(series),
            Err(reason) => history.usage_failure = Some(reason),
        }
    }
    history.usage = UsageSummary::of(&all_series);
    Ok(history)
}

/// Whether a task, given by its latest run, has started before.
fn has_restarted(cluster: &Cluster, job: &JobRecord, task: &TaskRecord) -> bool {
    let earlier_runs = cluster.runs(job.key).filter(|run| run.key != task.job);
    let mut earlier_tasks = earlier_runs.filter_map(|run| cluster.task_by_id(run.key, &task.id));
    cluster.restart_count(task) > 0 || earlier_tasks.any(|earlier| earlier.started.is_some())
}

/// The latest attempts of the tasks that ran longest, if they are long enough to have a series.
fn longest_attempts(cluster: &Cluster, mut tasks: Vec<&TaskRecord>) -> Vec<RecordSource> {
    let now = clock::wall();
    let run_ms = |task: &TaskRecord| match (task.state(), task.started) {
        (TaskState::Running | TaskState::Completed, Some(started)) => {
            task.ended.unwrap_or(now).since_ms(started)
        }
        _ => 0,
    };
    tasks.retain(|task| run_ms(task) >= UsageSeries::STORED_AFTER_MS);
    tasks.sort_by_key(|task| Reverse(run_ms(task)));

    let source = |task: &TaskRecord| {
        let directory = task_directory(&cluster.job(task.job)?.id, &task.id);
        Some(RecordSource {
            attempt: task.attempt_ref(),
            node: task.last_node,
            departed_node: None,
            directory,
        })
    };
    tasks.into_iter().take(MEASURED_TASKS_MAX).filter_map(source).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbers(started: &[u32], latest: u32) -> Vec<u32> {
        started.iter().map(|attempt| count_starts(started, *attempt, latest)).collect()
    }

    #[test]
    fn attempts_are_numbered_by_their_starts() {
        assert_eq!(numbers(&[1, 2, 3], 3), [1, 2, 3]);
        assert_eq!(numbers(&[2, 5], 5), [1, 2], "the others were recalled");

        let remembered = [1, 12, 13, 14, 15, 16, 17, 18, 19, 20];
        assert_eq!(numbers(&remembered, 20), remembered);
    }
}

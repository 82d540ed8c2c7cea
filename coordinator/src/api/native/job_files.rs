//! `/lote/jobs/{job}/files`: a job's applications and inputs, and an account of the folder in which
//! it stores its results.

use super::refuse;
use super::submission::input_and_store::input_location;
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::{BatchApi, BatchCaller, GuardedRoutes, RouteAccess, lookup};
use crate::api::retries;
use crate::auth::rights::Right;
use crate::engine::Engine;
use crate::stored_jobs::{StorageReader, result_file};
use actix_web::http::Method;
use actix_web::{HttpResponse, web};
use lote_api::job_files::{JobFiles, StoredResults};
use lote_api::stored_jobs::results::{ResultFile, ResultIndex};
use lote_core::state::{Cluster, TaskPlace};
use lote_types::model::file::FILES_PREFIX;
use lote_types::model::result_stamp::Digest;
use lote_types::model::{JobKey, PackageReference, TaskId, TaskKey, TaskResult};
use lote_types::spec::stored_job::{STORAGE_PREFIX, StoredFolder, StoredJob};
use lote_types::spec::{JobSpec, TaskSpec};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Number of tasks that are read while the state is locked.
const BATCH_TASKS: usize = 1_000;

/// Registers the route; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config.page(RouteAccess::May(Right::See), Method::GET, "/lote/jobs/{job}/files", get);
}

async fn get(
    caller: BatchCaller,
    job: web::Path<String>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    match web::block(move || describe(&api.engine, &caller, &job)).await {
        Ok(Ok(files)) => HttpResponse::Ok().json(files),
        Ok(Err(error)) => refuse(&error),
        Err(_) => refuse(&Code::InternalError.into()),
    }
}

/// A job as it was last submitted or resumed.
struct LatestSubmission {
    /// The job's first run.
    job: JobKey,
    spec: Arc<JobSpec>,
    first_task: Option<TaskKey>,
    pool_packages: Vec<PackageReference>,
    tasks: u64,
    are_all_successful: bool,
}

impl LatestSubmission {
    /// Returns `None` if the caller may not read the job.
    fn find(
        cluster: &Cluster,
        caller: &BatchCaller,
        id: &str,
    ) -> Result<Option<LatestSubmission>, Error> {
        let named =
            cluster.job(lookup::job_key(cluster, caller.account, id)?).ok_or(Code::JobNotFound)?;
        let job = cluster.job(named.first_run()).unwrap_or(named);
        if !cluster.runs(job.key).all(|run| caller.may_read(cluster, run.id.as_str())) {
            return Ok(None);
        }

        let parts = || retries::parts(cluster, job.key).rev();
        let spec = Arc::clone(&parts().next().unwrap_or(job).spec);
        let pool = cluster.pool_by_id(job.account, &spec.pool);
        let counts = cluster.latest_counts(job);
        let unsuccessful = counts.active + counts.running + counts.failed;

        Ok(Some(LatestSubmission {
            job: job.key,
            first_task: parts().find_map(|part| cluster.first_task(part.key)),
            pool_packages: pool.map(|pool| pool.spec.packages.clone()).unwrap_or_default(),
            tasks: unsuccessful + counts.succeeded,
            are_all_successful: unsuccessful == 0,
            spec,
        }))
    }
}

/// Reads from disk.
fn describe(engine: &Engine, caller: &BatchCaller, id: &str) -> Result<JobFiles, Error> {
    let Some(job) = engine.read(|cluster| LatestSubmission::find(cluster, caller, id))? else {
        return Ok(JobFiles::default());
    };
    let task = match job.first_task {
        Some(task) => engine.task_spec(caller.account, task)?,
        None => None,
    };

    let packages = job.pool_packages.iter().chain(task.iter().flat_map(|task| &task.packages));
    let applications = BTreeSet::from_iter(packages).into_iter().map(ToString::to_string).collect();
    let mut files = JobFiles { applications, ..JobFiles::default() };

    let person = engine.read(|cluster| caller.who(cluster).person().cloned());
    let storage = StorageReader { engine, account: caller.account, person };
    if let Some(stored) = &job.spec.stored {
        let inputs = stored.each.iter().chain(&stored.inputs);
        files.is_stored_job = true;
        files.inputs = inputs.map(|input| format!("{STORAGE_PREFIX}{input}")).collect();
        files.results = stamped_results(&storage, &job, stored)?;
    } else if let Some(task) = &task {
        let inputs = task.resource_files.iter().filter_map(input_location);
        files.inputs = inputs.filter(|input| !input.starts_with(FILES_PREFIX)).collect();
        files.inputs_of_task = (job.tasks > 1).then(|| task.id.to_string());
        files.results = results_by_task(&storage, &job, task);
    }
    Ok(files)
}

fn is_readable(storage: &StorageReader<'_>, folder: &StoredFolder) -> bool {
    storage.engine.read(|cluster| storage.container(cluster, &folder.container).is_some())
}

/// Accounts for the folders `JOB/TASK/` of an ordinary job. A file belongs to its task's latest run
/// if it is not older than that run.
fn results_by_task(
    storage: &StorageReader<'_>,
    job: &LatestSubmission,
    task: &TaskSpec,
) -> Option<StoredResults> {
    let (job_folder, _) = task.output_files.first()?.destination.path.split_once('/')?;
    let container = job.spec.store.as_ref()?.container.clone();
    let folder = StoredFolder { container, prefix: format!("{job_folder}/") };
    if !is_readable(storage, &folder) {
        return None;
    }

    let mut results = StoredResults {
        folder: folder.to_string(),
        patterns: task.output_files.iter().map(|file| file.pattern.clone()).collect(),
        tasks: job.tasks,
        ..StoredResults::default()
    };
    let mut last_counted = None;
    let mut from = Some(String::new());
    while let Some(start) = from {
        let mut batch = Vec::new();
        from = storage.visit_batch(&folder, &start, &mut |name, blob| {
            let task = name[folder.prefix.len()..].split_once('/').map(|(task, _)| task);
            let task = task.and_then(|task| TaskId::new(task).ok());
            batch.push((task, blob.version.modified, blob.content.length));
        });

        storage.engine.read(|cluster| {
            for (task, modified, bytes) in batch {
                let Some(task) = task else {
                    results.foreign_files += 1;
                    continue;
                };
                if cluster.latest_task(job.job, &task).is_none_or(|run| run.created > modified) {
                    results.older_files += 1;
                    continue;
                }

                results.files += 1;
                results.bytes += bytes;
                // The files of one task are neighbours in a listing.
                if last_counted.as_ref() != Some(&task) {
                    results.tasks_with_results += 1;
                    last_counted = Some(task);
                }
            }
        });
    }
    Some(results)
}

/// Accounts for the folder of a stored job, by the stamps of its files.
fn stamped_results(
    storage: &StorageReader<'_>,
    job: &LatestSubmission,
    stored: &StoredJob,
) -> Result<Option<StoredResults>, Error> {
    let Some(folder) = stored.results.as_ref().filter(|folder| is_readable(storage, folder)) else {
        return Ok(None);
    };
    let mut results = StoredResults {
        folder: folder.to_string(),
        patterns: stored.patterns.clone(),
        tasks: stored.values,
        ..StoredResults::default()
    };

    let mut index = ResultIndex::default();
    storage.visit_folder(folder, &mut |name, blob| match result_file(name, blob)
        .filter(|file| file.stamp.task.job == stored.id)
    {
        Some(file) => index.extend([file]),
        None => results.foreign_files += 1,
    });

    let dropped: BTreeSet<&Digest> = stored.dropped.iter().collect();
    let unsuccessful = unsuccessful_values(storage, job)?;
    let path = |file: &ResultFile| folder.path_of(&file.name);
    for (value, task) in index.iter() {
        let mut latest_count = 0;
        if dropped.contains(&value) {
            results.orphaned.extend(task.all().iter().map(path));
        } else if !unsuccessful.contains(&value) {
            latest_count = task.latest().count() as u64;
            results.tasks_with_results += u64::from(task.is_complete());
            results.bytes += task.latest().map(|file| file.bytes).sum::<u64>();
            results.outdated.extend(task.outdated().map(path));
        }

        results.files += latest_count;
        results.older_files += task.all().len() as u64 - latest_count;
    }

    results.outdated.sort();
    results.orphaned.sort();
    Ok(Some(results))
}

/// The values of the tasks whose latest run has not succeeded. Their files are from earlier runs.
fn unsuccessful_values(
    storage: &StorageReader<'_>,
    job: &LatestSubmission,
) -> Result<BTreeSet<Digest>, Error> {
    const SUCCEEDED: TaskPlace = TaskPlace::Completed { result: TaskResult::Success };

    let mut values = BTreeSet::new();
    if job.are_all_successful {
        return Ok(values);
    }

    let mut after = None;
    loop {
        let (keys, last) = storage.engine.read(|cluster| {
            let tasks =
                Vec::from_iter(cluster.latest_tasks(job.job, after.as_ref()).take(BATCH_TASKS));
            let unsuccessful = tasks.iter().filter(|task| task.place != SUCCEEDED);
            let keys: Vec<TaskKey> = unsuccessful.map(|task| task.key).collect();
            (keys, tasks.last().map(|task| task.id.clone()))
        });
        if last.is_none() {
            break;
        }

        for key in keys {
            let spec = storage.engine.task_spec(storage.account, key)?;
            values.extend(spec.map(|spec| spec.stored_value()));
        }
        after = last;
    }
    Ok(values)
}

//! `/lote/jobs/{job}/files`: a job's applications and inputs, and an account of the folder in which
//! it stores its results.

use super::lost_output;
use crate::api::batch::{BatchApi, BatchCaller, RouteAccess, lookup};
use crate::api::error::{Code, Error};
use crate::api::native::TableRoutes;
use crate::api::native::job_control::submission::input_and_store::input_location;
use crate::api::retries;
use crate::auth::rights::Right;
use crate::chunks::storage::FileStorage;
use crate::stored_jobs::earlier_stages::{AwaitedJobs, EarlierStages};
use crate::stored_jobs::health::{StageHealth, setup_problems};
use crate::stored_jobs::problem::{Cause, StageProblem};
use crate::stored_jobs::report::StageReport;
use crate::stored_jobs::stage::{Stage, StageReader, read_stages};
use crate::stored_jobs::{StorageReader, collisions, division, former_tasks};
use actix_web::web;
use lote_api::file_storage::job_files::{JobFiles, StoredResults};
use lote_api::routes;
use lote_api::stored_jobs::problems::StageCheck;
use lote_api::stored_jobs::recipe::{RecipeTask, StageId};
use lote_api::stored_jobs::state::{Finding, StageInputs, TaskInputs, Verdict, judge};
use lote_core::state::{Cluster, TaskPlace};
use lote_shared::file_pattern::matches_path;
use lote_types::model::files::file::FILES_PREFIX;
use lote_types::model::files::result_stamp::Digest;
use lote_types::model::{JobKey, JobState, PackageReference, TaskId, TaskKey, TaskResult};
use lote_types::parse::file_templates::literal_path;
use lote_types::parse::parallel_placeholders::placeholders;
use lote_types::spec::stored_job::{InputPath, StoredFolder, StoredJob};
use lote_types::spec::{JobSpec, TaskSpec};
use serde::Deserialize;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Number of tasks that are read while the state is locked.
const BATCH_TASKS: usize = 1_000;

/// Registers the route; call this before registering any catch-all route.
pub(crate) fn service(config: &mut web::ServiceConfig) {
    config.serve(routes::JOB_FILES, RouteAccess::May(Right::See), get);
}

#[derive(Deserialize)]
struct FilesQuery {
    /// Whether the earlier stages are judged too.
    #[serde(default)]
    stages: bool,
    /// Set by `lote make`: the serial of the recipe that it has saved.
    recipe: Option<u64>,
    /// Whether the caller leaves out the tasks of [`find_former_tasks`].
    #[serde(default, rename = "ownTasks")]
    hides_former_tasks: bool,
}

async fn get(
    caller: BatchCaller,
    job: web::Path<String>,
    query: web::Query<FilesQuery>,
    api: web::Data<BatchApi>,
    files: web::Data<FileStorage>,
) -> Result<JobFiles, Error> {
    // An exit code must not rest on a state that lags behind the leader's.
    if query.recipe.is_some() {
        api.engine.linearize().await?;
    }
    let work = move |reader: &StageReader<'_>| describe(reader, &job, &query);
    read_stages(&api.engine, &files, &caller, work).await
}

/// Describes a job's files, with the warnings about its earlier stages.
pub async fn find_with_stages(
    api: &BatchApi,
    files: &FileStorage,
    caller: &BatchCaller,
    job: String,
) -> Result<JobFiles, Error> {
    let query = FilesQuery { stages: true, recipe: None, hides_former_tasks: true };
    let work = move |reader: &StageReader<'_>| describe(reader, &job, &query);
    read_stages(&api.engine, files, caller, work).await
}

/// The tasks that a stage of `lote make` has only from earlier submissions. Returns `None` if they
/// are not known, or if the caller may not read the job.
pub async fn find_former_tasks(
    api: &BatchApi,
    files: &FileStorage,
    caller: &BatchCaller,
    job: String,
) -> Result<Option<BTreeSet<TaskId>>, Error> {
    let work = move |reader: &StageReader<'_>| {
        let engine = reader.storage.engine;
        let latest = engine.read(|cluster| LatestSubmission::find(cluster, reader.caller, &job))?;
        match latest.as_ref().and_then(|latest| Some((latest.job, latest.spec.stored.as_ref()?))) {
            Some((job, stored)) => former_tasks::find(reader, job, stored),
            None => Ok(None),
        }
    };
    read_stages(&api.engine, files, caller, work).await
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
    has_ended: bool,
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
            has_ended: cluster.current_run(job).state == JobState::Completed,
            spec,
        }))
    }
}

/// Reads from disk.
fn describe(reader: &StageReader<'_>, id: &str, query: &FilesQuery) -> Result<JobFiles, Error> {
    let StageReader { storage, caller, .. } = reader;
    let engine = storage.engine;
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

    if let Some(stored) = &job.spec.stored {
        let inputs = stored.each.iter().chain(&stored.inputs);
        files.is_stored_job = true;
        files.inputs = inputs.map(|input| InputPath::as_typed(input)).collect();
        judge_results(reader, &job, stored, query, &mut files)?;
    } else if let Some(task) = &task {
        let inputs = task.resource_files.iter().filter_map(input_location);
        files.inputs = inputs.filter(|input| !input.starts_with(FILES_PREFIX)).collect();
        files.inputs_of_task = (job.tasks > 1).then(|| task.id.to_string());
        files.results = results_by_task(storage, &job, task);
    }
    if let Some(task) = task.as_ref().filter(|_| query.stages && query.recipe.is_none()) {
        files.notes.extend(lost_output::describe(engine, reader.losses, job.job, task));
    }
    Ok(files)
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
    if !storage.can_read(&folder.container) {
        return None;
    }

    let mut results = StoredResults {
        folder: folder.to_string(),
        patterns: task.output_files.iter().map(|file| file.pattern.clone()).collect(),
        tasks: job.tasks,
        ..StoredResults::default()
    };
    let templates = task.file_templates.as_ref().map_or(&results.patterns, |own| &own.patterns);
    let mut unmatched: Vec<(String, String)> = templates
        .iter()
        .filter_map(|pattern| Some((pattern.clone(), name_pattern(pattern)?)))
        .collect();

    let mut last_counted = None;
    let mut from = Some(String::new());
    while let Some(start) = from {
        let mut batch = Vec::new();
        from = storage.visit_batch(&folder, &start, &mut |name, blob| {
            let task = name[folder.prefix.len()..].split_once('/').map(|(task, _)| task);
            let task = task.and_then(|task| TaskId::new(task).ok());
            let file_name = name.rsplit('/').next().unwrap_or(name).to_owned();
            batch.push((task, file_name, blob.version.modified, blob.content.length));
        });

        storage.engine.read(|cluster| {
            for (task, file_name, modified, bytes) in batch {
                let Some(task) = task else {
                    results.foreign_files += 1;
                    continue;
                };
                if cluster.latest_task(job.job, &task).is_none_or(|run| run.created > modified) {
                    results.older_files += 1;
                    continue;
                }

                unmatched
                    .retain(|(_, pattern)| !matches_path(pattern, &file_name) && pattern != "*");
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
    results.unmatched = unmatched.into_iter().map(|(typed, _)| typed).collect();
    Some(results)
}

/// A pattern for the last part of the names that a pattern with wildcards stores in any task. The
/// blobs lack the folders before the first wildcard. Returns `None` if there is no wildcard.
fn name_pattern(pattern: &str) -> Option<String> {
    if literal_path(pattern.trim_end_matches('/')).is_some() || !pattern.contains(['*', '?', '[']) {
        return None;
    }

    let mut pattern = pattern.to_owned();
    for (placeholder, _) in placeholders(&pattern.clone()) {
        pattern = pattern.replace(placeholder, "*");
    }
    let name = pattern.rsplit('/').next().unwrap_or_default();
    // Without `*` and `?`, the pattern may name a folder.
    let is_unknown = name.contains(['$', '{']) || name.contains("**") || !name.contains(['*', '?']);
    Some(if is_unknown { "*" } else { name }.to_owned())
}

/// Adds the account of a stored job's results to `files`.
fn judge_results(
    reader: &StageReader<'_>,
    job: &LatestSubmission,
    stored: &StoredJob,
    query: &FilesQuery,
    files: &mut JobFiles,
) -> Result<(), Error> {
    let storage = &reader.storage;
    if stored.results.as_ref().is_some_and(|folder| !storage.can_read(&folder.container)) {
        return Ok(());
    }

    let loaded = reader.load(&StageId::of(stored));
    let sets_aside = loaded.as_ref().is_ok_and(|stage| stage.recipe.aside.is_some());
    files.own_tasks = (sets_aside && query.hides_former_tasks).then_some(stored.values);
    let counts_own_tasks = query.recipe.is_some() || files.own_tasks.is_some();
    if job.tasks > stored.values && !counts_own_tasks {
        files.notes.push(format!(
            "the job's counts include tasks of earlier submissions; the last submission has {} \
             of its own. The others had inputs or values that it lacks, and are not run again",
            stored.values
        ));
    }

    let unfinished = &unsuccessful_values(storage, job)?;
    let stage = match loaded {
        Ok(stage) => stage,
        Err(reason) => {
            files.results = results_without_recipe(storage, stored, unfinished);
            let problem = StageProblem::new(&stored.id, Cause::Unchecked(reason));
            if query.stages {
                let problems = vec![problem.to_value()];
                files.check = Some(StageCheck { problems, ..StageCheck::default() });
            }
            if job.has_ended && query.recipe.is_none() {
                files.warnings.push(problem.into());
            }
            return Ok(());
        }
    };

    let verdict = &stage.verdict();
    let report = StageReport { job: stored, verdict, unfinished };
    let foreign_files = stage.results.foreign_files;
    files.results = report.results().map(|results| StoredResults { foreign_files, ..results });

    let made_with = verdict.files.iter().map(|judged| judged.file.stamp.task.fingerprint.versions);
    let versions = BTreeSet::from_iter(made_with).into_iter().filter_map(|v| stage.versions(v));
    files.versions = BTreeSet::from_iter(versions.flatten().cloned()).into_iter().collect();

    files.last_check = stage.last_check;
    let is_owner = stage.recipe.owner == storage.person;
    for (path, checksum) in &stage.recipe.programs {
        files.local_programs.insert(path.clone(), is_owner.then_some(*checksum));
    }

    if query.recipe.is_some() {
        let earlier = EarlierStages::judge_strictly(reader, &stage, AwaitedJobs::Nothing);
        let stale = verdict.files.iter().filter(|judged| judged.finding != Finding::Current);
        files.stale = stale.map(|judged| judged.file.name.clone()).collect();
        files.check = Some(check(reader, &stage, verdict, query, earlier.check));
        files.warnings.extend(report.skipped_warning());
        return Ok(());
    }

    if stage.is_never_checked() {
        files.notes.push("the local files that the tasks read were never checked".to_owned());
    }
    files.notes.extend(report.pruning_note());
    files.notes.extend(report.skipped_inputs().map(|skipped| skipped.sentence()));
    if job.has_ended {
        files.warnings.extend(report.problems().into_iter().map(String::from));
        files.warnings.extend(stage.replaced_package_problem(verdict).map(String::from));
    }
    files.warnings.extend(division::problem(&stage.recipe).map(String::from));
    files.warnings.extend(report.skipped_warning());
    if query.stages {
        let earlier = EarlierStages::judge(reader, &stage, job.has_ended);
        files.warnings.extend(collisions::problem(storage, &stage.recipe).map(String::from));
        files.warnings.extend(earlier.warnings());
        files.notes.extend(earlier.note);
        files.check = Some(check(reader, &stage, verdict, query, earlier.check));
    }
    Ok(())
}

/// Puts the problems of the stage itself before those of its earlier stages.
fn check(
    reader: &StageReader<'_>,
    stage: &Stage,
    verdict: &Verdict<'_>,
    query: &FilesQuery,
    earlier: StageCheck,
) -> StageCheck {
    let mut problems = setup_problems(reader, stage);
    let health = StageHealth::judge(reader, stage, verdict);
    problems.extend(health.problems());
    problems.extend(stage.replaced_package_problem(verdict).map(|problem| problem.to_value()));
    if query.recipe.is_some_and(|serial| serial != stage.serial) {
        problems.push(StageProblem::new(&stage.recipe.job.id, Cause::Resubmitted).to_value());
    }

    problems.extend(earlier.problems);
    let skipped = earlier.skipped.into_iter().chain(health.skipped).collect();
    StageCheck { problems, skipped, unchecked: earlier.unchecked, observed: earlier.observed }
}

/// Without a recipe, the inputs are unknown, and a task is selected unless the job has dropped it.
fn results_without_recipe(
    storage: &StorageReader<'_>,
    job: &StoredJob,
    unfinished: &BTreeSet<Digest>,
) -> Option<StoredResults> {
    let results = storage.results(job);
    let dropped: BTreeSet<&Digest> = job.dropped.iter().collect();
    let selected = results.index.iter().filter(|(value, _)| !dropped.contains(value));
    let tasks =
        Vec::from_iter(selected.map(|(value, _)| RecipeTask { value, ..Default::default() }));

    let unknown = vec![TaskInputs::default(); tasks.len()];
    let inputs = StageInputs { tasks: unknown, ..StageInputs::default() };
    let verdict = &judge(&tasks, &inputs, &results);
    let own = StageReport { job, verdict, unfinished }.results()?;
    Some(StoredResults { foreign_files: results.foreign_files, ..own })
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

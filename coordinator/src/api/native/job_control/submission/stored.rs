//! Submissions of stored jobs: the checks that need the storage, and the two routes from which a
//! client learns which tasks have to run.

use super::specs::SubmissionSpecs;
use crate::api::batch::{BatchApi, BatchCaller, SignedJson};
use crate::api::error::{Code, Error};
use crate::api::native::file_storage::{folder_snapshots, results_container};
use crate::stored_jobs::fingerprint::Fingerprinter;
use crate::stored_jobs::stage::{fingerprints_to_keep, old_start_node};
use crate::stored_jobs::{StorageReader, is_edited, read_lists, result_file, secret, stamp_of};
use actix_web::web;
use lote_api::file_storage::job_files::{count_files, removal_line};
use lote_api::job_control::submission::{SINGLE_TASKS_MAX, Submission};
use lote_api::stored_jobs::recipe::RecipeTask;
use lote_api::stored_jobs::resume::ResumeRefusal;
use lote_api::stored_jobs::state::{StageInputs, StageResults, TaskInputs, judge};
use lote_api::stored_jobs::submitting::PlanRefusal;
use lote_api::stored_jobs::{StampsPage, StampsRequest, checks};
use lote_core::state::blobs::BlobRecord;
use lote_shared::file_pattern::matches_path;
use lote_types::model::Person;
use lote_types::model::files::result_stamp::{Digest, Fingerprint};
use lote_types::parse::file_templates::literal_path;
use lote_types::parse::parallel_placeholders::placeholders;
use lote_types::spec::JobSpec;
use lote_types::spec::folder_snapshot::Snapshot;
use lote_types::spec::stored_job::{InputPath, StoredFolder, StoredJob};
use serde::Deserialize;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of an array's tasks whose results are checked in advance. A later conflict fails
/// its task.
const CHECKED_TASKS_MAX: usize = 20_000;
/// Maximum number of files that a refusal lists.
const CONFLICTS_SHOWN_MAX: usize = 200;
/// The first protocol whose workers store the lists of what tasks read.
const OBSERVING_PROTOCOL: u32 = 19;
/// Number of batches of blobs on a page of stamps.
const PAGE_BATCHES: usize = 5;

impl From<ResumeRefusal> for Error {
    fn from(refusal: ResumeRefusal) -> Error {
        Error::new(Code::OperationInvalidForCurrentState).because(refusal.to_string())
    }
}

impl From<PlanRefusal> for Error {
    fn from(refusal: PlanRefusal) -> Error {
        Error::new(Code::OperationInvalidForCurrentState).because(refusal.to_string())
    }
}

pub(super) fn reader<'a>(api: &'a BatchApi, caller: &BatchCaller) -> StorageReader<'a> {
    let person = api.engine.read(|cluster| caller.who(cluster).person().cloned());
    StorageReader { engine: &api.engine, account: caller.account, person }
}

fn invalid(reason: impl AsRef<str>) -> Error {
    Error::new(Code::InvalidPropertyValue).because(reason.as_ref())
}

/// Checks that the cluster can run the submission, and catches up with the storage.
pub(super) async fn admit(
    api: &BatchApi,
    submission: &Submission,
    person: Option<&Person>,
) -> Result<(), Error> {
    if person.is_some() {
        return Err(invalid(
            "A stored job cannot run as the submitting user, because other users may be able to \
             change its files; submit it without the `voucher` field.",
        ));
    }
    checks::check(submission).map_err(invalid)?;

    api.engine.linearize().await?;
    Ok(secret::create(&api.engine).await?)
}

/// Checks the job's project, if it has one. Drops the members with which a snapshot reaches its
/// submitter's files.
pub(super) async fn accept_project(
    api: &BatchApi,
    caller: &BatchCaller,
    job: &mut JobSpec,
) -> Result<(), Error> {
    let project = job.stored.as_mut().and_then(|stored| stored.project.as_mut());
    let Some(project) = project else { return Ok(()) };

    let Snapshot { folder, others, interpreters, libc, .. } = project.snapshot.clone();
    let trees = Snapshot { folder, others, interpreters, libc, ..Snapshot::default() };
    project.snapshot = folder_snapshots::accept(api, caller, &trees, None).await?;
    Ok(())
}

/// Gives an observed job a container for its lists, and workers that store them.
pub(super) async fn prepare_observation(
    api: &BatchApi,
    caller: &BatchCaller,
    job: &mut JobSpec,
) -> Result<(), Error> {
    if !job.stored.as_ref().is_some_and(|job| job.observation.is_some() && job.results.is_some()) {
        return Ok(());
    }

    job.worker_protocol = job.worker_protocol.max(OBSERVING_PROTOCOL);
    let container = read_lists::container_name(job.owner().as_ref());
    results_container::open_private(api, caller, &container).await
}

/// Refuses the job if every task would lack an input, or if a task could not store a result.
pub(super) fn check_storage(
    storage: &StorageReader<'_>,
    specs: &SubmissionSpecs<'_>,
    pruned: &BTreeSet<&str>,
) -> Result<(), Error> {
    let Some(stored) = specs.job.stored.as_deref() else { return Ok(()) };

    // The jobs that this one waits for may still store its inputs.
    if specs.submission.start.after.is_empty() {
        for input in stored.inputs.iter().filter(|input| placeholders(input).next().is_none()) {
            check_common_input(storage, input)?;
        }
    }

    let Some(folder) = &stored.results else { return Ok(()) };
    let mut conflicts = find_conflicts(storage, specs, stored);
    conflicts.retain(|name, _| !pruned.contains(name.as_str()));
    refuse_conflicts(folder, &conflicts)
}

fn check_common_input(storage: &StorageReader<'_>, input: &str) -> Result<(), Error> {
    let InputPath { container, name, .. } = InputPath::parse(input);
    if storage.has_input(container, name) {
        return Ok(());
    }

    let input = InputPath::as_typed(input);
    Err(invalid(if storage.has_input(container, &format!("{name}/")) {
        format!("The input `{input}` is a folder; end its name with `/`.")
    } else {
        format!(
            "The input `{input}` does not exist, has no files, or may not be read by you; `lote \
             storage ls {container}` lists the files."
        )
    }))
}

/// Why a task may not replace a blob.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Conflict {
    OtherJob(String),
    OtherTask,
    Edited,
    NoResult,
}

impl Conflict {
    fn of(name: &str, blob: &BlobRecord, job: &str, value: Digest) -> Option<Conflict> {
        match stamp_of(blob).map(|stamp| stamp.task) {
            None => Some(Conflict::NoResult),
            Some(_) if is_edited(name, blob) => Some(Conflict::Edited),
            Some(task) if task.job != job => Some(Conflict::OtherJob(task.job)),
            Some(task) => (task.value != value).then_some(Conflict::OtherTask),
        }
    }
}

/// Finds the blobs that a task would have to replace, but may not.
pub(super) fn find_conflicts(
    storage: &StorageReader<'_>,
    specs: &SubmissionSpecs<'_>,
    stored: &StoredJob,
) -> BTreeMap<String, Conflict> {
    let mut conflicts = BTreeMap::new();
    let Some(folder) = &stored.results else { return conflicts };

    let mut open_patterns: BTreeMap<Digest, Vec<String>> = BTreeMap::new();
    for task in specs.single_tasks(true).take(CHECKED_TASKS_MAX) {
        let value = task.spec.stored_value();
        let look_up = |name: String| {
            let find = |blob: &BlobRecord| Conflict::of(&name, blob, &stored.id, value);
            Some((storage.blob(&folder.container, &name, find)?, name))
        };

        for file in task.spec.output_files {
            let name = literal_path(&file.pattern).map(|path| format!("{}{path}", folder.prefix));
            match name.and_then(look_up) {
                Some((None, _)) => {}
                Some((Some(conflict), name)) => drop(conflicts.insert(name, conflict)),
                None => open_patterns.entry(value).or_default().push(file.pattern),
            }
        }
    }

    // The names behind a wildcard or a folder are unknown, but a task of another job with the same
    // value has most likely made the same ones. One scan is enough to see a repeated job.
    if !specs.submission.continues && !open_patterns.is_empty() {
        storage.visit_folder(folder, &mut |name, blob| {
            let path = &name[folder.prefix.len()..];
            if let Some(stamp) = stamp_of(blob).filter(|stamp| stamp.task.job != stored.id)
                && let Some(patterns) = open_patterns.get(&stamp.task.value)
                && patterns.iter().any(|pattern| would_store(pattern, path))
                && let Some(conflict) = Conflict::of(name, blob, &stored.id, stamp.task.value)
            {
                conflicts.insert(name.to_owned(), conflict);
            }
        });
    }
    conflicts
}

/// Whether a pattern matches this file, or names a folder above it.
fn would_store(pattern: &str, path: &str) -> bool {
    let may_be_folder = pattern.ends_with('/') || literal_path(pattern).is_some();
    matches_path(pattern, path) || (may_be_folder && matches_path(&format!("{pattern}/**"), path))
}

fn refuse_conflicts(
    folder: &StoredFolder,
    conflicts: &BTreeMap<String, Conflict>,
) -> Result<(), Error> {
    let Some((name, conflict)) = conflicts.first_key_value() else { return Ok(()) };
    let path = folder.path_of(name);

    // The command deletes only files of the kind that the message describes.
    let shown = conflicts.iter().filter(|(_, other)| *other == conflict).take(CONFLICTS_SHOWN_MAX);
    let paths: Vec<String> = shown.map(|(name, _)| folder.path_of(name)).collect();
    let files = count_files(paths.len() as u64);
    let removal = format!("delete {files} with this command{}", removal_line(&paths));

    let reason = match conflict {
        Conflict::OtherJob(job) => format!(
            "`{path}` is a result of job `{job}`, and a job replaces only its own results. To \
             continue that job, use `--id {job} --resume`. To start afresh, choose another \
             --store-in, or {removal}"
        ),
        Conflict::OtherTask => format!(
            "`{path}` was made from another input of this job, and a task replaces only its own \
             results. If that input is gone, --resume --wait --prune deletes its results. \
             Otherwise give the results other names, or {removal}"
        ),
        Conflict::Edited => format!(
            "`{path}` has been edited since a task stored it, so no task may replace it. Save your \
             changes, and then {removal}"
        ),
        Conflict::NoResult => format!(
            "`{path}` exists, and is no result of this job, so no task may replace it. Choose \
             another --store-in. If you have another copy, you can instead {removal}"
        ),
    };
    Err(Error::new(Code::OperationInvalidForCurrentState).because(reason))
}

pub(super) async fn post_fingerprints(
    caller: BatchCaller,
    api: web::Data<BatchApi>,
    SignedJson(body): SignedJson<Value>,
) -> Result<Vec<Option<Fingerprint>>, Error> {
    let page = Submission::deserialize(body)
        .map_err(|error| Error::new(Code::InvalidRequestBody).because(error.to_string()))?;
    fingerprints(&api, &caller, page).await
}

/// Today's fingerprint of each task of one of [`Submission::into_pages`]; `None` for a task that
/// lacks an input. For a task whose results of an old start are kept, it is their fingerprint.
pub async fn fingerprints(
    api: &BatchApi,
    caller: &BatchCaller,
    page: Submission,
) -> Result<Vec<Option<Fingerprint>>, Error> {
    admit(api, &page, None).await?;
    if page.tasks.count() > SINGLE_TASKS_MAX {
        return Err(invalid(format!("A request can have at most {SINGLE_TASKS_MAX} tasks.")));
    }

    let engine = api.engine.clone();
    let account = caller.account;
    let principal = engine.read(|cluster| caller.who(cluster));
    let compute = move || {
        let specs = SubmissionSpecs::new(&page, &principal, None)?;
        let mut fingerprinter = engine
            .read(|cluster| Fingerprinter::new(&engine, cluster, account, &specs.job))
            .ok_or_else(|| Error::missing("stored"))?;

        let storage = StorageReader { engine: &engine, account, person: specs.job.owner() };
        let old_start_node = old_start_node(&storage, &specs.job.pool);
        let results = match specs.job.stored.as_deref() {
            Some(job) if old_start_node.is_some() => storage.results(job),
            _ => StageResults::default(),
        };

        let mut tasks = Vec::new();
        let mut inputs = StageInputs { old_start_node, ..StageInputs::default() };
        for task in specs.single_tasks(true) {
            let today = fingerprinter.fingerprint(&task.spec).ok().map(|today| today.hash);
            tasks.push(RecipeTask { value: task.spec.stored_value(), ..RecipeTask::default() });
            inputs.tasks.push(TaskInputs { today, ..TaskInputs::default() });
        }
        Ok(fingerprints_to_keep(&tasks, &inputs, &judge(&tasks, &inputs, &results)))
    };
    web::block(compute).await.unwrap_or_else(|_| Err(Code::InternalError.into()))
}

pub(super) async fn post_stamps(
    caller: BatchCaller,
    api: web::Data<BatchApi>,
    SignedJson(request): SignedJson<StampsRequest>,
) -> Result<StampsPage, Error> {
    stamps(&api, &caller, &request).await
}

/// One page of the results that a job has in a folder.
pub async fn stamps(
    api: &BatchApi,
    caller: &BatchCaller,
    request: &StampsRequest,
) -> Result<StampsPage, Error> {
    api.engine.linearize().await?;
    let storage = reader(api, caller);

    let mut page = StampsPage { next: Some(request.from.clone()), ..StampsPage::default() };
    for _ in 0..PAGE_BATCHES {
        let Some(from) = page.next.take() else { break };
        page.next =
            storage.visit_batch(&request.folder, &from, &mut |name, blob| match result_file(
                name, blob,
            ) {
                Some(file) if file.stamp.task.job.eq_ignore_ascii_case(&request.job) => {
                    page.results.push(file)
                }
                _ => page.others += 1,
            });
    }
    Ok(page)
}

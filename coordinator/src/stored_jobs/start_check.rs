//! Checks the earlier stages of a job that has waited for others, because they may have changed
//! since its submission. A task that fails the check does not run. Blocks.
//!
//! A job that has waited for whole jobs gets the check of a submission, for the stages that it
//! reads. The tasks of any other job start while those stages are incomplete, so each checks only
//! the task with its own id there.

use super::earlier_stages::{EarlierStages, StageReads};
use super::fingerprint::{Fingerprinter, InputSources, input_path};
use super::stage::StageReader;
use super::{StorageReader, recipes, stamp_of};
use crate::api::batch::BatchCaller;
use crate::chunks::lost_files::KnownLosses;
use crate::chunks::storage::FileStorage;
use crate::clock;
use lote_api::stored_jobs::plan::RECIPE_TASKS_MAX;
use lote_api::stored_jobs::problems::ProblemKind;
use lote_api::stored_jobs::recipe::StageId;
use lote_core::state::accounts::access_tokens::Rights;
use lote_core::state::accounts::audit::AuditActor;
use lote_core::state::blobs::BlobRecord;
use lote_core::state::{Cluster, JobRecord};
use lote_shared::chunks::ChunkStore;
use lote_types::model::files::result_stamp::{Digest, Fingerprint, TaskStamp};
use lote_types::model::{JobKey, JobState, TaskId, Timestamp};
use lote_types::spec::TaskSpec;
use lote_types::spec::stored_job::{STORAGE_PREFIX, StoredJob, is_folder};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A refusal is repeated for this multiple of the time that it took, so that the many tasks of a
/// job do not each judge a large stage.
const REFUSAL_LIFETIME_FACTOR: u64 = 20;

#[derive(Debug)]
pub(crate) struct StartChecker {
    chunks: ChunkStore,
    losses: Arc<KnownLosses>,
    recent: Mutex<Vec<RecentCheck>>,
    /// Held while stages are judged, because all nodes ask for the same check at a job's start.
    turn: Mutex<()>,
}

#[derive(Debug)]
struct RecentCheck {
    run: JobKey,
    stages: Vec<StageId>,
    outcome: Result<(), String>,
    /// By the monotonic clock. A run that has passed is not checked again.
    expires_ms: u64,
}

impl StartChecker {
    pub fn new(files: &FileStorage) -> StartChecker {
        StartChecker {
            chunks: files.chunks.clone(),
            losses: Arc::clone(&files.losses),
            recent: Mutex::default(),
            turn: Mutex::default(),
        }
    }

    /// `fingerprinter` must have hashed the task's inputs. The error says why the task cannot run.
    pub fn check(
        &self,
        run: JobKey,
        fingerprinter: &Fingerprinter<'_>,
        task: &TaskSpec,
    ) -> Result<(), String> {
        let job = fingerprinter.job();
        let Some(hasher) = fingerprinter.input_hasher() else { return Ok(()) };
        let storage = &hasher.storage;

        if let Some(sources) = &hasher.sources {
            return self.check_whole_stages(storage, run, &reads_of(job, sources, task));
        }
        if storage.engine.read(|cluster| cluster.job(run).is_some_and(has_dependencies)) {
            return check_paired_tasks(storage, job, task);
        }
        Ok(())
    }

    fn check_whole_stages(
        &self,
        storage: &StorageReader<'_>,
        run: JobKey,
        reads: &StageReads<'_>,
    ) -> Result<(), String> {
        let caller = owner_as_caller(storage);
        let losses = self.losses.get();
        let reader = StageReader {
            storage: storage.clone(),
            chunks: &self.chunks,
            losses: &losses,
            caller: &caller,
            abandoned: Default::default(),
        };

        let stages = reads.direct_stages(&reader);
        if let Some(outcome) = self.recall(run, &stages) {
            return outcome;
        }
        let _turn = self.turn.lock();
        if let Some(outcome) = self.recall(run, &stages) {
            return outcome;
        }

        let began_ms = clock::monotonic_ms();
        let outcome = judge(&reader, reads);
        let now_ms = clock::monotonic_ms();
        let expires_ms = match outcome {
            Ok(()) => u64::MAX,
            Err(_) => now_ms + (now_ms - began_ms) * REFUSAL_LIFETIME_FACTOR,
        };

        let is_open = |cluster: &Cluster, run| {
            cluster.job(run).is_some_and(|job| job.state != JobState::Completed)
        };
        let mut recent = self.recent.lock();
        storage.engine.read(|cluster| {
            recent.retain(|check| check.expires_ms > now_ms && is_open(cluster, check.run));
        });
        recent.push(RecentCheck { run, stages, outcome: outcome.clone(), expires_ms });
        outcome
    }

    fn recall(&self, run: JobKey, stages: &[StageId]) -> Option<Result<(), String>> {
        let now_ms = clock::monotonic_ms();
        let is_valid = |check: &&RecentCheck| {
            check.run == run && check.stages == stages && check.expires_ms > now_ms
        };
        self.recent.lock().iter().find(is_valid).map(|check| check.outcome.clone())
    }
}

fn has_dependencies(job: &JobRecord) -> bool {
    job.past_dependencies().next().is_some()
        || job.spec.start.as_ref().is_some_and(|start| !start.after.is_empty())
}

/// Local inputs are copies, so the stages that delivered them matter only at the submission.
fn reads_of<'a>(
    job: &'a StoredJob,
    sources: &'a InputSources,
    task: &'a TaskSpec,
) -> StageReads<'a> {
    let inputs = task.resource_files.iter().filter_map(input_path);
    let folders = inputs.filter(|input| is_folder(input.name)).collect();
    StageReads { job, after: &[], delivered: &[], sources, folders }
}

fn owner_as_caller(storage: &StorageReader<'_>) -> BatchCaller {
    BatchCaller {
        account: storage.account,
        name: String::new(),
        rights: Rights::Read,
        person: storage.person.clone(),
        holds_key: false,
        agent: AuditActor::Key,
    }
}

fn judge(reader: &StageReader<'_>, reads: &StageReads<'_>) -> Result<(), String> {
    let mut problems = EarlierStages::judge_at_start(reader, reads).check.problems;
    // A resume of only the corrected inputs leaves the other results unselected, and is meant to
    // let the waiting jobs run.
    problems.retain(|problem| problem.kind != ProblemKind::Unselected);

    // A job that is too large for a recipe was accepted without a check, and usually follows
    // another such job.
    if reads.job.values > RECIPE_TASKS_MAX {
        problems.retain(|problem| problem.kind != ProblemKind::Unknown);
    }

    let Some(problem) = problems.last() else { return Ok(()) };
    Err(format!("the task was not started, because {}", problem.explain_refusal(&reads.job.id)))
}

fn check_paired_tasks(
    storage: &StorageReader<'_>,
    job: &StoredJob,
    task: &TaskSpec,
) -> Result<(), String> {
    let mut paired_tasks = BTreeMap::new();
    for result in list_read_results(storage, task) {
        let stage = &result.stamp.job;
        if job.as_is.contains(stage) {
            continue;
        }

        let find = || PairedTask::find(storage, stage, &task.id);
        let paired = paired_tasks.entry(stage.clone()).or_insert_with(find);
        if paired.as_ref().is_some_and(|paired| paired.has_outdated(&result)) {
            return Err(format!(
                "the task was not started, because `{}` is no current result of job `{stage}`. \
                 `--as-is {stage}` accepts it; otherwise, resume that job, and retry this one",
                result.path
            ));
        }
    }
    Ok(())
}

/// An input of a task that a stored job has made.
struct ReadResult {
    path: String,
    stamp: TaskStamp,
    modified: Timestamp,
}

fn list_read_results(storage: &StorageReader<'_>, task: &TaskSpec) -> Vec<ReadResult> {
    let mut results = Vec::new();
    for input in task.resource_files.iter().filter_map(input_path) {
        let mut add = |name: &str, blob: &BlobRecord| {
            results.extend(stamp_of(blob).map(|stamp| ReadResult {
                path: format!("{STORAGE_PREFIX}{}/{name}", input.container),
                stamp: stamp.task,
                modified: blob.version.modified,
            }));
        };

        if is_folder(input.name) {
            storage.visit_folder(&input.to_folder(), &mut add);
        } else {
            storage.blob(input.container, input.name, |blob| add(input.name, blob));
        }
    }
    results
}

/// The latest run of a task of an earlier stage.
struct PairedTask {
    value: Digest,
    started: Option<Timestamp>,
    /// `None` if the task lacks an input.
    today: Option<Fingerprint>,
}

impl PairedTask {
    /// Another user's results count as source data.
    fn find(storage: &StorageReader<'_>, stage: &str, id: &TaskId) -> Option<PairedTask> {
        let engine = storage.engine;
        let (key, started, mut fingerprinter) = engine.read(|cluster| {
            let job = recipes::find_job(cluster, storage.account, stage)?;
            let task = cluster.latest_task(job.key, id)?;
            let run = cluster.job(task.job).filter(|run| run.spec.owner() == storage.person)?;
            Some((task.key, task.started, Fingerprinter::for_job(engine, cluster, run)?))
        })?;

        let spec = engine.task_spec(storage.account, key).ok()??;
        let today = fingerprinter.fingerprint(&spec).ok().map(|today| today.hash);
        Some(PairedTask { value: spec.stored_value(), started, today })
    }

    fn has_outdated(&self, result: &ReadResult) -> bool {
        if result.stamp.value != self.value {
            return false;
        }
        let Some(today) = self.today else { return true };

        let stamped = result.stamp.fingerprint;
        if stamped.command == today.command {
            return stamped.inputs != today.inputs;
        }
        // `lote make` may have brought back the results of an earlier command since this run.
        self.started.is_none_or(|started| result.modified < started)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fingerprint(command: &str, inputs: &str) -> Fingerprint {
        Fingerprint {
            command: Digest::of([command]),
            inputs: Digest::of([inputs]),
            versions: Digest::default(),
            packages: Digest::default(),
        }
    }

    #[test]
    fn only_the_results_of_the_paired_task_have_to_be_current() {
        let paired = PairedTask {
            value: Digest::of(["a"]),
            started: Some(Timestamp(5)),
            today: Some(fingerprint("new", "new")),
        };
        let result = |value: &str, fingerprint, modified| ReadResult {
            path: String::new(),
            stamp: TaskStamp { job: "first".to_owned(), value: Digest::of([value]), fingerprint },
            modified: Timestamp(modified),
        };

        let current = result("a", fingerprint("new", "new"), 9);
        assert!(!paired.has_outdated(&current));
        assert!(paired.has_outdated(&result("a", fingerprint("new", "old"), 9)));
        assert!(paired.has_outdated(&result("a", fingerprint("old", "new"), 1)));
        assert!(!paired.has_outdated(&result("a", fingerprint("old", "new"), 9)), "it came back");
        assert!(!paired.has_outdated(&result("b", fingerprint("old", "old"), 1)));
        assert!(PairedTask { today: None, ..paired }.has_outdated(&current));
    }
}

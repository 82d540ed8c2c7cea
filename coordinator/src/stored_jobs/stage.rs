//! Gathers what [`judge`] needs for one stage of a pipeline: its recipe, today's inputs, and its
//! results. Fingerprints use the owner's key, but files are read with the caller's rights.

use super::fingerprint::{InputHasher, InputSources, ResolvedPackages};
use super::problem::{Cause, StageProblem};
use super::read_lists::{ListFolder, Unreadable};
use super::recipes::{self, SavedRecipe};
use super::{StorageReader, stamp_of};
use crate::api::batch::BatchCaller;
use crate::api::error::{Code, Error};
use crate::api::retries;
use crate::auth::rights::{Right, is_allowed};
use crate::chunks::lost_files::LossReport;
use crate::chunks::storage::FileStorage;
use crate::engine::Engine;
use lote_api::stored_jobs::recipe::{Recipe, RecipeTask, StageId};
use lote_api::stored_jobs::results::ResultIndex;
use lote_api::stored_jobs::state::{
    EachInput, Finding, JudgedFile, OldStartNode, StageInputs, StageResults, TaskInputs, Verdict,
    judge,
};
use lote_core::state::Cluster;
use lote_shared::chunks::{ChunkStore, Manifest, read};
use lote_shared::file_selection::FileSelection;
use lote_types::model::files::result_stamp::{Digest, Fingerprint, ListId};
use lote_types::model::{PoolId, Timestamp};
use lote_types::spec::stored_job::{InputPath, STORAGE_PREFIX, StoredFolder, StoredJob};
use std::collections::BTreeSet;
use tokio_util::sync::CancellationToken;

pub(crate) struct Stage {
    pub recipe: Recipe,
    /// The serial of the recipe; 0 if it has not been saved.
    pub serial: u64,
    pub inputs: StageInputs,
    pub results: StageResults,
    pub sources: InputSources,
    pub packages: ResolvedPackages,
    /// `None` unless the job is observed.
    pub outdated_lists: Option<BTreeSet<ListId>>,
    /// The time of the saved check from which those come.
    pub last_check: Option<Timestamp>,
}

impl Stage {
    /// Whether no client has saved a check of what the job's results were made from, as with a job
    /// from the console.
    pub fn is_never_checked(&self) -> bool {
        let job = &self.recipe.job;
        job.observation.is_some() && job.results.is_some() && self.last_check.is_none()
    }

    pub fn verdict(&self) -> Verdict<'_> {
        let mut verdict = judge(&self.recipe.tasks, &self.inputs, &self.results);
        // A job without `--store` lacks no result.
        if self.recipe.job.results.is_none() {
            verdict.due.clear();
        }
        verdict
    }

    /// Explains results that a worker has stamped as of an old start, which the cluster knows
    /// nothing of.
    pub fn replaced_package_problem(&self, verdict: &Verdict<'_>) -> Option<StageProblem> {
        let today = self.packages.fingerprint(Digest::default(), Digest::default());
        let old_start = today.with_old_start();
        let is_of_old_start = |judged: &JudgedFile<'_>| {
            matches!(judged.finding, Finding::Outdated(_))
                && judged.file.stamp.task.fingerprint.versions == old_start.versions
        };

        let is_unexplained =
            self.inputs.old_start_node.is_none() && verdict.files.iter().any(is_of_old_start);
        let cause = Cause::ReplacedPackage { pool: self.recipe.pool.to_string() };
        is_unexplained.then(|| StageProblem::new(&self.recipe.job.id, cause))
    }

    /// The packages behind the `versions` of a fingerprint, if they are known.
    pub fn versions(&self, versions: Digest) -> Option<&Vec<String>> {
        let todays = (versions == self.packages.versions).then_some(&self.packages.names);
        todays.or_else(|| self.recipe.versions.get(&versions))
    }
}

/// Why a stage cannot be judged.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unchecked {
    #[error("its last submission has left no recipe")]
    NoRecipe,
    #[error("its recipe could not be read ({0})")]
    Unreadable(#[from] std::io::Error),
    #[error("you may not read that job")]
    Forbidden,
    #[error("`{STORAGE_PREFIX}{0}` does not exist, or you may not read it")]
    Container(String),
    #[error("the job has since been submitted with another --store-in")]
    Moved,
}

/// Runs `work` on a thread that may block. The server drops this future when the client's
/// connection breaks, and `work` then ends at its next [`StageReader::check_wanted`].
pub(crate) async fn read_stages<T: Send + 'static>(
    engine: &Engine,
    files: &FileStorage,
    caller: &BatchCaller,
    work: impl FnOnce(&StageReader<'_>) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let engine = engine.clone();
    let chunks = files.chunks.clone();
    let losses = files.losses.get();
    let caller = caller.clone();
    let abandoned = CancellationToken::new();
    let _abandon_on_drop = abandoned.clone().drop_guard();

    let read = move || {
        let person = engine.read(|cluster| caller.who(cluster).person().cloned());
        let storage = StorageReader { engine: &engine, account: caller.account, person };
        work(&StageReader { storage, chunks: &chunks, losses: &losses, caller: &caller, abandoned })
    };
    tokio::task::spawn_blocking(read).await.unwrap_or_else(|_| Err(Code::InternalError.into()))
}

/// Reads stages for one caller. All its methods block.
pub(crate) struct StageReader<'a> {
    pub storage: StorageReader<'a>,
    pub chunks: &'a ChunkStore,
    pub losses: &'a LossReport,
    pub caller: &'a BatchCaller,
    /// Cancelled when the client has disconnected.
    pub abandoned: CancellationToken,
}

impl<'a> StageReader<'a> {
    /// Fails if the client has disconnected. Long loops call this for each task of a stage.
    pub fn check_wanted(&self) -> Result<(), Error> {
        if self.abandoned.is_cancelled() {
            tracing::info!("stopped checking a stored job, because its client has gone");
            return Err(Code::ServerBusy.into());
        }
        Ok(())
    }

    /// Reads a stage as it was last submitted.
    pub fn load(&self, id: &StageId) -> Result<Stage, Unchecked> {
        let saved = recipes::load(&self.storage, self.chunks, id)?.ok_or(Unchecked::NoRecipe)?;
        if !self.storage.engine.read(|cluster| self.may_read(cluster, &saved)) {
            return Err(Unchecked::Forbidden);
        }
        self.check_latest(&saved)?;

        // A forbidden file must not be taken for a deleted one.
        let inputs = saved.recipe.selected().flat_map(|task| &task.inputs);
        let containers: BTreeSet<&str> = inputs
            .map(|input| InputPath::parse(input).container)
            .chain(id.folder.iter().map(|folder| folder.container.as_str()))
            .collect();
        if let Some(name) = containers.into_iter().find(|name| !self.storage.can_read(name)) {
            return Err(Unchecked::Container(name.to_owned()));
        }

        let results = self.results(&saved.recipe.job);
        let stage = self.observe(saved.recipe, results, None).ok_or(Unchecked::NoRecipe)?;
        Ok(Stage { serial: saved.serial, ..stage })
    }

    /// Reads the folder of a job's results, in which a lost file counts as missing.
    pub fn results(&self, job: &StoredJob) -> StageResults {
        let mut results = self.storage.results(job);
        if let Some(folder) = &job.results {
            self.mark_lost(folder, &mut results.index);
        }
        results
    }

    /// Marks the lost files among those that `index` has from this folder.
    pub fn mark_lost(&self, folder: &StoredFolder, index: &mut ResultIndex) {
        if self.losses.file_count == 0 {
            return;
        }

        let mut suspects = Vec::new();
        self.storage.visit_folder(folder, &mut |_, blob| {
            if !self.losses.is_intact(&blob.content)
                && let Some(stamp) = stamp_of(blob)
            {
                suspects.push((stamp.task.value, blob.version.etag, blob.content));
            }
        });
        for (value, serial, content) in suspects {
            if self.is_still_lost(&content) {
                index.mark_lost(value, serial);
            }
        }
    }

    /// The report of losses lags behind a task that has just stored the same content again.
    fn is_still_lost(&self, content: &Manifest) -> bool {
        let mut is_lost = false;
        let walked = read::references(self.chunks, content, &mut |id| {
            is_lost =
                is_lost || (self.losses.chunks.contains(&id) && self.chunks.read(id).is_err());
        });
        is_lost || walked.is_err()
    }

    /// A recipe has the readers of its job. Sharing ends with the job's deletion.
    fn may_read(&self, cluster: &Cluster, saved: &SavedRecipe) -> bool {
        if cluster.job(saved.job).is_some() {
            cluster.runs(saved.job).all(|run| self.caller.may_read(cluster, run.id.as_str()))
        } else {
            is_allowed(&self.caller.who(cluster), Right::Read, saved.recipe.owner.as_ref(), false)
        }
    }

    /// Fails if the job has been submitted again since the recipe was saved.
    fn check_latest(&self, saved: &SavedRecipe) -> Result<(), Unchecked> {
        let own = &saved.recipe.job;
        self.storage.engine.read(|cluster| {
            let job = recipes::find_job_of(cluster, self.storage.account, &saved.recipe);
            let parts = job.into_iter().flat_map(|job| retries::parts(cluster, job.key));

            let later = parts.filter(|part| part.key > saved.run);
            match later.rev().find_map(|part| part.spec.stored.as_ref()) {
                None => Ok(()),
                Some(job) if job.results == own.results => Err(Unchecked::NoRecipe),
                Some(_) => Err(Unchecked::Moved),
            }
        })
    }

    /// Returns `None` if the cluster has lost its secret.
    pub fn hasher(&self, recipe: &Recipe) -> Option<InputHasher<'a>> {
        let owner = recipe.owner.as_ref();
        self.storage.engine.read(|cluster| InputHasher::new(self.storage.clone(), cluster, owner))
    }

    /// Looks up today's inputs of a recipe. `outdated_lists` replace those of the last saved check.
    /// Returns `None` if the cluster has lost that check or its secret, or if the client has gone.
    pub fn observe(
        &self,
        recipe: Recipe,
        mut results: StageResults,
        outdated_lists: Option<&BTreeSet<ListId>>,
    ) -> Option<Stage> {
        let (outdated_lists, last_check) = match outdated_lists {
            _ if recipe.job.observation.is_none() => (None, None),
            Some(lists) => (Some(lists.clone()), None),
            None => self.load_check(&recipe).map(|(lists, time)| (Some(lists), time))?,
        };
        if let Some(outdated) = &outdated_lists {
            results.index.mark_changed_reads(outdated);
        }

        let mut hasher = self.hasher(&recipe)?;
        hasher.sources = Some(InputSources::new());

        let pool_packages = self.storage.engine.read(|cluster| {
            let pool = cluster.pool_by_id(self.storage.account, &recipe.pool);
            pool.map_or(&recipe.pool_packages, |pool| &pool.spec.packages).clone()
        });
        let packages = hasher.resolve_packages(pool_packages.iter().chain(&recipe.task_packages));
        let selection = FileSelection::of_job(&recipe.job)
            .filter(|selection| self.storage.can_read(selection.container));

        let mut tasks = Vec::with_capacity(recipe.tasks.len());
        for task in &recipe.tasks {
            self.check_wanted().ok()?;

            let mut today = None;
            if !task.is_unselected
                && let Ok(inputs) = hasher.hash_inputs(&input_paths(task))
            {
                today = Some(packages.fingerprint(task.command, inputs.all.hash));
            }

            let would_select = |input| selection.is_some_and(|each| each.would_select(input));
            let each_input = match task.each_input() {
                Some(input) if today.is_some() || self.exists(input) => EachInput::Exists,
                Some(input) if would_select(input) => EachInput::Gone,
                _ => EachInput::Unknown,
            };
            tasks.push(TaskInputs { today, each_input });
        }

        let selection = selection.map(|each| self.selected_inputs(each)).unwrap_or_default();
        let old_start_node = old_start_node(&self.storage, &recipe.pool);
        let inputs = StageInputs { tasks, selection, old_start_node };
        let sources = hasher.sources.unwrap_or_default();
        Some(Stage {
            recipe,
            serial: 0,
            inputs,
            results,
            sources,
            packages,
            outdated_lists,
            last_check,
        })
    }

    /// The lists that the last check has found outdated, and its time if there was one.
    fn load_check(&self, recipe: &Recipe) -> Option<(BTreeSet<ListId>, Option<Timestamp>)> {
        let StorageReader { engine, account, .. } = self.storage;
        let stage = StageId::of(&recipe.job);
        let lists = engine
            .read(|cluster| ListFolder::of(cluster, account, recipe.owner.as_ref(), &stage))?;

        match lists.load_check(engine, self.chunks) {
            Ok((check, time)) => Some((check.outdated, Some(time))),
            Err(Unreadable::Missing) => Some((BTreeSet::new(), None)),
            // The check may have found any list outdated.
            Err(Unreadable::Damaged) => None,
        }
    }

    /// Whether the job exists, and the latest run of each of its tasks has succeeded.
    pub fn has_succeeded(&self, job: &str) -> bool {
        self.storage.engine.read(|cluster| {
            let job = recipes::find_job(cluster, self.storage.account, job);
            let counts = job.map(|job| cluster.latest_counts(job));
            counts.is_some_and(|counts| counts.active + counts.running + counts.failed == 0)
        })
    }

    /// Whether a task of the job's last submission has succeeded, or needed no run.
    pub fn has_successful_task(&self, job: &str) -> bool {
        self.storage.engine.read(|cluster| {
            let Some(job) = recipes::find_job(cluster, self.storage.account, job) else {
                return false;
            };

            let counts = cluster.latest_counts(job);
            let last = retries::parts(cluster, job.key).next_back().unwrap_or(job);
            let tasks = last.spec.stored.as_ref().map_or(0, |stored| stored.values);
            counts.active + counts.running + counts.failed < tasks
        })
    }

    pub fn exists(&self, input: &str) -> bool {
        let InputPath { container, name, .. } = InputPath::parse(input);
        self.storage.has_input(container, name)
    }

    fn selected_inputs(&self, selection: FileSelection<'_>) -> Vec<String> {
        let container = selection.container.to_owned();
        let candidates = StoredFolder { container, prefix: selection.prefix().to_owned() };
        let mut blobs = Vec::new();
        self.storage.visit_folder(&candidates, &mut |name, blob| {
            blobs.push((name.to_owned(), blob.content.length));
        });

        // The only error is that nothing is selected.
        let rows = selection.rows(blobs).unwrap_or_default();
        rows.iter().flatten().map(|name| selection.input_for(name)).collect()
    }
}

pub(crate) fn old_start_node(storage: &StorageReader<'_>, pool: &PoolId) -> Option<OldStartNode> {
    storage.engine.read(|cluster| {
        let pool = cluster.pool_by_id(storage.account, pool)?;
        let node = cluster.node_with_old_start(pool)?;
        Some(OldStartNode { pool: pool.id.to_string(), node: node.id.clone() })
    })
}

/// For each task, the fingerprint of the results that spare it another run.
pub(crate) fn fingerprints_to_keep(
    tasks: &[RecipeTask],
    inputs: &StageInputs,
    verdict: &Verdict<'_>,
) -> Vec<Option<Fingerprint>> {
    let fingerprints = tasks.iter().zip(&inputs.tasks).map(|(task, inputs)| {
        let has_old_start = verdict.old_starts.contains(&task.value);
        if has_old_start { inputs.today.map(Fingerprint::with_old_start) } else { inputs.today }
    });
    fingerprints.collect()
}

pub(crate) fn input_paths(task: &RecipeTask) -> Vec<InputPath<'_>> {
    task.inputs.iter().map(|input| InputPath::parse(input)).collect()
}

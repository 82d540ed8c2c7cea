//! Finds the pipeline of a stored job, for the console's graph: its later stages, and all stages
//! that it or they build on. `earlier_stages.rs` decides which stages are linked, and
//! `health.rs` what is wrong with each.

use super::health::{self, StageHealth};
use super::problem::{Cause, StageProblem};
use super::stage::{Stage, StageReader, Unchecked, read_stages};
use super::{collisions, earlier_stages, recipes};
use crate::api::batch::{BatchApi, BatchCaller};
use crate::api::error::Error;
use crate::api::retries;
use crate::chunks::storage::FileStorage;
use lote_api::stored_jobs::problems::Problem;
use lote_api::stored_jobs::recipe::{Recipe, StageId};
use lote_core::state::{Cluster, JobRecord, JobTaskCounts};
use lote_types::model::{JobKey, JobState, Timestamp};
use lote_types::spec::stored_job::{InputPath, StoredJob};
use std::collections::BTreeMap;

/// The number of stages that a pipeline lists at most.
const STAGES_MAX: usize = 30;
/// Judging a stage reads all its files, so the stages that are not listed are bounded too.
const JUDGED_STAGES_MAX: usize = 100;
/// The number of an account's recipes that are searched for later stages.
const SEARCHED_RECIPES_MAX: usize = 10_000;
/// The number of those that are read because their jobs have been deleted.
const DELETED_STAGES_MAX: usize = 100;

#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Pipeline {
    /// The stage that was asked for comes first.
    pub stages: Vec<PipelineStage>,
    /// Whether the search stopped at one of its limits.
    pub is_truncated: bool,
}

#[derive(Debug, Default)]
#[non_exhaustive]
pub struct PipelineStage {
    /// The job's id in the stamps of its results.
    pub name: String,
    /// The folder of its results, as users type it.
    pub folder: Option<String>,
    /// `None` if the job has been deleted.
    pub job: Option<StageJob>,
    /// `None` if the stage cannot be judged.
    pub tasks: Option<StageTasks>,
    /// Why its results differ from what its inputs would give today, or why that is unknown. The
    /// problem to fix first comes last.
    pub problems: Vec<Problem>,
    /// When a client last compared the files that its tasks have read.
    pub last_check: Option<Timestamp>,
    /// Whether its tasks are observed, but no client has compared those files.
    pub is_never_checked: bool,
    /// The positions of the stages that it builds on directly.
    pub earlier: Vec<usize>,
    /// Whether it builds on a stage that the caller may not read, or that is not listed.
    pub has_unlisted_earlier_stage: bool,
}

#[derive(Debug, Default)]
#[non_exhaustive]
pub struct StageJob {
    pub id: String,
    pub has_ended: bool,
    pub counts: JobTaskCounts,
}

#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct StageTasks {
    /// The tasks of the last submission, including those that did not have to run.
    pub selected: u64,
    /// The tasks that a resume would run.
    pub due: u64,
    /// The failed tasks without which `lote make --skip-failed` has gone on.
    pub skipped: u64,
}

/// Finds the pipeline of a job. It has no stages unless the job is a stored job that the caller may
/// read.
pub async fn find(
    api: &BatchApi,
    files: &FileStorage,
    caller: &BatchCaller,
    job: JobKey,
) -> Result<Pipeline, Error> {
    let work = move |reader: &StageReader<'_>| {
        let stage = reader.storage.engine.read(|cluster| {
            let first_run = cluster.job(job)?.first_run();
            latest_submission(cluster, first_run).map(StageId::of)
        });
        Ok(stage.map(|stage| PipelineSearch::new(reader).run(&stage)).unwrap_or_default())
    };
    read_stages(&api.engine, files, caller, work).await
}

/// A stage that the caller may read.
struct JudgedStage {
    summary: PipelineStage,
    earlier: Vec<StageId>,
}

/// All its methods block.
struct PipelineSearch<'a> {
    reader: &'a StageReader<'a>,
    /// `None` stands for a stage that the caller may not read.
    judged: Vec<(StageId, Option<JudgedStage>)>,
    /// The stages of the pipeline, in the order in which they were found.
    listed: Vec<StageId>,
    is_truncated: bool,
}

impl<'a> PipelineSearch<'a> {
    fn new(reader: &'a StageReader<'a>) -> PipelineSearch<'a> {
        PipelineSearch { reader, judged: Vec::new(), listed: Vec::new(), is_truncated: false }
    }

    /// The stage's own earlier stages are listed first, so that a limit hardly ever hides why it is
    /// not current.
    fn run(mut self, stage: &StageId) -> Pipeline {
        if self.list(stage) {
            self.list_earlier_stages();
            self.list_later_stages(stage);
            self.list_earlier_stages();
        }
        self.into_pipeline()
    }

    fn list_earlier_stages(&mut self) {
        let mut position = 0;
        while let Some(stage) = self.listed.get(position).cloned() {
            let earlier = self.judge(&stage).map(|judged| judged.earlier.clone());
            for earlier in earlier.unwrap_or_default() {
                self.list(&earlier);
            }
            position += 1;
        }
    }

    fn list_later_stages(&mut self, first: &StageId) {
        let storage = &self.reader.storage;
        let candidates = recipes::list(storage, SEARCHED_RECIPES_MAX);
        self.is_truncated |= candidates.len() == SEARCHED_RECIPES_MAX;
        let deleted = self.load_deleted_stages(&candidates);

        let mut followed = vec![first.clone()];
        let mut position = 0;
        while let Some(stage) = followed.get(position).cloned() {
            for (index, candidate) in candidates.iter().enumerate() {
                let is_linked = match deleted.get(&index) {
                    Some(recipe) => recipe_may_build_on(recipe, &stage),
                    None => job_may_build_on(self.reader, candidate, &stage),
                };
                let is_later = is_linked
                    && !followed.contains(candidate)
                    && self.judge(candidate).is_some_and(|later| later.earlier.contains(&stage));
                if is_later && self.list(candidate) {
                    followed.push(candidate.clone());
                }
            }
            position += 1;
        }
    }

    /// The recipes of the stages whose jobs have been deleted, without their tasks. The keys are
    /// positions in `stages`.
    fn load_deleted_stages(&mut self, stages: &[StageId]) -> BTreeMap<usize, Recipe> {
        let StageReader { storage, chunks, .. } = self.reader;
        let has_job = |stage: &StageId| {
            storage.engine.read(|now| recipes::find_job(now, storage.account, &stage.job).is_some())
        };
        let mut deleted = stages.iter().enumerate().filter(|(_, stage)| !has_job(stage));

        let mut loaded = BTreeMap::new();
        for (index, stage) in deleted.by_ref().take(DELETED_STAGES_MAX) {
            if let Ok(Some(saved)) = recipes::load(storage, chunks, stage) {
                loaded.insert(index, Recipe { tasks: Vec::new(), aside: None, ..saved.recipe });
            }
        }
        self.is_truncated |= deleted.next().is_some();
        loaded
    }

    /// Returns whether the stage is in the list afterwards.
    fn list(&mut self, stage: &StageId) -> bool {
        if self.listed.contains(stage) {
            return true;
        }
        if self.judge(stage).is_none() {
            return false;
        }
        if self.listed.len() == STAGES_MAX {
            self.is_truncated = true;
            return false;
        }

        self.listed.push(stage.clone());
        true
    }

    /// Judges each stage once. Returns `None` if the caller may not read it, or at the limit.
    fn judge(&mut self, stage: &StageId) -> Option<&JudgedStage> {
        if let Some(position) = self.judged.iter().position(|(id, _)| id == stage) {
            return self.judged[position].1.as_ref();
        }
        if self.judged.len() == JUDGED_STAGES_MAX {
            self.is_truncated = true;
            return None;
        }

        let judged = match self.reader.load(stage) {
            Ok(loaded) => Some(judge_loaded(self.reader, &loaded)),
            Err(reason) => describe_unchecked(self.reader, stage, reason),
        };
        self.judged.push((stage.clone(), judged));
        self.judged.last().and_then(|(_, judged)| judged.as_ref())
    }

    fn into_pipeline(self) -> Pipeline {
        let PipelineSearch { mut judged, listed, is_truncated, reader: _ } = self;
        let position_of = |stage: &StageId| listed.iter().position(|listed| listed == stage);

        let mut stages = Vec::with_capacity(listed.len());
        for stage in &listed {
            let entry = judged.iter_mut().find(|(id, _)| id == stage);
            let Some(JudgedStage { mut summary, earlier }) = entry.and_then(|(_, own)| own.take())
            else {
                unreachable!("a stage is listed only after it has been judged");
            };

            let others = earlier.iter().filter(|earlier| *earlier != stage);
            for position in others.map(position_of) {
                summary.earlier.extend(position);
                summary.has_unlisted_earlier_stage |= position.is_none();
            }
            stages.push(summary);
        }
        Pipeline { stages, is_truncated }
    }
}

fn judge_loaded(reader: &StageReader<'_>, stage: &Stage) -> JudgedStage {
    let storage = &reader.storage;
    let job = storage.engine.read(|cluster| {
        let job = recipes::find_job_of(cluster, storage.account, &stage.recipe)?;
        describe_job(cluster, reader.caller, job)
    });

    let verdict = stage.verdict();
    let tasks = StageTasks {
        selected: stage.recipe.selected().count() as u64,
        due: (verdict.due.len() + verdict.new_inputs.len()) as u64,
        skipped: verdict.skipped.len() as u64,
    };

    // The jobs of `lote submit` may share a folder, so only `lote make` objects to foreign files.
    let mut problems = match stage.recipe.origin {
        Some(_) => health::setup_problems(reader, stage),
        None => {
            Vec::from_iter(collisions::problem(storage, &stage.recipe).map(|own| own.to_value()))
        }
    };
    problems.extend(StageHealth::judge(reader, stage, &verdict).problems());

    let summary = PipelineStage {
        job,
        tasks: Some(tasks),
        problems,
        last_check: stage.last_check,
        is_never_checked: stage.is_never_checked(),
        ..named(&StageId::of(&stage.recipe.job))
    };
    JudgedStage { summary, earlier: earlier_stages::direct_stages(reader, stage) }
}

/// Without its recipe, only a stage's job can tell who may read it.
fn describe_unchecked(
    reader: &StageReader<'_>,
    stage: &StageId,
    reason: Unchecked,
) -> Option<JudgedStage> {
    if matches!(reason, Unchecked::Forbidden) {
        return None;
    }
    let job = reader.storage.engine.read(|cluster| {
        let job = recipes::find_job(cluster, reader.storage.account, &stage.job)?;
        describe_job(cluster, reader.caller, job)
    })?;

    let problem = StageProblem::new(&stage.job, Cause::Unchecked(reason));
    let summary =
        PipelineStage { job: Some(job), problems: vec![problem.to_value()], ..named(stage) };
    Some(JudgedStage { summary, earlier: Vec::new() })
}

fn named(stage: &StageId) -> PipelineStage {
    let folder = stage.folder.as_ref().map(ToString::to_string);
    PipelineStage { name: stage.job.clone(), folder, ..PipelineStage::default() }
}

/// Returns `None` if the caller may not read the job.
fn describe_job(cluster: &Cluster, caller: &BatchCaller, job: &JobRecord) -> Option<StageJob> {
    may_read(cluster, caller, job).then(|| StageJob {
        id: job.id.to_string(),
        has_ended: cluster.current_run(job).state == JobState::Completed,
        counts: cluster.latest_counts(job),
    })
}

fn may_read(cluster: &Cluster, caller: &BatchCaller, job: &JobRecord) -> bool {
    cluster.runs(job.key).all(|run| caller.may_read(cluster, run.id.as_str()))
}

/// Tells from the job of `later` whether it is worth loading its recipe.
fn job_may_build_on(reader: &StageReader<'_>, later: &StageId, earlier: &StageId) -> bool {
    reader.storage.engine.read(|cluster| {
        let Some(job) = recipes::find_job(cluster, reader.storage.account, &later.job) else {
            return false;
        };
        let Some(stored) = latest_submission(cluster, job.key) else { return false };

        let mut awaited = retries::parts(cluster, job.key).flat_map(JobRecord::past_dependencies);
        let has_waited = awaited.any(|id| id.eq_ignore_ascii_case(&earlier.job));

        (has_waited || reads_container_of(stored, earlier))
            && stored.results == later.folder
            && may_read(cluster, reader.caller, job)
    })
}

/// Tells from the recipe of a later stage whether it is worth judging that stage.
fn recipe_may_build_on(later: &Recipe, earlier: &StageId) -> bool {
    later.after.contains(earlier) || reads_container_of(&later.job, earlier)
}

fn reads_container_of(job: &StoredJob, earlier: &StageId) -> bool {
    let container = earlier.folder.as_ref().map(|folder| folder.container.as_str());
    let mut inputs = job.each.iter().chain(&job.inputs);
    inputs.any(|input| Some(InputPath::parse(input).container) == container)
}

fn latest_submission(cluster: &Cluster, first_run: JobKey) -> Option<&StoredJob> {
    retries::parts(cluster, first_run).next_back()?.spec.stored.as_deref()
}

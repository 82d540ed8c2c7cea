//! Judges all stages that a job builds on. They are found through `--after`, and through the stamps
//! of the inputs. Blocks.

use super::fingerprint::InputSource;
use super::problem::{Cause, StageProblem};
use super::report::StageReport;
use super::stage::{Stage, StageReader, Unchecked};
use super::{division, recipes};
use lote_api::stored_jobs::recipe::StageId;
use lote_types::model::JobState;
use lote_types::spec::stored_job::StoredFolder;
use std::collections::{BTreeSet, VecDeque};

const STAGES_MAX: usize = 1_000;

#[derive(Debug, Default)]
pub(crate) struct EarlierStages {
    /// What is wrong with the earliest stage that is not wholly current.
    pub problems: Vec<StageProblem>,
    /// Whether there are more stages than were checked.
    has_more: bool,
    /// Names the first stage outside `--after` that could not be checked.
    pub note: Option<String>,
    /// Whether a stage lacks current results, or could not be checked.
    pub is_incomplete: bool,
}

/// How a stage leads to an earlier one.
struct StageLink {
    stage: StageId,
    is_awaited: bool,
    /// An input in the earlier stage's folder that no job has made.
    foreign_input: Option<String>,
}

impl EarlierStages {
    /// `has_ended` is about the job of `last`. Until then, the jobs that it awaits may still run.
    pub fn judge(reader: &StageReader<'_>, last: &Stage, has_ended: bool) -> EarlierStages {
        let name_of = |stage: &StageId| recipes::blob_name(reader.storage.account, stage);
        let mut found = EarlierStages::default();

        // Stages can form cycles. The search is breadth first, so the earliest stage comes last.
        let mut visited = BTreeSet::from([name_of(&StageId::of(&last.recipe.job))]);
        let mut links = VecDeque::from(links_of(reader, last));
        while let Some(link) = links.pop_front() {
            let mut problems = Vec::new();
            if visited.len() > STAGES_MAX {
                found.is_incomplete = true;
                found.has_more = true;
                break;
            }

            if visited.insert(name_of(&link.stage)) {
                problems = match reader.load(&link.stage) {
                    Ok(stage) => {
                        links.extend(links_of(reader, &stage));
                        found.add_stage(reader, &stage, link.is_awaited && !has_ended)
                    }
                    Err(reason) => found.add_unchecked(&link, reason),
                };
            }
            let foreign_input = link.foreign_input.map(|path| Cause::ForeignInput { path });
            problems.extend(foreign_input.map(|cause| StageProblem::new(&link.stage.job, cause)));

            if !problems.is_empty() {
                found.problems = problems;
            }
        }
        found
    }

    pub fn warnings(&self) -> Vec<String> {
        let as_warning = |problem| format!("in an earlier stage, {problem}");
        let limit = self.has_more.then(|| format!("only {STAGES_MAX} earlier stages were checked"));
        self.problems.iter().map(as_warning).chain(limit).collect()
    }

    /// Returns the stage's problems.
    fn add_stage(
        &mut self,
        reader: &StageReader<'_>,
        stage: &Stage,
        may_run: bool,
    ) -> Vec<StageProblem> {
        let job = &stage.recipe.job;
        let progress = reader.storage.engine.read(|cluster| {
            let job = recipes::find_job_of(cluster, reader.storage.account, &stage.recipe)?;
            let is_open = cluster.current_run(job).state != JobState::Completed;
            Some((is_open, cluster.latest_counts(job).failed > 0))
        });
        let (is_open, has_failed) = progress.unwrap_or_default();

        let verdict = stage.verdict();
        let other_division = division::problem(&stage.recipe);
        self.is_incomplete |=
            is_open || has_failed || verdict.lacks_results() || other_division.is_some();
        if is_open && may_run {
            return Vec::new();
        }

        let report = StageReport { job, verdict: &verdict, unfinished: &BTreeSet::new() };
        let mut problems = report.problems();
        problems.extend(other_division);
        problems.extend(report.leftover_problems());
        if has_failed && problems.is_empty() {
            problems.push(StageProblem::new(&job.id, Cause::FailedTasks));
        }
        problems
    }

    /// Returns the stage's problems.
    fn add_unchecked(&mut self, link: &StageLink, reason: Unchecked) -> Vec<StageProblem> {
        // A job without `--store` leaves nothing behind when it is deleted.
        if link.stage.folder.is_none() && matches!(reason, Unchecked::NoRecipe) {
            return Vec::new();
        }

        self.is_incomplete = true;
        let is_problem = link.is_awaited || matches!(reason, Unchecked::Moved);
        let problem = StageProblem::new(&link.stage.job, Cause::Unchecked(reason));
        if is_problem {
            return vec![problem];
        }
        self.note.get_or_insert(problem.to_string());
        Vec::new()
    }
}

/// The stages that a stage builds on directly.
pub(super) fn direct_stages(reader: &StageReader<'_>, stage: &Stage) -> Vec<StageId> {
    links_of(reader, stage).into_iter().map(|link| link.stage).collect()
}

/// What a later stage would be told about this stage itself.
pub(super) fn own_problems(reader: &StageReader<'_>, stage: &Stage) -> Vec<StageProblem> {
    EarlierStages::default().add_stage(reader, stage, false)
}

fn links_of(reader: &StageReader<'_>, stage: &Stage) -> Vec<StageLink> {
    let mut stages = stage.recipe.after.clone();
    let mut unchecked_jobs = Vec::new();
    for (InputSource { container, job, .. }, name) in &stage.sources {
        let Some(job) = job else { continue };
        match recipes::stage_of(&reader.storage, job, container, name) {
            Some(found) if !stages.contains(&found) => stages.push(found),
            None if !unchecked_jobs.contains(&(job, container)) => {
                unchecked_jobs.push((job, container));
            }
            _ => {}
        }

        if stages.len() + unchecked_jobs.len() > STAGES_MAX {
            break;
        }
    }

    let with_recipe = stages.into_iter().map(|earlier| StageLink {
        is_awaited: stage.recipe.after.contains(&earlier),
        foreign_input: find_foreign_input(stage, &earlier),
        stage: earlier,
    });
    // Without a recipe, the folder is unknown, and other files may belong in the container.
    let without_recipe = unchecked_jobs.into_iter().map(|(job, container)| StageLink {
        stage: StageId { job: job.clone(), folder: Some(StoredFolder::parse(container)) },
        is_awaited: false,
        foreign_input: None,
    });
    with_recipe.chain(without_recipe).collect()
}

fn find_foreign_input(stage: &Stage, earlier: &StageId) -> Option<String> {
    let folder = earlier.folder.as_ref()?;
    let (_, name) = stage.sources.iter().find(|(source, name)| {
        source.job.is_none()
            && source.container == folder.container
            && name.starts_with(&folder.prefix)
    })?;
    Some(folder.path_of(name))
}

//! Judges all stages that a job builds on. They are found through `--after`, and through the stamps
//! of the inputs. Blocks.

use super::fingerprint::InputSource;
use super::recipes;
use super::report::StageReport;
use super::stage::{Stage, StageReader, Unchecked};
use lote_api::stored_jobs::recipe::StageId;
use lote_types::model::JobState;
use lote_types::spec::stored_job::StoredFolder;
use std::collections::{BTreeSet, VecDeque};

const STAGES_MAX: usize = 1_000;

#[derive(Debug, Default)]
pub(crate) struct EarlierStages {
    /// What is wrong with the earliest stage that is not wholly current.
    pub warnings: Vec<String>,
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
                found.warnings.push(format!("only {STAGES_MAX} earlier stages were checked"));
                break;
            }

            if visited.insert(name_of(&link.stage)) {
                problems = match reader.load(&link.stage) {
                    Ok(stage) => {
                        links.extend(links_of(reader, &stage));
                        found.add_stage(reader, &stage, link.is_awaited && !has_ended)
                    }
                    Err(reason) => found.add_unchecked(&link, &reason),
                };
            }
            problems.extend(link.foreign_input.map(|path| {
                format!(
                    "the input `{path}` is among the results of job `{}`, but no job made it; if \
                     it does not belong there, delete it with `lote storage rm`",
                    link.stage.job
                )
            }));

            if !problems.is_empty() {
                let as_warning = |problem| format!("in an earlier stage, {problem}");
                found.warnings = problems.into_iter().map(as_warning).collect();
            }
        }
        found
    }

    /// Returns the stage's problems.
    fn add_stage(&mut self, reader: &StageReader<'_>, stage: &Stage, may_run: bool) -> Vec<String> {
        let job = &stage.recipe.job;
        let progress = reader.storage.engine.read(|cluster| {
            let job = recipes::find_job(cluster, reader.storage.account, &job.id)?;
            let is_open = cluster.current_run(job).state != JobState::Completed;
            Some((is_open, cluster.latest_counts(job).failed > 0))
        });
        let (is_open, has_failed) = progress.unwrap_or_default();

        let verdict = stage.verdict();
        self.is_incomplete |= is_open || has_failed || verdict.lacks_results();
        if is_open && may_run {
            return Vec::new();
        }

        let report = StageReport { job, verdict: &verdict, unfinished: &BTreeSet::new() };
        let mut problems = [report.warnings(), report.leftover_warnings()].concat();
        if has_failed && problems.is_empty() {
            problems.push(format!("job `{0}` has failed tasks; see `lote show {0}`", job.id));
        }
        problems
    }

    /// Returns the stage's problems.
    fn add_unchecked(&mut self, link: &StageLink, reason: &Unchecked) -> Vec<String> {
        // A job without `--store` leaves nothing behind when it is deleted.
        if link.stage.folder.is_none() && matches!(reason, Unchecked::NoRecipe) {
            return Vec::new();
        }

        self.is_incomplete = true;
        let message = unchecked_message(&link.stage.job, reason);
        if link.is_awaited || matches!(reason, Unchecked::Moved) {
            return vec![message];
        }
        self.note.get_or_insert(message);
        Vec::new()
    }
}

pub(crate) fn unchecked_message(job: &str, reason: &Unchecked) -> String {
    format!("Lote cannot tell whether the results of job `{job}` are current, because {reason}")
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

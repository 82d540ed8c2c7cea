//! Judges all stages that a job builds on. They are found through `--after`, through the stamps of
//! the inputs, and for a check also through the folders of their results. The search ends at a
//! stage that `--as-is` names. Blocks.

use super::fingerprint::{InputSource, InputSources};
use super::health::StageHealth;
use super::problem::{Cause, StageProblem};
use super::recipes;
use super::stage::{Stage, StageReader, Unchecked};
use crate::api::retries;
use lote_api::stored_jobs::problems::{Problem, ProblemKind, StageCheck};
use lote_api::stored_jobs::recipe::StageId;
use lote_shared::file_selection::FileSelection;
use lote_types::spec::stored_job::{InputPath, StoredFolder, StoredJob, is_folder};
use lote_types::spec::{DependencyEvent, JobDependency, StartConditions};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

const STAGES_MAX: usize = 1_000;
/// A check lists the problems of the earliest stages, up to this number.
const PROBLEMS_MAX: usize = 100;

#[derive(Debug, Default)]
pub(crate) struct EarlierStages {
    /// What is wrong with the earliest stage that is not wholly current.
    warnings: Vec<StageProblem>,
    /// Set if there are more stages than were checked.
    limit: Option<StageProblem>,
    /// Names the first stage outside `--after` that could not be checked.
    pub note: Option<String>,
    /// Whether a stage lacks current results, or could not be checked.
    pub is_incomplete: bool,
    /// The problems of all stages.
    pub check: StageCheck,
}

/// What a job still has to wait for. Its earlier stages need not have finished if there is any.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AwaitedJobs {
    Nothing,
    Whole,
    /// Its tasks may start while other tasks of those jobs run, or after they have failed.
    SingleTasks,
}

impl AwaitedJobs {
    pub fn of(start: &StartConditions) -> AwaitedJobs {
        let is_partial = |dependency: &JobDependency| {
            dependency.task.is_some()
                || matches!(dependency.until, DependencyEvent::Each | DependencyEvent::Started)
        };
        if start.after.is_empty() {
            AwaitedJobs::Nothing
        } else if start.after.iter().any(is_partial) {
            AwaitedJobs::SingleTasks
        } else {
            AwaitedJobs::Whole
        }
    }

    /// The problems of an earlier stage that matter to such a job.
    fn select(self, health: &StageHealth) -> Vec<Problem> {
        let mut problems = match self {
            AwaitedJobs::Whole if health.progress.is_open => health.lasting_problems(),
            _ => health.problems(),
        };
        if self == AwaitedJobs::SingleTasks {
            problems.retain(|problem| problem.kind == ProblemKind::Outdated);
        }
        problems
    }
}

/// What leads from a job, or from some of its tasks, to earlier stages.
pub(super) struct StageReads<'a> {
    pub job: &'a StoredJob,
    pub after: &'a [StageId],
    pub delivered: &'a [StageId],
    pub sources: &'a InputSources,
    /// The inputs that are folders.
    pub folders: BTreeSet<InputPath<'a>>,
}

impl<'a> StageReads<'a> {
    fn of(stage: &'a Stage) -> StageReads<'a> {
        let recipe = &stage.recipe;
        let inputs = recipe.selected().flat_map(|task| &task.inputs);
        let inputs = inputs.map(|input| InputPath::parse(input));
        StageReads {
            job: &recipe.job,
            after: &recipe.after,
            delivered: &recipe.delivered,
            sources: &stage.sources,
            folders: inputs.filter(|input| is_folder(input.name)).collect(),
        }
    }

    pub fn direct_stages(&self, reader: &StageReader<'_>) -> Vec<StageId> {
        let links = links_of(reader, self, Evidence::StampsAndFolders, &[]);
        links.into_iter().map(|link| link.stage).collect()
    }
}

/// What makes a stage an earlier one, besides `--after`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Evidence {
    /// It has made one of the inputs.
    Stamps,
    /// That, or it stores its results where the inputs come from. This finds a stage that has
    /// failed wholly, but may also find one that the job does not need.
    StampsAndFolders,
}

/// How a stage leads to an earlier one.
struct StageLink {
    stage: StageId,
    is_awaited: bool,
    /// An input in the earlier stage's folder that no job has made.
    foreign_input: Option<String>,
    /// The stages that the jobs on the way to this one accept as they are.
    as_is: Rc<[String]>,
}

/// What the search has found out about one stage.
#[derive(Default)]
struct VisitedStage {
    /// The recipes' names of the stages that it builds on directly.
    earlier: Vec<String>,
    warnings: Vec<StageProblem>,
    problems: Vec<Problem>,
    has_foreign_input: bool,
}

impl EarlierStages {
    /// Judges the stages for the warnings about a job. `has_ended` is about the job of `last`.
    /// Until then, the jobs that it awaits may still run.
    pub fn judge(reader: &StageReader<'_>, last: &Stage, has_ended: bool) -> EarlierStages {
        let awaited = if has_ended { AwaitedJobs::Nothing } else { AwaitedJobs::Whole };
        EarlierStages::search(reader, &StageReads::of(last), awaited, Evidence::Stamps)
    }

    /// Judges the stages for a check, which must not miss any.
    pub fn judge_strictly(
        reader: &StageReader<'_>,
        last: &Stage,
        awaited: AwaitedJobs,
    ) -> EarlierStages {
        EarlierStages::search(reader, &StageReads::of(last), awaited, Evidence::StampsAndFolders)
    }

    /// Like [`EarlierStages::judge_strictly`], for a job that has nothing left to wait for.
    pub(super) fn judge_at_start(reader: &StageReader<'_>, last: &StageReads<'_>) -> EarlierStages {
        EarlierStages::search(reader, last, AwaitedJobs::Nothing, Evidence::StampsAndFolders)
    }

    pub fn warnings(&self) -> Vec<String> {
        let as_warning = |problem| format!("in an earlier stage, {problem}");
        let limit = self.limit.as_ref().map(StageProblem::to_string);
        self.warnings.iter().map(as_warning).chain(limit).collect()
    }

    fn search(
        reader: &StageReader<'_>,
        last: &StageReads<'_>,
        awaited: AwaitedJobs,
        evidence: Evidence,
    ) -> EarlierStages {
        let name_of = |stage: &StageId| recipes::blob_name(reader.storage.account, stage);
        let names_of =
            |links: &[StageLink]| Vec::from_iter(links.iter().map(|link| name_of(&link.stage)));
        let mut found = EarlierStages::default();

        let last_name = name_of(&StageId::of(last.job));
        let first_links = links_of(reader, last, evidence, &[]);
        let start = VisitedStage { earlier: names_of(&first_links), ..VisitedStage::default() };

        // Stages can form cycles.
        let mut visited = BTreeMap::from([(last_name.clone(), start)]);
        let mut links = VecDeque::from(first_links);
        while let Some(link) = links.pop_front() {
            if link.as_is.contains(&link.stage.job) {
                found.is_incomplete = true;
                continue;
            }
            if visited.len() > STAGES_MAX {
                let cause = Cause::TooManyStages { limit: STAGES_MAX };
                found.limit = Some(StageProblem::new(&last.job.id, cause));
                found.is_incomplete = true;
                break;
            }

            let visit = || match reader.load(&link.stage) {
                Ok(stage) => {
                    let own_links =
                        links_of(reader, &StageReads::of(&stage), evidence, &link.as_is);
                    let earlier = names_of(&own_links);
                    links.extend(own_links);
                    VisitedStage { earlier, ..found.add_stage(reader, &stage, &link, awaited) }
                }
                Err(reason) => found.add_unchecked(reader, &link, reason),
            };
            let stage = visited.entry(name_of(&link.stage)).or_insert_with(visit);

            if let Some(path) = link.foreign_input
                && !stage.has_foreign_input
            {
                let problem = StageProblem::new(&link.stage.job, Cause::ForeignInput { path });
                stage.has_foreign_input = true;
                stage.problems.insert(0, problem.to_value());
                stage.warnings.push(problem);
            }
        }

        let mut ordered = Vec::new();
        take_earliest_first(&last_name, &mut visited, &mut ordered);
        found.keep_problems(ordered);
        found
    }

    fn add_stage(
        &mut self,
        reader: &StageReader<'_>,
        stage: &Stage,
        link: &StageLink,
        awaited: AwaitedJobs,
    ) -> VisitedStage {
        let health = StageHealth::judge(reader, stage, &stage.verdict());
        self.is_incomplete |= health.is_incomplete;
        self.check.skipped.extend(health.skipped.clone());
        let is_own = stage.recipe.owner == reader.storage.person;
        if is_own && stage.outdated_lists.is_some() && !health.progress.is_open {
            self.check.observed.push(link.stage.clone());
        }

        let problems = awaited.select(&health);
        let may_run = link.is_awaited && awaited != AwaitedJobs::Nothing;
        let is_expected = health.progress.is_open && may_run;
        let warnings = if is_expected { Vec::new() } else { health.into_warnings() };
        VisitedStage { warnings, problems, ..VisitedStage::default() }
    }

    fn add_unchecked(
        &mut self,
        reader: &StageReader<'_>,
        link: &StageLink,
        reason: Unchecked,
    ) -> VisitedStage {
        let mut stage = VisitedStage::default();
        // A job without `--store` leaves nothing behind when it is deleted.
        if link.stage.folder.is_none() && matches!(reason, Unchecked::NoRecipe) {
            return stage;
        }

        self.is_incomplete = true;
        let is_warning = link.is_awaited || matches!(reason, Unchecked::Moved);
        let is_source_data =
            matches!(reason, Unchecked::Forbidden) || is_of_other_user(reader, &link.stage);
        let problem = StageProblem::new(&link.stage.job, Cause::Unchecked(reason));

        if is_source_data {
            self.check.unchecked.push(link.stage.job.clone());
        } else {
            stage.problems.push(problem.to_value());
        }
        if is_warning {
            stage.warnings.push(problem);
        } else {
            self.note.get_or_insert(problem.to_string());
        }
        stage
    }

    /// `stages` has the earliest one first.
    fn keep_problems(&mut self, stages: Vec<VisitedStage>) {
        let mut most_urgent_first = Vec::new();
        for stage in stages {
            if self.warnings.is_empty() {
                self.warnings = stage.warnings;
            }
            most_urgent_first.extend(stage.problems.into_iter().rev());
        }

        most_urgent_first.truncate(PROBLEMS_MAX);
        most_urgent_first.extend(self.limit.as_ref().map(StageProblem::to_value));
        self.check.problems = most_urgent_first.into_iter().rev().collect();
    }
}

/// Moves a stage to `ordered`, after all stages that it builds on.
fn take_earliest_first(
    name: &str,
    stages: &mut BTreeMap<String, VisitedStage>,
    ordered: &mut Vec<VisitedStage>,
) {
    let Some(stage) = stages.remove(name) else { return };
    for earlier in stage.earlier.iter().rev() {
        take_earliest_first(earlier, stages, ordered);
    }
    ordered.push(stage);
}

/// The recipe says whose a stage is, or else its job. Without both, the stage counts as the
/// caller's.
fn is_of_other_user(reader: &StageReader<'_>, stage: &StageId) -> bool {
    let storage = &reader.storage;
    let owner = match recipes::load(storage, reader.chunks, stage) {
        Ok(Some(saved)) => Some(saved.recipe.owner),
        Ok(None) | Err(_) => storage.engine.read(|cluster| {
            recipes::find_job(cluster, storage.account, &stage.job).map(|job| job.spec.owner())
        }),
    };
    owner.is_some_and(|owner| owner != storage.person)
}

/// The stages that a stage builds on directly.
pub(crate) fn direct_stages(reader: &StageReader<'_>, stage: &Stage) -> Vec<StageId> {
    StageReads::of(stage).direct_stages(reader)
}

fn links_of(
    reader: &StageReader<'_>,
    stage: &StageReads<'_>,
    evidence: Evidence,
    as_is: &[String],
) -> Vec<StageLink> {
    let as_is: Rc<[String]> = [as_is, &stage.job.as_is].concat().into();
    let mut stages = [stage.after, stage.delivered].concat();
    let mut unchecked_jobs = Vec::new();
    for (InputSource { container, job, .. }, name) in stage.sources {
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

    let mut by_folder = match evidence {
        Evidence::Stamps => Vec::new(),
        Evidence::StampsAndFolders => find_by_folder(reader, stage),
    };
    by_folder.retain(|earlier| !stages.contains(earlier));

    let with_recipe = stages.into_iter().map(|earlier| StageLink {
        is_awaited: stage.after.contains(&earlier),
        foreign_input: find_foreign_input(stage, &earlier),
        stage: earlier,
        as_is: as_is.clone(),
    });
    // Without a recipe, the folder is unknown, and other files may belong in the container.
    let without_recipe = unchecked_jobs.into_iter().map(|(job, container)| StageId {
        job: job.clone(),
        folder: Some(StoredFolder::parse(container)),
    });
    let others = without_recipe.chain(by_folder);
    let others = others.map(|stage| StageLink {
        stage,
        is_awaited: false,
        foreign_input: None,
        as_is: as_is.clone(),
    });
    with_recipe.chain(others).collect()
}

/// The stages that store their results where this one reads. A file that an input names exactly
/// does not count, because its task fails without it.
fn find_by_folder(reader: &StageReader<'_>, stage: &StageReads<'_>) -> Vec<StageId> {
    let selection = FileSelection::of_job(stage.job);
    let folders = &stage.folders;

    let is_read = |results: &StoredFolder| {
        let StoredFolder { container, prefix } = results;
        let overlaps = |input: &InputPath<'_>| {
            input.container == container
                && (input.name.starts_with(prefix.as_str()) || prefix.starts_with(input.name))
        };
        selection.is_some_and(|each| each.container == container && each.may_select_below(prefix))
            || folders.iter().any(overlaps)
    };

    let containers = folders.iter().map(|input| input.container);
    let containers: BTreeSet<&str> =
        containers.chain(selection.map(|each| each.container)).collect();
    let candidates =
        containers.into_iter().flat_map(|name| recipes::list_in_container(&reader.storage, name));
    candidates
        .filter(|earlier| earlier.folder.as_ref().is_some_and(is_read))
        .filter(|earlier| stores_there_today(reader, earlier))
        .take(STAGES_MAX + 1)
        .collect()
}

/// Whether the stage's job exists, and was last submitted with this folder.
pub(super) fn stores_there_today(reader: &StageReader<'_>, stage: &StageId) -> bool {
    reader.storage.engine.read(|cluster| {
        let job = recipes::find_job(cluster, reader.storage.account, &stage.job);
        let latest = job.and_then(|job| retries::parts(cluster, job.key).next_back());
        let stored = latest.and_then(|run| run.spec.stored.as_ref());
        stored.is_some_and(|stored| stored.results == stage.folder)
    })
}

fn find_foreign_input(stage: &StageReads<'_>, earlier: &StageId) -> Option<String> {
    let folder = earlier.folder.as_ref()?;
    let (_, name) = stage.sources.iter().find(|(source, name)| {
        source.job.is_none()
            && source.container == folder.container
            && name.starts_with(&folder.prefix)
    })?;
    Some(folder.path_of(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stage_comes_after_all_that_it_builds_on() {
        // `report` reads `index` both directly and through `align`, and `index` closes a cycle.
        let graph = [("report", "index align"), ("align", "index"), ("index", "report")];
        let mut stages = BTreeMap::new();
        for (name, earlier) in graph {
            let stage = VisitedStage {
                earlier: earlier.split(' ').map(str::to_owned).collect(),
                warnings: vec![StageProblem::new(name, Cause::Resubmitted)],
                ..VisitedStage::default()
            };
            stages.insert(name.to_owned(), stage);
        }

        let mut ordered = Vec::new();
        take_earliest_first("report", &mut stages, &mut ordered);
        let names = Vec::from_iter(ordered.iter().map(|stage| stage.warnings[0].job.as_str()));
        assert_eq!(names, ["index", "align", "report"]);
    }
}

//! Keeps only what its last `lote make` makes in a stage's folder.
//!
//! ```text
//!                 its task is not selected, or has run and no longer makes it
//!   the stage's  ───────────────────────────────────────────────────────────────►  a private
//!   folder       ◄───────────────────────────────────────────────────────────────  container
//!                 its task is selected again, and the whole run is current
//! ```
//!
//! An outdated result stays until its task has run, so that readers find the last good one. It
//! leaves earlier only if another task needs its name.
//!
//! A move copies the file's record, and then deletes the old one, so a crash leaves a file in both
//! places, and never in none. The next plan completes the move, or undoes it.

#[cfg(test)]
mod tests;

use super::pruning::{ObsoleteFile, PrunePlan};
use super::recipe::{RecipeTask, StageId};
use super::results::{ResultFile, ResultIndex};
use super::resume::{ResumePlan, RunReason};
use super::state::{Finding, JudgedFile, StageInputs, Verdict};
use super::task_values;
use crate::job_control::submission::{Submission, SubmissionTasks};
use lote_types::model::files::result_stamp::{Digest, Fingerprint};
use lote_types::parse::file_templates::literal_path;
use lote_types::parse::parallel_placeholders::fill_plain;
use lote_types::spec::stored_job::{STORAGE_PREFIX, StoredFolder, split_path};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The most moves that one [`MoveRequest`] may have.
pub const MOVES_MAX: usize = 500;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum MoveKind {
    SetAside,
    /// Sets a result aside without its stamp, so that it never comes back.
    Withdraw,
    BringBack,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResultMove {
    pub kind: MoveKind,
    /// The result's name in the stage's container.
    pub name: String,
    pub run: Digest,
    /// The file moves only while it has this [`ResultFile::serial`].
    pub serial: u64,
}

impl ResultMove {
    pub fn new(kind: MoveKind, file: &ResultFile) -> ResultMove {
        ResultMove { kind, name: file.name.clone(), run: file.stamp.run, serial: file.serial }
    }
}

/// Moves in any order. A file that has changed, or whose place is taken, stays where it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct MoveRequest {
    pub stage: StageId,
    /// The request is refused unless this run would resume the job; `None` for a new job.
    pub next_run: Option<String>,
    pub moves: Vec<ResultMove>,
}

/// What has to happen before the tasks of a plan are submitted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MovePlan {
    /// The files that leave come first, because those that come back may need their names.
    pub moves: Vec<ResultMove>,
    /// Whether any results are set aside already.
    pub has_files_aside: bool,
    /// Whether the stage keeps files that may have to leave when the job has ended.
    pub postpones_moves: bool,
    /// The new [`AsideRecord::cutoff`].
    pub cutoff: u64,
}

impl MovePlan {
    pub fn names(&self, kind: MoveKind) -> impl Iterator<Item = &str> {
        let moves = self.moves.iter().filter(move |planned| planned.kind == kind);
        moves.map(|planned| planned.name.as_str())
    }
}

/// What a recipe knows about the results that are set aside.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AsideRecord {
    /// The tasks that have results there, unless the recipe lists them.
    pub tasks: Vec<RecipeTask>,
    /// The files up to this serial never come back, because the user has since deleted all of the
    /// stage's results, which asks for a fresh run.
    pub cutoff: u64,
}

/// What may be moved or deleted after a job has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AsideReport {
    pub folder: StoredFolder,
    /// The number of all files there.
    pub files: u64,
    /// The size of the results there that are not `replaced`.
    #[serde(default)]
    pub kept_bytes: u64,
    /// The moves that would set aside what the stage's tasks no longer make.
    pub leftovers: Vec<ResultMove>,
    pub replaced: Vec<ObsoleteFile>,
    /// The moves that would bring back the files of selected tasks that have stored nothing since.
    pub unreplaced: Vec<ResultMove>,
    /// What `--prune` may delete.
    pub obsolete: PrunePlan,
}

/// Where a file that is set aside was, as users type it. Its name is `CONTAINER/RUN/NAME`.
pub fn original_path(name: &str) -> String {
    let (container, rest) = split_path(name);
    let (_, original_name) = split_path(rest);
    format!("{STORAGE_PREFIX}{container}/{original_name}")
}

/// The results that `--store` names without a wildcard, each with the value of its task.
pub type NamedResults = BTreeSet<(Digest, String)>;

pub fn named_results(submission: &Submission) -> NamedResults {
    let Some(job) = &submission.stored else { return NamedResults::new() };
    let prefix = job.results.as_ref().map_or("", |folder| &folder.prefix);

    let patterns_by_task: Vec<Vec<String>> = match &submission.tasks {
        SubmissionTasks::One => vec![job.patterns.clone()],
        SubmissionTasks::Numbers { ranges, width } => {
            let numbers = ranges.iter().flat_map(|range| range.numbers());
            let ids = numbers.map(|number| format!("{number:0width$}"));
            ids.map(|id| job.patterns.iter().map(|pattern| fill_plain(pattern, &id)).collect())
                .collect()
        }
        SubmissionTasks::List { entries, .. } => {
            let files = entries.iter().filter_map(|entry| entry.files.as_ref());
            files.map(|files| files.patterns.clone()).collect()
        }
    };

    let mut named = NamedResults::new();
    for (value, patterns) in task_values(&submission.tasks).into_iter().zip(patterns_by_task) {
        let paths = patterns.iter().filter_map(|pattern| literal_path(pattern));
        named.extend(paths.map(|path| (value, format!("{prefix}{path}"))));
    }
    named
}

/// A stage, judged by the recipe of the submission that is planned.
#[derive(Clone, Copy)]
pub struct MoveEvidence<'a> {
    pub tasks: &'a [RecipeTask],
    pub inputs: &'a StageInputs,
    pub verdict: &'a Verdict<'a>,
    /// The files in the stage's folder.
    pub present: &'a ResultIndex,
    /// The files that are set aside, and may come back.
    pub returnable: &'a ResultIndex,
    pub named: &'a NamedResults,
    /// The names of the leftovers that stay until `--prune` has been confirmed.
    pub unconfirmed: &'a BTreeSet<&'a str>,
    /// Whether nothing stays that may be in the way of a task.
    pub frees_names: bool,
}

/// Whether the stage's command does not make this file.
pub fn is_leftover(judged: &JudgedFile<'_>) -> bool {
    let is_former = matches!(judged.finding, Finding::NoLongerMade | Finding::OtherCommand);
    judged.finding != Finding::Edited && (is_former || !judged.is_selected())
}

/// Lists the moves, and removes the tasks whose results come back from those that have to run.
pub fn plan_moves(stage: MoveEvidence<'_>, resume: &mut ResumePlan) -> MovePlan {
    let reasons = stage.tasks.iter().zip(&resume.reasons);
    let due: BTreeMap<Digest, RunReason> =
        reasons.filter_map(|(task, reason)| Some((task.value, (*reason)?))).collect();
    let is_named = |judged: &JudgedFile<'_>| {
        stage.named.contains(&(value_of(judged), judged.file.name.clone()))
    };
    let yields_name = |judged: &JudgedFile<'_>| {
        is_leftover(judged) || (due.contains_key(&value_of(judged)) && !is_named(judged))
    };

    // The task that holds each name. Not even its own task may take the name of an edited file.
    let mut holders: BTreeMap<&str, Option<Digest>> = BTreeMap::new();
    for judged in &stage.verdict.files {
        if judged.finding == Finding::Edited {
            holders.insert(&judged.file.name, None);
        } else if !yields_name(judged) {
            holders.insert(&judged.file.name, Some(value_of(judged)));
        }
    }

    let mut returned_runs = BTreeMap::new();
    let mut arrivals = Vec::new();
    for (task, inputs) in stage.tasks.iter().zip(&stage.inputs.tasks) {
        // A job cannot succeed until its failed task has run again.
        let may_be_spared = due.get(&task.value).is_some_and(|why| *why != RunReason::Unsuccessful);
        if may_be_spared
            && let Some(today) = inputs.today
            && let Some(run) = find_current_run(stage, task.value, today)
            && run.names().all(|name| holders.get(name).is_none_or(|by| *by == Some(task.value)))
        {
            holders.extend(run.names().map(|name| (name, Some(task.value))));
            arrivals
                .extend(run.aside.values().map(|file| ResultMove::new(MoveKind::BringBack, file)));
            returned_runs.insert(task.value, run.id);
        }
    }
    resume.revise(|index, reason| {
        reason.filter(|_| !returned_runs.contains_key(&stage.tasks[index].value))
    });

    let named = stage.named.iter().map(|(_, name)| name.as_str());
    let needed_names: BTreeSet<&str> = holders.into_keys().chain(named).collect();
    let mut plan = MovePlan::default();
    for judged in stage.verdict.files.iter().filter(|judged| judged.finding != Finding::Edited) {
        let name = judged.file.name.as_str();
        let returned_run = returned_runs.get(&value_of(judged));
        let must_leave = if let Some(run) = returned_run {
            judged.file.stamp.run != *run
        } else if stage.frees_names || needed_names.contains(name) {
            yields_name(judged)
        } else {
            is_leftover(judged) && !stage.unconfirmed.contains(name)
        };

        if must_leave {
            plan.moves.push(ResultMove::new(MoveKind::SetAside, judged.file));
        } else if returned_run.is_none() {
            // The files of open tasks are outdated too, although those tasks are not due.
            let is_outdated = matches!(judged.finding, Finding::Outdated(_)) && !is_named(judged);
            plan.postpones_moves |= is_outdated || yields_name(judged);
        }
    }
    plan.moves.extend(arrivals);
    plan
}

fn value_of(judged: &JudgedFile<'_>) -> Digest {
    judged.file.stamp.task.value
}

/// All files of one run. Some are in the stage's folder if a command was killed while moving them.
struct ScatteredRun<'a> {
    id: Digest,
    present: BTreeSet<&'a str>,
    aside: BTreeMap<&'a str, &'a ResultFile>,
}

impl<'a> ScatteredRun<'a> {
    fn names(&self) -> impl Iterator<Item = &'a str> {
        self.present.iter().chain(self.aside.keys()).copied()
    }
}

/// The task's newest run with today's fingerprint that is set aside, unless it lacks a file.
fn find_current_run<'a>(
    stage: MoveEvidence<'a>,
    value: Digest,
    today: Fingerprint,
) -> Option<ScatteredRun<'a>> {
    let candidates = stage.returnable.get(value)?;
    let current = candidates
        .intact()
        .filter(|file| file.stamp.task.fingerprint == today && !candidates.has_changed_reads(file));
    let stamp = &current.max_by_key(|file| file.serial)?.stamp;
    let is_of_run = |file: &&ResultFile| file.stamp.run == stamp.run;

    let own = stage.present.get(value).into_iter().flat_map(|results| results.intact());
    let present: BTreeSet<&str> = own.filter(is_of_run).map(|file| file.name.as_str()).collect();
    let aside = candidates.intact().filter(is_of_run).map(|file| (file.name.as_str(), file));
    let aside = aside.filter(|(name, _)| !present.contains(name)).collect();

    let run = ScatteredRun { id: stamp.run, present, aside };
    (run.names().count() as u64 == stamp.files).then_some(run)
}

/// The files in `aside` of the selected tasks that have no result in the stage's folder.
pub fn find_unreplaced<'a>(stage: &Verdict<'_>, aside: &Verdict<'a>) -> Vec<&'a ResultFile> {
    let with_results: BTreeSet<Digest> = stage.files.iter().map(value_of).collect();
    let is_unreplaced = |judged: &&JudgedFile<'a>| {
        judged.is_selected() && !with_results.contains(&value_of(judged))
    };
    aside.files.iter().filter(is_unreplaced).map(|judged| judged.file).collect()
}

/// The files in `aside` that their own tasks have replaced: by a file of the same name, or by a
/// later run of the same command. A file without a seal may have been edited.
pub fn find_replaced<'a>(stage: &Verdict<'_>, aside: &Verdict<'a>) -> Vec<&'a ResultFile> {
    let mut names = BTreeSet::new();
    let mut commands = BTreeSet::new();
    for judged in stage.files.iter().filter(|judged| judged.finding == Finding::Current) {
        names.insert((value_of(judged), judged.file.name.as_str()));
        commands.insert((value_of(judged), judged.file.stamp.task.fingerprint.command));
    }

    let is_replaced = |judged: &&JudgedFile<'a>| {
        let command = judged.file.stamp.task.fingerprint.command;
        let has_successor = names.contains(&(value_of(judged), judged.file.name.as_str()))
            || (commands.contains(&(value_of(judged), command)) && !judged.has_changed_reads);
        has_successor && judged.extras.seal.is_some() && judged.finding != Finding::Edited
    };
    aside.files.iter().filter(is_replaced).map(|judged| judged.file).collect()
}

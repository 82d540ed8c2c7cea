//! Decides which results `--prune` may delete. The command deletes them, with the user's rights.

use super::recipe::{RecipeTask, StageId, unique};
use super::state::{Finding, JudgedFile, Verdict};
use lote_types::model::files::result_stamp::Digest;
use lote_types::spec::stored_job::is_folder;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct PruneRequest {
    pub stage: StageId,
    /// Identifies the submission that asked for pruning.
    pub recipe_serial: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PrunePlan {
    /// `kept` is the number of the job's other results.
    Delete {
        files: Vec<ObsoleteFile>,
        kept: u64,
    },
    Refuse(PruneObstacle),
}

/// A file that may be deleted as long as it has this ETag.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ObsoleteFile {
    pub name: String,
    pub etag: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "camelCase")]
pub enum PruneObstacle {
    #[error("the job's results could not be checked")]
    Unchecked,
    #[error("the job has been submitted again in the meantime")]
    Resubmitted,
    #[error("not all tasks of the job have succeeded")]
    Unsuccessful,
    #[error("an earlier stage lacks current results, or could not be checked")]
    EarlierStage,
}

/// What has to hold after a job has ended, before any of its results is deleted.
#[derive(Debug, Clone, Copy)]
pub struct PruneConditions {
    pub is_latest_submission: bool,
    /// No task has failed, waits or runs.
    pub has_succeeded: bool,
    /// Otherwise an input may be missing only because its own task has failed.
    pub are_earlier_stages_complete: bool,
}

impl PruneConditions {
    pub fn obstacle(self) -> Option<PruneObstacle> {
        if !self.is_latest_submission {
            Some(PruneObstacle::Resubmitted)
        } else if !self.has_succeeded {
            Some(PruneObstacle::Unsuccessful)
        } else if !self.are_earlier_stages_complete {
            Some(PruneObstacle::EarlierStage)
        } else {
            None
        }
    }
}

/// Whether so few results would remain that the inputs may have been deleted by mistake.
pub fn needs_confirmation(results_before: u64, kept: u64) -> bool {
    kept.saturating_mul(2) < results_before
}

/// Whether a file is obsolete because of what the user saw when they submitted the job. A file
/// without a seal may have been edited.
pub fn is_prunable(judged: &JudgedFile<'_>) -> bool {
    let has_run_on_submitted_inputs = judged.task.and_then(|task| task.submitted_inputs)
        == Some(judged.latest_run.file.stamp.task.fingerprint.inputs);

    // The command covers the folder, so this also spares an earlier `--store-in` inside today's.
    let is_of_last_command =
        judged.task.is_some_and(|task| task.command == judged.file.stamp.task.fingerprint.command);

    let is_obsolete = (judged.finding == Finding::InputGone && is_of_last_command)
        || (judged.finding == Finding::NoLongerMade && has_run_on_submitted_inputs);
    is_obsolete && judged.extras.seal.is_some()
}

/// Whether an earlier stage has only set the input of a file's task aside. Such an input may come
/// back, so its results are not pruned. `inputs_aside` has paths of the form `CONTAINER/NAME`.
pub fn has_input_aside(judged: &JudgedFile<'_>, inputs_aside: &BTreeSet<String>) -> bool {
    let Some(input) = judged.task.and_then(RecipeTask::each_input) else { return false };
    let next = inputs_aside.range(input.to_owned()..).next();
    next.is_some_and(|path| path == input || (is_folder(input) && path.starts_with(input)))
}

/// The names of the obsolete results, if they are so many that `--prune` may have to ask. They are
/// not set aside, because scripts rely on `--prune` to stop a pipeline after an incomplete upload.
pub fn find_unconfirmed<'a>(
    verdict: &Verdict<'a>,
    tasks: &[RecipeTask],
    has_own_patterns: bool,
    inputs_aside: &BTreeSet<String>,
) -> BTreeSet<&'a str> {
    let mut names: BTreeSet<&str> = verdict
        .files
        .iter()
        .filter(|judged| is_prunable(judged) && !has_input_aside(judged, inputs_aside))
        .map(|judged| &*judged.file.name)
        .collect();
    for judged in find_in_the_way(verdict, tasks, has_own_patterns, &BTreeSet::new()) {
        names.remove(&*judged.file.name);
    }

    let total = verdict.files.len() as u64;
    if needs_confirmation(total, total - names.len() as u64) { names } else { BTreeSet::new() }
}

/// The prunable files that keep a task from storing its results, as `b.out` does after `b.txt` was
/// renamed to `b.md`. `has_own_patterns` says whether the patterns have placeholders.
///
/// `named` are the files that patterns name exactly. The names behind a wildcard are unknown, but a
/// task with the very patterns of a former task is its successor. If several former tasks had these
/// patterns, their files count only while no confirmation would be needed to delete them.
pub(crate) fn find_in_the_way<'v, 'a>(
    verdict: &'v Verdict<'a>,
    tasks: &[RecipeTask],
    has_own_patterns: bool,
    named: &BTreeSet<String>,
) -> Vec<&'v JudgedFile<'a>> {
    find_predecessors(verdict, tasks, has_own_patterns, named).deletable
}

/// The results whose names new tasks are expected to need.
pub struct Predecessors<'v, 'a> {
    /// See [`find_in_the_way`].
    pub deletable: Vec<&'v JudgedFile<'a>>,
    /// The others, which only the user may delete.
    pub unconfirmed: Vec<&'v JudgedFile<'a>>,
}

pub fn find_predecessors<'v, 'a>(
    verdict: &'v Verdict<'a>,
    tasks: &[RecipeTask],
    has_own_patterns: bool,
    named: &BTreeSet<String>,
) -> Predecessors<'v, 'a> {
    let selected = tasks.iter().filter(|task| !task.is_unselected);
    let successors = unique(selected.map(|task| (task.patterns, task.value)));
    let due: BTreeSet<Digest> = verdict.due.iter().map(|(task, _)| task.value).collect();
    let has_successor = |task: &RecipeTask| {
        has_own_patterns && successors.get(&task.patterns).is_some_and(|value| due.contains(value))
    };

    let of_former_tasks = verdict.files.iter().filter(|judged| !judged.is_selected());
    let mut prunable: Vec<_> = of_former_tasks.filter(|judged| is_prunable(judged)).collect();
    let mut predecessors: BTreeMap<Digest, BTreeSet<Digest>> = BTreeMap::new();
    for task in prunable.iter().filter_map(|judged| judged.task) {
        predecessors.entry(task.patterns).or_default().insert(task.value);
    }

    let is_replaced = |judged: &JudgedFile<'_>| {
        let is_one_for_one =
            |task: &RecipeTask| has_successor(task) && predecessors[&task.patterns].len() == 1;
        named.contains(&judged.file.name) || judged.task.is_some_and(is_one_for_one)
    };
    let lost = prunable.iter().filter(|judged| !is_replaced(judged)).count();
    let total = verdict.files.len();
    let may_guess = !needs_confirmation(total as u64, (total - lost) as u64);

    prunable.retain(|judged| is_replaced(judged) || judged.task.is_some_and(has_successor));
    let (deletable, unconfirmed) =
        prunable.into_iter().partition(|judged| may_guess || is_replaced(judged));
    Predecessors { deletable, unconfirmed }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stored_jobs::state::EachInput::{Exists, Gone, Unknown};
    use crate::stored_jobs::state::tests::{OTHER_INPUT, SEALED, TODAY, current, stage};
    use lote_types::model::files::result_stamp::{Fingerprint, StampExtras};

    #[test]
    fn only_sealed_files_that_were_obsolete_by_the_submission_are_pruned() {
        let unsealed = StampExtras { seal: None, ..SEALED };
        let other_command = Fingerprint { command: Digest(2), ..TODAY };
        let mut changed_later = current().file(OTHER_INPUT);
        changed_later.tasks[0].submitted_inputs = Some(OTHER_INPUT.inputs);

        let cases = [
            (stage().unselected("a", Gone).file(TODAY), true),
            (current().file(OTHER_INPUT), true),
            (current(), false),
            (changed_later, false),
            (current().file(other_command), false),
            (stage().unselected("a", Gone).file(other_command), false),
            (stage().unselected("a", Gone).run(TODAY, 1, unsealed), false),
            (stage().unselected("a", Gone).file(TODAY).edited(), false),
            (stage().selected("a", Gone).file(TODAY), false),
            (stage().unselected("a", Exists).file(TODAY), false),
            (stage().unselected("a", Unknown).file(TODAY), false),
        ];
        for (index, (stage, expected)) in cases.into_iter().enumerate() {
            assert_eq!(is_prunable(stage.verdict().files.last().unwrap()), expected, "{index}");
        }
    }

    #[test]
    fn only_files_in_the_way_are_pruned_before_the_submission() {
        // A task's patterns are the first letter of its name.
        let renamed = stage().unselected("b.txt", Gone).file(TODAY).selected("b.md", Exists);
        let deleted = renamed.unselected("c.txt", Gone).file(TODAY);
        let stage = deleted.unselected("b.old", Exists).file(TODAY);

        let find = |has_own_patterns, named: &[&str]| -> Vec<String> {
            let named = named.iter().map(|name| (*name).to_owned()).collect();
            let verdict = stage.verdict();
            let found = find_in_the_way(&verdict, &stage.tasks, has_own_patterns, &named);
            found.iter().map(|judged| judged.file.name.clone()).collect()
        };
        assert_eq!(find(true, &[]), ["0"]);
        assert_eq!(find(false, &["1", "2"]), ["1"]);
    }

    #[test]
    fn one_task_replaces_several_only_if_half_of_the_results_remain() {
        for (other_results, expected) in [(0, 0), (1, 0), (2, 2)] {
            let former = stage().unselected("b.txt", Gone).file(TODAY);
            let mut stage = former.unselected("b.csv", Gone).file(TODAY).selected("b.md", Exists);
            for name in &["x", "y"][..other_results] {
                stage = stage.selected(name, Exists).file(TODAY);
            }

            let verdict = stage.verdict();
            let found = find_in_the_way(&verdict, &stage.tasks, true, &BTreeSet::new());
            assert_eq!(found.len(), expected, "{other_results}");
        }
    }

    #[test]
    fn results_are_unconfirmed_only_if_most_of_them_have_lost_their_inputs_for_good() {
        // A task's patterns are the first letter of its name, so `b.md` replaces `b.txt`.
        let gone = current().unselected("b.txt", Gone).file(TODAY);
        let gone = gone.unselected("c/", Gone).file(TODAY).unselected("d", Gone).file(TODAY);
        let stage = gone.selected("b.md", Exists);

        let find = |has_own_patterns, inputs_aside: &[&str]| -> Vec<&str> {
            let inputs_aside = inputs_aside.iter().map(|path| (*path).to_owned()).collect();
            let verdict = stage.verdict();
            Vec::from_iter(find_unconfirmed(
                &verdict,
                &stage.tasks,
                has_own_patterns,
                &inputs_aside,
            ))
        };
        assert_eq!(find(false, &[]), ["1", "2", "3"]);
        assert_eq!(find(false, &["c", "d/x", "dd"]), ["1", "2", "3"]);
        assert!(find(false, &["d"]).is_empty());
        assert!(find(false, &["c/x"]).is_empty());
        assert!(find(true, &[]).is_empty());
    }

    #[test]
    fn each_condition_prevents_pruning() {
        let met = PruneConditions {
            is_latest_submission: true,
            has_succeeded: true,
            are_earlier_stages_complete: true,
        };
        assert_eq!(met.obstacle(), None);

        for unmet in [
            PruneConditions { is_latest_submission: false, ..met },
            PruneConditions { has_succeeded: false, ..met },
            PruneConditions { are_earlier_stages_complete: false, ..met },
        ] {
            assert!(unmet.obstacle().is_some(), "{unmet:?}");
        }
    }

    #[test]
    fn losing_more_than_half_needs_a_confirmation() {
        assert!(!needs_confirmation(6, 3));
        assert!(needs_confirmation(7, 3));
    }
}

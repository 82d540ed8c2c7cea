//! The recipe of a stored job: all that is needed to judge its results, even after the job has been
//! deleted. It is stored as JSON, so new members need defaults.

use super::aside::AsideRecord;
use super::local_facts::{Division, LocalPrograms, Locale, StageOrigin};
use lote_types::model::files::result_stamp::Digest;
use lote_types::model::{Owner, PackageReference, PoolId};
use lote_types::parse::parallel_placeholders::placeholders;
use lote_types::spec::stored_job::{StoredFolder, StoredJob};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The job's last accepted submission, with the tasks that did not have to run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Recipe {
    pub job: StoredJob,
    pub owner: Option<Owner>,
    pub pool: PoolId,
    /// The pool's packages at the submission. They count if the pool has been deleted.
    pub pool_packages: Vec<PackageReference>,
    pub task_packages: Vec<PackageReference>,
    /// The packages, as `NAME:VERSION`, behind the `versions` of the results' fingerprints.
    pub versions: BTreeMap<Digest, Vec<String>>,
    /// The stored jobs of `--after`.
    pub after: Vec<StageId>,
    /// The stages whose delivered folders the job reads as local files.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub delivered: Vec<StageId>,
    pub sent_files: SentFiles,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub programs: LocalPrograms,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub division: Option<Division>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<StageOrigin>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub system_programs: LocalPrograms,
    /// The locale that the tasks of `lote make` have inherited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub locale: Option<Locale>,
    /// Set once `lote make` has submitted the stage to a cluster of version 18.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub aside: Option<AsideRecord>,
    /// The selected tasks come first, in the order of the submission.
    pub tasks: Vec<RecipeTask>,
}

/// The digest of the MD5 of each file that is sent with a job, by its path in the task's folder.
pub type SentFiles = BTreeMap<String, Digest>;

/// A stage of a pipeline: a stored job with the folder of its results.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StageId {
    pub job: String,
    pub folder: Option<StoredFolder>,
}

impl StageId {
    pub fn of(job: &StoredJob) -> StageId {
        StageId { job: job.id.clone(), folder: job.results.clone() }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RecipeTask {
    pub value: Digest,
    /// The task's file, row or number.
    pub name: String,
    /// The `command` of the task's fingerprint.
    pub command: Digest,
    /// The filled patterns of its results.
    pub patterns: Digest,
    pub inputs: Vec<String>,
    /// Whether the first input is the task's file or folder from `--each`.
    pub has_each_input: bool,
    /// The `inputs` of the task's fingerprint at the last submission that selected it.
    pub submitted_inputs: Option<Digest>,
    /// Covers what the task was told about its share of the work when it was last submitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub division: Option<Digest>,
    /// Whether only an earlier submission had the task.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_unselected: bool,
    /// Whether the task has failed, and `lote make --skip-failed` has gone on without it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_skipped: bool,
}

impl RecipeTask {
    pub fn each_input(&self) -> Option<&str> {
        if self.has_each_input { self.inputs.first().map(String::as_str) } else { None }
    }
}

impl Recipe {
    pub fn selected(&self) -> impl Iterator<Item = &RecipeTask> {
        self.tasks.iter().filter(|task| !task.is_unselected)
    }

    /// The tasks of which only results that are set aside remain.
    pub fn tasks_aside(&self) -> impl Iterator<Item = &RecipeTask> {
        self.aside.iter().flat_map(|aside| &aside.tasks)
    }

    /// Whether the patterns of `--store` can tell tasks apart.
    pub fn has_patterns_per_task(&self) -> bool {
        self.job.patterns.iter().any(|pattern| placeholders(pattern).next().is_some())
    }

    /// Whether two tasks with equal patterns would store the same file. With wildcards and folders,
    /// they may store different ones.
    pub fn has_named_result_per_task(&self) -> bool {
        self.job.patterns.iter().any(|pattern| {
            let is_open = pattern.contains(['*', '?', '[']) || pattern.ends_with('/');
            !is_open && placeholders(pattern).next().is_some()
        })
    }

    /// Lists tasks of an earlier submission as unselected, unless the recipe has their values.
    pub fn keep_listing<'a>(&mut self, earlier: impl Iterator<Item = &'a RecipeTask>) {
        let listed: BTreeSet<Digest> = self.tasks.iter().map(|task| task.value).collect();
        let missing = earlier.filter(|task| !listed.contains(&task.value));
        self.tasks.extend(missing.map(|task| RecipeTask { is_unselected: true, ..task.clone() }));
    }
}

/// Gives each row of a table the value that it had before, so that it may replace its results. A
/// row is recognised by its cells, or else by its patterns; otherwise it keeps the value that it
/// came with.
pub fn identify_rows(rows: &mut [RecipeTask], earlier: &[RecipeTask], has_own_patterns: bool) {
    let by_cells: fn(&RecipeTask) -> Digest = |task| Digest::of([&task.name]);
    let by_patterns: fn(&RecipeTask) -> Digest = |task| task.patterns;

    let mut is_identified = vec![false; rows.len()];
    let mut taken = BTreeSet::new();
    for key in [by_cells].into_iter().chain(has_own_patterns.then_some(by_patterns)) {
        let free = earlier.iter().filter(|task| !taken.contains(&task.value));
        let earlier_values = unique(free.map(|task| (key(task), task.value)));

        for (key, index) in unique(rows.iter().map(key).zip(0..rows.len())) {
            if !is_identified[index]
                && let Some(value) = earlier_values.get(&key)
            {
                rows[index].value = *value;
                is_identified[index] = true;
                taken.insert(*value);
            }
        }
    }

    for (row, is_identified) in rows.iter_mut().zip(is_identified) {
        while !is_identified && !taken.insert(row.value) {
            row.value = Digest::of([&row.value.to_string(), &row.name]);
        }
    }
}

/// Keeps the pairs whose keys occur once.
pub(super) fn unique<T>(pairs: impl Iterator<Item = (Digest, T)>) -> BTreeMap<Digest, T> {
    let mut found: BTreeMap<Digest, Option<T>> = BTreeMap::new();
    for (key, item) in pairs {
        found.entry(key).and_modify(|item| *item = None).or_insert(Some(item));
    }
    found.into_iter().filter_map(|(key, item)| Some((key, item?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A row's cells, its pattern and its value.
    type Row = (&'static str, &'static str, u64);

    fn identified(rows: &[Row], earlier: &[Row]) -> Vec<u64> {
        let to_task = |(name, pattern, value): &Row| RecipeTask {
            name: (*name).to_owned(),
            patterns: Digest::of([pattern]),
            value: Digest(*value),
            ..RecipeTask::default()
        };
        let mut rows: Vec<RecipeTask> = rows.iter().map(to_task).collect();
        identify_rows(&mut rows, &Vec::from_iter(earlier.iter().map(to_task)), true);
        rows.iter().map(|row| row.value.0).collect()
    }

    #[test]
    fn a_row_is_recognised_by_its_cells_and_then_by_its_patterns() {
        let earlier = [("A 1", "A1", 1), ("B 1", "B1", 2)];
        let second_lane = [("A 2", "A2", 7), ("A 1", "A1", 8)];
        assert_eq!(identified(&second_lane, &earlier), [7, 1]);

        let swapped_columns = [("1 B", "B1", 7), ("1 A", "A1", 8)];
        assert_eq!(identified(&swapped_columns, &earlier), [2, 1]);

        let ambiguous = [("x", "A1", 7), ("y", "A1", 8)];
        assert_eq!(identified(&ambiguous, &earlier), [7, 8]);
    }

    #[test]
    fn no_value_is_assigned_twice() {
        let values = identified(&[("A new", "new", 1), ("Z 1", "A1", 7)], &[("A 1", "A1", 1)]);
        assert!(values[0] != 1 && values[1] == 1, "{values:?}");
    }
}

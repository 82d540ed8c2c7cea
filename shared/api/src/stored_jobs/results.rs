//! The results of one stored job, grouped by the tasks that made them.

use lote_types::model::files::result_stamp::{Digest, ListId, ResultStamp};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A blob with a stamp.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResultFile {
    pub name: String,
    pub bytes: u64,
    /// A blob that was written later has a higher number.
    pub serial: u64,
    pub stamp: ResultStamp,
    /// The list of what the file's task has read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reads: Option<ListId>,
}

/// The results of each value.
#[derive(Debug, Default)]
pub struct ResultIndex(BTreeMap<Digest, TaskResults>);

impl ResultIndex {
    pub fn get(&self, value: Digest) -> Option<&TaskResults> {
        self.0.get(&value)
    }

    pub fn iter(&self) -> impl Iterator<Item = (Digest, &TaskResults)> {
        self.0.iter().map(|(value, results)| (*value, results))
    }

    /// Records that the storage has lost the content of a file, so that its run is incomplete.
    pub fn mark_lost(&mut self, value: Digest, serial: u64) {
        if let Some(results) = self.0.get_mut(&value) {
            results.lost.insert(serial);
        }
    }

    /// For an observed job, records which runs have read something that has changed since. A run
    /// without a list may have.
    pub fn mark_changed_reads(&mut self, outdated: &BTreeSet<ListId>) {
        let has_changed = |file: &&ResultFile| file.reads.is_none_or(|it| outdated.contains(&it));
        for results in self.0.values_mut() {
            results.changed_reads =
                results.files.iter().filter(has_changed).map(|file| file.stamp.run).collect();
        }
    }

    pub(super) fn has_changed_reads(&self, file: &ResultFile) -> bool {
        self.get(file.stamp.task.value).is_some_and(|results| results.has_changed_reads(file))
    }
}

impl Extend<ResultFile> for ResultIndex {
    fn extend<I: IntoIterator<Item = ResultFile>>(&mut self, files: I) {
        for file in files {
            let empty = || TaskResults {
                files: Vec::with_capacity(1),
                newest: 0,
                lost: BTreeSet::new(),
                changed_reads: BTreeSet::new(),
            };
            let results = self.0.entry(file.stamp.task.value).or_insert_with(empty);

            if results.files.get(results.newest).is_some_and(|newest| newest.serial < file.serial) {
                results.newest = results.files.len();
            }
            results.files.push(file);
        }
    }
}

/// The files of one task, from any of its runs. There is at least one.
#[derive(Debug)]
pub struct TaskResults {
    files: Vec<ResultFile>,
    /// The index of the file that was written last.
    newest: usize,
    /// The serials of the files whose content is lost.
    lost: BTreeSet<u64>,
    /// The runs whose lists are outdated.
    changed_reads: BTreeSet<Digest>,
}

impl TaskResults {
    /// The stamp of the last run that stored a file.
    pub fn stamp(&self) -> &ResultStamp {
        &self.files[self.newest].stamp
    }

    pub fn all(&self) -> &[ResultFile] {
        &self.files
    }

    pub(super) fn has_changed_reads(&self, file: &ResultFile) -> bool {
        self.changed_reads.contains(&file.stamp.run)
    }

    /// The files that are not lost.
    pub(super) fn intact(&self) -> impl Iterator<Item = &ResultFile> {
        self.files.iter().filter(|file| !self.lost.contains(&file.serial))
    }

    /// The files of the last run.
    pub fn latest(&self) -> impl Iterator<Item = &ResultFile> {
        self.files.iter().filter(|file| file.stamp.run == self.stamp().run)
    }

    /// The files of earlier runs that the last run has not replaced.
    pub fn outdated(&self) -> impl Iterator<Item = &ResultFile> {
        self.files.iter().filter(|file| file.stamp.run != self.stamp().run)
    }

    /// Whether every file of the last run was stored, and still exists.
    pub fn is_complete(&self) -> bool {
        self.latest().count() as u64 == self.stamp().files
    }
}

//! What happened when results were written into the submitter's folder, and the sentences that tell
//! the user.

mod named_files;
#[cfg(test)]
mod tests;

pub use named_files::{DifferenceKind, NamedFiles};

use crate::model::Timestamp;
use crate::spec::is_default;
use crate::stored_as_text;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The outcome of copying task results into the submitter's folder.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Delivery {
    pub written: FileTally,
    pub removed: FileTally,
    /// Files that changed both in the task and in the user's folder, with the path where the task's
    /// versions were saved.
    pub conflicts: FileTally,
    /// How many of `conflicts` are with a version that Lote has copied back from another task.
    #[serde(default, skip_serializing_if = "is_default")]
    pub conflicts_between_tasks: u64,
    /// New files in the home folder, with the path where they were saved.
    pub from_home: FileTally,
    /// Files that a task deleted, and that stay because they had changed in the folder.
    pub kept: FileTally,
    /// The environments that a task changed, and the folders of `--with` in which it deleted files.
    /// These changes are discarded.
    pub dropped: FileTally,
    #[serde(default)]
    pub remarks: Remarks,
    /// Empty if a worker or command of an older release wrote the files.
    #[serde(default, skip_serializing_if = "NamedFiles::is_empty")]
    pub names: NamedFiles,
    /// The files that a round could not write. They are no conflicts while their task runs.
    #[serde(default, skip_serializing_if = "NamedFiles::is_empty")]
    pub unsynced: NamedFiles,
}

stored_as_text!(Delivery);

/// A further way in which the outcome differs from a run in a shared folder.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Remark {
    /// Versions that the task never saw were replaced, and saved as conflict copies.
    Superseded,
    /// Versions that a crashed attempt replaced or removed were saved as conflict copies.
    BeforeCrash,
    /// The task's versions became conflict copies, because the files are open or protected.
    Blocked,
    /// Files of an attempt were saved as conflict copies, because the task's next attempt started
    /// without them. They came [late](super::snapshot_results::ResultKind::Late), or the next
    /// attempt replaced them.
    Late,
    /// Changes in folders of `--with`, or results in environments, became conflict copies.
    FromWith,
    /// The user has edited files of the snapshot. In a round's own metadata: the task changed the
    /// files whenever a round read them, so the round has older versions of them, or none.
    ChangedMeanwhile,
    /// Several tasks wrote the same content to one path.
    Duplicate,
    HardLink,
    /// The task set a group, an ACL or special mode bits.
    Access,
    /// The task made pipes, sockets or devices.
    Special,
    Unreadable,
    /// The record of earlier deliveries could not be used.
    NoRecord,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Remarks(pub BTreeMap<Remark, FileTally>);

/// A number of files, and the longest path that all of them share.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileTally(pub u64, pub String);

/// What a person should know about the results of a job or task.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ResultsReport {
    pub delay: Option<ResultDelay>,
    /// The sum of the deliveries that differ from a run in a shared folder.
    pub differences: Delivery,
    /// Whether there are more such deliveries than were added up.
    pub has_more: bool,
    /// Whether a task has run for long without `--sync`.
    pub needs_sync: bool,
    /// When the latest round of `--sync` was stored, among the tasks that have stored no result
    /// since. Set only for a job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_round: Option<Timestamp>,
    /// The files that the tasks' latest rounds have in an older version, or lack.
    #[serde(skip_serializing_if = "FileTally::is_empty")]
    pub outdated_in_rounds: FileTally,
    /// The same, for the rounds from which tasks have resumed.
    #[serde(skip_serializing_if = "FileTally::is_empty")]
    pub outdated_at_resume: FileTally,
    /// The files that the tasks' latest rounds could not write into the folder.
    #[serde(skip_serializing_if = "NamedFiles::is_empty")]
    pub unsynced: NamedFiles,
    /// Whether a task has resumed from a round whose patterns do not name all files.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_resumed_in_part: bool,
}

/// Why results are not in the submitter's folder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", tag = "why")]
pub enum ResultDelay {
    /// The task's worker could not store them.
    Unsent {
        host: String,
        reason: String,
    },
    RoundsPaused {
        host: String,
        reason: String,
    },
    /// The submitting machine's worker could not write them.
    Failed {
        reason: String,
    },
    CourierAway {
        host: String,
    },
    NoCourier,
    /// The cluster was restored from a backup.
    Held,
    /// An unknown reason from a later build is also read as this variant.
    #[serde(other)]
    Underway,
}

impl ResultsReport {
    /// File names and reasons may have control characters.
    pub fn sentences(&self, job: &str) -> Vec<String> {
        let mut sentences: Vec<String> =
            self.delay.iter().map(|delay| delay.sentence(job)).collect();
        sentences.extend(self.differences.differences());

        if let Some(files) = self.outdated_in_rounds.files() {
            sentences.push(format!(
                "--sync could not save the latest version of {files}, because the task changed the \
                 data while it was being copied; make the task save less often"
            ));
        }
        if let Some(files) = self.outdated_at_resume.files() {
            sentences.push(format!(
                "a task resumed without the latest version of {files}, because the data changed \
                 while --sync was copying it; check that the task's files are consistent"
            ));
        }
        if let Some(files) = self.unsynced.list_kept() {
            sentences.push(format!(
                "--sync could not update {files}, because the version in your folder has changed, \
                 is open for writing or is protected"
            ));
        }
        if self.has_resumed_in_part {
            let note = "a task resumed from the files that --sync had saved, so any other files \
                        that it had written are missing; `--sync .` saves all files";
            sentences.push(note.to_owned());
        }

        if self.has_more {
            sentences.push(format!(
                "there are similar notes for other tasks; run `lote job pull {job}` to see the \
                 totals"
            ));
        }
        if self.needs_sync {
            sentences.push(
                "the job's files are copied back only when a task ends; to save checkpoints every \
                 minute, submit future jobs with `--sync PATTERN` or set LOTE_SYNC"
                    .to_owned(),
            );
        }

        sentences
    }
}

impl ResultDelay {
    pub fn sentence(&self, job: &str) -> String {
        let pull = format!("run `lote job pull {job}` to download them");
        match self {
            ResultDelay::Unsent { host, reason } => {
                format!(
                    "the results are still on {host}, which keeps trying to upload them: {reason}"
                )
            }
            ResultDelay::RoundsPaused { host, reason } => {
                format!("--sync is paused on {host}: {reason}")
            }
            ResultDelay::Failed { reason } => {
                format!(
                    "the results have not been copied back, because they cannot be written: \
                     {reason}; fix that, or run `lote job pull {job} --to FOLDER`"
                )
            }
            ResultDelay::CourierAway { host } => {
                format!(
                    "the results will be copied back when the worker on {host} is available; {pull}"
                )
            }
            ResultDelay::NoCourier => {
                format!(
                    "the results have not been copied back, because no worker can write to the \
                     job's folder; {pull}"
                )
            }
            ResultDelay::Held => {
                format!(
                    "the results have not been copied back, because the cluster was restored from \
                     a backup; {pull}"
                )
            }
            ResultDelay::Underway => {
                format!(
                    "the results are being copied to the job's folder; run `lote job pull {job}` \
                     to wait for them"
                )
            }
        }
    }
}

impl Delivery {
    pub fn add(&mut self, other: &Delivery) {
        for (sum, FileTally(count, path)) in [
            (&mut self.written, &other.written),
            (&mut self.removed, &other.removed),
            (&mut self.conflicts, &other.conflicts),
            (&mut self.from_home, &other.from_home),
            (&mut self.kept, &other.kept),
            (&mut self.dropped, &other.dropped),
        ] {
            sum.add(*count, path);
        }

        self.conflicts_between_tasks =
            self.conflicts_between_tasks.saturating_add(other.conflicts_between_tasks);
        self.remarks.add(&other.remarks);
        self.names.add(&other.names);
        self.unsynced.add(&other.unsynced);
    }

    /// Counts a file that differs from a run in a shared folder.
    pub fn note(&mut self, kind: DifferenceKind, path: &[u8]) {
        match kind {
            DifferenceKind::Conflicts => self.conflicts.note(path),
            DifferenceKind::Kept => self.kept.note(path),
            DifferenceKind::FromHome => self.from_home.note(path),
            DifferenceKind::Remark(remark) => self.remarks.note(remark, path),
        }
        self.names.note(kind, &String::from_utf8_lossy(path));
    }

    pub fn note_remark(&mut self, remark: Remark, path: &[u8]) {
        self.note(DifferenceKind::Remark(remark), path);
    }

    /// Says which files were written and removed.
    pub fn summary(&self) -> Vec<String> {
        let written = self.written.files().map(|files| format!("brought back {files}"));
        let removed =
            self.removed.files().map(|files| format!("removed {files}, which the job deleted"));
        written.into_iter().chain(removed).collect()
    }

    /// Says how the outcome differs from a run in a shared folder. File names may have control
    /// characters.
    pub fn differences(&self) -> Vec<String> {
        let mut sentences = Vec::new();
        if let Some(files) = self.names.list(DifferenceKind::Conflicts, &self.conflicts) {
            sentences.push(self.conflict_sentence(&files));
        }

        if let Some(files) = self.names.list(DifferenceKind::Kept, &self.kept) {
            sentences.push(format!(
                "conflict: the job deleted {files}, but your copy was kept, because it has changed \
                 or is in use"
            ));
        }

        if let Some(files) = self.names.list(DifferenceKind::FromHome, &self.from_home) {
            sentences.push(format!(
                "conflict: the job wrote to your home folder, but those changes were not applied; \
                 see {files}"
            ));
        }

        if let FileTally(1.., path) = &self.dropped {
            sentences.push(format!(
                "the job's changes at {path} were not copied back, because Lote does not copy back \
                 changes to a software environment or deletions in a --with folder"
            ));
        }

        // Conflicts come first, so that a comment which joins the sentences begins with the word.
        let (conflicts, notes): (Vec<_>, Vec<_>) =
            self.remarks.0.iter().partition(|(remark, _)| remark.is_conflict());
        for (remark, tally) in conflicts.into_iter().chain(notes) {
            let prefix = if remark.is_conflict() { "conflict: " } else { "" };
            if let Some(files) = self.names.list(DifferenceKind::Remark(*remark), tally) {
                sentences.push(format!("{prefix}{}", remark.sentence(&files)));
            }
        }
        sentences
    }

    /// Lote cannot tell the user's changes from those of a task that ran in the folder itself.
    fn conflict_sentence(&self, files: &str) -> String {
        if self.conflicts_between_tasks >= self.conflicts.0 {
            return format!(
                "conflict: several tasks wrote to the same files, and the versions that came back \
                 first were kept; give each task its own file names, or for the other versions see \
                 {files}"
            );
        }
        format!(
            "conflict: some files were changed both by a task and by another task or program, so \
             the folder keeps the versions that it had; for the task's versions see {files}"
        )
    }

    /// Whether a file is not where its writer left it.
    pub fn has_conflict(&self) -> bool {
        [&self.conflicts, &self.kept, &self.from_home].iter().any(|tally| tally.0 > 0)
            || self.remarks.0.keys().any(|remark| remark.is_conflict())
    }
}

impl Remark {
    /// The other remarks are notes: the folder has the files that the task's last attempt wrote.
    fn is_conflict(self) -> bool {
        matches!(self, Remark::Superseded | Remark::Blocked | Remark::FromWith)
    }

    fn sentence(self, files: &str) -> String {
        match self {
            Remark::Superseded => format!(
                "the job replaced files that an earlier job wrote and that were not in this job's \
                 snapshot; for the older versions see {files}"
            ),
            Remark::BeforeCrash => format!(
                "an interrupted run may have left half-written files; for the previous versions \
                 see {files}"
            ),
            Remark::Blocked => format!(
                "some files were not replaced, because they are open for writing on this machine \
                 or you have no permission to write to them; for the job's versions see {files}"
            ),
            Remark::Late => format!(
                "a task was restarted without some files from its earlier run; for those files see \
                 {files}"
            ),
            Remark::FromWith => {
                format!(
                    "the job wrote to a --with folder or a Python environment, but those changes \
                     were not applied; see {files}"
                )
            }
            Remark::ChangedMeanwhile => {
                format!(
                    "{files} changed after the job was submitted, and the job used the older \
                     content"
                )
            }
            Remark::Duplicate => format!(
                "several tasks wrote the same content to {files}; if they were appending, the \
                 lines appear only once"
            ),
            Remark::HardLink => {
                format!("the hard links of {files} were copied back as separate files")
            }
            Remark::Access => format!(
                "the group, ACL or special mode bits that the job set on {files} were not copied \
                 back"
            ),
            Remark::Special => format!("pipes, sockets and devices are not copied back: {files}"),
            Remark::Unreadable => format!(
                "the worker could not read {files}, so the job's deletions were not applied either"
            ),
            Remark::NoRecord => {
                "Lote could not use ~/.local/state/lote, so it treated files from earlier jobs as \
                 your own changes; make that folder writable"
                    .to_owned()
            }
        }
    }
}

impl Remarks {
    pub fn note(&mut self, remark: Remark, path: &[u8]) {
        self.0.entry(remark).or_default().note(path);
    }

    pub fn add(&mut self, other: &Remarks) {
        for (remark, FileTally(count, path)) in &other.0 {
            self.0.entry(*remark).or_default().add(*count, path);
        }
    }
}

impl FileTally {
    /// The maximum length of a recorded path. A longer path is shortened to its folder, to keep a
    /// stored [`Delivery`] small.
    const PATH_MAX: usize = 200;

    pub fn note(&mut self, path: &[u8]) {
        self.add(1, &String::from_utf8_lossy(path));
    }

    pub fn add(&mut self, count: u64, path: &str) {
        if count == 0 {
            return;
        }

        let common_path = if self.0 == 0 { path } else { &self.1 };
        let mut length = 0;
        let shared = common_path.split_inclusive('/').zip(path.split_inclusive('/')).take_while(
            |(ours, theirs)| {
                length += ours.len();
                ours == theirs && length <= FileTally::PATH_MAX
            },
        );

        *self = FileTally(self.0.saturating_add(count), shared.map(|(part, _)| part).collect());
    }

    pub fn is_empty(&self) -> bool {
        self.0 == 0
    }

    /// Names the files for a sentence; `None` if there are none.
    pub fn files(&self) -> Option<String> {
        match self {
            FileTally(0, _) => None,
            FileTally(count, path) if path.is_empty() => Some(format!("{count} files")),
            FileTally(count, path) if path.ends_with('/') => {
                Some(format!("{count} files in {path}"))
            }
            FileTally(_, path) => Some(path.clone()),
        }
    }
}

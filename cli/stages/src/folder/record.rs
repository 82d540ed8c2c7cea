//! What Lote remembers about the stages of a folder. It is stored with the names of its fields and
//! variants, so those never change, and a new field needs `#[serde(default)]`.
//!
//! The encoding is MessagePack, because most keys are paths in bytes, which JSON cannot have.

use super::paths::{FilePath, is_within, join};
use crate::local_selection::LocalSelection;
use anyhow::Context;
use lote_reads::comparison::is_by_product_name;
use lote_reads::journal::{FileSighting, SizeAndTime};
use lote_shared::file_pattern::matches_path;
use lote_shared::snapshots::PRIVATE_NAMES;
use lote_types::model::Timestamp;
use lote_types::model::files::result_stamp::Digest;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The first byte of an encoded record. Only a change that older builds must not ignore raises it.
const VERSION: u8 = 2;

/// The digests of the values of a task's variables, by their names.
pub type Variables = BTreeMap<String, Digest>;

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Record {
    /// The key of the digests of variables.
    pub salt: Digest,
    pub stages: BTreeMap<String, Stage>,
    /// The files that tasks write but that are no results, such as logs to which they only append.
    pub by_products: BTreeSet<FilePath>,
    /// Those of [`Run::by_products`] that another stage has taken for its inputs.
    #[serde(default)]
    pub needed_by_products: BTreeSet<FilePath>,
    /// The last number that a stage or a run has got.
    pub last_serial: u64,
    /// The folder's absolute paths, each under the first serial that was issued there.
    #[serde(default)]
    pub roots: BTreeMap<u64, FilePath>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Stage {
    /// Orders the stages by their first command.
    pub serial: u64,
    pub tasks: BTreeMap<TaskValues, Task>,
    /// Where the last command took its tasks from.
    pub origin: TaskOrigin,
    /// The paths and patterns of `--ignore`.
    pub ignored: Vec<FilePath>,
    /// The stages whose results its tasks have read.
    pub sources: BTreeSet<String>,

    /// What many runs have in common is kept once, under its digest.
    pub shared_reads: BTreeMap<Digest, Reads>,
    pub variables: BTreeMap<Digest, Variables>,

    /// The job whose journals have not been read yet. It is saved before it is submitted.
    pub job: Option<PendingJob>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub enum TaskOrigin {
    /// The command line, or a list that cannot be read again.
    #[default]
    Command,
    /// The pattern of `--each` or `--each-folder`.
    Selection(LocalSelection),
    /// A list or a table, with its content at that time.
    File(FilePath, Content),
}

/// Identifies a task in its stage, whatever its line is.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TaskValues {
    pub text: String,
    /// How many earlier tasks of the list have the same values.
    pub repetition: u32,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Task {
    /// The digest of its filled-in line. It is `None` if the last command had no such task.
    pub command: Option<Digest>,
    /// The file or folder for which `--each` or `--each-folder` has made the task.
    pub input: Option<FilePath>,
    /// Whether `--skip-failed` has left the task out.
    pub is_skipped: bool,
    /// Its latest run, and the earlier ones whose files are still there, the oldest first.
    pub runs: Vec<Run>,
}

/// One attempt of a task.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Run {
    pub serial: u64,
    /// See [`Task::command`].
    pub command: Digest,
    pub line: String,
    pub outcome: Outcome,

    pub reads: Reads,
    /// Keys of [`Stage::shared_reads`].
    pub shared_reads: Vec<Digest>,
    /// A key of [`Stage::variables`].
    pub variables: Digest,
    pub written: BTreeMap<FilePath, Written>,
    /// The logs and the files in temporary and hidden folders that it has left.
    #[serde(default)]
    pub by_products: BTreeSet<FilePath>,

    /// The files of the task's outdated runs that this one has used, as it has left them.
    pub used: BTreeMap<FilePath, Content>,
    /// The other stages whose results it has changed, each with one such file.
    pub changed_stages: BTreeMap<String, FilePath>,
    /// Whether it has found files of the task's former runs.
    pub has_met_former_files: bool,
    /// Whether it has removed or rewritten a file that no task has made.
    pub has_consumed_input: bool,
    /// Whether a later run has taken its place, so that it cannot be current again.
    pub is_replaced: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    Succeeded,
    #[default]
    Failed,
    /// It has succeeded, but could not be observed, for this reason.
    Unobserved(String),
    /// It has succeeded, but has lost a result since.
    Incomplete,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reads {
    pub files: BTreeMap<FilePath, Content>,
    /// Those of `files` that the task has executed.
    pub programs: BTreeSet<FilePath>,
    pub listings: BTreeMap<FilePath, Listing>,
    /// What `PATH` gave for each name.
    pub commands: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    /// Code of the system, which is not compared.
    pub libraries: BTreeSet<FilePath>,
}

/// What a path has. A link is not followed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Content {
    Missing,
    Folder,
    Link(Vec<u8>),
    File {
        hash: [u8; 16],
        is_program: bool,
    },
    /// A file that is too large to hash, or may not be read.
    Unhashed(SizeAndTime),
    /// A file that had changed again before Lote could look at it. No path ever has this.
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    /// Those that count.
    pub names: BTreeSet<Vec<u8>>,
    pub purpose: ListingPurpose,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListingPurpose {
    Any,
    PythonImport,
    /// The line's own shell was looking for the names that match one of these.
    Patterns(Vec<String>),
    /// The same, but it may have got further patterns from a file, a command or a function.
    PatternsOrAny(Vec<String>),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Written {
    pub kind: WriteKind,
    /// What the stage's tasks have left at the path.
    pub left: Content,
    /// The file as this run has left it.
    pub after: Option<SizeAndTime>,
    /// The file before the first of the stage's tasks added to it.
    pub before: Option<FileSighting>,
    /// Whether the run has emptied or removed what was there.
    pub replaces: bool,
    /// Whether it would add to the file if that was still there.
    pub appends: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum WriteKind {
    Folder,
    /// The file has nothing of what was there before.
    Made,
    /// The run has added to an existing file, or changed a part of it.
    Amended,
    /// The run has read an existing file and then replaced it, or has removed it.
    Edited,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct PendingJob {
    pub id: String,
    /// The data folder of its cluster. It is relative if there was none, as for a signed-in user.
    pub data_dir: String,
    /// Begins the names of its journals.
    pub journal: String,
    pub tasks: Vec<PendingTask>,
    pub variables: Variables,
    /// The serials of the former runs whose line and reads were unchanged at the submission.
    pub continued_runs: BTreeSet<u64>,
    /// Whether the job may run on a remote, whose journals must not name other files of this
    /// machine.
    pub is_remote: bool,
    /// The folders of `--with`.
    pub sent_folders: Vec<FilePath>,
    #[serde(default)]
    pub submitted: Timestamp,
    /// [`Record::last_serial`] at the submission.
    #[serde(default)]
    pub last_serial: u64,
    /// The inode of the user's folder, which tells a copy from the folder after a move.
    #[serde(default)]
    pub folder_inode: Option<u64>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PendingTask {
    /// Its id in the job.
    pub id: String,
    pub values: TaskValues,
    pub command: Digest,
    pub line: String,
}

impl Record {
    pub fn encode(&self) -> anyhow::Result<Vec<u8>> {
        let mut bytes = vec![VERSION];
        rmp_serde::encode::write_named(&mut bytes, self)?;
        Ok(bytes)
    }

    pub fn decode(bytes: &[u8]) -> anyhow::Result<Record> {
        let body = bytes.strip_prefix(&[VERSION]).context("the record has an unknown version")?;
        Ok(rmp_serde::from_slice(body)?)
    }

    pub fn next_serial(&mut self) -> u64 {
        self.last_serial += 1;
        self.last_serial
    }

    /// Notes where the folder is today.
    pub fn set_root(&mut self, root: &[u8]) {
        if self.root() != root {
            let serial = self.next_serial();
            self.roots.insert(serial, root.to_vec());
        }
    }

    pub fn root(&self) -> &[u8] {
        self.roots.values().next_back().map_or(&[], Vec::as_slice)
    }

    /// Where the folder was when it issued a serial, if it has been copied or moved since.
    pub fn former_root(&self, serial: u64) -> Option<&[u8]> {
        let (_, root) = self.roots.range(..=serial).next_back()?;
        (root != self.root()).then_some(root)
    }

    pub fn stage_mut(&mut self, name: &str) -> &mut Stage {
        if !self.stages.contains_key(name) {
            let stage = Stage { serial: self.next_serial(), ..Stage::default() };
            self.stages.insert(name.to_owned(), stage);
        }
        self.stages.get_mut(name).expect("the stage has just been added")
    }
}

impl Stage {
    pub fn is_ignored(&self, path: &[u8]) -> bool {
        self.ignored.iter().any(|ignored| {
            let texts = str::from_utf8(ignored).ok().zip(str::from_utf8(path).ok());
            is_within(path, ignored) || texts.is_some_and(|(it, path)| matches_path(it, path))
        })
    }

    pub fn selected_runs(&self) -> impl Iterator<Item = &Run> {
        self.tasks.values().filter_map(Task::selected_run)
    }

    /// The files of its task's outdated runs that a run has used, apart from ignored ones.
    pub fn used_former_files<'r>(&self, run: &'r Run) -> impl Iterator<Item = &'r FilePath> {
        run.used.keys().filter(|path| !self.is_ignored(path))
    }

    /// The serials of the runs that `--prune` takes.
    pub fn prunable_runs(&self) -> impl Iterator<Item = u64> {
        self.tasks.values().flat_map(Task::prunable_runs).map(|run| run.serial)
    }

    /// All parts of what a run has read.
    pub fn reads_of<'a>(&'a self, run: &'a Run) -> impl Iterator<Item = &'a Reads> {
        let shared = run.shared_reads.iter().filter_map(|key| self.shared_reads.get(key));
        std::iter::once(&run.reads).chain(shared)
    }

    /// What these runs have read, with each shared part once.
    pub fn reads_of_all<'a>(&'a self, runs: impl Iterator<Item = &'a Run>) -> Vec<&'a Reads> {
        let mut parts = Vec::new();
        let mut keys = BTreeSet::new();
        for run in runs {
            parts.push(&run.reads);
            keys.extend(&run.shared_reads);
        }
        parts.extend(keys.into_iter().filter_map(|key| self.shared_reads.get(key)));
        parts
    }

    /// The files that today's tasks have read, apart from ignored ones.
    pub fn counted_reads(&self) -> BTreeSet<&FilePath> {
        let parts = self.reads_of_all(self.selected_runs());
        let read = parts.into_iter().flat_map(Reads::read_files);
        read.filter(|path| !self.is_ignored(path)).collect()
    }

    /// Drops the runs that are outdated and have no files, and all that only they have needed.
    pub fn drop_unneeded(&mut self) {
        for task in self.tasks.values_mut() {
            let selected = task.selected_run().map(|run| run.serial);
            task.runs.retain(|run| Some(run.serial) == selected || !run.written.is_empty());
        }
        self.tasks.retain(|_, task| task.command.is_some() || !task.runs.is_empty());

        let runs = || self.tasks.values().flat_map(|task| &task.runs);
        let reads: BTreeSet<Digest> = runs().flat_map(|run| &run.shared_reads).copied().collect();
        let variables: BTreeSet<Digest> = runs().map(|run| run.variables).collect();
        self.shared_reads.retain(|key, _| reads.contains(key));
        self.variables.retain(|key, _| variables.contains(key));
    }
}

impl Task {
    /// The run of today's line, which may have failed or be outdated.
    pub fn selected_run(&self) -> Option<&Run> {
        self.runs.iter().rfind(|run| Some(run.command) == self.command && !run.is_replaced)
    }

    fn is_selected(&self, run: &Run) -> bool {
        self.selected_run().is_some_and(|selected| selected.serial == run.serial)
    }

    /// Whether a fresh run would not make the files of this one.
    pub fn is_left_over(&self, run: &Run) -> bool {
        !(self.is_selected(run) || (run.has_consumed_input && run.outcome == Outcome::Succeeded))
    }

    /// Whether another run has done the task's work without this one's files.
    pub fn is_superseded(&self, run: &Run) -> bool {
        let supersedes = |other: &Run| {
            (other.serial > run.serial || self.is_selected(other))
                && matches!(other.outcome, Outcome::Succeeded | Outcome::Unobserved(_))
                && other.used.is_empty()
        };
        !self.is_selected(run) && self.runs.iter().any(supersedes)
    }

    /// The runs whose files `--prune` takes. Those of a task that has yet to succeed stay.
    pub fn prunable_runs(&self) -> impl Iterator<Item = &Run> {
        let is_done_with = |run: &Run| self.command.is_none() || self.is_superseded(run);
        self.runs.iter().filter(move |run| self.is_left_over(run) && is_done_with(run))
    }
}

impl Run {
    /// The written paths that are no folders.
    pub fn files(&self) -> impl Iterator<Item = (&FilePath, &Written)> {
        self.written.iter().filter(|(_, written)| written.kind != WriteKind::Folder)
    }

    pub fn lose_result(&mut self, path: &[u8]) {
        if self.written.remove(path).is_some() && self.outcome == Outcome::Succeeded {
            self.outcome = Outcome::Incomplete;
        }
    }
}

impl Reads {
    /// The paths that were files or links.
    pub fn read_files(&self) -> impl Iterator<Item = &FilePath> {
        self.files.iter().filter(|(_, content)| content.is_file()).map(|(path, _)| path)
    }

    /// The paths that listings have shown to the task's own code.
    pub fn listed_paths(&self) -> impl Iterator<Item = FilePath> {
        let listings = self.listings.iter();
        let seen = listings.filter(|(_, listing)| listing.purpose != ListingPurpose::PythonImport);
        seen.flat_map(|(folder, it)| it.names.iter().map(|name| join(folder, name)))
    }
}

impl Content {
    /// A link counts as a file.
    pub fn is_file(&self) -> bool {
        !matches!(self, Content::Missing | Content::Folder)
    }
}

impl ListingPurpose {
    /// Whether the task may care about this name.
    pub fn counts(&self, name: &[u8]) -> bool {
        let is_left_out = PRIVATE_NAMES.iter().any(|private| name == private.as_bytes())
            || is_by_product_name(name);
        match self {
            _ if is_left_out => false,
            ListingPurpose::Any | ListingPurpose::PatternsOrAny(_) => true,
            ListingPurpose::PythonImport => {
                let endings: [&[u8]; 4] = [b".py", b".pyc", b".so", b".pth"];
                !name.contains(&b'.') || endings.iter().any(|ending| name.ends_with(ending))
            }
            ListingPurpose::Patterns(_) => self.has_pattern_for(name),
        }
    }

    pub fn has_pattern_for(&self, name: &[u8]) -> bool {
        match self {
            ListingPurpose::Any | ListingPurpose::PythonImport => false,
            ListingPurpose::Patterns(patterns) | ListingPurpose::PatternsOrAny(patterns) => {
                let name = String::from_utf8_lossy(name);
                patterns.iter().any(|pattern| matches_path(pattern, &name))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_record_may_lack_a_member_or_have_an_unknown_one() {
        let stage = json!({
            "serial": 4,
            "tasks": {},
            "origin": "Command",
            "ignored": [],
            "sources": ["earlier"],
            "shared_reads": {},
            "variables": {},
            "of_a_later_version": [1, 2],
        });
        let stored = json!({
            "salt": Digest(7),
            "stages": { "fit": stage },
            "by_products": [],
            "last_serial": 4,
        });
        let bytes = [vec![VERSION], rmp_serde::to_vec(&stored).unwrap()].concat();

        let stage = &Record::decode(&bytes).unwrap().stages["fit"];
        assert_eq!((stage.serial, stage.sources.len(), stage.job.is_none()), (4, 1, true));
    }

    #[test]
    fn a_record_is_read_back_with_its_names_but_not_if_it_is_cut_off() {
        let written = Written {
            kind: WriteKind::Made,
            left: Content::File { hash: [200; 16], is_program: false },
            after: Some(SizeAndTime { bytes: 3, modified_ns: -1 }),
            before: None,
            replaces: true,
            appends: false,
        };
        let run = Run { written: [(b"out/\xff".to_vec(), written)].into(), ..Run::default() };
        let mut record = Record::default();
        let task = Task { runs: vec![run], ..Task::default() };
        record.stage_mut("fit").tasks.insert(TaskValues::default(), task);

        let bytes = record.encode().unwrap();
        assert!(String::from_utf8_lossy(&bytes).contains("is_program"));
        assert_eq!(format!("{:?}", Record::decode(&bytes).unwrap()), format!("{record:?}"));
        for length in 0..bytes.len() {
            assert!(Record::decode(&bytes[..length]).is_err(), "{length}");
        }
    }
}

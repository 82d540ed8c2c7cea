//! Relates the record to today's files: who has made a file, and which stage builds on which. Pure.

use super::files::FolderFiles;
use super::paths::{FilePath, join};
use super::record::{Content, Record, Run, Stage, Task, WriteKind, Written};
use lote_shared::snapshots::index::split;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet, HashMap};

pub struct Pipeline<'a> {
    pub record: &'a Record,
    pub files: &'a dyn FolderFiles,
    /// The runs that have written each path, the latest first.
    writers: HashMap<&'a [u8], Vec<Writer<'a>>>,
    /// The names of those paths, by their folders.
    results_by_folder: OnceCell<HashMap<FilePath, Vec<Vec<u8>>>>,
    /// The stages on which each one builds, directly or not.
    upstream: BTreeMap<&'a str, BTreeSet<&'a str>>,
}

#[derive(Clone, Copy)]
pub struct Writer<'a> {
    pub stage: &'a str,
    pub task: &'a Task,
    pub run: &'a Run,
    pub written: &'a Written,
}

/// One stage of a pipeline.
#[derive(Clone, Copy)]
pub struct StageView<'a> {
    pub pipeline: &'a Pipeline<'a>,
    pub name: &'a str,
    pub stage: &'a Stage,
    /// Whether this command is the stage's own. If not, the stage has had its turn in the user's
    /// script, so what unrelated stages have made since then must not make it outdated.
    pub is_called: bool,
}

impl<'a> Pipeline<'a> {
    pub fn new(record: &'a Record, files: &'a dyn FolderFiles) -> Pipeline<'a> {
        let mut writers: HashMap<&[u8], Vec<Writer<'_>>> = HashMap::new();
        for (stage, tasks) in record.stages.iter().map(|(name, stage)| (name, &stage.tasks)) {
            for task in tasks.values() {
                for run in &task.runs {
                    for (path, written) in &run.written {
                        writers.entry(path).or_default().push(Writer { stage, task, run, written });
                    }
                }
            }
        }
        for of_path in writers.values_mut() {
            of_path.sort_unstable_by_key(|writer| std::cmp::Reverse(writer.run.serial));
        }

        let names = record.stages.keys();
        let upstream = names.map(|name| (name.as_str(), find_upstream(record, name))).collect();
        Pipeline { record, files, writers, results_by_folder: OnceCell::new(), upstream }
    }

    /// The view of the stage that this command runs.
    pub fn called(&'a self, name: &'a str) -> StageView<'a> {
        StageView { is_called: true, ..self.other(name) }
    }

    pub fn other(&'a self, name: &'a str) -> StageView<'a> {
        StageView { pipeline: self, name, stage: &self.record.stages[name], is_called: false }
    }

    pub fn writers(&self, path: &[u8]) -> &[Writer<'a>] {
        self.writers.get(path).map_or(&[], Vec::as_slice)
    }

    /// The names in a folder. A network file system may answer with a listing from its cache, which
    /// lacks the results that another machine has written since.
    pub fn list(&self, folder: &[u8]) -> BTreeSet<Vec<u8>> {
        let results_by_folder = self.results_by_folder.get_or_init(|| {
            let mut by_folder: HashMap<FilePath, Vec<Vec<u8>>> = HashMap::new();
            for (folder, name) in self.writers.keys().map(|path| split(path)) {
                by_folder.entry(folder.to_vec()).or_default().push(name.to_vec());
            }
            by_folder
        });

        let mut names = BTreeSet::from_iter(self.files.list(folder));
        for name in results_by_folder.get(folder).into_iter().flatten() {
            if !names.contains(name) && self.files.content(&join(folder, name)) != Content::Missing
            {
                names.insert(name.clone());
            }
        }
        names
    }

    /// The latest run that has left the path as it is today.
    pub fn owner(&self, path: &[u8]) -> Option<Writer<'a>> {
        let writers = self.writers.get(path)?;
        let today = self.files.content(path);
        writers.iter().find(|writer| writer.written.left == today).copied()
    }

    /// Like [`Pipeline::owner`], but a result that was edited or damaged still belongs to the run
    /// that has made it.
    pub fn origin(&self, path: &[u8]) -> Option<Writer<'a>> {
        let is_maker = |writer: &&Writer<'_>| writer.written.kind == WriteKind::Made;
        let maker = || self.writers(path).iter().find(is_maker).copied();
        self.owner(path).or_else(|| maker().filter(|_| self.files.content(path).is_file()))
    }

    pub fn upstream(&self, name: &str) -> impl Iterator<Item = &'a str> {
        self.upstream.get(name).into_iter().flatten().copied()
    }

    pub fn builds_on(&self, later: &str, earlier: &str) -> bool {
        self.upstream.get(later).is_some_and(|stages| stages.contains(earlier))
    }

    /// The names of the stages, each after those on which it builds.
    pub fn ordered_names(&self) -> Vec<&'a str> {
        let mut remaining = Vec::from_iter(self.record.stages.keys().map(String::as_str));
        remaining.sort_by_key(|name| self.record.stages[*name].serial);

        let mut ordered = Vec::new();
        while !remaining.is_empty() {
            let is_ready = |name: &&str| !remaining.iter().any(|other| self.builds_on(name, other));
            ordered.push(remaining.remove(remaining.iter().position(is_ready).unwrap_or(0)));
        }
        ordered
    }
}

impl<'a> StageView<'a> {
    pub fn files(&self) -> &'a dyn FolderFiles {
        self.pipeline.files
    }

    /// What the stage's own runs have written at a path.
    pub fn own_writes(&self, path: &[u8]) -> impl Iterator<Item = &'a Written> {
        let name = self.name;
        let writers = self.pipeline.writers(path).iter();
        writers.filter(move |writer| writer.stage == name).map(|writer| writer.written)
    }

    /// Whether one of its tasks has made the file, and not only changed it.
    pub fn has_made(&self, path: &[u8]) -> bool {
        self.own_writes(path).any(|written| written.kind == WriteKind::Made)
    }

    /// Whether a path is the work of the stage itself or of a later one, so that a fresh run of the
    /// stage would not find it.
    pub fn comes_later(&self, path: &[u8]) -> bool {
        let pipeline = self.pipeline;
        if pipeline.record.by_products.contains(path) || self.stage.is_ignored(path) {
            return true;
        }

        let content = self.files().content(path);
        let mut has_later_files = false;
        if content == Content::Folder {
            let names = self.files().list(path);
            if !names.iter().all(|name| self.comes_later(&join(path, name))) {
                return false;
            }
            has_later_files = !names.is_empty();
        }

        let remover = || pipeline.writers(path).first().filter(|_| content == Content::Missing);
        let Some(Writer { stage, .. }) = pipeline.owner(path).or_else(|| remover().copied()) else {
            // The user's script has made this folder for the results.
            return has_later_files;
        };
        stage == self.name
            || pipeline.builds_on(stage, self.name)
            || (!self.is_called && !pipeline.builds_on(self.name, stage))
    }

    /// Whether `--each` or `--each-folder` leaves out a path that its pattern matches.
    pub fn is_own_result(&self, path: &[u8]) -> bool {
        let kind = self.pipeline.owner(path).map(|owner| owner.written.kind);
        matches!(kind, Some(WriteKind::Made | WriteKind::Folder)) && self.comes_later(path)
    }

    /// Finds the stages whose results today's tasks have read or changed.
    pub fn find_sources(&self) -> BTreeSet<String> {
        let parts = self.stage.reads_of_all(self.stage.selected_runs());
        let read = parts.iter().flat_map(|reads| reads.read_files());
        let find_writer = |path: &FilePath| match self.pipeline.owner(path) {
            None if !self.stage.is_ignored(path) => self.pipeline.origin(path),
            owner => owner,
        };
        let owners = read.filter_map(find_writer).map(|owner| owner.stage);
        let changed = self.stage.selected_runs().flat_map(|run| run.changed_stages.keys());

        let names: BTreeSet<&str> = owners.chain(changed.map(String::as_str)).collect();
        names.into_iter().filter(|name| *name != self.name).map(str::to_owned).collect()
    }

    /// The files that `--prune` would take.
    pub fn left_over_files(&self) -> BTreeSet<&'a FilePath> {
        let runs = self.stage.tasks.values().flat_map(Task::prunable_runs);
        let paths = runs.flat_map(Run::files).map(|(path, _)| path);
        let is_there = |path: &&FilePath| {
            self.files().content(path).is_file()
                && self.pipeline.owner(path).is_some_and(|owner| owner.stage == self.name)
        };
        paths.filter(|path| !self.stage.is_ignored(path)).filter(is_there).collect()
    }
}

fn find_upstream<'a>(record: &'a Record, name: &str) -> BTreeSet<&'a str> {
    let mut found = BTreeSet::new();
    let mut remaining = Vec::from_iter(&record.stages[name].sources);
    while let Some(source) = remaining.pop() {
        if let Some(stage) = record.stages.get(source)
            && source != name
            && found.insert(source.as_str())
        {
            remaining.extend(&stage.sources);
        }
    }
    found
}

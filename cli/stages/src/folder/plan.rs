//! Decides which tasks of a stage have to run, and why. Pure.
//!
//! A task is current if all that it has read and written is as it left it.

use super::other_places::FormerPlace;
use super::paths::{FilePath, display, is_outside, join};
use super::pipeline::StageView;
use super::record::{
    Content, Listing, ListingPurpose, Outcome, Reads, Run, Task, TaskOrigin, TaskValues, Variables,
};
use crate::local_selection::LocalSelection;
use lote_reads::comparison::{Change, ChangedVariables, Suspects};
use lote_reads::list::{Entry, Fact, FileContent, Place};
use lote_shared::snapshots::index::as_path;
use lote_types::model::files::result_stamp::Digest;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Why a task has to run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reason {
    New,
    OtherLine,
    Failed,
    Forced,
    Unobserved,
    /// One of its results was set aside, or overwritten by another task.
    Incomplete,
    /// It has used a file of its own outdated run.
    UsedFormer(FilePath),
    Changed(FilePath),
    Appeared(FilePath),
    Gone(FilePath),
    ResultChanged(FilePath),
    /// The folder was copied or moved, so the task may now use this other file.
    OtherPlace(FilePath),
    /// A variable, and the file that has its name.
    Variable(String, Option<FilePath>),
    /// `PATH` finds another program of this name.
    Program(Vec<u8>),
    /// The stage may have new inputs, but its selection fails with this message.
    UnknownInputs(String),
}

/// What only a stage's own command knows.
#[derive(Debug, Default)]
pub struct Environment {
    pub variables: Variables,
    /// The values of those variables.
    pub values: BTreeMap<String, String>,
    /// The variables of `--ignore`.
    pub ignored_variables: BTreeSet<String>,
    pub search_path: String,
}

/// Judges the tasks of one stage. It remembers its answers about what they have in common.
pub struct Planner<'a> {
    view: StageView<'a>,
    /// `None` unless the stage is called.
    environment: Option<&'a Environment>,
    /// The key also has the former place of the folder.
    by_shared_reads: BTreeMap<(Digest, Option<&'a [u8]>), Option<Reason>>,
    former_places: BTreeMap<&'a [u8], FormerPlace<'a>>,
    by_variables: BTreeMap<Digest, Option<Reason>>,
    imported_modules: BTreeMap<FilePath, bool>,
}

impl<'a> Planner<'a> {
    pub fn new(view: StageView<'a>, environment: Option<&'a Environment>) -> Planner<'a> {
        Planner {
            view,
            environment,
            by_shared_reads: BTreeMap::new(),
            former_places: BTreeMap::new(),
            by_variables: BTreeMap::new(),
            imported_modules: BTreeMap::new(),
        }
    }

    /// The tasks of the stage's last command that are not current.
    pub fn outdated_tasks(&mut self) -> BTreeMap<&'a TaskValues, Reason> {
        let tasks = self.view.stage.tasks.iter().filter(|(_, task)| task.command.is_some());
        tasks.filter_map(|(values, task)| Some((values, self.judge(task)?))).collect()
    }

    /// Says why the stage would run tasks if it was called as last time, with one reason for each.
    pub fn predict_work(&mut self) -> Vec<Reason> {
        let view = self.view;
        let mut reasons = Vec::new();
        for (values, reason) in self.outdated_tasks() {
            // Otherwise no later stage could ever pass.
            if reason != Reason::Unobserved && !view.stage.tasks[values].is_skipped {
                reasons.push(reason);
            }
        }

        match &view.stage.origin {
            TaskOrigin::Command => {}
            TaskOrigin::File(path, content) => reasons.extend(self.compare_read(path, content)),
            TaskOrigin::Selection(selection) => reasons.extend(self.find_new_inputs(selection)),
        }
        reasons
    }

    fn find_new_inputs(&self, selection: &LocalSelection) -> Vec<Reason> {
        let view = self.view;
        let selected = match view.files().select(selection) {
            Ok(selected) => selected,
            Err(error) => return vec![Reason::UnknownInputs(format!("{error:#}"))],
        };

        let tasks = view.stage.tasks.values().filter(|task| task.command.is_some());
        let known: BTreeSet<&[u8]> = tasks.filter_map(|task| task.input.as_deref()).collect();
        let inputs = selected.into_iter().map(String::into_bytes);
        let new = inputs.filter(|input| !known.contains(&input[..]) && !view.is_own_result(input));
        new.map(Reason::Appeared).collect()
    }

    pub fn judge(&mut self, task: &Task) -> Option<Reason> {
        let Some(run) = task.selected_run() else {
            return Some(if task.runs.is_empty() { Reason::New } else { Reason::OtherLine });
        };
        match run.outcome {
            Outcome::Succeeded => {}
            Outcome::Failed => return Some(Reason::Failed),
            Outcome::Unobserved(_) => return Some(Reason::Unobserved),
            Outcome::Incomplete => return Some(Reason::Incomplete),
        }

        let first_used = || self.view.stage.used_former_files(run).next().cloned();
        let used = first_used().map(Reason::UsedFormer);
        self.judge_inputs(run).or_else(|| self.judge_results(run)).or(used)
    }

    /// Compares only what a run has read.
    pub fn judge_inputs(&mut self, run: &Run) -> Option<Reason> {
        let former_root = self.view.pipeline.record.former_root(run.serial);
        if let Some(reason) = self.judge_reads(&run.reads, former_root) {
            return Some(reason);
        }

        for digest in &run.shared_reads {
            let key = (*digest, former_root);
            if !self.by_shared_reads.contains_key(&key) {
                let reads = self.view.stage.shared_reads.get(digest);
                let reason = reads.and_then(|reads| self.judge_reads(reads, former_root));
                self.by_shared_reads.insert(key, reason);
            }
            if let Some(reason) = &self.by_shared_reads[&key] {
                return Some(reason.clone());
            }
        }

        if !self.by_variables.contains_key(&run.variables) {
            self.by_variables.insert(run.variables, self.judge_variables(run.variables));
        }
        self.by_variables[&run.variables].clone()
    }

    fn judge_reads(&mut self, reads: &Reads, former_root: Option<&'a [u8]>) -> Option<Reason> {
        let mut files = reads.files.iter();
        let mut listings = reads.listings.iter();
        (files.find_map(|(path, earlier)| self.compare_read(path, earlier)))
            .or_else(|| listings.find_map(|(folder, it)| self.compare_listing(folder, it)))
            .or_else(|| self.compare_places(reads, former_root?))
    }

    fn compare_places(&mut self, reads: &Reads, former_root: &'a [u8]) -> Option<Reason> {
        let values = self.environment.into_iter().flat_map(|it| it.values.values());
        let place = self.former_places.entry(former_root);
        let place = place.or_insert_with(|| FormerPlace::new(self.view, former_root, values));
        place.find_difference(reads).map(Reason::OtherPlace)
    }

    fn compare_read(&self, path: &[u8], earlier: &Content) -> Option<Reason> {
        let view = self.view;
        let today = view.files().content(path);
        if today == *earlier || view.stage.is_ignored(path) {
            return None;
        }

        let is_by_other_stage =
            || view.pipeline.owner(path).is_some_and(|it| it.stage != view.name);
        let may_be_later = *earlier == Content::Missing || (!view.is_called && is_by_other_stage());
        if may_be_later && view.comes_later(path) {
            return None;
        }

        Some(match (earlier, today) {
            (Content::Missing, _) => Reason::Appeared(path.to_vec()),
            (_, Content::Missing) => Reason::Gone(path.to_vec()),
            _ => Reason::Changed(path.to_vec()),
        })
    }

    fn compare_listing(&mut self, folder: &[u8], listing: &Listing) -> Option<Reason> {
        let view = self.view;
        let names = view.pipeline.list(folder).into_iter();
        let today: BTreeSet<Vec<u8>> = names.filter(|name| listing.purpose.counts(name)).collect();

        for name in listing.names.symmetric_difference(&today) {
            let path = join(folder, name);
            let is_new = today.contains(name);
            // A module that is gone has an entry of its own if it was imported.
            let counts = listing.purpose != ListingPurpose::PythonImport
                || name.ends_with(b".pth")
                || (is_new && self.is_imported(&path));
            if counts && !view.comes_later(&path) {
                return Some(if is_new { Reason::Appeared(path) } else { Reason::Gone(path) });
            }
        }
        None
    }

    fn is_imported(&mut self, path: &FilePath) -> bool {
        if !self.imported_modules.contains_key(path) {
            let suspects = Suspects::of_module(as_path(path).to_owned());
            let is_imported = self.view.files().is_python_module(path)
                && self.search_code(&suspects, |_| true).is_some();
            self.imported_modules.insert(path.clone(), is_imported);
        }
        self.imported_modules[path]
    }

    fn judge_results(&self, run: &Run) -> Option<Reason> {
        let view = self.view;
        let is_changed = |path: &[u8], left: &Content| {
            if view.is_called {
                view.files().content(path) != *left && !view.stage.is_ignored(path)
            } else {
                self.compare_read(path, left).is_some()
            }
        };

        let needed = &view.pipeline.record.needed_by_products;
        let is_lost = |path: &&FilePath| {
            needed.contains(*path)
                && view.files().content(path) == Content::Missing
                && !view.stage.is_ignored(path)
        };
        if let Some(path) = run.by_products.iter().find(is_lost) {
            return Some(Reason::Gone(path.clone()));
        }

        let results = run.written.iter().map(|(path, written)| (path, &written.left));
        let (path, _) = results.chain(&run.used).find(|(path, left)| is_changed(path, left))?;
        let is_gone = view.files().content(path) == Content::Missing;
        Some(if is_gone { Reason::Gone(path.clone()) } else { Reason::ResultChanged(path.clone()) })
    }

    /// Judges all runs that had these variables at once.
    fn judge_variables(&self, key: Digest) -> Option<Reason> {
        let Environment { variables, values, ignored_variables, search_path } = self.environment?;
        let stage = self.view.stage;
        let earlier = stage.variables.get(&key)?;
        let mut changed = ChangedVariables::between(earlier, variables, ignored_variables, true);
        changed.follow_values(values);
        if let Some(name) = changed.certain {
            return Some(Reason::Variable(name, None));
        }

        let had_them = |run: &Run| run.variables == key;
        if changed.has_other_path {
            let parts = stage.reads_of_all(stage.selected_runs().filter(|run| had_them(run)));
            let commands: BTreeSet<_> = parts.iter().flat_map(|reads| &reads.commands).collect();
            let find = |name: &[u8]| self.view.files().find_program(name, search_path);
            if let Some((name, _)) = commands.iter().find(|(name, it)| find(name) != **it) {
                return Some(Reason::Program((*name).clone()));
            }
        }

        match self.search_code(&changed.suspects, had_them)? {
            Change::Variable { name, named_in } => {
                let file = named_in.map(|path| path.into_os_string().into_encoded_bytes());
                Some(Reason::Variable(name, file))
            }
            _ => None,
        }
    }

    /// Searches the lines of some runs, and the files that they have read.
    fn search_code(&self, suspects: &Suspects, is_wanted: impl Fn(&Run) -> bool) -> Option<Change> {
        if suspects.is_empty() {
            return None;
        }

        let stage = self.view.stage;
        let runs = || stage.selected_runs().filter(|run| is_wanted(run));
        if let Some(change) = runs().find_map(|run| suspects.find_in_line(&run.line)) {
            return Some(change.clone());
        }

        let parts = stage.reads_of_all(runs());
        let files = parts.iter().flat_map(|reads| reads.read_files()).map(|path| (path, false));
        let libraries = parts.iter().flat_map(|reads| &reads.libraries).map(|path| (path, true));
        let code: BTreeSet<(&FilePath, bool)> = files.chain(libraries).collect();

        code.into_iter().find_map(|(path, is_library)| {
            let file = Fact::Content(FileContent { hash: [0; 32], is_program: false });
            let entry = Entry {
                path: path.clone(),
                place: if is_outside(path) { Place::Machine } else { Place::Task },
                fact: if is_library { Fact::Library } else { file },
            };
            suspects.find_in_file(&entry, || self.view.files().text(path))
        })
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reason::New => write!(f, "the task is new"),
            Reason::OtherLine => write!(f, "the line or --env has changed"),
            Reason::Failed => write!(f, "the task has failed"),
            Reason::Forced => write!(f, "--force"),
            Reason::Unobserved => write!(f, "the task could not be observed"),
            Reason::Incomplete => write!(f, "a result was set aside or overwritten"),
            Reason::UsedFormer(path) => write!(f, "the task has used its old `{}`", display(path)),
            Reason::Changed(path) => write!(f, "`{}` has changed", display(path)),
            Reason::Appeared(path) => write!(f, "`{}` is new", display(path)),
            Reason::Gone(path) => write!(f, "`{}` is gone", display(path)),
            Reason::ResultChanged(path) => {
                write!(f, "`{}` is not as the task left it", display(path))
            }
            Reason::OtherPlace(path) => {
                write!(f, "the folder was copied or moved, and `{}` differs", display(path))
            }
            Reason::Variable(name, None) => write!(f, "the variable {name} has changed"),
            Reason::Variable(name, Some(file)) => {
                write!(f, "the variable {name} has changed, which `{}` may read", display(file))
            }
            Reason::Program(name) => write!(f, "PATH finds another `{}`", display(name)),
            Reason::UnknownInputs(error) => write!(f, "its inputs cannot be selected ({error})"),
        }
    }
}

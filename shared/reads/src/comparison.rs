//! Decides which lists are outdated. It sees the machine only through [`LocalFiles`].
//!
//! Each part of a list is judged once, because many lists share it. [`paths`] compares its entries.
//! Some differences count only if the task's code names them, which [`code`] finds out.

mod absent_data;
mod changed_variables;
mod code;
mod input_sources;
mod look_alikes;
mod neighbours;
mod paths;
#[cfg(test)]
mod tests;
mod unsent_files;
mod written;

use crate::disk;
use crate::list::{FileContent, FileStamp, ListPart};
use crate::project::ProjectFiles;
use absent_data::AbsentData;
pub use changed_variables::ChangedVariables;
pub use code::Suspects;
use code::{CodeSearch, Question};
pub use input_sources::{InputSource, is_stored_path};
use look_alikes::LookAlikes;
pub use look_alikes::Resemblance;
use lote_shared::snapshots::index::as_path;
use lote_types::model::files::result_stamp::{Digest, ListId};
use neighbours::KnownNeighbours;
use paths::PathComparison;
pub use paths::{is_by_product_name, is_python_module};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use unsent_files::UnsentFiles;

/// No more wrong files are noted for one part of a list.
const WRONG_FILES_MAX: usize = 4;

/// Why a list is outdated.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Change {
    Changed(PathBuf),
    Appeared(PathBuf),
    Gone(PathBuf),
    /// The user has this file, but the task looked for it in vain. This and the next path may be
    /// [in the cluster's storage](is_stored_path).
    Lacked(PathBuf),
    /// The task has listed this file's folder, of which it got only other files.
    Unlisted(PathBuf),
    /// The user may read this path, but the task was not allowed to.
    Denied(PathBuf),
    /// The user's home has this path, but the task's `HOME` was its scratch folder.
    AtHome(PathBuf),
    /// The task has taken this file of the project for one of its inputs.
    Mixed(PathBuf),
    Variable {
        name: String,
        /// The file that has the name, unless the line has it or it counts anyway.
        named_in: Option<PathBuf>,
    },
    /// The user's own code names this variable, which tasks do not get.
    Dropped(String),
    /// `PATH` finds another program of this name.
    Program(PathBuf),
    /// The task was not observed, and the project or a program that the command names has changed.
    Sent,
    /// The task was not observed, but may be now.
    Unobserved,
    /// Nothing has changed, but the user has asked for all tasks.
    Forced,
    /// The list itself is missing or damaged.
    Lost,
}

impl Change {
    fn of_variable(name: &str) -> Change {
        Change::Variable { name: name.to_owned(), named_in: None }
    }

    /// The file that the task would have seen in its user's folder and did not, or the reverse.
    /// Another run would fare the same.
    pub fn wrong_file(&self) -> Option<&Path> {
        match self {
            Change::Lacked(path)
            | Change::Unlisted(path)
            | Change::Denied(path)
            | Change::AtHome(path)
            | Change::Mixed(path) => Some(path),
            _ => None,
        }
    }
}

/// What a path has today. A link is not followed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Found {
    Missing,
    Folder,
    Link(Vec<u8>),
    File(FileStamp),
    /// A special file, or a path that may not be looked at.
    Other,
}

/// The submitter's machine. Nothing but regular files may be opened.
pub trait LocalFiles {
    fn look(&mut self, path: &Path) -> Found;

    /// See [`disk::may_read`].
    fn may_read(&mut self, path: &Path) -> bool;

    /// The names in a folder.
    fn list(&mut self, folder: &Path) -> Option<Vec<Vec<u8>>>;

    /// See [`disk::summarize`].
    fn summarize(&mut self, folder: &Path) -> Option<Digest>;

    /// See [`disk::find_program`].
    fn find_program(&mut self, name: &Path, folders: &[PathBuf]) -> Option<PathBuf>;

    fn content(&mut self, path: &Path) -> Option<FileContent>;

    /// Notes the content of an unchanged file, if that is cheap, for
    /// [`LocalFiles::is_only_touched`].
    fn remember(&mut self, path: &Path);

    /// Whether only the file's metadata has changed since it had this stamp.
    fn is_only_touched(&mut self, path: &Path, earlier: FileStamp) -> bool;

    /// The text in which names are searched. It is empty for a large file that is no code, and
    /// `None` for code that cannot be read.
    fn text(&mut self, path: &Path) -> Option<Vec<u8>>;

    /// The stage that delivers its results into this folder, in lower case.
    fn delivering_stage(&mut self, folder: &Path) -> Option<String>;
}

/// Where a stage is compared. It is a part of stored records.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Surroundings {
    /// The stage's name, in lower case.
    pub stage: String,
    /// The folder from which the stage is submitted.
    pub folder: PathBuf,
    /// The folders of `--with`.
    pub roots: Vec<PathBuf>,
    /// The paths of `--ignore`.
    pub ignored: Vec<PathBuf>,
    pub home: Option<PathBuf>,
    pub cache_folder: Option<PathBuf>,
    pub temporary_folders: Vec<PathBuf>,
    /// See [`ListPart::site`].
    #[serde(skip)]
    pub site: Digest,
    /// The ids by which workers know this machine.
    pub machines: Vec<String>,
}

impl Surroundings {
    /// Returns the rest of a path that is in one of these folders, which other programs use too.
    /// The user's own folder may be in one of them, together with its data.
    fn below_shared<'p>(
        &self,
        tops: impl IntoIterator<Item = impl AsRef<Path>>,
        path: &'p Path,
    ) -> Option<&'p Path> {
        tops.into_iter().find_map(|top| {
            let below = path.strip_prefix(&top).ok()?;
            let own = self.folder.strip_prefix(&top).ok().map(|own| own.iter().next());
            let is_own = own.is_some_and(|first| first.is_none() || first == below.iter().next());
            (!is_own).then_some(below)
        })
    }

    fn is_in_cache(&self, path: &Path) -> bool {
        self.below_shared(&self.cache_folder, path).is_some()
    }

    /// How many names of the path follow a temporary folder; `None` if it is in none.
    fn temporary_depth(&self, path: &Path) -> Option<usize> {
        self.below_shared(&self.temporary_folders, path).map(|below| below.iter().count())
    }

    /// Whether the path is hidden in the home folder, where programs keep settings and state.
    fn is_hidden_in_home(&self, path: &Path) -> bool {
        let below = self.home.as_ref().and_then(|home| path.strip_prefix(home).ok());
        below.is_some_and(|below| below.as_os_str().as_encoded_bytes().starts_with(b"."))
    }
}

/// What only the command that submits a stage knows about it. It is a part of stored records, which
/// leave out what can be fetched again, and what only a change of variables needs.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StageCommand {
    /// The words of the command, or lines of shell.
    pub texts: Vec<String>,
    /// The patterns for names that those texts have, such as `*.csv`.
    pub name_patterns: BTreeSet<String>,
    /// The code among the inputs, by its path in a task's folder.
    #[serde(skip)]
    pub input_code: Vec<(PathBuf, Vec<u8>)>,
    /// The local files that are sent with the job.
    pub files: Vec<PathBuf>,
    /// The local inputs of all tasks. They are searched only for variables.
    #[serde(skip)]
    pub local_inputs: Vec<PathBuf>,
    pub input_sources: Vec<InputSource>,
    #[serde(skip)]
    pub project: ProjectFiles,
    /// The files of the project that resemble those of an input folder.
    pub look_alikes: BTreeMap<PathBuf, Resemblance>,
    pub variables: BTreeMap<String, Digest>,
    /// The values of those variables. They may be secrets, which no record must have.
    #[serde(skip)]
    pub values: BTreeMap<String, String>,
    /// The variables of `--ignore`, and those that the fingerprint covers.
    pub ignored_variables: BTreeSet<String>,
    /// The user's variables that the tasks do not get.
    pub dropped_variables: BTreeSet<String>,
    pub search_path: String,
    /// See [`Blindness::sent`](crate::list::Blindness::sent).
    pub sent: Digest,
    /// Whether the command has run the outdated tasks already.
    pub has_run: bool,
}

#[derive(Debug, Default)]
pub struct Comparison {
    /// The outdated lists, each with one of its changes.
    pub changes: BTreeMap<ListId, Change>,
    /// For some of those lists, several changes that have a [`Change::wrong_file`].
    pub wrong_files: BTreeMap<ListId, Vec<Change>>,
    /// Whether more [`StageCommand::input_code`] could have revealed more changes.
    pub has_searched_code: bool,
}

/// How far the paths of a part mean the same here as they did for its task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Origin {
    ThisMachine,
    OtherMachine,
    /// Its list must not make the client open a path outside the project.
    Remote,
}

impl Origin {
    fn of(part: &ListPart, surroundings: &Surroundings) -> Origin {
        if part.site != Some(surroundings.site) {
            Origin::Remote
        } else if surroundings.machines.contains(&part.machine) {
            Origin::ThisMachine
        } else {
            Origin::OtherMachine
        }
    }
}

/// What one part of a list shows by itself.
#[derive(Default)]
struct PartFindings {
    changes: FoundChanges,
    /// These count if the code of the whole list names them.
    suspects: Suspects,
}

/// A wrong file fails its job, so no other change may hide it.
#[derive(Clone, Default)]
struct FoundChanges {
    wrong_files: Vec<Change>,
    other: Option<Change>,
}

impl FoundChanges {
    fn add(&mut self, changes: impl IntoIterator<Item = Change>) {
        for change in changes {
            if change.wrong_file().is_none() {
                self.other.get_or_insert(change);
            } else if self.wrong_files.len() < WRONG_FILES_MAX {
                self.wrong_files.push(change);
            }
        }
    }

    fn iter(&self) -> impl Iterator<Item = &Change> {
        self.wrong_files.iter().chain(&self.other)
    }

    /// One reason is enough to run a task, but after the run only a wrong file is.
    fn are_enough(&self, has_run: bool) -> bool {
        !self.wrong_files.is_empty() || (self.other.is_some() && !has_run)
    }
}

/// Compares the lists of one stage with what exists today. `command` is `None` for an earlier
/// stage, whose variables and project are unknown.
pub fn compare(
    lists: &[ListId],
    parts: &BTreeMap<Digest, ListPart>,
    surroundings: &Surroundings,
    command: Option<&StageCommand>,
    files: &mut dyn LocalFiles,
) -> Comparison {
    let written = written::find_own_paths(parts, surroundings, files);
    let paths = PathComparison {
        surroundings,
        command,
        written,
        unsent: UnsentFiles::default(),
        neighbours: KnownNeighbours::default(),
    };

    let mut findings = BTreeMap::new();
    for (digest, part) in parts {
        findings.insert(*digest, paths.judge(part, files));
    }
    // Only a common part has variables.
    let common_parts: BTreeSet<Digest> = lists.iter().map(|list| list.common).collect();
    for (digest, found) in findings.iter_mut().filter(|(digest, _)| common_parts.contains(digest)) {
        if let Some(command) = command {
            judge_variables(&parts[digest], surroundings, command, files, found);
        }
    }

    let has_run = command.is_some_and(|command| command.has_run);
    let look_alikes = LookAlikes::new(parts, &paths, command);
    let mut absent_data = AbsentData::new(parts, &paths);
    let mut search = CodeSearch::new(parts, &paths, command);
    let mut comparison = Comparison::default();

    for &list in lists {
        let (Some(common), Some(own)) = (findings.get(&list.common), findings.get(&list.own))
        else {
            comparison.changes.insert(list, Change::Lost);
            continue;
        };

        let mut found = own.changes.clone();
        found.add(common.changes.iter().cloned());
        found.add(absent_data.find_link_target(list, files));
        for (digest, part) in [(list.own, own), (list.common, common)] {
            if !found.are_enough(has_run) {
                found.add(search.confirm(list, digest, &part.suspects, files));
            }
        }
        if !found.are_enough(has_run) {
            found.add(absent_data.find_neighbour(list, &mut search, files));
            found.add(look_alikes.find_mixed(list, &mut search, files));
        }

        comparison.changes.extend(found.iter().next().map(|change| (list, change.clone())));
        if !found.wrong_files.is_empty() {
            comparison.wrong_files.insert(list, found.wrong_files);
        }
    }
    Comparison { has_searched_code: search.has_searched, ..comparison }
}

fn judge_variables(
    part: &ListPart,
    surroundings: &Surroundings,
    command: &StageCommand,
    files: &mut dyn LocalFiles,
    findings: &mut PartFindings,
) {
    let PartFindings { changes, suspects } = findings;
    if let Some(blindness) = &part.blindness {
        if blindness.sent != command.sent {
            changes.add([Change::Sent]);
        } else if blindness.is_temporary && !command.has_run {
            changes.add([Change::Unobserved]);
        }
    }

    let mut changed = ChangedVariables::between(
        &part.variables,
        &command.variables,
        &command.ignored_variables,
        part.blindness.is_none(),
    );
    changed.follow_values(&command.values);
    changes.add(changed.certain.as_deref().map(Change::of_variable));
    if changed.has_other_path && changes.other.is_none() {
        changes.add(find_other_program(part, surroundings, command, files));
    }
    suspects.extend(changed.suspects);

    for name in &command.dropped_variables {
        suspects.add(Question::OwnName, name, Change::Dropped(name.clone()));
    }
}

fn find_other_program(
    part: &ListPart,
    surroundings: &Surroundings,
    command: &StageCommand,
    files: &mut dyn LocalFiles,
) -> Option<Change> {
    // Another machine has other programs, unless they were sent.
    let is_here = Origin::of(part, surroundings) == Origin::ThisMachine;
    let is_comparable =
        |path: &Path| is_here || surroundings.roots.iter().any(|root| path.starts_with(root));
    let mut folders = disk::search_folders(&command.search_path);
    folders.retain(|folder| is_comparable(folder));

    let mut commands = part.commands.iter().filter(|(name, _)| !name.contains(&b'/'));
    let (name, _) = commands.find(|(name, earlier)| {
        let earlier = earlier.as_deref().map(as_path).filter(|path| is_comparable(path));
        files.find_program(as_path(name), &folders).as_deref() != earlier
    })?;
    Some(Change::Program(as_path(name).to_owned()))
}

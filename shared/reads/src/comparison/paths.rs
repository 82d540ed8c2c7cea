//! Compares the entries of a list with today's files.

use super::code::Question;
use super::neighbours::KnownNeighbours;
use super::unsent_files::UnsentFiles;
use super::{Change, Found, LocalFiles, Origin, PartFindings, StageCommand, Surroundings};
use crate::list::{Entry, Fact, FileStamp, ListPart, Listing, Place, ending};
use crate::project::ProjectFiles;
use lote_shared::file_pattern::matches_path;
use lote_shared::snapshots::index::as_path;
use std::collections::BTreeSet;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

const MODULE_ENDINGS: [&[u8]; 3] = [b".py", b".pyc", b".so"];

pub(super) struct PathComparison<'a> {
    pub surroundings: &'a Surroundings,
    /// `None` for an earlier stage.
    pub command: Option<&'a StageCommand>,
    /// The paths outside their folders that belong to the tasks of the stage.
    pub written: BTreeSet<&'a [u8]>,
    pub unsent: UnsentFiles,
    pub neighbours: KnownNeighbours,
}

/// Where an entry is on this machine.
pub(super) enum Location {
    At(PathBuf),
    /// It is in a project, but not in today's.
    Unreachable(PathBuf),
    Elsewhere,
}

impl PathComparison<'_> {
    /// What is sent today; `None` if that is unknown.
    pub fn project(&self) -> Option<&ProjectFiles> {
        self.command.map(|command| &command.project)
    }

    /// Whether today's project has this path.
    pub fn is_in_project(&self, path: &Path) -> bool {
        self.project().is_some_and(|project| project.fact(path).is_some())
    }

    /// Looks at all entries even after a change, so that the contents of the others are remembered.
    pub fn judge(&self, part: &ListPart, files: &mut dyn LocalFiles) -> PartFindings {
        let origin = Origin::of(part, self.surroundings);
        let mut findings = PartFindings::default();

        for entry in &part.entries {
            if matches!(entry.fact, Fact::Library | Fact::Written | Fact::Opened) {
                continue;
            }
            let change = match self.locate(entry, origin, files) {
                Location::At(path) | Location::Unreachable(path)
                    if self.is_exempt(entry, &path) =>
                {
                    None
                }
                Location::At(path) => {
                    if !part.is_of_version_19 {
                        self.find_lacked_inputs(entry, origin, files, &mut findings);
                    }
                    self.judge_entry(entry, path, origin, files, &mut findings)
                }
                Location::Unreachable(_) if entry.fact.is_absence() => None,
                Location::Unreachable(path) => Some(Change::Changed(path)),
                Location::Elsewhere => None,
            };
            findings.changes.add(change);
        }

        self.find_unsent_files_below(part, files, &mut findings);
        if origin != Origin::Remote {
            self.find_unsent_files_at_home(part, files, &mut findings);
        }
        findings
    }

    pub fn locate(&self, entry: &Entry, origin: Origin, files: &mut dyn LocalFiles) -> Location {
        let Surroundings { folder, roots, .. } = self.surroundings;
        let listed = as_path(&entry.path);
        let is_missing = entry.fact.is_absence();
        if listed.components().any(|part| part == Component::ParentDir) {
            let is_above_task = is_missing && listed.is_relative() && origin != Origin::Remote;
            return if is_above_task {
                Location::At(join(folder, listed))
            } else {
                Location::Elsewhere
            };
        }

        let path = join(folder, listed);
        let root = if listed.is_relative() {
            Some(folder)
        } else {
            // On another machine, a task lacks the user's folder also under its absolute path.
            let tops = roots.iter().chain(is_missing.then_some(folder));
            tops.filter(|top| path.starts_with(top)).max()
        };
        if let Some(root) = root {
            let mut parents =
                path.ancestors().skip(1).take_while(|parent| parent.starts_with(root));
            let leaves_project = origin == Origin::Remote
                && parents.any(|parent| matches!(files.look(parent), Found::Link(_)));
            return if leaves_project { Location::Unreachable(path) } else { Location::At(path) };
        }

        let is_here = match origin {
            _ if entry.is_sent() => return Location::Unreachable(path),
            Origin::ThisMachine => true,
            Origin::OtherMachine if entry.place == Place::Network => {
                path.parent().is_some_and(|parent| files.look(parent) == Found::Folder)
            }
            Origin::OtherMachine => matches!(entry.fact, Fact::Library | Fact::Denied),
            Origin::Remote => false,
        };
        if is_here { Location::At(path) } else { Location::Elsewhere }
    }

    fn is_ignored(&self, path: &Path) -> bool {
        self.surroundings.ignored.iter().any(|ignored| path.starts_with(ignored))
    }

    fn is_written(&self, path: &Path) -> bool {
        self.written.contains(path.as_os_str().as_bytes())
    }

    pub fn may_count(&self, path: &Path) -> bool {
        !self.is_written(path) && !self.is_ignored(path)
    }

    /// The user may add files to a folder that a task has made.
    fn is_exempt(&self, entry: &Entry, path: &Path) -> bool {
        self.is_ignored(path) || (self.is_written(path) && !matches!(entry.fact, Fact::Listing(_)))
    }

    fn judge_entry(
        &self,
        entry: &Entry,
        path: PathBuf,
        origin: Origin,
        files: &mut dyn LocalFiles,
        findings: &mut PartFindings,
    ) -> Option<Change> {
        let was_unreachable = origin != Origin::ThisMachine && entry.place == Place::Machine;
        let is_unchanged = match (&entry.fact, files.look(&path)) {
            _ if self.has_changing_names(entry, &path) => true,
            (Fact::Missing, Found::Missing | Found::Other) => true,
            (Fact::Missing, _) if entry.is_sent() || was_unreachable => {
                return self.judge_new_file(path, files);
            }
            (Fact::Missing, _) => return Some(Change::Appeared(path)),

            // The task's own file never reaches the project, so one that is sent is the user's.
            (Fact::Created, _) => {
                return self.is_in_project(&path).then_some(Change::Appeared(path));
            }
            (Fact::Denied, _) => return self.judge_denial(path, files),
            _ if !entry.is_sent() && is_database_index(&path, files) => true,
            (Fact::InputListing { .. }, _) => true,
            (Fact::ScratchListing(listing), found) => {
                if found == Found::Folder {
                    self.find_unsent_files(listing, &path, files, findings);
                }
                true
            }
            (Fact::Listing(listing), found) if found == Found::Folder || entry.is_sent() => {
                return self.judge_listing(entry, listing, &path, files, findings);
            }
            (Fact::Listing(_), Found::Missing) if self.is_written(&path) => true,
            (_, Found::Missing) => return Some(Change::Gone(path)),
            (Fact::Content(_), _) if entry.is_sent() && self.is_left_out(&path) => {
                return Some(Change::Gone(path));
            }

            (Fact::Folder, Found::Folder) => true,
            (Fact::Summary(digest), Found::Folder) => files.summarize(&path) == Some(*digest),
            (Fact::Link(earlier), Found::Link(target)) => *earlier == target,
            (Fact::Content(content), Found::File(_)) => files.content(&path) == Some(*content),
            (Fact::File(earlier), Found::File(stamp)) => {
                if has_same_stamp(*earlier, stamp, self.is_volatile(&path)) {
                    files.remember(&path);
                    return None;
                }
                files.is_only_touched(&path, *earlier)
            }
            _ => false,
        };
        (!is_unchanged).then_some(Change::Changed(path))
    }

    /// Whether today's project lacks the file, for example because of a new line in `.loteignore`.
    fn is_left_out(&self, path: &Path) -> bool {
        self.project().is_some_and(|sent| !sent.trees.is_empty() && sent.fact(path).is_none())
    }

    fn is_volatile(&self, path: &Path) -> bool {
        self.surroundings.is_in_cache(path) || self.surroundings.temporary_depth(path).is_some()
    }

    /// Other programs keep adding names to caches, and to the top of temporary folders. Further
    /// down in those, users keep data.
    fn has_changing_names(&self, entry: &Entry, path: &Path) -> bool {
        let depth_max = match entry.fact {
            _ if entry.is_sent() => return false,
            Fact::Listing(_) => return self.surroundings.is_in_cache(path),
            Fact::Missing => 1,
            Fact::Folder => usize::MAX,
            _ => return false,
        };
        self.surroundings.is_in_cache(path)
            || self.surroundings.temporary_depth(path).is_some_and(|depth| depth <= depth_max)
    }

    /// `*` does not count, because it also matches the temporary files of other programs.
    fn matches_pattern_of_line(&self, name: &[u8]) -> bool {
        self.matching_patterns(name).any(|pattern| pattern != "*")
    }

    /// The patterns of the line that match a name.
    pub fn matching_patterns(&self, name: &[u8]) -> impl Iterator<Item = &String> {
        let name = String::from_utf8_lossy(name).into_owned();
        let patterns = self.command.iter().flat_map(|command| &command.name_patterns);
        patterns.filter(move |pattern| matches_path(pattern, &name))
    }

    /// The results of other stages are files like any others.
    fn is_by_product(&self, path: &Path, files: &mut dyn LocalFiles) -> bool {
        path.file_name().is_some_and(|name| is_by_product_name(name.as_bytes()))
            || (files.look(path) == Found::Folder
                && files.delivering_stage(path).as_ref() == Some(&self.surroundings.stage))
    }

    /// Judges a file of the user's folder or project that the task has looked for in vain.
    fn judge_new_file(&self, path: PathBuf, files: &mut dyn LocalFiles) -> Option<Change> {
        if self.is_in_project(&path) {
            return Some(Change::Appeared(path));
        }

        let Surroundings { folder, home, .. } = self.surroundings;
        let below = path.strip_prefix(folder).unwrap_or(&path);
        // A task without the user's `HOME` looks for its settings in and above its own folder.
        let is_setting = self.surroundings.is_hidden_in_home(&path)
            && (home.as_ref() == Some(folder) || !path.starts_with(folder));
        let mut parts = path.ancestors().take(below.iter().count());
        if is_setting || parts.any(|part| self.is_by_product(part, files)) {
            return None;
        }
        Some(Change::Lacked(path))
    }

    fn judge_denial(&self, path: PathBuf, files: &mut dyn LocalFiles) -> Option<Change> {
        let is_exempt = self.surroundings.is_in_cache(&path)
            || path.iter().any(|name| is_by_product_name(name.as_bytes()));
        (!is_exempt && files.may_read(&path)).then_some(Change::Denied(path))
    }

    fn judge_listing(
        &self,
        entry: &Entry,
        listing: &Listing,
        folder: &Path,
        files: &mut dyn LocalFiles,
        findings: &mut PartFindings,
    ) -> Option<Change> {
        let earlier: BTreeSet<&Vec<u8>> = listing.names.iter().collect();
        let today = match self.project() {
            Some(project) if entry.is_sent() => project.names(folder),
            _ if files.look(folder) == Found::Folder => files.list(folder).unwrap_or_default(),
            _ => Vec::new(),
        };
        let today: BTreeSet<&Vec<u8>> = today.iter().collect();
        let is_temporary = !entry.is_sent() && self.surroundings.temporary_depth(folder) == Some(0);

        for name in earlier.symmetric_difference(&today).filter(|name| !name.contains(&b'/')) {
            if is_temporary && !self.matches_pattern_of_line(name) {
                continue;
            }

            let path = folder.join(as_path(name));
            let is_new = today.contains(name);
            // Only the stage's own command knows which new files its project leaves out.
            let may_be_unsent = is_new && entry.is_sent() && self.command.is_none();
            // The temporary files of the stage's other tasks are in no list.
            let may_be_temporary = !is_new && !entry.is_sent() && self.is_volatile(&path);
            let is_exempt = !self.may_count(&path) || self.is_by_product(&path, files);
            if may_be_unsent || may_be_temporary || is_exempt {
                continue;
            }

            let is_module = listing.is_import && is_new && is_python_module(&path, files);
            let change = if is_new { Change::Appeared(path) } else { Change::Gone(path) };
            if !listing.is_import || name.ends_with(b".pth") {
                return Some(change);
            }
            // A module that is gone has an entry of its own if it was imported.
            if is_module {
                findings.suspects.add(Question::Module, &module_name(name), change);
            }
        }
        None
    }
}

/// Joins two paths that have no links in them, so that `..` removes a name.
pub(super) fn join(folder: &Path, path: &Path) -> PathBuf {
    let mut joined = folder.to_owned();
    for part in path.components() {
        match part {
            Component::ParentDir => _ = joined.pop(),
            Component::CurDir => {}
            part => joined.push(part),
        }
    }
    joined
}

/// Package managers link the files of their caches, which changes the time of the last change.
pub(super) fn has_same_stamp(earlier: FileStamp, today: FileStamp, is_volatile: bool) -> bool {
    let knows_change = earlier.changed_ns.is_some() && !is_volatile;
    let changed_ns = if knows_change { today.changed_ns } else { earlier.changed_ns };
    earlier == FileStamp { changed_ns, ..today }
}

/// Every reader of an SQLite database rewrites its `-shm` file. The commits are in its `-wal`.
fn is_database_index(path: &Path, files: &mut dyn LocalFiles) -> bool {
    let database = path.as_os_str().as_bytes().strip_suffix(b"-shm");
    database.is_some_and(|database| matches!(files.look(as_path(database)), Found::File(_)))
}

pub fn is_by_product_name(name: &[u8]) -> bool {
    matches!(name, b"__pycache__" | b".git" | b"nohup.out")
        || name.starts_with(b".lote")
        || name.ends_with(b"~")
        || name.ends_with(b".swp")
}

pub fn is_python_module(path: &Path, files: &mut dyn LocalFiles) -> bool {
    let is_module = |name: &[u8]| ending(name).is_some_and(|end| MODULE_ENDINGS.contains(&end));
    match files.look(path) {
        Found::Folder => files.list(path).unwrap_or_default().iter().any(|name| is_module(name)),
        Found::Link(_) => true,
        _ => path.file_name().is_some_and(|name| is_module(name.as_bytes())),
    }
}

pub(super) fn module_name(name: &[u8]) -> String {
    String::from_utf8_lossy(name.split(|byte| *byte == b'.').next().unwrap_or(name)).into_owned()
}

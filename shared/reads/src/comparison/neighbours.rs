//! Finds the files that a task has lacked in the places from which its inputs come.
//!
//! A file counts if the task has looked for it in vain. A listing does not show what the task was
//! looking for, so the rule depends on the folder:
//!
//! * In a subfolder of the user's own folder, every file counts, because a shell would see it. If
//!   only a line's shell has listed the folder, only the matches of its patterns do.
//! * Elsewhere, tasks list their folders to find the inputs that they were given. So only a
//!   *neighbour* counts: a file that no task gets, in a folder from which tasks get single files.
//!   In a subfolder, it is enough that it has the ending of such an input. Otherwise the user's
//!   code must have a pattern for it, because many programs list the task's own folder.

use super::code::Suspects;
use super::input_sources::{InputSource, files_in, prefix_of};
use super::paths::{Location, PathComparison, is_by_product_name};
use super::unsent_files::{is_unseen, suspect_file};
use super::{Change, Found, LocalFiles, Origin, PartFindings, WRONG_FILES_MAX};
use crate::list::{Entry, Fact, Listing, ending};
use lote_shared::file_pattern::matches_path;
use lote_shared::snapshots::index::as_path;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The position of an [`InputSource`], and the name of a folder in it.
type SourceFolder = (usize, String);

/// What has been found out about the sources. Many lists ask the same.
#[derive(Default)]
pub(super) struct KnownNeighbours {
    /// The files that a listing of each subfolder should have shown.
    expected: RefCell<BTreeMap<SourceFolder, Vec<PathBuf>>>,
    wanted: RefCell<BTreeMap<(SourceFolder, Listing), WantedNeighbours>>,
}

/// The neighbours that a listing may have been meant to find.
#[derive(Default)]
struct WantedNeighbours {
    /// Those that a pattern of the line matches.
    matched: Vec<Change>,
    suspects: Suspects,
}

struct Neighbour {
    path: PathBuf,
    has_ending_of_input: bool,
}

impl PathComparison<'_> {
    /// Judges an entry against each source of inputs.
    pub fn find_lacked_inputs(
        &self,
        entry: &Entry,
        origin: Origin,
        files: &mut dyn LocalFiles,
        findings: &mut PartFindings,
    ) {
        for (position, source) in self.sources().iter().enumerate() {
            let Some(name) = source.name_of(entry) else { continue };
            match &entry.fact {
                // The user's own folder is compared for all tasks, with inputs or without.
                Fact::Missing if !source.is_in_place() => {
                    let missing = Entry { path: name.into(), ..entry.clone() };
                    findings.changes.add(self.find_missed(source, &missing, origin, files));
                }
                Fact::InputListing { names: seen, patterns } => {
                    let mut known = self.neighbours.expected.borrow_mut();
                    let expected = known
                        .entry((position, name.to_owned()))
                        .or_insert_with(|| self.expected_files(source, name, files));

                    let seen: BTreeSet<&[u8]> = seen.iter().map(Vec::as_slice).collect();
                    let unseen = expected.iter().filter(|path| !seen.contains(file_name(path)));
                    let unseen = unseen.filter(|path| is_wanted(patterns, file_name(path)));
                    let unseen = unseen.take(WRONG_FILES_MAX).cloned();
                    findings.changes.add(unseen.map(Change::Unlisted));
                }
                Fact::ScratchListing(listing) => {
                    let mut known = self.neighbours.wanted.borrow_mut();
                    let wanted = known
                        .entry(((position, name.to_owned()), listing.clone()))
                        .or_insert_with(|| self.wanted_neighbours(source, name, listing, files));
                    findings.changes.add(wanted.matched.iter().take(WRONG_FILES_MAX).cloned());
                    findings.suspects.extend(wanted.suspects.clone());
                }
                _ => {}
            }
        }
    }

    fn sources(&self) -> &[InputSource] {
        self.command.map_or(&[], |command| &command.input_sources)
    }

    /// The path of `missing` is a name in the source.
    fn find_missed(
        &self,
        source: &InputSource,
        missing: &Entry,
        origin: Origin,
        files: &mut dyn LocalFiles,
    ) -> Option<Change> {
        let name = std::str::from_utf8(&missing.path).ok().filter(|name| !name.is_empty())?;
        let exists = if source.container.is_some() {
            source.has_stored(name)
        } else {
            let location = self.locate(missing, origin, files);
            matches!(location, Location::At(path) if files.look(&path) != Found::Missing)
        };

        // The task may have found the file in another of its folders.
        let is_placed_elsewhere = |other: &InputSource| {
            other.container == source.container
                && other.placement != source.placement
                && other.supplies(name)
        };
        if !exists
            || name.split('/').any(|part| is_by_product_name(part.as_bytes()))
            || self.sources().iter().any(is_placed_elsewhere)
        {
            return None;
        }

        let path = source.path_of(name, &self.surroundings.folder);
        self.may_count(&path).then_some(Change::Lacked(path))
    }

    fn expected_files(
        &self,
        source: &InputSource,
        folder: &str,
        files: &mut dyn LocalFiles,
    ) -> Vec<PathBuf> {
        if !source.is_in_place() {
            let neighbours = self.find_neighbours(source, folder, files).into_iter();
            return neighbours.filter(|it| it.has_ending_of_input).map(|it| it.path).collect();
        }
        if !source.leads_to_input(folder) {
            return Vec::new();
        }

        // The task has seen the files of the project, and `--each` skips the results of stages.
        let folder = self.surroundings.folder.join(folder);
        let names = files.list(&folder).unwrap_or_default();
        let mut paths = Vec::from_iter(names.iter().map(|name| folder.join(as_path(name))));
        paths.retain(|path| {
            self.is_visible(file_name(path), path)
                && !self.is_in_project(path)
                && (files.look(path) != Found::Folder || files.delivering_stage(path).is_none())
        });
        paths
    }

    fn wanted_neighbours(
        &self,
        source: &InputSource,
        folder: &str,
        listing: &Listing,
        files: &mut dyn LocalFiles,
    ) -> WantedNeighbours {
        // The remedy for `Unlisted` is to ignore the folder, which may be the user's own.
        let to_change = if source.container.is_some() { Change::Unlisted } else { Change::Lacked };

        let mut wanted = WantedNeighbours::default();
        for Neighbour { path, has_ending_of_input } in self.find_neighbours(source, folder, files) {
            let name = file_name(&path);
            let is_like_input = has_ending_of_input && !listing.is_import;
            if is_like_input && self.matching_patterns(name).next().is_some() {
                wanted.matched.push(to_change(path));
            } else if is_like_input || is_unseen(listing, name) {
                suspect_file(listing, name, &to_change(path.clone()), &mut wanted.suspects);
            }
        }
        wanted
    }

    fn find_neighbours(
        &self,
        source: &InputSource,
        folder: &str,
        files: &mut dyn LocalFiles,
    ) -> Vec<Neighbour> {
        let ending_of = |name: &str| ending(name.as_bytes()).map(<[u8]>::to_vec);
        let input_endings: BTreeSet<_> = files_in(&source.inputs, folder).map(ending_of).collect();
        if input_endings.is_empty() {
            return Vec::new();
        }

        let user_folder = &self.surroundings.folder;
        let file_names: Vec<String> = if source.container.is_some() {
            files_in(&source.stored_files, folder).map(str::to_owned).collect()
        } else {
            let names = files.list(&user_folder.join(folder)).unwrap_or_default();
            names.into_iter().filter_map(|name| String::from_utf8(name).ok()).collect()
        };

        let mut neighbours = Vec::new();
        for file_name in file_names {
            let name = prefix_of(folder) + &file_name;
            let path = source.path_of(&name, user_folder);
            if !self.reaches_a_task(source, &name)
                && self.is_visible(file_name.as_bytes(), &path)
                && (source.container.is_some() || files.look(&path) != Found::Folder)
            {
                let has_ending_of_input = input_endings.contains(&ending_of(&file_name));
                neighbours.push(Neighbour { path, has_ending_of_input });
            }
        }
        neighbours
    }

    /// Whether some task gets this file, or another one in its place.
    fn reaches_a_task(&self, source: &InputSource, name: &str) -> bool {
        let destination = Path::new(&source.placement).join(name);
        let is_supplied_by = |other: &InputSource| {
            (other.container == source.container && other.supplies(name))
                || other.name_at(&destination).is_some_and(|name| other.supplies(name))
        };
        if self.sources().iter().any(is_supplied_by) {
            return true;
        }

        let local = self.surroundings.folder.join(&destination);
        self.is_in_project(&local) || self.command.is_some_and(|it| it.files.contains(&local))
    }
}

/// A listing without patterns may have been a search for any name.
fn is_wanted(patterns: &[String], name: &[u8]) -> bool {
    let name = String::from_utf8_lossy(name);
    patterns.is_empty() || patterns.iter().any(|pattern| matches_path(pattern, &name))
}

fn file_name(path: &Path) -> &[u8] {
    path.file_name().unwrap_or_default().as_bytes()
}

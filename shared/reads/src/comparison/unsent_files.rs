//! Finds the user's files that a listing of the task's folder may have been meant to find.
//!
//! A file is suspect if the task has seen none with the same ending, and it counts if the user's
//! own code has a pattern for it. [`super::neighbours`] has the rules for the folders of inputs.

use super::code::{Question, Suspects};
use super::paths::{PathComparison, is_by_product_name, module_name};
use super::{Change, Found, LocalFiles, PartFindings};
use crate::list::{Fact, ListPart, Listing, Place, ending};
use lote_shared::snapshots::index::as_path;
use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};

/// The search of subfolders looks at this many names, beginning with the nearest.
const NAMES_BELOW_MAX: usize = 5_000;

/// What has been found out about the user's folder. Many lists ask the same.
#[derive(Default)]
pub(super) struct UnsentFiles {
    /// A file of each ending in the subfolders.
    below: OnceCell<BTreeMap<Vec<u8>, PathBuf>>,
    by_listing: RefCell<BTreeMap<(PathBuf, Listing), Suspects>>,
}

impl PathComparison<'_> {
    pub fn is_visible(&self, name: &[u8], path: &Path) -> bool {
        !name.starts_with(b".") && !is_by_product_name(name) && self.may_count(path)
    }

    /// Judges a [`Fact::ScratchListing`].
    pub fn find_unsent_files(
        &self,
        listing: &Listing,
        folder: &Path,
        files: &mut dyn LocalFiles,
        findings: &mut PartFindings,
    ) {
        let mut by_listing = self.unsent.by_listing.borrow_mut();
        let known = by_listing.entry((folder.to_owned(), listing.clone()));
        let suspects = known.or_insert_with(|| self.find_suspects(listing, folder, files));
        findings.suspects.extend(suspects.clone());
    }

    fn find_suspects(
        &self,
        listing: &Listing,
        folder: &Path,
        files: &mut dyn LocalFiles,
    ) -> Suspects {
        let mut suspects = Suspects::default();
        for name in files.list(folder).unwrap_or_default() {
            let path = folder.join(as_path(&name));
            if is_unseen(listing, &name) && self.may_count(&path) && !is_by_product_name(&name) {
                suspect_file(listing, &name, &Change::Lacked(path), &mut suspects);
            }
        }
        suspects
    }

    /// A task without the user's `HOME` looks for `~/.fitrc` in its own folder.
    pub fn find_unsent_files_at_home(
        &self,
        part: &ListPart,
        files: &mut dyn LocalFiles,
        findings: &mut PartFindings,
    ) {
        let Some((command, home)) = self.command.zip(self.surroundings.home.as_ref()) else {
            return;
        };
        if command.variables.contains_key("HOME") || command.ignored_variables.contains("HOME") {
            return;
        }

        let missing = part.entries.iter().filter(|it| it.place == Place::Task);
        for entry in missing.filter(|it| it.fact == Fact::Missing && !it.path.starts_with(b"..")) {
            let path = home.join(as_path(&entry.path));
            if !self.may_count(&path)
                || self.surroundings.is_in_cache(&path)
                || files.look(&path) == Found::Missing
            {
                continue;
            }

            // Libraries look for many such files, so only those that the user's code names count.
            let relative = String::from_utf8_lossy(&entry.path);
            let first_name = relative.split('/').next().unwrap_or_default();
            let change = Change::AtHome(path);
            if !relative.starts_with('.') {
                findings.suspects.add(Question::OwnName, &format!("~/{first_name}"), change);
            } else if part.is_of_version_19 {
                // Without `~/`, the code may mean the current folder, and the result be right.
                findings.suspects.add(Question::Argument, &format!("~/{relative}"), change);
            } else {
                findings.suspects.add(Question::Argument, &relative, change);
            }
        }
    }

    /// A recursive search, such as `find . -name '*.csv'`, leaves no mark of an unsent subfolder.
    pub fn find_unsent_files_below(
        &self,
        part: &ListPart,
        files: &mut dyn LocalFiles,
        findings: &mut PartFindings,
    ) {
        let mut has_listed_top = false;
        let mut seen_endings = BTreeSet::new();
        for entry in &part.entries {
            if let Fact::ScratchListing(Listing { names, is_import: false }) = &entry.fact {
                has_listed_top |= entry.path.is_empty();
                seen_endings.extend(names);
            }
        }
        // A project has all subfolders but those that the user has left out.
        if !has_listed_top || !self.surroundings.roots.is_empty() {
            return;
        }

        let question = Question::ending_below(part);
        for (ending, path) in self.unsent.below.get_or_init(|| self.search_subfolders(files)) {
            if !seen_endings.contains(ending) {
                let word = String::from_utf8_lossy(ending);
                findings.suspects.add(question, &word, Change::Lacked(path.clone()));
            }
        }
    }

    /// Leaves out hidden names, and the results of stages.
    fn search_subfolders(&self, files: &mut dyn LocalFiles) -> BTreeMap<Vec<u8>, PathBuf> {
        let top = &self.surroundings.folder;
        let mut found = BTreeMap::new();
        let mut folders = VecDeque::from([top.clone()]);
        let mut names_left = NAMES_BELOW_MAX;

        while names_left > 0
            && let Some(folder) = folders.pop_front()
        {
            for name in files.list(&folder).unwrap_or_default().into_iter().take(names_left) {
                names_left -= 1;
                let path = folder.join(as_path(&name));
                if !self.is_visible(&name, &path) {
                    continue;
                }

                match (files.look(&path), ending(&name)) {
                    (Found::Folder, _) if files.delivering_stage(&path).is_none() => {
                        folders.push_back(path);
                    }
                    (Found::File(_) | Found::Link(_), Some(ending)) if folder != *top => {
                        found.entry(ending.to_vec()).or_insert(path);
                    }
                    _ => {}
                }
            }
        }
        found
    }
}

/// Whether a [`Fact::ScratchListing`] shows that the task has seen no file like this one.
pub(super) fn is_unseen(listing: &Listing, name: &[u8]) -> bool {
    let has_seen = |name: &[u8]| listing.names.iter().any(|seen| seen == name);
    let ending = ending(name).unwrap_or_default();
    if listing.is_import { ending == b".py" && !has_seen(name) } else { !has_seen(ending) }
}

/// Adds the words by which code would ask such a listing for this file.
pub(super) fn suspect_file(
    listing: &Listing,
    name: &[u8],
    change: &Change,
    suspects: &mut Suspects,
) {
    if listing.is_import {
        return suspects.add(Question::OwnImport, &module_name(name), change.clone());
    }

    if let Some(ending) = ending(name) {
        suspects.add(Question::Ending, &String::from_utf8_lossy(ending), change.clone());
    }
    for pattern in prefix_patterns(&String::from_utf8_lossy(name)) {
        suspects.add(Question::Argument, &pattern, change.clone());
    }
}

/// The usual patterns for the beginning of a name: `sample*` and `sample_*` for `sample_07.dat`.
fn prefix_patterns(name: &str) -> Vec<String> {
    let word_ends = name.match_indices(|letter: char| !letter.is_alphabetic());
    let mut patterns = Vec::new();
    for (end, separator) in word_ends.take_while(|(end, _)| *end > 0) {
        patterns.push(format!("{}*", &name[..end]));
        if !["_", "-", "."].contains(&separator) {
            break;
        }
        patterns.push(format!("{}*", &name[..=end]));
    }
    patterns
}

//! Finds the user's files that a listing of the task's folder may have been meant to find.
//!
//! A file is suspect only if the task has seen no file with the same ending, because it has
//! probably found its inputs otherwise. It counts if the user's own code has a pattern for it.

use super::code::Question;
use super::paths::{PathComparison, is_by_product_name, module_name};
use super::{Change, Found, LocalFiles, PartFindings};
use crate::list::{Fact, ListPart, Listing, ending};
use lote_shared::snapshots::index::as_path;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};

/// The search of subfolders looks at this many names, beginning with the nearest.
const NAMES_BELOW_MAX: usize = 5_000;

impl PathComparison<'_> {
    pub fn find_unsent_files(
        &self,
        listing: &Listing,
        folder: &Path,
        files: &mut dyn LocalFiles,
        findings: &mut PartFindings,
    ) {
        let has_seen = |name: &[u8]| listing.names.iter().any(|seen| seen == name);
        for name in files.list(folder).unwrap_or_default() {
            let ending = ending(&name).unwrap_or_default();
            let is_suspect = if listing.is_import {
                ending == b".py" && !has_seen(&name)
            } else {
                !has_seen(ending)
            };
            let path = folder.join(as_path(&name));
            if !is_suspect || !self.may_count(&path) || is_by_product_name(&name) {
                continue;
            }

            let mut suspect = |question, word: &str| {
                findings.suspects.add(question, word, Change::Lacked(path.clone()));
            };
            if listing.is_import {
                suspect(Question::OwnImport, &module_name(&name));
                continue;
            }
            if !ending.is_empty() {
                suspect(Question::Ending, &String::from_utf8_lossy(ending));
            }
            for pattern in prefix_patterns(&String::from_utf8_lossy(&name)) {
                suspect(Question::Prefix, &pattern);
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

        for (ending, path) in self.files_below.get_or_init(|| self.search_subfolders(files)) {
            if !seen_endings.contains(ending) {
                let word = String::from_utf8_lossy(ending);
                findings.suspects.add(Question::EndingBelow, &word, Change::Lacked(path.clone()));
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
                if name.starts_with(b".") || is_by_product_name(&name) || !self.may_count(&path) {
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

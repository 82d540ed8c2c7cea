//! Where the inputs of a stage come from, and which of the files there its tasks get.
//!
//! A *name* is a path below the user's folder or in a container. It has no `/` at its end, except
//! among the inputs, where that marks a whole folder.

use crate::list::{Entry, Fact, ListPart, Place};
use lote_types::spec::stored_job::{InputPath, STORAGE_PREFIX, is_folder};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::path::{Path, PathBuf};

/// A container is listed in at most this many requests.
const PREFIXES_MAX: usize = 32;

/// The user's folder or a container, with the inputs that tasks get from it in one place.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct InputSource {
    /// `None` for the user's folder.
    pub container: Option<String>,
    /// The folder of a task in which the inputs are placed; empty for its own.
    pub placement: String,
    /// The files and folders that some task gets.
    pub inputs: BTreeSet<String>,
    /// The container's files that begin with one of [`InputSource::prefixes_to_list`].
    #[serde(skip)]
    pub stored_files: BTreeSet<String>,
}

impl InputSource {
    /// Groups the inputs of all tasks. The local ones are in the container `mirror`.
    pub fn group<'a>(inputs: impl Iterator<Item = &'a String>, mirror: &str) -> Vec<InputSource> {
        let mut groups: BTreeMap<(&str, &str), BTreeSet<&str>> = BTreeMap::new();
        for InputPath { folder, container, name } in inputs.map(|text| InputPath::parse(text)) {
            let placement = if folder == "." { "" } else { folder };
            groups.entry((container, placement)).or_default().insert(name);
        }

        let sources = groups.into_iter().map(|((container, placement), names)| InputSource {
            container: (container != mirror).then(|| container.to_owned()),
            placement: placement.to_owned(),
            inputs: names.into_iter().map(str::to_owned).collect(),
            stored_files: BTreeSet::new(),
        });
        sources.collect()
    }

    /// The beginnings of the names in the container about which these parts may ask.
    pub fn prefixes_to_list<'p>(&self, parts: impl Iterator<Item = &'p ListPart>) -> Vec<String> {
        if self.container.is_none() || self.inputs.contains("") {
            return Vec::new();
        }

        let mut missing = BTreeSet::new();
        let mut listed = BTreeSet::new();
        for entry in parts.filter(|part| !part.is_of_version_19).flat_map(|part| &part.entries) {
            match entry.fact {
                Fact::Missing => missing.extend(self.name_of(entry)),
                Fact::ScratchListing(_) => listed.extend(self.name_of(entry)),
                _ => {}
            }
        }

        let folders = listed.into_iter().filter(|it| files_in(&self.inputs, it).next().is_some());
        shorten(folders.map(prefix_of).chain(missing.into_iter().map(str::to_owned)).collect())
    }

    /// Whether a task's folder has the inputs where the user's own shell finds them.
    pub(super) fn is_in_place(&self) -> bool {
        self.container.is_none() && self.placement.is_empty()
    }

    /// The name here that corresponds to the path of an entry.
    pub(super) fn name_of<'e>(&self, entry: &'e Entry) -> Option<&'e str> {
        if entry.place != Place::Task || entry.path.starts_with(b"../") {
            return None;
        }
        self.name_at(Path::new(std::str::from_utf8(&entry.path).ok()?))
    }

    /// The name here that corresponds to a path below a task's folder.
    pub(super) fn name_at<'p>(&self, path: &'p Path) -> Option<&'p str> {
        path.strip_prefix(&self.placement).ok()?.to_str()
    }

    /// The path by which the user knows a name.
    pub(super) fn path_of(&self, name: &str, user_folder: &Path) -> PathBuf {
        match &self.container {
            Some(container) => PathBuf::from(format!("{STORAGE_PREFIX}{container}/{name}")),
            None => user_folder.join(name),
        }
    }

    /// Whether some task gets this file, alone or with its folder.
    pub(super) fn supplies(&self, name: &str) -> bool {
        let mut folders = name.match_indices('/').map(|(end, _)| &name[..=end]).chain([""]);
        self.inputs.contains(name) || folders.any(|folder| self.inputs.contains(folder))
    }

    /// Whether some input is a part of this folder.
    pub(super) fn leads_to_input(&self, folder: &str) -> bool {
        names_below(&self.inputs, folder).next().is_some()
    }

    /// Whether the container has this file or folder.
    pub(super) fn has_stored(&self, name: &str) -> bool {
        self.stored_files.contains(name) || names_below(&self.stored_files, name).next().is_some()
    }
}

/// Whether a path of a [`Change`](super::Change) is in the cluster's storage.
pub fn is_stored_path(path: &Path) -> bool {
    path.as_os_str().as_encoded_bytes().starts_with(STORAGE_PREFIX.as_bytes())
}

/// The files among these names that are directly in a folder, without the folder's name.
pub(super) fn files_in<'n>(
    names: &'n BTreeSet<String>,
    folder: &str,
) -> impl Iterator<Item = &'n str> + use<'n> {
    let start = prefix_of(folder).len();
    // Many tools mark a folder with an empty blob.
    let is_file = move |name: &&str| {
        !is_folder(name)
            && !name[start..].contains('/')
            && names_below(names, name).next().is_none()
    };
    names_below(names, folder).filter(is_file).map(move |name| &name[start..])
}

fn names_below<'n>(
    names: &'n BTreeSet<String>,
    folder: &str,
) -> impl Iterator<Item = &'n str> + use<'n> {
    let prefix = prefix_of(folder);
    let later = names.range::<str, _>((Bound::Excluded(prefix.as_str()), Bound::Unbounded));
    later.map(String::as_str).take_while(move |name| name.starts_with(&prefix))
}

/// The text with which the names in a folder begin.
pub(super) fn prefix_of(folder: &str) -> String {
    if folder.is_empty() { String::new() } else { format!("{folder}/") }
}

/// Returns a few prefixes that cover all of these.
fn shorten(mut prefixes: BTreeSet<String>) -> Vec<String> {
    let mut length = prefixes.iter().map(String::len).max().unwrap_or(0);
    while prefixes.len() > PREFIXES_MAX {
        length = length * 3 / 4;
        prefixes = prefixes.iter().map(|prefix| prefix.chars().take(length).collect()).collect();
    }

    let mut prefixes = Vec::from_iter(prefixes);
    prefixes.dedup_by(|later, earlier| later.starts_with(earlier.as_str()));
    prefixes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::list::Listing;

    fn prefixes(input: &str, facts: Vec<(String, Fact)>) -> Vec<String> {
        let to_entry =
            |(path, fact): (String, Fact)| Entry { path: path.into(), place: Place::Task, fact };
        let entries = facts.into_iter().map(to_entry).collect();
        let part = ListPart { entries, ..ListPart::default() };

        let sources = InputSource::group([input.to_owned()].iter(), "mirror");
        sources[0].prefixes_to_list([&part].into_iter())
    }

    #[test]
    fn a_container_is_listed_only_where_tasks_have_searched() {
        let listing = || Fact::ScratchListing(Listing { names: Vec::new(), is_import: false });
        let facts = || {
            let listed = ["", "fq"].map(|folder| (folder.to_owned(), listing()));
            let missing = ["fit.ini", "fq/a.idx"].map(|path| (path.to_owned(), Fact::Missing));
            [listed, missing].concat()
        };

        assert_eq!(prefixes("reads/fq/a", facts()), ["fit.ini", "fq/"]);
        assert_eq!(prefixes("fq=lote:reads/b/a", facts()), ["a.idx"]);
        assert!(prefixes("reads/", facts()).is_empty());
        assert!(prefixes("mirror/fq/a", facts()).is_empty());
    }

    #[test]
    fn many_tasks_cause_few_requests() {
        let sidecars = (0..10_000).map(|task| (format!("fq/{task}.idx"), Fact::Missing));
        let found = prefixes("reads/fq/a", sidecars.collect());

        assert!(found.len() <= PREFIXES_MAX && found.iter().all(|it| it.starts_with("fq/")));
        assert!(found.iter().any(|prefix| "fq/7351.idx".starts_with(prefix)));
    }
}

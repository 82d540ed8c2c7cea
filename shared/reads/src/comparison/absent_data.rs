//! Finds the user's data outside the project that a task has missed on another machine.
//!
//! The list may be a remote's, so a path is looked at only if a link of the project or the user's
//! own code names it.

use super::code::{CodeSearch, Question};
use super::paths::{PathComparison, join};
use super::{Change, Found, LocalFiles, Origin};
use crate::list::{Entry, Fact, ListPart};
use lote_shared::snapshots::index::as_path;
use lote_types::model::files::result_stamp::{Digest, ListId};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// What each part of a stage's lists from other machines says about such data.
pub(super) struct AbsentData<'a> {
    paths: &'a PathComparison<'a>,
    by_part: BTreeMap<Digest, PartEvidence<'a>>,
}

struct PartEvidence<'a> {
    part: &'a ListPart,
    link_targets: Vec<PathBuf>,
    /// The names next to the user's folder, each with whether the task has found nothing there.
    neighbours: BTreeMap<PathBuf, bool>,
    /// The earlier answers of [`PartEvidence::is_absent`].
    absences: BTreeMap<PathBuf, Option<bool>>,
}

impl<'a> AbsentData<'a> {
    pub fn new(
        parts: &'a BTreeMap<Digest, ListPart>,
        paths: &'a PathComparison<'a>,
    ) -> AbsentData<'a> {
        let is_foreign =
            |part: &ListPart| Origin::of(part, paths.surroundings) != Origin::ThisMachine;
        let foreign = parts.iter().filter(|(_, part)| is_foreign(part));
        let by_part = foreign.map(|(digest, part)| (*digest, PartEvidence::new(part, paths)));
        AbsentData { paths, by_part: by_part.collect() }
    }

    /// Finds the target of a link in the project.
    pub fn find_link_target(&mut self, list: ListId, files: &mut dyn LocalFiles) -> Option<Change> {
        let targets = self.evidence(list).flat_map(|evidence| evidence.link_targets.clone());
        for target in Vec::from_iter(targets) {
            let answers = [list.common, list.own]
                .map(|digest| self.by_part.get_mut(&digest).and_then(|it| it.is_absent(&target)));
            let is_absent = answers.contains(&Some(true)) && !answers.contains(&Some(false));

            if is_absent && self.paths.may_count(&target) && files.look(&target) != Found::Missing {
                return Some(Change::Lacked(target));
            }
        }
        None
    }

    /// Finds what is next to the user's folder, such as `../data`.
    pub fn find_neighbour(
        &self,
        list: ListId,
        search: &mut CodeSearch<'_>,
        files: &mut dyn LocalFiles,
    ) -> Option<Change> {
        let folder = &self.paths.surroundings.folder;
        for name in self.evidence(list).flat_map(|evidence| evidence.neighbours.keys()) {
            let path = folder.parent()?.join(name);
            let is_absent = self.evidence(list).all(|it| it.neighbours.get(name) != Some(&false));
            if !is_absent || path == *folder || !self.paths.may_count(&path) {
                continue;
            }

            let word = format!("../{}", name.display());
            if search.has_word(list, Question::OwnName, &word, files)
                && files.look(&path) != Found::Missing
            {
                return Some(Change::Lacked(path));
            }
        }
        None
    }

    fn evidence(&self, list: ListId) -> impl Iterator<Item = &PartEvidence<'a>> {
        [list.common, list.own].into_iter().filter_map(|digest| self.by_part.get(&digest))
    }
}

impl<'a> PartEvidence<'a> {
    fn new(part: &'a ListPart, paths: &PathComparison<'_>) -> PartEvidence<'a> {
        let folder = &paths.surroundings.folder;
        let mut neighbours: BTreeMap<PathBuf, bool> = BTreeMap::new();
        for entry in &part.entries {
            let path = join(folder, as_path(&entry.path));
            let below = folder.parent().and_then(|parent| path.strip_prefix(parent).ok());
            if let Some(name) = below.and_then(|below| below.iter().next()) {
                *neighbours.entry(name.into()).or_insert(true) &= entry.fact.is_absence();
            }
        }

        let targets = part.entries.iter().filter_map(|entry| target_of_own_link(entry, paths));
        PartEvidence {
            part,
            link_targets: targets.collect(),
            neighbours,
            absences: BTreeMap::new(),
        }
    }

    /// Whether the task has found nothing in or at this path; `None` if it has not looked there.
    fn is_absent(&mut self, path: &Path) -> Option<bool> {
        *self.absences.entry(path.to_owned()).or_insert_with(|| {
            let entries = self.part.entries.iter();
            let below = entries.filter(|entry| as_path(&entry.path).starts_with(path));
            below.map(|entry| entry.fact.is_absence()).min()
        })
    }
}

fn target_of_own_link(entry: &Entry, paths: &PathComparison<'_>) -> Option<PathBuf> {
    let Fact::Link(target) = &entry.fact else { return None };
    let link = join(&paths.surroundings.folder, as_path(&entry.path));
    if paths.project()?.fact(&link)? != entry.fact || !paths.may_count(&link) {
        return None;
    }
    Some(join(link.parent()?, as_path(target)))
}

//! Finds the user's data outside the project that a task has missed on another machine.
//!
//! The list may be a remote's, so a path is looked at only if a link of the project or the user's
//! own code names it.

use super::code::Question;
use super::paths::{PathComparison, join};
use super::{Change, Found, LocalFiles, PartFindings};
use crate::list::{Entry, Fact, ListPart};
use lote_shared::snapshots::index::as_path;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

impl PathComparison<'_> {
    pub fn find_absent_data(
        &self,
        part: &ListPart,
        files: &mut dyn LocalFiles,
        findings: &mut PartFindings,
    ) {
        let mut targets = part.entries.iter().filter_map(|entry| self.target_of_own_link(entry));
        let absent = targets.find(|target| {
            is_absent(part, target)
                && self.may_count(target)
                && files.look(target) != Found::Missing
        });
        findings.change = findings.change.take().or(absent.map(Change::Lacked));

        self.suspect_neighbours(part, findings);
    }

    fn target_of_own_link(&self, entry: &Entry) -> Option<PathBuf> {
        let Fact::Link(target) = &entry.fact else { return None };
        let link = join(&self.surroundings.folder, as_path(&entry.path));
        if self.project?.fact(&link)? != entry.fact || !self.may_count(&link) {
            return None;
        }
        Some(join(link.parent()?, as_path(target)))
    }

    /// Notes what is next to the user's folder, such as `../data`.
    fn suspect_neighbours(&self, part: &ListPart, findings: &mut PartFindings) {
        let folder = &self.surroundings.folder;
        let Some(parent) = folder.parent() else { return };

        let mut are_absent: BTreeMap<PathBuf, bool> = BTreeMap::new();
        for entry in &part.entries {
            let path = join(folder, as_path(&entry.path));
            if let Some(name) = path.strip_prefix(parent).ok().and_then(|it| it.iter().next()) {
                *are_absent.entry(name.into()).or_insert(true) &= entry.fact == Fact::Missing;
            }
        }

        for (name, is_absent) in are_absent {
            let path = parent.join(&name);
            if is_absent && path != *folder && self.may_count(&path) {
                let word = format!("../{}", name.display());
                findings.suspects.add(Question::OwnName, &word, Change::Lacked(path));
            }
        }
    }
}

/// Whether the task has looked in or at this path, and has found nothing.
fn is_absent(part: &ListPart, path: &Path) -> bool {
    let below = part.entries.iter().filter(|entry| as_path(&entry.path).starts_with(path));
    let mut facts = below.map(|entry| &entry.fact).peekable();
    facts.peek().is_some() && facts.all(|fact| *fact == Fact::Missing)
}

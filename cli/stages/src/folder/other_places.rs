//! Judges a run that was made before its folder was copied or moved. Pure.
//!
//! The record has only the paths at which a task has arrived, and not the way there. From another
//! folder, `../genome` is another file, and `/home/ann/project/data` is still the old one. So such
//! a run is current only if these other files do not differ from those that the record compares.

use super::paths::{FilePath, is_outside, join};
use super::pipeline::StageView;
use super::record::{Content, Listing, ListingPurpose, Reads};
use lote_reads::words::{self, Edges};
use std::collections::BTreeSet;

/// The place at which some runs of a stage were made.
pub struct FormerPlace<'a> {
    view: StageView<'a>,
    root: &'a [u8],
    /// Whether the stage's lines, files or variables have the absolute path of that place.
    is_named: bool,
}

impl<'a> FormerPlace<'a> {
    /// `values` are those of today's variables.
    pub fn new<'v>(
        view: StageView<'a>,
        root: &'a [u8],
        mut values: impl Iterator<Item = &'v String>,
    ) -> FormerPlace<'a> {
        let root_text = String::from_utf8_lossy(root);
        let has_root = |text: &[u8]| words::find(text, &[&root_text], Edges::Identifier).is_some();
        let is_in_files = || {
            let parts = view.stage.reads_of_all(view.stage.selected_runs());
            let paths = BTreeSet::from_iter(parts.iter().flat_map(|reads| reads.read_files()));
            paths.into_iter().filter_map(|path| view.files().text(path)).any(|it| has_root(&it))
        };

        let is_named = view.files().content(root) == Content::Folder
            && (view.stage.selected_runs().any(|run| has_root(run.line.as_bytes()))
                || values.any(|value| has_root(value.as_bytes()))
                || is_in_files());
        FormerPlace { view, root, is_named }
    }

    /// Returns a path that a task may use today in place of one of these, and that differs from it.
    pub fn find_difference(&self, reads: &Reads) -> Option<FilePath> {
        let files = self.view.files();
        let compare_file = |path: &FilePath| {
            self.find_other(path).filter(|other| files.content(other) != files.content(path))
        };
        let compare_listing = |(folder, listing): (&FilePath, &Listing)| {
            let names = |folder: &[u8]| -> BTreeSet<Vec<u8>> {
                files.list(folder).into_iter().filter(|name| listing.purpose.counts(name)).collect()
            };
            self.find_other(folder).filter(|other| names(other) != names(folder))
        };

        let mut listings =
            reads.listings.iter().filter(|(_, it)| it.purpose != ListingPurpose::PythonImport);
        reads.files.keys().find_map(compare_file).or_else(|| listings.find_map(compare_listing))
    }

    /// Returns what else a recorded path may mean today, if that exists.
    fn find_other(&self, path: &[u8]) -> Option<FilePath> {
        let other = if is_outside(path) {
            relocate(path, self.root, self.view.pipeline.record.root())?
        } else if self.is_named {
            join(self.root, path)
        } else {
            return None;
        };

        let is_ignored = self.view.stage.is_ignored(path) || self.view.stage.is_ignored(&other);
        (!is_ignored && self.view.files().content(&other) != Content::Missing).then_some(other)
    }
}

/// Takes the way from the folder `from` to `path`, but begins at `to`. All paths are absolute.
fn relocate(path: &[u8], from: &[u8], to: &[u8]) -> Option<FilePath> {
    let [path, from, to] =
        [path, from, to].map(|it| Vec::from_iter(it.split(|byte| *byte == b'/')));
    let shared = path.iter().zip(&from).take_while(|(one, other)| one == other).count();
    let kept = to.len().checked_sub(from.len() - shared).filter(|kept| *kept > 0)?;
    Some([&to[..kept], &path[shared..]].concat().join(&b'/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_way_out_of_the_folder_begins_at_its_new_place() {
        for (path, to, expected) in [
            ("/x/ref", "/y/project", Some("/y/ref")),
            ("/x/ref", "/x/copy", Some("/x/ref")),
            ("/usr/bin/cat", "/y/project", Some("/usr/bin/cat")),
            ("/data/a", "/old/y/project", Some("/old/data/a")),
            ("/data/a", "/project", None),
        ] {
            let found = relocate(path.as_bytes(), b"/x/project", to.as_bytes());
            assert_eq!(found.as_deref(), expected.map(str::as_bytes), "{path} from {to}");
        }
    }
}

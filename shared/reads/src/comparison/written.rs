//! Decides which of the files that a stage's tasks have written outside their folders are theirs,
//! so that they do not count as changed.

use super::paths::has_same_stamp;
use super::{Found, LocalFiles, Origin, Surroundings};
use crate::list::{Fact, FileStamp, ListPart};
use lote_shared::snapshots::index::as_path;
use lote_types::model::files::result_stamp::Digest;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// A file that tasks have also read stays theirs only while it is as the last one has left it.
pub(super) fn find_own_paths<'a>(
    parts: &'a BTreeMap<Digest, ListPart>,
    surroundings: &Surroundings,
    files: &mut dyn LocalFiles,
) -> BTreeSet<&'a [u8]> {
    let mut own = BTreeSet::new();
    for part in parts.values() {
        let is_here = Origin::of(part, surroundings) == Origin::ThisMachine;
        for entry in &part.entries {
            let path = as_path(&entry.path);
            let is_own = match entry.fact {
                Fact::Written => true,
                Fact::Updated(left) => {
                    !is_here
                        || is_program_state(path, surroundings)
                        || !is_edited(path, left, files)
                }
                _ => false,
            };
            if is_own {
                own.insert(entry.path.as_slice());
            }
        }
    }
    own
}

/// Programs rewrite their caches and histories in every run, also outside the stage.
fn is_program_state(path: &Path, surroundings: &Surroundings) -> bool {
    let is_in_hidden_folder = path.parent().is_some_and(|it| surroundings.is_hidden_in_home(it));
    is_in_hidden_folder || surroundings.is_in_cache(path)
}

/// A file that has been removed is not edited, because its task would make it again.
fn is_edited(path: &Path, left: Option<FileStamp>, files: &mut dyn LocalFiles) -> bool {
    let Found::File(today) = files.look(path) else { return false };
    match left {
        // A lock is empty, unlike the journal of a database.
        None => today.bytes > 0,
        Some(left) if has_same_stamp(left, today, false) => {
            files.remember(path);
            false
        }
        Some(left) => !files.is_only_touched(path, left),
    }
}

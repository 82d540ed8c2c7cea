//! Tells the submitter what a project leaves out, and which of its files probably should not be
//! sent. Lote omits none of those by itself, because a missing optional file would change results
//! silently. Blocking.

use crate::snapshot::ignore_rules::{BYTECODE_FOLDER, Exclusion, IGNORE_FILE};
use crate::snapshot::python_environments::is_installation;
use crate::snapshot::scan::FolderScan;
use crate::snapshot::take_snapshot::SnapshotListing;
use crate::snapshot::{abbreviated_list, display_path, first_names};
use lote_shared::snapshots::index::{as_path, split};
use std::collections::BTreeSet;
use std::path::Path;

const LEFT_OUT_SHOWN_MAX: usize = 12;
/// A `.env` file with such an ending only shows which variables there are.
const TEMPLATE_ENDINGS: [&str; 4] = [".dist", ".example", ".sample", ".template"];

/// A path relative to the current folder, if it is below it.
pub fn short_path(path: &Path) -> String {
    let current = std::env::current_dir().unwrap_or_default();
    display_path(path.strip_prefix(current).unwrap_or(path))
}

/// The line of an ignore file that matches only this relative path.
pub(super) fn ignore_line(path: &Path) -> String {
    let mut line = String::from("/");
    for letter in display_path(path).chars() {
        line.extend("\\*?[]{}".contains(letter).then_some('\\'));
        line.push(letter);
    }
    line
}

fn outside_environments(listing: &SnapshotListing) -> impl Iterator<Item = &FolderScan> {
    listing.scans.iter().filter(|scan| !is_installation(&scan.root))
}

pub fn left_out(listing: &SnapshotListing) -> Option<String> {
    // What the user has ignored comes last, because it is no surprise.
    let mut names = BTreeSet::new();
    for (path, exclusion) in outside_environments(listing).flat_map(|scan| &scan.excluded) {
        if *exclusion != Exclusion::Internal && !listing.has(path) {
            let is_bytecode = path.ends_with(BYTECODE_FOLDER);
            let name = if is_bytecode { BYTECODE_FOLDER.to_owned() } else { short_path(path) };
            names.insert((*exclusion == Exclusion::Ignored, name));
        }
    }
    if names.is_empty() {
        return None;
    }

    let list = first_names(names.into_iter().map(|(_, name)| name), LEFT_OUT_SHOWN_MAX);
    Some(format!("left out of the project: {list}; a line `!NAME` in {IGNORE_FILE} sends one"))
}

pub fn warnings(listing: &SnapshotListing) -> Vec<String> {
    outside_environments(listing).filter_map(warn_about_secrets).collect()
}

fn may_hold_secrets(name: &[u8]) -> bool {
    name.starts_with(b".env") && !TEMPLATE_ENDINGS.iter().any(|end| name.ends_with(end.as_bytes()))
}

fn warn_about_secrets(scan: &FolderScan) -> Option<String> {
    let files = scan.files.iter().filter(|(_, metadata)| metadata.is_file());
    let secrets = files.filter(|(name, _)| may_hold_secrets(split(name).1));
    let list =
        abbreviated_list(secrets.map(|(name, _)| short_path(&scan.root.join(as_path(name)))));

    (!list.is_empty()).then(|| {
        format!(
            "the project includes {list}, and anyone who has the account's key can read it; to \
             keep secrets here, add the line `.env*` to {IGNORE_FILE}"
        )
    })
}

pub(super) fn file_names(scan: &FolderScan) -> impl Iterator<Item = &str> {
    let files = scan.files.iter().filter(|(_, metadata)| !metadata.is_dir());
    files.filter_map(|(name, _)| std::str::from_utf8(name).ok())
}

//! Tells a program that asks for its own version from one that searches for plug-ins. Both list
//! `site-packages` and read metadata, but only the second notices an unrelated package.

use lote_shared::snapshots::index::split;
use std::collections::BTreeSet;

const METADATA_ENDING: &[u8] = b".dist-info";

/// Whether a task has gone through all installed packages. `paths` has all that it has looked for,
/// and `listings` each folder that it has listed, with its names.
pub fn searches_all<'a>(
    paths: impl Iterator<Item = &'a [u8]>,
    mut listings: impl Iterator<Item = (&'a [u8], &'a [Vec<u8>])>,
) -> bool {
    let mut opened = BTreeSet::new();
    for (folder, name) in paths.map(split).filter(|(folder, _)| folder.ends_with(METADATA_ENDING)) {
        if name == b"entry_points.txt" {
            return true;
        }
        opened.insert(split(folder));
    }

    opened.len() > 1
        && listings.any(|(folder, names)| {
            let packages = || names.iter().filter(|name| name.ends_with(METADATA_ENDING));
            packages().count() > 1 && packages().all(|name| opened.contains(&(folder, &name[..])))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_search_reads_entry_points_or_all_metadata() {
        for (installed, read, expected) in [
            ("a", "a/METADATA", false),
            ("a b c", "a/METADATA b/METADATA", false),
            ("a b c", "a/METADATA b/METADATA c/METADATA", true),
            ("a", "a/entry_points.txt", true),
        ] {
            let names = installed.split(' ').map(|name| format!("{name}.dist-info").into_bytes());
            let names = Vec::from_iter(names);
            let paths = read.split(' ').map(|it| format!("/p/{}", it.replace('/', ".dist-info/")));
            let paths = Vec::from_iter(paths);

            let listings = [(&b"/p"[..], &names[..])].into_iter();
            assert_eq!(
                searches_all(paths.iter().map(String::as_bytes), listings),
                expected,
                "{read}"
            );
        }
    }
}

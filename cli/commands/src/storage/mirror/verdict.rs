//! Decides what `lote storage cp --delete` does with a file of the destination. Pure.

use crate::storage::local_folder::LocalFolder;
use crate::storage::names::{is_folder_marker, local_name};
use lote_client::{BlobFingerprint, ListedBlob};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The file belongs there: the source has it, or a job has made it.
    Keep,
    /// The file is kept, because its local path exists but was not copied.
    Skipped,
    /// The file is kept, because an empty folder may be the mount point of a missing disk.
    BelowEmptyFolder,
    /// The file needs no consent of its own, because its bytes remain under a copied name.
    Duplicate,
    /// The file may be the only copy, so it is deleted only if the user agrees.
    NeedsConsent,
}

/// `name` is relative to the destination. `copied` is the content of the source's files there.
pub(super) fn decide(
    name: &str,
    blob: &ListedBlob,
    source: &LocalFolder,
    copied: &BTreeSet<BlobFingerprint>,
) -> Verdict {
    let is_marker = name.is_empty() || is_folder_marker(name, blob.length);
    if source.files.contains_key(name) || blob.details.is_result || is_marker {
        return Verdict::Keep;
    }

    let path = local_name(name);
    let is_within =
        |paths: &BTreeSet<PathBuf>| Path::new(&path).ancestors().any(|path| paths.contains(path));
    if is_within(&source.skipped) {
        Verdict::Skipped
    } else if is_within(&source.empty_folders) {
        Verdict::BelowEmptyFolder
    } else if blob.fingerprint.is_some_and(|content| copied.contains(&content)) {
        Verdict::Duplicate
    } else {
        Verdict::NeedsConsent
    }
}

/// Finds the empty folders of the source whose stored files all have a twin of equal name and bytes
/// elsewhere in the source. They were moved, so later stages would count them twice.
pub(super) fn find_vacated<'s>(
    extra_files: &BTreeMap<String, ListedBlob>,
    source: &'s LocalFolder,
    contents: &BTreeMap<&str, BlobFingerprint>,
) -> Vec<&'s Path> {
    let twins: BTreeSet<_> =
        contents.iter().map(|(name, content)| (Path::new(name).file_name(), *content)).collect();

    let mut has_only_twins: BTreeMap<&Path, bool> = BTreeMap::new();
    for (name, blob) in extra_files {
        let path = Path::new(name.trim_start_matches('/'));
        if let Some(folder) = path.ancestors().find_map(|path| source.empty_folders.get(path)) {
            let has_twin = blob
                .fingerprint
                .is_some_and(|content| twins.contains(&(path.file_name(), content)));
            *has_only_twins.entry(folder).or_insert(true) &= has_twin;
        }
    }
    has_only_twins.into_iter().filter_map(|(folder, is_moved)| is_moved.then_some(folder)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const COPIED: BlobFingerprint = BlobFingerprint { length: 1, md5: [1; 16] };

    fn duplicate() -> ListedBlob {
        ListedBlob { length: 1, fingerprint: Some(COPIED), ..ListedBlob::default() }
    }

    fn verdict(name: &str, blob: &ListedBlob) -> Verdict {
        let source = LocalFolder {
            files: [("a".to_owned(), PathBuf::new())].into(),
            skipped: ["keys".into()].into(),
            empty_folders: ["disks/usb".into()].into(),
            ..LocalFolder::default()
        };
        decide(name, blob, &source, &[COPIED].into())
    }

    #[test]
    fn a_file_of_the_source_stays() {
        assert_eq!(verdict("a", &duplicate()), Verdict::Keep);
    }

    #[test]
    fn only_a_file_whose_bytes_remain_goes_unasked() {
        assert_eq!(verdict("old", &duplicate()), Verdict::Duplicate);
        for fingerprint in [None, Some(BlobFingerprint { md5: [2; 16], ..COPIED })] {
            let blob = ListedBlob { fingerprint, ..duplicate() };
            assert_eq!(verdict("old", &blob), Verdict::NeedsConsent);
        }
    }

    #[test]
    fn a_result_stays() {
        let mut result = duplicate();
        result.details.is_result = true;
        assert_eq!(verdict("a.out", &result), Verdict::Keep);
    }

    #[test]
    fn the_marker_of_a_folder_is_no_extra_file() {
        assert_eq!(
            ["", "in/"].map(|name| verdict(name, &ListedBlob::default())),
            [Verdict::Keep; 2]
        );
    }

    #[test]
    fn a_skipped_path_stays_with_all_below_it() {
        for name in ["keys", "keys/deep/a", "/keys//a"] {
            assert_eq!(verdict(name, &duplicate()), Verdict::Skipped, "{name}");
        }
        assert_eq!(verdict("keys.txt", &duplicate()), Verdict::Duplicate);
    }

    #[test]
    fn a_folder_is_vacated_if_each_of_its_files_has_a_twin() {
        let source = LocalFolder { empty_folders: ["in".into()].into(), ..LocalFolder::default() };
        let other = BlobFingerprint { md5: [2; 16], ..COPIED };
        let contents = BTreeMap::from([("done/a", COPIED), ("b", other)]);

        for (names, is_vacated) in [
            ("in/a", true),
            ("in/deep/a gone", true),
            ("in/a in/b", false),
            ("in/renamed", false),
            ("a", false),
        ] {
            let files = names.split(' ').map(|name| (name.to_owned(), duplicate())).collect();
            assert_eq!(!find_vacated(&files, &source, &contents).is_empty(), is_vacated, "{names}");
        }
    }

    #[test]
    fn all_below_an_empty_folder_stays() {
        assert_eq!(verdict("disks/usb/deep/a", &duplicate()), Verdict::BelowEmptyFolder);
        assert_eq!(verdict("disks/usb2/a", &duplicate()), Verdict::Duplicate);

        let empty = LocalFolder { empty_folders: ["".into()].into(), ..LocalFolder::default() };
        assert_eq!(decide("in/a", &duplicate(), &empty, &[].into()), Verdict::BelowEmptyFolder);
    }
}

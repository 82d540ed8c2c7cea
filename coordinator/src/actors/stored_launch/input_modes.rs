//! Gives the inputs of a stored job the permission bits that their blobs have recorded, because
//! programs such as `gzip` and `cp` pass them on to their results. No fingerprint covers them.

use crate::stored_jobs::StorageReader;
use crate::stored_jobs::fingerprint::input_path;
use lote_core::state::blobs::BlobRecord;
use lote_types::model::ResourceFile;
use lote_types::model::files::result_stamp::find_mode;
use lote_types::spec::stored_job::{InputPath, is_folder};
use std::collections::BTreeMap;

/// Limits the paths that are listed for one folder, because they travel with each task.
const EXCEPTION_BYTES_MAX: usize = 64 * 1024;
/// A task owns its inputs, whereas the submitter may have read one as a member of its group.
const OWNER_READS: u32 = 0o400;
const OWNER_BITS: u32 = 0o700;

/// Sets the mode of each input. Returns the files of folders that need another mode than their
/// folder's, by their paths in the working directory.
pub(super) fn apply(
    storage: &StorageReader<'_>,
    files: &mut [ResourceFile],
) -> BTreeMap<String, u32> {
    let mut all_exceptions = BTreeMap::new();
    for file in files {
        let Some(input) = input_path(file) else { continue };
        let default_mode = file.file_mode;
        let mode_of =
            |blob: &BlobRecord| find_mode(&blob.metadata).unwrap_or(default_mode) | OWNER_READS;

        let mode = if is_folder(input.name) {
            let mut paths_by_mode: BTreeMap<u32, Vec<String>> = BTreeMap::new();
            storage.visit_folder(&input.to_folder(), &mut |name, blob| {
                if !is_folder(name) {
                    let path = InputPath { name, ..input }.destination();
                    paths_by_mode.entry(mode_of(blob)).or_default().push(path);
                }
            });
            FolderModes::choose(paths_by_mode).map(|FolderModes { common, exceptions }| {
                all_exceptions.extend(exceptions);
                common
            })
        } else {
            // This file replaces one of the same path in an earlier folder.
            all_exceptions.remove(&input.destination());
            storage.blob(input.container, input.name, mode_of)
        };
        file.file_mode = mode.unwrap_or(default_mode);
    }
    all_exceptions
}

#[derive(Debug, PartialEq, Eq)]
struct FolderModes {
    common: u32,
    exceptions: BTreeMap<String, u32>,
}

impl FolderModes {
    /// Returns `None` for a folder without files. If there are too many exceptions, all files get
    /// one mode, which takes no right from their owner and gives none to other users.
    fn choose(mut paths_by_mode: BTreeMap<u32, Vec<String>>) -> Option<FolderModes> {
        let of_any_file = paths_by_mode.keys().fold(0, |bits, mode| bits | mode);
        let of_all_files = paths_by_mode.keys().fold(0o777, |bits, mode| bits & mode);

        let (&common, _) = paths_by_mode.iter().max_by_key(|(_, paths)| paths.len())?;
        paths_by_mode.remove(&common);
        if paths_by_mode.values().flatten().map(String::len).sum::<usize>() > EXCEPTION_BYTES_MAX {
            let common = (of_any_file & OWNER_BITS) | of_all_files;
            return Some(FolderModes { common, exceptions: BTreeMap::new() });
        }

        let mut exceptions = BTreeMap::new();
        for (mode, paths) in paths_by_mode {
            exceptions.extend(paths.into_iter().map(|path| (path, mode)));
        }
        Some(FolderModes { common, exceptions })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choose(counts: &[(u32, usize)]) -> FolderModes {
        let paths = |mode, count| (0..count).map(|index| format!("{mode:o}-{index}")).collect();
        let by_mode = counts.iter().map(|&(mode, count)| (mode, paths(mode, count)));
        FolderModes::choose(by_mode.collect()).unwrap()
    }

    #[test]
    fn only_the_files_with_rarer_modes_are_listed() {
        let exceptions = [("600-0".to_owned(), 0o600), ("755-0".to_owned(), 0o755)].into();
        let modes = choose(&[(0o600, 1), (0o644, 100_000), (0o755, 1)]);
        assert_eq!(modes, FolderModes { common: 0o644, exceptions });
    }

    #[test]
    fn too_many_exceptions_open_no_file_and_keep_programs_running() {
        let modes = choose(&[(0o640, 20_000), (0o755, 30_000)]);
        assert_eq!(modes, FolderModes { common: 0o740, exceptions: BTreeMap::new() });
    }
}

//! Decides whether a task's results are out of the next task's reach, so that the next task may run
//! while they are uploaded.

use super::{OutputMatches, PreparedUploads, UploadContext, find_all};
use crate::disk::safe_open::open_beneath;
use lote_shared::protocol_io::data::SMALL_FILE_BYTES_MAX;
use lote_types::model::{OutputFile, StoreRules};
use rustix::fs::OFlags;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Whether every result is a regular file with one name, beneath the task's directory. A link could
/// lead to a scratch file that the next task overwrites. Blocks.
pub(crate) fn are_private(
    files: &[OutputFile],
    context: &UploadContext,
    rules: &StoreRules,
) -> io::Result<bool> {
    Ok(are_matches_private(&find_all(files, context, rules)?, context))
}

impl PreparedUploads {
    /// Whether the results are private, and so few and small that one batch carries them. Blocks.
    pub fn are_small_and_private(&self, context: &UploadContext) -> bool {
        let is_small = |path: &Path| {
            let Some(Ok(file)) = self.open_files.get(path) else { return false };
            file.metadata().is_ok_and(|metadata| metadata.len() <= SMALL_FILE_BYTES_MAX)
        };

        let mut results = self.matches.iter().flat_map(|found| &found.items);
        results.all(|result| is_small(&result.file)) && are_matches_private(&self.matches, context)
    }
}

fn are_matches_private(matches: &[OutputMatches], context: &UploadContext) -> bool {
    let mut results = matches.iter().flat_map(|found| &found.items);
    results.all(|result| is_private(&result.file, &context.directories.directory))
}

/// A result that cannot be found is not known to be private. Its upload reports the error.
fn is_private(path: &Path, task_dir: &Path) -> bool {
    let Ok(relative) = path.strip_prefix(task_dir) else { return false };
    let metadata = File::open(task_dir).and_then(|directory| {
        File::from(open_beneath(directory.as_fd(), relative, OFlags::PATH)?).metadata()
    });
    metadata.is_ok_and(|metadata| metadata.is_file() && metadata.nlink() == 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::symlink;

    #[test]
    fn a_result_that_can_be_reached_from_outside_is_not_private() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().canonicalize().unwrap();
        let task = root.join("task");
        fs::create_dir(&task).unwrap();
        for file in ["task/own", "scratch", "other"] {
            fs::write(root.join(file), "result").unwrap();
        }
        symlink("own", task.join("link-inside")).unwrap();
        symlink("../scratch", task.join("link-outside")).unwrap();
        symlink("..", task.join("up")).unwrap();
        fs::hard_link(root.join("other"), task.join("second-name")).unwrap();

        for name in ["own", "link-inside"] {
            assert!(is_private(&task.join(name), &task), "{name}");
        }
        for name in ["link-outside", "up/scratch", "second-name"] {
            assert!(!is_private(&task.join(name), &task), "{name}");
        }
    }
}

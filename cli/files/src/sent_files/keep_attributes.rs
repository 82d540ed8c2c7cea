//! The owner and the permissions of a downloaded file. It never gets a set-ID bit, because its
//! content came from elsewhere.

use lote_types::model::files::result_stamp::USUAL_MODE;
use std::fs::{File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};

const USUAL_PROGRAM_MODE: u32 = 0o755;

/// Gives `new` the mode that it had in its task, if that is known, and otherwise that of the `old`
/// file that it replaces. It also gets that file's owner.
pub fn apply(new: &File, task_mode: Option<u32>, old: Option<&Metadata>) -> io::Result<()> {
    if let Some(old) = old {
        // Ignore a failure: only root may change a file's owner.
        let _ = fchown(new, Some(old.uid()), Some(old.gid()));
    }
    set_mode(new, task_mode, old, 0)
}

/// Like [`apply`], before the download: a private file is never open to others, and its owner can
/// resume writing it.
pub fn protect_partial(
    new: &File,
    task_mode: Option<u32>,
    old: Option<&Metadata>,
) -> io::Result<()> {
    set_mode(new, task_mode, old, 0o600)
}

fn set_mode(
    new: &File,
    task_mode: Option<u32>,
    old: Option<&Metadata>,
    added: u32,
) -> io::Result<()> {
    let present = new.metadata()?.mode() & 0o777;
    let mode = choose_mode(present, task_mode, old.map(MetadataExt::mode)) | added;
    if mode == present {
        return Ok(());
    }

    match new.set_permissions(Permissions::from_mode(mode)) {
        // File systems such as FAT have no modes.
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::PermissionDenied | io::ErrorKind::Unsupported
            ) =>
        {
            Ok(())
        }
        result => result,
    }
}

/// `created` is the mode that a new file gets here. It counts unless the task has chosen who may
/// read and write its file, because a task does not have the user's umask.
fn choose_mode(created: u32, task_mode: Option<u32>, old: Option<u32>) -> u32 {
    let here = old.unwrap_or(created) & 0o777;
    let plain = here & 0o666 | 0o600;
    let executable = plain | (plain & 0o444) >> 2;
    match task_mode.map(|mode| mode & 0o777) {
        None => here,
        Some(USUAL_MODE) => plain,
        Some(USUAL_PROGRAM_MODE) => executable,
        // An isolated user's umask gives these to every file, so they are no choice of the task.
        Some(mode @ (0o640 | 0o750)) => mode & executable,
        Some(mode) if old.is_some() => mode & executable,
        Some(mode) => mode,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_keeps_its_mode_but_opens_no_file_to_more_users() {
        for (created, task_mode, old, expected) in [
            (0o644, Some(0o600), None, 0o600),
            (0o644, Some(0o4755), None, 0o755),
            (0o644, Some(0o664), None, 0o664),
            (0o600, Some(0o755), None, 0o700),
            (0o600, Some(0o640), None, 0o600),
            (0o644, Some(0o640), None, 0o640),
            (0o664, Some(0o644), None, 0o664),
            (0o644, Some(0o755), Some(0o640), 0o750),
            (0o644, Some(0o644), Some(0o755), 0o644),
            (0o644, Some(0o444), Some(0o600), 0o400),
            (0o644, None, Some(0o4750), 0o750),
        ] {
            assert_eq!(choose_mode(created, task_mode, old), expected, "{task_mode:?} {old:?}");
        }
    }
}

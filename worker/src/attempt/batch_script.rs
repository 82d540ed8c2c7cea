//! Makes a task run its [`BatchScript`] as it was at the submission. Call this with the rights of
//! the task's user, as the last step before the task's process. Blocks.

use crate::users::output_files::open_user_path;
use lote_types::spec::process::BatchScript;
use rustix::fs::OFlags;
use std::fs::{File, OpenOptions};
use std::io::{self, BufReader, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Returns whether the task has to run the copy in `working_dir`, which then exists. An unchanged
/// script runs at its own path, so that it finds the files beside it.
pub fn prepare(script: &BatchScript, folder: &Path, working_dir: &Path) -> io::Result<bool> {
    let original = folder.join(&script.path);
    let copy = working_dir.join(script.copy_name());

    let Some(text) = &script.text else {
        let submitted = open_user_path(&copy.to_string_lossy(), OFlags::RDONLY)?;
        return Ok(!has_content(&original, submitted));
    };
    if has_content(&original, text.as_bytes()) {
        return Ok(false);
    }

    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o700).open(copy)?;
    file.write_all(text.as_bytes())?;
    Ok(true)
}

/// A file that is gone, or cannot be read, has another content.
fn has_content(path: &Path, expected: impl Read) -> bool {
    let is_regular = |file: &File| file.metadata().is_ok_and(|metadata| metadata.is_file());
    let opened = open_user_path(&path.to_string_lossy(), OFlags::RDONLY);
    let Some(file) = opened.ok().filter(is_regular) else { return false };

    let mut expected = BufReader::new(expected).bytes();
    for byte in BufReader::new(file).bytes() {
        if !matches!((byte, expected.next()), (Ok(found), Some(Ok(wanted))) if found == wanted) {
            return false;
        }
    }
    expected.next().is_none()
}

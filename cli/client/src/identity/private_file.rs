//! Writes files that hold keys.

use anyhow::Context;
use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Writes a file atomically and durably, readable only by its owner.
pub fn write_private(path: &Path, content: &[u8]) -> anyhow::Result<()> {
    write_with_mode(path, content, 0o600)
}

pub fn write_with_mode(path: &Path, content: &[u8], mode: u32) -> anyhow::Result<()> {
    let temporary = path.with_extension("new");
    let write = || -> std::io::Result<()> {
        // Delete any leftover temporary file, because it may belong to another user or be readable
        // by others.
        match fs::remove_file(&temporary) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }

        let mut file =
            OpenOptions::new().create_new(true).write(true).mode(mode).open(&temporary)?;
        file.write_all(content)?;
        file.sync_all()?;

        fs::rename(&temporary, path)?;
        path.parent().map_or(Ok(()), sync_directory)
    };

    write().with_context(|| format!("could not write {}", path.display()))
}

pub fn sync_directory(folder: &Path) -> std::io::Result<()> {
    File::open(folder)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn keys_are_written_for_their_owner_whatever_was_left_there() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ready");
        let left = dir.path().join("ready.new");
        fs::write(&left, "of an earlier start").unwrap();
        fs::set_permissions(&left, fs::Permissions::from_mode(0o666)).unwrap();
        let others = File::open(&left).unwrap();
        write_private(&path, b"key").unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(std::io::read_to_string(others).unwrap(), "of an earlier start");
    }
}

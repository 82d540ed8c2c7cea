//! Replaces a file so that a reader, and a crash, leave either its old content or its new one.

use std::fs::{File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

pub const OWNER_ONLY: u32 = 0o600;
/// A crash may leave a file with this extension beside the target.
pub const UNFINISHED_EXTENSION: &str = "new";

/// Returns once the new content is durable under its name. The file gets exactly this mode.
pub fn replace(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
    let folder = folder.unwrap_or(Path::new("."));

    let mut draft =
        tempfile::NamedTempFile::with_suffix_in(format!(".{UNFINISHED_EXTENSION}"), folder)?;
    // The draft is private from its creation. Some file systems refuse every change of a mode.
    if mode != OWNER_ONLY {
        draft.as_file().set_permissions(Permissions::from_mode(mode))?;
    }
    // Unlike the draft itself, its file keeps the system's error number.
    draft.as_file_mut().write_all(content)?;
    draft.as_file().sync_all()?;

    draft.persist(path)?;
    sync_folder(folder)
}

/// Makes the names in a folder durable.
pub fn sync_folder(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn a_reader_of_the_old_file_never_sees_the_new_content() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("key");
        replace(&path, b"public", 0o666).unwrap();
        let reader = File::open(&path).unwrap();
        assert_eq!(reader.metadata().unwrap().permissions().mode() & 0o777, 0o666);

        replace(&path, b"secret", OWNER_ONLY).unwrap();

        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, OWNER_ONLY);
        assert_eq!(fs::read_to_string(&path).unwrap(), "secret");
        assert_eq!(io::read_to_string(reader).unwrap(), "public");
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }
}

//! Files with the cluster's state, which has its keys. Their closed folder is not enough:
//! `/proc/PID/fd` leads past it to an open file.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

const OWNER_ONLY: u32 = 0o600;

/// Creates or empties a file that only its owner can open.
pub fn create(path: &Path) -> io::Result<File> {
    File::options().read(true).write(true).create(true).truncate(true).mode(OWNER_ONLY).open(path)
}

/// Closes a file of an earlier release or of a library to other users. A file system without modes
/// must not stop the coordinator.
pub fn restrict(path: &Path) {
    if let Err(error) = fs::set_permissions(path, Permissions::from_mode(OWNER_ONLY)) {
        tracing::warn!(
            %error,
            path = %path.display(),
            "could not restrict a file's permissions to its owner; the file is protected only by \
             the permissions of its folder"
        );
    }
}

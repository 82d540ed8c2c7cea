//! A downloaded file inherits the attributes of the file that it replaces.

use std::fs::{File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};

/// Gives `new` the owner and the permissions of `old`, but no set-user-ID bit: its content came
/// from elsewhere.
pub fn inherit(new: &File, old: &Metadata) -> io::Result<()> {
    // Ignore a failure: only root may change a file's owner.
    let _ = fchown(new, Some(old.uid()), Some(old.gid()));
    new.set_permissions(Permissions::from_mode(old.mode() & 0o777))
}

//! Gives a delivered file the owner, group, mode and ACL that it would have after a run in the
//! folder itself.

use super::folder_descriptor::open_in;
use crate::snapshots::conflict_rule::ModeChange;
use crate::snapshots::index::set_mode;
use rustix::buffer::spare_capacity;
use rustix::fs::{self, OFlags, XattrFlags};
use rustix::io::Errno;
use std::fs::File;
use std::io;
use std::os::unix::fs::{MetadataExt, fchown};

const ACCESS_ACL: &str = "system.posix_acl_access";
const DEFAULT_ACL: &str = "system.posix_acl_default";
const NFS4_ACL: &str = "system.nfs4_acl";
/// Linux's limit.
const ATTRIBUTE_BYTES_MAX: usize = 64 * 1024;

fn read_xattr(file: &File, name: &str) -> io::Result<Option<Vec<u8>>> {
    let mut value = Vec::with_capacity(ATTRIBUTE_BYTES_MAX);
    match fs::fgetxattr(file, name, spare_capacity(&mut value)) {
        Ok(_) => Ok(Some(value)),
        Err(Errno::NODATA | Errno::OPNOTSUPP) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

pub fn has_acl(file: &File) -> io::Result<bool> {
    Ok(read_xattr(file, ACCESS_ACL)?.is_some() || read_xattr(file, DEFAULT_ACL)?.is_some())
}

/// Whether a default ACL of `folder` decides the mode of a new entry, which then has to be created
/// with the widest mode.
pub fn follows_default_acl(folder: &File, mode: ModeChange) -> io::Result<bool> {
    let is_usual = matches!(mode, ModeChange::Usual(_));
    Ok(is_usual && read_xattr(&open_in(folder, b".", OFlags::RDONLY)?, DEFAULT_ACL)?.is_some())
}

/// Gives `new` the owner, group, mode and ACL of `old`. Returns false if the user may not, as for a
/// colleague's file.
pub fn inherit(new: &File, old: &File) -> io::Result<bool> {
    let old_metadata = old.metadata()?;
    let new_metadata = new.metadata()?;
    let has_other_owner =
        (old_metadata.uid(), old_metadata.gid()) != (new_metadata.uid(), new_metadata.gid());
    if has_other_owner && fchown(new, Some(old_metadata.uid()), Some(old_metadata.gid())).is_err() {
        return Ok(false);
    }

    // The new file may have got an ACL from its folder.
    if read_xattr(new, ACCESS_ACL)?.is_some() {
        fs::fremovexattr(new, ACCESS_ACL)?;
    }

    // With an ACL the group's bits are its mask, so the mode alone would open the file to the
    // group.
    match read_xattr(old, ACCESS_ACL)? {
        Some(acl) => fs::fsetxattr(new, ACCESS_ACL, &acl, XattrFlags::empty())?,
        None => set_mode(new, old_metadata.mode() & 0o777)?,
    }

    if let Some(acl) = read_xattr(old, NFS4_ACL)? {
        return Ok(fs::fsetxattr(new, NFS4_ACL, &acl, XattrFlags::empty()).is_ok());
    }
    Ok(true)
}

/// Applies a mode. A folder keeps its set-group-ID and sticky bits.
pub fn change_mode(file: &File, change: ModeChange) -> io::Result<()> {
    let (ModeChange::Set(mode) | ModeChange::Usual(mode)) = change else { return Ok(()) };
    let metadata = file.metadata()?;
    if metadata.mode() & 0o777 == mode {
        return Ok(());
    }

    set_mode(file, if metadata.is_dir() { mode | (metadata.mode() & 0o3000) } else { mode })
}

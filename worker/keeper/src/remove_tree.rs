//! Removes directory trees of any depth, even while a process modifies them.
//!
//! A task can nest directories deeply enough to overflow the stack, so this code does not recurse:
//! it moves non-empty directories to the top of the tree. All calls are relative to an open
//! directory, so a symlink cannot redirect them.

use rustix::fs::{AtFlags, CWD, Dir, Mode, OFlags, chmodat, fchmod, openat, renameat, unlinkat};
use rustix::io::{Errno, Result};
use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

/// How many names to try when moving a nested directory to the top of the tree that is being
/// removed.
const RENAME_TRIES_MAX: u32 = 1_000;

/// Removes a directory tree; links in it are removed, not followed. Directories that a task made
/// unreadable are made accessible first. A missing tree is not an error.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    let invalid = || {
        io::Error::new(
            io::ErrorKind::InvalidInput,
            "the path has no parent directory or no final component",
        )
    };
    let parent = path.parent().ok_or_else(invalid)?;
    let name = path.file_name().ok_or_else(invalid)?;

    let parent = match openat(
        CWD,
        parent,
        OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
        Mode::empty(),
    ) {
        Err(Errno::NOENT) => return Ok(()),
        parent => parent?,
    };
    Ok(remove_in(parent.as_fd(), &CString::new(name.as_bytes())?)?)
}

/// Removes whatever has this name in a directory.
pub fn remove_in(parent: BorrowedFd<'_>, name: &CStr) -> Result<()> {
    let removed = try_remove(parent, name);
    if removed == Ok(true) {
        return Ok(());
    }

    // Empty the directory even if the directory itself cannot be removed.
    let top = open_private(parent, name).map_err(|error| removed.err().unwrap_or(error))?;
    let cleared = remove_contents(top.as_fd());
    // Fails if a process has written to the directory since it was emptied.
    if try_remove(parent, name)? { Ok(()) } else { cleared.and(Err(Errno::NOTEMPTY)) }
}

/// Removes everything in a directory. Nothing is moved out of it, because its parent may hold other
/// users' files.
fn remove_contents(top: BorrowedFd<'_>) -> Result<()> {
    let mut pending = Vec::new();
    let mut outcome = for_each_entry(top, |child| {
        if !try_remove(top, child)? {
            pending.push(child.to_owned());
        }
        Ok(())
    });

    while let Some(name) = pending.pop() {
        // Continue after an error, because only this loop knows which directories were moved up.
        outcome = outcome.and(remove_level(top, &name, &mut pending));
    }
    outcome
}

/// Removes a directory. Its non-empty subdirectories are moved up and added to `pending`.
fn remove_level(parent: BorrowedFd<'_>, name: &CStr, pending: &mut Vec<CString>) -> Result<()> {
    if try_remove(parent, name)? {
        return Ok(());
    }

    let directory = open_private(parent, name)?;
    for_each_entry(directory.as_fd(), |child| {
        if !try_remove(directory.as_fd(), child)? {
            pending.push(move_up(directory.as_fd(), child, parent)?);
        }
        Ok(())
    })?;

    // Fails if a process has written to the directory since it was emptied.
    if try_remove(parent, name)? { Ok(()) } else { Err(Errno::NOTEMPTY) }
}

/// Removes everything in a directory. Without `recursive`, only checks that the directory is empty.
pub fn ensure_empty(directory: BorrowedFd<'_>, recursive: bool) -> Result<()> {
    if recursive {
        remove_contents(directory)
    } else {
        for_each_entry(directory, |_| Err(Errno::NOTEMPTY))
    }
}

fn for_each_entry(
    directory: BorrowedFd<'_>,
    mut visit: impl FnMut(&CStr) -> Result<()>,
) -> Result<()> {
    for entry in Dir::read_from(directory)? {
        let entry = entry?;
        if ![c".", c".."].contains(&entry.file_name()) {
            visit(entry.file_name())?;
        }
    }
    Ok(())
}

/// Removes a file or an empty directory. Returns false for a non-empty directory.
fn try_remove(parent: BorrowedFd<'_>, name: &CStr) -> Result<bool> {
    let unlink_error = match unlinkat(parent, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => return Ok(true),
        Err(unlink_error) => unlink_error,
    };

    match unlinkat(parent, name, AtFlags::REMOVEDIR) {
        Ok(()) | Err(Errno::NOENT) => Ok(true),
        Err(Errno::NOTEMPTY | Errno::EXIST) => Ok(false),
        Err(Errno::NOTDIR) => Err(unlink_error),
        Err(other) => Err(other),
    }
}

/// Opens a directory and makes it accessible only to its owner.
fn open_private(parent: BorrowedFd<'_>, name: &CStr) -> Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let directory = match openat(parent, name, flags, Mode::empty()) {
        // `chmodat` could follow a symlink. That would be dangerous only for root, and root never
        // gets this error.
        Err(Errno::ACCESS) => {
            chmodat(parent, name, Mode::RWXU, AtFlags::empty())?;
            openat(parent, name, flags, Mode::empty())
        }
        opened => opened,
    }?;
    fchmod(&directory, Mode::RWXU)?;
    Ok(directory)
}

/// Moves a directory up and returns its new name. Makes it private first, because its old parent
/// may have kept other users out.
fn move_up(directory: BorrowedFd<'_>, child: &CStr, parent: BorrowedFd<'_>) -> Result<CString> {
    static NUMBER: AtomicU64 = AtomicU64::new(0);
    open_private(directory, child)?;
    for _ in 0..RENAME_TRIES_MAX {
        let name = format!(".removed-{}", NUMBER.fetch_add(1, Ordering::Relaxed));
        let name = CString::new(name).map_err(|_| Errno::INVAL)?;
        match renameat(directory, child, parent, &name) {
            Ok(()) => return Ok(name),
            Err(Errno::EXIST | Errno::NOTEMPTY | Errno::NOTDIR | Errno::ISDIR) => {}
            Err(other) => return Err(other),
        }
    }
    Err(Errno::EXIST)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::launch::users::{UnixCredentials, acting_as};
    use std::fs;
    use std::os::unix::fs::{PermissionsExt, chown, symlink};

    #[test]
    fn what_is_moved_up_is_closed_to_others() {
        let base = tempfile::tempdir().unwrap();
        fs::create_dir_all(base.path().join("closed/open")).unwrap();
        fs::set_permissions(base.path().join("closed/open"), PermissionsExt::from_mode(0o755))
            .unwrap();
        let open = |path: &Path| fs::File::open(path).unwrap();
        let parent = open(base.path());
        let closed = open(&base.path().join("closed"));
        let name = move_up(closed.as_fd(), c"open", parent.as_fd()).unwrap();
        let moved = fs::metadata(base.path().join(name.to_str().unwrap())).unwrap();
        assert_eq!(moved.permissions().mode() & 0o777, 0o700);
    }

    #[test]
    #[ignore = "needs root"]
    fn a_tree_is_emptied_where_nothing_can_be_put_beside_it() {
        let base = tempfile::tempdir().unwrap();
        let top = base.path().join("top");
        fs::create_dir_all(top.join("a/b/c")).unwrap();
        fs::write(top.join("a/b/file"), "x").unwrap();
        let alice = UnixCredentials { user: 0x7000_0001, group: 0x7000_0001, also: 0x7000_0001 };
        for name in ["", "a", "a/b", "a/b/c"] {
            chown(top.join(name), Some(alice.user), Some(alice.group)).unwrap();
        }
        fs::set_permissions(base.path(), PermissionsExt::from_mode(0o711)).unwrap();
        assert!(
            acting_as(alice, || remove_tree(&top)).unwrap().is_err(),
            "its name is not hers to remove"
        );
        assert_eq!(fs::read_dir(&top).unwrap().count(), 0);
    }

    #[test]
    fn nothing_is_left_of_what_somebody_wrote_into_meanwhile() {
        let base = tempfile::tempdir().unwrap();
        let top = base.path().join("top");
        let deep = top.join("a/b/c");
        let writer = std::thread::spawn(move || {
            for number in 0..3_000 {
                let _ = fs::create_dir_all(&deep);
                let _ = fs::write(deep.join(number.to_string()), "x");
            }
        });
        let mut refusals = 0;
        while !writer.is_finished() {
            refusals += u32::from(remove_tree(&top).is_err());
        }
        writer.join().unwrap();
        remove_tree(&top).unwrap();
        assert_eq!(fs::read_dir(base.path()).unwrap().count(), 0, "after {refusals} refusals");
    }

    #[test]
    fn no_tree_is_too_deep() {
        let base = tempfile::tempdir().unwrap();
        let top = base.path().join("top");
        let outside = base.path().join("outside");
        fs::create_dir_all(&outside).unwrap();
        fs::write(outside.join("keep"), "x").unwrap();
        fs::create_dir_all(top.join("closed/a")).unwrap();
        fs::write(top.join("closed/a/file"), "x").unwrap();
        fs::set_permissions(top.join("closed"), PermissionsExt::from_mode(0o000)).unwrap();
        symlink(&outside, top.join("link")).unwrap();
        let mut directory =
            openat(CWD, &top, OFlags::PATH | OFlags::DIRECTORY, Mode::empty()).unwrap();
        for _ in 0..20_000 {
            rustix::fs::mkdirat(&directory, c"d", Mode::RWXU).unwrap();
            directory =
                openat(&directory, c"d", OFlags::PATH | OFlags::DIRECTORY, Mode::empty()).unwrap();
        }
        remove_tree(&top).unwrap();
        let pending: Vec<_> =
            fs::read_dir(base.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(pending, ["outside"]);
        assert!(outside.join("keep").exists());
        remove_tree(&top).unwrap();
        remove_tree(&base.path().join("not/there")).unwrap();
    }
}

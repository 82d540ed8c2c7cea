//! Opens files without leaving a directory, whatever links a task has created.
//!
//! `openat2` enforces this in the kernel. Linux before 5.6 lacks that call, and some containers
//! refuse it; there the path is resolved one component at a time, with the same outcome.

use rustix::fs::{
    CWD, FileType, Mode, OFlags, PROC_SUPER_MAGIC, ResolveFlags, fstat, fstatfs, openat, openat2,
    readlinkat,
};
use rustix::io::{Errno, Result};
use std::ffi::OsString;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;

/// The kernel's limit on symlinks in one path.
const LINKS_MAX: u32 = 40;

/// Opens a path below a directory: paths and links that lead out of it are refused with `XDEV`.
pub fn open_beneath(directory: BorrowedFd<'_>, path: &Path, flags: OFlags) -> Result<OwnedFd> {
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS;
    loop {
        match openat2(directory, path, flags | OFlags::CLOEXEC, Mode::empty(), resolve) {
            // Retry: the tree changed while the kernel resolved the path, or a signal interrupted
            // the call.
            Err(Errno::AGAIN | Errno::INTR) => {}
            Err(Errno::NOSYS | Errno::PERM) => return walk(directory, path, flags, true),
            other => return other,
        }
    }
}

/// Opens any file, but refuses the magic links in `/proc`, which refer to a process's open files.
pub fn open_without_magic(path: &Path, flags: OFlags) -> Result<OwnedFd> {
    match openat2(CWD, path, flags | OFlags::CLOEXEC, Mode::empty(), ResolveFlags::NO_MAGICLINKS) {
        Err(Errno::NOSYS | Errno::PERM) => {
            let root = openat(
                CWD,
                "/",
                OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
                Mode::empty(),
            )?;
            walk(root.as_fd(), path, flags, false)
        }
        other => other,
    }
}

/// Resolves the path by opening each component without following symlinks.
fn walk(root: BorrowedFd<'_>, path: &Path, flags: OFlags, beneath: bool) -> Result<OwnedFd> {
    let flags = flags | OFlags::CLOEXEC;
    let lookup_flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;

    // The parent directories, for resolving `..`.
    let mut parents: Vec<OwnedFd> = Vec::new();
    let mut remaining = reversed_components(path.as_os_str().as_bytes());
    if beneath && path.is_absolute() {
        return Err(Errno::XDEV);
    }

    let mut links = 0;
    while let Some(name) = remaining.pop() {
        if name == "." {
            continue;
        }

        let current = parents.last().map_or(root, AsFd::as_fd);
        if name == ".." {
            if parents.pop().is_none() && beneath {
                return Err(Errno::XDEV);
            }
            continue;
        }

        let entry = openat(current, &name, lookup_flags, Mode::empty())?;
        let kind = FileType::from_raw_mode(fstat(&entry)?.st_mode);
        let is_link = kind == FileType::Symlink;
        if !is_link && remaining.is_empty() {
            // Use `NOFOLLOW`, because a symlink may have replaced the entry since the check.
            return openat(current, &name, flags | OFlags::NOFOLLOW, Mode::empty());
        }

        if kind == FileType::Directory {
            parents.push(entry);
            continue;
        }
        if !is_link {
            return Err(Errno::NOTDIR);
        }

        if remaining.is_empty() && flags.contains(OFlags::NOFOLLOW) {
            return openat(current, &name, flags, Mode::empty());
        }

        links += 1;
        if links > LINKS_MAX || fstatfs(&entry)?.f_type == PROC_SUPER_MAGIC {
            return Err(Errno::LOOP);
        }

        let target = readlinkat(&entry, "", Vec::new())?.into_bytes();
        if target.starts_with(b"/") {
            if beneath {
                return Err(Errno::XDEV);
            }
            parents.clear();
        }
        remaining.extend(reversed_components(&target));
    }

    openat(parents.last().map_or(root, AsFd::as_fd), ".", flags, Mode::empty())
}

/// Returns a path's components in reverse order. A trailing slash or dot requires a directory, and
/// becomes a `.` component.
fn reversed_components(path: &[u8]) -> Vec<OsString> {
    let parts = path.split(|byte| *byte == b'/').filter(|name| !name.is_empty() && *name != b".");
    let mut names: Vec<OsString> = parts.map(|name| OsString::from_vec(name.to_vec())).collect();
    if path.ends_with(b"/") || path.ends_with(b"/.") {
        names.push(".".into());
    }
    names.reverse();
    names
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::fs;
    use std::os::unix::fs::symlink;

    const NAMES: [&str; 4] = ["a", "b", "c", "d"];

    /// Generates paths, some inside the test tree and some that escape it.
    fn paths() -> impl Strategy<Value = String> {
        let part =
            prop_oneof![4 => prop::sample::select(&NAMES[..]), 2 => Just(".."), 1 => Just(".")];
        let relative = prop::collection::vec(part, 1..5).prop_map(|parts| parts.join("/"));
        prop_oneof![
            8 => relative,
            1 => Just("/etc/hostname".to_owned()),
            1 => Just("/proc/self/cwd".to_owned()),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

        #[test]
        fn step_by_step_is_as_the_kernel_does_it(
            directories in prop::collection::vec(paths(), 0..6),
            links in prop::collection::vec((paths(), paths()), 0..6),
            asked in prop::collection::vec(paths(), 1..8),
            nofollow: bool,
        ) {
            let outer = tempfile::tempdir().unwrap();
            let root = outer.path().join("root");
            fs::create_dir(&root).unwrap();
            fs::write(outer.path().join("a"), "outside").unwrap();
            let inside = |path: &str| root.join(path.replace("..", "d").trim_start_matches('/'));
            for path in &directories {
                let _ = fs::create_dir_all(inside(path));
                let _ = fs::write(inside(path).join("d"), path);
            }
            for (path, target) in &links {
                // Check the real parent first: an earlier symlink may lead out of the test
                // directory.
                let parent = inside(path).parent().and_then(|parent| parent.canonicalize().ok());
                if parent.is_some_and(|parent| parent.starts_with(outer.path())) {
                    let _ = symlink(target, inside(path));
                }
            }
            let root = fs::File::open(&root).unwrap();
            let flags = if nofollow { OFlags::PATH | OFlags::NOFOLLOW } else { OFlags::PATH };
            let node = |found: Result<OwnedFd>|
                found.map(|file| fstat(&file).map(|stat| (stat.st_dev, stat.st_ino)).unwrap());
            let how = ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS;
            for path in &asked {
                let kernel = openat2(&root, path.as_str(), flags, Mode::empty(), how);
                let walked = walk(root.as_fd(), Path::new(path), flags, true);
                let (kernel, walked) = (node(kernel), node(walked));
                // If several errors apply, the two methods may report different ones.
                prop_assert!(
                    kernel == walked || (kernel.is_err() && walked.is_err()),
                    "{path}: {kernel:?} {walked:?}"
                );
            }
        }
    }

    #[test]
    fn what_a_process_has_open_is_no_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let magic = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&file));
        let root = fs::File::open("/").unwrap();
        for path in [magic.as_str(), "/proc/self/cwd/x"] {
            assert_eq!(
                open_without_magic(Path::new(path), OFlags::RDONLY).unwrap_err(),
                Errno::LOOP,
                "{path}"
            );
            assert_eq!(
                walk(root.as_fd(), Path::new(path), OFlags::RDONLY, false).unwrap_err(),
                Errno::LOOP,
                "{path}"
            );
        }
        let link = file.path().with_extension("link");
        symlink(file.path(), &link).unwrap();
        for found in [
            open_without_magic(&link, OFlags::RDONLY),
            walk(root.as_fd(), &link, OFlags::RDONLY, false),
        ] {
            assert_eq!(
                fstat(found.unwrap()).unwrap().st_ino,
                std::os::unix::fs::MetadataExt::ino(&file.as_file().metadata().unwrap())
            );
        }
        fs::remove_file(link).unwrap();
    }
}

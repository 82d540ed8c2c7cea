//! Docker creates the missing source of a `-v` anywhere, and as root. Lote creates it only below
//! the node's directory, as the task's user, and follows no link, which another task may have left.

use crate::attempt::container::ContainerPaths;
use crate::attempt::container::options::option_values;
use crate::users::permissions::acting_with_groups;
use lote_keeper::protocol::wire::UnixCredentials;
use rustix::fs::{Mode, OFlags, fchmod, mkdirat, open, openat};
use rustix::io::Errno;
use std::io;
use std::path::{Component, Path};

/// An image's user writes through the group, as in the task's other folders.
const FOLDER_MODE: Mode = Mode::from_raw_mode(0o2775);

/// Without a `user`, the task runs as the worker's. podman reports a source that is still missing.
pub fn create(
    options: &[String],
    paths: ContainerPaths,
    user: Option<UnixCredentials>,
    groups: &[u32],
) {
    for volume in option_values(options, &["--volume", "-v"]) {
        let Some((source, _)) = volume.split_once(':') else { continue };
        let is_named_volume = !source.starts_with(['/', '.']);
        if is_named_volume {
            continue;
        }

        let path = paths.directories.working().join(source);
        let create = || create_below(&paths.node.root, &path);
        let created = match user {
            Some(user) => acting_with_groups(user, groups, create).flatten(),
            None => create(),
        };
        if let Err(error) = created {
            tracing::debug!(%error, "did not create the source of a container's mount");
        }
    }
}

fn create_below(root: &Path, path: &Path) -> io::Result<()> {
    let Ok(relative) = path.strip_prefix(root) else { return Ok(()) };
    if relative.components().any(|part| part == Component::ParentDir) {
        return Ok(());
    }

    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut folder = open(root, flags | OFlags::PATH, Mode::empty())?;
    for name in relative {
        match mkdirat(&folder, name, FOLDER_MODE) {
            Ok(()) => {
                folder = openat(&folder, name, flags, Mode::empty())?;
                // The umask has reduced the mode.
                fchmod(&folder, FOLDER_MODE)?;
            }
            Err(Errno::EXIST) => {
                folder = openat(&folder, name, flags | OFlags::PATH, Mode::empty())?;
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn nothing_is_created_outside_the_node() {
        let machine = tempfile::tempdir().unwrap();
        let root = machine.path().join("root");
        fs::create_dir(&root).unwrap();
        std::os::unix::fs::symlink(machine.path(), root.join("link")).unwrap();

        create_below(&root, &root.join("./a/b/")).unwrap();
        assert!(root.join("a/b").is_dir());

        create_below(&root, &root.join("link/new")).unwrap_err();
        create_below(&root, &root.join("a/../../new")).unwrap();
        create_below(&root, &machine.path().join("root2")).unwrap();
        assert_eq!(fs::read_dir(machine.path()).unwrap().count(), 1);
    }
}

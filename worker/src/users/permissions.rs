//! The permissions of a node's files (`files-and-storage.md` §1.1).
//!
//! | below the node's root | owner | others of the pool |
//! |---|---|---|
//! | the root, `applications`, `fsmounts`, `workitems` | root | read |
//! | `shared` | root | write |
//! | `volatile` | root | make files |
//! | `startup` | its user | read |
//! | preparations and releases | their user | read, in the job's group |
//! | tasks | their user | nothing |
//! | tasks in containers | root | write, in the job's group |
//!
//! The worker is root and other people's processes run beside it. So it writes into a task's
//! directory only before handing it to the task's user, or as that user.

use lote_keeper::protocol::wire::UnixCredentials;
use rustix::fs::Stat;
use rustix::process::Uid;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, lchown};
use std::path::Path;

pub use lote_keeper::launch::users::{acting_as, acting_with_groups};

/// The mode of a directory that the pool's users may read.
const GROUP_READABLE_MODE: u32 = 0o750;
/// The mode of a directory that is private to its user.
const PRIVATE_MODE: u32 = 0o700;
/// The mode of a directory in which all of the pool's users may write.
const SHARED_MODE: u32 = 0o2770;
/// The mode of a directory in which all users may create files, but not list them.
const VOLATILE_MODE: u32 = 0o1733;
const STICKY_BIT: u32 = 0o1000;
const SET_GROUP_ID_BIT: u32 = 0o2000;
const SUBDIRECTORY_MODE: u32 = 0o755;

/// The owner and permissions to give a directory tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TreeOwnership {
    user: u32,
    group: u32,
    mode: u32,
    subdirectory_mode: u32,
}

impl TreeOwnership {
    /// Returns the ownership for a process's directory. Members of the group `readers` may read the
    /// directory too.
    pub(crate) fn of_process(credentials: UnixCredentials, readers: Option<u32>) -> TreeOwnership {
        let user = credentials.user;
        let group = readers.unwrap_or(credentials.group);
        if readers.is_none() {
            let subdirectory_mode = SUBDIRECTORY_MODE;
            return TreeOwnership { user, group, mode: PRIVATE_MODE, subdirectory_mode };
        }

        // New files are closed to others, so they must inherit the group of the readers.
        TreeOwnership {
            user,
            group,
            mode: GROUP_READABLE_MODE | SET_GROUP_ID_BIT,
            subdirectory_mode: SUBDIRECTORY_MODE | SET_GROUP_ID_BIT,
        }
    }

    /// Returns the ownership for a container's directory, which the image's user accesses through
    /// the job's group.
    pub fn of_container(group: u32) -> TreeOwnership {
        TreeOwnership { user: 0, group, mode: SHARED_MODE, subdirectory_mode: SHARED_MODE }
    }
}

/// Returns the reason why dedicated task users could not work below this directory, if any.
pub(crate) fn find_obstacle(data_dir: &Path, probe_id: u32) -> Option<String> {
    let probe = data_dir.join(".owner");
    let chowned = File::create(&probe).and_then(|_| chown(&probe, Some(probe_id), Some(probe_id)));
    let _ = fs::remove_file(&probe);
    if let Err(error) = chowned {
        return Some(format!(
            "the worker cannot change the owner of files in its data folder: {error}"
        ));
    }

    let is_closed = |path: &&Path| {
        fs::metadata(path).is_ok_and(|metadata| metadata.permissions().mode() & 0o001 == 0)
    };
    // Skip the data directory, whose permissions the worker sets itself.
    let closed = data_dir.ancestors().skip(1).find(is_closed)?;
    Some(format!(
        "other users cannot enter `{0}`; run `chmod o+x {0}` to allow it",
        closed.display()
    ))
}

/// If `allow_traversal`, lets other users traverse the nodes' directory without listing it. Task
/// files and the cache stay closed to them.
pub(crate) fn set_host_permissions(data_dir: &Path, allow_traversal: bool) -> io::Result<()> {
    for (name, mode) in [("nodes", if allow_traversal { 0o711 } else { 0o700 }), ("chunks", 0o700)]
    {
        let path = data_dir.join(name);
        fs::create_dir_all(&path)?;
        set_mode(&path, mode)?;
    }
    if allow_traversal { set_mode(data_dir, 0o711) } else { Ok(()) }
}

/// Lets other users traverse a folder, without granting read permission.
pub fn allow_traversal(folder: &Path) -> io::Result<()> {
    set_mode(folder, fs::metadata(folder)?.permissions().mode() & 0o7777 | 0o001)
}

/// Opens a node's existing directories to the users of its pool. `has_people`: only a file's owner
/// may remove it from `shared`, or one person could replace a program that another runs.
pub(crate) fn set_node_permissions(root: &Path, group: u32, has_people: bool) -> io::Result<()> {
    if let Some(node) = root.parent() {
        set_mode(node, 0o711)?;
    }

    for (name, mode) in [
        ("shared", if has_people { SHARED_MODE | STICKY_BIT } else { SHARED_MODE }),
        ("volatile", VOLATILE_MODE),
    ] {
        let path = root.join(name);
        chown(&path, Some(0), Some(group))?;
        set_mode(&path, mode)?;
    }

    chown(root, Some(0), Some(group))?;
    set_mode(root, GROUP_READABLE_MODE)
}

/// Opens a node's directories to its operating system, whose root has the id `system_root`.
///
/// `sudo` and `su` replace a task's groups, so the node's root is open to all. The directory above
/// it, which tasks inside do not pass, keeps the machine's users out. Root inside owns no directory
/// above a task's own, and so cannot redirect the worker with a link.
pub(crate) fn set_system_permissions(root: &Path, system_root: u32, group: u32) -> io::Result<()> {
    for (name, owner, group, mode) in [
        ("..", 0, system_root, 0o710),
        (".", 0, group, SUBDIRECTORY_MODE),
        ("shared", system_root, group, SHARED_MODE),
        ("volatile", 0, group, VOLATILE_MODE),
    ] {
        let path = root.join(name);
        chown(&path, Some(owner), Some(group))?;
        set_mode(&path, mode)?;
    }
    Ok(())
}

/// Makes new files in a folder get its group, so that tasks can use what root in their system has
/// copied there. A folder that a task has replaced by a link or given away is left alone.
pub(crate) fn inherit_group(folder: &Path) -> io::Result<()> {
    let metadata = fs::symlink_metadata(folder)?;
    if !metadata.is_dir() || metadata.uid() != rustix::process::geteuid().as_raw() {
        return Ok(());
    }
    set_mode(folder, metadata.mode() | SET_GROUP_ID_BIT)
}

/// Creates a folder that only the members of `group` can enter.
pub(crate) fn create_group_dir(folder: &Path, group: u32) -> io::Result<()> {
    fs::create_dir_all(folder)?;
    chown(folder, None, Some(group))?;
    set_mode(folder, GROUP_READABLE_MODE)
}

fn set_mode(path: &Path, mode: u32) -> io::Result<()> {
    fs::set_permissions(path, Permissions::from_mode(mode))
}

/// Changes the owner of a tree, which no other user may be able to modify yet. The top directory,
/// which gives access, changes last.
pub(crate) fn chown_tree(tree: &Path, owner: TreeOwnership) -> io::Result<()> {
    let TreeOwnership { user, group, mode, subdirectory_mode } = owner;
    for entry in fs::read_dir(tree)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            chown_tree(&entry.path(), TreeOwnership { mode: subdirectory_mode, ..owner })?
        } else {
            lchown(entry.path(), Some(user), Some(group))?
        }
    }

    chown(tree, Some(user), Some(group))?;
    set_mode(tree, mode)
}

/// The user whose permissions apply to reads in a task's directory; `None` for the worker's user or
/// root.
pub(crate) fn reader_credentials(directory: &Stat) -> Option<UnixCredentials> {
    let user = directory.st_uid;
    let group = directory.st_gid;
    let is_other = rustix::process::geteuid().is_root() && user != Uid::ROOT.as_raw();
    is_other.then_some(UnixCredentials { user, group, also: group })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    const ALICE: UnixCredentials =
        UnixCredentials { user: 0x7000_0001, group: 0x7000_0009, also: 0x7000_0009 };
    const BOB: UnixCredentials =
        UnixCredentials { user: 0x7000_0002, group: 0x7000_0009, also: 0x7000_0009 };

    /// Only root can test other users' permissions. CI runs as root.
    #[test]
    #[ignore = "needs root"]
    fn a_tree_is_its_users() {
        let folder = tempfile::tempdir().unwrap();
        set_mode(folder.path(), 0o711).unwrap();
        let outside = folder.path().join("outside");
        fs::write(&outside, "x").unwrap();
        let task = folder.path().join("task");
        fs::create_dir_all(task.join("wd/data")).unwrap();
        fs::write(task.join("wd/data/file"), "x").unwrap();
        symlink(&outside, task.join("wd/link")).unwrap();
        chown_tree(&task, TreeOwnership::of_process(ALICE, None)).unwrap();
        assert_eq!(fs::metadata(&outside).unwrap().uid(), 0, "links are not followed");
        let file = task.join("wd/data/file");
        let append = || fs::OpenOptions::new().append(true).open(&file).map(drop);
        assert!(acting_as(ALICE, append).unwrap().is_ok());
        assert!(acting_as(BOB, || fs::read(&file)).unwrap().is_err());
        set_mode(&task, GROUP_READABLE_MODE).unwrap();
        assert!(acting_as(BOB, || fs::read(&file)).unwrap().is_ok());
        assert!(acting_as(BOB, append).unwrap().is_err());
        // The thread is root again.
        assert_eq!(rustix::process::geteuid(), Uid::ROOT);
        assert!(append().is_ok());
    }

    #[test]
    #[ignore = "needs root"]
    fn a_node_is_its_pools() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().join("nodes/n/root");
        for name in crate::disk::layout::NODE_DIRECTORIES {
            fs::create_dir_all(root.join(name)).unwrap();
        }
        set_host_permissions(folder.path(), true).unwrap();
        set_node_permissions(&root, ALICE.also, false).unwrap();
        let stranger = UnixCredentials { user: 0x7000_0003, group: 0x7000_0003, also: 0x7000_0003 };
        let writes =
            |who, place: &str| acting_as(who, || fs::write(root.join(place), "x")).unwrap().is_ok();
        assert!(writes(ALICE, "shared/x") && writes(ALICE, "volatile/x"));
        assert!(!writes(ALICE, "workitems/x") && !writes(ALICE, "applications/x"));
        assert!(!writes(stranger, "shared/y") && !writes(stranger, "volatile/y"));
        let lists =
            |place: &Path| acting_as(ALICE, || fs::read_dir(place).map(drop)).unwrap().is_ok();
        assert!(
            lists(&root) && !lists(&root.join("volatile")) && !lists(&folder.path().join("nodes"))
        );
        // No other user needs access if tasks run as the worker.
        set_host_permissions(folder.path(), false).unwrap();
        assert!(!lists(&root) && !lists(&folder.path().join("chunks")));
    }

    #[test]
    #[ignore = "needs root"]
    fn a_closed_folder_is_named() {
        let folder = tempfile::tempdir().unwrap();
        let inner = folder.path().join("data");
        fs::create_dir(&inner).unwrap();
        set_mode(folder.path(), 0o700).unwrap();
        let said = find_obstacle(&inner, ALICE.user).unwrap();
        assert!(said.contains(&format!("chmod o+x {}", folder.path().display())), "{said}");
        set_mode(folder.path(), 0o711).unwrap();
        assert_eq!(find_obstacle(&inner, ALICE.user), None);
    }
}

//! Lets an operator free space on a worker's disk, even if the disk is too full for anything to
//! run.

use crate::attempt::packages;
use crate::disk::safe_open::open_beneath;
use crate::machine::podman;
use lote_keeper::remove_tree::remove_in;
use rustix::fs::{AtFlags, FileType, OFlags, ftruncate, statat};
use std::ffi::{CString, OsStr};
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The directories of all nodes below a data folder: of `lote worker`, or of the workers of `lote
/// up`.
pub(super) fn node_directories(data_dir: &Path) -> Vec<PathBuf> {
    let children = |folder: PathBuf| {
        fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
    };
    let workers = children(data_dir.join("workers")).chain([data_dir.to_owned()]);
    workers.flat_map(|worker| children(worker.join("nodes"))).collect()
}

fn node_roots(data_dir: &Path) -> Vec<PathBuf> {
    node_directories(data_dir).iter().map(|node| node.join("root")).collect()
}

/// Removes the leftovers of package installations that a worker's exit interrupted.
pub fn clear_unfinished(data_dir: &Path) {
    node_roots(data_dir).iter().for_each(|root| packages::clear_unfinished(root));
}

/// Removes a file or folder of a task, or an application package, and frees its space at once, even
/// if a process has it open.
pub fn remove(data_dir: &Path, path: &Path) -> io::Result<()> {
    let refused = || {
        let message = format!(
            "`{}` does not belong to a task or a package under {}",
            path.display(),
            data_dir.display()
        );
        io::Error::new(io::ErrorKind::InvalidInput, message)
    };

    let parent = path.parent().ok_or_else(refused)?;
    let name = path.file_name().ok_or_else(refused)?;
    let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
    let path = parent.canonicalize()?.join(name);

    let roots = node_roots(&data_dir.canonicalize()?);
    let root = roots.iter().find(|root| path.starts_with(root)).ok_or_else(refused)?;
    let relative = path.strip_prefix(root).map_err(|_| refused())?;
    // The top-level directories are part of every node and must stay.
    let parent =
        relative.parent().filter(|parent| !parent.as_os_str().is_empty()).ok_or_else(refused)?;

    let parent =
        open_beneath(File::open(root)?.as_fd(), parent, OFlags::RDONLY | OFlags::DIRECTORY)?;
    podman::delete_reclaiming(&path, || truncate_and_remove(&parent, name))
}

fn truncate_and_remove(parent: &OwnedFd, name: &OsStr) -> io::Result<()> {
    let stat = statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)?;
    if FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile {
        let file =
            open_beneath(parent.as_fd(), Path::new(name), OFlags::WRONLY | OFlags::NOFOLLOW)?;
        ftruncate(file, 0)?;
    }

    Ok(remove_in(parent.as_fd(), &CString::new(name.as_bytes())?)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_tasks_and_packages_have_is_removed() {
        let data_dir = tempfile::tempdir().unwrap();
        let root = data_dir.path().join("workers/0/nodes/n/root");
        let task = root.join("workitems/j/job-1/t/wd");
        fs::create_dir_all(&task).unwrap();
        fs::create_dir_all(root.join("applications/big/.1.new")).unwrap();
        fs::write(root.join("applications/big/.1.new/zeros"), "0").unwrap();
        fs::write(task.join("out.bin"), "much").unwrap();
        fs::write(data_dir.path().join("account.json"), "{}").unwrap();
        std::os::unix::fs::symlink(data_dir.path(), task.join("up")).unwrap();
        let open = File::open(task.join("out.bin")).unwrap();
        remove(data_dir.path(), &task.join("out.bin")).unwrap();
        assert_eq!((task.join("out.bin").exists(), open.metadata().unwrap().len()), (false, 0));
        for kept in [
            data_dir.path().join("account.json"),
            root.join("workitems"),
            task.join("up/account.json"),
        ] {
            let refused = remove(data_dir.path(), &kept).unwrap_err().to_string();
            assert!(refused.contains("does not belong to a task or a package"), "{refused}");
            assert!(kept.exists());
        }
        clear_unfinished(data_dir.path());
        assert!(
            !root.join("applications/big/.1.new").exists()
                && root.join("applications/big").exists()
        );
    }
}

//! Recognises the files of a project that lie in a task's scratch folder although the task has not
//! written them. Blocking.
//!
//! The overlay copies a file up as soon as a task opens it for writing, as SQLite does for a query,
//! or changes its mode. Such a copy keeps the file's time, which even a write of equal bytes
//! changes. `--share` must not expose it. `--store` treats it like any other file, because a result
//! that `tar` or `cp -p` has written looks the same.
//!
//! While the task runs, a link in its history folder leads to the unpacked project, so that the
//! copies can be hidden. When it has ended, the copies are removed, and then the link.

use super::staging_folder::Stage;
use super::upper_layer::{LayerEntry, UpperLayer, is_unreadable};
use crate::disk::layout::TaskLayout;
use lote_shared::snapshots::index::{EntryContent, as_path, join, split};
use rustix::fs::{AtFlags, OFlags, unlinkat};
use std::fs::{self, DirBuilder, File, Metadata};
use std::io::{self, ErrorKind, Read};
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, symlink};
use std::path::Path;

/// The stage's link to the unpacked project. The task's link leads through it, and so says to which
/// attempt it belongs.
const STAGE_LINK: &str = "project";

/// The project beneath a task's scratch folder.
pub(crate) struct ProjectBeneath {
    task: TaskLayout,
    link: Metadata,
    /// `None` if the project is gone although copies may remain, as after a power failure.
    files: Option<UpperLayer>,
}

impl ProjectBeneath {
    /// Records the project of an attempt. Must precede the mount.
    pub(super) fn record(task: &TaskLayout, stage: &Stage, files: &Path) -> io::Result<()> {
        let link = task.project_link();
        DirBuilder::new().recursive(true).mode(0o700).create(link.with_file_name(""))?;

        replace_link(files, &stage.0.join(STAGE_LINK))?;
        replace_link(&stage.0.join(STAGE_LINK), &link)
    }

    /// Returns `None` if the scratch folder can have no copies.
    pub fn of(task: &TaskLayout) -> io::Result<Option<ProjectBeneath>> {
        let path = task.project_link();
        let Some(link) = if_exists(path.symlink_metadata())? else { return Ok(None) };

        let files = if_exists(UpperLayer::at(&path))?;
        Ok(Some(ProjectBeneath { task: task.clone(), link, files }))
    }

    /// Whether an open file of the task has to be hidden. Its bytes are not compared, because a
    /// listing asks about every file; a file that differs appears when the task has ended.
    pub fn may_be_copy(&self, file: BorrowedFd<'_>) -> io::Result<bool> {
        // The requested path may have led through links.
        let path = fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()))?;
        let working_dir = TaskLayout { directory: self.task.directory.canonicalize()? }.working();
        let Ok(relative) = path.strip_prefix(working_dir) else { return Ok(false) };

        let file = File::from(file.try_clone_to_owned()?).metadata()?;
        if !file.is_file() {
            return Ok(false);
        }
        // A copy that has just been removed no longer has its path.
        if file.nlink() == 0 {
            return Ok(true);
        }

        let Some(project) = &self.files else {
            return Ok(file.modified()? < self.link.modified()?);
        };
        let original = project.look_up(relative.as_os_str().as_bytes());
        Ok(matches!(original, Ok(LayerEntry::Upper(original)) if looks_equal(&file, &original)))
    }

    /// Removes the copies of an ended attempt, unless a later attempt has taken over its directory.
    pub(super) fn remove_copies(task: &TaskLayout, stage: &Stage) -> io::Result<()> {
        let link = task.project_link();
        let is_own = || fs::read_link(&link).is_ok_and(|to| to == stage.0.join(STAGE_LINK));
        let Some(project) = ProjectBeneath::of(task)? else { return Ok(()) };
        let scratch = project.open_scratch()?;
        if !is_own() {
            return Ok(());
        }

        for path in project.find_in(&scratch)? {
            let (folder, name) = split(&path);
            unlinkat(scratch.open(folder, OFlags::DIRECTORY)?, as_path(name), AtFlags::empty())?;
        }
        if is_own() { fs::remove_file(&link) } else { Ok(()) }
    }

    /// Follows no link, because the task could have put one to the user's own folder there.
    fn open_scratch(&self) -> io::Result<UpperLayer> {
        UpperLayer::without_link(&self.task.working())
    }

    /// Enters only the folders that both sides have, and so follows no link.
    fn find_in(&self, scratch: &UpperLayer) -> io::Result<Vec<Vec<u8>>> {
        let project = self.files.as_ref().ok_or(ErrorKind::NotFound)?;
        let mut copies = Vec::new();
        let mut pending = vec![Vec::new()];

        while let Some(folder) = pending.pop() {
            for name in if_readable(scratch.names(&folder))?.unwrap_or_default() {
                let path = join(&folder, &name);
                let LayerEntry::Upper(original) = project.look_up(&path)? else { continue };
                let LayerEntry::Upper(entry) = scratch.look_up(&path)? else { continue };

                if entry.is_dir() && original.is_dir() {
                    pending.push(path);
                } else if looks_equal(&entry, &original) {
                    let content = |layer: &UpperLayer| {
                        EntryContent::of_file(layer.file(&path)?.take(original.len() + 1))
                    };
                    if if_readable(content(scratch))? == Some(content(project)?) {
                        copies.push(path);
                    }
                }
            }
        }
        Ok(copies)
    }
}

fn looks_equal(file: &Metadata, original: &Metadata) -> bool {
    let outline = |file: &Metadata| (file.len(), file.mtime(), file.mtime_nsec());
    file.is_file() && original.is_file() && outline(file) == outline(original)
}

fn replace_link(target: &Path, link: &Path) -> io::Result<()> {
    if_exists(fs::remove_file(link))?;
    symlink(target, link)
}

fn if_exists<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        outcome => outcome.map(Some),
    }
}

/// What the worker cannot read is neither served nor stored.
fn if_readable<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error) if is_unreadable(&error) => Ok(None),
        outcome => if_exists(outcome),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::AsFd;
    use std::time::{Duration, UNIX_EPOCH};

    const NAMES: [&str; 5] = ["db/copy", "edited", "rewritten", "new", "link/copy"];

    struct StartedTask {
        base: tempfile::TempDir,
        task: TaskLayout,
        stage: Stage,
    }

    fn write(path: &Path, text: &str, is_old: bool) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
        if is_old {
            File::open(path).unwrap().set_modified(UNIX_EPOCH + Duration::from_secs(9)).unwrap();
        }
    }

    impl StartedTask {
        fn new() -> StartedTask {
            let base = tempfile::tempdir().unwrap();
            let task = TaskLayout { directory: base.path().join("root/workitems/j/job-1/1") };
            let stage = Stage(base.path().join("stage"));
            let project = base.path().join("project");
            for name in ["db/copy", "edited", "rewritten"] {
                write(&project.join(name), "old", true);
            }
            fs::create_dir(&stage.0).unwrap();
            ProjectBeneath::record(&task, &stage, &project).unwrap();

            write(&task.working().join("db/copy"), "old", true);
            write(&task.working().join("edited"), "new", true);
            write(&task.working().join("rewritten"), "old", false);
            write(&task.working().join("new"), "old", false);
            symlink("db", task.working().join("link")).unwrap();
            StartedTask { base, task, stage }
        }

        fn served(&self) -> Vec<&'static str> {
            let project = ProjectBeneath::of(&self.task).unwrap();
            let is_served = |name: &&str| {
                let Ok(file) = File::open(self.task.working().join(name)) else { return false };
                project.as_ref().is_none_or(|project| !project.may_be_copy(file.as_fd()).unwrap())
            };
            NAMES.into_iter().filter(is_served).collect()
        }
    }

    #[test]
    fn a_copy_has_the_time_and_the_bytes_of_the_projects_file() {
        let started = StartedTask::new();
        let project = ProjectBeneath::of(&started.task).unwrap().unwrap();
        assert_eq!(project.find_in(&project.open_scratch().unwrap()).unwrap(), [b"db/copy"]);
        assert_eq!(started.served(), ["rewritten", "new"]);

        ProjectBeneath::remove_copies(&started.task, &started.stage).unwrap();
        assert_eq!(started.served(), ["edited", "rewritten", "new"]);
    }

    #[test]
    fn copies_stay_hidden_when_the_project_is_gone() {
        let started = StartedTask::new();
        started.stage.remove();

        assert!(ProjectBeneath::remove_copies(&started.task, &started.stage).is_err());
        assert_eq!(started.served(), ["rewritten", "new"]);
    }

    #[test]
    fn only_the_attempts_own_scratch_folder_loses_files() {
        let started = StartedTask::new();
        let earlier = Stage(started.base.path().join("earlier"));
        ProjectBeneath::remove_copies(&started.task, &earlier).unwrap();
        assert!(started.task.working().join("db/copy").exists());

        let users_folder = started.base.path().join("home");
        fs::rename(started.task.working(), &users_folder).unwrap();
        symlink(&users_folder, started.task.working()).unwrap();
        assert!(ProjectBeneath::remove_copies(&started.task, &started.stage).is_err());
        assert!(users_folder.join("db/copy").exists());
    }
}

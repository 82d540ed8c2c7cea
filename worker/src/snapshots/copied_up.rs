//! Recognises the files of a project that lie in a task's scratch folder although the task has not
//! written them. Blocking.
//!
//! The overlay copies a file up as soon as a task opens it for writing, as SQLite does for a query,
//! or changes its mode. Such a copy keeps the file's time, which even a write of equal bytes
//! changes. `--share` must not expose it. But a result that `tar` or `cp -p` has written looks the
//! same, so the file stays, the job's owner can read it, and `--store` treats it like any other.
//!
//! While the task runs, a link in its history folder leads to the unpacked project, so that the
//! copies can be hidden. When it has ended, a durable list of the copies takes the link's place. If
//! that fails, the link stays, and so the copies stay hidden.
//!
//! The files of `--folder` are hidden by the same list, as long as the task leaves them unchanged.
//! Until they are listed, their archive is in the scratch folder, and hides all files there.

use super::staging_folder::Stage;
use super::upper_layer::{LayerEntry, UpperLayer, is_unreadable};
use crate::disk::layout::TaskLayout;
use lote_shared::atomic_file;
use lote_shared::snapshots::index::{EntryContent, as_path, join};
use lote_types::spec::process::TREE_FILE;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, Metadata};
use std::io::{self, ErrorKind, Read};
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, symlink};
use std::path::Path;
use std::sync::Arc;

/// The stage's link to the unpacked project. The task's link leads through it, and so says to which
/// attempt it belongs.
const STAGE_LINK: &str = "project";
const LIST_BYTES_MAX: u64 = 256 << 20;

/// The results of [`list_entry`] for all copies of a task. On the disk, each ends with a zero byte.
type CopyList = BTreeSet<Vec<u8>>;

/// Reads what is known about the copies of tasks. Serves one request.
#[derive(Default)]
pub(crate) struct CopyFinder {
    /// A listing asks about the same task many times in a row.
    last_list: Mutex<Option<(TaskLayout, Arc<CopyList>)>>,
}

impl CopyFinder {
    /// Returns `None` if the task's scratch folder has no copies.
    pub fn copies_of(&self, task: &TaskLayout) -> io::Result<Option<TaskCopies>> {
        // The link and the archive go only after the list has been written, so they are looked up
        // first.
        let has_archive = task.working().join(TREE_FILE).symlink_metadata().is_ok();
        let evidence = match ProjectBeneath::of(task)? {
            Some(project) => Some(CopyEvidence::Project(Box::new(project))),
            None if has_archive => Some(CopyEvidence::Archive),
            None => self.list_of(task)?.map(CopyEvidence::List),
        };
        Ok(evidence.map(|evidence| TaskCopies { task: task.clone(), evidence }))
    }

    fn list_of(&self, task: &TaskLayout) -> io::Result<Option<Arc<CopyList>>> {
        let mut last_list = self.last_list.lock();
        if let Some((_, list)) = last_list.as_ref().filter(|(listed, _)| listed == task) {
            return Ok(Some(Arc::clone(list)));
        }

        let Some(list) = if_exists(read_list(&task.project_copies()))? else { return Ok(None) };
        let list = Arc::new(list);
        *last_list = Some((task.clone(), Arc::clone(&list)));
        Ok(Some(list))
    }
}

/// The copies in one task's scratch folder.
pub(crate) struct TaskCopies {
    task: TaskLayout,
    evidence: CopyEvidence,
}

enum CopyEvidence {
    Project(Box<ProjectBeneath>),
    Archive,
    List(Arc<CopyList>),
}

impl TaskCopies {
    /// Whether an open file of the task has to be hidden.
    pub fn may_include(&self, file: BorrowedFd<'_>) -> io::Result<bool> {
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

        let relative = relative.as_os_str().as_bytes();
        match &self.evidence {
            CopyEvidence::Project(project) => project.may_have(relative, &file),
            CopyEvidence::Archive => Ok(true),
            CopyEvidence::List(list) => Ok(list.contains(&list_entry(relative, &file))),
        }
    }
}

/// Lists the files of `--folder`, before the task can enter its scratch folder.
pub(crate) fn list_unpacked<'a>(
    task: &TaskLayout,
    paths: impl Iterator<Item = &'a [u8]>,
) -> io::Result<()> {
    let working_dir = task.working();
    let mut copies = CopyList::new();
    for path in paths {
        copies.insert(list_entry(path, &working_dir.join(as_path(path)).symlink_metadata()?));
    }

    let list = task.project_copies();
    DirBuilder::new().recursive(true).mode(0o700).create(list.with_file_name(""))?;
    write_list(&list, &copies)
}

/// The time keeps a list from hiding what a later attempt writes under the same name.
fn list_entry(path: &[u8], file: &Metadata) -> Vec<u8> {
    [format!("{}.{:09} ", file.mtime(), file.mtime_nsec()).as_bytes(), path].concat()
}

fn read_list(path: &Path) -> io::Result<CopyList> {
    let mut bytes = Vec::new();
    File::open(path)?.take(LIST_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > LIST_BYTES_MAX {
        return Err(ErrorKind::FileTooLarge.into());
    }
    Ok(bytes.split(|byte| *byte == 0).map(<[u8]>::to_vec).collect())
}

/// Most tasks have no copies, and need no list.
fn write_list(path: &Path, list: &CopyList) -> io::Result<()> {
    if list.is_empty() {
        return if_exists(fs::remove_file(path)).map(drop);
    }

    let bytes: Vec<u8> = list.iter().flat_map(|entry| entry.iter().copied().chain([0])).collect();
    if bytes.len() as u64 > LIST_BYTES_MAX {
        return Err(ErrorKind::FileTooLarge.into());
    }

    atomic_file::replace(path, &bytes, atomic_file::OWNER_ONLY)
}

/// The project beneath a task's scratch folder.
pub(super) struct ProjectBeneath {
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

    /// Returns `None` if the task has no project, or if its copies have been listed.
    fn of(task: &TaskLayout) -> io::Result<Option<ProjectBeneath>> {
        let path = task.project_link();
        let Some(link) = if_exists(path.symlink_metadata())? else { return Ok(None) };

        let files = if_exists(UpperLayer::at(&path))?;
        Ok(Some(ProjectBeneath { task: task.clone(), link, files }))
    }

    /// Does not compare the bytes, because a listing asks about every file. A file that differs
    /// appears when the task has ended.
    fn may_have(&self, path: &[u8], file: &Metadata) -> io::Result<bool> {
        let Some(project) = &self.files else {
            return Ok(file.modified()? < self.link.modified()?);
        };
        let original = project.look_up(path);
        Ok(matches!(original, Ok(LayerEntry::Upper(original)) if looks_equal(file, &original)))
    }

    /// Lists the copies of an ended attempt, unless a later attempt has taken over its directory.
    pub(super) fn list_copies(task: &TaskLayout, stage: &Stage) -> io::Result<()> {
        let link = task.project_link();
        let is_own = || fs::read_link(&link).is_ok_and(|to| to == stage.0.join(STAGE_LINK));
        let Some(project) = ProjectBeneath::of(task)? else { return Ok(()) };
        let scratch = project.open_scratch()?;
        if !is_own() {
            return Ok(());
        }

        let copies = project.find_in(&scratch)?;
        if is_own() {
            write_list(&task.project_copies(), &copies)?;
        }
        if is_own() { fs::remove_file(&link) } else { Ok(()) }
    }

    /// Follows no link, because the task could have put one to the user's own folder there.
    fn open_scratch(&self) -> io::Result<UpperLayer> {
        UpperLayer::without_link(&self.task.working())
    }

    /// Enters only the folders that both sides have, and so follows no link.
    fn find_in(&self, scratch: &UpperLayer) -> io::Result<CopyList> {
        let project = self.files.as_ref().ok_or(ErrorKind::NotFound)?;
        let mut copies = CopyList::new();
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
                        copies.insert(list_entry(&path, &entry));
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
            let copies = CopyFinder::default().copies_of(&self.task).unwrap().unwrap();
            let is_served = |name: &&str| {
                let Ok(file) = File::open(self.task.working().join(name)) else { return false };
                !copies.may_include(file.as_fd()).unwrap()
            };
            NAMES.into_iter().filter(is_served).collect()
        }
    }

    #[test]
    fn a_copy_has_the_time_and_the_bytes_of_the_projects_file() {
        let started = StartedTask::new();
        assert_eq!(started.served(), ["rewritten", "new"]);

        ProjectBeneath::list_copies(&started.task, &started.stage).unwrap();
        started.stage.remove();
        assert_eq!(started.served(), ["edited", "rewritten", "new"]);
        assert!(started.task.working().join("db/copy").exists());

        write(&started.task.working().join("db/copy"), "a later attempt's", false);
        assert_eq!(started.served(), NAMES);
    }

    #[test]
    fn the_files_of_a_sent_folder_are_hidden_until_the_task_writes_them() {
        let started = StartedTask::new();
        let working_dir = started.task.working();
        fs::remove_file(started.task.project_link()).unwrap();
        write(&working_dir.join(TREE_FILE), "", false);
        assert!(started.served().is_empty());

        list_unpacked(&started.task, ["db/copy", "edited"].map(str::as_bytes).into_iter()).unwrap();
        fs::remove_file(working_dir.join(TREE_FILE)).unwrap();
        write(&working_dir.join("edited"), "by the task", false);
        assert_eq!(started.served(), ["edited", "rewritten", "new"]);
    }

    #[test]
    fn copies_stay_hidden_when_the_project_is_gone() {
        let started = StartedTask::new();
        started.stage.remove();

        assert!(ProjectBeneath::list_copies(&started.task, &started.stage).is_err());
        assert_eq!(started.served(), ["rewritten", "new"]);
    }

    #[test]
    fn copies_stay_hidden_if_their_list_cannot_be_written() {
        let started = StartedTask::new();
        fs::create_dir(started.task.project_copies()).unwrap();

        assert!(ProjectBeneath::list_copies(&started.task, &started.stage).is_err());
        started.stage.remove();
        assert_eq!(started.served(), ["rewritten", "new"]);
    }

    #[test]
    fn only_the_attempts_own_scratch_folder_is_listed() {
        let started = StartedTask::new();
        let earlier = Stage(started.base.path().join("earlier"));
        ProjectBeneath::list_copies(&started.task, &earlier).unwrap();
        assert!(started.task.project_link().is_symlink());

        let users_folder = started.base.path().join("home");
        fs::rename(started.task.working(), &users_folder).unwrap();
        symlink(&users_folder, started.task.working()).unwrap();
        assert!(ProjectBeneath::list_copies(&started.task, &started.stage).is_err());
        assert!(!started.task.project_copies().exists());
    }
}

//! The packed tasks of a node: finds, reads and deletes their files (`files-and-storage.md` §6).
//!
//! A job's [packs](super::pack_format) lie beside its task directories in `.packs`, a name that no
//! task can have. The packs are the only record of which tasks are packed; the indexes of a few
//! jobs are cached. A real directory hides a packed directory of the same name.
//!
//! Small jobs share the packs in `workitems/.packs`, which name each task by its path from
//! `workitems`. The directories of these jobs exist only as parts of those names.

use super::TASK_DEPTH;
use super::pack_format::{self, PackSlot, PackedItem};
use super::packing::UnpackedTask;
use crate::disk::layout::safe_relative_path;
use lote_types::protocol::files::Error;
use parking_lot::{Mutex, RwLock};
use rustix::fs::OFlags;
use smol_str::SmolStr;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

pub const PACKS_FOLDER: &str = ".packs";
/// The directory of all jobs.
pub const JOBS_FOLDER: &str = "workitems";
/// The number of jobs whose index is cached in memory.
const INDEXES_MAX: usize = 4;

/// A path in a task's directory, or that directory itself.
#[derive(Debug, PartialEq, Eq)]
pub struct TaskPath {
    /// The job's directory, relative to the node's root.
    job: PathBuf,
    task: String,
    relative: String,
}

impl TaskPath {
    pub fn parse(path: &str) -> Option<TaskPath> {
        let path = safe_relative_path(path).filter(|path| path.starts_with(JOBS_FOLDER))?;
        let mut names = path.iter();
        let job = names.by_ref().take(TASK_DEPTH - 1).collect();
        let task = names.next()?.to_str()?.to_owned();
        Some(TaskPath { job, task, relative: names.as_path().to_str()?.to_owned() })
    }

    /// The places where the task may be packed, each as the directory of the packs and the task's
    /// name there.
    fn locations(&self) -> [(&Path, String); 2] {
        let shared = self.job.strip_prefix(JOBS_FOLDER).unwrap_or(&self.job).join(&self.task);
        [
            (&self.job, self.task.clone()),
            (Path::new(JOBS_FOLDER), shared.to_string_lossy().into_owned()),
        ]
    }

    /// Returns an item's name relative to this path, if the item is below it.
    fn relative_name<'a>(&self, item: &'a PackedItem) -> Option<&'a str> {
        let rest = item.name.strip_prefix(&self.relative)?;
        if self.relative.is_empty() {
            Some(rest).filter(|rest| !rest.is_empty())
        } else {
            rest.strip_prefix('/')
        }
    }
}

/// The packs of one job.
#[derive(Debug)]
pub(super) struct PackIndex {
    folder: PathBuf,
    /// How many directories, from `folder` upwards, are deleted with the last pack.
    own_directories: usize,
    /// Each task's pack number and slot.
    tasks: BTreeMap<SmolStr, (u32, PackSlot)>,
    /// How many tasks each pack still has.
    counts: BTreeMap<u32, usize>,
}

impl PackIndex {
    fn load(folder: PathBuf, own_directories: usize) -> io::Result<PackIndex> {
        let numbers: BTreeSet<u32> = match fs::read_dir(&folder) {
            Ok(entries) => {
                entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok()).collect()
            }
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                BTreeSet::new()
            }
            Err(error) => return Err(error),
        };

        let mut index =
            PackIndex { folder, own_directories, tasks: BTreeMap::new(), counts: BTreeMap::new() };
        for number in numbers {
            index.register_pack(number, pack_format::tasks(&index.open(number, false)?)?)?;
        }
        Ok(index)
    }

    fn path(&self, number: u32) -> PathBuf {
        self.folder.join(number.to_string())
    }

    /// Opens a pack without following symlinks or blocking: a task that runs as the worker could
    /// put a symlink or pipe at its path.
    fn open(&self, number: u32, is_new: bool) -> io::Result<File> {
        let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
        OpenOptions::new()
            .read(true)
            .write(true)
            .create_new(is_new)
            .mode(0o600)
            .custom_flags(flags)
            .open(self.path(number))
    }

    /// Adds a pack's tasks to the index, and erases their copies in earlier packs.
    fn register_pack(&mut self, number: u32, tasks: Vec<(SmolStr, PackSlot)>) -> io::Result<()> {
        if tasks.is_empty() {
            return fs::remove_file(self.path(number));
        }

        self.counts.insert(number, tasks.len());
        for (task, slot) in tasks {
            self.erase(&task)?;
            self.tasks.insert(task, (number, slot));
        }
        Ok(())
    }

    /// Writes a new pack. It is on the disk when this returns, since the directories of its tasks
    /// are removed next.
    pub fn add(&mut self, bytes: &[u8], tasks: Vec<(SmolStr, PackSlot)>) -> io::Result<()> {
        match DirBuilder::new().mode(0o700).create(&self.folder) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }

        let number = self.counts.last_key_value().map_or(1, |(last, _)| last.saturating_add(1));
        let mut file = self.open(number, true)?;
        let mut folders = self.folder.ancestors().take(2);
        let written = file.write_all(bytes).and_then(|()| file.sync_all());
        if let Err(error) =
            written.and_then(|()| folders.try_for_each(|folder| File::open(folder)?.sync_all()))
        {
            self.remove_pack(number)?;
            return Err(error);
        }

        self.register_pack(number, tasks)
    }

    fn items(&self, task: &str) -> io::Result<Vec<PackedItem>> {
        let Some((number, slot)) = self.tasks.get(task) else { return Ok(Vec::new()) };
        slot.read(&self.open(*number, false)?, task)
    }

    /// The names that begin with `prefix`.
    fn names_with_prefix<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a SmolStr> {
        self.tasks
            .range(SmolStr::from(prefix)..)
            .map(|(name, _)| name)
            .take_while(move |name| name.starts_with(prefix))
    }

    pub fn erase(&mut self, task: &str) -> io::Result<()> {
        let Some((number, slot)) = self.tasks.remove(task) else { return Ok(()) };
        let remaining = self.counts.entry(number).or_insert(1);
        *remaining -= 1;
        if *remaining > 0 {
            slot.rewrite(&self.open(number, false)?, task, &[])
        } else {
            self.remove_pack(number)
        }
    }

    /// Deletes a pack. Deleting a job's last pack also deletes the job's empty directories, as
    /// deleting its last task does.
    fn remove_pack(&mut self, number: u32) -> io::Result<()> {
        self.counts.remove(&number);
        fs::remove_file(self.path(number))?;
        let _ = self.folder.ancestors().take(self.own_directories).try_for_each(fs::remove_dir);
        Ok(())
    }
}

/// The packs of one node. All methods block.
#[derive(Debug)]
pub struct Packs {
    pub(super) root: PathBuf,
    /// Write-locked while directories move into a pack, and read-locked otherwise, so that no
    /// reader sees a half-moved task.
    pub(super) moving: RwLock<()>,
    /// The ids of the jobs that are to be packed.
    pub(super) jobs_to_pack: Mutex<BTreeSet<SmolStr>>,
    /// The directories of small jobs, waiting until there are enough for a shared pack.
    pub(super) small_job_tasks: Mutex<Vec<UnpackedTask>>,
    /// The cached indexes, most recently used first.
    indexes: Mutex<VecDeque<PackIndex>>,
}

/// For a path above the task directories, returns the prefix of its tasks' names in the shared
/// packs.
fn shared_prefix(path: &str) -> Option<String> {
    let path = safe_relative_path(path).filter(|path| path.iter().count() < TASK_DEPTH)?;
    path.strip_prefix(JOBS_FOLDER)
        .ok()?
        .iter()
        .map(|name| Some(format!("{}/", name.to_str()?)))
        .collect()
}

fn map_io_error(error: io::Error) -> Error {
    if error.kind() == ErrorKind::NotFound { Error::NotFound } else { Error::Io(error.to_string()) }
}

impl Packs {
    pub fn new(root: PathBuf) -> Packs {
        Packs {
            root,
            moving: RwLock::default(),
            jobs_to_pack: Mutex::default(),
            small_job_tasks: Mutex::default(),
            indexes: Mutex::default(),
        }
    }

    /// Calls `work` with the index of the job directory `job` (relative to the node's root). An
    /// error drops the cached index.
    pub(super) fn with_index<T>(
        &self,
        job: &Path,
        work: impl FnOnce(&mut PackIndex) -> io::Result<T>,
    ) -> io::Result<T> {
        let folder = self.root.join(job).join(PACKS_FOLDER);
        let mut indexes = self.indexes.lock();
        let cached = indexes
            .iter()
            .position(|index| index.folder == folder)
            .and_then(|position| indexes.remove(position));

        // Discard the cached index if its folder is gone: an operator or a file request may have
        // removed the job's directory.
        let mut index = cached
            .filter(|_| folder.exists())
            .map_or_else(|| PackIndex::load(folder, job.iter().count()), Ok)?;

        let result = work(&mut index)?;
        if !index.tasks.is_empty() {
            indexes.push_front(index);
            indexes.truncate(INDEXES_MAX);
        }
        Ok(result)
    }

    /// Calls `work` with the index that lists the task, and the task's name in that index.
    fn with_task<T>(
        &self,
        path: &TaskPath,
        work: impl Fn(&mut PackIndex, &str) -> io::Result<T>,
    ) -> Result<T, Error> {
        for (directory, name) in path.locations() {
            let found = self.with_index(directory, |index| {
                index.tasks.contains_key(name.as_str()).then(|| work(index, &name)).transpose()
            });
            if let Some(found) = found.map_err(map_io_error)? {
                return Ok(found);
            }
        }
        Err(Error::NotFound)
    }

    /// Returns the names of at most `limit` tasks below `path` in the shared packs, relative to
    /// `path`.
    pub(super) fn shared_below(&self, path: &str, limit: usize) -> Result<Vec<SmolStr>, Error> {
        let Some(prefix) = shared_prefix(path) else { return Ok(Vec::new()) };
        let names = |index: &mut PackIndex| {
            Ok(index
                .names_with_prefix(&prefix)
                .take(limit)
                .map(|name| name[prefix.len()..].into())
                .collect())
        };
        self.with_index(Path::new(JOBS_FOLDER), names).map_err(map_io_error)
    }

    /// Returns all items of the task that contains `path`, and the index of the item at `path`.
    fn find(&self, path: &TaskPath) -> Result<(Vec<PackedItem>, usize), Error> {
        if fs::symlink_metadata(self.root.join(&path.job).join(&path.task)).is_ok() {
            return Err(Error::NotFound);
        }
        let items = self.with_task(path, |index, name| index.items(name))?;
        let position =
            items.iter().position(|item| item.name == path.relative).ok_or(Error::NotFound)?;
        Ok((items, position))
    }

    pub(super) fn item(&self, path: &str) -> Result<PackedItem, Error> {
        // A packed small job has no directory of its own, so report the properties of its first
        // task's directory.
        let first_task = self.shared_below(path, 1)?.pop().map(|task| format!("{path}/{task}"));
        let (mut items, position) = self.find(
            &TaskPath::parse(first_task.as_deref().unwrap_or(path)).ok_or(Error::NotFound)?,
        )?;
        Ok(items.swap_remove(position))
    }

    /// Lists a packed directory's entries as pairs of name and is-directory flag.
    pub(super) fn children(&self, path: &str) -> Result<Vec<(String, bool)>, Error> {
        if !self.shared_below(path, 1)?.is_empty() {
            // Return nothing: the caller adds the entries from the shared packs, as it does for a
            // real directory.
            return Ok(Vec::new());
        }

        let path = TaskPath::parse(path).ok_or(Error::NotFound)?;
        let (items, _) = Some(self.find(&path)?)
            .filter(|(items, position)| items[*position].properties.directory)
            .ok_or(Error::NotFound)?;

        let child = |item| {
            Some((
                path.relative_name(item).filter(|rest| !rest.contains('/'))?.to_owned(),
                item.properties.directory,
            ))
        };
        Ok(items.iter().filter_map(child).collect())
    }

    /// The ids of the packed tasks in a job's directory.
    pub(super) fn tasks(&self, job: &Path) -> Result<Vec<SmolStr>, Error> {
        self.with_index(job, |index| Ok(index.tasks.keys().cloned().collect()))
            .map_err(map_io_error)
    }

    pub(super) fn delete(&self, path: &str, recursive: bool) -> Result<(), Error> {
        if !self.shared_below(path, 1)?.is_empty() {
            return self.erase(path).map_err(map_io_error);
        }

        let path = TaskPath::parse(path).ok_or(Error::NotFound)?;
        let (items, _) = self.find(&path)?;
        if !recursive && items.iter().any(|item| path.relative_name(item).is_some()) {
            return Err(Error::NotEmpty);
        }

        self.with_task(&path, |index, name| {
            if path.relative.is_empty() {
                return index.erase(name);
            }
            // Read the items again, because another request may just have deleted some.
            let mut items = index.items(name)?;
            items.retain(|item| item.name != path.relative && path.relative_name(item).is_none());
            let (number, slot) = index.tasks.get(name).ok_or(ErrorKind::NotFound)?;
            slot.rewrite(&index.open(*number, false)?, name, &items)
        })
    }

    /// Erases the task with this directory if it is packed, or the tasks of small jobs below this
    /// directory.
    pub fn erase(&self, directory: &str) -> io::Result<()> {
        // Lock recursively, because a request that deletes the directory already holds this lock.
        let _packing_guard = self.moving.read_recursive();
        if let Some(prefix) = shared_prefix(directory) {
            return self.with_index(Path::new(JOBS_FOLDER), |index| {
                let names: Vec<SmolStr> = index.names_with_prefix(&prefix).cloned().collect();
                names.iter().try_for_each(|name| index.erase(name))
            });
        }

        let Some(path) = TaskPath::parse(directory).filter(|path| path.relative.is_empty()) else {
            return Ok(());
        };
        path.locations()
            .iter()
            .try_for_each(|(directory, name)| self.with_index(directory, |index| index.erase(name)))
    }
}

/// Whether a path leads into a folder of packs, which is not served.
pub fn is_in_packs_folder(path: &str) -> bool {
    let is_folder = |path: PathBuf| {
        path.starts_with(JOBS_FOLDER)
            && [1, TASK_DEPTH - 1]
                .iter()
                .any(|depth| path.iter().nth(*depth).is_some_and(|name| name == PACKS_FOLDER))
    };
    path.contains(PACKS_FOLDER) && safe_relative_path(path).is_some_and(is_folder)
}

//! The packed tasks of a node: finds, reads and deletes their files (`files-and-storage.md` §6).
//!
//! A job's [packs](super::pack) lie beside its task directories in `.packs`, a name that no task
//! can have. The packs are the only record of which tasks are packed; the indexes of a few jobs are
//! cached. A real directory hides a packed directory of the same name.
//!
//! Small jobs share the packs in `workitems/.packs`, which name each task by its path from
//! `workitems`. The directories of these jobs exist only as parts of those names.

use super::TASK_DEPTH;
use super::pack::{self, Item, Slot};
use super::packing::Loose;
use crate::disk::layout::inside;
use lote_types::protocol::files::Error;
use parking_lot::{Mutex, RwLock};
use rustix::fs::OFlags;
use smol_str::SmolStr;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

pub const FOLDER: &str = ".packs";
/// The directory of all jobs.
pub const JOBS: &str = "workitems";
/// The number of jobs whose index is cached in memory.
const INDEXES_MAX: usize = 4;

/// A path in a task's directory, or that directory itself.
#[derive(Debug, PartialEq, Eq)]
pub struct TaskPath {
    /// The job's directory, relative to the node's root.
    job: PathBuf,
    task: String,
    below: String,
}

impl TaskPath {
    pub fn of(path: &str) -> Option<TaskPath> {
        let path = inside(path).filter(|path| path.starts_with(JOBS))?;
        let mut names = path.iter();
        let job = names.by_ref().take(TASK_DEPTH - 1).collect();
        let task = names.next()?.to_str()?.to_owned();
        Some(TaskPath { job, task, below: names.as_path().to_str()?.to_owned() })
    }

    /// The places where the task may be packed, each as the directory of the packs and the task's
    /// name there.
    fn places(&self) -> [(&Path, String); 2] {
        let shared = self.job.strip_prefix(JOBS).unwrap_or(&self.job).join(&self.task);
        [(&self.job, self.task.clone()), (Path::new(JOBS), shared.to_string_lossy().into_owned())]
    }

    /// Returns an item's name relative to this path, if the item is below it.
    fn rest_of<'a>(&self, item: &'a Item) -> Option<&'a str> {
        let rest = item.name.strip_prefix(&self.below)?;
        if self.below.is_empty() {
            Some(rest).filter(|rest| !rest.is_empty())
        } else {
            rest.strip_prefix('/')
        }
    }
}

/// The packs of one job.
#[derive(Debug)]
pub(super) struct Index {
    folder: PathBuf,
    /// How many directories, from `folder` upwards, are deleted with the last pack.
    own_directories: usize,
    /// Each task's pack number and slot.
    tasks: BTreeMap<SmolStr, (u32, Slot)>,
    /// How many tasks each pack still has.
    counts: BTreeMap<u32, usize>,
}

impl Index {
    fn load(folder: PathBuf, own_directories: usize) -> io::Result<Index> {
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
            Index { folder, own_directories, tasks: BTreeMap::new(), counts: BTreeMap::new() };
        for number in numbers {
            index.enter(number, pack::tasks(&index.open(number, false)?)?)?;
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
    fn enter(&mut self, number: u32, tasks: Vec<(SmolStr, Slot)>) -> io::Result<()> {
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
    pub fn add(&mut self, bytes: &[u8], tasks: Vec<(SmolStr, Slot)>) -> io::Result<()> {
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

        self.enter(number, tasks)
    }

    fn items(&self, task: &str) -> io::Result<Vec<Item>> {
        let Some((number, slot)) = self.tasks.get(task) else { return Ok(Vec::new()) };
        slot.read(&self.open(*number, false)?, task)
    }

    /// The names that begin with `prefix`.
    fn below<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a SmolStr> {
        self.tasks
            .range(SmolStr::from(prefix)..)
            .map(|(name, _)| name)
            .take_while(move |name| name.starts_with(prefix))
    }

    pub fn erase(&mut self, task: &str) -> io::Result<()> {
        let Some((number, slot)) = self.tasks.remove(task) else { return Ok(()) };
        let left = self.counts.entry(number).or_insert(1);
        *left -= 1;
        if *left > 0 {
            slot.keep(&self.open(number, false)?, task, &[])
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
    pub(super) wanted: Mutex<BTreeSet<SmolStr>>,
    /// The directories of small jobs, waiting until there are enough for a shared pack.
    pub(super) of_small_jobs: Mutex<Vec<Loose>>,
    /// The cached indexes, most recently used first.
    indexes: Mutex<VecDeque<Index>>,
}

/// For a path above the task directories, returns the prefix of its tasks' names in the shared
/// packs.
fn shared_prefix(path: &str) -> Option<String> {
    let path = inside(path).filter(|path| path.iter().count() < TASK_DEPTH)?;
    path.strip_prefix(JOBS).ok()?.iter().map(|name| Some(format!("{}/", name.to_str()?))).collect()
}

fn failed(error: io::Error) -> Error {
    if error.kind() == ErrorKind::NotFound { Error::NotFound } else { Error::Io(error.to_string()) }
}

impl Packs {
    pub fn new(root: PathBuf) -> Packs {
        Packs {
            root,
            moving: RwLock::default(),
            wanted: Mutex::default(),
            of_small_jobs: Mutex::default(),
            indexes: Mutex::default(),
        }
    }

    /// Calls `work` with the index of the job directory `job` (relative to the node's root). An
    /// error drops the cached index.
    pub(super) fn with_index<T>(
        &self,
        job: &Path,
        work: impl FnOnce(&mut Index) -> io::Result<T>,
    ) -> io::Result<T> {
        let folder = self.root.join(job).join(FOLDER);
        let mut indexes = self.indexes.lock();
        let known = indexes
            .iter()
            .position(|index| index.folder == folder)
            .and_then(|at| indexes.remove(at));

        // Discard the cached index if its folder is gone: an operator or a file request may have
        // removed the job's directory.
        let mut index = known
            .filter(|_| folder.exists())
            .map_or_else(|| Index::load(folder, job.iter().count()), Ok)?;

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
        work: impl Fn(&mut Index, &str) -> io::Result<T>,
    ) -> Result<T, Error> {
        for (directory, name) in path.places() {
            let found = self.with_index(directory, |index| {
                index.tasks.contains_key(name.as_str()).then(|| work(index, &name)).transpose()
            });
            if let Some(found) = found.map_err(failed)? {
                return Ok(found);
            }
        }
        Err(Error::NotFound)
    }

    /// Returns the names of at most `most` tasks below `path` in the shared packs, relative to
    /// `path`.
    pub(super) fn shared_below(&self, path: &str, most: usize) -> Result<Vec<SmolStr>, Error> {
        let Some(prefix) = shared_prefix(path) else { return Ok(Vec::new()) };
        let names = |index: &mut Index| {
            Ok(index.below(&prefix).take(most).map(|name| name[prefix.len()..].into()).collect())
        };
        self.with_index(Path::new(JOBS), names).map_err(failed)
    }

    /// Returns all items of the task that contains `path`, and the index of the item at `path`.
    fn find(&self, path: &TaskPath) -> Result<(Vec<Item>, usize), Error> {
        if fs::symlink_metadata(self.root.join(&path.job).join(&path.task)).is_ok() {
            return Err(Error::NotFound);
        }
        let items = self.with_task(path, |index, name| index.items(name))?;
        let at = items.iter().position(|item| item.name == path.below).ok_or(Error::NotFound)?;
        Ok((items, at))
    }

    pub(super) fn item(&self, path: &str) -> Result<Item, Error> {
        // A packed small job has no directory of its own, so report the properties of its first
        // task's directory.
        let of_first = self.shared_below(path, 1)?.pop().map(|task| format!("{path}/{task}"));
        let (mut items, at) =
            self.find(&TaskPath::of(of_first.as_deref().unwrap_or(path)).ok_or(Error::NotFound)?)?;
        Ok(items.swap_remove(at))
    }

    /// Lists a packed directory's entries as pairs of name and is-directory flag.
    pub(super) fn children(&self, path: &str) -> Result<Vec<(String, bool)>, Error> {
        if !self.shared_below(path, 1)?.is_empty() {
            // Return nothing: the caller adds the entries from the shared packs, as it does for a
            // real directory.
            return Ok(Vec::new());
        }

        let path = TaskPath::of(path).ok_or(Error::NotFound)?;
        let (items, _) = Some(self.find(&path)?)
            .filter(|(items, at)| items[*at].properties.directory)
            .ok_or(Error::NotFound)?;

        let child = |item| {
            Some((
                path.rest_of(item).filter(|rest| !rest.contains('/'))?.to_owned(),
                item.properties.directory,
            ))
        };
        Ok(items.iter().filter_map(child).collect())
    }

    /// The ids of the packed tasks in a job's directory.
    pub(super) fn tasks(&self, job: &Path) -> Result<Vec<SmolStr>, Error> {
        self.with_index(job, |index| Ok(index.tasks.keys().cloned().collect())).map_err(failed)
    }

    pub(super) fn delete(&self, path: &str, recursive: bool) -> Result<(), Error> {
        if !self.shared_below(path, 1)?.is_empty() {
            return self.erase(path).map_err(failed);
        }

        let path = TaskPath::of(path).ok_or(Error::NotFound)?;
        let (items, _) = self.find(&path)?;
        if !recursive && items.iter().any(|item| path.rest_of(item).is_some()) {
            return Err(Error::NotEmpty);
        }

        self.with_task(&path, |index, name| {
            if path.below.is_empty() {
                return index.erase(name);
            }
            // Read the items again, because another request may just have deleted some.
            let mut items = index.items(name)?;
            items.retain(|item| item.name != path.below && path.rest_of(item).is_none());
            let (number, slot) = index.tasks.get(name).ok_or(ErrorKind::NotFound)?;
            slot.keep(&index.open(*number, false)?, name, &items)
        })
    }

    /// Erases the task with this directory if it is packed, or the tasks of small jobs below this
    /// directory.
    pub fn erase(&self, directory: &str) -> io::Result<()> {
        // Lock recursively, because a request that deletes the directory already holds this lock.
        let _nothing_moves = self.moving.read_recursive();
        if let Some(prefix) = shared_prefix(directory) {
            return self.with_index(Path::new(JOBS), |index| {
                let names: Vec<SmolStr> = index.below(&prefix).cloned().collect();
                names.iter().try_for_each(|name| index.erase(name))
            });
        }

        let Some(path) = TaskPath::of(directory).filter(|path| path.below.is_empty()) else {
            return Ok(());
        };
        path.places()
            .iter()
            .try_for_each(|(directory, name)| self.with_index(directory, |index| index.erase(name)))
    }
}

/// Whether a path leads into a folder of packs, which is not served.
pub fn is_of_packs(path: &str) -> bool {
    let is_folder = |path: PathBuf| {
        path.starts_with(JOBS)
            && [1, TASK_DEPTH - 1]
                .iter()
                .any(|at| path.iter().nth(*at).is_some_and(|name| name == FOLDER))
    };
    path.contains(FOLDER) && inside(path).is_some_and(is_folder)
}

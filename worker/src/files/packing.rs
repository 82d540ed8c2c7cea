//! Moves the small directories of a job that has ended into [packs](super::packs). A task that ran
//! `true` leaves two directories and two files, 8 KiB on most disks; packed, it takes about a
//! hundred bytes.

use super::pack::{self, Item};
use super::packs::{FOLDER, JOBS, Packs};
use super::{Root, properties};
use crate::disk::layout::{job_path, removed, set_aside};
use lote_keeper::removal::remove_tree;
use rustix::fs::{FileType, OFlags, fstat};
use smol_str::SmolStr;
use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

/// The minimum number of task directories that a job needs on the node to be packed. Jobs from
/// Slurm's commands count together.
const TASKS_MIN: usize = 32;
/// The maximum number of tasks per pack. Requests for the node's files wait while a pack is
/// written.
const PACK_TASKS: usize = 256;
/// A directory is packed only if it has at most this many files and subdirectories.
const ITEMS_MAX: usize = 16;
/// A directory is packed only if its file names and contents total at most this many bytes.
const BYTES_MAX: u64 = 16 * 1024;

/// A task's directory that is to be packed.
#[derive(Debug)]
pub(super) struct Loose {
    job: SmolStr,
    /// The path of the task's directory, relative to the directory that holds the pack's folder.
    name: SmolStr,
}

impl Packs {
    /// Allows [`Packs::pack`] to pack these jobs, until [`Packs::stop`] is called for them.
    pub fn begin(&self, jobs: &[SmolStr]) {
        self.wanted.lock().extend(jobs.iter().cloned());
    }

    /// Stops packing a job, because one of its tasks starts. Once this returns, none of its
    /// directories is moved.
    pub fn stop(&self, job: &str) {
        self.wanted.lock().remove(job);
    }

    pub fn stop_all(&self) {
        self.wanted.lock().clear();
    }

    /// Packs a job in which nothing runs. After an error, the rest of its directories stay as they
    /// are.
    ///
    /// A small job from Slurm's commands waits for [`Packs::pack_small_jobs`]. Other small jobs
    /// stay, because programs written for Azure may read the directory of an earlier job by its
    /// path.
    pub fn pack(&self, job: &str, is_of_slurm: bool) -> io::Result<()> {
        let directory = job_path(job).unwrap_or_default();
        let entries = fs::read_dir(self.root.join(&directory))
            .into_iter()
            .flatten()
            .filter(|_| !directory.is_empty());
        let names = entries
            .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
            .filter(|name| name != FOLDER);
        let tasks: Vec<Loose> =
            names.map(|name| Loose { job: job.into(), name: name.into() }).collect();

        if is_of_slurm && (1..TASKS_MIN).contains(&tasks.len()) {
            let below = &directory[JOBS.len() + 1..];
            self.of_small_jobs.lock().extend(
                tasks
                    .into_iter()
                    .map(|task| Loose { name: format!("{below}/{}", task.name).into(), ..task }),
            );
            return Ok(());
        }

        let packed =
            if tasks.len() < TASKS_MIN { Ok(()) } else { self.pack_all(&directory, &tasks) };
        self.stop(job);
        packed
    }

    /// Packs the waiting small jobs together, once they have enough directories.
    pub fn pack_small_jobs(&self) -> io::Result<()> {
        let tasks = {
            let mut waiting = self.of_small_jobs.lock();
            if waiting.len() < TASKS_MIN { Vec::new() } else { std::mem::take(&mut *waiting) }
        };
        let packed = self.pack_all(JOBS, &tasks);
        tasks.iter().for_each(|task| self.stop(&task.job));
        packed
    }

    fn pack_all(&self, directory: &str, tasks: &[Loose]) -> io::Result<()> {
        for some in tasks.chunks(PACK_TASKS) {
            self.pack_some(directory, some)?.iter().try_for_each(|packed| remove_tree(packed))?;
        }
        Ok(())
    }

    /// Writes one pack. Returns the packed directories, which have been moved aside for deletion.
    fn pack_some(&self, directory: &str, tasks: &[Loose]) -> io::Result<Vec<PathBuf>> {
        let tasks: Vec<&Loose> =
            tasks.iter().filter(|task| self.wanted.lock().contains(&task.job)).collect();
        if tasks.is_empty() {
            return Ok(Vec::new());
        }

        let root = Root::at(&self.root)?;
        let _moving = self.moving.write();
        let mut bytes = Vec::new();
        let mut slots = Vec::new();
        for task in tasks {
            if let Some(items) = root.read_small(&format!("{directory}/{}", task.name)) {
                slots.push((task, pack::append(&mut bytes, &task.name, &items)?));
            }
        }

        if slots.is_empty() {
            return Ok(Vec::new());
        }

        self.with_index(Path::new(directory), |index| {
            index.add(
                &bytes,
                slots.iter().map(|(task, slot)| (task.name.clone(), *slot)).collect(),
            )?;

            let mut replaced = Vec::new();
            for (Loose { job, name }, _) in slots {
                let real = self.root.join(directory).join(name.as_str());
                let wanted = self.wanted.lock();
                // Move the directory only if its job is still to be packed: the directory may have
                // been reused or removed since it was read.
                let aside =
                    wanted.contains(job).then(|| set_aside(&real, &removed(&self.root))).flatten();
                drop(wanted);
                match aside.filter(|aside| *aside != real) {
                    Some(aside) => replaced.push(aside),
                    None => index.erase(name)?,
                }
            }

            Ok(replaced)
        })
    }
}

impl Root {
    /// Reads a whole task's directory, if it is small and has nothing but directories and files
    /// that its task could read.
    fn read_small(&self, task: &str) -> Option<Vec<Item>> {
        let mut items = Vec::new();
        let mut waiting = vec![String::new()];
        let mut room = BYTES_MAX;

        while let Some(name) = waiting.pop() {
            let path = format!("{task}/{name}");
            let path = path.trim_end_matches('/');
            let stat = fstat(self.open(path, OFlags::PATH | OFlags::NOFOLLOW).ok()?).ok()?;
            let properties = properties(&stat);

            let mut content = Vec::new();
            room = room.checked_sub(properties.length.saturating_add(name.len() as u64))?;
            match FileType::from_raw_mode(stat.st_mode) {
                FileType::Directory => {
                    for entry in self.entries(path, OFlags::NOFOLLOW).ok()?.take(ITEMS_MAX) {
                        // A name that is not UTF-8 can be requested in several spellings, so its
                        // directory is not packed.
                        let child = entry.ok()?.0.into_string().ok()?;
                        waiting.push(super::listing::join(&name, &child));
                    }
                }
                FileType::RegularFile => {
                    self.open_file(path)
                        .ok()?
                        .0
                        .take(properties.length + 1)
                        .read_to_end(&mut content)
                        .ok()?;
                }
                _ => return None,
            }

            if content.len() as u64 != properties.length || items.len() + waiting.len() >= ITEMS_MAX
            {
                return None;
            }
            items.push(Item { name, properties, content });
        }
        Some(items)
    }
}

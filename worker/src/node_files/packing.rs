//! Moves the small directories of a job that has ended into [packs](super::packs). A task that ran
//! `true` leaves two directories and two files, 8 KiB on most disks; packed, it takes about a
//! hundred bytes.

use super::pack_format::{self, PackedItem};
use super::packs::{JOBS_FOLDER, PACKS_FOLDER, Packs};
use super::{NodeRoot, properties};
use crate::disk::layout::{job_path, removed_directory, set_aside};
use crate::machine::podman;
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
const TASKS_PER_PACK_MAX: usize = 256;
/// A directory is packed only if it has at most this many files and subdirectories.
const ITEMS_MAX: usize = 16;
/// A directory is packed only if its file names and contents total at most this many bytes.
const BYTES_MAX: u64 = 16 * 1024;

/// A task's directory that is to be packed.
#[derive(Debug)]
pub(super) struct UnpackedTask {
    job: SmolStr,
    /// The path of the task's directory, relative to the directory that holds the pack's folder.
    name: SmolStr,
}

impl Packs {
    /// Allows [`Packs::pack`] to pack these jobs, until [`Packs::stop`] is called for them.
    pub fn begin(&self, jobs: &[SmolStr]) {
        self.jobs_to_pack.lock().extend(jobs.iter().cloned());
    }

    /// Stops packing a job, because one of its tasks starts. Once this returns, none of its
    /// directories is moved.
    pub fn stop(&self, job: &str) {
        self.jobs_to_pack.lock().remove(job);
    }

    pub fn stop_all(&self) {
        self.jobs_to_pack.lock().clear();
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
            .filter(|name| name != PACKS_FOLDER);
        let tasks: Vec<UnpackedTask> =
            names.map(|name| UnpackedTask { job: job.into(), name: name.into() }).collect();

        if is_of_slurm && (1..TASKS_MIN).contains(&tasks.len()) {
            let job_prefix = &directory[JOBS_FOLDER.len() + 1..];
            self.small_job_tasks.lock().extend(tasks.into_iter().map(|task| UnpackedTask {
                name: format!("{job_prefix}/{}", task.name).into(),
                ..task
            }));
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
            let mut waiting = self.small_job_tasks.lock();
            if waiting.len() < TASKS_MIN { Vec::new() } else { std::mem::take(&mut *waiting) }
        };
        let packed = self.pack_all(JOBS_FOLDER, &tasks);
        tasks.iter().for_each(|task| self.stop(&task.job));
        packed
    }

    fn pack_all(&self, directory: &str, tasks: &[UnpackedTask]) -> io::Result<()> {
        for batch in tasks.chunks(TASKS_PER_PACK_MAX) {
            for packed in self.write_pack(directory, batch)? {
                podman::remove_task_files(&packed)?;
            }
        }
        Ok(())
    }

    /// Writes one pack. Returns the packed directories, which have been moved aside for deletion.
    fn write_pack(&self, directory: &str, tasks: &[UnpackedTask]) -> io::Result<Vec<PathBuf>> {
        let tasks: Vec<&UnpackedTask> =
            tasks.iter().filter(|task| self.jobs_to_pack.lock().contains(&task.job)).collect();
        if tasks.is_empty() {
            return Ok(Vec::new());
        }

        let root = NodeRoot::at(&self.root)?;
        let _moving = self.moving.write();
        let mut bytes = Vec::new();
        let mut slots = Vec::new();
        for task in tasks {
            if let Some(items) = root.read_small(&format!("{directory}/{}", task.name)) {
                slots.push((task, pack_format::append(&mut bytes, &task.name, &items)?));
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
            for (UnpackedTask { job, name }, _) in slots {
                let task_dir = self.root.join(directory).join(name.as_str());
                let jobs_to_pack = self.jobs_to_pack.lock();
                // Move the directory only if its job is still to be packed: the directory may have
                // been reused or removed since it was read.
                let aside = jobs_to_pack
                    .contains(job)
                    .then(|| set_aside(&task_dir, &removed_directory(&self.root)))
                    .flatten();
                drop(jobs_to_pack);
                match aside.filter(|aside| *aside != task_dir) {
                    Some(aside) => replaced.push(aside),
                    None => index.erase(name)?,
                }
            }

            Ok(replaced)
        })
    }
}

impl NodeRoot {
    /// Reads a whole task's directory, if it is small and has nothing but directories and files
    /// that its task could read.
    fn read_small(&self, task: &str) -> Option<Vec<PackedItem>> {
        let mut items = Vec::new();
        let mut pending = vec![String::new()];
        let mut bytes_left = BYTES_MAX;

        while let Some(name) = pending.pop() {
            let path = format!("{task}/{name}");
            let path = path.trim_end_matches('/');
            let stat = fstat(self.open(path, OFlags::PATH | OFlags::NOFOLLOW).ok()?).ok()?;
            let properties = properties(&stat);

            let mut content = Vec::new();
            bytes_left =
                bytes_left.checked_sub(properties.length.saturating_add(name.len() as u64))?;
            match FileType::from_raw_mode(stat.st_mode) {
                FileType::Directory => {
                    for entry in self.entries(path, OFlags::NOFOLLOW).ok()?.take(ITEMS_MAX) {
                        // A name that is not UTF-8 can be requested in several spellings, so its
                        // directory is not packed.
                        let child = entry.ok()?.0.into_string().ok()?;
                        pending.push(super::listing::join(&name, &child));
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

            if content.len() as u64 != properties.length || items.len() + pending.len() >= ITEMS_MAX
            {
                return None;
            }
            items.push(PackedItem { name, properties, content });
        }
        Some(items)
    }
}

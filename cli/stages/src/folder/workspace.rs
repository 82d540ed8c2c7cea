//! The record of a folder, which one command at a time holds. Blocking.
//!
//! ```text
//!   .lote-make/record      replaced in one step
//!             /lock        held while a command reads or changes the record, but not while it waits
//!             /journals/   what the tasks of pending jobs have done
//!             /old/TIME/   the files that were set aside
//! ```

use super::disk::DiskFolder;
use super::files::FolderFiles;
use super::paths::FilePath;
use super::pipeline::Pipeline;
use super::record::Record;
use anyhow::{Context, bail, ensure};
use lote_reads::journal::{self, Event, JournalName, RECORD_FOLDER};
use lote_shared::atomic_file::{self, OWNER_ONLY};
use lote_terminal::output::one_line;
use lote_types::model::files::result_stamp::Digest;
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

const RECORD_FILE: &str = ".lote-make/record";
const LOCK_FILE: &str = ".lote-make/lock";

/// The pipeline of the current folder.
pub struct Workspace {
    pub root: PathBuf,
    pub record: Record,
    pub files: DiskFolder,
    /// The record as it is on the disk.
    saved: Vec<u8>,
    /// `None` if the folder has no record yet.
    _lock: Option<File>,
}

/// The journals of one job, by the ids of its tasks and the numbers of their attempts.
pub struct JobJournals(BTreeMap<String, BTreeMap<u32, PathBuf>>);

/// The nearest folder from the current one upwards that has a record of this user.
pub fn find_root() -> Option<PathBuf> {
    let current = std::env::current_dir().ok()?;
    current.ancestors().find(|folder| find_owner(folder) == Some(own_user())).map(Path::to_owned)
}

fn find_owner(folder: &Path) -> Option<u32> {
    let metadata = folder.join(RECORD_FOLDER).metadata().ok()?;
    metadata.is_dir().then(|| metadata.uid())
}

fn own_user() -> u32 {
    rustix::process::geteuid().as_raw()
}

impl Workspace {
    /// Creates the record's folder if necessary, and waits for its lock.
    pub fn create() -> anyhow::Result<Workspace> {
        Workspace::check_place()?;
        let create = || {
            DirBuilder::new().recursive(true).mode(0o700).create(journal::FOLDER)?;
            let ignore_file = Path::new(RECORD_FOLDER).join(".gitignore");
            if ignore_file.exists() { Ok(()) } else { fs::write(ignore_file, "*\n") }
        };
        create().with_context(|| format!("could not create {RECORD_FOLDER} in this folder"))?;
        Workspace::open()
    }

    /// Waits for the lock. A folder without a record gives an empty one, which cannot be saved.
    pub fn open() -> anyhow::Result<Workspace> {
        let root = Workspace::check_place()?;
        let lock = match File::options().append(true).create(true).open(LOCK_FILE) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            file => Some(file.and_then(|it| it.lock().map(|()| it)).context(LOCK_FILE)?),
        };

        let saved = match fs::read(RECORD_FILE) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            bytes => Some(bytes.context(RECORD_FILE)?),
        };
        let mut record = match &saved {
            Some(bytes) => Record::decode(bytes).with_context(|| {
                format!(
                    "{RECORD_FILE} is damaged, or is from a later version of Lote; if you delete \
                     it, all stages run again"
                )
            })?,
            None => Record { salt: Digest(rand::random()), ..Record::default() },
        };
        record.set_root(root.as_os_str().as_bytes());

        let files = DiskFolder::open(&root);
        Ok(Workspace { root, record, files, saved: saved.unwrap_or_default(), _lock: lock })
    }

    /// Returns the current folder. Two records must not describe the same files.
    fn check_place() -> anyhow::Result<PathBuf> {
        let current = std::env::current_dir().context("could not find the current folder")?;
        ensure!(
            find_owner(&current).is_none_or(|owner| owner == own_user()),
            "the pipeline in this folder belongs to another user; work in a copy of the folder"
        );

        if let Some(root) = find_root().filter(|root| *root != current) {
            bail!(
                "this folder belongs to the pipeline in {}; run the command there, or begin \
                 another pipeline here with `mkdir {RECORD_FOLDER}`",
                one_line(&root.display().to_string())
            );
        }
        Ok(current)
    }

    pub fn pipeline(&self) -> Pipeline<'_> {
        Pipeline::new(&self.record, &self.files)
    }

    pub fn folder_inode(&self) -> Option<u64> {
        self.files.inode(b"").map(|inode| inode.number)
    }

    /// Returns once the record is durable.
    pub fn save(&mut self) -> anyhow::Result<()> {
        self.files.save_hashes();
        let bytes = self.record.encode()?;
        if bytes != self.saved {
            atomic_file::replace(Path::new(RECORD_FILE), &bytes, OWNER_ONLY).with_context(
                || format!("could not save {RECORD_FILE}; make room, and repeat the command"),
            )?;
            self.saved = bytes;
        }
        Ok(())
    }

    /// The record's name for an absolute path without links.
    pub fn to_record_path(&self, path: &Path) -> FilePath {
        path.strip_prefix(&self.root).unwrap_or(path).as_os_str().as_bytes().to_vec()
    }
}

impl JobJournals {
    /// `job` is the word with which their names begin.
    pub fn find(job: &str) -> io::Result<JobJournals> {
        let mut by_task: BTreeMap<String, BTreeMap<u32, PathBuf>> = BTreeMap::new();
        let entries = match fs::read_dir(journal::FOLDER) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(JobJournals(by_task)),
            entries => entries?,
        };

        for entry in entries {
            let entry = entry?;
            let file_name = entry.file_name();
            let name = file_name.to_str().and_then(JournalName::parse);
            if let Some(name) = name.filter(|name| name.job == job)
                && entry.file_type()?.is_file()
            {
                by_task.entry(name.task.to_owned()).or_default().insert(name.attempt, entry.path());
            }
        }
        Ok(JobJournals(by_task))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The events of each attempt of a task, the oldest first.
    pub fn read(&self, task: &str) -> io::Result<Vec<Vec<Event>>> {
        let paths = self.0.get(task).into_iter().flat_map(BTreeMap::values);
        paths.map(|path| Ok(journal::decode(&fs::read(path)?).collect())).collect()
    }

    /// Must wait until the record has been saved.
    pub fn remove(self) {
        for path in self.0.values().flat_map(BTreeMap::values) {
            // A journal that stays belongs to no job, and does no harm.
            let _ = fs::remove_file(path);
        }
    }
}

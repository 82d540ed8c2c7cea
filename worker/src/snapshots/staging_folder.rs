//! An attempt's staging folder (stage): the files that the attempt writes, and the record that says
//! whose they are. Blocking.

use super::{make_folder, remove};
use lote_shared::chunks::Manifest;
use lote_types::model::Producer;
use lote_types::protocol::snapshot_results::{ResultKind, ResultMetadata, ResultTicket};
use lote_types::spec::folder_snapshot::{Snapshot, SnapshotContents};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::{self, BufReader, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

pub(crate) const HOME_FOLDER: &str = "home";
pub(crate) const UPPER_PREFIX: &str = "upper";
const LAYOUTS_FILE: &str = "layouts";
const RECORD_FILE: &str = "record.json";
const ENDING_FILE: &str = "ending.json";
const ROUND_FILE: &str = "round.json";
const NEW_ROUND_FILE: &str = "round.new";
const RECORD_BYTES_MAX: u64 = 64 << 20;

#[derive(Debug, Clone)]
pub struct Stage(pub PathBuf);

/// All that a later worker needs to store the stage's files, also after a reboot.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StageRecord {
    pub producer: Producer,
    /// `None` in a cluster below version 12.
    pub ticket: Option<ResultTicket>,
    pub snapshot: Snapshot,
    pub contents: SnapshotContents,
    /// The user and group of the files; `None` is the worker's user.
    pub owner: Option<(u32, u32)>,
    /// The paths of the attempt's output files in the folder.
    pub logs: Vec<Vec<u8>>,
    /// The numbers of the trees that are environments.
    pub environments: Vec<usize>,
    /// The facts that all results of the attempt share.
    pub facts: ResultMetadata,
    /// The boot of the machine in which the attempt ran.
    pub boot: String,
}

/// How far the saving of an ended attempt has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum StageEnding {
    Unsent(ResultKind),
    /// The result is stored without some unreadable files, of which the stage has the only copy.
    StoredInPart,
}

impl Stage {
    /// Creates the staging folder and records the unpacked snapshots that the attempt uses, which
    /// protects them from eviction.
    pub(super) fn create(&self, layouts: &[String]) -> io::Result<()> {
        make_folder(&self.0, 0o711)?;
        fs::write(self.0.join(LAYOUTS_FILE), layouts.join("\n"))
    }

    pub(super) fn layouts(&self) -> io::Result<Vec<String>> {
        let text = io::read_to_string(File::open(self.0.join(LAYOUTS_FILE))?.take(1 << 16))?;
        Ok(text.lines().map(str::to_owned).collect())
    }

    /// The overlay's upper directory, which holds the task's writes to a tree. Tree 0 is the task's
    /// own folder.
    pub fn upper(&self, tree: usize) -> PathBuf {
        self.0.join(format!("{UPPER_PREFIX}{tree}"))
    }

    pub(super) fn home(&self) -> PathBuf {
        self.0.join(HOME_FOLDER)
    }

    /// Whether the task may have written anything. A folder that cannot be listed counts.
    pub(super) fn may_have_changes(&self) -> bool {
        let is_written = |path: &PathBuf| {
            path.file_name().is_some_and(|name| {
                name == HOME_FOLDER || name.to_string_lossy().starts_with(UPPER_PREFIX)
            })
        };
        let is_empty =
            |path: PathBuf| fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none());

        match fs::read_dir(&self.0) {
            Ok(mut entries) => entries.any(|entry| match entry {
                Ok(entry) => is_written(&entry.path()) && !is_empty(entry.path()),
                Err(_) => true,
            }),
            Err(error) => error.kind() != io::ErrorKind::NotFound,
        }
    }

    pub(super) fn remove(&self) {
        remove(&self.0);
    }

    pub(super) fn record(&self) -> io::Result<StageRecord> {
        self.read(RECORD_FILE)
    }

    pub(super) fn write_record(&self, record: &StageRecord) -> io::Result<()> {
        self.write(RECORD_FILE, record)
    }

    /// Makes the record and the path to it durable.
    pub(super) fn sync_record(&self) -> io::Result<()> {
        let paths = [self.0.join(RECORD_FILE), self.0.join(LAYOUTS_FILE)];
        paths
            .iter()
            .map(PathBuf::as_path)
            .chain(self.0.ancestors().take(4))
            .try_for_each(|path| File::open(path)?.sync_all())
    }

    /// A stage whose worker could not write the ending has crashed.
    pub(super) fn ending(&self) -> StageEnding {
        self.read(ENDING_FILE).unwrap_or(StageEnding::Unsent(ResultKind::Crashed))
    }

    pub(super) fn write_ending(&self, ending: StageEnding) -> io::Result<()> {
        self.write(ENDING_FILE, &ending)
    }

    /// The last stored round of `--sync`.
    pub(super) fn last_round(&self) -> io::Result<Option<Manifest>> {
        match self.read(ROUND_FILE) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            found => found.map(Some),
        }
    }

    /// A failed write, as on a full disk, keeps the earlier round.
    pub(super) fn write_last_round(&self, content: Manifest) -> io::Result<()> {
        self.write(NEW_ROUND_FILE, &content)?;
        fs::rename(self.0.join(NEW_ROUND_FILE), self.0.join(ROUND_FILE))
    }

    fn read<T: DeserializeOwned>(&self, name: &str) -> io::Result<T> {
        Ok(serde_json::from_reader(BufReader::new(
            File::open(self.0.join(name))?.take(RECORD_BYTES_MAX),
        ))?)
    }

    fn write(&self, name: &str, value: &impl Serialize) -> io::Result<()> {
        let mut file = File::options()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(self.0.join(name))?;
        file.write_all(&serde_json::to_vec(value)?)
    }
}

//! Parcels: what a remote's worker could not send before it left. They wait in an outbox on the
//! remote, and are delivered at the next connection.
//!
//! ```text
//! outbox/WORKER.STATE/    mode 700
//!     results/NAME/       the files of one attempt (`snapshots::packed_result`)
//!     logs-N              the ends of one attempt's logs
//!     ends                how the attempts ended
//!     identity            the worker's key, because the cluster accepts all this only from it
//!     contents.json       the tickets of the results, and whose the logs are
//! ```
//!
//! A parcel is renamed from `draft` to `ready` once it is synced and its worker has stopped, and to
//! `done` before it is deleted. The cluster ignores what it gets twice, so a delivery may be killed
//! at any point, and needs no lock.
//!
//! * `packing`: the worker's side.
//! * `delivery`: the side of the remote's gateway.

mod delivery;
mod packing;

pub use packing::{Departure, Packer};

use crate::snapshots::packed_result::{PackedResult, ResultLabel};
use lote_keeper::remove_tree::remove_tree;
use lote_types::model::{AttemptRef, Producer};
use lote_types::protocol::host::{AttemptEnd, HostMessage, SavedEnds};
use lote_types::protocol::log_ends::LogEnds;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

const RESULTS_FOLDER: &str = "results";
const ENDS_FILE: &str = "ends";
const IDENTITY_FILE: &str = "identity";
const CONTENTS_FILE: &str = "contents.json";

/// The parcels of one remote. Its methods block.
#[derive(Debug, Clone)]
pub struct Outbox {
    pub folder: PathBuf,
    /// Where the files go that the cluster does not accept; on the same file system.
    pub rescued: PathBuf,
}

#[derive(Debug, Clone)]
pub struct Parcel {
    outbox: Outbox,
    /// The name of the worker that has packed it.
    pub worker: String,
    state: ParcelState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ParcelState {
    Draft,
    Ready,
    Done,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct ParcelContents {
    /// The peer id of the coordinator.
    coordinator: String,
    /// By the names of their folders.
    results: BTreeMap<String, ResultLabel>,
    /// In the order of their files' numbers.
    logs: Vec<(Producer, LogEnds)>,
}

impl ParcelState {
    fn extension(self) -> &'static str {
        match self {
            ParcelState::Draft => "draft",
            ParcelState::Ready => "ready",
            ParcelState::Done => "done",
        }
    }
}

impl Outbox {
    /// Allows the workers to pack. Call it only if their cluster waits for parcels.
    pub fn open(&self) -> io::Result<()> {
        match fs::create_dir(&self.folder) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
            created => created,
        }
    }

    /// All parcels, including those that are being written or deleted.
    pub fn parcels(&self) -> io::Result<Vec<Parcel>> {
        let parse = |path: &PathBuf| {
            let (worker, extension) = path.file_name()?.to_str()?.rsplit_once('.')?;
            let states = [ParcelState::Draft, ParcelState::Ready, ParcelState::Done];
            let state = states.into_iter().find(|state| state.extension() == extension)?;
            Some(Parcel { outbox: self.clone(), worker: worker.to_owned(), state })
        };
        Ok(list_folder(&self.folder)?.iter().filter_map(parse).collect())
    }
}

impl Parcel {
    pub fn path(&self) -> PathBuf {
        self.outbox.folder.join(format!("{}.{}", self.worker, self.state.extension()))
    }

    /// Whether the parcel waits for its delivery.
    pub fn is_ready(&self) -> bool {
        self.state == ParcelState::Ready
    }

    /// Gives the delivery up: keeps the tasks' files as rescued results, and deletes the rest with
    /// the worker's key. Blocking.
    pub fn rescue(&self) -> io::Result<()> {
        if self.state != ParcelState::Done {
            for result in list_folder(&self.path().join(RESULTS_FOLDER))? {
                PackedResult(result).rescue(&self.outbox.rescued)?;
            }
        }
        self.delete()
    }

    fn result(&self, name: &str) -> PackedResult {
        PackedResult(self.path().join(RESULTS_FOLDER).join(name))
    }

    fn logs_file(&self, number: usize) -> PathBuf {
        self.path().join(format!("logs-{number}"))
    }

    fn change_state(&self, state: ParcelState) -> io::Result<Parcel> {
        let changed = Parcel { state, ..self.clone() };
        fs::rename(self.path(), changed.path())?;
        File::open(&self.outbox.folder)?.sync_all()?;
        Ok(changed)
    }

    fn delete(&self) -> io::Result<()> {
        remove_tree(&self.change_state(ParcelState::Done)?.path())
    }
}

/// A missing folder counts as empty.
fn list_folder(folder: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(folder) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| entry.map(|entry| entry.path())).collect(),
    }
}

/// The place of an attempt's end among the saved reports.
fn end_of(ends: &mut SavedEnds, attempt: AttemptRef) -> Option<&mut Option<AttemptEnd>> {
    ends.0.iter_mut().find_map(|message| {
        let HostMessage::Report { attempts, .. } = message else { return None };
        Some(&mut attempts.iter_mut().find(|report| report.attempt == attempt)?.end)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rescue_keeps_all_undelivered_files_and_no_key() {
        let base = tempfile::tempdir().unwrap();
        for file in [
            "outbox/a.b.ready/identity",
            "outbox/a.b.ready/results/one/index",
            "outbox/a.b.ready/results/one/files/model",
            "outbox/a.b.ready/results/one/outside/notes",
            "outbox/a.b.ready/results/copied/index",
            "outbox/a.b.ready/results/copied/files/model",
            "outbox/killed.draft/results/two/files/model",
            "outbox/delivered.done/results/three/files/model",
            "rescued/copied/model",
        ] {
            let path = base.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, file).unwrap();
        }

        let outbox =
            Outbox { folder: base.path().join("outbox"), rescued: base.path().join("rescued") };
        for parcel in outbox.parcels().unwrap() {
            assert_eq!(parcel.is_ready(), parcel.worker == "a.b");
            parcel.rescue().unwrap();
        }

        assert!(list_folder(&outbox.folder).unwrap().is_empty());
        let mut rescued = list_folder(&outbox.rescued).unwrap();
        rescued.sort();
        let expected = ["copied", "one", "one-outside", "two-incomplete"];
        assert_eq!(rescued, expected.map(|name| outbox.rescued.join(name)));
        assert_eq!(fs::read_to_string(rescued[0].join("model")).unwrap(), "rescued/copied/model");
    }
}

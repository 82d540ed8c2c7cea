//! The files that Lote keeps for itself in a local folder of results (`--store-in ./out`).
//! Projects and inputs skip them, so that results never run their own stage again.

use anyhow::Context;
use lote_client::BlobFingerprint;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufReader, Read};
use std::path::{Path, PathBuf};

/// Names the folder's stage, and lists the files that Lote has delivered.
pub const RECORD_FILE: &str = ".lote-stage";
/// Receives the delivered files that are no longer results, unless the cluster holds their bytes.
pub const REMOVED_FOLDER: &str = ".lote-removed";
/// Has the files that are still being written.
pub const PARTIAL_FOLDER: &str = ".lote-partial";

const REMOVED_SUFFIX: &str = ".removed";
/// The longest name that Linux's file systems allow.
const NAME_BYTES_MAX: usize = 255;

const RECORD_BYTES_MAX: u64 = 1 << 30;

/// The content of [`RECORD_FILE`]. It is a stored format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryRecord {
    pub stage: String,
    /// The MD5 of each version that Lote may have put under a name.
    pub files: BTreeMap<String, BTreeSet<String>>,
    /// The unusual modes that the delivered results had in their tasks.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub modes: BTreeMap<String, u32>,
    /// Whether former results have left the folder, but may come back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_results_aside: bool,
}

impl DeliveryRecord {
    /// Blocks.
    pub fn read(folder: &Path) -> anyhow::Result<DeliveryRecord> {
        let path = folder.join(RECORD_FILE);
        let read = || {
            let text = BufReader::new(File::open(&path)?.take(RECORD_BYTES_MAX));
            anyhow::Ok(serde_json::from_reader(text)?)
        };
        read().with_context(|| format!("could not read {}", path.display()))
    }

    pub fn has(&self, name: &str, content: BlobFingerprint) -> bool {
        self.files.get(name).is_some_and(|versions| versions.contains(&checksum_text(content)))
    }

    /// Whether the delivery of this version is complete.
    pub fn has_only(&self, name: &str, content: BlobFingerprint) -> bool {
        self.has(name, content) && self.files[name].len() == 1
    }
}

pub fn checksum_text(content: BlobFingerprint) -> String {
    format!("{:032x}", u128::from_be_bytes(content.md5))
}

/// The path of a former result in the [`REMOVED_FOLDER`]. Its suffix keeps a search such as
/// `find out -name '*.csv'` from finding it.
pub fn removed_name(path: &str) -> String {
    let name = path.rsplit('/').next().unwrap_or(path);
    if name.len() + REMOVED_SUFFIX.len() > NAME_BYTES_MAX {
        return path.to_owned();
    }
    format!("{path}{REMOVED_SUFFIX}")
}

pub fn is_reserved(name: &str) -> bool {
    [RECORD_FILE, REMOVED_FOLDER, PARTIAL_FOLDER].contains(&name)
}

/// Whether a stage delivers its results into this folder. Blocks.
pub fn is_marked(folder: &Path) -> bool {
    folder.join(RECORD_FILE).is_file()
}

/// Finds the folders of results that have some of these files. Blocks.
pub fn find_marked<'a>(files: impl Iterator<Item = &'a String>) -> Vec<PathBuf> {
    let folders: BTreeSet<&Path> =
        files.flat_map(|file| Path::new(file).ancestors().skip(1)).collect();
    folders.into_iter().filter(|folder| is_marked(folder)).map(Path::to_owned).collect()
}

/// Finds a folder of results that has some of these files, and has lost others. Blocks.
pub fn find_removed_results(files: &BTreeSet<String>) -> Option<PathBuf> {
    find_marked(files.iter()).into_iter().find(|folder| {
        folder.join(REMOVED_FOLDER).is_dir()
            || DeliveryRecord::read(folder).is_ok_and(|record| record.has_results_aside)
    })
}

//! The file that holds the mark, and the boot in which it was written. Blocks.

use super::schedule::SavedMark;
use lote_shared::{atomic_file, machine_id};
use lote_types::model::Timestamp;
use serde::{Deserialize, Serialize};
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

const FILE: &str = "synced.json";
/// The file is padded to this length and overwritten in place, which also works on a full disk. It
/// fits into one sector, so a power cut leaves the old or the new content.
const FILE_BYTES: usize = 256;

#[derive(Serialize, Deserialize)]
struct MarkFile {
    /// The kernel's boot id.
    boot: String,
    mark: Timestamp,
}

/// Returns `None` if no worker has left a mark, or if it cannot be read.
pub(super) fn read(data_dir: &Path) -> Option<SavedMark> {
    let path = data_dir.join(FILE);
    let parse = |bytes: Vec<u8>| Ok(serde_json::from_slice::<MarkFile>(&bytes)?);

    match fs::read(&path).and_then(parse) {
        Ok(file) => {
            Some(SavedMark { mark: file.mark, is_of_this_boot: file.boot == machine_id::kernel() })
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => {
            tracing::warn!(
                %error,
                path = %path.display(),
                "could not read when this machine last synced; if it has lost power, check the \
                 files of the tasks that finished just before"
            );
            None
        }
    }
}

/// Returns once the mark is durable.
pub(super) fn write(data_dir: &Path, mark: Timestamp) -> io::Result<()> {
    let json = serde_json::to_string(&MarkFile { boot: machine_id::kernel(), mark })?;

    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(false).mode(atomic_file::OWNER_ONLY);
    let mut file = options.open(data_dir.join(FILE))?;
    file.write_all(format!("{json:FILE_BYTES$}").as_bytes())?;
    file.sync_data()?;

    // The file may be new.
    atomic_file::sync_folder(data_dir)
}

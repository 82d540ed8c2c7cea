//! A personal queue: a cluster that `lote up --detach` has created for one user.

mod machine_record;

pub use machine_record::is_on_local_disk;

use crate::identity::private_file::write_private;
use crate::local_cluster::data_dir;
use crate::text_encoding;
use anyhow::Context;
use lote_shared::machine_id;
use lote_terminal::note;
use serde::{Deserialize, Serialize};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

pub const SETTINGS_FILE: &str = "personal.json";
const FOLDER_PREFIX: &str = "queue-";

/// The settings that a personal queue keeps in its data folder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PersonalQueue {
    /// The name of its worker. It stays if the machine is renamed, because jobs and schedules may
    /// name it.
    pub machine: String,
    /// Whether the owner's jobs have `--export-all` by default.
    pub exports_all: bool,
}

impl PersonalQueue {
    /// Returns `None` for the folder of any other cluster.
    pub fn read(data_dir: &Path) -> anyhow::Result<Option<PersonalQueue>> {
        if !is_personal(data_dir) {
            return Ok(None);
        }
        let file = data_dir.join(SETTINGS_FILE);
        serde_json::from_str(&text_encoding::read(&file)?)
            .with_context(|| format!("{} is damaged", file.display()))
    }

    pub fn write(&self, data_dir: &Path) -> anyhow::Result<()> {
        write_private(&data_dir.join(SETTINGS_FILE), &serde_json::to_vec_pretty(self)?)
    }
}

pub fn is_personal(data_dir: &Path) -> bool {
    data_dir.join(SETTINGS_FILE).exists()
}

/// Whether the folder holds this user's personal queue. Under `sudo`, `HOME` may lead to that of
/// another user.
pub fn is_own(data_dir: &Path) -> bool {
    fs::metadata(data_dir.join(SETTINGS_FILE))
        .is_ok_and(|metadata| metadata.uid() == rustix::process::geteuid().as_raw())
}

/// The default data folder. It includes the machine's name, because machines may share home
/// folders. A renamed machine keeps the folder with its earlier name.
pub fn default_data_dir() -> Option<PathBuf> {
    let parent = data_dir::state_home()?.join("lote");
    let by_name = parent.join(format!("{FOLDER_PREFIX}{}", machine_id::name()));
    if by_name.exists() {
        return Some(by_name);
    }
    Some(machine_record::find_queue(&parent, FOLDER_PREFIX).unwrap_or(by_name))
}

/// This machine's name in [`default_data_dir`].
pub fn machine_name() -> String {
    let name_in = |folder: PathBuf| {
        Some(folder.file_name()?.to_str()?.strip_prefix(FOLDER_PREFIX)?.to_owned())
    };
    default_data_dir().and_then(name_in).unwrap_or_else(machine_id::name)
}

/// Lets [`default_data_dir`] find a personal queue after this machine is renamed.
pub fn record_machine(data_dir: &Path) -> anyhow::Result<()> {
    if is_personal(data_dir) { machine_record::write(data_dir) } else { Ok(()) }
}

/// Whether this user's jobs get all variables by default. That ends when `lote init` opens the
/// cluster to other users.
pub fn exports_all(data_dir: &Path) -> anyhow::Result<bool> {
    if !is_own(data_dir) || data_dir::is_member(data_dir) {
        return Ok(false);
    }
    Ok(PersonalQueue::read(data_dir)?.is_some_and(|queue| queue.exports_all))
}

/// Whether this user has run `lote up --detach --no-export-all` for this folder.
pub fn has_turned_off_export(data_dir: &Path) -> anyhow::Result<bool> {
    if !is_own(data_dir) {
        return Ok(false);
    }
    Ok(PersonalQueue::read(data_dir)?.is_some_and(|queue| !queue.exports_all))
}

/// The error for a personal queue that is down; `None` for the folder of any other cluster.
pub(crate) fn down_message(data_dir: &Path) -> Option<String> {
    let is_queue = is_personal(data_dir) && !data_dir::is_member(data_dir);
    is_queue.then(|| {
        format!(
            "your queue is not running; start it again with `lote up --detach`. Your jobs are \
             still stored in {}",
            data_dir.display()
        )
    })
}

/// Warns that an option passes a job's variables to `readers`.
pub fn warn_about_exported_variables(option: &str, readers: &str) {
    note!(
        "warning: jobs in this queue store all your environment variables, including passwords and \
         tokens. With {option}, {readers} can read them; --no-export-all leaves them out of new \
         jobs"
    );
}

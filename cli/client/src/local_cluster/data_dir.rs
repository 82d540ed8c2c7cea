//! Finds a cluster's data folder, and tells what kind of folder it is.

use crate::identity::env_file::ENV_FILE;
use crate::identity::sign_in;
use crate::local_cluster::personal_queue;
use anyhow::Context;
use base64::Engine as _;
use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::parser::ValueSource;
use clap::{Arg, Command};
use lote_terminal::note;
use serde::{Deserialize, Serialize};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Once;

pub const CLUSTER_FILE: &str = "cluster.json";
pub const CA_FILE: &str = "ca.pem";
pub const JOINABLE_FILE: &str = "joinable.json";
pub const ACCOUNT_FILE: &str = "account.json";
/// The process that runs on a data folder holds a lock on this file.
pub const LOCK_FILE: &str = "lock";
/// Holds the bare process id, by which systemd finds the process of `lote up --detach`.
pub const PID_FILE: &str = "lote.pid";
/// Marks the folder of a coordinator that the cluster of its machine's worker does not list.
pub const SUPERSEDED_FILE: &str = "superseded";
/// Where commands look for the cluster if no folder is named.
pub const DEFAULT_DATA_DIR: &str = ".lote";
/// The data folder of `lote-coordinator.service`.
pub const SERVICE_DATA_DIR: &str = "/var/lib/lote/coordinator";
/// The data folder of `lote-worker.service`.
pub const SERVICE_WORKER_DIR: &str = "/var/lib/lote/worker";

/// Explains [`is_skipped`].
const SKIPPED_REASON: &str = "ignoring the .lote folder in the current folder, because it belongs \
                              to another user; pass `--data-dir .lote` to use it";

/// The parser of a client's `--data-dir`. Only the default value may lead to the personal queue.
pub fn parser() -> impl TypedValueParser<Value = PathBuf> {
    DataDirParser
}

#[derive(Clone)]
struct DataDirParser;

impl TypedValueParser for DataDirParser {
    type Value = PathBuf;

    fn parse_ref(
        &self,
        command: &Command,
        arg: Option<&Arg>,
        value: &OsStr,
    ) -> Result<PathBuf, clap::Error> {
        PathBufValueParser::new().parse_ref(command, arg, value).map(find)
    }

    fn parse_ref_(
        &self,
        command: &Command,
        arg: Option<&Arg>,
        value: &OsStr,
        source: ValueSource,
    ) -> Result<PathBuf, clap::Error> {
        if source == ValueSource::DefaultValue {
            Ok(find_default())
        } else {
            self.parse_ref(command, arg, value)
        }
    }
}

/// The folder of a client that has no `--data-dir`.
pub fn from_env_or_default() -> PathBuf {
    let path = std::env::var_os("LOTE_DATA_DIR").filter(|path| !path.is_empty());
    path.map_or_else(find_default, |path| find(path.into()))
}

/// The nearest `.lote`, or else the personal queue. Any other cluster of this user comes first even
/// if it is down, because jobs must not go elsewhere during an outage.
fn find_default() -> PathBuf {
    let nearest = find_nearest();
    match personal_queue::default_data_dir() {
        Some(queue)
            if is_unavailable(&nearest)
                && personal_queue::is_own(&queue)
                && !sign_in::is_configured() =>
        {
            queue
        }
        _ if is_unavailable(&nearest) && is_root_on_coordinator() && !sign_in::is_configured() => {
            SERVICE_DATA_DIR.into()
        }
        _ => nearest,
    }
}

/// Whether the caller is root on a coordinator's machine. Root is no person, so no worker signs it
/// in.
fn is_root_on_coordinator() -> bool {
    rustix::process::geteuid().is_root() && is_member(Path::new(SERVICE_DATA_DIR))
}

/// Returns the folder that the user has named. For [`DEFAULT_DATA_DIR`], searches the current
/// folder and its parents.
pub fn find(path: PathBuf) -> PathBuf {
    if path != Path::new(DEFAULT_DATA_DIR) {
        return path;
    }

    // Only the plain default name is skipped, so a longer one reaches a colleague's folder.
    if is_skipped(&path) { Path::new(".").join(path) } else { find_nearest() }
}

/// The `.lote` of the current folder, or else of a folder above, for a user who has named none.
pub fn find_nearest() -> PathBuf {
    static NOTE: Once = Once::new();

    let here = PathBuf::from(DEFAULT_DATA_DIR);
    if is_skipped(&here) {
        NOTE.call_once(|| note!("note: {SKIPPED_REASON}"));
    } else if here.exists() {
        return here;
    }

    let uid = rustix::process::geteuid().as_raw();
    let current_dir = std::env::current_dir().ok();
    current_dir.and_then(|current_dir| find_in_ancestors(&current_dir, uid)).unwrap_or(here)
}

/// Whether `data_dir` is the default folder, and would send this user's jobs to the cluster of a
/// colleague who has left it readable. Root administers every cluster, and skips none.
pub(crate) fn is_skipped(data_dir: &Path) -> bool {
    let uid = rustix::process::geteuid().as_raw();
    data_dir == Path::new(DEFAULT_DATA_DIR)
        && uid != 0
        && fs::symlink_metadata(data_dir).is_ok_and(|metadata| !is_own_or_roots(&metadata, uid))
        && !is_access_denied(data_dir)
}

fn is_own_or_roots(metadata: &fs::Metadata, uid: u32) -> bool {
    [0, uid].contains(&metadata.uid())
}

/// `HOME`, or else the user's entry in `passwd`, because a web server's scripts have no `HOME`.
pub fn home_dir() -> Option<PathBuf> {
    std::env::home_dir().filter(|home| home.is_absolute())
}

/// The folder in which programs keep this user's state.
pub fn state_home() -> Option<PathBuf> {
    let from_env = std::env::var_os("XDG_STATE_HOME").map(PathBuf::from);
    from_env.filter(|path| path.is_absolute()).or_else(|| Some(home_dir()?.join(".local/state")))
}

/// Searches the folders above `current_dir` for a data folder. Skips other users' folders, which
/// could send our jobs to another cluster, and root's folders that we cannot read.
fn find_in_ancestors(current_dir: &Path, uid: u32) -> Option<PathBuf> {
    let is_trusted = |folder: &PathBuf| {
        fs::symlink_metadata(folder)
            .is_ok_and(|metadata| metadata.is_dir() && is_own_or_roots(&metadata, uid))
            && !is_access_denied(folder)
    };
    current_dir.ancestors().skip(1).map(|folder| folder.join(DEFAULT_DATA_DIR)).find(is_trusted)
}

/// Whether no data folder was named and no usable one was found. The command then tries to sign in
/// through a saved login or a local worker.
pub fn is_unavailable(data_dir: &Path) -> bool {
    data_dir == Path::new(DEFAULT_DATA_DIR)
        && (!data_dir.exists() || is_access_denied(data_dir) || is_skipped(data_dir))
}

/// Whether this user may not read the folder's key.
fn is_access_denied(folder: &Path) -> bool {
    File::open(folder.join(ENV_FILE))
        .is_err_and(|error| error.kind() == std::io::ErrorKind::PermissionDenied)
}

/// Whether the data folder belongs to a cluster started by `lote up`, whose workers are on this
/// machine.
pub fn is_embedded_cluster(data_dir: &Path) -> bool {
    data_dir.join(ACCOUNT_FILE).exists()
        && data_dir.join("workers").is_dir()
        && !is_member(data_dir)
}

/// The one account of an embedded cluster.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct EmbeddedAccount {
    pub name: String,
    /// The key in Base64, as clients expect it.
    pub key: String,
}

impl EmbeddedAccount {
    pub fn set_key(&mut self, key: &[u8]) {
        self.key = base64::engine::general_purpose::STANDARD.encode(key);
    }

    pub fn key_bytes(&self) -> anyhow::Result<Vec<u8>> {
        base64::engine::general_purpose::STANDARD
            .decode(&self.key)
            .context("the account key is not valid base64")
    }
}

/// Makes git ignore the folder, because it holds keys and is often created inside a project.
pub fn write_gitignore(folder: &Path) -> anyhow::Result<()> {
    let file = folder.join(".gitignore");
    if file.exists() { Ok(()) } else { Ok(fs_err::write(&file, "*\n")?) }
}

/// Whether the folder is the data folder of `lote coordinator` or `lote worker`.
pub fn is_member(folder: &Path) -> bool {
    folder.join(CLUSTER_FILE).exists()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_is_found_from_below_if_it_is_ones_own() {
        let dir = tempfile::tempdir().unwrap();
        let deep = dir.path().join("a/b");
        fs::create_dir_all(&deep).unwrap();
        fs::create_dir(dir.path().join(".lote")).unwrap();
        let owner = fs::metadata(dir.path()).unwrap().uid();
        assert_eq!(find_in_ancestors(&deep, owner), Some(dir.path().join(".lote")));
        std::os::unix::fs::symlink(dir.path(), dir.path().join("a/.lote")).unwrap();
        assert_eq!(
            find_in_ancestors(&deep, owner),
            Some(dir.path().join(".lote")),
            "a link may lead anywhere"
        );
        if owner != 0 {
            assert_ne!(find_in_ancestors(&deep, owner + 1), Some(dir.path().join(".lote")));
        }
    }
}

//! Finds a cluster's data folder, and tells what kind of folder it is.

use crate::env_file::ENV_FILE;
use crate::{pass, personal};
use anyhow::Context;
use base64::Engine as _;
use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::parser::ValueSource;
use clap::{Arg, Command};
use serde::{Deserialize, Serialize};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

pub const CLUSTER_FILE: &str = "cluster.json";
pub const CA_FILE: &str = "ca.pem";
pub const JOINABLE_FILE: &str = "joinable.json";
pub const ACCOUNT_FILE: &str = "account.json";
/// Where commands look for the cluster if no folder is named.
pub const NEAREST: &str = ".lote";
/// The data folder of `lote-coordinator.service`.
pub const OF_SERVICE: &str = "/var/lib/lote/coordinator";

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
            Ok(unnamed())
        } else {
            self.parse_ref(command, arg, value)
        }
    }
}

/// The folder of a client that has no `--data-dir`.
pub fn usual() -> PathBuf {
    let named = std::env::var_os("LOTE_DATA_DIR").filter(|named| !named.is_empty());
    named.map_or_else(unnamed, |named| find(named.into()))
}

/// The nearest `.lote`, or else the personal queue. Any other cluster of this user comes first even
/// if it is down, because jobs must not go elsewhere during an outage.
fn unnamed() -> PathBuf {
    let nearest = find(NEAREST.into());
    match personal::folder() {
        Some(queue) if is_none(&nearest) && personal::is_own(&queue) && !pass::is_configured() => {
            queue
        }
        _ if is_none(&nearest) && is_root_of_service() && !pass::is_configured() => {
            OF_SERVICE.into()
        }
        _ => nearest,
    }
}

/// Whether the caller is root on a coordinator's machine. Root is no person, so no worker signs it
/// in.
fn is_root_of_service() -> bool {
    rustix::process::geteuid().is_root() && is_member(Path::new(OF_SERVICE))
}

/// Returns `named`. For [`NEAREST`], searches the current folder and its parents.
pub fn find(named: PathBuf) -> PathBuf {
    match std::env::current_dir() {
        Ok(here) if named == Path::new(NEAREST) && !named.exists() => {
            above(&here, rustix::process::geteuid().as_raw()).unwrap_or(named)
        }
        _ => named,
    }
}

/// The folder in which programs keep this user's state.
pub fn state_home() -> Option<PathBuf> {
    let named = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    named("XDG_STATE_HOME").or_else(|| Some(named("HOME")?.join(".local/state")))
}

/// Searches the folders above `here` for a data folder. Skips other users' folders, which could
/// send our jobs to another cluster, and root's folders that we cannot read.
fn above(here: &Path, user: u32) -> Option<PathBuf> {
    let is_ours = |folder: &PathBuf| {
        fs::symlink_metadata(folder)
            .is_ok_and(|facts| facts.is_dir() && [0, user].contains(&facts.uid()))
            && !is_closed(folder)
    };
    here.ancestors().skip(1).map(|folder| folder.join(NEAREST)).find(is_ours)
}

/// Whether no data folder was named and no usable one was found. The command then tries to sign in
/// through a saved login or a local worker.
pub fn is_none(data_dir: &Path) -> bool {
    data_dir == Path::new(NEAREST) && (!data_dir.exists() || is_closed(data_dir))
}

/// Whether this user may not read the folder's key.
fn is_closed(folder: &Path) -> bool {
    File::open(folder.join(ENV_FILE))
        .is_err_and(|error| error.kind() == std::io::ErrorKind::PermissionDenied)
}

/// Whether the data folder belongs to a cluster started by `lote up`, whose workers are on this
/// machine.
pub fn is_up(data_dir: &Path) -> bool {
    data_dir.join(ACCOUNT_FILE).exists()
        && data_dir.join("workers").is_dir()
        && !is_member(data_dir)
}

/// The one account of an embedded cluster.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Account {
    pub name: String,
    /// The key in Base64, as clients expect it.
    pub key: String,
}

impl Account {
    pub fn set_key(&mut self, key: &[u8]) {
        self.key = base64::engine::general_purpose::STANDARD.encode(key);
    }

    pub fn key_bytes(&self) -> anyhow::Result<Vec<u8>> {
        base64::engine::general_purpose::STANDARD
            .decode(&self.key)
            .context("the account key is not base64")
    }
}

/// Makes git ignore the folder, because it holds keys and is often created inside a project.
pub fn keep_out_of_git(folder: &Path) -> anyhow::Result<()> {
    let file = folder.join(".gitignore");
    if file.exists() {
        Ok(())
    } else {
        fs::write(&file, "*\n").with_context(|| format!("writing {}", file.display()))
    }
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
        assert_eq!(above(&deep, owner), Some(dir.path().join(".lote")));
        std::os::unix::fs::symlink(dir.path(), dir.path().join("a/.lote")).unwrap();
        assert_eq!(above(&deep, owner), Some(dir.path().join(".lote")), "a link may lead anywhere");
        if owner != 0 {
            assert_ne!(above(&deep, owner + 1), Some(dir.path().join(".lote")));
        }
    }
}

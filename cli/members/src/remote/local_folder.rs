//! The files that a remote has in the queue's data folder.
//!
//! ```text
//! <data-dir>/remotes/NAME/
//!     options.json     written once the remote has been added successfully
//!     job-name.json    the name of its jobs in Slurm, for messages without a connection
//!     lock             held by the connection process
//!     control.sock     on which that process takes orders
//!     connection.log   its log
//! ```

use super::options::RemoteOptions;
use crate::membership::saved_membership;
use anyhow::Context;
use lote_client::identity::private_file::write_private;
use lote_keeper::protocol::sockets;
use lote_shared::atomic_file::sync_folder;
use lote_types::model::RemoteName;
use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

const REMOTES_FOLDER: &str = "remotes";
const OPTIONS_FILE: &str = "options.json";
const JOB_NAME_FILE: &str = "job-name.json";
const SOCKET_FILE: &str = "control.sock";

#[derive(Debug, Clone)]
pub struct LocalFolder {
    data_dir: PathBuf,
    name: RemoteName,
}

impl LocalFolder {
    pub fn new(data_dir: &Path, name: RemoteName) -> io::Result<LocalFolder> {
        Ok(LocalFolder { data_dir: std::path::absolute(data_dir)?, name })
    }

    /// The folders of all remotes of a queue.
    pub fn all(data_dir: &Path) -> anyhow::Result<Vec<LocalFolder>> {
        let parent = data_dir.join(REMOTES_FOLDER);
        let entries = match fs::read_dir(&parent) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.with_context(|| format!("could not read {}", parent.display()))?,
        };

        let mut folders = Vec::new();
        for entry in entries {
            if let Ok(name) = entry?.file_name().to_string_lossy().parse() {
                folders.push(LocalFolder::new(data_dir, name)?);
            }
        }
        Ok(folders)
    }

    pub fn name(&self) -> &RemoteName {
        &self.name
    }

    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    pub fn path(&self) -> PathBuf {
        self.data_dir.join(REMOTES_FOLDER).join(self.name.as_str())
    }

    pub fn log_file(&self) -> PathBuf {
        self.path().join("connection.log")
    }

    /// The name of the remote's jobs in Slurm; `None` for a plain host.
    pub fn read_job_name(&self) -> anyhow::Result<Option<String>> {
        saved_membership::read(&self.path(), JOB_NAME_FILE)
    }

    pub fn write_job_name(&self, name: &str) -> anyhow::Result<()> {
        write_private(&self.path().join(JOB_NAME_FILE), &serde_json::to_vec(name)?)
    }

    /// Creates the folder. Its mode keeps other users away from the socket.
    pub fn create(&self) -> anyhow::Result<()> {
        let path = self.path();
        let create = || {
            DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
            sync_folder(&self.data_dir.join(REMOTES_FOLDER))?;
            sync_folder(&self.data_dir)
        };
        create().with_context(|| format!("could not create {}", path.display()))
    }

    pub fn delete(&self) -> anyhow::Result<()> {
        match fs::remove_dir_all(self.path()) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            result => result.with_context(|| format!("could not delete {}", self.path().display())),
        }
    }

    pub fn read_options(&self) -> anyhow::Result<Option<RemoteOptions>> {
        saved_membership::read(&self.path(), OPTIONS_FILE)
    }

    pub fn write_options(&self, options: &RemoteOptions) -> anyhow::Result<()> {
        write_private(&self.path().join(OPTIONS_FILE), &serde_json::to_vec_pretty(options)?)
    }

    /// Takes the lock until the file is closed. Returns `None` if another process holds it.
    pub fn try_lock(&self) -> anyhow::Result<Option<File>> {
        let path = self.path().join("lock");
        let context = || format!("could not lock {}", path.display());
        let file = OpenOptions::new().create(true).append(true).open(&path);
        let file = file.with_context(context)?;

        match file.try_lock() {
            Ok(()) => Ok(Some(file)),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error).with_context(context),
        }
    }

    /// Whether a connection process is running.
    pub fn has_process(&self) -> anyhow::Result<bool> {
        Ok(self.try_lock()?.is_none())
    }

    /// Only the holder of the lock may listen.
    pub fn listen(&self) -> io::Result<UnixListener> {
        sockets::listen(&self.path(), SOCKET_FILE)
    }

    /// Connects to the connection process. Returns `None` if none listens.
    pub fn connect(&self) -> io::Result<Option<UnixStream>> {
        let socket = sockets::socket_path(&self.path(), SOCKET_FILE)
            .and_then(|(path, _directory)| UnixStream::connect(path));

        match socket.as_ref().map_err(io::Error::kind) {
            Err(ErrorKind::NotFound | ErrorKind::ConnectionRefused) => Ok(None),
            _ => socket.map(Some),
        }
    }
}

//! Finds or starts the proxy through which an account's tasks reach the cluster by Azure's host
//! names. Blocking.
//!
//! A proxy is a process of its own, so running tasks keep it when the worker restarts. It ends with
//! the keeper, as all tasks do. Its folder lets a restarted worker find it:
//!
//! ```text
//! azure/<hash of the proxy's settings>/
//!     proxy.log            the proxy's standard error, which is locked while the proxy runs
//!     url                  the proxy's address and password; only the worker can read it
//!     trust.pem, wgetrc    for the tasks
//! ```

mod process;

pub use process::serve;

use crate::users::TaskUsers;
use crate::users::ids::id_for;
use crate::users::user_namespace::has_ids;
use lote_azure_proxy::client_settings::TrustFiles;
use lote_shared::ca_bundle;
use lote_types::model::azure_names::AzureRoute;
use parking_lot::Mutex;
use process::ProxySettings;
use std::fs::{self, File, Permissions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use tempfile::NamedTempFile;

/// The hidden command of `lote` that calls [`serve`].
pub const COMMAND: &str = "azure-proxy";
const LOG_FILE: &str = "proxy.log";
const URL_FILE: &str = "url";
const NOBODY: u32 = 65_534;

/// The proxies of one worker.
pub(crate) struct TaskProxies {
    /// The lock keeps two attempts from starting the same proxy.
    folder: Mutex<PathBuf>,
    keeper_process: u32,
    task_users: TaskUsers,
}

/// What a task needs to use a proxy.
pub(crate) struct TaskProxy {
    pub url: String,
    pub trust: TrustFiles,
}

impl TaskProxies {
    pub fn new(data_dir: &Path, keeper_process: u32, task_users: TaskUsers) -> TaskProxies {
        TaskProxies { folder: Mutex::new(data_dir.join("azure")), keeper_process, task_users }
    }

    /// `cluster_bundle` has the authorities that tasks trust without a proxy.
    pub(crate) fn find_or_start(
        &self,
        route: AzureRoute,
        cluster_bundle: Option<&Path>,
    ) -> io::Result<TaskProxy> {
        let settings =
            ProxySettings { route, keeper_process: self.keeper_process, user: self.proxy_user() };
        let hash = blake3::hash(&serde_json::to_vec(&(&settings, cluster_bundle))?).to_hex();

        let parent = self.folder.lock();
        let folder = parent.join(&hash[..16]);
        let trust = TrustFiles::in_folder(&folder);
        if is_running(&folder)? {
            return Ok(TaskProxy { url: fs::read_to_string(folder.join(URL_FILE))?, trust });
        }

        create_readable_folder(&parent)?;
        remove_ended(&parent)?;
        create_readable_folder(&folder)?;
        let log = File::create(folder.join(LOG_FILE))?;
        log.set_permissions(Permissions::from_mode(0o600))?;
        log.lock()?;

        let known = cluster_bundle.map(ca_bundle::read).transpose()?.unwrap_or_default();
        let started = process::start(&settings, log, |started| {
            trust.write(&format!("{known}\n{}", started.authority_pem), "")?;

            // This file comes last, because it marks the folder as complete.
            let mut url_file = NamedTempFile::new_in(&folder)?;
            url_file.write_all(started.url.as_bytes())?;
            url_file.persist(folder.join(URL_FILE))?;
            Ok(())
        })?;
        Ok(TaskProxy { url: started.url, trust })
    }

    /// The user that a proxy becomes; `None` if the worker cannot switch users.
    fn proxy_user(&self) -> Option<u32> {
        if self.task_users != TaskUsers::Worker {
            return Some(id_for(&["azure proxy"]));
        }
        (rustix::process::geteuid().is_root() && has_ids(NOBODY..NOBODY + 1)).then_some(NOBODY)
    }
}

fn is_running(folder: &Path) -> io::Result<bool> {
    if !folder.join(URL_FILE).try_exists()? {
        return Ok(false);
    }

    match File::open(folder.join(LOG_FILE))?.try_lock_shared() {
        Ok(()) => Ok(false),
        Err(TryLockError::WouldBlock) => Ok(true),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

fn remove_ended(parent: &Path) -> io::Result<()> {
    for entry in fs::read_dir(parent)? {
        let folder = entry?.path();
        if !is_running(&folder)? {
            fs::remove_dir_all(folder)?;
        }
    }
    Ok(())
}

/// Creates a folder that the tasks of all users can enter, whatever the worker's umask.
fn create_readable_folder(folder: &Path) -> io::Result<()> {
    fs::create_dir_all(folder)?;
    fs::set_permissions(folder, Permissions::from_mode(0o755))
}

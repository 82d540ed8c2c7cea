//! The data folder of an embedded cluster: its lock, its version, its account, and the file clients
//! read.
//!
//! ```text
//! <data-dir>/lock            held while a cluster runs on it
//!            format-version  what wrote it; newer than this build is refused
//!            account.json    name and key of the account, made once
//!            lote.env        endpoints and keys while it runs
//!            authority.json  the certificate authority, by which commands recognise the cluster
//!            joinable.json   id, authority and port, once started with --allow-join
//!            addresses.json  the addresses that the coordinator has chosen for itself
//!            discovery.json  the machine on which the coordinator may announce itself
//!            personal.json   the settings of a cluster that `lote up --detach` has created
//!            options.json    the options that such a personal queue remembers
//!            machine.json    the machine on which it last started, to find it after a rename
//!            process.json    the process of the latest `lote up`, for `lote down`
//!            lote.pid        the id of that process, for systemd
//!            lote.log        the log of `lote up --detach`;
//!                            `lote.log.1` is that of the start before
//!            remotes/NAME/   the options of a remote, and the log of its connection
//!            coordinator/    identity, raft, state, chunks
//!            workers/N/      identity, keeper, nodes
//! ```

use crate::embedded::up_process::UpProcess;
use crate::membership::guessed_address;
use anyhow::{Context, anyhow, bail, ensure};
use base64::Engine as _;
use lote_client::identity::env_file::{ENV_FILE, STOPPED_ENV_FILE, format_env, read_env};
use lote_client::identity::private_file::{write_private, write_with_mode};
use lote_client::local_cluster::data_dir::{
    ACCOUNT_FILE, CA_FILE, EmbeddedAccount, LOCK_FILE, state_home, write_gitignore,
};
use lote_shared::atomic_file::sync_folder;
use lote_shared::disk_monitor;
use lote_worker::users::permissions::allow_traversal;
use rand::RngCore;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use std::fs::{self, File, OpenOptions, Permissions};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// The version of the folder layout that this build writes.
const FORMAT_VERSION: u32 = 1;
const ACCOUNT_NAME: &str = "lote";
const KEY_BYTES: usize = 64;
/// Marker file in a folder that `lote restore` has not finished.
const RESTORE_MARKER_FILE: &str = "restore-unfinished";
/// What a folder without data may contain: the files of a start that found no cluster there, the
/// disk monitor's file, and the folder that a new file system has.
const DATALESS_ENTRIES: [&str; 6] = [
    LOCK_FILE,
    "format-version",
    ".gitignore",
    guessed_address::HISTORY_FILE,
    disk_monitor::MARKER_FILE,
    "lost+found",
];

/// The default data folder of a worker. The path includes the machine's name, because machines may
/// share home folders. Root uses `/var/lib`, because the users that tasks run as cannot enter
/// root's home.
pub(crate) fn default_for_worker() -> Option<PathBuf> {
    if rustix::process::geteuid().is_root() {
        return Some("/var/lib/lote-worker".into());
    }
    Some(
        state_home()?
            .join(format!("lote/worker-{}", crate::membership::saved_membership::machine_name())),
    )
}

/// A locked data folder.
#[derive(Debug)]
pub struct LockedDataDir {
    path: PathBuf,
    _lock: File,
}

impl LockedDataDir {
    /// Makes or opens the folder and locks it.
    pub fn open(path: &Path) -> anyhow::Result<LockedDataDir> {
        let folder = LockedDataDir::lock(path)?;
        ensure!(
            !is_half_restored(&folder.path),
            "{0} contains only part of a backup, because `lote restore` has not finished; run \
             `lote restore` again with --data-dir {0}",
            folder.path.display()
        );
        Ok(folder)
    }

    /// Opens or creates an empty folder for a restore. No cluster starts on it until it is
    /// [filled](LockedDataDir::set_filled), and an interrupted restore can be repeated.
    pub(crate) fn open_to_fill(path: &Path) -> anyhow::Result<LockedDataDir> {
        let error_context = || format!("could not create {}", path.display());
        if !is_half_restored(path) {
            if !path.exists() {
                create_traversable(path).with_context(error_context)?;
                fs::set_permissions(path, Permissions::from_mode(0o700))
                    .with_context(error_context)?;
            }

            ensure!(!has_data(path)?, "{} is not empty; choose another --data-dir", path.display());

            File::create_new(path.join(RESTORE_MARKER_FILE))
                .and_then(|_| sync_folder(path))
                .with_context(error_context)?;
        }

        LockedDataDir::lock(path)
    }

    /// Marks the restore as complete, so that a cluster can start on the folder.
    pub(crate) fn set_filled(&self) -> anyhow::Result<()> {
        let marker = self.path.join(RESTORE_MARKER_FILE);
        let removed = fs::remove_file(&marker).and_then(|()| sync_folder(&self.path));
        removed.with_context(|| format!("could not remove {}", marker.display()))
    }

    fn lock(path: &Path) -> anyhow::Result<LockedDataDir> {
        create_traversable(path).map_err(|error| {
            let remedy =
                disk_remedy(path, &error).unwrap_or("choose a writable location with --data-dir");
            anyhow!("cannot create the data folder {}: {error}; {remedy}", path.display())
        })?;

        let path = fs::canonicalize(path)
            .with_context(|| format!("could not resolve {}", path.display()))?;

        let lock_path = path.join(LOCK_FILE);
        let lock = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .mode(0o600)
            .open(&lock_path)
            .map_err(|error| {
                let remedy = disk_remedy(&path, &error).unwrap_or("choose another with --data-dir");
                anyhow!("the data folder {} is not writable: {error}; {remedy}", path.display())
            })?;

        if flock(&lock, FlockOperation::NonBlockingLockExclusive).is_err() {
            let hint =
                if UpProcess::find(&path).is_some() { ". To stop it, run `lote down`" } else { "" };
            bail!(
                "another `lote` is running on {}; stop it or choose another folder with \
                 --data-dir{hint}",
                path.display()
            );
        }

        check_version(&path)?;
        write_gitignore(&path)?;
        Ok(LockedDataDir { path, _lock: lock })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn env_path(&self) -> PathBuf {
        self.path.join(ENV_FILE)
    }

    /// The account of this folder, made on first use.
    pub fn account(&self) -> anyhow::Result<EmbeddedAccount> {
        let path = self.path.join(ACCOUNT_FILE);
        match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| {
                anyhow!(
                    "{} is damaged: {error}; the file contains the account's key, so restore it \
                     from a copy",
                    path.display()
                )
            }),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                let mut key = [0_u8; KEY_BYTES];
                rand::rng().fill_bytes(&mut key);
                let key = base64::engine::general_purpose::STANDARD.encode(key);
                let account = EmbeddedAccount { name: ACCOUNT_NAME.to_owned(), key };
                write_private(&path, &serde_json::to_vec_pretty(&account)?)?;
                Ok(account)
            }
            Err(error) => Err(error).with_context(|| format!("could not read {}", path.display())),
        }
    }

    /// Saves the account after joining a cluster, or after a key change.
    pub(crate) fn save_account(&self, account: &EmbeddedAccount) -> anyhow::Result<()> {
        write_private(&self.path.join(ACCOUNT_FILE), &serde_json::to_vec_pretty(account)?)
    }

    /// Writes `lote.env` atomically. Call this once all interfaces answer.
    pub(crate) fn write_env(&self, variables: &[(&str, String)]) -> anyhow::Result<()> {
        let mode = if has_service_group() { 0o640 } else { 0o600 };
        // Readers of `lote.env` need the certificate that it names.
        let certificate = self.path.join(CA_FILE);
        if has_service_group() && certificate.exists() {
            fs::set_permissions(&certificate, Permissions::from_mode(0o644))
                .with_context(|| format!("could not make {} readable", certificate.display()))?;
        }

        write_with_mode(&self.env_path(), format_env(variables).as_bytes(), mode)?;
        remove_if_exists(&self.path.join(STOPPED_ENV_FILE))
    }

    /// Removes `lote.env`, whose presence means that the coordinator is up. A file that lists other
    /// coordinators is renamed instead, so that commands can still find those coordinators.
    pub(crate) fn remove_env(&self) -> anyhow::Result<()> {
        let path = self.env_path();
        if read_env(&path).is_ok_and(|env| {
            env.contains_key(lote_client::identity::env_file::OTHER_COORDINATORS_VARIABLE)
        }) {
            fs::rename(&path, self.path.join(STOPPED_ENV_FILE))
                .with_context(|| format!("could not rename {}", path.display()))
        } else {
            remove_if_exists(&path)
        }
    }
}

/// The advice for a data folder that cannot be written because of its disk. Another folder would
/// not help, because it lacks the data. A read-only place that Lote never used is a bad choice.
fn disk_remedy(data_dir: &Path, error: &std::io::Error) -> Option<&'static str> {
    let is_broken = match Errno::from_io_error(error)? {
        Errno::IO => true,
        Errno::ROFS => data_dir.join("lock").exists(),
        _ => false,
    };
    is_broken.then_some("check `dmesg`, repair the disk, mount it again, and repeat this command")
}

/// Whether a restore has begun to fill the folder, and has not finished.
pub(crate) fn is_half_restored(path: &Path) -> bool {
    path.join(RESTORE_MARKER_FILE).exists()
}

/// Whether a restore into this folder could overwrite anything of value.
pub(crate) fn has_data(path: &Path) -> anyhow::Result<bool> {
    let context = || format!("could not read {}", path.display());
    if !path.try_exists().with_context(context)? {
        return Ok(false);
    }

    for entry in fs::read_dir(path).with_context(context)? {
        let name = entry.with_context(context)?.file_name();
        let is_dataless = DATALESS_ENTRIES.iter().any(|dataless| name == *dataless)
            || (name == "coordinator" && has_only_empty_storage(&path.join(name)));
        if !is_dataless {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether the folder has nothing but an empty disk for the stored files, mounted or linked.
fn has_only_empty_storage(coordinator_dir: &Path) -> bool {
    !coordinator_dir.is_symlink()
        && has_only(coordinator_dir, &["chunks"])
        && has_only(&coordinator_dir.join("chunks"), &["lost+found"])
}

/// Whether the folder can be read, and has no entries besides these. The disk monitor's file does
/// not count: it holds no data, and `rm -rf FOLDER/*` leaves it behind.
pub(crate) fn has_only(folder: &Path, names: &[&str]) -> bool {
    let is_named = |entry: fs::DirEntry| {
        let found = entry.file_name();
        found == disk_monitor::MARKER_FILE || names.iter().any(|name| found == *name)
    };
    fs::read_dir(folder).is_ok_and(|mut entries| entries.all(|entry| entry.is_ok_and(is_named)))
}

pub(crate) fn remove_if_exists(path: &Path) -> anyhow::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("could not remove {}", path.display()))
        }
        _ => Ok(()),
    }
}

/// Creates a folder and its missing parents. They are traversable whatever the umask, because a
/// root worker's tasks run as other users.
fn create_traversable(path: &Path) -> std::io::Result<()> {
    let is_missing = |path: &&Path| !path.as_os_str().is_empty() && !path.exists();
    let missing: Vec<&Path> = path.ancestors().take_while(is_missing).collect();
    fs::create_dir_all(path)?;
    if rustix::process::geteuid().is_root() {
        missing.into_iter().try_for_each(allow_traversal)
    } else {
        Ok(())
    }
}

fn check_version(path: &Path) -> anyhow::Result<()> {
    let file = path.join("format-version");
    match fs::read_to_string(&file) {
        Ok(text) => {
            let version: u32 = text
                .trim()
                .parse()
                .with_context(|| format!("{} is damaged: `{}`", file.display(), text.trim()))?;
            if version > FORMAT_VERSION {
                bail!(
                    "{} was written by a newer lote (format {version}; this build reads format \
                     {FORMAT_VERSION}); use the newer version, or choose another --data-dir",
                    path.display()
                );
            }
            Ok(())
        }
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            write_private(&file, format!("{FORMAT_VERSION}\n").as_bytes())
        }
        Err(error) => Err(error).with_context(|| format!("could not read {}", file.display())),
    }
}

/// Whether this process has the group `lote`, which the packages create for operators. Any
/// other group might include all users.
fn has_service_group() -> bool {
    let own_gid = rustix::process::getegid().as_raw();
    lote_shared::user_database::best_effort_group("lote").is_some_and(|group| group.gid == own_gid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_is_locked_versioned_and_keeps_its_account() {
        let dir = tempfile::tempdir().unwrap();
        let folder = LockedDataDir::open(dir.path()).unwrap();
        let account = folder.account().unwrap();
        assert_eq!(account.key_bytes().unwrap().len(), KEY_BYTES);
        assert_eq!(folder.account().unwrap().key, account.key);
        assert!(
            LockedDataDir::open(dir.path())
                .unwrap_err()
                .to_string()
                .contains("another `lote` is running")
        );
        drop(folder);
        fs::write(dir.path().join("format-version"), "2\n").unwrap();
        assert!(
            LockedDataDir::open(dir.path())
                .unwrap_err()
                .to_string()
                .contains("newer lote (format 2")
        );
    }

    #[test]
    fn half_a_restore_is_not_started_and_can_be_repeated() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("new");
        // A service that finds no cluster in its folder leaves a lock there.
        LockedDataDir::open(&path).unwrap();
        for _ in 0..2 {
            LockedDataDir::open_to_fill(&path).unwrap();
            let refused = LockedDataDir::open(&path).unwrap_err().to_string();
            assert!(refused.contains("`lote restore` again with --data-dir"), "{refused}");
        }
        LockedDataDir::open_to_fill(&path).unwrap().set_filled().unwrap();
        LockedDataDir::open(&path).unwrap().account().unwrap();
        assert!(
            LockedDataDir::open_to_fill(&path).unwrap_err().to_string().contains("is not empty")
        );
    }

    #[test]
    fn the_env_file_is_shell_quoted_and_reads_back() {
        let dir = tempfile::tempdir().unwrap();
        let folder = LockedDataDir::open(dir.path()).unwrap();
        folder.write_env(&[("A", "x y".to_owned()), ("B", "it's".to_owned())]).unwrap();
        let text = fs::read_to_string(folder.env_path()).unwrap();
        assert_eq!(text, "A='x y'\nB='it'\\''s'\n");
        let env = read_env(&folder.env_path()).unwrap();
        assert_eq!((env["A"].as_str(), env["B"].as_str()), ("x y", "it's"));
        fs::write(folder.env_path(), "\u{feff}# mine\r\nexport A=x\r\nB=\"it's\"\r\n").unwrap();
        let env = read_env(&folder.env_path()).unwrap();
        assert_eq!((env["A"].as_str(), env["B"].as_str()), ("x", "it's"));
        folder.remove_env().unwrap();
        let refusal = || read_env(&folder.env_path()).unwrap_err().to_string();
        assert!(refusal().contains("start one with `lote up`"));
        fs::write(dir.path().join("cluster.json"), "{}").unwrap();
        assert!(refusal().contains("is a worker's"));
        fs::write(dir.path().join(ACCOUNT_FILE), "{}").unwrap();
        assert!(refusal().contains("no coordinator answers"));
    }
}

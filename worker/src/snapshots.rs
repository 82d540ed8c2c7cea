//! Runs tasks in a snapshot of their folder
//! (`docs/development/decisions/0035-the-folder-comes-along.md`).
//!
//! ```text
//! <data dir>/folders/<boot>/layouts/<key>    a tree as files, once for each user (`layout`)
//! <data dir>/folders/<boot>/stages/<key>     an attempt's mount points,
//!                                            and the files that it writes (`stage`)
//! <data dir>/folders/<boot>/empty            hides all these folders from the attempts
//! <data dir>/folders/unsent/<name>           a stage whose attempt is gone,
//!                                            until its files are stored (`unsent`)
//! ```
//!
//! Layouts are not synced, so a worker discards those of an earlier boot of its machine, and
//! verifies the others (`layout_check`). A stage with changes is never discarded unsent.

pub mod cache_limit;
mod changes;
pub(crate) mod copied_up;
mod layout_check;
mod live_output;
mod lower_layer;
mod mount_plan;
mod mounting;
pub(crate) mod packed_result;
mod periodic_sync;
pub(crate) mod project;
pub mod requests;
pub mod rescue;
pub mod staging_folder;
mod store_changes;
#[cfg(test)]
mod tests;
mod unpacking;
mod unsent_results;
mod upper_layer;
mod uv_lock;

pub(crate) use self::mounting::TaskAccess;
pub(crate) use self::store_changes::NotStored;
pub use crate::spans::blocking;
use crate::transfer::Retries;
use crate::transfer::cluster_store::ClusterStore;
use crate::users::TaskUser;
use cache_limit::LayoutUsage;
use changes::BaseFiles;
use lote_keeper::isolation::mounts::NamespacePlan;
use lote_keeper::remove_tree::remove_tree;
use lote_shared::keyed_lock::KeyedLock;
use lote_shared::snapshots::is_unpacked_python_environment;
use lote_types::spec::folder_snapshot::{SentTree, Snapshot};
use lower_layer::Layout;
use mounting::TreeWrites;
use parking_lot::Mutex;
use staging_folder::{Stage, StageRecord};
use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tracing::Instrument;

const LAYOUTS_FOLDER: &str = "layouts";
const STAGES_FOLDER: &str = "stages";
const EMPTY_FOLDER: &str = "empty";
const UNSENT_FOLDER: &str = "unsent";
const APPARMOR_SETTING: &str = "/proc/sys/kernel/apparmor_restrict_unprivileged_userns";
/// An attempt that ends sooner than this has stored its files, and never waits for its record to be
/// synced.
const RECORD_SYNC_DELAY: Duration = Duration::from_millis(250);

pub struct SnapshotStore {
    /// The name of this boot of the machine, and its folder.
    pub boot: String,
    root: PathBuf,
    unsent: PathBuf,
    pub store: ClusterStore,
    /// Why this machine cannot mount snapshots.
    pub obstacle: Option<String>,
    unpack_locks: KeyedLock<String>,
    unpack_permits: Arc<Semaphore>,
    verified_families: Mutex<BTreeSet<String>>,
    /// Locked while an attempt claims its unpacked snapshots (layouts), and while a layout is
    /// evicted.
    claims: Mutex<()>,
    schedule: tokio::sync::Mutex<unsent_results::UnsentSchedule>,
    /// How long the next hello may wait for unsent files to be stored.
    hello_delay: Mutex<Option<Duration>>,
}

fn make_folder(path: &Path, mode: u32) -> io::Result<()> {
    fs::create_dir_all(path)?;
    fs::set_permissions(path, Permissions::from_mode(mode))
}

fn paths_in(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn remove(path: &Path) {
    if let Err(error) = remove_tree(path) {
        tracing::warn!(%error, path = %path.display(), "could not remove the files of a snapshot");
    }
}

fn short_hash(text: &str) -> String {
    blake3::hash(text.as_bytes()).to_hex()[..32].to_owned()
}

/// Tests whether snapshots can be mounted from the disk of `trial_folder`, which is created and
/// removed again. Returns the reason if they cannot. Blocking.
pub fn mount_obstacle(trial_folder: &Path) -> Option<String> {
    let mount_trial = mounting::try_mount(&Stage(trial_folder.to_owned()));
    mount_trial.err().map(|error| describe_obstacle(&error))
}

fn describe_obstacle(error: &io::Error) -> String {
    let cause = error.get_ref().map_or_else(|| error.kind().to_string(), |own| own.to_string());
    let remedy = if rustix::process::geteuid().is_root() {
        "this requires Linux 5.11 or later, permission to mount, and a data folder on a local disk"
    } else if fs::read_to_string(APPARMOR_SETTING).is_ok_and(|value| value.trim() == "1") {
        "AppArmor restricts user namespaces (kernel.apparmor_restrict_unprivileged_userns is 1); \
         see `lote docs install`"
    } else {
        "this requires Linux 5.11 or later, user namespaces or root, and a data folder on a local \
         disk"
    };
    format!("its worker cannot mount an overlay file system ({cause}); {remedy}")
}

async fn sync_record_soon(stage: Stage) {
    tokio::time::sleep(RECORD_SYNC_DELAY).await;
    if let Err(error) = blocking(move || stage.sync_record()).await
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(
            %error,
            "could not flush the record of a task's files to disk; if the power fails, these files \
             will not be copied back from this machine"
        );
    }
}

impl SnapshotStore {
    /// Opens the snapshot folders, and tests whether this machine can mount snapshots. Blocking.
    pub fn open(data_dir: &Path, store: ClusterStore) -> SnapshotStore {
        let base_dir = data_dir.join("folders");
        let boot = short_hash(&lote_shared::machine_id::kernel());
        let root = base_dir.join(&boot);
        let unsent = base_dir.join(UNSENT_FOLDER);

        let mount_trial = [
            (&base_dir, 0o711),
            (&unsent, 0o700),
            (&root, 0o711),
            (&root.join(STAGES_FOLDER), 0o711),
            (&root.join(LAYOUTS_FOLDER), 0o700),
            (&root.join(EMPTY_FOLDER), 0o555),
        ]
        .into_iter()
        .try_for_each(|(path, mode)| make_folder(path, mode))
        .and_then(|()| mounting::try_mount(&Stage(root.join(STAGES_FOLDER).join("trial"))));
        let obstacle = mount_trial.err().map(|error| describe_obstacle(&error));

        SnapshotStore {
            boot,
            root,
            unsent,
            store,
            obstacle,
            unpack_locks: KeyedLock::new(),
            unpack_permits: Arc::new(Semaphore::new(unpacking::CONCURRENT_UNPACKS_MAX)),
            verified_families: Mutex::default(),
            claims: Mutex::new(()),
            schedule: Default::default(),
            hello_delay: Mutex::new(None),
        }
    }

    /// Returns the staging folder of the attempt with this key.
    pub fn stage(&self, key: &str) -> Stage {
        Stage(self.root.join(STAGES_FOLDER).join(short_hash(key)))
    }

    /// The folders of this boot and of earlier ones, and those that wait for their removal.
    fn boots(&self) -> impl Iterator<Item = PathBuf> {
        paths_in(self.all_boots()).filter(|path| *path != self.unsent)
    }

    fn all_boots(&self) -> &Path {
        self.root.parent().unwrap_or(&self.root)
    }

    fn unpacked_files(&self, key: &str) -> PathBuf {
        self.root.join(LAYOUTS_FOLDER).join(key).join(lower_layer::FILES_FOLDER)
    }

    fn discarded_name(&self) -> PathBuf {
        self.root.with_file_name(format!("old-{:016x}", rand::random::<u64>()))
    }

    /// Moves a folder aside, so that its path is free at once. The next [`SnapshotStore::sweep`]
    /// removes the files.
    pub(crate) fn discard(&self, path: &Path) {
        let _ = fs::rename(path, self.discarded_name());
    }

    /// Removes a stage whose files are stored. It is renamed first, because half of a stage would
    /// look like unsent files.
    fn remove_stored(&self, stage: &Stage) {
        let discarded = self.discarded_name();
        match fs::rename(&stage.0, &discarded) {
            // A sweep may be removing the same folder, and the next one removes what is left.
            Ok(()) => _ = remove_tree(&discarded),
            Err(_) => stage.remove(),
        }
    }

    /// Removes a stage in which the task wrote nothing. The removal frees hardly any space, so the
    /// next task does not wait for it.
    fn remove_untouched(&self, stage: &Stage) {
        let discarded = self.discarded_name();
        match fs::rename(&stage.0, &discarded) {
            Ok(()) => _ = crate::spans::spawn_blocking(move || remove_tree(&discarded)),
            Err(_) => stage.remove(),
        }
    }

    /// Reads the list of the files with which the stage's attempt started. Blocking.
    fn read_base(&self, stage: &Stage) -> io::Result<BaseFiles> {
        BaseFiles::read(
            &self
                .root
                .join(LAYOUTS_FOLDER)
                .join(stage.layouts()?.first().ok_or(io::ErrorKind::NotFound)?),
        )
    }

    /// The positions of the environments among these unpacked trees. Blocking.
    fn environments_among(&self, keys: &[String]) -> Vec<usize> {
        let files = |number: usize| self.unpacked_files(&keys[number]);
        (1..keys.len()).filter(|number| is_unpacked_python_environment(&files(*number))).collect()
    }

    /// Whether `uv run` has to update the virtualenv of a prepared stage. If that cannot be found
    /// out, uv checks for itself. Blocking.
    pub(crate) fn needs_uv_sync(&self, stage: &Stage, snapshot: &Snapshot) -> bool {
        let unpacked = |(tree, key): (&SentTree, String)| uv_lock::UnpackedTree {
            path: PathBuf::from(&tree.path),
            files: self.unpacked_files(&key),
        };

        let outcome = stage.layouts().and_then(|keys| {
            let trees: Vec<_> = snapshot.trees().zip(keys).map(unpacked).collect();
            uv_lock::contradicts_virtualenv(&trees)
        });
        outcome.unwrap_or_else(|error| {
            tracing::info!(%error, "could not compare a task's uv.lock with its virtualenv");
            true
        })
    }

    /// Unpacks an attempt's snapshot and prepares its staging folder. The paths in `needed` stay
    /// visible to the attempt.
    pub async fn prepare(
        self: Arc<Self>,
        stage: Stage,
        mut record: StageRecord,
        (user, needed): (Option<TaskUser>, Vec<PathBuf>),
        retries: Retries,
    ) -> io::Result<NamespacePlan> {
        let keys = self.claim_and_unpack(&stage, &record, retries).await?;

        let claimed_stage = stage.clone();
        let planning = blocking(move || {
            record.environments = self.environments_among(&keys);
            claimed_stage.write_record(&record)?;
            let access = TaskAccess { user, needed_paths: needed };
            mounting::prepare(&claimed_stage, &record, TreeWrites::Saved, &access, self.all_boots())
        });
        let plan = planning.await?;
        tokio::spawn(sync_record_soon(stage).in_current_span());
        Ok(plan)
    }

    /// Creates the stage, and returns the keys of its unpacked trees.
    async fn claim_and_unpack(
        self: &Arc<Self>,
        stage: &Stage,
        record: &StageRecord,
        retries: Retries,
    ) -> io::Result<Vec<String>> {
        record.snapshot.check().map_err(io::Error::other)?;
        let layouts = Layout::all_for(record);
        let keys: Vec<String> = layouts.iter().map(|layout| layout.key.clone()).collect();

        let this = Arc::clone(self);
        let claimed_stage = stage.clone();
        let claiming = blocking(move || {
            this.set_aside(&claimed_stage.0);
            let _claims = this.claims.lock();
            claimed_stage.create(&keys).map(|()| keys)
        });
        let keys = claiming.await?;
        futures::future::try_join_all(
            layouts.into_iter().map(|layout| self.unpack_layout(layout, retries)),
        )
        .await?;
        Ok(keys)
    }

    /// Evicts the unpacked snapshots that a cache of `bytes_max` does not keep (see
    /// [`cache_limit`]). Returns the remaining size in bytes. Blocking.
    pub fn sweep(&self, bytes_max: u64) -> u64 {
        let claims = self.claims.lock();
        let used: BTreeSet<String> = paths_in(&self.root.join(STAGES_FOLDER))
            .chain(paths_in(&self.unsent))
            .flat_map(|stage| Stage(stage).layouts().unwrap_or_default())
            .collect();

        let layouts_dir = self.root.join(LAYOUTS_FOLDER);
        let mut layouts = Vec::new();
        for path in paths_in(&layouts_dir) {
            let key = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            let is_used = used.contains(&key);
            match lower_layer::usage(&path) {
                Some((last_used, bytes)) => {
                    let idle = last_used.elapsed().unwrap_or_default();
                    layouts.push(LayoutUsage { key, is_used, idle, bytes });
                }
                None if is_used => {}
                None => self.discard(&path),
            }
        }

        let (evicted, kept_bytes) = cache_limit::choose_evictions(layouts, bytes_max);
        evicted.iter().for_each(|key| self.discard(&layouts_dir.join(key)));
        drop(claims);

        let has_no_stage = |path: &PathBuf| {
            let removed = fs::remove_dir(path.join(STAGES_FOLDER));
            removed.err().is_none_or(|error| error.kind() == io::ErrorKind::NotFound)
        };
        self.boots()
            .filter(|path| *path != self.root)
            .filter(has_no_stage)
            .for_each(|path| remove(&path));

        crate::users::user_process::stop_idle_children();
        kept_bytes
    }
}

//! Keeps the stages whose attempts are gone and whose files are not stored yet, and tries again and
//! again to store them.

use super::staging_folder::{Stage, StageEnding};
use super::upper_layer::{LayerEntry, UpperLayer};
use super::{STAGES_FOLDER, SnapshotStore, blocking, make_folder, paths_in};
use crate::transfer::Retries;
use lote_shared::snapshots::index::{TreeIndex, as_path};
use rustix::fs::{AtFlags, CWD, OFlags};
use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};
use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(300);
/// How long a returning worker stores files before it reports to the leader. This is less than a
/// pool waits for a machine by default.
const HELLO_DELAY_MAX: Duration = Duration::from_secs(180);
/// The same, if attempts still run and need their lease.
const HELLO_DELAY_WHILE_RUNNING: Duration = Duration::from_secs(3);

/// When each stage is tried next, and the pause before that try.
pub(super) type UnsentSchedule = BTreeMap<PathBuf, (Instant, Duration)>;

impl SnapshotStore {
    /// Sets all stages aside, except those of the attempts in `keys`, which the worker adopts.
    /// Blocking.
    pub fn keep_stages<'a>(&self, keys: impl Iterator<Item = &'a str>) {
        let adopted: BTreeSet<PathBuf> = keys.map(|key| self.stage(key).0).collect();
        let stages: Vec<PathBuf> =
            self.boots().flat_map(|boot| paths_in(&boot.join(STAGES_FOLDER))).collect();
        for stage in stages {
            let in_this_boot =
                self.root.join(STAGES_FOLDER).join(stage.file_name().unwrap_or_default());
            if !adopted.contains(&in_this_boot) || fs::rename(&stage, in_this_boot).is_err() {
                self.set_aside(&stage);
            }
        }

        if paths_in(&self.unsent).next().is_some() {
            *self.hello_delay.lock() =
                Some(if adopted.is_empty() { HELLO_DELAY_MAX } else { HELLO_DELAY_WHILE_RUNNING });
        }
    }

    /// Frees the path of a stage without losing its files. Blocking.
    pub(super) fn set_aside(&self, stage: &Path) {
        if !Stage(stage.to_owned()).may_have_changes() {
            return self.discard(stage);
        }

        // A sweep must find the stage in one of its two places, or it would evict the stage's base.
        let _claims = self.claims.lock();
        let name = format!(
            "{}-{:08x}",
            stage.file_name().unwrap_or_default().display(),
            rand::random::<u32>()
        );
        if let Err(error) = fs::rename(stage, self.unsent.join(name)) {
            tracing::warn!(
                %error,
                path = %stage.display(),
                "could not move a task's files that are waiting for upload; they will be uploaded \
                 after the worker's next start"
            );
        }
    }

    pub(super) fn has_unsent(&self, stage: &Stage) -> bool {
        let name = stage.0.file_name().unwrap_or_default().as_bytes();
        paths_in(&self.unsent).any(|path| {
            path.file_name().is_some_and(|file_name| file_name.as_bytes().starts_with(name))
        })
    }

    /// Returns the work to await before the worker's first hello, if it has found unsent files. The
    /// hello makes the leader start the interrupted tasks again, and they should start with these
    /// files.
    pub fn work_before_hello(self: &Arc<Self>) -> Option<impl Future<Output = ()> + use<>> {
        let delay = self.hello_delay.lock().take()?;
        let this = Arc::clone(self);
        Some(async move {
            let storing =
                tokio::spawn(this.store_unsent(Retries { patience: delay, ..Retries::default() }));
            // The upload continues after the delay.
            let _ = tokio::time::timeout(delay, storing).await;
        })
    }

    /// Runs until it is dropped.
    pub async fn keep_storing_unsent(self: Arc<Self>) {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if self.hello_delay.lock().is_none() && self.store.home().has_coordinators() {
                Arc::clone(&self).store_unsent(Retries::default()).await;
            }
        }
    }

    async fn store_unsent(self: Arc<Self>, retries: Retries) {
        let mut schedule = self.schedule.lock().await;
        let folder = self.unsent.clone();
        let stages: BTreeSet<PathBuf> =
            blocking(move || Ok(paths_in(&folder).collect())).await.unwrap_or_default();
        schedule.retain(|path, _| stages.contains(path));

        for path in stages {
            let started = Instant::now();
            let earlier = schedule.get(&path).copied();
            if earlier.is_some_and(|(due, _)| started < due) {
                continue;
            }
            let Err(error) = self.store_one(Stage(path.clone()), retries).await else { continue };

            if earlier.is_none() {
                tracing::warn!(
                    %error,
                    path = %path.display(),
                    "could not upload the files of a finished task; they remain in this folder"
                );
            }
            let pause = earlier.map_or(POLL_INTERVAL / 2, |(_, pause)| PAUSE_MAX.min(pause * 2));
            schedule.insert(path, (Instant::now() + pause.max(started.elapsed()), pause));
        }
    }

    async fn store_one(self: &Arc<Self>, stage: Stage, retries: Retries) -> io::Result<()> {
        let unsent_stage = stage.clone();
        let (record, ending) =
            blocking(move || Ok((unsent_stage.record(), unsent_stage.ending()))).await?;
        let record = record.map_err(|error| {
            io::Error::other(format!(
                "could not read the record that identifies the task that wrote these files: {error}"
            ))
        })?;

        if let StageEnding::Unsent(kind) = ending {
            if self
                .store_stage(&stage, &record, kind, retries)
                .await
                .map_err(io::Error::other)?
                .is_none()
            {
                tracing::info!(
                    attempt = %record.producer.attempt,
                    "uploaded the files that an earlier attempt had left on this machine"
                );
                return Ok(());
            }
            blocking(move || stage.write_ending(StageEnding::StoredInPart)).await?;
        }
        Err(io::Error::other("some of the files cannot be read; the others were uploaded"))
    }
}

/// Makes the files of a stage visible at `destination` in the task's directory. They are hard
/// links, because that directory expires.
pub(super) fn link_files(stage: &Stage, destination: &Path) -> io::Result<()> {
    let upper = UpperLayer::at(&stage.upper(0))?;
    // The user cannot reach the tree before it is whole.
    let private_dir = stage.0.join("shown");
    make_folder(&private_dir, 0o700)?;
    let tree = private_dir.join("tree");
    let make_users_folder =
        |path: &Path| make_folder(path, 0o700).and_then(|()| chown(path, Some(upper.user), None));
    make_users_folder(&tree)?;

    for (path, layer_entry) in upper.list(&TreeIndex::default(), |_| false)? {
        let link = tree.join(as_path(&path));
        if matches!(layer_entry, LayerEntry::Upper(metadata) if metadata.is_dir()) {
            make_users_folder(&link)?;
        } else if let Ok(file) = upper.open(&path, OFlags::PATH)
            && upper.is_users_file(&file.metadata()?)
        {
            rustix::fs::linkat(
                CWD,
                format!("/proc/self/fd/{}", file.as_raw_fd()),
                CWD,
                link,
                AtFlags::SYMLINK_FOLLOW,
            )?;
        }
    }
    fs::rename(tree, destination)
}

//! Runs tasks in a snapshot of their folder (`docs/development/decisions/0035-the-folder-comes-along.md`).
//!
//! ```text
//! <data dir>/folders/<boot>/layouts/<key>    a tree as files, once for each user (`layout`)
//! <data dir>/folders/<boot>/stages/<key>     an attempt's mount points, and the files that it writes (`stage`)
//! ```
//!
//! Nothing here is synced, so a worker discards the folders of an earlier boot of its machine.

pub mod changes;
mod layout;
pub mod requests;
pub mod stage;

use crate::attempt::own::OwnStore;
use crate::attempt::transfer::{Retries, retrying};
use crate::keeper::mounts::Plan;
use crate::removal::remove_tree;
use crate::users::User;
use futures::{StreamExt, TryStreamExt, stream};
use layout::Layout;
use lote_shared::chunks::Manifest;
use lote_shared::spec::folder::{Contents, SentTree, Snapshot};
use lote_shared::turns::Turns;
use parking_lot::Mutex;
use stage::Stage;
use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const LAYOUTS: &str = "layouts";
const STAGES: &str = "stages";
const FETCHES_AT_ONCE: usize = 8;

pub struct Folders {
    root: PathBuf,
    pub store: OwnStore,
    /// Why this machine cannot mount snapshots.
    pub obstacle: Option<String>,
    laying: Turns<String>,
    /// Locked while an attempt claims its unpacked snapshots (layouts), and while a layout is evicted.
    claims: Mutex<()>,
}

pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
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

impl Folders {
    /// Opens the snapshot folders, and tests whether this machine can mount snapshots. Blocking.
    pub fn open(data_dir: &Path, store: OwnStore) -> Folders {
        let all = data_dir.join("folders");
        let root = all.join(short_hash(&lote_shared::machine::kernel()));
        let tried =
            [(&all, 0o711), (&root, 0o711), (&root.join(STAGES), 0o711), (&root.join(LAYOUTS), 0o700)]
                .into_iter()
                .try_for_each(|(path, mode)| make_folder(path, mode))
                .and_then(|()| Stage(root.join(STAGES).join("trial")).try_mount());
        let remedy = match rustix::process::geteuid().is_root() {
            true => "it needs Linux 5.11, the right to mount, and its data folder on a local disk",
            false => "it needs Linux 5.11, user namespaces or root, and its data folder on a local disk",
        };
        let obstacle = tried
            .err()
            .map(|error| format!("its worker cannot mount an overlay ({}); {remedy}", error.kind()));
        Folders { root, store, obstacle, laying: Turns::new(), claims: Mutex::new(()) }
    }

    /// Returns the staging folder of the attempt with this key.
    pub fn stage(&self, key: &str) -> Stage {
        Stage(self.root.join(STAGES).join(short_hash(key)))
    }

    /// Discards all staging folders except for the attempts in `keys`, which the keeper (task supervisor) still tracks.
    pub fn keep_stages<'a>(&self, keys: impl Iterator<Item = &'a str>) {
        let kept: BTreeSet<PathBuf> = keys.map(|key| self.stage(key).0).collect();
        paths_in(&self.root.join(STAGES))
            .filter(|path| !kept.contains(path))
            .for_each(|path| self.discard(&path));
    }

    /// Moves a folder aside, so that its path is free at once. The next [`Folders::sweep`] removes the files.
    fn discard(&self, path: &Path) {
        let _ = fs::rename(path, self.root.with_file_name(format!("old-{:016x}", rand::random::<u64>())));
    }

    /// Unpacks an attempt's snapshot and prepares its staging folder. The paths in `needed` stay visible to the attempt.
    pub async fn prepare(
        self: Arc<Self>,
        stage: Stage,
        (snapshot, contents): (Snapshot, Contents),
        (user, needed): (Option<User>, Vec<PathBuf>),
        retries: Retries,
    ) -> io::Result<Plan> {
        snapshot.check().map_err(io::Error::other)?;
        let owner = user.as_ref().map(|user| (user.credentials.user, user.credentials.group));
        let mut results = contents.results;
        let layout = |(tree, content): (&SentTree, Manifest)| {
            Layout::new(tree, [content].into_iter().chain(std::mem::take(&mut results)).collect(), owner)
        };
        let layouts: Vec<Layout> = snapshot.trees().zip(contents.trees).map(layout).collect();
        let keys: Vec<String> = layouts.iter().map(|layout| layout.key.clone()).collect();
        let (this, own) = (Arc::clone(&self), stage.clone());
        blocking(move || {
            let _claims = this.claims.lock();
            this.discard(&own.0);
            own.create(&keys)
        })
        .await?;
        futures::future::try_join_all(layouts.into_iter().map(|layout| self.lay_out(layout, retries)))
            .await?;
        blocking(move || stage.plan(&snapshot, user.as_ref(), &needed)).await
    }

    async fn lay_out(&self, layout: Layout, retries: Retries) -> io::Result<()> {
        let (all, cache) = (self.root.join(LAYOUTS), self.store.cache().clone());
        let turn = self.laying.of(layout.key.clone()).lock_owned().await;
        if layout.touch(&all) {
            return Ok(());
        }
        let hold = cache.hold();
        let fetches = stream::iter(layout.contents.clone())
            .map(|content| retrying(retries, move || self.store.fetch_content(content)));
        fetches.buffer_unordered(FETCHES_AT_ONCE).try_collect::<()>().await.map_err(io::Error::other)?;
        // Move the guards into the thread, because the thread keeps running if the attempt is cancelled.
        blocking(move || {
            let _kept = (turn, hold);
            layout.make(&all, &cache)
        })
        .await
    }

    /// Evicts the least recently used unpacked snapshots, down to `bytes_max`. Returns the remaining size in bytes. Blocking.
    pub fn sweep(&self, bytes_max: u64) -> u64 {
        let claims = self.claims.lock();
        let used: BTreeSet<PathBuf> = paths_in(&self.root.join(STAGES))
            .flat_map(|stage| Stage(stage).layouts().unwrap_or_default())
            .map(|key| self.root.join(LAYOUTS).join(key))
            .collect();
        let mut all: Vec<_> = paths_in(&self.root.join(LAYOUTS))
            .map(|path| (used.contains(&path), layout::usage(&path), path))
            .collect();
        all.sort();
        let mut kept = 0;
        for (is_used, usage, path) in all.into_iter().rev() {
            match usage {
                Some((_, bytes)) if is_used || kept + bytes <= bytes_max => kept += bytes,
                None if is_used => {}
                _ => self.discard(&path),
            }
        }
        drop(claims);
        self.root
            .parent()
            .into_iter()
            .flat_map(paths_in)
            .filter(|path| *path != self.root)
            .for_each(|path| remove(&path));
        kept
    }
}

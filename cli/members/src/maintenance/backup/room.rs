//! Keeps a backup from filling the coordinator's own disk, which would stop the cluster, and a
//! restore from copying files that cannot fit.

use anyhow::{Context, bail, ensure};
use lote_coordinator::replication::UploadSpaceCheck;
use lote_shared::chunks::store::DiskReservation;
use lote_shared::chunks::{self, ChunkId, ChunkStore};
use lote_shared::disk_monitor::MeasuredSpace;
use lote_types::format::size;
use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

/// How often the free space of two folders is compared, because other programs keep changing it.
const COMPARISONS: usize = 10;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const REMEDY: &str = "free some space, or choose a folder on another disk";

/// The room for a backup on the coordinator's disk. The backup leaves as much free as uploads do.
#[derive(Debug, Clone)]
pub(super) struct BackupRoom {
    /// The coordinator's folder that shares its disk with the backup.
    folder: PathBuf,
}

impl BackupRoom {
    /// Returns `None` if the backup goes to another disk, which the cluster does not need.
    pub(super) fn of(destination: &Path, data_dir: &Path) -> anyhow::Result<Option<BackupRoom>> {
        let is_shared = share_space(destination, data_dir).with_context(|| {
            format!(
                "could not determine whether {} is on the same disk as {}",
                destination.display(),
                data_dir.display()
            )
        })?;
        if is_shared {
            return Ok(Some(BackupRoom { folder: data_dir.to_owned() }));
        }

        // The log and the stored files may have disks of their own. If such a disk is missing or
        // has failed, the backup must still be made.
        let folders = ["coordinator", "coordinator/chunks"].map(|name| data_dir.join(name));
        let is_shared = |folder: &PathBuf| share_space(destination, folder).unwrap_or(false);
        Ok(folders.into_iter().find(is_shared).map(|folder| BackupRoom { folder }))
    }

    /// Runs `writing`, whose size is not known in advance, and stops it when the room is used up.
    pub(super) async fn guard(
        &self,
        writing: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<()> {
        let watching = async {
            while self.spare_bytes()? > 0 {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            bail!(chunks::Error::Full(format!(
                "the backup needs more space than the coordinator's own disk can spare; {REMEDY}"
            )))
        };

        tokio::select! {
            biased;
            stopped = watching => stopped,
            written = writing => written,
        }
    }

    fn spare_bytes(&self) -> Result<u64, chunks::Error> {
        UploadSpaceCheck::for_folder(&self.folder).spare_bytes().map_err(|error| {
            chunks::Error::Full(format!(
                "cannot determine the free space on the coordinator's disk: {error}"
            ))
        })
    }
}

/// Whether writing to one folder uses up the other's space. Subvolumes of btrfs, datasets of ZFS
/// and overlays have device numbers of their own, but report exactly their disk's free space.
fn share_space(first: &Path, second: &Path) -> io::Result<bool> {
    if fs::metadata(first)?.dev() == fs::metadata(second)?.dev() {
        return Ok(true);
    }

    for _ in 0..COMPARISONS {
        let free_bytes = MeasuredSpace::measure_blocking(first)?.free_bytes;
        if free_bytes > 0 && free_bytes == MeasuredSpace::measure_blocking(second)?.free_bytes {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether a backup has stopped because [`BackupRoom`] refused a write.
pub(super) fn is_refusal(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(chunks::Error::Full(_)))
}

impl DiskReservation for BackupRoom {
    fn ask(&self, bytes: u64) -> Result<(), chunks::Error> {
        let spare = self.spare_bytes()?;
        if bytes <= spare {
            return Ok(());
        }

        Err(chunks::Error::Full(format!(
            "the backup needs another {} on the coordinator's own disk, which can spare only {}; \
             {REMEDY}",
            size(bytes),
            size(spare)
        )))
    }
}

/// Fails if the chunks that `to` still lacks exceed all free space on its disk.
pub(super) fn ensure_restore_fits(
    from: &ChunkStore,
    to: &ChunkStore,
    ids: &BTreeSet<ChunkId>,
) -> anyhow::Result<()> {
    let lacking = ids.iter().filter(|id| !to.contains(**id));
    let files = lacking.filter_map(|id| fs::metadata(from.path(*id)).ok());
    // Runs of zeros take no space.
    let needed_bytes: u64 = files.map(|file| file.len().min(file.blocks() * 512)).sum();

    let folder = to.root().display();
    #[expect(
        clippy::disallowed_methods,
        reason = "a restore may block, and may use reserved blocks"
    )]
    let disk = rustix::fs::statvfs(to.root())
        .with_context(|| format!("could not determine the free space in {folder}"))?;
    let free_bytes = disk.f_bfree.saturating_mul(disk.f_frsize);
    let reports_no_size = disk.f_blocks == 0;
    ensure!(
        reports_no_size || needed_bytes <= free_bytes,
        "the stored files need another {}, but only {} are free in {folder}; mount a larger, empty \
         disk there, and run the command again",
        size(needed_bytes),
        size(free_bytes)
    );
    Ok(())
}

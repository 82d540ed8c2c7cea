//! Keeps a backup from filling the coordinator's own disk, which would stop the cluster, and a
//! restore from copying files that cannot fit.

use anyhow::{Context, ensure};
use lote_coordinator::replication::UploadSpaceCheck;
use lote_shared::chunks::store::DiskReservation;
use lote_shared::chunks::{self, ChunkId, ChunkStore};
use lote_types::format::size;
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The room for a backup on the coordinator's file system. The backup leaves as much free as
/// uploads do.
#[derive(Debug, Clone)]
pub(super) struct BackupRoom {
    /// The coordinator's folder that shares its disk with the backup.
    folder: PathBuf,
}

impl BackupRoom {
    /// Returns `None` if the backup goes to another file system, which the cluster does not need.
    pub(super) fn of(destination: &Path, data_dir: &Path) -> anyhow::Result<Option<BackupRoom>> {
        let device = |path: &Path| {
            let metadata = fs::metadata(path);
            metadata
                .map(|it| it.dev())
                .with_context(|| format!("could not read {}", path.display()))
        };

        let destination = device(destination)?;
        if destination == device(data_dir)? {
            return Ok(Some(BackupRoom { folder: data_dir.to_owned() }));
        }

        // The stored files may have a disk of their own.
        let folder = data_dir.join("coordinator/chunks");
        let is_shared = device(&folder).is_ok_and(|device| device == destination);
        Ok(is_shared.then_some(BackupRoom { folder }))
    }
}

impl DiskReservation for BackupRoom {
    fn ask(&self, bytes: u64) -> Result<(), chunks::Error> {
        let spare = UploadSpaceCheck::for_folder(&self.folder).spare_bytes().map_err(|error| {
            chunks::Error::Full(format!(
                "cannot determine the free space on the coordinator's disk: {error}"
            ))
        })?;
        if bytes <= spare {
            return Ok(());
        }

        Err(chunks::Error::Full(format!(
            "the backup needs another {} on the coordinator's own disk, which can spare only {}; \
             free some space, or choose a folder on another disk",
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

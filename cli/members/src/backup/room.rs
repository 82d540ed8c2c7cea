//! Keeps a backup from filling the coordinator's own disk, which would stop the cluster.

use anyhow::Context;
use lote_coordinator::replication::UploadSpaceCheck;
use lote_shared::chunks;
use lote_shared::chunks::store::DiskReservation;
use lote_types::format::size;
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

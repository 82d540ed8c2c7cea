//! Notices that the folder of the chunks is no longer the one that was used before, as when its
//! disk is not mounted. A coordinator would otherwise fill the disk underneath.
//!
//! One empty file is in the folder, and a second one beside the folder says that the first exists.

use lote_shared::disk_monitor::DiskMonitor;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

fn marker(chunks_dir: &Path) -> PathBuf {
    chunks_dir.join("marker")
}

fn reminder(chunks_dir: &Path) -> PathBuf {
    chunks_dir.with_extension("marked")
}

/// Fails if the folder has lost its marker.
pub(crate) fn check(chunks_dir: &Path) -> io::Result<()> {
    let reminder = reminder(chunks_dir);
    if !reminder.try_exists()? || marker(chunks_dir).try_exists()? {
        return Ok(());
    }

    Err(io::Error::other(format!(
        "`{}` no longer holds the stored files of this coordinator; mount its disk, and start \
         again. If that disk is lost, delete `{}` to continue with an empty one: Lote then copies \
         the files back from the other coordinators, if there are any",
        chunks_dir.display(),
        reminder.display()
    )))
}

/// Makes the disk count as failed if the folder loses its marker while the coordinator runs.
pub(crate) fn watch(chunks_dir: &Path, monitor: &DiskMonitor) {
    let marker = marker(chunks_dir);
    // `write` has already reported why there is none.
    if !marker.exists() {
        return;
    }

    let complaint = format!(
        "the folder no longer holds the stored files. If they are lost, stop the coordinator, \
         delete `{}`, and start it again: Lote then copies the files back from the other \
         coordinators, if there are any",
        reminder(chunks_dir).display()
    );
    monitor.require_file(marker, complaint);
}

/// Marks the folder. A coordinator has to start even on a full disk, so a failure is only logged.
pub fn write(chunks_dir: &Path) {
    // The marker must be durable first, or a crash could keep the coordinator from starting.
    let written = create(&marker(chunks_dir)).and_then(|()| create(&reminder(chunks_dir)));
    if let Err(error) = written {
        tracing::warn!(
            folder = %chunks_dir.display(),
            %error,
            "could not mark the folder of stored files; a missing mount will not be noticed"
        );
    }
}

fn create(path: &Path) -> io::Result<()> {
    if path.try_exists()? {
        return Ok(());
    }

    File::create(path)?.sync_all()?;
    path.parent().map_or(Ok(()), |folder| File::open(folder)?.sync_all())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn only_a_folder_that_has_lost_its_marker_is_refused() {
        let data_dir = tempfile::tempdir().unwrap();
        let chunks_dir = data_dir.path().join("chunks");
        check(&chunks_dir).unwrap();
        fs::create_dir(&chunks_dir).unwrap();
        check(&chunks_dir).unwrap();
        write(&chunks_dir);
        check(&chunks_dir).unwrap();

        fs::remove_dir_all(&chunks_dir).unwrap();
        let refusal = check(&chunks_dir).unwrap_err().to_string();
        let (_, advice) = refusal.split_once("delete `").unwrap();
        fs::remove_file(advice.split('`').next().unwrap()).unwrap();
        check(&chunks_dir).unwrap();
    }
}

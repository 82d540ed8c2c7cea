//! `lote backup --keep`: a folder with a series of backups, such as `lote-000012-2026-12-29`.
//!
//! A backup has such a name only once it is finished. The number orders the backups, because a
//! clock can be wrong. The name of a backup that lacks lost files ends in `-incomplete`.

use super::{BackupInfo, INFO_FILE, create_private_dir, hash_file};
use anyhow::Context;
use lote_client::local_cluster::data_dir::{ACCOUNT_FILE, CA_FILE};
use lote_keeper::remove_tree::remove_tree;
use lote_shared::atomic_file::sync_folder;
use lote_shared::clock;
use lote_types::model::Timestamp;
use std::fs::{self, File};
use std::io;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

const PREFIX: &str = "lote-";
const INCOMPLETE_SUFFIX: &str = "-incomplete";
/// The backup that is being written or deleted.
const PARTIAL_DIR: &str = ".lote-partial";
const LOCK_FILE: &str = ".lote-lock";

/// Adds a backup, and then deletes the oldest ones. `take` gets the folder to fill and the previous
/// backup.
pub(super) fn add(
    series: &Path,
    keep: NonZeroUsize,
    take: impl FnOnce(&Path, Option<&Path>) -> anyhow::Result<BackupInfo>,
) -> anyhow::Result<BackupInfo> {
    create_private_dir(series)?;
    let write_context = || format!("could not write to {}", series.display());
    let lock = File::options()
        .create(true)
        .append(true)
        .open(series.join(LOCK_FILE))
        .with_context(write_context)?;
    lock.try_lock().with_context(|| {
        format!("could not lock {} (another backup may be running)", series.display())
    })?;

    let earlier =
        list_backups(series).with_context(|| format!("could not read {}", series.display()))?;
    let partial = series.join(PARTIAL_DIR);
    remove_tree(&partial).with_context(write_context)?;
    let result = take(&partial, earlier.last().map(|(_, folder)| folder.as_path()));
    let Ok(info) = result else {
        // The attempt may have filled the coordinator's disk.
        remove_tree(&partial).with_context(write_context)?;
        return result;
    };

    let suffix = if info.is_complete() { "" } else { INCOMPLETE_SUFFIX };
    let mut number = earlier.last().map_or(1, |(number, _)| u64::from(*number) + 1);
    while series.join(backup_name(number) + suffix).exists() {
        number += 1;
    }

    let cluster = cluster_fingerprint(&partial)?;
    rustix::fs::syncfs(&lock).with_context(write_context)?;
    fs::rename(&partial, series.join(backup_name(number) + suffix))
        .and_then(|()| sync_folder(series))
        .with_context(write_context)?;

    // Backups of an earlier cluster may be all that is left of it.
    let same_cluster = earlier
        .iter()
        .filter(|(_, old)| cluster_fingerprint(old).is_ok_and(|other| other == cluster));
    let mut newer_complete = usize::from(info.is_complete());
    for (newer, (_, old)) in (1..).zip(same_cluster.rev()) {
        // A complete backup may have the only copy of a file, so no incomplete one displaces it.
        let is_complete = !old.to_string_lossy().ends_with(INCOMPLETE_SUFFIX);
        let successors = if is_complete { newer_complete } else { newer };
        newer_complete += usize::from(is_complete);
        if successors < keep.get() {
            continue;
        }

        let removed = fs::rename(old, &partial).and_then(|()| remove_tree(&partial));
        removed.with_context(|| format!("could not delete the old backup {}", old.display()))?;
    }
    Ok(info)
}

/// Identifies a backup's cluster by its authority, or by the key of a `lote up` that has none.
fn cluster_fingerprint(backup: &Path) -> anyhow::Result<String> {
    hash_file(&backup.join(if backup.join(CA_FILE).exists() { CA_FILE } else { ACCOUNT_FILE }))
}

fn backup_name(number: u64) -> String {
    let day: String =
        clock::wall().to_string().chars().take_while(|letter| *letter != 'T').collect();
    format!("{PREFIX}{number:06}-{day}")
}

fn parse_number(name: &str) -> Option<u32> {
    let name = name.strip_suffix(INCOMPLETE_SUFFIX).unwrap_or(name);
    let (number, day) = name.strip_prefix(PREFIX)?.split_once('-')?;
    Timestamp::parse(&format!("{day}T00:00:00Z"))?;
    number.parse().ok()
}

/// The backups of the series that this user can open, with their numbers, oldest first.
pub fn list_backups(series: &Path) -> io::Result<Vec<(u32, PathBuf)>> {
    let mut backups = Vec::new();
    for entry in fs::read_dir(series)? {
        let entry = entry?;
        if let Some(number) = entry.file_name().to_str().and_then(parse_number)
            && entry.path().join(INFO_FILE).exists()
        {
            backups.push((number, entry.path()));
        }
    }

    backups.sort();
    Ok(backups)
}

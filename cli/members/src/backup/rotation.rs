//! `lote backup --keep`: a folder with a series of backups, such as `lote-000012-2026-12-29`.
//!
//! A backup has such a name only while it is complete. The number orders the backups, because a
//! clock can be wrong.

use super::{LIST, hash_of, make_private};
use anyhow::Context;
use lote_client::data_dir::{ACCOUNT_FILE, CA_FILE};
use lote_client::private_file::sync;
use lote_keeper::removal::remove_tree;
use lote_shared::clock;
use lote_types::model::Timestamp;
use std::fs::{self, File};
use std::io;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

const PREFIX: &str = "lote-";
/// The backup that is being written or deleted.
const PARTIAL: &str = ".lote-partial";
const LOCK: &str = ".lote-lock";

/// Adds a backup, and then deletes the oldest ones. `take` gets the folder to fill and the previous
/// backup.
pub fn add<T>(
    series: &Path,
    keep: NonZeroUsize,
    take: impl FnOnce(&Path, Option<&Path>) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    make_private(series)?;
    let writing = || format!("writing to {}", series.display());
    let lock =
        File::options().create(true).append(true).open(series.join(LOCK)).with_context(writing)?;
    lock.try_lock()
        .with_context(|| format!("locking {}; does another backup run?", series.display()))?;

    let earlier = backups(series).with_context(|| format!("reading {}", series.display()))?;
    let partial = series.join(PARTIAL);
    remove_tree(&partial).with_context(writing)?;
    let taken = take(&partial, earlier.last().map(|(_, folder)| folder.as_path()));
    if taken.is_err() {
        // The attempt may have filled the coordinator's disk.
        remove_tree(&partial).with_context(writing)?;
        return taken;
    }

    let mut number = earlier.last().map_or(1, |(number, _)| u64::from(*number) + 1);
    while series.join(name(number)).exists() {
        number += 1;
    }

    let cluster = cluster_of(&partial)?;
    rustix::fs::syncfs(&lock).with_context(writing)?;
    fs::rename(&partial, series.join(name(number)))
        .and_then(|()| sync(series))
        .with_context(writing)?;

    // Backups of an earlier cluster may be all that is left of it.
    let own = earlier.iter().filter(|(_, old)| cluster_of(old).is_ok_and(|other| other == cluster));
    for (_, old) in own.rev().skip(keep.get() - 1) {
        let removed = fs::rename(old, &partial).and_then(|()| remove_tree(&partial));
        removed.with_context(|| format!("deleting the old backup {}", old.display()))?;
    }
    taken
}

/// Identifies a backup's cluster by its authority, or by the key of a `lote up` that has none.
fn cluster_of(backup: &Path) -> anyhow::Result<String> {
    hash_of(&backup.join(if backup.join(CA_FILE).exists() { CA_FILE } else { ACCOUNT_FILE }))
}

fn name(number: u64) -> String {
    let day: String =
        clock::wall().to_string().chars().take_while(|letter| *letter != 'T').collect();
    format!("{PREFIX}{number:06}-{day}")
}

fn number_of(name: &str) -> Option<u32> {
    let (number, day) = name.strip_prefix(PREFIX)?.split_once('-')?;
    Timestamp::parse(&format!("{day}T00:00:00Z"))?;
    number.parse().ok()
}

/// The backups of the series that this user can open, with their numbers, oldest first.
pub fn backups(series: &Path) -> io::Result<Vec<(u32, PathBuf)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(series)? {
        let entry = entry?;
        if let Some(number) = entry.file_name().to_str().and_then(number_of)
            && entry.path().join(LIST).exists()
        {
            found.push((number, entry.path()));
        }
    }

    found.sort();
    Ok(found)
}

//! Measures whether the store degrades with age: `cargo xtask bench store-age`. Writes the rows of
//! weeks of work, in batches as small as those of a quiet cluster, and reopens the folder. The
//! baseline is a fresh folder with the same rows.
//!
//! Arguments: gigabytes to write (10), and tasks to keep (200 000); older tasks are deleted.

use lote_coordinator::clock::monotonic;
use lote_coordinator::replication::ReplicationConfig;
use lote_coordinator::sled_store::{RowStore, RowWrite, SledStore, rows};
use lote_core::state::persistence::keys;
use lote_types::model::{AccountId, Attempt, NodeKey, TaskKey};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use std::error::Error;
use std::path::Path;

const ACCOUNT: AccountId = AccountId(1);
const NODES: u32 = 100;
/// Tasks added per batch. Each batch also starts, ends and deletes the same number.
const BATCH_TASKS: u64 = 10;
/// Delay from adding a task to starting it, counted in added tasks. Also the longest delay from its
/// start to its end.
const WAITING: u64 = 2_000;
/// Batches written between two flushes, chosen to match a coordinator's flush rate.
const BATCHES_PER_FLUSH: u64 = 5;

type Failure = Box<dyn Error>;

/// A record of `bytes` bytes. Some bytes are random, like the times and numbers that differ between
/// neighbouring records.
fn record(dice: &mut StdRng, bytes: usize) -> Option<Vec<u8>> {
    Some((0..bytes).map(|at| if at % 8 < 2 { dice.random() } else { at as u8 }).collect())
}

fn batch(dice: &mut StdRng, first: u64, kept: u64) -> Vec<RowWrite> {
    let mut writes = vec![(keys::META[..].into(), record(dice, 40))];
    for added in first..first + BATCH_TASKS {
        let started = TaskKey(added.saturating_sub(WAITING));
        let ended = TaskKey(started.0.saturating_sub(dice.random_range(0..WAITING)));
        writes.extend([
            (keys::task(ACCOUNT, TaskKey(added)), record(dice, 60)),
            (keys::task_spec(ACCOUNT, TaskKey(added)), record(dice, 300)),
            (keys::task(ACCOUNT, started), record(dice, 80)),
            (keys::task(ACCOUNT, ended), record(dice, 100)),
            (keys::usage(ACCOUNT, ended, Attempt(1)), record(dice, 12)),
            (keys::node(ACCOUNT, NodeKey(dice.random_range(0..NODES))), record(dice, 200)),
        ]);
        if let Some(old) = added.checked_sub(kept).map(TaskKey) {
            let rows = [
                keys::task(ACCOUNT, old),
                keys::task_spec(ACCOUNT, old),
                keys::usage(ACCOUNT, old, Attempt(1)),
            ];
            writes.extend(rows.map(|key| (key, None)));
        }
    }
    writes.into_iter().map(|(key, value)| (key.into_vec(), value)).collect()
}

/// Bytes that this process has written.
fn written() -> Result<u64, Failure> {
    let io = std::fs::read_to_string("/proc/self/io")?;
    let bytes = io.lines().find_map(|line| line.strip_prefix("wchar: "));
    Ok(bytes.ok_or("the system does not say how much this process wrote")?.parse()?)
}

fn size(folder: &Path) -> Result<u64, Failure> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(folder)? {
        let entry = entry?;
        bytes += if entry.file_type()?.is_dir() {
            size(&entry.path())?
        } else {
            entry.metadata()?.len()
        };
    }
    Ok(bytes)
}

fn open(folder: &Path) -> Result<SledStore, Failure> {
    Ok(SledStore::open(folder, ReplicationConfig::new(folder).store_cache_bytes)?)
}

fn open_timed(what: &str, folder: &Path) -> Result<SledStore, Failure> {
    let bytes = size(folder)?;
    let begun = monotonic();
    let store = open(folder)?;
    let took = (monotonic() - begun).as_secs_f64();
    println!("{what:<32}{:>8} MB   opens in {took:>6.2} s", bytes / 1_000_000);
    Ok(store)
}

fn main() -> Result<(), Failure> {
    let mut numbers = std::env::args().skip(1).map(|text| text.parse::<u64>());
    let gigabytes = numbers.next().transpose()?.unwrap_or(10);
    let kept = numbers.next().transpose()?.unwrap_or(200_000);
    println!("$ store_age {gigabytes} {kept}");
    let home = tempfile::tempdir()?;
    let aged = home.path().join("aged");
    let fresh = home.path().join("fresh");
    let store = open(&aged)?;
    let mut dice = StdRng::seed_from_u64(0);
    let mut tasks = 0;
    while written()? < gigabytes * 1_000_000_000 {
        for _ in 0..BATCHES_PER_FLUSH {
            store.write(&batch(&mut dice, tasks, kept))?;
            tasks += BATCH_TASKS;
        }
        store.flush()?;
    }
    drop(store);
    let store = open_timed(&format!("after {tasks} tasks"), &aged)?;
    let copy = open(&fresh)?;
    let mut rows = rows(&store).peekable();
    while rows.peek().is_some() {
        let some = rows.by_ref().take(10_000).map(|row| row.map(|(key, value)| (key, Some(value))));
        copy.write(&some.collect::<Result<Vec<_>, _>>()?)?;
    }
    copy.flush()?;
    drop(copy);
    open_timed("the same rows in a fresh folder", &fresh).map(drop)
}

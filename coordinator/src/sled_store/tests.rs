//! One conformance suite for all stores, and tests specific to sled.

use super::*;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const CACHE_BYTES: u64 = 16 * 1024 * 1024;

fn put(key: &str, value: &str) -> RowWrite {
    (key.as_bytes().to_vec(), Some(value.as_bytes().to_vec()))
}

fn delete(key: &str) -> RowWrite {
    (key.as_bytes().to_vec(), None)
}

fn scan(store: &dyn RowStore, start: &str, end: Option<&str>) -> String {
    let mut found = Vec::new();
    store
        .scan(start.as_bytes(), end.map(str::as_bytes), &mut |key, value| {
            found.push(format!(
                "{}={}",
                String::from_utf8_lossy(key),
                String::from_utf8_lossy(value)
            ));
            true
        })
        .unwrap();
    found.join(" ")
}

/// Runs a case against every implementation, each time on an empty store.
fn each_store(case: impl Fn(&dyn RowStore)) {
    case(&MemoryStore::new());
    let folder = tempfile::tempdir().unwrap();
    case(&SledStore::open(&folder.path().join("db"), CACHE_BYTES).unwrap());
    case(&SwitchStore::new(Arc::new(MemoryStore::new())));
    case(&WriteBehindStore::new(Arc::new(MemoryStore::new())).unwrap());
    let sled = SledStore::open(&folder.path().join("behind"), CACHE_BYTES).unwrap();
    case(&WriteBehindStore::new(Arc::new(sled)).unwrap());
    case(&reopening(&Arc::default()));
}

/// A store whose writes block while the `gate` mutex is locked, and fail on demand.
#[derive(Debug, Default)]
struct Gated {
    rows: MemoryStore,
    gate: parking_lot::Mutex<()>,
    fails: AtomicBool,
}

impl RowStore for Gated {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        self.rows.get(key)
    }

    fn scan(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        each: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Error> {
        self.rows.scan(start, end, each)
    }

    fn write(&self, batch: &[RowWrite]) -> Result<(), Error> {
        let _open = self.gate.lock();
        if self.fails.load(Ordering::Relaxed) {
            return Err(Error::Io("no more".to_owned()));
        }
        self.rows.write(batch)
    }

    fn flush(&self) -> Result<(), Error> {
        self.rows.flush()
    }
}

#[test]
fn what_is_not_written_yet_is_read_all_the_same() {
    let gated = Arc::new(Gated::default());
    let many = |from: u32| -> Vec<RowWrite> {
        (from..from + 3_000).step_by(2).map(|n| (n.to_be_bytes().to_vec(), Some(vec![1]))).collect()
    };
    let behind = WriteBehindStore::new(gated.clone()).unwrap();
    behind.write(&[put("a", "1"), put("b", "1"), put("c", "1")]).unwrap();
    behind.flush().unwrap();
    let closed = gated.gate.lock();
    behind.write(&[put("aa", "2"), delete("b")]).unwrap();
    // Wait until the thread is writing these rows before adding more.
    while behind.is_idle() {
        std::thread::yield_now();
    }
    behind.write(&[put("a", "3"), put("b", "3"), delete("c"), put("d", "3")]).unwrap();
    assert_eq!(scan(&*gated, "", None), "a=1 b=1 c=1");
    assert_eq!(scan(&behind, "", None), "a=3 aa=2 b=3 d=3");
    assert_eq!(scan(&behind, "aa", Some("d")), "aa=2 b=3");
    assert_eq!(behind.get(b"c").unwrap(), None);
    assert_eq!(behind.backlog(), 6);
    drop(closed);
    behind.write(&many(0)).unwrap();
    behind.flush().unwrap();
    // Between the written rows, add more unwritten rows than a scan copies at a time.
    let closed = gated.gate.lock();
    behind.write(&many(1)).unwrap();
    assert_eq!(rows(&behind).count(), 3_004);
    let (keys, expected): (Vec<_>, Vec<_>) =
        rows(&behind).take(3_000).enumerate().map(|(n, row)| (row.unwrap().0, n as u32)).unzip();
    assert!(keys.iter().zip(expected).all(|(key, n)| *key == n.to_be_bytes()));
    drop(closed);
    drop(behind);
    assert_eq!(rows(&*gated).count(), 3_004, "closing it writes what it took");
}

#[test]
fn a_store_that_fails_behind_is_told_of() {
    let gated = Arc::new(Gated::default());
    let behind = WriteBehindStore::new(gated.clone()).unwrap();
    gated.fails.store(true, Ordering::Relaxed);
    behind.write(&[put("a", "1")]).unwrap();
    assert!(behind.flush().is_err());
    assert!(behind.write(&[put("b", "1")]).is_err());
    assert_eq!(behind.backlog(), 0);
}

/// Imitates sled on a small disk: once the disk is full, the store fails for good and loses its
/// unflushed rows.
#[derive(Debug, Default)]
struct SmallDisk {
    durable: parking_lot::Mutex<Vec<Row>>,
    is_full: AtomicBool,
    /// The result of the check for free space, which may be out of date.
    looks_full: AtomicBool,
    opened: std::sync::atomic::AtomicUsize,
}

#[derive(Debug)]
struct OnSmallDisk {
    disk: Arc<SmallDisk>,
    rows: MemoryStore,
    has_failed: AtomicBool,
}

impl OnSmallDisk {
    fn check(&self) -> Result<(), Error> {
        let failed =
            self.disk.is_full.load(Ordering::SeqCst) || self.has_failed.load(Ordering::SeqCst);
        self.has_failed.store(failed, Ordering::SeqCst);
        if failed { Err(Error::Full("no space left".to_owned())) } else { Ok(()) }
    }
}

impl RowStore for OnSmallDisk {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        self.rows.get(key)
    }

    fn scan(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        each: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Error> {
        self.rows.scan(start, end, each)
    }

    fn write(&self, batch: &[RowWrite]) -> Result<(), Error> {
        self.check()?;
        self.rows.write(batch)
    }

    fn flush(&self) -> Result<(), Error> {
        self.check()?;
        *self.disk.durable.lock() = rows(&self.rows).collect::<Result<_, _>>()?;
        Ok(())
    }
}

fn reopening(disk: &Arc<SmallDisk>) -> ReopeningStore {
    let opens = disk.clone();
    let has_room = disk.clone();
    let open = move || -> Result<Arc<dyn RowStore>, Error> {
        opens.opened.fetch_add(1, Ordering::SeqCst);
        let rows = MemoryStore::new();
        let durable: Vec<RowWrite> = opens
            .durable
            .lock()
            .iter()
            .map(|(key, value)| (key.clone(), Some(value.clone())))
            .collect();
        rows.write(&durable)?;
        Ok(Arc::new(OnSmallDisk { disk: opens.clone(), rows, has_failed: AtomicBool::new(false) }))
    };
    ReopeningStore::new(
        Box::new(open),
        Box::new(move || !has_room.looks_full.load(Ordering::SeqCst)),
    )
    .unwrap()
}

#[test]
fn a_store_that_was_full_is_opened_again_with_all_it_took() {
    for flush_finds_it in [false, true] {
        let disk = Arc::new(SmallDisk::default());
        let store = reopening(&disk);
        store.write(&[put("a", "1"), put("b", "1"), put("c", "1")]).unwrap();
        store.flush().unwrap();
        store.write(&[put("b", "2"), delete("c")]).unwrap();
        disk.is_full.store(true, Ordering::SeqCst);
        let found =
            if flush_finds_it { store.flush() } else { store.write(&[put("d", "refused")]) };
        assert!(matches!(found, Err(Error::Full(_))), "{found:?}");
        disk.looks_full.store(true, Ordering::SeqCst);
        assert!(matches!(store.write(&[put("d", "refused")]), Err(Error::Full(_))));
        assert_eq!(scan(&store, "", None), "a=1 b=2", "what was there is read");
        assert_eq!(
            disk.opened.load(Ordering::SeqCst),
            1,
            "it is left alone while there is no room"
        );
        disk.is_full.store(false, Ordering::SeqCst);
        disk.looks_full.store(false, Ordering::SeqCst);
        store.write(&[put("e", "3")]).unwrap();
        store.flush().unwrap();
        assert_eq!(disk.opened.load(Ordering::SeqCst), 2);
        drop(store);
        assert_eq!(scan(&reopening(&disk), "", None), "a=1 b=2 e=3");
    }
}

#[test]
fn a_store_whose_disk_looks_full_is_spared() {
    let disk = Arc::new(SmallDisk::default());
    let store = reopening(&disk);
    store.write(&[put("a", "1")]).unwrap();
    disk.looks_full.store(true, Ordering::SeqCst);
    assert!(matches!(store.write(&[put("b", "1")]), Err(Error::Full(_))));
    assert!(matches!(store.flush(), Err(Error::Full(_))));
    disk.looks_full.store(false, Ordering::SeqCst);
    store.write(&[put("c", "1")]).unwrap();
    assert_eq!(scan(&store, "", None), "a=1 c=1");
    assert_eq!(disk.opened.load(Ordering::SeqCst), 1);
}

#[test]
fn what_is_taken_while_the_store_behind_is_full_is_written_later() {
    let disk = Arc::new(SmallDisk::default());
    let behind = WriteBehindStore::new(Arc::new(reopening(&disk))).unwrap();
    behind.write(&[put("a", "1")]).unwrap();
    behind.flush().unwrap();
    disk.is_full.store(true, Ordering::SeqCst);
    // Write more rows than the limit at which writers normally block.
    for n in 0..5_000_u32 {
        behind.write(&[(n.to_be_bytes().to_vec(), Some(vec![1]))]).unwrap();
    }
    assert!(matches!(behind.flush(), Err(Error::Full(_))));
    assert_eq!(rows(&behind).count(), 5_001);
    disk.is_full.store(false, Ordering::SeqCst);
    while behind.flush().is_err() {
        std::thread::yield_now();
    }
    drop(behind);
    assert_eq!(rows(&reopening(&disk)).count(), 5_001);
}

#[test]
fn a_full_store_can_be_closed() {
    let disk = Arc::new(SmallDisk::default());
    let behind = WriteBehindStore::new(Arc::new(reopening(&disk))).unwrap();
    disk.is_full.store(true, Ordering::SeqCst);
    behind.write(&[put("a", "1")]).unwrap();
    assert!(matches!(behind.flush(), Err(Error::Full(_))));
    drop(behind);
}

#[test]
fn rows_come_back_in_key_order_and_ranges_are_half_open() {
    each_store(|store| {
        store.write(&[put("b", "2"), put("a", "1"), put("c", "3"), put("aa", "1a")]).unwrap();
        store.write(&[(vec![0xff, 0xff], Some(b"last".to_vec()))]).unwrap();
        assert_eq!(scan(store, "", Some("z")), "a=1 aa=1a b=2 c=3");
        assert_eq!(scan(store, "aa", Some("c")), "aa=1a b=2");
        assert_eq!(scan(store, "ab", None).split(' ').count(), 3);
        assert_eq!(scan(store, "c", Some("c")), "");
        assert_eq!(scan(store, "c", Some("a")), "");
        assert_eq!(store.get(b"aa").unwrap().as_deref(), Some(&b"1a"[..]));
        assert_eq!(store.get(b"ab").unwrap(), None);
        let mut seen = 0;
        store
            .scan(b"", None, &mut |_, _| {
                seen += 1;
                seen < 2
            })
            .unwrap();
        assert_eq!(seen, 2, "a scan stops when it is told to");
    });
}

#[test]
fn within_a_batch_the_later_write_of_a_key_wins() {
    each_store(|store| {
        store.write(&[put("k", "1"), delete("k"), put("gone", "1")]).unwrap();
        assert_eq!(scan(store, "", None), "gone=1");
        store.write(&[delete("gone"), put("gone", "2"), put("k", "1"), put("k", "2")]).unwrap();
        assert_eq!(scan(store, "", None), "gone=2 k=2");
        store.write(&[put("gone", "3"), delete("gone"), delete("never")]).unwrap();
        assert_eq!(scan(store, "", None), "k=2");
        store.write(&[]).unwrap();
        assert_eq!(scan(store, "", None), "k=2");
    });
}

#[test]
fn empty_keys_and_values_are_rows() {
    each_store(|store| {
        store.write(&[put("", "of nothing"), put("a", "")]).unwrap();
        assert_eq!(scan(store, "", None), "=of nothing a=");
        assert_eq!(store.get(b"").unwrap().as_deref(), Some(&b"of nothing"[..]));
        assert_eq!(store.get(b"a").unwrap().as_deref(), Some(&b""[..]));
        store.write(&[delete("")]).unwrap();
        assert_eq!(store.get(b"").unwrap(), None);
    });
}

#[test]
fn rows_walks_everything_in_slices() {
    each_store(|store| {
        let batch: Vec<RowWrite> =
            (0..5_000_u32).map(|n| (n.to_be_bytes().to_vec(), Some(vec![n as u8; 3]))).collect();
        store.write(&batch).unwrap();
        let seen: Vec<u32> =
            rows(store).map(|row| u32::from_be_bytes(row.unwrap().0.try_into().unwrap())).collect();
        assert_eq!(seen, (0..5_000).collect::<Vec<_>>());
    });
}

#[test]
fn readers_never_see_half_a_batch_of_one_key_and_do_not_disturb_the_writer() {
    each_store(|store| {
        let stop = AtomicBool::new(false);
        store.write(&[put("a", "0"), put("b", "0")]).unwrap();
        std::thread::scope(|scope| {
            for _ in 0..3 {
                scope.spawn(|| {
                    let read = |key: &[u8]| -> u64 {
                        String::from_utf8(store.get(key).unwrap().unwrap())
                            .unwrap()
                            .parse()
                            .unwrap()
                    };
                    let mut before = 0;
                    while !stop.load(Ordering::Relaxed) {
                        // `a` and `b` are written atomically, so `b`, which is read second, can
                        // never be older than `a`.
                        let a = read(b"a");
                        let b = read(b"b");
                        assert!(b >= a && a >= before, "a {a} b {b} before {before}");
                        before = a;
                    }
                });
            }
            for n in 1..500_u64 {
                store.write(&[put("a", &n.to_string()), put("b", &n.to_string())]).unwrap();
            }
            stop.store(true, Ordering::Relaxed);
        });
        assert_eq!(scan(store, "", None), "a=499 b=499");
    });
}

#[test]
fn sled_keeps_its_rows_over_a_reopen() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("db");
    for round in 0..4_u32 {
        let store = SledStore::open(&path, CACHE_BYTES).unwrap();
        assert_eq!(rows(&store).count(), round as usize * 2);
        let fresh: Vec<RowWrite> = (0..3)
            .map(|n| (vec![round as u8, n], Some(format!("{round} {n}").into_bytes())))
            .collect();
        store.write(&fresh).unwrap();
        store.write(&[(vec![round as u8, 1], None)]).unwrap();
        store.flush().unwrap();
    }
}

#[test]
fn a_folder_closed_a_moment_ago_is_waited_for() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("db");
    let held = SledStore::open(&path, CACHE_BYTES).unwrap();
    held.write(&[put("a", "1")]).unwrap();
    held.flush().unwrap();
    let (opening, opened) = std::sync::mpsc::sync_channel(1);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            opening.send(scan(&SledStore::open(&path, CACHE_BYTES).unwrap(), "", None)).unwrap()
        });
        // The open blocks while the folder is locked.
        assert!(opened.recv_timeout(std::time::Duration::from_millis(100)).is_err());
        drop(held);
        assert_eq!(opened.recv().unwrap(), "a=1");
    });
}

/// Fills a store, and returns the data files that a test can corrupt.
fn filled(path: &std::path::Path) -> Vec<std::path::PathBuf> {
    let store = SledStore::open(path, CACHE_BYTES).unwrap();
    for n in 0..200_u32 {
        let key = n.to_be_bytes().to_vec();
        store.write(&[(key, Some(vec![n as u8; 300])), put("counter", &n.to_string())]).unwrap();
        if n % 20 == 0 {
            store.flush().unwrap();
        }
    }
    store.flush().unwrap();
    drop(store);
    let mut files: Vec<_> = walk_files(path);
    files.sort();
    files
}

fn walk_files(path: &std::path::Path) -> Vec<std::path::PathBuf> {
    std::fs::read_dir(path)
        .unwrap()
        .flat_map(|entry| {
            let path = entry.unwrap().path();
            if path.is_dir() { walk_files(&path) } else { vec![path] }
        })
        .collect()
}

#[test]
fn damage_is_reported_or_harmless_but_never_changes_what_is_read() {
    let mut affected = 0;
    for round in 0..24_u64 {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("db");
        let db = filled(&path).into_iter().find(|file| file.ends_with("db")).unwrap();
        let mut bytes = std::fs::read(&db).unwrap();
        let used = bytes.iter().rposition(|byte| *byte != 0).unwrap();
        let at = (used as u64 * (round * 2 + 1) / 48) as usize;
        bytes[at] ^= 1 << (round % 8);
        std::fs::write(&db, &bytes).unwrap();
        match SledStore::open(&path, CACHE_BYTES) {
            Err(Error::Damaged(_)) => affected += 1,
            Err(other) => panic!("flip at {at}: {other}"),
            Ok(store) => {
                let found: Result<Vec<_>, _> = rows(&store).collect();
                match found {
                    Err(_) => affected += 1,
                    Ok(rows) => {
                        // sled may fall back to an older state, which replaying the log repairs.
                        // But that state must be consistent.
                        let counter = rows.iter().find(|(key, _)| key == b"counter");
                        let counter = counter.map_or(0, |(_, value)| {
                            String::from_utf8(value.clone()).unwrap().parse::<usize>().unwrap() + 2
                        });
                        assert_eq!(rows.len(), counter, "flip at {at} lost rows silently");
                        affected += usize::from(counter < 201);
                    }
                }
            }
        }
    }
    assert!(affected > 0, "no flip had any effect: the test damages the wrong bytes");
}

#[test]
fn a_row_that_vanished_behind_our_back_is_noticed() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("db");
    filled(&path);
    let left = {
        let raw = sled::open_when_unlocked(&::sled::Config::new().path(&path)).unwrap();
        let key = raw.iter().keys().nth(7).unwrap().unwrap();
        assert!(raw.remove(key).unwrap().is_some());
        raw.flush().unwrap();
        format!("the database has {} pages with", raw.len() - 1)
    };
    assert!(matches!(
        SledStore::open(&path, CACHE_BYTES),
        Err(Error::Damaged(why)) if why.starts_with(&left)
    ));
}

#[test]
fn rows_with_a_prefix_are_skipped() {
    let store = MemoryStore::new();
    let key = |table: u8, n: u32| [&[7, table], &n.to_be_bytes()[..]].concat();
    for (table, count) in [(1, 3), (2, 3_000), (3, 1), (255, 3_000)] {
        store
            .write(&(0..count).map(|n| (key(table, n), Some(Vec::new()))).collect::<Vec<_>>())
            .unwrap();
    }
    store.write(&[(vec![8], Some(Vec::new()))]).unwrap();
    let mut rows = rows(&store);
    let mut firsts = Vec::new();
    while let Some(Ok((key, _))) = rows.next() {
        rows.skip_prefix(&key[..key.len().min(2)]);
        firsts.push(key);
    }
    assert_eq!(firsts, [key(1, 0), key(2, 0), key(3, 0), key(255, 0), vec![8]]);
}

/// The key of a task's row in one of a few tables.
fn numbered(table: u8, number: u64) -> Vec<u8> {
    [&[0, 0, 0, 1, table], &number.to_be_bytes()[..]].concat()
}

/// Writes a store in the format of versions up to 9: one sled value per row.
fn write_as_released(path: &std::path::Path, rows: &[Row]) {
    let raw = sled::open_when_unlocked(&::sled::Config::new().path(path)).unwrap();
    let mut sum = 0;
    for (key, value) in rows {
        let key = [&[1], &key[..]].concat();
        let crc = crc32c::crc32c_append(crc32c::crc32c(&key), value);
        sum += u64::from(crc);
        raw.insert(key, [&crc.to_le_bytes(), &value[..]].concat()).unwrap();
    }
    let totals = [&[1], &(rows.len() as u64).to_le_bytes()[..], &sum.to_le_bytes()].concat();
    raw.insert([0], [&totals[..], &crc32c::crc32c(&totals).to_le_bytes()].concat()).unwrap();
    raw.flush().unwrap();
}

#[test]
fn pages_hold_what_a_map_holds_whatever_is_written_over_the_rows_of_a_release() {
    for seed in 0..6 {
        let mut dice = StdRng::seed_from_u64(seed);
        let value = |dice: &mut StdRng| {
            let length = if dice.random_ratio(1, 50) { dice.random_range(0..20_000) } else { 90 };
            (0..length).map(|at| if at % 9 == 0 { dice.random() } else { 1 }).collect::<Vec<u8>>()
        };
        let folder = tempfile::tempdir().unwrap();
        let old: Vec<Row> =
            (0..seed * 40).map(|n| (numbered(1, n * 3), value(&mut dice))).collect();
        write_as_released(folder.path(), &old);
        let model = MemoryStore::new();
        model
            .write(&old.into_iter().map(|(key, value)| (key, Some(value))).collect::<Vec<_>>())
            .unwrap();
        let store = SledStore::open(folder.path(), CACHE_BYTES).unwrap();
        for _ in 0..60 {
            let mut batch = Vec::new();
            for _ in 0..dice.random_range(1..4) {
                let table = dice.random_range(0..3);
                let first = dice.random_range(0..1_500);
                let count = dice.random_range(1..300);
                let step = dice.random_range(1..4);
                let deletes = dice.random_ratio(1, 3);
                let keys = (0..count).map(|n| numbered(table, first + n * step));
                batch.extend(keys.map(|key| (key, (!deletes).then(|| value(&mut dice)))));
            }
            store.write(&batch).unwrap();
            model.write(&batch).unwrap();
            let mut any_key = || numbered(dice.random_range(0..4), dice.random_range(0..2_000));
            let start = any_key();
            let end = any_key();
            assert_eq!(store.get(&start).unwrap(), model.get(&start).unwrap(), "seed {seed}");
            let [found, expected] = [&store as &dyn RowStore, &model].map(|store| {
                let mut rows = Vec::new();
                let mut keep = |key: &[u8], value: &[u8]| {
                    rows.push((key.to_vec(), value.to_vec()));
                    true
                };
                store.scan(&start, Some(&end), &mut keep).unwrap();
                rows
            });
            assert!(found == expected, "seed {seed}");
        }
        store.flush().unwrap();
        drop(store);
        let store = SledStore::open(folder.path(), CACHE_BYTES).unwrap();
        assert!(
            rows(&store).map(Result::unwrap).eq(rows(&model).map(Result::unwrap)),
            "seed {seed}"
        );
    }
}

#[test]
fn rows_that_are_added_one_by_one_share_pages() {
    let folder = tempfile::tempdir().unwrap();
    let store = SledStore::open(folder.path(), CACHE_BYTES).unwrap();
    for number in 0..1_000 {
        store.write(&[1, 2].map(|table| (numbered(table, number), Some(vec![7; 80])))).unwrap();
    }
    store.flush().unwrap();
    drop(store);
    let pages = sled::open_when_unlocked(&::sled::Config::new().path(folder.path())).unwrap().len();
    assert!(pages < 50, "2000 rows are in {pages} pages");
}

#[test]
fn a_scan_misses_no_row_that_moves_to_another_page() {
    let folder = tempfile::tempdir().unwrap();
    let store = SledStore::open(folder.path(), CACHE_BYTES).unwrap();
    let every = |first: u64, value: Option<Vec<u8>>| -> Vec<RowWrite> {
        (first..6_000).step_by(2).map(|number| (numbered(1, number), value.clone())).collect()
    };
    store.write(&every(1, Some(vec![1; 80]))).unwrap();
    let mut staying = Vec::new();
    let mut visit = |key: &[u8], value: &[u8]| {
        if value[0] == 1 {
            staying.push(key.to_vec());
            // Insert and delete rows during the scan, so that pages split and their first keys
            // change.
            match staying.len() % 1_000 {
                100 => store.write(&every(0, Some(vec![2; 80]))).unwrap(),
                900 => store.write(&every(0, None)).unwrap(),
                _ => {}
            }
        }
        true
    };
    store.scan(&[], None, &mut visit).unwrap();
    assert!(staying.into_iter().eq(every(1, None).into_iter().map(|(key, _)| key)));
}

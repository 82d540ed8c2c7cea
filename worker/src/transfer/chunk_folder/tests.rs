//! Tests of the chunk folder, on a real folder.

use super::adding::{ChunkAdder, FAILURE_FILE};
use super::*;
use crate::transfer::cache::disk_usage;
use lote_shared::chunks::FileWriter;
use std::time::{Duration, SystemTime};

const CHUNK_BYTES: usize = 8_000;

/// A chunk folder, and the cache of a worker that has fetched 100 chunks.
struct Site {
    temporary: tempfile::TempDir,
    path: PathBuf,
    cache: ChunkStore,
    ids: Vec<ChunkId>,
}

impl Site {
    fn new() -> Site {
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path().join("shared");
        let cache = ChunkStore::open(&temporary.path().join("cache")).unwrap();

        let store = |byte| FileWriter::cached(&cache, ()).copy_from(&[byte; CHUNK_BYTES][..]);
        let ids = (0..100_u8).map(|byte| store(byte).unwrap().0.root).collect();
        Site { temporary, path, cache, ids }
    }

    fn config(&self, chunks_max: u64) -> ChunkFolderConfig {
        let bytes_max = chunks_max * disk_usage(CHUNK_BYTES as u64);
        ChunkFolderConfig { path: self.path.clone(), bytes_max }
    }

    /// Adds chunks as a new worker would.
    fn add(&self, chunks_max: u64, ids: &[ChunkId]) {
        ChunkAdder::new(self.config(chunks_max), self.cache.clone()).add_all(ids.iter().copied());
    }

    fn handle(&self) -> ChunkFolder {
        ChunkFolder::open(self.config(100), self.cache.clone()).unwrap()
    }

    /// The numbers of the chunks that the folder has.
    fn present(&self) -> Vec<usize> {
        (0..self.ids.len()).filter(|number| self.file(*number).exists()).collect()
    }

    fn file(&self, number: usize) -> PathBuf {
        chunk_path(&self.path, self.ids[number])
    }

    /// Makes it look as if the chunks were last used long ago, in the order of their numbers.
    fn age(&self) {
        for number in self.present() {
            set_age(&self.file(number), number as u64);
        }
    }
}

fn set_age(path: &Path, seconds_since_1970: u64) {
    let time = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds_since_1970);
    File::open(path).unwrap().set_modified(time).unwrap();
}

#[test]
fn a_later_worker_gets_what_is_intact_and_the_rest_can_be_added_again() {
    let site = Site::new();
    site.add(100, &site.ids[..5]);

    let mut flipped = fs::read(site.file(1)).unwrap();
    flipped[100] ^= 1;
    fs::write(site.file(1), flipped).unwrap();
    fs::copy(site.file(0), site.file(2)).unwrap();
    File::create(site.file(3)).unwrap().set_len(1 << 40).unwrap();

    let later = ChunkStore::open(&site.temporary.path().join("later")).unwrap();
    site.handle().restore(&later, &site.ids[..6]).unwrap();
    let restored: Vec<bool> = site.ids[..6].iter().map(|id| later.contains(*id)).collect();
    assert_eq!(restored, [true, false, false, false, true, false]);
    assert_eq!(later.read(site.ids[4]).unwrap().0, [4; CHUNK_BYTES]);

    site.add(100, &site.ids[..5]);
    assert!(site.ids[..5].iter().all(|id| site.handle().read(*id).is_some()));
}

#[test]
fn beyond_the_limit_the_least_recently_used_chunks_are_deleted() {
    let site = Site::new();
    site.add(20, &site.ids[..20]);
    assert_eq!(site.present().len(), 20);

    site.age();
    site.handle().read(site.ids[0]).unwrap();
    site.add(20, &site.ids[20..21]);
    assert_eq!(site.present(), Vec::from_iter([0].into_iter().chain(4..=20)));

    site.add(20, &site.ids[21..]);
    assert!((18..=20).contains(&site.present().len()), "{:?}", site.present());
}

#[test]
fn workers_that_add_at_once_leave_only_whole_chunks() {
    let site = Site::new();
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| site.add(200, &site.ids));
        }
    });

    let folder = site.handle();
    assert!(site.ids.iter().all(|id| folder.read(*id).is_some()));
    let entries = walkdir::WalkDir::new(&site.path).into_iter().flatten();
    assert_eq!(entries.filter(|entry| entry.file_type().is_file()).count(), site.ids.len());
}

#[test]
fn a_failed_write_frees_half_of_the_folder_once_and_ends_the_adding_for_a_day() {
    let site = Site::new();
    site.add(100, &site.ids[..10]);
    site.age();

    // A file in the place of a subfolder makes a write fail, even for root.
    let is_new = |id: &&ChunkId| !subfolder(&site.path, **id).exists();
    let blocked = *site.ids.iter().rev().find(is_new).unwrap();
    File::create(subfolder(&site.path, blocked)).unwrap();

    site.add(100, &[blocked, site.ids[10]]);
    assert_eq!(site.present(), [5, 6, 7, 8, 9]);
    assert!(write_failure(&site.path).unwrap().contains("Not a directory"));

    site.add(100, &[site.ids[10], blocked]);
    assert_eq!(site.present(), [5, 6, 7, 8, 9], "a later worker neither adds nor deletes");

    set_age(&site.path.join(FAILURE_FILE), 0);
    site.add(100, &site.ids[..1]);
    assert_eq!(site.present(), [0, 5, 6, 7, 8, 9]);
    assert_eq!(write_failure(&site.path), None);
}

#[test]
fn only_the_temporary_files_of_ended_workers_are_removed() {
    let site = Site::new();
    site.add(100, &site.ids[..1]);

    let [abandoned, growing] = [".abandoned", ".growing"].map(|name| {
        let path = subfolder(&site.path, site.ids[0]).join(name);
        File::create(&path).unwrap();
        path
    });
    set_age(&abandoned, 0);

    site.add(100, &site.ids[1..2]);
    assert!(!abandoned.exists());
    assert!(growing.exists());
}

//! Removes files from real folders. Only the cluster is a model: the contents of its blobs.

use super::unchanged_file::{UnchangedFile, WhyKept};
use super::*;
use crate::node_files::cluster_files::TaskRecords;
use crate::node_files::listing::{FileListQuery, Listings};
use crate::node_files::{NodeFileView, Packs, task_history};
use lote_shared::chunks::{ChunkId, ChunkLayout, Manifest};
use lote_types::model::NodeKey;
use lote_types::protocol::files::Error;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{Rng, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, symlink};
use std::path::{Path, PathBuf};

const SEEDS: u64 = 25;
const STEPS: usize = 40;
const FILE_BYTES: usize = 200;
const NAMES: [&str; 4] = ["wd/scene", "wd/out/a b$*#%.exr", "wd/out/結果", "wd/frame"];

type Blobs = Arc<Mutex<BTreeMap<String, Manifest>>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PlantedBug {
    /// The cluster confirms every output whose blob exists.
    ConfirmByName,
    /// A new attempt does not erase the records of its directory.
    KeepOldRecords,
}

fn manifest_of(bytes: &[u8]) -> Manifest {
    let root = ChunkId(*blake3::hash(bytes).as_bytes());
    Manifest { length: bytes.len() as u64, root, tree: ChunkLayout::Chunk }
}

struct TestWorker {
    data_dir: tempfile::TempDir,
    cache: ChunkStore,
    blobs: Blobs,
    bug: Option<PlantedBug>,
    reclaimer: Reclaimer,
}

impl TestWorker {
    fn new(bug: Option<PlantedBug>) -> TestWorker {
        let data_dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(data_dir.path().join("nodes/n/root")).unwrap();
        let cache = ChunkStore::open(&data_dir.path().join("chunks")).unwrap();
        let blobs = Blobs::default();
        let reclaimer = start(data_dir.path(), &cache, &blobs, bug);
        TestWorker { data_dir, cache, blobs, bug, reclaimer }
    }

    fn restart(&mut self) {
        self.reclaimer = start(self.data_dir.path(), &self.cache, &self.blobs, self.bug);
    }

    fn root(&self) -> PathBuf {
        self.data_dir.path().join("nodes/n/root")
    }

    fn records(&self, task: u8) -> TaskRecords {
        TaskRecords {
            node_root: self.root(),
            task_path: format!("workitems/j/job-1/{task}").into(),
        }
    }

    /// Writes a task's file, and its blob.
    fn transfer(&self, task: u8, name: &str, role: FileRole, bytes: &[u8]) -> RecordedFile {
        let path = self.root().join(path_of(task, name));
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();

        let blob = format!("c/{name}");
        let content = manifest_of(bytes);
        self.blobs.lock().insert(blob.clone(), content);
        let copy = ClusterCopy { role, url: String::new(), blob, content, pieces: Vec::new() };
        RecordedFile { path: name.to_owned(), copy }
    }

    async fn remove_all(&self) {
        self.reclaimer.remove_while(&|| u64::MAX, &|| u64::MAX).await;
    }

    fn listed(&self) -> BTreeSet<String> {
        let packs = Packs::new(self.root());
        let [path, prefix] = [String::new(), String::new()];
        let query = FileListQuery { path, prefix, recursive: true, after: None };
        let view = NodeFileView::open(&packs).unwrap();
        let (entries, _) = view.list(NodeKey(1), query, 1_000, &Listings::default()).unwrap();
        let files = entries.into_iter().filter(|entry| !entry.properties.directory);
        files.map(|entry| entry.name).collect()
    }
}

fn start(data_dir: &Path, cache: &ChunkStore, blobs: &Blobs, bug: Option<PlantedBug>) -> Reclaimer {
    let blobs = Arc::clone(blobs);
    let confirm: ConfirmFn = Box::new(move |copy| {
        let is_stored = blobs.lock().get(&copy.blob).is_some_and(|content| {
            *content == copy.content || bug == Some(PlantedBug::ConfirmByName)
        });
        Box::pin(async move { if is_stored { Confirmation::Stored } else { Confirmation::Gone } })
    });

    let monitor = lote_shared::disk_monitor::DiskMonitor::start(data_dir).unwrap();
    monitor.set_idle(true);
    let disk = crate::disk::health::WorkerDisk { monitor };
    let reclaimer = Reclaimer::new(disk, 0, 0, cache.clone(), confirm);
    reclaimer.tasks.load(data_dir);
    reclaimer
}

fn path_of(task: u8, name: &str) -> String {
    format!("workitems/j/job-1/{task}/{name}")
}

/// What the test expects of a file.
#[derive(Debug)]
struct ExpectedFile {
    task: u8,
    bytes: Vec<u8>,
    recorded: RecordedFile,
    is_removed: bool,
}

struct Trial {
    worker: TestWorker,
    dice: StdRng,
    files: BTreeMap<String, ExpectedFile>,
    /// The transfers of the tasks that have not ended.
    running: BTreeMap<u8, Vec<RecordedFile>>,
    removed_count: usize,
}

impl Trial {
    fn start_task(&mut self, task: u8) {
        let records = self.worker.records(task);
        if self.worker.bug != Some(PlantedBug::KeepOldRecords) {
            self.worker.reclaimer.tasks.erase(&records).unwrap();
        }
        let _ = fs::remove_dir_all(records.node_root.join(&records.task_path));
        self.files.retain(|_, file| file.task != task);

        let mut transfers = Vec::new();
        for (index, name) in NAMES.into_iter().enumerate() {
            let role = if index < 2 { FileRole::Input } else { FileRole::Output };
            // Tasks often have equal files, and replace each other's blobs.
            let bytes = vec![self.dice.random_range(0..3); FILE_BYTES];
            let recorded = self.worker.transfer(task, name, role, &bytes);
            transfers.push(recorded.clone());
            let file = ExpectedFile { task, bytes, recorded, is_removed: false };
            self.files.insert(path_of(task, name), file);
        }
        self.running.insert(task, transfers);
    }

    fn any_present_file(&mut self) -> Option<String> {
        let present = self.files.iter().filter(|(_, file)| !file.is_removed);
        present.map(|(path, _)| path.clone()).choose(&mut self.dice)
    }

    /// Changes a byte, and restores the file's time.
    fn edit(&mut self) {
        let Some(path) = self.any_present_file() else { return };
        let index = self.dice.random_range(0..FILE_BYTES);
        self.files.get_mut(&path).unwrap().bytes[index] = 9;

        let file = File::options().write(true).open(self.worker.root().join(path)).unwrap();
        let modified = file.metadata().unwrap().modified().unwrap();
        file.write_all_at(&[9], index as u64).unwrap();
        file.set_modified(modified).unwrap();
    }

    /// Restarts the worker, whose last writes to a task's records may be cut off.
    fn crash(&mut self, task: u8) {
        let records = self.worker.records(task);
        let folder = task_history::folder(&records.node_root, &records.task_path);
        if self.dice.random_bool(0.3) {
            let _ = fs::write(folder.join("cluster-files"), "[{\"path\":\"wd/fr");
        }
        if let Ok(removals) = fs::read_to_string(folder.join("removed-files")) {
            fs::write(folder.join("removed-files"), removals + "\n{\"path\":\"wd/").unwrap();
        }
        self.worker.restart();
    }

    async fn reclaim(&mut self) -> Result<(), String> {
        let open_path = self.any_present_file();
        let _open = open_path.as_ref().map(|path| File::open(self.worker.root().join(path)));
        self.worker.remove_all().await;

        for (path, file) in self.files.iter_mut().filter(|(_, file)| !file.is_removed) {
            if fs::read(self.worker.root().join(path)).is_ok_and(|bytes| bytes == file.bytes) {
                continue;
            }

            let copy = &file.recorded.copy;
            let is_in_blob = self.worker.blobs.lock().get(&copy.blob) == Some(&copy.content);
            if self.running.contains_key(&file.task) || open_path.as_ref() == Some(path) {
                return Err(format!("{path} was in use"));
            }
            if manifest_of(&file.bytes) != copy.content
                || (copy.role == FileRole::Output && !is_in_blob)
            {
                return Err(format!("{path} was the only copy"));
            }
            file.is_removed = true;
            self.removed_count += 1;
        }
        Ok(())
    }

    async fn step(&mut self) -> Result<(), String> {
        let task = self.dice.random_range(0..3);
        match self.dice.random_range(0..10) {
            0 | 1 => self.start_task(task),
            2 | 3 => {
                if let Some(files) = self.running.remove(&task) {
                    if task == 0 && self.worker.bug.is_none() {
                        self.worker.records(task).mark_as_read_by_job().unwrap();
                    }
                    self.worker.reclaimer.tasks.add(self.worker.records(task), &files).unwrap();
                }
            }
            4 => self.edit(),
            5 => drop(self.worker.blobs.lock().pop_last()),
            6 => {
                if let Some(path) = self.any_present_file() {
                    fs::remove_file(self.worker.root().join(&path)).unwrap();
                    self.files.remove(&path);
                }
            }
            7 => self.crash(task),
            _ => self.reclaim().await?,
        }
        Ok(())
    }
}

/// Returns the number of removed files.
async fn run(seed: u64, bug: Option<PlantedBug>) -> Result<usize, String> {
    let mut trial = Trial {
        worker: TestWorker::new(bug),
        dice: StdRng::seed_from_u64(seed),
        files: BTreeMap::new(),
        running: BTreeMap::new(),
        removed_count: 0,
    };

    for step in 0..STEPS {
        trial.step().await.map_err(|fault| format!("seed {seed}, step {step}: {fault}"))?;
    }
    if bug.is_none() {
        assert_eq!(trial.worker.listed(), trial.files.into_keys().collect(), "seed {seed}");
    }
    Ok(trial.removed_count)
}

#[tokio::test]
async fn only_copies_go_and_they_stay_listed() {
    let mut removed_count = 0;
    for seed in 0..SEEDS {
        removed_count += run(seed, None).await.unwrap();
    }
    assert!(removed_count > SEEDS as usize, "only {removed_count} files were removed");
}

#[tokio::test]
async fn the_seeds_find_planted_bugs() {
    for (bug, expected) in
        [(PlantedBug::ConfirmByName, "the only copy"), (PlantedBug::KeepOldRecords, "in use")]
    {
        let mut fault = None;
        for seed in 0..SEEDS {
            fault = run(seed, Some(bug)).await.err();
            if fault.is_some() {
                break;
            }
        }
        assert!(fault.as_ref().is_some_and(|fault| fault.contains(expected)), "{bug:?}: {fault:?}");
    }
}

#[tokio::test]
async fn nothing_is_removed_through_a_link() {
    let worker = TestWorker::new(None);
    let names = ["wd/folder/a", "wd/soft", "wd/hard"];
    let files = names.map(|name| worker.transfer(0, name, FileRole::Input, b"bytes"));
    let [in_folder, soft, hard] = names.map(|name| worker.root().join(path_of(0, name)));

    let home = worker.data_dir.path().join("home");
    let folder = in_folder.parent().unwrap();
    fs::rename(folder, &home).unwrap();
    symlink(&home, folder).unwrap();
    fs::rename(&soft, soft.with_file_name("target")).unwrap();
    symlink("target", &soft).unwrap();
    fs::hard_link(&hard, home.join("b")).unwrap();

    worker.reclaimer.tasks.add(worker.records(0), &files).unwrap();
    worker.remove_all().await;
    for path in [in_folder, soft, hard] {
        assert_eq!(fs::read(path).unwrap(), b"bytes");
    }
}

#[test]
fn a_file_that_is_replaced_after_its_verification_stays() {
    let worker = TestWorker::new(None);
    let recorded = worker.transfer(0, "wd/a", FileRole::Input, b"bytes");
    let cancel = CancellationToken::new();
    let file = UnchangedFile::verify(
        &worker.records(0),
        &recorded,
        &Default::default(),
        &worker.cache,
        &cancel,
    )
    .unwrap();

    let path = worker.root().join(path_of(0, "wd/a"));
    fs::remove_file(&path).unwrap();
    fs::write(&path, "other").unwrap();
    assert_eq!(file.unlink(), Err(WhyKept::ForGood));
    assert_eq!(fs::read(path).unwrap(), b"other");
}

#[tokio::test]
async fn the_oldest_file_goes_first_names_its_blob_and_can_be_deleted() {
    let worker = TestWorker::new(None);
    for task in [1, 0] {
        let file = worker.transfer(task, "wd/a", FileRole::Input, b"bytes");
        worker.reclaimer.tasks.add(worker.records(task), &[file]).unwrap();
    }

    let [newer, older] = [0, 1].map(|task| path_of(task, "wd/a"));
    let on_disk = worker.root().join(&older);
    assert!(worker.reclaimer.remove_while(&|| u64::from(on_disk.exists()), &|| 0).await);
    assert!(worker.root().join(&newer).exists() && worker.reclaimer.may_help());

    let packs = Packs::new(worker.root());
    let view = || NodeFileView::open(&packs).unwrap();
    assert_eq!(view().properties(&older).unwrap().length, 5);
    let read = view().open_file(&older);
    assert!(matches!(&read, Err(Error::Removed(file)) if file.blob == "c/wd/a"), "{read:?}");

    view().delete(&older, false).unwrap();
    assert_eq!(worker.listed(), [newer].into());
}

/// Two ended tasks whose job may read their `wd/in` and `wd/out`.
fn worker_with_an_unfinished_job() -> TestWorker {
    let mut worker = TestWorker::new(None);
    for task in [0, 1] {
        let files = [("wd/out", FileRole::Output), ("wd/in", FileRole::Input)]
            .map(|(name, role)| worker.transfer(task, name, role, b"bytes"));
        worker.records(task).mark_as_read_by_job().unwrap();
        worker.reclaimer.tasks.add(worker.records(task), &files).unwrap();
    }
    worker.restart();
    worker
}

#[tokio::test]
async fn files_that_a_job_may_read_go_last_and_leave_a_dangling_link() {
    let worker = worker_with_an_unfinished_job();
    let unused = worker.transfer(2, "wd/in", FileRole::Input, b"bytes");
    worker.reclaimer.tasks.add(worker.records(2), &[unused]).unwrap();
    let listed = worker.listed();

    let on_disk = |task, name| worker.root().join(path_of(task, name));
    let count = |name| (0..3).filter(|task| on_disk(*task, name).exists()).count();
    for (fitting, inputs, outputs) in [(5, 2, 2), (3, 1, 2), (1, 0, 1), (0, 0, 0)] {
        assert!(worker.reclaimer.may_help());
        let lacking = || u64::from(count("wd/in") + count("wd/out") > fitting);
        worker.reclaimer.remove_while(&|| u64::MAX, &lacking).await;
        assert_eq!((count("wd/in"), count("wd/out")), (inputs, outputs), "{fitting} files fit");
    }
    worker.remove_all().await;
    assert!(!worker.reclaimer.may_help());
    assert!(on_disk(0, "wd/out").is_symlink() && !on_disk(2, "wd/in").is_symlink());
    assert_eq!(worker.listed(), listed);

    let packs = Packs::new(worker.root());
    let view = NodeFileView::open(&packs).unwrap();
    let output = path_of(0, "wd/out");
    assert!(matches!(view.open_file(&output), Err(Error::Removed(_))));
    view.delete(&output, false).unwrap();
    assert!(!worker.listed().contains(&output));
}

#[tokio::test]
async fn only_the_end_of_their_own_job_frees_its_files() {
    let worker = worker_with_an_unfinished_job();
    for (job, is_freed) in [("i", false), ("j:job-0", false), ("j", true)] {
        assert!(worker.reclaimer.tasks.waits_for_job(&worker.root(), "j"));
        worker.reclaimer.tasks.on_job_ended(&worker.root(), job);
        assert_eq!(worker.reclaimer.remove_while(&|| u64::MAX, &|| 0).await, is_freed, "{job}");
    }
    assert_eq!(fs::read_dir(worker.root().join(path_of(0, "wd"))).unwrap().count(), 0);
}

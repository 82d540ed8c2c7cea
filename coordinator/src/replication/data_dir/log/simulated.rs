//! A disk in memory that can lose power.
//!
//! The disk tells written data from synced data. At a crash, each unsynced page survives or is lost
//! at random, and a prefix of the folder's unsynced changes survives. The disk can also run full,
//! or lose power at the n-th change.

use super::disk::{LogDisk, LogFile};
use parking_lot::Mutex;
use rand::Rng;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

const PAGE_SIZE: usize = 4_096;

#[derive(Debug, Default)]
struct SimulatedContent {
    live: Vec<u8>,
    durable: Vec<u8>,
}

#[derive(Debug, Clone)]
enum NameChange {
    Link(String, usize),
    Unlink(String),
}

#[derive(Debug, Default)]
struct SimulatedDiskState {
    files: Vec<SimulatedContent>,
    names: BTreeMap<String, usize>,
    durable_names: BTreeMap<String, usize>,
    pending_names: Vec<NameChange>,
    changes: u64,
    off_after: Option<u64>,
    full_after_bytes: Option<usize>,
    syncs_fail: bool,
    syncs: u64,
}

/// Shared handle; clones see the same disk.
#[derive(Debug, Clone, Default)]
pub struct SimulatedDisk {
    inner: Arc<Mutex<SimulatedDiskState>>,
}

impl SimulatedDisk {
    pub fn new() -> SimulatedDisk {
        SimulatedDisk::default()
    }

    /// Simulates a power loss: from the `changes`-th change to the disk on, every call fails.
    pub fn turn_off_after(&self, changes: u64) {
        let mut inner = self.inner.lock();
        inner.off_after = Some(inner.changes + changes);
    }

    /// Makes writes fail with "no space left" once all files together would exceed `bytes`.
    pub fn run_full_at(&self, bytes: usize) {
        self.inner.lock().full_after_bytes = Some(bytes);
    }

    /// Makes all later syncs of files fail. As on a real disk, earlier writes may or may not
    /// survive.
    pub fn fail_syncs(&self) {
        self.inner.lock().syncs_fail = true;
    }

    /// Returns the numbers of changes and of file syncs so far.
    pub fn counts(&self) -> (u64, u64) {
        let inner = self.inner.lock();
        (inner.changes, inner.syncs)
    }

    /// Returns the disk as it would be after a power loss now.
    pub fn crash(&self, rng: &mut impl Rng) -> SimulatedDisk {
        let inner = self.inner.lock();
        let surviving_changes = rng.random_range(0..=inner.pending_names.len());
        let mut names = inner.durable_names.clone();
        for change in &inner.pending_names[..surviving_changes] {
            apply(&mut names, change);
        }

        let files = inner.files.iter().map(|content| content_after_crash(content, rng)).collect();
        let after = SimulatedDiskState {
            files,
            durable_names: names.clone(),
            names,
            ..SimulatedDiskState::default()
        };
        SimulatedDisk { inner: Arc::new(Mutex::new(after)) }
    }

    /// Returns the disk as it would be after only the process was killed.
    pub fn kill(&self) -> SimulatedDisk {
        let inner = self.inner.lock();
        let files = inner
            .files
            .iter()
            .map(|content| SimulatedContent {
                live: content.live.clone(),
                durable: content.live.clone(),
            })
            .collect();

        let names = inner.names.clone();
        let after = SimulatedDiskState {
            files,
            durable_names: names.clone(),
            names,
            ..SimulatedDiskState::default()
        };
        SimulatedDisk { inner: Arc::new(Mutex::new(after)) }
    }

    /// Changes a file's bytes, as bad hardware would.
    pub fn tamper(&self, name: &str, change: impl FnOnce(&mut Vec<u8>)) {
        let mut inner = self.inner.lock();
        if let Some(&number) = inner.names.get(name) {
            let content = &mut inner.files[number];
            change(&mut content.live);
            content.durable = content.live.clone();
        }
    }
}

/// Returns a file's content after a crash. Each page is either old or new, and the size lies
/// between the old and the new size.
fn content_after_crash(content: &SimulatedContent, rng: &mut impl Rng) -> SimulatedContent {
    if content.live == content.durable {
        return SimulatedContent { live: content.live.clone(), durable: content.live.clone() };
    }

    let (small, large) = min_max(content.live.len(), content.durable.len());
    let size = if rng.random() { rng.random_range(small..=large) } else { large };

    let mut bytes = vec![0; size];
    for offset in (0..size).step_by(PAGE_SIZE) {
        let source = if rng.random() { &content.live } else { &content.durable };
        let end = (offset + PAGE_SIZE).min(size).min(source.len());
        if offset < end {
            bytes[offset..end].copy_from_slice(&source[offset..end]);
        }
    }
    SimulatedContent { live: bytes.clone(), durable: bytes }
}

fn min_max(a: usize, b: usize) -> (usize, usize) {
    (a.min(b), a.max(b))
}

fn apply(names: &mut BTreeMap<String, usize>, change: &NameChange) {
    match change {
        NameChange::Link(name, number) => {
            // A rename is atomic: the old name disappears as the new name appears.
            names.retain(|_, linked| linked != number);
            names.insert(name.clone(), *number);
        }
        NameChange::Unlink(name) => {
            names.remove(name);
        }
    }
}

impl SimulatedDiskState {
    fn count_change(&mut self) -> io::Result<()> {
        self.changes += 1;
        match self.off_after {
            Some(limit) if self.changes > limit => Err(io::Error::other("the machine is off")),
            _ => Ok(()),
        }
    }

    fn change_name(&mut self, change: NameChange) {
        apply(&mut self.names, &change);
        self.pending_names.push(change);
    }

    fn find(&self, name: &str) -> io::Result<usize> {
        self.names.get(name).copied().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl LogDisk for SimulatedDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.inner.lock().names.keys().cloned().collect())
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn LogFile>> {
        let mut inner = self.inner.lock();
        inner.count_change()?;
        let number = inner.files.len();
        inner.files.push(SimulatedContent::default());
        inner.change_name(NameChange::Link(name.to_owned(), number));
        Ok(Arc::new(SimulatedFile { inner: self.inner.clone(), number }))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn LogFile>> {
        let number = self.inner.lock().find(name)?;
        Ok(Arc::new(SimulatedFile { inner: self.inner.clone(), number }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut inner = self.inner.lock();
        inner.count_change()?;
        let number = inner.find(from)?;
        inner.change_name(NameChange::Link(to.to_owned(), number));
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut inner = self.inner.lock();
        inner.count_change()?;
        inner.find(name)?;
        inner.change_name(NameChange::Unlink(name.to_owned()));
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut inner = self.inner.lock();
        inner.count_change()?;
        inner.durable_names = inner.names.clone();
        inner.pending_names.clear();
        Ok(())
    }
}

#[derive(Debug)]
struct SimulatedFile {
    inner: Arc<Mutex<SimulatedDiskState>>,
    number: usize,
}

impl LogFile for SimulatedFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.inner.lock().files[self.number].live.len() as u64)
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let inner = self.inner.lock();
        let start = offset as usize;
        let bytes = inner.files[self.number].live.get(start..start + into.len());
        into.copy_from_slice(bytes.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut inner = self.inner.lock();
        inner.count_change()?;

        let used: usize = inner.files.iter().map(|content| content.live.len()).sum();
        let end = offset as usize + bytes.len();
        let live = &inner.files[self.number].live;
        let growth = end.saturating_sub(live.len());
        if inner.full_after_bytes.is_some_and(|limit| growth > 0 && used + growth > limit) {
            return Err(io::ErrorKind::StorageFull.into());
        }

        let live = &mut inner.files[self.number].live;
        if live.len() < end {
            live.resize(end, 0);
        }
        live[offset as usize..end].copy_from_slice(bytes);
        Ok(())
    }

    fn truncate(&self, size: u64) -> io::Result<()> {
        let mut inner = self.inner.lock();
        inner.count_change()?;
        inner.files[self.number].live.resize(size as usize, 0);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut inner = self.inner.lock();
        inner.count_change()?;
        if inner.syncs_fail {
            return Err(io::Error::other("the device reported an error"));
        }

        inner.syncs += 1;
        let content = &mut inner.files[self.number];
        content.durable = content.live.clone();
        Ok(())
    }
}

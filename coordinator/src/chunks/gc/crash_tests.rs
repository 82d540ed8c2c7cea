//! Crashes three coordinators at random points of uploads, compositions, copies, deletions,
//! collection and repair. Their disks lose unflushed writes, and every manifest must stay readable.
//!
//! The decisions are the real ones ([`Collector`], [`decide`], [`BlobCatalog`] with its paged
//! walk); disks, clocks, proposal delivery and threads are simulated. A disk follows
//! [`lote_shared::chunks::ChunkStore`]: a reused chunk gets the current time, and a name is durable
//! after the commit of a group that wrote or reused it. Each run is one seed. The number of crash
//! points is `LOTE_CRASH_POINTS`, or few enough for a second or two. Tests also plant bugs in the
//! rules, and check that they are found.

use super::super::repair::{ChunkPresence, RepairVerdict, decide};
use super::*;
use lote_core::state::blobs::copies::REDUNDANT_COPIES;
use lote_core::state::blobs::{BlobAction, BlobCatalog, BlockListBasis, Headers, ManifestCursor};
use lote_core::state::{LogStamp, Precondition, WriteBatch};
use lote_shared::chunks::{ChunkLayout, Manifest};
use lote_types::model::{AccountId, Timestamp};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use std::collections::BTreeSet;

const ACCOUNT: AccountId = AccountId(1);
const GRACE: u64 = 60_000;
/// A sent proposal reaches the log within this time, or never.
const ON_ITS_WAY_MAX: u64 = SHORT_GRACE_MS * 5 / 6;
const COORDINATORS: usize = 3;
const STEPS: usize = 1_500;
const NAMES: u64 = 5;
const CONTENTS: u64 = 30;

/// A planted bug: a safety rule that the run omits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Plant {
    Nothing,
    NoGrace,
    NoHold,
    NoLinearize,
    NoAdoption,
    NoTimeCheckAtRemoval,
    Unflushed,
    OnlyOwnHolds,
}

#[derive(Debug, Clone, Copy)]
struct File {
    written_ms: u64,
    durable: bool,
}

#[derive(Debug, Default)]
struct Disk {
    files: BTreeMap<ChunkId, File>,
}

impl Disk {
    /// Writes a chunk, or refreshes the timestamp of an existing chunk.
    fn add(&mut self, id: ChunkId, wall_ms: u64) {
        let durable = self.files.get(&id).is_some_and(|file| file.durable);
        self.files.insert(id, File { written_ms: wall_ms, durable });
    }

    fn flush(&mut self, ids: &[ChunkId]) {
        for id in ids {
            if let Some(file) = self.files.get_mut(id) {
                file.durable = true;
            }
        }
    }
}

/// The progress of a write.
#[derive(Debug, Clone)]
enum Stage {
    Write(usize),
    Flush,
    Second(usize),
    Keep,
    /// A third copy is being made until the given time.
    Third(u64),
    Propose,
}

#[derive(Debug, Clone)]
struct Upload {
    at: usize,
    second: usize,
    /// When the upload began to protect its chunks from garbage collection on the first
    /// coordinator.
    began: u64,
    /// When the upload began to protect its chunks on the second coordinator.
    second_began: Option<u64>,
    chunks: Vec<ChunkId>,
    /// The chunks that the new record keeps from the old content, without rewriting them or
    /// refreshing their timestamps.
    kept: Vec<ChunkId>,
    stage: Stage,
    action: BlobAction,
    /// Whether the upload outlasts the grace period.
    is_slow: bool,
}

#[derive(Debug)]
enum Collecting {
    Begun {
        slice: SliceLimits,
    },
    Marking {
        slice: SliceLimits,
        found: Vec<ScannedChunk>,
        marked: BTreeSet<ChunkId>,
        place: ManifestCursor,
    },
    Removing {
        slice: SliceLimits,
        removals: Vec<ChunkRemoval>,
    },
}

struct Coordinator {
    disk: Disk,
    blobs: BlobCatalog,
    applied: usize,
    collector: Collector,
    collecting: Option<Collecting>,
    repairing: Option<Vec<ChunkId>>,
    /// The error of this coordinator's wall clock.
    offset_ms: i64,
}

struct World {
    rng: StdRng,
    plant: Plant,
    now: u64,
    coordinators: Vec<Coordinator>,
    uploads: Vec<Upload>,
    /// Proposals in flight, each with the latest time at which it can reach the log.
    on_their_way: Vec<(u64, BlobAction)>,
    log: Vec<BlobAction>,
    /// The state with every log entry applied.
    truth: BlobCatalog,
    /// The contents of each chunk list, by the list's id.
    lists: BTreeMap<ChunkId, Vec<ChunkId>>,
    /// Whether disks are lost now and then.
    loses_disks: bool,
    crashes: usize,
    removed: usize,
    copied: usize,
}

fn content(n: u64) -> ChunkId {
    ChunkId(*blake3::hash(&n.to_le_bytes()).as_bytes())
}

fn apply(blobs: &mut BlobCatalog, index: usize, action: &BlobAction) {
    let stamp = LogStamp { index: index as u64 + 1, now: Timestamp(index as u64) };
    // A refusal is a valid outcome, so ignore it.
    let _ = blobs.apply(stamp, ACCOUNT, action, &mut WriteBatch::default());
}

impl World {
    fn new(seed: u64, plant: Plant) -> World {
        let grace = if plant == Plant::NoGrace { 0 } else { GRACE };
        let coordinator = || Coordinator {
            disk: Disk::default(),
            blobs: BlobCatalog::default(),
            applied: 0,
            collector: Collector::new(grace),
            collecting: None,
            repairing: None,
            offset_ms: 0,
        };
        let mut world = World {
            rng: StdRng::seed_from_u64(seed),
            plant,
            now: 1,
            coordinators: (0..COORDINATORS).map(|_| coordinator()).collect(),
            uploads: Vec::new(),
            on_their_way: Vec::new(),
            log: Vec::new(),
            truth: BlobCatalog::default(),
            lists: BTreeMap::new(),
            loses_disks: seed.is_multiple_of(2),
            crashes: 0,
            removed: 0,
            copied: 0,
        };
        world.commit(BlobAction::ContainerCreate { name: "c".into(), metadata: Vec::new() });
        world
    }

    fn clock(&self, at: usize) -> ClockReading {
        let wall_ms =
            (100 * 86_400_000 + self.now).saturating_add_signed(self.coordinators[at].offset_ms);
        ClockReading { monotonic_ms: self.now, wall_ms }
    }

    fn commit(&mut self, action: BlobAction) {
        apply(&mut self.truth, self.log.len(), &action);
        self.log.push(action);
    }

    fn catch_up(&mut self, at: usize, to: usize) {
        let coordinator = &mut self.coordinators[at];
        while coordinator.applied < to {
            apply(&mut coordinator.blobs, coordinator.applied, &self.log[coordinator.applied]);
            coordinator.applied += 1;
        }
    }

    fn references(&self, manifest: &Manifest) -> Vec<ChunkId> {
        let mut all = vec![manifest.root];
        all.extend(self.lists.get(&manifest.root).into_iter().flatten());
        all
    }

    fn needed(&self) -> BTreeSet<ChunkId> {
        let mut needed = BTreeSet::new();
        self.truth.for_each_manifest(|manifest| needed.extend(self.references(manifest)));
        needed
    }

    /// Finds a chunk that violates `manifests_readable`. Each needed chunk must survive a power
    /// loss on all machines plus the loss of one disk. In runs that lose disks, one durable copy is
    /// enough.
    fn unreadable(&self) -> Option<ChunkId> {
        let copies = |id: &ChunkId| {
            let holds =
                |one: &&Coordinator| one.disk.files.get(id).is_some_and(|file| file.durable);
            self.coordinators.iter().filter(holds).count()
        };
        let least = if self.loses_disks { 1 } else { 2 };
        self.needed().into_iter().find(|id| copies(id) < least)
    }

    fn begin_upload(&mut self) {
        let at = self.rng.random_range(0..COORDINATORS);
        let second = (at + self.rng.random_range(1..COORDINATORS)) % COORDINATORS;
        let name = format!("b{}", self.rng.random_range(0..NAMES));
        let mut chunks: Vec<ChunkId> = (0..self.rng.random_range(1..4))
            .map(|_| content(self.rng.random_range(0..CONTENTS)))
            .collect();
        let kind = self.rng.random_range(0..6);
        let source = format!("b{}", self.rng.random_range(0..NAMES));
        let view = &self.coordinators[at].blobs;
        let base =
            view.blob(ACCOUNT, "c", &name).ok().map(|blob| (blob.version.etag, blob.content));
        let copied = view.blob(ACCOUNT, "c", &source).ok().map(|blob| blob.content);
        let mut kept = Vec::new();
        let mut composed = None;
        let content = match (kind, base, copied) {
            // The write adds to the existing blob, and does not refresh the timestamps of the
            // existing chunks.
            (0, Some((etag, content)), _) => {
                kept = self
                    .references(&content)
                    .into_iter()
                    .filter(|id| !self.lists.contains_key(id))
                    .collect();
                let list = Manifest { length: 1, root: chunks[0], tree: ChunkLayout::Chunk };
                composed = Some(BlockListBasis { generation: 0, base: Some(etag), list });
                let mut named = kept.clone();
                named.extend(&chunks);
                self.list(named)
            }
            // Copying another blob must refresh the timestamps of all its chunks.
            (1, _, Some(content)) => {
                chunks = self.references(&content);
                if self.plant == Plant::NoAdoption {
                    kept = std::mem::take(&mut chunks);
                }
                content
            }
            _ => self.list(chunks.clone()),
        };
        if !kept.contains(&content.root) && !chunks.contains(&content.root) {
            chunks.push(content.root);
        }
        let action = match kind {
            2 => {
                BlobAction::Stage { container: "c".into(), blob: name, id: "AAAA".into(), content }
            }
            _ => BlobAction::Put {
                container: "c".into(),
                blob: name,
                condition: Precondition::default(),
                content,
                headers: Headers::default(),
                metadata: Vec::new(),
                composed,
            },
        };
        let stage = Stage::Write(0);
        let began = self.now;
        let is_slow = self.rng.random_bool(0.3);
        self.uploads.push(Upload {
            at,
            second,
            began,
            second_began: None,
            chunks,
            kept,
            stage,
            action,
            is_slow,
        });
    }

    fn list(&mut self, named: Vec<ChunkId>) -> Manifest {
        let bytes: Vec<u8> = named.iter().flat_map(|id| id.0).collect();
        let root = ChunkId(*blake3::hash(&bytes).as_bytes());
        let length = named.len() as u64;
        self.lists.insert(root, named);
        Manifest { length, root, tree: ChunkLayout::Composed { depth: 1 } }
    }

    fn anywhere(&self, id: ChunkId) -> bool {
        self.coordinators.iter().any(|one| one.disk.files.contains_key(&id))
    }

    fn step_upload(&mut self, which: usize) {
        let mut upload = self.uploads.swap_remove(which);
        let here = self.clock(upload.at).wall_ms;
        let there = self.clock(upload.second).wall_ms;
        upload.stage = match upload.stage {
            Stage::Write(next) => match upload.chunks.get(next) {
                Some(id) => {
                    self.coordinators[upload.at].disk.add(*id, here);
                    Stage::Write(next + 1)
                }
                None => Stage::Flush,
            },
            Stage::Flush => {
                if self.plant != Plant::Unflushed {
                    self.coordinators[upload.at].disk.flush(&upload.chunks);
                }
                Stage::Second(0)
            }
            Stage::Second(next) => {
                upload.second_began.get_or_insert(self.now);
                match upload.chunks.iter().chain(&upload.kept).nth(next).copied() {
                    // The sender notices a chunk that no coordinator has, and the write fails.
                    Some(id) if !self.anywhere(id) => return,
                    Some(id) if self.plant == Plant::NoAdoption && upload.kept.contains(&id) => {
                        Stage::Second(next + 1)
                    }
                    Some(id) => {
                        self.coordinators[upload.second].disk.add(id, there);
                        Stage::Second(next + 1)
                    }
                    None => Stage::Keep,
                }
            }
            Stage::Keep => {
                let all: Vec<ChunkId> = upload.chunks.iter().chain(&upload.kept).copied().collect();
                if self.plant != Plant::Unflushed {
                    self.coordinators[upload.second].disk.flush(&all);
                }
                upload.second_began = None;
                Stage::Third(self.now + self.rng.random_range(0..GRACE / 2))
            }
            Stage::Third(until) if self.now < until => Stage::Third(until),
            Stage::Third(_) => Stage::Propose,
            Stage::Propose => {
                self.on_their_way.push((self.now + ON_ITS_WAY_MAX, upload.action));
                return;
            }
        };
        self.uploads.push(upload);
    }

    /// Returns the age of the oldest unfinished upload on any coordinator.
    fn oldest_hold(&self, at: usize) -> Option<u64> {
        match self.plant {
            Plant::OnlyOwnHolds => self.own_hold(at),
            _ => (0..COORDINATORS).filter_map(|one| self.own_hold(one)).max(),
        }
    }

    fn own_hold(&self, at: usize) -> Option<u64> {
        if self.plant == Plant::NoHold {
            return None;
        }
        let here = self.uploads.iter().filter(|upload| upload.at == at).map(|upload| upload.began);
        let there = self
            .uploads
            .iter()
            .filter(|upload| upload.second == at)
            .filter_map(|up| up.second_began);
        here.chain(there).min().map(|began| self.now - began)
    }

    fn listed(&self, at: usize) -> Vec<ScannedChunk> {
        let files = self.coordinators[at].disk.files.iter();
        let found = |(id, file): (&ChunkId, &File)| ScannedChunk {
            id: *id,
            written_ms: file.written_ms,
            bytes: 1,
            referenced: false,
        };
        files.map(found).collect()
    }

    fn step_collection(&mut self, at: usize) {
        let step = self.coordinators[at].collecting.take();
        let next = match step {
            None => {
                let pace = if self.rng.random_bool(0.5) { Pace::Soon } else { Pace::Usual };
                let clock = self.clock(at);
                let hold = self.oldest_hold(at);
                let Some(slice) = self.coordinators[at].collector.begin(clock, pace, hold) else {
                    return;
                };
                Some(Collecting::Begun { slice })
            }
            Some(Collecting::Begun { slice }) => {
                let found = self.listed(at);
                if self.plant != Plant::NoLinearize {
                    self.catch_up(at, self.log.len());
                }
                Some(Collecting::Marking {
                    slice,
                    found,
                    marked: BTreeSet::new(),
                    place: ManifestCursor::default(),
                })
            }
            Some(Collecting::Marking { slice, mut found, mut marked, place }) => {
                let (page, next) = self.coordinators[at].blobs.manifests(&place, 3);
                page.iter().for_each(|it| marked.extend(self.references(&it.content)));
                match next {
                    Some(place) => Some(Collecting::Marking { slice, found, marked, place }),
                    None => {
                        found
                            .iter_mut()
                            .for_each(|chunk| chunk.referenced = marked.contains(&chunk.id));
                        let clock = self.clock(at);
                        let collector = &mut self.coordinators[at].collector;
                        let removals = collector.decide(slice, clock, 0..=255, &found);
                        Some(Collecting::Removing { slice, removals })
                    }
                }
            }
            Some(Collecting::Removing { slice, mut removals }) => match removals.pop() {
                Some(removal) if slice.is_valid(self.clock(at)) => {
                    let files = &mut self.coordinators[at].disk.files;
                    let is_old = files
                        .get(&removal.id)
                        .is_some_and(|file| file.written_ms < removal.before_ms);
                    if is_old || self.plant == Plant::NoTimeCheckAtRemoval {
                        files.remove(&removal.id);
                        self.removed += 1;
                    }
                    Some(Collecting::Removing { slice, removals })
                }
                _ => None,
            },
        };
        self.coordinators[at].collecting = next;
    }

    fn step_repair(&mut self, at: usize) {
        let mut left = match self.coordinators[at].repairing.take() {
            Some(left) => left,
            None => {
                let mut all = BTreeSet::new();
                let mut place = Some(ManifestCursor::default());
                while let Some(from) = place {
                    let (page, next) = self.coordinators[at].blobs.manifests(&from, 100);
                    page.iter().for_each(|it| all.extend(self.references(&it.content)));
                    place = next;
                }
                all.into_iter().collect()
            }
        };
        let Some(id) = left.pop() else { return };
        let names: Vec<Vec<u8>> = (0..COORDINATORS).map(|n| vec![n as u8]).collect();
        let peers: Vec<&[u8]> = names.iter().map(Vec::as_slice).collect();
        let said: Vec<ChunkPresence> = (0..COORDINATORS)
            .map(|n| {
                if self.coordinators[n].disk.files.contains_key(&id) {
                    ChunkPresence::Holds
                } else {
                    ChunkPresence::Lacks
                }
            })
            .collect();
        if let RepairVerdict::Copy(who) = decide(id, REDUNDANT_COPIES, &peers, &said, &[])
            && who.contains(&at)
        {
            let wall = self.clock(at).wall_ms;
            self.coordinators[at].disk.add(id, wall);
            self.coordinators[at].disk.flush(&[id]);
            self.copied += 1;
        }
        self.coordinators[at].repairing = Some(left);
    }

    /// Crashes the process or its machine. Unfinished work is lost, but sent messages still arrive.
    fn crash(&mut self, at: usize) {
        self.crashes += 1;
        let loses_power = self.rng.random_bool(0.5);
        let rng = &mut self.rng;
        let coordinator = &mut self.coordinators[at];
        if loses_power {
            coordinator.disk.files.retain(|_, file| file.durable || rng.random_bool(0.5));
            // Every file that survives a crash counts as durable.
            coordinator.disk.files.values_mut().for_each(|file| file.durable = true);
        }
        let grace = if self.plant == Plant::NoGrace { 0 } else { GRACE };
        coordinator.collector = Collector::new(grace);
        coordinator.collecting = None;
        coordinator.repairing = None;
        // Abort the crashed coordinator's uploads, and uploads that still need it for their second
        // copy.
        let sent = |upload: &Upload| matches!(upload.stage, Stage::Third(_) | Stage::Propose);
        self.uploads.retain(|upload| upload.at != at && (upload.second != at || sent(upload)));
    }

    /// Loses a disk, but only if every needed chunk is durable on another coordinator. So no data
    /// may be lost.
    fn lose_disk(&mut self, at: usize) {
        let others = |id: &ChunkId| {
            let holds = |n: &usize| {
                *n != at
                    && self.coordinators[*n].disk.files.get(id).is_some_and(|file| file.durable)
            };
            (0..COORDINATORS).filter(holds).count()
        };
        let is_busy = !self.uploads.is_empty() || !self.on_their_way.is_empty();
        if !self.loses_disks || is_busy || self.needed().iter().any(|id| others(id) == 0) {
            return;
        }
        self.crash(at);
        self.coordinators[at].disk = Disk::default();
    }

    fn step(&mut self) {
        let at = self.rng.random_range(0..COORDINATORS);
        match self.rng.random_range(0..1_000) {
            0..60 if self.uploads.len() < 4 => self.begin_upload(),
            0..400 if !self.uploads.is_empty() => {
                let which = self.rng.random_range(0..self.uploads.len());
                // Only the client's upload is slow. The steps after it are fast.
                let is_slow = self.uploads[which].is_slow
                    && matches!(self.uploads[which].stage, Stage::Write(_) | Stage::Second(_));
                if !is_slow || self.rng.random_bool(0.06) {
                    self.step_upload(which);
                }
            }
            0..760 => self.step_collection(at),
            760..870 => self.step_repair(at),
            870..900 => {
                if !self.on_their_way.is_empty() {
                    let which = self.rng.random_range(0..self.on_their_way.len());
                    let (_, action) = self.on_their_way.swap_remove(which);
                    self.commit(action);
                }
            }
            900..930 => {
                let blob = format!("b{}", self.rng.random_range(0..NAMES));
                self.commit(BlobAction::Delete {
                    container: "c".into(),
                    blob,
                    condition: Precondition::default(),
                });
            }
            930..950 => {
                let to = self.rng.random_range(self.coordinators[at].applied..=self.log.len());
                self.catch_up(at, to);
            }
            950..952 => {
                let hours = self.rng.random_range(-2_i64..=2);
                self.coordinators[at].offset_ms = hours * 3_600_000;
            }
            952..956 => self.lose_disk(at),
            956..966 => self.crash(at),
            966..972 => self.now += self.rng.random_range(0..2 * GRACE),
            _ => self.commit(BlobAction::Sweep),
        }
        self.now += self.rng.random_range(0..2_000);
        let now = self.now;
        // Drop overdue proposals: their senders got an error long ago.
        self.on_their_way.retain(|(until, _)| *until >= now);
    }

    fn run(mut self) -> Result<World, String> {
        for step in 0..STEPS {
            self.step();
            if let Some(id) = self.unreadable() {
                return Err(format!("step {step}: {id} is referred to and gone"));
            }
        }
        Ok(self)
    }

    /// Lets the cluster idle. Repair must then make two copies of each needed chunk, and collection
    /// must remove all other chunks.
    fn settle(mut self) -> Result<(), String> {
        self.uploads.clear();
        self.on_their_way.clear();
        for _ in 0..12 {
            for at in 0..COORDINATORS {
                self.catch_up(at, self.log.len());
                self.coordinators[at].repairing = None;
                self.step_repair(at);
                while self.coordinators[at].repairing.is_some() {
                    self.step_repair(at);
                }
                self.step_collection(at);
                while self.coordinators[at].collecting.is_some() {
                    self.step_collection(at);
                }
            }
            // Clocks were hours ahead, so wait until all file times are in the past.
            self.now += 30 * GRACE;
        }
        let needed = self.needed();
        for id in &needed {
            let count =
                self.coordinators.iter().filter(|one| one.disk.files.contains_key(id)).count();
            if count < 2 {
                return Err(format!("{id} lies on {count} coordinators after repair"));
            }
        }
        let waste =
            |one: &Coordinator| one.disk.files.keys().filter(|id| !needed.contains(id)).count();
        match self.coordinators.iter().map(waste).sum::<usize>() {
            0 => Ok(()),
            waste => Err(format!("{waste} chunks that nothing refers to are left")),
        }
    }
}

#[test]
fn no_crash_point_makes_a_manifest_unreadable() {
    let wanted =
        std::env::var("LOTE_CRASH_POINTS").ok().and_then(|text| text.parse().ok()).unwrap_or(600);
    let mut crashes = 0;
    let mut removed = 0;
    let mut copied = 0;
    let mut seed = 0;
    while crashes < wanted {
        let world = World::new(seed, Plant::Nothing)
            .run()
            .unwrap_or_else(|why| panic!("seed {seed}: {why}"));
        crashes += world.crashes;
        removed += world.removed;
        copied += world.copied;
        world.settle().unwrap_or_else(|why| panic!("seed {seed}: {why}"));
        seed += 1;
    }
    println!(
        "{crashes} crash points in {seed} runs, {removed} chunks removed, {copied} copies made"
    );
    assert!(removed > 0 && copied > 0, "{removed} {copied}");
}

#[test]
fn every_planted_fault_is_found() {
    for plant in [
        Plant::NoGrace,
        Plant::NoHold,
        Plant::NoLinearize,
        Plant::NoAdoption,
        Plant::NoTimeCheckAtRemoval,
        Plant::Unflushed,
        Plant::OnlyOwnHolds,
    ] {
        let found = (0..4_000).find(|seed| World::new(*seed, plant).run().is_err());
        assert!(found.is_some(), "{plant:?} was not found");
        println!("{plant:?}: seed {found:?}");
    }
}

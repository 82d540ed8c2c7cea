//! One pass of repair. It finds the holders of every referenced chunk, and the chunks that depend
//! on leaving coordinators.

use super::super::copies::RepairCounts;
use super::super::others::Others;
use super::super::references;
use super::super::repair::{Holding, Silence, Verdict, is_needed, judge};
use super::asking::{self, PeerConversation};
use super::{Clock, Upkeep, copying};
use crate::clock;
use lote_shared::chunks::{self, ChunkId};
use lote_shared::network::{OpenError, PeerId};
use lote_types::protocol::storage::{HOLDS_MAX, Request, Response};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;
use tokio::runtime::Handle;

/// The number of copies made between two checks of which coordinators keep chunks.
const COPIED_MAX: usize = 64;
/// Maximum size of the sample that estimates how often the same chunk is referenced.
const SAMPLE_MAX: usize = 16 * 1024;
/// Maximum number of missing chunks that are checked again before they count as lost. Further
/// chunks count as lost at once.
const SUSPECTS_MAX: usize = 64 * 1024;
/// Maximum number of unreadable files that the report names.
const NAMED_MAX: usize = 8;

/// Runs one pass, and adds the time spent on copies to `copying`.
pub(super) async fn pass(
    upkeep: &Upkeep,
    others: Others,
    silence: &mut Silence<PeerId>,
    copying: &mut Duration,
) -> Result<(), String> {
    if others.own_leaves {
        // Skip repair: this coordinator is leaving, so copies made here would not count.
        return Ok(());
    }

    // Bring the local state up to date first: a stale state would refer to chunks that were
    // collected long ago.
    upkeep.inner.storage.backend.linearize().await.map_err(behind)?;

    let work = upkeep.clone();
    let mut silent = std::mem::take(silence);
    let runtime = Handle::current();
    let task = tokio::task::spawn_blocking(move || {
        let mut copying = Duration::ZERO;
        let result = Pass::new(&work, others, &runtime, &mut silent, &mut copying).run();
        (result, silent, copying)
    });

    let (result, silent, copied_for) = task.await.map_err(|error| error.to_string())?;
    *silence = silent;
    *copying += copied_for;
    result
}

fn behind(error: crate::engine::Unavailable) -> String {
    format!("this coordinator does not know the newest state yet: {error}")
}

struct Pass<'a> {
    upkeep: &'a Upkeep,
    runtime: &'a Handle,
    silence: &'a mut Silence<PeerId>,
    copying: &'a mut Duration,
    others: Others,
    /// Whether the set of coordinators that keep chunks has changed during the pass, which makes
    /// the pass useless.
    is_outdated: Rc<Cell<bool>>,
    /// The coordinators that should hold chunks, this one first.
    peers: Vec<PeerId>,
    /// The leaving coordinators, and how many chunks depend on each.
    leaving: BTreeMap<PeerId, u64>,
    /// Coordinators that failed to answer, and are skipped for the rest of this pass.
    quiet: BTreeSet<PeerId>,
    /// Streams to the other coordinators, opened on demand.
    open: BTreeMap<PeerId, PeerConversation>,
    /// Chunks, each with the number of copies that it needs.
    batch: Vec<(ChunkId, u8)>,
    /// Chunks that no coordinator holds. They are checked again before they count as lost, because
    /// their files may have been deleted.
    suspects: BTreeSet<ChunkId>,
    /// Whether to report a chunk that no coordinator has as lost, instead of adding it to
    /// `suspects` for a second check.
    believes: bool,
    /// The first chunk that is lost.
    lost: Option<ChunkId>,
    sample: Sample,
    references: u64,
    found: RepairCounts,
    trouble: Option<String>,
}

/// Files whose lists of chunks cannot be read.
#[derive(Default)]
struct Unreadable {
    /// The messages about the first unreadable lists.
    named: Vec<String>,
    /// The chunk lists that this coordinator lacks.
    lists: Vec<ChunkId>,
    /// The number of lists that are present but unusable.
    useless: u64,
    /// The number of lists that a later pass may be able to read.
    unclear: u64,
}

impl Unreadable {
    fn note(&mut self, error: &references::Error) {
        match error {
            references::Error::List {
                source: chunks::Error::Missing(id) | chunks::Error::Damaged { id, .. },
                ..
            } => self.lists.push(*id),
            references::Error::List { source: chunks::Error::BadList { .. }, .. } => {
                self.useless += 1
            }
            _ => self.unclear += 1,
        }

        if self.named.len() < NAMED_MAX {
            self.named.push(error.to_string());
        }
    }
}

impl<'a> Pass<'a> {
    fn new(
        upkeep: &'a Upkeep,
        others: Others,
        runtime: &'a Handle,
        silence: &'a mut Silence<PeerId>,
        copying: &'a mut Duration,
    ) -> Pass<'a> {
        silence.keep(&others.all());
        let own = upkeep.inner.network.peer();
        Pass {
            upkeep,
            runtime,
            silence,
            copying,
            is_outdated: Rc::default(),
            peers: std::iter::once(own).chain(others.staying.iter().copied()).collect(),
            leaving: others.leaving.iter().map(|peer| (*peer, 0)).collect(),
            others,
            quiet: BTreeSet::new(),
            open: BTreeMap::new(),
            batch: Vec::with_capacity(HOLDS_MAX),
            suspects: BTreeSet::new(),
            believes: false,
            lost: None,
            sample: Sample::default(),
            references: 0,
            found: RepairCounts::default(),
            trouble: None,
        }
    }

    fn run(mut self) -> Result<(), String> {
        self.learn(false);
        let mut unreadable = self.walk(Pass::meet)?;
        self.look();
        if !self.suspects.is_empty() || !unreadable.named.is_empty() {
            unreadable = self.look_again()?;
        }

        if !self.leaving.is_empty()
            && (unreadable.unclear > 0 || self.may_be_somewhere(&unreadable.lists))
        {
            // The chunks of unreadable lists were not checked, so leaving coordinators must stay,
            // except those that count as permanently lost.
            for peer in self.leaving.keys().copied().collect::<Vec<_>>() {
                let is_there = self.ask(peer, &[]).is_some();
                if let Some(needed) = self.leaving.get_mut(&peer).filter(|_| is_there) {
                    *needed += 1;
                }
            }
        }

        for (_, asked) in std::mem::take(&mut self.open) {
            self.runtime.block_on(asked.close());
        }
        self.check_end()?;

        self.found.lost += unreadable.useless;
        self.found.unclear += unreadable.unclear;
        if let Some(chunk) =
            self.lost.filter(|_| self.found.lost > self.upkeep.inner.known.get().lost)
        {
            let lost = self.found.lost;
            tracing::error!(%chunk, lost, "no coordinator has this chunk of a stored file");
        }

        self.learn(true);
        self.upkeep.inner.farewells.set(self.leaving);

        let mut status = self.upkeep.inner.status.lock();
        status.references = self.references;
        (status.sampled, status.sampled_distinct) = self.sample.counts();
        (status.under_replicated, status.lost) = (self.found.missing, self.found.lost);
        match unreadable.named.into_iter().next().or(self.trouble) {
            Some(trouble) => Err(trouble),
            None => Ok(()),
        }
    }

    /// Calls `each` for every referenced chunk.
    fn walk(&mut self, mut each: impl FnMut(&mut Self, ChunkId, u8)) -> Result<Unreadable, String> {
        let upkeep = self.upkeep.clone();
        let storage = &upkeep.inner.storage;
        let is_outdated = Rc::clone(&self.is_outdated);
        let stopping = || upkeep.is_stopping() || is_outdated.get();

        let mut unreadable = Unreadable::default();
        // An unreadable list must not stop the repair of other files.
        let note = |error: references::Error| {
            unreadable.note(&error);
            Ok(())
        };

        let each = |id, copies| each(self, id, copies);
        // Do not keep a local copy of a chunk list fetched from another coordinator: only `judge`
        // decides where copies go.
        let chunks = storage.chunks.without_keeping();
        let walked = references::for_each(&*storage.backend, &chunks, &stopping, note, each);
        self.check_end()?;
        walked.map_err(|error| error.to_string())?;
        Ok(unreadable)
    }

    /// Fails if the pass ended before it had checked every chunk.
    fn check_end(&self) -> Result<(), String> {
        if self.upkeep.is_stopping() {
            return Err("the coordinator stops".to_owned());
        }
        if self.is_outdated.get() {
            return Err("the coordinators or the number of copies have changed, so everything is \
                        looked at again"
                .to_owned());
        }
        Ok(())
    }

    /// Checks the missing chunks again. Files are deleted during a pass, so a missing chunk is lost
    /// only if it is still referenced.
    fn look_again(&mut self) -> Result<Unreadable, String> {
        let backend = self.upkeep.inner.storage.backend.clone();
        self.runtime.block_on(backend.linearize()).map_err(behind)?;

        let suspects = std::mem::take(&mut self.suspects);
        let mut still: BTreeMap<ChunkId, u8> = BTreeMap::new();
        let unreadable = self.walk(|_, id, copies| {
            if suspects.contains(&id) {
                let most = still.entry(id).or_default();
                *most = copies.max(*most);
            }
        })?;

        self.believes = true;
        for (id, copies) in still {
            self.batch.push((id, copies));
            if self.batch.len() >= HOLDS_MAX {
                self.look();
            }
        }
        self.look();
        Ok(unreadable)
    }

    /// Whether the pass should continue.
    fn is_of_use(&self) -> bool {
        if (self.upkeep.inner.others)() != self.others {
            self.is_outdated.set(true);
        }
        !self.upkeep.is_stopping() && !self.is_outdated.get()
    }

    fn learn(&self, has_ended: bool) {
        let keepers = self.others.keepers;
        if keepers != 0 {
            self.upkeep.inner.known.learn(keepers, self.found, has_ended);
        }
    }

    /// Whether any of these chunk lists may still exist: a coordinator holds the list, or did not
    /// answer.
    fn may_be_somewhere(&mut self, lists: &[ChunkId]) -> bool {
        let store = self.upkeep.inner.storage.chunks.local();
        let others: Vec<PeerId> =
            self.peers.iter().skip(1).chain(self.leaving.keys()).copied().collect();
        let mut may_have = |peer, some: &[ChunkId]| {
            let said = self.ask(peer, some);
            said.is_some_and(|said| said.iter().any(|holding| *holding != Holding::Lacks))
        };
        lists.iter().any(|id| store.contains(*id))
            || lists.chunks(HOLDS_MAX).any(|some| others.iter().any(|peer| may_have(*peer, some)))
    }

    fn meet(&mut self, id: ChunkId, copies: u8) {
        self.references += 1;
        self.sample.meet(id);
        self.batch.push((id, copies));
        if self.batch.len() >= HOLDS_MAX {
            self.look();
        }
    }

    /// Asks which coordinators hold the batch's chunks, and makes the copies assigned to this
    /// coordinator.
    fn look(&mut self) {
        if !self.is_of_use() {
            return;
        }

        let mut wanted: BTreeMap<ChunkId, u8> = BTreeMap::new();
        for (id, copies) in std::mem::take(&mut self.batch) {
            let most = wanted.entry(id).or_default();
            *most = copies.max(*most);
        }
        let ids: Vec<ChunkId> = wanted.keys().copied().collect();

        let store = self.upkeep.inner.storage.chunks.clone();
        let mut peers = Vec::new();
        let mut answers = Vec::new();
        for peer in self.peers.clone() {
            let said: Option<Vec<Holding>> = if peer == self.peers[0] {
                Some(ids.iter().map(|id| holding(store.contains(*id))).collect())
            } else {
                self.ask(peer, &ids)
            };
            // Coordinators that are gone for good are left out, so that the others make the copies.
            if let Some(said) = said {
                peers.push(peer.to_bytes());
                answers.push(said);
            }
        }

        let leaving: Vec<PeerId> = self.leaving.keys().copied().collect();
        let leaving: Vec<(PeerId, Vec<Holding>)> =
            leaving.into_iter().filter_map(|peer| Some((peer, self.ask(peer, &ids)?))).collect();

        let names: Vec<&[u8]> = peers.iter().map(Vec::as_slice).collect();
        let mut copied = Vec::new();
        for (at, (id, copies)) in wanted.iter().enumerate() {
            let said: Vec<Holding> =
                answers.iter().filter_map(|said| said.get(at).copied()).collect();
            let left: Vec<Holding> =
                leaving.iter().filter_map(|(_, said)| said.get(at).copied()).collect();
            let verdict = judge(*id, *copies, &names, &said, &left);

            match &verdict {
                Verdict::Enough => {
                    let holding = said.iter().filter(|said| **said == Holding::Holds).count();
                    self.found.unclear +=
                        u64::from(holding < names.len().min(usize::from(*copies)));
                }
                Verdict::Unknown => self.found.unclear += 1,
                Verdict::Lost if self.believes || self.suspects.len() >= SUSPECTS_MAX => {
                    self.found.lost += 1;
                    self.lost.get_or_insert(*id);
                }
                Verdict::Lost => _ = self.suspects.insert(*id),
                Verdict::Copy(who) => {
                    self.found.missing += 1;
                    if who.contains(&0) {
                        copied.push((*id, who.len() == 1, left));
                        continue;
                    }
                }
            }
            self.need(&leaving, &verdict, &left);
        }

        if self.found.missing > 0 {
            self.learn(false);
        }

        for some in copied.chunks(COPIED_MAX) {
            if !self.is_of_use() {
                return;
            }

            let ids: Vec<ChunkId> = some.iter().map(|(id, ..)| *id).collect();
            let made = self.copy(&ids);
            for (id, is_last, left) in some {
                if made.contains(id) && *is_last {
                    // This was the chunk's last missing copy.
                    self.found.missing -= 1;
                } else {
                    self.need(&leaving, &Verdict::Copy(Vec::new()), left);
                }
            }
        }

        let mut status = self.upkeep.inner.status.lock();
        status.repair.done = self.references;
        status.repair.total = status.references.max(self.references);
    }

    /// Records which leaving coordinators must stay because of this verdict.
    fn need(&mut self, leaving: &[(PeerId, Vec<Holding>)], verdict: &Verdict, said: &[Holding]) {
        for ((peer, _), said) in leaving.iter().zip(said) {
            if is_needed(verdict, *said)
                && let Some(needed) = self.leaving.get_mut(peer)
            {
                *needed += 1;
            }
        }
    }

    /// Fetches these chunks, and returns the ids of the successful copies.
    fn copy(&mut self, ids: &[ChunkId]) -> BTreeSet<ChunkId> {
        let upkeep = self.upkeep;
        let began = clock::monotonic();
        let copied = copying::copy(&upkeep.inner.storage.chunks, ids, &|| !upkeep.is_stopping());
        *self.copying += clock::monotonic().saturating_sub(began);

        if let Some((id, error)) = copied.failed {
            self.trouble = Some(format!("chunk {id} was not copied: {error}"));
        }
        upkeep.inner.status.lock().repaired += copied.made.len() as u64;
        copied.made
    }

    /// Asks `peer` which chunks it holds; `None` if it has been silent for so long that it counts
    /// as gone.
    fn ask(&mut self, peer: PeerId, ids: &[ChunkId]) -> Option<Vec<Holding>> {
        if self.quiet.contains(&peer) {
            return self.silent(peer, ids, "it did not answer before");
        }

        let request = Request::Holds { ids: ids.to_vec() };
        match self.runtime.block_on(self.answer(peer, &request)) {
            Ok(held) if held.len() == ids.len() => {
                self.silence.answered(peer);
                Some(held.into_iter().map(holding).collect())
            }
            Ok(_) => self.silent(peer, ids, "its answer makes no sense"),
            // The peer is reachable but does not serve repair yet. Treat its chunks as unknown, and
            // do not count the peer as gone.
            Err(asking::Error::Open(OpenError::NotServed)) if !self.leaving.contains_key(&peer) => {
                self.trouble = Some(format!(
                    "{peer} does not take part in repair yet: it is starting, or needs an upgrade"
                ));
                Some(vec![Holding::Silent; ids.len()])
            }
            Err(error) => self.silent(peer, ids, &error.to_string()),
        }
    }

    fn silent(&mut self, peer: PeerId, ids: &[ChunkId], why: &str) -> Option<Vec<Holding>> {
        if self.quiet.insert(peer) {
            self.trouble = Some(format!("{peer} does not say what it holds: {why}"));
        }

        let longest = self.upkeep.inner.settings.silent_max.as_millis() as u64;
        let gone = self.silence.is_gone(peer, Clock::now().monotonic_ms, longest);
        (!gone).then(|| vec![Holding::Silent; ids.len()])
    }

    async fn answer(
        &mut self,
        peer: PeerId,
        request: &Request,
    ) -> Result<Vec<bool>, asking::Error> {
        let mut asked = match self.open.remove(&peer) {
            Some(asked) => asked,
            None => PeerConversation::open(&self.upkeep.inner.network, peer).await?,
        };
        match asked.ask(request).await? {
            Response::Holds(held) => {
                self.open.insert(peer, asked);
                Ok(held)
            }
            other => Err(asking::Error::Broken(format!("an answer out of turn: {other:?}"))),
        }
    }
}

fn holding(holds: bool) -> Holding {
    if holds { Holding::Holds } else { Holding::Lacks }
}

/// Estimates how often the same chunk is referenced, by sampling the chunks whose hashes have
/// enough zero bits. Hashes are uniform, so the sample is representative.
#[derive(Debug, Default)]
struct Sample {
    bits: u32,
    references: u64,
    /// How often each chunk of the sample is referenced.
    met: BTreeMap<[u8; 16], u32>,
}

impl Sample {
    fn meet(&mut self, id: ChunkId) {
        let mut name = [0; 16];
        // Sample by the second half of the hash, because the first byte determines the sub-folder.
        name.copy_from_slice(&id.0[16..]);
        if u128::from_be_bytes(name).leading_zeros() < self.bits {
            return;
        }

        self.references += 1;
        *self.met.entry(name).or_default() += 1;

        while self.met.len() > SAMPLE_MAX {
            self.bits += 1;
            let bits = self.bits;
            self.met.retain(|name, _| u128::from_be_bytes(*name).leading_zeros() >= bits);
            self.references = self.met.values().map(|count| u64::from(*count)).sum();
        }
    }

    fn counts(&self) -> (u64, u64) {
        (self.references, self.met.len() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::super::Settings;
    use super::*;
    use crate::api::blob::test_rig::Rig;
    use crate::data::copies::CopiesStatus;
    use crate::data::others::Farewells;
    use crate::data::storage::Storage;
    use lote_core::state::Condition;
    use lote_core::state::blobs::BlobAction;
    use lote_shared::chunks::seal::Seal;
    use lote_shared::chunks::store::Elsewhere;
    use lote_shared::chunks::{CHUNK, ChunkStore};
    use lote_shared::network::{Config, Identity, Network};
    use std::sync::Arc;

    /// Returns an `Upkeep` that is not started, with the blob records of `rig` and the given chunk
    /// store.
    async fn newcomer(rig: &Rig, chunks: ChunkStore) -> Upkeep {
        let listen = vec!["/ip4/127.0.0.1/tcp/0".parse().unwrap()];
        let network = Network::start(Config::new(Identity::ephemeral(), listen)).await.unwrap();
        let storage = Storage::new(rig.local.clone(), chunks, clock::wall);
        let others = Arc::new(Others::default);
        let known = CopiesStatus::open(rig.folder.path());
        Upkeep::new(storage, network, others, Farewells::default(), known, Settings::default())
    }

    #[actix_rt::test]
    async fn a_coordinator_that_is_behind_calls_no_deleted_file_lost() {
        let rig = Rig::new();
        let folder = tempfile::tempdir().unwrap();
        rig.create("cont").await;
        for name in ["before", "during", "lost"] {
            assert_eq!(
                rig.put(&format!("/acct/cont/{name}"), &[], name.as_bytes()).await.status,
                201
            );
        }
        rig.local.behind.lock().extend(["before", "during"].map(|blob| BlobAction::Delete {
            container: "cont".to_owned(),
            blob: blob.to_owned(),
            condition: Condition::default(),
        }));
        let upkeep = newcomer(&rig, ChunkStore::open(folder.path()).unwrap()).await;
        pass(&upkeep, Others::default(), &mut Silence::default(), &mut Duration::default())
            .await
            .unwrap();
        assert_eq!((upkeep.status().references, upkeep.status().lost), (2, 1));
    }

    #[derive(Debug)]
    struct Other(ChunkStore);

    impl Elsewhere for Other {
        fn fetch(&self, id: ChunkId) -> Option<(Vec<u8>, Seal)> {
            self.0.read(id).ok()
        }
    }

    #[actix_rt::test]
    async fn reading_a_list_for_repair_makes_no_copy_of_it() {
        let rig = Rig::new();
        let folder = tempfile::tempdir().unwrap();
        rig.create("cont").await;
        assert_eq!(rig.put("/acct/cont/large", &[], &vec![7; CHUNK + 1]).await.status, 201);
        let here = ChunkStore::open(folder.path()).unwrap();
        let upkeep =
            newcomer(&rig, here.with_elsewhere(Arc::new(Other(rig.api.storage.chunks.clone()))))
                .await;
        let runtime = Handle::current();
        let mut silence = Silence::default();
        let mut copying = Duration::ZERO;
        let mut met = Vec::new();
        let mut pass = Pass::new(&upkeep, Others::default(), &runtime, &mut silence, &mut copying);
        pass.walk(|_, id, _| met.push(id)).unwrap();
        assert_eq!(met.len(), 3, "a list and two chunks");
        assert!(!met.iter().any(|id| here.contains(*id)));
    }

    #[test]
    fn the_sample_tells_how_often_chunks_are_shared() {
        let mut sample = Sample::default();
        let id = |n: u32| ChunkId(*blake3::hash(&n.to_le_bytes()).as_bytes());
        let mut distinct = BTreeSet::new();
        for n in 0..200_000 {
            distinct.insert(n % 80_000);
            sample.meet(id(n % 80_000));
        }
        let (references, different) = sample.counts();
        assert!(different <= SAMPLE_MAX as u64);
        let ratio = references as f64 / different as f64;
        assert!((ratio - 200_000.0 / distinct.len() as f64).abs() < 0.1, "{ratio}");
    }
}

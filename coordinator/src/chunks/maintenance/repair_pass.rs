//! One pass of repair. It counts the holders of every referenced chunk, and finds the chunks that
//! depend on leaving coordinators. A leaving coordinator counts too, but makes no copies.
//! A [`Tally`] decides; this file reads the state, asks the holders and fetches the copies.

use super::super::census::{AssignedCopy, Batch, HolderAnswer, Tally};
use super::super::lost_files::LossReport;
use super::super::peer_coordinators::PeerCoordinators;
use super::super::referenced_chunks;
use super::super::repair::{ChunkPresence, UnreachableSince};
use super::rpc::{self, PeerConnection};
use super::{ChunkMaintenance, copy_chunks, verify_pass};
use crate::clock;
use lote_shared::chunks::{self, ChunkId};
use lote_shared::network::{OpenError, PeerId};
use lote_types::protocol::storage::{
    CopyRoom, ExpectedChunk, HOLDS_MAX, StorageRequest, StorageResponse,
};
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;
use tokio::runtime::Handle;

/// The number of copies made between two checks of which coordinators keep chunks.
const COPY_BATCH_MAX: usize = 64;
/// Maximum size of the sample that estimates how often the same chunk is referenced.
const SAMPLE_MAX: usize = 16 * 1024;
/// Maximum number of unreadable files that the report names.
const REPORTED_FILES_MAX: usize = 8;

/// Runs one pass, and adds the time spent on copies to `copy_time`.
pub(super) async fn pass(
    maintenance: &ChunkMaintenance,
    coordinators: PeerCoordinators,
    unreachable_since: &mut UnreachableSince<PeerId>,
    copy_time: &mut Duration,
) -> Result<(), String> {
    verify_pass::retry_unreadable(maintenance).await?;

    // Bring the local state up to date first: a stale state would refer to chunks that were
    // collected long ago.
    maintenance.inner.storage.backend.linearize().await.map_err(stale_state_message)?;

    let handle = maintenance.clone();
    let mut taken = std::mem::take(unreachable_since);
    let runtime = Handle::current();
    let task = tokio::task::spawn_blocking(move || {
        let mut copy_time = Duration::ZERO;
        let result =
            RepairPass::new(&handle, coordinators, &runtime, &mut taken, &mut copy_time).run();
        (result, taken, copy_time)
    });

    let (result, taken, pass_copy_time) = task.await.map_err(|error| error.to_string())?;
    *unreachable_since = taken;
    *copy_time += pass_copy_time;
    result
}

fn stale_state_message(error: crate::engine::Unavailable) -> String {
    format!("this coordinator does not have the latest state yet: {error}")
}

struct RepairPass<'a> {
    maintenance: &'a ChunkMaintenance,
    runtime: &'a Handle,
    unreachable_since: &'a mut UnreachableSince<PeerId>,
    copy_time: &'a mut Duration,
    tally: Tally,
    /// Why the rest of the pass would be useless, once that is so.
    interruption: Rc<OnceCell<String>>,
    /// Streams to the other coordinators, opened on demand.
    connections: BTreeMap<PeerId, PeerConnection>,
    /// Chunks, each with the number of copies that it needs.
    batch: Vec<(ExpectedChunk, u8)>,
    sample: ReferenceSample,
    references: u64,
    error: Option<String>,
}

/// Files whose lists of chunks cannot be read.
#[derive(Default)]
struct UnreadableFiles {
    /// The messages about the first unreadable lists.
    messages: Vec<String>,
    /// The chunk lists that this coordinator lacks.
    missing_lists: Vec<ExpectedChunk>,
    /// The number of lists that are present but unusable.
    unusable: u64,
    /// The number of lists that a later pass may be able to read.
    unclear: u64,
}

impl UnreadableFiles {
    fn record(&mut self, error: &referenced_chunks::Error) {
        match error {
            referenced_chunks::Error::List { source, .. } if source.lacking_chunk().is_some() => {
                self.missing_lists.extend(source.lacking_chunk().map(ExpectedChunk::from))
            }
            referenced_chunks::Error::List { source: chunks::Error::BadList { .. }, .. } => {
                self.unusable += 1
            }
            _ => self.unclear += 1,
        }

        if self.messages.len() < REPORTED_FILES_MAX {
            self.messages.push(error.to_string());
        }
    }
}

impl<'a> RepairPass<'a> {
    fn new(
        maintenance: &'a ChunkMaintenance,
        coordinators: PeerCoordinators,
        runtime: &'a Handle,
        unreachable_since: &'a mut UnreachableSince<PeerId>,
        copy_time: &'a mut Duration,
    ) -> RepairPass<'a> {
        let inner = &maintenance.inner;
        RepairPass {
            maintenance,
            runtime,
            unreachable_since,
            copy_time,
            tally: Tally::new(inner.network.peer(), coordinators, inner.settings.silent_max),
            interruption: Rc::default(),
            connections: BTreeMap::new(),
            batch: Vec::with_capacity(HOLDS_MAX),
            sample: ReferenceSample::default(),
            references: 0,
            error: None,
        }
    }

    fn run(mut self) -> Result<(), String> {
        self.publish_counts(0, false);
        let mut unreadable = self.walk(RepairPass::add_reference)?;
        self.process_batch();

        // The second walk counts only the suspects, even if it can read more lists.
        self.tally.findings.unread_lists =
            unreadable.unclear + unreadable.missing_lists.len() as u64;
        let first_unreadable = unreadable.messages.first().cloned();
        if self.tally.has_suspects() || !unreadable.messages.is_empty() {
            unreadable = self.recheck_suspects()?;
        }

        if !self.tally.needed.is_empty()
            && (unreadable.unclear > 0 || self.may_exist_anywhere(&unreadable.missing_lists))
        {
            // The chunks of unreadable lists were not checked, so leaving coordinators must stay,
            // except those that count as permanently lost.
            let mut leaving = self.tally.coordinators().leaving.clone();
            leaving.retain(|peer| self.query_presence(*peer, &[]).is_some());
            self.tally.add_needed(&leaving);
        }

        for (_, connection) in std::mem::take(&mut self.connections) {
            self.runtime.block_on(connection.close());
        }
        self.check_not_interrupted()?;

        self.tally.findings.lost += unreadable.unusable;
        let lost = self.tally.findings.lost;
        if let Some(chunk) = self.tally.lost.first()
            && lost > self.maintenance.inner.copies.get().lost
        {
            tracing::error!(
                %chunk,
                lost,
                "part of a stored file is missing: no coordinator has this chunk"
            );
        }

        self.publish_lost_files()?;
        self.maintenance.inner.copies.census().end_count(self.tally.findings.clone());
        self.publish_counts(0, true);
        if !self.tally.coordinators().own_leaves {
            self.maintenance.inner.leaving.set(self.tally.needed);
        }

        let mut status = self.maintenance.inner.status.lock();
        status.references = self.references;
        (status.sampled, status.sampled_distinct) = self.sample.counts();
        (status.under_replicated, status.lost) = (self.tally.findings.missing, lost);
        match unreadable.messages.into_iter().next().or(first_unreadable).or(self.error) {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }

    fn publish_lost_files(&mut self) -> Result<(), String> {
        let storage = &self.maintenance.inner.storage;
        *storage.losses.long_unreachable.lock() = std::mem::take(&mut self.tally.long_unreachable);
        if self.tally.findings.lost == 0 {
            storage.losses.set(LossReport::default());
            return Ok(());
        }

        let lost = std::mem::take(&mut self.tally.lost);
        let is_stopping = || self.maintenance.is_stopping();
        let chunks = storage.chunks.without_keeping();
        let report = LossReport::collect(&*storage.backend, &chunks, &is_stopping, lost);
        storage.losses.set(report.map_err(|error| error.to_string())?);
        Ok(())
    }

    /// Calls `visit` for every referenced chunk, with the number of copies that it needs.
    fn walk(
        &mut self,
        mut visit: impl FnMut(&mut Self, ExpectedChunk, u8),
    ) -> Result<UnreadableFiles, String> {
        let maintenance = self.maintenance.clone();
        let storage = &maintenance.inner.storage;
        let interruption = Rc::clone(&self.interruption);
        let is_stopping = || maintenance.is_stopping() || interruption.get().is_some();

        let mut unreadable = UnreadableFiles::default();
        // An unreadable list must not stop the repair of other files.
        let on_unreadable = |error: referenced_chunks::Error| {
            unreadable.record(&error);
            Ok(())
        };

        let default_copies = self.tally.coordinators().default_copies();
        let visit =
            |chunk, copies: Option<u8>| visit(self, chunk, copies.unwrap_or(default_copies));
        // Do not keep a local copy of a chunk list fetched from another coordinator: only `decide`
        // decides where copies go.
        let chunks = storage.chunks.without_keeping();
        let walked = referenced_chunks::for_each(
            &*storage.backend,
            &chunks,
            &is_stopping,
            on_unreadable,
            visit,
        );
        self.check_not_interrupted()?;
        walked.map_err(|error| error.to_string())?;
        Ok(unreadable)
    }

    /// Fails if the pass ended before it had checked every chunk.
    fn check_not_interrupted(&self) -> Result<(), String> {
        if self.maintenance.is_stopping() {
            return Err("the coordinator is stopping".to_owned());
        }
        self.interruption.get().cloned().map_or(Ok(()), Err)
    }

    /// Checks the missing chunks again. Files are deleted during a pass, so a missing chunk is lost
    /// only if it is still referenced.
    fn recheck_suspects(&mut self) -> Result<UnreadableFiles, String> {
        let backend = self.maintenance.inner.storage.backend.clone();
        self.runtime.block_on(backend.linearize()).map_err(stale_state_message)?;

        let suspects = self.tally.begin_second_check();
        let mut still_referenced = BTreeMap::new();
        let unreadable = self.walk(|_, chunk, copies| {
            if suspects.contains(&chunk.id) {
                let (_, max_copies) = still_referenced.entry(chunk.id).or_insert((chunk, copies));
                *max_copies = copies.max(*max_copies);
            }
        })?;

        for reference in still_referenced.into_values() {
            self.batch.push(reference);
            if self.batch.len() >= HOLDS_MAX {
                self.process_batch();
            }
        }
        self.process_batch();
        Ok(unreadable)
    }

    /// Whether the pass should continue.
    fn should_continue(&self) -> bool {
        if (self.maintenance.inner.peers)() != *self.tally.coordinators() {
            let reason = "the set of coordinators or the required number of copies has changed, so \
                          the check will start again";
            self.interruption.get_or_init(|| reason.to_owned());
        }
        !self.maintenance.is_stopping() && self.interruption.get().is_none()
    }

    /// `assigned_copies` is the number of missing copies that are not in the findings yet.
    fn publish_counts(&self, assigned_copies: usize, has_ended: bool) {
        let counts = self.tally.counts(assigned_copies);
        let holders_hash = self.tally.coordinators().keepers;
        if holders_hash != 0 {
            self.maintenance.inner.copies.record(holders_hash, counts, has_ended);
        }
    }

    /// Whether any of these chunk lists may still exist: a coordinator holds the list, or did not
    /// answer.
    fn may_exist_anywhere(&mut self, lists: &[ExpectedChunk]) -> bool {
        let store = self.maintenance.inner.storage.chunks.local();
        let peers = self.tally.coordinators().all();
        let mut may_have = |peer, chunks: &[ExpectedChunk]| {
            let presence = self.query_presence(peer, chunks);
            presence.is_some_and(|presence| {
                presence.iter().any(|holding| *holding != ChunkPresence::Lacks)
            })
        };
        store.holds_each(lists).map_or(true, |held| held.contains(&true))
            || lists.chunks(HOLDS_MAX).any(|part| peers.iter().any(|peer| may_have(*peer, part)))
    }

    fn add_reference(&mut self, chunk: ExpectedChunk, copies: u8) {
        self.references += 1;
        self.sample.add(chunk.id);
        self.batch.push((chunk, copies));
        if self.batch.len() >= HOLDS_MAX {
            self.process_batch();
        }
    }

    /// Asks which coordinators hold the batch's chunks, and makes the copies assigned to this
    /// coordinator.
    fn process_batch(&mut self) {
        if !self.should_continue() {
            return;
        }

        let mut batch = Batch::new(std::mem::take(&mut self.batch));
        if let Err(error) = self.ask_holders(&mut batch) {
            self.interruption.get_or_init(|| error.to_string());
            return;
        }

        let assigned = self.tally.decide(&batch);
        if self.tally.findings.missing > 0 || !assigned.is_empty() {
            self.publish_counts(assigned.len(), false);
        }
        let (further, urgent): (Vec<_>, Vec<_>) =
            assigned.into_iter().partition(|copy| copy.is_further());
        self.make_copies(&urgent, CopyRoom::Full);
        self.make_copies(&further, CopyRoom::Ample);

        let mut status = self.maintenance.inner.status.lock();
        status.repair.done = self.references;
        status.repair.total = status.references.max(self.references);
    }

    /// Fails only if this coordinator cannot read its own store.
    fn ask_holders(&mut self, batch: &mut Batch) -> Result<(), chunks::Error> {
        let chunks = batch.chunks();
        for peer in self.tally.holders() {
            let presence = if peer == self.maintenance.inner.network.peer() {
                let held = self.maintenance.inner.storage.chunks.holds_each(&chunks)?;
                Some(self.tally.record_answer(peer, &held, self.unreachable_since))
            } else {
                self.query_presence(peer, &chunks)
            };
            let Some(presence) = presence else { continue };

            let may_copy = !self.tally.is_leaving(peer) && presence.contains(&ChunkPresence::Lacks);
            let room = if may_copy { self.query_room(peer) } else { CopyRoom::Ample };
            batch.add_answer(HolderAnswer { peer, presence, room });
        }
        Ok(())
    }

    /// Makes the copies while the disk has `least_room`, and adds their chunks to the findings.
    fn make_copies(&mut self, assigned: &[AssignedCopy], least_room: CopyRoom) {
        for group in assigned.chunks(COPY_BATCH_MAX) {
            if !self.should_continue() {
                return;
            }

            let ids: Vec<ChunkId> = group.iter().map(|copy| copy.id).collect();
            let succeeded = self.copy(&ids, least_room);
            for copy in group {
                self.tally.record_copy(copy, succeeded.contains(&copy.id));
            }
        }
    }

    /// A coordinator that does not tell counts as having room.
    fn query_room(&self, peer: PeerId) -> CopyRoom {
        let network = &self.maintenance.inner.network;
        if peer == network.peer() {
            return self.maintenance.copy_room();
        }
        self.runtime.block_on(rpc::request_copy_room(network, peer)).unwrap_or(CopyRoom::Ample)
    }

    /// Fetches these chunks, and returns the ids of the successful copies.
    fn copy(&mut self, ids: &[ChunkId], least_room: CopyRoom) -> BTreeSet<ChunkId> {
        let maintenance = self.maintenance;
        let started_at = clock::monotonic();
        let outcome = copy_chunks::copy(&maintenance.inner.storage.chunks, ids, &|| {
            !maintenance.is_stopping() && maintenance.copy_room() <= least_room
        });
        *self.copy_time += clock::monotonic().saturating_sub(started_at);

        if let Some((id, error)) = outcome.failed {
            self.error = Some(format!("could not copy chunk {id}: {error}"));
        }
        maintenance.inner.status.lock().repaired += outcome.succeeded.len() as u64;
        outcome.succeeded
    }

    /// Asks `peer` which chunks it holds; `None` if it has been silent for so long that it counts
    /// as gone.
    fn query_presence(
        &mut self,
        peer: PeerId,
        chunks: &[ExpectedChunk],
    ) -> Option<Vec<ChunkPresence>> {
        if self.tally.is_unresponsive(peer) {
            return self.record_no_answer(peer, chunks, "it did not answer an earlier request");
        }

        let request = StorageRequest::Holds { chunks: chunks.to_vec() };
        match self.runtime.block_on(self.send_request(peer, &request)) {
            Ok(held) if held.len() == chunks.len() => {
                Some(self.tally.record_answer(peer, &held, self.unreachable_since))
            }
            Ok(_) => self.record_no_answer(peer, chunks, "its response was invalid"),
            // The peer is reachable but does not serve repair yet. Treat its chunks as unknown, and
            // do not count the peer as gone.
            Err(rpc::Error::Open(OpenError::NotServed)) if !self.tally.is_leaving(peer) => {
                self.error = Some(format!(
                    "coordinator {peer} cannot take part in the repair yet, because it is still \
                     starting or needs an upgrade"
                ));
                self.tally.findings.silent.insert(peer);
                Some(vec![ChunkPresence::Silent; chunks.len()])
            }
            Err(error) => self.record_no_answer(peer, chunks, &error.to_string()),
        }
    }

    fn record_no_answer(
        &mut self,
        peer: PeerId,
        chunks: &[ExpectedChunk],
        reason: &str,
    ) -> Option<Vec<ChunkPresence>> {
        if !self.tally.is_unresponsive(peer) {
            self.error =
                Some(format!("coordinator {peer} did not report which chunks it stores: {reason}"));
        }

        self.tally.record_silence(peer, chunks.len(), self.unreachable_since, clock::monotonic_ms())
    }

    async fn send_request(
        &mut self,
        peer: PeerId,
        request: &StorageRequest,
    ) -> Result<Vec<bool>, rpc::Error> {
        let mut connection = match self.connections.remove(&peer) {
            Some(connection) => connection,
            None => PeerConnection::open(&self.maintenance.inner.network, peer).await?,
        };
        match connection.request(request).await? {
            StorageResponse::Holds(held) => {
                self.connections.insert(peer, connection);
                Ok(held)
            }
            other => Err(rpc::Error::Broken(format!("unexpected response: {other:?}"))),
        }
    }
}

/// Estimates how often the same chunk is referenced, by sampling the chunks whose hashes have
/// enough zero bits. Hashes are uniform, so the sample is representative.
#[derive(Debug, Default)]
struct ReferenceSample {
    bits: u32,
    references: u64,
    /// How often each chunk of the sample is referenced.
    counts_by_chunk: BTreeMap<[u8; 16], u32>,
}

impl ReferenceSample {
    fn add(&mut self, id: ChunkId) {
        let mut key = [0; 16];
        // Sample by the second half of the hash, because the first byte determines the sub-folder.
        key.copy_from_slice(&id.0[16..]);
        if u128::from_be_bytes(key).leading_zeros() < self.bits {
            return;
        }

        self.references += 1;
        *self.counts_by_chunk.entry(key).or_default() += 1;

        while self.counts_by_chunk.len() > SAMPLE_MAX {
            self.bits += 1;
            let bits = self.bits;
            self.counts_by_chunk.retain(|key, _| u128::from_be_bytes(*key).leading_zeros() >= bits);
            self.references = self.counts_by_chunk.values().map(|count| u64::from(*count)).sum();
        }
    }

    fn counts(&self) -> (u64, u64) {
        (self.references, self.counts_by_chunk.len() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::super::MaintenanceSettings;
    use super::*;
    use crate::api::blob::tests::rig::Rig;
    use crate::chunks::copies_status::CopiesStatus;
    use crate::chunks::peer_coordinators::LeavingCoordinators;
    use crate::chunks::storage::FileStorage;
    use lote_core::state::Precondition;
    use lote_core::state::blobs::BlobAction;
    use lote_shared::chunks::file_trailer::Seal;
    use lote_shared::chunks::store::RemoteChunkSource;
    use lote_shared::chunks::{CHUNK, ChunkStore};
    use lote_shared::network::{Network, NetworkConfig, PeerIdentity};
    use std::sync::Arc;

    /// Returns an `ChunkMaintenance` that is not started, with the blob records of `rig` and the
    /// given chunk store.
    async fn newcomer(rig: &Rig, chunks: ChunkStore) -> ChunkMaintenance {
        let listen = vec!["/ip4/127.0.0.1/tcp/0".parse().unwrap()];
        let network =
            Network::start(NetworkConfig::new(PeerIdentity::ephemeral(), listen)).await.unwrap();
        let storage = FileStorage::new(rig.local.clone(), chunks, clock::wall);
        let others = Arc::new(PeerCoordinators::default);
        let known = CopiesStatus::open(rig.folder.path());
        ChunkMaintenance::new(
            storage,
            network,
            others,
            LeavingCoordinators::default(),
            known,
            MaintenanceSettings::default(),
        )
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
            condition: Precondition::default(),
        }));
        let maintenance = newcomer(&rig, ChunkStore::open(folder.path()).unwrap()).await;
        pass(
            &maintenance,
            PeerCoordinators::default(),
            &mut UnreachableSince::default(),
            &mut Duration::default(),
        )
        .await
        .unwrap();
        assert_eq!((maintenance.status().references, maintenance.status().lost), (2, 1));
    }

    #[derive(Debug)]
    struct Other(ChunkStore);

    impl RemoteChunkSource for Other {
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
        let maintenance = newcomer(
            &rig,
            here.with_remote_source(Arc::new(Other(rig.api.storage.chunks.clone()))),
        )
        .await;
        let runtime = Handle::current();
        let mut unreachable_since = UnreachableSince::default();
        let mut copy_time = Duration::ZERO;
        let mut met = Vec::new();
        let mut pass = RepairPass::new(
            &maintenance,
            PeerCoordinators::default(),
            &runtime,
            &mut unreachable_since,
            &mut copy_time,
        );
        pass.walk(|_, chunk, _| met.push(chunk.id)).unwrap();
        assert_eq!(met.len(), 3, "a list and two chunks");
        assert!(!met.iter().any(|id| here.contains(*id)));
    }

    #[test]
    fn the_sample_tells_how_often_chunks_are_shared() {
        let mut sample = ReferenceSample::default();
        let id = |n: u32| ChunkId(*blake3::hash(&n.to_le_bytes()).as_bytes());
        let mut distinct = BTreeSet::new();
        for n in 0..200_000 {
            distinct.insert(n % 80_000);
            sample.add(id(n % 80_000));
        }
        let (references, different) = sample.counts();
        assert!(different <= SAMPLE_MAX as u64);
        let ratio = references as f64 / different as f64;
        assert!((ratio - 200_000.0 / distinct.len() as f64).abs() < 0.1, "{ratio}");
    }
}

//! A model of `FileStorage::propose`: an upload makes its copies, commits its record, and makes the
//! copies again if the coordinators have changed. It holds its store open until it is acknowledged.

use super::log::SMALL_ENTRY_BYTES;
use super::simulation::{Event, Simulation, pick};
use crate::world::{TraceSource, peer_number};
use lote_coordinator::chunks::peer_coordinators::PeerCoordinators;
use lote_coordinator::replication::MemberId;
use lote_shared::chunks::{ChunkId, placement};

pub const CHUNK_BYTES: u64 = 100_000;
/// Users delete their oldest files beyond this number, so that counts stay cheap.
const FILES_KEPT: usize = 16;
const MEAN_UPLOAD_INTERVAL_MS: u64 = 2_500;
/// A large upload commits long after it has copied its first chunk.
const LARGE_UPLOAD_MAX_MS: u64 = 15_000;
const COMMIT_TIMEOUT_MS: u64 = 12_000;
const COMMIT_POLL_INTERVAL_MS: u64 = 100;

#[derive(Debug)]
pub struct File {
    /// The log entry with its record.
    pub index: u64,
    pub is_acknowledged: bool,
}

#[derive(Debug)]
pub struct Upload {
    /// The coordinator that has received it.
    pub member: MemberId,
    pub began_ms: u64,
    /// The coordinators as they were before the copies were made.
    peers: PeerCoordinators,
    /// `None` until its record is proposed.
    proposal: Option<Proposal>,
    /// Whether it had too few copies when the operator was told "safe".
    pub was_short_when_safe: bool,
}

#[derive(Debug, Clone, Copy)]
struct Proposal {
    index: u64,
    deadline_ms: u64,
}

/// The number by which traces and messages call a file.
pub fn file_number(id: ChunkId) -> u64 {
    id.0.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

impl Simulation {
    fn write_new_chunk(&mut self, member: MemberId) -> ChunkId {
        self.chunks_created += 1;
        let mut id = ChunkId([0; 32]);
        id.0[..8].copy_from_slice(&self.chunks_created.to_be_bytes());
        id.0[8..16].copy_from_slice(&self.rng.number().to_be_bytes());
        self.store_chunk(member, id);
        id
    }

    pub fn store_chunk(&mut self, member: MemberId, id: ChunkId) {
        self.machines.get_mut(&member).expect("a machine of the cluster").chunks.insert(id);
    }

    pub fn store_first_files(&mut self) {
        let coordinators = self.settings.coordinators;
        for _ in 0..FILES_KEPT {
            let first = self.rng.below(coordinators);
            let second = (first + self.rng.between(1, coordinators - 1)) % coordinators;
            let id = self.write_new_chunk(first + 1);
            self.store_chunk(second + 1, id);
            for member in 1..=coordinators {
                if self.staying_holders(id).len() < self.log.newest_membership().majority() {
                    self.store_chunk(member, id);
                }
            }
            self.files.insert(id, File { index: 1, is_acknowledged: true });
        }
    }

    pub fn begin_upload(&mut self) {
        let interval_ms = self.rng.exponential(MEAN_UPLOAD_INTERVAL_MS);
        self.schedule(interval_ms, Event::BeginUpload);

        // A new coordinator serves no clients until it knows that it is a member.
        let mut members = self.online_members();
        members.retain(|member| {
            self.known_membership(*member).holders().any(|known| known == *member)
        });
        if members.is_empty() {
            return;
        }

        let member = pick(&mut self.rng, &members);
        let id = self.write_new_chunk(member);
        let Some(transfer_ms) = self.replicate(member, id) else { return };
        let upload = Upload {
            member,
            began_ms: self.now_ms(),
            peers: self.known_peers(member),
            proposal: None,
            was_short_when_safe: false,
        };
        self.uploads.insert(id, upload);

        let is_large = self.rng.below(5) == 0;
        let rest_ms = if is_large { self.rng.below(LARGE_UPLOAD_MAX_MS) } else { 0 };
        self.schedule(transfer_ms + rest_ms, Event::AdvanceUpload(id));
    }

    /// Copies a chunk to its places. Returns the time that this takes, or `None` if it has failed.
    fn replicate(&mut self, member: MemberId, id: ChunkId) -> Option<u64> {
        let mut peers = self.known_peers(member);
        let wanted = peers.copies_elsewhere(peers.default_copies());
        placement::sort_for_blob(&mut peers.staying, &file_number(id).to_string());

        let places = peers.staying.iter().filter_map(peer_number);
        let places: Vec<MemberId> =
            places.filter(|place| self.can_reach(member, *place)).take(wanted).collect();
        let mut transfer_ms = self.machines[&member].transfer_ms(CHUNK_BYTES);
        for place in &places {
            self.store_chunk(*place, id);
            transfer_ms = transfer_ms.max(self.machines[place].transfer_ms(CHUNK_BYTES));
        }

        self.trace(TraceSource::Member(member), "replicates", || {
            format!("file {} to {places:?}", file_number(id))
        });
        (places.len() == wanted).then_some(transfer_ms)
    }

    /// An upload that fails is dropped, although its record may still be committed.
    pub fn advance_upload(&mut self, id: ChunkId) {
        let Some(mut upload) = self.uploads.remove(&id) else { return };

        match upload.proposal {
            None if self.reaches_leader(upload.member) => upload.proposal = Some(self.propose(id)),
            Some(proposal) if self.applied(upload.member) >= proposal.index => {
                return self.acknowledge(id, &upload);
            }
            Some(proposal) if self.now_ms() < proposal.deadline_ms => {}
            _ => return,
        }

        self.uploads.insert(id, upload);
        self.schedule(COMMIT_POLL_INTERVAL_MS, Event::AdvanceUpload(id));
    }

    fn propose(&mut self, id: ChunkId) -> Proposal {
        self.log.append(SMALL_ENTRY_BYTES);
        self.send_entries();

        let index = self.log.last_index();
        self.files.insert(id, File { index, is_acknowledged: false });
        Proposal { index, deadline_ms: self.now_ms() + COMMIT_TIMEOUT_MS }
    }

    fn acknowledge(&mut self, id: ChunkId, upload: &Upload) {
        let have_peers_changed = self.known_peers(upload.member) != upload.peers;
        if have_peers_changed && self.replicate(upload.member, id).is_none() {
            return;
        }

        let Some(file) = self.files.get_mut(&id) else { return };
        file.is_acknowledged = true;
        self.counts.uploads += 1;
        self.trace(TraceSource::Client, "acknowledged", || format!("file {}", file_number(id)));
        self.check_acknowledged_upload(id, upload);

        // The chunks of a deleted file stay, because collection waits longer than a run lasts.
        if self.files.len() > FILES_KEPT {
            self.files.pop_first();
        }
    }
}

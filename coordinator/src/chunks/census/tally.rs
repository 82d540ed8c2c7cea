//! The decisions of one pass of repair, batch by batch: what the holders' answers add to the count,
//! which copies this coordinator makes, and which leaving coordinators are still needed.
//!
//! For each [`Batch`], the driver asks the [`Tally::holders`], records what each has said, and
//! calls [`Tally::decide`]. It then tries the assigned copies, and reports each of them with
//! [`Tally::record_copy`].

use super::Findings;
use crate::chunks::copies_status::RepairCounts;
use crate::chunks::peer_coordinators::PeerCoordinators;
use crate::chunks::repair::{
    ChunkPresence, RepairVerdict, UnreachableSince, copies_with_room, decide_with_room, is_needed,
};
use lote_core::state::blobs::copies::REDUNDANT_COPIES;
use lote_shared::chunks::ChunkId;
use lote_shared::network::PeerId;
use lote_types::protocol::storage::{CopyRoom, ExpectedChunk};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum number of missing chunks that are checked again before they count as lost. Further
/// chunks count as lost at once.
const SUSPECTS_MAX: usize = 64 * 1024;
/// Maximum number of lost chunks whose files are looked up.
const LOST_CHUNKS_MAX: usize = 1024 * 1024;

/// What a pass has found so far.
#[derive(Debug)]
pub struct Tally {
    own_peer: PeerId,
    coordinators: PeerCoordinators,
    /// After this long, a silent holder counts as gone.
    silent_max: Duration,
    /// The other leaving coordinators, and how many chunks depend on each.
    pub needed: BTreeMap<PeerId, u64>,
    /// Holders that failed to answer, and are skipped for the rest of this pass.
    unresponsive: BTreeSet<PeerId>,
    /// Chunks that no coordinator holds. They are checked again before they count as lost, because
    /// their files may have been deleted.
    suspects: BTreeSet<ChunkId>,
    is_second_check: bool,
    pub lost: BTreeSet<ChunkId>,
    /// Chunks that only holders which count as gone may have.
    pub long_unreachable: BTreeSet<ChunkId>,
    pub findings: Findings,
}

/// Some referenced chunks, and what the holders have said about them.
#[derive(Debug)]
pub struct Batch {
    /// Each chunk, with the number of copies that it needs.
    chunks: BTreeMap<ChunkId, (ExpectedChunk, u8)>,
    /// The holders that count as gone are left out, so that the others make the copies.
    answers: Vec<HolderAnswer>,
}

#[derive(Debug)]
pub struct HolderAnswer {
    pub peer: PeerId,
    /// In the order of [`Batch::chunks`].
    pub presence: Vec<ChunkPresence>,
    pub room: CopyRoom,
}

/// A chunk of which this coordinator is to make a copy.
#[derive(Debug)]
pub struct AssignedCopy {
    pub id: ChunkId,
    confirmed_copies: usize,
    wanted_copies: usize,
    /// Whether no other coordinator has to make a copy too.
    is_last: bool,
    /// The leaving coordinators that must stay until the chunk has its copies.
    leaving_sources: Vec<PeerId>,
}

impl AssignedCopy {
    /// Whether the chunk survives a loss already, so that this copy needs ample room.
    pub fn is_further(&self) -> bool {
        self.confirmed_copies >= usize::from(REDUNDANT_COPIES)
    }
}

impl Batch {
    /// Takes each reference with the number of copies that it needs.
    pub fn new(references: impl IntoIterator<Item = (ExpectedChunk, u8)>) -> Batch {
        let mut chunks = BTreeMap::new();
        for (chunk, copies) in references {
            let (_, max_copies) = chunks.entry(chunk.id).or_insert((chunk, copies));
            *max_copies = copies.max(*max_copies);
        }
        Batch { chunks, answers: Vec::new() }
    }

    pub fn chunks(&self) -> Vec<ExpectedChunk> {
        self.chunks.values().map(|(chunk, _)| *chunk).collect()
    }

    pub fn add_answer(&mut self, answer: HolderAnswer) {
        self.answers.push(answer);
    }
}

impl Tally {
    pub fn new(own_peer: PeerId, coordinators: PeerCoordinators, silent_max: Duration) -> Tally {
        Tally {
            own_peer,
            silent_max,
            needed: coordinators.leaving.iter().map(|peer| (*peer, 0)).collect(),
            coordinators,
            unresponsive: BTreeSet::new(),
            suspects: BTreeSet::new(),
            is_second_check: false,
            lost: BTreeSet::new(),
            long_unreachable: BTreeSet::new(),
            findings: Findings::default(),
        }
    }

    /// The coordinators as they were when the pass began. The pass is useless once they change.
    pub fn coordinators(&self) -> &PeerCoordinators {
        &self.coordinators
    }

    /// All who have to be asked about a batch. This coordinator is the first.
    pub fn holders(&self) -> Vec<PeerId> {
        [self.own_peer].into_iter().chain(self.coordinators.all()).collect()
    }

    pub fn is_leaving(&self, peer: PeerId) -> bool {
        if peer == self.own_peer {
            self.coordinators.own_leaves
        } else {
            self.needed.contains_key(&peer)
        }
    }

    /// Whether this holder has failed to answer before, so that it is not asked again.
    pub fn is_unresponsive(&self, peer: PeerId) -> bool {
        self.unresponsive.contains(&peer)
    }

    /// Records that a holder has said which chunks it holds.
    pub fn record_answer(
        &mut self,
        peer: PeerId,
        held: &[bool],
        unreachable_since: &mut UnreachableSince<PeerId>,
    ) -> Vec<ChunkPresence> {
        unreachable_since.answered(peer);
        self.findings.answering.insert(peer);
        let presence =
            |holds: &bool| if *holds { ChunkPresence::Holds } else { ChunkPresence::Lacks };
        held.iter().map(presence).collect()
    }

    /// Records that a holder has not answered a question about so many `chunks`. Returns `None` if
    /// it has been silent for so long that it counts as gone.
    pub fn record_silence(
        &mut self,
        peer: PeerId,
        chunks: usize,
        unreachable_since: &mut UnreachableSince<PeerId>,
        now_ms: u64,
    ) -> Option<Vec<ChunkPresence>> {
        self.findings.silent.insert(peer);
        self.unresponsive.insert(peer);

        let is_gone = unreachable_since.is_gone(peer, now_ms, self.silent_max.as_millis() as u64);
        (!is_gone).then(|| vec![ChunkPresence::Silent; chunks])
    }

    /// Adds the batch to the findings, except for the copies that it assigns to this coordinator.
    pub fn decide(&mut self, batch: &Batch) -> Vec<AssignedCopy> {
        let (leaving, staying): (Vec<&HolderAnswer>, Vec<&HolderAnswer>) =
            batch.answers.iter().partition(|answer| self.is_leaving(answer.peer));
        let is_any_gone = batch.answers.len() < self.holders().len();
        let staying_count = self.coordinators.staying_count();

        let own_index = staying.iter().position(|answer| answer.peer == self.own_peer);
        let rooms: Vec<CopyRoom> = staying.iter().map(|answer| answer.room).collect();
        let peers: Vec<Vec<u8>> = staying.iter().map(|answer| answer.peer.to_bytes()).collect();
        let peers: Vec<&[u8]> = peers.iter().map(Vec::as_slice).collect();

        let mut assigned = Vec::new();
        for (index, (id, (_, required_copies))) in batch.chunks.iter().enumerate() {
            let presence = presence_of_chunk(&staying, index);
            let leaving_presence = presence_of_chunk(&leaving, index);
            let copies = copies_with_room(*required_copies, &presence, &rooms);
            let verdict =
                decide_with_room(*id, copies, &peers, &presence, &leaving_presence, &rooms);

            let confirmed_copies =
                presence.iter().filter(|presence| **presence == ChunkPresence::Holds).count();
            let wanted_copies = staying_count.min(usize::from(copies));
            if wanted_copies < staying_count.min(usize::from(*required_copies)) {
                self.findings.without_room += 1;
            }
            let leaving_sources: Vec<PeerId> = leaving
                .iter()
                .zip(leaving_presence)
                .filter(|(_, presence)| is_needed(&verdict, *presence))
                .map(|(answer, _)| answer.peer)
                .collect();

            match verdict {
                RepairVerdict::Enough => self.findings.add_present(confirmed_copies, wanted_copies),
                RepairVerdict::Unknown => self.findings.add_unreachable(),
                // A coordinator that counts as gone may still return with the chunk.
                RepairVerdict::Lost if is_any_gone => self.add_long_unreachable(*id),
                RepairVerdict::Lost => self.add_absent(*id),
                RepairVerdict::Copy(copiers)
                    if own_index.is_some_and(|own| copiers.contains(&own)) =>
                {
                    assigned.push(AssignedCopy {
                        id: *id,
                        confirmed_copies,
                        wanted_copies,
                        is_last: copiers.len() == 1,
                        leaving_sources,
                    });
                    continue;
                }
                RepairVerdict::Copy(_) => self.findings.add_missing(confirmed_copies),
            }
            self.add_needed(&leaving_sources);
        }
        assigned
    }

    /// Adds the chunk of an assigned copy to the findings.
    pub fn record_copy(&mut self, copy: &AssignedCopy, is_made: bool) {
        let confirmed_copies = copy.confirmed_copies + usize::from(is_made);
        if is_made && copy.is_last {
            self.findings.add_present(confirmed_copies, copy.wanted_copies);
        } else {
            self.findings.add_missing(confirmed_copies);
            self.add_needed(&copy.leaving_sources);
        }
    }

    /// Records one more chunk that depends on each of these leaving coordinators.
    pub fn add_needed(&mut self, leaving: &[PeerId]) {
        for peer in leaving {
            if let Some(needed) = self.needed.get_mut(peer) {
                *needed += 1;
            }
        }
    }

    fn add_long_unreachable(&mut self, id: ChunkId) {
        self.findings.add_unreachable();
        if self.long_unreachable.len() < LOST_CHUNKS_MAX {
            self.long_unreachable.insert(id);
        }
    }

    fn add_absent(&mut self, id: ChunkId) {
        if !self.is_second_check && self.suspects.len() < SUSPECTS_MAX {
            self.suspects.insert(id);
            return;
        }

        self.findings.lost += 1;
        if self.lost.len() < LOST_CHUNKS_MAX {
            self.lost.insert(id);
        }
    }

    pub fn has_suspects(&self) -> bool {
        !self.suspects.is_empty()
    }

    /// Returns the chunks that no holder had. From now on, such a chunk counts as lost.
    pub fn begin_second_check(&mut self) -> BTreeSet<ChunkId> {
        self.is_second_check = true;
        std::mem::take(&mut self.suspects)
    }

    /// `assigned_copies` is the number of missing copies that are not in the findings yet.
    pub fn counts(&self, assigned_copies: usize) -> RepairCounts {
        let Findings { missing, unconfirmed, unreachable, lost, unread_lists, .. } = self.findings;
        RepairCounts {
            missing: missing + assigned_copies as u64,
            lost,
            unclear: unconfirmed + unreachable + unread_lists,
        }
    }
}

fn presence_of_chunk(answers: &[&HolderAnswer], index: usize) -> Vec<ChunkPresence> {
    answers.iter().filter_map(|answer| answer.presence.get(index).copied()).collect()
}

#[cfg(test)]
mod tests {
    use super::ChunkPresence::{Holds, Lacks, Silent};
    use super::*;

    const ID: ChunkId = ChunkId([7; 32]);

    /// This coordinator, one other that stays, and one that leaves.
    fn new_tally() -> Tally {
        let coordinators = PeerCoordinators {
            staying: vec![PeerId::random()],
            leaving: vec![PeerId::random()],
            ..PeerCoordinators::default()
        };
        Tally::new(PeerId::random(), coordinators, Duration::from_secs(600))
    }

    /// Decides about one chunk. The holders after the last answer count as gone.
    fn decide(tally: &mut Tally, answers: &[ChunkPresence]) -> Vec<AssignedCopy> {
        let mut batch = Batch::new([(ID.into(), 1), (ID.into(), 2)]);
        for (peer, presence) in tally.holders().into_iter().zip(answers) {
            batch.add_answer(HolderAnswer {
                peer,
                presence: vec![*presence],
                room: CopyRoom::Ample,
            });
        }
        tally.decide(&batch)
    }

    #[test]
    fn a_leaving_coordinator_is_needed_until_the_copy_is_made() {
        for (is_made, outstanding) in [(true, 0), (false, 1)] {
            let mut tally = new_tally();
            let [copy] = &decide(&mut tally, &[Lacks, Holds, Holds])[..] else { panic!("no copy") };
            assert_eq!(tally.counts(1).missing, 1);

            tally.record_copy(copy, is_made);
            assert_eq!(tally.findings.missing, outstanding);
            assert_eq!(tally.needed.values().sum::<u64>(), outstanding);
        }
    }

    #[test]
    fn a_copy_without_room_is_counted_but_not_missing() {
        let coordinators = PeerCoordinators::from(vec![PeerId::random(), PeerId::random()]);
        let mut tally = Tally::new(PeerId::random(), coordinators, Duration::from_secs(600));
        let mut batch = Batch::new([(ID.into(), 3)]);
        for (peer, presence) in tally.holders().into_iter().zip([Lacks, Holds, Holds]) {
            let room = CopyRoom::Scarce;
            batch.add_answer(HolderAnswer { peer, presence: vec![presence], room });
        }

        assert!(tally.decide(&batch).is_empty());
        assert_eq!(tally.counts(0), RepairCounts::default());
        assert_eq!((tally.findings.without_room, tally.findings.fewest_copies), (1, Some(2)));
    }

    #[test]
    fn a_chunk_is_lost_only_if_all_holders_lack_it_twice() {
        let mut tally = new_tally();
        decide(&mut tally, &[Lacks, Lacks, Lacks]);
        assert_eq!(tally.findings.lost, 0);
        assert_eq!(tally.begin_second_check(), BTreeSet::from([ID]));

        decide(&mut tally, &[Lacks, Silent, Lacks]);
        decide(&mut tally, &[Lacks, Lacks]);
        assert_eq!((tally.findings.unreachable, tally.findings.lost), (2, 0));

        decide(&mut tally, &[Lacks, Lacks, Lacks]);
        assert_eq!(tally.findings.lost, 1);
    }
}

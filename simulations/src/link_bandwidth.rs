//! Simulates the transfer of large files over network links. The leader's real `DistributionPlan`
//! chooses the source for each host ([`crate::coordinator`]).
//!
//! A file arrives in order, in pieces of 1 MiB. A host forwards each piece in units of 64 KiB while
//! still receiving it, so the next host is one unit behind. Hosts that download from the same
//! machine share its bandwidth evenly.

use crate::world::MachineId;
use lote_shared::chunks::ChunkId;
use std::collections::{BTreeMap, BTreeSet};

/// The one large file of a scenario.
pub const FILE: ChunkId = ChunkId([7; 32]);
const PIECE_KBIT: u64 = 8 * 1_049;
const UNITS_PER_PIECE: u64 = 16;

/// The scheduled arrival of a piece at a host's worker. It is ignored if the token no longer
/// matches the host's download.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PieceArrival {
    pub at_ms: u64,
    pub host: u32,
    pub worker: u64,
    pub token: u64,
}

#[derive(Debug)]
struct LinkTransfer {
    from: MachineId,
    worker: u64,
    /// The token of the piece in transit.
    token_in_transit: Option<u64>,
    /// When the last piece arrived, or the download began.
    last_ms: u64,
}

#[derive(Debug)]
pub struct SimulatedLinks {
    /// The transfer time of one piece on an otherwise idle link.
    piece_ms: u64,
    /// The number of pieces in the file.
    pieces: u32,
    pieces_held: BTreeMap<u32, u32>,
    pulls: BTreeMap<u32, LinkTransfer>,
    /// The hosts that download from each machine.
    children: BTreeMap<MachineId, BTreeSet<u32>>,
    /// Machines that currently do not serve the file.
    offline: BTreeSet<MachineId>,
    last_token: u64,
}

impl SimulatedLinks {
    pub fn new(link_mbit: u64, file_mib: u32) -> SimulatedLinks {
        SimulatedLinks {
            piece_ms: (PIECE_KBIT / link_mbit.max(1)).max(1),
            pieces: file_mib,
            pieces_held: BTreeMap::new(),
            pulls: BTreeMap::new(),
            children: BTreeMap::new(),
            offline: BTreeSet::new(),
            last_token: 0,
        }
    }

    /// Returns how many pieces of the file a host holds.
    pub fn pieces_held(&self, host: u32) -> u32 {
        self.pieces_held.get(&host).copied().unwrap_or(0)
    }

    pub fn has_all(&self, host: u32) -> bool {
        self.pieces_held(host) >= self.pieces
    }

    /// Starts a host's download from the machine `from`.
    pub fn pull(
        &mut self,
        now_ms: u64,
        host: u32,
        worker: u64,
        from: MachineId,
    ) -> Option<PieceArrival> {
        self.end(host);
        self.children.entry(from).or_default().insert(host);
        self.pulls
            .insert(host, LinkTransfer { from, worker, token_in_transit: None, last_ms: now_ms });
        self.send(now_ms, host)
    }

    /// Stops the host's download.
    pub fn end(&mut self, host: u32) {
        if let Some(pull) = self.pulls.remove(&host)
            && let Some(children) = self.children.get_mut(&pull.from)
        {
            children.remove(&host);
        }
    }

    /// Starts sending the host its next piece, if the source has that piece.
    fn send(&mut self, now_ms: u64, host: u32) -> Option<PieceArrival> {
        let held = self.pieces_held(host);
        let from = self.pulls.get(&host).filter(|pull| pull.token_in_transit.is_none())?.from;
        let has_piece = match from {
            MachineId::Host(other) => self.pieces_held(other) > held,
            MachineId::Coordinator(_) => held < self.pieces,
        };
        if !has_piece || self.offline.contains(&from) {
            return None;
        }

        let downloaders = self.children.get(&from).map_or(1, BTreeSet::len) as u64;
        self.last_token += 1;
        let token = self.last_token;
        let piece_ms = self.piece_ms * downloaders;

        let pull = self.pulls.get_mut(&host)?;
        pull.token_in_transit = Some(token);
        let at_ms = (pull.last_ms + piece_ms).max(now_ms + piece_ms.div_ceil(UNITS_PER_PIECE));
        Some(PieceArrival { at_ms, host, worker: pull.worker, token })
    }

    /// Handles an arrived piece. Returns its source and the transfers that start now; `None` if the
    /// download was abandoned.
    pub fn on_piece_arrived(
        &mut self,
        now_ms: u64,
        host: u32,
        token: u64,
    ) -> Option<(MachineId, Vec<PieceArrival>)> {
        let pull = self.pulls.get_mut(&host).filter(|pull| pull.token_in_transit == Some(token))?;
        (pull.token_in_transit, pull.last_ms) = (None, now_ms);
        let from = pull.from;
        *self.pieces_held.entry(host).or_default() += 1;

        Some((
            from,
            self.send(now_ms, host)
                .into_iter()
                .chain(self.send_to_children(now_ms, MachineId::Host(host)))
                .collect(),
        ))
    }

    fn send_to_children(&mut self, now_ms: u64, parent: MachineId) -> Vec<PieceArrival> {
        let children: Vec<u32> =
            self.children.get(&parent).into_iter().flatten().copied().collect();
        children.into_iter().filter_map(|child| self.send(now_ms, child)).collect()
    }

    /// Sets whether a machine serves the file. Returns the transfers that start as a result.
    pub fn serves(
        &mut self,
        now_ms: u64,
        machine: MachineId,
        set_serving: bool,
    ) -> Vec<PieceArrival> {
        if set_serving {
            return if self.offline.remove(&machine) {
                self.send_to_children(now_ms, machine)
            } else {
                Vec::new()
            };
        }

        self.offline.insert(machine);
        for child in self.children.get(&machine).into_iter().flatten() {
            if let Some(pull) = self.pulls.get_mut(child) {
                pull.token_in_transit = None;
            }
        }
        Vec::new()
    }

    /// Returns how long a downloading host has received no data, and whether its source is still
    /// alive.
    pub fn silence(&self, now_ms: u64, host: u32) -> Option<(u64, bool)> {
        let pull = self.pulls.get(&host).filter(|pull| pull.token_in_transit.is_none())?;
        Some((now_ms.saturating_sub(pull.last_ms), !self.offline.contains(&pull.from)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs all transfers to the end. Returns the time at which each host had the whole file.
    fn run(links: &mut SimulatedLinks, mut coming: Vec<PieceArrival>) -> BTreeMap<u32, u64> {
        let mut done = BTreeMap::new();
        while let Some(next) =
            coming.iter().enumerate().min_by_key(|(_, it)| it.at_ms).map(|(index, _)| index)
        {
            let PieceArrival { at_ms, host, token, .. } = coming.swap_remove(next);
            let Some((_, more)) = links.on_piece_arrived(at_ms, host, token) else { continue };
            coming.extend(more);
            if links.has_all(host) {
                links.end(host);
                done.insert(host, at_ms);
            }
        }
        done
    }

    #[test]
    fn a_chain_is_hardly_slower_than_one_link_and_a_star_is() {
        let seed = MachineId::Coordinator(0);
        let mut chain = SimulatedLinks::new(100, 50);
        let coming = [seed, MachineId::Host(0), MachineId::Host(1)];
        let coming = coming
            .into_iter()
            .zip(0..)
            .filter_map(|(from, host)| chain.pull(0, host, 1, from))
            .collect();
        assert_eq!(run(&mut chain, coming), BTreeMap::from([(0, 4_150), (1, 4_156), (2, 4_162)]));
        let mut star = SimulatedLinks::new(100, 50);
        let coming = (0..3).filter_map(|host| star.pull(0, host, 1, seed)).collect();
        assert!(run(&mut star, coming).values().all(|at_ms| *at_ms > 3 * 4_000));
    }

    #[test]
    fn who_pulls_from_a_dead_host_hears_nothing() {
        let mut links = SimulatedLinks::new(100, 2);
        let first = links.pull(0, 0, 1, MachineId::Coordinator(0)).unwrap();
        assert_eq!(links.pull(0, 1, 1, MachineId::Host(0)), None);
        let (_, more) = links.on_piece_arrived(first.at_ms, 0, first.token).unwrap();
        let to_child = more.iter().find(|coming| coming.host == 1).unwrap();
        links.serves(85, MachineId::Host(0), false);
        assert_eq!(links.on_piece_arrived(to_child.at_ms, 1, to_child.token), None);
        assert_eq!(links.silence(1_000, 1), Some((1_000, false)));
        assert_eq!(links.serves(1_000, MachineId::Host(0), true).len(), 1);
    }
}

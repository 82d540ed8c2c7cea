//! Connects a step's tasks into one MPI program. Each task is offered both protocols (`pmi`,
//! `pmix`), and its MPI library chooses.

pub mod load_pmix;
pub mod pmi;
pub mod pmix;

use super::wire::{FromPart, PmixFence, RankEvent, ToPart};
use load_pmix::PmixUnavailable;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A part reports its [`PmixUnavailable`] as a PMI line of this rank. The launcher of an earlier
/// release ignores that line, but would take a new kind of message for a lost connection.
const NO_RANK: u32 = u32::MAX;

/// The message with which a part reports that it cannot serve PMIx.
pub(crate) fn report_lack(lack: &PmixUnavailable) -> FromPart {
    FromPart::Pmi { rank: NO_RANK, line: serde_json::json!(lack).to_string() }
}

/// All ranks of a step, as seen by one part (the step's share of one machine).
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct MpiWorld {
    /// A name that is unique to the step.
    pub name: String,
    /// For each rank, the index of the part that runs it.
    pub parts: Vec<u32>,
    /// The host of each part.
    pub hosts: Vec<String>,
    pub own_part: u32,
}

impl MpiWorld {
    pub fn ranks_of(&self, part: u32) -> impl Iterator<Item = u32> {
        (0..)
            .zip(&self.parts)
            .filter(move |(_, rank_part)| **rank_part == part)
            .map(|(rank, _)| rank)
    }
}

pub enum MpiReply {
    ToPart(usize, ToPart),
    /// An event of the task with this rank. A message causes at most one event.
    Task(u32, RankEvent),
    /// This host cannot serve PMIx.
    NoPmix(String, PmixUnavailable),
}

/// The launcher's side of both protocols. Pure.
pub struct MpiExchange {
    parts: Vec<u32>,
    hosts: Vec<String>,
    pmi: pmi::PmiServer,
    /// The data of open fences, by their ranks and by the part that sent it.
    fences: BTreeMap<(Vec<u32>, usize), VecDeque<Vec<u8>>>,
}

impl MpiExchange {
    pub fn new(world: &MpiWorld) -> MpiExchange {
        MpiExchange {
            parts: world.parts.clone(),
            hosts: world.hosts.clone(),
            pmi: pmi::PmiServer::new(&world.name, &world.parts),
            fences: BTreeMap::new(),
        }
    }

    pub fn on(&mut self, from: usize, message: FromPart) -> Vec<MpiReply> {
        match message {
            FromPart::Pmi { rank, line } if (rank as usize) < self.parts.len() => {
                let reply = |effect| match effect {
                    pmi::PmiEffect::Answer(rank, line) => MpiReply::ToPart(
                        self.parts[rank as usize] as usize,
                        ToPart::Pmi { rank, line },
                    ),
                    pmi::PmiEffect::Joined => MpiReply::Task(rank, RankEvent::Joined),
                    pmi::PmiEffect::Finalized => MpiReply::Task(rank, RankEvent::Finalized),
                    pmi::PmiEffect::Abort(code) => MpiReply::Task(rank, aborted(code)),
                    pmi::PmiEffect::Refuse(reason) => {
                        MpiReply::Task(rank, RankEvent::Aborted(1, reason))
                    }
                };
                self.pmi.handle(rank, &line).into_iter().map(reply).collect()
            }
            FromPart::Pmi { rank: NO_RANK, line } => {
                let lack = serde_json::from_str(&line).unwrap_or(PmixUnavailable::Broken(line));
                vec![MpiReply::NoPmix(self.hosts[from].clone(), lack)]
            }
            FromPart::Fence(fence) => self.enter_fence(from, fence),
            _ => Vec::new(),
        }
    }

    fn enter_fence(&mut self, from: usize, PmixFence { ranks, data }: PmixFence) -> Vec<MpiReply> {
        self.fences.entry((ranks.clone(), from)).or_default().push_back(data);

        let participants = (0..)
            .zip(&self.parts)
            .filter(|(rank, _)| ranks.is_empty() || ranks.binary_search(rank).is_ok());
        let parts: BTreeSet<usize> = participants.map(|(_, part)| *part as usize).collect();
        let keys: Vec<_> = parts.iter().map(|part| (ranks.clone(), *part)).collect();
        if !keys.iter().all(|key| self.fences.contains_key(key)) {
            return Vec::new();
        }

        let data =
            keys.iter().filter_map(|key| self.fences.get_mut(key)?.pop_front()).flatten().collect();
        self.fences.retain(|_, queued| !queued.is_empty());
        let complete = PmixFence { ranks, data };
        parts
            .into_iter()
            .map(|part| MpiReply::ToPart(part, ToPart::Fence(complete.clone())))
            .collect()
    }
}

fn aborted(code: u8) -> RankEvent {
    RankEvent::Aborted(code, format!("called MPI_Abort with code {code}"))
}

//! Serves the other members: receives entries, votes, snapshots and forwarded proposals.
//!
//! The network lets only coordinators open these streams. This module checks that the member number
//! in a request belongs to the sending peer. An unknown member is accepted, because a new leader
//! may have joined since, and a new member knows no others. A member without a peer id is accepted
//! too, because a recovered cluster may name that peer in an entry after the snapshot.

use super::forward::{self, Forwarded, HasLost};
use super::transport::Links;
use super::wire::{self, RaftAnswer, RaftQuestion};
use super::{link, transfer};
use crate::replication::apply::machine::Machine;
use crate::replication::apply::state_machine::StateMachine;
use crate::replication::clock::Time;
use crate::replication::folder::room::Gate;
use crate::replication::types::{MemberId, Types};
use crate::replication::witness::{LeaderTestimony, Standing};
use lote_shared::network::{self, Incoming, PeerId, Protocol};
use openraft::Raft;
use std::sync::Arc;
use tokio::sync::{Semaphore, mpsc, watch};

/// Maximum number of one stream's requests that Raft handles concurrently.
const AT_ONCE_MAX: usize = 32;

/// The checks that a request passes before it reaches Raft.
#[derive(Clone)]
pub struct Guard {
    pub gate: Gate,
    pub links: Arc<Links>,
    /// Whether this member has passed its startup check and takes part in Raft (see
    /// [`crate::replication::witness`]).
    pub takes_part: watch::Receiver<bool>,
    /// The channel for leaders' reports of the last log entry that this member has acknowledged.
    pub told: mpsc::Sender<LeaderTestimony>,
    pub time: Arc<dyn Time>,
}

/// Serves the other members on the current runtime until the network ends.
pub fn start<C: Types, M: Machine>(
    raft: &Raft<C>,
    machine: StateMachine<M>,
    driver: mpsc::Sender<Forwarded>,
    has_lost: HasLost,
    guard: Guard,
) -> Result<(), network::Error> {
    let network = guard.links.network().clone();
    let takes_part = guard.takes_part.clone();
    tokio::spawn(accept_raft(network.accept(Protocol::Raft)?, raft.clone(), guard));
    tokio::spawn(accept_snapshots(
        network.accept(Protocol::Snapshot)?,
        raft.clone(),
        machine,
        takes_part,
    ));
    tokio::spawn(accept_engine(network.accept(Protocol::Engine)?, driver, has_lost));
    Ok(())
}

/// Whether `peer` may send requests under this member number.
fn is_speaker<C: Types>(raft: &Raft<C>, peer: PeerId, member: MemberId) -> bool {
    let metrics = raft.metrics();
    let metrics = metrics.borrow();
    let known = metrics.membership_config.membership().get_node(&member);
    known.is_none_or(|known| known.peer.is_empty() || known.peer == peer.to_string())
}

async fn accept_raft<C: Types>(mut incoming: Incoming, raft: Raft<C>, guard: Guard) {
    while let Some((peer, stream)) = incoming.next().await {
        let raft = raft.clone();
        let guard = guard.clone();
        let serving = async move {
            let answer = |question: RaftQuestion| answer(raft.clone(), peer, question, &guard);
            if let Err(error) = link::answer_all(stream, AT_ONCE_MAX, answer).await {
                tracing::debug!(
                    %peer,
                    %error,
                    "the stream of Raft messages from another coordinator broke off"
                );
            }
        };
        tokio::spawn(serving);
    }
}

async fn answer<C: Types>(
    raft: Raft<C>,
    peer: PeerId,
    question: RaftQuestion,
    guard: &Guard,
) -> RaftAnswer {
    let from = question.from();
    if !is_speaker(&raft, peer, from) {
        tracing::warn!(%peer, member = from, "ignored a message in which one coordinator claimed to be another");
        return RaftAnswer::Refused(format!("peer `{peer}` is not member {from}"));
    }

    if !*guard.takes_part.borrow() && !matches!(question, RaftQuestion::Remembered { .. }) {
        return RaftAnswer::Refused(
            "it has just started and asks the others what they know of it".to_owned(),
        );
    }

    if matches!(&question, RaftQuestion::Append { entries, .. } if !entries.is_empty())
        && !guard.gate.is_open()
    {
        return RaftAnswer::Refused("its disk is full".to_owned());
    }

    let answered = match question {
        RaftQuestion::Append { vote, prev, committed, entries } => {
            match wire::append_request::<C>(vote, prev, committed, entries) {
                Ok(request) => raft.append_entries(request).await.map(RaftAnswer::from),
                Err(error) => return RaftAnswer::Refused(error.to_string()),
            }
        }
        RaftQuestion::Vote { vote, last } => {
            let request = openraft::raft::VoteRequest::new(vote.into(), last.map(Into::into));
            raft.vote(request).await.map(RaftAnswer::from)
        }
        RaftQuestion::Clock { .. } => {
            return RaftAnswer::Clock { wall_ms: guard.time.read().wall.0 };
        }
        RaftQuestion::Remembered { member } => {
            return Standing::answer(guard.links.memory.of(member));
        }
        RaftQuestion::Confirmed { vote, last } => {
            let known = Standing::new((vote.term, vote.member), last.map(Into::into));
            // If a report is already queued, drop this report; the leader sends it again.
            let _ = guard.told.try_send((from, known));
            return RaftAnswer::Appended;
        }
    };

    answered.unwrap_or_else(|error| RaftAnswer::Refused(error.to_string()))
}

async fn accept_snapshots<C: Types, M: Machine>(
    mut incoming: Incoming,
    raft: Raft<C>,
    machine: StateMachine<M>,
    takes_part: watch::Receiver<bool>,
) {
    // Receive one snapshot at a time. The sender of a dropped stream retries later.
    let turn = Arc::new(Semaphore::new(1));
    while let Some((peer, mut stream)) = incoming.next().await {
        if !*takes_part.borrow() {
            continue;
        }

        let Ok(turn) = turn.clone().try_acquire_owned() else {
            tracing::debug!(%peer, "refused a snapshot because another one is still being received");
            continue;
        };

        let raft = raft.clone();
        let machine = machine.clone();
        tokio::spawn(async move {
            let speaks = |member| is_speaker(&raft, peer, member);
            match transfer::receive(&raft, &machine, &mut stream, speaks).await {
                Ok(()) => tracing::info!(%peer, "a snapshot arrived"),
                Err(error) => {
                    tracing::warn!(%peer, %error, "could not install a snapshot from the leader")
                }
            }
            drop(turn);
        });
    }
}

async fn accept_engine(mut incoming: Incoming, driver: mpsc::Sender<Forwarded>, has_lost: HasLost) {
    while let Some((_, stream)) = incoming.next().await {
        tokio::spawn(forward::serve(stream, driver.clone(), has_lost.clone()));
    }
}

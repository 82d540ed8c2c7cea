//! Serves the other members: receives entries, votes, snapshots and forwarded proposals.
//!
//! The network lets only coordinators open these streams. This module checks that the member number
//! in a request belongs to the sending peer. An unknown member is accepted, because a new leader
//! may have joined since, and a new member knows no others. A member without a peer id is accepted
//! too, because a recovered cluster may name that peer in an entry after the snapshot.

use super::forward::{self, ForwardedRequest, HasLost};
use super::transport::PeerLinks;
use super::wire::{self, RaftRequest, RaftResponse, WireVote};
use super::{request_stream, snapshot_transfer};
use crate::replication::apply::command_machine::CommandMachine;
use crate::replication::apply::state_machine::StateMachine;
use crate::replication::clock::TimeSource;
use crate::replication::data_dir::disk_space::WriteGate;
use crate::replication::openraft_types::{MemberId, RaftTypes};
use crate::replication::stale_disk::{DurablePosition, LeaderReport};
use lote_shared::network::{self, IncomingStreams, PeerId, Protocol};
use openraft::Raft;
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::{Semaphore, mpsc, watch};

/// Maximum number of one stream's requests that Raft handles concurrently.
const CONCURRENCY_MAX: usize = 32;

/// The checks that a request passes before it reaches Raft.
#[derive(Clone)]
pub struct RequestGuard {
    pub gate: WriteGate,
    pub links: Arc<PeerLinks>,
    /// Whether this member has passed its startup check and takes part in Raft (see
    /// [`crate::replication::stale_disk`]).
    pub is_participating: watch::Receiver<bool>,
    pub refused_leader: RefusedLeader,
    /// The channel for leaders' reports of the last log entry that this member has acknowledged.
    pub leader_reports: mpsc::Sender<LeaderReport>,
    pub time: Arc<dyn TimeSource>,
}

/// The leader whose append was last refused because this member had not passed its startup check.
#[derive(Clone, Default)]
pub struct RefusedLeader(Arc<Mutex<Option<WireVote>>>);

impl RefusedLeader {
    /// Gives Raft that leader's heartbeat, as if it had been delayed. Over a slow link, the check
    /// outlasts the election timeout, and the member would otherwise stand for election at once.
    pub async fn deliver_heartbeat<C: RaftTypes>(self, raft: &Raft<C>) {
        let Some(vote) = self.0.lock().take() else { return };
        if let Ok(heartbeat) = wire::append_request::<C>(vote, None, None, Vec::new()) {
            // This fails only if Raft has ended.
            let _ = raft.append_entries(heartbeat).await;
        }
    }
}

/// Serves the other members on the current runtime until the network ends.
pub fn start<C: RaftTypes, M: CommandMachine>(
    raft: &Raft<C>,
    machine: StateMachine<M>,
    driver: mpsc::Sender<ForwardedRequest>,
    has_lost: HasLost,
    guard: RequestGuard,
) -> Result<(), network::Error> {
    let network = guard.links.network().clone();
    let is_participating = guard.is_participating.clone();
    tokio::spawn(accept_raft(network.accept(Protocol::Raft)?, raft.clone(), guard));
    tokio::spawn(accept_snapshots(
        network.accept(Protocol::Snapshot)?,
        raft.clone(),
        machine,
        is_participating,
    ));
    tokio::spawn(accept_engine(network.accept(Protocol::Engine)?, driver, has_lost));
    Ok(())
}

/// Whether `peer` may send requests under this member number.
fn peer_matches_member<C: RaftTypes>(raft: &Raft<C>, peer: PeerId, member: MemberId) -> bool {
    let metrics = raft.metrics();
    let metrics = metrics.borrow();
    let known = metrics.membership_config.membership().get_node(&member);
    known.is_none_or(|known| known.peer.is_empty() || known.peer == peer.to_string())
}

async fn accept_raft<C: RaftTypes>(
    mut incoming: IncomingStreams,
    raft: Raft<C>,
    guard: RequestGuard,
) {
    while let Some((peer, stream)) = incoming.next().await {
        let raft = raft.clone();
        let guard = guard.clone();
        let serving = async move {
            let handle = |request: RaftRequest| handle_request(raft.clone(), peer, request, &guard);
            if let Err(error) =
                request_stream::serve_requests(stream, CONCURRENCY_MAX, handle).await
            {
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

async fn handle_request<C: RaftTypes>(
    raft: Raft<C>,
    peer: PeerId,
    message: RaftRequest,
    guard: &RequestGuard,
) -> RaftResponse {
    let from = message.sender();
    if !peer_matches_member(&raft, peer, from) {
        tracing::warn!(
            %peer,
            member = from,
            "ignored a message in which one coordinator claimed to be another"
        );
        return RaftResponse::Refused(format!(
            "peer `{peer}` is not member {from}, although it claims to be"
        ));
    }

    if !*guard.is_participating.borrow() && !matches!(message, RaftRequest::Remembered { .. }) {
        if let RaftRequest::Append { vote, .. } = message {
            *guard.refused_leader.0.lock() = Some(vote);
        }
        return RaftResponse::Refused(
            "the coordinator has just started and is still comparing its log with those of the \
             other coordinators"
                .to_owned(),
        );
    }

    if matches!(&message, RaftRequest::Append { entries, .. } if !entries.is_empty())
        && !guard.gate.is_open()
    {
        return RaftResponse::Refused("the coordinator's disk is full".to_owned());
    }

    let result = match message {
        RaftRequest::Append { vote, prev, committed, entries } => {
            match wire::append_request::<C>(vote, prev, committed, entries) {
                Ok(request) => raft.append_entries(request).await.map(RaftResponse::from),
                Err(error) => return RaftResponse::Refused(error.to_string()),
            }
        }
        RaftRequest::Vote { vote, last } => {
            let request = openraft::raft::VoteRequest::new(vote.into(), last.map(Into::into));
            raft.vote(request).await.map(RaftResponse::from)
        }
        RaftRequest::Clock { .. } => {
            return RaftResponse::Clock { wall_ms: guard.time.read().wall.0 };
        }
        RaftRequest::Remembered { member } => {
            return DurablePosition::to_response(guard.links.memory.get(member));
        }
        RaftRequest::Confirmed { vote, last } => {
            let confirmed = DurablePosition::new((vote.term, vote.member), last.map(Into::into));
            // If a report is already queued, drop this report; the leader sends it again.
            let _ = guard.leader_reports.try_send((from, confirmed));
            return RaftResponse::Appended;
        }
    };

    result.unwrap_or_else(|error| RaftResponse::Refused(error.to_string()))
}

async fn accept_snapshots<C: RaftTypes, M: CommandMachine>(
    mut incoming: IncomingStreams,
    raft: Raft<C>,
    machine: StateMachine<M>,
    is_participating: watch::Receiver<bool>,
) {
    // Receive one snapshot at a time. The sender of a dropped stream retries later.
    let permit = Arc::new(Semaphore::new(1));
    while let Some((peer, mut stream)) = incoming.next().await {
        if !*is_participating.borrow() {
            continue;
        }

        let Ok(permit) = permit.clone().try_acquire_owned() else {
            tracing::debug!(
                %peer,
                "refused a snapshot because another one is still being received"
            );
            continue;
        };

        let raft = raft.clone();
        let machine = machine.clone();
        tokio::spawn(async move {
            let is_sender = |member| peer_matches_member(&raft, peer, member);
            match snapshot_transfer::receive(&raft, &machine, &mut stream, is_sender).await {
                Ok(()) => {
                    tracing::info!(
                        %peer,
                        "received a snapshot of the cluster's state from the leader"
                    )
                }
                Err(error) => {
                    tracing::warn!(%peer, %error, "could not install a snapshot from the leader")
                }
            }
            drop(permit);
        });
    }
}

async fn accept_engine(
    mut incoming: IncomingStreams,
    driver: mpsc::Sender<ForwardedRequest>,
    has_lost: HasLost,
) {
    while let Some((_, stream)) = incoming.next().await {
        tokio::spawn(forward::serve(stream, driver.clone(), has_lost.clone()));
    }
}

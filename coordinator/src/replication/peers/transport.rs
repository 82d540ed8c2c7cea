//! Raft over libp2p: how this member reaches the others.
//!
//! Links and streams run on the `lote-raft` runtime, which never blocks on a disk; the libp2p swarm
//! has its own tasks. The network gets the members' addresses from Raft's membership.

use super::forward::{EngineRequest, EngineResponse};
use super::request_stream::{LinkError, PeerLink};
use super::snapshot_transfer;
use super::wire::{RaftRequest, RaftResponse};
use crate::replication::data_dir::blocking_thread::BlockingMode;
use crate::replication::data_dir::log::EntryId;
use crate::replication::openraft_types::{self, MemberId, RaftMember, RaftTypes};
use crate::replication::stale_disk::{ConfirmedPositions, DurablePosition};
use lote_shared::network::{Multiaddr, Network, PeerId, Protocol};
use openraft::error::{
    Fatal, NetworkError, RPCError, RaftError, ReplicationClosed, StreamingError, Timeout,
    Unreachable,
};
use openraft::network::{Backoff, RPCOption, RPCTypes, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{AnyError, OptionalSend, Snapshot, Vote};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// The pauses between attempts to reach a member. They are far below the election timeout, because
/// the member gets no heartbeat during a pause.
const RETRY_DELAYS_MS: [u64; 4] = [100, 200, 400, 800];

/// Timeout for a best-effort message.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

pub type RaftLink = PeerLink<RaftRequest, RaftResponse>;
pub type EngineLink = PeerLink<EngineRequest, EngineResponse>;

/// The streams to the other members, opened as they are needed.
#[derive(Debug)]
pub struct PeerLinks {
    network: Network,
    /// Runs the blocking reads of outgoing snapshots.
    blocking: BlockingMode,
    /// Fallback addresses to try for any member.
    fallback_addresses: Vec<Multiaddr>,
    raft: Mutex<BTreeMap<PeerId, RaftLink>>,
    engine: Mutex<BTreeMap<PeerId, EngineLink>>,
    /// Members that were unreachable at the last request.
    unreachable: Mutex<BTreeSet<PeerId>>,
    /// The log positions that the other members have acknowledged to this member.
    pub memory: ConfirmedPositions,
}

impl PeerLinks {
    pub fn new(
        network: Network,
        blocking: BlockingMode,
        fallback_addresses: Vec<Multiaddr>,
    ) -> PeerLinks {
        PeerLinks {
            network,
            blocking,
            fallback_addresses,
            raft: Mutex::default(),
            engine: Mutex::default(),
            unreachable: Mutex::default(),
            memory: ConfirmedPositions::default(),
        }
    }

    pub fn network(&self) -> &Network {
        &self.network
    }

    pub fn raft(&self, peer: PeerId) -> RaftLink {
        let start = || PeerLink::start(self.network.clone(), peer, Protocol::Raft);
        self.raft.lock().entry(peer).or_insert_with(start).clone()
    }

    pub fn engine(&self, peer: PeerId) -> EngineLink {
        let start = || PeerLink::start(self.network.clone(), peer, Protocol::Engine);
        self.engine.lock().entry(peer).or_insert_with(start).clone()
    }

    /// Updates the members' addresses, and drops the links to former members.
    pub fn set_members<'a>(&self, members: impl Iterator<Item = &'a RaftMember>) {
        let mut peers = BTreeSet::new();
        for member in members {
            let Some(peer) = parse_peer_id(member) else { continue };
            peers.insert(peer);
            if peer == self.network.peer() {
                continue;
            }

            // The address added last is tried first, so add the preferred address last.
            self.fallback_addresses
                .iter()
                .for_each(|address| self.network.add_address(peer, address.clone()));
            for address in member.addresses.iter().rev() {
                match address.parse::<Multiaddr>() {
                    Ok(address) => self.network.add_address(peer, address),
                    Err(error) => {
                        tracing::warn!(
                            %peer,
                            address,
                            %error,
                            "ignored an invalid address of a coordinator"
                        )
                    }
                }
            }
        }

        self.raft.lock().retain(|peer, _| peers.contains(peer));
        self.engine.lock().retain(|peer, _| peers.contains(peer));
        self.unreachable.lock().retain(|peer| peers.contains(peer));
    }

    /// Logs once that a member is unreachable, and once that it is back, however often Raft
    /// retries.
    fn log_reachability(&self, peer: PeerId, member: MemberId, failure: Option<&LinkError>) {
        match failure {
            Some(error) if self.unreachable.lock().insert(peer) => {
                tracing::warn!(member, %error, "could not reach a coordinator; trying again");
            }
            None if self.unreachable.lock().remove(&peer) => {
                tracing::info!(member, "a coordinator is reachable again")
            }
            _ => {}
        }
    }
}

/// Parses the member's peer id; `None` if it is missing or invalid.
pub fn parse_peer_id(member: &RaftMember) -> Option<PeerId> {
    member.peer.parse().ok()
}

/// Makes openraft's connections. Without a network, every member is unreachable.
#[derive(Debug, Clone)]
pub struct RaftTransport {
    links: Option<Arc<PeerLinks>>,
    me: MemberId,
}

impl RaftTransport {
    pub fn new(me: MemberId, links: Option<Arc<PeerLinks>>) -> RaftTransport {
        RaftTransport { links, me }
    }
}

/// openraft's connection to one member.
#[derive(Debug)]
pub struct RaftConnection {
    route: Option<(Arc<PeerLinks>, PeerId)>,
    target: MemberId,
    me: MemberId,
}

impl<C: RaftTypes> RaftNetworkFactory<C> for RaftTransport {
    type Network = RaftConnection;

    async fn new_client(&mut self, target: MemberId, member: &RaftMember) -> RaftConnection {
        RaftConnection { route: self.links.clone().zip(parse_peer_id(member)), target, me: self.me }
    }
}

type RpcError = RPCError<MemberId, RaftMember, RaftError<MemberId>>;

impl RaftConnection {
    fn route(&self) -> Result<(&Arc<PeerLinks>, PeerId), Unreachable> {
        self.route.as_ref().map(|(links, peer)| (links, *peer)).ok_or_else(|| {
            let reason = format!(
                "cannot contact member {}: its peer id is unknown, or this coordinator's network \
                 has not been started",
                self.target
            );
            Unreachable::new(&io::Error::new(io::ErrorKind::NotConnected, reason))
        })
    }

    fn timeout(&self, action: RPCTypes, timeout: Duration) -> Timeout<MemberId> {
        Timeout { action, id: self.me, target: self.target, timeout }
    }

    async fn call(
        &self,
        request: RaftRequest,
        action: RPCTypes,
        option: &RPCOption,
    ) -> Result<RaftResponse, RpcError> {
        let (links, peer) = self.route().map_err(RPCError::Unreachable)?;
        let link = links.raft(peer);
        let result = tokio::time::timeout(option.hard_ttl(), link.call(request)).await;
        if let Ok(response) = &result {
            links.log_reachability(peer, self.target, response.as_ref().err());
        }

        match result {
            // Report the member as unreachable, because openraft retries any other failure without
            // a pause.
            Ok(Ok(RaftResponse::Refused(reason))) => {
                let reason = format!("member {} refused the request: {reason}", self.target);
                Err(RPCError::Unreachable(Unreachable::new(&AnyError::error(reason))))
            }
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(unanswered)) => Err(RPCError::Unreachable(Unreachable::new(&unanswered))),
            Err(_) => Err(RPCError::Timeout(self.timeout(action, option.hard_ttl()))),
        }
    }

    fn record_confirmed(&self, position: DurablePosition) {
        if let Some((links, _)) = &self.route {
            links.memory.record(self.target, position);
        }
    }

    /// Tells the other member how much of the log it has acknowledged, so that it can detect that
    /// its disk is an outdated copy. An outdated disk may not list this leader, so the member would
    /// never ask.
    fn report_confirmed_position(&self) {
        let Some((links, peer)) = &self.route else { return };
        let Some(confirmed) = links.memory.get(self.target) else { return };
        let link = links.raft(*peer);
        tokio::spawn(async move {
            let _ = tokio::time::timeout(REPORT_TIMEOUT, link.call(confirmed.to_report())).await;
        });
    }

    fn has_confirmed(&self, vote: (u64, MemberId), entry: Option<EntryId>) -> bool {
        self.route
            .as_ref()
            .is_some_and(|(links, _)| links.memory.has_confirmed(self.target, vote, entry))
    }

    fn unexpected_response(&self, answer: &RaftResponse) -> RpcError {
        let reason = format!("member {} sent an unexpected response: {answer:?}", self.target);
        RPCError::Unreachable(Unreachable::new(&AnyError::error(reason)))
    }
}

impl<C: RaftTypes> RaftNetwork<C> for RaftConnection {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<C>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<MemberId>, RpcError> {
        let vote = (request.vote.leader_id.term, request.vote.leader_id.node_id);
        let before = request.prev_log_id.as_ref().map(openraft_types::to_entry_id);
        let last = request
            .entries
            .last()
            .map(|entry| openraft_types::to_entry_id(&entry.log_id))
            .or(before);

        let (message, last_sent) = RaftRequest::append(request)
            .map_err(|error| RPCError::Network(NetworkError::new(&AnyError::error(error))))?;

        match self.call(message, RPCTypes::AppendEntries, &option).await? {
            RaftResponse::Appended => {
                let confirmed = last_sent.as_ref().map(openraft_types::to_entry_id).or(last);
                self.record_confirmed(DurablePosition::new(vote, confirmed));
                Ok(match last_sent {
                    None => AppendEntriesResponse::Success,
                    some => AppendEntriesResponse::PartialSuccess(some),
                })
            }
            // Hide this conflict from openraft, which assumes that no member loses acknowledged
            // entries and would stop.
            RaftResponse::Conflict if self.has_confirmed(vote, before) => {
                tracing::error!(
                    member = self.target,
                    ?before,
                    "a coordinator has lost log entries that it had already confirmed; replace \
                     that coordinator"
                );
                self.report_confirmed_position();

                let reason = format!(
                    "member {} has lost a log entry that it had already confirmed: {before:?}",
                    self.target
                );
                Err(RPCError::Unreachable(Unreachable::new(&AnyError::error(reason))))
            }
            RaftResponse::Conflict => Ok(AppendEntriesResponse::Conflict),
            RaftResponse::HigherVote(vote) => Ok(AppendEntriesResponse::HigherVote(vote.into())),
            other => Err(self.unexpected_response(&other)),
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<MemberId>,
        option: RPCOption,
    ) -> Result<VoteResponse<MemberId>, RpcError> {
        match self.call(RaftRequest::vote(&request), RPCTypes::Vote, &option).await? {
            RaftResponse::Voted { vote, granted, last } => Ok(VoteResponse {
                vote: vote.into(),
                vote_granted: granted,
                last_log_id: last.map(Into::into),
            }),
            other => Err(self.unexpected_response(&other)),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote<MemberId>,
        snapshot: Snapshot<C>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<MemberId>, StreamingError<C, Fatal<MemberId>>> {
        let (links, peer) = self.route().map_err(StreamingError::Unreachable)?;
        let name = snapshot.meta.snapshot_id.clone();
        let sending = snapshot_transfer::send(
            links.network(),
            links.blocking,
            peer,
            vote,
            &name,
            &snapshot.snapshot,
        );

        let sent = tokio::select! {
            biased;
            closed = cancel => return Err(StreamingError::Closed(closed)),
            sent = sending => sent,
        };

        match sent {
            Ok(vote) => Ok(SnapshotResponse { vote }),
            Err(snapshot_transfer::Error::Stalled) => {
                let timeout = self.timeout(RPCTypes::InstallSnapshot, option.hard_ttl());
                Err(StreamingError::Timeout(timeout))
            }
            Err(error) => {
                tracing::warn!(
                    member = self.target,
                    snapshot = name,
                    %error,
                    "could not send a snapshot to a coordinator"
                );
                Err(StreamingError::Unreachable(Unreachable::new(&error)))
            }
        }
    }

    fn backoff(&self) -> Backoff {
        let last = RETRY_DELAYS_MS[RETRY_DELAYS_MS.len() - 1];
        let delays = RETRY_DELAYS_MS.into_iter().chain(std::iter::repeat(last));
        Backoff::new(delays.map(Duration::from_millis))
    }
}

//! Raft over libp2p: how this member reaches the others.
//!
//! Links and streams run on the `lote-raft` runtime, which never blocks on a disk; the libp2p swarm
//! has its own tasks. The network gets the members' addresses from Raft's membership.
//!
//! openraft assumes a fast link in two ways, which this module makes up for:
//!
//! * It abandons an append after one heartbeat interval, and asks for the same entries again. The
//!   connection then waits for the answer to the first request ([`AppendInFlight`]).
//! * It sends no heartbeat while entries or a snapshot are on their way, so the follower would
//!   stand for election and unseat the leader. The connection sends them instead.

use super::append_limit::AppendLimit;
use super::forward::{EngineRequest, EngineResponse};
use super::request_stream::{LinkError, PeerLink, PendingAnswer};
use super::snapshot_transfer;
use super::wire::{EncodedAppend, RaftRequest, RaftResponse};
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
use openraft::{AnyError, LogId, OptionalSend, Snapshot, Vote};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

pub const HEARTBEAT_INTERVAL_MS: u64 = 250;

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
    /// Log entries have a stream of their own, so that heartbeats and votes can overtake them.
    entries: Mutex<BTreeMap<PeerId, RaftLink>>,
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
            entries: Mutex::default(),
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

    fn entries(&self, peer: PeerId) -> RaftLink {
        let start = || PeerLink::start(self.network.clone(), peer, Protocol::Raft);
        self.entries.lock().entry(peer).or_insert_with(start).clone()
    }

    /// Sends heartbeats to a follower until the future is dropped. The answers do not matter,
    /// because the transfer that they accompany gets one too.
    async fn send_heartbeats(&self, peer: PeerId, vote: Vote<MemberId>) -> Infallible {
        let link = self.raft(peer);
        loop {
            let _unanswered = link.send(RaftRequest::heartbeat(vote)).await;
            tokio::time::sleep(Duration::from_millis(HEARTBEAT_INTERVAL_MS)).await;
        }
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
        self.entries.lock().retain(|peer, _| peers.contains(peer));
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
    in_flight: Option<AppendInFlight>,
    append_limit: AppendLimit,
}

/// Entries that were sent and not answered yet. The answer is valid however late it comes: it only
/// reports what the follower's log held. Reads and leases confirm the leader with empty appends,
/// which never take an earlier request's answer.
#[derive(Debug)]
struct AppendInFlight {
    vote: Vote<MemberId>,
    previous: Option<LogId<MemberId>>,
    last: Option<LogId<MemberId>>,
    bytes: usize,
    sent_at: Instant,
    answer: PendingAnswer<RaftResponse>,
}

impl AppendInFlight {
    /// Whether `request` begins with the same entries.
    fn is_repeated_by<C: RaftTypes>(&self, request: &AppendEntriesRequest<C>) -> bool {
        self.vote == request.vote
            && self.previous == request.prev_log_id
            && self.last <= last_log_id(request)
    }
}

/// The request's last entry; without entries, the one that it follows.
fn last_log_id<C: RaftTypes>(request: &AppendEntriesRequest<C>) -> Option<LogId<MemberId>> {
    request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id)
}

impl<C: RaftTypes> RaftNetworkFactory<C> for RaftTransport {
    type Network = RaftConnection;

    async fn new_client(&mut self, target: MemberId, member: &RaftMember) -> RaftConnection {
        RaftConnection {
            route: self.links.clone().zip(parse_peer_id(member)),
            target,
            me: self.me,
            in_flight: None,
            append_limit: AppendLimit::default(),
        }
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
        match tokio::time::timeout(option.hard_ttl(), link.call(request)).await {
            Ok(answer) => self.check_answer(answer).map_err(RPCError::Unreachable),
            Err(_) => Err(RPCError::Timeout(self.timeout(action, option.hard_ttl()))),
        }
    }

    /// Sends the first entries of `request`, unless they are on their way already. Returns the
    /// answer, and the last entry that it covers. openraft drops this future at its timeout.
    async fn send_entries<C: RaftTypes>(
        &mut self,
        request: AppendEntriesRequest<C>,
    ) -> Result<(RaftResponse, Option<LogId<MemberId>>), RpcError> {
        let (links, peer) = self.route().map_err(RPCError::Unreachable)?;
        let links = Arc::clone(links);
        let vote = request.vote;

        let earlier = self.in_flight.take().filter(|append| append.is_repeated_by(&request));
        let is_overdue = earlier.is_some();
        let append = match earlier {
            Some(append) => append,
            None => {
                let previous = request.prev_log_id;
                let EncodedAppend { message, last, bytes } =
                    self.encode(request).map_err(RPCError::Network)?;
                let answer = links.entries(peer).send(message).await;
                AppendInFlight { vote, previous, last, bytes, sent_at: Instant::now(), answer }
            }
        };

        let append = self.in_flight.insert(append);
        let answer = tokio::select! {
            biased;
            answer = append.answer.wait() => answer,
            never = links.send_heartbeats(peer, vote), if is_overdue => match never {},
        };

        match &answer {
            Ok(_) => self.append_limit.on_answer(append.bytes, append.sent_at.elapsed()),
            // The member may return on a slower link.
            Err(_) => self.append_limit = AppendLimit::default(),
        }
        let last = append.last;
        self.in_flight = None;
        Ok((self.check_answer(answer).map_err(RPCError::Unreachable)?, last))
    }

    fn encode<C: RaftTypes>(
        &self,
        request: AppendEntriesRequest<C>,
    ) -> Result<EncodedAppend, NetworkError> {
        RaftRequest::append(request, self.append_limit.bytes())
            .map_err(|error| NetworkError::new(&AnyError::error(error)))
    }

    /// Reports a member that refuses a request as unreachable too, because openraft retries any
    /// other failure without a pause.
    fn check_answer(
        &self,
        answer: Result<RaftResponse, LinkError>,
    ) -> Result<RaftResponse, Unreachable> {
        let (links, peer) = self.route()?;
        links.log_reachability(peer, self.target, answer.as_ref().err());

        match answer {
            Ok(RaftResponse::Refused(reason)) => {
                let reason = format!("member {} refused the request: {reason}", self.target);
                Err(Unreachable::new(&AnyError::error(reason)))
            }
            Ok(answer) => Ok(answer),
            Err(unanswered) => Err(Unreachable::new(&unanswered)),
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
        let last_requested = last_log_id(&request);

        let (answer, last_sent) = if request.entries.is_empty() {
            let append = self.encode(request).map_err(RPCError::Network)?;
            (self.call(append.message, RPCTypes::AppendEntries, &option).await?, append.last)
        } else {
            self.send_entries(request).await?
        };

        match answer {
            RaftResponse::Appended => {
                let confirmed = last_sent.as_ref().map(openraft_types::to_entry_id);
                self.record_confirmed(DurablePosition::new(vote, confirmed));
                if last_sent == last_requested {
                    Ok(AppendEntriesResponse::Success)
                } else {
                    Ok(AppendEntriesResponse::PartialSuccess(last_sent))
                }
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
            never = links.send_heartbeats(peer, vote) => match never {},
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

//! The session with the leader: finds the leader, shakes hands, then carries messages,
//! acknowledgements, pings and leases until the stream breaks, and reconnects.
//! [`crate::session::leader_search`] chooses which coordinator to try.
//!
//! One task runs the session, and restarts with the host's actors. It makes no decisions about
//! nodes: it forwards handshakes and messages to the host in order, through a bounded channel.
//! Renewed lease deadlines go directly to the keeper. The task waits neither for a disk nor, while
//! it has a lease to keep, for the actors (`stand_in`).

pub mod coordinators;
mod host_view;
pub mod leader_search;
pub mod outbox;
pub mod saved_ends;
mod stand_in;
mod unacknowledged_ends;

use crate::machine::clock::HostClock;
use crate::session::coordinators::KnownCoordinators;
use crate::session::leader_search::{LeaderSearch, NextDial};
use crate::session::outbox::{Acknowledged, HostOutbox};
use crate::session::saved_ends::EndStore;
use crate::session::stand_in::{Introduction, StandIn};
use crate::transfer::cluster_store::StorageEndpoints;
use lote_keeper::sys::boottime_ms;
use lote_shared::disk_monitor::DiskMonitor;
use lote_shared::network::{
    Multiaddr, Network, OpenError, PeerId, PeerStream, PeerStreamError, Protocol, ReceiveHalf,
    SendHalf,
};
use lote_types::protocol::host::{
    EndsRecorded, Greeting, Hello, HelloResponse, HostMessage, LeaderMessage, LeaderRedirect,
    LeaseRenewal, OLDEST_PROTOCOL, SessionFrame, Welcome,
};
use lote_types::protocol::session;
use lote_types::protocol::session::LeaseClock;
use parking_lot::Mutex;
use rand::Rng;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc, oneshot};
use tracing::Instrument;

/// The time limit for reaching a coordinator before the next is tried; it applies only if there are
/// several.
const OPEN_TIMEOUT: Duration = Duration::from_secs(1);
const FRAME_BATCH_MAX: usize = 64;
/// The host logs a warning if no coordinator has accepted it for this many milliseconds.
const NO_SESSION_WARNING_MS: u64 = 30_000;
/// A host that is refused asks again several times a second, but logs that only this often.
const REFUSAL_LOG_INTERVAL_MS: u64 = 600_000;

/// A coordinator and where it may be reached.
pub type Coordinator = (PeerId, Vec<Multiaddr>);

/// An event from the session to the host; events arrive in order.
#[derive(Debug)]
pub enum SessionEvent {
    /// A stream is open, and the session needs the host's `Hello` message, which lists the host's
    /// attempts.
    NeedHello(oneshot::Sender<Hello>),
    Welcome {
        welcome: Box<Welcome>,
        restarted: bool,
    },
    Message(LeaderMessage),
    Acknowledged(Acknowledged),
    /// A coordinator has refused this host, for example after the host's removal. The host's tasks
    /// run elsewhere, or soon will.
    Refused,
    Disconnected,
}

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Stream(#[from] PeerStreamError),
    #[error("the leader violated the session protocol: {0}")]
    Session(#[from] session::Error),
    #[error("the coordinator closed the connection")]
    Closed,
    #[error("the handshake with the coordinator timed out after {0} ms")]
    HandshakeTimeout(u64),
    #[error("the leader did not renew this worker's lease in time")]
    LeaseTimeout,
    #[error("this coordinator is not the leader (term {}, leader {:?})", .0.term, .0.leader)]
    NotLeader(LeaderRedirect),
    #[error("the leader refused this host: {0}")]
    Refused(String),
    #[error("the leader's build is too old for this worker; upgrade the coordinators")]
    LeaderTooOld,
    #[error("the worker was blocked, probably by its disk, and has to catch up with the leader")]
    HostWasBlocked,
    #[error("the worker has stopped")]
    HostGone,
}

pub struct SessionTask {
    pub network: Network,
    pub coordinators: KnownCoordinators,
    pub outgoing: HostOutbox,
    pub clock: HostClock,
    /// Called at each lease renewal with the lease's deadline (boot clock) and duration, in
    /// milliseconds.
    pub on_lease: Box<dyn Fn(u64, u64) + Send + Sync>,
    pub events: mpsc::Sender<SessionEvent>,
    pub lease: Arc<Mutex<LeaseClock>>,
    pub home: StorageEndpoints,
    /// `None` for a host that runs no processes, and so has no results to store.
    pub folders: Option<Arc<crate::snapshots::SnapshotStore>>,
}

/// What the session's task keeps from one session to the next.
struct SessionContext {
    stand_in: StandIn,
    /// Runs the work that may wait for the disk.
    host_runtime: Handle,
}

/// What the reading and the writing half of an open session share.
struct OpenSession<'a> {
    leader: PeerId,
    lease_ms: u64,
    /// Whether the session began with the host's own `Hello`. Otherwise the host gets no messages.
    is_known_to_host: bool,
    stand_in: &'a StandIn,
    signals: WriterSignals,
}

impl SessionTask {
    /// Connects to the leader, and reconnects, until the worker shuts down.
    pub async fn run(self) {
        let context =
            SessionContext { stand_in: StandIn::default(), host_runtime: Handle::current() };
        self.keep_connected(context).await
    }

    /// Like [`SessionTask::run`], for a host whose actors run on another runtime and use `disk`.
    pub(crate) async fn run_beside(self, host_runtime: Handle, disk: DiskMonitor) {
        let stand_in = StandIn { disk: Some(disk), ..StandIn::default() };
        self.keep_connected(SessionContext { stand_in, host_runtime }).await
    }

    async fn keep_connected(self, context: SessionContext) {
        let mut search = LeaderSearch::default();
        // Since when no coordinator has accepted the host; `None` once the warning was logged.
        let mut no_session_since_ms = Some(boottime_ms());
        let mut next_refusal_log_ms = 0;
        loop {
            search.set_coordinators(&self.coordinators.peers());
            // There is always a coordinator to try, because an update with an empty list of
            // coordinators removes none.
            let Some(dial) = search.next() else { return };
            if dial.pause_ms > 0 {
                let jittered_ms =
                    rand::rng().random_range(dial.pause_ms / 2..=dial.pause_ms * 3 / 2);
                tokio::time::sleep(Duration::from_millis(jittered_ms)).await;
            }

            let peer = dial.peer;
            let mut welcomed = false;
            let span = tracing::error_span!(target: "lote_span", "session", coordinator = %peer);
            let session = self.run_session(&context, dial, &mut welcomed);
            let error = match session.instrument(span).await {
                Err(Error::HostGone) => return,
                Err(error) => error,
                Ok(()) => Error::Closed,
            };

            match &error {
                Error::NotLeader(_) => {
                    tracing::debug!(%peer, %error, "coordinator does not lead; trying another")
                }
                Error::Refused(_) | Error::Open(OpenError::Removed) => {
                    if self.events.send(SessionEvent::Refused).await.is_err() {
                        return;
                    }
                    if boottime_ms() >= next_refusal_log_ms {
                        next_refusal_log_ms = boottime_ms() + REFUSAL_LOG_INTERVAL_MS;
                        tracing::error!(
                            %peer,
                            %error,
                            "the cluster does not accept this worker; if the worker has been \
                             removed, join it again with a new token"
                        );
                    }
                }
                _ => {
                    tracing::info!(
                        %peer,
                        %error,
                        "this worker has no session with the coordinator; trying to connect again"
                    )
                }
            }

            if matches!(error, Error::Session(_)) {
                self.outgoing.give_up();
            }

            if !welcomed
                && no_session_since_ms
                    .is_some_and(|since| boottime_ms() >= since + NO_SESSION_WARNING_MS)
            {
                no_session_since_ms = None;
                tracing::warn!(
                    %peer, %error,
                    "no coordinator accepts this host; retrying. If a coordinator's address has \
                     changed, the worker finds the new one within a minute, by multicast or by \
                     host name, unless --no-discover is set. If that fails, or if `lote host list` \
                     no longer shows this host, restart the worker once with --join and a new \
                     token, and keep the same data folder"
                );
            }

            if welcomed {
                next_refusal_log_ms = 0;
                no_session_since_ms = Some(boottime_ms());
                search.set_coordinators(&self.coordinators.peers());
                search.welcomed(peer);
                search.session_ended();
                if matches!(error, Error::LeaseTimeout) {
                    search.fell_silent(peer);
                }
                if self.events.send(SessionEvent::Disconnected).await.is_err() {
                    return;
                }
            } else if let Error::NotLeader(redirect) = error {
                self.coordinators.add_hints(&redirect.coordinators);
                search.set_coordinators(&self.coordinators.peers());
                search.redirected(peer, redirect.leader.and_then(|leader| leader.parse().ok()));
            } else if let Error::HandshakeTimeout(_) = error {
                search.slow(peer);
            } else {
                search.failed(peer);
            }
        }
    }

    async fn open(&self, peer: PeerId) -> Result<PeerStream, Error> {
        let open = self.network.open(peer, Protocol::Session);
        if self.coordinators.peers().len() < 2 {
            return Ok(open.await?);
        }

        let opened = tokio::time::timeout(OPEN_TIMEOUT, open).await;
        Ok(opened.unwrap_or(Err(OpenError::Timeout))?)
    }

    async fn send_event(&self, event: SessionEvent) -> Result<(), Error> {
        self.events.send(event).await.map_err(|_| Error::HostGone)
    }

    async fn run_session(
        &self,
        SessionContext { stand_in, host_runtime }: &SessionContext,
        NextDial { peer, patience_ms: timeout_ms, .. }: NextDial<PeerId>,
        welcomed: &mut bool,
    ) -> Result<(), Error> {
        let mut stream = self.open(peer).await?;
        if let Some(storing) = self.folders.as_ref().and_then(|folders| folders.work_before_hello())
        {
            // The coordinator is reachable now, but would not keep an idle stream.
            drop(stream);
            self.home.introduce(peer, self.coordinators.peers());
            host_runtime.spawn(storing).await.map_err(|_| Error::HostGone)?;
            stream = self.open(peer).await?;
        }

        let (mut send, mut receive) = stream.split();
        let outgoing = &self.outgoing;

        send.send(&outgoing.offer()).await?;
        let resume = match receive_handshake(&mut receive, timeout_ms).await? {
            Greeting::Leads(resume) => resume,
            Greeting::Elsewhere(redirect) => return Err(Error::NotLeader(redirect)),
        };
        let (restarted, acknowledged) = outgoing.on_answer(resume)?;
        self.acknowledge(stand_in, acknowledged).await?;

        // This reads the disk, and would find nothing new a second time.
        let is_first_hello = !stand_in.view.lock().has_hello();
        if is_first_hello {
            self.send_saved_ends(peer, timeout_ms).await?;
        }

        let Introduction { hello, late_answer } = self.introduce_host(stand_in).await?;
        let sent_ms = boottime_ms();
        self.lease.lock().asked(sent_ms);
        send.send(&hello).await?;
        let mut welcome = match receive_handshake(&mut receive, timeout_ms).await? {
            HelloResponse::Welcome(welcome) if welcome.protocol >= OLDEST_PROTOCOL => welcome,
            HelloResponse::Welcome(_) | HelloResponse::Retired => return Err(Error::LeaderTooOld),
            HelloResponse::Refused(reason) => return Err(Error::Refused(reason)),
        };
        outgoing.set_welcomed();

        self.coordinators.update_without_waiting(peer, &std::mem::take(&mut welcome.members));
        self.home.set(peer, std::mem::take(&mut welcome.storage_endpoints));
        self.home.set_coordinators(self.coordinators.peers());

        let lease_ms = welcome.lease_ms;
        // The leader's lease timer starts at the host's `Hello` message, so the host can safely
        // start its first lease from that time too.
        self.renew_lease(&LeaseRenewal { sent_ms, lease_ms, now: welcome.now });
        *welcomed = true;
        let is_known_to_host = late_answer.is_none();
        if is_known_to_host {
            self.send_event(SessionEvent::Welcome { welcome, restarted }).await?;
        }

        let level = AtomicU64::new(outgoing.received());
        let signals = WriterSignals {
            ack_level: level,
            ack_wanted: Notify::new(),
            ping_wanted: Notify::new(),
        };
        let session = OpenSession { leader: peer, lease_ms, is_known_to_host, stand_in, signals };
        tokio::select! {
            result = self.read_loop(&session, &mut receive) => result,
            result = self.write_loop(&session, &mut send) => result,
            result = self.cover_for_host(stand_in, late_answer) => result,
        }
    }

    async fn acknowledge(&self, stand_in: &StandIn, ends: Acknowledged) -> Result<(), Error> {
        stand_in.view.lock().on_acknowledged(&ends);
        self.send_event(SessionEvent::Acknowledged(ends)).await
    }

    /// Tells the leader which attempts ended before this machine restarted. This must come before
    /// `Hello`, whose new boot id makes the leader run all other attempts again.
    async fn send_saved_ends(&self, leader: PeerId, timeout_ms: u64) -> Result<(), Error> {
        let Some(store) = self.outgoing.end_store() else { return Ok(()) };

        for (file, ends) in store.of_earlier_boots().await {
            let (mut send, mut receive) = self.network.open(leader, Protocol::Ends).await?.split();
            send.send(&ends).await?;
            let EndsRecorded = receive_handshake(&mut receive, timeout_ms).await?;
            EndStore::remove(file).await;
        }
        Ok(())
    }

    fn renew_lease(&self, lease: &LeaseRenewal) {
        self.clock.sync_to_leader(lease.now);
        let mut clock = self.lease.lock();
        if clock.renewed(lease)
            && let Some(deadline_ms) = clock.deadline_ms()
        {
            (self.on_lease)(deadline_ms, lease.lease_ms);
        }
    }

    async fn read_loop(
        &self,
        session: &OpenSession<'_>,
        receive: &mut ReceiveHalf,
    ) -> Result<(), Error> {
        let &OpenSession { leader, lease_ms, stand_in, ref signals, .. } = session;
        loop {
            let timeout_ms = self.lease.lock().renewal_timeout_ms(boottime_ms(), lease_ms);
            let frame = tokio::time::timeout(
                Duration::from_millis(timeout_ms),
                receive.receive::<SessionFrame<LeaderMessage>>(),
            );
            let frame = frame.await.map_err(|_| Error::LeaseTimeout)??.ok_or(Error::Closed)?;

            match frame {
                SessionFrame::Message { number, message } => {
                    let (is_new, level) = self.outgoing.on_message(number)?;
                    match message {
                        LeaderMessage::Members { members, storage_endpoints } => {
                            self.coordinators.update_without_waiting(leader, &members);
                            self.home.set(leader, storage_endpoints);
                            self.home.set_coordinators(self.coordinators.peers());
                        }
                        LeaderMessage::AgeTime(time) => self.clock.set_age_time(time),
                        message if is_new && session.is_known_to_host => {
                            stand_in.view.lock().on_forwarded(&message);
                            self.send_event(SessionEvent::Message(message)).await?
                        }
                        _ => {}
                    }

                    if let Some(level) = level {
                        signals.ack_level.fetch_max(level, Ordering::Relaxed);
                        signals.ack_wanted.notify_one();
                    }
                }
                SessionFrame::Ack { up_to } => {
                    let acknowledged = self.outgoing.on_ack(up_to)?;
                    if !acknowledged.is_empty() {
                        self.acknowledge(stand_in, acknowledged).await?;
                    }
                }
                SessionFrame::Lease(lease) => self.renew_lease(&lease),
                SessionFrame::Ping { .. } => signals.ping_wanted.notify_one(),
            }
        }
    }

    async fn ping(&self, send: &mut SendHalf) -> Result<(), Error> {
        let sent_ms = boottime_ms();
        self.lease.lock().asked(sent_ms);
        Ok(send.send(&SessionFrame::<HostMessage>::Ping { sent_ms }).await?)
    }

    async fn write_loop(
        &self,
        session: &OpenSession<'_>,
        send: &mut SendHalf,
    ) -> Result<(), Error> {
        let &OpenSession { lease_ms, stand_in, ref signals, .. } = session;
        let mut pings =
            tokio::time::interval(Duration::from_millis(LeaseClock::ping_interval_ms(lease_ms)));
        pings.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut pending_acks = session::DelayedAcks::default();

        loop {
            let frames = self.outgoing.take(FRAME_BATCH_MAX);
            if !frames.is_empty() {
                for frame in frames {
                    if let SessionFrame::Message { message, .. } = &frame {
                        stand_in.view.lock().on_sent(message);
                    }
                    send.send(&frame).await?;
                }
                continue;
            }

            let now_ms = boottime_ms();
            pending_acks.mark_durable(now_ms, signals.ack_level.load(Ordering::Relaxed));
            if let Some(up_to) = pending_acks.take(now_ms) {
                send.send(&SessionFrame::<HostMessage>::Ack { up_to }).await?;
                continue;
            }

            let ack_in_ms = pending_acks.due_ms().map(|due_ms| due_ms.saturating_sub(now_ms));
            tokio::select! {
                () = self.outgoing.pushed() => {}
                () = signals.ack_wanted.notified() => {}
                _ = pings.tick() => self.ping(send).await?,
                () = signals.ping_wanted.notified() => self.ping(send).await?,
                () = tokio::time::sleep(Duration::from_millis(ack_in_ms.unwrap_or(0))),
                    if ack_in_ms.is_some() => {}
            }
        }
    }
}

/// Requests from the reading half of the session to the writing half.
struct WriterSignals {
    /// The message number up to which to acknowledge.
    ack_level: AtomicU64,
    ack_wanted: Notify,
    /// Notified when the leader asks for a ping.
    ping_wanted: Notify,
}

/// Receives the next part of the handshake, waiting at most `timeout_ms`.
async fn receive_handshake<T: DeserializeOwned>(
    receive: &mut ReceiveHalf,
    timeout_ms: u64,
) -> Result<T, Error> {
    let result = tokio::time::timeout(Duration::from_millis(timeout_ms), receive.receive()).await;
    result.map_err(|_| Error::HandshakeTimeout(timeout_ms))??.ok_or(Error::Closed)
}

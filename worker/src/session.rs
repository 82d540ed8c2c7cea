//! The session with the leader: finds the leader, shakes hands, then carries messages,
//! acknowledgements, pings and leases until the stream breaks, and reconnects.
//! [`crate::session::search`] chooses which coordinator to try.
//!
//! One task runs the session, and restarts with the host's actors. It makes no decisions about
//! nodes: it forwards handshakes and messages to the host in order, through a bounded channel.
//! Renewed lease deadlines go directly to the keeper.

pub mod coordinators;
pub mod outgoing;
pub mod search;

use crate::machine::clock::Clock;
use crate::session::coordinators::Coordinators;
use crate::session::outgoing::{Acknowledged, LeaderBuild, Outgoing};
use crate::session::search::{Search, Try};
use crate::transfer::own::Home;
use lote_keeper::sys::boottime_ms;
use lote_shared::network::{
    Multiaddr, Network, OpenError, PeerId, Protocol, ReceiveHalf, SendHalf, Stream, StreamError,
};
use lote_types::protocol::host::{
    Answer, Frame, Greeting, Hello, HostMessage, LeaderMessage, LeaderRedirect, Lease, Welcome,
};
use lote_types::protocol::session;
use lote_types::protocol::session::LeaseClock;
use lote_types::versions::host as released;
use parking_lot::Mutex;
use rand::Rng;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, mpsc, oneshot};

/// The time limit for reaching a coordinator before the next is tried; it applies only if there are
/// several.
const OPEN_WITHIN: Duration = Duration::from_secs(1);
const FRAMES_AT_ONCE: usize = 64;
/// The host logs a warning if no coordinator has accepted it for this many milliseconds.
const ALONE_AFTER_MS: u64 = 30_000;

/// A coordinator and where it may be reached.
pub type Coordinator = (PeerId, Vec<Multiaddr>);

/// An event from the session to the host; events arrive in order.
#[derive(Debug)]
pub enum FromSession {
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
    Stream(#[from] StreamError),
    #[error("the leader broke the rules of the session: {0}")]
    Session(#[from] session::Error),
    #[error("the coordinator closed the stream")]
    Closed,
    #[error("the coordinator did not go on with the handshake for {0} ms")]
    Slow(u64),
    #[error("the leader has not renewed the lease for too long")]
    Silence,
    #[error("this coordinator does not lead (term {}, leader {:?})", .0.term, .0.leader)]
    Elsewhere(LeaderRedirect),
    #[error("the leader refuses this host: {0}")]
    Refused(String),
    #[error("the leader is of an older build, which cannot read a waiting message")]
    Unsendable,
    #[error("the host is gone")]
    HostGone,
}

pub struct SessionTask {
    pub network: Network,
    pub coordinators: Coordinators,
    pub outgoing: Outgoing,
    pub clock: Clock,
    /// Called at each lease renewal with the lease's deadline (boot clock) and duration, in
    /// milliseconds.
    pub on_lease: Box<dyn Fn(u64, u64) + Send + Sync>,
    pub events: mpsc::Sender<FromSession>,
    pub lease: Arc<Mutex<LeaseClock>>,
    pub home: Home,
    /// `None` for a host that runs no processes, and so has no results to store.
    pub folders: Option<Arc<crate::folders::Folders>>,
}

impl SessionTask {
    /// Connects to the leader, and reconnects, until the worker shuts down.
    pub async fn run(self) {
        let mut search = Search::default();
        // Since when no coordinator has accepted the host; `None` once the warning was logged.
        let mut alone_since_ms = Some(boottime_ms());
        loop {
            search.set_coordinators(&self.coordinators.peers());
            // There is always a coordinator to try, because an update with an empty list of
            // coordinators removes none.
            let Some(next) = search.next() else { return };
            if next.pause_ms > 0 {
                let jittered_ms =
                    rand::rng().random_range(next.pause_ms / 2..=next.pause_ms * 3 / 2);
                tokio::time::sleep(Duration::from_millis(jittered_ms)).await;
            }

            let peer = next.peer;
            let mut welcomed = false;
            let error = match self.converse(next, &mut welcomed).await {
                Err(Error::HostGone) => return,
                Err(error) => error,
                Ok(()) => Error::Closed,
            };

            match &error {
                Error::Elsewhere(_) => {
                    tracing::debug!(%peer, %error, "coordinator does not lead; trying another")
                }
                Error::Refused(_) | Error::Open(OpenError::Removed) => {
                    if self.events.send(FromSession::Refused).await.is_err() {
                        return;
                    }
                    tracing::error!(%peer, %error, "no session: the leader refused this host; retrying")
                }
                _ => tracing::info!(%peer, %error, "no session with the coordinator; retrying"),
            }

            if matches!(error, Error::Session(_) | Error::Unsendable) {
                self.outgoing.give_up();
            }

            if !welcomed
                && alone_since_ms.is_some_and(|since| boottime_ms() >= since + ALONE_AFTER_MS)
            {
                alone_since_ms = None;
                tracing::warn!(
                    %peer, %error,
                    "no coordinator accepts this host; retrying. If the coordinators' addresses changed, or `lote host list` no longer shows \
                     this host, restart the worker once with --join, a new token and the same data folder"
                );
            }

            if welcomed {
                alone_since_ms = Some(boottime_ms());
                search.set_coordinators(&self.coordinators.peers());
                search.welcomed(peer);
                search.session_ended();
                if matches!(error, Error::Silence) {
                    search.fell_silent(peer);
                }
                if self.events.send(FromSession::Disconnected).await.is_err() {
                    return;
                }
            } else if let Error::Elsewhere(directions) = error {
                self.coordinators.heard(&directions.coordinators);
                search.set_coordinators(&self.coordinators.peers());
                search.redirected(peer, directions.leader.and_then(|leader| leader.parse().ok()));
            } else if let Error::Slow(_) = error {
                search.slow(peer);
            } else {
                search.failed(peer);
            }
        }
    }

    async fn open(&self, peer: PeerId) -> Result<Stream, Error> {
        let open = self.network.open(peer, Protocol::Session);
        if self.coordinators.peers().len() < 2 {
            return Ok(open.await?);
        }

        let opened = tokio::time::timeout(OPEN_WITHIN, open).await;
        Ok(opened.unwrap_or(Err(OpenError::Timeout))?)
    }

    async fn tell(&self, event: FromSession) -> Result<(), Error> {
        self.events.send(event).await.map_err(|_| Error::HostGone)
    }

    async fn converse(
        &self,
        Try { peer, patience_ms, .. }: Try<PeerId>,
        welcomed: &mut bool,
    ) -> Result<(), Error> {
        let mut stream = self.open(peer).await?;
        if let Some(storing) = self.folders.as_ref().and_then(|folders| folders.work_before_hello())
        {
            // The coordinator is reachable now, but would not keep an idle stream.
            drop(stream);
            self.home.introduce(peer, self.coordinators.peers());
            storing.await;
            stream = self.open(peer).await?;
        }

        let (mut send, mut receive) = stream.split();
        let outgoing = &self.outgoing;

        send.send(&outgoing.offer()).await?;
        let resume = match answer(&mut receive, patience_ms).await? {
            Greeting::Leads(resume) => resume,
            Greeting::Elsewhere(directions) => return Err(Error::Elsewhere(directions)),
        };
        let (restarted, acknowledged) = outgoing.on_answer(resume)?;
        self.tell(FromSession::Acknowledged(acknowledged)).await?;

        let (reply, hello) = oneshot::channel();
        self.tell(FromSession::NeedHello(reply)).await?;
        let hello = hello.await.map_err(|_| Error::HostGone)?;
        let sent_ms = boottime_ms();
        self.lease.lock().asked(sent_ms);
        send.send(&hello).await?;
        let mut welcome = match answer(&mut receive, patience_ms).await? {
            Answer::Welcome(welcome) => welcome,
            Answer::WelcomeReleased(welcome) => Box::new(Welcome::from(*welcome)),
            Answer::Refused(why) => return Err(Error::Refused(why)),
        };

        let is_released = welcome.protocol == 0;
        outgoing.set_leader(if is_released {
            LeaderBuild::Released { knows_failures: false }
        } else {
            LeaderBuild::Current { protocol: welcome.protocol }
        });

        self.coordinators.told(peer, &std::mem::take(&mut welcome.members));
        self.home.set(peer, std::mem::take(&mut welcome.storage_endpoints));
        self.home.set_coordinators(self.coordinators.peers());

        let lease_ms = welcome.lease_ms;
        // The leader's lease timer starts at the host's `Hello` message, so the host can safely
        // start its first lease from that time too.
        self.renew(&Lease { sent_ms, lease_ms, now: welcome.now });
        *welcomed = true;
        self.tell(FromSession::Welcome { welcome, restarted }).await?;

        let level = AtomicU64::new(outgoing.received());
        let acks = Acks { level, wake: Notify::new(), asked: Notify::new() };
        tokio::select! {
            ended = self.read(peer, &mut receive, &acks, lease_ms, is_released) => ended,
            ended = self.write(&mut send, &acks, lease_ms, is_released) => ended,
        }
    }

    fn renew(&self, lease: &Lease) {
        self.clock.heard(lease.now);
        let mut clock = self.lease.lock();
        if clock.renewed(lease)
            && let Some(at_ms) = clock.deadline_ms()
        {
            (self.on_lease)(at_ms, lease.lease_ms);
        }
    }

    async fn read(
        &self,
        peer: PeerId,
        receive: &mut ReceiveHalf,
        acks: &Acks,
        lease_ms: u64,
        is_released: bool,
    ) -> Result<(), Error> {
        loop {
            let patience_ms = self.lease.lock().patience(boottime_ms(), lease_ms);
            let frame = tokio::time::timeout(
                Duration::from_millis(patience_ms),
                self.receive(receive, is_released),
            );
            let frame = frame.await.map_err(|_| Error::Silence)??.ok_or(Error::Closed)?;

            match frame {
                Frame::Message { number, message } => {
                    let (new, level) = self.outgoing.on_message(number)?;
                    match message {
                        Some(LeaderMessage::Members { members, storage_endpoints }) => {
                            self.coordinators.told(peer, &members);
                            self.home.set(peer, storage_endpoints);
                            self.home.set_coordinators(self.coordinators.peers());
                        }
                        Some(message) if new => self.tell(FromSession::Message(message)).await?,
                        _ => {}
                    }

                    if let Some(level) = level {
                        acks.level.fetch_max(level, Ordering::Relaxed);
                        acks.wake.notify_one();
                    }
                }
                Frame::Ack { up_to } => {
                    let acknowledged = self.outgoing.on_ack(up_to)?;
                    if !acknowledged.is_empty() {
                        self.tell(FromSession::Acknowledged(acknowledged)).await?;
                    }
                }
                Frame::Lease(lease) => self.renew(&lease),
                Frame::Ping { .. } => acks.asked.notify_one(),
            }
        }
    }

    /// Receives the next frame. Its message is `None` if it was only an older leader's request for
    /// attempt details.
    async fn receive(
        &self,
        receive: &mut ReceiveHalf,
        is_released: bool,
    ) -> Result<Option<Frame<Option<LeaderMessage>>>, StreamError> {
        if !is_released {
            return Ok(receive
                .receive::<Frame<LeaderMessage>>()
                .await?
                .map(|frame| frame.map(Some)));
        }

        let frame = receive.receive::<Frame<released::LeaderMessage>>().await?;
        if let Some(Frame::Message { message: released::LeaderMessage::TellFailures, .. }) = frame {
            self.outgoing.set_leader(LeaderBuild::Released { knows_failures: true });
        }
        Ok(frame.map(|frame| frame.map(released::LeaderMessage::into_today)))
    }

    async fn ping(&self, send: &mut SendHalf) -> Result<(), Error> {
        let sent_ms = boottime_ms();
        self.lease.lock().asked(sent_ms);
        Ok(send.send(&Frame::<HostMessage>::Ping { sent_ms }).await?)
    }

    async fn write(
        &self,
        send: &mut SendHalf,
        acks: &Acks,
        lease_ms: u64,
        is_released: bool,
    ) -> Result<(), Error> {
        let mut pings =
            tokio::time::interval(Duration::from_millis(LeaseClock::ping_interval_ms(lease_ms)));
        pings.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut gathered = session::Acks::default();

        loop {
            let frames = self.outgoing.take(FRAMES_AT_ONCE);
            if !frames.is_empty() {
                for frame in frames {
                    if is_released {
                        send.send(&to_released(frame).ok_or(Error::Unsendable)?).await?
                    } else {
                        send.send(&frame).await?
                    }
                }
                continue;
            }

            let now_ms = boottime_ms();
            gathered.rose(now_ms, acks.level.load(Ordering::Relaxed));
            if let Some(up_to) = gathered.take(now_ms) {
                send.send(&Frame::<HostMessage>::Ack { up_to }).await?;
                continue;
            }

            let ack_in_ms = gathered.due_ms().map(|due_ms| due_ms.saturating_sub(now_ms));
            tokio::select! {
                () = self.outgoing.pushed() => {}
                () = acks.wake.notified() => {}
                _ = pings.tick() => self.ping(send).await?,
                () = acks.asked.notified() => self.ping(send).await?,
                () = tokio::time::sleep(Duration::from_millis(ack_in_ms.unwrap_or(0))), if ack_in_ms.is_some() => {}
            }
        }
    }
}

/// Converts a frame for a leader of an older release. [`Outgoing::push`] has already split the
/// message, so one old message results.
fn to_released(frame: Frame<HostMessage>) -> Option<Frame<released::HostMessage>> {
    let Frame::Message { number, message } = frame else { return None };
    let message = released::HostMessage::for_leader(message, true).pop()?;
    Some(Frame::Message { number, message })
}

/// Requests from the reading half of the session to the writing half.
struct Acks {
    /// The message number up to which to acknowledge.
    level: AtomicU64,
    wake: Notify,
    /// Notified when the leader asks for a ping.
    asked: Notify,
}

/// Receives the next part of the handshake, waiting at most `patience_ms`.
async fn answer<T: DeserializeOwned>(
    receive: &mut ReceiveHalf,
    patience_ms: u64,
) -> Result<T, Error> {
    let answer = tokio::time::timeout(Duration::from_millis(patience_ms), receive.receive()).await;
    answer.map_err(|_| Error::Slow(patience_ms))??.ok_or(Error::Closed)
}

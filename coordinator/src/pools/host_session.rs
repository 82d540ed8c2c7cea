//! One host's session with the leader: a handshake (`Hello`, `Welcome`), then numbered frames in
//! both directions.
//!
//! A session proposes its host's reports itself and acknowledges a report only once it is durable,
//! so reports never depend on a pool's actors. The state holds everything that the host should do,
//! so a session that falls behind is simply ended: the host reconnects, and comparing its inventory
//! (its nodes and attempts) with the cluster state shows what is missing.

use super::host_registry::{
    AskLevel, HostHello, HostRegistry, IsNewest, Renew, SessionDown, SessionUp,
};
use super::messages::MessageBuilder;
use super::wire::Wire;
use crate::clock;
use crate::directory::Directory;
use crate::engine::{Engine, Unavailable};
use actix::Addr;
use futures::stream::{FuturesUnordered, StreamExt};
use lote_core::leader::WelcomedHost;
use lote_core::leader::handshake::{Handshake, Rejection, Request, Response};
use lote_core::leader::reports::{MessageHandling, meaning};
use lote_core::leader::returning::Reconciliation;
use lote_core::state::{Action, Outcome, Reply};
use lote_shared::network::{ReceiveHalf, SendHalf, Stream};
use lote_types::model::{AccountId, HostKey};
use lote_types::protocol::host::{
    Answer, Frame, Greeting, Hello, HostMessage, LeaderMessage, LeaderRedirect, Lease, PROTOCOL,
    Welcome,
};
use lote_types::protocol::session;
use lote_types::protocol::session::{
    Accept, Acks, Inbox, Limits, Outbox, Resume, Session, SessionId,
};
use rand::Rng;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, mpsc, watch};

/// Maximum number of messages queued for a host. If the queue overflows, the session ends.
const QUEUE_MAX: usize = 4_096;
/// Maximum number of one host's reports that are proposed but not yet committed. At this limit the
/// session stops reading.
const PROPOSALS_MAX: usize = 256;
const HELLO_TIMEOUT: Duration = Duration::from_secs(10);
const BUSY_WAIT: Duration = Duration::from_millis(20);
/// Pause between two member lists sent to a host; multiplied by the number of cluster members.
const TELL_AGAIN_FOR_EACH: Duration = Duration::from_millis(1);
/// How long a connected host has to answer a ping when a second machine claims its identity.
const ALIVE_WITHIN: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the host said nothing for {} s after connecting", HELLO_TIMEOUT.as_secs())]
    Silent,
    #[error("the host closed the stream")]
    Closed,
    #[error("the stream failed: {0}")]
    Stream(#[from] lote_shared::network::StreamError),
    #[error("could not record the host's message: {0}")]
    Unavailable(#[from] Unavailable),
    #[error("the host was not welcomed: {0}")]
    Rejected(#[from] Rejection),
    #[error("the host broke the session's rules: {0}")]
    Rules(#[from] session::Error),
    #[error("the host does not acknowledge the messages sent to it")]
    Slow,
    #[error("the session was ended by the leader")]
    Ended,
    #[error("this coordinator does not lead any more")]
    Deposed,
}

/// A handle for sending messages to a connected host; clone freely.
#[derive(Debug, Clone)]
pub struct SessionHandle {
    pub host: HostKey,
    /// Distinguishes the sessions of one host; later sessions have greater numbers.
    pub session: u64,
    queue: mpsc::Sender<LeaderMessage>,
    end: Arc<watch::Sender<bool>>,
    probe: Arc<Notify>,
    /// Number of frames received from the host.
    heard: watch::Receiver<u64>,
}

impl SessionHandle {
    /// Queues a message for the host. If the queue is full, ends the session. No work is lost: the
    /// next session compares the host's inventory (its nodes and attempts) with the state.
    pub fn send(&self, message: LeaderMessage) {
        if self.queue.try_send(message).is_err() {
            self.end();
        }
    }

    pub fn end(&self) {
        self.end.send_replace(true);
    }

    /// Pings the host and returns whether any frame arrives in time. A rebooted machine has no
    /// process that could answer, and its kernel resets the old connection.
    async fn is_alive(&self) -> bool {
        let mut heard = self.heard.clone();
        heard.mark_unchanged();
        self.probe.notify_one();
        matches!(tokio::time::timeout(ALIVE_WITHIN, heard.changed()).await, Ok(Ok(())))
    }
}

/// The shared components and settings that a session uses.
#[derive(Debug, Clone)]
pub struct SessionContext {
    pub engine: Engine,
    pub builder: MessageBuilder,
    pub registry: Addr<HostRegistry>,
    pub lease_ms: u64,
    pub members: Directory,
    /// Becomes true when the leader's actors are shut down.
    pub over: watch::Receiver<bool>,
}

/// Serves one session stream until it ends or this coordinator stops leading.
pub async fn serve(parts: SessionContext, peer: String, mut stream: Stream) {
    let mut over = parts.over.clone();
    let session = async {
        let greeting = tokio::time::timeout(HELLO_TIMEOUT, greet(&mut stream)).await;
        let (number, session, hello) = greeting.map_err(|_| Error::Silent)??;
        welcome_and_run(&parts, &peer, (number, session), hello, stream).await
    };

    let outcome = tokio::select! {
        outcome = session => outcome,
        _ = over.wait_for(|over| *over) => Err(Error::Deposed),
    };
    if let Err(error) = outcome {
        tracing::info!(%peer, %error, "host session ended");
    }
}

/// Redirects a host that connected to a non-leader to the leader.
pub async fn redirect(directions: LeaderRedirect, mut stream: Stream) {
    let exchange = async {
        stream.receive::<Resume>().await?.ok_or(Error::Closed)?;
        stream.send(&Greeting::Elsewhere(directions)).await?;
        stream.close().await;
        Ok::<_, Error>(())
    };
    // Errors can be ignored: the host reconnects.
    let _ = tokio::time::timeout(HELLO_TIMEOUT, exchange).await;
}

/// Greets the host, and returns the session number, the session and the host's `Hello`. Sessions
/// are never resumed: the leader finds missed messages by comparing the host's inventory with the
/// state.
///
/// The session number is allocated before the host can answer. So it is greater than the number of
/// every session that the host abandoned earlier, even if their `Hello` messages arrive out of
/// order.
async fn greet(stream: &mut Stream) -> Result<(u64, Session<()>, Hello), Error> {
    static NEXT_SESSION: AtomicU64 = AtomicU64::new(1);
    let offer: Resume = stream.receive().await?.ok_or(Error::Closed)?;
    let mut session = Session::new(Limits::default());
    let (answer, _) = session.on_offer(offer, SessionId(rand::rng().random()))?;

    let number = NEXT_SESSION.fetch_add(1, Ordering::Relaxed);
    stream.send(&Greeting::Leads(answer)).await?;
    let hello: Hello = stream.receive().await?.ok_or(Error::Closed)?;
    Ok((number, session, hello))
}

/// Performs the I/O of a host's handshake. Returns the host's key and the differences between the
/// nodes and attempts that the host reports and those in the cluster state.
async fn admit(
    parts: &SessionContext,
    session: u64,
    handshake: &mut Handshake,
) -> Result<(HostKey, Box<Reconciliation>), Error> {
    let mut response = Response::Begin;
    loop {
        response = match parts
            .engine
            .read(|cluster| handshake.next(clock::wall(), cluster, response))
        {
            // Ping the host's old session to tell a duplicate machine from a reboot. Both have a
            // new boot id, but after a reboot the old session does not answer.
            Request::Probe { host, boot } => {
                match parts.registry.send(HostHello { host, session, boot }).await {
                    Ok(Some(open)) => Response::IsCopied(open.is_alive().await),
                    _ => Response::IsCopied(false),
                }
            }
            Request::CheckNewest { host } => Response::IsNewest(
                parts.registry.send(IsNewest { host, session }).await.unwrap_or(false),
            ),
            Request::Propose { account, action } => {
                let reply = parts.engine.propose(account, action).await?;
                if let Err(refusal) = &reply {
                    tracing::debug!(%refusal, "the cluster rejected a command of a host's handshake");
                }
                Response::Reply(reply)
            }
            Request::Welcome { host, plan, .. } => return Ok((host, plan)),
            Request::Reject(rejection) => return Err(rejection.into()),
        };
    }
}

async fn welcome_and_run(
    parts: &SessionContext,
    peer: &str,
    (number, session): (u64, Session<()>),
    hello: Hello,
    mut stream: Stream,
) -> Result<(), Error> {
    let mut handshake = Handshake::new(peer.to_owned(), hello);
    let admitted = admit(parts, number, &mut handshake).await;
    let hello = handshake.hello();

    if let Err(Error::Rejected(rejection @ (Rejection::Copied | Rejection::Refused(_)))) = &admitted
    {
        if *rejection == Rejection::Copied {
            tracing::error!(%peer, name = %hello.name, "refused a second machine that has the identity of a connected host");
        }
        // Send the reason, so that the host's operator can see it on that machine.
        stream.send(&Answer::Refused(rejection.to_string())).await?;
        stream.close().await;
        return admitted.map(drop);
    }

    let (host, plan) = admitted?;
    let attempts = plan.attempts();
    let mut members = parts.members.clone();
    let lease_ms = parts.engine.read(|cluster| cluster.lease_terms(parts.lease_ms).lease_ms);
    let welcome = Welcome {
        protocol: PROTOCOL,
        host,
        lease_ms,
        now: clock::wall(),
        grants: plan
            .nodes
            .iter()
            .filter_map(|node| parts.builder.grant(&parts.engine, *node))
            .collect(),
        keep: plan.keep,
        storage_endpoints: parts.builder.storage_endpoints(&parts.engine),
        members: members.see().to_vec(),
    };
    let wire = Wire::of(&hello.capacity);
    stream.send(&wire.welcome(welcome)).await?;

    let (queue, messages) = mpsc::channel(QUEUE_MAX);
    let (end, ended) = watch::channel(false);
    let (hears, heard) = watch::channel(0);
    let probe = Arc::new(Notify::new());
    let handle = SessionHandle { host, session: number, queue, end: Arc::new(end), probe, heard };
    if let Some(authority) = parts.builder.authority() {
        handle.send(LeaderMessage::Trust(authority.to_owned()));
    }

    for (node, attempts) in plan.resend {
        for chunk in parts.builder.build(&parts.engine, node, attempts).await {
            handle.send(chunk);
        }
    }

    // Wait until the registry has handled each message caused by a host; this applies back-pressure
    // to the host. An error only means that the registry has stopped, so it can be ignored.
    let welcomed = WelcomedHost {
        lease_ms,
        host,
        session: number,
        boot: hello.boot,
        nodes: plan.nodes,
        attempts,
    };
    let up = SessionUp { handle: handle.clone(), welcomed };
    let _ = parts.registry.send(up).await;
    tracing::info!(%peer, host = %host, name = %hello.name, "host connected");

    let outcome = tokio::select! {
        outcome = converse(parts, &handle, session, (stream, &wire), messages, ended, hears) => outcome,
        // `tell_members` never returns.
        () = tell_members(parts, members, &handle) => Err(Error::Ended),
    };

    let _ = parts.registry.send(SessionDown { host, session: number }).await;
    outcome
}

/// Sends the host the whole member list after each change. Pauses in between, so that changes are
/// batched while many hosts join.
async fn tell_members(parts: &SessionContext, mut members: Directory, handle: &SessionHandle) {
    while members.changed().await {
        let members = members.see().to_vec();
        let storage_endpoints = parts.builder.storage_endpoints(&parts.engine);
        let pause = TELL_AGAIN_FOR_EACH * u32::try_from(members.len()).unwrap_or(u32::MAX);
        handle.send(LeaderMessage::Members { members, storage_endpoints });
        tokio::time::sleep(pause).await;
    }
    std::future::pending().await
}

/// Acknowledgements and lease renewals for the session's writer to handle.
enum WriterControl {
    Ack(u64),
    Lease(Lease),
    /// The host has acknowledged the leader's messages up to this number.
    Acknowledged(u64),
}

async fn converse(
    parts: &SessionContext,
    handle: &SessionHandle,
    session: Session<()>,
    (stream, wire): (Stream, &Wire),
    messages: mpsc::Receiver<LeaderMessage>,
    mut ended: watch::Receiver<bool>,
    hears: watch::Sender<u64>,
) -> Result<(), Error> {
    let (mut send, mut receive) = stream.split();
    let (control, controls) = mpsc::channel(64);
    let Session { outbox, inbox, .. } = session;

    let reader = read(parts, handle, inbox, (&mut receive, wire), control, hears);
    let writer = write(&mut send, wire, outbox, messages, controls, &handle.probe);
    tokio::select! {
        outcome = reader => outcome,
        outcome = writer => outcome,
        _ = ended.wait_for(|end| *end) => Err(Error::Ended),
    }
}

/// Writes frames to the host. Leases and acknowledgements go first: they are small and must not
/// wait behind large batches of tasks.
async fn write(
    send: &mut SendHalf,
    wire: &Wire,
    mut outbox: Outbox<()>,
    mut messages: mpsc::Receiver<LeaderMessage>,
    mut controls: mpsc::Receiver<WriterControl>,
    probe: &Notify,
) -> Result<(), Error> {
    let mut acks = Acks::default();
    wire.begin(send, &mut outbox).await?;
    loop {
        if let Some(up_to) = acks.take(clock::monotonic_ms()) {
            send.send(&Frame::<LeaderMessage>::Ack { up_to }).await?;
        }

        let ack_in_ms = acks.due_ms().map(|due_ms| due_ms.saturating_sub(clock::monotonic_ms()));
        tokio::select! {
            biased;
            control = controls.recv() => match control.ok_or(Error::Ended)? {
                WriterControl::Ack(up_to) => acks.rose(clock::monotonic_ms(), up_to),
                WriterControl::Lease(lease) => send.send(&Frame::<LeaderMessage>::Lease(lease)).await?,
                WriterControl::Acknowledged(up_to) => outbox.ack(up_to)?,
            },
            () = probe.notified() => {
                let sent_ms = clock::monotonic_ms();
                send.send(&Frame::<LeaderMessage>::Ping { sent_ms }).await?;
            }
            message = messages.recv() => wire.send(send, &mut outbox, message.ok_or(Error::Ended)?).await?,
            () = tokio::time::sleep(Duration::from_millis(ack_in_ms.unwrap_or(0))), if ack_in_ms.is_some() => {}
        }
    }
}

type Pending = Pin<Box<dyn Future<Output = (u64, Result<Reply, Unavailable>)> + Send>>;

async fn read(
    parts: &SessionContext,
    handle: &SessionHandle,
    mut inbox: Inbox,
    (receive, wire): (&mut ReceiveHalf, &Wire),
    control: mpsc::Sender<WriterControl>,
    hears: watch::Sender<u64>,
) -> Result<(), Error> {
    let mut pending: FuturesUnordered<Pending> = FuturesUnordered::new();
    loop {
        let frame = tokio::select! {
            done = pending.next(), if !pending.is_empty() => {
                if let Some((number, reply)) = done {
                    settle(&mut inbox, number, reply, &control).await?;
                }
                continue;
            }
            frame = wire.receive(receive), if pending.len() < PROPOSALS_MAX => {
                frame?.ok_or(Error::Closed)?
            }
        };

        hears.send_modify(|count| *count += 1);
        match frame {
            Frame::Ping { sent_ms } => answer_ping(parts, handle, sent_ms, &control).await?,
            Frame::Message { number, message } => match inbox.accept(number)? {
                Accept::Duplicate => {}
                Accept::New => {
                    if let Some(work) = take(parts, handle, number, message).await? {
                        pending.push(work);
                    } else {
                        settle(&mut inbox, number, Ok(Ok(Outcome::Done)), &control).await?;
                    }
                }
            },
            Frame::Ack { up_to } => {
                control.send(WriterControl::Acknowledged(up_to)).await.map_err(|_| Error::Ended)?;
            }
            Frame::Lease(_) => {}
        }
    }
}

/// Acknowledges a host's report once it is committed or permanently refused. If the outcome is
/// unknown, ends the session, so that the host resends the report.
async fn settle(
    inbox: &mut Inbox,
    number: u64,
    reply: Result<Reply, Unavailable>,
    control: &mpsc::Sender<WriterControl>,
) -> Result<(), Error> {
    if let Err(refusal) = reply? {
        tracing::debug!(%refusal, "host message rejected as outdated; dropping it");
    }
    if let Some(up_to) = inbox.durable(number)? {
        control.send(WriterControl::Ack(up_to)).await.map_err(|_| Error::Ended)?;
    }
    Ok(())
}

/// Answers a ping by renewing the host's lease. First reads the clock, then has a quorum confirm
/// that *this* member still leads in the session's term. So the lease counts from before the
/// confirmation. A partitioned or deposed leader gets no confirmation and grants no lease.
async fn answer_ping(
    parts: &SessionContext,
    handle: &SessionHandle,
    sent_ms: u64,
    control: &mpsc::Sender<WriterControl>,
) -> Result<(), Error> {
    let confirmed_ms = clock::monotonic_ms();
    if parts.engine.linearize().await.is_err() {
        return Ok(()); // No quorum, no renewal.
    }

    let renew = Renew { host: handle.host, session: handle.session, confirmed_ms };
    let Ok(Some(lease_ms)) = parts.registry.send(renew).await else { return Ok(()) };
    let lease = Lease { sent_ms, lease_ms, now: clock::wall() };
    control.send(WriterControl::Lease(lease)).await.map_err(|_| Error::Ended)
}

/// Handles one host message. Proposals are submitted here, in order; the caller awaits the returned
/// future.
async fn take(
    parts: &SessionContext,
    handle: &SessionHandle,
    number: u64,
    message: HostMessage,
) -> Result<Option<Pending>, Error> {
    let host = handle.host;
    let (account, actions) = match parts.engine.read(|cluster| meaning(cluster, host, message)) {
        MessageHandling::Nothing => return Ok(None),
        MessageHandling::Asks { node, slots } => {
            let _ = parts.registry.send(AskLevel { host, node, slots }).await;
            return Ok(None);
        }
        MessageHandling::Answer(answer) => {
            handle.send(answer);
            return Ok(None);
        }
        MessageHandling::Propose { account, actions } => (account, actions),
    };

    let mut waits = Vec::new();
    for action in actions {
        waits.push(submit(parts, account, action).await?);
    }

    Ok(Some(Box::pin(async move {
        let mut last = Ok(Ok(Outcome::Done));
        for wait in waits {
            last = wait.await;
            if last.is_err() {
                break; // Not all actions are durable; the host resends the whole message.
            }
        }
        (number, last)
    })))
}

/// Submits an action, waiting for room in the engine's queue. The host's stream is not read during
/// the wait, which gives back-pressure.
async fn submit(
    parts: &SessionContext,
    account: AccountId,
    action: Action,
) -> Result<impl Future<Output = Result<Reply, Unavailable>> + Send + use<>, Error> {
    loop {
        match parts.engine.submit_action(account, action.clone()) {
            Ok(wait) => return Ok(wait),
            Err(Unavailable::Busy | Unavailable::Full(_)) => tokio::time::sleep(BUSY_WAIT).await,
            Err(error) => return Err(error.into()),
        }
    }
}

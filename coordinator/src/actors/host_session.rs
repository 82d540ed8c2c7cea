//! One host's session with the leader: a handshake (`Hello`, `Welcome`), then numbered frames in
//! both directions.
//!
//! A session proposes its host's reports itself and acknowledges a report only once it is durable,
//! so reports never depend on a pool's actors. The state holds everything that the host should do,
//! so a session that falls behind is simply ended: the host reconnects, and comparing its inventory
//! (its nodes and attempts) with the cluster state shows what is missing.

use super::age_time::keep_host_informed;
use super::host_registry::{
    HostHello, HostRegistry, IsNewest, RenewLease, SessionDown, SessionUp, SlotsRequested,
};
use super::message_builder::MessageBuilder;
use crate::engine::{Engine, Unavailable};
use crate::membership::discovery::MemberDirectory;
use crate::{clock, remotes};
use actix::Addr;
use futures::stream::{FuturesUnordered, StreamExt};
use lote_core::leader::WelcomedHost;
use lote_core::leader::handshake::{Handshake, HandshakeRequest, HandshakeResponse, Rejection};
use lote_core::leader::host_messages::{MessageHandling, translate};
use lote_core::leader::reconcile::Reconciliation;
use lote_core::state::{Action, CommandOutcome, Reply};
use lote_shared::network::{PeerStream, ReceiveHalf, SendHalf};
use lote_types::model::{AccountId, HostKey, RemoteName};
use lote_types::protocol::host::{
    Greeting, Hello, HelloResponse, HostMessage, LeaderMessage, LeaderRedirect, LeaseRenewal,
    PROTOCOL, SessionFrame, Welcome,
};
use lote_types::protocol::members::Member;
use lote_types::protocol::session;
use lote_types::protocol::session::{
    AcceptOutcome, DelayedAcks, MessageInbox, MessageOutbox, Session, SessionId, SessionLimits,
    SessionResume,
};
use rand::Rng;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, mpsc, watch};
use tracing::Instrument;

/// Maximum number of messages queued for a host. If the queue overflows, the session ends.
const QUEUE_MAX: usize = 4_096;
/// Maximum number of one host's reports that are proposed but not yet committed. At this limit the
/// session stops reading.
const PROPOSALS_MAX: usize = 256;
const HELLO_TIMEOUT: Duration = Duration::from_secs(10);
const BUSY_RETRY_DELAY: Duration = Duration::from_millis(20);
/// Pause between two member lists sent to a host; multiplied by the number of cluster members.
const MEMBER_LIST_PAUSE_PER_MEMBER: Duration = Duration::from_millis(1);
/// How long a connected host has to answer a ping when a second machine claims its identity.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the host sent nothing for {} s after connecting", HELLO_TIMEOUT.as_secs())]
    Silent,
    #[error("the host closed the connection")]
    Closed,
    #[error("could not communicate with the host: {0}")]
    Stream(#[from] lote_shared::network::PeerStreamError),
    #[error("could not record the host's message: {0}")]
    Unavailable(#[from] Unavailable),
    #[error("could not prepare the host's tasks: {0}")]
    Launch(#[from] super::message_builder::Error),
    #[error("the host was refused: {0}")]
    Rejected(#[from] Rejection),
    #[error("the host violated the session protocol: {0}")]
    Rules(#[from] session::Error),
    #[error("the host does not acknowledge the messages sent to it")]
    Slow,
    #[error("the leader closed the connection")]
    Ended,
    #[error("this coordinator is no longer the leader")]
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
    frames_received: watch::Receiver<u64>,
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
        let mut frames_received = self.frames_received.clone();
        frames_received.mark_unchanged();
        self.probe.notify_one();
        matches!(
            tokio::time::timeout(LIVENESS_TIMEOUT, frames_received.changed()).await,
            Ok(Ok(()))
        )
    }
}

/// The shared components and settings that a session uses.
#[derive(Debug, Clone)]
pub struct SessionContext {
    pub engine: Engine,
    pub builder: MessageBuilder,
    pub registry: Addr<HostRegistry>,
    pub lease_ms: u64,
    pub members: MemberDirectory,
    /// Becomes true when the leader's actors are shut down.
    pub over: watch::Receiver<bool>,
}

/// Serves one session stream until it ends or this coordinator stops leading.
pub async fn serve(context: SessionContext, peer: String, mut stream: PeerStream) {
    let mut shutdown = context.over.clone();
    let mut span = tracing::Span::none();
    let session = async {
        let greeting = tokio::time::timeout(HELLO_TIMEOUT, greet(&mut stream)).await;
        let (number, session, hello) = greeting.map_err(|_| Error::Silent)??;
        span = tracing::error_span!(target: "lote_span", "session", worker = hello.name);
        let run = welcome_and_run(&context, &peer, number, session, hello, stream);
        run.instrument(span.clone()).await
    };

    let outcome = tokio::select! {
        outcome = session => outcome,
        _ = shutdown.wait_for(|shutdown| *shutdown) => Err(Error::Deposed),
    };
    if let Err(error) = outcome {
        span.in_scope(|| tracing::info!(%peer, %error, "a host disconnected"));
    }
}

/// Redirects a host that connected to a non-leader to the leader.
pub async fn redirect(target: LeaderRedirect, mut stream: PeerStream) {
    let exchange = async {
        stream.receive::<SessionResume>().await?.ok_or(Error::Closed)?;
        stream.send(&Greeting::Elsewhere(target)).await?;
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
async fn greet(stream: &mut PeerStream) -> Result<(u64, Session<()>, Hello), Error> {
    static NEXT_SESSION: AtomicU64 = AtomicU64::new(1);
    let offer: SessionResume = stream.receive().await?.ok_or(Error::Closed)?;
    let mut session = Session::new(SessionLimits::default());
    let (answer, _) = session.on_offer(offer, SessionId(rand::rng().random()))?;

    let number = NEXT_SESSION.fetch_add(1, Ordering::Relaxed);
    stream.send(&Greeting::Leads(answer)).await?;
    let hello: Hello = stream.receive().await?.ok_or(Error::Closed)?;
    Ok((number, session, hello))
}

/// Performs the I/O of a host's handshake. Returns the host's key and the differences between the
/// nodes and attempts that the host reports and those in the cluster state.
async fn run_handshake(
    context: &SessionContext,
    session: u64,
    handshake: &mut Handshake,
) -> Result<(HostKey, Box<Reconciliation>), Error> {
    let mut response = HandshakeResponse::Begin;
    loop {
        let now = context.engine.now();
        response = match context.engine.read(|cluster| handshake.next(now, cluster, response)) {
            // Ping the host's old session to tell a duplicate machine from a reboot. Both have
            // a new boot id, but after a reboot the old session does not answer.
            HandshakeRequest::Probe { host, boot } => {
                match context.registry.send(HostHello { host, session, boot }).await {
                    Ok(Some(open)) => HandshakeResponse::IsCopied(open.is_alive().await),
                    _ => HandshakeResponse::IsCopied(false),
                }
            }
            HandshakeRequest::CheckNewest { host } => HandshakeResponse::IsNewest(
                context.registry.send(IsNewest { host, session }).await.unwrap_or(false),
            ),
            HandshakeRequest::Propose { account, action } => {
                let reply = context.engine.propose(account, action).await?;
                if let Err(refusal) = &reply {
                    tracing::debug!(
                        %refusal,
                        "the cluster rejected a command of a host's handshake"
                    );
                }
                HandshakeResponse::Reply(reply)
            }
            HandshakeRequest::Welcome { host, plan, .. } => return Ok((host, plan)),
            HandshakeRequest::Reject(rejection) => return Err(rejection.into()),
        };
    }
}

async fn welcome_and_run(
    context: &SessionContext,
    peer: &str,
    number: u64,
    session: Session<()>,
    hello: Hello,
    mut stream: PeerStream,
) -> Result<(), Error> {
    let mut handshake = Handshake::new(peer.to_owned(), hello);
    let admitted = run_handshake(context, number, &mut handshake).await;
    let hello = handshake.hello();

    if let Err(Error::Rejected(rejection @ (Rejection::Copied | Rejection::Refused(_)))) = &admitted
    {
        if *rejection == Rejection::Copied {
            tracing::error!(
                %peer,
                name = %hello.name,
                "refused a second machine that has the identity of a connected host"
            );
        }
        // Send the reason, so that the host's operator can see it on that machine.
        stream.send(&HelloResponse::Refused(rejection.to_string())).await?;
        stream.close().await;
        return admitted.map(drop);
    }

    let (host, plan) = admitted?;
    let attempts = plan.attempts();
    let remote = context.engine.read(|cluster| cluster.remote_of_peer(peer).cloned());
    let mut members = context.members.clone();
    let lease_ms = context.engine.read(|cluster| cluster.lease_terms(context.lease_ms).lease_ms);
    let welcome = Welcome {
        protocol: PROTOCOL,
        host,
        lease_ms,
        now: context.engine.now(),
        grants: plan
            .nodes
            .iter()
            .filter_map(|node| context.builder.grant(&context.engine, *node))
            .collect(),
        keep: plan.keep,
        storage_endpoints: context.builder.storage_endpoints(&context.engine),
        members: members_for(context, remote.as_ref(), &mut members),
    };
    stream.send(&HelloResponse::Welcome(Box::new(welcome))).await?;

    let (queue, messages) = mpsc::channel(QUEUE_MAX);
    let (end, ended) = watch::channel(false);
    let (frame_counter, frames_received) = watch::channel(0);
    let probe = Arc::new(Notify::new());
    let handle =
        SessionHandle { host, session: number, queue, end: Arc::new(end), probe, frames_received };
    if let Some(authority) = context.builder.authority() {
        handle.send(LeaderMessage::Trust(authority.to_owned()));
    }

    for (node, attempts) in plan.resend {
        for message in context.builder.build(&context.engine, node, attempts).await? {
            handle.send(message);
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
    let _ = context.registry.send(up).await;
    tracing::info!(%peer, host = %host, name = %hello.name, "a host connected");

    let outcome = tokio::select! {
        outcome = exchange_frames(
            context,
            &handle,
            session,
            stream,
            SessionChannels { messages, ended, frame_counter },
        ) => outcome,
        // These two never return.
        () = keep_host_informed(&context.engine, &handle) => Err(Error::Ended),
        () = send_member_lists(context, remote.as_ref(), members, &handle) => Err(Error::Ended),
    };

    let _ = context.registry.send(SessionDown { host, session: number }).await;
    outcome
}

/// Reads the newest member list, as far as a worker of this remote, or a local one, may know it.
fn members_for(
    context: &SessionContext,
    remote: Option<&RemoteName>,
    directory: &mut MemberDirectory,
) -> Vec<Member> {
    let members = directory.read_and_mark_seen();

    // A large cluster has no remotes, and must not hold the state's lock while it copies the list.
    if remote.is_none() && context.engine.read(|cluster| cluster.remotes().next().is_none()) {
        return members.to_vec();
    }
    context.engine.read(|cluster| remotes::visible_members(cluster, remote, &members))
}

/// Sends the host the whole member list after each change. Pauses in between, so that changes are
/// batched while many hosts join.
async fn send_member_lists(
    context: &SessionContext,
    remote: Option<&RemoteName>,
    mut members: MemberDirectory,
    handle: &SessionHandle,
) {
    while members.changed().await {
        let members = members_for(context, remote, &mut members);
        let storage_endpoints = context.builder.storage_endpoints(&context.engine);
        let pause = MEMBER_LIST_PAUSE_PER_MEMBER * u32::try_from(members.len()).unwrap_or(u32::MAX);
        handle.send(LeaderMessage::Members { members, storage_endpoints });
        tokio::time::sleep(pause).await;
    }
    std::future::pending().await
}

/// Acknowledgements and lease renewals for the session's writer to handle.
enum WriterControl {
    Ack(u64),
    Lease(LeaseRenewal),
    /// The host has acknowledged the leader's messages up to this number.
    Acknowledged(u64),
}

/// The session's ends of the channels that its [`SessionHandle`] uses.
struct SessionChannels {
    messages: mpsc::Receiver<LeaderMessage>,
    ended: watch::Receiver<bool>,
    frame_counter: watch::Sender<u64>,
}

async fn exchange_frames(
    context: &SessionContext,
    handle: &SessionHandle,
    session: Session<()>,
    stream: PeerStream,
    SessionChannels { messages, mut ended, frame_counter }: SessionChannels,
) -> Result<(), Error> {
    let (mut send, mut receive) = stream.split();
    let (control, controls) = mpsc::channel(64);
    let Session { outbox, inbox, .. } = session;

    let reader = read_frames(context, handle, inbox, &mut receive, control, frame_counter);
    let writer = write_frames(&mut send, outbox, messages, controls, &handle.probe);
    tokio::select! {
        outcome = reader => outcome,
        outcome = writer => outcome,
        _ = ended.wait_for(|end| *end) => Err(Error::Ended),
    }
}

/// Writes frames to the host. Leases and acknowledgements go first: they are small and must not
/// wait behind large batches of tasks.
async fn write_frames(
    send: &mut SendHalf,
    mut outbox: MessageOutbox<()>,
    mut messages: mpsc::Receiver<LeaderMessage>,
    mut controls: mpsc::Receiver<WriterControl>,
    probe: &Notify,
) -> Result<(), Error> {
    let mut acks = DelayedAcks::default();
    loop {
        if let Some(up_to) = acks.take(clock::monotonic_ms()) {
            send.send(&SessionFrame::<LeaderMessage>::Ack { up_to }).await?;
        }

        let ack_in_ms = acks.due_ms().map(|due_ms| due_ms.saturating_sub(clock::monotonic_ms()));
        tokio::select! {
            biased;
            control = controls.recv() => match control.ok_or(Error::Ended)? {
                WriterControl::Ack(up_to) => acks.mark_durable(clock::monotonic_ms(), up_to),
                WriterControl::Lease(lease) =>
                    send.send(&SessionFrame::<LeaderMessage>::Lease(lease)).await?,
                WriterControl::Acknowledged(up_to) => outbox.ack(up_to)?,
            },
            () = probe.notified() => {
                let sent_ms = clock::monotonic_ms();
                send.send(&SessionFrame::<LeaderMessage>::Ping { sent_ms }).await?;
            }
            message = messages.recv() => {
                let message = message.ok_or(Error::Ended)?;
                // The outbox only counts messages. None is resent, because the next session
                // compares the host's nodes and attempts with the cluster state.
                let number = outbox.push((), 0).map_err(|_| Error::Slow)?;
                send.send(&SessionFrame::Message { number, message }).await?;
            }
            () = tokio::time::sleep(Duration::from_millis(ack_in_ms.unwrap_or(0))),
                if ack_in_ms.is_some() => {}
        }
    }
}

type PendingReport = Pin<Box<dyn Future<Output = (u64, Result<Reply, Unavailable>)> + Send>>;

async fn read_frames(
    context: &SessionContext,
    handle: &SessionHandle,
    mut inbox: MessageInbox,
    receive: &mut ReceiveHalf,
    control: mpsc::Sender<WriterControl>,
    frame_counter: watch::Sender<u64>,
) -> Result<(), Error> {
    let mut pending: FuturesUnordered<PendingReport> = FuturesUnordered::new();
    loop {
        let frame = tokio::select! {
            done = pending.next(), if !pending.is_empty() => {
                if let Some((number, reply)) = done {
                    acknowledge_report(&mut inbox, number, reply, &control).await?;
                }
                continue;
            }
            frame = receive.receive::<SessionFrame<HostMessage>>(), if pending.len() < PROPOSALS_MAX => {
                frame?.ok_or(Error::Closed)?
            }
        };

        frame_counter.send_modify(|count| *count += 1);
        match frame {
            SessionFrame::Ping { sent_ms } => {
                answer_ping(context, handle, sent_ms, &control).await?
            }
            SessionFrame::Message { number, message } => match inbox.accept(number)? {
                AcceptOutcome::Duplicate => {}
                AcceptOutcome::New => {
                    if let Some(work) = handle_message(context, handle, number, message).await? {
                        pending.push(work);
                    } else {
                        acknowledge_report(
                            &mut inbox,
                            number,
                            Ok(Ok(CommandOutcome::Done)),
                            &control,
                        )
                        .await?;
                    }
                }
            },
            SessionFrame::Ack { up_to } => {
                control.send(WriterControl::Acknowledged(up_to)).await.map_err(|_| Error::Ended)?;
            }
            SessionFrame::Lease(_) => {}
        }
    }
}

/// Acknowledges a host's report once it is committed or permanently refused. If the outcome is
/// unknown, ends the session, so that the host resends the report.
async fn acknowledge_report(
    inbox: &mut MessageInbox,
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
    context: &SessionContext,
    handle: &SessionHandle,
    sent_ms: u64,
    control: &mpsc::Sender<WriterControl>,
) -> Result<(), Error> {
    let confirmed_ms = clock::monotonic_ms();
    if context.engine.linearize().await.is_err() {
        return Ok(()); // No quorum, no renewal.
    }

    let renew = RenewLease { host: handle.host, session: handle.session, confirmed_ms };
    let Ok(Some(lease_ms)) = context.registry.send(renew).await else { return Ok(()) };
    let lease = LeaseRenewal { sent_ms, lease_ms, now: context.engine.now() };
    control.send(WriterControl::Lease(lease)).await.map_err(|_| Error::Ended)
}

/// Handles one host message. Proposals are submitted here, in order; the caller awaits the returned
/// future.
async fn handle_message(
    context: &SessionContext,
    handle: &SessionHandle,
    number: u64,
    message: HostMessage,
) -> Result<Option<PendingReport>, Error> {
    let host = handle.host;
    let (account, actions) = match context.engine.read(|cluster| translate(cluster, host, message))
    {
        MessageHandling::Nothing => return Ok(None),
        MessageHandling::Asks { node, slots } => {
            let _ = context.registry.send(SlotsRequested { host, node, slots }).await;
            return Ok(None);
        }
        MessageHandling::Answer(answer) => {
            handle.send(answer);
            return Ok(None);
        }
        MessageHandling::Propose { account, actions } => (account, actions),
    };

    let mut replies = Vec::new();
    for action in actions {
        replies.push(submit(context, account, action).await?);
    }

    Ok(Some(Box::pin(async move {
        let mut last = Ok(Ok(CommandOutcome::Done));
        for reply in replies {
            last = reply.await;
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
    context: &SessionContext,
    account: AccountId,
    action: Action,
) -> Result<impl Future<Output = Result<Reply, Unavailable>> + Send + use<>, Error> {
    loop {
        match context.engine.submit_action(account, action.clone()) {
            Ok(reply) => return Ok(reply),
            Err(Unavailable::Busy | Unavailable::Full(_)) => {
                tokio::time::sleep(BUSY_RETRY_DELAY).await
            }
            Err(error) => return Err(error.into()),
        }
    }
}

//! `/lote/jobs/{job}/tasks/{task}/terminal`, `…/guest` and `…/ports/{port}`: WebSockets to a
//! running task, for `lote shell`, `srun --jobid` and `lote forward`. Signed like a Batch request.
//!
//! Binary messages carry the data; an empty message means that the client has finished writing. In
//! text messages the client reports its terminal size (`{"rows": 24, "columns": 80}`) and how many
//! terminal bytes it has displayed (`{"seen": 70000}`); the terminal pauses when 256 KiB are not
//! yet displayed. The server's first message is a text such as `{"from": 0}`: the offset in the
//! terminal's output of the bytes that follow. When the task's side ends, the server closes the
//! connection with code 1000. When the client's key or token is revoked, the server drops the
//! connection.

pub use crate::node_files::OpenTunnels;

use crate::api::as_sentence;
use crate::api::batch::{self, BatchApi, BatchCaller, RouteAccess, lookup};
use crate::api::error::{Code, Error};
use crate::api::native::TableRoutes;
use crate::api::native::job_control::vouched_tasks::VouchedRequest;
use crate::api::native::task_details::signals;
use crate::auth::rights::Right;
use crate::node_files::HostFiles;
use actix_http::ws::{self, CloseCode, Message};
use actix_web::body::{BodyStream, BoxBody};
use actix_web::{HttpRequest, HttpResponse, web};
use bytes::{Bytes, BytesMut};
use futures::channel::mpsc;
use futures::{SinkExt, StreamExt, TryStreamExt};
use lote_api::routes;
use lote_api::task_details::running_tasks::StreamStart;
use lote_core::state::people::quotas::Quota;
use lote_core::state::{Cluster, TaskPlace};
use lote_shared::network::PeerStream;
use lote_types::model::{AccountId, Terminal, TerminalSize, Timestamp, UserIdentity};
use lote_types::protocol::tunnel::{BLOCK_MAX, TunnelFrame, TunnelRequest, TunnelTarget};
use serde::Deserialize;
use serde_json::json;
use std::convert::Infallible;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use tokio_util::codec::{Encoder, FramedRead};
use tokio_util::io::StreamReader;

/// Maximum number of messages queued for a slow client. When the queue is full, the task waits too.
const QUEUED_MESSAGES_MAX: usize = 2;
/// Keep-alive interval: both sides send a message at least this often.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// A connection that is silent for this long counts as lost.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait for the client to close the connection; the client may still have much output
/// to display.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(60);
/// How often an open connection checks that its key or token is not revoked.
const REVOCATION_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig, hosts: Arc<HostFiles>) {
    config
        .app_data(web::Data::from(hosts))
        .serve(routes::TASK_TERMINAL, RouteAccess::May(Right::Change), open_terminal)
        .serve(routes::TASK_GUEST, RouteAccess::May(Right::Change), open_guest)
        .serve(routes::TASK_PORT, RouteAccess::May(Right::Change), open_port);
}

#[derive(Debug, Deserialize)]
struct TerminalQuery {
    rows: u16,
    columns: u16,
    /// Number of bytes that the client has already seen; if absent, the client gets the terminal's
    /// current content.
    after: Option<u64>,
}

async fn open_terminal(
    caller: BatchCaller,
    request: HttpRequest,
    path: web::Path<(String, String)>,
    query: web::Query<TerminalQuery>,
    payload: web::Payload,
    api: web::Data<BatchApi>,
    hosts: web::Data<HostFiles>,
) -> Result<HttpResponse, Error> {
    let TerminalQuery { rows, columns, after } = *query;
    let side = |side: u16| side.clamp(1, Terminal::SIDE_MAX);
    let target = TunnelTarget::Terminal {
        size: TerminalSize { rows: side(rows), columns: side(columns) },
        after,
    };
    let (job, task) = path.into_inner();
    open(&request, payload, &api, &hosts, &caller, TunnelGoal { job, task, target }).await
}

async fn open_port(
    caller: BatchCaller,
    request: HttpRequest,
    path: web::Path<(String, String, u16)>,
    payload: web::Payload,
    api: web::Data<BatchApi>,
    hosts: web::Data<HostFiles>,
) -> Result<HttpResponse, Error> {
    let (job, task, port) = path.into_inner();
    let goal = TunnelGoal { job, task, target: TunnelTarget::Port(port) };
    open(&request, payload, &api, &hosts, &caller, goal).await
}

async fn open_guest(
    caller: BatchCaller,
    request: HttpRequest,
    path: web::Path<(String, String)>,
    payload: web::Payload,
    api: web::Data<BatchApi>,
    hosts: web::Data<HostFiles>,
) -> Result<HttpResponse, Error> {
    let (job, task) = path.into_inner();
    let goal = TunnelGoal { job, task, target: TunnelTarget::Guest };
    open(&request, payload, &api, &hosts, &caller, goal).await
}

#[derive(Debug, Deserialize)]
struct GuestQuery {
    /// A [`VouchedRequest`] as JSON.
    voucher: String,
}

/// Checks that the caller may run a program in the task. The right to change the job is not enough
/// to run as the task's user.
fn check_guest(
    api: &BatchApi,
    caller: &BatchCaller,
    request: &HttpRequest,
    tunnel: &TunnelRequest,
) -> Result<(), Error> {
    let spec =
        api.engine.task_spec(caller.account, tunnel.attempt.task)?.ok_or(Code::TaskNotFound)?;
    let UserIdentity::Person(owner) = spec.user_identity else { return Ok(()) };

    let query = web::Query::<GuestQuery>::from_query(request.query_string()).ok();
    let vouched =
        query.and_then(|query| serde_json::from_str::<VouchedRequest>(&query.voucher).ok());
    if let Some(vouched) = vouched.filter(|vouched| vouched.request == request.path()) {
        let person = vouched.person(api, &api.engine.read(|cluster| caller.who(cluster)))?;
        if (person.user, &person.name) == (owner.user, &owner.name) {
            return Ok(());
        }
    }

    Err(Error::new(Code::OperationInvalidForCurrentState).because(format!(
        "The job runs as `{}`. Only that user can start a step in it, and only from a machine with \
         a trusted worker.",
        owner.name
    )))
}

async fn open(
    request: &HttpRequest,
    payload: web::Payload,
    api: &web::Data<BatchApi>,
    hosts: &HostFiles,
    caller: &BatchCaller,
    goal: TunnelGoal,
) -> Result<HttpResponse, Error> {
    let account = caller.account;
    let target = goal.target;
    let quota =
        if matches!(target, TunnelTarget::Port(_)) { Quota::Connections } else { Quota::Shells };
    let acquire = |person| api.engine.read(|cluster| hosts.tunnels.take(cluster, person, quota));
    let permit = caller.person_name().map(acquire).transpose()?;

    let handshake_error = |error: ws::HandshakeError| {
        Error::new(Code::InvalidHeaderValue)
            .because(format!("This route needs a WebSocket connection: {error}."))
    };
    let mut response = ws::handshake(request.head()).map_err(handshake_error)?;
    let revoked = wait_until_revoked(request.clone(), api.clone(), (api.clock)());

    api.engine.linearize().await?;
    let tunnel = api.engine.read(|cluster| tunnel_request(cluster, account, &goal))?;
    if target == TunnelTarget::Guest {
        check_guest(api, caller, request, &tunnel)?;
    }
    if let TunnelTarget::Terminal { .. } = target
        && let Some(spec) = api.engine.task_spec(account, tunnel.attempt.task)?
        && Terminal::of(&spec.others).is_none()
    {
        let reason = "The task has no terminal; `lote job cat` shows what it writes.";
        return Err(Error::new(Code::ResourceNotFound).because(reason));
    }

    let invalid_state = |reason: String| {
        Error::new(Code::OperationInvalidForCurrentState).because(as_sentence(&reason))
    };
    let (offset, stream) = hosts.open_tunnel(&tunnel).await.map_err(invalid_state)?;

    let (sender, messages) = mpsc::channel(QUEUED_MESSAGES_MAX);
    actix_web::rt::spawn(async move {
        tokio::select! {
            () = relay(payload, sender, offset, stream) => {}
            () = revoked => {}
        }
        drop(permit);
    });

    let body = BoxBody::new(BodyStream::new(messages.map(Ok::<Bytes, Infallible>)));
    let response = response.message_body(body).map_err(|error| {
        tracing::warn!(%error, "could not open a WebSocket to a task, so the request failed");
        Error::from(Code::InternalError)
    })?;
    Ok(response.into())
}

/// Returns when the key or token of the request is revoked.
async fn wait_until_revoked(request: HttpRequest, api: web::Data<BatchApi>, admitted: Timestamp) {
    while !batch::is_revoked(&request, &api, admitted) {
        tokio::time::sleep(REVOCATION_CHECK_INTERVAL).await;
    }
}

/// Builds the tunnel request for the node where a task runs. A terminal's last output stays
/// available briefly after the task ends.
fn tunnel_request(
    cluster: &Cluster,
    account: AccountId,
    goal: &TunnelGoal,
) -> Result<TunnelRequest, Error> {
    let (job, id, target) = (goal.job.as_str(), goal.task.as_str(), goal.target);
    let task = lookup::task(cluster, account, job, id)?;
    if target == TunnelTarget::Guest {
        signals::reachable_node(&task.record)?;
    }

    let is_completed = matches!(task.record.place, TaskPlace::Completed { .. });
    let node = task
        .place
        .and_then(|place| place.key)
        .filter(|_| !is_completed || matches!(target, TunnelTarget::Terminal { .. }));
    // A node reports a start with a delay, during which the task may already listen.
    let node = match (target, task.record.place) {
        (TunnelTarget::Port(_), TaskPlace::Assigned { node, .. }) => Some(node),
        _ => node,
    };
    let node = node.ok_or_else(|| {
        let reason =
            if is_completed { "The task has ended." } else { "The task is not running yet." };
        Error::new(Code::OperationInvalidForCurrentState).because(reason)
    })?;

    Ok(TunnelRequest { node, attempt: task.record.attempt_ref(), to: target })
}

/// The task that a request names, and what it wants to reach there.
struct TunnelGoal {
    job: String,
    task: String,
    target: TunnelTarget,
}

/// Control messages that a client sends as WebSocket text.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum ClientControl {
    Size(TerminalSize),
    Seen { seen: u64 },
}

fn encode(message: Message) -> Bytes {
    let mut bytes = BytesMut::new();
    // Encoding fails only for out-of-order fragments, and we send no fragments.
    let _ = ws::Codec::new().encode(message, &mut bytes);
    bytes.freeze()
}

/// Relays bytes between the client's WebSocket and the task, until either side closes.
async fn relay(
    payload: web::Payload,
    mut client: mpsc::Sender<Bytes>,
    offset: u64,
    stream: PeerStream,
) {
    let (mut to_task, mut from_task) = stream.split();
    let payload = StreamReader::new(payload.map_err(|error| io::Error::other(error.to_string())));
    let mut messages = Box::pin(FramedRead::new(payload, ws::Codec::new().max_size(BLOCK_MAX)));
    let mut pongs = client.clone();

    let writes = async {
        let mut message = Message::Text(json!(StreamStart { from: offset }).to_string().into());
        let code = loop {
            if client.send(encode(message)).await.is_err() {
                return;
            }
            message = match timeout(KEEP_ALIVE_INTERVAL, from_task.receive::<TunnelFrame>()).await {
                Ok(Ok(Some(TunnelFrame::Bytes(bytes)))) => Message::Binary(bytes.into()),
                Ok(Ok(None)) => break CloseCode::Normal,
                Ok(Err(_)) => break CloseCode::Away,
                Ok(Ok(Some(_))) | Err(_) => Message::Ping(Bytes::new()),
            };
        };
        let _ = client.send(encode(Message::Close(Some(code.into())))).await;
    };

    let reads = async {
        let mut fragments = lote_api::task_details::websocket_fragments::Fragments::default();
        while let Ok(Some(Ok(message))) = timeout(IDLE_TIMEOUT, messages.next()).await {
            let Some(message) = fragments.join(message) else { continue };
            let frame = match message {
                ws::Frame::Binary(bytes) if bytes.is_empty() => TunnelFrame::End,
                ws::Frame::Binary(bytes) => TunnelFrame::Bytes(bytes.to_vec()),
                ws::Frame::Text(text) => match serde_json::from_slice(&text) {
                    Ok(ClientControl::Size(size)) => TunnelFrame::Size(size),
                    Ok(ClientControl::Seen { seen }) => TunnelFrame::Seen(seen),
                    Err(_) => return,
                },
                ws::Frame::Ping(bytes) => {
                    let _ = pongs.send(encode(Message::Pong(bytes))).await;
                    continue;
                }
                ws::Frame::Pong(_) => continue,
                ws::Frame::Close(_) | ws::Frame::Continuation(_) => return,
            };

            // Ignore a failed send: the task's side has ended, and `writes` reports that to the
            // client.
            let _ = to_task.send(&frame).await;
        }
    };

    let mut reads = pin!(reads);
    tokio::select! {
        // Closing with unread input would lose data that is on its way to the client, so let the
        // client close first.
        () = writes => drop(timeout(CLOSE_TIMEOUT, &mut reads).await),
        () = &mut reads => {}
    }
}

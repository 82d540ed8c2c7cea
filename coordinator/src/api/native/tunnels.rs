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

use super::people::VouchedRequest;
use super::{refuse, signals};
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::{self, BatchApi, Caller, For, Pages, lookup};
use crate::auth::rights::Right;
use crate::node_files::HostFiles;
use actix_http::ws::{self, CloseCode, Message};
use actix_web::body::{BodyStream, BoxBody};
use actix_web::http::Method;
use actix_web::{HttpRequest, HttpResponse, web};
use bytes::{Bytes, BytesMut};
use futures::channel::mpsc;
use futures::{SinkExt, StreamExt, TryStreamExt};
use lote_api::running::{StreamStart, guest_path};
use lote_core::state::people::quotas::Quota;
use lote_core::state::{Cluster, TaskPlace};
use lote_shared::network::Stream;
use lote_types::model::{AccountId, Terminal, TerminalSize, Timestamp, UserIdentity};
use lote_types::protocol::tunnel::{BLOCK_MAX, Frame, Request, To};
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
const WAITING_MAX: usize = 2;
/// Keep-alive interval: both sides send a message at least this often.
const SAY_EVERY: Duration = Duration::from_secs(15);
/// A connection that is silent for this long counts as lost.
const SILENT_MAX: Duration = Duration::from_secs(60);
/// How long to wait for the client to close the connection; the client may still have much output
/// to display.
const CLOSE_WITHIN: Duration = Duration::from_secs(60);
/// How often an open connection checks that its key or token is not revoked.
const CHECK_EVERY: Duration = Duration::from_secs(2);

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig, hosts: Arc<HostFiles>) {
    config
        .app_data(web::Data::from(hosts))
        .page(
            For::May(Right::Change),
            Method::GET,
            "/lote/jobs/{job}/tasks/{task}/terminal",
            terminal,
        )
        .page(For::May(Right::Change), Method::GET, &guest_path("{job}", "{task}"), guest)
        .page(
            For::May(Right::Change),
            Method::GET,
            "/lote/jobs/{job}/tasks/{task}/ports/{port}",
            port,
        );
}

#[derive(Debug, Deserialize)]
struct TerminalQuery {
    rows: u16,
    columns: u16,
    /// Number of bytes that the client has already seen; if absent, the client gets the terminal's
    /// current content.
    after: Option<u64>,
}

async fn terminal(
    caller: Caller,
    request: HttpRequest,
    path: web::Path<(String, String)>,
    asked: web::Query<TerminalQuery>,
    payload: web::Payload,
    api: web::Data<BatchApi>,
    hosts: web::Data<HostFiles>,
) -> HttpResponse {
    let TerminalQuery { rows, columns, after } = *asked;
    let side = |side: u16| side.clamp(1, Terminal::SIDE_MAX);
    let to =
        To::Terminal { size: TerminalSize { rows: side(rows), columns: side(columns) }, after };
    let (job, task) = path.into_inner();
    answer(&caller, &request, payload, (&api, &hosts), (&job, &task), to).await
}

async fn port(
    caller: Caller,
    request: HttpRequest,
    path: web::Path<(String, String, u16)>,
    payload: web::Payload,
    api: web::Data<BatchApi>,
    hosts: web::Data<HostFiles>,
) -> HttpResponse {
    let (job, task, port) = path.into_inner();
    answer(&caller, &request, payload, (&api, &hosts), (&job, &task), To::Port(port)).await
}

async fn guest(
    caller: Caller,
    request: HttpRequest,
    path: web::Path<(String, String)>,
    payload: web::Payload,
    api: web::Data<BatchApi>,
    hosts: web::Data<HostFiles>,
) -> HttpResponse {
    answer(&caller, &request, payload, (&api, &hosts), (&path.0, &path.1), To::Guest).await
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
    caller: &Caller,
    request: &HttpRequest,
    tunnel: &Request,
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
        "The job runs as `{}`. Only that person starts a step in it, from a machine with a \
         trusted worker.",
        owner.name
    )))
}

async fn answer(
    caller: &Caller,
    request: &HttpRequest,
    payload: web::Payload,
    (api, hosts): (&web::Data<BatchApi>, &HostFiles),
    task: (&str, &str),
    to: To,
) -> HttpResponse {
    match open(request, payload, (api, hosts), (caller, task), to).await {
        Ok(response) => response,
        Err(error) => refuse(&error),
    }
}

async fn open(
    request: &HttpRequest,
    payload: web::Payload,
    (api, hosts): (&web::Data<BatchApi>, &HostFiles),
    (caller, task): (&Caller, (&str, &str)),
    to: To,
) -> Result<HttpResponse, Error> {
    let account = caller.account;
    let quota = if matches!(to, To::Port(_)) { Quota::Connections } else { Quota::Shells };
    let take = |person| api.engine.read(|cluster| hosts.tunnels.take(cluster, person, quota));
    let counted = caller.person_name().map(take).transpose()?;

    let no_socket = |error: ws::HandshakeError| {
        Error::new(Code::InvalidHeaderValue).because(format!("This page is a WebSocket: {error}."))
    };
    let mut response = ws::handshake(request.head()).map_err(no_socket)?;
    let revoked = revoked(request.clone(), api.clone(), (api.clock)());

    api.engine.linearize().await?;
    let tunnel = api.engine.read(|cluster| place(cluster, account, task, to))?;
    if to == To::Guest {
        check_guest(api, caller, request, &tunnel)?;
    }
    if let To::Terminal { .. } = to
        && let Some(spec) = api.engine.task_spec(account, tunnel.attempt.task)?
        && Terminal::of(&spec.others).is_none()
    {
        let why = "The task has no terminal; `lote job cat` shows what it writes.";
        return Err(Error::new(Code::ResourceNotFound).because(why));
    }

    let not_now =
        |why: String| Error::new(Code::OperationInvalidForCurrentState).because(sentence(&why));
    let (from, stream) = hosts.reach(&tunnel).await.map_err(not_now)?;

    let (sender, messages) = mpsc::channel(WAITING_MAX);
    actix_web::rt::spawn(async move {
        tokio::select! {
            () = carry(payload, sender, from, stream) => {}
            () = revoked => {}
        }
        drop(counted);
    });

    let body = BoxBody::new(BodyStream::new(messages.map(Ok::<Bytes, Infallible>)));
    let response = response.message_body(body).map_err(|error| {
        tracing::warn!(%error, "could not open a WebSocket to a task; the request fails");
        Error::from(Code::InternalError)
    })?;
    Ok(response.into())
}

/// Returns when the key or token of the request is revoked.
async fn revoked(request: HttpRequest, api: web::Data<BatchApi>, admitted: Timestamp) {
    while !batch::is_revoked(&request, &api, admitted) {
        tokio::time::sleep(CHECK_EVERY).await;
    }
}

fn sentence(why: &str) -> String {
    let mut letters = why.chars();
    letters
        .next()
        .map(|first| first.to_uppercase().chain(letters).collect::<String>() + ".")
        .unwrap_or_default()
}

/// Builds the tunnel request for the node where a task runs. A terminal's last output stays
/// available briefly after the task ends.
fn place(
    cluster: &Cluster,
    account: AccountId,
    (job, id): (&str, &str),
    to: To,
) -> Result<Request, Error> {
    let task = lookup::task(cluster, account, job, id)?;
    if to == To::Guest {
        signals::reachable_node(cluster, &task.record)?;
    }

    let is_over = matches!(task.record.place, TaskPlace::Completed { .. });
    let node = task
        .place
        .and_then(|place| place.key)
        .filter(|_| !is_over || matches!(to, To::Terminal { .. }));
    let node = node.ok_or_else(|| {
        let why = if is_over { "The task has ended." } else { "The task does not run yet." };
        Error::new(Code::OperationInvalidForCurrentState).because(why)
    })?;

    Ok(Request { node, attempt: task.record.attempt_ref(), to })
}

/// Control messages that a client sends as WebSocket text.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum ClientControl {
    Size(TerminalSize),
    Seen { seen: u64 },
}

fn encoded(message: Message) -> Bytes {
    let mut bytes = BytesMut::new();
    // Encoding fails only for out-of-order fragments, and we send no fragments.
    let _ = ws::Codec::new().encode(message, &mut bytes);
    bytes.freeze()
}

/// Relays bytes between the client's WebSocket and the task, until either side closes.
async fn carry(payload: web::Payload, mut client: mpsc::Sender<Bytes>, from: u64, stream: Stream) {
    let (mut to_task, mut from_task) = stream.split();
    let payload = StreamReader::new(payload.map_err(|error| io::Error::other(error.to_string())));
    let mut messages = Box::pin(FramedRead::new(payload, ws::Codec::new().max_size(BLOCK_MAX)));
    let mut pongs = client.clone();

    let writes = async {
        let mut message = Message::Text(json!(StreamStart { from }).to_string().into());
        let code = loop {
            if client.send(encoded(message)).await.is_err() {
                return;
            }
            message = match timeout(SAY_EVERY, from_task.receive::<Frame>()).await {
                Ok(Ok(Some(Frame::Bytes(bytes)))) => Message::Binary(bytes.into()),
                Ok(Ok(None)) => break CloseCode::Normal,
                Ok(Err(_)) => break CloseCode::Away,
                Ok(Ok(Some(_))) | Err(_) => Message::Ping(Bytes::new()),
            };
        };
        let _ = client.send(encoded(Message::Close(Some(code.into())))).await;
    };

    let reads = async {
        let mut fragments = lote_api::fragments::Fragments::default();
        while let Ok(Some(Ok(message))) = timeout(SILENT_MAX, messages.next()).await {
            let Some(message) = fragments.join(message) else { continue };
            let frame = match message {
                ws::Frame::Binary(bytes) if bytes.is_empty() => Frame::End,
                ws::Frame::Binary(bytes) => Frame::Bytes(bytes.to_vec()),
                ws::Frame::Text(text) => match serde_json::from_slice(&text) {
                    Ok(ClientControl::Size(size)) => Frame::Size(size),
                    Ok(ClientControl::Seen { seen }) => Frame::Seen(seen),
                    Err(_) => return,
                },
                ws::Frame::Ping(bytes) => {
                    let _ = pongs.send(encoded(Message::Pong(bytes))).await;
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
        () = writes => drop(timeout(CLOSE_WITHIN, &mut reads).await),
        () = &mut reads => {}
    }
}

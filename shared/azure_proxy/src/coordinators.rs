//! Relays a client's requests to a coordinator.
//!
//! Each connection of a client has one connection to a coordinator, and ends with it. The proxy
//! never repeats a request: the client does that on a new connection, which may lead to another
//! coordinator.

use crate::notes::Notes;
use crate::other_hosts::tcp_connector;
use crate::refused_management::ManagementRequest;
use crate::{BoxedError, rejected_tasks, secrets, with_causes};
use http_body_util::{BodyExt, Either, Full, Limited};
use hyper::body::{Body, Bytes, Incoming};
use hyper::client::conn::http1::{self as client, SendRequest};
use hyper::header::{CONNECTION, HOST, HeaderValue, PROXY_AUTHORIZATION};
use hyper::server::conn::http1 as server;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use lote_api::access::credentials::pin;
use lote_types::model::azure_names::{MANAGEMENT_HOST, NormalHost, SUBSCRIPTION_HEADER};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio_rustls::TlsConnector;
use tower_service::Service;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between the probes of a connection that waits for an answer.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// How long a coordinator's machine may acknowledge neither data nor probes. A machine that loses
/// power closes no connection, and the kernel would wait for many minutes.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(30);
const SIGN_IN_FORM_BYTES_MAX: usize = 64 * 1024;
/// The longest answer that is searched for errors. A hundred rejected tasks need far less.
const READ_ANSWER_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// Each item of a blob's metadata is a header, so hyper's default of 100 is too low.
pub(crate) const HEADERS_MAX: usize = 256;

/// A body that is streamed, or one that the proxy has read or written itself.
pub(crate) type RelayedBody = Either<Incoming, Full<Bytes>>;
type ConnectionTask = JoinHandle<hyper::Result<()>>;

/// The Batch port or the Blob port of all coordinators.
pub(crate) struct ClusterPort {
    urls: Vec<Uri>,
    tls: Option<TlsConnector>,
    /// The index of the coordinator that is tried first, modulo their number.
    preferred: Arc<AtomicUsize>,
    /// The subscriptions that the program's settings name.
    pub subscriptions: Vec<HeaderValue>,
    notes: Arc<Notes>,
}

impl ClusterPort {
    pub fn new(
        urls: &[String],
        authority: Option<[u8; 32]>,
        notes: Arc<Notes>,
    ) -> io::Result<ClusterPort> {
        let urls: Result<_, _> = urls.iter().map(|url| url.parse::<Uri>()).collect();
        let tls = authority.map(pin::client_config).transpose().map_err(io::Error::other)?;
        Ok(ClusterPort {
            urls: urls.map_err(io::Error::other)?,
            tls: tls.map(|config| Arc::new(config).into()),
            preferred: Arc::default(),
            subscriptions: Vec::new(),
            notes,
        })
    }

    /// Whether `target`, which is `HOST:PORT`, is the address of a coordinator.
    pub fn has_address(&self, target: &str) -> bool {
        self.urls.iter().any(|url| {
            let host = url.host().unwrap_or_default();
            target.eq_ignore_ascii_case(&format!("{host}:{}", url.port_u16().unwrap_or(443)))
        })
    }

    /// Connects to the first coordinator that answers.
    pub async fn connect(&self) -> Result<CoordinatorConnection, BoxedError> {
        let first = self.preferred.load(Ordering::Relaxed);
        let mut failures = Vec::new();

        for offset in 0..self.urls.len() {
            let index = (first + offset) % self.urls.len();
            let url = &self.urls[index];
            match tokio::time::timeout(CONNECT_TIMEOUT, self.connect_to(url)).await {
                Ok(Ok((sender, task))) => {
                    self.preferred.store(index, Ordering::Relaxed);
                    let forwarder = Forwarder {
                        sender: Mutex::new(sender),
                        index,
                        preferred: Arc::clone(&self.preferred),
                        subscriptions: self.subscriptions.clone(),
                        notes: Arc::clone(&self.notes),
                    };
                    return Ok(CoordinatorConnection { forwarder: Arc::new(forwarder), task });
                }
                Ok(Err(error)) => failures.push(format!("{url}: {}", with_causes(&*error))),
                Err(_) => failures.push(format!("{url}: timed out")),
            }
        }
        Err(format!("no coordinator answers ({})", failures.join("; ")).into())
    }

    async fn connect_to(
        &self,
        url: &Uri,
    ) -> Result<(SendRequest<RelayedBody>, ConnectionTask), BoxedError> {
        let mut connector = tcp_connector();
        connector.set_keepalive(Some(KEEPALIVE_INTERVAL));
        connector.set_keepalive_interval(Some(KEEPALIVE_INTERVAL));
        connector.set_tcp_user_timeout(Some(SILENCE_TIMEOUT));

        let stream = connector.call(url.clone()).await?.into_inner();
        let Some(tls) = &self.tls else { return start_http(stream).await };

        let host = url.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        start_http(tls.connect(host.try_into()?, stream).await?).await
    }
}

async fn start_http(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> Result<(SendRequest<RelayedBody>, ConnectionTask), BoxedError> {
    let mut builder = client::Builder::new();
    builder.preserve_header_case(true).max_headers(HEADERS_MAX);
    let (sender, connection) = builder.handshake(TokioIo::new(stream)).await?;
    Ok((sender, tokio::spawn(connection)))
}

pub(crate) struct CoordinatorConnection {
    forwarder: Arc<Forwarder>,
    /// Ends when the coordinator closes the connection, or when the forwarder is dropped.
    task: ConnectionTask,
}

impl CoordinatorConnection {
    /// Relays the requests that `client` addresses to `host`, until either side closes.
    pub async fn relay(
        self,
        client: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        host: NormalHost,
    ) -> Result<(), BoxedError> {
        let CoordinatorConnection { forwarder, task } = self;
        let service = service_fn(move |request| forwarder.clone().forward(request, host.clone()));

        let mut builder = server::Builder::new();
        builder.preserve_header_case(true).max_headers(HEADERS_MAX);
        let mut serving = std::pin::pin!(builder.serve_connection(TokioIo::new(client), service));

        tokio::select! {
            served = &mut serving => return Ok(served?),
            _ = task => serving.as_mut().graceful_shutdown(),
        }
        Ok(serving.await?)
    }

    /// Relays one request that a client has sent to the proxy itself, with a whole URL.
    pub async fn relay_request(
        self,
        mut request: Request<Incoming>,
        host: NormalHost,
    ) -> Result<Response<RelayedBody>, BoxedError> {
        let path = request.uri().path_and_query().cloned();
        *request.uri_mut() = path.map(Uri::from).unwrap_or_default();
        request.headers_mut().insert(HOST, HeaderValue::from_str(host.as_str())?);
        request.headers_mut().remove(PROXY_AUTHORIZATION);

        Ok(self.forwarder.forward(request, host).await?)
    }
}

struct Forwarder {
    sender: Mutex<SendRequest<RelayedBody>>,
    /// The coordinator's index in its [`ClusterPort`].
    index: usize,
    preferred: Arc<AtomicUsize>,
    subscriptions: Vec<HeaderValue>,
    notes: Arc<Notes>,
}

impl Forwarder {
    async fn forward(
        self: Arc<Self>,
        request: Request<Incoming>,
        host: NormalHost,
    ) -> io::Result<Response<RelayedBody>> {
        let (mut head, body) = request.into_parts();
        if secrets::has_foreign_token(&head.headers) {
            return Ok(secrets::refusal());
        }

        let body = if secrets::is_sign_in(&host, &head) {
            let form = Limited::new(body, SIGN_IN_FORM_BYTES_MAX).collect().await;
            let form = form.map_err(io::Error::other)?.to_bytes();
            if secrets::has_foreign_secret(head.uri.query().unwrap_or_default(), &form) {
                return Ok(secrets::refusal());
            }
            Either::Right(Full::new(form))
        } else {
            Either::Left(body)
        };

        // The coordinator then writes its links with `https`, and accepts a SAS that demands HTTPS.
        head.headers.insert("x-forwarded-proto", HeaderValue::from_static("https"));
        if host.as_str() == MANAGEMENT_HOST {
            for id in &self.subscriptions {
                head.headers.append(SUBSCRIPTION_HEADER, id.clone());
            }
        }
        let job_with_new_tasks = rejected_tasks::job_of(&head);
        let management = (host.as_str() == MANAGEMENT_HOST).then(|| ManagementRequest {
            method: head.method.clone(),
            path: head.uri.path().to_owned(),
        });

        let mut sender = self.sender.lock().await;
        sender.ready().await.map_err(io::Error::other)?;
        let response = sender.send_request(Request::from_parts(head, body)).await;
        let mut response =
            response.inspect_err(|_| self.prefer_next()).map_err(io::Error::other)?;

        // This coordinator may be cut off from the others, so the client's retry goes to the next.
        if response.status() == StatusCode::SERVICE_UNAVAILABLE {
            self.prefer_next();
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }

        let status = response.status();
        if let Some(job) = job_with_new_tasks {
            return read_and_return(response, |body| {
                for rejection in rejected_tasks::find(&job, status, body) {
                    self.notes.show_once(&rejection.cause, &rejection.text);
                }
            })
            .await;
        }
        if let Some(request) = management.filter(|request| request.is_refused(status)) {
            return read_and_return(response, |body| {
                let text = request.describe_refusal(status, body);
                self.notes.show_once(&text, &text);
            })
            .await;
        }
        Ok(response.map(Either::Left))
    }

    fn prefer_next(&self) {
        self.preferred.store(self.index + 1, Ordering::Relaxed);
    }
}

/// Shows a short answer's body to `read`, and returns the answer unchanged.
async fn read_and_return(
    response: Response<Incoming>,
    read: impl FnOnce(&[u8]),
) -> io::Result<Response<RelayedBody>> {
    let length = response.body().size_hint().exact();
    if length.is_none_or(|length| length > READ_ANSWER_BYTES_MAX) {
        return Ok(response.map(Either::Left));
    }

    let (head, body) = response.into_parts();
    let body = body.collect().await.map_err(io::Error::other)?.to_bytes();
    read(&body);
    Ok(Response::from_parts(head, Either::Right(Full::new(body))))
}

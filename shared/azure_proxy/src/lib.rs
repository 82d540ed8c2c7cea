//! A proxy on loopback that leads Azure's host names to a cluster
//! (`docs/development/decisions/0037-azure-names.md`).
//!
//! ```text
//! program ── CONNECT ──► admission ─┬─ a name of the cluster ─► TLS ends ─► secrets ─► coordinator
//!                                   └─ any other host ────────► passed on, unread
//! ```
//!
//! The proxy holds no credential of the cluster, and adds none to a request. `lote azure` runs one
//! for its command, and a worker runs one for the tasks of each account.

mod admission;
mod authority;
pub mod client_settings;
mod coordinators;
mod other_hosts;
mod secrets;

pub use admission::Admission;

use authority::ProxyAuthority;
use coordinators::{ClusterPort, CoordinatorConnection};
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{HeaderValue, PROXY_AUTHENTICATE};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::upgrade::OnUpgrade;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::{TokioIo, TokioTimer};
use lote_types::model::azure_names::{AzureRoute, NormalHost};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};

/// The pause after a failed `accept`, which usually means that no file descriptor is free.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
const NOTES_MAX: usize = 1_000;

type BoxedError = Box<dyn std::error::Error + Send + Sync>;

pub struct AzureProxy {
    listener: TcpListener,
    address: SocketAddr,
    admission: Admission,
    authority: ProxyAuthority,
    account: String,
    batch_port: ClusterPort,
    blob_port: ClusterPort,
    /// The proxy that this process's own variables name, through which other hosts are reached.
    earlier_proxy: Matcher,
    show_note: fn(&str),
    shown_notes: Mutex<BTreeSet<String>>,
}

/// The far end of a tunnel.
enum Destination {
    Cluster(NormalHost, CoordinatorConnection),
    OtherHost(TcpStream),
}

impl AzureProxy {
    /// Listens on a free port. `show_note` gets each different message for the user once.
    pub async fn bind(
        route: &AzureRoute,
        admission: Admission,
        show_note: fn(&str),
    ) -> io::Result<AzureProxy> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        Ok(AzureProxy {
            address: listener.local_addr()?,
            listener,
            admission,
            authority: ProxyAuthority::generate(&route.account).map_err(io::Error::other)?,
            account: route.account.clone(),
            batch_port: ClusterPort::new(&route.batch_urls, route.authority)?,
            blob_port: ClusterPort::new(&route.blob_urls, route.authority)?,
            earlier_proxy: Matcher::from_env(),
            show_note,
            shown_notes: Mutex::default(),
        })
    }

    /// The value for `HTTPS_PROXY`, with the password if the proxy has one.
    pub fn url(&self) -> String {
        match self.admission.user_and_password() {
            Some(login) => format!("http://{login}@{}", self.address),
            None => format!("http://{}", self.address),
        }
    }

    /// The certificate that clients have to trust, in PEM format.
    pub fn authority_pem(&self) -> &str {
        self.authority.pem()
    }

    /// Serves clients in the background, until the runtime ends.
    pub fn start(self) {
        tokio::spawn(Arc::new(self).accept_clients());
    }

    async fn accept_clients(self: Arc<Self>) {
        loop {
            match self.listener.accept().await {
                Ok((stream, peer)) => spawn_connection(self.clone().serve_client(stream, peer)),
                Err(error) => {
                    self.note(&format!("the proxy cannot accept a connection: {error}"));
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    async fn serve_client(
        self: Arc<Self>,
        stream: TcpStream,
        peer: SocketAddr,
    ) -> Result<(), BoxedError> {
        stream.set_nodelay(true)?;
        let service = service_fn(move |request| {
            let proxy = self.clone();
            async move { Ok::<_, Infallible>(proxy.answer(request, peer).await) }
        });

        // The timer disconnects a client that sends no request.
        let mut server = http1::Builder::new();
        server.timer(TokioTimer::new());
        Ok(server.serve_connection(TokioIo::new(stream), service).with_upgrades().await?)
    }

    async fn answer(
        self: Arc<Self>,
        request: Request<Incoming>,
        peer: SocketAddr,
    ) -> Response<Full<Bytes>> {
        match self.admission.admits(request.headers(), peer, self.address) {
            Ok(true) => {}
            Ok(false) => return self.refusal(),
            Err(error) => {
                let reason = format!("the proxy cannot tell which user has connected: {error}");
                self.note(&reason);
                return text_response(StatusCode::FORBIDDEN, reason);
            }
        }

        let (&Method::CONNECT, Some(target)) = (request.method(), request.uri().authority()) else {
            let reason = "Lote's proxy serves only HTTPS; add this host to NO_PROXY.";
            return text_response(StatusCode::METHOD_NOT_ALLOWED, reason);
        };

        match self.connect(target.as_str()).await {
            Ok(destination) => {
                spawn_connection(self.run_tunnel(hyper::upgrade::on(request), destination));
                Response::default()
            }
            Err(error) => {
                // Clients show only the status of a failed `CONNECT`.
                let reason = format!("cannot reach {target}: {}", with_causes(&*error));
                self.note(&reason);
                text_response(StatusCode::BAD_GATEWAY, reason)
            }
        }
    }

    fn refusal(&self) -> Response<Full<Bytes>> {
        if matches!(self.admission, Admission::OwnUser) {
            return text_response(StatusCode::FORBIDDEN, "This proxy belongs to another user.");
        }

        // Some clients send their password only after this challenge.
        let reason = "This proxy needs the password from the task's HTTPS_PROXY.";
        let mut response = text_response(StatusCode::PROXY_AUTHENTICATION_REQUIRED, reason);
        let challenge = HeaderValue::from_static("Basic realm=\"lote\"");
        response.headers_mut().insert(PROXY_AUTHENTICATE, challenge);
        response
    }

    async fn connect(&self, target: &str) -> Result<Destination, BoxedError> {
        let host = NormalHost::of(target);
        if host.leads_to_batch_port() {
            return Ok(Destination::Cluster(host, self.batch_port.connect().await?));
        }
        if host.storage_account() == Some(&self.account) {
            return Ok(Destination::Cluster(host, self.blob_port.connect().await?));
        }

        if host.belongs_to_azure() {
            self.note(&format!(
                "requests to {} go to Azure; this cluster serves only Batch and the blobs of the \
                 account `{}`",
                host.as_str(),
                self.account
            ));
        }
        Ok(Destination::OtherHost(other_hosts::connect(target, &self.earlier_proxy).await?))
    }

    async fn run_tunnel(
        self: Arc<Self>,
        upgrade: OnUpgrade,
        destination: Destination,
    ) -> Result<(), BoxedError> {
        let mut client = TokioIo::new(upgrade.await?);
        match destination {
            Destination::OtherHost(mut server) => {
                tokio::io::copy_bidirectional(&mut client, &mut server).await?;
                Ok(())
            }
            Destination::Cluster(host, coordinator) => {
                let acceptor = self.authority.acceptor_for(host.as_str())?;
                coordinator.relay(acceptor.accept(client).await?, host).await
            }
        }
    }

    fn note(&self, text: &str) {
        let mut shown = self.shown_notes.lock();
        if shown.len() < NOTES_MAX && shown.insert(text.to_owned()) {
            (self.show_note)(text);
        }
    }
}

/// Runs a connection in the background. Its failure closes the socket, which the client reports.
fn spawn_connection(connection: impl Future<Output = Result<(), BoxedError>> + Send + 'static) {
    tokio::spawn(async {
        if let Err(error) = connection.await {
            tracing::debug!(error = with_causes(&*error), "a connection of the proxy has failed");
        }
    });
}

fn text_response(status: StatusCode, text: impl Into<Bytes>) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(text.into()));
    *response.status_mut() = status;
    response
}

fn with_causes(error: &dyn std::error::Error) -> String {
    match error.source() {
        Some(cause) => format!("{error}: {}", with_causes(cause)),
        None => error.to_string(),
    }
}

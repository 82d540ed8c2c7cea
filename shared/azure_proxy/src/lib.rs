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
mod notes;
mod other_hosts;
mod refused_management;
mod rejected_tasks;
mod secrets;

pub use admission::Admission;

use authority::ProxyAuthority;
use coordinators::{ClusterPort, CoordinatorConnection, HEADERS_MAX, RelayedBody};
use http_body_util::{Either, Full};
use hyper::body::{Bytes, Incoming};
use hyper::header::{HeaderValue, PROXY_AUTHENTICATE};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::upgrade::OnUpgrade;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::{TokioIo, TokioTimer};
use lote_types::model::azure_names::{AzureRoute, NormalHost};
use notes::Notes;
use std::convert::Infallible;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};

/// The pause after a failed `accept`, which usually means that no file descriptor is free.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Microsoft's storage account in which `az` looks for updates. Its user needs no note about that.
const AZ_UPDATES_ACCOUNT: &str = "azcliprod";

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
    notes: Arc<Notes>,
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
        let notes = Arc::new(Notes::new(show_note));
        Ok(AzureProxy {
            address: listener.local_addr()?,
            listener,
            admission,
            authority: ProxyAuthority::generate(&route.account).map_err(io::Error::other)?,
            account: route.account.clone(),
            batch_port: ClusterPort::new(&route.batch_urls, route.authority, notes.clone())?,
            blob_port: ClusterPort::new(&route.blob_urls, route.authority, notes.clone())?,
            earlier_proxy: Matcher::from_env(),
            notes,
        })
    }

    /// Has the cluster list a subscription with this id. Fails unless the id is plain text.
    pub fn add_subscription(&mut self, id: &str) -> io::Result<()> {
        let value = HeaderValue::from_str(id).map_err(io::Error::other)?;
        value.to_str().map_err(io::Error::other)?;
        self.batch_port.subscriptions.push(value);
        Ok(())
    }

    /// The value for `HTTPS_PROXY`, with the password if the proxy has one.
    pub fn url(&self) -> String {
        match self.admission.user_and_password() {
            Some(login) => format!("http://{login}@{}", self.address),
            None => format!("http://{}", self.address),
        }
    }

    pub fn address(&self) -> SocketAddr {
        self.address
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
        server.timer(TokioTimer::new()).preserve_header_case(true).max_headers(HEADERS_MAX);
        Ok(server.serve_connection(TokioIo::new(stream), service).with_upgrades().await?)
    }

    async fn answer(
        self: Arc<Self>,
        request: Request<Incoming>,
        peer: SocketAddr,
    ) -> Response<RelayedBody> {
        match self.admission.admits(request.headers(), peer, self.address) {
            Ok(true) => {}
            Ok(false) => return self.refusal(),
            Err(error) => {
                let reason = format!("the proxy cannot tell which user has connected: {error}");
                self.note(&reason);
                return text_response(StatusCode::FORBIDDEN, reason);
            }
        }

        let target = request.uri().authority().map(ToString::to_string).unwrap_or_default();
        let answered = if request.method() == Method::CONNECT {
            self.clone().open_tunnel(request, &target).await
        } else {
            self.relay_without_tunnel(request, &target).await
        };

        answered.unwrap_or_else(|error| {
            // Clients show only the status of a failed `CONNECT`.
            let reason = format!("cannot reach {target}: {}", with_causes(&*error));
            self.note(&reason);
            text_response(StatusCode::BAD_GATEWAY, reason)
        })
    }

    async fn open_tunnel(
        self: Arc<Self>,
        request: Request<Incoming>,
        target: &str,
    ) -> Result<Response<RelayedBody>, BoxedError> {
        let destination = self.connect(target).await?;
        spawn_connection(self.run_tunnel(hyper::upgrade::on(request), destination));
        Ok(text_response(StatusCode::OK, ""))
    }

    /// Older libraries for Node.js send `POST https://…` to a proxy, instead of opening a tunnel.
    async fn relay_without_tunnel(
        &self,
        request: Request<Incoming>,
        target: &str,
    ) -> Result<Response<RelayedBody>, BoxedError> {
        let host = NormalHost::of(target);
        let reason = match self.port_for(&host) {
            Some(port) if request.uri().scheme_str() == Some("https") => {
                let coordinator = port.connect().await?;
                return coordinator.relay_request(request, host).await;
            }
            Some(_) => "Lote's proxy serves only HTTPS; use a URL that begins with https://.",
            None => "Lote's proxy reaches other hosts only by CONNECT; add this host to NO_PROXY.",
        };
        Ok(text_response(StatusCode::METHOD_NOT_ALLOWED, reason))
    }

    fn refusal(&self) -> Response<RelayedBody> {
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

    /// The port of the cluster that serves one of Azure's names.
    fn port_for(&self, host: &NormalHost) -> Option<&ClusterPort> {
        if host.leads_to_batch_port() {
            return Some(&self.batch_port);
        }
        (host.storage_account() == Some(&self.account)).then_some(&self.blob_port)
    }

    async fn connect(&self, target: &str) -> Result<Destination, BoxedError> {
        let host = NormalHost::of(target);
        if let Some(port) = self.port_for(&host) {
            return Ok(Destination::Cluster(host, port.connect().await?));
        }

        // A task's variables name a coordinator's own address, which a company's proxy may refuse.
        if self.batch_port.has_address(target) || self.blob_port.has_address(target) {
            return Ok(Destination::OtherHost(other_hosts::connect(target, None).await?));
        }

        if host.belongs_to_azure() && host.storage_account() != Some(AZ_UPDATES_ACCOUNT) {
            let advice = host.storage_account().map_or_else(String::new, |account| {
                format!(
                    ". If `{account}` is an account of this cluster too, run `lote azure` with its \
                     folder as --data-dir, and give the program both accounts' keys"
                )
            });
            self.note(&format!(
                "requests to {} go to Azure; this cluster serves only Batch and the blobs of the \
                 account `{}`{advice}",
                host.as_str(),
                self.account
            ));
        }
        Ok(Destination::OtherHost(other_hosts::connect(target, Some(&self.earlier_proxy)).await?))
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
                let accepted = acceptor.accept(client).await;
                let client = accepted.inspect_err(|error| self.note_handshake(&host, error))?;
                coordinator.relay(client, host).await
            }
        }
    }

    /// Notes a failure of TLS itself. A client that only hangs up may have needed no connection.
    fn note_handshake(&self, host: &NormalHost, error: &std::io::Error) {
        if error.kind() == std::io::ErrorKind::InvalidData {
            self.note(&format!(
                "a client of {} probably does not trust Lote's certificate ({error}); make it use \
                 the authorities in $SSL_CERT_FILE",
                host.as_str()
            ));
        }
    }

    fn note(&self, text: &str) {
        self.notes.show_once(text, text);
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

fn text_response(status: StatusCode, text: impl Into<Bytes>) -> Response<RelayedBody> {
    let mut response = Response::new(Either::Right(Full::new(text.into())));
    *response.status_mut() = status;
    response
}

fn with_causes(error: &dyn std::error::Error) -> String {
    match error.source() {
        Some(cause) => format!("{error}: {}", with_causes(cause)),
        None => error.to_string(),
    }
}

//! The port at which the workers of remotes join. It opens on loopback when a remote first needs
//! it, while the coordinator runs.
//!
//! Every user of a login node can reach this port through the remote's gateway. So it has only the
//! route for joins, and accepts only the tokens of remotes.

use super::credentials::{self, RemoteCredentials};
use crate::engine::Engine;
use crate::http_server::PortSecurity;
use crate::membership::join::authority;
use crate::membership::join::server;
use crate::membership::join::server::{CoordinatorProbe, JoinPort};
use crate::{clock, http_server, service};
use actix::{ArbiterHandle, System};
use actix_web::dev::ServerHandle;
use libp2p::multiaddr::Protocol;
use lote_api::access::credentials::join_token::JoinToken;
use lote_api::cluster::remotes::RemotePorts;
use lote_core::state::ClusterSettings;
use lote_shared::network::Network;
use lote_types::model::{MemberRole, RemoteName, TokenId};
use parking_lot::Mutex;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::oneshot;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Credentials(#[from] credentials::Error),
    #[error(transparent)]
    Certificate(#[from] authority::Error),
    #[error("cannot listen on the loopback interface: {0}")]
    Listen(#[from] std::io::Error),
    #[error(transparent)]
    Serve(#[from] service::Error),
    #[error("the coordinator is stopping")]
    Stopping,
}

/// What the port needs from its coordinator.
pub struct JoinPortSources {
    pub engine: Engine,
    pub network: Network,
    pub data_dir: PathBuf,
    /// The IP address to which the port for members is bound.
    pub member_ip: IpAddr,
    pub lease_ms: u64,
}

/// Opens the port on demand; clone freely.
#[derive(Clone)]
pub struct RemoteJoinPort {
    sources: Arc<JoinPortSources>,
    /// The coordinator's main thread. A server that a request's thread started would lose its
    /// driver when that thread's own server stops.
    main_thread: ArbiterHandle,
    state: Arc<Mutex<PortState>>,
}

enum PortState {
    Unused,
    Open(Arc<OpenPort>),
    Closed,
}

/// The port while it listens.
pub struct OpenPort {
    pub ports: RemotePorts,
    credentials: RemoteCredentials,
    server: ServerHandle,
}

impl std::fmt::Debug for RemoteJoinPort {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("RemoteJoinPort")
    }
}

impl RemoteJoinPort {
    /// Needs a running actix system.
    pub fn new(sources: JoinPortSources) -> RemoteJoinPort {
        RemoteJoinPort {
            sources: Arc::new(sources),
            main_thread: System::current().arbiter().clone(),
            state: Arc::new(Mutex::new(PortState::Unused)),
        }
    }

    /// Opens the port, unless it is open already.
    pub async fn open(&self) -> Result<Arc<OpenPort>, Error> {
        let (sender, receiver) = oneshot::channel();
        let this = self.clone();
        self.main_thread.spawn_fn(move || {
            // If the request has gone, the port stays open for the next one.
            let _ = sender.send(this.open_on_this_thread());
        });

        receiver.await.map_err(|_| Error::Stopping)?
    }

    /// Closes the port for good.
    pub async fn close(&self) {
        let previous = std::mem::replace(&mut *self.state.lock(), PortState::Closed);
        if let PortState::Open(port) = previous {
            port.server.stop(false).await;
        }
    }

    fn open_on_this_thread(&self) -> Result<Arc<OpenPort>, Error> {
        let mut state = self.state.lock();
        match &*state {
            PortState::Open(port) => Ok(Arc::clone(port)),
            PortState::Closed => Err(Error::Stopping),
            PortState::Unused => {
                let port = Arc::new(OpenPort::listen(&self.sources)?);
                *state = PortState::Open(Arc::clone(&port));
                Ok(port)
            }
        }
    }
}

impl OpenPort {
    fn listen(sources: &JoinPortSources) -> Result<OpenPort, Error> {
        let credentials = RemoteCredentials::load_or_create(&sources.data_dir)?;
        let authority = &credentials.authority;
        let certificate = authority.server(&["localhost".to_owned()], clock::wall())?;
        let tls = authority.renewing_tls(certificate)?;

        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let ports = RemotePorts {
            join: listener.local_addr()?,
            member: member_address(sources).ok_or(Error::Stopping)?,
        };

        let join_port = JoinPort {
            engine: sources.engine.clone(),
            authority: Arc::new(authority.clone()),
            address: ports.join.to_string(),
            // No coordinator joins here, so none is ever replaced.
            answers: CoordinatorProbe(Arc::new(|_| Box::pin(async { true }))),
            is_embedded: true,
        };
        let settings = ClusterSettings {
            cluster_id: credentials.cluster_id(),
            lease_ms: sources.lease_ms,
            ca_certificate: authority.certificate.clone(),
        };
        let routes = Arc::new(move |config: &mut actix_web::web::ServiceConfig| {
            server::service_for_remotes(config, join_port.clone(), settings.clone());
        });

        let server = http_server::serve(listener, PortSecurity::https(&tls), &[], routes)?;
        Ok(OpenPort { ports, credentials, server })
    }

    pub fn cluster_id(&self) -> String {
        self.credentials.cluster_id()
    }

    /// The remote's token with this id.
    pub fn token(&self, remote: &RemoteName, id: TokenId) -> JoinToken {
        JoinToken {
            id,
            role: MemberRole::Worker,
            secret: self.credentials.token_secret(remote, id),
            authority: self.credentials.fingerprint,
            addresses: vec![self.ports.join.to_string()],
        }
    }
}

/// The address at which a process on this machine reaches the port for members.
fn member_address(sources: &JoinPortSources) -> Option<SocketAddr> {
    let listening = sources.network.addresses();
    let port = listening.iter().flat_map(|address| address.iter()).find_map(|part| match part {
        Protocol::Tcp(port) => Some(port),
        _ => None,
    })?;

    let ip = match sources.member_ip {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    Some(SocketAddr::new(ip, port))
}

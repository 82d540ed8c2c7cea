//! A running coordinator: replica, network, actor tree and the two HTTP servers, started and
//! stopped as one. `service/start.rs` shows how these parts are put together.

mod start;

use crate::actors::faults::Faults;
use crate::actors::message_builder::MessageBuilder;
use crate::actors::{LeaderActors, PoolActorStatus, host_session};
use crate::api::batch::BatchApi;
use crate::api::blob::BlobApi;
use crate::api::chunk_server::{StreamLimits, StreamPeer, serve_stream};
use crate::api::console_tokens;
use crate::api::native::cluster::status::StatusSources;
pub use crate::api::router::ConfigureRoutes;
use crate::background::BackgroundTasks;
use crate::chunks::maintenance::{self, ChunkMaintenance};
use crate::chunks::replicas::ReplicaClient;
use crate::engine::Engine;
use crate::leadership::Leadership;
use crate::membership::discovery::MemberDirectory;
use crate::membership::join::{HttpsConfig, JoinConfig, PublicEndpoints};
use crate::membership::members;
use crate::membership::members::JoinInfo;
use crate::node_files::HostFiles;
use crate::remotes::join_port::RemoteJoinPort;
use crate::replication::{self, Replica};
use actix_web::dev::ServerHandle;
use futures::future::LocalBoxFuture;
use libp2p::{Multiaddr, PeerId};
use lote_core::state::accounts::access_tokens::Rights;
use lote_core::state::{AdmissionRequest, CoordinatorEndpoints};
use lote_shared::network::{self, IncomingStreams, Network, PeerRole};
use lote_shared::protocol_io::members::Member;
use lote_shared::sign_in::CoordinatorUrls;
use lote_types::protocol::host::LeaderRedirect;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// Maximum number of host sessions being opened or served at once. Further sessions are refused.
const SESSIONS_MAX: usize = 10_000;
/// How often the settings that `lote.env` holds are checked, while the state changes.
const SETTINGS_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Lifetime of the console sign-in link that a cluster prints at startup.
const CONSOLE_LINK_LIFETIME_MS: u64 = 10 * 60_000;

/// A coordinator's startup configuration.
#[derive(Debug)]
pub struct CoordinatorConfig {
    pub data_dir: PathBuf,
    pub account_name: String,
    pub account_key: Vec<u8>,
    pub batch_bind: SocketAddr,
    pub blob_bind: SocketAddr,
    pub p2p_bind: SocketAddr,
    /// Whether to answer members that search for this coordinator, and to search for lost ones.
    pub discover: bool,
    /// Members admitted without a token because the caller starts them itself, such as the workers
    /// of `lote up`.
    pub admit: Vec<AdmissionRequest>,
    pub front: PublicEndpoints,
    /// Extra settings of a cluster that others can join.
    pub joinable: Option<JoinConfig>,
    /// The information that this coordinator received when it joined; `None` for the coordinator
    /// that created the cluster.
    pub joined: Option<JoinInfo>,
    /// Whether the cluster is one user's queue, and runs as that user.
    pub is_personal_queue: bool,
    pub lease_ms: u64,
    /// Settings for the garbage collection, repair and verification of chunks.
    pub storage: maintenance::MaintenanceSettings,
    /// Injected faults; empty except in tests.
    pub faults: Faults,
}

impl CoordinatorConfig {
    /// Whether `lote up` runs this coordinator.
    fn is_embedded(&self) -> bool {
        self.joinable.as_ref().is_none_or(|joinable| joinable.is_embedded)
    }

    fn chunks_dir(&self) -> PathBuf {
        self.data_dir.join("chunks")
    }

    fn data_dir_error(&self, source: std::io::Error) -> Error {
        Error::Folder { path: self.data_dir.clone(), source }
    }

    /// Creates the builder of messages for hosts, with a Batch endpoint that the tasks' machines
    /// can reach.
    fn message_builder(&self, endpoints: &CoordinatorEndpoints) -> MessageBuilder {
        match self.joinable.as_ref().zip(endpoints.join.as_ref()) {
            Some((joinable, address)) if joinable.is_embedded => {
                let https = HttpsConfig {
                    tls: joinable.tls.clone(),
                    authority: joinable.authority.certificate.clone(),
                };
                let front = PublicEndpoints {
                    https: Some(https),
                    requires_https: true,
                    ..self.front.clone()
                };
                MessageBuilder::new(&format!("https://{address}"), &endpoints.blob, &front)
            }
            _ => MessageBuilder::new(&endpoints.batch, &endpoints.blob, &self.front),
        }
    }
}

/// What the console's pages read from, and act through.
pub struct ConsoleSources {
    pub batch: BatchApi,
    pub blobs: BlobApi,
    /// Base URL of the Blob interface, without an account name.
    pub blob_url: String,
    pub status: StatusSources,
}

/// Starts the console. The caller supplies it, because the console's crate depends on this one.
pub type StartConsole = fn(ConsoleSources) -> Arc<ConfigureRoutes>;

/// Test overrides for values that a coordinator normally gets from its replica and configuration.
#[derive(Debug, Default)]
pub struct TestOverrides {
    /// Fake leadership. Its terms are unrelated to the terms of the Raft log.
    pub leadership: Option<watch::Receiver<Leadership>>,
    /// The cluster's members.
    pub directory: Option<MemberDirectory>,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("port {port} is taken; choose another with {flag} (0 selects any free port)")]
    PortTaken { port: u16, flag: &'static str },
    #[error("cannot listen on {address}: {source}")]
    Listen { address: SocketAddr, source: std::io::Error },
    #[error("{}: {source}", path.display())]
    Folder { path: PathBuf, source: std::io::Error },
    #[error(transparent)]
    Replication(#[from] replication::Error),
    #[error(transparent)]
    Identity(#[from] network::identity::Error),
    #[error(transparent)]
    Network(#[from] network::Error),
    #[error(transparent)]
    Chunks(#[from] lote_shared::chunks::Error),
    #[error(transparent)]
    Members(#[from] members::Error),
}

/// A running coordinator.
#[derive(Debug)]
pub struct Coordinator {
    engine: Engine,
    replica: Arc<Replica>,
    network: Network,
    files: Arc<HostFiles>,
    actors: Arc<LeaderActors>,
    servers: Vec<ServerHandle>,
    remote_join_port: RemoteJoinPort,
    addresses: HttpAddresses,
    background: BackgroundTasks,
    maintenance: ChunkMaintenance,
    member_publisher: Option<JoinHandle<()>>,
    batch_api: BatchApi,
    status: StatusSources,
}

/// The local addresses on which the HTTP servers listen.
#[derive(Debug)]
struct HttpAddresses {
    batch: SocketAddr,
    blob: SocketAddr,
    join: Option<SocketAddr>,
}

impl Coordinator {
    /// Opens the data folder and starts serving; also schedules whenever this member is the leader.
    /// Needs a running actix system.
    pub fn start(config: CoordinatorConfig) -> LocalBoxFuture<'static, Result<Coordinator, Error>> {
        Coordinator::start_with(config, TestOverrides::default())
    }

    /// Like [`Coordinator::start`], and also serves the web console on the Batch port.
    pub fn start_with_console(
        console: StartConsole,
        config: CoordinatorConfig,
    ) -> LocalBoxFuture<'static, Result<Coordinator, Error>> {
        Box::pin(Coordinator::open(config, Some(console), TestOverrides::default()))
    }

    /// Like [`Coordinator::start`], with test overrides for the layers above replication.
    ///
    /// The future is boxed so that the servers are compiled only here, not again in every crate
    /// that starts a coordinator.
    pub fn start_with(
        config: CoordinatorConfig,
        overrides: TestOverrides,
    ) -> LocalBoxFuture<'static, Result<Coordinator, Error>> {
        Box::pin(Coordinator::open(config, None, overrides))
    }

    /// From now on, runs a shell command whenever the cluster's status changes. The file
    /// `status_file` keeps the last reported status.
    pub fn report_status_to(&self, command: String, status_file: PathBuf) {
        self.background.spawn(
            "reporting the status",
            crate::health::status_command::watch(self.status.clone(), command, status_file),
        );
    }

    pub fn engine(&self) -> &Engine {
        &self.engine
    }

    pub fn peer(&self) -> PeerId {
        self.network.peer()
    }

    pub fn p2p_addresses(&self) -> Vec<Multiaddr> {
        self.network.addresses()
    }

    pub fn batch_address(&self) -> SocketAddr {
        self.addresses.batch
    }

    pub fn blob_address(&self) -> SocketAddr {
        self.addresses.blob
    }

    /// The index of the last applied log entry, and of the last entry in the local log.
    pub fn progress(&self) -> (u64, u64) {
        let status = self.replica.status();
        (status.applied.unwrap_or(0), status.last_log.unwrap_or(0))
    }

    /// The address of the join port; `None` if no machine can join.
    pub fn join_address(&self) -> Option<SocketAddr> {
        self.addresses.join
    }

    /// Waits until the replica stops on its own ([`Replica::stopped`]) or an essential background
    /// task ends, and returns the reason. The process must then exit, because the in-memory state
    /// may hold a partly applied entry.
    pub async fn stopped(&self) -> String {
        tokio::select! {
            reason = self.replica.stopped() => reason,
            // Several tasks end because the replica does, before it has finished stopping.
            what = self.background.ended() => self.replica.status().stopped.unwrap_or_else(|| {
                format!("the background task for {what} has stopped unexpectedly; see the log for \
                         the cause. No data has been lost; start the coordinator again")
            }),
        }
    }

    /// Creates a single-use link that signs a browser in to the console with the rights of this
    /// account's key. Returns the link's URL path.
    pub async fn console_link(&self, account: &str) -> Option<String> {
        let account = self.engine.read(|cluster| Some(cluster.account_by_name(account)?.0))?;
        console_tokens::link(&self.batch_api, account, Rights::All, CONSOLE_LINK_LIFETIME_MS)
            .await
            .ok()
    }

    /// The status of the pools' actors.
    pub async fn inspect(&self) -> Vec<PoolActorStatus> {
        self.actors.inspect().await
    }

    /// Access to the files on nodes, as the Azure Batch API serves them.
    pub fn files(&self) -> Arc<HostFiles> {
        Arc::clone(&self.files)
    }

    /// Waits until the account's newest key differs from `known`, and returns the new key.
    pub async fn other_key(&self, account: &str, known: &[u8]) -> Vec<u8> {
        let mut changes = self.engine.watch_changes();
        loop {
            let newest = self
                .engine
                .read(|cluster| cluster.account_by_name(account)?.1.keys.first().cloned());
            if let Some(key) = newest.filter(|key| key != known) {
                return key;
            }
            changes.wait_after(SETTINGS_POLL_INTERVAL).await;
        }
    }

    /// Returns the API addresses of the other coordinators.
    pub fn others(&self) -> Vec<CoordinatorUrls> {
        let own_peer = self.peer().to_string();
        self.engine.read(|cluster| {
            let peers = cluster.coordinators().filter(|member| member.peer != own_peer);
            let peers = peers.filter_map(|member| member.endpoints.as_ref());
            peers
                .map(|endpoints| CoordinatorUrls {
                    batch: endpoints.batch.clone(),
                    blob: endpoints.blob.clone(),
                })
                .collect()
        })
    }

    /// Waits until [`Coordinator::others`] differs from `known`, and returns the new list.
    pub async fn changed_others(&self, known: &[CoordinatorUrls]) -> Vec<CoordinatorUrls> {
        let mut changes = self.engine.watch_changes();
        loop {
            let others = self.others();
            if others != known {
                return others;
            }
            changes.wait_after(SETTINGS_POLL_INTERVAL).await;
        }
    }

    /// Whether a host has a session here.
    pub async fn has_session(&self, peer: PeerId) -> bool {
        let host = self
            .engine
            .read(|cluster| cluster.host_by_peer(&peer.to_string()).map(|host| host.key.0));
        self.actors
            .hosts()
            .await
            .iter()
            .any(|status| Some(status.host) == host && status.session.is_some())
    }

    /// Stops the servers, then the actors, then replication.
    pub fn shutdown(self) -> LocalBoxFuture<'static, ()> {
        Box::pin(self.close())
    }

    async fn close(self) {
        for server in &self.servers {
            server.stop(true).await;
        }
        self.remote_join_port.close().await;

        self.background.stop();
        self.maintenance.stop();
        if let Some(publisher) = &self.member_publisher {
            publisher.abort();
        }

        self.network.shutdown().await;
        self.actors.stop().await;
        self.replica.shutdown().await;
    }
}

async fn accept_sessions(
    mut incoming: IncomingStreams,
    actors: Arc<LeaderActors>,
    members: MemberDirectory,
) {
    let permits = Arc::new(tokio::sync::Semaphore::new(SESSIONS_MAX));
    while let Some((peer, stream)) = incoming.next().await {
        let Ok(permit) = Arc::clone(&permits).try_acquire_owned() else {
            tracing::warn!(
                %peer,
                "refused a host's connection, because this coordinator already has too many \
                 connections from hosts"
            );
            continue;
        };

        let actors = Arc::clone(&actors);
        let members = members.clone();
        tokio::spawn(async move {
            match actors.session_parts().await {
                Some(parts) => host_session::serve(parts, peer.to_string(), stream).await,
                None => {
                    host_session::redirect(leader_redirect(&actors.leadership(), &members), stream)
                        .await
                }
            }
            drop(permit);
        });
    }
}

fn leader_redirect(leadership: &Leadership, members: &MemberDirectory) -> LeaderRedirect {
    let mut coordinators = members.coordinators();
    // A leader whose actors are not ready yet must not redirect the host to itself.
    let leader =
        leadership.leader.as_ref().filter(|leader| !leadership.is_ours && !leader.peer.is_empty());
    if let Some(leader) = leader
        && !coordinators.iter().any(|member| member.peer == leader.peer)
    {
        let peer = leader.peer.clone();
        let addresses = leader.addresses.clone();
        coordinators.push(Member { peer, role: PeerRole::Coordinator, addresses, storage: None });
    }

    LeaderRedirect {
        term: leadership.term,
        leader: leader.map(|leader| leader.peer.clone()),
        coordinators,
    }
}

async fn accept_content_streams(
    mut incoming: IncomingStreams,
    api: BlobApi,
    replicas: ReplicaClient,
    limits: Arc<StreamLimits>,
) {
    while let Some((peer, mut stream)) = incoming.next().await {
        let limits = Arc::clone(&limits);
        let api = api.clone();
        // Peers are identified by id here, not by IP address, so a signature restricted to
        // addresses cannot be checked.
        let is_coordinator = replicas.is_coordinator(peer);
        let caller = StreamPeer { peer: Some(peer), address: None, is_coordinator };

        tokio::spawn(async move {
            match serve_stream(&mut stream, &api, caller, &limits).await {
                Ok(()) => stream.close().await,
                Err(error) => {
                    tracing::debug!(
                        %peer,
                        %error,
                        "a file transfer with a peer failed; closing its stream"
                    )
                }
            }
        });
    }
}

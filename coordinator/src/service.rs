//! A running coordinator: replica, network, actor tree and the two HTTP servers, started and
//! stopped as one.

use crate::actors::faults::Faults;
use crate::actors::input_locator::InputLocator;
use crate::actors::message_builder::MessageBuilder;
use crate::actors::{LeaderActors, LeaderDependencies, PoolActorStatus, host_session};
use crate::api::batch::BatchApi;
use crate::api::blob::BlobApi;
use crate::api::chunk_server::{StreamPeer, serve_stream};
use crate::api::console_tokens;
use crate::api::native::monitoring::Monitoring;
use crate::api::native::status::StatusSources;
use crate::api::native::{PrometheusMetrics, backup, events, storage};
pub use crate::api::router::ConfigureRoutes;
use crate::api::router::RouteState;
use crate::background::BackgroundTasks;
use crate::chunks::copies_status::CopiesStatus;
use crate::chunks::maintenance::{self, ChunkMaintenance, rpc};
use crate::chunks::peer_coordinators::LeavingCoordinators;
use crate::chunks::replicas::ReplicaClient;
use crate::chunks::storage::FileStorage;
use crate::chunks::swarm::{Holdings, SwarmService};
use crate::discovery::{self, MemberDirectory};
use crate::engine::Engine;
use crate::http_server::{bind, serve};
use crate::join::{self, HttpsConfig, JoinConfig, PublicEndpoints};
use crate::leadership::Leadership;
use crate::members::{self, InitialClusterSetup, JoinInfo, OwnMember};
use crate::node_files::{self, HostFiles};
use crate::replication::{self, Replica};
use crate::sign_in::{self, PassIssuer};
use crate::versions::{self, VersionTracker};
use crate::{clock, health_exchange};
use actix_web::dev::ServerHandle;
use futures::future::LocalBoxFuture;
use libp2p::{Multiaddr, PeerId};
use lote_core::state::access::Rights;
use lote_core::state::{AdmissionRequest, CoordinatorEndpoints};
use lote_shared::chunks::ChunkStore;
use lote_shared::network::{self, IncomingStreams, Network, PeerIdentity, PeerRole, Protocol};
use lote_shared::protocol::members::Member;
use lote_shared::sign_in::CoordinatorUrls;
use lote_types::protocol::host::LeaderRedirect;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;

#[doc(hidden)]
pub use crate::released_paths::service::*;

/// Maximum number of host sessions being opened or served at once. Further sessions are refused.
const SESSIONS_MAX: usize = 10_000;
/// Maximum number of content streams served at once; each holds about one chunk in memory. Further
/// streams wait, and the network eventually refuses them as busy.
const CONTENT_STREAMS_MAX: usize = 256;
/// How often the settings that `lote.env` holds are checked for a change.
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
    /// Whether to discover other members on the local network.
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

    /// Creates the builder of messages for hosts, with a Batch endpoint that the tasks' machines
    /// can reach.
    fn message_builder(&self, endpoints: &CoordinatorEndpoints) -> MessageBuilder {
        match self.joinable.as_ref().zip(endpoints.join.as_ref()) {
            Some((joinable, address)) if joinable.is_embedded => {
                let https = HttpsConfig {
                    tls: joinable.tls.clone(),
                    authority: joinable.authority.certificate.clone(),
                };
                let front = PublicEndpoints { https: Some(https), ..self.front.clone() };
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
    #[error("port {port} is taken; choose another with {flag} (port 0 is any free one)")]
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
    batch_address: SocketAddr,
    blob_address: SocketAddr,
    join_address: Option<SocketAddr>,
    background: BackgroundTasks,
    maintenance: ChunkMaintenance,
    member_publisher: Option<JoinHandle<()>>,
    batch_api: BatchApi,
    status: StatusSources,
}

/// The sockets of the HTTP servers, bound before anything else is opened.
struct Listeners {
    batch: TcpListener,
    blob: TcpListener,
    join: Option<TcpListener>,
}

impl Listeners {
    fn bind(config: &CoordinatorConfig) -> Result<Listeners, Error> {
        // The flag to name in an error: `lote up` takes ports, `lote coordinator` takes bind
        // addresses.
        let flag = |up, member| if config.is_embedded() { up } else { member };
        let batch = bind(config.batch_bind, flag("--batch-port", "--batch-bind"))?;
        let blob = bind(config.blob_bind, flag("--blob-port", "--blob-bind"))?;
        // The network layer binds this address later. A trial bind here gives the same clear error
        // as for the other ports.
        drop(bind(config.p2p_bind, flag("--p2p-port", "--p2p-bind"))?);
        let join_flag = flag("--join-port", "--join-bind");
        let join =
            config.joinable.as_ref().map(|joinable| bind(joinable.bind, join_flag)).transpose()?;
        Ok(Listeners { batch, blob, join })
    }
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

    async fn open(
        config: CoordinatorConfig,
        console: Option<StartConsole>,
        overrides: TestOverrides,
    ) -> Result<Coordinator, Error> {
        let Listeners { batch, blob, join: join_port } = Listeners::bind(&config)?;

        let folder = |source| Error::Folder { path: config.data_dir.clone(), source };
        std::fs::create_dir_all(&config.data_dir).map_err(folder)?;
        // Make the folder private: it holds the account keys, and tasks may run on this machine as
        // other users.
        let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
        std::fs::set_permissions(&config.data_dir, private).map_err(folder)?;

        let batch_address = batch.local_addr().map_err(folder)?;
        let blob_address = blob.local_addr().map_err(folder)?;
        let join_address =
            join_port.as_ref().map(TcpListener::local_addr).transpose().map_err(folder)?;

        let identity = PeerIdentity::load_or_create(&config.data_dir.join("identity"))?;
        let listen = network::multiaddr(&config.p2p_bind.ip().to_string(), config.p2p_bind.port());
        let network = network::NetworkConfig::new(identity, vec![listen]);
        let network =
            Network::start(network::NetworkConfig { discover: config.discover, ..network }).await?;

        let url = |address| {
            join::base_url(config.joinable.as_ref(), config.front.https.is_some(), address)
        };
        let endpoints = CoordinatorEndpoints {
            batch: url(batch_address),
            blob: url(blob_address),
            join: join_address
                .zip(config.joinable.as_ref())
                .map(|(bound, joinable)| joinable.join_address(bound)),
        };

        let (name, addresses) = match &config.joinable {
            Some(joinable) => (joinable.name.clone(), joinable.p2p_addresses(&network.addresses())),
            None => {
                let addresses = network.addresses().iter().map(Multiaddr::to_string).collect();
                ("coordinator".to_owned(), addresses)
            }
        };
        let own_member = OwnMember::new(
            network.peer(),
            name,
            addresses,
            endpoints.clone(),
            config.joined.clone(),
        );

        let (publisher, members) = match overrides.directory {
            Some(directory) => (None, directory),
            None => {
                let (publisher, directory) = MemberDirectory::new(own_member.known());
                (Some(publisher), directory)
            }
        };

        // Allow the known members before Raft starts, because they may connect immediately.
        discovery::apply(&network, &members.members());
        let background = BackgroundTasks::default();
        background
            .spawn("admitting members", discovery::sync_network(network.clone(), members.clone()));

        let mut folder = replication::ReplicationConfig::new(config.data_dir.clone());
        folder.elsewhere =
            config.joinable.as_ref().map_or_else(Vec::new, |joinable| joinable.peers.clone());
        let (engine, replica) =
            replication::open_member(folder, own_member.start(), Some(network.clone())).await?;
        let replica = Arc::new(replica);

        let upload_space = Arc::new(replication::UploadSpaceCheck::for_folder(&config.data_dir));
        let copies_status = CopiesStatus::open(&config.data_dir.join("chunks"));
        let own_health = health_exchange::OwnHealth::new(
            Arc::clone(&replica),
            Arc::clone(&upload_space),
            copies_status.clone(),
        );
        let health_server =
            health_exchange::serve(network.accept(Protocol::Condition)?, own_health.clone());
        background.spawn("telling others what is wrong here", health_server);

        let versions = VersionTracker::new(engine.clone(), network.clone());
        background
            .spawn("telling others the build", versions::serve(network.accept(Protocol::Build)?));

        if replica.leadership().borrow().is_ours {
            // A member that leads this early is the only voter, so it initialises the cluster. In a
            // new cluster, these are the first commands.
            let settings = config.joinable.as_ref().map(|joinable| &joinable.settings);
            let undecided = join::embedded::workers_without_trust_decision(&engine, &config.admit);
            let setup = InitialClusterSetup {
                account: (config.account_name.clone(), config.account_key.clone()),
                settings: settings.filter(|_| !config.is_embedded()).cloned(),
                admit: config.admit.clone(),
            };
            members::initialise_cluster(&engine, &own_member, &setup, replica.only_voter()).await?;

            // A single-coordinator cluster starts at the newest supported cluster version, unless
            // an operator has put upgrades on hold.
            versions.raise().await;
            crate::hold_after_restore::hold_jobs(&engine, &config.data_dir).await?;
            if config.is_embedded() {
                join::embedded::prepare(&engine, undecided, settings).await?;
            }
        } else {
            tokio::spawn(members::announce(engine.clone(), own_member.admission()));
        }

        let leaving = LeavingCoordinators::default();
        // Do not start this earlier: after a recovery, the state still names members that Raft must
        // not contact.
        replica.keep_membership(members::CoordinatorRoster {
            engine: engine.clone(),
            leadership: replica.leadership(),
            farewells: Some(leaving.clone()),
        });

        let member_publisher = publisher.map(|publisher| {
            members::MemberPublisher::start(
                engine.clone(),
                own_member,
                publisher,
                network.clone(),
                Arc::downgrade(&replica),
            )
        });

        let builder = config.message_builder(&endpoints);
        let blob_url = endpoints.blob.clone();
        let holdings = Holdings::default();
        let inputs = InputLocator::new(engine.clone(), builder.clone(), holdings.clone());

        let parts = LeaderDependencies {
            engine: engine.clone(),
            builder: builder.clone(),
            inputs: inputs.clone(),
            faults: config.faults.clone(),
            lease_ms: config.lease_ms,
            members: members.clone(),
            terms_are_scripted: overrides.leadership.is_some(),
        };

        let leadership = overrides.leadership.unwrap_or_else(|| replica.leadership());
        let actors = Arc::new(LeaderActors::start(parts, leadership.clone()));
        let upgrading = versions.clone().keep(leadership.clone(), config.data_dir.clone());
        background.spawn("keeping the cluster version", upgrading);

        let sessions = network.accept(Protocol::Session)?;
        let sessions = accept_sessions(sessions, Arc::clone(&actors), members.clone());
        background.spawn("accepting sessions of hosts", sessions);

        let chunks =
            ChunkStore::open(&config.data_dir.join("chunks"))?.with_disk_reservation(upload_space);
        let files =
            Arc::new(HostFiles::new(engine.clone(), network.clone(), leadership.clone(), builder));
        let serving = node_files::serve(network.accept(Protocol::Files)?, Arc::clone(&files));
        background.spawn("passing on files of nodes", serving);
        let serving = crate::tunnels::serve(network.accept(Protocol::Tunnel)?, Arc::clone(&files));
        background.spawn("passing on connections to tasks", serving);

        background.spawn(
            "bringing results back",
            crate::snapshots::run(engine.clone(), Arc::clone(&files), leadership.clone()),
        );

        let passes = PassIssuer {
            engine: engine.clone(),
            interfaces: CoordinatorUrls {
                batch: endpoints.batch.clone(),
                blob: endpoints.blob.clone(),
            },
            authority: config.front.https.as_ref().and_then(HttpsConfig::fingerprint),
            peer: network.peer().to_string(),
        };
        background.spawn(
            "letting people in",
            sign_in::serve(network.accept(Protocol::People)?, passes.clone()),
        );

        let metrics = Arc::new(PrometheusMetrics::default());
        let monitoring = Monitoring {
            engine: engine.clone(),
            metrics: Arc::clone(&metrics),
            leadership: leadership.clone(),
        };
        let batch_api = BatchApi {
            is_alone: config.joinable.is_none(),
            domain: config.front.domain.clone(),
            ..BatchApi::new(engine.clone(), Arc::clone(&files) as _, metrics)
        };

        let status = StatusSources {
            engine: engine.clone(),
            replica: Arc::clone(&replica),
            tree: Arc::clone(&actors),
            versions: versions.clone(),
            own: own_health,
            inputs,
        };

        let peers = members::peer_coordinators_fn(engine.clone(), members, network.peer());
        let replicas = ReplicaClient::new(network.clone(), Arc::clone(&peers));
        let storage = FileStorage::new(Arc::new(engine.clone()), chunks, clock::wall);
        let storage = storage.with_replicas(replicas.clone()).with_quota(engine.clone());
        let blob_api = BlobApi::new(storage.clone(), &config.account_name);

        let is_leader = move || leadership.borrow().is_ours;
        background.spawn(
            "sweeping deleted blobs",
            crate::chunks::sweeper::run(storage.clone(), is_leader),
        );

        let maintenance = ChunkMaintenance::new(
            storage.clone(),
            network.clone(),
            Arc::clone(&peers),
            leaving.clone(),
            copies_status.clone(),
            config.storage,
        );
        maintenance.start();
        let serving = rpc::serve(network.accept(Protocol::Storage)?, maintenance.clone());
        background.spawn("telling others what is stored here", serving);

        let backup_sources = backup::BackupSources {
            folder: config.data_dir.clone(),
            chunks: storage.chunks.clone(),
            upkeep: maintenance.clone(),
        };
        let stores = storage::CoordinatorStores {
            engine: engine.clone(),
            network: network.clone(),
            others: peers,
            upkeep: maintenance.clone(),
            versions,
            known: copies_status,
        };

        for protocol in [Protocol::Data, Protocol::Output] {
            let serving = accept_content_streams(
                network.accept(protocol)?,
                blob_api.clone(),
                replicas.clone(),
            );
            background.spawn("moving content", serving);
        }

        let swarm = SwarmService::new(storage.chunks, holdings);
        let serving = swarm.clone().accept(network.accept(Protocol::Swarm)?);
        background.spawn("planning who pulls large files from whom", serving);
        background.spawn("watching who has large files", swarm.watch(network.clone()));

        let tls = config.front.https.as_ref().map(|https| https.tls.clone());
        let join_service =
            endpoints.join.zip(config.joinable.as_ref()).map(|(address, joinable)| {
                let authority = joinable.authority.clone();
                let network = network.clone();
                let probe = join::server::CoordinatorProbe(Arc::new(move |peer| {
                    let network = network.clone();
                    Box::pin(async move { crate::versions::is_responsive(&network, &peer).await })
                }));
                join::server::JoinPort {
                    engine: engine.clone(),
                    authority,
                    address,
                    answers: probe,
                    is_embedded: joinable.is_embedded,
                }
            });

        let admin = crate::api::native::members::AdminContext {
            lease_ms: config.lease_ms,
            engine: engine.clone(),
            doors: join_service.clone(),
            peer: network.peer().to_string(),
            farewells: leaving,
        };

        let console_sources = ConsoleSources {
            batch: batch_api.clone(),
            blobs: blob_api.clone(),
            blob_url,
            status: status.clone(),
        };

        let routes = RouteState {
            console: console.map(|start| start(console_sources)),
            storage: blob_api.storage.clone(),
            batch: batch_api.clone(),
            task_events: events::TaskEventBuffer::start(&engine),
            hosts: Arc::clone(&files),
            monitoring,
            watch: status.clone(),
            sources: backup_sources,
            admin,
            passes,
            stores,
        };
        let routes: Arc<ConfigureRoutes> = Arc::new(move |cfg| routes.register(cfg));

        let mut servers = vec![
            serve(batch, tls.clone(), &config.front.origins, Arc::clone(&routes))?,
            serve(
                blob,
                tls,
                &config.front.origins,
                Arc::new(move |cfg| crate::api::blob::service(cfg, blob_api.clone())),
            )?,
        ];

        if let (Some(listener), Some(join_service), Some(joinable)) =
            (join_port, join_service, &config.joinable)
        {
            let tls = Some(joinable.tls.clone());
            let configure: Arc<ConfigureRoutes> = Arc::new(move |cfg| {
                join::server::service(cfg, join_service.clone());
                if join_service.is_embedded {
                    routes(cfg);
                }
            });
            servers.push(serve(listener, tls, &[], configure)?);
        }

        Ok(Coordinator {
            engine,
            replica,
            network,
            files,
            actors,
            servers,
            batch_address,
            blob_address,
            join_address,
            background,
            maintenance,
            member_publisher,
            batch_api,
            status,
        })
    }

    /// From now on, runs a shell command whenever the cluster's status changes. The file
    /// `status_file` keeps the last reported status.
    pub fn report_status_to(&self, command: String, status_file: PathBuf) {
        self.background.spawn(
            "reporting the status",
            crate::status_command::watch(self.status.clone(), command, status_file),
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
        self.batch_address
    }

    pub fn blob_address(&self) -> SocketAddr {
        self.blob_address
    }

    /// The index of the last applied log entry, and of the last entry in the local log.
    pub fn progress(&self) -> (u64, u64) {
        let status = self.replica.status();
        (status.applied.unwrap_or(0), status.last_log.unwrap_or(0))
    }

    /// The address of the join port; `None` if no machine can join.
    pub fn join_address(&self) -> Option<SocketAddr> {
        self.join_address
    }

    /// Waits until the replica stops on its own ([`Replica::stopped`]) or an essential background
    /// task ends, and returns the reason. The process must then exit, because the in-memory state
    /// may hold a partly applied entry.
    pub async fn stopped(&self) -> String {
        tokio::select! {
            reason = self.replica.stopped() => reason,
            what = self.background.ended() => format!("{what} has ended; the log has why. Start it again: nothing is lost"),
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
        loop {
            let newest = self
                .engine
                .read(|cluster| cluster.account_by_name(account)?.1.keys.first().cloned());
            if let Some(key) = newest.filter(|key| key != known) {
                return key;
            }
            tokio::time::sleep(SETTINGS_POLL_INTERVAL).await;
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
        loop {
            let others = self.others();
            if others != known {
                return others;
            }
            tokio::time::sleep(SETTINGS_POLL_INTERVAL).await;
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
            tracing::warn!(%peer, "refused a host: this coordinator has too many sessions");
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
) {
    let permits = Arc::new(tokio::sync::Semaphore::new(CONTENT_STREAMS_MAX));
    while let Some((peer, mut stream)) = incoming.next().await {
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { return };

        let api = api.clone();
        // Peers are identified by id here, not by IP address, so a signature restricted to
        // addresses cannot be checked.
        let is_coordinator = replicas.is_coordinator(peer);
        let caller = StreamPeer { peer: Some(peer), address: None, is_coordinator };

        tokio::spawn(async move {
            match serve_stream(&mut stream, &api, caller).await {
                Ok(()) => stream.close().await,
                Err(error) => {
                    tracing::debug!(%peer, %error, "a file transfer with a peer failed; closing its stream")
                }
            }
            drop(permit);
        });
    }
}

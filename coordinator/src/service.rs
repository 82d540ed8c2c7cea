//! A running coordinator: replica, network, actor tree and the two HTTP servers, started and
//! stopped as one.

use crate::api::batch::BatchApi;
use crate::api::blob::BlobApi;
use crate::api::console_tokens;
use crate::api::content::{Caller, conversation};
use crate::api::native::monitoring::Monitoring;
use crate::api::native::status::StatusSources;
use crate::api::native::{Metrics, backup, events, storage};
pub use crate::api::pages::Configure;
use crate::api::pages::Pages;
use crate::background::BackgroundTasks;
use crate::data::copies::CopiesStatus;
use crate::data::others::Farewells;
use crate::data::replicas::Replicas;
use crate::data::storage::Storage;
use crate::data::swarm::{Holdings, Swarm};
use crate::data::upkeep::{self, Upkeep, asking};
use crate::directory::{self, Directory};
use crate::engine::Engine;
use crate::join::{self, Front, Https, Joinable};
use crate::leadership::Leadership;
use crate::members::{self, InitialClusterSetup, JoinInfo, OwnMember};
use crate::node_files::{self, HostFiles};
use crate::passes::{self, Passes};
use crate::pools::faults::Faults;
use crate::pools::inputs::InputLocator;
use crate::pools::messages::MessageBuilder;
use crate::pools::{GroupStatus, LeaderParts, LeaderTree, host_session};
use crate::replication::{self, Replica};
use crate::versions::{self, Versions};
use crate::web::{bind, serve};
use crate::{clock, conditions};
use actix_web::dev::ServerHandle;
use futures::future::LocalBoxFuture;
use libp2p::{Multiaddr, PeerId};
use lote_core::state::access::Rights;
use lote_core::state::{Admission, Endpoints};
use lote_shared::chunks::ChunkStore;
use lote_shared::network::{self, Identity, Incoming, Network, Protocol, Role};
use lote_shared::pass::Interfaces;
use lote_shared::protocol::members::Member;
use lote_types::protocol::host::LeaderRedirect;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// Maximum number of host sessions being opened or served at once. Further sessions are refused.
const SESSIONS_MAX: usize = 10_000;
/// Maximum number of content streams served at once; each holds about one chunk in memory. Further
/// streams wait, and the network eventually refuses them as busy.
const CONVERSATIONS_MAX: usize = 256;
/// How often the settings that `lote.env` holds are checked for a change.
const SETTINGS_LOOK_EVERY: Duration = Duration::from_millis(100);
/// Lifetime of the console sign-in link that a cluster prints at startup.
const LINK_MS: u64 = 10 * 60_000;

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
    pub admit: Vec<Admission>,
    pub front: Front,
    /// Extra settings of a cluster that others can join.
    pub joinable: Option<Joinable>,
    /// The information that this coordinator received when it joined; `None` for the coordinator
    /// that created the cluster.
    pub joined: Option<JoinInfo>,
    pub lease_ms: u64,
    /// Settings for the garbage collection, repair and verification of chunks.
    pub storage: upkeep::Settings,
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
    fn message_builder(&self, endpoints: &Endpoints) -> MessageBuilder {
        match self.joinable.as_ref().zip(endpoints.join.as_ref()) {
            Some((joinable, address)) if joinable.is_embedded => {
                let https = Https {
                    tls: joinable.tls.clone(),
                    authority: joinable.authority.certificate.clone(),
                };
                let front = Front { https: Some(https), ..self.front.clone() };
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
pub type StartConsole = fn(ConsoleSources) -> Arc<Configure>;

/// Test overrides for values that a coordinator normally gets from its replica and configuration.
#[derive(Debug, Default)]
pub struct TestOverrides {
    /// Fake leadership. Its terms are unrelated to the terms of the Raft log.
    pub leadership: Option<watch::Receiver<Leadership>>,
    /// The cluster's members.
    pub directory: Option<Directory>,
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
    tree: Arc<LeaderTree>,
    servers: Vec<ServerHandle>,
    batch_address: SocketAddr,
    blob_address: SocketAddr,
    join_address: Option<SocketAddr>,
    background: BackgroundTasks,
    upkeep: Upkeep,
    members: Option<JoinHandle<()>>,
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
        seams: TestOverrides,
    ) -> LocalBoxFuture<'static, Result<Coordinator, Error>> {
        Box::pin(Coordinator::open(config, None, seams))
    }

    async fn open(
        config: CoordinatorConfig,
        console: Option<StartConsole>,
        seams: TestOverrides,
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

        let identity = Identity::load_or_create(&config.data_dir.join("identity"))?;
        let listen = network::multiaddr(&config.p2p_bind.ip().to_string(), config.p2p_bind.port());
        let network = network::Config::new(identity, vec![listen]);
        let network =
            Network::start(network::Config { discover: config.discover, ..network }).await?;

        let url = |address| {
            join::base_url(config.joinable.as_ref(), config.front.https.is_some(), address)
        };
        let endpoints = Endpoints {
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
        let seat = OwnMember::new(
            network.peer(),
            name,
            addresses,
            endpoints.clone(),
            config.joined.clone(),
        );

        let (publisher, members) = match seams.directory {
            Some(directory) => (None, directory),
            None => {
                let (publisher, directory) = Directory::new(seat.known());
                (Some(publisher), directory)
            }
        };

        // Allow the known members before Raft starts, because they may connect immediately.
        directory::apply(&network, &members.members());
        let background = BackgroundTasks::default();
        background.spawn("admitting members", directory::admit(network.clone(), members.clone()));

        let mut folder = replication::Config::new(config.data_dir.clone());
        folder.elsewhere =
            config.joinable.as_ref().map_or_else(Vec::new, |joinable| joinable.peers.clone());
        let (engine, replica) =
            replication::open_member(folder, seat.start(), Some(network.clone())).await?;
        let replica = Arc::new(replica);

        let room = Arc::new(replication::ContentRoom::below(&config.data_dir));
        let known = CopiesStatus::open(&config.data_dir.join("chunks"));
        let own = conditions::Own::new(Arc::clone(&replica), Arc::clone(&room), known.clone());
        let telling = conditions::serve(network.accept(Protocol::Condition)?, own.clone());
        background.spawn("telling others what is wrong here", telling);

        let versions = Versions::new(engine.clone(), network.clone());
        background
            .spawn("telling others the build", versions::serve(network.accept(Protocol::Build)?));

        if replica.leadership().borrow().is_ours {
            // A member that leads this early is the only voter, so it initialises the cluster. In a
            // new cluster, these are the first commands.
            let settings = config.joinable.as_ref().map(|joinable| &joinable.settings);
            let undecided = join::embedded::undecided(&engine, &config.admit);
            let founding = InitialClusterSetup {
                account: (config.account_name.clone(), config.account_key.clone()),
                settings: settings.filter(|_| !config.is_embedded()).cloned(),
                admit: config.admit.clone(),
            };
            members::found(&engine, &seat, &founding, replica.only_voter()).await?;

            // A single-coordinator cluster starts at the newest supported cluster version, unless
            // an operator has put upgrades on hold.
            versions.raise().await;
            crate::restored::hold_jobs(&engine, &config.data_dir).await?;
            if config.is_embedded() {
                join::embedded::prepare(&engine, undecided, settings).await?;
            }
        } else {
            tokio::spawn(members::announce(engine.clone(), seat.admission()));
        }

        let farewells = Farewells::default();
        // Do not start this earlier: after a recovery, the state still names members that Raft must
        // not contact.
        replica.keep_membership(members::CoordinatorRoster {
            engine: engine.clone(),
            leadership: replica.leadership(),
            farewells: Some(farewells.clone()),
        });

        let keeper = publisher.map(|publisher| {
            members::MemberPublisher::start(
                engine.clone(),
                seat,
                publisher,
                network.clone(),
                Arc::downgrade(&replica),
            )
        });

        let builder = config.message_builder(&endpoints);
        let blob_url = endpoints.blob.clone();
        let holdings = Holdings::default();
        let inputs = InputLocator::new(engine.clone(), builder.clone(), holdings.clone());

        let parts = LeaderParts {
            engine: engine.clone(),
            builder: builder.clone(),
            inputs: inputs.clone(),
            faults: config.faults.clone(),
            lease_ms: config.lease_ms,
            members: members.clone(),
            terms_are_scripted: seams.leadership.is_some(),
        };

        let leadership = seams.leadership.unwrap_or_else(|| replica.leadership());
        let tree = Arc::new(LeaderTree::start(parts, leadership.clone()));
        let keeping = versions.clone().keep(leadership.clone(), config.data_dir.clone());
        background.spawn("keeping the cluster version", keeping);

        let sessions = network.accept(Protocol::Session)?;
        let sessions = accept_sessions(sessions, Arc::clone(&tree), members.clone());
        background.spawn("accepting sessions of hosts", sessions);

        let chunks = ChunkStore::open(&config.data_dir.join("chunks"))?.with_room(room);
        let files =
            Arc::new(HostFiles::new(engine.clone(), network.clone(), leadership.clone(), builder));
        let serving = node_files::serve(network.accept(Protocol::Files)?, Arc::clone(&files));
        background.spawn("passing on files of nodes", serving);
        let serving = crate::tunnels::serve(network.accept(Protocol::Tunnel)?, Arc::clone(&files));
        background.spawn("passing on connections to tasks", serving);

        background.spawn(
            "bringing results back",
            crate::folders::keep(engine.clone(), Arc::clone(&files), leadership.clone()),
        );

        let passes = Passes {
            engine: engine.clone(),
            interfaces: Interfaces { batch: endpoints.batch.clone(), blob: endpoints.blob.clone() },
            authority: config.front.https.as_ref().and_then(Https::fingerprint),
            peer: network.peer().to_string(),
        };
        background.spawn(
            "letting people in",
            passes::serve(network.accept(Protocol::People)?, passes.clone()),
        );

        let metrics = Arc::new(Metrics::default());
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

        let watch = StatusSources {
            engine: engine.clone(),
            replica: Arc::clone(&replica),
            tree: Arc::clone(&tree),
            versions: versions.clone(),
            own,
            inputs,
        };

        let others = members::roll(engine.clone(), members, network.peer());
        let replicas = Replicas::new(network.clone(), Arc::clone(&others));
        let storage = Storage::new(Arc::new(engine.clone()), chunks, clock::wall);
        let storage = storage.with_replicas(replicas.clone()).with_quota(engine.clone());
        let blob_api = BlobApi::new(storage.clone(), &config.account_name);

        let is_leader = move || leadership.borrow().is_ours;
        background
            .spawn("sweeping deleted blobs", crate::data::sweeper::run(storage.clone(), is_leader));

        let upkeep = Upkeep::new(
            storage.clone(),
            network.clone(),
            Arc::clone(&others),
            farewells.clone(),
            known.clone(),
            config.storage,
        );
        upkeep.start();
        let serving = asking::serve(network.accept(Protocol::Storage)?, upkeep.clone());
        background.spawn("telling others what is stored here", serving);

        let sources = backup::Sources {
            folder: config.data_dir.clone(),
            chunks: storage.chunks.clone(),
            upkeep: upkeep.clone(),
        };
        let stores = storage::Stores {
            engine: engine.clone(),
            network: network.clone(),
            others,
            upkeep: upkeep.clone(),
            versions,
            known,
        };

        for protocol in [Protocol::Data, Protocol::Output] {
            let serving =
                accept_data(network.accept(protocol)?, blob_api.clone(), replicas.clone());
            background.spawn("moving content", serving);
        }

        let swarm = Swarm::new(storage.chunks, holdings);
        let serving = swarm.clone().accept(network.accept(Protocol::Swarm)?);
        background.spawn("planning who pulls large files from whom", serving);
        background.spawn("watching who has large files", swarm.watch(network.clone()));

        let tls = config.front.https.as_ref().map(|https| https.tls.clone());
        let doors = endpoints.join.zip(config.joinable.as_ref()).map(|(address, joinable)| {
            let authority = joinable.authority.clone();
            let network = network.clone();
            let answers = join::server::CoordinatorProbe(Arc::new(move |peer| {
                let network = network.clone();
                Box::pin(async move { crate::versions::answers(&network, &peer).await })
            }));
            join::server::JoinPort {
                engine: engine.clone(),
                authority,
                address,
                answers,
                is_embedded: joinable.is_embedded,
            }
        });

        let admin = crate::api::native::members::Admin {
            lease_ms: config.lease_ms,
            engine: engine.clone(),
            doors: doors.clone(),
            peer: network.peer().to_string(),
            farewells,
        };

        let console_sources = ConsoleSources {
            batch: batch_api.clone(),
            blobs: blob_api.clone(),
            blob_url,
            status: watch.clone(),
        };

        let pages = Pages {
            console: console.map(|start| start(console_sources)),
            storage: blob_api.storage.clone(),
            batch: batch_api.clone(),
            task_events: events::TaskEvents::start(&engine),
            hosts: Arc::clone(&files),
            monitoring,
            watch: watch.clone(),
            sources,
            admin,
            passes,
            stores,
        };
        let pages: Arc<Configure> = Arc::new(move |cfg| pages.register(cfg));

        let mut servers = vec![
            serve(batch, tls.clone(), &config.front.origins, Arc::clone(&pages))?,
            serve(
                blob,
                tls,
                &config.front.origins,
                Arc::new(move |cfg| crate::api::blob::service(cfg, blob_api.clone())),
            )?,
        ];

        if let (Some(listener), Some(doors), Some(joinable)) = (join_port, doors, &config.joinable)
        {
            let tls = Some(joinable.tls.clone());
            let configure: Arc<Configure> = Arc::new(move |cfg| {
                join::server::service(cfg, doors.clone());
                if doors.is_embedded {
                    pages(cfg);
                }
            });
            servers.push(serve(listener, tls, &[], configure)?);
        }

        Ok(Coordinator {
            engine,
            replica,
            network,
            files,
            tree,
            servers,
            batch_address,
            blob_address,
            join_address,
            background,
            upkeep,
            members: keeper,
            batch_api,
            status: watch,
        })
    }

    /// From now on, runs a shell command whenever the cluster's status changes. The file `memory`
    /// keeps the last reported status.
    pub fn report_status_to(&self, command: String, memory: PathBuf) {
        self.background.spawn(
            "reporting the status",
            crate::status_command::watch(self.status.clone(), command, memory),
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
        console_tokens::link(&self.batch_api, account, Rights::All, LINK_MS).await.ok()
    }

    /// The status of the pools' actors.
    pub async fn inspect(&self) -> Vec<GroupStatus> {
        self.tree.inspect().await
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
            tokio::time::sleep(SETTINGS_LOOK_EVERY).await;
        }
    }

    /// Returns the API addresses of the other coordinators.
    pub fn others(&self) -> Vec<Interfaces> {
        let own = self.peer().to_string();
        self.engine.read(|cluster| {
            let others = cluster.coordinators().filter(|member| member.peer != own);
            let others = others.filter_map(|member| member.endpoints.as_ref());
            others
                .map(|there| Interfaces { batch: there.batch.clone(), blob: there.blob.clone() })
                .collect()
        })
    }

    /// Waits until [`Coordinator::others`] differs from `known`, and returns the new list.
    pub async fn changed_others(&self, known: &[Interfaces]) -> Vec<Interfaces> {
        loop {
            let others = self.others();
            if others != known {
                return others;
            }
            tokio::time::sleep(SETTINGS_LOOK_EVERY).await;
        }
    }

    /// Whether a host has a session here.
    pub async fn has_session(&self, peer: PeerId) -> bool {
        let host = self
            .engine
            .read(|cluster| cluster.host_by_peer(&peer.to_string()).map(|host| host.key.0));
        self.tree
            .hosts()
            .await
            .iter()
            .any(|facts| Some(facts.host) == host && facts.session.is_some())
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
        self.upkeep.stop();
        if let Some(members) = &self.members {
            members.abort();
        }

        self.network.shutdown().await;
        self.tree.stop().await;
        self.replica.shutdown().await;
    }
}

async fn accept_sessions(mut incoming: Incoming, tree: Arc<LeaderTree>, members: Directory) {
    let room = Arc::new(tokio::sync::Semaphore::new(SESSIONS_MAX));
    while let Some((peer, stream)) = incoming.next().await {
        let Ok(place) = Arc::clone(&room).try_acquire_owned() else {
            tracing::warn!(%peer, "refused a host: this coordinator has too many sessions");
            continue;
        };

        let tree = Arc::clone(&tree);
        let members = members.clone();
        tokio::spawn(async move {
            match tree.session_parts().await {
                Some(parts) => host_session::serve(parts, peer.to_string(), stream).await,
                None => {
                    host_session::redirect(directions(&tree.leadership(), &members), stream).await
                }
            }
            drop(place);
        });
    }
}

fn directions(leadership: &Leadership, members: &Directory) -> LeaderRedirect {
    let mut coordinators = members.coordinators();
    // A leader whose actors are not ready yet must not redirect the host to itself.
    let leader =
        leadership.leader.as_ref().filter(|leader| !leadership.is_ours && !leader.peer.is_empty());
    if let Some(leader) = leader
        && !coordinators.iter().any(|member| member.peer == leader.peer)
    {
        let peer = leader.peer.clone();
        let addresses = leader.addresses.clone();
        coordinators.push(Member { peer, role: Role::Coordinator, addresses, storage: None });
    }

    LeaderRedirect {
        term: leadership.term,
        leader: leader.map(|leader| leader.peer.clone()),
        coordinators,
    }
}

async fn accept_data(mut incoming: Incoming, api: BlobApi, replicas: Replicas) {
    let room = Arc::new(tokio::sync::Semaphore::new(CONVERSATIONS_MAX));
    while let Some((peer, mut stream)) = incoming.next().await {
        let Ok(place) = Arc::clone(&room).acquire_owned().await else { return };

        let api = api.clone();
        // Peers are identified by id here, not by IP address, so a signature restricted to
        // addresses cannot be checked.
        let is_coordinator = replicas.is_coordinator(peer);
        let caller = Caller { peer: Some(peer), address: None, is_coordinator };

        tokio::spawn(async move {
            match conversation(&mut stream, &api, caller).await {
                Ok(()) => stream.close().await,
                Err(error) => {
                    tracing::debug!(%peer, %error, "a file transfer with a peer failed; closing its stream")
                }
            }
            drop(place);
        });
    }
}

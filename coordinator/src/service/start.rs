//! How a coordinator is put together. [`Coordinator::open`] lists its parts in the order in which
//! they start; each part uses only those before it.
//!
//! The steps are in [`membership`] (the network and this coordinator's place in the cluster),
//! [`hosts`] (scheduling, and everything else that talks to workers), [`storage`] (chunks) and
//! [`http`] (the ports and their routes).

mod hosts;
mod http;
mod membership;
mod serving;
mod storage;

use self::hosts::Scheduler;
use self::http::{HttpServers, Listeners, RouteSources};
use self::membership::{Discovery, Preparation};
use self::storage::StorageServices;
use super::{Coordinator, CoordinatorConfig, Error, StartConsole, TestOverrides};
use crate::auth::own_clock::OwnClock;
use crate::background::BackgroundTasks;
use crate::chunks::copies_status::CopiesStatus;
use crate::chunks::folder_marker;
use crate::clock_steps;
use crate::engine::Engine;
use crate::health::health_exchange;
use crate::health::health_exchange::OwnHealth;
use crate::health::own_disks::OwnDisks;
use crate::leadership::Leadership;
use crate::membership::discovery::MemberDirectory;
use crate::membership::version_upgrade;
use crate::membership::version_upgrade::VersionTracker;
use crate::replication::{self, Replica, ReplicationConfig, UploadSpaceCheck};
use crate::sign_in::{self, PassIssuer};
use lote_api::access::credentials::pin;
use lote_core::state::CoordinatorEndpoints;
use lote_core::state::cluster_version::OLDEST_SERVED;
use lote_shared::network::{Network, Protocol};
use lote_shared::sign_in::CoordinatorUrls;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use tokio::sync::watch;

impl Coordinator {
    pub(super) async fn open(
        config: CoordinatorConfig,
        console: Option<StartConsole>,
        overrides: TestOverrides,
    ) -> Result<Coordinator, Error> {
        // The ports and the data folder.
        let listeners = Listeners::bind(&config)?;
        create_data_dir(&config)?;
        folder_marker::check(&config.chunks_dir())
            .map_err(|source| config.data_dir_error(source))?;
        let addresses = listeners.addresses().map_err(|source| config.data_dir_error(source))?;
        let endpoints = addresses.advertised(&config);

        // The libp2p network, and the list of the members that may connect to it.
        let network = membership::start_network(&config).await?;
        let own_member = membership::describe_own_member(&config, &network, &endpoints);
        let background = BackgroundTasks::default();
        let discovery = Discovery::new(&own_member, overrides.directory);
        discovery.admit_members(&network, &background);

        // The cluster's state: stored in sled, replicated by Raft, and used through the engine.
        let settings = replication_config(&config);
        let (engine, replica) =
            replication::open_member(settings, own_member.start(), Some(network.clone())).await?;
        let mut context = StartContext {
            is_leadership_scripted: overrides.leadership.is_some(),
            leadership: overrides.leadership.unwrap_or_else(|| replica.leadership()),
            replica: Arc::new(replica),
            engine,
            background,
            members: discovery.directory,
            network,
            endpoints,
            config,
        };

        // This coordinator's place in the cluster.
        let health = HealthChecks::start(&context)?;
        let versions = serve_build(&context)?;
        let preparation = membership::register(&context, &own_member, &versions).await?;
        keep_cluster_version(&context, &versions);
        start_serving(&mut context, preparation).await?;
        health.watch_replaced_coordinators(&context);
        let leaving = membership::keep_raft_members(&context);
        let member_publisher = membership::publish(&context, own_member, discovery.publisher);

        // The leader's actors.
        let scheduler = Scheduler::start(&context, health.own.holdings().clone());
        keep_cluster_time(&context);

        // The chunks of stored files, the workers' sessions, and the remaining libp2p services.
        let chunks = storage::open_chunk_store(&context, &health)?;
        let storage = StorageServices::start(&context, chunks, &health, &versions, leaving)?;
        scheduler.message_builder.use_storage(&storage.files);
        scheduler.serve_sessions(&context)?;
        let files = hosts::serve_nodes(&context, &scheduler.message_builder, &storage.files)?;
        let passes = serve_sign_in(&context)?;
        storage.serve_transfers(&context, &scheduler.holdings)?;

        // The HTTP interfaces. They start last, because their routes use all the other parts.
        let status = http::status_sources(&context, &scheduler, &versions, &health);
        let sources = RouteSources { files, passes, status, storage, versions, console };
        let http = HttpServers::start(&context, listeners, &sources)?;

        Ok(Coordinator {
            engine: context.engine,
            replica: context.replica,
            network: context.network,
            files: sources.files,
            actors: scheduler.actors,
            servers: http.handles,
            remote_join_port: http.remote_join_port,
            addresses,
            background: context.background,
            maintenance: sources.storage.maintenance,
            member_publisher,
            batch_api: http.batch_api,
            status: sources.status,
        })
    }
}

/// The parts that start first, and on which all later steps build. The fields are in the reverse
/// order of their start, which is the order in which a failed start drops them.
struct StartContext {
    /// Whether a test supplies `leadership`, so that its terms are not Raft terms.
    is_leadership_scripted: bool,
    /// The leadership that the layers above replication follow.
    leadership: watch::Receiver<Leadership>,
    replica: Arc<Replica>,
    engine: Engine,
    /// The tasks that run for as long as the coordinator does.
    background: BackgroundTasks,
    members: MemberDirectory,
    network: Network,
    /// The addresses at which others reach this coordinator's HTTP interfaces.
    endpoints: CoordinatorEndpoints,
    config: CoordinatorConfig,
}

/// Creates the data folder and makes it private: it holds the account keys, and tasks may run on
/// this machine as other users.
fn create_data_dir(config: &CoordinatorConfig) -> Result<(), Error> {
    let failed = |source| config.data_dir_error(source);
    std::fs::create_dir_all(&config.data_dir).map_err(failed)?;
    std::fs::set_permissions(&config.data_dir, PermissionsExt::from_mode(0o700)).map_err(failed)
}

fn replication_config(config: &CoordinatorConfig) -> ReplicationConfig {
    let mut settings = ReplicationConfig::new(config.data_dir.clone());
    if let Some(joinable) = &config.joinable {
        settings.elsewhere = joinable.peers.clone();
    }
    settings
}

impl StartContext {
    fn own_clock(&self) -> OwnClock {
        let replica = Arc::clone(&self.replica);
        OwnClock::new(move || replica.clocks().is_off)
    }
}

/// The checks of this coordinator's own health.
struct HealthChecks {
    disks: OwnDisks,
    upload_space: Arc<UploadSpaceCheck>,
    copies_status: CopiesStatus,
    /// Combines the checks above with the replica's status.
    own: OwnHealth,
}

impl HealthChecks {
    /// Creates the checks, and reports their results to the coordinators that ask.
    fn start(context: &StartContext) -> Result<HealthChecks, Error> {
        let StartContext { config, network, replica, background, .. } = context;

        let disks = OwnDisks::watch(&config.data_dir, &config.chunks_dir())
            .map_err(|source| config.data_dir_error(source))?;
        if config.is_personal_queue {
            disks.allow_sleep();
        }
        let reporting = disks.clone().report_log_syncs(Arc::clone(replica));
        background.spawn("watching the disk of the log", reporting);

        let upload_space = UploadSpaceCheck::for_folder(&config.chunks_dir());
        let upload_space = Arc::new(upload_space.with_monitor(disks.storage.clone()));
        let copies_status = CopiesStatus::open(&config.chunks_dir());
        let own =
            OwnHealth::new(Arc::clone(replica), Arc::clone(&upload_space), copies_status.clone())
                .with_disks(disks.clone());

        let serving = health_exchange::serve(network.accept(Protocol::Condition)?, own.clone());
        background.spawn("reporting health to other coordinators", serving);

        let serving = own.worker_disks().clone().serve(network.accept(Protocol::WorkerDisk)?);
        background.spawn("receiving the disk faults of workers", serving);
        Ok(HealthChecks { disks, upload_space, copies_status, own })
    }

    /// Call this after [`membership::register`], which writes down the replaced coordinators.
    fn watch_replaced_coordinators(&self, context: &StartContext) {
        let config = &context.config;
        let watching = self.own.replaced().clone().watch(config.data_dir.clone(), config.discover);
        context.background.spawn("checking for replaced coordinators", watching);
    }
}

/// Tells the other coordinators which build runs here, and returns the tracker of their builds.
fn serve_build(context: &StartContext) -> Result<VersionTracker, Error> {
    let StartContext { network, engine, replica, background, .. } = context;

    let tracker = VersionTracker::new(engine.clone(), network.clone()).with_replica(replica);
    let serving = version_upgrade::serve(network.accept(Protocol::Build)?);
    background.spawn("reporting the build to other coordinators", serving);
    Ok(tracker)
}

/// Starts the task that raises the cluster version once all coordinators support a newer one.
fn keep_cluster_version(context: &StartContext, versions: &VersionTracker) {
    let StartContext { config, leadership, background, .. } = context;

    let upgrading = versions.clone().keep(leadership.clone(), config.data_dir.clone());
    background.spawn("upgrading the cluster version", upgrading);
}

/// Runs `preparation`, and lets the later parts lead. At a version that this build does not serve,
/// both wait for the upgrade in the background.
async fn start_serving(context: &mut StartContext, preparation: Preparation) -> Result<(), Error> {
    if context.engine.version() >= OLDEST_SERVED {
        return preparation.await;
    }

    let (served, leadership) = watch::channel(Leadership::default());
    let raft = std::mem::replace(&mut context.leadership, leadership);
    let waiting = serving::lead_once_served(context.engine.clone(), raft, served, preparation);
    context.background.spawn("waiting for the upgrade of the cluster", waiting);
    Ok(())
}

fn keep_cluster_time(context: &StartContext) {
    let following = clock_steps::run(context.engine.clone(), context.leadership.clone());
    context.background.spawn("following the wall clock", following);
}

/// Signs users in over libp2p, and returns the issuer of their tokens.
fn serve_sign_in(context: &StartContext) -> Result<PassIssuer, Error> {
    let StartContext { config, endpoints, network, engine, background, .. } = context;

    let passes = PassIssuer {
        engine: engine.clone(),
        interfaces: CoordinatorUrls {
            batch: endpoints.batch.clone(),
            blob: endpoints.blob.clone(),
        },
        authority: config.front.fingerprint().as_ref().map(pin::hex),
        peer: network.peer().to_string(),
    };

    let serving = sign_in::serve(network.accept(Protocol::People)?, passes.clone());
    background.spawn("signing users in", serving);
    Ok(passes)
}

//! The steps of a coordinator's start that concern HTTP. The Batch, Blob and join ports are bound
//! first, and served once every other part runs.

use super::hosts::Scheduler;
use super::storage::StorageServices;
use super::{HealthChecks, StartContext};
use crate::api::batch::BatchApi;
use crate::api::blob;
use crate::api::native::PrometheusMetrics;
use crate::api::native::cluster::backup::BackupSources;
use crate::api::native::cluster::members::AdminContext;
use crate::api::native::cluster::monitoring::Monitoring;
use crate::api::native::cluster::remotes::RemoteRoutes;
use crate::api::native::cluster::status::StatusSources;
use crate::api::native::file_storage::chunk_status::CoordinatorStores;
use crate::api::native::job_status::events::TaskEventBuffer;
use crate::api::router::{ConfigureRoutes, RouteState};
use crate::http_server::{PortSecurity, bind, serve};
use crate::membership::join;
use crate::membership::join::server::{CoordinatorProbe, JoinPort};
use crate::membership::version_upgrade;
use crate::membership::version_upgrade::VersionTracker;
use crate::node_files::HostFiles;
use crate::remotes::join_port::{JoinPortSources, RemoteJoinPort};
use crate::remotes::reports::RemoteReports;
use crate::service::{ConsoleSources, CoordinatorConfig, Error, HttpAddresses, StartConsole};
use crate::sign_in::PassIssuer;
use actix_web::dev::ServerHandle;
use lote_core::state::CoordinatorEndpoints;
use std::net::TcpListener;
use std::sync::Arc;

/// The sockets of the HTTP servers, bound before anything else is opened.
pub(super) struct Listeners {
    batch: TcpListener,
    blob: TcpListener,
    join: Option<TcpListener>,
}

impl Listeners {
    pub(super) fn bind(config: &CoordinatorConfig) -> Result<Listeners, Error> {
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

    pub(super) fn addresses(&self) -> std::io::Result<HttpAddresses> {
        Ok(HttpAddresses {
            batch: self.batch.local_addr()?,
            blob: self.blob.local_addr()?,
            join: self.join.as_ref().map(TcpListener::local_addr).transpose()?,
        })
    }
}

impl HttpAddresses {
    /// The addresses at which others reach these sockets.
    pub(super) fn advertised(&self, config: &CoordinatorConfig) -> CoordinatorEndpoints {
        let joinable = config.joinable.as_ref();
        let https = config.front.requires_https;
        let (batch, blob) = join::batch_and_blob_urls(joinable, https, self.batch, self.blob);
        CoordinatorEndpoints {
            batch,
            blob,
            join: self.join.zip(joinable).map(|(bound, joinable)| joinable.join_address(bound)),
        }
    }
}

/// Collects the parts that the cluster's status is read from.
pub(super) fn status_sources(
    context: &StartContext,
    scheduler: &Scheduler,
    versions: &VersionTracker,
    health: &HealthChecks,
) -> StatusSources {
    StatusSources {
        engine: context.engine.clone(),
        replica: Arc::clone(&context.replica),
        tree: Arc::clone(&scheduler.actors),
        versions: versions.clone(),
        own: health.own.clone(),
        inputs: scheduler.inputs.clone(),
        remotes: RemoteReports::default(),
    }
}

/// The parts that the routes use, besides those of the [`StartContext`].
pub(super) struct RouteSources {
    pub files: Arc<HostFiles>,
    pub passes: PassIssuer,
    pub status: StatusSources,
    pub storage: StorageServices,
    pub versions: VersionTracker,
    pub console: Option<StartConsole>,
}

/// The running HTTP servers.
pub(super) struct HttpServers {
    pub handles: Vec<ServerHandle>,
    pub remote_join_port: RemoteJoinPort,
    pub batch_api: BatchApi,
}

impl HttpServers {
    /// Serves the Batch port, the Blob port and, if machines can join, the join port.
    pub(super) fn start(
        context: &StartContext,
        listeners: Listeners,
        sources: &RouteSources,
    ) -> Result<HttpServers, Error> {
        let config = &context.config;
        let security = config.front.port_security();
        let origins = &config.front.origins;

        let batch_api = batch_api(context, &sources.files);
        let join_port = join_port(context);
        let remote_join_port = remote_join_port(context);
        let state =
            route_state(context, sources, &batch_api, join_port.clone(), remote_join_port.clone());
        let batch_routes: Arc<ConfigureRoutes> = Arc::new(move |cfg| state.register(cfg));

        let blob_api = sources.storage.blob_api.clone();
        let blob_routes: Arc<ConfigureRoutes> =
            Arc::new(move |cfg| blob::service(cfg, blob_api.clone()));

        let mut handles = vec![
            serve(listeners.batch, security.clone(), origins, Arc::clone(&batch_routes))?,
            serve(listeners.blob, security, origins, blob_routes)?,
        ];
        if let Some(listener) = listeners.join
            && let Some(join_port) = join_port
            && let Some(joinable) = &config.joinable
        {
            let routes = join_routes(join_port, batch_routes);
            handles.push(serve(listener, PortSecurity::https(&joinable.tls), &[], routes)?);
        }
        Ok(HttpServers { handles, remote_join_port, batch_api })
    }
}

fn batch_api(context: &StartContext, files: &Arc<HostFiles>) -> BatchApi {
    let metrics = Arc::new(PrometheusMetrics::default());
    BatchApi {
        lease_ms: context.config.lease_ms,
        is_alone: context.config.joinable.is_none(),
        is_personal_queue: context.config.is_personal_queue,
        domain: context.config.front.domain.clone(),
        own_clock: context.own_clock(),
        ..BatchApi::new(context.engine.clone(), Arc::clone(files) as _, metrics)
    }
}

/// The state of the join port's handler; `None` if no machine can join.
fn join_port(context: &StartContext) -> Option<JoinPort> {
    let address = context.endpoints.join.clone()?;
    let joinable = context.config.joinable.as_ref()?;

    let network = context.network.clone();
    let probe = CoordinatorProbe(Arc::new(move |peer| {
        let network = network.clone();
        Box::pin(async move { version_upgrade::is_responsive(&network, &peer).await })
    }));

    Some(JoinPort {
        engine: context.engine.clone(),
        authority: joinable.authority.clone(),
        address,
        answers: probe,
        is_embedded: joinable.is_embedded,
    })
}

fn remote_join_port(context: &StartContext) -> RemoteJoinPort {
    RemoteJoinPort::new(JoinPortSources {
        engine: context.engine.clone(),
        network: context.network.clone(),
        data_dir: context.config.data_dir.clone(),
        member_ip: context.config.p2p_bind.ip(),
        lease_ms: context.config.lease_ms,
    })
}

/// The routes of the join port. Under `lote up` they include those of the Batch port, because tasks
/// on other machines cannot reach that port.
fn join_routes(join_port: JoinPort, batch_routes: Arc<ConfigureRoutes>) -> Arc<ConfigureRoutes> {
    Arc::new(move |cfg| {
        join::server::service(cfg, join_port.clone());
        if join_port.is_embedded {
            batch_routes(cfg);
        }
    })
}

/// The shared data of the Batch port's routes. Starts the console and the buffer of task events.
fn route_state(
    context: &StartContext,
    sources: &RouteSources,
    batch_api: &BatchApi,
    join_port: Option<JoinPort>,
    remote_join_port: RemoteJoinPort,
) -> RouteState {
    let StartContext { config, endpoints, network, engine, leadership, .. } = context;
    let storage = &sources.storage;

    let console_sources = ConsoleSources {
        batch: batch_api.clone(),
        blobs: storage.blob_api.clone(),
        blob_url: endpoints.blob.clone(),
        status: sources.status.clone(),
    };
    let console = sources.console.map(|start| start(console_sources));
    let task_events = TaskEventBuffer::start(engine);

    RouteState {
        console,
        storage: storage.files.clone(),
        batch: batch_api.clone(),
        task_events,
        hosts: Arc::clone(&sources.files),
        monitoring: Monitoring {
            engine: engine.clone(),
            metrics: Arc::clone(&batch_api.metrics),
            leadership: leadership.clone(),
        },
        watch: sources.status.clone(),
        sources: BackupSources {
            folder: config.data_dir.clone(),
            chunks: storage.files.chunks.clone(),
            upkeep: storage.maintenance.clone(),
        },
        admin: AdminContext {
            lease_ms: config.lease_ms,
            engine: engine.clone(),
            doors: join_port,
            peer: network.peer().to_string(),
            farewells: storage.leaving.clone(),
        },
        passes: sources.passes.clone(),
        remotes: RemoteRoutes::new(remote_join_port),
        stores: CoordinatorStores {
            engine: engine.clone(),
            network: network.clone(),
            others: Arc::clone(&storage.peers),
            upkeep: storage.maintenance.clone(),
            versions: sources.versions.clone(),
            known: storage.copies_status.clone(),
        },
    }
}

//! The leader's whole actor tree for one term. It is rebuilt if a root actor fails, and dropped
//! when the term ends ([`super::LeaderActors`] decides when).
//!
//! The root actors ([`ClusterSupervisor`], [`HostRegistry`]) have no supervisor inside actix, so a
//! plain task watches them. If either stops, the task drops both and rebuilds them from the state.
//! Hosts then reconnect on their own.

use super::cluster_supervisor::{
    ClusterSupervisor, Inspect, PoolActorStatus, StateEvents, SupervisorSettings,
};
use super::faults::Faults;
use super::host_registry::{GetHostSessionStatus, HostRegistry};
use super::host_session::SessionContext;
use super::input_locator::InputLocator;
use super::message_builder::MessageBuilder;
use super::{autoscaler, deadlines, job_retention};
use crate::clock;
use crate::engine::Engine;
use crate::membership::discovery::MemberDirectory;
use actix::{Actor, Addr, Arbiter};
use lote_core::leader::HostSessionStatus;
use lote_core::state::StateEvent;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// Number of threads that the pools' actors share.
const ARBITERS: usize = 4;
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// The tree's dependencies.
#[derive(Debug, Clone)]
pub struct TermDependencies {
    /// An engine handle whose proposals are valid only in the tree's leadership term.
    pub engine: Engine,
    pub builder: MessageBuilder,
    pub inputs: InputLocator,
    pub faults: Faults,
    pub lease_ms: u64,
    pub members: MemberDirectory,
}

#[derive(Debug, Clone)]
struct RootActors {
    supervisor: Addr<ClusterSupervisor>,
    registry: Addr<HostRegistry>,
}

/// The leader's running actors and background tasks.
#[derive(Debug)]
pub struct TermActors {
    dependencies: TermDependencies,
    roots: watch::Receiver<Option<RootActors>>,
    stop: watch::Sender<bool>,
    deadlines: JoinHandle<()>,
    autoscaler: JoinHandle<()>,
    job_retention: JoinHandle<()>,
    root_watcher: Mutex<Option<JoinHandle<()>>>,
}

impl TermActors {
    /// Builds the tree; needs a running actix system.
    pub fn start(dependencies: TermDependencies) -> TermActors {
        let (stop, stopped) = watch::channel(false);
        let (publish, roots) = watch::channel(None);
        let deadlines = tokio::spawn(deadlines::run(dependencies.engine.clone(), stopped.clone()));
        let autoscaler =
            tokio::spawn(autoscaler::run(dependencies.engine.clone(), stopped.clone()));
        let retention =
            tokio::spawn(job_retention::run(dependencies.engine.clone(), stopped.clone()));
        // Spawn on the actix system's thread: arbiters can only be created there.
        let root_watcher = actix::spawn(supervise_roots(dependencies.clone(), publish, stopped));

        TermActors {
            dependencies,
            roots,
            stop,
            deadlines,
            autoscaler,
            job_retention: retention,
            root_watcher: Mutex::new(Some(root_watcher)),
        }
    }

    /// Waits for the root actors and returns the context for a host's new session.
    pub async fn session_parts(&self) -> Option<SessionContext> {
        let mut roots = self.roots.clone();
        let current = roots.wait_for(Option::is_some).await.ok()?.clone()?;
        Some(SessionContext {
            engine: self.dependencies.engine.clone(),
            builder: self.dependencies.builder.clone(),
            registry: current.registry,
            lease_ms: self.dependencies.lease_ms,
            members: self.dependencies.members.clone(),
            over: self.stop.subscribe(),
        })
    }

    /// The status of the pools' actors.
    pub async fn inspect(&self) -> Vec<PoolActorStatus> {
        let supervisor = self.roots.borrow().as_ref().map(|roots| roots.supervisor.clone());
        match supervisor {
            Some(supervisor) => supervisor.send(Inspect).await.unwrap_or_default(),
            None => Vec::new(),
        }
    }

    /// Hosts' sessions and leases.
    pub async fn hosts(&self) -> Vec<HostSessionStatus> {
        let registry = self.roots.borrow().as_ref().map(|roots| roots.registry.clone());
        match registry {
            Some(registry) => registry.send(GetHostSessionStatus).await.unwrap_or_default(),
            None => Vec::new(),
        }
    }

    /// Stops the sessions, the actors and the background tasks; all durable data is in the state.
    /// The tasks are aborted, not awaited, because they may be waiting for a quorum. That is safe:
    /// their proposals are valid only in this leadership term, like all proposals of the tree.
    pub async fn stop(&self) {
        self.stop.send_replace(true);
        self.deadlines.abort();
        self.autoscaler.abort();
        self.job_retention.abort();

        let root_watcher = self.root_watcher.lock().take();
        if let Some(root_watcher) = root_watcher {
            let _ = root_watcher.await;
        }
    }
}

async fn supervise_roots(
    dependencies: TermDependencies,
    publish: watch::Sender<Option<RootActors>>,
    mut stopped: watch::Receiver<bool>,
) {
    while !*stopped.borrow() {
        let arbiter = Arbiter::new();
        // Subscribe before the root actors first read the state, so that they miss no events.
        // Missed events would force a resync, which closes the sessions opened in the meantime.
        let events = dependencies.engine.events();
        let roots = start_roots(&dependencies, &arbiter);
        let mut forwarder = tokio::spawn(forward_events(events, roots.clone()));
        publish.send_replace(Some(roots.clone()));

        loop {
            tokio::select! {
                _ = stopped.changed() => break,
                _ = &mut forwarder => break,
                () = clock::next_tick(WATCH_INTERVAL) => {}
            }
            if !roots.supervisor.connected() || !roots.registry.connected() {
                tracing::error!(
                    "internal error: the leader's scheduling supervisor stopped; restarting all \
                     scheduling components"
                );
                break;
            }
        }

        forwarder.abort();
        publish.send_replace(None);
        arbiter.stop();
    }
}

fn start_roots(dependencies: &TermDependencies, arbiter: &Arbiter) -> RootActors {
    let engine = dependencies.engine.clone();
    let builder = dependencies.builder.clone();
    let lease_ms = dependencies.lease_ms;
    let registry = HostRegistry::start_in_arbiter(&arbiter.handle(), move |_| {
        HostRegistry::new(engine, builder, lease_ms)
    });

    let settings = SupervisorSettings {
        engine: dependencies.engine.clone(),
        inputs: dependencies.inputs.clone(),
        faults: dependencies.faults.clone(),
        registry: registry.clone().recipient(),
        reallocate: registry.clone().recipient(),
        recall: registry.clone().recipient(),
        hints: registry.clone().recipient(),
        arbiters: ARBITERS,
    };
    let supervisor = ClusterSupervisor::start_in_arbiter(&arbiter.handle(), move |_| {
        ClusterSupervisor::new(settings)
    });

    RootActors { supervisor, registry }
}

/// Forwards the engine's events to the root actors. If events were missed, tells the actors to
/// reread the state.
async fn forward_events(mut events: Receiver<Arc<Vec<StateEvent>>>, roots: RootActors) {
    loop {
        match events.recv().await {
            Ok(batch) => deliver(&roots, Some(batch)).await,
            Err(RecvError::Lagged(missed)) => {
                tracing::warn!(
                    missed,
                    "the leader's scheduler missed some state changes and is reloading the \
                     cluster's state"
                );
                deliver(&roots, None).await;
            }
            Err(RecvError::Closed) => return,
        }
    }
}

/// Waits for room in both mailboxes. During the wait, events queue up in the engine's bounded event
/// channel.
async fn deliver(roots: &RootActors, batch: Option<Arc<Vec<StateEvent>>>) {
    let _ = roots.supervisor.send(StateEvents(batch.clone())).await;
    let _ = roots.registry.send(StateEvents(batch)).await;
}

//! Runs the leader's actors only while this member leads: one tree of actors ([`TermActors`]) for
//! each term of leadership.
//!
//! A tree is built once this member leads and has applied all entries of earlier terms. It is
//! dropped when leadership is lost or the term changes, even if the loss itself went unnoticed. A
//! separate task does both, so requests do not wait for them: during a change, callers find no
//! tree, and hosts reconnect later.

use super::cluster_supervisor::PoolActorStatus;
use super::faults::Faults;
use super::host_session::SessionContext;
use super::input_locator::InputLocator;
use super::message_builder::MessageBuilder;
use super::{TermActors, TermDependencies};
use crate::engine::Engine;
use crate::leadership::Leadership;
use crate::membership::discovery::MemberDirectory;
use lote_core::leader::HostSessionStatus;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// How long a host's new session waits for the tree's root actors to start.
const ROOT_ACTORS_TIMEOUT: Duration = Duration::from_secs(1);

/// The dependencies from which each term's actor tree is built.
#[derive(Debug, Clone)]
pub struct LeaderDependencies {
    pub engine: Engine,
    pub builder: MessageBuilder,
    pub inputs: InputLocator,
    pub faults: Faults,
    pub lease_ms: u64,
    pub members: MemberDirectory,
    /// Whether a test fakes the terms, so that they are not Raft terms.
    pub terms_are_scripted: bool,
}

type CurrentActors = Option<Arc<TermActors>>;

/// Owns the current term's actor tree, if this member leads.
#[derive(Debug)]
pub struct LeaderActors {
    leadership: watch::Receiver<Leadership>,
    current: watch::Receiver<CurrentActors>,
    stop: watch::Sender<bool>,
    task: Mutex<Option<JoinHandle<()>>>,
}

impl LeaderActors {
    /// Starts a task that builds and drops the actor tree as `leadership` changes. Needs a running
    /// actix system.
    pub fn start(
        dependencies: LeaderDependencies,
        leadership: watch::Receiver<Leadership>,
    ) -> LeaderActors {
        let (stop, stopped) = watch::channel(false);
        let (publish, current) = watch::channel(None);
        // Spawn on the actix system's thread: arbiters can only be created there.
        let task =
            actix::spawn(follow_leadership(dependencies, leadership.clone(), publish, stopped));
        LeaderActors { leadership, current, stop, task: Mutex::new(Some(task)) }
    }

    /// The current leadership, as this member knows it.
    pub fn leadership(&self) -> Leadership {
        self.leadership.borrow().clone()
    }

    /// The context for a host's new session; `None` if this member does not lead or its actor tree
    /// is not ready in time.
    pub async fn session_parts(&self) -> Option<SessionContext> {
        if !self.leadership.borrow().is_ours {
            return None;
        }

        let mut current = self.current.clone();
        let context = async {
            let actors = current.wait_for(Option::is_some).await.ok()?.clone()?;
            actors.session_parts().await
        };
        tokio::time::timeout(ROOT_ACTORS_TIMEOUT, context).await.ok().flatten()
    }

    fn current_actors(&self) -> CurrentActors {
        self.current.borrow().clone()
    }

    /// The status of the pools' actors; empty if this member does not lead.
    pub async fn inspect(&self) -> Vec<PoolActorStatus> {
        match self.current_actors() {
            Some(actors) => actors.inspect().await,
            None => Vec::new(),
        }
    }

    /// The hosts' sessions and leases; empty if this member does not lead.
    pub async fn hosts(&self) -> Vec<HostSessionStatus> {
        match self.current_actors() {
            Some(actors) => actors.hosts().await,
            None => Vec::new(),
        }
    }

    /// Stops the actor tree permanently.
    pub async fn stop(&self) {
        self.stop.send_replace(true);
        let task = self.task.lock().take();
        if let Some(task) = task {
            let _ = task.await;
        }
    }
}

/// The term for which the leader's actors should run; `None` if this member does not lead.
fn led_term(leadership: &Leadership) -> Option<u64> {
    leadership.is_ours.then_some(leadership.term)
}

async fn follow_leadership(
    dependencies: LeaderDependencies,
    mut leadership: watch::Receiver<Leadership>,
    publish: watch::Sender<CurrentActors>,
    mut stopped: watch::Receiver<bool>,
) {
    let mut term = None;
    loop {
        let next = if *stopped.borrow() { None } else { led_term(&leadership.borrow_and_update()) };
        if next != term {
            if let Some(old) = publish.send_replace(None) {
                tracing::info!(
                    term,
                    "this coordinator is no longer the leader and has stopped scheduling"
                );
                old.stop().await;
            }

            if let Some(term) = next {
                tracing::info!(
                    term,
                    "this coordinator has become the leader and is starting to schedule tasks"
                );
                publish.send_replace(Some(Arc::new(TermActors::start(term_dependencies(
                    &dependencies,
                    term,
                    &leadership,
                )))));
            }

            term = next;
            // Check the leadership again: it may have changed while the old tree was stopping.
            continue;
        }

        if *stopped.borrow() {
            return;
        }

        tokio::select! {
            _ = stopped.changed() => {}
            changed = leadership.changed() => {
                if changed.is_err() {
                    // Replication has stopped, so this member's leadership is over.
                    let _ = stopped.wait_for(|stop| *stop).await;
                }
            }
        }
    }
}

fn term_dependencies(
    dependencies: &LeaderDependencies,
    term: u64,
    leadership: &watch::Receiver<Leadership>,
) -> TermDependencies {
    TermDependencies {
        engine: dependencies.engine.in_term(
            term,
            leadership.clone(),
            !dependencies.terms_are_scripted,
        ),
        builder: dependencies.builder.clone(),
        inputs: dependencies.inputs.clone(),
        faults: dependencies.faults.clone(),
        lease_ms: dependencies.lease_ms,
        members: dependencies.members.clone(),
    }
}

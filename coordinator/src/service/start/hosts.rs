//! The steps of a coordinator's start that serve the workers' hosts: the actors that schedule tasks
//! on them, their sessions, and the access to their nodes.

use super::StartContext;
use crate::actors::input_locator::InputLocator;
use crate::actors::message_builder::MessageBuilder;
use crate::actors::{LeaderActors, LeaderDependencies, saved_ends};
use crate::chunks::storage::FileStorage;
use crate::chunks::swarm::Holdings;
use crate::node_files::{self, HostFiles};
use crate::service::{Error, accept_sessions};
use crate::{folder_snapshots, tunnels};
use lote_shared::network::Protocol;
use std::sync::Arc;

/// The leader's actors, and the helpers that they share with other parts of the coordinator.
pub(super) struct Scheduler {
    pub actors: Arc<LeaderActors>,
    pub message_builder: MessageBuilder,
    pub inputs: InputLocator,
    /// Which hosts hold which large files.
    pub holdings: Holdings,
}

impl Scheduler {
    /// Runs the actors whenever this coordinator leads.
    pub(super) fn start(context: &StartContext, holdings: Holdings) -> Scheduler {
        let StartContext { config, endpoints, engine, members, leadership, .. } = context;

        let message_builder = config.message_builder(endpoints);
        let inputs = InputLocator::new(engine.clone(), message_builder.clone(), holdings.clone());

        let dependencies = LeaderDependencies {
            engine: engine.clone(),
            builder: message_builder.clone(),
            inputs: inputs.clone(),
            faults: config.faults.clone(),
            lease_ms: config.lease_ms,
            members: members.clone(),
            terms_are_scripted: context.is_leadership_scripted,
        };
        let actors = Arc::new(LeaderActors::start(dependencies, leadership.clone()));
        Scheduler { actors, message_builder, inputs, holdings }
    }

    /// Accepts the sessions of hosts. A coordinator that does not lead redirects them.
    pub(super) fn serve_sessions(&self, context: &StartContext) -> Result<(), Error> {
        // This comes first, because a host discards its saved ends if a coordinator that accepts
        // its session does not serve them.
        let incoming = context.network.accept(Protocol::Ends)?;
        let serving = saved_ends::serve(incoming, context.engine.clone());
        context.background.spawn("recording task results that hosts saved", serving);

        let incoming = context.network.accept(Protocol::Session)?;
        let serving = accept_sessions(incoming, Arc::clone(&self.actors), context.members.clone());
        context.background.spawn("accepting sessions of hosts", serving);
        Ok(())
    }
}

/// Starts the tasks that reach into nodes: for their files, for connections to their tasks, and for
/// the tasks' results. Returns the client that these tasks share.
pub(super) fn serve_nodes(
    context: &StartContext,
    message_builder: &MessageBuilder,
    storage: &FileStorage,
) -> Result<Arc<HostFiles>, Error> {
    let StartContext { network, engine, leadership, background, .. } = context;

    let files = HostFiles::new(
        engine.clone(),
        network.clone(),
        leadership.clone(),
        message_builder.clone(),
    );
    let files = Arc::new(files.with_stored_logs(storage));

    let serving = node_files::serve(network.accept(Protocol::Files)?, Arc::clone(&files));
    background.spawn("forwarding files of nodes", serving);

    let serving = tunnels::serve(network.accept(Protocol::Tunnel)?, Arc::clone(&files));
    background.spawn("forwarding connections to tasks", serving);

    let returning = folder_snapshots::run(engine.clone(), Arc::clone(&files), leadership.clone());
    background.spawn("copying results back", returning);
    Ok(files)
}

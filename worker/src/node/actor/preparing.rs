//! Gets a node ready for its start task: creates its directories, and starts its operating system.
//! Restarts the node if that system's container dies.

use super::NodeActor;
use crate::attempt::packages::write_protection;
use crate::context::{HostContext, NodeContext};
use crate::disk::layout::{NODE_DIRECTORIES, removed_directory};
use crate::machine::podman;
use crate::node::system;
use crate::node_files::ServedNode;
use crate::node_files::output_requests::NodeOutput;
use crate::system::SystemContainer;
use crate::users::{TaskUsers, permissions, pool_group_id};
use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use lote_types::model::NodeError;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinError;
use tokio_util::task::TaskTracker;

pub(super) const SYSTEM_CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl NodeActor {
    pub(super) fn prepare(&mut self, ctx: &mut Context<Self>) {
        let host = Arc::clone(&self.host);
        let node = Arc::clone(&self.context);
        let work = prepare_with_image(host, node, self.background.clone());

        let adopted = std::mem::take(&mut self.adopted);
        self.adopt(adopted, ctx);

        // A reboot may overtake a slow start.
        if let Some(earlier) = self.preparation.take() {
            ctx.cancel_future(earlier);
        }
        self.preparation = Some(ctx.spawn(work.into_actor(self).map(|joined, actor, ctx| {
            let prepared = joined.unwrap_or_else(|join_error| {
                Err(directories_error(&actor.context, &join_error.into()))
            });
            match prepared {
                Ok(_) => actor.on_prepared(prepared, ctx),
                Err(error) => actor.on_preparation_failed(error, ctx),
            }
        })));
    }

    /// If the disk is at fault, tries again once it works. Any other error is final.
    fn on_preparation_failed(&mut self, error: NodeError, ctx: &mut Context<Self>) {
        let disk = self.host.disk.clone();
        let waiting = async move {
            let had_fault = disk.state_after_failure().await.is_fault();
            disk.monitor.wait_for(|state| !state.is_fault()).await;
            had_fault
        };

        self.preparation =
            Some(ctx.spawn(waiting.into_actor(self).map(|had_fault, actor, ctx| {
                actor.preparation = None;
                if had_fault { actor.prepare(ctx) } else { actor.on_prepared(Err(error), ctx) }
            })));
    }

    fn on_prepared(
        &mut self,
        prepared: Result<Option<SystemContainer>, NodeError>,
        ctx: &mut Context<Self>,
    ) {
        let result = prepared.map(|system| {
            Arc::make_mut(&mut self.context).system = system;
            let served = ServedNode {
                root: self.context.layout.root.clone(),
                packs: Arc::clone(&self.packs),
                log: self.log.clone(),
                keeper: self.host.keeper.clone(),
                output: Some(NodeOutput::of(&ctx.address())),
            };
            self.roots.insert(self.node(), served);
        });

        // The node serves its files from now on, but starts nothing before the first health check.
        let hooks = Arc::clone(&self.host.hooks);
        let checked = async move { hooks.wait_until_started().await };
        self.preparation = Some(ctx.spawn(checked.into_actor(self).map(|(), actor, ctx| {
            actor.preparation = None;
            actor.step(ctx, |machine, now| machine.on_directories(now, result));
            actor.check_system(ctx);
        })));
    }

    /// Makes the next [`NodeActor::prepare`] restart the node's system.
    pub(super) fn forget_system_process(&mut self) {
        if let Some(system) = &mut Arc::make_mut(&mut self.context).system {
            system.process = None;
        }
    }

    pub(super) fn check_system(&mut self, ctx: &mut Context<Self>) {
        let process = self.context.system.as_ref().and_then(|system| system.process);
        if process.is_some_and(|process| !process.is_alive()) {
            let grant = self.latest_grant.clone();
            self.step(ctx, |machine, now| machine.on_system_lost(now, grant));
        }
    }
}

/// Waits for an image that the worker has to build, and then prepares the node. The build is no
/// part of `background`, because the node's removal waits for that.
async fn prepare_with_image(
    host: Arc<HostContext>,
    node: Arc<NodeContext>,
    background: TaskTracker,
) -> Result<Result<Option<SystemContainer>, NodeError>, JoinError> {
    let wait = needed_image(&node).and_then(|image| host.image_builder.provide(image));
    let provided = match wait {
        Some(wait) => wait.await,
        None => Ok(()),
    };

    let work = move || {
        provided.map_err(|reason| system::build_error(&host, &node.grant, &reason))?;
        prepare_node(&host, &node)
    };
    background.spawn_blocking(crate::spans::in_current(work)).await
}

/// The image of the node's system, unless that is running already.
fn needed_image(node: &NodeContext) -> Option<&str> {
    match &node.system {
        Some(container) if container.process.is_some() => None,
        Some(container) => Some(&container.system.image),
        None => Some(&node.grant.system()?.image),
    }
}

/// Returns the node's running system, if it has one. Blocking.
fn prepare_node(
    host: &HostContext,
    node: &NodeContext,
) -> Result<Option<SystemContainer>, NodeError> {
    let failed = |error| directories_error(node, &error);
    let has_system = ensure_record(host, node).map_err(failed)?;
    create_directories(node, host.task_users, has_system).map_err(failed)?;

    match &node.system {
        // Only the worker has restarted, and tasks may still run there.
        Some(system) if system.process.is_some() => Ok(Some(system.clone())),
        _ if has_system => system::start(host, &node.grant).map(Some),
        _ => Ok(None),
    }
}

/// Returns whether the node has a system. Its record is missing if the disk was full at the grant.
fn ensure_record(host: &HostContext, node: &NodeContext) -> io::Result<bool> {
    let directory = host.node_directory(&node.grant.node_id);
    match (SystemContainer::load(&directory)?, node.grant.system()) {
        (Some(_), _) => Ok(true),
        (None, Some(system)) => SystemContainer::create(&directory, system).map(|_| true),
        (None, None) => Ok(false),
    }
}

fn create_directories(node: &NodeContext, users: TaskUsers, has_system: bool) -> io::Result<()> {
    let root = &node.layout.root;
    // Delete the directories that an earlier worker set aside for removal.
    let _ = podman::remove_task_files(&removed_directory(root));
    for name in NODE_DIRECTORIES {
        std::fs::create_dir_all(root.join(name))?;
    }
    write_protection::repair_node(root, users)?;

    // A system sets the permissions once it has its ids.
    if users == TaskUsers::Worker || has_system {
        return Ok(());
    }
    permissions::set_node_permissions(root, pool_group_id(&node.grant), users == TaskUsers::People)
}

fn directories_error(node: &NodeContext, error: &io::Error) -> NodeError {
    NodeError {
        code: "NodeDirectoriesFailed".into(),
        message: format!("the node's directories cannot be created: {error}"),
        details: vec![("Path".into(), node.layout.root.display().to_string())],
    }
}

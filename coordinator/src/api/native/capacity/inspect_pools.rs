//! `/lote/inspect/…` for pools and nodes: the status of a pool's actors, and the attempts on a
//! node.

use super::node_failures;
use crate::actors::pool_mounts;
use crate::api::batch::{BatchCaller, RouteAccess};
use crate::api::native::TableRoutes;
use crate::api::native::cluster::status::StatusSources;
use crate::api::native::job_status::inspect::{format_resize_error, not_found};
use crate::auth::rights::Right;
use crate::engine::Engine;
use actix_web::{HttpResponse, web};
use lote_api::capacity::inspect_pool_and_node::{
    ActorGroup, AttemptOnNode, FormulaRun, NodeDetails, NodeSummary, PoolDetails,
};
use lote_api::routes;
use lote_core::scheduling::{can_resize_again, explain_no_capacity};
use lote_core::state::{Cluster, NodeRecord, PoolRecord};
use lote_types::model::{PoolId, PoolKey};
use std::ops::ControlFlow;

/// Maximum number of attempts shown for a node.
const NODE_ATTEMPTS_MAX: usize = 100;

pub fn service(config: &mut web::ServiceConfig) {
    config.serve(routes::INSPECT_POOL, RouteAccess::May(Right::See), get_pool).serve(
        routes::INSPECT_NODE,
        RouteAccess::May(Right::See),
        get_node,
    );
}

async fn get_pool(
    caller: BatchCaller,
    path: web::Path<String>,
    sources: web::Data<StatusSources>,
) -> Result<PoolDetails, HttpResponse> {
    let groups = sources.tree.inspect().await;
    let Some((key, mut body)) = pool_details(&sources.engine, &caller, &path).await else {
        return Err(not_found("pool", &path));
    };

    let group = groups.iter().find(|group| group.pool == key.0);
    body.group = group.map(|group| ActorGroup {
        generation: group.generation,
        restarts_last_minute: group.restarts,
        last_failure: group.last_failure.clone(),
        waits_for_back_off: group.waiting,
        nodes_asking: group.dispatcher.as_ref().map(|status| status.nodes),
        proposals_in_flight: group.dispatcher.as_ref().map(|status| status.proposals_in_flight),
        assigned_by_this_generation: group.dispatcher.as_ref().map(|status| status.assigned),
    });

    Ok(body)
}

/// The last result of a pool's autoscale formula and the time of its next evaluation; `None` if the
/// pool has no formula.
fn formula_run(cluster: &Cluster, pool: PoolKey) -> Option<FormulaRun> {
    let scaling = cluster.pool_scaling(pool).filter(|scaling| scaling.settings.is_some());
    scaling.map(|scaling| {
        let run = scaling.last_run.as_ref();
        let error = run.and_then(|run| run.error.as_ref());
        FormulaRun {
            last_run: run.map(|run| run.at.to_string()),
            results: run.map(|run| run.results.clone()),
            error: error.map(|error| format!("{}: {}", error.code, error.detail)),
            next_run: scaling.due().map(|due| due.to_string()),
        }
    })
}

/// Returns a pool with all its nodes; `None` if the pool does not exist.
pub async fn pool_details(
    engine: &Engine,
    caller: &BatchCaller,
    id: &str,
) -> Option<(PoolKey, PoolDetails)> {
    let id = PoolId::new(id).ok()?;
    let (pool, mut body) = engine.read(|cluster| {
        let pool = cluster.pool_by_id(caller.account, &id)?;
        Some((pool.key, describe_pool(cluster, pool)))
    })?;

    let mut nodes = Vec::new();
    let mut cursor = None;
    let listing = engine.read_in_batches(|cluster, budget| {
        for node in cluster.nodes_of(pool, cursor.take()) {
            nodes.push(node_summary(cluster, caller, node));
            if budget.is_over() {
                cursor = Some((node.allocated, node.id.clone()));
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(())
    });
    listing.await;

    body.nodes = nodes;
    Some((pool, body))
}

fn node_summary(cluster: &Cluster, caller: &BatchCaller, node: &NodeRecord) -> NodeSummary {
    let load = cluster.node_load(node.key);
    NodeSummary {
        node: node.id.clone(),
        state: node.state.into(),
        host: cluster.host(node.host).map(|host| host.name.clone()),
        slots: node.slots,
        running: load.running,
        running_slots: load.running_slots,
        not_started: load.assigned,
        not_started_slots: load.assigned_slots,
        ending: load.closing,
        scheduling: node.scheduling.into(),
        takes_tasks: cluster.node_accepts(node.key),
        failure: node_failures::node_failure(cluster, caller, node),
        delay: node_failures::start_delay(cluster, node),
        system: cluster.node_system(node.key).cloned(),
    }
}

fn describe_pool(cluster: &Cluster, pool: &PoolRecord) -> PoolDetails {
    let ready = cluster.pool_ready(pool.key);
    let ready = ready.map(|view| {
        view.jobs_by_use()
            .flat_map(|job| view.tasks(job.job).map(|(_, tasks)| tasks.len()))
            .sum::<usize>()
    });

    PoolDetails {
        pool: pool.id.to_string(),
        state: pool.state.into(),
        allocation: pool.allocation.into(),
        target: pool.spec.target_dedicated.saturating_add(pool.spec.target_low_priority),
        resize_errors: pool
            .resize_errors
            .iter()
            .map(|error| format_resize_error(cluster, pool, error))
            .collect(),
        no_room: explain_no_capacity(cluster, pool),
        can_resize_again: can_resize_again(cluster, pool),
        required_system: pool.spec.required_system().map(str::to_owned),
        lacks_image: cluster.unoffered_system(pool).is_some(),
        lacks_shares: pool_mounts::are_withheld(cluster, pool),
        shares: pool_mounts::share_names(pool),
        scaled_by_formula: formula_run(cluster, pool.key),
        tasks_ready: ready,
        group: None,
        nodes: Vec::new(),
    }
}

async fn get_node(
    caller: BatchCaller,
    path: web::Path<(String, String)>,
    sources: web::Data<StatusSources>,
) -> Result<NodeDetails, HttpResponse> {
    let (pool, name) = path.into_inner();
    let found = sources.engine.read(|cluster| node_details(cluster, &caller, &pool, &name));
    found.ok_or_else(|| not_found("node", &format!("{pool}/{name}")))
}

/// The pool's node on the worker of this name, if the pool has exactly one there.
fn only_node_on<'a>(cluster: &'a Cluster, pool: PoolKey, worker: &str) -> Option<&'a NodeRecord> {
    let hosts = cluster.hosts().filter(|host| host.name == worker);
    let mut nodes =
        hosts.flat_map(|host| cluster.nodes_on_host(host.key)).filter(|node| node.pool == pool);
    let first = nodes.next();
    if nodes.next().is_some() { None } else { first }
}

pub fn node_details(
    cluster: &Cluster,
    caller: &BatchCaller,
    pool: &str,
    name: &str,
) -> Option<NodeDetails> {
    let pool = cluster.pool_by_id(caller.account, &PoolId::new(pool).ok()?)?;
    let node =
        cluster.node_by_id(pool.key, name).or_else(|| only_node_on(cluster, pool.key, name))?;
    let host = cluster.host(node.host);

    let held = cluster.attempts_on(node.key).take(NODE_ATTEMPTS_MAX).filter_map(|held| {
        let subtask = cluster.subtask(held.attempt.task);
        let task = cluster.task(subtask.map_or(held.attempt.task, |subtask| subtask.task))?;
        let name = match subtask {
            Some(subtask) => format!("{}, subtask {}", task.id, subtask.number),
            None => task.id.to_string(),
        };

        Some(AttemptOnNode {
            job: cluster.job(task.job).map(|job| job.id.to_string()),
            task: name,
            attempt: held.attempt.attempt.0,
            slots: held.slots,
            started: held.started,
            ending: held.ending.map(|ending| format!("{ending:?}").to_lowercase()),
        })
    });

    Some(NodeDetails {
        pool: pool.id.to_string(),
        node: node.id.clone(),
        state: node.state.into(),
        state_changed: node.state_changed.to_string(),
        host: host.map(|host| host.name.clone()),
        peer: host.map(|host| host.peer.clone()),
        slots: node.slots,
        takes_tasks: cluster.node_accepts(node.key),
        scheduling: node.scheduling.into(),
        failure: node_failures::node_failure(cluster, caller, node),
        delay: node_failures::start_delay(cluster, node),
        system: cluster.node_system(node.key).cloned(),
        leaving: node.leaving.is_some() && !cluster.has_transition(node.key),
        errors: node
            .errors
            .iter()
            .map(|error| format!("{}: {}", error.code, error.message))
            .collect(),
        tasks_run: node.tasks_run,
        tasks_succeeded: node.tasks_succeeded,
        holds: held.collect(),
    })
}

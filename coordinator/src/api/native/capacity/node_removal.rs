//! The step before `lote host remove`, `pool resize` and `pool delete`: has the nodes that would
//! leave store their output, and refuses if the removal would destroy output or running tasks.
//!
//! The step changes nothing else, so an interrupted command leaves the nodes as they were.

use crate::api::batch::{BatchApi, BatchCaller, RouteAccess, SignedJson};
use crate::api::error::{Code, Error};
use crate::api::native::TableRoutes;
use crate::auth::rights::Right;
use crate::engine::Engine;
use crate::node_files::HostFiles;
use actix_web::web;
use futures::{StreamExt, stream};
use lote_api::actions::NodesOf;
use lote_api::capacity::pools::{PoolSizes, RemovalPreparation, RemovalReadiness};
use lote_api::routes;
use lote_core::scheduling::removal_order;
use lote_core::state::{AwaitedEnd, Cluster, HostState, NodeRecord, PoolRecord};
use lote_types::model::{AccountId, JobState, NodeKey, NodeState, PoolId, PoolState};
use lote_types::protocol::output_archives::StoringProgress;
use std::time::Duration;

const CONCURRENT_NODES_MAX: usize = 256;
/// A node that does not answer in this time is asked again, until its host counts as disconnected.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config.serve(routes::PREPARE_HOST_REMOVAL, RouteAccess::Operator, prepare_host);
    config.serve(routes::PREPARE_POOL_REMOVAL, RouteAccess::May(Right::Operate), prepare_pool);
}

async fn prepare_host(
    BatchCaller { account, .. }: BatchCaller,
    peer: web::Path<String>,
    api: web::Data<BatchApi>,
    hosts: web::Data<HostFiles>,
    SignedJson(preparation): SignedJson<RemovalPreparation>,
) -> Result<RemovalReadiness, Error> {
    prepare(&api.engine, &hosts, account, NodesOf::Host { peer: &peer }, preparation).await
}

async fn prepare_pool(
    BatchCaller { account, .. }: BatchCaller,
    pool: web::Path<String>,
    api: web::Data<BatchApi>,
    hosts: web::Data<HostFiles>,
    SignedJson(preparation): SignedJson<RemovalPreparation>,
) -> Result<RemovalReadiness, Error> {
    prepare(&api.engine, &hosts, account, NodesOf::Pool { pool: &pool }, preparation).await
}

/// What a removal would affect.
#[derive(Debug, Default)]
struct PlannedRemoval {
    nodes: Vec<LeavingNode>,
    /// The job of each task that the deletion of a pool would stop.
    running_jobs: Vec<String>,
    ending_tasks: usize,
    /// The command that removes the nodes anyway.
    forced_command: String,
}

/// A node that has run tasks, and whose host is connected.
#[derive(Debug)]
struct LeavingNode {
    key: NodeKey,
    host_name: String,
    is_unusable: bool,
}

pub async fn prepare(
    engine: &Engine,
    hosts: &HostFiles,
    account: AccountId,
    nodes: NodesOf<'_>,
    RemovalPreparation { sizes, is_forced, request }: RemovalPreparation,
) -> Result<RemovalReadiness, Error> {
    engine.linearize().await?;
    // The removal itself reports a host or pool that does not exist.
    let plan = engine.read(|cluster| plan(cluster, account, nodes, sizes)).unwrap_or_default();
    let request = request.unwrap_or_else(|| rand::random::<u32>().into());
    let mut readiness = RemovalReadiness { request, ..RemovalReadiness::default() };
    let refusal = |reason| Error::new(Code::OperationInvalidForCurrentState).because(reason);

    if let Some(job) = plan.running_jobs.first().filter(|_| !is_forced) {
        return Err(refusal(format!(
            "Tasks are still running in the pool ({} in all). Wait for them, cancel their jobs \
             (such as with `lote cancel {job}`), or stop them with `{}`.",
            plan.running_jobs.len(),
            plan.forced_command
        )));
    }
    if plan.ending_tasks > 0 && !is_forced {
        return Ok(RemovalReadiness { ending_tasks: plan.ending_tasks, ..readiness });
    }

    let asking = stream::iter(&plan.nodes).map(|node| ask(hosts, node, request, is_forced));
    let answers: Vec<StoringProgress> = asking.buffered(CONCURRENT_NODES_MAX).collect().await;
    for (node, progress) in plan.nodes.iter().zip(answers) {
        match progress {
            _ if is_forced => {}
            StoringProgress::Stored => {}
            StoringProgress::Running => readiness.storing_nodes += 1,
            StoringProgress::Failed(reason) => {
                return Err(refusal(format!(
                    "Nothing was removed, because {} could not store the output of finished tasks: \
                     {}. Correct that, or give up the output with `{}`.",
                    node.host_name,
                    reason.trim_end_matches('.'),
                    plan.forced_command
                )));
            }
        }
    }
    Ok(readiness)
}

async fn ask(
    hosts: &HostFiles,
    node: &LeavingNode,
    request: u64,
    is_forced: bool,
) -> StoringProgress {
    let asking = hosts.store_output(node.key, request, is_forced);
    match tokio::time::timeout(ANSWER_TIMEOUT, asking).await {
        Ok(Ok(progress)) => progress,
        Ok(Err(_)) if node.is_unusable => {
            StoringProgress::Failed("its node is unusable, and serves no files".to_owned())
        }
        Ok(Err(_)) | Err(_) => StoringProgress::Running,
    }
}

fn plan(
    cluster: &Cluster,
    account: AccountId,
    nodes: NodesOf<'_>,
    sizes: Option<PoolSizes>,
) -> Option<PlannedRemoval> {
    let mut plan = PlannedRemoval::default();
    let leaving: Vec<&NodeRecord> = match nodes {
        NodesOf::Host { peer } => {
            let host = cluster.host_by_peer(peer)?;
            plan.forced_command = format!("lote host remove worker/{} --force", host.name);
            cluster.nodes_on_host(host.key).collect()
        }
        NodesOf::Pool { pool: id } => {
            let pool = cluster.pool_by_id(account, &PoolId::new(id).ok()?)?;
            if let Some(sizes) = sizes {
                plan.forced_command = forced_resize(id, sizes);
                excess_nodes(cluster, pool, sizes)
            } else {
                plan.forced_command = format!("lote pool delete {id} --force");
                count_tasks(cluster, pool, &mut plan);
                cluster.nodes_of(pool.key, None).collect()
            }
        }
    };

    // A disconnected host stores its output if it returns in time. A lost one cannot be helped.
    for node in leaving.into_iter().filter(|node| node.tasks_run > 0) {
        let host = cluster.host(node.host).filter(|host| host.state == HostState::Joined);
        if let Some(host) = host.filter(|_| !cluster.has_no_host(node.key)) {
            plan.nodes.push(LeavingNode {
                key: node.key,
                host_name: host.name.clone(),
                is_unusable: node.state == NodeState::Unusable,
            });
        }
    }
    Some(plan)
}

/// The nodes that a resize would remove now.
fn excess_nodes<'a>(
    cluster: &'a Cluster,
    pool: &PoolRecord,
    sizes: PoolSizes,
) -> Vec<&'a NodeRecord> {
    let has_formula = cluster.pool_scaling(pool.key).is_some_and(|it| it.settings.is_some());
    if has_formula || pool.spec.follows_machines {
        // The resize itself will be refused.
        return Vec::new();
    }

    let targets = [(true, sizes.target_dedicated_nodes), (false, sizes.target_low_priority_nodes)];
    let mut excess = Vec::new();
    for (dedicated, target) in targets {
        let mut nodes = removal_order(cluster, pool, dedicated);
        nodes.truncate(target.map_or(0, |target| nodes.len().saturating_sub(target as usize)));
        excess.extend(nodes);
    }
    excess
}

fn forced_resize(pool: &str, sizes: PoolSizes) -> String {
    let option = |name, size: Option<u32>| size.map(|size| format!(" {name} {size}"));
    format!(
        "lote pool resize {pool}{}{} --force",
        option("--nodes", sizes.target_dedicated_nodes).unwrap_or_default(),
        option("--low-priority", sizes.target_low_priority_nodes).unwrap_or_default(),
    )
}

/// Counts the tasks that the deletion of a pool would stop, and those that are ending anyway.
fn count_tasks(cluster: &Cluster, pool: &PoolRecord, plan: &mut PlannedRemoval) {
    if pool.state == PoolState::Deleting {
        return;
    }

    for node in cluster.nodes_of(pool.key, None) {
        let host_state = cluster.host(node.host).map_or(HostState::Lost, |host| host.state);
        for run in cluster.attempts_on(node.key).filter(|_| host_state != HostState::Lost) {
            let is_cancelled = |state| {
                matches!(state, JobState::Terminating | JobState::Completed | JobState::Deleting)
            };
            let job = cluster.job(run.job).filter(|job| !is_cancelled(job.state));
            match job.filter(|_| run.ending != Some(AwaitedEnd::Closed)) {
                Some(job) => plan.running_jobs.push(job.id.to_string()),
                None => plan.ending_tasks += usize::from(host_state == HostState::Joined),
            }
        }
    }

    // These may still be writing, and would start a second time in a new pool of the same name.
    for (_, run) in cluster.awaited_copies().filter(|(host, _)| host.state == HostState::Lost) {
        let node = run.node.and_then(|node| cluster.node(node));
        if node.is_some_and(|node| node.pool == pool.key) {
            plan.running_jobs.extend(cluster.job(run.job).map(|job| job.id.to_string()));
        }
    }
}

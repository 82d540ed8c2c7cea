//! Explains failures in the preparation of nodes: gives the reason, or the command that shows it.

use crate::api::batch::BatchCaller;
use lote_core::state::{Cluster, JobRecord, NodeRecord};
use lote_types::model::pools::node_system::AutoImage;
use lote_types::model::{FailureInfo, FaultSubject, NodeState, task_directory};
use lote_types::protocol::host::NodePhase;

/// The states in which a failure keeps a node from running tasks.
const FAILED_STATES: [NodeState; 2] = [NodeState::StartTaskFailed, NodeState::Unusable];
/// A node reaches these states after a failed start task only if it has not waited for it.
const WORKING_STATES: [NodeState; 3] = [NodeState::Idle, NodeState::Running, NodeState::Offline];

/// Whether a node runs tasks although its start task has failed.
pub(crate) fn ignores_failed_start_task(node: &NodeRecord) -> bool {
    WORKING_STATES.contains(&node.state)
        && node.start_task.as_ref().is_some_and(|info| info.failure.is_some())
}

/// What has failed on a node. A node that does not wait for its start task runs tasks nevertheless.
pub(crate) fn node_failure(
    cluster: &Cluster,
    caller: &BatchCaller,
    node: &NodeRecord,
) -> Option<String> {
    let start_failure = || start_task_failure(cluster, caller, node);
    let first_error = || {
        let error = node.errors.first()?;
        Some(format!("{}: {}", error.code, error.message))
    };

    match node.state {
        NodeState::StartTaskFailed => {
            let failure = start_failure().map(|detail| format!("its start task failed: {detail}"));
            failure.or_else(first_error)
        }
        NodeState::Unusable => first_error(),
        _ if ignores_failed_start_task(node) => Some(format!(
            "its start task failed, but the node runs tasks anyway, because the pool does not set \
             waitForSuccess: {}",
            start_failure()?
        )),
        _ => None,
    }
}

/// Describes how the latest run of a node's start task has failed.
fn start_task_failure(
    cluster: &Cluster,
    caller: &BatchCaller,
    node: &NodeRecord,
) -> Option<String> {
    let info = node.start_task.as_ref()?;
    let failure = info.failure.as_ref()?;
    let file = format!("{} {}", cluster.pool(node.pool)?.id, node.id);
    let detail = describe_failure(info.exit_code, failure, &file, caller.may_read_pools(cluster));

    let hint = failure.details.iter().find(|(name, _)| name == FailureInfo::HINT);
    let hint = hint.map(|(_, hint)| format!(". {hint}")).unwrap_or_default();
    Some(format!("{detail}{hint}"))
}

/// The worker's note about its builds, for a starting node whose image the worker builds.
pub(crate) fn start_delay(cluster: &Cluster, node: &NodeRecord) -> Option<String> {
    let is_starting = node.phase.is_none_or(|phase| phase == NodePhase::Starting);
    if !is_starting || AutoImage::named(&cluster.node_system(node.key)?.image).is_none() {
        return None;
    }

    let mut faults = cluster.machine_faults(node.host).iter();
    let note = faults.find(|fault| fault.subject == FaultSubject::NodeImageBuild)?;
    Some(note.message.clone())
}

/// The first failure that keeps a node of a job's pool from running tasks.
pub(crate) fn first_pool_failure(
    cluster: &Cluster,
    caller: &BatchCaller,
    job: &JobRecord,
) -> Option<String> {
    let pool = cluster.pool_by_id(job.account, &job.spec.pool)?;
    let describe = |node: &NodeRecord| {
        Some(format!("node {}: {}", node.id, node_failure(cluster, caller, node)?))
    };
    let nodes = cluster.nodes_of(pool.key, None);
    nodes.filter(|node| FAILED_STATES.contains(&node.state)).find_map(describe)
}

/// Describes how a job's preparation task failed, on the first node where it failed.
pub(crate) fn preparation_failure(
    cluster: &Cluster,
    caller: &BatchCaller,
    job: &JobRecord,
) -> Option<String> {
    let task = &job.spec.preparation.as_deref()?.spec.id;
    cluster.prepared_nodes(job.key, None).find_map(|(preparation, _)| {
        let file = format!(
            "{} {} {}/stderr.txt",
            preparation.pool,
            preparation.node_id,
            task_directory(&job.id, task)
        );
        let detail = describe_failure(
            preparation.exit_code,
            preparation.failure.as_deref()?,
            &file,
            caller.may_read(cluster, job.id.as_str()),
        );
        Some(format!("node {}: {detail}", preparation.node_id))
    })
}

/// Describes how a command failed. `file` locates its stderr, as arguments for `lote node cat`.
fn describe_failure(
    exit_code: Option<i32>,
    failure: &FailureInfo,
    file: &str,
    may_read: bool,
) -> String {
    match exit_code {
        // Show only the failure code: the message and the path can reveal programs, files and
        // containers.
        _ if !may_read => failure.code.to_string(),
        Some(code) => format!("exit code {code}; `lote node cat {file}` shows its output"),
        None => format!("{}: {}", failure.code, failure.message),
    }
}

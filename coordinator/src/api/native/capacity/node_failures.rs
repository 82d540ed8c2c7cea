//! Explains failures that keep nodes from running tasks: gives the reason, or the command that
//! shows it.

use crate::api::batch::BatchCaller;
use lote_core::state::{Cluster, JobRecord, NodeRecord};
use lote_types::model::pools::node_system::AutoImage;
use lote_types::model::{FailureInfo, FaultSubject, NodeState, task_directory};
use lote_types::protocol::host::NodePhase;

/// Why a node cannot run tasks, if something has failed there.
pub(crate) fn node_failure(
    cluster: &Cluster,
    caller: &BatchCaller,
    node: &NodeRecord,
) -> Option<String> {
    let pool = &cluster.pool(node.pool)?.id;
    let info = node.start_task.as_ref().filter(|_| node.state == NodeState::StartTaskFailed);
    if let Some(failure) = info.and_then(|info| info.failure.as_ref()) {
        let exit_code = info.and_then(|info| info.exit_code);
        let detail = describe_failure(
            exit_code,
            failure,
            &format!("{pool} {}", node.id),
            caller.may_read_pools(cluster),
        );
        let hint = failure.details.iter().find(|(name, _)| name == FailureInfo::HINT);
        let hint = hint.map(|(_, hint)| format!(". {hint}")).unwrap_or_default();
        return Some(format!("its start task failed: {detail}{hint}"));
    }

    let has_failed = [NodeState::StartTaskFailed, NodeState::Unusable].contains(&node.state);
    node.errors
        .first()
        .filter(|_| has_failed)
        .map(|error| format!("{}: {}", error.code, error.message))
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

/// The first node failure in a job's pool.
pub(crate) fn first_pool_failure(
    cluster: &Cluster,
    caller: &BatchCaller,
    job: &JobRecord,
) -> Option<String> {
    let pool = cluster.pool_by_id(job.account, &job.spec.pool)?;
    let describe = |node: &NodeRecord| {
        Some(format!("node {}: {}", node.id, node_failure(cluster, caller, node)?))
    };
    cluster.nodes_of(pool.key, None).find_map(describe)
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

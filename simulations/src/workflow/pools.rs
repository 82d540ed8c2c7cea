//! The workflow's two pools. Both have the package and a start task.

use super::storage;
use crate::scenario::Scenario;
use crate::workload;
use crate::world::RandomStream;
use lote_core::scheduling::can_resize_again;
use lote_core::state::command::NodeChange;
use lote_core::state::{Action, Cluster, Precondition};
use lote_types::model::{DeallocationOption, NodeState, PackageReference, PoolId};
use lote_types::spec::{PoolSpec, StartTask};

/// The pool with a fixed number of nodes.
pub const FIXED: &str = "farm";
/// The pool with the autoscale formula. It is empty until a job wakes it.
pub const ELASTIC: &str = "burst";

fn id(name: &str) -> PoolId {
    PoolId::new(name).expect("a valid name")
}

pub fn creations(scenario: &Scenario, choices: &mut RandomStream) -> [Action; 2] {
    let start_task = StartTask {
        command_line: "simulated".to_owned(),
        max_retry_count: choices.below(3) as i32,
        wait_for_success: true,
        ..StartTask::default()
    };
    let spec = |name| PoolSpec {
        start_task: Some(start_task.clone()),
        packages: vec![PackageReference { application: storage::application(), version: None }],
        ..workload::pool_spec(scenario, id(name))
    };

    let fixed = PoolSpec { auto_scale: None, ..spec(FIXED) };
    let elastic = PoolSpec { target_dedicated: 0, ..spec(ELASTIC) };
    [elastic, fixed].map(|spec| Action::PoolAdd { spec: Box::new(spec) })
}

/// Whether a node is ready. The others may still run their start tasks when the jobs arrive.
pub fn has_ready_node(cluster: &Cluster) -> bool {
    cluster.all_nodes().any(|node| node.state == NodeState::Idle)
}

pub fn reboots_after_failed_start_tasks(cluster: &Cluster) -> impl Iterator<Item = Action> {
    let failed = cluster.all_nodes().filter(|node| node.state == NodeState::StartTaskFailed);
    failed.filter_map(|node| {
        Some(Action::NodeChange {
            pool: cluster.pool(node.pool)?.id.clone(),
            node: node.id.clone(),
            change: NodeChange::Reboot(DeallocationOption::Requeue),
        })
    })
}

/// Whether a pool's resize has failed without giving it a node.
pub fn is_any_starved(cluster: &Cluster) -> bool {
    let mut failed = cluster.all_pools().filter(|pool| !pool.resize_errors.is_empty());
    failed.any(|pool| cluster.nodes_of(pool.key, None).next().is_none())
}

/// A pool without a formula does not ask again by itself for the nodes that it did not get.
pub fn repeated_resizes(cluster: &Cluster) -> impl Iterator<Item = Action> {
    let short = cluster.all_pools().filter(|pool| can_resize_again(cluster, pool));
    short.map(|pool| Action::PoolResize {
        pool: pool.id.clone(),
        condition: Precondition::default(),
        dedicated: Some(pool.spec.target_dedicated),
        low_priority: None,
        timeout: pool.spec.resize_timeout,
        option: DeallocationOption::Requeue,
    })
}

pub fn deletions() -> [Action; 2] {
    [FIXED, ELASTIC]
        .map(|name| Action::PoolDelete { pool: id(name), condition: Precondition::default() })
}

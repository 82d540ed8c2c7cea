//! The node record of the state machine.

use lote_types::model::{
    AccountId, DeallocationOption, HostKey, NodeError, NodeKey, NodeState, PoolKey,
    SchedulingState, StartTaskInfo, TaskKey, Timestamp,
};
use lote_types::protocol::host::NodePhase;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

/// A task that recently ran on the node. The node's record keeps at most 10, newest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecentTask {
    pub task: TaskKey,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    pub key: NodeKey,
    pub account: AccountId,
    /// The node's id, which starts with `tvm-`.
    pub id: String,
    pub pool: PoolKey,
    pub host: HostKey,
    pub dedicated: bool,
    pub slots: u16,
    /// The state that the API shows. Derived on every change from `phase`, the host's state, the
    /// scheduling state and the node's load.
    pub state: NodeState,
    pub state_changed: Timestamp,
    pub phase: Option<NodePhase>,
    pub scheduling: SchedulingState,
    /// How the node's tasks are treated when the node leaves; `None` until the node must leave.
    pub leaving: Option<DeallocationOption>,
    pub allocated: Timestamp,
    pub booted: Option<Timestamp>,
    pub start_task: Option<StartTaskInfo>,
    pub errors: Vec<NodeError>,
    /// The number of attempts that have started on this node.
    pub tasks_run: u32,
    pub tasks_succeeded: u32,
    pub recent: VecDeque<RecentTask>,
}

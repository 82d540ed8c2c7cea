//! Pools (`pools-and-nodes.md` §4–§6).

use serde::{Deserialize, Serialize};

/// The pool metadata key that lists the containers that the pool's tasks may use: `NAME` or
/// `NAME:read`, separated by commas.
pub const CONTAINERS_METADATA: &str = "lote-containers";

/// Name of the pool metadata item that lets the pool's idle nodes share their machine with another
/// account's empty pool.
pub const GIVES_WAY_METADATA: &str = "lote-gives-way";

/// The name of the pool that the first command creates on a cluster started with `lote up`. This
/// pool is the default only while no other pool exists.
pub const FIRST_POOL: &str = "machine";

/// The node size that the API shows for per-machine pools.
pub const WHOLE_MACHINE: &str = "whole_machine";

/// Maximum pools per account, including those being deleted.
pub const POOLS_MAX: usize = 500;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PoolState {
    Active,
    Deleting,
}

impl PoolState {
    pub fn as_str(self) -> &'static str {
        match self {
            PoolState::Active => "active",
            PoolState::Deleting => "deleting",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AllocationState {
    Steady,
    Resizing,
    Stopping,
}

impl AllocationState {
    pub fn as_str(self) -> &'static str {
        match self {
            AllocationState::Steady => "steady",
            AllocationState::Resizing => "resizing",
            AllocationState::Stopping => "stopping",
        }
    }
}

/// How a pool picks the node for the next task: the emptiest node, or the fullest node that still
/// has room.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FillType {
    Spread,
    Pack,
}

/// Order among jobs of equal priority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobOrder {
    None,
    CreationTime,
}

/// How to treat running tasks when a node leaves (spec §6.2).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeallocationOption {
    Requeue,
    Terminate,
    TaskCompletion,
    RetainedData,
}

/// Why the last resize did not reach its target (spec §6.4).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResizeError {
    /// `AllocationTimedout`, `AllocationFailed`, `ResizeStopped`, …
    pub code: String,
    pub message: String,
    pub values: Vec<(String, String)>,
}

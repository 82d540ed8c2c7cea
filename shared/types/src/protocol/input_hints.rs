//! Hints: the inputs of the tasks that a node will probably run next, which its host fetches into
//! its cache while the node's cores are busy.
//!
//! A hint assigns nothing and is not answered, so a host may ignore it, and a lost one costs only
//! time. The leader has checked that the owner of each task may read its files.

use crate::content::Manifest;
use crate::model::{NodeKey, TaskKey};
use serde::{Deserialize, Serialize};

/// Maximum number of tasks that are hinted to one node at a time.
pub const HINTED_TASKS_MAX: usize = 8;
/// Maximum number of files in the hint for one task.
pub const HINTED_FILES_MAX: usize = 256;

/// Replaces the hints of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InputHints {
    pub node: NodeKey,
    /// The tasks of earlier hints that are still expected. All other earlier hints are withdrawn.
    pub kept: Vec<TaskKey>,
    /// The tasks that are expected after those, in their order.
    pub added: Vec<HintedTask>,
}

/// A task that is not assigned yet, and its large input files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HintedTask {
    pub task: TaskKey,
    pub files: Vec<HintedFile>,
}

/// A file in the cluster's storage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HintedFile {
    /// The blob's name, as `container/name`. It tells which coordinators keep the content.
    pub blob: String,
    pub content: Manifest,
}

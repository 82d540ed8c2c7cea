//! The scheduling rules of pools, and the default pool.

use crate::routes;
use lote_types::model::{DeallocationOption, PoolRules};
use serde::{Deserialize, Serialize};

/// `GET` answers with a list of [`PoolRulesView`]. `POST PATH/{pool}/rules` takes a
/// `PoolRulesPatch` and returns the pool's view.
pub const PATH: &str = routes::LIST_POOL_RULES.declaration.path;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PoolRulesView {
    pub pool: String,
    /// Whether this pool takes the jobs that name no pool, by an operator's choice or because it is
    /// the oldest.
    pub is_default: bool,
    pub rules: PoolRules,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "lowercase", deny_unknown_fields)]
pub enum NodeChangeRequest {
    Disable {
        #[serde(default)]
        tasks: NodeTaskHandling,
    },
    Enable,
    Reimage {
        #[serde(default)]
        tasks: NodeTaskHandling,
    },
    Reboot {
        #[serde(default)]
        tasks: NodeTaskHandling,
    },
    Deallocate {
        #[serde(default)]
        tasks: NodeTaskHandling,
    },
    Start,
}

/// How a node's running tasks are treated.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeTaskHandling {
    #[default]
    Requeue,
    Terminate,
    TaskCompletion,
}

impl From<NodeTaskHandling> for DeallocationOption {
    fn from(tasks: NodeTaskHandling) -> DeallocationOption {
        match tasks {
            NodeTaskHandling::Requeue => DeallocationOption::Requeue,
            NodeTaskHandling::Terminate => DeallocationOption::Terminate,
            NodeTaskHandling::TaskCompletion => DeallocationOption::TaskCompletion,
        }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AllowReimageRequest {
    pub is_allowed: bool,
}

/// Has the nodes that are about to be removed store their output. The request is repeated until
/// its answer [is ready](RemovalReadiness::is_ready), and is refused if output would be lost.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RemovalPreparation {
    /// The new sizes of a pool that is resized rather than deleted.
    pub sizes: Option<PoolSizes>,
    /// Whether the removal goes ahead even if tasks run, or output cannot be stored.
    pub is_forced: bool,
    /// The number from the previous answer, if there was one.
    pub request: Option<u64>,
}

/// A size that is `None` stays as it is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PoolSizes {
    pub target_dedicated_nodes: Option<u32>,
    pub target_low_priority_nodes: Option<u32>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RemovalReadiness {
    pub request: u64,
    /// The cancelled tasks that have not ended yet.
    pub ending_tasks: usize,
    pub storing_nodes: usize,
}

impl RemovalReadiness {
    pub fn is_ready(self) -> bool {
        self.ending_tasks == 0 && self.storing_nodes == 0
    }
}

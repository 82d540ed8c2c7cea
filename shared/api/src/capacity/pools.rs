//! The scheduling rules of pools, and the default pool.

use lote_types::model::PoolRules;
use serde::{Deserialize, Serialize};

#[doc(hidden)]
pub use crate::released_paths::pools::*;

/// `GET` answers with a list of [`PoolRulesView`]. `POST PATH/{pool}/rules` takes a
/// `PoolRulesPatch` and returns the pool's view.
pub const PATH: &str = "/lote/pools";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PoolRulesView {
    pub pool: String,
    /// Whether this pool takes the jobs that name no pool, by an operator's choice or because it is
    /// the oldest.
    pub is_default: bool,
    pub rules: PoolRules,
}

/// The path at which an operator posts `true` to exempt a job from its pool's rule for idle GPUs.
/// `job` is the URL-encoded job id.
pub fn may_idle_path(job: &str) -> String {
    format!("/lote/jobs/{job}/may-idle")
}

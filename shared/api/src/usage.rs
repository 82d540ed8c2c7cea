//! Current and recent usage: the answers of `/lote/turns` and `/lote/limits`.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct FairShare {
    pub half_life_hours: u32,
    /// The number of cores that one GPU counts as.
    pub gpu_cores: u32,
    pub people: Vec<Share>,
}

/// One person's recent usage, and the cores and GPUs that the person has now.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Share {
    /// The person's name; `None` for the jobs that were submitted with an account key.
    pub person: Option<String>,
    pub core_seconds: u64,
    pub cores: f64,
    pub gpus: u64,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Limits {
    pub limits: Vec<LimitUse>,
}

/// A named limit and its current use. A limit on a machine resource, such as cores, sets only `each`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LimitUse {
    pub name: String,
    pub most: Option<u32>,
    pub in_use: Option<u32>,
    /// The limit for each person.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub each: Option<u32>,
}

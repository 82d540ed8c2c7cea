//! Usage and its limits: the requests and answers of `/lote/usage`, `/lote/turns` and
//! `/lote/limits`.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct FairShare {
    pub half_life_hours: u32,
    /// The number of cores that one GPU counts as.
    pub gpu_cores: u32,
    pub people: Vec<PersonShare>,
}

/// One person's recent usage, and the cores and GPUs that the person has now.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PersonShare {
    /// The person's name; `None` for the jobs that were submitted with an account key.
    pub person: Option<String>,
    pub core_seconds: u64,
    pub cores: f64,
    pub gpus: u64,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LimitList {
    pub limits: Vec<LimitUse>,
}

/// A named limit and its current use. A limit on a machine resource, such as cores, sets only
/// `each`.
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

/// The body of `POST /lote/turns`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct FairShareChange {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub half_life_hours: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gpu_cores: Option<u32>,
}

/// The body of `POST /lote/limits/{name}`: how much may be in use in total, by each person, or
/// both.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct LimitChange {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub most: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub each: Option<PersonalLimit>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PersonalLimit {
    All,
    #[serde(untagged)]
    Number(u32),
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct UsageReport {
    pub by: String,
    pub since: String,
    pub usage: Vec<UsageLine>,
    /// The number of lines that are left out.
    pub left: usize,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct UsageLine {
    #[serde(flatten)]
    pub group: UsageGroup,
    pub tasks: u64,
    pub failures: u64,
    pub core_seconds: u64,
    pub gpu_seconds: u64,
    pub cpu_seconds: u64,
    #[serde(rename = "peakMemoryMiB")]
    pub peak_memory_mib: u32,
}

/// What a line sums up. The jobs of an account's key have no person.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(untagged)]
pub enum UsageGroup {
    Job { number: u32, job: String, person: Option<String>, pool: String },
    Pool { pool: String },
    Day { day: String },
    Account { account: String },
    Person { person: Option<String> },
}

//! The rules that an operator sets for a pool with `lote pool set`.

use crate::model::duration::Span;
use crate::model::jobs::fault_policy::IfCutOff;
use crate::spec::is_default;
use serde::{Deserialize, Serialize};

/// A pool's scheduling rules. An operator sets them; a new pool of machines starts with
/// `if_cut_off` set.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PoolRules {
    /// Whether this pool gets the jobs that name no pool. An account has at most one default pool.
    #[serde(skip_serializing_if = "is_default")]
    pub is_default: bool,
    /// The time limit of tasks that set no limit, in seconds.
    #[serde(skip_serializing_if = "is_default")]
    pub default_time_s: Option<u32>,
    /// The longest time limit that a new task may have, in seconds.
    #[serde(skip_serializing_if = "is_default")]
    pub max_time_s: Option<u32>,
    /// The memory that a job gets for each core if it asks for no memory.
    #[serde(rename = "memoryPerCoreMiB", skip_serializing_if = "is_default")]
    pub memory_per_core_mib: Option<u64>,
    /// The cores that tasks without GPUs must leave for each free GPU of a machine.
    #[serde(skip_serializing_if = "is_default")]
    pub keep_cores_per_gpu: Option<u32>,
    /// How long a job may wait before the scheduler treats it as overdue, in seconds.
    #[serde(skip_serializing_if = "is_default")]
    pub overdue_s: Option<u32>,
    /// How the tasks of new jobs react to an expired lease, unless the job has its own option.
    #[serde(skip_serializing_if = "is_default")]
    pub if_cut_off: Option<IfCutOff>,
    /// Whether an operator has chosen [`IfCutOff::Run`], and so accepts two copies of a task. Since
    /// cluster version 19.
    #[serde(skip_serializing_if = "is_default")]
    pub may_overlap: bool,
    /// How long the leader waits for a silent machine whose tasks outlive the lease, in seconds.
    #[serde(skip_serializing_if = "is_default")]
    pub wait_s: Option<u32>,
    /// Whether each task gets its own `/tmp` and `/dev/shm`, which are removed when the task ends.
    #[serde(skip_serializing_if = "is_default")]
    pub private_tmp: bool,
    /// Whether preemptible tasks may exceed their owner's limits on cores, memory and GPUs.
    #[serde(skip_serializing_if = "is_default")]
    pub lends: bool,
    /// The values of Slurm's `--qos` that make a job preemptible.
    #[serde(skip_serializing_if = "is_default")]
    pub preemptible_qos: Vec<String>,
    /// How long a task may leave its GPUs idle before a waiting job ends it, in seconds.
    #[serde(skip_serializing_if = "is_default")]
    pub reclaim_idle_s: Option<u32>,
}

impl PoolRules {
    /// The default for `overdue_s`: one day.
    pub const OVERDUE_S: u32 = 86_400;

    /// The default for `wait_s`, the same as Slurm's `SlurmdTimeout`.
    pub const WAIT_S: u32 = 300;

    pub fn wait_ms(&self) -> u64 {
        u64::from(self.wait_s.unwrap_or(PoolRules::WAIT_S)) * 1_000
    }

    pub fn overdue_ms(&self) -> u64 {
        u64::from(self.overdue_s.unwrap_or(PoolRules::OVERDUE_S)) * 1_000
    }

    /// The time limit of a new task that asks for `requested`.
    pub fn time_limit(&self, requested: Span) -> Span {
        let default = self.default_time_s.or(self.max_time_s).filter(|_| requested.is_unlimited());
        default.map_or(requested, |seconds| Span::from_secs(seconds.into()))
    }

    /// Returns the pool's maximum time limit in milliseconds if `limit` exceeds it.
    pub fn exceeded_by(&self, limit: Span) -> Option<u64> {
        let max_ms = u64::from(self.max_time_s?) * 1_000;
        limit.as_limit_ms().is_none_or(|ms| ms > max_ms).then_some(max_ms)
    }
}

/// Whether `qos` is one of `names`. As in Slurm, case is ignored.
pub fn is_qos_among(qos: Option<&str>, names: &[String]) -> bool {
    qos.is_some_and(|qos| names.iter().any(|name| name.eq_ignore_ascii_case(qos)))
}

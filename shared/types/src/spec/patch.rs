//! Patches of specs. Each field of a patch that is `Some` replaces the spec's field of the same
//! name.

use super::properties::PropertyError;
use super::slurm::SlurmJobOptions;
use super::{AutoPool, JobSpec, PoolSpec, ScheduleSpec, StartTask, is_default};
use crate::model::{
    AllTasksAction, ExtraProperties, FaultRules, FillType, IfCutOff, JobConstraints, JobOrder,
    MetadataItem, PackageReference, PoolId, PoolRules, Recurrence, TaskResources,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

/// The changes to a pool from `PATCH /pools/{id}` or `updateproperties`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self", rename_all = "camelCase")]
pub struct PoolPatch {
    /// The new start task; `Some(None)` removes the start task.
    #[serde(default, skip_serializing_if = "is_default", deserialize_with = "deserialize_some")]
    pub start_task: Option<Option<StartTask>>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub metadata: Option<Vec<MetadataItem>>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub packages: Option<Vec<PackageReference>>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub display_name: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub vm_size: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub task_slots_per_node: Option<u16>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub fill_type: Option<FillType>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub job_order: Option<JobOrder>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub inter_node_communication: Option<bool>,
    /// Raw JSON properties, merged into the pool's properties: see [`ExtraProperties::merge`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub others: Option<ExtraProperties>,
}
stored_as_text!(PoolPatch);

/// The changes to a pool's rules from `lote pool set`. `Some(None)` removes a rule.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self", rename_all = "camelCase", deny_unknown_fields, default)]
pub struct PoolRulesPatch {
    #[serde(skip_serializing_if = "is_default")]
    pub is_default: Option<bool>,
    #[serde(skip_serializing_if = "is_default", deserialize_with = "deserialize_some")]
    pub default_time_s: Option<Option<u32>>,
    #[serde(skip_serializing_if = "is_default", deserialize_with = "deserialize_some")]
    pub max_time_s: Option<Option<u32>>,
    #[serde(
        rename = "memoryPerCoreMiB",
        skip_serializing_if = "is_default",
        deserialize_with = "deserialize_some"
    )]
    pub memory_per_core_mib: Option<Option<u64>>,
    #[serde(skip_serializing_if = "is_default", deserialize_with = "deserialize_some")]
    pub keep_cores_per_gpu: Option<Option<u32>>,
    #[serde(skip_serializing_if = "is_default", deserialize_with = "deserialize_some")]
    pub overdue_s: Option<Option<u32>>,
    #[serde(skip_serializing_if = "is_default", deserialize_with = "deserialize_some")]
    pub if_cut_off: Option<Option<IfCutOff>>,
    #[serde(skip_serializing_if = "is_default", deserialize_with = "deserialize_some")]
    pub wait_s: Option<Option<u32>>,
    #[serde(skip_serializing_if = "is_default")]
    pub private_tmp: Option<bool>,
    #[serde(skip_serializing_if = "is_default")]
    pub lends: Option<bool>,
    #[serde(skip_serializing_if = "is_default")]
    pub preemptible_qos: Option<Vec<String>>,
    #[serde(skip_serializing_if = "is_default", deserialize_with = "deserialize_some")]
    pub reclaim_idle_s: Option<Option<u32>>,
}
stored_as_text!(PoolRulesPatch);

/// The changes to a job from `PATCH /jobs/{id}`. A PUT is parsed as a patch with defaults for all
/// omitted properties.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self", rename_all = "camelCase")]
pub struct JobPatch {
    #[serde(default, skip_serializing_if = "is_default")]
    pub priority: Option<i16>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub max_parallel_tasks: Option<i32>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub allow_task_preemption: Option<bool>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub may_idle: Option<bool>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub faults: Option<FaultRules>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub constraints: Option<JobConstraints>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub pool: Option<PoolId>,
    /// The job's auto pool. Clients send all of it except the passwords, but only `keep_alive` is
    /// applied.
    #[serde(default, skip_serializing_if = "is_default")]
    pub auto_pool: Option<Box<AutoPool>>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub on_all_tasks_complete: Option<AllTasksAction>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub metadata: Option<Vec<MetadataItem>>,
    /// The new Slurm options.
    #[serde(default, skip_serializing_if = "is_default")]
    pub slurm: Option<Box<SlurmJobOptions>>,
    /// The new display name.
    #[serde(default, skip_serializing_if = "is_default")]
    pub display_name: Option<String>,
    /// The new resource request. Allowed only while no task of the job is on a node.
    #[serde(default, skip_serializing_if = "is_default")]
    pub request: Option<Box<TaskResources>>,
    /// Raw JSON properties, merged into the job's properties: see [`ExtraProperties::merge`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub others: Option<ExtraProperties>,
}
stored_as_text!(JobPatch);

/// The changes to a schedule from `PATCH /jobschedules/{id}`. A PUT is parsed as a patch with
/// defaults for all omitted properties.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self", rename_all = "camelCase")]
pub struct SchedulePatch {
    #[serde(default, skip_serializing_if = "is_default")]
    pub recurrence: Option<Recurrence>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub job: Option<JobSpec>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub metadata: Option<Vec<MetadataItem>>,
}
stored_as_text!(SchedulePatch);

impl PoolSpec {
    pub fn patched(&self, patch: &PoolPatch) -> Result<PoolSpec, PropertyError> {
        let mut spec = replace_properties(self, &PoolPatch { others: None, ..patch.clone() });
        if let Some(change) = &patch.others {
            spec.others = spec.others.merged(change)?;
        }
        Ok(spec)
    }
}

impl PoolRules {
    #[must_use]
    pub fn patched(&self, patch: &PoolRulesPatch) -> PoolRules {
        replace_properties(self, patch)
    }
}

impl JobSpec {
    pub fn patched(&self, patch: &JobPatch) -> Result<JobSpec, PropertyError> {
        let mut spec =
            replace_properties(self, &JobPatch { others: None, auto_pool: None, ..patch.clone() });
        if let Some(change) = &patch.others {
            spec.others = spec.others.merged(change)?;
        }
        if let (Some(current), Some(patched)) = (&mut spec.auto_pool, &patch.auto_pool) {
            current.keep_alive = patched.keep_alive;
        }
        Ok(spec)
    }
}

impl ScheduleSpec {
    #[must_use]
    pub fn patched(&self, patch: &SchedulePatch) -> ScheduleSpec {
        replace_properties(self, patch)
    }
}

/// Returns `spec` with the patch's fields applied. Fields are matched by JSON name, so a new field
/// needs no code here.
fn replace_properties<S: Clone + Serialize + DeserializeOwned>(
    spec: &S,
    patch: &impl Serialize,
) -> S {
    let patched = match (serde_json::to_value(spec), serde_json::to_value(patch)) {
        (Ok(Value::Object(mut properties)), Ok(Value::Object(changes))) => {
            properties.extend(changes);
            serde_json::from_value(Value::Object(properties)).ok()
        }
        _ => None,
    };

    debug_assert!(patched.is_some(), "a member of a patch has another type than in its spec");
    patched.unwrap_or_else(|| spec.clone())
}

/// Deserialises `null` as `Some(None)`; only an absent property becomes `None`.
fn deserialize_some<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(deserializer).map(Some)
}

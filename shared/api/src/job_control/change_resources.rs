//! Changes the time limit and the resources of a job's tasks: `POST` a [`NeedsChange`] to [`path`].

use crate::routes;
use serde::{Deserialize, Serialize};
use std::str::FromStr;

/// The advice for a request for a part of a GPU.
pub const HOW_TO_SHARE_GPUS: &str =
    "to run several tasks on one GPU, start your own queue with `lote up --tasks-per-gpu N`";

/// `job` is the URL-encoded job id.
pub fn path(job: &str) -> String {
    routes::CHANGE_NEEDS.path_with([job])
}

/// New values for each task of a job. `None` keeps a value.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct TaskNeeds {
    /// Counts from the task's start. As in Slurm, 0 removes the limit.
    pub time_limit_s: Option<u64>,
    pub cores: Option<u32>,
    #[serde(rename = "memoryMiB")]
    pub memory_mib: Option<u64>,
    pub gpus: Option<GpuRequest>,
}

impl TaskNeeds {
    pub fn is_empty(&self) -> bool {
        *self == TaskNeeds::default()
    }
}

/// A new number of GPUs, written as `0`, `2` or `a100:2`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct GpuRequest {
    pub count: u32,
    pub of_type: Option<String>,
}

impl FromStr for GpuRequest {
    type Err = String;

    fn from_str(text: &str) -> Result<GpuRequest, String> {
        let (gpu_type, count) =
            text.rsplit_once(':').map_or((None, text), |(name, count)| (Some(name), count));
        match count.parse() {
            Ok(count) if gpu_type != Some("") => {
                Ok(GpuRequest { count, of_type: gpu_type.map(str::to_owned) })
            }
            _ if count.contains(['.', '/']) => {
                Err(format!("`{text}` is not a whole number of GPUs; {HOW_TO_SHARE_GPUS}"))
            }
            _ => Err(format!(
                "`{text}` is not a number of GPUs; write it like 2, or like a100:2 to choose a \
                 type"
            )),
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct NeedsChange {
    pub needs: TaskNeeds,
    /// The tasks that get the time limit; `None` for all that have not ended. Resources belong to
    /// the whole job.
    pub tasks: Option<Vec<String>>,
    /// Whether to accept a time limit that a running task has already passed, and that ends it.
    pub may_end_tasks: bool,
}

/// The answer to a [`NeedsChange`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ChangedNeeds {
    /// The warnings that a new job of this size would get.
    pub warnings: Vec<String>,
    /// The one of `warnings` that is about the job's deadline.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deadline_warning: Option<String>,
}

//! The demand of a job: what each of its tasks needs on each of its machines, and which named
//! limits it counts against.

use super::ranks::Ranks;
use crate::model::resources::Resources;
use crate::spec::is_default;
use serde::{Deserialize, Serialize};

/// The name of the quota on stored files, in MiB.
pub const STORAGE_QUOTA: &str = "storage";

/// The built-in memory limit, in MiB. An existing named limit called `memory` takes precedence,
/// because older releases allowed that name.
pub const MEMORY_LIMIT: &str = "memory";

/// The resources that each task of a job requests. For a multi-node task the amounts are per
/// machine.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TaskResources {
    pub resources: Resources,
    /// The factor by which a task's memory grows when it restarts after running out of memory.
    /// Below 2 the task fails instead.
    pub memory_growth: u8,
    /// The task takes one unit of each of these named limits.
    pub limits: Vec<String>,
    /// The type that the GPUs must have: see [`is_gpu_type`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub gpu_type: Option<String>,
    /// Whether the task gets a whole machine to itself. In a pool with an Azure VM size, the task
    /// gets a whole node.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_exclusive: bool,
    /// Whether the task runs on spare capacity, and is requeued when other jobs need that capacity.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_preemptible: bool,
    /// Set if the task may be divided among machines when it starts. `resources` is then its need
    /// on a single machine.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ranks: Option<Ranks>,
}

/// Whether GPUs named `name` are of the type `gpu_type`: each word of the type is a word of the
/// name, in any case. So `a100` matches "NVIDIA A100-SXM4-80GB", and `a10` does not.
pub fn is_gpu_type(name: &str, gpu_type: &str) -> bool {
    fn words(text: &str) -> impl Iterator<Item = &str> {
        text.split(|letter: char| !letter.is_alphanumeric()).filter(|word| !word.is_empty())
    }

    words(gpu_type).all(|word| words(name).any(|known| known.eq_ignore_ascii_case(word)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gpu_type_matches_whole_words_in_any_case() {
        for (wanted, expected) in [
            ("a100", true),
            ("A100_80gb", true),
            ("a10", false),
            ("h100", false),
            ("a100-40gb", false),
        ] {
            assert_eq!(is_gpu_type("NVIDIA A100-SXM4-80GB", wanted), expected, "{wanted}");
        }
    }
}

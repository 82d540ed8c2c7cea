//! The environment variables that tell a task's programs which GPUs to use.

use super::OfferedGpus;
use lote_gpus::{AMD_GPUS, GPU_UUIDS, GPUS};

/// The environment variable that tells CUDA programs which GPUs they may use.
pub(crate) const VISIBLE_GPUS: &str = "CUDA_VISIBLE_DEVICES";
/// Ray refuses [`AMD_GPUS`] without this variable.
const HIP_GPUS: &str = "HIP_VISIBLE_DEVICES";
/// The variable that makes CUDA number GPUs in bus order, as the worker and `nvidia-smi` do. By
/// default CUDA puts the fastest first.
const DEVICE_ORDER_VARIABLE: &str = "CUDA_DEVICE_ORDER";
const BUS_ORDER: &str = "PCI_BUS_ID";
/// By default, JAX and TensorFlow take most of a card's memory when they start.
const NO_PREALLOCATION: [(&str, &str); 2] =
    [("XLA_PYTHON_CLIENT_PREALLOCATE", "false"), ("TF_FORCE_GPU_ALLOW_GROWTH", "true")];
/// The lists of GPUs that a task may have from its submitter, and that the worker does not set for
/// every maker. Slurm exports AMD's on NVIDIA's machines too.
const INHERITED_LISTS: [&str; 5] = [AMD_GPUS, HIP_GPUS, "GPU_DEVICE_ORDINAL", GPUS, GPU_UUIDS];

impl OfferedGpus {
    /// The variables that a task with these GPUs must not inherit, because they would name others.
    pub fn stale_variables(names: &[String]) -> &'static [&'static str] {
        if names.is_empty() { &[GPUS, GPU_UUIDS] } else { &INHERITED_LISTS }
    }

    /// The variables that a task with `count` GPUs gets unless it sets them itself.
    pub fn default_variables(&self, count: u32) -> &'static [(&'static str, &'static str)] {
        if self.shares_per_card.is_some() && count == 1 { &NO_PREALLOCATION } else { &[] }
    }

    /// Returns the variables that select these GPUs. `is_renumbered`: the task can open no other
    /// GPUs, so the driver numbers them from 0.
    pub fn variables(&self, names: &[String], is_renumbered: bool) -> Vec<(&'static str, String)> {
        if self.offered.is_empty() && self.cards.is_empty() {
            return Vec::new();
        }

        let from_zero = indices_as_text(names.len()).join(",");
        let list =
            if is_renumbered { from_zero.clone() } else { self.driver_names(names).join(",") };
        if self.is_amd {
            // HIP reads the other two variables as indices into the GPUs that AMD's variable
            // selects.
            return vec![
                (AMD_GPUS, list),
                (HIP_GPUS, from_zero.clone()),
                (VISIBLE_GPUS, from_zero),
            ];
        }

        let order = std::env::var(DEVICE_ORDER_VARIABLE).unwrap_or_else(|_| BUS_ORDER.to_owned());
        vec![(VISIBLE_GPUS, list), (DEVICE_ORDER_VARIABLE, order)]
    }

    /// The driver's names for these GPUs. They differ from the worker's names once a card is gone.
    fn driver_names(&self, names: &[String]) -> Vec<String> {
        let renumbered =
            |name: &str| Some(self.cards.get(name.parse::<usize>().ok()?)?.index.to_string());
        names.iter().map(|name| renumbered(name).unwrap_or_else(|| name.clone())).collect()
    }

    /// The UUIDs of these GPUs, if the driver has named all of them.
    pub fn uuids(&self, names: &[String]) -> Option<Vec<String>> {
        names
            .iter()
            .map(|name| self.named(std::slice::from_ref(name)).next()?.card.as_ref()?.uuid.clone())
            .collect()
    }
}

fn indices_as_text(count: usize) -> Vec<String> {
    (0..count).map(|number| number.to_string()).collect()
}

#[cfg(test)]
mod tests {
    use crate::machine::gpus::testing::three;

    #[test]
    fn variables_count_gpus_as_the_driver_does_inside_the_task() {
        let values = |is_amd, is_renumbered| {
            let all = three(is_amd, None).variables(&["2".to_owned()], is_renumbered);
            all.into_iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>()
        };
        assert_eq!(
            values(false, false),
            ["CUDA_VISIBLE_DEVICES=2", "CUDA_DEVICE_ORDER=PCI_BUS_ID"]
        );
        assert_eq!(values(false, true)[0], "CUDA_VISIBLE_DEVICES=0");
        assert_eq!(
            values(true, false),
            ["ROCR_VISIBLE_DEVICES=2", "HIP_VISIBLE_DEVICES=0", "CUDA_VISIBLE_DEVICES=0"]
        );
    }
}

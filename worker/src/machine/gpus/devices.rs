//! The device files of the GPUs: those that a task or its container needs, and those that a device
//! filter keeps from it.

use super::{Gpu, OfferedGpus};
use lote_gpus::amd;
use std::collections::BTreeSet;
use std::path::Path;

impl Gpu {
    fn device(&self) -> Option<(u32, u32)> {
        self.card.as_ref()?.device
    }
}

impl OfferedGpus {
    /// The Unix groups that a process needs to open the offered GPUs.
    pub fn groups(&self) -> BTreeSet<u32> {
        // The probe does not say on which of the divided cards an instance is.
        let offers_instances = self.offered.iter().any(Gpu::is_mig_instance);
        let divided = self.cards.iter().filter(|card| offers_instances && card.is_partitioned);

        let whole = self.offered.iter().flat_map(|gpu| &gpu.card);
        whole.chain(divided).flat_map(|card| card.groups.iter().copied()).collect()
    }

    /// Whether the driver has found the cards of these GPUs, so that their maker is known.
    pub fn are_found(&self, names: &[String]) -> bool {
        let is_found = |gpu: &Gpu| gpu.card.is_some() || gpu.is_mig_instance();
        !self.cards.is_empty() && self.named(names).all(is_found)
    }

    /// The names under which a container engine finds these GPUs. The engine numbers all cards of
    /// the machine, while a worker inside a Slurm job numbers only its own. So UUIDs are preferred.
    pub fn engine_names(&self, names: &[String]) -> Vec<String> {
        let engine_name = |name: &String| {
            let gpu = self.offered.iter().find(|gpu| gpu.name == *name);
            gpu.and_then(|gpu| gpu.card.as_ref()?.uuid.clone()).unwrap_or_else(|| name.clone())
        };
        names.iter().map(engine_name).collect()
    }

    /// Whether the device of every GPU is known, so that a device filter cannot block a task's own
    /// GPU.
    pub fn can_be_filtered(&self) -> bool {
        !self.cards.is_empty() && self.working().all(|gpu| gpu.device().is_some())
    }

    pub fn devices_other_than(&self, names: &[String]) -> Option<Vec<(u32, u32)>> {
        let is_other =
            |device: &(u32, u32)| self.named(names).all(|gpu| gpu.device() != Some(*device));
        self.can_be_filtered()
            .then(|| self.cards.iter().filter_map(|card| card.device).filter(is_other).collect())
    }

    /// The files that a container needs for these GPUs, if they are AMD's.
    pub fn amd_files(&self, names: &[String]) -> Vec<String> {
        if !self.is_amd || names.is_empty() {
            return Vec::new();
        }
        let numbers = self.named(names).filter_map(Gpu::device).map(|(_, number)| number);
        amd::device_files(Path::new("/"), numbers)
            .iter()
            .map(|file| file.display().to_string())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::gpus::testing::{look_at, three};

    #[test]
    fn an_instance_counts_as_found_and_has_the_groups_of_its_card() {
        let mut look = look_at(&[0, 1, 2]);
        look.cards[0].0.is_partitioned = true;
        look.cards[0].0.groups = vec![44];
        let mut gpus = three(false, Some("MIG-a,7"));
        gpus.update(look, 0);

        assert!(gpus.are_found(&["MIG-a".to_owned()]));
        assert!(!gpus.are_found(&["7".to_owned()]));
        assert_eq!(gpus.groups(), BTreeSet::from([44]));
    }

    #[test]
    fn a_filter_also_refuses_the_gpus_that_the_worker_does_not_offer() {
        let own = ["GPU-2a".to_owned()];
        assert_eq!(
            three(false, Some("1,GPU-2a")).devices_other_than(&own),
            Some(vec![(195, 2), (195, 1)])
        );
        assert_eq!(three(false, Some("MIG-a,GPU-2a")).devices_other_than(&own), None);
    }

    #[test]
    fn a_container_engine_gets_the_uuid_of_each_card_that_has_one() {
        let names = ["1", "GPU-2a", "MIG-a"].map(str::to_owned);
        let gpus = three(false, Some("1,GPU-2a,MIG-a"));
        assert_eq!(gpus.engine_names(&names), ["GPU-1abc", "GPU-2abc", "MIG-a"]);
    }
}

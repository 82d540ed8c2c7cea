//! What is wrong with the GPUs, for the operator and for the leader.

use super::{ForeignUse, Gpu, OfferedGpus, VISIBLE_GPUS};
use lote_gpus::AMD_GPUS;
use lote_types::model::{FaultSubject, GpuProblem, MachineFault, NodeKey};

impl OfferedGpus {
    /// What the operator should know about the GPUs as a whole.
    pub fn fault(&self) -> Option<MachineFault> {
        if self.choice.wants_none(self.is_amd) {
            return None;
        }
        self.fault.clone().or_else(|| {
            let divided = self
                .offered
                .iter()
                .find(|gpu| gpu.card.as_ref().is_some_and(|card| card.is_partitioned))?;
            let message = format!(
                "GPU {} is divided with MIG, so a task that gets it can use only one MIG instance; \
                 list the instances' UUIDs in the worker's {VISIBLE_GPUS}",
                divided.name
            );
            Some(MachineFault::warning(FaultSubject::Gpus, &message))
        })
    }

    /// Names the offered cards that may look busy only because each probe initialises them.
    pub fn persistence_fault(&self) -> Option<MachineFault> {
        let lacks_persistence =
            |gpu: &&Gpu| gpu.card.as_ref().is_some_and(|card| card.lacks_persistence);
        let names: Vec<&str> =
            self.working().filter(lacks_persistence).map(|gpu| gpu.name.as_str()).collect();
        let which = match names[..] {
            [] => return None,
            [name] => format!("GPU {name}"),
            [first, ..] => format!("GPU {first} and {} more", names.len() - 1),
        };

        let message = format!(
            "persistence mode is off for {which}, so an unused card may look busy to \
             --reclaim-idle; start nvidia-persistenced, or run `nvidia-smi -pm 1`"
        );
        Some(MachineFault::warning(FaultSubject::GpuPersistence, &message))
    }

    /// Fails if the worker's own list of visible GPUs is shorter than `--gpus`.
    pub(in crate::machine) fn check_count(&self) -> Result<(), String> {
        let variable = if self.is_amd { AMD_GPUS } else { VISIBLE_GPUS };
        let listed = self.offered.len();
        match self.choice.count {
            Some(count) if count as usize > listed => Err(format!(
                "--gpus {count} was given, but {variable} lists only {listed} of the GPUs; unset \
                 the variable, or offer fewer GPUs"
            )),
            _ => Ok(()),
        }
    }

    /// Returns the GPUs' problems. Reports idle GPUs only for this worker's nodes, because several
    /// workers can share a machine.
    pub fn problems(&self, is_own: impl Fn(NodeKey) -> bool) -> Vec<(String, GpuProblem)> {
        let problem = |gpu: &Gpu| gpu.withheld_for().or_else(|| gpu.minor_problem(&is_own));
        self.offered.iter().filter_map(|gpu| Some((gpu.name.clone(), problem(gpu)?))).collect()
    }
}

impl Gpu {
    /// A problem despite which tasks may get the GPU.
    fn minor_problem(&self, is_own: impl Fn(NodeKey) -> bool) -> Option<GpuProblem> {
        if self.foreign_use == ForeignUse::Half {
            return Some(GpuProblem::HalfOccupied);
        }
        if self.reading.shows_foreign_process() {
            return Some(GpuProblem::Foreign);
        }

        let (node, task) = self.holds.last()?.holder;
        (is_own(node) && self.activity.idle_ms().is_some()).then_some(GpuProblem::Idle(task))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::gpus::testing::{look_at, three, with_foreign_use};

    #[test]
    fn a_divided_gpu_is_reported_unless_its_parts_are_offered() {
        for (named, is_reported) in [(None, true), (Some("MIG-a,MIG-b"), false)] {
            let mut look = look_at(&[0, 1, 2]);
            look.cards[0].0.is_partitioned = true;
            let mut gpus = three(false, named);
            gpus.update(look, 0);
            assert_eq!(gpus.fault().is_some(), is_reported);
        }
    }

    #[test]
    fn only_offered_cards_without_persistence_mode_are_reported() {
        for (named, expected) in
            [("0,1,2", Some("GPU 1 and 1 more,")), ("0,2", Some("GPU 2,")), ("0", None)]
        {
            let mut look = look_at(&[0, 1, 2]);
            look.cards[1..].iter_mut().for_each(|(card, _)| card.lacks_persistence = true);
            let mut gpus = three(false, Some(named));
            gpus.update(look, 0);

            let message = gpus.persistence_fault().map(|fault| fault.message);
            assert_eq!(message.is_some(), expected.is_some(), "{named}");
            assert!(message.unwrap_or_default().contains(expected.unwrap_or_default()), "{named}");
        }
    }

    #[test]
    fn the_leader_learns_how_much_of_each_card_is_used_outside_lote() {
        let mut gpus = three(false, None);
        gpus.update(with_foreign_use([49, 50, 90]), 0);

        let problems = gpus.problems(|_| true).into_iter().map(|(_, problem)| problem);
        let expected = [GpuProblem::Foreign, GpuProblem::HalfOccupied, GpuProblem::Occupied];
        assert_eq!(Vec::from_iter(problems), expected);
    }
}

//! How the GPUs of one machine differ from each other: in their model, and in how much of them is
//! used outside Lote.
//!
//! The leader counts a machine's free GPUs, and only the worker knows which cards they are. So a
//! task that has to skip some cards starts when its own GPUs and as many further ones are free.
//! Then enough of the free cards suit it, whichever they are.

use super::host_health::{GpuProblem, HostHealth};
use crate::model::{HostCapacity, is_gpu_type};
use std::collections::BTreeMap;

/// The label of a machine with several models reads `2 x NVIDIA A100 + 1 x NVIDIA T400`.
const MODEL_SEPARATOR: &str = " + ";
const COUNT_SEPARATOR: &str = " x ";

/// The cards that a host offers, as far as it has reported them.
#[derive(Debug, Clone, Copy, Default)]
pub struct MachineCards<'a> {
    /// See [`HostCapacity::gpu_models`].
    models: Option<&'a str>,
    half_occupied: u32,
    shares_per_card: u32,
}

impl<'a> MachineCards<'a> {
    pub fn of(capacity: &'a HostCapacity, health: Option<&HostHealth>) -> MachineCards<'a> {
        MachineCards {
            models: capacity.gpu_models(),
            half_occupied: health.map_or(0, |health| health.count_gpus(GpuProblem::HalfOccupied)),
            shares_per_card: capacity.tasks_per_gpu().unwrap_or(1),
        }
    }

    /// The value of [`GPU_MODEL_LABEL`](crate::model::GPU_MODEL_LABEL) for cards of these models;
    /// `None` if there are no cards.
    pub fn label<'m>(models: impl IntoIterator<Item = &'m str>) -> Option<String> {
        let mut counts: BTreeMap<&str, u32> = BTreeMap::new();
        for model in models {
            *counts.entry(model).or_default() += 1;
        }
        if counts.len() <= 1 {
            return counts.pop_first().map(|(model, _)| model.to_owned());
        }

        let groups: Vec<String> = counts
            .iter()
            .map(|(model, count)| format!("{count}{COUNT_SEPARATOR}{model}"))
            .collect();
        Some(groups.join(MODEL_SEPARATOR))
    }

    /// On a machine with several models, the number of GPUs that are not of the `wanted` type.
    pub fn of_other_types(&self, wanted: Option<&str>) -> u32 {
        let Some((models, wanted)) = self.models.zip(wanted) else { return 0 };
        let groups = models.split(MODEL_SEPARATOR);
        let groups = groups.filter_map(|group| group.split_once(COUNT_SEPARATOR));
        let others = groups.filter(|(_, model)| !is_gpu_type(model, wanted));

        let cards = others.filter_map(|(count, _)| count.parse().ok()).fold(0, u32::saturating_add);
        cards.saturating_mul(self.shares_per_card)
    }

    /// How many of the machine's `total` GPUs a task skips that needs `count` of the `wanted` type.
    pub fn skipped(&self, total: u32, count: u32, wanted: Option<&str>) -> u32 {
        if count == 0 {
            return 0;
        }

        let other_types = self.of_other_types(wanted);
        let half_occupied = self.half_occupied.saturating_mul(self.shares_per_card);
        let both = other_types.saturating_add(half_occupied);
        if total.saturating_sub(both) >= count { both } else { other_types }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A100: &str = "NVIDIA A100 80GB PCIe";
    const T400: &str = "NVIDIA T400";

    #[test]
    fn a_label_counts_the_cards_only_if_their_models_differ() {
        assert_eq!(MachineCards::label([]), None);
        assert_eq!(MachineCards::label([A100, A100]).as_deref(), Some(A100));
        assert_eq!(
            MachineCards::label([A100, T400, A100]).as_deref(),
            Some("2 x NVIDIA A100 80GB PCIe + 1 x NVIDIA T400")
        );
    }

    #[test]
    fn other_types_are_always_skipped_and_half_occupied_cards_if_enough_remain() {
        let models = MachineCards::label([A100, T400, A100]);
        for (half_occupied, count, wanted, expected) in [
            (0, 1, None, 0),
            (0, 1, Some("a100"), 1),
            (0, 1, Some("t400"), 2),
            (0, 3, Some("a100"), 1),
            (0, 1, Some("nvidia"), 0),
            (1, 0, None, 0),
            (1, 2, None, 1),
            (1, 3, None, 0),
            (1, 1, Some("a100"), 2),
            (1, 2, Some("a100"), 1),
        ] {
            let cards =
                MachineCards { models: models.as_deref(), half_occupied, shares_per_card: 1 };
            assert_eq!(cards.skipped(3, count, wanted), expected, "{count} of {wanted:?}");
        }
    }
}

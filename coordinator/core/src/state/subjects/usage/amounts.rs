//! The amounts in which a user's resources are counted.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// An amount of CPU and GPUs. A task that requests only slots counts as the matching fraction of
/// its node's cores.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComputeAmount {
    pub millicores: u64,
    pub gpus: u64,
}

impl ComputeAmount {
    pub(in crate::state) fn plus(self, other: ComputeAmount) -> ComputeAmount {
        ComputeAmount {
            millicores: self.millicores.saturating_add(other.millicores),
            gpus: self.gpus.saturating_add(other.gpus),
        }
    }

    fn minus(self, other: ComputeAmount) -> ComputeAmount {
        ComputeAmount {
            millicores: self.millicores.saturating_sub(other.millicores),
            gpus: self.gpus.saturating_sub(other.gpus),
        }
    }

    fn times(self, count: u64) -> ComputeAmount {
        ComputeAmount {
            millicores: self.millicores.saturating_mul(count),
            gpus: self.gpus.saturating_mul(count),
        }
    }
}

/// The resources that tasks hold, as counted for the per-user limits and the fair-share order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HeldAmounts {
    pub amount: ComputeAmount,
    pub memory_mib: u64,
    /// The amount charged for fair share: like `amount`, but uses the task's share of the machine's
    /// memory, in cores, if that is larger.
    pub charged: ComputeAmount,
    /// The parts of `amount` and `memory_mib` that are [borrowed](lending), and so count against no
    /// limit.
    pub(in crate::state) borrowed: ComputeAmount,
    pub(in crate::state) borrowed_mib: u64,
}

impl HeldAmounts {
    /// The amounts that count against the per-user limits.
    pub(in crate::state) fn without_borrowed(self) -> HeldAmounts {
        HeldAmounts {
            amount: self.amount.minus(self.borrowed),
            memory_mib: self.memory_mib.saturating_sub(self.borrowed_mib),
            ..HeldAmounts::default()
        }
    }

    pub(crate) fn plus(self, other: HeldAmounts) -> HeldAmounts {
        HeldAmounts {
            amount: self.amount.plus(other.amount),
            memory_mib: self.memory_mib.saturating_add(other.memory_mib),
            charged: self.charged.plus(other.charged),
            borrowed: self.borrowed.plus(other.borrowed),
            borrowed_mib: self.borrowed_mib.saturating_add(other.borrowed_mib),
        }
    }

    pub(in crate::state) fn minus(self, other: HeldAmounts) -> HeldAmounts {
        HeldAmounts {
            amount: self.amount.minus(other.amount),
            memory_mib: self.memory_mib.saturating_sub(other.memory_mib),
            charged: self.charged.minus(other.charged),
            borrowed: self.borrowed.minus(other.borrowed),
            borrowed_mib: self.borrowed_mib.saturating_sub(other.borrowed_mib),
        }
    }

    pub(in crate::state) fn times(self, count: u64) -> HeldAmounts {
        HeldAmounts {
            amount: self.amount.times(count),
            memory_mib: self.memory_mib.saturating_mul(count),
            charged: self.charged.times(count),
            borrowed: self.borrowed.times(count),
            borrowed_mib: self.borrowed_mib.saturating_mul(count),
        }
    }
}

/// The machine resources and units of named limits (such as licences) that one user's tasks hold.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HeldResources {
    pub work: HeldAmounts,
    pub limits: BTreeMap<String, u32>,
}

impl HeldResources {
    pub(in crate::state) fn is_empty(&self) -> bool {
        *self == HeldResources::default()
    }

    pub fn take(&mut self, amounts: HeldAmounts, limits: &[String], count: u32) {
        self.work = self.work.plus(amounts.times(count.into()));
        for name in limits {
            *self.limits.entry(name.clone()).or_default() += count;
        }
    }

    pub(in crate::state) fn release(&mut self, amounts: HeldAmounts, limits: &[String]) {
        self.work = self.work.minus(amounts);
        for name in limits {
            if let Some(taken) = self.limits.get_mut(name) {
                *taken = taken.saturating_sub(1);
                if *taken == 0 {
                    self.limits.remove(name);
                }
            }
        }
    }
}

/// Counts one user's tasks by their size: millicores, memory and GPUs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TaskSizes(BTreeMap<[u64; 3], u32>);

impl TaskSizes {
    fn size(amounts: HeldAmounts) -> [u64; 3] {
        [amounts.amount.millicores, amounts.memory_mib, amounts.amount.gpus]
    }

    /// Adds a task (`is_added`), or removes one.
    pub fn shift(&mut self, amounts: HeldAmounts, is_added: bool) {
        if amounts == HeldAmounts::default() {
            return;
        }

        let size = TaskSizes::size(amounts);
        let count = self.0.entry(size).or_default();
        *count = if is_added { *count + 1 } else { count.saturating_sub(1) };
        if *count == 0 {
            self.0.remove(&size);
        }
    }

    pub fn has_at_least(&self, amounts: HeldAmounts) -> bool {
        let minimum = TaskSizes::size(amounts);
        self.0.keys().any(|size| size.iter().zip(minimum).all(|(held, minimum)| *held >= minimum))
    }
}

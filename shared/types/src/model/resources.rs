//! The resources that tasks request beyond slots: cores, memory and GPUs of their machine, and
//! limits that all jobs share.
//!
//! Slots divide nodes, whose sizes need not match the hardware: `lote up` offers 64 cores to sized
//! pools on any machine. Only the resources requested here are checked against the real machine.

use super::pools::node::HostCapacity;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The host label that reports the machine's resources. It also shows that the host supports
/// [`Grant`].
pub const MACHINE_LABEL: &str = "lote.machine";
/// The host label that reports the models of the GPUs, as the driver names them; see
/// [`MachineCards::label`](super::MachineCards::label).
pub const GPU_MODEL_LABEL: &str = "lote.gpu";
/// The host label that reports `--tasks-per-gpu`, if that is more than 1.
const TASKS_PER_GPU_LABEL: &str = "lote.tasks-per-gpu";
/// The label by which an operator names the type of a host's GPUs. It overrides the driver's name.
const GPU_TYPE_LABEL: &str = "gpu";

/// An amount of a machine's cores, memory and GPUs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Resources {
    pub cores: u32,
    pub memory_mib: u64,
    pub gpus: u32,
}

impl Resources {
    pub fn is_nothing(&self) -> bool {
        *self == Resources::default()
    }

    pub fn fit_in(&self, free: &Resources) -> bool {
        self.cores <= free.cores && self.memory_mib <= free.memory_mib && self.gpus <= free.gpus
    }

    pub fn plus(&self, other: &Resources) -> Resources {
        Resources {
            cores: self.cores.saturating_add(other.cores),
            memory_mib: self.memory_mib.saturating_add(other.memory_mib),
            gpus: self.gpus.saturating_add(other.gpus),
        }
    }

    pub fn times(&self, count: usize) -> Resources {
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        Resources {
            cores: self.cores.saturating_mul(count),
            memory_mib: self.memory_mib.saturating_mul(count.into()),
            gpus: self.gpus.saturating_mul(count),
        }
    }

    /// Whether a task that asks for `gpus` would take several of these GPUs, but not all. A machine
    /// that shares its cards refuses that: the shares might be on one card, while the task expects
    /// several.
    pub fn splits_gpu_shares(&self, gpus: u32) -> bool {
        (2..self.gpus).contains(&gpus)
    }

    /// The larger amount of each resource.
    pub fn at_least(&self, other: &Resources) -> Resources {
        Resources {
            cores: self.cores.max(other.cores),
            memory_mib: self.memory_mib.max(other.memory_mib),
            gpus: self.gpus.max(other.gpus),
        }
    }

    /// Describes each amount of `self` that is less than `needs`. An amount of zero is named too:
    /// "0 GPUs".
    pub fn short_of(&self, needs: &Resources) -> String {
        let parts = [
            (needs.cores > self.cores).then(|| count_with_unit(self.cores, "core")),
            (needs.memory_mib > self.memory_mib)
                .then(|| format!("{} of memory", Mib(self.memory_mib))),
            (needs.gpus > self.gpus).then(|| count_with_unit(self.gpus, "GPU")),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
    }

    pub fn minus(&self, other: &Resources) -> Resources {
        Resources {
            cores: self.cores.saturating_sub(other.cores),
            memory_mib: self.memory_mib.saturating_sub(other.memory_mib),
            gpus: self.gpus.saturating_sub(other.gpus),
        }
    }
}

/// Memory as people write it: `4 GiB`, `1.5 GiB`, `300 MiB`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mib(pub u64);

impl fmt::Display for Mib {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            mib if mib < 1_024 => write!(f, "{mib} MiB"),
            // Round up, so that an amount above a limit never looks equal to the limit.
            mib => match mib.saturating_mul(10).div_ceil(1_024) {
                tenths if tenths % 10 == 0 => write!(f, "{} GiB", tenths / 10),
                tenths => write!(f, "{}.{} GiB", tenths / 10, tenths % 10),
            },
        }
    }
}

fn count_with_unit(count: u32, unit: &str) -> String {
    format!("{count} {unit}{}", if count == 1 { "" } else { "s" })
}

impl fmt::Display for Resources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = Vec::new();
        if self.cores > 0 {
            parts.push(count_with_unit(self.cores, "core"));
        }
        if self.memory_mib > 0 {
            parts.push(format!("{} of memory", Mib(self.memory_mib)));
        }
        if self.gpus > 0 {
            parts.push(count_with_unit(self.gpus, "GPU"));
        }

        f.write_str(&if parts.is_empty() { "nothing".to_owned() } else { parts.join(", ") })
    }
}

/// The machine resources granted to an attempt.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    pub resources: Resources,
    /// Whether the task restarts with more memory if this attempt exceeds its limit.
    pub has_more_to_come: bool,
}

/// A machine as its host reports it. Several hosts may share one machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Machine {
    /// Identifies the machine.
    pub id: String,
    pub has: Resources,
}

impl Mib {
    /// Describes how a task exceeded this limit. Omits the usage unless it is above the limit,
    /// because the kernel stops a task at the limit.
    pub fn exceeded_by(self, used_mib: u64) -> String {
        if used_mib > self.0 {
            format!("over its {self} of memory: it used {}", Mib(used_mib))
        } else {
            format!("over its {self} of memory")
        }
    }
}

impl Machine {
    pub fn label(&self) -> (String, String) {
        let Resources { cores, memory_mib, gpus } = self.has;
        (MACHINE_LABEL.to_owned(), format!("{cores} {memory_mib} {gpus} {}", self.id))
    }

    /// Returns the machine that a host reports; `None` if the host's build is too old to report it.
    pub fn of(host: &HostCapacity) -> Option<Machine> {
        let (_, value) = host.labels.iter().find(|(name, _)| name == MACHINE_LABEL)?;
        let mut parts = value.splitn(4, ' ');
        let has = Resources {
            cores: parts.next()?.parse().ok()?,
            memory_mib: parts.next()?.parse().ok()?,
            gpus: parts.next()?.parse().ok()?,
        };
        Some(Machine { id: parts.next()?.to_owned(), has })
    }
}

impl HostCapacity {
    /// Changes the number of GPUs that the host offers.
    pub fn set_gpus(&mut self, gpus: u32) {
        self.change_machine(|machine| machine.has.gpus = gpus);
    }

    /// Changes the id of the machine that the host reports.
    pub fn set_machine_id(&mut self, id: &str) {
        self.change_machine(|machine| id.clone_into(&mut machine.id));
    }

    fn change_machine(&mut self, change: impl FnOnce(&mut Machine)) {
        let Some(mut machine) = Machine::of(self) else { return };
        change(&mut machine);
        self.labels
            .iter_mut()
            .filter(|(name, _)| name == MACHINE_LABEL)
            .for_each(|label| *label = machine.label());
    }

    /// Changes the driver's name for the host's GPUs. Returns whether the name was another before.
    pub fn set_gpu_model(&mut self, model: Option<&str>) -> bool {
        let current = self.labels.iter().find(|(name, _)| name == GPU_MODEL_LABEL);
        if current.map(|(_, value)| value.as_str()) == model {
            return false;
        }

        self.labels.retain(|(name, _)| name != GPU_MODEL_LABEL);
        self.labels.extend(model.map(|model| (GPU_MODEL_LABEL.to_owned(), model.to_owned())));
        true
    }

    /// The label of a host that offers each card `tasks` times; `None` for a host that does not
    /// share its cards.
    pub fn tasks_per_gpu_label(tasks: u32) -> Option<(String, String)> {
        (tasks > 1).then(|| (TASKS_PER_GPU_LABEL.to_owned(), tasks.to_string()))
    }

    /// How many tasks share each card, if the host shares its cards. Each share counts as a GPU.
    pub fn tasks_per_gpu(&self) -> Option<u32> {
        self.labels.iter().find(|(name, _)| name == TASKS_PER_GPU_LABEL)?.1.parse().ok()
    }

    /// Whether the host has this many GPUs, but cannot give them to one task because they are
    /// shares.
    pub fn refuses_gpu_count(&self, gpus: u32) -> bool {
        self.tasks_per_gpu().is_some()
            && Machine::of(self).is_some_and(|machine| machine.has.splits_gpu_shares(gpus))
    }

    /// The type of the host's GPUs, if the operator or the driver names one.
    pub fn gpu_type(&self) -> Option<&str> {
        self.filled_label(GPU_TYPE_LABEL).or_else(|| self.filled_label(GPU_MODEL_LABEL))
    }

    /// The driver's names for the host's GPUs, unless the operator has named one type for all.
    pub fn gpu_models(&self) -> Option<&str> {
        if self.filled_label(GPU_TYPE_LABEL).is_some() {
            return None;
        }
        self.filled_label(GPU_MODEL_LABEL)
    }

    fn filled_label(&self, label: &str) -> Option<&str> {
        let found = self.labels.iter().find(|(name, value)| name == label && !value.is_empty());
        found.map(|(_, value)| value.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_is_read_back_and_others_are_none() {
        let machine = Machine {
            id: "ab 12".to_owned(),
            has: Resources { cores: 8, memory_mib: 32_000, gpus: 2 },
        };
        let host = |labels| HostCapacity { cores: 64, memory_mib: 1, disk_mib: 1, labels };
        assert_eq!(Machine::of(&host(vec![machine.label()])), Some(machine));
        for said in ["", "8", "8 x 2 id", "8 32000 2"] {
            assert_eq!(
                Machine::of(&host(vec![(MACHINE_LABEL.to_owned(), said.to_owned())])),
                None,
                "{said}"
            );
        }
        assert_eq!(Machine::of(&host(vec![])), None);
    }

    #[test]
    fn memory_is_written_as_people_do() {
        let written = [300, 4_096, 4_400, 4_097, 1_536, 8_191].map(|mib| Mib(mib).to_string());
        assert_eq!(written, ["300 MiB", "4 GiB", "4.3 GiB", "4.1 GiB", "1.5 GiB", "8 GiB"]);
        let all = Resources { cores: 2, memory_mib: 4_096, gpus: 1 };
        assert_eq!(all.to_string(), "2 cores, 4 GiB of memory, 1 GPU");
    }
}

//! Presents machines as the nodes of `sinfo` and `scontrol show`. Pure.

use crate::formats::accounting_table::MemoryUnits;
use lote_api::capacity::partitions::PartitionHost;
use lote_api::cluster::hosts::RebootPhase;
use lote_api::states::MemberState;
use lote_types::model::Resources;

/// Describes a host in Slurm's terms.
pub trait SlurmNode {
    /// The node's state: `idle`, `mixed`, `allocated`, `draining`, `drained` or `down`.
    fn state(&self) -> &'static str;
    fn state_compact(&self) -> &'static str;
    fn features(&self) -> String;
    fn gres(&self) -> String;
    fn gres_used(&self) -> String;
    /// The state as `scontrol` has it, such as `MIXED` and `DRAIN`.
    fn state_and_flags(&self) -> Vec<&'static str>;
    fn allocated(&self) -> Resources;
    fn configured_tres(&self) -> String;
    /// Empty for an idle node.
    fn allocated_tres(&self) -> String;
    /// The busy cores in hundredths, which stand in for the load average.
    fn load_hundredths(&self) -> Option<u64>;
    fn load_text(&self) -> String;
    /// The memory that no process uses, whether a job has reserved it or not.
    fn unused_memory_mib(&self) -> Option<u64>;
    fn unused_memory_text(&self) -> String;
    fn operating_system(&self) -> String;
}

impl SlurmNode for PartitionHost {
    fn state(&self) -> &'static str {
        match self.state.known() {
            Some(MemberState::Joined) if self.usable == 0 && self.tasks == 0 => "drained",
            Some(MemberState::Joined) if self.tasks == 0 => "idle",
            Some(MemberState::Joined)
                if self.taken_slots >= self.slots || self.taken_cores() >= self.cores =>
            {
                "allocated"
            }
            Some(MemberState::Joined) => "mixed",
            Some(MemberState::Draining) => "draining",
            Some(MemberState::Drained) => "drained",
            _ => "down",
        }
    }

    fn state_compact(&self) -> &'static str {
        match self.state() {
            "mixed" => "mix",
            "allocated" => "alloc",
            "draining" => "drng",
            "drained" => "drain",
            state => state,
        }
    }

    fn features(&self) -> String {
        if self.labels.is_empty() { "(null)".to_owned() } else { self.labels.join(",") }
    }

    fn gres(&self) -> String {
        host_gres(self, self.gpus)
    }

    fn gres_used(&self) -> String {
        host_gres(self, self.allocated().gpus)
    }

    fn state_and_flags(&self) -> Vec<&'static str> {
        let mut flags = match self.state() {
            "idle" => vec!["IDLE"],
            "mixed" => vec!["MIXED"],
            "allocated" => vec!["ALLOCATED"],
            "draining" => vec!["MIXED", "DRAIN"],
            "drained" => vec!["IDLE", "DRAIN"],
            _ => vec!["DOWN"],
        };
        flags.extend(self.reboot.map(|phase| match phase {
            RebootPhase::Requested => "REBOOT_REQUESTED",
            RebootPhase::Issued | RebootPhase::Overdue => "REBOOT_ISSUED",
        }));
        flags
    }

    fn allocated(&self) -> Resources {
        Resources {
            cores: self.taken_cores(),
            memory_mib: self.memory_mib.saturating_sub(self.free_memory_mib),
            gpus: self.gpus.saturating_sub(self.free_gpus),
        }
    }

    fn configured_tres(&self) -> String {
        let gpus = gpu_tres(self.gpu_type.as_deref(), self.gpus);
        format!("cpu={0}{1},billing={0}{gpus}", self.cores, memory_tres(self.memory_mib))
    }

    fn allocated_tres(&self) -> String {
        let allocated = self.allocated();
        if allocated.is_nothing() {
            return String::new();
        }

        format!(
            "cpu={}{}{}",
            allocated.cores,
            memory_tres(allocated.memory_mib),
            gpu_tres(self.gpu_type.as_deref(), allocated.gpus)
        )
    }

    fn load_hundredths(&self) -> Option<u64> {
        Some(u64::from(self.load.as_ref()?.cpu_percent) * u64::from(self.cores))
    }

    fn load_text(&self) -> String {
        self.load_hundredths()
            .map_or_else(|| "N/A".to_owned(), |load| format!("{}.{:02}", load / 100, load % 100))
    }

    fn unused_memory_mib(&self) -> Option<u64> {
        self.load.as_ref().map(|load| load.memory_mib.saturating_sub(load.memory_used_mib))
    }

    fn unused_memory_text(&self) -> String {
        self.unused_memory_mib().map_or_else(|| "N/A".to_owned(), |mib| mib.to_string())
    }

    fn operating_system(&self) -> String {
        self.kernel.as_ref().map_or_else(|| "Linux".to_owned(), |kernel| format!("Linux {kernel}"))
    }
}

/// `gpu`, or `gpu:a100`.
fn gpu_name(gpu_type: Option<&str>) -> String {
    gpu_type.map_or_else(
        || "gpu".to_owned(),
        |name| format!("gpu:{}", name.to_lowercase().replace([' ', ':', ','], "_")),
    )
}

/// Formats GPUs as in `gpu:a100:2`.
pub fn gres(gpu_type: Option<&str>, count: u32) -> String {
    format!("{}:{count}", gpu_name(gpu_type))
}

fn host_gres(host: &PartitionHost, count: u32) -> String {
    if host.gpus > 0 { gres(host.gpu_type.as_deref(), count) } else { "(null)".to_owned() }
}

fn memory_tres(mib: u64) -> String {
    if mib == 0 {
        String::new()
    } else {
        format!(",mem={}", MemoryUnits::Exact.format_requested(mib.saturating_mul(1_024)))
    }
}

fn gpu_tres(gpu_type: Option<&str>, count: u32) -> String {
    match gpu_type {
        _ if count == 0 => String::new(),
        None => format!(",gres/gpu={count}"),
        Some(_) => format!(",gres/gpu={count},gres/{}={count}", gpu_name(gpu_type)),
    }
}

/// Nodes or cores by their use. Shown as `allocated/idle/other/total`.
#[derive(Debug, Clone, Copy, Default)]
pub struct AllocationTally {
    pub allocated: u32,
    pub idle: u32,
    pub other: u32,
}

impl AllocationTally {
    pub fn count_nodes<'a>(hosts: impl IntoIterator<Item = &'a PartitionHost>) -> AllocationTally {
        let mut tally = AllocationTally::default();
        for host in hosts {
            match host.state() {
                "allocated" | "mixed" => tally.allocated += 1,
                "idle" => tally.idle += 1,
                _ => tally.other += 1,
            }
        }
        tally
    }

    pub fn count_cores<'a>(hosts: impl IntoIterator<Item = &'a PartitionHost>) -> AllocationTally {
        let mut tally = AllocationTally::default();
        for host in hosts {
            tally.allocated += host.taken_cores();
            let unallocated = host.cores - host.taken_cores();
            match host.state() {
                "down" | "drained" => tally.other += unallocated,
                _ => tally.idle += unallocated,
            }
        }
        tally
    }

    pub fn total(self) -> u32 {
        self.allocated + self.idle + self.other
    }
}

impl std::fmt::Display for AllocationTally {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}/{}/{}", self.allocated, self.idle, self.other, self.total())
    }
}

//! Uses the task's GPUs as a program would. It never allocates on a GPU that the task has not
//! reserved.

mod driver_calls;

pub use driver_calls::RuntimeError;

use driver_calls::GpuRuntime;
use lote_gpus::reader_process::read_gpus;
use lote_gpus::{AMD_GPUS, GPU_UUIDS, GPUS, Occupancy};
use serde::{Deserialize, Serialize};
use std::fs::File;

const AMD_DEVICE: &str = "/dev/kfd";

#[derive(Debug, Serialize, Deserialize)]
pub struct GpuProbeResult {
    pub is_amd: bool,
    /// Whether a card is divided (MIG).
    pub is_partitioned: bool,
    /// Whether the worker knows the UUIDs of the task's GPUs.
    pub has_uuids: bool,
    pub trial: Result<GpuTrial, RuntimeError>,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum GpuTrial {
    /// The task sees this many GPUs, which are its own, and has allocated memory on each.
    Used(usize),
    WrongCount {
        seen: usize,
        reserved: usize,
    },
    /// The task sees the GPU with this UUID, which it has not reserved.
    Foreign(String),
    DeviceClosed(String),
}

pub fn probe() -> GpuProbeResult {
    let reserved = list_from_env(GPUS).len();
    let uuids = list_from_env(GPU_UUIDS);
    let is_amd = std::env::var_os(AMD_GPUS).is_some();

    let mut cards = if reserved > 0 { read_gpus().cards } else { Vec::new() };
    if !uuids.is_empty() {
        cards.retain(|(card, _)| card.uuid.as_ref().is_some_and(|uuid| uuids.contains(uuid)));
    }
    let is_partitioned = cards.iter().any(|(card, _)| card.is_partitioned);

    // A context of CUDA takes hundreds of MiB, which a process outside Lote may need.
    let real_cards = cards.iter().filter(|(card, _)| !card.is_built_in);
    let occupancy = real_cards.map(|(_, reading)| reading.occupancy()).max();
    let busy = |reason: &str| Err(RuntimeError::Busy(reason.to_owned()));
    let trial = match occupancy {
        Some(Occupancy::Computing) if !is_partitioned => {
            busy("the driver reports a running process")
        }
        Some(Occupancy::MemoryInUse) if !is_partitioned => busy("half of its memory is in use"),
        _ => try_gpus(reserved, &uuids, is_amd, is_partitioned),
    };
    GpuProbeResult { is_amd, is_partitioned, has_uuids: !uuids.is_empty(), trial }
}

fn list_from_env(variable: &str) -> Vec<String> {
    std::env::var(variable).unwrap_or_default().split_terminator(',').map(str::to_owned).collect()
}

fn try_gpus(
    reserved: usize,
    uuids: &[String],
    is_amd: bool,
    is_partitioned: bool,
) -> Result<GpuTrial, RuntimeError> {
    // This check needs no HIP, which many machines have only inside PyTorch.
    if is_amd
        && reserved > 0
        && let Err(error) = File::options().read(true).write(true).open(AMD_DEVICE)
    {
        return Ok(GpuTrial::DeviceClosed(format!("{AMD_DEVICE}: {error}")));
    }

    let runtime = GpuRuntime::load(is_amd)?;
    let seen = runtime.devices()?;
    // CUDA may show a process only one part of the divided cards.
    let fewest = if is_partitioned { 1 } else { reserved };
    if !(fewest..=reserved).contains(&seen.len()) {
        return Ok(GpuTrial::WrongCount { seen: seen.len(), reserved });
    }
    if !uuids.is_empty()
        && let Some(foreign) = seen.iter().flatten().find(|uuid| !uuids.contains(uuid))
    {
        return Ok(GpuTrial::Foreign(foreign.clone()));
    }

    (0..).take(seen.len()).try_for_each(|index| runtime.allocate(index))?;
    Ok(GpuTrial::Used(seen.len()))
}

//! Finds out which maker's GPUs the machine has.

use crate::{Card, GpuProbe, GpuReading, amd, nvidia};
use std::path::Path;

/// Probes the GPUs of one maker, NVIDIA first. `configured_count` is how many GPUs the operator
/// says there are.
pub(crate) fn probe(configured_count: u32) -> GpuProbe {
    let nvidia_probe = nvidia::probe(configured_count);
    if !nvidia_probe.cards.is_empty() {
        return nvidia_probe;
    }

    // Built-in graphics must not hide that the driver of the real cards fails.
    let amd_probe = amd::probe(Path::new("/"));
    let is_relevant =
        |(card, _): &(Card, GpuReading)| !card.is_built_in || nvidia_probe.fault.is_none();
    if amd_probe.cards.iter().any(is_relevant) { amd_probe } else { nvidia_probe }
}

/// Whether each maker's kernel module is loaded. This is cheap, and cannot hang.
pub(crate) fn loaded_modules() -> [bool; 2] {
    [nvidia::GPUS_DIR, amd::TOPOLOGY_NODES_DIR]
        .map(|directory| Path::new("/").join(directory).exists())
}

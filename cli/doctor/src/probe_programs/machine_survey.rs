//! The first probe on each machine. It asks only the kernel, so it cannot hang.

use super::memory_limit;
use lote_shared::clock;
use serde::{Deserialize, Serialize};
use std::fs;

#[derive(Debug, Serialize, Deserialize)]
pub struct SystemProbeResult {
    pub kernel: String,
    pub clock_ms: u64,
    /// What keeps this machine's kernel from enforcing limits.
    pub cgroup_obstacle: Option<String>,
    /// What keeps Lote from observing the files that tasks read.
    pub tracing_obstacle: Option<String>,
}

pub fn probe() -> SystemProbeResult {
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease")
        .unwrap_or_else(|error| format!("({error})"));
    SystemProbeResult {
        kernel: kernel.trim().to_owned(),
        clock_ms: clock::wall().0,
        cgroup_obstacle: memory_limit::cgroup_obstacle(),
        tracing_obstacle: lote_tracer::find_obstacle(),
    }
}

//! The measured resource use of tasks compared with their requests: live, and in total.

use lote_types::format::duration;
use lote_types::model::{GpuUsage, LiveUsage, Mib, Resources};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The current resource use of a running task on one of its machines.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MachineUse {
    pub machine: String,
    pub used: Option<LiveUsage>,
    /// Why `used` is missing.
    pub failure: Option<String>,
}

impl MachineUse {
    /// Formats the usage as one line for the processes and one line for each GPU.
    pub fn lines(&self) -> Vec<String> {
        let machine = &self.machine;
        let Some(LiveUsage { cpu_percent, memory_mib, gpus, .. }) = &self.used else {
            return vec![format!(
                "{machine}: not measured: {}",
                self.failure.as_deref().unwrap_or_default()
            )];
        };

        let process_line = format!(
            "{machine}: {} cores, {} of memory",
            format_cores((*cpu_percent).into()),
            Mib(*memory_mib)
        );
        let gpus =
            gpus.iter().map(|gpu| format!("{machine}, GPU {}: {}", gpu.name, format_gpu(gpu)));
        std::iter::once(process_line).chain(gpus).collect()
    }
}

fn format_gpu(gpu: &GpuUsage) -> String {
    let parts = [
        Some(
            gpu.load_percent
                .map_or_else(|| "load unknown".to_owned(), |load| format!("{load} % load")),
        ),
        gpu.used_mib
            .zip(gpu.all_mib)
            .map(|(used, total)| format!("{} of {}", Mib(used), Mib(total))),
        gpu.idle_ms.map(|ms| format!("idle for {}", duration(ms))),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

fn format_cores(percent: u64) -> String {
    format!("{:.1}", percent as f64 / 100.0)
}

/// The resource use of a job's ended tasks. Tasks shorter than a second, or in containers, are left
/// out.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct JobUse {
    pub asked: Resources,
    /// The number of tasks that have ended.
    pub ended: u64,
    /// The number of ended tasks whose resource use was measured.
    pub measured: u64,
    /// The number of ended tasks whose measurements have not arrived yet.
    pub awaited: u64,
    /// The total run time of the measured tasks. For a multi-node task only the first machine is
    /// counted.
    pub run_ms: u64,
    pub cpu_ms: u64,
    /// The memory of the largest process; `None` if all processes were too small to measure.
    #[serde(rename = "peakMiB")]
    pub peak_mib: Option<u64>,
    pub gpu_percent: Option<u64>,
    /// Warnings about running tasks that may be ended because they leave their GPUs idle.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub idle: Vec<String>,
    /// See [`SEES_NO_GPU_NOTE`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub sees_no_gpu: bool,
    /// See [`WAITS_FOR_STORAGE_NOTE`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub waits_for_storage: bool,
    /// The share of their time that a sample of the ended tasks spent on inputs and results.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transfer_percent: Option<u64>,
}

/// A higher share of transfers is worth a note.
const USUAL_TRANSFER_PERCENT_MAX: u64 = 25;

impl JobUse {
    /// Says so if transfers took much of the tasks' time.
    pub fn transfer_note(&self) -> Option<String> {
        let percent = self.transfer_percent?;
        (percent > USUAL_TRANSFER_PERCENT_MAX).then(|| {
            format!(
                "tasks spent {percent} % of their time transferring inputs and results; \
                 `lote docs workflow` shows how to compute during transfers"
            )
        })
    }
}

/// Explains why a task whose command has ended still counts as running.
pub const WAITS_FOR_STORAGE_NOTE: &str = "a task waits to store its results, because the \
                                          coordinators' disks are full or too few coordinators \
                                          answer; see `lote status`";

/// Explains why a job that asked for no GPU did not get a free one either.
pub const SEES_NO_GPU_NOTE: &str = "no GPU was visible to a task of this job, because all GPUs \
                                    were in use when the task started; submit with --gpus 1 to \
                                    wait for a free GPU";

impl fmt::Display for JobUse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.asked.is_nothing() {
            write!(f, "asked for {}; ", self.asked)?;
        }

        match self.cpu_ms.saturating_mul(100) / self.run_ms.max(1) {
            // This would be rounded to no use at all.
            0..5 => write!(f, "used less than 0.1 cores on average")?,
            percent => write!(f, "used {} cores on average", format_cores(percent))?,
        }
        if let Some(mib) = self.peak_mib {
            write!(f, ", {} in the largest process", Mib(mib))?;
        }
        if let Some(percent) = self.gpu_percent {
            write!(f, ", GPUs at {percent} % load")?;
        }
        if self.measured < self.ended {
            write!(f, " (measured in {} of {} tasks)", self.measured, self.ended)?;
        }
        Ok(())
    }
}

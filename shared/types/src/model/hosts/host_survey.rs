//! What a worker has found out about its machine, and which of its probes have failed. Since
//! protocol and cluster version 12.

use crate::model::PortRange;
use serde::{Deserialize, Serialize};

const FAULTS_MAX: usize = 16;
const TEXT_BYTES_MAX: usize = 1_024;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostSurvey {
    pub faults: Vec<MachineFault>,
    /// The driver's name for the GPUs. The host's hello lacks it if the driver came up later.
    pub gpu_model: Option<String>,
    pub step_ports: PortRange,
}

impl HostSurvey {
    pub fn is_bounded(&self) -> bool {
        let mut texts = self.faults.iter().map(|fault| &fault.message).chain(&self.gpu_model);
        self.faults.len() <= FAULTS_MAX && texts.all(|text| text.len() <= TEXT_BYTES_MAX)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MachineFault {
    pub subject: FaultSubject,
    /// The cause and the remedy. Every user of the cluster may read it.
    pub message: String,
    /// Whether the machine cannot run some tasks or its backup, so that the cluster is not healthy.
    pub is_fatal: bool,
}

impl MachineFault {
    pub fn warning(subject: FaultSubject, message: &str) -> MachineFault {
        let characters = message.chars().take(TEXT_BYTES_MAX / size_of::<char>());
        MachineFault { subject, message: characters.collect(), is_fatal: false }
    }

    pub fn fatal(subject: FaultSubject, message: &str) -> MachineFault {
        MachineFault { is_fatal: true, ..MachineFault::warning(subject, message) }
    }
}

/// Variants are encoded by position, so add new variants only just before `Other`, which no worker
/// sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum FaultSubject {
    Gpus,
    Address,
    Memory,
    Users,
    /// The settings of the machine's services.
    Settings,
    /// Cards without NVIDIA's persistence mode, which matters only where idle GPUs are reclaimed.
    GpuPersistence,
    /// An image of `--node-image auto` is being built, and nodes wait for it.
    NodeImageBuild,
    /// The process that runs the machine's tasks does not answer.
    Keeper,
    /// A subject of a later release, as a client reads it.
    #[serde(other)]
    Other,
}

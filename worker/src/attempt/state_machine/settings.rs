//! Describes an attempt to its state machine: its limits, and the steps that it needs.

use crate::attempt::stall::StallRules;
use lote_types::model::UploadCondition;
use lote_types::protocol::host::KillReason;
use std::collections::BTreeSet;

/// The task settings that the state machine needs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AttemptSettings {
    /// They include [`PreparationStep::MakeDirectories`].
    pub preparations: BTreeSet<PreparationStep>,
    /// Whether the start is reported only with the process. A task that must not run twice needs
    /// that, because its downloads are lost when the worker restarts.
    pub starts_with_process: bool,
    /// The upload condition of each output file, in the order of the files.
    pub uploads: Vec<UploadCondition>,
    /// Whether a command that fails for good has an upload even without due files, which stores the
    /// list of what it has read.
    pub stores_failed_reads: bool,
    /// The attempt's time limit; `None` = no limit.
    pub wall_clock_ms: Option<u64>,
    /// Whether the task has no retry left, so that a non-zero exit code is final.
    pub last_try: bool,
    /// Whether the task restarts with a higher memory limit if it exceeds this one.
    pub has_more_memory_to_come: bool,
    /// The time between SIGTERM and SIGKILL.
    pub grace_ms: u64,
    /// How long before its time limit the process gets a warning signal.
    pub warn_before_ms: Option<u64>,
    /// Whether the process also gets the warning signal before a requeue.
    pub warns_of_requeue: bool,
    /// Whether the attempt keeps running after the host's lease expires.
    pub outlives_lease: bool,
    /// Whether the attempt is one node's part of a multi-node task. Its outcome `Killed` confirms
    /// that it lived until it was asked to end.
    pub is_subtask: bool,
    /// Whether a command that has succeeded keeps its result if the attempt is then told to stop. A
    /// part of a multi-node task does not, because its success depends on the other nodes.
    pub keeps_success: bool,
    /// Whether the process may leave files under subordinate ids.
    pub reclaims_files: bool,
    /// Whether the attempt may give up its slots while it uploads.
    pub frees_slots: bool,
    pub stall_rules: StallRules,
}

impl AttemptSettings {
    /// Whether the process gets its warning signal before it is ended for this reason.
    pub(super) fn warns_of(&self, reason: KillReason) -> bool {
        match reason {
            KillReason::Requeued => self.warns_of_requeue,
            KillReason::Idle => self.warn_before_ms.is_some(),
            KillReason::Fenced | KillReason::Ended => false,
        }
    }
}

/// The steps before an attempt's process, in the order in which they are taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PreparationStep {
    /// Find the task's user on this machine.
    LookUpUser,
    /// Check the machine's health, run the prolog, and check the task's folder. The time limit
    /// counts from the end of this step.
    Admit,
    MakeDirectories,
    /// Download the input files. An attempt with any of the later steps takes this one too.
    Fetch,
    /// Compare the fetched files with their hashes.
    VerifySentFiles,
    /// Unpack the folder's snapshot and plan its mounts.
    MountSnapshot,
    /// Find or start the proxy for Azure's host names.
    StartAzureProxy,
    /// Find out whether the batch script has changed since the submission. It comes last, so that
    /// the script has the least time to change before it runs.
    CompareBatchScript,
}

//! The outputs of the node's state machine: journal records and effects.
//!
//! Only journal records (stored by `node::journal`) survive a restart of the worker; everything
//! else is held in memory.

#[cfg(doc)]
use super::NodeMachine;
use crate::attempt::assigned_attempt::AssignedAttempt;
use crate::node::retention::{DirectoryName, RetainedDirectory};
use lote_types::model::{AttemptRef, IdleQuestion, StartTaskInfo};
use lote_types::protocol::host::{HostMessage, KillReason, NodeGrant};
use smol_str::SmolStr;
use std::sync::Arc;

impl AssignedAttempt {
    pub(super) fn directory_name(&self) -> DirectoryName {
        DirectoryName {
            job_id: self.job.job_id.clone(),
            task_id: self.launch.spec.id.as_str().into(),
        }
    }
}

/// A record that the node's journal keeps over a restart of the worker.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum JournalRecord {
    /// The number and result of the start task's last run.
    StartTask {
        run: u32,
        info: Box<StartTaskInfo>,
    },
    Kept(DirectoryName, RetainedDirectory),
    Removed(DirectoryName),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeEffect {
    /// Make the node's directories; answered by [`NodeMachine::on_directories`].
    MakeDirectories,
    /// Run the start task; answered by [`NodeMachine::on_start_task_ended`].
    RunStartTask {
        run: u32,
    },
    /// End the start task's run, or the processes that it left, within `grace_ms`; `None`: the
    /// grace period of tasks.
    EndStartTask {
        grace_ms: Option<u64>,
    },
    /// Replace the node's configuration (grant), including its start task.
    Regrant(Box<NodeGrant>),
    /// Make the directories of these queued tasks, and fetch their small inputs; answered by
    /// [`NodeMachine::on_tasks_prepared`].
    Prepare(Vec<Arc<AssignedAttempt>>),
    Start(Arc<AssignedAttempt>),
    Kill {
        attempt: AttemptRef,
        reason: KillReason,
    },
    /// Ask a running attempt whether it is still idle.
    ConfirmIdle {
        attempt: AttemptRef,
        question: IdleQuestion,
    },
    /// Tell a running attempt whether it is now the task's last try.
    LastTry {
        attempt: AttemptRef,
        last_try: bool,
    },
    WallClock {
        attempt: AttemptRef,
        wall_clock_ms: Option<u64>,
    },
    HostStopping {
        attempt: AttemptRef,
    },
    Tell(HostMessage),
    /// Remove these task directories.
    RemoveDirectories(Vec<DirectoryName>),
    /// Pack the small directories of the jobs with these ids, until a task of such a job starts.
    Pack {
        jobs: Vec<SmolStr>,
        of_slurm: Vec<SmolStr>,
    },
    Remember(Vec<JournalRecord>),
    /// The leader needs no further reports of these attempts, so the keeper may discard their exit
    /// records.
    Forget(Vec<AttemptRef>),
    /// Remove the node's root; answered by [`NodeMachine::on_wiped`].
    Wipe,
    /// The last effect: the node no longer exists.
    Gone,
}

//! The inputs and outputs of the node's state machine: clocks, attempts to run, journal records and
//! effects.
//!
//! Only journal records (`Note`, stored by `node::journal`) survive a restart of the worker;
//! everything else is held in memory.

#[cfg(doc)]
use super::NodeMachine;
use crate::node::retention::{DirectoryName, RetainedDirectory};
use lote_types::model::{AttemptRef, IdleQuestion, StartTaskInfo, TaskKey, Timestamp};
use lote_types::protocol::host::{
    HostMessage, KillReason, NodeGrant, Part, SharedJobData, TaskLaunch,
};
use smol_str::SmolStr;
use std::sync::Arc;

/// The current time on the host's two clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// Boot clock, for durations.
    pub ms: u64,
    /// Cluster time, for reports.
    pub time: Timestamp,
}

/// An attempt to run: its launch data and the data shared by its job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Work {
    pub job: Arc<SharedJobData>,
    pub launch: TaskLaunch,
}

impl Work {
    pub(super) fn place(&self) -> DirectoryName {
        DirectoryName {
            job_id: self.job.job_id.clone(),
            task_id: self.launch.spec.id.as_str().into(),
        }
    }

    /// Whether this is a job preparation or release task (a "chore"). Chores take no slot. The main
    /// command of a multi-node task takes none either, but is not a chore.
    pub fn is_chore(&self) -> bool {
        self.launch.slots == 0 && self.launch.part == Part::Whole
    }

    /// The task in whose directory the attempt runs.
    pub fn owner(&self) -> TaskKey {
        match self.launch.part {
            Part::Coordination { task, .. } => task,
            Part::Whole | Part::Application => self.launch.attempt.task,
        }
    }
}

/// A record that the node's journal keeps over a restart of the worker.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Note {
    /// The number and result of the start task's last run.
    StartTask {
        run: u32,
        info: Box<StartTaskInfo>,
    },
    Kept(DirectoryName, RetainedDirectory),
    Removed(DirectoryName),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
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
    Start(Arc<Work>),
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
    Remember(Vec<Note>),
    /// The leader needs no further reports of these attempts, so the keeper may discard their exit
    /// records.
    Forget(Vec<AttemptRef>),
    /// Remove the node's root; answered by [`NodeMachine::on_wiped`].
    Wipe,
    /// The last effect: the node no longer exists.
    Gone,
}

//! The metadata of a task's result (its changes to a snapshot), which the result's tree does not
//! hold.
//!
//! The metadata travels beside the tree, so that workers and commands of version 11 can still
//! read every tree.

use super::results_delivery::Remarks;
use crate::content::Manifest;
use crate::model::{JobId, JobKey, Producer, TaskId, Timestamp};
use crate::spec::folder_snapshot::FolderIdentity;
use serde::{Deserialize, Serialize};

/// When a result was taken, and how its attempt ended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ResultKind {
    /// New lines of a running attempt's output files.
    Output,
    /// All files of a running attempt that `--sync` names.
    Round,
    Succeeded,
    /// The attempt failed or was cancelled.
    Failed,
    /// The task will start again, or a worker of version 11 did not say how the attempt ended.
    #[default]
    Interrupted,
    /// The attempt's machine or keeper went down, so files may be half written.
    Crashed,
    /// The task had started again before the result was stored. Only a coordinator sets this kind.
    Late,
    /// The last round of an attempt whose task went on without its result. Only a coordinator sets
    /// this kind.
    LastRound,
}

impl ResultKind {
    /// Whether the tree is a round's, in which version 12 marked with `log_from` the files
    /// that are only for watching.
    pub fn is_round(self) -> bool {
        matches!(self, ResultKind::Round | ResultKind::LastRound)
    }

    /// Whether the attempt was still running.
    pub fn is_interim(self) -> bool {
        matches!(self, ResultKind::Output | ResultKind::Round)
    }
}

/// What the attempt's worker says about a result.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ResultMetadata {
    pub kind: ResultKind,
    pub umask: Option<u32>,
    /// The error file of a Slurm job, relative to the folder. It gets a line about conflicts.
    pub error_file: Option<String>,
    /// The changes that the tree cannot carry.
    pub remarks: Remarks,
}

/// One machine's part of one attempt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResultAuthor {
    /// When the job was submitted. The number alone does not order jobs, because one folder may be
    /// used with several clusters.
    pub submitted: Timestamp,
    pub job: JobKey,
    pub task: TaskId,
    pub attempt: u32,
    pub part: u16,
}

impl ResultAuthor {
    pub fn is_of_earlier_job(&self, other: &ResultAuthor) -> bool {
        (self.submitted, self.job) < (other.submitted, other.job)
    }

    pub fn is_of_same_job(&self, other: &ResultAuthor) -> bool {
        (self.submitted, self.job) == (other.submitted, other.job)
    }

    /// Whether both are attempts of the same part of one task.
    pub fn is_of_same_task(&self, other: &ResultAuthor) -> bool {
        self.is_of_same_job(other) && self.task == other.task && self.part == other.part
    }
}

/// Everything beside the tree that decides how a result changes a folder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResultOrigin {
    pub author: ResultAuthor,
    /// When the job's snapshot was taken.
    pub taken: Timestamp,
    pub facts: ResultMetadata,
}

/// The leader's proof that a host ran an attempt. With it, the host can store the result after the
/// cluster has given the attempt up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResultTicket {
    pub producer: Producer,
    pub author: ResultAuthor,
    /// A keyed hash of the author and the host's peer id, in hexadecimal digits.
    pub signature: String,
}

/// The folder into which a job's results are written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryTarget {
    pub job: JobId,
    /// The folder that has to lie at the path; `None` accepts any folder.
    pub identity: Option<FolderIdentity>,
    /// The home folder that holds the record of earlier deliveries; `None` delivers without the
    /// record.
    pub home: Option<String>,
    /// The cluster's time.
    pub now: Timestamp,
}

/// Results of one job, in the order in which they are written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryRequest {
    pub target: DeliveryTarget,
    /// The id and the content of the folder's tree in the job's snapshot, while that tree is
    /// stored.
    pub snapshot: Option<(String, Manifest)>,
    pub results: Vec<(ResultOrigin, Manifest)>,
}

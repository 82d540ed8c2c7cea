//! The state machine's replies to commands.

use super::blobs::leases::LeaseCode;
use lote_types::model::{AttemptRef, HostKey, NodeKey, TaskId, Timestamp};
use lote_types::spec::properties::PropertyError;
use serde::{Deserialize, Serialize};

/// The answer to one command. A refusal changed nothing.
pub type Reply = Result<CommandOutcome, Refusal>;

/// A record's version, which changes with every update that clients may check by ETag. Shown as
/// `0x…`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RecordVersion {
    pub etag: u64,
    pub modified: Timestamp,
}

impl RecordVersion {
    /// The text of the ETag without quotes.
    pub fn etag_text(&self) -> String {
        format!("0x{:X}", self.etag)
    }
}

/// The result of a successful command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandOutcome {
    /// The command succeeded and has no result.
    Done,
    /// A record was made or changed.
    Record(RecordVersion),
    /// One entry per task of the request, in its order.
    TasksAdded(Vec<(TaskId, Result<RecordVersion, Refusal>)>),
    /// The attempts that now belong to the node.
    Assigned(Vec<AttemptRef>),
    HostJoined(HostKey),
    NodeGranted(NodeKey),
    /// One step of a long operation was done; `more` is true if further steps remain.
    Continued {
        more: bool,
    },
    /// The version of the changed blob, or the block set's generation after a block was staged.
    Blob(RecordVersion),
    /// A member was admitted. `member` is the Raft id if the member is a coordinator.
    MemberAdmitted {
        member: Option<u64>,
    },
    /// A lease was changed. For a broken lease, the reply has the seconds until it ends.
    Leased {
        version: RecordVersion,
        seconds: u32,
    },
}

/// Why a command was refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{code:?}: {detail}")]
pub struct Refusal {
    pub code: RefusalCode,
    /// A sentence that explains the code; may be empty.
    pub detail: String,
    /// Names and values for the error body.
    pub values: Vec<(String, String)>,
}

impl Refusal {
    pub fn new(code: RefusalCode) -> Refusal {
        Refusal { code, detail: String::new(), values: Vec::new() }
    }

    #[must_use]
    pub fn because(mut self, detail: impl Into<String>) -> Refusal {
        self.detail = detail.into();
        self
    }

    /// Returns the explanation for people, or the code if the refusal has no explanation.
    pub fn reason(&self) -> String {
        if self.detail.is_empty() { format!("{:?}", self.code) } else { self.detail.clone() }
    }
}

impl From<MembershipCode> for RefusalCode {
    fn from(code: MembershipCode) -> RefusalCode {
        RefusalCode::Membership(code)
    }
}

impl From<PropertyError> for Refusal {
    fn from(error: PropertyError) -> Refusal {
        Refusal::new(RefusalCode::InvalidPropertyValue).because(error.to_string())
    }
}

impl From<RefusalCode> for Refusal {
    fn from(code: RefusalCode) -> Refusal {
        Refusal::new(code)
    }
}

/// Codes that depend on state, named exactly as on the wire (`docs/reference/errors.md`). Add new
/// variants only at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RefusalCode {
    AccountNotFound,
    PoolNotFound,
    PoolExists,
    PoolBeingDeleted,
    PoolBeingResized,
    OperationNotValidOnPool,
    OperationInvalidForCurrentState,
    NodeNotFound,
    OperationNotValidOnNode,
    JobNotFound,
    JobExists,
    JobBeingDeleted,
    JobBeingTerminated,
    JobCompleted,
    TaskNotFound,
    TaskExists,
    TaskCompleted,
    TaskNotCompleted,
    TaskSucceeded,
    InvalidPropertyValue,
    ConditionNotMet,
    PoolQuotaReached,
    ActiveJobAndScheduleQuotaReached,
    /// The report or assignment is outdated. Clients never see this code.
    Fenced,
    ContainerNotFound,
    ContainerAlreadyExists,
    BlobNotFound,
    BlobAlreadyExists,
    InvalidBlockList,
    InvalidBlobOrBlock,
    InternalError,
    Membership(MembershipCode),
    TaskDependenciesNotSpecifiedOnJob,
    JobScheduleNotFound,
    JobScheduleExists,
    JobScheduleBeingTerminated,
    JobScheduleBeingDeleted,
    JobScheduleCompleted,
    /// A schedule already has the new job's name.
    JobScheduleWithSameIdExists,
    /// A job already has the new schedule's name.
    JobWithSameIdExists,
    /// The command entered the log in a different Raft term than it was proposed for. The proposer
    /// gets a "no quorum" error, as if it had lost leadership before proposing. Clients never see
    /// this code.
    OtherTerm,
    TaskIdSameAsJobPreparationTask,
    TaskIdSameAsJobReleaseTask,
    ApplicationNotFound,
    InvalidApplicationPackageReferences,
    NodeAlreadyInTargetSchedulingState,
    NodeBeingCreated,
    NodeBeingStarted,
    NodeBeingRebooted,
    NodeBeingReimaged,
    NodeStateUnusable,
    InvalidAutoScalingSettings,
    TooManyEnableAutoScaleRequests,
    CertificateExists,
    CertificateNotFound,
    CertificateStateActive,
    /// A new job depends on a job that has already ended with the wrong outcome; the detail gives
    /// that outcome.
    JobDependencyFailed,
    Lease(LeaseCode),
    /// A person has reached a quota, or was removed; the detail says which.
    PersonalLimitReached,
}

/// Why a membership change or a member's connection is refused. Add new variants only at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MembershipCode {
    /// The state belongs to another cluster.
    ClusterMismatch,
    TokenExists,
    /// The token does not exist, or the secret is wrong. One code covers both, so that callers
    /// cannot probe for tokens.
    TokenNotFound,
    TokenRevoked,
    TokenExpired,
    TokenUsedUp,
    /// A worker presented a coordinator's token, or the reverse.
    TokenRoleMismatch,
    TokenQuotaReached,
    MemberNotFound,
    MemberQuotaReached,
    /// The peer is already a member with a different role.
    MemberRoleMismatch,
    LastCoordinator,
    HostNotAdmitted,
    /// The identity was admitted on another machine.
    HostIdentityCopied,
    /// The member number requested when a cluster is created, recovered or restored was already
    /// used by another coordinator.
    MemberNumberGiven,
    /// Upgrades of the cluster version are on hold.
    VersionHeld,
    /// Not every coordinator supports the cluster version.
    VersionNotSupported,
    /// Another coordinator is already being removed.
    CoordinatorLeaving,
    /// The remaining coordinators would not be a majority of Raft's voters.
    NoMajority,
    /// The coordinator cannot finish leaving, because it is still a Raft voter.
    CoordinatorVotes,
    /// The worker is being removed.
    MemberLeaving,
}

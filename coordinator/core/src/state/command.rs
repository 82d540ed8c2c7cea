//! Commands: the state changes that Raft replicates.
//!
//! A command is small (never above [`SIZE_MAX`]), versioned, and starts with its account. The
//! proposer has already checked its shape; checks that depend on state happen on apply, so all
//! replicas agree. Random choices (names of nodes, idempotency keys) are drawn before proposing and
//! are part of the command.

mod change_payloads;
mod tasks;

pub use change_payloads::{Change, KeyChange, NodeChange, PackageChange, ScheduleOperation};
pub use tasks::{FirstTasks, JobWithTasks, SteppedRange, TaskAdd, TaskArray};

use super::blobs::BlobAction;
#[cfg(debug_assertions)]
use super::cluster_version;
use super::cluster_version::{ClusterVersion, VersionSupportReport};
pub use super::members::ReplacementMode;
pub use super::members::admission::{AdmissionRequest, TokenClaim};
use super::members::worker_owners::OwnedToken;
use super::records::ClusterSettings;
use super::remotes::RemoteChange;
use super::stored_formats;
use super::subjects::accounts::access::AccessChange;
use super::subjects::accounts::audit::AuditedChange;
use super::subjects::accounts::certificates::CertificateChange;
use super::subjects::accounts::people::PersonChange;
use super::subjects::members::backups::BackupScheduleChange;
use super::subjects::pools::scaling::{PoolCounts, ScalingChange, ScalingRun};
use super::subjects::usage::decay::FairShareRules;
use super::tasks::warm_tasks::LoanChange;
use crate::autoscale::Targets;
use crate::state::stored_formats::since;
use lote_types::model::{
    AccountId, ApplicationId, AttemptRef, BootId, DeallocationOption, DisableTasks, HookReport,
    HostCapacity, HostHealth, HostKey, HostSurvey, IdleReport, JobEnd, JobId, JobKey, MachineLoad,
    MemberRole, NodeError, NodeKey, PoolId, PoolKey, Producer, RemoteName, ReportedAttemptDetails,
    ResizeError, ScheduleId, ScheduleKey, Span, StartTaskInfo, TaskId, Timestamp, TokenId,
};
use lote_types::protocol::codec;
use lote_types::protocol::host::{AttemptReport, NodePhase};
use lote_types::spec::{
    JobPatch, JobSpec, PoolPatch, PoolRulesPatch, PoolSpec, ScheduleSpec, StartChange,
};
use lote_types::stored_formats::job::ResourceRequest;
use serde::{Deserialize, Serialize};

/// Maximum size of an encoded command, in bytes.
pub const SIZE_MAX: u64 = 256 * 1024;

/// Version of the encoding of [`Command`] from cluster version 10 on; enums only grow at the end.
pub const VERSION: u8 = 2;

/// Identifies a command across retries: a command repeated with the same key gets the first reply
/// again. The key is drawn at random.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct IdempotencyKey(pub u128);

/// One change of the state, and the account that it is made for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    pub account: AccountId,
    pub key: IdempotencyKey,
    pub action: Action,
}

impl Command {
    /// Encodes the command in the form that all coordinators of a cluster at `version` can read.
    pub fn encode(&self, version: ClusterVersion) -> Result<Vec<u8>, codec::Error> {
        let released =
            (version < since::JSON_SPECS).then(|| stored_formats::command::encode(self)).flatten();
        let mut bytes = released.map_or_else(|| codec::encode(VERSION, self), Ok)?;
        if bytes.len() as u64 > SIZE_MAX {
            // Fall back to the shorter encoding of version 9, so that every command which
            // that release accepted still fits.
            bytes = stored_formats::command::encode_without_loss(self).unwrap_or(bytes);
        }

        let size = bytes.len() as u64;
        if size > SIZE_MAX {
            return Err(codec::Error::TooLarge { size, limit: SIZE_MAX });
        }
        Ok(bytes)
    }

    pub fn decode(bytes: &[u8]) -> Result<Command, codec::Error> {
        if codec::schema_version(bytes) != Some(VERSION) {
            return stored_formats::command::decode(bytes);
        }

        let command: Command = codec::decode(VERSION, bytes, SIZE_MAX)?;
        // In upgrade tests, a process that does not simulate the next release must reject this
        // command, as an older release would.
        #[cfg(debug_assertions)]
        if matches!(command.action, Action::Rehearse { .. }) && !cluster_version::is_next_build() {
            return Err(codec::Error::UnknownFormat(0));
        }

        Ok(command)
    }
}

/// Conditional headers of a request, checked against the record when the command is applied
/// (`batch-wire.md` §7).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Precondition {
    /// ETags without quotes; `*` matches anything that exists.
    pub if_match: Option<Vec<String>>,
    pub if_none_match: Option<Vec<String>>,
    pub if_modified_since: Option<Timestamp>,
    pub if_unmodified_since: Option<Timestamp>,
}

/// Identifies an operation too large for one log entry, such as deleting a job. It runs in steps of
/// at most 1 000 records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum CursorKey {
    /// Disabling, terminating or deleting a job.
    Job(JobKey),
    /// Deletion of a pool.
    Pool(PoolKey),
    /// Requeuing or ending the attempts of a node that is going away.
    Node(NodeKey),
    /// Notifying a job's tasks that a dependency is satisfied.
    Deliveries(JobKey),
    /// Deletion of a schedule: its jobs are deleted first.
    Schedule(ScheduleKey),
    /// Starting a job's release task on the nodes that need it.
    Releases(JobKey),
    /// Adding the remaining tasks of a task array.
    Array(JobKey),
    /// Applying a job's start conditions to each of its tasks.
    Gates(JobKey),
    /// Releasing the jobs that were held for a failed prolog on this host.
    Holds(HostKey),
    /// Ending the loans of a job's warm tasks that have ended. Since cluster version 19.
    Loans(JobKey),
    /// Failing the successes that this host had not synced. Since cluster version 20.
    PowerCut(HostKey),
}

/// Every kind of state change. Add new variants only at the end; [`Action::since`] returns the
/// cluster version that each one needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Creates an account; no-op if an account with this name exists.
    AccountAdd {
        name: String,
        keys: Vec<Vec<u8>>,
    },

    PoolAdd {
        spec: Box<PoolSpec>,
    },
    PoolPatch {
        pool: PoolId,
        condition: Precondition,
        patch: Box<PoolPatch>,
    },
    PoolResize {
        pool: PoolId,
        condition: Precondition,
        dedicated: Option<u32>,
        low_priority: Option<u32>,
        timeout: Span,
        option: DeallocationOption,
    },
    PoolStopResize {
        pool: PoolId,
        condition: Precondition,
    },
    PoolDelete {
        pool: PoolId,
        condition: Precondition,
    },
    /// The allocator ends the pool's current resize, with these errors.
    PoolSettled {
        pool: PoolKey,
        errors: Vec<ResizeError>,
    },

    /// A host joined or came back.
    HostJoined {
        peer: String,
        name: String,
        boot: BootId,
        capacity: HostCapacity,
        address: String,
        software: String,
        /// The machine on which the host must have been admitted as a worker. `None` in the oldest
        /// logs, which did not check that.
        machine: Option<String>,
    },
    /// The host's session broke, or the host was silent for half a lease: its nodes become
    /// `unknown`.
    HostUnknown {
        host: HostKey,
    },
    /// The host's lease expired, or it came back with another boot id: its tasks run elsewhere.
    HostLost {
        host: HostKey,
    },

    /// The allocator grants a pool a node on a host.
    NodeGrant {
        pool: PoolKey,
        host: HostKey,
        node_id: String,
        dedicated: bool,
    },
    /// Makes a node leave, because its pool shrinks or is deleted.
    NodeRevoke {
        node: NodeKey,
        option: DeallocationOption,
    },
    /// The host has wiped the node.
    NodeGone {
        node: NodeKey,
    },
    /// A host's report on the state of a node.
    NodeReport {
        node: NodeKey,
        phase: NodePhase,
        start_task: Option<Box<StartTaskInfo>>,
        errors: Vec<NodeError>,
    },

    JobAdd {
        spec: Box<JobSpec>,
    },
    JobPatch {
        job: JobId,
        condition: Precondition,
        patch: Box<JobPatch>,
    },
    JobDisable {
        job: JobId,
        condition: Precondition,
        tasks: DisableTasks,
    },
    JobEnable {
        job: JobId,
        condition: Precondition,
    },
    JobTerminate {
        job: JobId,
        condition: Precondition,
        reason: Option<String>,
        force: bool,
    },
    JobDelete {
        job: JobId,
        condition: Precondition,
        force: bool,
    },
    /// The job's wall clock ran out; no-op if it has not expired.
    JobExpire {
        job: JobKey,
    },
    /// Ends the time that an empty job with `terminatejob` waits for its first task; no-op if tasks
    /// were added.
    JobCheckComplete {
        job: JobKey,
    },

    /// Adds at most 100 tasks, in order; each is accepted or refused separately.
    TasksAdd {
        job: JobId,
        tasks: Vec<TaskAdd>,
    },
    /// Replaces a task's constraints. An omitted retry count falls back to the job's.
    TaskPut {
        job: JobId,
        task: TaskId,
        condition: Precondition,
        max_wall_clock: Span,
        retention: Span,
        max_retry_count: Option<i32>,
    },
    TaskTerminate {
        job: JobId,
        task: TaskId,
        condition: Precondition,
    },
    TaskReactivate {
        job: JobId,
        task: TaskId,
        condition: Precondition,
    },
    TaskDelete {
        job: JobId,
        task: TaskId,
        condition: Precondition,
    },

    /// The dispatcher assigns tasks to a node. Tasks that do not fit are skipped; the reply has the
    /// attempt numbers of the rest.
    Assign {
        node: NodeKey,
        tasks: Vec<lote_types::model::TaskKey>,
    },
    /// Requeues attempts that were recalled before they started; they do not count as tries.
    Recalled {
        node: NodeKey,
        attempts: Vec<AttemptRef>,
    },
    /// A node reports starts and ends of attempts.
    Report {
        node: NodeKey,
        attempts: Vec<AttemptReport>,
    },
    /// The retry back-off of these tasks is over.
    RetryDue {
        tasks: Vec<lote_types::model::TaskKey>,
    },

    /// Does the next step of an operation too large for one log entry, such as deleting a job.
    Continue {
        cursor: CursorKey,
    },

    /// A change to blob storage: containers, blobs or staged blocks.
    Blob(Box<BlobAction>),

    /// Names the cluster. A repeat with the same id changes nothing; a repeat with another id is
    /// refused.
    ClusterInit {
        settings: Box<ClusterSettings>,
    },
    TokenAdd {
        token: TokenId,
        /// The BLAKE3 hash of the token's secret.
        secret_hash: [u8; 32],
        role: MemberRole,
        expires: Timestamp,
        uses: u32,
        note: String,
    },
    TokenRevoke {
        token: TokenId,
    },
    /// Admits a worker or coordinator to the cluster, or updates its record if it is already a
    /// member.
    MemberAdmit {
        /// The peer's join token. `None` if the operator admits the peer directly, as for the
        /// workers that `lote up` starts.
        token: Option<TokenClaim>,
        admission: Box<AdmissionRequest>,
        replacing: ReplacementMode,
    },
    /// Removes a member at once, whatever runs on it. Coordinators leave by
    /// [`Action::CoordinatorLeave`], and workers that may be alive by [`Action::HostDrain`]; this
    /// action remains for replaying the logs of earlier versions, and for workers that cannot come
    /// back.
    MemberRemove {
        peer: String,
    },
    /// Makes the proposer the only coordinator, with Raft id `member`. The only Raft voter proposes
    /// this after its data folder was created, recovered or restored. Workers and tokens stay.
    CoordinatorFounded {
        admission: Box<AdmissionRequest>,
        member: u64,
    },
    /// Enables the rules and commands of version `to`. `witnesses` lists all coordinators and the
    /// versions that they support.
    VersionRaise {
        to: ClusterVersion,
        witnesses: Vec<VersionSupportReport>,
    },
    /// Pins the cluster version until `VersionRelease`, so that a rollback to software of that
    /// version stays possible.
    VersionHold,
    VersionRelease,
    ScheduleAdd {
        spec: Box<ScheduleSpec>,
    },
    ScheduleChange {
        schedule: ScheduleId,
        condition: Precondition,
        change: ScheduleOperation,
    },
    /// A schedule's deadline has passed; no-op if it has not.
    ScheduleCheck {
        schedule: ScheduleKey,
    },
    /// Starts to remove a coordinator: the leader removes it from Raft, then proposes
    /// [`Action::CoordinatorLeft`].
    CoordinatorLeave {
        peer: String,
    },
    /// Deletes the record of a coordinator that was removed from Raft. All members then refuse that
    /// coordinator's connections.
    CoordinatorLeft {
        peer: String,
    },
    /// Removes a worker once its nodes are gone. If `forced`, removes the worker at once; its tasks
    /// rerun only after its lease has expired.
    HostDrain {
        peer: String,
        forced: bool,
    },
    /// Stores a blob that an attempt wrote. Refused if the attempt is outdated, by the same rule as
    /// a report of its end. `put` is a [`BlobAction::Put`], and `peer` is the reporting host.
    Output {
        producer: Producer,
        peer: String,
        put: Box<BlobAction>,
    },
    ApplicationChange {
        application: ApplicationId,
        change: PackageChange,
    },
    /// The dispatcher requeues these running attempts to make room for tasks of `priority`. Skips
    /// attempts that may not be preempted.
    Preempt {
        node: NodeKey,
        priority: i16,
        attempts: Vec<AttemptRef>,
    },
    /// The dispatcher assigns a multi-node task to these nodes, the primary first: all of them or
    /// none.
    AssignGang {
        task: lote_types::model::TaskKey,
        nodes: Vec<NodeKey>,
    },
    /// The coordination command of these subtasks returned 0.
    Coordinated {
        node: NodeKey,
        attempts: Vec<AttemptRef>,
    },
    /// Changes one node, identified by name.
    NodeChange {
        pool: PoolId,
        node: String,
        change: NodeChange,
    },
    /// Removes the directories of a job's preparation tasks; no-op if their retention time has not
    /// passed.
    PreparationsRemove {
        job: JobKey,
    },
    /// Sets whether users may reimage nodes. Operators always may.
    ReimageAllow {
        is_allowed: bool,
    },
    /// Adds as many of an array's tasks as one command may. The ids of the remaining tasks are
    /// reserved until they are added.
    ArrayAdd {
        job: JobId,
        array: Box<TaskArray>,
    },
    /// Details of attempts that a host reported: resource usage, container id, error line.
    Facts {
        attempts: Vec<(AttemptRef, ReportedAttemptDetails)>,
    },
    /// Requeues `victim` to make room for a job manager task that must restart, if the eviction is
    /// allowed.
    Evict {
        manager: lote_types::model::TaskKey,
        victim: AttemptRef,
    },
    /// Enables or changes a pool's autoscaling; `None` disables it.
    PoolAutoScale {
        pool: PoolId,
        condition: Precondition,
        change: Option<Box<ScalingChange>>,
    },
    /// Applies the result of a pool's autoscale formula. `revision` identifies the autoscale
    /// settings that were evaluated.
    PoolScaled {
        pool: PoolKey,
        revision: u64,
        run: Box<ScalingRun>,
        targets: Targets,
        option: DeallocationOption,
    },
    /// Records a sample of these pools' counts for autoscale formulas; see
    /// [`super::pools::autoscale::POOLS_SAMPLED_MAX`].
    PoolsSampled {
        samples: Vec<(PoolKey, PoolCounts)>,
    },
    /// Removes the nodes with these ids, and lowers the pool's targets to match.
    NodesRemove {
        pool: PoolId,
        condition: Precondition,
        nodes: Vec<String>,
        timeout: Span,
        option: DeallocationOption,
    },
    /// The host has begun to reboot a node, for the request made at `asked`.
    NodeRebooted {
        node: NodeKey,
        asked: Timestamp,
    },
    /// The allocator preempts this low-priority node to make room for a dedicated one.
    NodePreempt {
        node: NodeKey,
    },
    /// Puts a preempted or deallocated node on this host, which has room.
    NodeReturn {
        node: NodeKey,
        host: HostKey,
    },
    /// Changes the keys of the account.
    AccountKeys {
        change: KeyChange,
    },
    /// Begins or ends maintenance: the worker gets no more nodes and tasks, but stays a member and
    /// keeps its nodes.
    HostMaintain {
        peer: String,
        begins: bool,
    },
    /// Makes the job start when the `others` have ended.
    JobFollow {
        job: JobId,
        others: Vec<(JobId, JobEnd)>,
    },
    /// Sets the machine resources and limits that each task of the job requests.
    JobRequest {
        job: JobId,
        request: Box<ResourceRequest>,
    },
    /// Sets how many tasks, across all jobs, may use this named limit at once (one unit each);
    /// `None` removes the limit.
    LimitSet {
        name: String,
        most: Option<u32>,
    },
    /// Changes the access tokens of the account.
    AccessChange {
        change: AccessChange,
    },
    /// Removes an empty account.
    AccountRemove {
        name: String,
    },
    CertificateChange {
        change: CertificateChange,
    },
    /// Creates at most 10 jobs with their first tasks, all or none. Each job may wait for those
    /// before it.
    JobsMake {
        jobs: Vec<JobWithTasks>,
    },
    /// Machines joined or left: resizes the pool to one node per machine.
    PoolMachines {
        pool: PoolKey,
    },
    /// Sets whether a worker is trusted to confirm the identity of the users on its machine.
    HostTrust {
        peer: String,
        is_trusted: bool,
    },
    /// Sets how many units of this named limit one user may hold at a time; `None`: no per-user
    /// cap.
    LimitEach {
        name: String,
        each: Option<u32>,
    },
    /// Sets the rules for fair-share scheduling between users.
    TurnsSet {
        rules: FairShareRules,
    },
    /// Requeues a task under the same id, as soon as its process has ended.
    TaskRequeue {
        job: JobId,
        task: TaskId,
        condition: Precondition,
    },
    /// How long jobs of the account are kept after their end; `None`: for ever.
    RetentionSet {
        keep_ms: Option<u64>,
    },
    /// Wraps an action that a request caused, and records it in the audit log.
    By {
        deed: Box<AuditedChange>,
        #[serde(deserialize_with = "codec::nested")]
        action: Box<Action>,
    },
    /// Records the load that a worker reported for its machine.
    HostLoad {
        host: HostKey,
        load: MachineLoad,
    },
    /// Preempts and requeues running attempts for a waiting job. Skips attempts that may no longer
    /// be preempted.
    MakeRoom {
        job: JobKey,
        attempts: Vec<AttemptRef>,
    },
    /// Changes the scheduling rules of a pool.
    PoolRulesSet {
        pool: PoolId,
        patch: Box<PoolRulesPatch>,
    },
    /// Schedules a worker's drain. If the given time has passed, the drain begins at once.
    HostDrainAt {
        peer: String,
        at: Timestamp,
        reason: String,
    },
    /// The time of a host's planned drain has come.
    HostDrainDue {
        host: HostKey,
    },
    /// Sets or lifts one of a job's start conditions.
    JobStart {
        job: JobId,
        change: StartChange,
    },
    /// A job's begin time has come; no-op if it has not.
    JobBegin {
        job: JobKey,
    },
    /// A dry run of [`Action::JobsMake`]: makes the same checks, but changes nothing.
    JobsCheck {
        jobs: Vec<JobWithTasks>,
    },
    /// A host's lease has expired. Its tasks are requeued, except for tasks that may keep running
    /// without a lease.
    LeaseExpired {
        host: HostKey,
    },
    /// A lost host has reconnected and still runs these attempts. Each attempt counts as running
    /// again if its task is still waiting.
    Resume {
        node: NodeKey,
        boot: BootId,
        attempts: Vec<AttemptRef>,
    },
    LeaseSet {
        lease_ms: u64,
    },
    /// All host leases that were granted before the lease length changed have expired.
    LeaseSettled {
        revision: u32,
    },
    /// Drains a host whose health check, prolog or epilog has failed.
    HostFailed {
        host: HostKey,
        reason: String,
    },
    /// Sets the cluster's time back if it is ahead of `to`, and confirms each `ClockStep`.
    ClockSet {
        to: Timestamp,
    },
    PersonChange {
        name: String,
        change: PersonChange,
    },
    HostCondition {
        host: HostKey,
        condition: HostHealth,
    },
    /// Turns a pool of one node into a pool with a node on each machine. The node stays, with its
    /// tasks and their output.
    PoolSpread {
        pool: PoolId,
    },
    HostHook {
        host: HostKey,
        report: HookReport,
    },
    /// Holds or releases jobs that were restored from a backup.
    RestoredJobs {
        jobs: Vec<JobKey>,
        are_held: bool,
    },
    /// Assigns a task to several nodes, with this many of its ranks on each.
    AssignParts {
        task: lote_types::model::TaskKey,
        parts: Vec<(NodeKey, u32)>,
    },
    IdleReport {
        node: NodeKey,
        report: IdleReport,
    },
    HostBoot {
        host: HostKey,
        report: lote_types::model::BootReport,
    },
    /// Drains a worker, so that its machine reboots once it is idle.
    HostReboot {
        peer: String,
        reason: Option<String>,
    },
    /// The machine is idle, so its worker may be told to reboot it.
    HostRebootDue {
        host: HostKey,
    },
    BackupTaken,
    /// Records what a worker has found out about its machine.
    HostSurvey {
        host: HostKey,
        survey: HostSurvey,
    },
    /// Adds a token with which one worker joins and is trusted.
    TrustTokenAdd {
        token: TokenId,
        secret_hash: [u8; 32],
        expires: Timestamp,
        note: String,
    },
    /// Records a run of the scheduled backup of the coordinator `peer`, or ends that schedule.
    BackupSchedule {
        peer: String,
        change: BackupScheduleChange,
    },
    RemoteChange {
        remote: RemoteName,
        change: RemoteChange,
    },
    /// A temporary worker has stopped its tasks, and will not return.
    HostLeft {
        host: HostKey,
    },
    /// A temporary worker has been unreachable for so long that it cannot return; refused if it has
    /// not.
    HostForgetDue {
        host: HostKey,
    },
    /// Follows a forward step of the coordinators' clocks; no-op if the cluster's time has reached
    /// `to`.
    ClockStep {
        to: Timestamp,
    },
    /// Like [`Action::PoolScaled`], for a run before its time that gives an empty pool nodes. The
    /// pool's interval starts again.
    PoolWoken {
        pool: PoolKey,
        revision: u64,
        run: Box<ScalingRun>,
        targets: Targets,
        option: DeallocationOption,
    },
    /// Sets the account's core quota; `None` makes it unlimited.
    CoreQuotaSet {
        cores: Option<u32>,
    },
    /// An attempt has given up its slots and its part of the machine, and only stores its results.
    /// `started` counts if its start has not been reported.
    Storing {
        node: NodeKey,
        attempt: AttemptRef,
        started: Timestamp,
    },
    OwnedTokenAdd {
        token: Box<OwnedToken>,
    },
    /// Declares the account to be the operator's own, or withdraws that.
    OwnAccountSet {
        is_own: bool,
    },
    /// These attempts count as dead, although their silent hosts have not confirmed that.
    GiveUp {
        attempts: Vec<AttemptRef>,
    },
    /// Lends waiting tasks to a warm task's attempt, or ends such loans.
    Loans {
        borrower: AttemptRef,
        change: LoanChange,
    },
    /// Like [`Action::TaskTerminate`] for each of these tasks that exists and has not ended.
    TasksTerminate {
        job: JobId,
        tasks: Vec<TaskId>,
    },
    /// A dummy command of the future release that upgrade tests simulate
    /// (`cluster_version::play_next_build`). Must stay the last variant.
    #[cfg(debug_assertions)]
    Rehearse {
        software: String,
    },
}

//! An exact copy of the command types of release 430dd06. [`crate::state::Action`] documents them.

use crate::autoscale::Targets;
use crate::state::blobs::BlobAction;
use crate::state::cluster_version::{ClusterVersion, VersionSupportReport};
use crate::state::command::{
    AdmissionRequest, CursorKey, IdempotencyKey, KeyChange, NodeChange, PackageChange,
    Precondition, SteppedRange, TokenClaim,
};
use crate::state::records::ClusterSettings;
use crate::state::subjects::accounts::access::AccessChange;
use crate::state::subjects::accounts::certificates::CertificateChange;
use crate::state::subjects::pools::scaling::{PoolCounts, ScalingChange, ScalingRun};
use lote_types::model::{
    AccountId, ApplicationId, AttemptRef, BootId, DeallocationOption, DisableTasks, HostCapacity,
    HostKey, JobEnd, JobId, JobKey, MemberRole, NodeError, NodeKey, PackageReference, PoolId,
    PoolKey, Producer, ResizeError, ScheduleId, ScheduleKey, Span, StartTaskInfo,
    TaskDependencyRules, TaskId, TaskKey, Timestamp, TokenId, Usage,
};
use lote_types::protocol::host::{AttemptReport, NodePhase};
use lote_types::stored_formats::job::{
    AutoPool, JobExtra, JobPatch, JobSpec, ResourceRequest, SchedulePatch, ScheduleSpec,
};
use lote_types::stored_formats::pool::{PoolExtra, PoolPatch, PoolSpec};
use lote_types::stored_formats::task::{TaskExtra, TaskSpec};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub struct Command {
    pub account: AccountId,
    pub key: IdempotencyKey,
    pub action: Action,
}

#[derive(Serialize, Deserialize)]
pub enum Action {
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
    PoolSettled {
        pool: PoolKey,
        errors: Vec<ResizeError>,
    },
    HostJoined {
        peer: String,
        name: String,
        boot: BootId,
        capacity: HostCapacity,
        address: String,
        software: String,
    },
    HostUnknown {
        host: HostKey,
    },
    HostLost {
        host: HostKey,
    },
    NodeGrant {
        pool: PoolKey,
        host: HostKey,
        node_id: String,
        dedicated: bool,
    },
    NodeRevoke {
        node: NodeKey,
        option: DeallocationOption,
    },
    NodeGone {
        node: NodeKey,
    },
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
    JobExpire {
        job: JobKey,
    },
    JobCheckComplete {
        job: JobKey,
    },
    TasksAdd {
        job: JobId,
        tasks: Vec<TaskAdd>,
    },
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
    Assign {
        node: NodeKey,
        tasks: Vec<TaskKey>,
    },
    Recalled {
        node: NodeKey,
        attempts: Vec<AttemptRef>,
    },
    Report {
        node: NodeKey,
        attempts: Vec<AttemptReport>,
    },
    RetryDue {
        tasks: Vec<TaskKey>,
    },
    Continue {
        cursor: CursorKey,
    },
    Blob(Box<BlobAction>),
    ClusterInit {
        settings: Box<ClusterSettings>,
    },
    TokenAdd {
        token: TokenId,
        secret_hash: [u8; 32],
        role: MemberRole,
        expires: Timestamp,
        uses: u32,
        note: String,
    },
    TokenRevoke {
        token: TokenId,
    },
    MemberAdmit {
        token: Option<TokenClaim>,
        admission: Box<AdmissionRequest>,
    },
    MemberRemove {
        peer: String,
    },
    HostPresented {
        peer: String,
        name: String,
        boot: BootId,
        capacity: HostCapacity,
        address: String,
        software: String,
        machine: String,
    },
    CoordinatorFounded {
        admission: Box<AdmissionRequest>,
        member: u64,
    },
    VersionRaise {
        to: ClusterVersion,
        witnesses: Vec<VersionSupportReport>,
    },
    VersionHold,
    VersionRelease,
    TiedTasksAdd {
        job: JobId,
        tasks: Vec<(TaskAdd, TaskDependencyRules)>,
    },
    ScheduleAdd {
        spec: Box<ScheduleSpec>,
    },
    ScheduleChange {
        schedule: ScheduleId,
        condition: Precondition,
        change: ScheduleChange,
    },
    ScheduleCheck {
        schedule: ScheduleKey,
    },
    CoordinatorLeave {
        peer: String,
    },
    CoordinatorLeft {
        peer: String,
    },
    MemberReplace {
        token: Option<TokenClaim>,
        admission: Box<AdmissionRequest>,
    },
    HostDrain {
        peer: String,
        forced: bool,
    },
    Output {
        producer: Producer,
        peer: String,
        put: Box<BlobAction>,
    },
    JobAddWith {
        spec: Box<JobSpec>,
        extras: Vec<JobExtra>,
    },
    JobPatchWith {
        job: JobId,
        condition: Precondition,
        patch: Box<JobPatch>,
        auto_pool: Box<AutoPool>,
    },
    ScheduleAddWith {
        spec: Box<ScheduleSpec>,
        extras: Vec<JobExtra>,
    },
    SchedulePatchWith {
        schedule: ScheduleId,
        condition: Precondition,
        patch: Box<SchedulePatch>,
        extras: Vec<JobExtra>,
    },
    TasksAddWith {
        job: JobId,
        tasks: Vec<(TaskAdd, TaskDependencyRules, Vec<TaskExtra>)>,
    },
    PoolAddWith {
        spec: Box<PoolSpec>,
        extras: Vec<PoolExtra>,
    },
    PoolPatchWith {
        pool: PoolId,
        condition: Precondition,
        patch: Box<PoolPatch>,
        packages: Vec<PackageReference>,
    },
    ApplicationChange {
        application: ApplicationId,
        change: PackageChange,
    },
    Preempt {
        node: NodeKey,
        priority: i16,
        attempts: Vec<AttemptRef>,
    },
    AssignGang {
        task: TaskKey,
        nodes: Vec<NodeKey>,
    },
    Coordinated {
        node: NodeKey,
        attempts: Vec<AttemptRef>,
    },
    NodeChange {
        pool: PoolId,
        node: String,
        change: NodeChange,
    },
    PreparationsRemove {
        job: JobKey,
    },
    ReimageAllow {
        is_allowed: bool,
    },
    ArrayAdd {
        job: JobId,
        array: Box<TaskArray>,
    },
    Used {
        attempts: Vec<(AttemptRef, Usage)>,
    },
    Evict {
        manager: TaskKey,
        victim: AttemptRef,
    },
    PoolAutoScale {
        pool: PoolId,
        condition: Precondition,
        change: Option<Box<ScalingChange>>,
    },
    PoolScaled {
        pool: PoolKey,
        revision: u64,
        run: Box<ScalingRun>,
        targets: Targets,
        option: DeallocationOption,
    },
    PoolsSampled {
        samples: Vec<(PoolKey, PoolCounts)>,
    },
    Contained {
        attempts: Vec<(AttemptRef, String)>,
    },
    NodesRemove {
        pool: PoolId,
        condition: Precondition,
        nodes: Vec<String>,
        timeout: Span,
        option: DeallocationOption,
    },
    NodeRebooted {
        node: NodeKey,
        asked: Timestamp,
    },
    NodePreempt {
        node: NodeKey,
    },
    NodeReturn {
        node: NodeKey,
        host: HostKey,
    },
    AccountKeys {
        change: KeyChange,
    },
    HostMaintain {
        peer: String,
        begins: bool,
    },
    JobFollow {
        job: JobId,
        others: Vec<(JobId, JobEnd)>,
    },
    JobRequest {
        job: JobId,
        request: Box<ResourceRequest>,
    },
    LimitSet {
        name: String,
        most: Option<u32>,
    },
    Failed {
        attempts: Vec<(AttemptRef, String)>,
    },
    AccessChange {
        change: AccessChange,
    },
    AccountRemove {
        name: String,
    },
    CertificateChange {
        change: CertificateChange,
    },
    Peaked {
        attempts: Vec<(AttemptRef, u32)>,
    },
}

#[derive(Serialize, Deserialize)]
pub enum ScheduleChange {
    Patch(Box<SchedulePatch>),
    Disable,
    Enable,
    Terminate { force: bool },
    Delete,
    Discard,
}

#[derive(Serialize, Deserialize)]
pub struct TaskAdd {
    pub spec: TaskSpec,
    pub slots: u16,
    pub max_wall_clock: Span,
    pub retention: Span,
    pub max_retry_count: Option<i32>,
}

#[derive(Serialize, Deserialize)]
pub struct TaskArray {
    pub numbers: SteppedRange,
    pub task: TaskAdd,
    pub ties: TaskDependencyRules,
    pub extras: Vec<TaskExtra>,
}

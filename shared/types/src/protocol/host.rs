//! The messages of the session between a host and the leader (decision 0002).
//!
//! The leader sends a host either *desired state* (the nodes to run) or numbered task *attempts*,
//! whose numbers expose stale ones. So a lost message does no harm: after a reconnect both sides
//! compare their lists of nodes and attempts. Where possible, messages carry totals rather than
//! deltas: a [`HostMessage::Ask`] says how much work a node wants to hold in total.

use super::input_hints::InputHints;
use super::members::Member;
use super::session::SessionResume;
use crate::model::pools::node_system::NodeSystem;
use crate::model::{
    AccountId, AttemptOutcome, AttemptRef, BootId, BootReport, EnvironmentSetting, Grant,
    HookReport, HostCapacity, HostHealth, HostKey, HostSurvey, IdleQuestion, IdleReport,
    MachineLoad, NodeError, NodeKey, RebootOrder, ReportedAttemptDetails, StartTaskInfo, TaskKey,
    Timestamp,
};
use crate::spec::{StartTask, TaskSpec};
use serde::{Deserialize, Serialize};
use smol_str::SmolStr;

/// A coordinator's first reply to a connecting host: whether it is the leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Greeting {
    /// This coordinator is the leader; the value says where the session resumes or begins.
    Leads(SessionResume),
    /// This coordinator is not the leader, and the stream ends here.
    Elsewhere(LeaderRedirect),
}

/// A non-leader's redirect, which tells a host where to find the leader.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderRedirect {
    /// The newest term this coordinator knows of.
    pub term: u64,
    /// Peer id of the leader of that term; `None` while no leader is known.
    pub leader: Option<String>,
    /// Every coordinator, with addresses, so that a host which knows only this coordinator can try
    /// the others.
    pub coordinators: Vec<Member>,
}

/// The leader's answer to [`Hello`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HelloResponse {
    /// No longer sent. It keeps the numbers of the other variants.
    Retired,
    /// The host is refused; the text is a human-readable reason.
    Refused(String),
    Welcome(Box<Welcome>),
}

/// A host's first message once it has found the leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The host's machine name, for display only.
    pub name: String,
    /// An id that changes whenever the host's keeper starts afresh, with no tasks running.
    pub boot: BootId,
    pub capacity: HostCapacity,
    /// Version of the `lote` binary, for display only.
    pub software: String,
    /// Address at which tasks of this host can be reached, as shown in `ipAddress`.
    pub address: String,
    /// Every node the host still has.
    pub nodes: Vec<NodeKey>,
    /// Every attempt the host holds: queued, running, or ended and not yet acknowledged.
    pub attempts: Vec<(NodeKey, AttemptRef)>,
    /// Identifies the machine (`lote_shared::machine_id::hash`), so that a copied identity is
    /// noticed.
    pub machine: String,
}

/// The leader's reply to an accepted [`Hello`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// The leader's [`PROTOCOL`] version; 0 if the session uses the message format of older
    /// releases.
    pub protocol: u32,
    pub host: HostKey,
    /// Length of a lease in milliseconds.
    pub lease_ms: u64,
    /// Cluster time when this was sent.
    pub now: Timestamp,
    /// The nodes that this host must have; the host wipes all other nodes.
    pub grants: Vec<NodeGrant>,
    /// The attempts from the host's `Hello` that are still assigned to this host. The host kills
    /// all other attempts.
    pub keep: Vec<AttemptRef>,
    /// URL prefixes of the cluster's own storage, one per account, without a final slash. The host
    /// transfers URLs with these prefixes over `protocol::data` to a coordinator.
    pub storage_endpoints: Vec<String>,
    /// The cluster's members, including the sender. The host saves the coordinators to disk, and
    /// accepts only these members as peers.
    pub members: Vec<Member>,
}

/// A node that the leader assigns to a host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeGrant {
    pub node: NodeKey,
    /// `tvm-…`, the name users see and `AZ_BATCH_NODE_ID`.
    pub node_id: String,
    pub pool_id: String,
    pub account: AccountId,
    pub account_name: String,
    /// Batch endpoint without a final slash: `AZ_BATCH_ACCOUNT_URL`.
    pub account_url: String,
    pub dedicated: bool,
    pub slots: u16,
    pub cores: u32,
    pub start_task: Option<StartTask>,
}

impl NodeGrant {
    /// The node's own operating system, if it has one. It is sent as a part of the start task,
    /// because only specs can gain members.
    pub fn system(&self) -> Option<&NodeSystem> {
        self.start_task.as_ref()?.system.as_deref()
    }
}

/// Job data that is sent once per task chunk and shared by that job's tasks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedJobData {
    pub job_id: SmolStr,
    /// The job's `commonEnvironmentSettings`.
    pub environment: Vec<EnvironmentSetting>,
}

/// One attempt to run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskLaunch {
    pub attempt: AttemptRef,
    /// Index into [`TaskChunk::jobs`].
    pub job: u32,
    pub slots: u16,
    /// Milliseconds from start to forced end; `None` = no limit.
    pub wall_clock_ms: Option<u64>,
    /// Milliseconds the task directory is kept after completion; `None` = for ever.
    pub retention_ms: Option<u64>,
    /// Whether a non-zero exit code is final, so that output files are uploaded
    /// (`task-execution.md` §7).
    pub last_try: bool,
    pub part: AttemptRole,
    /// The machine resources granted to the task; empty if its job requests none.
    pub grant: Grant,
    pub spec: TaskSpec,
}

/// The part of a task that an attempt runs: the whole task, or one command of a multi-instance
/// task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AttemptRole {
    /// The whole task; the usual case.
    Whole,
    /// The coordination command on one node of a multi-instance task (`task-execution.md` §13).
    /// Once it has returned 0, the host sends [`HostMessage::Coordinated`]; its background
    /// processes keep running until the attempt is ended.
    Coordination {
        /// The key of the multi-instance task, which owns the task directory. It may differ from
        /// the attempt's key.
        task: TaskKey,
        /// The instance's number. Instance 0 is the primary, which runs the task's main command
        /// afterwards.
        number: u16,
        /// The first `common` resource files go to the task's directory; the other files go to
        /// `wd`.
        common: u32,
    },
    /// The main command of a multi-instance task. It runs on the primary, in the directory that the
    /// coordination attempt prepared.
    Application,
}

/// The version of the messages in this file. It goes up by one with each new message or field,
/// which is only sent to a peer of at least that version. Hosts report their version in the label
/// [`PROTOCOL_LABEL`], leaders in [`Welcome::protocol`].
pub const PROTOCOL: u32 = 20;
/// The oldest version with which a leader and a host work together.
pub const OLDEST_PROTOCOL: u32 = PROTOCOL - 1;
/// Name of the host label that holds the host's [`PROTOCOL`] version.
pub const PROTOCOL_LABEL: &str = "lote.protocol";

/// A batch of tasks for one node. Data that the tasks share is included only once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskChunk {
    pub node: NodeKey,
    pub jobs: Vec<SharedJobData>,
    pub tasks: Vec<TaskLaunch>,
}

/// Why an attempt is to be ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum KillReason {
    /// The cluster state no longer assigns this attempt to this node; the attempt's reports are
    /// dropped.
    Fenced,
    /// A user, the job or an action on the node ended the attempt.
    Ended,
    /// The task goes back to the queue.
    Requeued,
    /// The task has left its GPUs idle. Sent only to a worker that has just confirmed it.
    Idle,
}

/// A message from the leader to a host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaderMessage {
    /// Run these attempts.
    Run(TaskChunk),
    /// Run this node on the host.
    Grant(Box<NodeGrant>),
    /// Remove this node: end its tasks, wipe its root directory, then send
    /// [`HostMessage::NodeGone`].
    Revoke(NodeKey),
    /// Return these attempts to the leader unless they have started; the host answers with
    /// [`HostMessage::Recalled`].
    Recall { node: NodeKey, attempts: Vec<AttemptRef> },
    /// End this attempt's processes after a grace period, then report the attempt.
    Kill { node: NodeKey, attempt: AttemptRef, reason: KillReason },
    /// The wall-clock limit of a running attempt changed. The limit is in milliseconds from the
    /// attempt's start.
    WallClock { node: NodeKey, attempt: AttemptRef, wall_clock_ms: Option<u64> },
    /// Remove the directories of these tasks, because the tasks or their job were deleted.
    Clean { node: NodeKey, directories: Vec<TaskDirectory> },
    /// The cluster's members or storage endpoints have changed; replaces the lists from the
    /// [`Welcome`].
    Members { members: Vec<Member>, storage_endpoints: Vec<String> },
    /// The retention time or the last-try flag of a running attempt changed: see [`TaskLaunch`].
    Limits { node: NodeKey, attempt: AttemptRef, retention_ms: Option<u64>, last_try: bool },
    /// The answer to [`HostMessage::Kept`]: these tasks were deleted, so their directories can go.
    Forget { node: NodeKey, tasks: Vec<TaskKey> },
    /// End this node's tasks and restart it, keeping its files and using the start task in `grant`;
    /// then send [`HostMessage::Rebooted`].
    Reboot { grant: Box<NodeGrant>, asked: Timestamp },
    /// The PEM certificate of the CA that signed the cluster's TLS certificates, so that tasks can
    /// trust the cluster's endpoints.
    Trust(String),
    /// The answer to [`HostMessage::HaveJobsEnded`]: these jobs have ended, and their release tasks
    /// have run.
    JobsEnded { node: NodeKey, jobs: Vec<SmolStr> },
    /// Like `JobsEnded`, but also says which of the jobs are from Slurm's commands. Since
    /// protocol 11.
    SlurmJobsEnded { node: NodeKey, jobs: Vec<SmolStr>, of_slurm: Vec<SmolStr> },
    /// Look again at an attempt that was reported as idle, and answer with [`HostMessage::Idle`].
    ConfirmIdle { node: NodeKey, attempt: AttemptRef, question: IdleQuestion },
    /// Reboot the machine, which is drained and idle.
    RebootMachine(RebootOrder),
    /// The time by which task directories expire. It lags behind cluster time after a jump of the
    /// clock.
    AgeTime(Timestamp),
    /// Fetch the inputs of the tasks that a node will probably run next.
    Hints(InputHints),
}

impl LeaderMessage {
    /// Returns the node that handles this message; `None` if the host itself handles it.
    pub fn node(&self) -> Option<NodeKey> {
        match self {
            LeaderMessage::Run(chunk) => Some(chunk.node),
            LeaderMessage::Revoke(node)
            | LeaderMessage::Recall { node, .. }
            | LeaderMessage::Kill { node, .. }
            | LeaderMessage::WallClock { node, .. }
            | LeaderMessage::Limits { node, .. }
            | LeaderMessage::Clean { node, .. }
            | LeaderMessage::JobsEnded { node, .. }
            | LeaderMessage::SlurmJobsEnded { node, .. }
            | LeaderMessage::ConfirmIdle { node, .. }
            | LeaderMessage::Forget { node, .. } => Some(*node),
            LeaderMessage::Reboot { grant, .. } => Some(grant.node),
            LeaderMessage::Grant(_)
            | LeaderMessage::Members { .. }
            | LeaderMessage::AgeTime(_)
            | LeaderMessage::Hints(_)
            | LeaderMessage::Trust(_)
            | LeaderMessage::RebootMachine(_) => None,
        }
    }
}

/// Identifies a task's directory below its node's root.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskDirectory {
    pub job_id: String,
    pub task_id: String,
    /// The task that owns the directory. The directory is not removed if a later task of the same
    /// name now owns it.
    pub task: TaskKey,
}

/// A report that one attempt has started or ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptReport {
    pub attempt: AttemptRef,
    /// When the attempt started, in cluster time. The state machine clamps it to between the
    /// assignment and the current time.
    pub started: Option<Timestamp>,
    /// `None` while the attempt still runs.
    pub end: Option<AttemptEnd>,
}

/// The end of an attempt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptEnd {
    pub at: Timestamp,
    pub outcome: AttemptOutcome,
}

/// A message from a host to the leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HostMessage {
    /// Attempts that started or ended. A final report is kept by the host until it is acknowledged
    /// as durable.
    Report { node: NodeKey, attempts: Vec<AttemptReport> },
    /// Requests tasks. `slots` is the total for running and queued tasks: the node's slots plus a
    /// prefetch that depends on how long recent tasks took. It is 0 until the node is ready.
    Ask { node: NodeKey, slots: u32 },
    /// These attempts were recalled before they started.
    Recalled { node: NodeKey, attempts: Vec<AttemptRef> },
    /// The node service came up or its readiness changed.
    Node {
        node: NodeKey,
        phase: NodePhase,
        start_task: Option<Box<StartTaskInfo>>,
        errors: Vec<NodeError>,
    },
    /// A revoked node has been wiped.
    NodeGone { node: NodeKey },
    /// The coordination command of these attempts returned 0; its background processes are running.
    Coordinated { node: NodeKey, attempts: Vec<AttemptRef> },
    /// Details of attempts, such as peak memory or container id. Details about an attempt's end are
    /// sent after the report of that end.
    Facts { node: NodeKey, attempts: Vec<(AttemptRef, ReportedAttemptDetails)> },
    /// Lists the tasks whose directories the node still keeps, so that the leader can name the
    /// deleted ones. The node may have missed deletions, and the cluster state records only the
    /// node of a task's latest attempt.
    Kept { node: NodeKey, tasks: Vec<TaskKey> },
    /// The node's old processes have all ended, and the node is restarting. `asked` identifies the
    /// [`LeaderMessage::Reboot`] that this message answers.
    Rebooted { node: NodeKey, asked: Timestamp },
    /// How much of the host's machine is in use; sent once a minute at most.
    Load(MachineLoad),
    /// Asks which of these jobs have ended, so that the node can pack their directories.
    HaveJobsEnded { node: NodeKey, jobs: Vec<SmolStr> },
    /// A hook has failed, so the leader must drain the machine until an operator resumes it. Since
    /// protocol 11.
    Failed { reason: String },
    /// The machine's condition. Sent after the [`Welcome`] message, when the condition changes, and
    /// once a minute.
    Condition(HostHealth),
    /// A result of the health check or a prolog.
    Hook(HookReport),
    /// Whether an attempt leaves its GPUs idle. Sent only if the attempt's assignment asks for it.
    Idle { node: NodeKey, report: IdleReport },
    /// The machine's boot, sent after the [`Welcome`] message and once a minute; or a failed
    /// reboot.
    Boot(BootReport),
    /// Sent at the same occasions as `Condition`.
    Survey(HostSurvey),
    /// The last message of a temporary worker: none of its tasks runs any more, and it will not
    /// return. The cluster forgets the worker, and requeues the attempts that it still holds. Since
    /// protocol 13.
    Leave,
    /// The attempt's processes have ended, and it has given up its slots, cores, memory and GPUs
    /// while it stores its results. Sent before the start of any attempt that takes them, and only
    /// if the attempt's assignment allows it.
    Storing { node: NodeKey, attempt: AttemptRef, started: Timestamp },
}

/// The final [`HostMessage::Report`] messages, and their [`HostMessage::Facts`], that no leader
/// acknowledged before the host's machine restarted.
///
/// The host sends them on a stream of `Protocol::Ends` before its [`Hello`], whose new boot id
/// would make the leader run these attempts again. The answer is [`EndsRecorded`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedEnds(pub Vec<HostMessage>);

/// Confirms that each message of [`SavedEnds`] is durable or outdated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndsRecorded;

/// A node's readiness as its host sees it; the node state that the API shows is derived from this
/// and from the cluster state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodePhase {
    /// The node service is up and prepares the node.
    Starting,
    /// The start task runs and must succeed first.
    WaitingForStartTask,
    /// The start task has failed, and will not be retried.
    StartTaskFailed,
    /// Accepts tasks.
    Ready,
    /// The node cannot run tasks; the accompanying errors say why.
    Unusable,
}

/// One frame of a session; see [`super::session`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionFrame<M> {
    /// A message with its number (from 1 up in each direction of a session).
    Message { number: u64, message: M },
    /// The sender of this frame has durably recorded all messages up to this number.
    Ack { up_to: u64 },
    /// Sent by the leader in answer to a `Ping`.
    Lease(LeaseRenewal),
    /// Sent by the host every third of a lease; the leader answers with a [`LeaseRenewal`]. A ping
    /// from the leader asks the host to ping at once, so that the leader can distinguish a live
    /// host from a replaced host.
    Ping { sent_ms: u64 },
}

impl<M> SessionFrame<M> {
    /// Converts the frame's message, if it has one, with `convert`.
    pub fn map<N>(self, convert: impl FnOnce(M) -> N) -> SessionFrame<N> {
        match self {
            SessionFrame::Message { number, message } => {
                SessionFrame::Message { number, message: convert(message) }
            }
            SessionFrame::Ack { up_to } => SessionFrame::Ack { up_to },
            SessionFrame::Lease(lease) => SessionFrame::Lease(lease),
            SessionFrame::Ping { sent_ms } => SessionFrame::Ping { sent_ms },
        }
    }
}

/// A renewal of a host's lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseRenewal {
    /// The host's clock reading, copied from its `Ping`. The lease ends at `sent_ms + lease_ms` on
    /// the host's clock, so network delay never lengthens the lease.
    pub sent_ms: u64,
    pub lease_ms: u64,
    /// Cluster time when this was sent.
    pub now: Timestamp,
}

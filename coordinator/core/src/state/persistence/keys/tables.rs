//! The tables of the store. Their numbers are part of every key, and never change.

/// The kind of data in a row. Most tables are loaded into memory at start ("hot"); the others are
/// read on demand ("cold").
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum StoreTable {
    /// Counters of [`crate::state::Cluster`], remembered idempotency keys.
    Meta = 0,
    Account = 1,
    Host = 2,
    Pool = 3,
    Node = 5,
    Job = 6,
    Task = 8,
    TaskSpec = 9,
    Cursor = 10,
    Container = 11,
    Blob = 12,
    Block = 13,
    /// Members, join tokens, cluster settings and the cluster version.
    Membership = 14,
    /// Dependencies and exit conditions of tasks.
    TaskTies = 15,
    /// The dependencies that a job's tasks have satisfied.
    Satisfied = 16,
    /// Satisfied dependencies not yet delivered to the waiting tasks.
    Delivery = 17,
    /// Earlier attempts of tasks that were retried or requeued.
    PastAttempt = 20,
    Schedule = 18,
    /// Runs of job preparation and job release tasks on nodes.
    Chore = 24,
    Application = 25,
    /// Tasks that run on several nodes.
    Gang = 27,
    /// Subtasks of multi-node tasks, one per node.
    Subtask = 28,
    /// How long earlier attempts of a task took.
    PastTime = 29,
    /// The data that all tasks of an array share.
    Array = 30,
    /// Segments of task arrays: ranges of tasks that were added together.
    Stretch = 31,
    /// Resource usage of each attempt.
    Usage = 32,
    /// Total resource usage of a job's tasks.
    JobUsage = 33,
    /// A pool's autoscale settings and last evaluation.
    PoolScaling = 34,
    /// A pool's autoscale samples, one row per half hour.
    PoolSamples = 35,
    /// The container in which an attempt runs or ran.
    TaskContainer = 36,
    /// The raised memory limit of a task that ran out of memory.
    TaskMemory = 37,
    /// Groups of equal task failures in a job.
    FailureGroup = 38,
    /// The failure group of each failed task.
    TaskFailure = 39,
    /// Tokens that programs sign in with instead of the account's key.
    AccessToken = 40,
    /// Certificates added through the older API.
    Certificate = 41,
    /// Peak memory of each attempt.
    Peak = 42,
    /// Each user's recent usage, for fair share.
    Recent = 43,
    /// Usage ledger entries: one job's usage on one day.
    Spent = 44,
    /// Usage ledger pages: many finished entries packed into one row.
    SpentEntries = 45,
    /// The date of the newest entry in each usage ledger page.
    SpentPage = 46,
    /// Further details of how an attempt ended.
    Result = 47,
    /// The audit log: who changed what.
    Audit = 48,
    /// Operating-system users who may use an account.
    AccountUser = 49,
    /// Samples of the resources that each user's running tasks held during the last day.
    Sample = 50,
    /// How much of a worker's machine is in use.
    HostLoad = 51,
    /// When a job entered its pool's queue; stored only if it did so after its last state change.
    ReadySince = 60,
    /// When a user's overdue job last started a task.
    OverdueStart = 61,
    /// The time and reason of a host's drain.
    PlannedDrain = 62,
    /// How often a task has started again, and why.
    Restarts = 63,
    /// The hosts on which a job's tasks could not start.
    UnfitHosts = 64,
    /// The length of host leases, if an operator has set it.
    Lease = 65,
    /// The latest forward jump of the cluster's clock, and how far an operator has set the clock
    /// back. A second row has the sum of the unconfirmed steps.
    Clock = 66,
    /// The people who have signed in or were removed.
    Person = 67,
    /// How a worker enforces limits, and what is wrong with its GPUs.
    HostCondition = 68,
    /// What a worker has found out about its machine.
    HostSurvey = 95,
    /// The exit of a multi-node task that awaits confirmation, or the loss of one of its subtasks.
    GangEnd = 75,
    /// The failures of a host's health check and prolog that may still end by themselves.
    HookFaults = 80,
    /// How a task is divided among its machines.
    Division = 85,
    /// The parts of a running task that leave their GPUs idle.
    Idle = 86,
    /// When a job's holds, dependencies and begin time had ended.
    Eligible = 87,
    HostHistory = 90,
    HostBoot = 91,
    PendingReboot = 92,
    /// The host of a removed node.
    DepartedHost = 93,
    LastBackup = 94,
    BackupSchedules = 96,
    Remote = 97,
    /// The remote to which a member belongs.
    RemoteMember = 98,
    /// The remote, allocation and end of a temporary host.
    TemporaryHost = 99,
    /// The last record of a temporary host that has ended.
    ForgottenHost = 100,
    /// The most cores that an account's nodes may have.
    CoreQuota = 101,
    /// When an account's keys and tokens have changed, and which tokens are suspended.
    CredentialHistory = 112,
    /// The keys that were removed from an account.
    RemovedKeys = 102,
    /// The Blob endpoints that coordinators have last given up.
    FormerBlobEndpoints = 103,
    /// The attempts that have given up their slots, and only store their results.
    Storing = 104,
    /// The attempts whose own work has succeeded, and that do the work of other tasks.
    WarmAttempt = 120,
    /// The warm task in which a borrowed task has ended.
    RanIn = 121,
    // This table and the next six hold rows in the format of older releases. They are written only
    // below cluster version 10 (`stored_formats`).
    PoolCold = 4,
    JobCold = 7,
    ScheduleCold = 19,
    JobExtras = 21,
    ScheduleExtras = 22,
    TaskExtras = 23,
    PoolExtras = 26,
    /// The last applied log position and the running hash of all writes. The replication layer
    /// writes this table itself.
    Applied = 255,
}

impl StoreTable {
    pub const ALL: [StoreTable; 85] = [
        StoreTable::Meta,
        StoreTable::Account,
        StoreTable::Host,
        StoreTable::Pool,
        StoreTable::PoolCold,
        StoreTable::Node,
        StoreTable::Job,
        StoreTable::JobCold,
        StoreTable::Task,
        StoreTable::TaskSpec,
        StoreTable::Cursor,
        StoreTable::Container,
        StoreTable::Blob,
        StoreTable::Block,
        StoreTable::Membership,
        StoreTable::TaskTies,
        StoreTable::Satisfied,
        StoreTable::Delivery,
        StoreTable::Schedule,
        StoreTable::ScheduleCold,
        StoreTable::PastAttempt,
        StoreTable::JobExtras,
        StoreTable::ScheduleExtras,
        StoreTable::TaskExtras,
        StoreTable::Chore,
        StoreTable::Application,
        StoreTable::PoolExtras,
        StoreTable::Gang,
        StoreTable::Subtask,
        StoreTable::PastTime,
        StoreTable::Array,
        StoreTable::Stretch,
        StoreTable::Usage,
        StoreTable::JobUsage,
        StoreTable::PoolScaling,
        StoreTable::PoolSamples,
        StoreTable::TaskContainer,
        StoreTable::TaskMemory,
        StoreTable::FailureGroup,
        StoreTable::TaskFailure,
        StoreTable::AccessToken,
        StoreTable::Certificate,
        StoreTable::Peak,
        StoreTable::Recent,
        StoreTable::Spent,
        StoreTable::SpentEntries,
        StoreTable::SpentPage,
        StoreTable::Result,
        StoreTable::Audit,
        StoreTable::AccountUser,
        StoreTable::Sample,
        StoreTable::HostLoad,
        StoreTable::ReadySince,
        StoreTable::OverdueStart,
        StoreTable::PlannedDrain,
        StoreTable::Restarts,
        StoreTable::UnfitHosts,
        StoreTable::Lease,
        StoreTable::Clock,
        StoreTable::Person,
        StoreTable::HostCondition,
        StoreTable::GangEnd,
        StoreTable::HookFaults,
        StoreTable::Division,
        StoreTable::Idle,
        StoreTable::Eligible,
        StoreTable::HostHistory,
        StoreTable::HostBoot,
        StoreTable::PendingReboot,
        StoreTable::DepartedHost,
        StoreTable::LastBackup,
        StoreTable::HostSurvey,
        StoreTable::BackupSchedules,
        StoreTable::Remote,
        StoreTable::RemoteMember,
        StoreTable::TemporaryHost,
        StoreTable::ForgottenHost,
        StoreTable::CoreQuota,
        StoreTable::CredentialHistory,
        StoreTable::RemovedKeys,
        StoreTable::FormerBlobEndpoints,
        StoreTable::Storing,
        StoreTable::WarmAttempt,
        StoreTable::RanIn,
        StoreTable::Applied,
    ];

    pub fn from_byte(byte: u8) -> Option<StoreTable> {
        const BY_BYTE: [Option<StoreTable>; 256] = {
            let mut by_byte = [None; 256];
            let mut index = 0;
            while index < StoreTable::ALL.len() {
                by_byte[StoreTable::ALL[index] as usize] = Some(StoreTable::ALL[index]);
                index += 1;
            }
            by_byte
        };

        BY_BYTE[usize::from(byte)]
    }

    /// Whether [`crate::state::Cluster::load`] reads this table's rows into memory.
    pub fn is_hot(self) -> bool {
        !matches!(
            self,
            StoreTable::TaskSpec
                | StoreTable::TaskExtras
                | StoreTable::PastAttempt
                | StoreTable::Usage
                | StoreTable::Peak
                | StoreTable::Result
                | StoreTable::SpentEntries
                | StoreTable::Applied
        )
    }
}

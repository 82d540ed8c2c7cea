//! The cluster version from which each rule of `apply` holds.
//!
//! A log may begin at any version, and has to lead to the same state in every build. So `apply`
//! keeps the behaviour from before each rule, and a rule's version never changes.

use crate::state::cluster_version::ClusterVersion;

/// An attempt has a row for its peak memory.
pub const PEAK_MEMORY: ClusterVersion = ClusterVersion::V9;
/// A repeated preparation remembers that the node owes a release task.
pub const OWED_RELEASE_TASKS: ClusterVersion = ClusterVersion::V9;
/// A schedule's pool is deleted with the last job that needs it.
pub const SCHEDULE_POOL_CLEANUP: ClusterVersion = ClusterVersion::V9;
/// A patch can change a pool's image.
pub const POOL_IMAGE_CHANGES: ClusterVersion = ClusterVersion::V9;
/// A node that returns to a host in maintenance stays disabled.
pub const HOST_MAINTENANCE: ClusterVersion = ClusterVersion::V9;

/// Specs are JSON text, in one row with their record.
pub const JSON_SPECS: ClusterVersion = ClusterVersion::V10;
/// An attempt has a row for the properties of its result.
pub const RESULT_ROWS: ClusterVersion = ClusterVersion::V10;
/// An account may have more active jobs.
pub const MORE_ACTIVE_JOBS: ClusterVersion = ClusterVersion::V10;
/// A job can choose its hosts.
pub const HOST_CHOICE: ClusterVersion = ClusterVersion::V10;
/// A disabled job can be enabled at a given time.
pub const START_TIMES: ClusterVersion = ClusterVersion::V10;
/// Some patches apply to a completed job.
pub const COMPLETED_JOB_PATCHES: ClusterVersion = ClusterVersion::V10;
/// The usage of each user is tracked.
pub const USAGE: ClusterVersion = ClusterVersion::V10;

/// Restarts are counted, and recorded with their cause.
pub const RESTART_CAUSES: ClusterVersion = ClusterVersion::V11;
/// A waiting job can preempt tasks.
pub const PREEMPTION_BY_JOBS: ClusterVersion = ClusterVersion::V11;
/// All pools of a machine share one account of its resources.
pub const RESOURCE_CLAIMS: ClusterVersion = ClusterVersion::V11;
/// A leap of the cluster's time is noticed.
pub const CLOCK_LEAPS: ClusterVersion = ClusterVersion::V11;
/// A job has independent start conditions, and can depend on tasks.
pub const START_CONDITIONS: ClusterVersion = ClusterVersion::V11;
/// A restore skips the job numbers that the lost cluster may have used.
pub const SKIPPED_JOB_NUMBERS: ClusterVersion = ClusterVersion::V11;
/// A drain can be planned.
pub const PLANNED_DRAINS: ClusterVersion = ClusterVersion::V11;
/// The cluster remembers its users and their Unix ids.
pub const KNOWN_USERS: ClusterVersion = ClusterVersion::V11;
/// A job that has waited too long goes first.
pub const OVERDUE_JOBS: ClusterVersion = ClusterVersion::V11;
/// Each user has quotas, and a limit on memory.
pub const USER_QUOTAS: ClusterVersion = ClusterVersion::V11;
/// The tasks of a new pool keep running while their worker is cut off.
pub const OUTLIVING_OUTAGES: ClusterVersion = ClusterVersion::V11;

/// Each worker confirms that its part of a multi-node task has ended.
pub const CONFIRMED_GANG_ENDS: ClusterVersion = ClusterVersion::V12;
/// A subtask's failure counts as its task's, and against its host.
pub const SUBTASK_FAILURES: ClusterVersion = ClusterVersion::V12;
/// A job waits from the moment at which it may start.
pub const ELIGIBLE_TIMES: ClusterVersion = ClusterVersion::V12;
/// A failure without an error line joins a failure group.
pub const FAILURES_WITHOUT_LINE: ClusterVersion = ClusterVersion::V12;
/// The results of snapshots have tickets.
pub const RESULT_TICKETS: ClusterVersion = ClusterVersion::V12;
/// The histories of hosts are recorded, and the hosts of removed nodes.
pub const HOST_HISTORIES: ClusterVersion = ClusterVersion::V12;
/// Idle resources are lent, and several jobs can have successors on one node.
pub const LENDING: ClusterVersion = ClusterVersion::V12;
/// A storage quota counts each chunk once.
pub const DISTINCT_CHUNKS: ClusterVersion = ClusterVersion::V12;
/// A node grows with its machine.
pub const GROWING_NODES: ClusterVersion = ClusterVersion::V12;

/// Stored messages have their present wording.
pub const REWORDED_MESSAGES: ClusterVersion = ClusterVersion::V13;
/// A restarted task keeps its first and its failed attempts.
pub const FAILED_ATTEMPTS: ClusterVersion = ClusterVersion::V13;
/// Tasks beyond a limit give way to other users' borrowers, by priority and age.
pub const BORROWER_ORDER: ClusterVersion = ClusterVersion::V13;
/// A job can depend on a task that `--resume` has added.
pub const RESUMED_DEPENDENCIES: ClusterVersion = ClusterVersion::V13;
/// A host can be temporary.
pub const TEMPORARY_HOSTS: ClusterVersion = ClusterVersion::V13;

/// Deletions by age ignore a step of the clock until it is confirmed.
pub const CONFIRMED_CLOCK_STEPS: ClusterVersion = ClusterVersion::V14;
/// A remote's worker is remembered after its end time, so that it can deliver its results.
pub const LATE_REMOTE_RESULTS: ClusterVersion = ClusterVersion::V14;
/// A pool's new identity opens the account's blob containers.
pub const IDENTITIES_OPEN_CONTAINERS: ClusterVersion = ClusterVersion::V14;

/// Deleting a task deletes the row of an attempt that completed it after being given up.
pub const LATE_RESULT_CLEANUP: ClusterVersion = ClusterVersion::V15;
/// A job wakes an empty autoscaled pool.
pub const WAKING_POOLS: ClusterVersion = ClusterVersion::V15;
/// Removed keys and former Blob endpoints are remembered.
pub const URL_HISTORY: ClusterVersion = ClusterVersion::V15;

/// The tasks that one pattern of `--store` has failed share a failure group.
pub const PATTERN_FAILURES: ClusterVersion = ClusterVersion::V16;
/// A faulty disk does not end a node's attempts.
pub const SURVIVING_DISK_FAULTS: ClusterVersion = ClusterVersion::V16;
/// A node remembers the packages with which it ran its start task.
pub const START_PACKAGES: ClusterVersion = ClusterVersion::V16;

/// A task of a stored job gives up its slots while it stores its results.
pub const STORING_WITHOUT_SLOTS: ClusterVersion = ClusterVersion::V17;

/// A pool without a formula stores a sample only when its counts have changed.
pub const SPARSE_SAMPLES: ClusterVersion = ClusterVersion::V18;

/// A task that writes in a real folder starts again only when its first copy is known to be dead.
pub const AWAITED_COPIES: ClusterVersion = ClusterVersion::V19;

/// A success whose files a power cut may have lost counts as a failure.
pub const POWER_CUTS: ClusterVersion = ClusterVersion::V20;
/// The samples for charts show an outage that interrupted running tasks.
pub const OUTAGE_SAMPLES: ClusterVersion = ClusterVersion::V20;

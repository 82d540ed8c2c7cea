//! Every route below `/lote`: its name, method and path, the body of its request, its answer, and
//! whether it may be repeated. An answer that only confirms a change is a [`Value`].
//!
//! The coordinator's access rules read a parameter named `{job}` as the id of an existing job.

use super::{ByteStream, RouteDeclaration, Vouchable};
use crate::access::accounts::{
    AccessTokenRequest, AccessTokens, AccountKeys, AccountList, AccountSettings, CallerIdentity,
    ConsoleLink, LoginRequest, NewAccessToken, NewAccount, NewKey, RemovedKey, SignInRequest,
};
use crate::access::people::{PersonRemoval, PersonView};
use crate::capacity::inspect_pool_and_node::{NodeDetails, PoolDetails};
use crate::capacity::partitions::Partitions;
use crate::capacity::pools::{
    AllowReimageRequest, NodeChangeRequest, PoolRulesView, RemovalPreparation, RemovalReadiness,
};
use crate::capacity::usage::{FairShare, FairShareChange, LimitChange, LimitList, UsageReport};
use crate::cluster::backups::BackupScheduleReport;
use crate::cluster::hosts::{HostDetails, RebootRequest};
use crate::cluster::members::{
    ClusterTimeStatus, CreatedJoinToken, JoinTokenList, JoinTokenRequest, LeaseStatus,
    MachineSummary, MaintenanceRequest, MaintenanceResponse, MemberListing, MemberRemoval,
    NewLease, TrustRequest,
};
use crate::cluster::remotes::{OpenRequest, OpenedRemote, RemoteList, RemoteReport, ReportAnswer};
use crate::cluster::status::ClusterStatus;
use crate::cluster::upgrade::CurrentVersion;
use crate::file_storage::applications::{
    ActivationRequest, ApplicationList, ApplicationSettingsRequest,
};
use crate::file_storage::job_files::JobFiles;
use crate::file_storage::storage::{LinkRequest, SetCopiesRequest, SignedLink, StorageStatus};
use crate::file_storage::submitter_folder::{FolderProbe, FolderProbeResults, FolderResults};
use crate::job_control::change_resources::{ChangedNeeds, NeedsChange};
use crate::job_control::job_cleanup::{CleanRequest, CleanResponse};
use crate::job_control::retry::{RetryRequest, RetryResponse};
use crate::job_control::schedule::{ScheduleReceipt, ScheduleSubmission};
use crate::job_control::slurm_options::SlurmOptionChange;
use crate::job_control::submission::{
    NextRun, StoreGrant, StoreRequest, Submission, SubmissionReceipt,
};
use crate::job_control::task_ranges::TaskRanges;
use crate::job_status::events::{AuditEntries, EventPage};
use crate::job_status::inspect_job_and_task::{JobInspection, TaskInspection};
use crate::job_status::job_filter::{CancelRequest, CancelResponse};
use crate::job_status::job_names::JobMatches;
use crate::job_status::job_overview::JobOverview;
use crate::job_status::job_views::{JobPage, JobView};
use crate::job_status::jobs::{
    ArrayProgress, FailedTasks, FailureGroupList, JobRetention, NewestJobs, ReleasedJobs,
    RetentionBody,
};
use crate::job_status::released_shapes::{JobDetails, JobRuns, JobSummary, TaskDetails, TaskRow};
use crate::stored_jobs::aside::{AsideReport, MoveRequest};
use crate::stored_jobs::plan::{PlanRequest, SubmissionPlan};
use crate::stored_jobs::provenance::Provenance;
use crate::stored_jobs::pruning::{PrunePlan, PruneRequest};
use crate::stored_jobs::read_lists::{PartsRequest, StageLists};
use crate::stored_jobs::recipe::StageId;
use crate::stored_jobs::stage_setup::{SetupRequest, StageSetup};
use crate::stored_jobs::{StampsPage, StampsRequest};
use crate::task_details::python_calls::{CallStates, LoanRequest, Loans};
use crate::task_details::resource_usage::{JobUse, MachineUse};
use crate::task_details::running_tasks::{SignalRequest, SignalResponse};
use crate::task_details::task_history::{JobHistory, TaskAttempt};
use crate::task_details::task_views::{TaskPage, TaskView};
use crate::task_details::task_waits::{WaitReport, WaitVerdict};
use lote_types::model::files::result_stamp::Fingerprint;
use lote_types::protocol::folder::Delivery;
use lote_types::spec::{PoolRulesPatch, StartChange, StartConditions};
use serde_json::Value;

macro_rules! routes {
    ($(
        $(#[$doc:meta])*
        $name:ident: $method:ident $path:literal, $body:ty => $answer:ty, $repetition:ident;
    )*) => {
        crate::declare_routes! {
            $($(#[$doc])* $name: $method $path, $body => $answer, $repetition;)*
        }

        /// Every route, with its name.
        pub const ALL: &[(&str, RouteDeclaration)] = &[$((stringify!($name), $name.declaration),)*];
    };
}

routes! {
    // Accounts, users and signing in.
    LIST_KEYS: Get "/lote/account/keys", () => AccountKeys, Repeatable;
    ADD_KEY: Post "/lote/account/keys", () => NewKey, Once;
    REMOVE_KEY: Delete "/lote/account/keys/{id}", () => RemovedKey, Once;
    LIST_ACCOUNTS: Get "/lote/accounts", () => AccountList, Repeatable;
    ADD_ACCOUNT: Post "/lote/accounts/{name}", () => NewAccount, Once;
    SET_ACCOUNT: Put "/lote/accounts/{name}", AccountSettings => Value, Repeatable;
    REMOVE_ACCOUNT: Delete "/lote/accounts/{name}", () => Value, Once;
    ADD_ACCOUNT_USER: Post "/lote/accounts/{name}/users/{user}", () => Value, Once;
    REMOVE_ACCOUNT_USER: Delete "/lote/accounts/{name}/users/{user}", () => Value, Once;
    LIST_ACCESS_TOKENS: Get "/lote/access", () => AccessTokens, Repeatable;
    ISSUE_ACCESS_TOKEN: Post "/lote/access", AccessTokenRequest => NewAccessToken, Once;
    REVOKE_ACCESS_TOKEN: Delete "/lote/access/{name}", () => Value, Once;
    ENABLE_ACCESS_TOKEN: Post "/lote/access/{name}/enable", () => Value, Once;
    WHOAMI: Get "/lote/whoami", () => CallerIdentity, Repeatable;
    /// The answer is a `Pass` of `lote_shared`.
    CREATE_LOGIN: Post "/lote/logins", LoginRequest => Value, Once;
    CREATE_CONSOLE_LINK: Post "/lote/console", SignInRequest => ConsoleLink, Once;
    LIST_PEOPLE: Get "/lote/people", () => Vec<PersonView>, Repeatable;
    REMOVE_PERSON: Post "/lote/people/{name}/remove", () => PersonRemoval, Once;
    ALLOW_PERSON: Post "/lote/people/{name}/allow", () => (), Once;
    AUDIT_LOG: Get "/lote/audit", () => AuditEntries, Repeatable;

    // Members, health, backups and upgrades.
    STATUS: Get "/lote/status", () => ClusterStatus, Repeatable;
    LIST_JOIN_TOKENS: Get "/lote/tokens", () => JoinTokenList, Repeatable;
    CREATE_JOIN_TOKEN: Post "/lote/tokens", JoinTokenRequest => CreatedJoinToken, Once;
    REVOKE_JOIN_TOKEN: Delete "/lote/tokens/{token}", () => Value, Once;
    LIST_MEMBERS: Get "/lote/members", () => MemberListing, Repeatable;
    REMOVE_MEMBER: Delete "/lote/members/{peer}", () => MemberRemoval, Once;
    PREPARE_HOST_REMOVAL: Post "/lote/members/{peer}/removal",
        RemovalPreparation => RemovalReadiness, Repeatable;
    SET_MAINTENANCE: Post "/lote/members/{peer}/maintenance",
        MaintenanceRequest => MaintenanceResponse, Once;
    SET_TRUST: Post "/lote/members/{peer}/trust", TrustRequest => Value, Once;
    REBOOT_MEMBER: Post "/lote/members/{peer}/reboot", RebootRequest => HostDetails, Once;
    LIST_MACHINES: Get "/lote/machines", () => MemberListing<MachineSummary>, Repeatable;
    SHOW_MACHINE: Get "/lote/machines/{host}", () => HostDetails, Repeatable;
    LEASE: Get "/lote/lease", () => LeaseStatus, Repeatable;
    SET_LEASE: Post "/lote/lease", NewLease => LeaseStatus, Once;
    CLOCK: Get "/lote/clock", () => ClusterTimeStatus, Repeatable;
    SET_CLOCK: Post "/lote/clock", () => ClusterTimeStatus, Once;
    LIST_REMOTES: Get "/lote/remotes", () => RemoteList, Repeatable;
    OPEN_REMOTE: Put "/lote/remotes/{remote}", OpenRequest => OpenedRemote, Repeatable;
    REMOVE_REMOTE: Delete "/lote/remotes/{remote}", () => Value, Once;
    REPORT_REMOTE: Post "/lote/remotes/{remote}/report", RemoteReport => ReportAnswer, Once;
    BACKUP_SNAPSHOT: Get "/lote/backup/snapshot", () => ByteStream, Repeatable;
    BACKUP_CHUNK: Get "/lote/backup/chunks/{id}", () => ByteStream, Repeatable;
    RECORD_BACKUP: Post "/lote/backup/taken", () => bool, Once;
    RECORD_BACKUP_SCHEDULE: Post "/lote/backup/schedule", BackupScheduleReport => bool, Repeatable;
    HOLD_UPGRADE: Post "/lote/upgrade/hold", () => CurrentVersion, Once;
    RELEASE_UPGRADE: Post "/lote/upgrade/release", () => CurrentVersion, Once;

    // Pools, nodes, usage and limits.
    LIST_POOL_RULES: Get "/lote/pools", () => Vec<PoolRulesView>, Repeatable;
    SET_POOL_RULES: Post "/lote/pools/{pool}/rules", PoolRulesPatch => PoolRulesView, Once;
    PREPARE_POOL_REMOVAL: Post "/lote/pools/{pool}/removal",
        RemovalPreparation => RemovalReadiness, Repeatable;
    INSPECT_POOL: Get "/lote/inspect/pools/{pool}", () => PoolDetails, Repeatable;
    INSPECT_NODE: Get "/lote/inspect/nodes/{pool}/{node}", () => NodeDetails, Repeatable;
    ALLOW_REIMAGE: Post "/lote/nodes/reimage", AllowReimageRequest => Value, Once;
    CHANGE_NODE: Post "/lote/nodes/{pool}/{node}", NodeChangeRequest => Value, Once;
    PARTITIONS: Get "/lote/partitions", () => Partitions, Repeatable;
    USAGE: Get "/lote/usage", () => UsageReport, Repeatable;
    FAIR_SHARE: Get "/lote/turns", () => FairShare, Repeatable;
    SET_FAIR_SHARE: Post "/lote/turns", FairShareChange => Value, Once;
    LIST_LIMITS: Get "/lote/limits", () => LimitList, Repeatable;
    SET_LIMIT: Post "/lote/limits/{name}", LimitChange => Value, Once;
    REMOVE_LIMIT: Delete "/lote/limits/{name}", () => Value, Once;

    // Stored files, packages and users' folders.
    STORAGE_STATUS: Get "/lote/storage", () => StorageStatus, Repeatable;
    VERIFY_STORAGE: Post "/lote/storage/verify", () => StorageStatus, Once;
    REPAIR_STORAGE: Post "/lote/storage/repair", () => StorageStatus, Once;
    FREE_STORAGE: Post "/lote/storage/free", () => StorageStatus, Once;
    SET_COPIES: Post "/lote/storage/copies", SetCopiesRequest => Value, Once;
    CREATE_LINK: Post "/lote/storage/links", LinkRequest => SignedLink, Once;
    REVOKE_LINKS: Delete "/lote/storage/links/{container}", () => (), Once;
    GRANT_STORE: Post "/lote/storage/results", StoreRequest => StoreGrant, Once;
    STAMPS: Post "/lote/storage/stamps", StampsRequest => StampsPage, Repeatable;
    PROVENANCE: Get "/lote/storage/provenance/{path}", () => Provenance, Repeatable;
    JOB_FILES: Get "/lote/jobs/{job}/files", () => JobFiles, Repeatable;
    LIST_APPLICATIONS: Get "/lote/applications", () => ApplicationList, Repeatable;
    SET_APPLICATION: Post "/lote/applications/{id}", ApplicationSettingsRequest => Value, Once;
    REMOVE_APPLICATION: Delete "/lote/applications/{id}", () => Value, Once;
    ACTIVATE_PACKAGE: Post "/lote/applications/{id}/versions/{version}",
        ActivationRequest => Value, Once;
    DELETE_PACKAGE: Delete "/lote/applications/{id}/versions/{version}", () => Value, Once;
    PROBE_FOLDER: Post "/lote/folders/look",
        Vouchable<FolderProbe> => FolderProbeResults, Repeatable;
    LIST_RESULTS: Get "/lote/jobs/{job}/folder", () => FolderResults, Repeatable;
    DISCARD_RESULTS: Delete "/lote/jobs/{job}/folder", () => (), Once;
    DOWNLOAD_RESULT: Get "/lote/jobs/{job}/folder/result", () => ByteStream, Repeatable;
    RECORD_DELIVERY: Post "/lote/jobs/{job}/folder/result", Delivery => (), Repeatable;
    LIST_DELETED_RESULTS: Get "/lote/deleted-jobs/{deleted}/folder",
        () => FolderResults, Repeatable;
    DISCARD_DELETED_RESULTS: Delete "/lote/deleted-jobs/{deleted}/folder", () => (), Once;
    DOWNLOAD_DELETED_RESULT: Get "/lote/deleted-jobs/{deleted}/folder/result",
        () => ByteStream, Repeatable;
    RECORD_DELETED_DELIVERY: Post "/lote/deleted-jobs/{deleted}/folder/result",
        Delivery => (), Repeatable;

    // Submitting, changing, retrying and deleting jobs.
    SUBMIT: Post "/lote/submissions", Vouchable<Submission> => SubmissionReceipt, Repeatable;
    SUBMIT_SCHEDULE: Post "/lote/schedules",
        Vouchable<ScheduleSubmission> => ScheduleReceipt, Repeatable;
    FINGERPRINTS: Post "/lote/submissions/fingerprints",
        Submission => Vec<Option<Fingerprint>>, Repeatable;
    PLAN_SUBMISSION: Post "/lote/submissions/plan",
        PlanRequest => Option<SubmissionPlan>, Repeatable;
    SAVE_RECIPE: Post "/lote/submissions/recipe", PlanRequest => Option<u64>, Repeatable;
    PLAN_PRUNING: Post "/lote/submissions/obsolete", PruneRequest => PrunePlan, Repeatable;
    SET_UP_STAGE: Post "/lote/submissions/stage", SetupRequest => StageSetup, Repeatable;
    STAGE_LISTS: Post "/lote/submissions/lists", StageId => StageLists, Repeatable;
    LIST_PARTS: Post "/lote/submissions/list-parts",
        PartsRequest => Vec<Option<String>>, Repeatable;
    MOVE_RESULTS: Post "/lote/submissions/moves", MoveRequest => (), Repeatable;
    /// The answer is `null` if the stage cannot be judged.
    JUDGE_ASIDE: Post "/lote/submissions/aside", PruneRequest => Option<AsideReport>, Repeatable;
    NEXT_RUN: Get "/lote/jobs/{job}/resume", () => NextRun, Repeatable;
    RETRY_JOB: Post "/lote/jobs/{job}/retry", Vouchable<RetryRequest> => RetryResponse, Once;
    /// Declares the job's tasks on the named machine dead. The answer is their number.
    RETRY_LOST: Post "/lote/jobs/{job}/lost-machine", String => usize, Once;
    CHANGE_START: Post "/lote/jobs/{job}/start", StartChange => StartConditions, Once;
    CHANGE_NEEDS: Post "/lote/jobs/{job}/needs", NeedsChange => ChangedNeeds, Repeatable;
    SET_MAY_IDLE: Post "/lote/jobs/{job}/may-idle", bool => (), Once;
    SET_SLURM_OPTION: Post "/lote/jobs/{job}/label", SlurmOptionChange => (), Repeatable;
    /// A request that names its jobs by number alone may be repeated.
    CANCEL_JOBS: Post "/lote/queue/cancel", CancelRequest => CancelResponse, Once;
    /// Cancels the open tasks with these numbers, also in the job's retries. The answer is their
    /// count.
    CANCEL_TASKS: Post "/lote/jobs/{job}/cancel-tasks", TaskRanges => u64, Once;
    /// A job's number is never reused, so a repeated request cannot hit another job.
    CLEAN_JOBS: Post "/lote/clean-jobs", CleanRequest => CleanResponse, Repeatable;
    RELEASE_RESTORED: Post "/lote/restored/release", () => ReleasedJobs, Once;
    RETENTION: Get "/lote/retention", () => JobRetention, Repeatable;
    SET_RETENTION: Post "/lote/retention", RetentionBody => Value, Once;

    // Finding jobs, and why they wait or fail. The views are not at `/lote/jobs`, because that
    // is Azure's `/jobs` with the account's name before it.
    NEWEST_JOBS: Get "/lote/views/jobs", () => NewestJobs, Repeatable;
    JOB_VIEW: Get "/lote/views/jobs/{job}", () => JobView, Repeatable;
    INSPECT_JOB: Get "/lote/inspect/jobs/{job}/view", () => JobInspection, Repeatable;
    LIST_JOBS: Get "/lote/queue/jobs", () => JobPage, Repeatable;
    MATCH_JOB_NAME: Get "/lote/job-matches", () => JobMatches, Repeatable;
    JOB_SCRIPT: Get "/lote/jobs/{job}/script", () => String, Repeatable;
    ARRAY_PROGRESS: Get "/lote/jobs/{job}/array", () => ArrayProgress, Repeatable;
    FAILURE_GROUPS: Get "/lote/jobs/{job}/failures", () => FailureGroupList, Repeatable;
    FAILED_TASKS: Get "/lote/jobs/{job}/failures/{group}", () => FailedTasks, Repeatable;
    EVENTS: Get "/lote/events", () => EventPage, Repeatable;

    // Single tasks, their attempts, and access to running ones.
    LIST_TASKS: Get "/lote/views/jobs/{job}/tasks", () => TaskPage, Repeatable;
    TASK_VIEW: Get "/lote/views/jobs/{job}/tasks/{task}", () => TaskView, Repeatable;
    INSPECT_TASK: Get "/lote/inspect/tasks/{job}/{task}/view", () => TaskInspection, Repeatable;
    JOB_USAGE: Get "/lote/jobs/{job}/use", () => JobUse, Repeatable;
    TASK_USAGE: Get "/lote/jobs/{job}/tasks/{task}/use", () => Vec<MachineUse>, Repeatable;
    JOB_HISTORY: Get "/lote/jobs/{job}/history", () => JobHistory, Repeatable;
    TASK_ATTEMPTS: Get "/lote/jobs/{job}/tasks/{task}/attempts", () => Vec<TaskAttempt>, Repeatable;
    ATTEMPT_LOG: Get "/lote/jobs/{job}/tasks/{task}/attempts/{number}/{name}",
        () => ByteStream, Repeatable;
    SIGNAL_TASK: Post "/lote/jobs/{job}/tasks/{task}/signal", SignalRequest => SignalResponse, Once;
    TASK_TERMINAL: Get "/lote/jobs/{job}/tasks/{task}/terminal", () => ByteStream, Repeatable;
    TASK_GUEST: Get "/lote/jobs/{job}/tasks/{task}/guest", () => ByteStream, Repeatable;
    TASK_PORT: Get "/lote/jobs/{job}/tasks/{task}/ports/{port}", () => ByteStream, Repeatable;
    /// Each coordinator keeps its own reports, so a command sends this to all of them.
    REPORT_WAIT: Post "/lote/jobs/{job}/tasks/{task}/waits", WaitReport => WaitVerdict, Repeatable;
    CALL_STATES: Get "/lote/jobs/{job}/calls", () => CallStates, Repeatable;
    CHANGE_LOANS: Post "/lote/jobs/{job}/tasks/{task}/loans", LoanRequest => Loans, Once;
    /// The port on which an attempt of a Python call listens; `null` until it does.
    CALL_PORT: Get "/lote/jobs/{job}/tasks/{task}/call-ports/{attempt}",
        () => Option<u16>, Repeatable;

    // Projections of the views, for the commands of version 19. This build calls none of them.
    RELEASED_JOBS: Get "/lote/inspect/jobs", () => NewestJobs<JobSummary>, Repeatable;
    RELEASED_JOB: Get "/lote/inspect/jobs/{job}", () => JobDetails, Repeatable;
    RELEASED_NAMES: Get "/lote/job-names", () => JobMatches<JobSummary>, Repeatable;
    RELEASED_OVERVIEW: Get "/lote/jobs/{job}/overview", () => JobOverview, Repeatable;
    RELEASED_RUNS: Get "/lote/jobs/{job}/runs", () => JobRuns, Repeatable;
    RELEASED_TASKS: Get "/lote/jobs/{job}/table", () => TaskPage<TaskRow>, Repeatable;
    RELEASED_TASK: Get "/lote/inspect/tasks/{job}/{task}", () => TaskDetails, Repeatable;
}

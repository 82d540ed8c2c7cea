//! Keeps the public paths and method names of the releases working. Lote itself uses none of them.
//!
//! Each module here has the former names of one module of this crate, which imports them hidden.

pub mod root {
    pub use crate::inspect_job_and_task as inspect;
    pub use crate::inspect_pool_and_node as nodes;
    pub use crate::job_views as views;
    pub use crate::submitter_folder as folder;
    pub use crate::task_table as tasks;
    pub use crate::{
        change_resources as needs, job_overview as overview, resource_usage as measured,
        size_limits as sizes, websocket_fragments as fragments,
    };
    pub mod filter {
        pub use crate::job_filter::*;
        pub use crate::job_filter::{
            CancelRequest as Cancellation, CancelResponse as Cancelled, JobCursor as Cursor,
            QueueFilter as JobFilter,
        };
    }
    pub mod labels {
        pub use crate::slurm_options::SlurmOptionChange as Label;
        pub use crate::slurm_options::*;
    }
    pub mod running {
        pub use crate::running_tasks::*;
        pub use crate::running_tasks::{
            SignalRequest as Signal, SignalResponse as Signalled, exec_path as guest_path,
        };
    }
}

pub mod azure_pool {
    pub use crate::azure_pool::vm_configuration as machine;
}

pub mod credentials {
    pub use crate::credentials::is_valid_signature as verifies;
}

pub mod credentials_access_token {
    pub use crate::credentials::access_token::AccessTokenClaims as Claim;
}

pub mod credentials_join_token {
    pub use crate::credentials::join_token::JoinToken as Token;
}

pub mod credentials_pin {
    pub use crate::credentials::pin::client_config as client;
}

pub mod events {
    pub use crate::events::AuditEntries as AuditLog;
}

pub mod folder {
    pub use crate::submitter_folder::{
        FolderProbe as Look, FolderProbeResults as Sights, FolderResults as Results,
        FolderTaskResult as TaskResult, HostProbeResult as HostSight, PROBE_PATH as LOOK_PATH,
        WAIT_FOR_ALL_QUERY as PATIENT_QUERY,
    };
}

pub mod inspect {
    pub use crate::inspect_job_and_task::WaitingTaskGroup as WaitingTasks;
}

pub mod jobs {
    pub use crate::jobs::{
        FailureGroupList as Failures, LISTED_JOBS_MAX as SHOWN_MAX,
        ReportedTaskCounts as TaskCounts,
    };
}

pub mod members {
    pub use crate::members::{
        ClusterTimeStatus as Clock, CreatedJoinToken as MadeToken, JoinTokenList as Tokens,
        JoinTokenRequest as NewToken, LeaseStatus as Lease, LoadSummary as Load,
        MachineSummary as Machine, MaintenanceRequest as Maintenance,
        MaintenanceResponse as Maintained, MemberDetails as Member, MemberEndpoints as Endpoints,
        MemberListing as Members, MemberRemoval as Removal,
    };
}

pub mod partitions {
    pub use crate::partitions::PartitionHost as Host;
}

pub mod people {
    pub use crate::people::PersonRemoval as Removal;
}

pub mod pools {
    pub use crate::pools::PoolRulesView as PoolView;
}

pub mod retry {
    pub use crate::retry::{
        JobRuns as Runs, RetryRequest as Retry, RetryResponse as Retried, RetrySelection as Which,
    };
}

pub mod schedule {
    pub use crate::schedule::UnschedulableOption as UnfitOption;
}

pub mod status {
    pub use crate::status::{
        ClocksReport as Clocks, ClusterHealth as Health, ClusterStatus as Status,
        CoordinatorReport as Coordinator, HostStatusReport as Host, LeaderSummary as Leader,
        LeadershipReport as Leadership, MemberReport as Member, PoolReport as Pool,
        ReplicaReport as Replica,
    };
}

pub mod submission {
    pub use crate::submission::{
        ResultUpload as Store, ResumeTarget as Resume, SubmissionReceipt as Receipt,
        SubmissionTasks as Tasks,
    };
}

pub mod upgrade {
    pub use crate::upgrade::{
        BlockingCoordinator as Awaited, SupportedVersionRange as Supported,
        UpgradeStatus as Version,
    };
}

pub mod usage {
    pub use crate::usage::{LimitList as Limits, PersonShare as Share};
}

/// The former names of methods.
mod methods {
    use crate::credentials::access_token::AccessTokenClaims;
    use crate::job_views::JobStatus;
    use crate::jobs::JobStatusInputs;
    use crate::jobs::JobSummary;
    use crate::partitions::Partitions;
    use crate::schedule::UnschedulableOption;
    use crate::submission::Submission;
    use crate::task_table::TaskStatus;
    use lote_types::model::task::TaskState;

    #[doc(hidden)]
    impl AccessTokenClaims {
        pub fn of_key_holder(account: &str) -> AccessTokenClaims {
            Self::for_key_holder(account)
        }
    }

    #[doc(hidden)]
    impl JobStatusInputs<'_> {
        pub fn standing(&self) -> JobStatus {
            self.status()
        }
    }

    #[doc(hidden)]
    impl JobSummary {
        pub fn words(&self) -> String {
            self.status_text()
        }

        pub fn word(&self) -> &str {
            self.status_name()
        }
    }

    #[doc(hidden)]
    impl Partitions {
        pub fn usual(&self) -> Option<&str> {
            self.default_partition()
        }
    }

    #[doc(hidden)]
    impl TaskStatus {
        pub fn of(state: TaskState, has_failed: bool, job_has_ended: bool) -> TaskStatus {
            Self::from_state(state, has_failed, job_has_ended)
        }
    }

    #[doc(hidden)]
    impl UnschedulableOption {
        pub fn of(job: &Submission) -> Option<UnschedulableOption> {
            Self::find_in(job)
        }
    }
}

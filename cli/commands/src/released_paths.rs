//! Keeps the public paths and method names of the releases working. Lote itself uses none of them.
//!
//! Each module here has the former names of one module of this crate, which imports them hidden.

pub mod root {
    pub mod operate {
        pub use crate::admin::*;
        pub mod access {
            pub use crate::admin::account_token::AccountTokenCommand as Token;
            pub use crate::admin::account_token::*;
        }
        pub mod account {
            pub use crate::admin::account::*;
            pub use crate::admin::account::{AccountCommand as Account, AccountKeyCommand as Key};
        }
        pub mod events {
            pub use crate::admin::events::EventsArguments as Arguments;
            pub use crate::admin::events::*;
        }
        pub mod inspect {
            pub use crate::admin::inspect::*;
            pub use crate::admin::inspect::{
                InspectArguments as Arguments, render_node_failures as failures,
            };
        }
        pub mod limit {
            pub use crate::admin::limit::*;
            pub use crate::admin::limit::{LimitCommand as Limit, PerUserQuota as Each};
        }
        pub mod members {
            pub use crate::admin::members::*;
            pub use crate::admin::members::{HostCommand as Host, JoinTokenCommand as Token};
        }
        pub mod node {
            pub use crate::admin::node::*;
            pub use crate::admin::node::{
                NodeActionArguments as Ending, NodeArguments as One, NodeCommand as Node,
                RunningTaskPolicy as Tasks, fetch_machines as machines, resolve_node_id as id_of,
            };
        }
        pub mod person {
            pub use crate::admin::person::PersonCommand as Person;
            pub use crate::admin::person::*;
        }
        pub mod status {
            pub use crate::admin::status::StatusArguments as Arguments;
            pub use crate::admin::status::*;
        }
        pub mod turn {
            pub use crate::admin::fairshare::FairshareCommand as Turn;
            pub use crate::admin::fairshare::*;
        }
        pub mod upgrade {
            pub use crate::admin::upgrade::*;
            pub use crate::admin::upgrade::{
                UpgradeCommand as Upgrade, describe_version as sentence,
            };
        }
        pub mod usage {
            pub use crate::admin::usage::UsageArguments as Arguments;
            pub use crate::admin::usage::*;
        }
    }
}

pub mod app {
    pub use crate::app::{AppCommand as App, PackageCommand as Package};
}

pub mod console {
    pub use crate::console::ConsoleArguments as Arguments;
}

pub mod job {
    pub use crate::job::JobCommand as Job;
    pub mod several {
        pub use crate::job::cancel_delete_hold::*;
        pub use crate::job::cancel_delete_hold::{
            JobCancelArguments as Cancel, JobIdsArguments as Jobs, JobReleaseArguments as Release,
        };
    }
}

pub mod job_cat {
    pub use crate::job::cat::CatArguments as Cat;
}

pub mod job_list {
    pub use crate::job::list::{
        CONCURRENT_REQUESTS_MAX as CALLS_AT_ONCE, JobListArguments as List,
        JobListFilter as Filter, fetch_newest as newest,
    };
}

pub mod job_retention {
    pub use crate::job::retention::RetentionArguments as Retention;
}

pub mod job_retry {
    pub use crate::job::retry::RetryArguments as Retry;
}

pub mod job_set {
    pub use crate::job::set::JobSetArguments as Set;
}

pub mod job_signal {
    pub use crate::job::signal::JobSignalArguments as Signal;
}

pub mod job_tasks {
    pub use crate::job::tasks::JobTasksArguments as Tasks;
}

pub mod login {
    pub use crate::login::{
        LoginArguments as Login, LogoutArguments as Logout, WhoamiArguments as Whoami,
    };
}

pub mod pool {
    pub use crate::pool::{
        NodeCountOptions as Nodes, PoolCommand as Pool, PoolCreateArguments as Create,
    };
}

pub mod pool_rules {
    pub use crate::pool::rules::PoolSetArguments as Set;
}

pub mod schedule {
    pub use crate::schedule::{
        ScheduleCommand as Schedule, ScheduleCreateArguments as Create, ScheduleIdArguments as One,
        ScheduleTimeOptions as Times,
    };
}

pub mod storage {
    pub use crate::storage::StorageCommand as Storage;
}

//! Keeps the public paths and method names of the releases working. Lote itself uses none of them.
//!
//! Each module here has the former names of one module of this crate, which imports them hidden.

pub mod root {
    pub use crate::{build_name as software, format as words};
    pub mod typed {
        pub use crate::parse::MemorySize as Memory;
        pub use crate::parse::slurm_file_patterns as patterns;
        pub use crate::parse::*;
        pub mod lists {
            pub use crate::parse::parallel_placeholders::*;
            pub use crate::parse::parallel_placeholders::{SweepEntry as Entry, SweepList as List};
        }
        pub mod moment {
            pub use crate::parse::timestamp::parse_future_time as coming;
        }
        pub mod numbers {
            pub use crate::parse::array_ranges::{NumberRange as Range, TaskNumbers as Numbers};
        }
        pub mod script {
            pub use crate::parse::script::contains_placeholder as has_mark;
            pub use crate::parse::script::*;
        }
        pub mod shell {
            pub use crate::parse::shell::*;
            pub use crate::parse::shell::{
                command_line as line, display_command as typed, quote_for_shell as pasted,
            };
        }
    }
}

pub mod content {
    pub use crate::content::hash_tree::ChunkPosition as Position;
    pub use crate::content::manifest::ChunkLayout as Tree;
    pub mod tree {
        pub use crate::content::hash_tree::*;
        pub use crate::content::hash_tree::{
            ChunkPosition as Position, HashFold as Folder, InvalidChunkId as InvalidId,
        };
    }
}

pub mod content_manifest {
    pub use crate::content::manifest::ChunkLayout as Tree;
}

pub mod model {
    pub use crate::model::ids::packed_prefix as beginning_of;
    pub use crate::model::task_resources::TaskResources as Demand;
    pub use crate::model::{
        ENDING_SIGNAL_PROPERTY as ENDING_SIGNAL, ExtraProperties as Others,
        GPU_PERCENT_PROPERTY as GPU_PERCENT, GpuProblem as GpuTrouble, GpuUsage as GpuUse,
        HostHealth as HostCondition, InaccessibleResource as SetupLack, LiveUsage as LiveUse,
        REBOOT_TIMEOUT_MS as REBOOT_WITHIN_MS, ReportedAttemptDetails as AttemptFacts,
        SpaceUsage as Part, TASK_HOOK_TIMEOUT_MS as TASK_HOOK_LIMIT_MS,
        TaskDependencyRules as TaskTies,
    };
    pub mod catalogue {
        pub use crate::model::size_catalogue::*;
        pub use crate::model::size_catalogue::{
            FALLBACK_NAME as ANY, NodeSize as Size, name_for_cores as of_cores,
            parse_cores as named_cores,
        };
    }
    pub mod demand {
        pub use crate::model::task_resources::TaskResources as Demand;
        pub use crate::model::task_resources::*;
    }
}

pub mod model_application {
    pub use crate::model::application::APPLICATIONS_CONTAINER as APPLICATIONS;
}

pub mod model_ids {
    pub use crate::model::ids::packed_prefix as beginning_of;
}

pub mod model_member {
    pub use crate::model::member::InvalidRoleOrToken as NotAName;
}

pub mod model_pool {
    pub use crate::model::pool::{
        CONTAINERS_METADATA as CONTAINERS, GIVES_WAY_METADATA as GIVES_WAY,
    };
}

pub mod protocol {
    pub use crate::protocol::build_report as build;
    pub use crate::protocol::content_transfer as data;
    pub use crate::protocol::results_delivery as delivery;
    pub use crate::protocol::snapshot_results as results;
    pub mod condition {
        pub use crate::protocol::coordinator_health::*;
        pub use crate::protocol::coordinator_health::{
            CoordinatorCondition as Condition, CopiesHealth as Copies,
        };
    }
    pub mod people {
        pub use crate::protocol::local_sign_in::{
            LocalSignInRequest as Request, LocalSignInResponse as Answer,
        };
    }
}

pub mod protocol_build {
    pub use crate::protocol::build_report::BuildReport as Build;
}

pub mod protocol_codec {
    pub use crate::protocol::codec::schema_version as version_of;
}

pub mod protocol_data {
    pub use crate::protocol::content_transfer::{
        DataRequest as Request, DataResponse as Response, ResolvedBlob as Blob,
    };
}

pub mod protocol_delivery {
    pub use crate::protocol::results_delivery::FileTally as Tally;
}

pub mod protocol_files {
    pub use crate::protocol::files::{
        LoginChange as Login, LoginCredentials as LoginTerms, NodeFileEntry as Entry,
        NodeFileOperation as Operation, NodeFileProperties as Properties,
        NodeFileRequest as Request, NodeFileResponse as Response,
    };
}

pub mod protocol_folder {
    pub use crate::protocol::folder::{
        FolderAction as Action, FolderRequest as Request, FolderResponse as Response,
        FolderVisibility as Sight,
    };
    pub use crate::protocol::results_delivery::FileTally as Tally;
}

pub mod protocol_host {
    pub use crate::protocol::host::{
        AttemptRole as Part, HelloResponse as Answer, LeaseRenewal as Lease, SessionFrame as Frame,
    };
}

pub mod protocol_members {
    pub use crate::protocol::members::PeerRole as Role;
}

pub mod protocol_results {
    pub use crate::protocol::snapshot_results::{
        DeliveryRequest as DeliveryOrder, ResultMetadata as ResultFacts,
    };
}

pub mod protocol_session {
    pub use crate::protocol::session::{
        AcceptOutcome as Accept, DelayedAcks as Acks, LeaseTable as LeaseBook,
        MessageInbox as Inbox, MessageOutbox as Outbox, OutboxFull as Full,
        ResumeOutcome as Resumed, SessionLimits as Limits, SessionResume as Resume,
    };
}

pub mod protocol_storage {
    pub use crate::protocol::storage::{
        CoordinatorStorageStatus as Status, MaintenanceKind as Work, ScanProgress as Pass,
        StorageRequest as Request, StorageResponse as Response,
    };
}

pub mod protocol_swarm {
    pub use crate::protocol::swarm::{
        KEEP_ALIVE as WAIT, KEEP_ALIVE_INTERVAL as MARK_EVERY, SWARM_BYTES_MIN as LEAST,
        SourceFault as Trouble, SwarmRequest as Request, SwarmResponse as Response,
        SwarmSource as Source,
    };
}

pub mod protocol_tunnel {
    pub use crate::protocol::tunnel::{
        TunnelFrame as Frame, TunnelRequest as Request, TunnelResponse as Answer,
        TunnelTarget as To,
    };
}

pub mod spec {
    pub use crate::spec::{
        DependencyEvent as Until, DependencyTarget as OtherJob, UserHold as Hold,
    };
    pub mod folder {
        pub use crate::spec::folder_snapshot::*;
        pub use crate::spec::folder_snapshot::{
            AwaitedResults as Awaited, MountedSnapshot as Mounted, SnapshotContents as Contents,
            is_sendable_folder as may_travel,
        };
    }
}

pub mod spec_process {
    pub use crate::spec::process::{
        ProcessLimit as Limit, ProcessSettings as Process, ProgramKind as Start,
    };
}

pub mod spec_slurm {
    pub use crate::spec::slurm::{
        GATHER_COMMAND as GATHER, OPTIONS_VARIABLE as VARIABLE, SlurmArray as Array,
        SlurmJobOptions as Order, split_job_id as job_of,
    };
}

pub mod spec_slurm_mail {
    pub use crate::spec::slurm::mail::{MAIL_LABEL as LABEL, MailEvent as Event};
}

pub mod spec_slurm_steps {
    pub use crate::spec::slurm::steps::{PIPE_SUFFIX as PIPE_END, StepExit as Exit};
}

pub mod spec_slurm_variables {
    pub use crate::spec::slurm::variables::{
        JobAllocation as JobFacts, JobHostInfo as Here, SRUN_VARIABLE_PREFIX as OF_SRUN,
        format_per_node as per_node, is_job_variable as is_of_a_job,
        is_rank_variable as is_of_a_rank, is_single_node_default as is_for_one_node,
        job_variables as of_job, request_variables as of_request,
    };
}

pub mod versions_delivery {
    pub use crate::versions::delivery::delivery_request as order;
}

pub mod versions_host {
    pub use crate::versions::host::AttemptDetailList as FactList;
}

/// The former names of methods.
mod methods {
    use crate::model::OutputTo;
    use crate::model::ids::HostKey;
    use crate::model::node::HostCapacity;
    use crate::protocol::session::DelayedAcks;
    use crate::protocol::session::LeaseClock;
    use crate::protocol::session::LeaseTable;
    use crate::spec::JobSpec;
    use crate::spec::slurm::SlurmJobOptions;
    use std::borrow::Cow;

    #[doc(hidden)]
    impl DelayedAcks {
        pub fn rose(&mut self, now_ms: u64, level: u64) {
            self.mark_durable(now_ms, level)
        }
    }

    #[doc(hidden)]
    impl HostCapacity {
        pub fn said(&self) -> impl Iterator<Item = String> + use<'_> {
            self.operator_labels()
        }

        pub fn say(&mut self, text: &str) -> Result<(), String> {
            self.add_operator_label(text)
        }

        pub fn having(self, cores: u32) -> HostCapacity {
            self.with_real_cores(cores)
        }
    }

    #[doc(hidden)]
    impl JobSpec {
        pub fn slurm_order(&self) -> Option<Cow<'_, SlurmJobOptions>> {
            self.slurm_options()
        }
    }

    #[doc(hidden)]
    impl LeaseClock {
        pub fn patience(&self, now_ms: u64, lease_ms: u64) -> u64 {
            self.renewal_timeout_ms(now_ms, lease_ms)
        }
    }

    #[doc(hidden)]
    impl LeaseTable {
        pub fn facts(&self, now_ms: u64) -> impl Iterator<Item = (HostKey, u64, u64)> {
            self.host_statuses(now_ms)
        }
    }

    #[doc(hidden)]
    impl OutputTo {
        pub fn said(&self) -> String {
            self.describe()
        }
    }
}

pub mod versions {
    pub use crate::versions::process_settings_as_shell as process;
}

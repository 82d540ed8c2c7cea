//! Keeps the public paths and method names of the releases working. Lote itself uses none of them.
//!
//! Each module here has the former names of one module of this crate, which imports them hidden.

pub mod root {
    pub mod files {
        pub use crate::sent_files::*;
        pub use crate::sent_files::{
            FileOptions as Carried, FileSet as Files, FileSource as Content,
            container_metadata as metadata, delete_container_if_unused as clean_up,
            fingerprint_file as sum, job_container as of_job, keep_attributes as replacing,
            list_sent_files as sent_in,
        };
        pub mod collect {
            pub use crate::sent_files::collect::{
                collect_files as all, matches_pattern as is_wanted,
            };
        }
        pub mod sent {
            pub use crate::sent_files::origin_record::{
                CollectRecord as Collected, FileChanges as Changes, FileOrigins as Origin,
            };
        }
    }
    pub mod folder {
        pub use crate::snapshot::*;
        pub use crate::snapshot::{
            SnapshotArguments as Options, choose_placement as arrange,
            find_tree_container as container_of_trees, retake_for_retry as renew,
        };
        pub mod pull {
            pub use crate::snapshot::pull::*;
            pub use crate::snapshot::pull::{PullArguments as Pull, pull_and_report as finish};
        }
        pub mod scan {
            pub use crate::snapshot::scan::{
                FolderScan as Scan, ScanPurpose as Purpose, check_sendable as check,
            };
        }
        pub mod trial {
            pub use crate::snapshot::doctor_folder::probe_folder as look_at;
            pub use crate::snapshot::doctor_folder::*;
        }
        pub mod upload {
            pub use crate::snapshot::upload::{
                UploadedTree as Sent, fetch_index as index_in, upload_tree as send,
            };
        }
    }
}

pub mod follow {
    pub mod used {
        pub use crate::follow::usage_summary::print as tell;
    }
}

pub mod follow_failures {
    pub use crate::follow::failures::{
        failed_tasks_json as json, fetch_task_ids as tasks, render_table as text,
    };
    use crate::follow::failures::{fetch_rows, only_groups};
    pub use fetch_groups as groups;

    pub async fn fetch_groups(
        client: &lote_client::Client,
        job: &str,
    ) -> anyhow::Result<Vec<lote_api::jobs::FailureSummary>> {
        Ok(only_groups(&fetch_rows(client, job, true).await?))
    }
}

pub mod follow_task {
    pub use crate::follow::task::{
        cancel_job as end, ensure_can_run as may_run, print_output as print,
        stream_output as follow, task_exit_code as code_of_task, wait_until_ended as ended,
        wait_until_started as started,
    };
}

pub mod local_pool {
    pub use crate::local_pool::{
        HERE_METADATA_KEY as HERE, local_cores as cores_here, mark_as_here as run_here,
        pool_definition as of_machine,
    };
}

pub mod local_time {
    pub use crate::local_time::{format_local as shown, parse_future as coming};
}

pub mod shell {
    pub use crate::shell::{
        OnHangup as Leaving, SHELL_TASK_ID as TASK, attach_terminal as stay,
        spawn_stdin_reader as typed,
    };
    pub use lote_shared::tty::{LocalTerminal as Here, RawMode as Raw};
}

pub mod shell_forward {
    pub use crate::shell::forward::{ForwardArguments as Forward, relay as carry};
}

pub mod submit {
    pub use crate::submit::{
        SubmitArguments as Submit, create_job as make, new_job_id as new_name,
    };
    pub mod after {
        pub use crate::submit::slurm::dependency::KINDS as SLURM_KINDS;
        pub use crate::submit::start_conditions::{
            AfterSpec as After, StartArguments as StartOptions, StartArguments as When,
            explain_refusal as explain, from_arguments as conditions,
        };
    }
    pub mod batch {
        pub use crate::submit::slurm_settings::*;
        pub use crate::submit::slurm_settings::{SlurmSettings as Batch, default_client as client};
    }
    pub mod input {
        pub use crate::submit::stdin::*;
        pub use crate::submit::stdin::{
            StdinOwnership as Input, detect as find, is_ready_soon as begins,
            should_forward as is_for,
        };
    }
    pub mod place {
        pub use crate::submit::workdir_and_env::PlaceArguments as PlaceOptions;
    }
    pub mod pools {
        pub use crate::submit::default_pool::find_or_create as only;
    }
    pub mod sbatch {
        pub use crate::submit::slurm::{
            Directive, OPTIONS, find_foreign_directive as of_others, parse_directives as directives,
        };
        pub use lote_types::parse::duration::slurm_seconds as seconds;
    }
}

pub mod submit_env_file {
    pub use crate::submit::env_file::parse as read;
}

pub mod submit_getopt {
    pub use crate::submit::getopt::{
        OptionSupport as Does, ParsedArgument as Part, ValueKind as Takes, alias as same,
        lookalike_hint as pasted_letter, parse as read,
    };
}

pub mod submit_lists {
    pub use crate::submit::lists::{from_command as of_words, read_each_file as of_lines};
    pub use lote_types::parse::parallel_placeholders::SweepList as List;
}

pub mod submit_notify {
    pub use crate::submit::notify::{for_job as of_job, notification_job_id as id};
}

pub mod submit_output {
    pub use crate::submit::output::{
        OutputArguments as OutputOptions, OutputArguments as Streams, PatternValues as Names,
        WarningSignal as Warning,
    };
}

pub mod submit_resources {
    pub use crate::submit::resources::{
        GpuSpec as Gpus, MemoryGrowth as Growth, ResourceArguments as ResourceOptions,
        ResourceArguments as Wants,
    };
    pub use lote_types::parse::MemorySize as Memory;
}

pub mod submit_run {
    pub use crate::submit::run::{run_attached as attend, submit_and_await_start as begin};
}

pub mod submit_send {
    pub use crate::submit::send::{
        UnconfirmedSubmission as Unconfirmed, send_request as one, send_submission as all,
    };
}

pub mod submit_shell {
    pub use crate::submit::shell::{ShellArguments as Shell, submit_and_attach as open};
}

pub mod submit_slurm {
    pub use crate::submit::slurm::{
        Directives as Lines, find_foreign_directive as foreign_directive,
        parse_directives as directives, parse_gpus as gpus, parse_node_range as node_range,
    };
    pub mod moments {
        pub use crate::submit::slurm::timestamps::{
            parse as read, parse_future as read_coming, to_local as local,
        };
    }
    pub mod rare {
        pub use crate::submit::slurm::rare_options::parse_nice as nice;
        pub use crate::submit::slurm::rare_options::*;
    }
}

pub mod submit_slurm_dependency {
    pub use crate::submit::slurm::dependency::{
        format_unmet as shown, parse_job_and_index as job_and_index, parse_task_ids as tasks,
    };
}

pub mod submit_slurm_export {
    pub use crate::submit::slurm::export::cut_value_warning as warning;
}

pub mod submit_slurm_hosts {
    pub use crate::submit::slurm::hosts::parse as read;
}

pub mod submit_table {
    pub use crate::submit::table::parse as read;
}

/// The former names of methods.
mod methods {
    use crate::sent_files::FileOptions;
    use crate::sent_files::FileSet;
    use crate::sent_files::origin_record::CollectRecord;
    use crate::sent_files::origin_record::FileChanges;
    use crate::snapshot::SnapshotArguments;
    use crate::snapshot::scan::FolderScan;
    use crate::snapshot::scan::ScanPurpose;
    use crate::submit::output::OutputArguments;
    use crate::submit::output::WarningSignal;
    use crate::submit::slurm::Directive;
    use crate::submit::workdir_and_env::PlaceArguments;
    use lote_client::Client;
    use lote_types::model::WarnBefore;
    use serde_json::Value;
    use std::path::Path;
    use std::path::PathBuf;

    #[doc(hidden)]
    impl CollectRecord {
        pub fn of(client: &Client, job: &str) -> Option<CollectRecord> {
            Self::load(client, job)
        }
    }

    #[doc(hidden)]
    impl Directive {
        pub fn at(&self) -> String {
            self.location()
        }
    }

    #[doc(hidden)]
    impl FileChanges {
        pub fn told(&self) -> Vec<String> {
            self.notes()
        }
    }

    #[doc(hidden)]
    impl FileSet {
        pub fn of(carried: &FileOptions) -> anyhow::Result<FileSet> {
            Self::from_options(carried)
        }
    }

    #[doc(hidden)]
    impl FolderScan {
        pub fn of(root: &Path, purpose: ScanPurpose) -> anyhow::Result<FolderScan> {
            Self::new(root, purpose)
        }

        pub fn without(
            root: &Path,
            purpose: ScanPurpose,
            unused: Vec<PathBuf>,
        ) -> anyhow::Result<FolderScan> {
            Self::new_excluding(root, purpose, unused)
        }
    }

    #[doc(hidden)]
    impl OutputArguments {
        pub fn follow(
            &mut self,
            line: String,
            stdout: Option<String>,
            stderr: Option<String>,
            append: bool,
        ) {
            self.adopt_from_script(line, stdout, stderr, append)
        }

        pub fn warn(&mut self, warning: WarningSignal) {
            self.set_default_warning(warning)
        }
    }

    #[doc(hidden)]
    impl PlaceArguments {
        pub fn of_batch<'a>(
            folder: PathBuf,
            exports: impl Iterator<Item = &'a str>,
        ) -> PlaceArguments {
            Self::for_sbatch(folder, exports)
        }

        pub fn on(&self, pool: &Value) -> PlaceArguments {
            self.with_pool_defaults(pool)
        }
    }

    #[doc(hidden)]
    impl SnapshotArguments {
        pub fn is_typed(&self) -> bool {
            self.is_any_given()
        }
    }

    #[doc(hidden)]
    impl WarningSignal {
        pub fn member(&self) -> &WarnBefore {
            self.to_spec()
        }
    }
}

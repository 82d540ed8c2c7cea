//! Keeps the public paths and method names of the releases working. Lote itself uses none of them.
//!
//! Each module here has the former names of one module of this crate, which imports them hidden.

pub mod root {
    pub use crate::async_runtime as runtime;
    pub use crate::common_options as options;
    pub use crate::find_members as members;
    pub use crate::run_as_submitter as person;
    pub use crate::withhold_credentials as secrets;
    pub use crate::{
        BlobFingerprint as Listed, UnansweredKind as Silence, batch_error_message as message_of,
        encode_path as path, encode_segment as part, error_code as code_of,
        error_status as status_of, is_transient as is_passing, unanswered_kind as silence,
    };
    pub mod outage {
        pub use crate::outage_retry::*;
        pub use crate::outage_retry::{RETRY_INTERVAL as REPEAT_EVERY, with_retries as repeating};
    }
    pub mod pass {
        pub use crate::sign_in::*;
        pub use crate::sign_in::{
            PassSource as Source, RenewingPass as Holder, accepts_connections as connects,
            chosen_account as account, contains_pass as is_in, delete_login as forget_login,
            has_pass_file as is_kept_in, read_login as login, request_from_worker as ask,
            save_login as set_login, use_login as take, worker_sockets as sockets,
        };
    }
    pub mod personal {
        pub use crate::personal_queue::*;
        pub use crate::personal_queue::{
            default_data_dir as folder, warn_about_exported_variables as warn_of_variables,
        };
    }
    pub mod refused {
        pub use crate::api_error::{
            ApiError as Refused, UNKNOWN_ROUTE_CODES as NO_ROUTE, error_detail as detail_of,
            format_error as text, format_item_error as said,
        };
    }
    pub mod socket {
        pub use crate::websocket::{
            WebSocketMessage as Received, WebSocketReceiver as Receiver, WebSocketSender as Sender,
            wait_with_keep_alive as next_of,
        };
    }
    pub mod text {
        pub use crate::text_encoding::*;
        pub use crate::text_encoding::{
            decode as decoded, has_crlf_shebang as has_foreign_first_line,
            normalize_script as of_script,
        };
    }
}

pub mod data_dir {
    pub use crate::data_dir::{
        DEFAULT_DATA_DIR as NEAREST, EmbeddedAccount as Account, SERVICE_DATA_DIR as OF_SERVICE,
        from_env_or_default as usual, is_embedded_cluster as is_up, is_unavailable as is_none,
        write_gitignore as keep_out_of_git,
    };
}

pub mod env_file {
    pub use crate::env_file::{
        ClientEndpoints as Endpoints, OTHER_COORDINATORS_VARIABLE as OTHERS,
        client_variables as settings, format_env as env_text, parse_coordinators as coordinators,
        required_variable as setting, with_account as of_account,
    };
}

pub mod jobs {
    pub use crate::jobs::latest_runs as runs;
    pub use crate::jobs::start_conditions as start;
    pub use crate::jobs::{change_resources as change_needs, waiting_reason as why_it_waits};
}

pub mod jobs_labels {
    pub fn reword(message: &str) -> String {
        lote_terminal::Output::label_jobs(message)
    }
}

pub mod jobs_reference {
    pub use crate::jobs::reference::{
        resolve_any as resolve_for_logs, resolve_exact as exact, resolve_lenient as to_read,
    };
}

pub mod jobs_runs {
    pub use crate::jobs::latest_runs::{
        LatestRuns as Latest, compare_task_ids as by_number, fetch as of, fetch_task_rows as rows,
        find_latest_run as of_task,
    };
}

pub mod jobs_start {
    pub use crate::jobs::start_conditions::describe_release as released;
}

pub mod members {
    pub use crate::find_members::{
        DRAIN_POLL_INTERVAL as DRAIN_LOOK, prefer_workers as keep_workers,
        request_maintenance as maintain,
    };
}

pub mod options {
    pub use crate::common_options::{
        choose_wording as reworded, print_json_value as show, stdout_is_terminal as is_for_a_person,
    };
}

pub mod person {
    pub use crate::run_as_submitter::VouchedSubmitter as Person;
}

pub mod private_file {
    pub use crate::private_file::sync_directory as sync;
}

pub mod runtime {
    pub use crate::async_runtime::block_on_current_thread as block_on_one;
}

pub mod secrets {
    pub use crate::withhold_credentials::{
        is_credential_variable as is_variable, refuse_key_folder as check_folder,
        should_withhold as keeps_back,
    };
}

pub mod tls {
    pub use self::http_client_for_fingerprint as http_client_of;
    pub use crate::tls::pem_fingerprint as fingerprint_of;
    use crate::tls::{parse_fingerprint, pinned_client};

    pub fn http_client_for_fingerprint(
        authority: Option<&str>,
    ) -> anyhow::Result<reqwest::ClientBuilder> {
        pinned_client(authority.map(parse_fingerprint).transpose()?)
    }
}

/// The former names of methods.
mod methods {
    use crate::Client;
    use crate::api_error::ApiError;
    use crate::jobs::latest_runs::LatestRuns;
    use crate::run_as_submitter::VouchedSubmitter;
    use serde_json::Value;
    use std::path::Path;

    #[doc(hidden)]
    impl ApiError {
        pub fn next(&self) -> Option<String> {
            self.next_step()
        }
    }

    #[doc(hidden)]
    impl Client {
        pub fn of(data_dir: &Path) -> anyhow::Result<Client> {
            Self::from_data_dir(data_dir)
        }

        pub fn of_one(data_dir: &Path) -> anyhow::Result<Client> {
            Self::for_own_coordinator(data_dir)
        }

        pub async fn make(&self, path: &str, body: &Value, id: &str) -> anyhow::Result<Vec<u8>> {
            self.create(path, body, id).await
        }

        pub async fn make_repeatable(
            &self,
            path: &str,
            body: &Value,
            id: &str,
        ) -> anyhow::Result<Vec<u8>> {
            self.create_repeatable(path, body, id).await
        }
    }

    #[doc(hidden)]
    impl LatestRuns {
        pub async fn of(client: &Client, job: &str) -> anyhow::Result<LatestRuns> {
            Self::fetch(client, job).await
        }

        pub async fn tasks(
            &self,
            client: &Client,
            query: &str,
            limit: usize,
        ) -> anyhow::Result<Vec<Value>> {
            let tasks = self.fetch_tasks(client, query, limit).await?;
            Ok(tasks.into_iter().map(|task| task.json).collect())
        }
    }

    #[doc(hidden)]
    impl VouchedSubmitter {
        pub async fn others(client: &Client) -> Option<String> {
            Self::default_task_user(client).await.ok().flatten()
        }
    }
}

impl crate::Client {
    #[doc(hidden)]
    pub async fn put_block(
        &self,
        container: &str,
        name: &str,
        id: &str,
        block: Vec<u8>,
    ) -> anyhow::Result<()> {
        self.stage_block(container, name, id, block.into()).await
    }

    #[doc(hidden)]
    pub async fn send_blocks(
        &self,
        container: &str,
        name: &str,
        file: &std::path::Path,
        _fingerprint: &crate::BlobFingerprint,
        bar: &indicatif::ProgressBar,
    ) -> anyhow::Result<()> {
        crate::FileTransfers::new(self, container, bar).upload_in_blocks(name, file).await.map(drop)
    }
}

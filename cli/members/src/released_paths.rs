//! Keeps the public paths and method names of the releases working. Lote itself uses none of them.
//!
//! Each module here has the former names of one module of this crate, which imports them hidden.

pub mod root {
    pub use crate::up_with_command as fresh;
    pub mod announce {
        pub use crate::write_env_file::write_when_ready as announce;
    }
    pub mod cluster {
        pub use crate::saved_membership::*;
        pub use crate::saved_membership::{SavedJoin as Joined, read_membership as facts};
    }
    pub mod folder {
        pub use crate::locked_data_dir::{
            LockedDataDir as Folder, default_for_worker as of_worker,
        };
    }
    pub mod settings {
        pub use crate::up_settings::*;
        pub use crate::up_settings::{
            read_settings_file as read_file, resolve_certificate_names as certificate_names,
            resolve_origins as origins,
        };
    }
    pub mod stop {
        pub use crate::stop_signals::{StopSignal as Stop, StopSignals as Signals};
    }
    pub mod temporary {
        pub use crate::temp_data_dir::TempDataDir as Temporary;
        pub use crate::temp_data_dir::*;
    }
}

pub mod allow_join {
    pub use crate::allow_join::{
        JoinEndpoints as Opening, SavedJoinSettings as Saved, create_join_command as line,
        read_saved as saved,
    };
}

pub mod demo {
    pub use crate::demo::DemoArguments as Arguments;
}

pub mod disk {
    pub use crate::disk::{DataDirArguments as Folder, DiskCommand as Disk};
}

pub mod down {
    pub use crate::down::DownArguments as Arguments;
}

pub mod https {
    pub use crate::https::{for_loopback as on_loopback, load_or_create_authority as authority};
}

pub mod init {
    pub use crate::init::InitArguments as Arguments;
}

pub mod member_settings {
    pub use crate::member_settings::storage_settings as storage;
}

pub mod recover {
    pub use crate::recover::RecoverArguments as Arguments;
}

pub mod service {
    pub use crate::service::ServiceCommand as Service;
}

pub mod up {
    pub use crate::up::{EmbeddedCluster as Cluster, worker_data_dir as worker_home};
}

/// The former names of methods.
mod methods {
    use crate::locked_data_dir::LockedDataDir;
    use crate::saved_membership::SavedJoin;
    use lote_client::data_dir::EmbeddedAccount;
    use lote_coordinator::members::JoinInfo;

    #[doc(hidden)]
    impl LockedDataDir {
        pub fn keep_account(&self, account: &EmbeddedAccount) -> anyhow::Result<()> {
            self.save_account(account)
        }
    }

    #[doc(hidden)]
    impl SavedJoin {
        pub fn seat(&self) -> JoinInfo {
            self.join_info()
        }
    }
}

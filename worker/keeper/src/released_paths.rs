//! Keeps the public paths and method names of the releases working. Lote itself uses none of them.
//!
//! Each module here has the former names of one module of this crate, which imports them hidden.

pub mod root {
    pub use crate::belongs_to_task as is_of_a_task;
    pub use crate::core_pinning as cores;
    pub use crate::measure_usage as measure;
    pub use crate::remove_tree as removal;
    pub use crate::systemd_scope as scope;
    pub use crate::user_setup as setup;
    pub mod guests {
        pub use crate::exec_in_task::*;
        pub use crate::exec_in_task::{GuestTemplate as Template, request_guest as ask};
    }
    pub mod start {
        pub use crate::process::{LEVEL, UserSetup as Setup};
        pub use crate::versions::released_requests::{Confinement, StartOptions as Options};
    }
}

pub mod client {
    pub use crate::client::{
        KeeperConfig as Config, KeeperConnection as Connection, KeeperLink as Link,
    };
    pub use crate::versions::KeeperFeatures as Knows;
}

pub mod cores {
    pub use crate::core_pinning::format_list as list;
}

pub mod journal {
    pub use crate::journal::checksum as check;
}

pub mod measure {
    pub use crate::measure_usage::{MeasuredUsage as Measured, request_usage as ask};
}

pub mod mounts {
    pub use crate::mounts::{MountStep as Step, NamespacePlan as Plan};
}

pub mod process {
    pub use crate::process::DEV_NULL as NOWHERE;
}

pub mod removal {
    pub use crate::remove_tree::ensure_empty as empty;
}

pub mod scope {
    pub use crate::systemd_scope::memory_limit_mib as allowed_mib;
}

pub mod setup {
    pub use crate::user_setup::PreparedSetup as Steps;
}

pub mod sys {
    pub use crate::sys::{
        ExecCall as Image, ReapedChild as Ended, register_async as watch,
        set_close_on_exec as keep_files,
    };
}

pub mod terminals {
    pub use crate::terminals::{PseudoTerminal as Ends, request_terminal as find};
}

pub mod users {
    pub use crate::users::{UnixCredentials as Credentials, acting_with_groups as acting_in};
}

pub mod versions {
    pub use crate::versions::released_requests as forms;
}

pub mod wire {
    pub use crate::users::UnixCredentials as Credentials;
    pub use crate::versions::released_requests::{
        BaseSpawn as Spawn, SpawnLimits as Terms, SpawnTerminal as Terminal, UserAndCleanUp as More,
    };
    pub use crate::wire::{
        AttemptExit as Exit, CREDENTIALS_PROBE as MORE, CgroupSupport as GroupSupport,
        ExitCause as Cause, KeeperEvent as Event, KeeperRequest as Request, LIMITS_PROBE as TERMS,
        ListedAttempt as Running, NO_NEW_PRIVS_PROBE as BOUNDS, PEAKS_PROBE as PEAKS,
        ProcessUsage as Usage, RESULTS_PROBE as RESULTS, SHUTDOWNS_PROBE as SHUTDOWNS,
        START_PROBE as START, TERMINALS_PROBE as TERMINALS, USAGE_PROBE as NOTHING,
    };
}

/// The former names of methods.
mod methods {
    use crate::exec_in_task::GuestTemplate;
    use crate::journal::Journal;
    use crate::mounts::NamespacePlan;
    use crate::mounts::Namespaces;
    use crate::process::ProcessSpec;
    use crate::spawn::ProcessHandles;
    use crate::sys::ReapedChild;
    use crate::user_setup::SetupStep;
    use crate::users::UnixCredentials;
    use serde::Serialize;
    use serde::de::DeserializeOwned;
    use std::sync::Arc;

    #[doc(hidden)]
    impl GuestTemplate {
        pub fn of(main: &Arc<ProcessSpec>, handles: &ProcessHandles) -> Option<GuestTemplate> {
            Self::for_process(main, handles)
        }
    }

    #[doc(hidden)]
    impl NamespacePlan {
        pub fn carry_out(
            &self,
            within: Option<&Namespaces>,
            user: Option<(UnixCredentials, &[u32])>,
        ) -> std::io::Result<Namespaces> {
            self.execute(within, user)
        }
    }

    #[doc(hidden)]
    impl ReapedChild {
        pub fn members(&self) -> String {
            self.result_properties()
        }
    }

    #[doc(hidden)]
    impl SetupStep {
        pub fn of(letter: u8) -> Option<SetupStep> {
            Self::from_letter(letter)
        }
    }

    #[doc(hidden)]
    impl<T: Serialize + DeserializeOwned> Journal<T> {
        pub fn keep(&mut self, records: &[T]) -> std::io::Result<()> {
            self.replace(records)
        }
    }
}

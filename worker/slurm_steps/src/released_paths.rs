//! Keeps the public paths and method names of the releases working. Lote itself uses none of them.
//!
//! Each module here has the former names of one module of this crate, which imports them hidden.

pub mod root {
    pub use crate::enclosing_job as job;
    pub use crate::inherited_environment as environment;
    pub use crate::local_ranks as part;
    pub use crate::placement as layout;
    pub use crate::task_stdio as streams;
    pub mod course {
        pub use crate::state_machine::*;
        pub use crate::state_machine::{
            StepEffect as Effect, StepInput as Input, StepStateMachine as StepCourse,
        };
    }
}

pub mod environment {
    pub use crate::inherited_environment::{apply as enter, gpu_variables as of_gpus};
}

pub mod hosts {
    pub use crate::hosts::local_host_name as own_name;
}

pub mod job {
    pub use crate::enclosing_job::{
        DIRECTORY_VARIABLE as DIRECTORY, FIRST_AGENT_VARIABLE as FIRST_AGENT,
    };
}

pub mod launcher {
    pub use crate::launcher::StepLauncher as Launcher;
}

pub mod layout {
    pub use crate::placement::ranks_per_part as counts;
}

pub mod mpi_library {
    pub use crate::mpi::load_pmix::{OVERRIDE_VARIABLE as VARIABLE, PmixUnavailable as PmixLack};
}

pub mod mpi_pmi {
    pub use crate::mpi::pmi::{PmiEffect as Effect, PmiServer as Server};
}

pub mod mpi_pmix {
    pub use crate::mpi::pmix::PmixServer as Server;
}

pub mod streams {
    pub use crate::task_stdio::{
        LauncherWriter as ToLauncher, duplicate_std_stream as own, fan_out_input as feed,
        open_error as named,
    };
}

pub mod sys {
    pub use crate::sys::BlockedSignals as Signals;
}

pub mod wire {
    pub use crate::wire::{MessageSender as Outbox, PmixFence as Fence, RankEvent as TaskEvent};
}

pub mod mpi {
    pub use crate::mpi::load_pmix as library;
}

//! Keeps the public paths and method names of the releases working. Lote itself uses none of them.
//!
//! Each module here has the former names of one module of this crate, which imports them hidden.

pub mod root {
    pub use crate::sim_arguments as sim;
    pub use lote_shared::tty;
    pub use lote_types::parse::duration;
    pub mod reader {
        pub use crate::broken_pipe::exit_on_broken_pipe as end_when_nobody_reads;
    }
}

pub mod log {
    pub use crate::log::LogArguments as Log;
}

pub mod output {
    pub use crate::output::{
        OutputFormat as Output, TableColumn as Column, print_list as list, print_result as say,
        terminal_width as width, visible_rows as rows_in_sight,
    };
}

pub mod sim {
    pub use crate::sim_arguments::{
        LogReplayArguments as LogReplay, RaftArguments as Raft, ScenarioArguments as What,
        SimCommand as Sim,
    };
}

//! Keeps the public paths and method names of the releases working. Lote itself uses none of them.
//!
//! Each module here has the former names of one module of this crate, which imports them hidden.

pub mod root {
    pub use crate::sim_arguments as sim;
    pub use lote_shared::tty;
    pub use lote_types::parse::duration;
    pub mod broken_pipe {
        use std::io::Write;

        /// Makes a program that prints with `println!` exit successfully at a closed pipe.
        pub fn exit_on_broken_pipe() {
            let previous_hook = std::panic::take_hook();
            std::panic::set_hook(Box::new(move |panic| {
                let message = panic.payload_as_str().unwrap_or_default();
                if message.starts_with("failed printing to stdout") {
                    if message.contains("Broken pipe") {
                        std::process::exit(0);
                    }
                    let _ = writeln!(std::io::stderr(), "lote: {message}");
                    std::process::exit(1);
                }

                previous_hook(panic);
            }));
        }
    }
    pub mod reader {
        pub use super::broken_pipe::exit_on_broken_pipe as end_when_nobody_reads;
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

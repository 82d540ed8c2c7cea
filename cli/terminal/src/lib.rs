//! The terminal code that `lote` and `lote-sim` share.
//!
//! * [`output`]: tables for people, JSON for programs.
//! * [`screen`]: redraws the terminal in place.
//! * [`log`]: logging to standard error.
//! * [`broken_pipe`]: handles a closed standard output.
//! * [`sim_scenarios`]: the built-in scenarios of the simulator.
//! * [`sim_arguments`]: the arguments of `lote sim`.

pub mod broken_pipe;
pub mod log;
pub mod output;
mod released_paths;
pub mod screen;
pub mod sim_arguments;
pub mod sim_scenarios;

#[doc(hidden)]
pub use crate::released_paths::root::*;

//! The terminal code that `lote` and `lote-sim` share.
//!
//! * [`output`]: tables for people, JSON for programs.
//! * [`log`]: logging to standard error.
//! * [`broken_pipe`]: handles a closed standard output.
//! * [`scenarios`]: the built-in scenarios of the simulator.
//! * [`sim`]: the arguments of `lote sim`.

pub mod broken_pipe;
pub mod log;
pub mod output;
mod released_paths;
pub mod scenarios;
pub mod sim;

#[doc(hidden)]
pub use crate::released_paths::root::*;

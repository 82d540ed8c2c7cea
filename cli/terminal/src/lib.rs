//! The terminal code that `lote` and `lote-sim` share.
//!
//! * [`streams`]: writes all that a command prints.
//! * [`output`]: tables for people, JSON for programs.
//! * [`screen`]: redraws the terminal in place.
//! * [`confirmation`]: asks a question.
//! * [`log`]: logging to standard error.
//! * [`sim_scenarios`]: the built-in scenarios of the simulator.
//! * [`sim_arguments`]: the arguments of `lote sim`.

#![deny(clippy::print_stdout, clippy::print_stderr, reason = "use `lote_terminal::streams`")]

pub mod confirmation;
pub mod log;
pub mod output;
pub mod screen;
pub mod sim_arguments;
pub mod sim_scenarios;
pub mod streams;

pub use streams::Output;

//! Submits jobs and follows them, for `lote` and for Slurm's commands. Each module uses only those
//! below it.
//!
//! * [`submit`]: turns options and a command into a submission, and sends it.
//! * [`shell`]: terminals and forwarded ports.
//! * [`follow`]: progress, output and the exit code.

#![deny(clippy::print_stdout, clippy::print_stderr, reason = "use `lote_terminal::streams`")]

pub mod entry_points;
pub mod follow;
pub mod local_pool;
pub mod local_programs;
pub mod local_time;
pub mod shell;
pub mod submit;

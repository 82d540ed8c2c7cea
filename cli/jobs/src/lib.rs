//! Submits jobs and follows them, for `lote` and for Slurm's commands. Each module uses only those
//! below it.
//!
//! * [`submit`]: turns options and a command into a submission, and sends it.
//! * [`shell`]: terminals and forwarded ports.
//! * [`follow`]: progress, output and the exit code.
//! * [`sent_files`]: the files that a job takes along by name, and those that it collects.
//! * [`snapshot`]: snapshots of the user's folder, and their results.

#![deny(clippy::print_stdout, clippy::print_stderr, reason = "use `lote_terminal::streams`")]

mod durable;
pub mod entry_points;
mod find_script;
pub mod follow;
pub mod local_pool;
pub mod local_programs;
pub mod local_time;
mod result_folder;
pub mod sent_files;
pub mod shell;
pub mod snapshot;
pub mod submit;

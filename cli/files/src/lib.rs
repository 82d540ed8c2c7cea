//! Local files on their way to a job and back. It knows neither the options of commands nor stages.
//! Each module uses only those below it.
//!
//! * [`sent_files`]: the files that a job takes along by name, and those that it collects.
//! * [`local_inputs`]: the inputs of a stored job, and their copies in the cluster.
//! * [`checksums`]: the checksums of such files, with their cache.
//! * [`local_records`]: what this machine remembers about the jobs that were sent from it.
//! * [`snapshot`]: snapshots of the user's folder, and their results.
//! * [`result_folder`]: a local folder to which a stored stage delivers its results.
//! * [`find_script`]: the script that a command runs.
//! * [`durable`]: makes files survive a power cut.

#![deny(clippy::print_stdout, clippy::print_stderr, reason = "use `lote_terminal::streams`")]

pub mod checksums;
pub mod durable;
pub mod find_script;
pub mod local_inputs;
pub mod local_records;
pub mod result_folder;
pub mod sent_files;
pub mod snapshot;

//! The commands that link the servers: they run coordinators and workers, open a member's data, or
//! replay a log.

#![deny(clippy::print_stdout, clippy::print_stderr, reason = "use `lote_terminal::streams`")]

pub mod allow_join;
pub mod azure;
pub mod backup;
mod child_command;
pub mod coordinator;
pub mod demo;
mod detach;
pub mod discover;
mod discovery_switch;
pub mod disk;
pub mod down;
mod guessed_address;
pub mod https;
pub mod init;
mod leave_cluster;
mod local_networks;
pub mod locked_data_dir;
pub mod member_settings;
mod misspelt_settings;
mod other_instances;
mod piped;
pub mod recover;
mod released_paths;
mod remembered_options;
pub mod remote;
pub mod saved_membership;
pub mod service;
pub mod sim;
pub mod stop_signals;
pub mod temp_data_dir;
pub mod temporary_worker;
pub mod up;
mod up_process;
pub mod up_settings;
pub mod up_with_command;
pub mod worker;
mod worker_address;
mod workers_after_init;
pub mod write_env_file;

use std::pin::Pin;

#[doc(hidden)]
pub use crate::released_paths::root::*;

/// Runs `work` on a runtime with one thread per core.
fn block_on<F: Future>(work: F) -> anyhow::Result<F::Output> {
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    block_on_threads(threads, work)
}

/// Runs `work` in an actix system on a multi-thread runtime. The default runtime of actix would put
/// all tasks on one thread.
fn block_on_threads<F: Future>(threads: usize, work: F) -> anyhow::Result<F::Output> {
    // Boxed, so that the runtime's code is not monomorphised for each command.
    let work: Pin<Box<dyn Future<Output = F::Output> + '_>> = Box::pin(work);
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(threads).enable_all().thread_name("lote").build()?;
    let system = actix_rt::System::with_tokio_rt(move || runtime);
    Ok(system.block_on(work))
}

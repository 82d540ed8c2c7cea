//! The commands that link the servers: they run coordinators and workers, open a member's data, or
//! replay a log.

#![deny(clippy::print_stdout, clippy::print_stderr, reason = "use `lote_terminal::streams`")]

pub mod azure;
pub mod demo;
mod embedded;
mod maintenance;
mod membership;
mod piped;
mod released_paths;
pub mod remote;
mod servers;
pub mod sim;

pub use self::embedded::{
    allow_join, down, https, locked_data_dir, temp_data_dir, up, up_settings, up_with_command,
    write_env_file,
};
use self::embedded::{
    child_command, detach, other_instances, remembered_options, up_process, workers_after_init,
};
pub use self::maintenance::{backup, disk, recover};
pub use self::membership::{discover, saved_membership};
use self::membership::{
    discovery_switch, guessed_address, leave_cluster, local_networks, worker_address,
};
use self::servers::misspelt_settings;
pub use self::servers::{
    coordinator, init, member_settings, service, stop_signals, temporary_worker, worker,
};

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

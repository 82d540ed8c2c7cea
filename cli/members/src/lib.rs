//! The commands that link the servers: they run coordinators and workers, open a member's data, or
//! replay a log.

pub mod allow_join;
pub mod announce;
pub mod backup;
pub mod cluster;
pub mod coordinator;
pub mod demo;
mod detach;
pub mod discover;
pub mod disk;
pub mod down;
pub mod folder;
pub mod fresh;
pub mod https;
pub mod init;
mod kept_workers;
pub mod member_settings;
mod neighbours;
pub mod recover;
pub mod service;
pub mod settings;
pub mod sim;
pub mod stop;
pub mod temporary;
pub mod up;
mod up_process;
pub mod worker;
mod worker_address;

use std::pin::Pin;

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

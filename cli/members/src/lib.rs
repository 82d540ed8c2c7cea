//! The commands that link the servers: they run coordinators and workers, open a member's data, or
//! replay a log.

#![deny(clippy::print_stdout, clippy::print_stderr, reason = "use `lote_terminal::streams`")]

pub mod azure;
pub mod demo;
pub mod embedded;
pub mod maintenance;
pub mod membership;
pub mod remote;
pub mod servers;
pub mod sim;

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

//! The async runtimes of commands.

use std::pin::Pin;
use tokio::runtime::Builder;

/// Runs `work` on a runtime with one thread per core.
pub fn block_on<F: Future>(work: F) -> anyhow::Result<F::Output> {
    Ok(Builder::new_multi_thread().enable_all().thread_name("lote").build()?.block_on(boxed(work)))
}

/// Runs a few requests on one thread, because starting more threads would take longer than the
/// requests.
pub fn block_on_current_thread<F: Future>(work: F) -> anyhow::Result<F::Output> {
    Ok(Builder::new_current_thread().enable_all().build()?.block_on(boxed(work)))
}

/// Hides a future's type, so that the runtime's code is not monomorphised for each command.
fn boxed<'a, F: Future + 'a>(work: F) -> Pin<Box<dyn Future<Output = F::Output> + 'a>> {
    Box::pin(work)
}

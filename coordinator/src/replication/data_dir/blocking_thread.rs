//! Chooses the thread on which blocking disk work runs.

use std::io;
use std::task::Poll;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BlockingMode {
    /// On tokio's pool of blocking threads.
    OnThreads,
    /// On the caller's thread, which is deterministic, for the simulator.
    InPlace,
}

impl BlockingMode {
    /// Runs `work`. An error means that it panicked or the runtime ended.
    pub async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        match self {
            BlockingMode::OnThreads => Ok(tokio::task::spawn_blocking(work).await?),
            // Yield to other tasks, as waiting for a blocking thread would.
            BlockingMode::InPlace => {
                let result = work();
                let mut has_yielded = false;
                std::future::poll_fn(|context| {
                    if std::mem::replace(&mut has_yielded, true) {
                        return Poll::Ready(());
                    }
                    context.waker().wake_by_ref();
                    Poll::Pending
                })
                .await;
                Ok(result)
            }
        }
    }
}

//! Chooses the thread on which blocking disk work runs.

use std::io;
use std::task::Poll;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Blocking {
    /// On tokio's pool of blocking threads.
    OnThreads,
    /// On the caller's thread, which is deterministic, for the simulator.
    InPlace,
}

impl Blocking {
    /// Runs `work`. An error means that it panicked or the runtime ended.
    pub async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        match self {
            Blocking::OnThreads => Ok(tokio::task::spawn_blocking(work).await?),
            // Yield to other tasks, as waiting for a blocking thread would.
            Blocking::InPlace => {
                let done = work();
                let mut others_had_their_turn = false;
                std::future::poll_fn(|context| {
                    if std::mem::replace(&mut others_had_their_turn, true) {
                        return Poll::Ready(());
                    }
                    context.waker().wake_by_ref();
                    Poll::Pending
                })
                .await;
                Ok(done)
            }
        }
    }
}

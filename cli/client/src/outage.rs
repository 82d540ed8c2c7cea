//! Repeats a request while the cluster is briefly away.

use crate::{is_passing, refused};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a request is retried.
const REPEAT_FOR: Duration = Duration::from_secs(30);
/// The pause between two tries.
pub const REPEAT_EVERY: Duration = Duration::from_millis(300);
/// A command explains a wait that takes longer than this.
pub const EXPLAIN_AFTER: Duration = Duration::from_secs(3);

/// Retries a request during a short outage of the cluster. Says once why it waits, if a coordinator
/// gives a reason.
pub async fn repeating<T, F: Future<Output = anyhow::Result<T>>>(
    request: impl Fn() -> F,
) -> anyhow::Result<T> {
    let begun = Instant::now();
    let mut is_explained = false;
    loop {
        let error = match request().await {
            Err(error) if is_passing(&error) && begun.elapsed() < REPEAT_FOR => error,
            answer => return answer,
        };

        let why = refused::detail_of(&error);
        if !is_explained && !why.is_empty() && begun.elapsed() >= EXPLAIN_AFTER {
            eprintln!("lote: waiting up to {} s for the cluster: {why}", REPEAT_FOR.as_secs());
            is_explained = true;
        }
        sleep(REPEAT_EVERY).await;
    }
}

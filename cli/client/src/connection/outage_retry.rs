//! Repeats a request while the cluster is briefly away.

use crate::connection::retry_policy::RetryPolicy;
use crate::is_transient;
use crate::reporting::api_error;
use lote_terminal::note;
use std::time::Duration;

/// The pause between two tries.
pub const RETRY_INTERVAL: Duration = Duration::from_millis(300);
/// A command explains a wait that takes longer than this.
pub const EXPLAIN_AFTER: Duration = Duration::from_secs(3);

/// Retries a request during a short outage of the cluster. Says once why it waits, if a coordinator
/// gives a reason.
pub async fn with_retries<T, F: Future<Output = anyhow::Result<T>>>(
    request: impl Fn() -> F,
) -> anyhow::Result<T> {
    let policy = RetryPolicy::SHORT_OUTAGE;
    let mut retries = policy.start();
    let mut is_explained = false;
    loop {
        let error = match request().await {
            Err(error) if is_transient(&error) => error,
            result => return result,
        };

        let reason = api_error::error_detail(&error).to_owned();
        retries.pause_after(error).await?;
        if !is_explained && !reason.is_empty() && retries.elapsed() >= EXPLAIN_AFTER {
            note!("waiting up to {} s for the cluster: {reason}", policy.timeout.as_secs());
            is_explained = true;
        }
    }
}

//! Counts the downloads that tasks are waiting for, so that hints can leave the link to them.

use tokio::sync::watch;

/// Clones share the count.
#[derive(Debug, Clone, Default)]
pub(crate) struct TaskDownloads(watch::Sender<usize>);

/// One download, which is counted until this is dropped.
#[derive(Debug)]
pub(super) struct CountedDownload<'a>(&'a TaskDownloads);

impl TaskDownloads {
    pub(super) fn begin(&self) -> CountedDownload<'_> {
        self.0.send_modify(|count| *count += 1);
        CountedDownload(self)
    }

    pub(super) async fn wait_for_none(&self) {
        // `self` holds the sender, so the channel cannot close.
        let _ = self.0.subscribe().wait_for(|count| *count == 0).await;
    }

    pub(super) async fn wait_for_any(&self) {
        let _ = self.0.subscribe().wait_for(|count| *count > 0).await;
    }
}

impl Drop for CountedDownload<'_> {
    fn drop(&mut self) {
        let TaskDownloads(count) = self.0;
        count.send_modify(|count| *count -= 1);
    }
}

//! A log without a thread: the holder of the [`ManualWriter`] decides when it writes. The simulator
//! uses this for slow disks, and for a power loss between an append and its sync.

use super::writer::{LogWriter, WriteRequest};
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::Notify;

/// A handle that drives a log's writer manually.
#[derive(Clone)]
pub struct ManualWriter(Arc<ManualWriterInner>);

struct ManualWriterInner {
    queue: Mutex<Vec<WriteRequest>>,
    writer: Mutex<LogWriter>,
    queued: Notify,
}

impl ManualWriter {
    pub(super) fn new(writer: LogWriter) -> ManualWriter {
        ManualWriter(Arc::new(ManualWriterInner {
            queue: Mutex::default(),
            writer: Mutex::new(writer),
            queued: Notify::new(),
        }))
    }

    pub(super) fn enqueue(&self, op: WriteRequest) {
        self.0.queue.lock().push(op);
        self.0.queued.notify_one();
    }

    /// Waits until a write request is queued.
    pub async fn wait_for_request(&self) {
        while self.0.queue.lock().is_empty() {
            self.0.queued.notified().await;
        }
    }

    /// Writes and syncs the queued requests as one batch, and answers them.
    pub fn write(&self) {
        let batch = std::mem::take(&mut *self.0.queue.lock());
        if !batch.is_empty() {
            self.0.writer.lock().process(batch);
        }
    }

    /// Syncs everything, as the writer's thread does when it is idle.
    pub fn sync_all(&self) {
        self.write();
        self.0.writer.lock().sync_all();
    }
}

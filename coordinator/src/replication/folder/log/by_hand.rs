//! A log without a thread: the holder of the [`Hand`] decides when it writes. The simulator uses
//! this for slow disks, and for a power loss between an append and its sync.

use super::writer::{Op, Writer};
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::Notify;

/// A handle that drives a log's writer manually.
#[derive(Clone)]
pub struct Hand(Arc<Inner>);

struct Inner {
    gathered: Mutex<Vec<Op>>,
    writer: Mutex<Writer>,
    bell: Notify,
}

impl Hand {
    pub(super) fn new(writer: Writer) -> Hand {
        Hand(Arc::new(Inner {
            gathered: Mutex::default(),
            writer: Mutex::new(writer),
            bell: Notify::new(),
        }))
    }

    pub(super) fn give(&self, op: Op) {
        self.0.gathered.lock().push(op);
        self.0.bell.notify_one();
    }

    /// Waits until a write request is queued.
    pub async fn wanted(&self) {
        while self.0.gathered.lock().is_empty() {
            self.0.bell.notified().await;
        }
    }

    /// Writes and syncs the queued requests as one batch, and answers them.
    pub fn write(&self) {
        let batch = std::mem::take(&mut *self.0.gathered.lock());
        if !batch.is_empty() {
            self.0.writer.lock().process(batch);
        }
    }

    /// Syncs everything, as the writer's thread does when it is idle.
    pub fn settle(&self) {
        self.write();
        self.0.writer.lock().settle();
    }
}

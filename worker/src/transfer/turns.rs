//! Staggers the large transfers of a stored job, so that one task computes while the next one
//! downloads. Equal tasks that share a link evenly would all wait together, and then leave it idle
//! together.
//!
//! A job has a [`TransferQueue`] for each direction on each worker. The queue measures the best
//! rate that its transfers have reached together. A transfer's turn lasts a little less than its
//! bytes need at that rate, whether or not they have arrived by then. So transfers still overlap
//! where one stream cannot fill the link, and a stalled transfer delays the next one no longer than
//! a healthy one does.

mod schedule;

use self::schedule::{Schedule, Ticket, Verdict};
use lote_types::model::AccountId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The time of a smaller transfer is mostly round trips, which others can share.
const QUEUED_BYTES_MIN: u64 = 1024 * 1024;
/// Up to this many jobs keep their measured rates while they have no attempt on this worker.
const REMEMBERED_JOBS_MAX: usize = 256;

type AccountAndJobId = (AccountId, String);

/// The queues of this worker's stored jobs. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct QueuesByJob(Arc<Mutex<BTreeMap<AccountAndJobId, Arc<JobQueues>>>>);

impl QueuesByJob {
    pub fn of(&self, account: AccountId, job_id: &str) -> Arc<JobQueues> {
        let mut jobs = self.0.lock();
        let queues = Arc::clone(jobs.entry((account, job_id.to_owned())).or_default());
        if jobs.len() > REMEMBERED_JOBS_MAX {
            jobs.retain(|_, queues| Arc::strong_count(queues) > 1);
        }
        queues
    }
}

#[derive(Default)]
pub(crate) struct JobQueues {
    pub downloads: TransferQueue,
    pub uploads: TransferQueue,
}

#[derive(Default)]
pub(crate) struct TransferQueue {
    schedule: Mutex<Schedule>,
    changed: Notify,
}

impl TransferQueue {
    fn update(&self, change: impl FnOnce(&mut Schedule, Instant)) {
        change(&mut self.schedule.lock(), Instant::now());
        self.changed.notify_waiters();
    }

    async fn wait_until_due(&self, ticket: Ticket) {
        loop {
            let changed = self.changed.notified();
            let verdict = self.schedule.lock().verdict(Instant::now(), ticket);
            match verdict {
                Verdict::Start => return,
                Verdict::WaitForEarlierStart => changed.await,
                Verdict::WaitFor(time) => _ = tokio::time::timeout(time, changed).await,
            }
        }
    }
}

/// A transfer's place in its queue, if it needs one. Dropping it lets the next transfer start.
pub(crate) struct Turn<'a>(Option<(&'a TransferQueue, Ticket)>);

impl<'a> Turn<'a> {
    /// Waits for a transfer's turn, and only then for its `permit`, which other jobs need too.
    pub async fn take<P>(
        queue: Option<&'a TransferQueue>,
        bytes: u64,
        permit: impl Future<Output = P>,
    ) -> (Turn<'a>, P) {
        let (Some(queue), QUEUED_BYTES_MIN..) = (queue, bytes) else {
            return (Turn(None), permit.await);
        };

        let ticket = queue.schedule.lock().add(bytes);
        let turn = Turn(Some((queue, ticket)));
        queue.wait_until_due(ticket).await;

        let permit = permit.await;
        queue.update(|schedule, now| schedule.start(now, ticket));
        (turn, permit)
    }

    /// Ends the turn of a transfer whose bytes have all arrived, so that it counts for the rate.
    pub fn complete(mut self) {
        if let Some((queue, ticket)) = self.0.take() {
            queue.update(|schedule, now| schedule.complete(now, ticket));
        }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        if let Some((queue, ticket)) = self.0 {
            queue.update(|schedule, now| schedule.abandon(now, ticket));
        }
    }
}

#[cfg(test)]
mod tests;

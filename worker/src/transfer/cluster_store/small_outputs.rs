//! Sends small outputs in batches, which a coordinator syncs and commits together. Each output gets
//! its own answer, and its upload tries again on its own.
//!
//! A batch takes further outputs until it leaves. If each of its tasks has freed its slots, it
//! waits for more. Otherwise it waits only while several outputs are on their way, because it would
//! share the coordinator's disk with them. A task's next step still follows its own commit, so
//! batches change neither results nor their order.

use super::streams::{Exchange, Reached};
use super::tracking::TrackedTransfer;
use super::{ClusterStore, StorageClient, convert_error};
use crate::transfer::Error;
use lote_shared::chunks::fetch::commit::Upload;
use lote_shared::chunks::{Manifest, fetch};
use lote_shared::network::PeerId;
use lote_shared::protocol_io::data::BATCH_FILES_MAX;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::timeout;

/// How long a batch waits for further outputs. A task's end is reported this much later at most.
const BATCH_DELAY: Duration = Duration::from_millis(40);
/// How long a task that holds slots waits for the outputs before its own. If they take longer, the
/// link is the cause, and batches beside each other are faster.
const QUEUE_DELAY: Duration = Duration::from_millis(15);

/// Clones share the batches.
#[derive(Clone, Default)]
pub(super) struct OutputBatches {
    latest: Arc<Mutex<Option<Arc<OutputBatch>>>>,
    /// The number of outputs that have left, and have no answer yet.
    on_their_way: Arc<watch::Sender<usize>>,
}

struct OutputBatch {
    /// The coordinators, in the order in which they are tried.
    peers: Vec<PeerId>,
    /// `None` once the batch has left.
    outputs: Mutex<Option<Vec<WaitingOutput>>>,
    is_full: Notify,
    /// Notified when a task that holds slots joins.
    is_urgent: Notify,
}

struct WaitingOutput {
    upload: Upload,
    /// Dropped when the batch leaves.
    departure: oneshot::Sender<()>,
    answer: oneshot::Sender<Reached<()>>,
}

impl OutputBatches {
    /// Returns the batch that has taken the output, and whether that is new.
    fn join(&self, peers: &[PeerId], output: WaitingOutput) -> (Arc<OutputBatch>, bool) {
        let mut latest = self.latest.lock();
        if let Some(batch) = latest.as_ref().filter(|batch| batch.peers == peers)
            && let Some(outputs) = batch.outputs.lock().as_mut()
            && outputs.len() < BATCH_FILES_MAX
        {
            outputs.push(output);
            if outputs.len() == BATCH_FILES_MAX {
                batch.is_full.notify_one();
            }
            return (Arc::clone(batch), false);
        }

        let batch = OutputBatch {
            peers: peers.to_vec(),
            outputs: Mutex::new(Some(vec![output])),
            is_full: Notify::new(),
            is_urgent: Notify::new(),
        };
        (Arc::clone(latest.insert(Arc::new(batch))), true)
    }

    async fn wait_until_due(&self, batch: &OutputBatch) {
        let has_its_turn = async {
            batch.is_urgent.notified().await;
            let mut on_their_way = self.on_their_way.subscribe();
            let _ = timeout(QUEUE_DELAY, on_their_way.wait_for(|count| *count <= 1)).await;
        };
        tokio::select! {
            biased;
            () = has_its_turn => {}
            _ = timeout(BATCH_DELAY, batch.is_full.notified()) => {}
        }
    }
}

impl ClusterStore {
    /// Lets the small outputs of this clone wait briefly for those of other tasks. This suits a
    /// task that has freed its slots.
    pub(crate) fn wait_for_fuller_batches(&mut self) {
        self.waits_for_batches = true;
    }

    /// Sends the output to the first of `peers` that can be reached.
    pub(super) async fn send_small_output(
        &self,
        transfer: &TrackedTransfer<'_>,
        peers: &[PeerId],
        upload: Upload,
    ) -> Reached<Manifest> {
        let content = upload.content.manifest();
        let (departure, has_left) = oneshot::channel();
        let (answer, answered) = oneshot::channel();

        let output = WaitingOutput { upload, departure, answer };
        let (batch, is_new) = self.output_batches.join(peers, output);
        if !self.waits_for_batches {
            batch.is_urgent.notify_one();
        }
        if is_new {
            // A task of its own lets the batch outlive the attempt that has begun it.
            tokio::spawn(self.clone().send_batch(batch));
        }

        let _ = transfer.queue(has_left).await;
        match answered.await {
            Ok((peer, outcome)) => (peer, outcome.map(|()| content)),
            Err(_) => (None, Err(Error::Broken("the worker is stopping".into()))),
        }
    }

    async fn send_batch(self, batch: Arc<OutputBatch>) {
        self.output_batches.wait_until_due(&batch).await;
        let permit = self.acquire_stream_permit().await;

        // An attempt that was cancelled while the batch waited stores nothing.
        let outputs = batch.outputs.lock().take().unwrap_or_default();
        let wanted = outputs.into_iter().filter(|output| !output.departure.is_closed());
        let (uploads, answers): (Vec<_>, Vec<_>) =
            wanted.map(|output| (output.upload, output.answer)).unzip();
        if uploads.is_empty() || permit.is_err() {
            return;
        }

        let on_their_way = &self.output_batches.on_their_way;
        on_their_way.send_modify(|count| *count += answers.len());
        let (peer, outcomes) = self.commit_batch(&batch.peers, uploads).await;
        on_their_way.send_modify(|count| *count -= answers.len());

        for (answer, outcome) in answers.into_iter().zip(outcomes) {
            let _ = answer.send((peer, outcome));
        }
    }

    /// Returns the coordinator that was reached, and an outcome for each upload.
    async fn commit_batch(
        &self,
        peers: &[PeerId],
        uploads: Vec<Upload>,
    ) -> (Option<PeerId>, Vec<Result<(), Error>>) {
        let count = uploads.len();
        let refused = |refusal| convert_error(fetch::Error::Refused(refusal));

        let mut committed = Vec::new();
        let commit = async |client: &mut StorageClient| {
            committed = client.commit_batch(uploads).await.map_err(convert_error)?;
            // An error closes the stream, so that the coordinator releases what it has refused.
            committed.iter().cloned().collect::<Result<(), _>>().map_err(refused)
        };
        let (peer, sent) = self.exchange(Exchange::Batch, peers, commit).await;

        let outcomes = match sent {
            Err(error) if committed.is_empty() => (0..count).map(|_| Err(share(&error))).collect(),
            _ => committed.into_iter().map(|outcome| outcome.map_err(refused)).collect(),
        };
        (peer, outcomes)
    }
}

/// Copies the failure of a stream for each output on it.
fn share(error: &Error) -> Error {
    match error {
        Error::TimedOut => Error::TimedOut,
        Error::Away(reason) => Error::Away(reason.clone()),
        error => Error::Broken(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_shared::chunks::fetch::commit::UploadContent;
    use lote_shared::protocol_io::data::CommitTarget;
    use tokio::time::Instant;

    #[tokio::test(start_paused = true)]
    async fn a_task_with_slots_waits_only_behind_several_outputs() {
        for (outputs, holds_slots, on_their_way, expected) in [
            (1, true, 1, Duration::ZERO),
            (1, true, 2, QUEUE_DELAY),
            (1, false, 0, BATCH_DELAY),
            (BATCH_FILES_MAX, false, 2, Duration::ZERO),
        ] {
            let batches = OutputBatches::default();
            batches.on_their_way.send_replace(on_their_way);
            let join = |_| {
                let content = UploadContent::of_bytes(Vec::new());
                let upload = Upload { content, target: CommitTarget::Copy };
                let departure = oneshot::channel().0;
                batches.join(&[], WaitingOutput { upload, departure, answer: oneshot::channel().0 })
            };
            let joined: Vec<_> = (0..outputs).map(join).collect();
            assert_eq!(joined.iter().filter(|(_, is_new)| *is_new).count(), 1);

            let (batch, _) = &joined[0];
            if holds_slots {
                batch.is_urgent.notify_one();
            }
            let began = Instant::now();
            batches.wait_until_due(batch).await;
            assert_eq!(began.elapsed(), expected, "{outputs} behind {on_their_way}");
        }
    }
}

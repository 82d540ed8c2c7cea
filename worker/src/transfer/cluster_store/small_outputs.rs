//! Sends small outputs in batches, which a coordinator syncs and commits together. Each output gets
//! its own answer, and its upload tries again on its own.
//!
//! A batch takes further outputs until it has a stream. It asks for one at once, unless each of its
//! outputs has time to wait for others.

use super::tracking::TrackedTransfer;
use super::{ClusterStore, StorageClient, convert_error};
use crate::transfer::Error;
use lote_shared::chunks::fetch::small_file::{BATCH_FILES_MAX, SmallUpload};
use lote_shared::chunks::{Manifest, fetch};
use lote_shared::network::{PeerId, PeerStream, Protocol};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};

/// How long a batch waits for further outputs. A task's end is reported this much later at most.
const BATCH_DELAY: Duration = Duration::from_millis(40);
/// The protocols that may carry a batch, the best first.
const PROTOCOLS: [Protocol; 3] = [Protocol::ReusableData, Protocol::Output, Protocol::Data];

/// The coordinator that was reached, and the stored content.
type SentOutput = (Option<PeerId>, Result<Manifest, Error>);

/// The latest batch. Clones share it.
#[derive(Clone, Default)]
pub(super) struct OutputBatches(Arc<Mutex<Option<Arc<OutputBatch>>>>);

struct OutputBatch {
    /// The coordinators, in the order in which they are tried.
    peers: Vec<PeerId>,
    /// `None` once the batch has left.
    outputs: Mutex<Option<Vec<WaitingOutput>>>,
    is_due: Notify,
}

struct WaitingOutput {
    upload: SmallUpload,
    /// Dropped when the batch leaves.
    departure: oneshot::Sender<()>,
    answer: oneshot::Sender<SentOutput>,
}

impl OutputBatch {
    /// Returns the output if it does not fit.
    fn add(&self, peers: &[PeerId], output: WaitingOutput) -> Option<WaitingOutput> {
        let mut outputs = self.outputs.lock();
        let has_room =
            |outputs: &&mut Vec<_>| outputs.len() < BATCH_FILES_MAX && self.peers == peers;
        let Some(outputs) = outputs.as_mut().filter(has_room) else { return Some(output) };

        outputs.push(output);
        if outputs.len() == BATCH_FILES_MAX {
            self.is_due.notify_one();
        }
        None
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
        upload: SmallUpload,
    ) -> SentOutput {
        let (departure, has_left) = oneshot::channel();
        let (answer, sent) = oneshot::channel();
        let batch = self.join_batch(peers, WaitingOutput { upload, departure, answer });
        if !self.waits_for_batches {
            batch.is_due.notify_one();
        }

        let _ = transfer.queue(has_left).await;
        sent.await.unwrap_or_else(|_| (None, Err(Error::Broken("the worker is stopping".into()))))
    }

    fn join_batch(&self, peers: &[PeerId], mut output: WaitingOutput) -> Arc<OutputBatch> {
        let mut latest = self.output_batches.0.lock();
        if let Some(batch) = &*latest {
            match batch.add(peers, output) {
                None => return Arc::clone(batch),
                Some(refused) => output = refused,
            }
        }

        let outputs = Mutex::new(Some(vec![output]));
        let batch = Arc::new(OutputBatch { peers: peers.to_vec(), outputs, is_due: Notify::new() });
        // A task of its own lets the batch outlive the attempt that has begun it.
        tokio::spawn(self.clone().send_batch(Arc::clone(&batch)));
        Arc::clone(latest.insert(batch))
    }

    async fn send_batch(self, batch: Arc<OutputBatch>) {
        let _ = tokio::time::timeout(BATCH_DELAY, batch.is_due.notified()).await;
        let permit = self.acquire_stream_permit().await;

        let mut uploads = Vec::new();
        let mut answers = Vec::new();
        for WaitingOutput { upload, departure, answer } in
            batch.outputs.lock().take().unwrap_or_default()
        {
            // An attempt that was cancelled while the batch waited stores nothing.
            if !departure.is_closed() {
                uploads.push(upload);
                answers.push(answer);
            }
        }
        if uploads.is_empty() || permit.is_err() {
            return;
        }

        let (peer, results) = self.upload_batch(&batch.peers, uploads).await;
        for (answer, result) in answers.into_iter().zip(results) {
            let _ = answer.send((peer, result));
        }
    }

    /// Returns the coordinator that was reached, and a result for each upload.
    async fn upload_batch(
        &self,
        peers: &[PeerId],
        mut uploads: Vec<SmallUpload>,
    ) -> (Option<PeerId>, Vec<Result<Manifest, Error>>) {
        let count = uploads.len();
        let stream = self.open(peers, &PROTOCOLS).await;
        let peer = stream.as_ref().ok().map(PeerStream::peer);
        if !super::outputs::checks_producers(&stream) {
            uploads.iter_mut().for_each(|upload| upload.producer = None);
        }

        let refused = |refusal| convert_error(fetch::Error::Refused(refusal));
        let mut committed = Vec::new();
        let commit = async |client: &mut StorageClient| {
            committed = client.commit_batch(uploads).await.map_err(convert_error)?;
            // An error closes the stream, so that the coordinator releases what it has refused.
            let refusal = committed.iter().find_map(|blob| blob.as_ref().err());
            refusal.cloned().map(refused).map_or(Ok(()), Err)
        };
        let sent = self.with_client_on(stream, commit).await;

        let results = match sent {
            Err(error) if committed.is_empty() => (0..count).map(|_| Err(share(&error))).collect(),
            _ => {
                let blobs = committed.into_iter();
                blobs.map(|blob| blob.map(|blob| blob.manifest).map_err(refused)).collect()
            }
        };
        (peer, results)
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

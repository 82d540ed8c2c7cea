//! Stores an attempt's changes in the cluster. A stage with changes is deleted only after that.

use super::changes::{BaseFiles, StageChanges};
use super::lower_layer::Layout;
use super::staging_folder::{Stage, StageEnding, StageRecord};
use super::{SnapshotStore, blocking, unsent_results};
use crate::transfer::progress::Fault;
use crate::transfer::{Error, Retries, retrying};
use lote_shared::chunks::{CHUNK, Manifest};
use lote_shared::protocol_io::data::{CommitTarget, DataRequest};
use lote_shared::snapshots::index::TreeIndex;
use lote_types::protocol::results_delivery::Remark;
use lote_types::protocol::snapshot_results::{ResultKind, ResultMetadata};
use std::path::PathBuf;
use std::sync::Arc;
use std::{fs, io};

/// Why an attempt's files are not in the cluster.
#[derive(Debug)]
pub(crate) struct NotStored {
    pub fault: Fault,
    pub reason: String,
}

impl SnapshotStore {
    /// Stores the files of an attempt that has ended. After an error they wait on this machine, and
    /// are visible at `shown_at`.
    ///
    /// `record` serves for a stage that a worker of version 11 made.
    pub(crate) async fn store_or_set_aside(
        self: Arc<Self>,
        stage: Stage,
        record: StageRecord,
        kind: ResultKind,
        shown_at: PathBuf,
        retries: Retries,
    ) -> Result<(), NotStored> {
        let this = Arc::clone(&self);
        let ended_stage = stage.clone();
        let loaded = blocking(move || this.load_record(&ended_stage, record)).await;
        let unloadable =
            |error: io::Error| NotStored { fault: Fault::Lote, reason: error.to_string() };
        let Some(record) = loaded.map_err(unloadable)? else { return Ok(()) };

        let (ending, fault, reason) = match self.store_stage(&stage, &record, kind, retries).await {
            Ok(None) => return Ok(()),
            Ok(Some(unreadable)) => (
                StageEnding::StoredInPart,
                Fault::User,
                format!("the worker cannot read {unreadable}"),
            ),
            Err(error) => (StageEnding::Unsent(kind), error.fault(), error_text(&error)),
        };

        let setting_aside = blocking(move || {
            let recorded = stage
                .write_ending(ending)
                .and_then(|()| unsent_results::link_files(&stage, &shown_at));
            self.set_aside(&stage.0);
            recorded
        });
        if let Err(error) = setting_aside.await {
            tracing::warn!(
                %error,
                "could not copy the files that failed to upload into the task's directory; they \
                 are still stored on this worker"
            );
        }
        Err(NotStored { fault, reason })
    }

    /// Returns `None` if the attempt has nothing to store.
    fn load_record(
        &self,
        stage: &Stage,
        mut fallback: StageRecord,
    ) -> io::Result<Option<StageRecord>> {
        if !stage.upper(0).try_exists()? {
            stage.remove();
            if self.has_unsent(stage) {
                return Err(io::Error::other("the upload failed before the worker restarted"));
            }
            return Ok(None);
        }

        if fallback.snapshot.sync.is_empty() && !stage.may_have_changes() {
            self.remove_untouched(stage);
            return Ok(None);
        }

        Ok(Some(stage.record().unwrap_or_else(|_| {
            fallback.environments = self.environments_among(&stage.layouts().unwrap_or_default());
            // The record matters only if this upload fails.
            let _ = stage.write_record(&fallback);
            fallback
        })))
    }

    /// Stores a stage and removes it. If files cannot be read, stores the others, keeps the stage,
    /// and names those files.
    pub(super) async fn store_stage(
        self: &Arc<Self>,
        stage: &Stage,
        record: &StageRecord,
        kind: ResultKind,
        retries: Retries,
    ) -> Result<Option<String>, Error> {
        // What the task had not synced may be torn after a reboot.
        let kind = if record.boot == self.boot { kind } else { ResultKind::Crashed };
        let stored = async {
            let changes =
                Arc::new(self.list_changes(stage, record, retries).await.map_err(Error::Read)?);
            if changes.must_be_stored(record) {
                retrying(retries, || self.upload_changes(record, kind, Arc::clone(&changes)))
                    .await?;
            }
            Ok(changes.remarks.0.get(&Remark::Unreadable).and_then(|tally| tally.files()))
        };

        let stored = stored.await;
        match &stored {
            Ok(None) => {
                let this = Arc::clone(self);
                let stage = stage.clone();
                let _ = crate::spans::spawn_blocking(move || this.remove_stored(&stage)).await;
            }
            Ok(Some(_)) => {}
            Err(error) => self.report_unsent(record, kind, error).await,
        }
        stored
    }

    async fn list_changes(
        self: &Arc<Self>,
        stage: &Stage,
        record: &StageRecord,
        retries: Retries,
    ) -> io::Result<StageChanges> {
        let has_base = record.boot == self.boot || self.unpack_base_again(record, retries).await;
        let this = Arc::clone(self);
        let stage = stage.clone();
        let record = record.clone();
        blocking(move || this.collect_changes(&stage, &record, has_base)).await
    }

    /// Blocking.
    pub(super) fn collect_changes(
        &self,
        stage: &Stage,
        record: &StageRecord,
        has_base: bool,
    ) -> io::Result<StageChanges> {
        let is_untouched = fs::read_dir(stage.upper(0))?.next().is_none();
        let base =
            if has_base && !is_untouched { self.read_base(stage)? } else { BaseFiles::default() };
        StageChanges::collect(stage, record, &base)
    }

    /// Unpacked snapshots are not synced, so those of an earlier boot cannot be trusted. Without
    /// its base a result still has all that the task wrote, but replaces and removes nothing.
    async fn unpack_base_again(self: &Arc<Self>, record: &StageRecord, retries: Retries) -> bool {
        let Some(layout) = Layout::all_for(record).into_iter().next() else { return false };
        let unpacked = self.unpack_layout(layout, retries).await;
        if let Err(error) = &unpacked {
            tracing::warn!(
                %error,
                attempt = %record.producer.attempt,
                "could not fetch the snapshot of an interrupted task; its changed files will be \
                 saved as conflict copies"
            );
        }
        unpacked.is_ok()
    }

    /// Uploads one tree of an attempt, once. Returns its content and its index.
    pub(super) async fn upload_changes(
        &self,
        record: &StageRecord,
        kind: ResultKind,
        changes: Arc<StageChanges>,
    ) -> Result<(Manifest, TreeIndex), Error> {
        let bytes = changes.length();
        if let Some(ticket) = record.ticket.clone()
            && bytes > CHUNK as u64
        {
            self.store.tell_about_result(DataRequest::ResultAnnounced { ticket, bytes }).await?;
        }

        let facts =
            ResultMetadata { kind, remarks: changes.remarks.clone(), ..record.facts.clone() };
        let pack = move |tree: &mut dyn io::Write| changes.write(tree);

        let target = CommitTarget::Changes {
            producer: record.producer,
            ticket: record.ticket.clone(),
            facts: Box::new(facts),
        };

        // A sparse file can take hours to read, so the upload must not outlive its job.
        let upload = self.store.stream_result(pack, |_| target);
        let Some(ticket) = &record.ticket else { return upload.await };
        tokio::select! {
            stored = upload => stored,
            refusal = self.store.wait_for_refusal(ticket) => Err(refusal),
        }
    }

    /// Lets the job's state say that files wait on this machine.
    pub(super) async fn report_unsent(
        &self,
        record: &StageRecord,
        kind: ResultKind,
        error: &Error,
    ) {
        let Some(ticket) = record.ticket.clone() else { return };
        let request = DataRequest::ResultUnsent { ticket, kind, reason: error_text(error) };
        if let Err(error) = self.store.tell_about_result(request).await {
            tracing::debug!(
                %error,
                "could not report a task's unsent files; the next try reports them"
            );
        }
    }
}

/// The text of an error for the job's owner, without the words of HTTP.
fn error_text(error: &Error) -> String {
    match error {
        Error::Denied(_, message) => message.clone(),
        Error::Read(error) => error.to_string(),
        error => error.to_string(),
    }
}

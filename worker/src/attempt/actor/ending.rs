//! Handles the end of an attempt: cleans up on the machine, runs the epilog, and reports the
//! outcome to the node.

use super::disk_checks::review_outcome;
use super::snapshot::result_kind;
use super::{AttemptActor, AttemptDone, AttemptSubject};
use crate::attempt::diagnose::SetupStep;
use crate::attempt::disk_fault::needs_probe;
use crate::attempt::transfer_timer::TransferPhase;
use crate::disk_sync::schedule::needs_sync;
use crate::temporary::handover::EndedAttempt;
use actix::{ActorContext, ActorFutureExt, AsyncContext, Context, WrapFuture};
use futures::future::OptionFuture;
use lote_types::model::{
    AttemptOutcome, BYTES_FROM_WORKERS_PROPERTY, ExtraProperties, FailureInfo,
    InaccessibleResource, SetupFailure, TransferTimes,
};
use lote_types::protocol::host::AttemptRole;
use std::sync::atomic::Ordering;

impl AttemptActor {
    pub(super) fn finish(
        &mut self,
        outcome: AttemptOutcome,
        survivors: u32,
        ctx: &mut Context<Self>,
    ) {
        if std::mem::replace(&mut self.is_done, true) {
            return;
        }

        self.transfer_timer.stop(self.host.clock.now().ms);
        if !needs_probe(&outcome) {
            return self.wrap_up(outcome, survivors, ctx);
        }
        let reviewing = review_outcome(self.host.disk.clone(), outcome).into_actor(self);
        ctx.spawn(reviewing.map(move |outcome, actor, ctx| actor.wrap_up(outcome, survivors, ctx)));
    }

    fn wrap_up(&mut self, outcome: AttemptOutcome, survivors: u32, ctx: &mut Context<Self>) {
        if self.has_project() {
            self.remove_project_stage();
        }

        let outcome = self.classify_setup_failure(outcome);
        let outcome = self.remote_over_memory_outcome(&outcome).unwrap_or(outcome);

        self.release_results(&outcome);
        let removing = self.remove_helper_files();
        let closing = self.close_slurm_job(&outcome);
        let epilog = self.epilog();
        self.live_output.take().into_iter().for_each(|handle| _ = ctx.cancel_future(handle));
        self.recording = None;
        self.counted_process = None;

        let noting = self.note_end(&outcome);
        let storing = self.store_files(&outcome);
        let listing = self.record_cluster_files(&outcome, survivors);
        if removing.is_none()
            && closing.is_none()
            && noting.is_none()
            && storing.is_none()
            && epilog.is_none()
            && listing.is_none()
        {
            return self.report_done(outcome, survivors, None, ctx);
        }

        let is_subtask = matches!(self.plan.role(), AttemptRole::Coordination { .. });
        let stores_snapshot = storing.is_some() && self.plan.mounted().is_some();
        let clock = self.host.clock.clone();
        let disk = self.host.disk.clone();
        let work = async move {
            OptionFuture::from(removing).await;
            let result = OptionFuture::from(closing).await;
            // Note the end before the result is saved, which removes a snapshot's output files.
            OptionFuture::from(noting).await;

            let storing_since_ms = clock.now().ms;
            let failure = OptionFuture::from(storing).await;
            let storing_ms = clock.now().ms.saturating_sub(storing_since_ms);

            let outcome = match (outcome, failure.flatten()) {
                (AttemptOutcome::Exited { exit_code, .. }, Some(failure)) => {
                    let upload = Some(Box::new(failure));
                    review_outcome(disk, AttemptOutcome::Exited { exit_code, upload }).await
                }
                // A subtask normally ends by being killed, and `Killed` cannot carry the failure.
                (AttemptOutcome::Killed { .. }, Some(failure)) if is_subtask => {
                    let upload = Some(Box::new(failure));
                    review_outcome(disk, AttemptOutcome::Exited { exit_code: 0, upload }).await
                }
                (outcome, _) => outcome,
            };
            OptionFuture::from(epilog).await;
            OptionFuture::from(listing).await;
            (outcome, result, storing_ms)
        };

        ctx.spawn(work.into_actor(self).map(move |(outcome, result, storing_ms), actor, ctx| {
            if stores_snapshot {
                actor.transfer_timer.add(TransferPhase::Results, storing_ms);
            }
            actor.report_done(outcome, survivors, result, ctx)
        }));
    }

    /// Returns the work that removes the attempt's marker and trace, and its container's secrets
    /// and id.
    fn remove_helper_files(&self) -> Option<impl Future<Output = ()> + use<>> {
        let secrets = self.plan.is_in_container().then(|| self.secrets_directory());
        let mut files =
            Vec::from_iter(self.marker_path().into_iter().chain(self.plan.trace_path()));
        if self.plan.is_in_container() && self.plan.role() != AttemptRole::Application {
            files.push(self.container_id_path());
        }
        if secrets.is_none() && files.is_empty() {
            return None;
        }

        Some(async move {
            for file in files {
                let _ = tokio::fs::remove_file(file).await;
            }
            if let Some(secrets) = secrets {
                let _ = tokio::fs::remove_dir_all(secrets).await;
            }
        })
    }

    /// Returns the work that stores the attempt's result and logs, and yields any failure.
    fn store_files(
        &self,
        outcome: &AttemptOutcome,
    ) -> Option<impl Future<Output = Option<FailureInfo>> + use<>> {
        let saving = self.save_result(outcome);
        let storing_logs = self.store_log_ends(outcome);
        if saving.is_none() && storing_logs.is_none() {
            return None;
        }

        let temporary = self.host.temporary.clone();
        let ended = EndedAttempt {
            producer: self.plan.producer()?,
            at: self.host.clock.now().time,
            result: saving
                .is_some()
                .then(|| (self.stage(), result_kind(outcome, self.machine.kill_reason()))),
            logs: self.logs_to_store(outcome),
        };
        let uploads = Box::pin(async move {
            let (failure, _) =
                futures::join!(OptionFuture::from(saving), OptionFuture::from(storing_logs));
            failure.flatten()
        });

        Some(async move {
            match temporary {
                Some(handle) => handle.handover.upload(ended, uploads).await.flatten(),
                None => uploads.await,
            }
        })
    }

    /// Distinguishes a failed setup from an exit of the task's program, and records the folder in
    /// which the program ran.
    fn classify_setup_failure(&self, outcome: AttemptOutcome) -> AttemptOutcome {
        let AttemptOutcome::Exited { exit_code, upload } = outcome else { return outcome };
        let known_folders = &self.host.known_folders;
        let folder = self.plan.process().and_then(|process| process.folder.as_deref());
        let lack = match self.failed_step {
            None => {
                folder
                    .into_iter()
                    .filter(|_| self.plan.mounted().is_none())
                    .for_each(|folder| known_folders.add(folder));
                return AttemptOutcome::Exited { exit_code, upload };
            }
            Some(SetupStep::Folder)
                if folder.is_some_and(|folder| known_folders.contains(folder)) =>
            {
                InaccessibleResource::KnownFolder
            }
            Some(SetupStep::Folder | SetupStep::File) => InaccessibleResource::Path,
            Some(SetupStep::Program) => InaccessibleResource::Program,
        };

        let reason =
            self.failure_line.strip_prefix("lote: ").unwrap_or(&self.failure_line).to_owned();
        AttemptOutcome::SetupFailed(Box::new(SetupFailure { exit_code, upload, reason, lack }))
    }

    fn report_done(
        &mut self,
        outcome: AttemptOutcome,
        survivors: u32,
        mut result: Option<ExtraProperties>,
        ctx: &mut Context<Self>,
    ) {
        // Release the reserved resources before the leader learns of the end and assigns them to
        // another attempt.
        self.reservation = None;
        drop(self.overlap.take());
        self.host.stopped_work.lock().remove(&self.plan.key());
        if let Some(disk_sync) = &self.host.disk_sync
            && let AttemptSubject::Task(work) = &self.plan.subject
            && needs_sync(&work.launch, &outcome)
        {
            disk_sync.on_success(self.plan.process().and_then(|process| process.folder.as_deref()));
        }

        let attempt_ms = self.host.clock.now().ms.saturating_sub(self.started.ms);
        if let Some(times) = self.transfer_timer.report(attempt_ms) {
            result.get_or_insert_default().set(TransferTimes::MEMBER, serde_json::json!(times));
        }
        if let bytes @ 1.. = self.bytes_from_workers.load(Ordering::Relaxed) {
            result.get_or_insert_default().set(BYTES_FROM_WORKERS_PROPERTY, bytes.into());
        }

        let failure_line = match outcome {
            AttemptOutcome::Exited { exit_code: 0, .. } | AttemptOutcome::Killed { .. } => None,
            AttemptOutcome::Interrupted { exit_code, cause } => {
                if let (Some(_), AttemptSubject::Task(work)) = (exit_code, &self.plan.subject) {
                    tracing::warn!(
                        job = %work.job.job_id,
                        task = %work.launch.spec.id,
                        "ended a task because {cause}"
                    );
                }
                None
            }
            AttemptOutcome::Exited { .. }
            | AttemptOutcome::SetupFailed(_)
            | AttemptOutcome::NotStarted(_) => Some(self.take_failure_line()),
            // For these outcomes the last line of output is not the cause, so report no text.
            AttemptOutcome::WallClock { .. }
            | AttemptOutcome::OverMemory { .. }
            | AttemptOutcome::Lost { .. } => Some(String::new()),
        };

        let has_unstored_results =
            self.machine.has_unstored_results() && self.plan.subject.follows_own_rules();

        #[expect(clippy::disallowed_methods, reason = "one for each attempt")]
        self.parent.done.do_send(AttemptDone {
            name: self.plan.name,
            outcome,
            survivors,
            said: failure_line,
            result,
            unstored_results: has_unstored_results.then(|| self.plan.directories.working()),
        });
        ctx.stop();
    }
}

//! Handles the end of an attempt: cleans up on the machine, runs the epilog, and reports the
//! outcome to the node.

use super::{AttemptActor, AttemptSubject, Done};
use crate::attempt::traces::SetupStep;
use actix::{ActorContext, ActorFutureExt, AsyncContext, Context, WrapFuture};
use futures::future::OptionFuture;
use lote_types::model::{AttemptOutcome, Others, SetupFailure, SetupLack};
use lote_types::protocol::host::Part;

impl AttemptActor {
    pub(super) fn finish(
        &mut self,
        outcome: AttemptOutcome,
        survivors: u32,
        ctx: &mut Context<Self>,
    ) {
        if std::mem::replace(&mut self.done, true) {
            return;
        }

        if let Some(mark) = self.mark() {
            let _ = std::fs::remove_file(mark);
        }
        if self.is_in_container() {
            let _ = std::fs::remove_dir_all(self.private());
            if self.part() != Part::Application {
                let _ = std::fs::remove_file(self.container_id());
            }
        }

        let outcome = self.look_at_setup(outcome);
        let outcome = self.over_memory_elsewhere(&outcome).unwrap_or(outcome);

        let closing = self.close_slurm_job(&outcome);
        let epilog = self.epilog();
        self.following.take().into_iter().for_each(|following| _ = ctx.cancel_future(following));
        let saving = self.save_result(&outcome);
        if closing.is_none() && saving.is_none() && epilog.is_none() {
            return self.report(outcome, survivors, None, ctx);
        }

        let is_subtask = matches!(self.part(), Part::Coordination { .. });
        let work = async move {
            let result = OptionFuture::from(closing).await;
            let outcome = match (outcome, OptionFuture::from(saving).await.flatten()) {
                (AttemptOutcome::Exited { exit_code, .. }, Some(failure)) => {
                    AttemptOutcome::Exited { exit_code, upload: Some(Box::new(failure)) }
                }
                // A subtask normally ends by being killed, and `Killed` cannot carry the failure.
                (AttemptOutcome::Killed { .. }, Some(failure)) if is_subtask => {
                    AttemptOutcome::Exited { exit_code: 0, upload: Some(Box::new(failure)) }
                }
                (outcome, _) => outcome,
            };
            OptionFuture::from(epilog).await;
            (outcome, result)
        };

        ctx.spawn(work.into_actor(self).map(move |(outcome, result), actor, ctx| {
            actor.report(outcome, survivors, result, ctx)
        }));
    }

    /// Distinguishes a failed setup from an exit of the task's program, and records the folder in
    /// which the program ran.
    fn look_at_setup(&self, outcome: AttemptOutcome) -> AttemptOutcome {
        let AttemptOutcome::Exited { exit_code, upload } = outcome else { return outcome };
        let known = &self.host.known_folders;
        let folder = self.process().and_then(|process| process.folder.as_deref());
        let lack = match self.failed_step {
            None => {
                folder
                    .into_iter()
                    .filter(|_| self.mounted().is_none())
                    .for_each(|folder| known.add(folder));
                return AttemptOutcome::Exited { exit_code, upload };
            }
            Some(SetupStep::Folder) if folder.is_some_and(|folder| known.contains(folder)) => {
                SetupLack::KnownFolder
            }
            Some(SetupStep::Folder | SetupStep::File) => SetupLack::Path,
            Some(SetupStep::Program) => SetupLack::Program,
        };

        let reason = self.said.strip_prefix("lote: ").unwrap_or(&self.said).to_owned();
        AttemptOutcome::SetupFailed(Box::new(SetupFailure { exit_code, upload, reason, lack }))
    }

    fn report(
        &mut self,
        outcome: AttemptOutcome,
        survivors: u32,
        result: Option<Others>,
        ctx: &mut Context<Self>,
    ) {
        // Release the reserved resources before the leader learns of the end and assigns them to
        // another attempt.
        self.seat = None;

        let said = match outcome {
            AttemptOutcome::Exited { exit_code: 0, .. } | AttemptOutcome::Killed { .. } => None,
            AttemptOutcome::Interrupted { exit_code, cause } => {
                if let (Some(_), AttemptSubject::Task(work)) = (exit_code, &self.subject) {
                    tracing::warn!(job = %work.job.job_id, task = %work.launch.spec.id, "ended a task because {cause}");
                }
                None
            }
            AttemptOutcome::Exited { .. }
            | AttemptOutcome::SetupFailed(_)
            | AttemptOutcome::NotStarted(_) => Some(std::mem::take(&mut self.said)),
            // For these outcomes the last line of output is not the cause, so report no text.
            AttemptOutcome::WallClock { .. }
            | AttemptOutcome::OverMemory { .. }
            | AttemptOutcome::Lost { .. } => Some(String::new()),
        };

        self.parent.done.do_send(Done { name: self.name, outcome, survivors, said, result });
        ctx.stop();
    }
}

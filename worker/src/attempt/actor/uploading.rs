//! Uploads the output files of an attempt whose process has ended.

use super::{AttemptActor, AttemptSubject};
use crate::attempt::state_machine::AttemptEvent;
use crate::attempt::step_machine::StepInput;
use crate::attempt::upload::{self, ReadPermissions, UploadContext};
use crate::spans::spawn_blocking;
use crate::transfer::Retries;
use crate::users::TaskUsers;
use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use lote_types::model::{AttemptOutcome, FailureCategory, OutputFile};
use std::time::Duration;

impl AttemptActor {
    pub(super) fn upload_files(&mut self, indices: &[usize], ctx: &mut Context<Self>) {
        let store = self.store();
        let files = self.output_files(indices);
        let context = self.upload_context(&files);

        self.keep_results_on_leaving();

        let retries = self.host.retries;
        let rules = self.subject.store_rules().clone();
        let paths = self.subject.stamped_inputs().map(|inputs| inputs.paths);
        let check_mount = self.mount_check();
        let check_writers = self.cut_results_check(&files, &context, &rules);
        let has_project = self.has_project();
        let work = async move {
            if let Some(check) = check_writers
                && let Err(failure) = spawn_blocking(check).await.map_err(|it| it.to_string())?
            {
                return Ok(Some(failure));
            }
            if has_project
                && let Err(failure) = upload::project_links::check(&files, &context).await
            {
                return Ok(Some(failure));
            }

            let files: Vec<&OutputFile> = files.iter().collect();
            let failure =
                upload::upload_by_rules(&store, &files, &context, &rules, paths, retries).await;
            let mounted = spawn_blocking(check_mount).await;
            Ok(failure.or(mounted.map_err(|join_error| join_error.to_string())?.err()))
        };
        self.transfer = Some(self.spawn_step(work, AttemptEvent::Uploaded, ctx));
    }

    pub(super) fn await_stop_deadline(&self, ctx: &mut Context<Self>) {
        let deadline = self.host.stop_deadline.clone().cancelled_owned().into_actor(self);
        ctx.spawn(
            deadline.map(|(), actor, ctx| actor.on_input(StepInput::StopDeadlineReached, ctx)),
        );
    }

    /// Keeps a temporary worker from deleting its folder while that has the only copy of results.
    fn keep_results_on_leaving(&self) {
        if let Some(temporary) = &self.host.temporary
            && self.subject.follows_own_rules()
        {
            temporary.handover.add_unstored(self.key(), self.directories.working());
        }
    }

    /// Undoes [`AttemptActor::keep_results_on_leaving`], unless Lote has failed to store them.
    pub(super) fn release_results(&self, outcome: &AttemptOutcome) {
        let is_unstored = match outcome {
            AttemptOutcome::Interrupted { .. } => true,
            AttemptOutcome::Exited { upload: Some(failure), .. } => {
                failure.category == FailureCategory::ServerError
            }
            _ => false,
        };
        if let Some(temporary) = &self.host.temporary
            && !is_unstored
        {
            temporary.handover.remove_unstored(&self.key());
        }
    }

    pub(super) fn upload_context(&self, files: &[OutputFile]) -> UploadContext {
        let names_variables = files.iter().any(|file| file.pattern.contains('$'));
        UploadContext {
            node_root: self.node.layout.root.clone(),
            directories: self.directories.clone(),
            environment: if names_variables { self.environment() } else { Default::default() },
            producer: self.producer(),
            reader: self.reader(),
            folder: self
                .process()
                .and_then(|process| process.folder.clone())
                .map(|folder| self.written_path(folder).into()),
            groups: self.supplementary_groups(),
        }
    }

    /// The retries for a snapshot's changes and for logs, which have no stall clock.
    pub(super) fn upload_retries(&self) -> Retries {
        let patience =
            if self.outlives_lease() { Duration::MAX } else { self.host.retries.patience };
        Retries { patience, ..self.host.retries }
    }

    fn reader(&self) -> ReadPermissions {
        match self.credentials() {
            _ if self.system().is_some() => ReadPermissions::System,
            Some(credentials) => ReadPermissions::Task(credentials),
            None if self.host.task_users == TaskUsers::Worker => ReadPermissions::Worker,
            None => ReadPermissions::Container,
        }
    }

    fn output_files(&self, indices: &[usize]) -> Vec<OutputFile> {
        let AttemptSubject::Task(work) = &self.subject else { return Vec::new() };
        indices
            .iter()
            .filter_map(|index| work.launch.spec.output_files.get(*index))
            .cloned()
            .collect()
    }
}

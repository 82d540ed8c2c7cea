//! Uploads the output files of an attempt whose process has ended.

use super::{AttemptActor, AttemptSubject};
use crate::attempt::read_lists::{EncodedPart, ListOwner};
use crate::attempt::state_machine::AttemptEvent;
use crate::attempt::upload::{self, PreparedUploads, ReadPermissions, UploadContext};
use crate::spans::spawn_blocking;
use crate::transfer::Retries;
use crate::users::TaskUsers;
use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use lote_types::model::files::result_stamp::StampExtras;
use lote_types::model::{AttemptOutcome, FailureCategory, FailureInfo, OutputFile, StoreRules};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

struct FoundResults {
    /// What an observed task has read.
    list: Result<Option<[EncodedPart; 2]>, FailureInfo>,
    uploads: PreparedUploads,
    /// Whether the attempt may free its slots at once.
    are_small: bool,
    /// An error if the search may have missed files, because the disk was not mounted.
    mounted: Result<(), FailureInfo>,
}

impl AttemptActor {
    pub(super) fn upload_files(&mut self, indices: &[usize], ctx: &mut Context<Self>) {
        if indices.is_empty() {
            return self.upload_failed_reads(ctx);
        }

        let mut store = self.store();
        let files: Arc<[OutputFile]> = self.output_files(indices).into();
        let context = Arc::new(self.upload_context(&files));
        let rules = Arc::new(self.plan.subject.store_rules().clone());

        self.keep_results_on_leaving();

        let retries = self.host.retries;
        let paths = self.plan.subject.stamped_inputs().map(|inputs| inputs.paths);
        let plan = self.plan.clone();
        let has_project = self.has_project();
        let find = self.find_results(files.clone(), context.clone(), rules.clone());
        let found_small = self.await_small_results(ctx);

        let work = async move {
            if has_project
                && let Err(failure) = upload::project_links::check(&files, &context).await
            {
                return Ok(Some(failure));
            }

            let FoundResults { list, uploads, are_small, mounted } =
                spawn_blocking(find).await.map_err(|join_error| join_error.to_string())?;
            if are_small && found_small.send(()).is_ok() {
                store.wait_for_fuller_batches();
            }

            // The results name their list, so it has to be stored first.
            let extras = match plan.store_list(&store, list, ListOwner::Results).await {
                Ok(reads) => StampExtras { input_paths: paths, reads, ..StampExtras::default() },
                Err(failure) => return Ok(Some(failure)),
            };

            let files: Vec<&OutputFile> = files.iter().collect();
            let uploading =
                upload::upload_by_rules(&store, uploads, &files, &context, &rules, extras, retries);
            Ok(uploading.await.or(mounted.err()))
        };
        self.cancellable = Some(self.spawn_step(work, AttemptEvent::Uploaded, ctx));
    }

    /// Lets the client say which of its user's files a failed task has lacked.
    fn upload_failed_reads(&mut self, ctx: &mut Context<Self>) {
        let store = self.store();
        let plan = self.plan.clone();

        let work = async move {
            if plan.list_target().is_none() {
                return Ok(None);
            }

            let read = spawn_blocking(move || (plan.read_list(), plan));
            let (list, plan) = read.await.map_err(|join_error| join_error.to_string())?;
            Ok(plan.store_list(&store, list, ListOwner::FailedTask).await.err())
        };
        self.cancellable = Some(self.spawn_step(work, AttemptEvent::Uploaded, ctx));
    }

    /// Returns the blocking work before the first upload.
    fn find_results(
        &self,
        files: Arc<[OutputFile]>,
        context: Arc<UploadContext>,
        rules: Arc<StoreRules>,
    ) -> impl FnOnce() -> FoundResults + Send + use<> {
        let plan = self.plan.clone();
        let check_small = self.small_results_check();
        move || {
            let uploads = PreparedUploads::new(&files, &context, &rules);
            let are_small = check_small.is_some_and(|check| check(&uploads, &context));
            FoundResults {
                list: plan.read_list(),
                uploads,
                are_small,
                mounted: plan.check_mounted(),
            }
        }
    }

    /// Returns the channel by which the upload reports that its results are small and private. The
    /// attempt then need not see first how long its upload takes.
    fn await_small_results(&self, ctx: &mut Context<Self>) -> oneshot::Sender<()> {
        let (sender, found) = oneshot::channel();
        ctx.spawn(found.into_actor(self).map(|found, actor, ctx| {
            if found.is_ok() {
                actor.on_event(AttemptEvent::OverlapChecked { is_safe: true }, ctx);
            }
        }));
        sender
    }

    pub(super) fn await_stop_deadline(&self, ctx: &mut Context<Self>) {
        let deadline = self.host.stop_deadline.clone().cancelled_owned().into_actor(self);
        ctx.spawn(
            deadline.map(|(), actor, ctx| actor.on_event(AttemptEvent::StopDeadlineReached, ctx)),
        );
    }

    /// Keeps a temporary worker from deleting its folder while that has the only copy of results.
    fn keep_results_on_leaving(&self) {
        if let Some(temporary) = &self.host.temporary
            && self.plan.subject.follows_own_rules()
        {
            temporary.handover.add_unstored(self.plan.key(), self.plan.directories.working());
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
            temporary.handover.remove_unstored(&self.plan.key());
        }
    }

    pub(super) fn upload_context(&self, files: &[OutputFile]) -> UploadContext {
        let names_variables = files.iter().any(|file| file.pattern.contains('$'));
        UploadContext {
            node_root: self.plan.node.layout.root.clone(),
            directories: self.plan.directories.clone(),
            environment: if names_variables { self.environment() } else { Default::default() },
            producer: self.plan.producer(),
            reader: self.reader(),
            folder: self
                .plan
                .process()
                .and_then(|process| process.folder.clone())
                .map(|folder| self.written_path(folder).into()),
            groups: self.supplementary_groups(),
        }
    }

    /// The retries for a snapshot's changes and for logs, which have no stall clock.
    pub(super) fn upload_retries(&self) -> Retries {
        let patience =
            if self.plan.outlives_lease() { Duration::MAX } else { self.host.retries.patience };
        Retries { patience, ..self.host.retries }
    }

    fn reader(&self) -> ReadPermissions {
        match self.plan.credentials() {
            _ if self.plan.system().is_some() => ReadPermissions::System,
            Some(credentials) => ReadPermissions::Task(credentials),
            None if self.host.task_users == TaskUsers::Worker => ReadPermissions::Worker,
            None => ReadPermissions::Container,
        }
    }

    fn output_files(&self, indices: &[usize]) -> Vec<OutputFile> {
        let AttemptSubject::Task(work) = &self.plan.subject else { return Vec::new() };
        indices
            .iter()
            .filter_map(|index| work.launch.spec.output_files.get(*index))
            .cloned()
            .collect()
    }
}

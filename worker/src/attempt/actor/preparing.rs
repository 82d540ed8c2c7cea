//! Gets an attempt's directory ready: creates it, fetches its files, hands it to its user, and
//! checks the files' hashes.

use super::subordinate_ids::has_subordinate_ids;
use super::{AttemptActor, AttemptInput, AttemptPlan, AttemptSubject};
use crate::attempt::assigned_attempt::Preparation;
use crate::attempt::packages::{PackageAccess, replaced};
use crate::attempt::stamped_inputs::CheckedSource;
use crate::attempt::state_machine::AttemptEvent;
use crate::attempt::upload::input_record::InputRecord;
use crate::attempt::upload::store_rules::needs_input_record;
use crate::attempt::{directories, fetch, mounts, redirect_output, sent_files, unpack};
use crate::disk::layout::safe_relative_path;
use crate::users::output_files;
use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use lote_types::model::files::result_stamp::{Digest, StampedInputs};
use lote_types::model::{AttemptOutcome, FailureInfo, OutputFile, ResourceFile, StoreRules};
use lote_types::protocol::host::AttemptRole;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use tokio::task::JoinError;
use tokio_util::sync::CancellationToken;

impl AttemptSubject {
    pub(super) fn store_rules(&self) -> &StoreRules {
        const BATCH: &StoreRules = &StoreRules::Batch;
        self.assignment().map_or(BATCH, |assignment| &assignment.store_rules)
    }

    pub(super) fn stamped_inputs(&self) -> Option<&StampedInputs> {
        self.assignment()?.stamped_inputs.as_deref()
    }

    /// The digests of the last inputs. Inputs are compared only if they end up in a stamp.
    pub(super) fn expected_contents(&self) -> &[Option<Digest>] {
        let stamped = self.stamped_inputs().filter(|_| !self.results().is_empty());
        stamped.map_or(&[], |stamped| &stamped.contents)
    }

    /// The inputs that need another mode than the one with which they are downloaded.
    fn input_modes(&self) -> impl Iterator<Item = (&String, &u32)> {
        self.stamped_inputs().into_iter().flat_map(|stamped| &stamped.modes)
    }

    pub(super) fn has_tree(&self) -> bool {
        let AttemptSubject::Task(work) = self else { return false };
        work.launch.spec.process.as_ref().is_some_and(|process| process.has_tree)
    }

    pub(super) fn results(&self) -> &[OutputFile] {
        let AttemptSubject::Task(work) = self else { return &[] };
        &work.launch.spec.output_files
    }

    /// Whether the worker notes the task's inputs before it starts.
    pub(super) fn records_inputs(&self) -> bool {
        needs_input_record(self.store_rules(), self.results())
    }
}

impl AttemptPlan {
    /// Makes the attempt's empty directories. Blocks.
    pub(super) fn make_directories(&self) -> Result<Preparation, FailureInfo> {
        let refusal = self.user.clone().err().or_else(|| self.leaders_refusal());
        if let Some(refusal) = refusal.or_else(|| self.stage_refusal()) {
            return Err(refusal);
        }
        self.check_mounted()?;

        let preparation = Preparation { has_inputs: false, lacks_home: self.lacks_home() };
        if self.role() == AttemptRole::Application {
            // The task's coordination attempt has already created and filled the directories.
            return Ok(preparation);
        }

        if has_subordinate_ids(&self.node, &self.subject) {
            self.reclaim_files();
        }
        self.save_earlier_logs();
        self.erase_cluster_files().map_err(|error| directories::creation_failure(&error))?;

        directories::prepare(&self.directories)?;
        if let Some((folder, group)) = self.private_packages() {
            directories::prepare_packages(&folder, group)?;
        }
        if self.is_released_when_created() {
            directories::release(&self.directories, self.owner())?;
        }
        Ok(preparation)
    }

    /// Why the leader has found that the task must not run.
    fn leaders_refusal(&self) -> Option<FailureInfo> {
        if self.subject.assignment().is_some_and(|assignment| assignment.is_unprepared) {
            let message = "the cluster's leader could not prepare the task; its log has the cause";
            return Some(FailureInfo::server("CommandLaunchFailed", message));
        }
        if let StoreRules::WithoutInputs(reason) = self.subject.store_rules() {
            return Some(FailureInfo::user("BlobNotFound", reason.clone()));
        }

        let reason = self.subject.assignment()?.store_refusal.clone()?;
        Some(FailureInfo::user("FileUploadAccessDenied", reason))
    }

    /// Whether the worker can hand the new directories to the task's user at once: it has no files
    /// to put there, or it only downloads files for a task that runs as the worker.
    fn is_released_when_created(&self) -> bool {
        let needs_only_downloads = self.owner().is_none() && !self.subject.has_tree();

        (self.resource_files().is_empty() || needs_only_downloads)
            && self.subject.file_sums().is_none()
            && !self.subject.records_inputs()
            && self.subject.input_modes().next().is_none()
    }

    /// Whether [`AttemptPlan::finish_directories`] has to follow the downloads.
    pub(super) fn has_work_after_downloads(&self) -> bool {
        // For an application, the coordination attempt has already handed the directories to the
        // task's user, and that attempt's processes are using them.
        self.role() != AttemptRole::Application && !self.is_released_when_created()
    }

    /// Call this before the tree is unpacked, so that no path can lead through a link. Blocks.
    fn set_input_modes(&self) -> Result<(), FailureInfo> {
        let working_dir = self.directories.working();
        for (path, mode) in self.subject.input_modes() {
            let Some(relative) = safe_relative_path(path) else { continue };
            let permissions = Permissions::from_mode(mode & 0o777);
            fs::set_permissions(working_dir.join(relative), permissions).map_err(|error| {
                let message = format!("the mode of the input `{path}` could not be set: {error}");
                fetch::local_failure(&error, "ResourceFileWriteFailed", message)
            })?;
        }
        Ok(())
    }

    /// Unpacks and records the inputs, and hands the directories to the task's user. Blocks.
    pub(super) fn finish_directories(&self) -> Result<(), FailureInfo> {
        self.set_input_modes()?;
        if self.subject.has_tree() {
            unpack::unpack_archive(&self.directories)?;
        }
        if self.subject.records_inputs() {
            InputRecord::write(&self.directories, self.subject.results()).map_err(|error| {
                let message = format!("the list of inputs could not be saved: {error}");
                fetch::local_failure(&error, "ResourceFileWriteFailed", message)
            })?;
        }
        directories::release(&self.directories, self.owner())
    }
}

impl AttemptActor {
    pub(super) fn prepare_directories(&mut self, ctx: &mut Context<Self>) {
        let plan = self.plan.clone();
        let prepared_early = self.preparation;

        // Skip the check of the output files if the task runs in a snapshot, where every user has a
        // folder to write to.
        let output = if self.plan.mounted().is_some() { None } else { self.plan.output_to() };
        let user = self.plan.task_user().cloned();
        let opens_own_output = self.plan.process().is_some();

        let work = async move {
            let made = match prepared_early {
                Some(preparation) => Ok(preparation),
                None => crate::spans::spawn_blocking(move || plan.make_directories()).await?,
            };
            let checked = match output.filter(|_| made.is_ok()) {
                Some(_) if opens_own_output => redirect_output::check_user(user.as_ref()),
                Some(output_to) => redirect_output::prepare(output_to, user).await,
                None => Ok(()),
            };
            Ok::<_, JoinError>(checked.and(made))
        };
        ctx.spawn(work.into_actor(self).map(|joined, actor, ctx| match joined {
            Ok(made) => {
                actor.needs_other_home = made.as_ref().is_ok_and(|made| made.lacks_home);
                actor.on_event(AttemptEvent::Prepared(made.map(drop)), ctx);
            }
            Err(join_error) => actor.crash(&join_error.to_string(), ctx),
        }));
    }

    pub(super) fn fetch_files(&mut self, ctx: &mut Context<Self>) {
        let permitted =
            self.check_container().and_then(|()| mounts::check_accounts(&self.plan.node.grant));
        if self.preparation.is_some_and(|preparation| preparation.has_inputs) {
            return ctx.notify(AttemptInput(AttemptEvent::Prepared(permitted)));
        }

        let host = Arc::clone(&self.host);
        let store = self.store();
        let expected = self.plan.subject.expected_contents();
        let store = Arc::new(CheckedSource::new(store, self.plan.resource_files(), expected));
        let check = Arc::clone(&store);
        let plan = self.plan.clone();
        let mut common_files = self.plan.resource_files().to_vec();
        let files = match self.plan.role() {
            AttemptRole::Coordination { common: count, .. } => common_files
                .split_off(common_files.len().min(usize::try_from(count).unwrap_or(usize::MAX))),
            AttemptRole::Whole | AttemptRole::Application => std::mem::take(&mut common_files),
        };

        let access = PackageAccess::new(host.task_users, self.plan.node.system.as_ref());
        let work = async move {
            if permitted.is_err() {
                return Ok(permitted);
            }

            let node_root = &plan.node.layout.root;
            let fetch = async |files: &[ResourceFile], destination: &Path| {
                let folders = fetch::FetchFolders { working_dir: destination, node_root };
                fetch::fetch_all_for(access, &*store, files, folders, host.retries).await
            };

            if let Err(failure) = fetch(&common_files, &plan.directories.directory).await {
                return Ok(Err(failure));
            }
            if let Err(failure) = fetch(&files, &plan.directories.working()).await {
                return Ok(Err(failure));
            }

            if !plan.has_work_after_downloads() {
                return Ok(Ok(()));
            }
            let finishing = crate::spans::spawn_blocking(move || plan.finish_directories());
            finishing.await.map_err(|join_error| join_error.to_string())
        };

        // A lost attempt returns to the queue, and the task's next launch gets a new stamp.
        let subject = self.plan.subject.clone();
        let node = Arc::clone(&self.plan.node);
        let to_event = move |fetched| {
            let has_other_package = matches!(
                &subject,
                AttemptSubject::Task(work) if replaced::has_other_files(&node.layout.root, work)
            );
            if !check.has_changed() && !has_other_package {
                return AttemptEvent::Prepared(fetched);
            }
            let reason = "an input changed before the task had started".to_owned();
            AttemptEvent::Refused(AttemptOutcome::Lost { reason })
        };
        self.cancellable = Some(self.spawn_step(self.until_disk_fault(work), to_event, ctx));
    }

    /// Compares the fetched files with their hashes, as the task's user.
    pub(super) fn verify_sent_files(&mut self, ctx: &mut Context<Self>) {
        let sums = self.plan.subject.file_sums().expect("the plan has found hashes").clone();
        let working_dir = self.plan.directories.working();
        let user = self.plan.task_user().cloned();
        let cancel = CancellationToken::new();
        let cancel_on_drop = cancel.clone().drop_guard();
        let check = crate::spans::spawn_blocking(move || {
            output_files::as_user(user.as_ref(), || {
                sent_files::verify(&working_dir, &sums, &cancel)
            })
        });

        self.cancellable =
            Some(ctx.spawn(check.into_actor(self).map(move |checked, actor, ctx| {
                drop(cancel_on_drop);
                match checked {
                    Ok(verdict) => {
                        actor.sent_files_verdict = Some(verdict.map_err(|error| error.to_string()));
                        actor.on_event(AttemptEvent::Prepared(Ok(())), ctx);
                    }
                    Err(join_error) => actor.crash(&join_error.to_string(), ctx),
                }
            })));
    }
}

//! Gets an attempt's directory ready: creates it, fetches its files, hands it to its user, and
//! checks the files' hashes.

use super::subordinate_ids::has_subordinate_ids;
use super::{AttemptActor, AttemptInput, AttemptSubject};
use crate::attempt::packages::{PackageAccess, replaced};
use crate::attempt::stamped_inputs::CheckedSource;
use crate::attempt::state_machine::AttemptEvent;
use crate::attempt::upload::input_record::InputRecord;
use crate::attempt::upload::store_rules::needs_input_record;
use crate::attempt::{directories, fetch, mounts, redirect_output, sent_files, unpack};
use crate::users::output_files;
use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use lote_types::model::files::result_stamp::{Digest, StampedInputs};
use lote_types::model::{AttemptOutcome, FailureInfo, OutputFile, ResourceFile, StoreRules};
use lote_types::protocol::host::AttemptRole;
use std::path::Path;
use std::sync::Arc;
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

    pub(super) fn has_tree(&self) -> bool {
        let AttemptSubject::Task(work) = self else { return false };
        work.launch.spec.process.as_ref().is_some_and(|process| process.has_tree)
    }

    fn results(&self) -> &[OutputFile] {
        let AttemptSubject::Task(work) = self else { return &[] };
        &work.launch.spec.output_files
    }

    /// Whether the worker notes the task's inputs before it starts.
    pub(super) fn records_inputs(&self) -> bool {
        needs_input_record(self.store_rules(), self.results())
    }
}

impl AttemptActor {
    /// Returns the blocking work that makes the attempt's empty directories.
    pub(super) fn make_directories(
        &self,
    ) -> impl FnOnce() -> Result<(), FailureInfo> + Send + use<> {
        let directories = self.directories.clone();
        let is_released = self.is_released_when_created();
        let owner = self.owner();
        let packages = self.private_packages();
        let refusal = self.user.as_ref().err().cloned().or_else(|| self.store_refusal());
        let is_application = self.role() == AttemptRole::Application;
        let save_earlier_logs = self.save_earlier_logs();
        let erase_cluster_files = self.erase_cluster_files();
        let check_mount = self.mount_check();
        let check_home = self.check_implied_home();
        let reclaim_files =
            has_subordinate_ids(&self.node, &self.subject).then(|| self.reclaim_files());

        move || {
            refusal.map_or(Ok(()), Err)?;
            check_mount()?;
            if let Some(check) = check_home {
                check();
            }
            if is_application {
                // Nothing to prepare: the task's coordination attempt has already created and
                // filled the directories.
                return Ok(());
            }

            if let Some(reclaim) = reclaim_files {
                reclaim();
            }
            if let Some(save) = save_earlier_logs {
                save();
            }
            erase_cluster_files().map_err(|error| directories::creation_failure(&error))?;
            directories::prepare(&directories)?;
            packages
                .map_or(Ok(()), |(folder, group)| directories::prepare_packages(&folder, group))?;
            if is_released { directories::release(&directories, owner) } else { Ok(()) }
        }
    }

    pub(super) fn prepare_directories(&mut self, ctx: &mut Context<Self>) {
        let making = self
            .preparation
            .is_none()
            .then(|| crate::spans::spawn_blocking(self.make_directories()));

        // Skip the check of the output files if the task runs in a snapshot, where every user has a
        // folder to write to.
        let output = if self.mounted().is_some() { None } else { self.output_to() };
        let output = output.map(|output_to| (output_to, self.user.clone().ok().flatten()));
        let opens_own_output = self.process().is_some();

        let work = async move {
            let prepared = match making {
                Some(making) => making.await.map_err(|join_error| join_error.to_string())?,
                None => Ok(()),
            };
            Ok(AttemptEvent::Prepared(match (prepared, output) {
                (Ok(()), Some((_, user))) if opens_own_output => {
                    redirect_output::check_user(user.as_ref())
                }
                (Ok(()), Some((output_to, user))) => {
                    redirect_output::prepare(output_to, user).await
                }
                (prepared, _) => prepared,
            }))
        };
        self.spawn_step(work, |input| input, ctx);
    }

    /// Why the leader has found that the task must not run.
    fn store_refusal(&self) -> Option<FailureInfo> {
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
    }

    /// Returns the blocking work that follows the downloads, if there is any.
    pub(super) fn finish_directories(
        &self,
    ) -> Option<impl FnOnce() -> Result<(), FailureInfo> + Send + use<>> {
        // For an application, the coordination attempt has already handed the directories to the
        // task's user, and that attempt's processes are using them.
        if self.role() == AttemptRole::Application || self.is_released_when_created() {
            return None;
        }

        let directories = self.directories.clone();
        let owner = self.owner();
        let has_tree = self.subject.has_tree();
        let recorded_for = self.subject.records_inputs().then(|| self.subject.results().to_vec());
        Some(move || {
            if has_tree {
                unpack::unpack_archive(&directories.working())?;
            }
            if let Some(results) = recorded_for {
                InputRecord::write(&directories, &results).map_err(|error| {
                    let message = format!("the list of inputs could not be saved: {error}");
                    fetch::local_failure(&error, "ResourceFileWriteFailed", message)
                })?;
            }
            directories::release(&directories, owner)
        })
    }

    pub(super) fn fetch_files(&mut self, ctx: &mut Context<Self>) {
        let permitted =
            self.check_container().and_then(|()| mounts::check_accounts(&self.node.grant));
        if self.preparation.is_some_and(|preparation| preparation.has_inputs) {
            return ctx.notify(AttemptInput(AttemptEvent::Fetched(permitted)));
        }

        let host = Arc::clone(&self.host);
        let store = self.store();
        let expected = self.subject.expected_contents();
        let store = Arc::new(CheckedSource::new(store, self.resource_files(), expected));
        let check = Arc::clone(&store);
        let working_dir = self.directories.working();
        let root = self.node.layout.root.clone();
        let mut common_files = self.resource_files().to_vec();
        let directories = self.directories.clone();
        let files = match self.role() {
            AttemptRole::Coordination { common: count, .. } => common_files
                .split_off(common_files.len().min(usize::try_from(count).unwrap_or(usize::MAX))),
            AttemptRole::Whole | AttemptRole::Application => std::mem::take(&mut common_files),
        };

        let access = PackageAccess::new(host.task_users, self.node.system.as_ref());
        let finish = self.finish_directories();
        let work = async move {
            if permitted.is_err() {
                return Ok(permitted);
            }

            let fetch = async |files: &[ResourceFile], destination: &Path| {
                let folders = fetch::FetchFolders { working_dir: destination, node_root: &root };
                fetch::fetch_all_for(access, &*store, files, folders, host.retries).await
            };

            if let Err(failure) = fetch(&common_files, &directories.directory).await {
                return Ok(Err(failure));
            }
            if let Err(failure) = fetch(&files, &working_dir).await {
                return Ok(Err(failure));
            }

            let Some(finish) = finish else { return Ok(Ok(())) };
            crate::spans::spawn_blocking(finish).await.map_err(|join_error| join_error.to_string())
        };

        // A lost attempt returns to the queue, and the task's next launch gets a new stamp.
        let subject = self.subject.clone();
        let node = Arc::clone(&self.node);
        let to_event = move |fetched| {
            let has_other_package = matches!(
                &subject,
                AttemptSubject::Task(work) if replaced::has_other_files(&node.layout.root, work)
            );
            if !check.has_changed() && !has_other_package {
                return AttemptEvent::Fetched(fetched);
            }
            let reason = "an input changed before the task had started".to_owned();
            AttemptEvent::Admitted(Err(AttemptOutcome::Lost { reason }))
        };
        self.transfer = Some(self.spawn_step(self.until_disk_fault(work), to_event, ctx));
    }

    /// Compares the fetched files with their hashes, as the task's user.
    pub(super) fn verify_sent_files(&mut self, ctx: &mut Context<Self>) {
        let sums = self.subject.file_sums().expect("the plan has found hashes").clone();
        let working_dir = self.directories.working();
        let user = self.user.clone().ok().flatten();
        let cancel = CancellationToken::new();
        let cancel_on_drop = cancel.clone().drop_guard();
        let check = crate::spans::spawn_blocking(move || {
            output_files::as_user(user.as_ref(), || {
                sent_files::verify(&working_dir, &sums, &cancel)
            })
        });

        self.transfer = Some(ctx.spawn(check.into_actor(self).map(move |checked, actor, ctx| {
            drop(cancel_on_drop);
            match checked {
                Ok(verdict) => {
                    actor.sent_files_verdict = Some(verdict.map_err(|error| error.to_string()));
                    actor.on_event(AttemptEvent::Fetched(Ok(())), ctx);
                }
                Err(join_error) => actor.crash(&join_error.to_string(), ctx),
            }
        })));
    }
}

//! Gets an attempt's directory ready: creates it, fetches its files, hands it to its user, and
//! checks the files' hashes.

use super::AttemptActor;
use crate::attempt::machine::Input;
use crate::attempt::{directories, fetch, output, sent_files, unpack};
use crate::users::output_files;
use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use lote_types::model::ResourceFile;
use lote_types::protocol::host::Part;
use lote_types::spec::process::FileSums;
use std::path::Path;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

impl AttemptActor {
    pub(super) fn prepare_directories(&mut self, ctx: &mut Context<Self>) {
        self.note_admitted();
        let directories = self.directories.clone();
        // Hand the directories to the task's user only once the worker has no more files to put
        // there.
        let is_filled = self.resource_files().is_empty()
            && !self.is_in_container()
            && self.mounted().is_none()
            && self.subject.file_sums().is_none();
        let owner = self.owner();
        let packages = self.private_packages();
        let refused = self.user.as_ref().err().cloned();
        let is_application = self.part() == Part::Application;

        let work = tokio::task::spawn_blocking(move || {
            refused.map_or(Ok(()), Err)?;
            if is_application {
                // Nothing to prepare: the task's coordination attempt has already created and
                // filled the directories.
                return Ok(());
            }

            directories::prepare(&directories)?;
            packages
                .map_or(Ok(()), |(folder, group)| directories::prepare_packages(&folder, group))?;
            if is_filled { directories::release(&directories, owner) } else { Ok(()) }
        });

        // Skip the check of the output files if the task runs in a snapshot, where every user has a
        // folder to write to.
        let output = if self.mounted().is_some() { None } else { self.output_to() };
        let output = output.map(|to| (to, self.user.clone().ok().flatten()));
        let opens_itself = self.process().is_some();

        let work = async move {
            let prepared = work.await.map_err(|fault| fault.to_string())?;
            Ok(Input::Prepared(match (prepared, output) {
                (Ok(()), Some((_, user))) if opens_itself => output::check_user(user.as_ref()),
                (Ok(()), Some((to, user))) => output::prepare(to, user).await,
                (prepared, _) => prepared,
            }))
        };
        self.spawn_step(work, |input| input, ctx);
    }

    pub(super) fn fetch_files(&mut self, ctx: &mut Context<Self>) {
        let host = Arc::clone(&self.host);
        let working = self.directories.working();
        let root = self.node.layout.root.clone();
        let mut common = self.resource_files().to_vec();
        let directories = self.directories.clone();
        let owner = self.owner();
        // The coordination attempt has already handed the directories to the task's user, and that
        // attempt's processes are using them.
        let is_released = self.part() == Part::Application;
        let files = match self.part() {
            Part::Coordination { common: count, .. } => {
                common.split_off(common.len().min(usize::try_from(count).unwrap_or(usize::MAX)))
            }
            Part::Whole | Part::Application => std::mem::take(&mut common),
        };

        let may_run = self.check_container();
        let has_tree = self.process().is_some_and(|process| process.has_tree);
        let work = async move {
            if may_run.is_err() {
                return Ok(may_run);
            }

            let fetch = async |files: &[ResourceFile], to: &Path| {
                fetch::fetch_all(&*host.source, files, (to, &root), host.retries).await
            };

            if let Err(failure) = fetch(&common, &directories.directory).await {
                return Ok(Err(failure));
            }
            if let Err(failure) = fetch(&files, &working).await {
                return Ok(Err(failure));
            }
            if is_released {
                return Ok(Ok(()));
            }

            let released = tokio::task::spawn_blocking(move || {
                if has_tree {
                    unpack::tree(&working)?;
                }
                directories::release(&directories, owner)
            });
            released.await.map_err(|fault| fault.to_string())
        };
        self.transfer = Some(self.spawn_step(work, Input::Fetched, ctx));
    }

    /// Compares the fetched files with their hashes, as the task's user.
    pub(super) fn verify_sent_files(&mut self, sums: FileSums, ctx: &mut Context<Self>) {
        let working = self.directories.working();
        let user = self.user.clone().ok().flatten();
        let cancel = CancellationToken::new();
        let cancel_on_drop = cancel.clone().drop_guard();
        let check = tokio::task::spawn_blocking(move || {
            output_files::as_user(user.as_ref(), || sent_files::verify(&working, &sums, &cancel))
        });

        self.transfer = Some(ctx.spawn(check.into_actor(self).map(move |checked, actor, ctx| {
            drop(cancel_on_drop);
            match checked {
                Ok(verdict) => {
                    actor.sent_files_verdict = Some(verdict.map_err(|error| error.to_string()));
                    actor.hear(Input::Fetched(Ok(())), ctx);
                }
                Err(fault) => actor.crash(&fault.to_string(), ctx),
            }
        })));
    }
}

//! The extra work for an attempt that runs in a folder snapshot: prepares its mounts, streams its output, and uploads its changes.

use super::AttemptActor;
use crate::attempt::fetch::local_failure;
use crate::attempt::machine::Input;
use crate::attempt::transfer::Retries;
use crate::folders::stage::Stage;
use crate::folders::{blocking, changes};
use crate::keeper::sys::libc_version;
use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use lote_shared::model::{AttemptOutcome, FailureInfo, OutputTo, SetupFailure, SetupLack};
use lote_shared::protocol::host::{KillReason, Part};
use lote_shared::spec::folder::{Mounted, NOT_STORED, Snapshot};
use std::collections::BTreeMap;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const OUTPUT_EVERY: Duration = Duration::from_secs(2);
/// The subfolder of the task's directory that keeps the result files if they could not be uploaded to the cluster.
const UNSAVED: &str = "unsaved";

/// Returns the reason why the snapshot's software environments cannot run on this machine, if any.
fn lack(snapshot: &Snapshot) -> Option<String> {
    if let Some(missing) = snapshot.interpreters.iter().find(|path| !Path::new(path).exists()) {
        return Some(format!(
            "lacks {missing}, which the environment needs; install it there, or use a Python from uv or conda"
        ));
    }
    let (needed, own) = snapshot.libc.zip(libc_version()).filter(|(needed, own)| own < needed)?;
    Some(format!(
        "has glibc {}.{}, and the environment was made for {}.{}; submit from the oldest system, or use conda",
        own.0, own.1, needed.0, needed.1
    ))
}

impl AttemptActor {
    pub(super) fn mounted(&self) -> Option<&Mounted> {
        self.subject.assignment()?.mounted.as_deref()
    }

    fn stage(&self) -> Stage {
        self.host.folders.stage(&self.key())
    }

    /// Makes `path` relative to the snapshot's folder; `None` if the path is outside that folder.
    fn in_snapshot(&self, path: &str) -> Option<PathBuf> {
        let below = Path::new(path).strip_prefix(&self.mounted()?.snapshot.folder.path).ok()?;
        below
            .components()
            .all(|part| matches!(part, Component::Normal(_)))
            .then(|| below.components().collect())
    }

    /// Maps a path that the task wrote to the path at which the worker can read the file.
    pub(super) fn as_written(&self, path: String) -> String {
        self.in_snapshot(&path).map_or(path, |below| self.stage().upper(0).join(below).display().to_string())
    }

    pub(super) fn written_output(&self) -> Option<OutputTo> {
        Some(self.output_to()?.map(|path| self.as_written(path)))
    }

    fn logs(&self) -> Vec<Vec<u8>> {
        let to = self.output_to().unwrap_or_default();
        to.paths().filter_map(|path| Some(self.in_snapshot(path)?.into_os_string().into_vec())).collect()
    }

    /// Downloads and unpacks the snapshot, as the last part of fetching the attempt's files.
    pub(super) fn prepare_mounts(
        &mut self,
        Mounted { snapshot, contents }: Mounted,
        ctx: &mut Context<Self>,
    ) {
        if let Some(lack) = lack(&snapshot) {
            self.said = format!("{} {lack}", self.host.name);
            let failure = SetupFailure {
                exit_code: 127,
                upload: None,
                reason: self.said.clone(),
                lack: SetupLack::Program,
            };
            return self.finish(AttemptOutcome::SetupFailed(Box::new(failure)), 0, ctx);
        }
        let (host, stage, user) = (Arc::clone(&self.host), self.stage(), self.user.clone().ok().flatten());
        let work = async move {
            let needed = vec![host.data_dir.clone(), host.program.clone().into()];
            let trees = (snapshot, contents.map_err(io::Error::other)?);
            Arc::clone(&host.folders).prepare(stage, trees, (user, needed), host.retries).await
        };
        self.transfer = Some(ctx.spawn(work.into_actor(self).map(|plan, actor, ctx| {
            let fetched = plan.map(|plan| actor.mounts = Some(Box::new(plan))).map_err(|error| {
                let message = format!("the task's folder cannot be set up on {}: {error}", actor.host.name);
                local_failure(&error, "ResourceDirectoryCreateFailed", message)
            });
            actor.hear(Input::Fetched(fetched), ctx);
        })));
    }

    /// Sends new lines of the output files to the submitter's folder while the attempt runs.
    pub(super) fn follow_output(&mut self, ctx: &mut Context<Self>) {
        let has_courier = self.mounted().is_some_and(|mounted| mounted.snapshot.courier.is_some());
        let Some(producer) = self.producer().filter(|_| has_courier && !self.logs().is_empty()) else {
            return;
        };
        let (store, stage) = (self.host.folders.store.clone(), self.stage());
        let mut sent: BTreeMap<_, _> = self.logs().into_iter().map(|path| (path, None)).collect();
        let work = async move {
            let once = Retries { count: 0, patience: Duration::ZERO, ..Retries::default() };
            // Start with a short pause, so that the user can soon run `tail -f` on the file.
            let mut pause = OUTPUT_EVERY / 8;
            loop {
                tokio::time::sleep(std::mem::replace(&mut pause, OUTPUT_EVERY)).await;
                let (stage, mut next) = (stage.clone(), sent.clone());
                // Ignore a failure: the next round sends these lines again.
                if let Ok((Some(tree), next)) =
                    blocking(move || Ok((changes::new_output(&stage, &mut next)?, next))).await
                    && store.store_result(tree, (producer, true), once).await.is_ok()
                {
                    sent = next;
                }
            }
        };
        self.following = Some(ctx.spawn(work.into_actor(self)));
    }

    /// Returns a future that uploads the attempt's changed files, removes its staging folder, and yields any failure.
    pub(super) fn save_result(
        &self,
        outcome: &AttemptOutcome,
    ) -> Option<impl Future<Output = Option<FailureInfo>> + use<>> {
        let (snapshot, producer) = (self.mounted()?.snapshot.clone(), self.producer()?);
        let is_wanted =
            self.killed != Some(KillReason::Fenced) && !matches!(outcome, AttemptOutcome::Lost { .. });
        let (store, stage, logs, retries) =
            (self.host.folders.store.clone(), self.stage(), self.logs(), self.upload_retries());
        let unsaved = self.directories.directory.join(UNSAVED);
        let remedy = match self.part() {
            Part::Coordination { .. } => format!("{} keeps them in {}", self.host.name, unsaved.display()),
            _ => format!("`lote job files` lists them in `{UNSAVED}`"),
        };
        Some(async move {
            let (own, kept) = (stage.clone(), unsaved.clone());
            let packed = blocking(move || match is_wanted && own.upper(0).exists() {
                true => changes::result(&own, &snapshot, &logs),
                false if kept.exists() => {
                    Err(io::Error::other("the upload failed before the worker restarted"))
                }
                false => Ok(None),
            });
            let error = match packed.await {
                Ok(Some(tree)) => store
                    .store_result(tree, (producer, false), retries)
                    .await
                    .err()
                    .map(|error| error.to_string()),
                packed => packed.err().map(|error| error.to_string()),
            };
            let has_failed = error.is_some();
            let _ = blocking(move || {
                if has_failed {
                    std::fs::rename(stage.upper(0), unsaved)?;
                }
                stage.remove();
                Ok(())
            })
            .await;
            let why = format!("the task's files cannot be brought back, and {remedy}: {}", error?);
            tracing::warn!(attempt = %producer.attempt, "{why}");
            Some(FailureInfo::user(NOT_STORED, why))
        })
    }
}

//! The extra work for an attempt that runs in a folder snapshot: prepares its mounts, sends files
//! while it runs, and stores its changes. A stored job's project needs only the mounts.

use super::{AttemptActor, AttemptPlan};
use crate::attempt::fetch::local_failure;
use crate::attempt::state_machine::AttemptEvent;
use crate::snapshots::project::{InputCollision, ScratchLayer};
use crate::snapshots::staging_folder::{Stage, StageRecord};
use crate::snapshots::{NotStored, TaskAccess};
use crate::spans::blocking;
use crate::transfer::progress::Fault;
use crate::users::output_files::as_user;
use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use futures::future::OptionFuture;
use lote_shared::c_library::libc_version;
use lote_types::model::{
    AttemptOutcome, FailureInfo, InaccessibleResource, OutputTo, SetupFailure,
};
use lote_types::protocol::host::{AttemptRole, KillReason};
use lote_types::protocol::snapshot_results::{ResultKind, ResultMetadata};
use lote_types::spec::folder_snapshot::{
    MountedSnapshot, NOT_STORED, ProjectMount, Snapshot, SnapshotContents,
};
use std::io::{self, Write};
use std::os::unix::ffi::OsStringExt;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

/// The subfolder of the task's directory that shows the result files while they cannot be uploaded
/// to the cluster.
const UNSAVED_FOLDER: &str = "unsaved";

/// Returns the reason why the snapshot's software environments cannot run on this machine, if any.
/// Blocking.
fn unmet_requirement(snapshot: &Snapshot) -> Option<String> {
    if let Some(missing) = snapshot.interpreters.iter().find(|path| !Path::new(path).exists()) {
        return Some(format!(
            "lacks {missing}, which the environment needs; install it there, or use a Python from \
             uv or conda"
        ));
    }

    let (needed, installed) =
        snapshot.libc.zip(libc_version()).filter(|(needed, installed)| installed < needed)?;
    Some(format!(
        "has glibc {}.{}, but a program or library in the snapshot needs {}.{}; build the \
         environment on the machine with the oldest system, or use conda",
        installed.0, installed.1, needed.0, needed.1
    ))
}

/// Starts the log of a task that gets no process. An earlier attempt may have left a link at the
/// path, so the file is created afresh.
fn write_error_log(path: &Path, reason: &str) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => writeln!(std::fs::File::create_new(path)?, "lote: {reason}"),
    }
}

fn preparation_failure(error: io::Error, host: &str) -> FailureInfo {
    match error.downcast::<InputCollision>() {
        Ok(collision) => FailureInfo::user("ResourceFileWriteFailed", collision.to_string()),
        Err(error) => {
            let message = format!("the task's folder cannot be set up on {host}: {error}");
            local_failure(&error, "ResourceDirectoryCreateFailed", message)
        }
    }
}

pub(super) fn result_kind(outcome: &AttemptOutcome, killed: Option<KillReason>) -> ResultKind {
    match (outcome, killed) {
        (AttemptOutcome::Lost { .. }, _) => ResultKind::Crashed,
        (AttemptOutcome::Interrupted { .. }, _)
        | (_, Some(KillReason::Fenced | KillReason::Requeued)) => ResultKind::Interrupted,
        (AttemptOutcome::Exited { exit_code: 0, .. }, None) => ResultKind::Succeeded,
        _ => ResultKind::Failed,
    }
}

impl AttemptPlan {
    pub(super) fn mounted(&self) -> Option<&MountedSnapshot> {
        self.subject.assignment()?.mounted.as_deref()
    }
}

impl AttemptActor {
    pub(super) fn stage(&self) -> Stage {
        self.host.folders.stage(&self.plan.key())
    }

    pub(super) fn has_project(&self) -> bool {
        self.plan.mounted().is_some_and(|mounted| mounted.project.is_some())
    }

    fn scratch_layer(&self) -> Option<ScratchLayer> {
        (self.plan.mounted()?.project == Some(ProjectMount::BeneathScratch)).then(|| {
            let node_directory = self.host.node_directory(&self.plan.node.grant.node_id);
            ScratchLayer::new(self.plan.directories.working(), &node_directory, &self.stage())
        })
    }

    pub(super) fn remove_project_stage(&self) {
        let snapshots = Arc::clone(&self.host.folders);
        let stage = self.stage();
        let scratch = self.scratch_layer();
        crate::spans::spawn_blocking(move || {
            snapshots.remove_project_stage(&stage, scratch.as_ref())
        });
    }

    /// Makes `path` relative to the snapshot's folder; `None` if the path is outside that folder.
    fn relative_to_snapshot(&self, path: &str) -> Option<PathBuf> {
        let relative =
            Path::new(path).strip_prefix(&self.plan.mounted()?.snapshot.folder.path).ok()?;
        relative
            .components()
            .all(|part| matches!(part, Component::Normal(_)))
            .then(|| relative.components().collect())
    }

    /// Maps a path that the task wrote to the path at which the worker can read the file.
    pub(super) fn written_path(&self, path: String) -> String {
        let Some(relative) = self.relative_to_snapshot(&path) else { return path };
        let upper =
            self.scratch_layer().map_or_else(|| self.stage().upper(0), |layer| layer.folder);
        upper.join(relative).display().to_string()
    }

    pub(super) fn written_output(&self) -> Option<OutputTo> {
        Some(self.plan.output_to()?.map(|path| self.written_path(path)))
    }

    /// Describes the attempt's stage, without the contents that it starts with.
    fn stage_record(&self) -> Option<StageRecord> {
        let mounted = self.plan.mounted()?;
        let output = self.plan.output_to().unwrap_or_default();
        let logs = output
            .paths()
            .filter_map(|path| Some(self.relative_to_snapshot(path)?.into_os_string().into_vec()));

        let mut details = ResultMetadata {
            umask: self.plan.process().and_then(|process| process.umask),
            ..ResultMetadata::default()
        };
        if self.plan.subject.is_slurm_job() {
            let error_file =
                output.stderr.as_ref().and_then(|path| self.relative_to_snapshot(path));
            details.error_file = error_file.map(|path| path.display().to_string());
        }

        let user = self.plan.task_user();
        Some(StageRecord {
            producer: self.plan.producer()?,
            ticket: mounted.ticket.clone(),
            snapshot: mounted.snapshot.clone(),
            contents: SnapshotContents::default(),
            owner: user.map(|user| (user.credentials.user, user.credentials.group)),
            logs: logs.collect(),
            environments: Vec::new(),
            facts: details,
            boot: self.host.folders.boot.clone(),
        })
    }

    /// Downloads and unpacks the snapshot, as a part of fetching the attempt's files.
    pub(super) fn prepare_mounts(&mut self, ctx: &mut Context<Self>) {
        let MountedSnapshot { snapshot, contents, project, .. } =
            self.plan.mounted().expect("the plan has found a snapshot").clone();
        let host = Arc::clone(&self.host);
        let stage = self.stage();
        let record = self.stage_record();
        let user = self.plan.task_user().cloned();

        let scratch = self.scratch_layer();
        if scratch.is_some() && user.is_some() && !host.keeper_features.checks_layer_owner() {
            let reason = "has a task supervisor (keeper) that is too old for --with; it will be \
                          replaced once no task is running on the machine";
            return self.refuse_environment(reason, ctx);
        }

        let work = async move {
            // The submitter names these paths, so they are looked up with the submitter's rights.
            let lookup_user = user.clone();
            let snapshot = Arc::new(snapshot);
            let checked = Arc::clone(&snapshot);
            let has_requirements = !snapshot.interpreters.is_empty() || snapshot.libc.is_some();
            if has_requirements
                && let Some(reason) = blocking(move || {
                    as_user(lookup_user.as_ref(), || Ok(unmet_requirement(&checked)))
                })
                .await?
            {
                return Ok(Err(reason));
            }

            let record = record.ok_or_else(|| {
                io::Error::other("internal error: only a task can run in a snapshot")
            })?;
            let record = StageRecord { contents: contents.map_err(io::Error::other)?, ..record };

            let needed_paths = vec![host.data_dir.clone(), host.program.clone().into()];
            let prepare = async || {
                let snapshots = Arc::clone(&host.folders);
                let stage = stage.clone();
                let record = record.clone();
                let access = TaskAccess { user: user.clone(), needed_paths: needed_paths.clone() };
                if project.is_none() {
                    let access = (access.user, access.needed_paths);
                    return snapshots.prepare(stage, record, access, host.retries).await;
                }
                snapshots
                    .prepare_project(stage, record, scratch.clone(), access, host.retries)
                    .await
            };
            let plan = match prepare().await {
                Err(error)
                    if error.kind() == io::ErrorKind::StorageFull
                        && host.reclaimer.make_room(u64::MAX).await =>
                {
                    prepare().await?
                }
                prepared => prepared?,
            };

            let needs_uv_sync =
                blocking(move || Ok(host.folders.needs_uv_sync(&stage, &snapshot))).await?;
            Ok::<_, io::Error>(Ok((plan, needs_uv_sync)))
        };

        self.cancellable =
            Some(ctx.spawn(work.into_actor(self).map(|prepared, actor, ctx| match prepared {
                Ok(Ok((plan, needs_uv_sync))) => {
                    actor.mounts = Some(Box::new(plan));
                    actor.needs_uv_sync = needs_uv_sync;
                    actor.on_event(AttemptEvent::Prepared(Ok(())), ctx);
                }
                Ok(Err(reason)) => actor.refuse_environment(&reason, ctx),
                Err(error) => {
                    let failure = preparation_failure(error, &actor.host.name);
                    actor.on_event(AttemptEvent::Prepared(Err(failure)), ctx);
                }
            })));
    }

    fn refuse_environment(&mut self, reason: &str, ctx: &mut Context<Self>) {
        self.failure_line = format!("{} {reason}", self.host.name);

        // Commands that show a task's output expect the reason for an exit code there.
        if let Err(error) = write_error_log(&self.plan.directories.stderr(), &self.failure_line) {
            tracing::warn!(
                %error,
                "a task could not start, and the reason could not be written to its log"
            );
        }

        let failure = SetupFailure {
            exit_code: 127,
            upload: None,
            reason: self.failure_line.clone(),
            lack: InaccessibleResource::Program,
        };
        let outcome = AttemptOutcome::SetupFailed(Box::new(failure));
        self.on_event(AttemptEvent::Refused(outcome), ctx);
    }

    /// Sends new lines of the output files, and the rounds of `--sync`, while the attempt runs.
    pub(super) fn follow_output(&mut self, ctx: &mut Context<Self>) {
        let Some(record) = self.stage_record() else { return };
        let snapshots = || Arc::clone(&self.host.folders);

        let has_output = record.snapshot.courier.is_some() && !record.logs.is_empty();
        let has_rounds = record.ticket.is_some() && !record.snapshot.sync.is_empty();
        let output = has_output.then(|| snapshots().follow_output(self.stage(), record.clone()));
        let rounds = has_rounds.then(|| snapshots().store_rounds(self.stage(), record));

        let work = async move {
            futures::join!(OptionFuture::from(output), OptionFuture::from(rounds));
        };
        self.live_output = Some(ctx.spawn(work.into_actor(self)));
    }

    /// Returns a future that stores the attempt's changed files, however the attempt has ended, and
    /// yields any failure.
    pub(super) fn save_result(
        &self,
        outcome: &AttemptOutcome,
    ) -> Option<impl Future<Output = Option<FailureInfo>> + use<>> {
        if self.has_project() {
            return None;
        }

        let record = self.stage_record()?;
        let attempt = record.producer.attempt;
        let unsaved_dir = self.plan.directories.directory.join(UNSAVED_FOLDER);
        let remedy = match self.plan.role() {
            AttemptRole::Coordination { .. } => {
                format!("they remain on {} in {}", self.host.name, unsaved_dir.display())
            }
            _ => format!("they remain in the folder `{UNSAVED_FOLDER}`; see `lote job files`"),
        };

        let kind = result_kind(outcome, self.machine.kill_reason());
        let saving = Arc::clone(&self.host.folders).store_or_set_aside(
            self.stage(),
            record,
            kind,
            unsaved_dir,
            self.upload_retries(),
        );

        Some(async move {
            let NotStored { fault, reason } = saving.await.err()?;
            let message = format!("the task's files could not be copied back ({remedy}): {reason}");
            tracing::warn!(%attempt, "{message}");
            Some(match fault {
                Fault::User => FailureInfo::user(NOT_STORED, message),
                Fault::Refused | Fault::Lote => FailureInfo::server(NOT_STORED, message),
            })
        })
    }
}

//! What comes before an attempt counts as started: the machine's health, the prolog, and a check of
//! the task's folder.
//!
//! The leader hears of the start only afterwards. If the worker restarts before that, the leader
//! sends the same attempt again, so a task that must not run twice does not fail without having
//! run.

use super::{AttemptActor, AttemptName, AttemptProgress, AttemptSubject};
use crate::attempt::state_machine::AttemptEvent;
use crate::context::HostContext;
use crate::hooks::HookJob;
use crate::users::TaskUser;
use crate::users::output_files::as_user;
use actix::Context;
use lote_types::model::{AttemptOutcome, InaccessibleResource, RestartCause, SetupFailure};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// How long a file server may take to show the task's folder.
const FOLDER_CHECK_TIMEOUT: Duration = Duration::from_secs(60);
/// The exit code that shells use for a program that cannot be executed.
pub(super) const CANNOT_RUN: i32 = 126;

impl AttemptSubject {
    /// The job to name to the hooks. They run for attempts that take a slot, and so once on each
    /// machine of a task.
    pub(super) fn hook_job(&self) -> Option<HookJob> {
        let AttemptSubject::Task(work) = self else { return None };
        (work.launch.slots > 0).then(|| self.assignment().map(HookJob::from).unwrap_or_default())
    }

    pub(super) fn needed_folder(&self) -> Option<&String> {
        self.assignment()?.needed_folder.as_ref()
    }
}

impl AttemptActor {
    pub(super) fn admit(&mut self, ctx: &mut Context<Self>) {
        let AttemptSubject::Task(work) = &self.plan.subject else { return };
        let Some(job) = self.plan.subject.hook_job() else { return };

        let host = Arc::clone(&self.host);
        let key = self.plan.key();
        let task = work.owner();
        let folder = self.plan.subject.needed_folder().cloned().zip(self.plan.user.clone().ok());

        let checks = async move {
            let reject = |cause| Err(AttemptOutcome::Interrupted { exit_code: None, cause });
            if !host.hooks.is_healthy().await {
                return reject(RestartCause::NodeFault);
            }
            if !host.hooks.run_prolog(key, task, &job).await {
                return reject(RestartCause::PrologFailed);
            }
            match folder {
                Some((folder, user)) => check_folder(&host, &folder, user).await,
                None => Ok(()),
            }
        };

        let to_event = |checked| match checked {
            Ok(()) => AttemptEvent::Prepared(Ok(())),
            Err(outcome) => AttemptEvent::Refused(outcome),
        };
        self.cancellable = Some(self.spawn_step(async { Ok(checks.await) }, to_event, ctx));
    }

    pub(super) fn record_admission(&mut self) {
        self.started = self.host.clock.now();
        self.needs_epilog = self.host.hooks.has_epilog();
    }

    pub(super) fn report_start(&self) {
        if let AttemptName::Task(attempt) = self.plan.name {
            #[expect(clippy::disallowed_methods, reason = "one for each attempt")]
            self.parent.progress.do_send(AttemptProgress::Began(attempt, self.started));
        }
    }

    pub(super) fn adopt_epilog(&mut self) {
        self.needs_epilog = self
            .plan
            .subject
            .hook_job()
            .is_some_and(|job| self.host.hooks.adopt(&self.plan.key(), &job));
    }

    /// Returns the run of the epilog, if the attempt needs one. After an unfinished prolog it may
    /// fail, as it may find nothing to undo.
    pub(super) fn epilog(&self) -> Option<impl Future<Output = ()> + use<>> {
        let is_admitted = !self.machine.lacks_admission();
        let is_due = self.needs_epilog
            || (!is_admitted && self.host.hooks.is_epilog_pending(&self.plan.key()));
        if !is_due {
            return None;
        }

        let hooks = Arc::clone(&self.host.hooks);
        let key = self.plan.key();
        let job = self.plan.subject.hook_job()?;
        Some(async move { hooks.run_epilog(&key, &job, is_admitted).await })
    }
}

/// Checks that the task's user can enter the folder on this machine.
async fn check_folder(
    host: &HostContext,
    folder: &str,
    user: Option<TaskUser>,
) -> Result<(), AttemptOutcome> {
    let name = user.as_ref().map_or(&host.user, |user| &user.name).clone();
    // Looking up `.` takes the same rights as entering the folder.
    let inside = Path::new(folder).join(".");
    let probe = tokio::task::spawn_blocking(move || as_user(user.as_ref(), || inside.metadata()));
    let cause = match tokio::time::timeout(FOLDER_CHECK_TIMEOUT, probe).await {
        Ok(Ok(Ok(_))) => {
            host.known_folders.add(folder);
            return Ok(());
        }
        Ok(Ok(Err(error))) => error.to_string(),
        Ok(Err(fault)) => fault.to_string(),
        Err(_) => "its file system is not responding".to_owned(),
    };

    let reason =
        format!("this task runs as {name} on {}, who cannot enter {folder}: {cause}", host.name);
    let lack = if host.known_folders.contains(folder) {
        InaccessibleResource::KnownFolder
    } else {
        InaccessibleResource::Path
    };
    Err(AttemptOutcome::SetupFailed(Box::new(SetupFailure {
        exit_code: CANNOT_RUN,
        upload: None,
        reason,
        lack,
    })))
}

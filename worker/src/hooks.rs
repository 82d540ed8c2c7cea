//! The operator's commands on a worker: the health check, and the prolog and epilog of tasks. The
//! leader hears of each failure, and decides about drains.
//!
//! A worker that starts first runs the epilogs of lost attempts, then the health check. Its nodes
//! become ready only after that.
//!
//! Hooks run as the worker's user, often root. So they get the worker's environment, never the
//! job's, which the job's owner controls.

mod pending_epilogs;

use crate::session::outbox::HostOutbox;
use futures::future::join_all;
use lote_shared::hook;
use lote_types::model::{Assignment, HookReport, TASK_HOOK_TIMEOUT_MS, TaskKey};
use lote_types::protocol::host::HostMessage;
use pending_epilogs::PendingEpilogs;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, watch};

const HEALTH_CHECK_INTERVAL: Duration = Duration::from_secs(60);
const HEALTH_CHECK_TIMEOUT: Duration = Duration::from_secs(60);
const TASK_HOOK_TIMEOUT: Duration = Duration::from_millis(TASK_HOOK_TIMEOUT_MS);
/// How many health checks in a row must pass to end a drain.
const PASSES_TO_RECOVER: u32 = 3;

/// The operator's hooks, each an optional shell command.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Hooks {
    pub health_check: Option<String>,
    /// The pause between two health checks; `None`: one minute.
    pub health_check_every: Option<Duration>,
    pub prolog: Option<String>,
    pub epilog: Option<String>,
    /// Reboots the machine. There is no default, so only a worker that was given this command can
    /// do so.
    pub reboot: Option<String>,
}

/// What a prolog or epilog is told about its job.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct HookJob {
    number: u32,
    owner: String,
}

impl HookJob {
    fn variables(&self) -> [(&'static str, String); 2] {
        [("LOTE_JOB_NUMBER", self.number.to_string()), ("LOTE_JOB_OWNER", self.owner.clone())]
    }
}

impl From<&Assignment> for HookJob {
    fn from(task: &Assignment) -> HookJob {
        let owner = task.owner.as_ref().map(|owner| owner.name.clone());
        HookJob { number: task.job, owner: owner.unwrap_or_default() }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum HealthCheckState {
    /// The first check has not ended.
    Unknown,
    Good,
    Bad,
}

/// Runs a worker's hooks, and reports their results to the leader.
#[derive(Debug)]
pub struct HookRunner {
    hooks: Hooks,
    outgoing: HostOutbox,
    pending_epilogs: PendingEpilogs,
    /// Whether `pending_epilogs` covers the attempts that the previous worker started.
    knows_earlier_epilogs: bool,
    health: watch::Sender<HealthCheckState>,
    /// How many health checks in a row have passed. Locked while a check runs.
    consecutive_passes: Mutex<u32>,
}

impl HookRunner {
    pub(crate) fn new(hooks: Hooks, data_dir: &Path, outgoing: HostOutbox) -> HookRunner {
        let pending_epilogs = PendingEpilogs::new(data_dir);
        if hooks.epilog.is_none() {
            pending_epilogs.discard();
        }
        let knows_earlier_epilogs = hooks.epilog.is_some() && pending_epilogs.create();
        HookRunner {
            hooks,
            outgoing,
            pending_epilogs,
            knows_earlier_epilogs,
            health: watch::Sender::new(HealthCheckState::Unknown),
            consecutive_passes: Mutex::new(0),
        }
    }

    /// Runs the epilogs of lost attempts, and then the health checks. `adopted` has the keys of the
    /// attempts that the keeper still has.
    pub(crate) async fn run(self: Arc<Self>, adopted: BTreeSet<String>) {
        let lost = self.pending_epilogs.attempts().filter(|attempt| !adopted.contains(attempt));
        join_all(lost.map(|attempt| self.run_lost_epilog(attempt))).await;

        self.run_health_check().await;
        while self.hooks.health_check.is_some() {
            tokio::time::sleep(self.hooks.health_check_every.unwrap_or(HEALTH_CHECK_INTERVAL))
                .await;
            self.run_health_check().await;
        }
    }

    async fn run_lost_epilog(&self, attempt: String) {
        match self.pending_epilogs.read_job(&attempt) {
            Ok(job) => self.run_epilog(&attempt, &job, true).await,
            Err(error) => {
                tracing::warn!(
                    attempt,
                    %error,
                    "skipped the epilog of a lost task, whose record cannot be read"
                );
                self.pending_epilogs.remove(&attempt);
            }
        }
    }

    /// Runs the health check, if there is one. A caller that finds a check running waits for that
    /// one.
    async fn run_health_check(&self) {
        let Ok(mut passes) = self.consecutive_passes.try_lock() else {
            drop(self.consecutive_passes.lock().await);
            return;
        };

        if let Some(command) = &self.hooks.health_check
            && let Err(failure) = hook::run(command, &[], HEALTH_CHECK_TIMEOUT).await
        {
            *passes = 0;
            self.report(HookReport::Unhealthy { reason: format!("its health check {failure}") });
            self.health.send_replace(HealthCheckState::Bad);
            return;
        }

        *passes = passes.saturating_add(1);
        self.health.send_replace(HealthCheckState::Good);
        // Report every time: only the leader knows whether an earlier worker's check drained the
        // machine.
        if *passes >= PASSES_TO_RECOVER {
            self.report(HookReport::Healthy);
        }
    }

    fn report(&self, report: HookReport) {
        if let Some(reason) = report.failure() {
            tracing::error!(reason, "a hook script failed on this machine");
        }
        self.outgoing.push(HostMessage::Hook(report));
    }

    /// Waits until the lost attempts' epilogs and the first health check have ended.
    pub(crate) async fn wait_until_started(&self) {
        // Cannot fail: `self` has the sender.
        let _ =
            self.health.subscribe().wait_for(|health| *health != HealthCheckState::Unknown).await;
    }

    /// Whether a new task has to wait for [`HookRunner::is_healthy`] and
    /// [`HookRunner::run_prolog`].
    pub(crate) fn delays_tasks(&self) -> bool {
        self.has_task_hooks() || *self.health.borrow() != HealthCheckState::Good
    }

    pub(crate) fn has_task_hooks(&self) -> bool {
        self.hooks.prolog.is_some() || self.has_epilog()
    }

    pub(crate) fn has_epilog(&self) -> bool {
        self.hooks.epilog.is_some()
    }

    /// Whether a task may start. A failed check is repeated first, because an operator may have
    /// repaired and resumed the machine since.
    pub(crate) async fn is_healthy(&self) -> bool {
        if *self.health.borrow() != HealthCheckState::Good {
            self.run_health_check().await;
        }
        *self.health.borrow() == HealthCheckState::Good
    }

    /// Runs the prolog, if there is one, and returns whether it passed. The attempt needs its
    /// epilog from now on.
    pub(crate) async fn run_prolog(&self, attempt: String, task: TaskKey, job: &HookJob) -> bool {
        if self.has_epilog() {
            let pending_epilogs = self.pending_epilogs.clone();
            let job = job.clone();
            let _ = crate::spans::spawn_blocking(move || pending_epilogs.add(&attempt, &job)).await;
        }

        let Some(command) = &self.hooks.prolog else { return true };
        let Err(failure) = hook::run(command, &job.variables(), TASK_HOOK_TIMEOUT).await else {
            return true;
        };
        self.report(HookReport::PrologFailed { task, reason: format!("its prolog {failure}") });
        false
    }

    /// Takes over an attempt of the previous worker, and returns whether its epilog has yet to run.
    pub(crate) fn adopt(&self, attempt: &str, job: &HookJob) -> bool {
        if self.has_epilog() && !self.knows_earlier_epilogs {
            self.pending_epilogs.add(attempt, job);
            return true;
        }
        self.is_epilog_pending(attempt)
    }

    pub(crate) fn is_epilog_pending(&self, attempt: &str) -> bool {
        self.has_epilog() && self.pending_epilogs.contains(attempt)
    }

    /// Runs the epilog, if there is one. A failure drains the machine only if the epilog
    /// `must_pass`.
    pub(crate) async fn run_epilog(&self, attempt: &str, job: &HookJob, must_pass: bool) {
        let Some(command) = &self.hooks.epilog else { return };
        if let Err(failure) = hook::run(command, &job.variables(), TASK_HOOK_TIMEOUT).await {
            let reason = format!("its epilog {failure}");
            tracing::error!(reason, job = job.number, "a hook script failed on this machine");
            if must_pass {
                self.outgoing.push(HostMessage::Failed { reason });
            }
        }
        self.pending_epilogs.remove(attempt);
    }
}

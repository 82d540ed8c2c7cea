//! The start task of a node (`pools-and-nodes.md` §9.3): its runs, its retries with back-off, and
//! the status reported for it.

use crate::attempt::mounts;
use lote_types::model::pools::node_system::SystemObstacle;
use lote_types::model::{
    AttemptOutcome, FailureInfo, StartTaskInfo, StartTaskState, TaskResult, Timestamp, may_retry,
};
use lote_types::parse::shell;
use lote_types::protocol::host::NodeGrant;
use lote_types::spec::StartTask;

const BACK_OFF_FIRST_MS: u64 = 1_000;
const BACK_OFF_MAX_MS: u64 = 60_000;

/// The decision after a run of the start task has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartTaskVerdict {
    Succeeded,
    Failed,
    /// Run again after `delay_ms`.
    Again {
        delay_ms: u64,
    },
    /// Run again once no other start task runs as root on the machine.
    AgainAlone,
}

/// Whether root's rights may explain why a run has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RootAccess {
    Unremarkable,
    /// The task asked for an administrator, and ran as an ordinary user.
    Withheld,
    /// The task ran as the machine's root at the same time as another start task.
    Contended,
}

/// The one extra run that a start task gets after it has collided with another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SoloRun {
    Unused,
    Awaited,
    Used,
}

#[derive(Debug)]
pub struct StartTaskProgress {
    pub task: StartTask,
    pub info: StartTaskInfo,
    /// Counts all runs, whatever caused them, so that each run has its own key.
    pub run: u32,
    pub active: bool,
    pub(crate) root_access: RootAccess,
    pub(crate) solo_run: SoloRun,
    /// The hint for a failure, if the node has files from before a restart.
    old_files_hint: Option<String>,
}

impl StartTaskProgress {
    pub fn new(task: StartTask, now: Timestamp) -> StartTaskProgress {
        let info = StartTaskInfo {
            state: StartTaskState::Running,
            start_time: now,
            end_time: None,
            exit_code: None,
            failure: None,
            retry_count: 0,
            last_retry_time: None,
            result: None,
        };
        StartTaskProgress {
            task,
            info,
            run: 0,
            active: false,
            root_access: RootAccess::Unremarkable,
            solo_run: SoloRun::Unused,
            old_files_hint: None,
        }
    }

    /// The start task of a node that has restarted with its files, after `runs` earlier runs.
    pub(crate) fn after_restart(
        grant: &NodeGrant,
        runs: u32,
        now: Timestamp,
    ) -> Option<StartTaskProgress> {
        let mut progress = StartTaskProgress::new(grant.start_task.clone()?, now);
        progress.run = runs;
        progress.old_files_hint = Some(format!(
            "The node has restarted with its old files. If they are the cause, run `lote node \
             reimage {} {}`, which deletes all files on the node, including its tasks' logs",
            grant.pool_id, grant.node_id
        ));
        Some(progress)
    }

    /// Records the start of a run and returns its number.
    pub fn begin(&mut self, now: Timestamp) -> u32 {
        if self.awaits_solo_run() {
            self.solo_run = SoloRun::Used;
        }

        self.run += 1;
        self.active = true;
        self.info.state = StartTaskState::Running;
        self.info.start_time = now;
        self.info.end_time = None;
        self.info.exit_code = None;
        self.info.failure = None;
        self.info.result = None;
        self.run
    }

    /// Records the end of a run. `None` if the worker itself ended the run and nothing follows.
    pub fn end(&mut self, now: Timestamp, outcome: AttemptOutcome) -> Option<StartTaskVerdict> {
        self.active = false;
        let (exit_code, failure) = match outcome {
            AttemptOutcome::Exited { exit_code: 0, .. } => (Some(0), None),
            AttemptOutcome::Exited { exit_code, .. } => {
                if self.root_access == RootAccess::Contended && self.solo_run == SoloRun::Unused {
                    self.solo_run = SoloRun::Awaited;
                    return Some(StartTaskVerdict::AgainAlone);
                }
                if may_retry(self.task.max_retry_count, self.info.retry_count) {
                    let delay_ms = back_off_ms(self.info.retry_count);
                    self.info.retry_count += 1;
                    self.info.last_retry_time = Some(now);
                    self.info.exit_code = Some(exit_code);
                    return Some(StartTaskVerdict::Again { delay_ms });
                }

                (Some(exit_code), Some(self.exit_failure(exit_code)))
            }
            // Failures that occur before the command starts are never retried.
            AttemptOutcome::NotStarted(failure) => (None, Some(*failure)),
            // Not the task's fault: run it again without counting a retry. While the host has no
            // lease, the keeper refuses each new run, which is an interruption too.
            AttemptOutcome::Lost { .. } | AttemptOutcome::Interrupted { .. } => {
                return Some(StartTaskVerdict::Again { delay_ms: BACK_OFF_FIRST_MS });
            }
            // `SetupFailed` cannot occur here, because a start task has no setup steps.
            AttemptOutcome::SetupFailed(_)
            | AttemptOutcome::Killed { .. }
            | AttemptOutcome::WallClock { .. }
            | AttemptOutcome::OverMemory { .. } => return None,
        };

        let result = if failure.is_none() { TaskResult::Success } else { TaskResult::Failure };
        self.info.state = StartTaskState::Completed;
        self.info.end_time = Some(now);
        self.info.exit_code = exit_code;
        self.info.failure = failure;
        self.info.result = Some(result);
        Some(if result == TaskResult::Success {
            StartTaskVerdict::Succeeded
        } else {
            StartTaskVerdict::Failed
        })
    }

    fn exit_failure(&self, exit_code: i32) -> FailureInfo {
        let root_hint = (self.root_access == RootAccess::Withheld)
            .then(|| withheld_root_hint(self.task.system_obstacle.as_deref()));
        let hints: Vec<String> = self.old_files_hint.clone().into_iter().chain(root_hint).collect();

        let failure = FailureInfo::exit_code(exit_code);
        if hints.is_empty() { failure } else { failure.with(FailureInfo::HINT, hints.join(". ")) }
    }

    /// Whether the node must refuse tasks until the start task succeeds: if `wait_for_success` is
    /// set, or if a mount failed (tasks would then write their results outside the mounted share).
    pub(crate) fn bars_tasks(&self) -> bool {
        let lacks_mount = |failure: &FailureInfo| failure.code == mounts::FAILURE_CODE;
        self.task.wait_for_success || self.info.failure.as_ref().is_some_and(lacks_mount)
    }

    pub(crate) fn awaits_solo_run(&self) -> bool {
        self.solo_run == SoloRun::Awaited
    }

    pub fn is_completed(&self) -> bool {
        self.info.state == StartTaskState::Completed
    }
}

fn back_off_ms(retries: u32) -> u64 {
    BACK_OFF_FIRST_MS.checked_shl(retries.min(16)).unwrap_or(BACK_OFF_MAX_MS).min(BACK_OFF_MAX_MS)
}

/// A start task is root only in a node's own system, so the remedy depends on why the node has none.
fn withheld_root_hint(obstacle: Option<&SystemObstacle>) -> String {
    const RESTART: &str = "restart `lote up` or `lote worker` with";
    let remedy = match obstacle {
        None => format!(
            "To let it install software on Ubuntu or Debian, {RESTART} `--node-image auto`, and \
             reimage the node"
        ),
        Some(SystemObstacle::NotOffered(system)) => format!(
            "The worker offers no image for the pool's system; {RESTART} `--node-image {}`, and \
             reimage the node",
            shell::quote_on_one_line(&[format!("{system}=IMAGE")])
        ),
        Some(SystemObstacle::OlderNode) => {
            "The node is older than its worker's image for the pool's system; reimage the node"
                .to_owned()
        }
        Some(SystemObstacle::NotRequested) => {
            "The pool uses its machines' own systems; to install software, create it with `--os`"
                .to_owned()
        }
        Some(SystemObstacle::ContainerPool) => {
            "The nodes of a pool with a `containerConfiguration` get no system of their own; \
             install the software in the tasks' image, or remove that configuration"
                .to_owned()
        }
    };
    format!(
        "This start task asked for an administrator, but did not run as root. {remedy} (see `lote \
         docs node-systems`)"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::model::{RestartCause, UserIdentity};

    #[test]
    fn a_node_without_its_mount_takes_no_tasks_even_if_these_need_not_wait() {
        let task = StartTask {
            command_line: "true".to_owned(),
            container: None,
            resource_files: Vec::new(),
            environment: Vec::new(),
            user_identity: UserIdentity::default(),
            has_shared_on_path: false,
            max_retry_count: 0,
            wait_for_success: false,
            azure_route: None,
            system: None,
            system_obstacle: None,
        };
        for (code, bars) in [("BlobNotFound", false), (mounts::FAILURE_CODE, true)] {
            let mut start = StartTaskProgress::new(task.clone(), Timestamp(0));
            start.begin(Timestamp(0));
            assert!(!start.bars_tasks());
            let outcome = AttemptOutcome::NotStarted(FailureInfo::user(code, "").into());
            assert_eq!(
                (start.end(Timestamp(1), outcome), start.bars_tasks()),
                (Some(StartTaskVerdict::Failed), bars)
            );
        }
    }

    #[test]
    fn a_collision_gives_one_more_run_and_counts_no_retry() {
        let mut start = StartTaskProgress::new(StartTask::default(), Timestamp(0));
        start.root_access = RootAccess::Contended;

        for expected in [StartTaskVerdict::AgainAlone, StartTaskVerdict::Failed] {
            start.begin(Timestamp(0));
            let outcome = AttemptOutcome::Exited { exit_code: 100, upload: None };
            assert_eq!(start.end(Timestamp(1), outcome), Some(expected));
            assert_eq!(start.info.retry_count, 0);
        }
    }

    #[test]
    fn a_run_that_the_lease_ended_is_repeated_and_counts_no_retry() {
        let mut start = StartTaskProgress::new(StartTask::default(), Timestamp(0));
        start.begin(Timestamp(0));

        let cause = RestartCause::LeaseExpired;
        let verdict =
            start.end(Timestamp(1), AttemptOutcome::Interrupted { exit_code: None, cause });
        assert_eq!(verdict, Some(StartTaskVerdict::Again { delay_ms: 1_000 }));
        assert_eq!(start.info.retry_count, 0);
    }

    #[test]
    fn the_back_off_doubles_to_a_minute() {
        let delays: Vec<u64> = [0, 1, 2, 5, 6, 7, 40, u32::MAX].map(back_off_ms).to_vec();
        assert_eq!(delays, [1_000, 2_000, 4_000, 32_000, 60_000, 60_000, 60_000, 60_000]);
    }
}

//! Decides an attempt's outcome from the way in which its process has ended.

use super::{AttemptEffect, AttemptMachine, AttemptSettings};
use lote_keeper::protocol::wire::{ExitCause, LEASE_OVER, SpawnError};
use lote_types::model::{AttemptOutcome, FailureInfo, RestartCause, UploadCondition};

/// The exit code that shells report after SIGKILL.
const SIGKILL_EXIT_CODE: i32 = 128 + 9;

/// How the process ended, or why it never started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProcessEnd {
    Exited {
        exit_code: i32,
        cause: ExitCause,
        survivors: u32,
    },
    NotSpawned {
        error: SpawnError,
        message: String,
    },
    /// The command has succeeded, but a background process was stopped in the middle of its work.
    Unfinished {
        failure: FailureInfo,
        survivors: u32,
    },
    /// A step before the process has failed.
    NotPrepared(FailureInfo),
    /// The attempt failed because files other than its own filled the disk.
    NoRoom {
        why: String,
        survivors: u32,
    },
    /// The process was killed by the end of its tracer, and has to run again.
    Disturbed {
        why: String,
        survivors: u32,
    },
    /// The task's container could not be created.
    NoContainer(FailureInfo),
    /// The keeper died, and the process with it.
    KeeperLost,
    /// The process was ended because the machine shuts down.
    ShutDown {
        exit_code: i32,
        survivors: u32,
    },
}

impl ProcessEnd {
    /// Interprets an exit that the keeper reports. The keeper's frozen protocol has no cause for a
    /// shutdown.
    pub fn from_exit(
        exit_code: i32,
        cause: ExitCause,
        survivors: u32,
        is_shutting_down: bool,
    ) -> ProcessEnd {
        if is_shutting_down && cause == ExitCause::Asked {
            return ProcessEnd::ShutDown { exit_code, survivors };
        }
        ProcessEnd::Exited { exit_code, cause, survivors }
    }

    /// Whether the attempt's files may show a cause that is not known yet.
    pub fn needs_diagnosis(&self) -> bool {
        !matches!(
            self,
            ProcessEnd::Exited { exit_code: 0, cause: ExitCause::Itself, .. }
                | ProcessEnd::KeeperLost
        )
    }
}

impl AttemptMachine {
    pub(super) fn on_process_end(&mut self, now_ms: u64, end: ProcessEnd) -> Vec<AttemptEffect> {
        match end {
            ProcessEnd::Exited { exit_code: 0, cause: ExitCause::Itself, survivors }
                if self.settings.keeps_success =>
            {
                self.keep_success(now_ms, survivors)
            }
            ProcessEnd::Exited { exit_code, cause, survivors } => {
                self.on_exit(now_ms, exit_code, cause, survivors)
            }
            ProcessEnd::ShutDown { exit_code, survivors } => {
                self.finish(EndReason::ShutDown.outcome(Some(exit_code)), survivors)
            }
            ProcessEnd::Unfinished { failure, survivors } => {
                let outcome = match self.end_reason {
                    None | Some(EndReason::WallClock) => {
                        ProcessResult::Exited(0).outcome(Some(failure))
                    }
                    // The process might have finished if it had got its whole time.
                    Some(reason) => reason.outcome(Some(0)),
                };
                self.finish(outcome, survivors)
            }
            ProcessEnd::NoRoom { why, survivors } | ProcessEnd::Disturbed { why, survivors } => {
                let outcome = match self.end_reason {
                    None | Some(EndReason::FillsDisk) => lost(why),
                    Some(reason) => reason.outcome(None),
                };
                self.finish(outcome, survivors)
            }
            ProcessEnd::NotSpawned { error, message } => {
                self.finish(self.outcome_of_spawn_error(error, message), 0)
            }
            ProcessEnd::NotPrepared(failure) | ProcessEnd::NoContainer(failure) => {
                self.finish(self.outcome_without_process(failure), 0)
            }
            ProcessEnd::KeeperLost => {
                let why = "the task supervisor (keeper) on the task's machine exited unexpectedly";
                self.finish(lost(why), 0)
            }
        }
    }

    fn outcome_of_spawn_error(&self, error: SpawnError, message: String) -> AttemptOutcome {
        let code = match error {
            _ if self.end_reason == Some(EndReason::ShutDown) => {
                return EndReason::ShutDown.outcome(None);
            }
            SpawnError::Refused if message == LEASE_OVER => {
                return interrupted(None, RestartCause::LeaseExpired);
            }
            SpawnError::Refused => return lost(message),
            SpawnError::NotFound => "CommandProgramNotFound",
            SpawnError::Launch => "CommandLaunchFailed",
        };
        self.outcome_without_process(FailureInfo::user(code, message))
    }

    /// A pending request to end the attempt takes precedence over the failure.
    fn outcome_without_process(&self, failure: FailureInfo) -> AttemptOutcome {
        match self.end_reason {
            Some(reason) => reason.outcome(None),
            None => AttemptOutcome::NotStarted(failure.into()),
        }
    }

    fn on_exit(
        &mut self,
        now_ms: u64,
        exit_code: i32,
        cause: ExitCause,
        survivors: u32,
    ) -> Vec<AttemptEffect> {
        let end_reason = match (cause, self.end_reason) {
            // The request came from the previous worker process.
            (ExitCause::Asked, None) if self.settings.is_subtask => Some(EndReason::Killed),
            // The previous worker process was enforcing the time limit when it stopped.
            (ExitCause::Asked, None) if self.is_over_time(now_ms) => Some(EndReason::WallClock),
            // The subtask had died before the request to end it arrived.
            (_, Some(EndReason::Killed))
                if self.settings.is_subtask && cause != ExitCause::Asked =>
            {
                None
            }
            (_, end_reason) => end_reason,
        };

        let result = match (cause, end_reason) {
            (_, Some(end_reason @ (EndReason::Killed | EndReason::HostStopping)))
            | (ExitCause::Asked, Some(end_reason @ EndReason::ShutDown)) => {
                return self.finish(end_reason.outcome(Some(exit_code)), survivors);
            }
            // Count this as a timeout: without a worker, the keeper enforces the time limit of
            // attempts that outlive the lease.
            (ExitCause::Deadline, _)
                if self.settings.outlives_lease && self.is_over_time(now_ms) =>
            {
                ProcessResult::WallClock(exit_code)
            }
            // The host was out of contact for longer than its lease, which does not count as a
            // fault of the node.
            (ExitCause::Deadline, _) => {
                return self
                    .finish(interrupted(Some(exit_code), RestartCause::LeaseExpired), survivors);
            }
            (ExitCause::Asked, Some(EndReason::WallClock)) => ProcessResult::WallClock(exit_code),
            (ExitCause::Asked, Some(EndReason::FillsDisk)) => {
                ProcessResult::Exited(SIGKILL_EXIT_CODE)
            }
            // The keeper of a release was stopped; it announces no shutdown.
            (ExitCause::Asked, None) => {
                return self.finish(
                    lost("the task supervisor (keeper) on the task's machine was stopped"),
                    survivors,
                );
            }
            (ExitCause::Memory { used_mib, limit_mib }, _) => {
                ProcessResult::OverMemory { used_mib, limit_mib }
            }
            // The process exited on its own, perhaps just as its time ran out.
            (ExitCause::Itself, _) => ProcessResult::Exited(exit_code),
        };

        self.begin_upload(now_ms, result, survivors)
    }
}

/// Why the attempt is being ended from outside.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EndReason {
    Killed,
    WallClock,
    HostStopping,
    ShutDown,
    FillsDisk,
}

impl EndReason {
    pub(super) fn outcome(self, exit_code: Option<i32>) -> AttemptOutcome {
        match self {
            EndReason::Killed => AttemptOutcome::Killed { exit_code },
            EndReason::WallClock => AttemptOutcome::WallClock { exit_code },
            EndReason::HostStopping => interrupted(exit_code, RestartCause::WorkerStopped),
            EndReason::ShutDown => interrupted(exit_code, RestartCause::HostRestarted),
            EndReason::FillsDisk => ProcessResult::Exited(SIGKILL_EXIT_CODE).outcome(None),
        }
    }
}

/// The result to report once the uploads are done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ProcessResult {
    Exited(i32),
    WallClock(i32),
    OverMemory { used_mib: u64, limit_mib: u64 },
}

impl ProcessResult {
    pub(super) fn exit_code(self) -> i32 {
        match self {
            ProcessResult::Exited(exit_code) | ProcessResult::WallClock(exit_code) => exit_code,
            ProcessResult::OverMemory { .. } => SIGKILL_EXIT_CODE,
        }
    }

    pub(super) fn outcome(self, upload_failure: Option<FailureInfo>) -> AttemptOutcome {
        let exit_code = self.exit_code();
        match self {
            ProcessResult::Exited(_) => {
                AttemptOutcome::Exited { exit_code, upload: upload_failure.map(Box::new) }
            }
            ProcessResult::WallClock(_) => AttemptOutcome::WallClock { exit_code: Some(exit_code) },
            ProcessResult::OverMemory { used_mib, limit_mib } => {
                AttemptOutcome::OverMemory { exit_code, used_mib, limit_mib }
            }
        }
    }

    /// Returns the output files whose upload condition holds. Only the final attempt uploads.
    pub(super) fn due_uploads(self, settings: &AttemptSettings) -> Vec<usize> {
        let success = self == ProcessResult::Exited(0);
        let is_final = match self {
            ProcessResult::WallClock(_) => true,
            ProcessResult::OverMemory { .. } => {
                settings.last_try && !settings.has_more_memory_to_come
            }
            ProcessResult::Exited(_) => success || settings.last_try,
        };

        let is_due = |condition: &UploadCondition| match condition {
            UploadCondition::TaskSuccess => success,
            UploadCondition::TaskFailure => !success,
            UploadCondition::TaskCompletion => true,
        };

        let conditions = settings.uploads.iter().enumerate();
        conditions
            .filter(|(_, condition)| is_final && is_due(condition))
            .map(|(index, _)| index)
            .collect()
    }
}

pub(super) fn interrupted(exit_code: Option<i32>, cause: RestartCause) -> AttemptOutcome {
    AttemptOutcome::Interrupted { exit_code, cause }
}

pub(super) fn lost(reason: impl Into<String>) -> AttemptOutcome {
    AttemptOutcome::Lost { reason: reason.into() }
}

//! The life of one attempt on a node, as a pure state machine (`task-execution.md` §2, §7–§10).
//!
//! ```text
//! Preparing ─► Fetching ─► Running ─► Uploading ─► Done
//!     │            │          │           │
//!     └────────────┴──────────┴───────────┴──► Done   (failure, kill, wall clock, host stopping)
//! ```
//!
//! An attempt that has to wait for a prolog or a check of its machine begins one step earlier, in
//! `Admitting`.
//!
//! The machine decides the next phase and the outcome. [`step_machine`](super::step_machine) adds
//! the preparations and checks around its effects, and the [`actor`](super::actor) carries them
//! out. Times are milliseconds of the host's boot clock. Nothing here survives a crash of the
//! worker; the keeper holds the process and the attempt's saved data, and [`AttemptMachine::adopt`]
//! starts again from these.

use super::stall::Stall;
use lote_keeper::protocol::wire::{ExitCause, LEASE_OVER, SpawnError};
use lote_types::model::{AttemptOutcome, FailureInfo, RestartCause, UploadCondition};
use lote_types::protocol::host::KillReason;
use smallvec::{SmallVec, smallvec};

/// The exit code that shells report after SIGKILL.
const SIGKILL_EXIT_CODE: i32 = 128 + 9;

/// The task settings that the state machine needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttemptSettings {
    /// Whether the attempt needs the step that fetches files. That step also prepares a snapshot
    /// and a proxy.
    pub has_resource_files: bool,
    /// The upload condition of each output file, in the order of the files.
    pub uploads: Vec<UploadCondition>,
    /// The attempt's time limit; `None` = no limit.
    pub wall_clock_ms: Option<u64>,
    /// Whether the task has no retry left, so that a non-zero exit code is final.
    pub last_try: bool,
    /// Whether the task restarts with a higher memory limit if it exceeds this one.
    pub has_more_memory_to_come: bool,
    /// The time between SIGTERM and SIGKILL.
    pub grace_ms: u64,
    /// How long before its time limit the process gets a warning signal.
    pub warn_before_ms: Option<u64>,
    /// Whether the process also gets the warning signal before a requeue.
    pub warns_of_requeue: bool,
    /// Whether the attempt keeps running after the host's lease expires.
    pub outlives_lease: bool,
    /// Whether the attempt is one node's part of a multi-node task. Its outcome `Killed` confirms
    /// that it lived until it was asked to end.
    pub is_subtask: bool,
}

impl AttemptSettings {
    /// Whether the process gets its warning signal before it is ended for this reason.
    fn warns_of(&self, reason: KillReason) -> bool {
        match reason {
            KillReason::Requeued => self.warns_of_requeue,
            KillReason::Idle => self.warn_before_ms.is_some(),
            KillReason::Fenced | KillReason::Ended => false,
        }
    }
}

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
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AttemptEvent {
    /// The directories exist and are empty.
    Prepared(Result<(), FailureInfo>),
    /// The prolog and the checks of the machine have passed, or the attempt ends with this outcome.
    /// The check of its fetched inputs can still end it in that way.
    Admitted(Result<(), AttemptOutcome>),
    /// All resource files are downloaded.
    Fetched(Result<(), FailureInfo>),
    Process(ProcessEnd),
    /// The coordination command returned 0. Its background processes keep running, and only the
    /// task's own time limit applies.
    Coordinated,
    /// All uploads were tried; holds the first failure, if any.
    Uploaded(Option<FailureInfo>),
    Kill(KillReason),
    WallClock {
        wall_clock_ms: Option<u64>,
    },
    /// Updates whether a non-zero exit code is final.
    LastTry(bool),
    /// The worker is shutting down. The task runs again elsewhere without using up a retry, unless
    /// only its uploads are left.
    HostStopping {
        grace_ms: u64,
    },
    /// The machine shuts down. A running process gets its own grace period, and a finished one may
    /// still upload its files.
    ShutDown,
    /// The attempt failed because files other than its own filled the disk.
    NoRoom {
        why: String,
        survivors: u32,
    },
    /// The attempt's own files are about to fill the disk, so it is killed and fails.
    FillsDisk,
    /// Time passed.
    Tick,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AttemptEffect {
    Prepare,
    Fetch,
    /// Cancel the running prolog, download or upload, and discard its result.
    CancelTransfer,
    Launch,
    /// End the process tree; answered by [`AttemptEvent::Process`].
    EndProcess {
        grace_ms: u64,
    },
    /// Send the signal that warns the process that it will soon be ended.
    Warn,
    /// Upload these output files (indices); answered by [`AttemptEvent::Uploaded`].
    Upload(Vec<usize>),
    /// Report that the coordination command returned 0.
    Coordinated,
    /// Report the attempt's outcome. No effect follows.
    Finish {
        outcome: AttemptOutcome,
        survivors: u32,
    },
}

/// The effects of one input; at most two.
pub type AttemptEffects = SmallVec<[AttemptEffect; 2]>;

/// Why the attempt is being ended from outside.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EndReason {
    Killed,
    WallClock,
    HostStopping,
    ShutDown,
    FillsDisk,
}

/// The result to report once the uploads are done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProcessResult {
    Exited(i32),
    WallClock(Option<i32>),
    OverMemory { used_mib: u64, limit_mib: u64 },
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum AttemptPhase {
    Admitting,
    Preparing,
    Fetching,
    Running,
    Uploading { result: ProcessResult, survivors: u32 },
    Done,
}

/// How long time limits are suspended after a restart of the worker.
const LIMIT_SUSPENSION_MS: u64 = 10_000;
/// The maximum time between the warning and a requeue; short because another job waits for the
/// resources.
const REQUEUE_WARNING_MAX_MS: u64 = 20_000;

#[derive(Debug)]
pub struct AttemptMachine {
    settings: AttemptSettings,
    started_ms: u64,
    phase: AttemptPhase,
    end_reason: Option<EndReason>,
    coordinated: bool,
    /// Whether the warning signal was sent. A worker restart resets this flag, because warning
    /// twice is better than not warning.
    is_warned: bool,
    /// The time limit is not enforced before this time.
    limit_suspended_until_ms: u64,
    /// When to end the process, which has been warned of a requeue.
    requeue_ms: Option<u64>,
}

impl AttemptMachine {
    /// Starts a new attempt, and returns its state machine and first effects.
    pub fn start(settings: AttemptSettings, now_ms: u64) -> (AttemptMachine, AttemptEffects) {
        let machine = AttemptMachine {
            settings,
            started_ms: now_ms,
            phase: AttemptPhase::Preparing,
            end_reason: None,
            coordinated: false,
            is_warned: false,
            limit_suspended_until_ms: 0,
            requeue_ms: None,
        };
        (machine, smallvec![AttemptEffect::Prepare])
    }

    /// Adopts a running attempt after a restart of the worker. The time limit is briefly suspended,
    /// so that the leader can first send any changed limits.
    pub fn adopt(settings: AttemptSettings, started_ms: u64, now_ms: u64) -> AttemptMachine {
        AttemptMachine {
            settings,
            started_ms,
            phase: AttemptPhase::Running,
            end_reason: None,
            coordinated: false,
            is_warned: false,
            limit_suspended_until_ms: now_ms.saturating_add(LIMIT_SUSPENSION_MS),
            requeue_ms: None,
        }
    }

    pub fn grace_ms(&self) -> u64 {
        self.settings.grace_ms
    }

    /// Makes a new attempt wait for [`AttemptEvent::Admitted`], which then returns its first
    /// effects. The time limit counts from that input.
    pub fn await_admission(&mut self) {
        self.phase = AttemptPhase::Admitting;
    }

    /// Ends an upload for which a stopping worker has no time left.
    pub(super) fn interrupt_upload(&mut self) -> AttemptEffects {
        if self.is_uploading() {
            self.end(EndReason::HostStopping, 0)
        } else {
            AttemptEffects::new()
        }
    }

    /// Gives up a download or an upload. A command that has failed keeps its outcome.
    pub(super) fn abandon_transfer(&mut self, stall: Stall) -> AttemptEffects {
        let Stall { failure, may_run_again } = stall;
        let (outcome, survivors) = match self.phase {
            AttemptPhase::Fetching if may_run_again => (lost(failure.message), 0),
            AttemptPhase::Fetching => (AttemptOutcome::NotStarted(failure.into()), 0),
            AttemptPhase::Uploading { result: ProcessResult::Exited(0), survivors }
                if may_run_again =>
            {
                (lost(failure.message), survivors)
            }
            AttemptPhase::Uploading { result, survivors } => {
                (outcome_after_uploads(result, Some(failure)), survivors)
            }
            _ => return AttemptEffects::new(),
        };

        let mut effects = smallvec![AttemptEffect::CancelTransfer];
        effects.extend(self.finish(outcome, survivors));
        effects
    }

    pub(super) fn is_uploading(&self) -> bool {
        matches!(self.phase, AttemptPhase::Uploading { .. })
    }

    /// Whether the attempt uploads its files, and none of its processes is left.
    pub fn only_uploads(&self) -> bool {
        matches!(self.phase, AttemptPhase::Uploading { survivors: 0, .. })
    }

    pub fn wall_clock_ms(&self) -> Option<u64> {
        self.settings.wall_clock_ms
    }

    /// Returns when the next [`AttemptEvent::Tick`] is due.
    pub fn next_tick_ms(&self) -> Option<u64> {
        match self.phase {
            AttemptPhase::Admitting | AttemptPhase::Uploading { .. } | AttemptPhase::Done => None,
            AttemptPhase::Running if self.requeue_ms.is_some() => self.requeue_ms,
            _ if self.end_reason.is_some() || self.coordinated => None,
            _ => {
                let warning = self
                    .warning_ms()
                    .filter(|_| self.phase == AttemptPhase::Running && !self.is_warned);
                warning.into_iter().chain(self.end_ms()).min()
            }
        }
    }

    /// When the attempt reaches its time limit.
    fn end_ms(&self) -> Option<u64> {
        Some(
            self.started_ms
                .saturating_add(self.settings.wall_clock_ms?)
                .max(self.limit_suspended_until_ms),
        )
    }

    fn is_over_time(&self, now_ms: u64) -> bool {
        self.settings
            .wall_clock_ms
            .is_some_and(|limit_ms| now_ms.saturating_sub(self.started_ms) >= limit_ms)
    }

    /// When to warn of the time limit. `None` if the limit is shorter than the warning period,
    /// because the task would be warned as soon as it starts.
    fn warning_ms(&self) -> Option<u64> {
        let delay_ms = self.settings.wall_clock_ms?.checked_sub(self.settings.warn_before_ms?)?;
        (delay_ms > 0).then(|| self.started_ms.saturating_add(delay_ms))
    }

    pub fn on(&mut self, now_ms: u64, input: AttemptEvent) -> AttemptEffects {
        match (&self.phase, input) {
            (AttemptPhase::Done, _) => AttemptEffects::new(),
            (_, AttemptEvent::WallClock { wall_clock_ms }) => {
                self.settings.wall_clock_ms = wall_clock_ms;
                // If the time limit was extended, warn again.
                self.is_warned &= self.warning_ms().is_some_and(|at_ms| at_ms <= now_ms);
                self.tick(now_ms)
            }
            (_, AttemptEvent::LastTry(last_try)) => {
                self.settings.last_try = last_try;
                AttemptEffects::new()
            }
            (_, AttemptEvent::Tick) => self.tick(now_ms),
            (AttemptPhase::Running, AttemptEvent::Kill(KillReason::Requeued))
                if self.requeue_ms.is_some() =>
            {
                AttemptEffects::new()
            }
            (AttemptPhase::Running, AttemptEvent::Kill(reason))
                if self.settings.warns_of(reason)
                    && self.end_reason.is_none()
                    && !self.is_warned =>
            {
                let warning_ms =
                    self.settings.warn_before_ms.unwrap_or(0).min(REQUEUE_WARNING_MAX_MS);
                (self.end_reason, self.requeue_ms) =
                    (Some(EndReason::Killed), Some(now_ms + warning_ms));
                smallvec![AttemptEffect::Warn]
            }
            (_, AttemptEvent::Kill(reason)) => {
                // Give a fenced (outdated) attempt no grace period, because its task may already
                // run elsewhere.
                let grace_ms =
                    if reason == KillReason::Fenced { 0 } else { self.settings.grace_ms };
                self.end(EndReason::Killed, grace_ms)
            }
            (
                AttemptPhase::Uploading { .. },
                AttemptEvent::HostStopping { .. } | AttemptEvent::ShutDown,
            ) => AttemptEffects::new(),
            (_, AttemptEvent::HostStopping { grace_ms }) => {
                self.end(EndReason::HostStopping, grace_ms)
            }
            (_, AttemptEvent::ShutDown) => self.end(EndReason::ShutDown, self.settings.grace_ms),
            (AttemptPhase::Preparing, AttemptEvent::Prepared(Err(failure))) => {
                self.finish_early(failure)
            }
            (
                AttemptPhase::Admitting | AttemptPhase::Fetching,
                AttemptEvent::Admitted(Err(outcome)),
            ) => self.finish(outcome, 0),
            (AttemptPhase::Admitting, AttemptEvent::Admitted(Ok(()))) => {
                self.started_ms = now_ms;
                self.phase = AttemptPhase::Preparing;
                smallvec![AttemptEffect::Prepare]
            }
            (AttemptPhase::Preparing, AttemptEvent::Prepared(Ok(()))) => match self.end_reason {
                Some(end_reason) => self.finish(outcome_for(end_reason, None), 0),
                None if self.settings.has_resource_files => {
                    self.phase = AttemptPhase::Fetching;
                    smallvec![AttemptEffect::Fetch]
                }
                None => self.launch(),
            },
            (AttemptPhase::Fetching, AttemptEvent::Fetched(Err(failure))) => {
                self.finish_early(failure)
            }
            (AttemptPhase::Fetching, AttemptEvent::Fetched(Ok(()))) => self.launch(),
            (AttemptPhase::Running, AttemptEvent::Process(end)) => self.process_ended(now_ms, end),
            (
                AttemptPhase::Preparing | AttemptPhase::Fetching | AttemptPhase::Running,
                AttemptEvent::NoRoom { why: reason, survivors },
            ) => {
                let outcome = self
                    .end_reason
                    .filter(|end_reason| *end_reason != EndReason::FillsDisk)
                    .map_or_else(|| lost(reason), |end_reason| outcome_for(end_reason, None));
                self.finish(outcome, survivors)
            }
            (AttemptPhase::Running, AttemptEvent::FillsDisk) => {
                // An attempt that is already ending keeps its reason, but loses its grace period.
                self.end_reason.get_or_insert(EndReason::FillsDisk);
                smallvec![AttemptEffect::EndProcess { grace_ms: 0 }]
            }
            (AttemptPhase::Running, AttemptEvent::Coordinated) if self.end_reason.is_none() => {
                self.coordinated = true;
                smallvec![AttemptEffect::Coordinated]
            }
            (AttemptPhase::Uploading { result, survivors }, AttemptEvent::Uploaded(failure)) => {
                let outcome = outcome_after_uploads(*result, failure);
                let survivors = *survivors;
                self.finish(outcome, survivors)
            }
            // Ignore a late result of a cancelled step.
            (
                _,
                AttemptEvent::Prepared(_)
                | AttemptEvent::Admitted(_)
                | AttemptEvent::Fetched(_)
                | AttemptEvent::Process(_)
                | AttemptEvent::Coordinated
                | AttemptEvent::NoRoom { .. }
                | AttemptEvent::FillsDisk
                | AttemptEvent::Uploaded(_),
            ) => AttemptEffects::new(),
        }
    }

    fn launch(&mut self) -> AttemptEffects {
        self.phase = AttemptPhase::Running;
        smallvec![AttemptEffect::Launch]
    }

    /// Handles a failure before the process started. A pending request to end the attempt takes
    /// precedence.
    fn finish_early(&mut self, failure: FailureInfo) -> AttemptEffects {
        let outcome = match self.end_reason {
            Some(end_reason) => outcome_for(end_reason, None),
            None => AttemptOutcome::NotStarted(failure.into()),
        };
        self.finish(outcome, 0)
    }

    fn finish(&mut self, outcome: AttemptOutcome, survivors: u32) -> AttemptEffects {
        self.phase = AttemptPhase::Done;
        smallvec![AttemptEffect::Finish { outcome, survivors }]
    }

    fn tick(&mut self, now_ms: u64) -> AttemptEffects {
        if self.next_tick_ms().is_none_or(|at_ms| now_ms < at_ms) {
            return AttemptEffects::new();
        }

        if self.requeue_ms.is_some() {
            return self.end(EndReason::Killed, self.settings.grace_ms);
        }

        if self.end_ms().is_none_or(|at_ms| now_ms < at_ms) {
            self.is_warned = true;
            return smallvec![AttemptEffect::Warn];
        }

        self.end(EndReason::WallClock, self.settings.grace_ms)
    }

    /// Ends the attempt from outside. A kill or a host shutdown takes precedence over a time limit
    /// that has just expired.
    fn end(&mut self, end_reason: EndReason, grace_ms: u64) -> AttemptEffects {
        let previous = self.end_reason.replace(end_reason);
        let is_only_warned = self.requeue_ms.take().is_some();

        match self.phase {
            // While the directories are being created, the attempt ends when that step returns.
            AttemptPhase::Preparing | AttemptPhase::Done => AttemptEffects::new(),
            // Let a prolog finish its work, unless the worker has no time left.
            AttemptPhase::Admitting if end_reason == EndReason::Killed => AttemptEffects::new(),
            AttemptPhase::Admitting | AttemptPhase::Fetching => {
                let mut effects = smallvec![AttemptEffect::CancelTransfer];
                effects.extend(self.finish(outcome_for(end_reason, None), 0));
                effects
            }
            AttemptPhase::Running if previous == Some(end_reason) && !is_only_warned => {
                AttemptEffects::new()
            }
            AttemptPhase::Running => smallvec![AttemptEffect::EndProcess { grace_ms }],
            AttemptPhase::Uploading { result, survivors } => {
                let exit_code = match result {
                    ProcessResult::Exited(exit_code) => Some(exit_code),
                    ProcessResult::WallClock(exit_code) => exit_code,
                    ProcessResult::OverMemory { .. } => Some(SIGKILL_EXIT_CODE),
                };

                let mut effects = smallvec![AttemptEffect::CancelTransfer];
                effects.extend(self.finish(outcome_for(end_reason, exit_code), survivors));
                effects
            }
        }
    }

    fn process_ended(&mut self, now_ms: u64, end: ProcessEnd) -> AttemptEffects {
        let (exit_code, cause, survivors) = match end {
            ProcessEnd::Exited { exit_code, cause, survivors } => (exit_code, cause, survivors),
            ProcessEnd::ShutDown { exit_code, survivors } => {
                return self.finish(outcome_for(EndReason::ShutDown, Some(exit_code)), survivors);
            }
            ProcessEnd::NotSpawned { .. } if self.end_reason == Some(EndReason::ShutDown) => {
                return self.finish(outcome_for(EndReason::ShutDown, None), 0);
            }
            ProcessEnd::NotSpawned { error: SpawnError::NotFound, message } => {
                return self.finish_early(FailureInfo::user("CommandProgramNotFound", message));
            }
            ProcessEnd::NotSpawned { error: SpawnError::Launch, message } => {
                return self.finish_early(FailureInfo::user("CommandLaunchFailed", message));
            }
            ProcessEnd::NotSpawned { error: SpawnError::Refused, message }
                if message == LEASE_OVER =>
            {
                return self.finish(interrupted(None, RestartCause::LeaseExpired), 0);
            }
            ProcessEnd::NotSpawned { error: SpawnError::Refused, message } => {
                return self.finish(lost(message), 0);
            }
            ProcessEnd::NoContainer(failure) => return self.finish_early(failure),
            ProcessEnd::KeeperLost => {
                return self.finish(
                    lost("the task supervisor (keeper) on the task's machine exited unexpectedly"),
                    0,
                );
            }
        };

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
                return self.finish(outcome_for(end_reason, Some(exit_code)), survivors);
            }
            // Count this as a timeout: without a worker, the keeper enforces the time limit of
            // attempts that outlive the lease.
            (ExitCause::Deadline, _)
                if self.settings.outlives_lease && self.is_over_time(now_ms) =>
            {
                ProcessResult::WallClock(Some(exit_code))
            }
            // The host was out of contact for longer than its lease, which does not count as a
            // fault of the node.
            (ExitCause::Deadline, _) => {
                return self
                    .finish(interrupted(Some(exit_code), RestartCause::LeaseExpired), survivors);
            }
            (ExitCause::Asked, Some(EndReason::WallClock)) => {
                ProcessResult::WallClock(Some(exit_code))
            }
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

        let uploads = self.due_uploads(result);
        if uploads.is_empty() {
            return self.finish(outcome_after_uploads(result, None), survivors);
        }

        self.phase = AttemptPhase::Uploading { result, survivors };
        smallvec![AttemptEffect::Upload(uploads)]
    }

    /// Returns the output files whose upload condition holds. Only the final attempt uploads.
    fn due_uploads(&self, result: ProcessResult) -> Vec<usize> {
        let success = result == ProcessResult::Exited(0);
        let is_final = match result {
            ProcessResult::WallClock(_) => true,
            ProcessResult::OverMemory { .. } => {
                self.settings.last_try && !self.settings.has_more_memory_to_come
            }
            ProcessResult::Exited(_) => success || self.settings.last_try,
        };

        let is_due = |condition: &UploadCondition| match condition {
            UploadCondition::TaskSuccess => success,
            UploadCondition::TaskFailure => !success,
            UploadCondition::TaskCompletion => true,
        };

        let conditions = self.settings.uploads.iter().enumerate();
        conditions
            .filter(|(_, condition)| is_final && is_due(condition))
            .map(|(index, _)| index)
            .collect()
    }
}

fn outcome_after_uploads(result: ProcessResult, failure: Option<FailureInfo>) -> AttemptOutcome {
    match result {
        ProcessResult::Exited(exit_code) => {
            AttemptOutcome::Exited { exit_code, upload: failure.map(Box::new) }
        }
        ProcessResult::WallClock(exit_code) => AttemptOutcome::WallClock { exit_code },
        ProcessResult::OverMemory { used_mib, limit_mib } => {
            AttemptOutcome::OverMemory { exit_code: SIGKILL_EXIT_CODE, used_mib, limit_mib }
        }
    }
}

fn outcome_for(end_reason: EndReason, exit_code: Option<i32>) -> AttemptOutcome {
    match end_reason {
        EndReason::Killed => AttemptOutcome::Killed { exit_code },
        EndReason::HostStopping => interrupted(exit_code, RestartCause::WorkerStopped),
        EndReason::ShutDown => interrupted(exit_code, RestartCause::HostRestarted),
        EndReason::FillsDisk => {
            AttemptOutcome::Exited { exit_code: SIGKILL_EXIT_CODE, upload: None }
        }
        EndReason::WallClock => AttemptOutcome::WallClock { exit_code },
    }
}

fn interrupted(exit_code: Option<i32>, cause: RestartCause) -> AttemptOutcome {
    AttemptOutcome::Interrupted { exit_code, cause }
}

fn lost(reason: impl Into<String>) -> AttemptOutcome {
    AttemptOutcome::Lost { reason: reason.into() }
}

#[cfg(test)]
mod tests;

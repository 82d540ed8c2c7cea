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
//! The machine decides the next step and the outcome. The actor (`attempt::actor`) carries the
//! effects out and feeds the results back; times are milliseconds of the host's boot clock. Nothing
//! here survives a crash of the worker; the keeper holds the process and the attempt's saved data,
//! and [`AttemptMachine::adopt`] starts again from these.

use lote_keeper::wire::{Cause, LEASE_OVER, SpawnError};
use lote_types::model::{AttemptOutcome, FailureInfo, RestartCause, UploadCondition};
use lote_types::protocol::host::KillReason;
use smallvec::{SmallVec, smallvec};

/// The exit code that shells report after SIGKILL.
const KILLED: i32 = 128 + 9;
/// The time limit for uploads, separate from the task's time limit (`task-execution.md` §10).
pub const UPLOAD_LIMIT_MS: u64 = 3_600_000;

/// The task settings that the state machine needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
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
    /// Whether the attempt keeps running after the host's lease expires. The attempt's uploads then
    /// wait for a coordinator indefinitely.
    pub outlives_lease: bool,
    /// Whether the attempt is one node's part of a multi-node task. Its outcome `Killed` confirms
    /// that it lived until it was asked to end.
    pub is_subtask: bool,
}

impl Plan {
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
        cause: Cause,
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
    pub fn of_exit(
        exit_code: i32,
        cause: Cause,
        survivors: u32,
        is_shutting_down: bool,
    ) -> ProcessEnd {
        if is_shutting_down && cause == Cause::Asked {
            return ProcessEnd::ShutDown { exit_code, survivors };
        }
        ProcessEnd::Exited { exit_code, cause, survivors }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Input {
    /// The directories exist and are empty.
    Prepared(Result<(), FailureInfo>),
    /// The prolog and the checks of the machine have passed, or the attempt ends with this outcome.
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
    /// The worker is shutting down. The task runs again elsewhere without using up a retry.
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
    /// Time passed.
    Tick,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    Prepare,
    Fetch,
    /// Cancel the running prolog, download or upload, and discard its result.
    CancelTransfer,
    Launch,
    /// End the process tree; answered by [`Input::Process`].
    EndProcess {
        grace_ms: u64,
    },
    /// Send the signal that warns the process that it will soon be ended.
    Warn,
    /// Upload these output files (indices); answered by [`Input::Uploaded`].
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
pub type Effects = SmallVec<[Effect; 2]>;

/// Why the attempt is being ended from outside.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ending {
    Killed,
    WallClock,
    HostStopping,
    ShutDown,
}

/// The result to report once the uploads are done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ended {
    Exited(i32),
    WallClock(Option<i32>),
    OverMemory { used_mib: u64, limit_mib: u64 },
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Step {
    Admitting,
    Preparing,
    Fetching,
    Running,
    Uploading { result: Ended, limit_ms: u64, survivors: u32 },
    Done,
}

/// How long time limits are suspended after a restart of the worker.
const SPARED_MS: u64 = 10_000;
/// The maximum time between the warning and a requeue; short because another job waits for the
/// resources.
const REQUEUE_WARNING_MAX_MS: u64 = 20_000;

#[derive(Debug)]
pub struct AttemptMachine {
    plan: Plan,
    started_ms: u64,
    step: Step,
    ending: Option<Ending>,
    coordinated: bool,
    /// Whether the warning signal was sent. A worker restart resets this flag, because warning
    /// twice is better than not warning.
    is_warned: bool,
    /// The time limit is not enforced before this time.
    spared_until_ms: u64,
    /// When to end the process, which has been warned of a requeue.
    requeue_ms: Option<u64>,
}

impl AttemptMachine {
    /// Starts a new attempt, and returns its state machine and first effects.
    pub fn start(plan: Plan, now_ms: u64) -> (AttemptMachine, Effects) {
        let machine = AttemptMachine {
            plan,
            started_ms: now_ms,
            step: Step::Preparing,
            ending: None,
            coordinated: false,
            is_warned: false,
            spared_until_ms: 0,
            requeue_ms: None,
        };
        (machine, smallvec![Effect::Prepare])
    }

    /// Adopts a running attempt after a restart of the worker. The time limit is briefly suspended,
    /// so that the leader can first send any changed limits.
    pub fn adopt(plan: Plan, started_ms: u64, now_ms: u64) -> AttemptMachine {
        AttemptMachine {
            plan,
            started_ms,
            step: Step::Running,
            ending: None,
            coordinated: false,
            is_warned: false,
            spared_until_ms: now_ms.saturating_add(SPARED_MS),
            requeue_ms: None,
        }
    }

    pub fn grace_ms(&self) -> u64 {
        self.plan.grace_ms
    }

    /// Makes a new attempt wait for [`Input::Admitted`], which then returns its first effects. The
    /// time limit counts from that input.
    pub fn await_admission(&mut self) {
        self.step = Step::Admitting;
    }

    pub fn wall_clock_ms(&self) -> Option<u64> {
        self.plan.wall_clock_ms
    }

    /// Returns when the next [`Input::Tick`] is due.
    pub fn next_tick_ms(&self) -> Option<u64> {
        match self.step {
            Step::Admitting | Step::Done => None,
            Step::Uploading { limit_ms, .. } => {
                Some(limit_ms).filter(|_| !self.plan.outlives_lease)
            }
            Step::Running if self.requeue_ms.is_some() => self.requeue_ms,
            _ if self.ending.is_some() || self.coordinated => None,
            _ => {
                let warning =
                    self.warning_ms().filter(|_| self.step == Step::Running && !self.is_warned);
                warning.into_iter().chain(self.end_ms()).min()
            }
        }
    }

    /// When the attempt reaches its time limit.
    fn end_ms(&self) -> Option<u64> {
        Some(self.started_ms.saturating_add(self.plan.wall_clock_ms?).max(self.spared_until_ms))
    }

    fn is_over_time(&self, now_ms: u64) -> bool {
        self.plan
            .wall_clock_ms
            .is_some_and(|limit_ms| now_ms.saturating_sub(self.started_ms) >= limit_ms)
    }

    /// When to warn of the time limit. `None` if the limit is shorter than the warning period,
    /// because the task would be warned as soon as it starts.
    fn warning_ms(&self) -> Option<u64> {
        let before = self.plan.wall_clock_ms?.checked_sub(self.plan.warn_before_ms?)?;
        (before > 0).then(|| self.started_ms.saturating_add(before))
    }

    pub fn on(&mut self, now_ms: u64, input: Input) -> Effects {
        match (&self.step, input) {
            (Step::Done, _) => Effects::new(),
            (_, Input::WallClock { wall_clock_ms }) => {
                self.plan.wall_clock_ms = wall_clock_ms;
                // If the time limit was extended, warn again.
                self.is_warned &= self.warning_ms().is_some_and(|at| at <= now_ms);
                self.tick(now_ms)
            }
            (_, Input::LastTry(last_try)) => {
                self.plan.last_try = last_try;
                Effects::new()
            }
            (_, Input::Tick) => self.tick(now_ms),
            (Step::Running, Input::Kill(KillReason::Requeued)) if self.requeue_ms.is_some() => {
                Effects::new()
            }
            (Step::Running, Input::Kill(reason))
                if self.plan.warns_of(reason) && self.ending.is_none() && !self.is_warned =>
            {
                let warning_ms = self.plan.warn_before_ms.unwrap_or(0).min(REQUEUE_WARNING_MAX_MS);
                (self.ending, self.requeue_ms) = (Some(Ending::Killed), Some(now_ms + warning_ms));
                smallvec![Effect::Warn]
            }
            (_, Input::Kill(reason)) => {
                // Give a fenced (outdated) attempt no grace period, because its task may already
                // run elsewhere.
                let grace_ms = if reason == KillReason::Fenced { 0 } else { self.plan.grace_ms };
                self.end(Ending::Killed, grace_ms)
            }
            (_, Input::HostStopping { grace_ms }) => self.end(Ending::HostStopping, grace_ms),
            (Step::Uploading { .. }, Input::ShutDown) => Effects::new(),
            (_, Input::ShutDown) => self.end(Ending::ShutDown, self.plan.grace_ms),
            (Step::Preparing, Input::Prepared(Err(failure))) => self.finish_early(failure),
            (Step::Admitting, Input::Admitted(Err(outcome))) => self.finish(outcome, 0),
            (Step::Admitting, Input::Admitted(Ok(()))) => {
                self.started_ms = now_ms;
                self.step = Step::Preparing;
                smallvec![Effect::Prepare]
            }
            (Step::Preparing, Input::Prepared(Ok(()))) => match self.ending {
                Some(ending) => self.finish(outcome_of(ending, None), 0),
                None if self.plan.has_resource_files => {
                    self.step = Step::Fetching;
                    smallvec![Effect::Fetch]
                }
                None => self.launch(),
            },
            (Step::Fetching, Input::Fetched(Err(failure))) => self.finish_early(failure),
            (Step::Fetching, Input::Fetched(Ok(()))) => self.launch(),
            (Step::Running, Input::Process(end)) => self.process_ended(now_ms, end),
            (
                Step::Preparing | Step::Fetching | Step::Running,
                Input::NoRoom { why, survivors },
            ) => {
                let outcome =
                    self.ending.map_or_else(|| lost(why), |ending| outcome_of(ending, None));
                self.finish(outcome, survivors)
            }
            (Step::Running, Input::Coordinated) if self.ending.is_none() => {
                self.coordinated = true;
                smallvec![Effect::Coordinated]
            }
            (Step::Uploading { result, survivors, .. }, Input::Uploaded(failure)) => {
                let outcome = uploaded(*result, failure);
                let survivors = *survivors;
                self.finish(outcome, survivors)
            }
            // Ignore a late result of a cancelled step.
            (
                _,
                Input::Prepared(_)
                | Input::Admitted(_)
                | Input::Fetched(_)
                | Input::Process(_)
                | Input::Coordinated
                | Input::NoRoom { .. }
                | Input::Uploaded(_),
            ) => Effects::new(),
        }
    }

    fn launch(&mut self) -> Effects {
        self.step = Step::Running;
        smallvec![Effect::Launch]
    }

    /// Handles a failure before the process started. A pending request to end the attempt takes
    /// precedence.
    fn finish_early(&mut self, failure: FailureInfo) -> Effects {
        let outcome = match self.ending {
            Some(ending) => outcome_of(ending, None),
            None => AttemptOutcome::NotStarted(failure.into()),
        };
        self.finish(outcome, 0)
    }

    fn finish(&mut self, outcome: AttemptOutcome, survivors: u32) -> Effects {
        self.step = Step::Done;
        smallvec![Effect::Finish { outcome, survivors }]
    }

    fn tick(&mut self, now_ms: u64) -> Effects {
        if self.next_tick_ms().is_none_or(|at| now_ms < at) {
            return Effects::new();
        }

        if let Step::Uploading { result, survivors, .. } = self.step {
            let failure =
                FailureInfo::server("FileUploadTimedOut", "the uploads took longer than an hour");
            let mut effects = smallvec![Effect::CancelTransfer];
            effects.extend(self.finish(uploaded(result, Some(failure)), survivors));
            return effects;
        }

        if self.requeue_ms.is_some() {
            return self.end(Ending::Killed, self.plan.grace_ms);
        }

        if self.end_ms().is_none_or(|at| now_ms < at) {
            self.is_warned = true;
            return smallvec![Effect::Warn];
        }

        self.end(Ending::WallClock, self.plan.grace_ms)
    }

    /// Ends the attempt from outside. A kill or a host shutdown takes precedence over a time limit
    /// that has just expired.
    fn end(&mut self, ending: Ending, grace_ms: u64) -> Effects {
        let before = self.ending.replace(ending);
        let is_only_warned = self.requeue_ms.take().is_some();

        match self.step {
            // While the directories are being created, the attempt ends when that step returns.
            Step::Preparing | Step::Done => Effects::new(),
            // Let a prolog finish its work, unless the worker has no time left.
            Step::Admitting if ending == Ending::Killed => Effects::new(),
            Step::Admitting | Step::Fetching => {
                let mut effects = smallvec![Effect::CancelTransfer];
                effects.extend(self.finish(outcome_of(ending, None), 0));
                effects
            }
            Step::Running if before == Some(ending) && !is_only_warned => Effects::new(),
            Step::Running => smallvec![Effect::EndProcess { grace_ms }],
            Step::Uploading { result, survivors, .. } => {
                let exit_code = match result {
                    Ended::Exited(exit_code) => Some(exit_code),
                    Ended::WallClock(exit_code) => exit_code,
                    Ended::OverMemory { .. } => Some(KILLED),
                };

                let mut effects = smallvec![Effect::CancelTransfer];
                effects.extend(self.finish(outcome_of(ending, exit_code), survivors));
                effects
            }
        }
    }

    fn process_ended(&mut self, now_ms: u64, end: ProcessEnd) -> Effects {
        let (exit_code, cause, survivors) = match end {
            ProcessEnd::Exited { exit_code, cause, survivors } => (exit_code, cause, survivors),
            ProcessEnd::ShutDown { exit_code, survivors } => {
                return self.finish(outcome_of(Ending::ShutDown, Some(exit_code)), survivors);
            }
            ProcessEnd::NotSpawned { .. } if self.ending == Some(Ending::ShutDown) => {
                return self.finish(outcome_of(Ending::ShutDown, None), 0);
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
            ProcessEnd::KeeperLost => return self.finish(lost("the keeper of the host died"), 0),
        };

        let ending = match (cause, self.ending) {
            // The request came from the previous worker process.
            (Cause::Asked, None) if self.plan.is_subtask => Some(Ending::Killed),
            // The subtask had died before the request to end it arrived.
            (_, Some(Ending::Killed)) if self.plan.is_subtask && cause != Cause::Asked => None,
            (_, ending) => ending,
        };

        let result = match (cause, ending) {
            (_, Some(ending @ (Ending::Killed | Ending::HostStopping)))
            | (Cause::Asked, Some(ending @ Ending::ShutDown)) => {
                return self.finish(outcome_of(ending, Some(exit_code)), survivors);
            }
            // Count this as a timeout: without a worker, the keeper enforces the time limit of
            // attempts that outlive the lease.
            (Cause::Deadline, _) if self.plan.outlives_lease && self.is_over_time(now_ms) => {
                Ended::WallClock(Some(exit_code))
            }
            // The host was out of contact for longer than its lease, which does not count as a
            // fault of the node.
            (Cause::Deadline, _) => {
                return self
                    .finish(interrupted(Some(exit_code), RestartCause::LeaseExpired), survivors);
            }
            (Cause::Asked, Some(Ending::WallClock)) => Ended::WallClock(Some(exit_code)),
            // The keeper of a release was stopped; it announces no shutdown.
            (Cause::Asked, None) => {
                return self.finish(lost("the keeper of the host was stopped"), survivors);
            }
            (Cause::Memory { used_mib, limit_mib }, _) => Ended::OverMemory { used_mib, limit_mib },
            // The process exited on its own, perhaps just as its time ran out.
            (Cause::Itself, _) => Ended::Exited(exit_code),
        };

        let uploads = self.uploads(result);
        if uploads.is_empty() {
            return self.finish(uploaded(result, None), survivors);
        }

        self.step =
            Step::Uploading { result, limit_ms: now_ms.saturating_add(UPLOAD_LIMIT_MS), survivors };
        smallvec![Effect::Upload(uploads)]
    }

    /// Returns the output files whose upload condition holds. Only the final attempt uploads.
    fn uploads(&self, result: Ended) -> Vec<usize> {
        let success = result == Ended::Exited(0);
        let is_final = match result {
            Ended::WallClock(_) => true,
            Ended::OverMemory { .. } => self.plan.last_try && !self.plan.has_more_memory_to_come,
            Ended::Exited(_) => success || self.plan.last_try,
        };

        let due = |condition: &UploadCondition| match condition {
            UploadCondition::TaskSuccess => success,
            UploadCondition::TaskFailure => !success,
            UploadCondition::TaskCompletion => true,
        };

        let all = self.plan.uploads.iter().enumerate();
        all.filter(|(_, condition)| is_final && due(condition)).map(|(index, _)| index).collect()
    }
}

fn uploaded(result: Ended, failure: Option<FailureInfo>) -> AttemptOutcome {
    match result {
        Ended::Exited(exit_code) => {
            AttemptOutcome::Exited { exit_code, upload: failure.map(Box::new) }
        }
        Ended::WallClock(exit_code) => AttemptOutcome::WallClock { exit_code },
        Ended::OverMemory { used_mib, limit_mib } => {
            AttemptOutcome::OverMemory { exit_code: KILLED, used_mib, limit_mib }
        }
    }
}

fn outcome_of(ending: Ending, exit_code: Option<i32>) -> AttemptOutcome {
    match ending {
        Ending::Killed => AttemptOutcome::Killed { exit_code },
        Ending::HostStopping => interrupted(exit_code, RestartCause::WorkerStopped),
        Ending::ShutDown => interrupted(exit_code, RestartCause::HostRestarted),
        Ending::WallClock => AttemptOutcome::WallClock { exit_code },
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

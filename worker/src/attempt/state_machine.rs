//! The life of one attempt on a node, as a pure state machine (`task-execution.md` §2, §7–§10).
//!
//! ```text
//! Preparing ─► Running ─► Uploading ─► Done
//!     │           │           │
//!     └───────────┴───────────┴──► Done   (failure, kill, time limit, stopping worker)
//! ```
//!
//! While it prepares, the attempt takes its [`PreparationStep`]s one by one. The end of its process,
//! or a failed step, is examined before it decides the outcome ([`process_end`]).
//!
//! A command that has exited with 0 before Lote signalled it keeps its result. Only a cancellation
//! or a later attempt discards that; any other stop gives the upload a bounded time.
//!
//! The machine takes [`AttemptEvent`]s and returns [`AttemptEffect`]s, which the
//! [`actor`](super::actor) or the simulator carries out in order. Times are milliseconds of the
//! host's boot clock. Nothing here survives a crash of the worker; the keeper holds the process and
//! the attempt's saved data, and [`AttemptMachine::adopt`] starts again from these.

mod events;
mod process_end;
mod settings;

pub use events::{AttemptEffect, AttemptEvent};
pub use process_end::ProcessEnd;
pub use settings::{AttemptSettings, PreparationStep};

use super::stall::{Stall, StallClock};
use super::transfer_timer::TransferPhase;
use lote_types::model::{AttemptOutcome, FailureCategory};
use lote_types::protocol::host::KillReason;
use process_end::{EndReason, ProcessResult, lost};
use std::mem::take;

/// How long time limits are suspended after a restart of the worker.
const LIMIT_SUSPENSION_MS: u64 = 10_000;
/// The maximum time between the warning and a requeue; short because another job waits for the
/// resources.
const REQUEUE_WARNING_MAX_MS: u64 = 20_000;
/// A shorter upload keeps its slots, because freeing them costs the cluster a command.
const FREE_SLOTS_AFTER_MS: u64 = 100;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AttemptPhase {
    /// The step is being carried out; `None` before [`AttemptEvent::Begin`].
    Preparing(Option<PreparationStep>),
    Running,
    Uploading {
        result: ProcessResult,
        survivors: u32,
    },
    Done,
}

#[derive(Debug)]
pub struct AttemptMachine {
    /// A step that must not be repeated is removed from the settings when it is taken.
    settings: AttemptSettings,
    started_ms: u64,
    phase: AttemptPhase,
    lacks_admission: bool,
    is_start_deferred: bool,
    has_launched: bool,
    has_exited: bool,
    has_unstored_results: bool,
    end_reason: Option<EndReason>,
    kill_reason: Option<KillReason>,
    coordinated: bool,
    /// Whether the warning signal was sent. A worker restart resets this flag, because warning
    /// twice is better than not warning.
    is_warned: bool,
    /// The time limit is not enforced before this time.
    limit_suspended_until_ms: u64,
    /// When to end the process, which has been warned of a requeue.
    requeue_ms: Option<u64>,
    /// When to give up the upload of a task that is to return to the queue.
    upload_deadline_ms: Option<u64>,
    /// When [`AttemptEffect::CheckOverlap`] is due.
    overlap_check_ms: Option<u64>,
    /// Set while the attempt downloads or uploads.
    stall_clock: Option<StallClock>,
}

impl AttemptMachine {
    pub fn start(settings: AttemptSettings, now_ms: u64) -> AttemptMachine {
        let lacks_admission = settings.preparations.contains(&PreparationStep::Admit);
        AttemptMachine {
            started_ms: now_ms,
            phase: AttemptPhase::Preparing(None),
            lacks_admission,
            is_start_deferred: lacks_admission || settings.starts_with_process,
            has_launched: false,
            has_exited: false,
            has_unstored_results: false,
            end_reason: None,
            kill_reason: None,
            coordinated: false,
            is_warned: false,
            limit_suspended_until_ms: 0,
            requeue_ms: None,
            upload_deadline_ms: None,
            overlap_check_ms: None,
            stall_clock: None,
            settings,
        }
    }

    /// Adopts a running attempt after a restart of the worker. The time limit is briefly suspended,
    /// so that the leader can first send any changed limits.
    pub fn adopt(settings: AttemptSettings, started_ms: u64, now_ms: u64) -> AttemptMachine {
        AttemptMachine {
            phase: AttemptPhase::Running,
            lacks_admission: false,
            is_start_deferred: false,
            has_launched: true,
            limit_suspended_until_ms: now_ms.saturating_add(LIMIT_SUSPENSION_MS),
            ..AttemptMachine::start(settings, started_ms)
        }
    }

    pub fn settings(&self) -> &AttemptSettings {
        &self.settings
    }

    /// Whether the node must wait for [`AttemptEffect::ReportStart`] before it reports the start.
    pub fn defers_start(&self) -> bool {
        self.is_start_deferred
    }

    /// Whether the attempt needs admission and has not got it. An attempt may end in this state.
    pub(crate) fn lacks_admission(&self) -> bool {
        self.lacks_admission
    }

    /// Whether the keeper has been asked to start the attempt's process.
    pub(crate) fn has_launched(&self) -> bool {
        self.has_launched
    }

    /// Whether the command has succeeded, and the cluster lacks its results although it wants them.
    pub(crate) fn has_unstored_results(&self) -> bool {
        self.has_unstored_results
    }

    /// The reason of the latest request to kill the attempt, unless that came too late to count.
    pub(crate) fn kill_reason(&self) -> Option<KillReason> {
        self.kill_reason
    }

    /// Returns when the next [`AttemptEvent::Tick`] is due.
    pub fn next_tick_ms(&self) -> Option<u64> {
        [self.limit_check_ms(), self.overlap_check_ms, self.stall_check_ms()]
            .into_iter()
            .flatten()
            .min()
    }

    pub fn on(&mut self, now_ms: u64, event: AttemptEvent) -> Vec<AttemptEffect> {
        use AttemptPhase::{Done, Preparing, Running, Uploading};

        match (self.phase, event) {
            (Done, _) => Vec::new(),
            (_, AttemptEvent::Refused(outcome)) => self.finish(outcome, 0),
            (_, AttemptEvent::Tick) => self.on_tick(now_ms),
            (_, AttemptEvent::Kill(reason)) => self.on_kill(now_ms, reason),
            (_, AttemptEvent::WallClock { wall_clock_ms }) => {
                self.settings.wall_clock_ms = wall_clock_ms;
                // If the time limit was extended, warn again.
                self.is_warned &= self.warning_ms().is_some_and(|at_ms| at_ms <= now_ms);
                self.check_limit(now_ms)
            }
            (_, AttemptEvent::LastTry(last_try)) => {
                self.settings.last_try = last_try;
                Vec::new()
            }
            (_, AttemptEvent::TransfersChecked { report, has_session }) => {
                let clock = self.stall_clock.as_mut();
                let stall = clock.and_then(|clock| clock.check(now_ms, &report, has_session));
                stall.map(|stall| self.abandon_transfer(stall)).unwrap_or_default()
            }

            (Preparing(None), AttemptEvent::Begin) => self.take_next_step(now_ms),
            (Preparing(Some(step)), AttemptEvent::Prepared(Ok(()))) => self.on_step(now_ms, step),
            (Preparing(_), AttemptEvent::Prepared(Err(failure))) => {
                vec![AttemptEffect::Examine(ProcessEnd::NotPrepared(failure))]
            }

            (Running, AttemptEvent::Begin | AttemptEvent::Launched) => {
                self.has_launched = true;
                let report =
                    take(&mut self.is_start_deferred).then_some(AttemptEffect::ReportStart);
                report.into_iter().chain([AttemptEffect::WatchProcess]).collect()
            }
            (Running, AttemptEvent::Coordinated) if self.end_reason.is_none() => {
                self.coordinated = true;
                vec![AttemptEffect::Coordinated]
            }
            (Running, AttemptEvent::FillsDisk) => {
                // An attempt that is already ending keeps its reason, but loses its grace period.
                self.end_reason.get_or_insert(EndReason::FillsDisk);
                vec![AttemptEffect::EndProcess { grace_ms: 0 }]
            }
            (Running, AttemptEvent::Process(end)) => {
                self.has_exited = true;
                // Until the files are reclaimed, the worker can neither examine nor upload them.
                if self.settings.reclaims_files {
                    return vec![AttemptEffect::ReclaimFiles(end)];
                }
                vec![AttemptEffect::Examine(end)]
            }
            (Running, AttemptEvent::FilesReclaimed(end)) => vec![AttemptEffect::Examine(end)],

            // The task will run again elsewhere or later, and other tasks need the space.
            (Preparing(_) | Running, AttemptEvent::Examined(end @ ProcessEnd::NoRoom { .. })) => {
                vec![AttemptEffect::FreeDirectory(end)]
            }
            (
                Preparing(_) | Running,
                AttemptEvent::Examined(end) | AttemptEvent::DirectoryFreed(end),
            ) => self.on_process_end(now_ms, end),
            (Preparing(_) | Running, AttemptEvent::HostStopping { grace_ms }) => {
                self.end(EndReason::HostStopping, grace_ms)
            }
            (Preparing(_) | Running, AttemptEvent::ShutDown) => {
                self.end(EndReason::ShutDown, self.settings.grace_ms)
            }

            (Uploading { .. }, AttemptEvent::OverlapChecked { is_safe: true }) => {
                self.overlap_check_ms = None;
                let may_free = take(&mut self.settings.frees_slots);
                Vec::from_iter(may_free.then_some(AttemptEffect::FreeSlots))
            }
            (Uploading { .. }, AttemptEvent::HostStopping { .. }) => {
                vec![AttemptEffect::AwaitStopDeadline]
            }
            (Uploading { .. }, AttemptEvent::StopDeadlineReached) => {
                self.end(EndReason::HostStopping, 0)
            }
            (Uploading { result, survivors }, AttemptEvent::Uploaded(failure)) => {
                self.has_unstored_results &=
                    failure.as_ref().is_some_and(|it| it.category == FailureCategory::ServerError);
                self.finish(result.outcome(failure), survivors)
            }

            // The late answer to an effect of an earlier phase, or news that changes nothing.
            _ => Vec::new(),
        }
    }

    fn on_step(&mut self, now_ms: u64, step: PreparationStep) -> Vec<AttemptEffect> {
        match (step, self.end_reason) {
            (PreparationStep::Admit, _) => {
                self.lacks_admission = false;
                self.started_ms = now_ms;

                let mut effects = vec![AttemptEffect::RecordAdmission];
                if !self.settings.starts_with_process {
                    self.is_start_deferred = false;
                    effects.push(AttemptEffect::ReportStart);
                }
                effects.extend(self.take_next_step(now_ms));
                effects
            }
            (PreparationStep::MakeDirectories, Some(reason)) => {
                self.finish(reason.outcome(None), 0)
            }
            _ => self.take_next_step(now_ms),
        }
    }

    fn take_next_step(&mut self, now_ms: u64) -> Vec<AttemptEffect> {
        let Some(step) = self.settings.preparations.pop_first() else {
            self.phase = AttemptPhase::Running;
            self.stall_clock = None;
            return vec![AttemptEffect::Launch];
        };

        self.phase = AttemptPhase::Preparing(Some(step));
        if step == PreparationStep::Fetch {
            self.start_stall_clock(now_ms, TransferPhase::Inputs);
        }
        vec![AttemptEffect::Prepare(step)]
    }

    fn begin_upload(
        &mut self,
        now_ms: u64,
        result: ProcessResult,
        survivors: u32,
    ) -> Vec<AttemptEffect> {
        let files = result.due_uploads(&self.settings);
        let has_failed = matches!(result, ProcessResult::Exited(code) if code != 0);
        let stores_reads =
            has_failed && self.settings.last_try && self.settings.stores_failed_reads;
        if files.is_empty() && !stores_reads {
            return self.finish(result.outcome(None), survivors);
        }

        self.phase = AttemptPhase::Uploading { result, survivors };
        self.has_unstored_results = result == ProcessResult::Exited(0);
        self.start_stall_clock(now_ms, TransferPhase::Results);
        // A process that has survived may still hold a GPU.
        self.settings.frees_slots &= survivors == 0;
        self.overlap_check_ms = self.settings.frees_slots.then_some(now_ms + FREE_SLOTS_AFTER_MS);
        vec![AttemptEffect::Upload(files)]
    }

    /// Stores the results of a command that has succeeded, although a request to end it may have
    /// been on its way.
    fn keep_success(&mut self, now_ms: u64, survivors: u32) -> Vec<AttemptEffect> {
        self.kill_reason = None;
        let late_request = self.end_reason.take();

        let mut effects = self.begin_upload(now_ms, ProcessResult::Exited(0), survivors);
        match late_request {
            _ if self.phase == AttemptPhase::Done => {}
            Some(EndReason::Killed) => self.limit_upload(now_ms),
            Some(EndReason::HostStopping) => effects.push(AttemptEffect::AwaitStopDeadline),
            _ => {}
        }
        effects
    }

    fn on_kill(&mut self, now_ms: u64, reason: KillReason) -> Vec<AttemptEffect> {
        if matches!(reason, KillReason::Ended | KillReason::Fenced) {
            self.settings.keeps_success = false;
            self.has_unstored_results = false;
        }
        if self.settings.keeps_success && self.has_unstored_results {
            self.limit_upload(now_ms);
            return Vec::new();
        }

        self.kill_reason = Some(reason);
        if reason == KillReason::Requeued && self.requeue_ms.is_some() {
            return Vec::new();
        }

        let is_running = self.phase == AttemptPhase::Running && !self.has_exited;
        let is_undisturbed = is_running && self.end_reason.is_none() && !self.is_warned;
        if is_undisturbed && self.settings.warns_of(reason) {
            // A process that has saved its work after the warning may exit with 0.
            self.settings.keeps_success = false;
            let warning_ms = self.settings.warn_before_ms.unwrap_or(0).min(REQUEUE_WARNING_MAX_MS);
            self.end_reason = Some(EndReason::Killed);
            self.requeue_ms = Some(now_ms + warning_ms);
            return vec![AttemptEffect::Warn];
        }

        // Give a fenced (outdated) attempt no grace period, because its task may already run
        // elsewhere.
        let grace_ms = if reason == KillReason::Fenced { 0 } else { self.settings.grace_ms };
        self.end(EndReason::Killed, grace_ms)
    }

    /// Ends the attempt from outside. A kill or a host shutdown takes precedence over a time limit
    /// that has just expired.
    fn end(&mut self, reason: EndReason, grace_ms: u64) -> Vec<AttemptEffect> {
        let previous = self.end_reason.replace(reason);
        let is_only_warned = self.requeue_ms.take().is_some();

        match self.phase {
            // While the directories are being created, the attempt ends when that step returns.
            AttemptPhase::Preparing(None | Some(PreparationStep::MakeDirectories))
            | AttemptPhase::Done => Vec::new(),
            // Let a prolog finish its work, unless the worker has no time left.
            AttemptPhase::Preparing(Some(PreparationStep::Admit))
                if reason == EndReason::Killed =>
            {
                Vec::new()
            }
            AttemptPhase::Preparing(_) => self.cancel(reason.outcome(None), 0),
            AttemptPhase::Running if previous == Some(reason) && !is_only_warned => Vec::new(),
            AttemptPhase::Running => vec![AttemptEffect::EndProcess { grace_ms }],
            AttemptPhase::Uploading { result, survivors } => {
                self.cancel(reason.outcome(Some(result.exit_code())), survivors)
            }
        }
    }

    /// Gives up a download or an upload. A command that has failed keeps its outcome.
    fn abandon_transfer(&mut self, stall: Stall) -> Vec<AttemptEffect> {
        let Stall { failure, may_run_again } = stall;
        match self.phase {
            AttemptPhase::Uploading { result: ProcessResult::Exited(0), survivors }
                if may_run_again =>
            {
                self.cancel(lost(failure.message), survivors)
            }
            AttemptPhase::Uploading { result, survivors } => {
                self.cancel(result.outcome(Some(failure)), survivors)
            }
            _ if may_run_again => self.cancel(lost(failure.message), 0),
            _ => self.cancel(AttemptOutcome::NotStarted(failure.into()), 0),
        }
    }

    fn cancel(&mut self, outcome: AttemptOutcome, survivors: u32) -> Vec<AttemptEffect> {
        [vec![AttemptEffect::Cancel], self.finish(outcome, survivors)].concat()
    }

    fn finish(&mut self, outcome: AttemptOutcome, survivors: u32) -> Vec<AttemptEffect> {
        self.phase = AttemptPhase::Done;
        self.overlap_check_ms = None;
        self.stall_clock = None;
        vec![AttemptEffect::Finish { outcome, survivors }]
    }
}

/// The attempt's clocks: its time limit, and the checks of its transfers.
impl AttemptMachine {
    fn on_tick(&mut self, now_ms: u64) -> Vec<AttemptEffect> {
        if self.overlap_check_ms.take_if(|due_ms| *due_ms <= now_ms).is_some() {
            return vec![AttemptEffect::CheckOverlap];
        }
        if self.stall_check_ms().is_some_and(|due_ms| due_ms <= now_ms) {
            return vec![AttemptEffect::CheckTransfers];
        }
        self.check_limit(now_ms)
    }

    fn check_limit(&mut self, now_ms: u64) -> Vec<AttemptEffect> {
        if self.limit_check_ms().is_none_or(|at_ms| now_ms < at_ms) {
            return Vec::new();
        }
        if self.requeue_ms.is_some() || self.upload_deadline_ms.is_some() {
            return self.end(EndReason::Killed, self.settings.grace_ms);
        }
        if self.end_ms().is_none_or(|at_ms| now_ms < at_ms) {
            self.is_warned = true;
            return vec![AttemptEffect::Warn];
        }
        self.end(EndReason::WallClock, self.settings.grace_ms)
    }

    /// When the attempt has to be warned or ended next.
    fn limit_check_ms(&self) -> Option<u64> {
        match self.phase {
            AttemptPhase::Done => None,
            AttemptPhase::Uploading { .. } => self.upload_deadline_ms,
            AttemptPhase::Running if self.requeue_ms.is_some() => self.requeue_ms,
            _ if self.lacks_admission || self.end_reason.is_some() || self.coordinated => None,
            AttemptPhase::Running if !self.is_warned => {
                self.warning_ms().into_iter().chain(self.end_ms()).min()
            }
            AttemptPhase::Preparing(_) | AttemptPhase::Running => self.end_ms(),
        }
    }

    /// When the attempt reaches its time limit.
    fn end_ms(&self) -> Option<u64> {
        let limit_ms = self.started_ms.saturating_add(self.settings.wall_clock_ms?);
        Some(limit_ms.max(self.limit_suspended_until_ms))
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

    /// Gives an upload as long as it might otherwise be without progress.
    fn limit_upload(&mut self, now_ms: u64) {
        let limit_ms = self.settings.stall_rules.limit_ms;
        self.upload_deadline_ms.get_or_insert(now_ms.saturating_add(limit_ms));
    }

    fn start_stall_clock(&mut self, now_ms: u64, phase: TransferPhase) {
        self.stall_clock = Some(StallClock::start(self.settings.stall_rules, phase, now_ms));
    }

    fn stall_check_ms(&self) -> Option<u64> {
        self.stall_clock.as_ref().map(StallClock::next_check_ms)
    }
}

#[cfg(test)]
mod tests;

//! Starts and adopts the attempts of tasks, and tells their nodes what becomes of them.

use super::{
    GRACE_MS, ProcessContext, SimulatedAttemptContext, SimulatedWorker, WorkerAttempt,
    WorkerEnvironment, WorkerTimer,
};
use crate::host::keeper::KeeperExit;
use crate::host::process::coordination_ms;
use crate::oracle::finished_work_is_kept::STALL_LIMIT_MS;
use crate::planted_bugs::Sabotage;
use lote_keeper::protocol::wire::ExitCause;
use lote_types::model::{AttemptOutcome, AttemptRef, NodeKey};
use lote_types::protocol::host::{AttemptRole, KillReason, TaskLaunch};
use lote_worker::attempt::assigned_attempt::AssignedAttempt;
use lote_worker::attempt::stall::StallRules;
use lote_worker::attempt::state_machine::{
    AttemptEvent, AttemptMachine, AttemptSettings, PreparationStep, ProcessEnd,
};
use std::collections::BTreeSet;
use std::sync::Arc;

/// One in this many tasks of a workflow needs a given optional step.
const TASKS_PER_OPTIONAL_STEP: u64 = 4;

impl WorkerEnvironment<'_> {
    /// A worker that adopts the attempt gets the same settings.
    fn attempt_settings(&self, launch: &TaskLaunch) -> AttemptSettings {
        let mut settings = AttemptSettings {
            preparations: BTreeSet::from([PreparationStep::MakeDirectories]),
            uploads: launch.spec.output_files.iter().map(|file| file.condition).collect(),
            wall_clock_ms: launch.wall_clock_ms,
            last_try: launch.last_try,
            grace_ms: GRACE_MS,
            outlives_lease: launch.spec.outlives_lease(),
            is_subtask: matches!(launch.part, AttemptRole::Coordination { .. }),
            keeps_success: launch.part == AttemptRole::Whole,
            frees_slots: self.may_free_slots(launch),
            ..AttemptSettings::default()
        };
        if self.has_slow_steps() {
            self.draw_optional_steps(launch.attempt, &mut settings);
            settings.stall_rules = StallRules {
                limit_ms: STALL_LIMIT_MS,
                may_run_again: true,
                waits_for_storage: settings.outlives_lease,
            };
        }

        let has_later_steps = settings.preparations.last() > Some(&PreparationStep::Fetch);
        if has_later_steps || !launch.spec.resource_files.is_empty() {
            settings.preparations.insert(PreparationStep::Fetch);
        }
        settings
    }

    fn draw_optional_steps(&self, attempt: AttemptRef, settings: &mut AttemptSettings) {
        use PreparationStep::{Admit, LookUpUser, MountSnapshot, StartAzureProxy, VerifySentFiles};

        let numbers = [attempt.task.0, u64::from(attempt.attempt.0)];
        let mut stream = self.world.random.short_stream("steps", &numbers);
        let mut is_needed = || stream.below(TASKS_PER_OPTIONAL_STEP) == 0;

        let steps = [LookUpUser, Admit, VerifySentFiles, MountSnapshot, StartAzureProxy];
        settings.preparations.extend(steps.into_iter().filter(|_| is_needed()));
        settings.starts_with_process = is_needed();
        settings.reclaims_files = is_needed();
    }

    pub(super) fn may_free_slots(&self, launch: &TaskLaunch) -> bool {
        let assignment = launch.spec.assignment.as_ref();
        self.has_slow_steps() && assignment.is_some_and(|task| task.may_free_slots)
    }
}

impl SimulatedWorker {
    pub(super) fn adopt(
        &mut self,
        environment: &mut WorkerEnvironment,
        context: ProcessContext,
    ) -> Option<AttemptRef> {
        let context = match context {
            ProcessContext::Task(context) => context,
            // A start task is adopted together with its node.
            ProcessContext::StartTask(run) => {
                return self.start_tasks.contains_key(&run).then(|| run.key());
            }
        };

        let SimulatedAttemptContext { node, work, started } = &context;
        let attempt = work.launch.attempt;
        self.nodes.get_mut(node)?.state_machine.on_adopted(work, *started);

        let settings = environment.attempt_settings(&work.launch);
        let machine = AttemptMachine::adopt(settings, started.ms, self.now(environment).ms);
        environment.world.counts.adopted += 1;
        self.begin_attempt(environment, context, machine);
        Some(attempt)
    }

    pub(super) fn start_attempt(
        &mut self,
        environment: &mut WorkerEnvironment,
        node: NodeKey,
        work: Arc<AssignedAttempt>,
    ) {
        let attempt = work.launch.attempt;
        let started = self.now(environment);
        let machine = AttemptMachine::start(environment.attempt_settings(&work.launch), started.ms);

        if machine.defers_start()
            && let Some(worker_node) = self.nodes.get_mut(&node)
        {
            worker_node.state_machine.defer_start(attempt);
        }
        self.begin_attempt(environment, SimulatedAttemptContext { node, work, started }, machine);
    }

    fn begin_attempt(
        &mut self,
        environment: &mut WorkerEnvironment,
        context: SimulatedAttemptContext,
        machine: AttemptMachine,
    ) {
        let attempt = context.work.launch.attempt;
        let running = WorkerAttempt {
            context,
            machine,
            idle: None,
            has_succeeded: false,
            may_be_killed_ms: None,
            has_small_results: false,
            uploads: None,
        };
        self.attempts.insert(attempt, Box::new(running));
        self.on_attempt_input(environment, attempt, AttemptEvent::Begin);
    }

    pub(super) fn kill_attempt(
        &mut self,
        environment: &mut WorkerEnvironment,
        attempt: AttemptRef,
        mut reason: KillReason,
    ) {
        if reason == KillReason::Requeued {
            environment.world.oracle.restarts.record_exit(attempt);
        }

        if let Some(running) = self.attempts.get_mut(&attempt) {
            let is_spared = running.context.work.launch.part == AttemptRole::Whole
                && matches!(reason, KillReason::Requeued | KillReason::Idle);
            let at_ms = environment.clock_ms() + if is_spared { STALL_LIMIT_MS } else { 0 };
            running.may_be_killed_ms = Some(running.may_be_killed_ms.unwrap_or(at_ms).min(at_ms));
        }

        if reason == KillReason::Requeued
            && environment.world.has_bug(Sabotage::RequeueDropsResults)
        {
            reason = KillReason::Ended;
        }
        self.on_attempt_input(environment, attempt, AttemptEvent::Kill(reason));
    }

    pub(super) fn record_admission(
        &mut self,
        environment: &mut WorkerEnvironment,
        attempt: AttemptRef,
    ) {
        let now = self.now(environment);
        if let Some(running) = self.attempts.get_mut(&attempt) {
            running.context.started = now;
        }
    }

    pub(super) fn report_start(
        &mut self,
        environment: &mut WorkerEnvironment,
        attempt: AttemptRef,
    ) {
        let Some(running) = self.attempts.get(&attempt) else { return };
        let SimulatedAttemptContext { node, started, .. } = running.context;
        self.with_node(environment, node, |machine, now| machine.on_began(now, attempt, started));
    }

    pub(super) fn offer_slots(&mut self, environment: &mut WorkerEnvironment, attempt: AttemptRef) {
        let Some(running) = self.attempts.get(&attempt) else { return };
        let node = running.context.node;
        self.with_node(environment, node, |machine, now| machine.on_slots_offered(now, attempt));
    }

    pub(super) fn watch_process(
        &mut self,
        environment: &mut WorkerEnvironment,
        attempt: AttemptRef,
    ) {
        self.set_attempt_timer(environment, attempt);
        self.wait_for_coordination(environment, attempt);
        self.watch_idleness(environment, attempt);

        let may_free_slots = |running: &WorkerAttempt| running.machine.settings().frees_slots;
        if environment.world.has_bug(Sabotage::FreeSlotsTooEarly)
            && self.attempts.get(&attempt).is_some_and(|running| may_free_slots(running))
        {
            self.offer_slots(environment, attempt);
        }
    }

    pub(super) fn set_attempt_timer(
        &mut self,
        environment: &mut WorkerEnvironment,
        attempt: AttemptRef,
    ) {
        let due_ms = self.attempts.get(&attempt).and_then(|running| running.machine.next_tick_ms());
        if let Some(due_ms) = due_ms {
            environment.set_timer_at(due_ms, WorkerTimer::AttemptTick(attempt));
        }
    }

    pub(super) fn report_coordinated(
        &mut self,
        environment: &mut WorkerEnvironment,
        attempt: AttemptRef,
    ) {
        let Some(running) = self.attempts.get(&attempt) else { return };
        let node = running.context.node;
        self.with_node(environment, node, |machine, now| machine.on_coordinated(now, attempt));
    }

    /// Sets a timer for the return of the attempt's coordination command; it fires at once if the
    /// command has already returned.
    fn wait_for_coordination(&mut self, environment: &mut WorkerEnvironment, attempt: AttemptRef) {
        let Some(WorkerAttempt { context, .. }) = self.attempts.get(&attempt).map(Box::as_ref)
        else {
            return;
        };

        if !matches!(context.work.launch.part, AttemptRole::Coordination { .. }) {
            return;
        }

        if environment.world.has_bug(Sabotage::CoordinatedTooEarly) {
            return self.on_attempt_input(environment, attempt, AttemptEvent::Coordinated);
        }

        let returns_ms = context.started.ms + coordination_ms(environment.world.random, attempt);
        environment
            .set_timer_at(returns_ms.max(environment.clock_ms()), WorkerTimer::Returned(attempt));
    }

    pub(super) fn on_exit(&mut self, environment: &mut WorkerEnvironment, exit: KeeperExit) {
        let KeeperExit { attempt, exit_code, cause } = exit;
        let is_shutting_down =
            environment.host.keeper.as_ref().is_some_and(|keeper| keeper.is_shutting_down);
        let end = ProcessEnd::from_exit(exit_code, cause, 0, is_shutting_down);
        if let Some(running) = self.attempts.get_mut(&attempt) {
            running.has_succeeded =
                exit_code == 0 && cause == ExitCause::Itself && !environment.is_disk_broken();
        }
        self.on_attempt_input(environment, attempt, AttemptEvent::Process(end));
    }

    pub(super) fn on_attempt_finished(
        &mut self,
        environment: &mut WorkerEnvironment,
        attempt: AttemptRef,
        outcome: AttemptOutcome,
        survivors: u32,
    ) {
        self.check_finished_work(environment, attempt, &outcome);
        let Some(running) = self.attempts.remove(&attempt) else { return };
        let outcome = self.review_outcome(environment, attempt, outcome);
        self.plan_sync(environment, &running.context.work.launch, &outcome);
        self.describe_attempt(environment, running.context.node, attempt, &outcome);
        self.with_node(environment, running.context.node, |machine, now| {
            machine.on_attempt_ended(now, attempt, outcome, survivors)
        });
    }
}

//! Starts and adopts the attempts of tasks, and carries out their effects.

use super::{
    GRACE_MS, ProcessContext, SimulatedAttemptContext, SimulatedWorker, WorkerAttempt,
    WorkerEnvironment, WorkerTimer,
};
use crate::host::keeper::KeeperExit;
use crate::host::process::coordination_ms;
use crate::planted_bugs::Sabotage;
use lote_keeper::protocol::wire::ExitCause;
use lote_types::model::{AttemptOutcome, AttemptRef, NodeKey};
use lote_types::protocol::host::{AttemptRole, TaskLaunch};
use lote_worker::attempt::assigned_attempt::AssignedAttempt;
use lote_worker::attempt::state_machine::{
    AttemptEffect, AttemptEvent, AttemptSettings, ProcessEnd,
};
use lote_worker::for_simulator::{StepInput, StepMachine, StepPlan};
use std::sync::Arc;

fn attempt_settings(launch: &TaskLaunch, plan: StepPlan) -> AttemptSettings {
    let has_preparations =
        plan.verifies_sent_files || plan.mounts_snapshot || plan.starts_azure_proxy;
    AttemptSettings {
        has_resource_files: !launch.spec.resource_files.is_empty() || has_preparations,
        uploads: launch.spec.output_files.iter().map(|file| file.condition).collect(),
        wall_clock_ms: launch.wall_clock_ms,
        last_try: launch.last_try,
        has_more_memory_to_come: false,
        grace_ms: GRACE_MS,
        warn_before_ms: None,
        warns_of_requeue: false,
        outlives_lease: launch.spec.outlives_lease(),
        is_subtask: matches!(launch.part, AttemptRole::Coordination { .. }),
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

        let plan = environment.step_plan(&work.launch);
        let settings = attempt_settings(&work.launch, plan);
        let steps = StepMachine::adopt(settings, plan, started.ms, self.now(environment).ms);
        environment.world.counts.adopted += 1;
        self.begin_attempt(environment, context, steps);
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
        let plan = environment.step_plan(&work.launch);
        let steps = StepMachine::start(attempt_settings(&work.launch, plan), plan, started.ms);

        if steps.defers_start()
            && let Some(worker_node) = self.nodes.get_mut(&node)
        {
            worker_node.state_machine.defer_start(attempt);
        }
        self.begin_attempt(environment, SimulatedAttemptContext { node, work, started }, steps);
    }

    fn begin_attempt(
        &mut self,
        environment: &mut WorkerEnvironment,
        context: SimulatedAttemptContext,
        steps: StepMachine,
    ) {
        let attempt = context.work.launch.attempt;
        let running = WorkerAttempt {
            context,
            steps,
            idle: None,
            has_succeeded: false,
            has_small_results: false,
            uploads: None,
        };
        self.attempts.insert(attempt, Box::new(running));
        self.on_step_input(environment, attempt, StepInput::Begin);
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

        let may_free_slots = |running: &WorkerAttempt| {
            environment.step_plan(&running.context.work.launch).frees_slots
        };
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
        let due_ms = self.attempts.get(&attempt).and_then(|running| running.steps.next_tick_ms());
        if let Some(due_ms) = due_ms {
            environment.set_timer_at(due_ms, WorkerTimer::AttemptTick(attempt));
        }
    }

    pub(super) fn apply_attempt_effect(
        &mut self,
        environment: &mut WorkerEnvironment,
        attempt: AttemptRef,
        effect: AttemptEffect,
    ) {
        match effect {
            AttemptEffect::Prepare => {
                let is_prepared = self.preparation_of(attempt).is_some();
                let delay_ms = if is_prepared { 0 } else { environment.world.chance.between(0, 3) };
                environment.set_timer_in(delay_ms, WorkerTimer::Prepared(attempt));
            }
            AttemptEffect::Launch => {
                let Some(running) = self.attempts.get(&attempt) else { return };
                environment.spawn(running.context.clone());
                self.on_step_input(environment, attempt, StepInput::Launched);
            }
            AttemptEffect::EndProcess { grace_ms } => {
                environment.with_keeper(|keeper, clock_ms| keeper.end(clock_ms, attempt, grace_ms));
            }
            AttemptEffect::Finish { outcome, survivors } => {
                self.on_attempt_finished(environment, attempt, outcome, survivors)
            }
            AttemptEffect::Fetch => {
                let Some(running) = self.attempts.get(&attempt) else { return };
                let has_inputs = self.preparation_of(attempt).is_some_and(|done| done.has_inputs);
                if has_inputs || running.context.work.launch.spec.resource_files.is_empty() {
                    self.on_attempt_input(environment, attempt, AttemptEvent::Fetched(Ok(())));
                } else {
                    self.fetch(environment, attempt);
                }
            }
            AttemptEffect::CancelTransfer => self.cancel_fetch(environment, attempt),
            AttemptEffect::Upload(files) => {
                self.set_attempt_timer(environment, attempt);
                self.examine_results(environment, attempt);
                self.upload(environment, attempt, files);
            }
            // Simulated tasks receive no signals.
            AttemptEffect::Warn => {}
            AttemptEffect::Coordinated => {
                let Some(node) = self.attempts.get(&attempt).map(|running| running.context.node)
                else {
                    return;
                };
                self.with_node(environment, node, |machine, now| {
                    machine.on_coordinated(now, attempt)
                });
            }
        }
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

    fn on_attempt_finished(
        &mut self,
        environment: &mut WorkerEnvironment,
        attempt: AttemptRef,
        outcome: AttemptOutcome,
        survivors: u32,
    ) {
        self.check_finished_work(environment, attempt, &outcome);
        let Some(running) = self.attempts.remove(&attempt) else { return };
        let outcome = self.review_outcome(environment, attempt, outcome);
        self.describe_attempt(environment, running.context.node, attempt, &outcome);
        self.with_node(environment, running.context.node, |machine, now| {
            machine.on_attempt_ended(now, attempt, outcome, survivors)
        });
    }
}

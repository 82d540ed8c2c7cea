//! Runs the start tasks of nodes. As in the real worker, each run has a [`StepMachine`], and its
//! process belongs to the keeper.

use super::{GRACE_MS, ProcessContext, SimulatedWorker, WorkerEnvironment, WorkerTimer};
use crate::host::process::ProcessBehaviour;
use lote_types::model::{Attempt, AttemptRef, NodeKey, TaskKey};
use lote_types::protocol::host::KillReason;
use lote_worker::attempt::state_machine::{AttemptEffect, AttemptEvent, AttemptSettings};
use lote_worker::for_simulator::{StepInput, StepMachine, StepPlan};

/// One run of a node's start task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct StartRun {
    pub node: NodeKey,
    pub number: u32,
}

impl StartRun {
    /// The keeper's name for the process. These task keys count down from the largest, so no task
    /// has one of them.
    pub fn key(self) -> AttemptRef {
        let task = TaskKey(u64::MAX - u64::from(self.node.0));
        AttemptRef { task, attempt: Attempt(self.number) }
    }

    /// `None` if the key names a task's process.
    pub fn from_key(key: AttemptRef) -> Option<StartRun> {
        let node = NodeKey(u32::try_from(u64::MAX - key.task.0).ok()?);
        Some(StartRun { node, number: key.attempt.0 })
    }
}

const SETTINGS: AttemptSettings = AttemptSettings {
    has_resource_files: false,
    uploads: Vec::new(),
    wall_clock_ms: None,
    last_try: true,
    has_more_memory_to_come: false,
    grace_ms: GRACE_MS,
    warn_before_ms: None,
    warns_of_requeue: false,
    outlives_lease: false,
    is_subtask: false,
};

impl SimulatedWorker {
    pub(super) fn run_start_task(&mut self, environment: &mut WorkerEnvironment, run: StartRun) {
        let steps = StepMachine::start(SETTINGS, StepPlan::default(), environment.clock_ms());
        self.start_tasks.insert(run, steps);
        self.on_step_input(environment, run.key(), StepInput::Begin);
    }

    /// Takes over the node's run that an earlier worker has left with the keeper, and returns its
    /// number.
    pub(super) fn adopt_start_task(
        &mut self,
        environment: &mut WorkerEnvironment,
        node: NodeKey,
    ) -> Option<u32> {
        let keeper = environment.host.keeper.as_ref()?;
        let exited = keeper.exits().filter_map(|(_, context)| context.as_ref());
        let run = keeper.running().chain(exited).find_map(|context| match context {
            ProcessContext::StartTask(run) if run.node == node => Some(*run),
            _ => None,
        })?;

        let now_ms = environment.clock_ms();
        let steps = StepMachine::adopt(SETTINGS, StepPlan::default(), now_ms, now_ms);
        self.start_tasks.insert(run, steps);
        self.on_step_input(environment, run.key(), StepInput::Begin);
        Some(run.number)
    }

    pub(super) fn end_start_task(&mut self, environment: &mut WorkerEnvironment, node: NodeKey) {
        if let Some(run) = self.start_tasks.keys().copied().find(|run| run.node == node) {
            self.on_attempt_input(environment, run.key(), AttemptEvent::Kill(KillReason::Requeued));
        }
    }

    pub(super) fn apply_start_effect(
        &mut self,
        environment: &mut WorkerEnvironment,
        run: StartRun,
        effect: AttemptEffect,
    ) {
        match effect {
            AttemptEffect::Prepare => {
                environment.set_timer_in(1, WorkerTimer::Prepared(run.key()));
            }
            AttemptEffect::Launch => {
                launch(environment, run);
                self.on_step_input(environment, run.key(), StepInput::Launched);
            }
            AttemptEffect::EndProcess { grace_ms } => {
                environment.with_keeper(|keeper, now| keeper.end(now, run.key(), grace_ms));
            }
            AttemptEffect::Finish { outcome, .. } => {
                self.start_tasks.remove(&run);
                let outcome = self.review_outcome(environment, run.key(), outcome);
                environment.with_keeper(|keeper, _| keeper.acknowledge(run.key()));
                self.with_node(environment, run.node, |machine, now| {
                    machine.on_start_task_ended(now, outcome)
                });
            }
            // The settings ask for none of these.
            AttemptEffect::Fetch
            | AttemptEffect::CancelTransfer
            | AttemptEffect::Warn
            | AttemptEffect::Upload(_)
            | AttemptEffect::Coordinated => {}
        }
    }
}

fn launch(environment: &mut WorkerEnvironment, run: StartRun) {
    let world = &mut *environment.world;
    let Some(workflow) = &world.scenario.workflow else { return };
    let behaviour = ProcessBehaviour {
        run_ms: Some(workflow.start_task_ms.draw(&mut world.chance)),
        exit_code: world.chance.chance(workflow.failing_start_tasks).into(),
        term_ms: world.chance.coin().then_some(1),
        slots: 0,
    };

    let context = ProcessContext::StartTask(run);
    environment.with_keeper(|keeper, now_ms| keeper.spawn(now_ms, run.key(), context, behaviour));
}

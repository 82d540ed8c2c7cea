//! Runs the start tasks of nodes. As in the real worker, each run has an [`AttemptMachine`], and
//! its process belongs to the keeper.

use super::{GRACE_MS, ProcessContext, SimulatedWorker, WorkerEnvironment};
use crate::host::process::ProcessBehaviour;
use lote_types::model::{Attempt, AttemptOutcome, AttemptRef, NodeKey, TaskKey};
use lote_types::protocol::host::KillReason;
use lote_worker::attempt::state_machine::{
    AttemptEvent, AttemptMachine, AttemptSettings, PreparationStep,
};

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

fn settings() -> AttemptSettings {
    AttemptSettings {
        preparations: [PreparationStep::MakeDirectories].into(),
        grace_ms: GRACE_MS,
        ..AttemptSettings::default()
    }
}

impl SimulatedWorker {
    pub(super) fn run_start_task(&mut self, environment: &mut WorkerEnvironment, run: StartRun) {
        let machine = AttemptMachine::start(settings(), environment.clock_ms());
        self.start_tasks.insert(run, machine);
        self.on_attempt_input(environment, run.key(), AttemptEvent::Begin);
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
        let machine = AttemptMachine::adopt(settings(), now_ms, now_ms);
        self.start_tasks.insert(run, machine);
        self.on_attempt_input(environment, run.key(), AttemptEvent::Begin);
        Some(run.number)
    }

    pub(super) fn end_start_task(&mut self, environment: &mut WorkerEnvironment, node: NodeKey) {
        if let Some(run) = self.start_tasks.keys().copied().find(|run| run.node == node) {
            self.on_attempt_input(environment, run.key(), AttemptEvent::Kill(KillReason::Requeued));
        }
    }

    pub(super) fn on_start_task_finished(
        &mut self,
        environment: &mut WorkerEnvironment,
        run: StartRun,
        outcome: AttemptOutcome,
    ) {
        self.start_tasks.remove(&run);
        let outcome = self.review_outcome(environment, run.key(), outcome);
        environment.with_keeper(|keeper, _| keeper.acknowledge(run.key()));
        self.with_node(environment, run.node, |machine, now| {
            machine.on_start_task_ended(now, outcome)
        });
    }
}

pub(super) fn launch(environment: &mut WorkerEnvironment, run: StartRun) {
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

//! Reports that no decision depends on, but that the cluster stores. Only the workers of a workflow
//! send them, because only it checks which rows are left.

use super::{SimulatedWorker, WorkerEnvironment};
use lote_types::model::{
    AttemptOutcome, AttemptRef, BootReport, HostHealth, HostSurvey, KernelBootId, MachineBoot,
    MachineLoad, NodeKey, Timestamp, Usage,
};
use lote_types::protocol::host::HostMessage;

impl SimulatedWorker {
    pub(super) fn describe_machine(&mut self, environment: &mut WorkerEnvironment) {
        if environment.world.scenario.workflow.is_none() {
            return;
        }

        let boot = MachineBoot {
            id: KernelBootId(u128::from(environment.host.boot).to_le_bytes()),
            since: Timestamp(environment.world.now().0 - environment.clock_ms()),
            kernel: "simulated".to_owned(),
            has_reboot_command: false,
        };
        for message in [
            HostMessage::Boot(BootReport::Running(boot)),
            HostMessage::Condition(HostHealth::default()),
            HostMessage::Survey(HostSurvey::default()),
            HostMessage::Load(MachineLoad::default()),
        ] {
            self.send_to_leader(environment, message);
        }
    }

    /// Reports the usage and the error line of an attempt that is about to end.
    pub(super) fn describe_attempt(
        &mut self,
        environment: &mut WorkerEnvironment,
        node: NodeKey,
        attempt: AttemptRef,
        outcome: &AttemptOutcome,
    ) {
        if environment.world.scenario.workflow.is_none() {
            return;
        }

        self.with_node(environment, node, |machine, now| {
            let usage = Usage { user_ms: 1, ..Usage::default() };
            let effects = machine.on_used(now, attempt, usage, 1);
            if matches!(outcome, AttemptOutcome::Exited { exit_code: 1.., .. }) {
                machine.on_failure_line(attempt, "a simulated error".to_owned());
            }
            effects
        });
    }
}

//! The exit of a task on two nodes counts only when the second node has confirmed it.

use super::*;
use crate::state::stored_formats::protocols::{FAULTS_PROTOCOL, SHUTDOWN_PROTOCOL};
use lote_types::protocol::host::PROTOCOL_LABEL;

const CONFIRMED: AttemptOutcome = AttemptOutcome::Killed { exit_code: Some(143) };
const SHUT_DOWN: AttemptOutcome =
    AttemptOutcome::Interrupted { exit_code: Some(143), cause: RestartCause::HostRestarted };

struct Pair {
    w: World,
    task: TaskKey,
}

impl Pair {
    fn running(is_native: bool, protocol: u32) -> Pair {
        let (mut w, nodes) = world(2);
        let mut host = w.cluster.host(w.node(nodes[1]).host).unwrap().clone();
        host.capacity.labels.push((PROTOCOL_LABEL.to_owned(), protocol.to_string()));
        w.ok(host_joined(&host.peer, &host.name, host.boot.0, host.capacity));

        let faults = FaultRules { tries_other_hosts: is_native, ..FaultRules::default() };
        w.job_with(JobSpec { faults, ..job_spec("wide", "p") });
        let task = w.gang("wide", task_add("t"), 2);
        assign(&mut w, task, &nodes).unwrap();
        run(&mut w, task);
        Pair { w, task }
    }

    fn command_ends(&mut self, outcome: AttemptOutcome) {
        let task = self.w.record(self.task).clone();
        self.w.end(task.last_node.unwrap(), task.attempt_ref(), outcome);
        assert_eq!(self.w.reload().digest(), self.w.cluster.digest());
    }

    fn subtask_ends(&mut self, outcome: AttemptOutcome) {
        let subtask = subtasks(&self.w, self.task).remove(1);
        self.w.end(subtask.node, subtask.attempt_ref(), outcome);
    }

    fn shown(&self) -> (TaskState, Option<RestartCause>) {
        (self.w.record(self.task).state(), self.w.cluster.restart_cause(self.task))
    }
}

#[test]
fn a_confirmed_exit_counts() {
    for exit_code in [0, 3] {
        let mut pair = Pair::running(true, SHUTDOWN_PROTOCOL);
        pair.command_ends(exited(exit_code));
        pair.command_ends(AttemptOutcome::Lost {
            reason: "the primary has reconnected".to_owned(),
        });
        assert_eq!(pair.shown(), (TaskState::Running, None));

        pair.subtask_ends(CONFIRMED);
        assert_eq!(pair.shown(), (TaskState::Completed, None));
        assert_eq!(pair.w.record(pair.task).exit_code, Some(exit_code));
    }
}

#[test]
fn a_lost_subtask_restarts_the_task_whichever_report_comes_first() {
    let losses = [
        (SHUT_DOWN, RestartCause::HostRestarted),
        (exited(137), RestartCause::NodeFault),
        (AttemptOutcome::Killed { exit_code: None }, RestartCause::NodeFault),
    ];
    for (loss, cause) in losses {
        for exit_code in [0, 143] {
            let mut early = Pair::running(true, SHUTDOWN_PROTOCOL);
            early.subtask_ends(loss.clone());
            early.command_ends(exited(exit_code));

            let mut late = Pair::running(true, SHUTDOWN_PROTOCOL);
            late.command_ends(exited(exit_code));
            late.subtask_ends(loss.clone());

            assert_eq!([early.shown(), late.shown()], [(TaskState::Active, Some(cause)); 2]);
        }
    }
}

#[test]
fn azure_tasks_and_released_workers_need_no_confirmation() {
    for mut pair in [Pair::running(false, SHUTDOWN_PROTOCOL), Pair::running(true, FAULTS_PROTOCOL)]
    {
        pair.command_ends(exited(0));
        assert_eq!(pair.shown(), (TaskState::Completed, None));
    }
}

#[test]
fn a_task_that_is_cancelled_meanwhile_frees_its_primary_node() {
    let mut pair = Pair::running(true, SHUTDOWN_PROTOCOL);
    pair.command_ends(exited(0));
    pair.w.terminate_task("wide", "t").unwrap();
    assert_eq!(pair.w.record(pair.task).held_by(), None);
    assert!(!pair.w.cluster.is_exit_unconfirmed(pair.task));
}

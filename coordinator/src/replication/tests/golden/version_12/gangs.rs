//! The starts and ends of tasks on several machines.

use super::folders::{DISK_FULL, not_stored, with_snapshot};
use super::lab::{Lab, MACHINE, cores, failure_line, rejoin};
use super::{check, count_rows, is_raised};
use lote_core::state::keys::StoreTable;
use lote_core::state::testing::*;
use lote_core::state::{Action, CommandOutcome, SubtaskRecord};
use lote_types::model::*;
use lote_types::spec::JobSpec;

const SHUT_DOWN: AttemptOutcome =
    AttemptOutcome::Interrupted { exit_code: Some(143), cause: RestartCause::HostRestarted };

/// Adds a job whose task needs two machines.
pub fn add(w: &mut World, spec: JobSpec) -> TaskKey {
    let id = spec.id.clone();
    w.job_with(spec);
    w.gang(id.as_str(), task_add("t"), 2)
}

fn assign(w: &mut World, task: TaskKey, nodes: [NodeKey; 2]) -> bool {
    w.ok(Action::AssignGang { task, nodes: nodes.to_vec() }) != CommandOutcome::Assigned(Vec::new())
}

fn start(w: &mut World, task: TaskKey) {
    let subtasks: Vec<SubtaskRecord> = w.cluster.subtasks_of(task).cloned().collect();
    for subtask in &subtasks {
        w.ok(Action::Coordinated { node: subtask.node, attempts: vec![subtask.attempt_ref()] });
    }
    w.report(subtasks[0].node, w.record(task).attempt_ref(), true, None);
    w.pass_ms(5_000);
}

pub fn run(w: &mut World, task: TaskKey, nodes: [NodeKey; 2]) {
    assert!(assign(w, task, nodes));
    start(w, task);
}

pub fn end_command(w: &mut World, task: TaskKey, outcome: AttemptOutcome) {
    w.end(w.record(task).last_node.unwrap(), w.record(task).attempt_ref(), outcome);
}

/// Ends the subtask on the second machine, and returns its attempt.
fn end_subtask(w: &mut World, task: TaskKey, outcome: AttemptOutcome) -> AttemptRef {
    let subtask = w.cluster.subtasks_of(task).nth(1).unwrap().clone();
    w.end(subtask.node, subtask.attempt_ref(), outcome);
    subtask.attempt_ref()
}

pub fn confirmed_exit(w: &mut World) {
    let (lab, nodes) = Lab::new(w, "confirmed");
    let task = add(w, lab.spec("native", cores(2)));
    run(w, task, nodes);
    end_command(w, task, exited(3));
    w.tell(
        vec![(w.record(task).attempt_ref(), "no input".to_owned())],
        ReportedAttemptDetails::of_failure,
    );
    assert_eq!(w.record(task).state() == TaskState::Running, is_raised(w));
    assert_eq!(count_rows(w, StoreTable::GangEnd), usize::from(is_raised(w)));
    check(w);

    w.obey();
    assert_eq!((w.record(task).exit_code, failure_line(w, task)), (Some(3), Some("no input")));

    let of_azure = add(w, JobSpec { faults: FaultRules::default(), ..lab.spec("azure", cores(2)) });
    run(w, of_azure, nodes);
    end_command(w, of_azure, exited(0));
    assert_eq!(w.record(of_azure).state(), TaskState::Completed);
}

/// The command fails while its second machine does not answer.
pub fn silent_host(w: &mut World) {
    let (lab, nodes) = Lab::new(w, "silent");
    let native = lab.spec("native", cores(2));
    let of_azure = JobSpec { faults: FaultRules::default(), ..lab.spec("azure", cores(2)) };
    let cause = if is_raised(w) { RestartCause::HostLost } else { RestartCause::Failed };

    for spec in [native, of_azure] {
        let task = add(w, spec);
        run(w, task, nodes);
        let host = w.node(nodes[1]).host;
        w.ok(Action::HostUnknown { host });
        end_command(w, task, exited(1));
        rejoin(w, host, MACHINE);
        w.obey();
        assert_eq!(w.cluster.restart_cause(task), Some(cause));
    }
}

/// A task avoids a machine that lacks its folder, until too few machines are left.
pub fn missing_folder(w: &mut World) {
    let (lab, [first, second, third]) = Lab::new(w, "unfit");
    let task = add(w, lab.spec("wide", cores(2)));
    let fail_on = |w: &mut World, node| {
        let reason = "no /home".to_owned();
        let failure = SetupFailure {
            exit_code: 126,
            upload: None,
            reason,
            lack: InaccessibleResource::KnownFolder,
        };
        assert!(assign(w, task, [first, node]));
        end_subtask(w, task, AttemptOutcome::SetupFailed(Box::new(failure)));
        w.obey();
    };

    fail_on(w, second);
    if !is_raised(w) {
        assert_eq!(w.record(task).state(), TaskState::Completed);
        return;
    }
    assert!(!assign(w, task, [first, second]));

    fail_on(w, third);
    assert!(!w.cluster.needs_folder_on_each_host(w.record(task).job));
    run(w, task, [first, second]);
}

/// The error line of a subtask explains the failure of its task.
pub fn failed_subtask(w: &mut World) {
    let (lab, nodes) = Lab::new(w, "subtask");
    let task = add(w, lab.spec("wide", cores(2)));
    assert!(assign(w, task, nodes));
    let attempt = end_subtask(w, task, exited(2));
    w.tell(vec![(attempt, "no agent".to_owned())], ReportedAttemptDetails::of_failure);
    assert_eq!(failure_line(w, task), is_raised(w).then_some("no agent"));
}

/// An exit with 0 does not count if a subtask is lost, whichever report comes first.
pub fn lost_subtask(w: &mut World) {
    let (lab, nodes) = Lab::new(w, "lost");
    let task = add(w, lab.spec("wide", cores(2)));

    run(w, task, nodes);
    end_subtask(w, task, SHUT_DOWN);
    end_command(w, task, exited(0));
    assert_eq!(w.cluster.restart_cause(task), Some(RestartCause::HostRestarted));
    w.obey();

    run(w, task, nodes);
    end_command(w, task, exited(0));
    end_subtask(w, task, exited(137));
    assert_eq!(w.cluster.restart_cause(task), Some(RestartCause::NodeFault));
    w.obey();

    run(w, task, nodes);
    end_command(w, task, exited(0));
    w.ok(Action::HostLost { host: w.node(nodes[1]).host });
    assert_eq!(w.cluster.restart_cause(task), Some(RestartCause::HostLost));
}

pub fn unsaved_files(w: &mut World) {
    let (lab, nodes @ [first, _]) = Lab::new(w, "unsaved");
    let spec = with_snapshot(w, lab.spec("wide", cores(2)), first);
    let task = add(w, spec);
    run(w, task, nodes);
    end_command(w, task, exited(0));
    end_subtask(w, task, not_stored());
    assert_eq!(failure_line(w, task), Some(DISK_FULL));
}

pub fn cancelled_exit(w: &mut World) {
    let (lab, nodes) = Lab::new(w, "cancelled");
    let task = add(w, lab.spec("wide", cores(2)));
    run(w, task, nodes);
    end_command(w, task, exited(0));
    w.terminate_task(&lab.job("wide"), "t").unwrap();
    assert_eq!((w.record(task).held_by(), count_rows(w, StoreTable::GangEnd)), (None, 0));
}

/// A task runs in unequal parts, and then again on a single machine.
pub fn division(w: &mut World) {
    let (lab, [first, second, third]) = Lab::new(w, "divided");
    let ranks = Some(Ranks { count: 4, machines_max: 2, is_memory_per_machine: false });
    let resources = Resources { cores: 4, memory_mib: 1_000, gpus: 0 };
    let task = lab.task(w, "ranks", TaskResources { resources, ranks, ..TaskResources::default() });

    let too_few_ranks = vec![(first, 2), (second, 1)];
    let too_many_machines = vec![(first, 2), (second, 1), (third, 1)];
    let same_machine = vec![(first, 2), (first, 2)];
    for parts in [too_few_ranks, too_many_machines, same_machine] {
        assert_eq!(w.ok(Action::AssignParts { task, parts }), CommandOutcome::Assigned(Vec::new()));
    }

    w.ok(Action::AssignParts { task, parts: vec![(first, 3), (second, 1)] });
    start(w, task);
    assert_eq!(w.cluster.part_on(task, second).unwrap().resources.memory_mib, 250);
    assert_eq!(count_rows(w, StoreTable::Division), 1);
    check(w);

    // Claims are not stored, so they reach the state hash through the tasks that fit.
    let other = lab.task(w, "other", cores(3));
    assert_eq!([first, second].map(|node| w.assign(node, &[other]).len()), [0, 1]);

    end_subtask(w, task, SHUT_DOWN);
    w.obey();
    w.run(third, task);
    assert_eq!(count_rows(w, StoreTable::Division), 0);
}

//! Machines whose cards have several models, or are partly used outside Lote.

use super::lab::*;
use crate::state::Action;
use lote_types::model::*;

fn workstation() -> Lab {
    let mut lab = Lab::new(&[size(8, 3)]);
    let models = MachineCards::label(["NVIDIA T400", "NVIDIA A100", "NVIDIA A100"]).unwrap();
    lab.label("m0", GPU_MODEL_LABEL, &models);
    lab
}

fn a100(count: u32) -> Ask {
    Ask::of("anna", size(1, count)).gpu_type("a100")
}

fn report(lab: &mut Lab, gpu_troubles: Vec<(String, GpuProblem)>) {
    let host = lab.w.cluster.hosts().next().unwrap().key;
    let condition = HostHealth { usable_gpus: 2, gpu_troubles, ..HostHealth::default() };
    lab.w.ok(Action::HostCondition { host, condition });
}

#[test]
fn tasks_of_a_type_fill_only_its_cards_and_leave_the_rest_to_others() {
    let mut lab = workstation();
    lab.submit("three", a100(3));
    assert_eq!(lab.why("three"), "no machine of its pool has enough GPUs of type `a100`");

    lab.submit("sweep", a100(1).tasks(3).runs(10));
    assert_eq!(lab.running("sweep"), 2);
    assert!(lab.why("sweep").starts_with("it waits until enough GPUs of type `a100` are certain"));

    lab.submit("any", Ask::of("anna", size(1, 1)).limit(5));
    lab.pass(10);
    assert_eq!((lab.starts("any"), lab.starts("sweep")), (vec![0], vec![0, 0, 10]));
    lab.check();
}

#[test]
fn an_exclusive_task_gets_all_cards_of_its_type() {
    let mut lab = workstation();
    lab.submit("whole", a100(1).exclusive());
    let task = lab.held_tasks("whole")[0];
    assert_eq!(lab.w.cluster.grant_of(task.key, task.last_node).resources.gpus, 2);
}

#[test]
fn a_half_occupied_card_goes_only_to_a_task_that_cannot_do_without_it() {
    let mut lab = Lab::new(&[size(8, 2)]);
    report(&mut lab, vec![("1".to_owned(), GpuProblem::HalfOccupied)]);
    lab.submit("both", Ask::of("anna", size(1, 2)));
    assert_eq!(lab.running("both"), 1);

    lab.submit("sweep", Ask::of("anna", size(1, 1)).tasks(3).runs(10));
    lab.pass(1);
    assert_eq!(lab.running("sweep"), 1);
    assert!(lab.why("sweep").starts_with("it waits for a GPU that is less used outside Lote"));

    report(&mut lab, vec![("1".to_owned(), GpuProblem::Foreign)]);
    lab.pass(1);
    assert_eq!(lab.running("sweep"), 2);
}

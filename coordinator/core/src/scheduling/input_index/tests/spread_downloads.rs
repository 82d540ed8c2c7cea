//! When tasks are spread over machines instead of being packed.

use super::*;

fn task_counts(rig: &mut Rig) -> Vec<usize> {
    rig.settle();
    (0..rig.nodes.len()).map(|machine| rig.running_on(machine).len()).collect()
}

fn four_machines() -> Rig {
    Rig::new(PoolKind::Machines, &[machine(2, 0); 4])
}

#[test]
fn the_tasks_of_a_stored_job_that_must_download_get_a_link_each() {
    let table = JobSpec { stored: Some(Box::default()), ..job_spec("j", "p") };
    for spec in [each_job("j"), table] {
        let mut rig = four_machines();
        rig.submit(spec, &[None; 4]);
        assert_eq!(task_counts(&mut rig), [1, 1, 1, 1]);
    }
}

#[test]
fn tasks_are_packed_if_they_lack_little_or_all_lack_the_same() {
    let small = |task: TaskKey| InputFile { length: 1 << 20, ..file(task.0) };
    let common = |_: TaskKey| file(u64::MAX);
    let cases: [&dyn Fn(TaskKey) -> InputFile; 2] = [&small, &common];

    for input_of in cases {
        let mut rig = four_machines();
        rig.submit(each_job("j"), &[None; 4]);
        rig.inputs.iter_mut().for_each(|(task, files)| *files = vec![input_of(*task)]);
        assert_eq!(task_counts(&mut rig), [2, 2, 0, 0]);
    }
}

#[test]
fn tasks_stay_with_their_files() {
    let mut rig = four_machines();
    rig.submit(each_job("j"), &[2, 2, 3, 3].map(Some));
    assert_eq!(task_counts(&mut rig), [0, 0, 2, 2]);
}

#[test]
fn tasks_are_packed_while_another_job_waits() {
    let mut rig = four_machines();
    rig.submit(each_job("j"), &[None; 3]);
    rig.w.job("other", "p");
    rig.w.task("other", "t");
    assert_eq!(task_counts(&mut rig), [2, 2, 0, 0]);
}

#[test]
fn machines_whose_gpus_are_free_stay_empty() {
    let mut rig = Rig::new(PoolKind::Machines, &[machine(4, 0), machine(4, 0), machine(4, 2)]);
    rig.submit(each_job("j"), &[None; 4]);
    assert_eq!(task_counts(&mut rig), [2, 2, 0]);

    let mut rig = Rig::new(PoolKind::Machines, &[machine(4, 2); 2]);
    let resources = Resources { cores: 1, memory_mib: 0, gpus: 1 };
    let request = Some(Box::new(TaskResources { resources, ..TaskResources::default() }));
    rig.submit(JobSpec { request, ..each_job("j") }, &[None; 2]);
    assert_eq!(task_counts(&mut rig), [2, 0]);
}

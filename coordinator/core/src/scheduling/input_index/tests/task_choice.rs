//! Which task a free machine gets.

use super::*;
use crate::scheduling::input_index::task_choice::PASSES_MAX;

/// Two machines that each run one of the first two tasks.
fn two_busy_machines(
    kind: PoolKind,
    spec: JobSpec,
    waiting: &[Option<usize>],
) -> (Rig, Vec<TaskKey>) {
    let mut rig = Rig::new(kind, &[machine(1, 0); 2]);
    let tasks = rig.submit(spec, &[&[Some(0), Some(1)], waiting].concat());
    rig.settle();
    assert_eq!([rig.running_on(0), rig.running_on(1)], [[tasks[0]], [tasks[1]]]);
    (rig, tasks[2..].to_vec())
}

#[test]
fn a_free_machine_takes_its_own_files_then_those_of_no_machine_then_the_others() {
    for kind in POOL_KINDS {
        let holders = [Some(1), None, Some(0), Some(1), Some(0)];
        let (mut rig, tasks) = two_busy_machines(kind, each_job("j"), &holders);

        let order: Vec<_> = (0..5).map(|_| rig.finish_on(0).unwrap()).collect();
        assert_eq!(order[..3], [2, 4, 1].map(|number| tasks[number]), "{kind:?}");
        assert!(order[3..].contains(&tasks[0]) && order[3..].contains(&tasks[3]), "{kind:?}");
    }
}

#[test]
fn one_plan_fills_each_machine_with_its_own_tasks() {
    for kind in POOL_KINDS {
        let mut rig = Rig::new(kind, &[machine(2, 0); 2]);
        let tasks = rig.submit(each_job("j"), &[0, 0, 0, 0, 1, 1].map(Some));
        rig.plan();
        assert_eq!(rig.running_on(0), tasks[..2], "{kind:?}");
        assert_eq!(rig.running_on(1), tasks[4..], "{kind:?}");
    }
}

#[test]
fn a_list_that_a_user_has_made_keeps_its_order() {
    let stored = |stored: StoredJob| JobSpec { stored: Some(Box::new(stored)), ..each_job("j") };
    let each = Some("inputs/".to_owned());
    let jobs = [
        job_spec("j", "p"),
        stored(StoredJob::default()),
        stored(StoredJob { each, has_parameters: true, ..StoredJob::default() }),
        JobSpec { max_parallel_tasks: 2, ..each_job("j") },
    ];

    for kind in POOL_KINDS {
        for spec in &jobs {
            let (mut rig, tasks) = two_busy_machines(kind, spec.clone(), &[Some(1), Some(0)]);
            assert_eq!(rig.finish_on(0), Some(tasks[0]), "{kind:?} {spec:?}");
        }
    }
}

#[test]
fn a_single_machine_keeps_the_order() {
    for kind in POOL_KINDS {
        let mut rig = Rig::new(kind, &[machine(1, 0)]);
        let tasks = rig.submit(each_job("j"), &[None, None, Some(0)]);
        rig.settle();
        assert_eq!(rig.running_on(0), [tasks[0]]);
        assert_eq!(rig.finish_on(0), Some(tasks[1]));
    }
}

#[test]
fn a_task_with_another_time_limit_is_not_exchanged() {
    for kind in POOL_KINDS {
        let (mut rig, tasks) = two_busy_machines(kind, each_job("j"), &[Some(1)]);
        let mut add = task_add("limited");
        add.max_wall_clock = Span::from_secs(60);
        let limited = rig.w.task_with("j", add);
        rig.inputs.insert(limited, vec![file(limited.0)]);
        rig.holdings.peers_by_file.insert(file(limited.0).content, vec![peer(0)]);

        assert_eq!(rig.finish_on(0), Some(tasks[0]), "{kind:?}");
    }
}

#[test]
fn a_task_that_was_passed_often_enough_goes_next() {
    let mut holders = vec![Some(0); PASSES_MAX + 10];
    holders[0] = Some(1);
    let (mut rig, tasks) = two_busy_machines(PoolKind::Machines, each_job("j"), &holders);

    let passes = (0..holders.len()).position(|_| rig.finish_on(0) == Some(tasks[0]));
    assert_eq!(passes, Some(PASSES_MAX));
}

#[test]
fn two_large_jobs_of_one_user_are_looked_up_once() {
    let mut rig = Rig::new(PoolKind::Machines, &[machine(1, 0); 2]);
    rig.submit(each_job("first"), &[Some(0); 600]);
    rig.submit(each_job("second"), &[Some(1); 600]);
    rig.settle();

    let count_before = rig.lookup_count;
    (0..10).for_each(|number| _ = rig.finish_on(number % 2));
    assert_eq!(rig.lookup_count - count_before, 10, "one more task comes up with each start");
}

#[test]
fn a_job_without_large_files_is_sampled_once_and_other_jobs_never() {
    for (spec, expected) in [(each_job("j"), 20), (job_spec("j", "p"), 0)] {
        let mut rig = Rig::new(PoolKind::Machines, &[machine(1, 0); 2]);
        rig.submit(spec, &[None; 20]);
        rig.inputs.clear();

        rig.settle();
        (0..10).for_each(|_| _ = rig.finish_on(0));
        assert_eq!(rig.lookup_count, expected);
    }
}

//! Which hints the nodes get, and when they are withdrawn.

use super::*;

#[test]
fn a_node_has_one_hint_for_each_running_task_and_then_runs_that_task() {
    for kind in POOL_KINDS {
        let mut rig = Rig::new(kind, &[machine(2, 0); 2]);
        rig.submit(each_job("j"), &[None; 20]);
        rig.settle();

        for machine in [1, 1, 1, 0, 1, 0] {
            assert_eq!([rig.hints[0].len(), rig.hints[1].len()], [2, 2], "{kind:?}");
            assert!(rig.hints[0].iter().all(|task| !rig.hints[1].contains(task)));

            let hinted = rig.hints[machine][0];
            assert_eq!(rig.finish_on(machine), Some(hinted), "{kind:?}");
        }
    }
}

#[test]
fn a_node_is_hinted_what_another_holds_only_if_that_one_has_its_hints() {
    let mut rig = Rig::new(PoolKind::Machines, &[machine(1, 0); 2]);
    let tasks = rig.submit(each_job("j"), &[0, 1, 1, 1].map(Some));
    rig.settle();
    assert_eq!(rig.hints, [[tasks[3]], [tasks[2]]]);
}

#[test]
fn no_core_waits_for_the_node_that_has_the_hint() {
    for kind in POOL_KINDS {
        let mut rig = Rig::new(kind, &[machine(1, 0); 2]);
        let tasks = rig.submit(each_job("j"), &[0, 1, 0].map(Some));
        rig.settle();
        assert_eq!(rig.hints[0], [tasks[2]]);

        assert_eq!(rig.finish_on(1), Some(tasks[2]), "{kind:?}");
        assert!(rig.hints.iter().all(Vec::is_empty));
    }
}

#[test]
fn a_file_that_all_tasks_read_is_not_hinted() {
    let mut rig = Rig::new(PoolKind::Machines, &[machine(1, 0); 2]);
    rig.submit(each_job("j"), &[None; 4]);
    rig.inputs.values_mut().for_each(|files| files.push(file(u64::MAX)));
    rig.settle();

    assert_eq!(rig.hinted_files.len(), 2);
    for (task, files) in &rig.hinted_files {
        assert_eq!(files[..], [file(task.0)]);
    }
}

#[test]
fn cancelling_a_job_withdraws_its_hints() {
    let mut rig = Rig::new(PoolKind::Machines, &[machine(1, 0); 2]);
    rig.submit(each_job("j"), &[None; 6]);
    rig.settle();
    assert_eq!(rig.hints.concat().len(), 2);

    rig.w.terminate("j").unwrap();
    rig.settle();
    assert!(rig.hints.iter().all(Vec::is_empty));
}

#[test]
fn slow_and_draining_workers_get_no_hints() {
    let mut rig = Rig::new(PoolKind::Machines, &[machine(1, 0); 4]);
    rig.holdings.slow_peers.push(peer(1));
    rig.submit(each_job("j"), &[None; 20]);
    rig.settle();
    assert_eq!(rig.hints.iter().map(Vec::len).collect::<Vec<_>>(), [1, 0, 1, 1]);

    rig.w.ok(Action::HostDrain { peer: peer(2), forced: false });
    rig.w.pass_ms(1_000);
    rig.settle();
    assert_eq!(rig.hints.iter().map(Vec::len).collect::<Vec<_>>(), [1, 0, 0, 1]);
}

#[test]
fn a_job_that_keeps_its_order_gets_no_hints() {
    let mut rig = Rig::new(PoolKind::Machines, &[machine(1, 0); 2]);
    let table = JobSpec { stored: Some(Box::default()), ..job_spec("j", "p") };
    rig.submit(table, &[None; 6]);
    rig.settle();
    assert!(rig.hints.iter().all(Vec::is_empty));
}

#[test]
fn the_only_machine_is_hinted_the_next_tasks_unless_it_has_a_coordinator() {
    let table = JobSpec { stored: Some(Box::default()), ..job_spec("j", "p") };
    for has_coordinator in [false, true] {
        let mut rig = Rig::new(PoolKind::Machines, &[machine(1, 0)]);
        if has_coordinator {
            rig.w.found_cluster("coordinator", "http://blob");
        }
        let tasks = rig.submit(table.clone(), &[None, None, Some(0)]);
        rig.settle();

        let expected = if has_coordinator { Vec::new() } else { vec![tasks[1]] };
        assert_eq!(rig.hints[0], expected);
    }
}

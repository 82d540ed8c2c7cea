use super::super::tests::Rig;
use super::*;
use crate::state::testing::*;
use crate::state::{TaskPlace, TaskRecord};
use lote_types::model::*;
use lote_types::spec::*;

fn rig(nodes: u32) -> Rig {
    let mut rig = Rig::new(nodes, 1, |pool| pool.inter_node_communication = true);
    rig.w.job("gangs", "p");
    rig.ask_all(3);
    rig
}

fn has_nodes(rig: &Rig, task: TaskKey) -> bool {
    matches!(rig.w.record(task).place, TaskPlace::Coordinating { .. })
}

/// Terminates a multi-node task, including its subtasks, and notifies the dispatcher.
fn finish(rig: &mut Rig, task: TaskKey) {
    rig.w.terminate_task("gangs", rig.w.record(task).id.clone().as_str()).unwrap();
    rig.w.obey();
    for node in rig.w.nodes("p") {
        rig.dispatcher.on_node_changed(node);
    }
}

#[test]
fn spec_e_m3_the_node_that_was_missing_starts_it() {
    let mut rig = rig(3);
    let task = rig.w.gang("gangs", task_add("t"), 4);
    assert_eq!(rig.step(), 0);
    assert!(rig.dispatcher.wants_room());
    rig.w.resize("p", 4, DeallocationOption::Requeue).unwrap();
    let pool = rig.w.pool_key("p");
    let host = rig.w.host("fourth", 4);
    let node = rig.w.grant(pool, host, true);
    rig.w.ready(node);
    rig.ask_all(3);
    assert_eq!(rig.step(), 1);
    assert!(has_nodes(&rig, task));
    assert!(!rig.dispatcher.wants_room());
}

#[test]
fn tasks_come_in_the_order_of_adding_whatever_they_need() {
    let mut rig = rig(3);
    let first = rig.w.task("gangs", "first");
    let gang = rig.w.gang("gangs", task_add("gang"), 2);
    let last = rig.w.task("gangs", "last");
    rig.step();
    assert!(rig.running(first) && has_nodes(&rig, gang));
    // The last task cannot start. It could only queue behind `first`, not on the nodes of `gang`.
    assert!(!matches!(rig.w.record(last).place, TaskPlace::Running { .. }));
    finish(&mut rig, gang);
    rig.finish(first);
    rig.step();
    assert!(!matches!(rig.w.record(last).place, TaskPlace::Ready));
}

#[test]
fn two_that_do_not_fit_together_come_one_after_the_other() {
    let mut rig = rig(3);
    let tasks = [rig.w.gang("gangs", task_add("a"), 2), rig.w.gang("gangs", task_add("b"), 2)];
    assert_eq!(rig.step(), 1);
    assert_eq!(tasks.map(|task| has_nodes(&rig, task)), [true, false]);
    assert_eq!(rig.plan(), []);
    finish(&mut rig, tasks[0]);
    assert_eq!(rig.step(), 1);
    assert!(has_nodes(&rig, tasks[1]));
}

/// Simulates up to `seconds` seconds, finishing at most one single-node task per second. Returns
/// the second at which `until` held.
fn in_a_busy_pool(rig: &mut Rig, seconds: u64, until: impl Fn(&Rig) -> bool) -> Option<u64> {
    for second in 0..seconds {
        let singles = rig.w.job_record("singles").key;
        let is_due = |task: &&TaskRecord| {
            let started = task.started.filter(|_| matches!(task.place, TaskPlace::Running { .. }));
            task.job == singles
                && started.is_some_and(|started| rig.w.now.since_ms(started) >= 3_000)
        };
        let running = rig.w.cluster.all_tasks().find(is_due).map(|task| task.key);
        if let Some(task) = running {
            rig.finish(task);
        }
        rig.w.pass_ms(1_000);
        rig.step();
        // Idle nodes start a prefetched task.
        for node in rig.w.nodes("p") {
            let waiting: Vec<_> =
                rig.w.cluster.attempts_on(node).filter(|held| !held.started).collect();
            if rig.w.cluster.node_load(node).running == 0
                && let Some(next) = waiting.first()
            {
                rig.w.report(node, next.attempt, true, None);
            }
        }
        if until(rig) {
            return Some(second);
        }
    }
    None
}

#[test]
fn in_a_pool_that_is_never_quiet_it_gathers_its_nodes() {
    let mut rig = rig(3);
    rig.w.job("singles", "p");
    rig.w.tasks("singles", 600);
    rig.step();
    let task = rig.w.gang("gangs", task_add("t"), 3);
    let after = in_a_busy_pool(&mut rig, 120, |rig| has_nodes(rig, task));
    let after = after.expect("it got its nodes");
    assert!(after >= GATHER_AFTER_MS / 1_000 - 1, "it has waited a while before: {after} s");
    finish(&mut rig, task);
    let left = rig.w.job_record("singles").counts.active;
    in_a_busy_pool(&mut rig, 10, |rig| rig.w.job_record("singles").counts.active < left)
        .expect("the others go on");
}

#[test]
fn what_cannot_be_had_keeps_no_one_waiting() {
    let mut rig = rig(3);
    rig.w.job("singles", "p");
    rig.w.tasks("singles", 1_500);
    rig.w.gang("gangs", task_add("too-many"), 4);
    // A task that never ends occupies a node that the multi-node task `t` needs.
    let nodes = rig.w.nodes("p");
    rig.w.job("long", "p");
    let long = rig.w.task("long", "for-ever");
    rig.w.run(nodes[0], long);
    rig.w.gang("gangs", task_add("t"), 3);
    let mut idle = 0;
    for _ in 0..850 {
        in_a_busy_pool(&mut rig, 1, |_| false);
        idle +=
            usize::from(nodes[1..].iter().all(|node| rig.w.cluster.node_load(*node).tasks() == 0));
    }
    assert!((200..=430).contains(&idle), "idle for {idle} s of 850");
}

#[test]
fn higher_priorities_are_not_kept_waiting() {
    let mut rig = rig(2);
    rig.w.job_with(JobSpec { priority: 5, ..job_spec("singles", "p") });
    rig.w.tasks("singles", 400);
    let task = rig.w.gang("gangs", task_add("t"), 2);
    assert_eq!(in_a_busy_pool(&mut rig, 100, |rig| has_nodes(rig, task)), None);
}

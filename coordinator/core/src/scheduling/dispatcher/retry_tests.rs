//! Where retries run, both for plain tasks and for those that the planner places.

use super::tests::Rig;
use crate::state::command::{NodeChange, TaskAdd};
use crate::state::testing::task_add;
use lote_types::model::{DeallocationOption, NodeKey, Resources, TaskKey, TaskResources};

/// Two machines with one slot each. `task` runs on `bad`, and `other` on `good`.
struct TwoMachines {
    rig: Rig,
    good: NodeKey,
    bad: NodeKey,
    task: TaskKey,
    other: TaskKey,
}

impl TwoMachines {
    fn new(is_planned: bool, has_affinity: bool) -> TwoMachines {
        let mut rig = Rig::new(2, 1, |_| ());
        let resources = Resources { cores: 1, memory_mib: 1_000, gpus: 0 };
        rig.w.machine("p-host-0", resources);
        rig.w.machine("p-host-1", resources);
        if is_planned {
            rig.w.asking_job("j", "p", TaskResources { resources, ..TaskResources::default() });
        } else {
            rig.w.job("j", "p");
        }

        let [good, bad] = rig.w.nodes("p")[..] else { panic!("the pool has two nodes") };
        let mut add = TaskAdd { max_retry_count: Some(1), ..task_add("task") };
        if has_affinity {
            add.spec.affinity_id = format!("TVM:{}", rig.w.node(bad).id);
        }
        let task = rig.w.task_with("j", add);
        let other = rig.w.task("j", "other");

        rig.w.run(bad, task);
        rig.w.run(good, other);
        rig.ask_all(4);
        TwoMachines { rig, good, bad, task, other }
    }

    fn of_both_kinds() -> [TwoMachines; 2] {
        [false, true].map(|is_planned| TwoMachines::new(is_planned, false))
    }

    fn fail_after_ms(&mut self, ms: u64) {
        self.rig.w.pass_ms(ms);
        let attempt = self.rig.w.record(self.task).attempt_ref();
        self.rig.w.exit(self.bad, attempt, 1);
        self.rig.dispatcher.on_node_changed(self.bad);
    }

    /// Dispatches, and returns the node of the retry.
    fn step(&mut self) -> Option<NodeKey> {
        self.rig.step();
        self.rig.w.record(self.task).held_by()
    }
}

#[test]
fn after_a_quick_failure_a_retry_waits_for_a_busy_machine_and_holds_up_nothing() {
    for mut lab in TwoMachines::of_both_kinds() {
        lab.fail_after_ms(9_000);
        assert_eq!(lab.step(), None);
        assert_eq!(
            lab.rig.w.cluster.explain_task(lab.task).unwrap().to_string(),
            "it failed within seconds on p-host-1, so its retry waits up to 5 minutes for another \
             machine"
        );

        let later = lab.rig.w.tasks("j", 5);
        assert_eq!(lab.step(), None);
        assert_eq!(lab.rig.w.record(later[0]).held_by(), Some(lab.bad));

        lab.rig.w.cluster = lab.rig.w.reload();
        lab.rig.finish(lab.other);
        assert_eq!(lab.step(), Some(lab.good));
    }
}

#[test]
fn a_retry_waits_for_five_minutes_at_most() {
    for mut lab in TwoMachines::of_both_kinds() {
        lab.fail_after_ms(0);
        lab.rig.w.pass_ms(299_000);
        assert_eq!(lab.step(), None);
        assert!(lab.rig.dispatcher.wants_room());

        lab.rig.w.pass_ms(1_000);
        assert_eq!(lab.step(), Some(lab.bad));
    }
}

#[test]
fn a_retry_does_not_wait_for_a_machine_that_takes_no_tasks() {
    for mut lab in TwoMachines::of_both_kinds() {
        lab.fail_after_ms(0);
        lab.rig
            .w
            .change_node(lab.good, NodeChange::Deallocate(DeallocationOption::TaskCompletion))
            .unwrap();
        assert_eq!(lab.step(), Some(lab.bad));
    }
}

#[test]
fn after_a_longer_run_a_retry_goes_back_to_its_node() {
    for mut lab in TwoMachines::of_both_kinds() {
        lab.rig.finish(lab.other);
        lab.fail_after_ms(11_000);
        assert_eq!(lab.step(), Some(lab.bad));
    }
}

#[test]
fn a_retry_keeps_its_affinity() {
    let mut lab = TwoMachines::new(false, true);
    lab.fail_after_ms(0);
    assert_eq!(lab.step(), Some(lab.bad));
}

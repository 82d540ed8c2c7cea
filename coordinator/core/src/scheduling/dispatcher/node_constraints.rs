//! Node selection for tasks that only some nodes suit: job managers, which may need a node to
//! themselves, retries that avoid a machine, and tasks of jobs that have a preparation task or
//! choose their hosts.

use super::{Dispatcher, PreferredNodes, SpareSlots};
use crate::state::query::ReadyPool;
use crate::state::{Cluster, NodeRequirements};
use lote_types::model::{FillType, JobKey, NodeKey};

/// Maximum number of nodes to sample when checking whether any node suits a task. A sample is
/// enough: all nodes of a pool have one size.
const SAMPLED_NODES_MAX: usize = 64;

impl Dispatcher {
    /// Picks a node for a task: the node that it requests, else one where the job's preparation has
    /// run, else any other. In each group, nodes that hold the task's input come first, then the
    /// pool's `FillType` setting decides. Tasks queue only on prepared nodes, and job managers
    /// never queue.
    pub(super) fn find_constrained_node(
        &self,
        cluster: &Cluster,
        view: &ReadyPool,
        job: JobKey,
        needs: NodeRequirements,
        preferred: PreferredNodes,
        may_prefetch: bool,
    ) -> Option<NodeKey> {
        let is_manager = view.manager(job).is_some();
        let is_avoided = |node: NodeKey| {
            preferred.avoided_machine.is_some_and(|machine| {
                cluster.node(node).is_some_and(|node| cluster.machine_key(node.host) == machine)
            })
        };
        let fits = |node: NodeKey, spare: &SpareSlots, prefetches: bool| {
            let slots = needs.slots(spare.slots);
            let has_free = spare.free >= i64::from(slots);
            let is_dedicated = cluster.node(node).is_some_and(|record| record.dedicated);
            let is_prepared = view.is_prepared(job, node);
            spare.accepts(slots)
                && (has_free || (prefetches && !is_manager && is_prepared))
                && needs.allows(is_dedicated, cluster.node_load(node))
                && !view.is_barred(job, node)
                && !is_avoided(node)
        };

        let in_order = || {
            self.nodes_by_free_slots
                .iter()
                .filter_map(|(_, node)| Some((*node, self.spare_slots.get(node)?)))
        };
        let is_free = |node: NodeKey, spare: &SpareSlots| fits(node, spare, false);
        let affinity_node =
            PreferredNodes { near: &[], ..preferred }.find(&self.spare_slots, is_free);
        if affinity_node.is_some() {
            return affinity_node;
        }

        let is_free_and_prepared = |node: NodeKey, spare: &SpareSlots| {
            fits(node, spare, false) && view.is_prepared(job, node)
        };
        let by_fill_type = |suits: &dyn Fn(NodeKey, &SpareSlots) -> bool| {
            let mut free = in_order().filter(|(node, spare)| suits(*node, spare));
            let best = match view.pool.spec.fill_type {
                FillType::Spread => free.next(),
                FillType::Pack => free.min_by_key(|(node, spare)| (spare.free, *node)),
            };
            best.map(|(node, _)| node)
        };

        let find_prefetching_node = || {
            in_order()
                .filter(|_| may_prefetch)
                .find(|(node, spare)| fits(*node, spare, true))
                .map(|(node, _)| node)
        };

        preferred
            .find(&self.spare_slots, is_free_and_prepared)
            .or_else(|| by_fill_type(&is_free_and_prepared))
            .or_else(|| preferred.find(&self.spare_slots, is_free))
            .or_else(|| by_fill_type(&is_free))
            .or_else(find_prefetching_node)
    }

    /// Whether the task waits only for free slots, judged from a sample of the nodes.
    pub(super) fn has_suitable_node(
        &self,
        cluster: &Cluster,
        view: &ReadyPool,
        job: JobKey,
        needs: NodeRequirements,
    ) -> bool {
        self.requested_slots.keys().take(SAMPLED_NODES_MAX).any(|node| {
            let dispatch_node =
                cluster.dispatch_node(*node).filter(|dispatch_node| dispatch_node.accepts);
            dispatch_node.is_some_and(|dispatch_node| {
                needs.slots <= dispatch_node.record.slots && !view.is_barred(job, *node)
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::DispatchDecision;
    use super::super::tests::Rig;
    use crate::state::command::{Action, TaskAdd};
    use crate::state::testing::*;
    use lote_types::model::*;
    use lote_types::spec::*;

    fn prepared_job(rig: &mut Rig, id: &str, priority: i16) {
        let preparation = PreparationTask {
            spec: task_add("prepare").spec,
            constraints: TaskConstraints::default(),
            wait_for_success: true,
            rerun_on_reboot: true,
        };
        let spec = Box::new(JobSpec { priority, ..job_spec(id, "p") });
        rig.w.ok(Action::JobAdd {
            spec: Box::new(JobSpec { preparation: Some(Box::new(preparation)), ..*spec }),
        });
    }

    #[test]
    fn a_task_that_fits_nowhere_holds_up_no_other_of_its_job() {
        let mut rig = Rig::new(1, 2, |_| ());
        prepared_job(&mut rig, "j", 0);
        let node = rig.w.nodes("p")[0];
        rig.w.task_with("j", TaskAdd { slots: 3, ..task_add("wide") });
        let narrow = rig.w.task("j", "narrow");
        rig.ask_all(2);
        assert_eq!(rig.plan(), [DispatchDecision::Assign { node, tasks: vec![narrow] }]);
    }

    #[test]
    fn nodes_queue_nothing_behind_a_task_that_waits_for_its_preparation() {
        let mut rig = Rig::new(1, 1, |_| ());
        rig.w.job("low", "p");
        let low = rig.w.tasks("low", 20);
        let node = rig.w.nodes("p")[0];
        rig.ask_all(5);
        assert_eq!(rig.step(), 5);
        prepared_job(&mut rig, "high", 1);
        let high = rig.w.task("high", "a");
        let attempts = vec![rig.w.record(low[4]).attempt_ref()];
        assert_eq!(rig.plan(), [DispatchDecision::Recall { node, attempts: attempts.clone() }]);
        rig.w.ok(Action::Recalled { node, attempts });
        rig.dispatcher.on_node_changed(node);
        // Recalled tasks are not assigned again, and the next steps recall the remaining ones.
        for _ in 0..3 {
            rig.step();
        }
        assert_eq!(rig.w.cluster.attempts_on(node).count(), 1);
        rig.finish(low[0]);
        let decisions = rig.plan();
        assert!(
            matches!(&decisions[..], [DispatchDecision::Assign { tasks, .. }] if tasks[0] == high),
            "{decisions:?}"
        );
    }

    fn machine(rig: &mut Rig, host: usize, memory_mib: u64) {
        rig.w.machine(&format!("p-host-{host}"), Resources { cores: 4, memory_mib, gpus: 0 });
    }

    fn memory(memory_mib: u64) -> TaskResources {
        let resources = Resources { memory_mib, ..Resources::default() };
        TaskResources { resources, memory_growth: 2, ..TaskResources::default() }
    }

    #[test]
    fn tasks_that_ask_go_where_the_machine_has_it_and_queue_nowhere() {
        let mut rig = Rig::new(2, 4, |_| ());
        machine(&mut rig, 0, 3_000);
        machine(&mut rig, 1, 9_000);
        rig.w.asking_job("j", "p", memory(2_000));
        let tasks = rig.w.tasks("j", 8);
        rig.w.job_with(JobSpec { priority: -1, ..job_spec("other", "p") });
        let others = rig.w.tasks("other", 8);
        rig.ask_all(8);
        // All tasks are assigned in one step, so resources of tasks in flight must count.
        assert_eq!(rig.step(), 5 + 8);
        assert_eq!(tasks.iter().filter(|task| rig.running(**task)).count(), 5);
        assert!(rig.dispatcher.wants_room(), "a reservation changes with time");
        assert_eq!(rig.plan(), []);
        // A task whose memory request has grown reserves the large machine, and the others keep
        // using the small one.
        let first = tasks[0];
        let second = tasks[1];
        for (task, used_mib) in [(first, 2_500), (second, 0)] {
            let record = rig.w.record(task);
            let node = record.held_by().unwrap();
            let attempt = record.attempt_ref();
            let outcome = match used_mib {
                0 => exited(0),
                _ => AttemptOutcome::OverMemory { exit_code: 137, used_mib, limit_mib: 2_000 },
            };
            rig.w.end(node, attempt, outcome);
            rig.dispatcher.on_node_changed(node);
        }
        let waiting: Vec<TaskKey> = rig
            .w
            .nodes("p")
            .into_iter()
            .flat_map(|node| {
                rig.w.cluster.attempts_on(node).map(|held| held.attempt.task).collect::<Vec<_>>()
            })
            .collect();
        assert!(!waiting.contains(&first) && others.iter().all(|task| waiting.contains(task)));
        // Prefetched tasks are recalled first.
        (0..3).for_each(|_| _ = rig.step());
        assert_eq!(tasks.iter().filter(|task| rig.running(**task)).count(), 4);
        let forecast = crate::scheduling::Forecast::compute(&rig.w.cluster, rig.w.now);
        assert_eq!(forecast.reservations()[0].task, first);
    }
}

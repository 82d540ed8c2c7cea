//! Eviction for job managers that must restart and find no room (`jobs-and-tasks.md` §9). The
//! manager may replace one running task of its own job or of a lower-priority job, whether or not
//! that job allows preemption.
//!
//! As with `preempt`, the freed slots go to the task that is first in the queue then; within its
//! job, that is the manager.

use super::{DispatchDecision, Dispatcher};
use crate::scheduling::preemption_victims::Occupancy;
use crate::scheduling::resources_and_slots::Footprint;
use crate::state::query::ReadyPool;
use crate::state::{Cluster, NodeRequirements};
use lote_types::model::{AttemptRef, JobKey, NodeKey, TaskKey, Timestamp};

const EVICTION_INTERVAL_MS: u64 = 1_000;
/// Maximum number of managers handled in one search.
const MANAGERS_MAX: usize = 16;

/// The attempt to evict for a manager, and its node.
struct Eviction {
    node: NodeKey,
    victim: AttemptRef,
    /// Prefetched attempts that the node would start instead of the manager.
    queued: Vec<AttemptRef>,
}

impl Dispatcher {
    pub(super) fn evict(
        &mut self,
        now: Timestamp,
        cluster: &Cluster,
        view: &ReadyPool,
        decisions: &mut Vec<DispatchDecision>,
    ) {
        if self.next_eviction.is_some_and(|at| now < at) {
            return;
        }

        let has_started =
            |task: TaskKey| cluster.task(task).is_some_and(|task| task.started.is_some());
        let jobs = view
            .shapes()
            .filter(|(_, shape, _)| shape.offers_manager)
            .flat_map(|(.., jobs)| jobs.in_order());
        let managers = jobs.filter_map(|job| Some((job.job, view.manager(job.job)?)));
        let managers: Vec<_> =
            managers.filter(|(_, (task, _))| has_started(*task)).take(MANAGERS_MAX).collect();

        self.is_manager_waiting = !managers.is_empty();
        self.next_eviction = Some(now.plus_ms(EVICTION_INTERVAL_MS));

        let mut used_nodes = Vec::new();
        for (job, (manager, needs)) in managers {
            let Some(eviction) = self.find_eviction(now, cluster, view, job, manager, needs) else {
                continue;
            };
            if used_nodes.contains(&eviction.node) {
                continue;
            }

            used_nodes.push(eviction.node);
            if !eviction.queued.is_empty() {
                decisions.push(DispatchDecision::Recall {
                    node: eviction.node,
                    attempts: eviction.queued,
                });
            }
            decisions.push(DispatchDecision::Evict { manager, victim: eviction.victim });
        }
    }

    /// Picks a running task whose eviction makes room for the job manager. Returns `None` if no
    /// task qualifies, or if room is about to become free anyway.
    fn find_eviction(
        &self,
        now: Timestamp,
        cluster: &Cluster,
        view: &ReadyPool,
        job: JobKey,
        manager: TaskKey,
        needs: NodeRequirements,
    ) -> Option<Eviction> {
        let mut candidates = Vec::new();
        for key in self.requested_slots.keys().copied() {
            let node = cluster
                .node(key)
                .filter(|_| cluster.node_accepts(key) && !cluster.has_subtasks(key));
            let Some(node) = node.filter(|node| node.dedicated || !needs.dedicated) else {
                continue;
            };
            if view.is_barred(job, key) || needs.slots > node.slots {
                continue;
            }

            let remaining = || {
                cluster
                    .attempts_on(key)
                    .filter(|assigned| assigned.ending.is_none() && assigned.slots > 0)
            };
            let running: Vec<_> = remaining().filter(|assigned| assigned.started).collect();
            let used_slots: u32 = running.iter().map(|assigned| u32::from(assigned.slots)).sum();
            let needs = Footprint::from_slots(needs.slots(node.slots));
            let missing = (used_slots + needs.slots).saturating_sub(node.slots.into());

            // A manager may replace only one task.
            let victims =
                running.iter().filter_map(|assigned| cluster.evictable(manager, assigned.attempt));
            let occupancy = Occupancy::from_slots(now, node.slots, used_slots, victims);
            let preemption =
                occupancy.choose_victims(needs, |victim| u32::from(victim.slots) >= missing);
            candidates.extend(preemption.map(|preemption| (key, preemption)));
        }

        let (node, preemption) =
            candidates.into_iter().min_by_key(|(_, preemption)| preemption.harm())?;
        let victim = preemption.attempts().next()?;
        let queued = cluster.attempts_on(node).filter(|assigned| {
            !assigned.started && assigned.ending.is_none() && assigned.slots > 0
        });
        Some(Eviction { node, victim, queued: queued.map(|assigned| assigned.attempt).collect() })
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::Rig;
    use super::*;
    use crate::state::attempts::preemption::RUN_BEFORE_PREEMPTION_MS;
    use crate::state::command::Action;
    use crate::state::testing::*;
    use lote_types::model::*;
    use lote_types::spec::*;

    fn managed(rig: &mut Rig) -> TaskKey {
        let manager = ManagerTask { max_retry_count: Some(1), run_exclusive: true, ..manager() };
        rig.w.ok(Action::JobAdd {
            spec: Box::new(JobSpec {
                manager: Some(Box::new(manager)),
                ..job_spec("managed", "p")
            }),
        });
        rig.w.task_named("managed", "manager").key
    }

    #[test]
    fn a_manager_that_starts_again_takes_the_place_of_a_task_of_its_job() {
        let mut rig = Rig::new(2, 1, |_| ());
        rig.ask_all(1);
        let manager = managed(&mut rig);
        rig.step();
        let worker = rig.w.task("managed", "worker");
        rig.step();
        assert!(rig.running(manager) && rig.running(worker));
        // A task of another job with the same priority takes the slot that the manager frees.
        let node = rig.w.record(manager).held_by().unwrap();
        let attempt = rig.w.record(manager).attempt_ref();
        rig.w.exit(node, attempt, 1);
        rig.w.job("other", "p");
        let other = rig.w.task("other", "other");
        rig.w.run(node, other);
        rig.dispatcher.on_node_changed(node);
        assert_eq!(rig.plan(), [], "nobody is put back that began a moment ago");
        assert!(rig.dispatcher.wants_room());
        rig.w.pass_ms(RUN_BEFORE_PREEMPTION_MS);
        let victim = rig.w.record(worker).attempt_ref();
        assert_eq!(rig.plan(), [DispatchDecision::Evict { manager, victim }]);
        for (victim, is_put_back) in [(rig.w.record(other).attempt_ref(), false), (victim, true)] {
            rig.w.ok(Action::Evict { manager, victim });
            assert_eq!(rig.w.record(victim.task).ending.is_some(), is_put_back);
        }
        rig.w.obey();
        rig.w.nodes("p").into_iter().for_each(|node| rig.dispatcher.on_node_changed(node));
        rig.step();
        assert!(rig.running(manager) && rig.running(other));
        let record = rig.w.record(worker);
        assert_eq!(
            (record.state(), record.retry_count, record.requeue_count),
            (TaskState::Active, 0, 1)
        );
    }
}

//! Assigns tasks to nodes. The dispatcher chooses; this module checks its choice again when the
//! command is applied.

use super::prepare_release::PreparationStatus;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::events::StateEvent;
use crate::state::records::{AwaitedEnd, ChoreKind, TaskPlace};
use crate::state::reply::{CommandOutcome, Reply};
use crate::state::subjects::usage::claims::TakenResources;
use lote_types::model::{AttemptRef, JobState, NodeKey, TaskKey, Timestamp};

/// Age in milliseconds after which a task is no longer started.
pub const TASK_LIFETIME_MS: u64 = 180 * 86_400_000;

/// Maximum number of slots that a node may hold, running and prefetched, however many it requests.
pub fn held_slots_max(slots: u16) -> u32 {
    u32::from(slots) * 64 + 256
}

impl Cluster {
    /// Assigns tasks to a node and returns their attempts. Skips tasks that do not (or no longer)
    /// fit.
    pub(in crate::state) fn assign(
        &mut self,
        context: &mut ApplyContext,
        node: NodeKey,
        tasks: &[TaskKey],
    ) -> Reply {
        context.spend_all(tasks.len())?;

        let mut assigned = Vec::with_capacity(tasks.len());
        for task in tasks {
            assigned.extend(self.assign_one(context, node, *task));
        }

        // Launch only the attempts that need not wait for the job's preparation task.
        let is_to_start =
            |attempt: &&AttemptRef| self.run(**attempt).is_some_and(|run| run.is_to_start());
        let attempts: Vec<AttemptRef> = assigned.iter().filter(is_to_start).copied().collect();
        if !attempts.is_empty() {
            context.event(StateEvent::Launch { node, attempts });
        }

        Ok(CommandOutcome::Assigned(assigned))
    }

    fn assign_one(
        &mut self,
        context: &mut ApplyContext,
        node_key: NodeKey,
        key: TaskKey,
    ) -> Option<AttemptRef> {
        let node = self.pools.node(node_key).filter(|node| self.accepts_tasks(node))?;
        let task = self.tasks.get(key)?;
        let job = self.jobs.get(&task.job)?;
        let pool = &self.pools.get(&node.record.pool)?.record;

        let needs = job.node_requirements(task);
        let readiness = self.preparation_status(job, node);
        // Do not prefetch tasks that must wait for a preparation or behind a multi-node task: the
        // wait may be long.
        let slots_max = match readiness {
            PreparationStatus::Ready if node.subtasks.is_empty() => {
                held_slots_max(node.record.slots)
            }
            _ => u32::from(node.record.slots),
        };
        let free_slots = slots_max.saturating_sub(node.load.slots());
        let slots = needs.slots(node.record.slots);

        let fits = task.place == TaskPlace::Ready
            && (!self.tasks.is_gang(key)
                || (self.is_divided(key) && self.open_subtask(key).is_none()))
            && task.ending != Some(AwaitedEnd::Closed)
            && job.record.state == JobState::Active
            && job.below_parallel_limit(0)
            && job.offers(key)
            && job.record.account == node.record.account
            && job.record.spec.pool == pool.id
            && needs.allows(node.record.dedicated, node.load)
            && (self.find_shortage(job, task, node, &TakenResources::default()).is_none()
                || self.may_prefetch(job, task, node))
            && self.owner_exceeds_on_node(job, node, slots, 1).is_none()
            && readiness != PreparationStatus::Barred
            && slots <= node.record.slots
            && u32::from(slots) <= free_slots;
        if !fits {
            return None;
        }

        let job_key = task.job;
        let attempt = task.attempt.next();
        let now = context.now;
        if self.park_if_too_old(context, key) {
            return None;
        }

        self.forget_division(context, key);
        self.record_overdue_start(context, job_key);

        let place = match readiness {
            PreparationStatus::Underway | PreparationStatus::Needed { waits: true } => {
                TaskPlace::Preparing { node: node_key, at: now, launched: false }
            }
            PreparationStatus::Ready
            | PreparationStatus::Needed { waits: false }
            | PreparationStatus::Barred => TaskPlace::Assigned { node: node_key, at: now },
        };
        self.change_task(context, key, |task| {
            task.attempt = attempt;
            task.ending = None;
            task.last_node = Some(node_key);
            task.slots = slots;
            task.move_to(place, now);
        });

        if matches!(readiness, PreparationStatus::Needed { .. }) {
            self.launch_chore(context, job_key, node_key, ChoreKind::Preparation);
        }

        self.jobs.take_turn(job_key);

        Some(AttemptRef { task: key, attempt })
    }

    /// Whether a task is too old to start. If so, the task keeps its state but leaves the queue
    /// (spec §1.2).
    pub(in crate::state) fn park_if_too_old(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
    ) -> bool {
        let created = self.tasks.get(key).map(|task| task.created);
        let is_too_old =
            created.is_some_and(|created| self.age_clock().since_ms(created) > TASK_LIFETIME_MS);
        if is_too_old {
            self.change_task(context, key, |task| {
                task.place = TaskPlace::Waiting { until: Timestamp::MAX }
            });
        }
        is_too_old
    }
}

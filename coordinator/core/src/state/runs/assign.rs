//! Assigns tasks to nodes. The dispatcher chooses; this module checks its choice again when the
//! command is applied.

use super::chores::PreparationStatus;
use crate::state::cluster::{Cluster, Event};
use crate::state::pools::resources::TakenResources;
use crate::state::records::{ChoreKind, Ending, TaskPlace};
use crate::state::reply::{Outcome, Reply};
use crate::state::step::Step;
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
        step: &mut Step,
        node: NodeKey,
        tasks: &[TaskKey],
    ) -> Reply {
        step.spend_all(tasks.len())?;

        let mut given = Vec::with_capacity(tasks.len());
        for task in tasks {
            given.extend(self.assign_one(step, node, *task));
        }

        // Launch only the attempts that need not wait for the job's preparation task.
        let is_to_start =
            |attempt: &&AttemptRef| self.run(**attempt).is_some_and(|run| run.is_to_start());
        let attempts: Vec<AttemptRef> = given.iter().filter(is_to_start).copied().collect();
        if !attempts.is_empty() {
            step.event(Event::Launch { node, attempts });
        }

        Ok(Outcome::Assigned(given))
    }

    fn assign_one(
        &mut self,
        step: &mut Step,
        node_key: NodeKey,
        key: TaskKey,
    ) -> Option<AttemptRef> {
        let node = self.nodes.get(node_key).filter(|node| self.accepts(node))?;
        let task = self.tasks.get(key)?;
        let job = self.jobs.get(&task.job)?;
        let pool = &self.pools.get(&node.record.pool)?.record;

        let needs = job.needs(task);
        let readiness = self.readiness(job, node);
        // Do not prefetch tasks that must wait for a preparation or behind a multi-node task: the
        // wait may be long.
        let most = match readiness {
            PreparationStatus::Ready if node.subtasks.is_empty() => {
                held_slots_max(node.record.slots)
            }
            _ => u32::from(node.record.slots),
        };
        let room = most.saturating_sub(node.load.slots());
        let slots = needs.slots(node.record.slots);

        let fits = task.place == TaskPlace::Ready
            && (!self.gangs.contains_key(&key)
                || (self.is_divided(key) && self.open_subtask(key).is_none()))
            && task.ending != Some(Ending::Closed)
            && job.record.state == JobState::Active
            && job.below_parallel_limit(0)
            && job.offers(key)
            && job.record.account == node.record.account
            && job.record.spec.pool == pool.id
            && needs.allows(node.record.dedicated, node.load)
            && (self.lack(job, task, node, &TakenResources::default()).is_none()
                || self.may_wait_on_node(job, task, node))
            && self.owner_lacks_share(job, node, slots, 1).is_none()
            && readiness != PreparationStatus::Barred
            && slots <= node.record.slots
            && u32::from(slots) <= room;
        if !fits {
            return None;
        }

        let job_key = task.job;
        let attempt = task.attempt.next();
        let now = step.now;
        if self.is_too_old(step, key) {
            return None;
        }

        self.forget_division(step, key);
        self.note_overdue_start(step, job_key);

        let place = match readiness {
            PreparationStatus::Underway | PreparationStatus::Needed { waits: true } => {
                TaskPlace::Preparing { node: node_key, at: now, launched: false }
            }
            PreparationStatus::Ready
            | PreparationStatus::Needed { waits: false }
            | PreparationStatus::Barred => TaskPlace::Assigned { node: node_key, at: now },
        };
        self.change_task(step, key, |task| {
            task.attempt = attempt;
            task.ending = None;
            task.last_node = Some(node_key);
            task.slots = slots;
            task.move_to(place, now);
        });

        if matches!(readiness, PreparationStatus::Needed { .. }) {
            self.give_chore(step, job_key, node_key, ChoreKind::Preparation);
        }

        self.turns += 1;
        if let Some(job) = self.jobs.get_mut(&job_key) {
            job.turn = self.turns;
        }

        Some(AttemptRef { task: key, attempt })
    }

    /// Whether a task is too old to start. If so, the task keeps its state but leaves the queue
    /// (spec §1.2).
    pub(in crate::state) fn is_too_old(&mut self, step: &mut Step, key: TaskKey) -> bool {
        let created = self.tasks.get(key).map(|task| task.created);
        let is_too_old =
            created.is_some_and(|created| self.age_clock().since_ms(created) > TASK_LIFETIME_MS);
        if is_too_old {
            self.change_task(step, key, |task| {
                task.place = TaskPlace::Waiting { until: Timestamp::MAX }
            });
        }
        is_too_old
    }
}

//! The node's queue: asks the leader for tasks, takes them in, and starts those that fit.

use super::{NodeEffect, NodeMachine, RemovalState, RunningAttempt, SHORT_TASK_MS, lost};
use crate::attempt::assigned_attempt::AssignedAttempt;
use crate::machine::clock::HostTime;
use crate::node::prefetch::is_worth_reporting;
use lote_types::model::{AttemptOutcome, AttemptRef};
use lote_types::protocol::host::{AttemptRole, HostMessage, NodePhase, SharedJobData, TaskChunk};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The maximum number of queued tasks. A node never requests this many, so exceeding it indicates a
/// bug in the leader.
const QUEUE_MAX: usize = 8_192;
/// The maximum number of queued tasks that a node adds to its request while their owners may
/// fill no further slot.
const HELD_BACK_MAX: u32 = 1_024;

impl NodeMachine {
    pub fn on_chunk(&mut self, now: HostTime, chunk: TaskChunk) -> Vec<NodeEffect> {
        let jobs: Vec<Arc<SharedJobData>> = chunk.jobs.into_iter().map(Arc::new).collect();
        let queued: BTreeSet<AttemptRef> =
            self.queue.iter().map(|work| work.launch.attempt).collect();

        for launch in chunk.tasks {
            let attempt = launch.attempt;
            // Skip duplicates: a new leader resends attempts whose delivery it cannot confirm.
            let is_known = queued.contains(&attempt)
                || self.running.contains_key(&attempt)
                || self.unacknowledged.contains_key(&attempt)
                || self.overtaken.contains(&attempt);
            if is_known || self.removal != RemovalState::No {
                continue;
            }

            let job = usize::try_from(launch.job).ok().and_then(|index| jobs.get(index));
            if self.is_ending() || self.has_disk_fault() || (self.is_full() && launch.slots > 0) {
                self.report_unstarted(now, attempt, AttemptOutcome::Killed { exit_code: None });
                continue;
            }

            let refusal = match job {
                None => Some("internal error: the coordinator sent a malformed batch of tasks"),
                Some(_) if self.phase == NodePhase::Unusable && !self.is_full() => {
                    Some("the node is unusable")
                }
                Some(_) if launch.slots > self.grant.slots => {
                    Some("the task needs more slots than the node has")
                }
                Some(_) if self.queue.len() >= QUEUE_MAX => {
                    Some("internal error: the node was sent more tasks than it asked for")
                }
                Some(_) => None,
            };

            match (job, refusal) {
                // An attempt without slots goes first: it needs no free slot, and other attempts
                // wait for it.
                (Some(job), None) if launch.slots == 0 => {
                    self.queue.push_front(AssignedAttempt { job: Arc::clone(job), launch }.into());
                }
                (Some(job), None) => {
                    self.owner_slots.update(now, &launch);
                    self.queue.push_back(AssignedAttempt { job: Arc::clone(job), launch }.into())
                }
                (_, reason) => {
                    self.report_unstarted(now, attempt, lost(reason.unwrap_or_default()))
                }
            }
        }

        self.finish_step(now, Vec::new())
    }

    /// Starts queued tasks in the order of arrival, which is the leader's order of priority; a
    /// large task at the head is not overtaken. Skips the tasks of users who may fill no further
    /// slot.
    pub(super) fn start_queued(&mut self, now: HostTime, effects: &mut Vec<NodeEffect>) {
        let is_full = self.is_full();
        if (self.phase != NodePhase::Ready && !is_full)
            || self.is_ending()
            || self.removal != RemovalState::No
        {
            return;
        }

        self.expire_owner_slots(now);
        while let Some(position) = self.next_in_queue() {
            let work = &self.queue[position];
            let slots = work.launch.slots;
            let exceeds_slots = self.slots_held + u32::from(slots) > u32::from(self.grant.slots);
            if exceeds_slots || (is_full && slots > 0) || self.must_wait_for_storing(work) {
                break;
            }

            // An earlier attempt of the same task may still be ending, and both use the same
            // directory.
            let directory = work.directory_name();
            if work.launch.part != AttemptRole::Application
                && self.running.values().any(|running| running.directory == directory)
            {
                break;
            }
            if self.prepared.is_writing_to(&directory) {
                break;
            }

            let Some(work) = self.queue.remove(position) else { break };
            self.slots_held += u32::from(slots);
            let attempt = work.launch.attempt;
            self.retention.forget(&directory);
            self.starts_due.insert((now.ms + SHORT_TASK_MS, attempt));
            let preparation = self.prepared.take(now, attempt, &directory);

            let running = RunningAttempt { preparation, ..RunningAttempt::new(&work, now) };
            self.running.insert(attempt, running);
            self.note_last_task(&work);
            effects.push(NodeEffect::Start(work));
        }
    }

    pub(super) fn request_tasks(&mut self, now: HostTime, effects: &mut Vec<NodeEffect>) {
        self.prefetch_computed_ms = now.ms;
        let node_slots = u32::from(self.grant.slots);
        let level = if self.accepts_tasks() {
            // Tasks of several slots may have to queue although a slot is free.
            let is_full = self.slots_held >= node_slots
                || self.queue.front().is_some_and(|next| {
                    self.slots_held + u32::from(next.launch.slots) > node_slots
                });
            let busy = if is_full { self.running.len() } else { 0 };
            let computing = self.running.iter().filter(|(key, _)| !self.storing.has_freed(**key));
            let ages_ms = computing.map(|(_, running)| now.ms.saturating_sub(running.started.ms));

            // Tasks that may not start must not keep the leader from sending those of other users.
            let held_back = if self.keeps_slot_for_other_user() { self.queue.len() } else { 0 };
            let held_back = u32::try_from(held_back).unwrap_or(u32::MAX).min(HELD_BACK_MAX);
            self.prefetch.level(node_slots, ages_ms.take(busy)).saturating_add(held_back)
        } else {
            0
        };

        if is_worth_reporting(self.requested_slots, level, node_slots) {
            self.requested_slots = level;
            effects
                .push(NodeEffect::Tell(HostMessage::Ask { node: self.grant.node, slots: level }));
        }
    }
}

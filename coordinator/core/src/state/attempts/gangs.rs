//! Tasks that run on several nodes at the same time: multi-instance tasks, here *gangs*
//! (`task-execution.md` §13).
//!
//! ```text
//! the task:
//! Ready ─► Preparing ─► Coordinating ──────────► Coordinating, launched ─► Running ─► …
//! each subtask:
//!            Held    ─► Assigned ─► Running ─► Coordinated ─────────────────────► Ending
//! ```
//!
//! One command assigns N nodes to the task, all or none. The task has a *subtask* on each node,
//! number 0 on the primary. A subtask runs the coordination command. When the last subtask has
//! returned 0 (only this module decides that), the task's own command is sent to the primary as an
//! ordinary attempt of the task.
//!
//! When the task's attempt ends, for any reason, its subtasks end too: one rule
//! ([`Cluster::settle_gang`]) covers every cause. The next attempt waits until every node has
//! confirmed the end or is certainly gone.

use super::attempt_ends::AttemptVerdict;
use super::prepare_release::PreparationStatus;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::applying::stored_message::StoredMessage;
use crate::state::cluster::Cluster;
use crate::state::events::StateEvent;
use crate::state::query::WaitReason;
use crate::state::records::{
    AwaitedEnd, ChoreKind, GangRecord, HostState, SubtaskPlace, SubtaskRecord, TaskPlace,
    TaskRecord,
};
use crate::state::reply::{CommandOutcome, Reply};
use crate::state::subjects::jobs::indexed_job::IndexedJob;
use crate::state::subjects::pools::indexed_node::IndexedNode;
use crate::state::subjects::usage::claims::TakenResources;
use lote_types::model::{
    AccountId, AttemptOutcome, AttemptRef, FailureInfo, JobKey, JobState, NodeKey, TaskKey,
    Timestamp,
};
use lote_types::parse::hostlist;
use lote_types::protocol::host::{AttemptEnd, AttemptReport, KillReason, TaskDirectory};
use std::collections::BTreeSet;

/// Maximum number of nodes for one task. One log entry must be able to assign all the nodes, or to
/// end all their subtasks.
pub const INSTANCES_MAX: u16 = 200;

/// Whether a multi-node task currently holds its nodes: it is preparing, coordinating or running.
pub(super) fn has_nodes(task: &TaskRecord) -> bool {
    let place = task.place;
    matches!(
        place,
        TaskPlace::Preparing { .. } | TaskPlace::Coordinating { .. } | TaskPlace::Running { .. }
    )
}

/// Storing and indexing multi-node tasks (gangs) and their subtasks.
impl Cluster {
    pub(in crate::state) fn add_gang(&mut self, context: &mut ApplyContext, record: GangRecord) {
        let GangRecord { task, job, .. } = record;
        self.tasks.add_gang(context, record);
        self.index_gang(job, task);
    }

    pub(in crate::state) fn index_gang(&mut self, job: JobKey, task: TaskKey) {
        // A divided task waits among the ordinary tasks.
        if !self.is_divided(task) {
            self.jobs.count_gang(job, task, true);
        }
    }

    /// Adds a subtask to the indexes of its job, its node and the resources in use, or removes it.
    pub(in crate::state) fn count_subtask(&mut self, record: &SubtaskRecord, is_added: bool) {
        self.update_claim(self.subtask_claim(record), is_added);
        self.jobs.count_subtask(record, is_added);
        self.pools.count_subtask(record, is_added);
    }

    /// Stores a subtask, updates the indexes, and marks its job and node for re-evaluation.
    fn store_subtask(&mut self, context: &mut ApplyContext, record: SubtaskRecord) {
        if let Some(earlier) = self.tasks.store_subtask(context, record.clone()) {
            self.count_subtask(&earlier, false);
        }
        self.count_subtask(&record, true);

        let node = record.node;
        self.mark_job_and_nodes(context, record.job, Some(node), record.hold().map(|_| node));
    }

    fn change_subtask(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
        change: impl FnOnce(&mut SubtaskRecord),
    ) {
        let Some(mut record) = self.tasks.subtask(key).cloned() else { return };
        change(&mut record);
        self.store_subtask(context, record);
    }

    /// Removes the multi-node record (gang) and the subtasks of a task that is being removed.
    pub(in crate::state) fn forget_gang(&mut self, context: &mut ApplyContext, task: &TaskRecord) {
        if !self.tasks.is_gang(task.key) {
            return;
        }

        self.jobs.count_gang(task.job, task.key, false);
        let job_id = self.job(task.job).map(|job| job.id.as_str().to_owned());

        for record in self.remove_gang(context, task.account, task.key) {
            let node = record.node;
            if self.pools.has_node(node) {
                if record.is_in_flight() {
                    let attempt = record.attempt_ref();
                    let reason = KillReason::Fenced;
                    context.event(StateEvent::Kill { node, attempt, reason });
                }

                let job_id = job_id.clone().unwrap_or_default();
                let task_id = task.id.as_str().to_owned();
                let directory = TaskDirectory { job_id, task_id, task: task.key };
                context.event(StateEvent::Clean { node, directory });
            }

            self.mark_job_and_nodes(context, task.job, Some(node), None);
        }
    }

    /// Deletes the records that make a task a gang, and returns its subtasks.
    pub(super) fn remove_gang(
        &mut self,
        context: &mut ApplyContext,
        account: AccountId,
        task: TaskKey,
    ) -> Vec<SubtaskRecord> {
        // Release the claims first: those of a divided task depend on its division.
        let subtasks: Vec<SubtaskRecord> = self.subtasks_of(task).cloned().collect();
        for subtask in &subtasks {
            self.count_subtask(subtask, false);
        }
        self.tasks.remove_gang(context, account, task)
    }
}

/// Assigning multi-node tasks (gangs) to nodes.
impl Cluster {
    /// Whether the node could run a multi-node task of this job if the node were empty.
    pub(in crate::state) fn suits_gangs(&self, job: &IndexedJob, node: &IndexedNode) -> bool {
        let Some(pool) = self.pool(node.record.pool) else { return false };
        let is_for_gangs = if pool.spec.follows_machines && self.has_new_claims(job) {
            true
        } else {
            node.record.slots == 1 && pool.spec.inter_node_communication
        };

        self.accepts_tasks(node)
            && is_for_gangs
            && self.takes_task_parts(node.record.host)
            && node.record.account == job.record.account
            && pool.id == job.record.spec.pool
            && self.preparation_status(job, node) != PreparationStatus::Barred
    }

    pub(in crate::state) fn is_node_empty(node: &IndexedNode) -> bool {
        node.load.tasks() == 0 && node.load.closing == 0 && node.subtasks.is_empty()
    }

    /// Filters `nodes` in order, keeping each node that can run a subtask now in addition to the
    /// nodes already kept. In a pool with one node per machine the task shares its nodes with other
    /// tasks; in other pools the nodes must be empty, and may share a machine.
    pub fn gang_nodes(
        &self,
        task: TaskKey,
        nodes: impl Iterator<Item = NodeKey>,
    ) -> impl Iterator<Item = NodeKey> {
        let task_and_job =
            self.tasks.get(task).and_then(|task| Some((task, self.jobs.get(&task.job)?)));
        let mut claimed = TakenResources::default();

        nodes.filter(move |node| {
            let Some(((task, job), node)) = task_and_job.zip(self.pools.node(*node)) else {
                return false;
            };
            let has_new_claims = self.has_new_claims(job);
            let has_room = if has_new_claims && self.is_per_machine_pool(node.record.pool) {
                node.load.slots() + u32::from(task.slots) <= node.record.slots.into()
            } else {
                Self::is_node_empty(node)
            };

            let fits = has_room
                && self.suits_gangs(job, node)
                && (!has_new_claims || self.find_shortage(job, task, node, &claimed).is_none());

            if let Some(claim) = self.gang_member_claim(job, task.key, node).filter(|_| fits) {
                claimed.take(&claim);
            }
            fits
        })
    }

    /// Assigns nodes to a task, the primary first. Assigns none if any node is not (or no longer)
    /// suitable.
    pub(in crate::state) fn assign_gang(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
        nodes: &[NodeKey],
    ) -> Reply {
        context.spend_all(nodes.len())?;
        let nothing_assigned = Ok(CommandOutcome::Assigned(Vec::new()));
        let nodes = self.sort_in_rank_order(key, nodes.to_vec());
        let Some(task) = self.tasks.get(key) else { return nothing_assigned };
        let Some(gang) = self.tasks.gang(key) else { return nothing_assigned };
        let Some(job) = self.jobs.get(&task.job) else { return nothing_assigned };
        let Some(primary) = nodes.first().copied() else { return nothing_assigned };

        let fits = nodes.len() == usize::from(gang.record.instances)
            && nodes.iter().collect::<BTreeSet<_>>().len() == nodes.len()
            && !self.is_divided(key)
            && self.may_take_nodes(job, task)
            && self.gang_nodes(key, nodes.iter().copied()).count() == nodes.len()
            && self.pools.node(primary).is_some_and(|node| {
                self.owner_exceeds_on_node(job, node, task.slots, gang.record.instances).is_none()
            });
        if !fits || self.park_if_too_old(context, key) {
            return nothing_assigned;
        }

        self.place_gang(context, key, &nodes)
    }

    pub(super) fn sort_in_rank_order(&self, key: TaskKey, mut nodes: Vec<NodeKey>) -> Vec<NodeKey> {
        if self.is_slurm_task(key) {
            // Sort by host name: scripts assume that the first host in the sorted list runs the
            // script and rank 0.
            nodes.sort_by_key(|node| {
                Some(hostlist::sort_key(&self.host(self.node(*node)?.host)?.name))
            });
        }
        nodes
    }

    /// Whether the task and its job allow a new attempt on several nodes.
    pub(super) fn may_take_nodes(&self, job: &IndexedJob, task: &TaskRecord) -> bool {
        task.place == TaskPlace::Ready
            && task.ending != Some(AwaitedEnd::Closed)
            && self.open_subtask(task.key).is_none()
            && job.record.state == JobState::Active
            && job.below_parallel_limit(0)
            && job.offers(task.key)
    }

    /// Begins an attempt on nodes that the caller has checked.
    pub(super) fn place_gang(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
        nodes: &[NodeKey],
    ) -> Reply {
        let nothing_assigned = Ok(CommandOutcome::Assigned(Vec::new()));
        let Some((task, gang)) = self.tasks.get(key).zip(self.tasks.gang(key)) else {
            return nothing_assigned;
        };
        let Some((job, &primary)) = self.jobs.get(&task.job).zip(nodes.first()) else {
            return nothing_assigned;
        };

        let job_key = task.job;
        let account = task.account;
        let attempt = task.attempt.next();
        let now = context.now;
        let existing_subtasks = gang.subtasks.clone();

        let readiness = |node: &NodeKey| {
            self.pools.node(node).map(|node| (node, self.preparation_status(job, node)))
        };
        let unprepared: Vec<NodeKey> = nodes
            .iter()
            .filter_map(readiness)
            .filter_map(|(node, readiness)| match readiness {
                PreparationStatus::Needed { .. } => Some(node.record.key),
                PreparationStatus::Ready
                | PreparationStatus::Underway
                | PreparationStatus::Barred => None,
            })
            .collect();

        self.record_overdue_start(context, job_key);
        for (number, node) in (0..).zip(nodes) {
            let subtask_key = existing_subtasks
                .get(&number)
                .copied()
                .unwrap_or_else(|| self.counters.issue_task());
            let record = SubtaskRecord {
                key: subtask_key,
                account,
                job: job_key,
                task: key,
                number,
                node: *node,
                attempt,
                place: SubtaskPlace::Held,
                given: now,
                state_changed: now,
                previous_state: None,
                started: None,
                ended: None,
                exit_code: None,
                failure: None,
            };
            self.store_subtask(context, record);
        }

        for node in &unprepared {
            self.launch_chore(context, job_key, *node, ChoreKind::Preparation);
        }

        self.change_task(context, key, |task| {
            task.attempt = attempt;
            task.ending = None;
            task.last_node = Some(primary);
        });
        if !self.launch_gang(context, key) {
            let place = TaskPlace::Preparing { node: primary, at: now, launched: false };
            self.change_task(context, key, |task| task.move_to(place, now));
        }

        self.jobs.take_turn(job_key);

        Ok(CommandOutcome::Assigned(vec![AttemptRef { task: key, attempt }]))
    }

    /// Sends the subtasks to their hosts if all nodes are prepared. Returns whether they were sent.
    fn launch_gang(&mut self, context: &mut ApplyContext, key: TaskKey) -> bool {
        let Some(task) = self.tasks.get(key) else { return false };
        let Some(gang) = self.tasks.gang(key) else { return false };
        let Some(primary) = task.last_node else { return false };
        let Some(job) = self.jobs.get(&task.job) else { return false };

        let subtasks: Vec<TaskKey> = gang.subtasks.values().copied().collect();
        let is_ready = |key: &TaskKey| {
            let node = self.tasks.subtask(*key).and_then(|subtask| self.pools.node(subtask.node));
            node.is_some_and(|node| self.preparation_status(job, node) == PreparationStatus::Ready)
        };
        if !subtasks.iter().all(is_ready) {
            return false;
        }

        let now = context.now;
        for key in subtasks {
            self.change_subtask(context, key, |subtask| {
                subtask.move_to(SubtaskPlace::Assigned, now)
            });
            if let Some(subtask) = self.tasks.subtask(key) {
                context.event(StateEvent::Launch {
                    node: subtask.node,
                    attempts: vec![subtask.attempt_ref()],
                });
            }
        }

        self.change_task(context, key, |task| {
            task.move_to(TaskPlace::Coordinating { node: primary, launched: false }, now);
            task.started = Some(now);
        });

        true
    }

    /// Handles the end of a job preparation task on a node. Multi-node tasks that hold the node
    /// proceed if `ready`, or else are requeued.
    pub(in crate::state) fn finish_gang_preparation(
        &mut self,
        context: &mut ApplyContext,
        job: JobKey,
        node: NodeKey,
        ready: bool,
    ) {
        let Some(node_entry) = self.pools.node(node) else { return };
        let held = node_entry.subtasks.iter().filter_map(|key| self.tasks.subtask(*key));
        let held = held.filter(|subtask| subtask.job == job && subtask.place == SubtaskPlace::Held);
        let tasks: Vec<TaskKey> = held.map(|subtask| subtask.task).collect();

        for task in tasks {
            if ready {
                self.launch_gang(context, task);
            } else if self.tasks.get(task).is_some_and(has_nodes) {
                self.emit_preparation_failed(context, task);
                self.requeue_attempt(context, task, None, false, |_| ());
            }
        }
    }
}

/// Progress and end of subtasks on their nodes.
impl Cluster {
    /// Records that the coordination command of these subtasks returned 0. Once all subtasks of a
    /// task have succeeded, sends the task's own command to the primary node.
    pub(in crate::state) fn finish_coordination(
        &mut self,
        context: &mut ApplyContext,
        node: NodeKey,
        attempts: &[AttemptRef],
    ) -> Reply {
        context.spend_all(attempts.len())?;
        for attempt in attempts {
            let is_coordinating = |subtask: &&SubtaskRecord| {
                matches!(subtask.place, SubtaskPlace::Assigned | SubtaskPlace::Running)
            };
            let subtask =
                self.run_on(node, *attempt).and_then(|_| self.tasks.subtask(attempt.task));
            let Some(subtask) = subtask.filter(is_coordinating) else { continue };

            let key = subtask.key;
            let task = subtask.task;
            self.subtask_started(context, key, None);
            self.change_subtask(context, key, |subtask| subtask.place = SubtaskPlace::Coordinated);
            self.pass_barrier(context, task);
        }

        Ok(CommandOutcome::Done)
    }

    fn pass_barrier(&mut self, context: &mut ApplyContext, key: TaskKey) {
        let Some(task) = self.tasks.get(key) else { return };
        let Some(gang) = self.tasks.gang(key) else { return };
        let TaskPlace::Coordinating { node, launched: false } = task.place else { return };

        // `Ended` counts as success: if the subtask's coordination command had failed, the task
        // would no longer be coordinating.
        let has_passed = |subtask: &SubtaskRecord| {
            matches!(subtask.place, SubtaskPlace::Coordinated | SubtaskPlace::Ended)
        };
        if !gang.subtasks.values().filter_map(|key| self.tasks.subtask(*key)).all(has_passed) {
            return;
        }

        let attempts = vec![task.attempt_ref()];
        self.change_task(context, key, |task| {
            task.place = TaskPlace::Coordinating { node, launched: true }
        });
        context.event(StateEvent::Launch { node, attempts });
    }

    fn subtask_started(&mut self, context: &mut ApplyContext, key: TaskKey, at: Option<Timestamp>) {
        let Some(subtask) = self.tasks.subtask(key) else { return };
        if subtask.place != SubtaskPlace::Assigned {
            return;
        }

        let node = subtask.node;
        let number = subtask.number;
        let assigned_at = subtask.given;
        let now = context.now;
        self.change_subtask(context, key, |subtask| {
            subtask.move_to(SubtaskPlace::Running, now);
            subtask.started = Some(at.unwrap_or(now).max(assigned_at).min(now));
        });

        // Do not count subtask 0: the primary node counts the start of the task itself.
        if number > 0 {
            self.record_start(context, node, key);
        }
    }

    /// Applies a node's report to a subtask. The caller has checked that the attempt is current.
    pub(super) fn report_subtask(&mut self, context: &mut ApplyContext, report: &AttemptReport) {
        let Some(subtask) = self.tasks.subtask(report.attempt.task) else { return };
        let key = subtask.key;
        let now = context.now;
        let Some(end) = &report.end else {
            self.subtask_started(context, key, report.started);
            return;
        };

        let was_asked = subtask.place == SubtaskPlace::Ending;
        self.record_subtask_outcome(context, key, &end.outcome);
        if was_asked {
            self.change_subtask(context, key, |subtask| subtask.move_to(SubtaskPlace::Ended, now));
            self.record_unsaved_files(context, key, &end.outcome);
            return;
        }

        if report.started.is_some() {
            self.subtask_started(context, key, report.started);
        }

        let Some(subtask) = self.tasks.subtask(key) else { return };
        let task = subtask.task;
        let number = subtask.number;
        let was_coordinated = subtask.place == SubtaskPlace::Coordinated;
        self.close_subtask(context, key, SubtaskPlace::Ended, Some(&end.outcome));
        self.record_unsaved_files(context, key, &end.outcome);

        let is_lost = end.outcome.is_cut_short();
        if was_coordinated {
            // Unless the subtask is lost, the coordination command's background processes have
            // merely exited, and the primary decides the task's result.
            if is_lost {
                self.request_requeue(context, task, AwaitedEnd::Recover);
            }
            return;
        }

        // Exit code 0 is unexpected here: a subtask whose command returns 0 is reported as
        // coordinated and stays open.
        let outcome = match &end.outcome {
            AttemptOutcome::Exited { exit_code: 0, .. } => AttemptOutcome::Lost {
                reason: StoredMessage::CoordinationEnded.text(context.version),
            },
            other => other.clone(),
        };
        if self.tasks.get(task).is_some_and(has_nodes) {
            self.coordination_ended(context, task, number, &AttemptEnd { at: end.at, outcome });
        }
    }

    /// Records that a subtask could not store the files that it changed in the job's folder. Its
    /// task may have ended already.
    fn record_unsaved_files(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
        outcome: &AttemptOutcome,
    ) {
        let job = self.tasks.subtask(key).and_then(|subtask| self.job(subtask.job));
        if let AttemptOutcome::Exited { upload: Some(failure), .. } = outcome
            && job.is_some_and(|job| job.spec.snapshot.is_some())
        {
            self.change_subtask(context, key, |subtask| subtask.failure = Some(failure.clone()));
        }
    }

    /// Records how a subtask ended, on its own or with its task. Only the first result is kept.
    pub(super) fn close_subtask(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
        place: SubtaskPlace,
        outcome: Option<&AttemptOutcome>,
    ) {
        let now = context.now;
        self.change_subtask(context, key, |subtask| {
            if matches!(subtask.place, SubtaskPlace::Ending | SubtaskPlace::Ended) {
                subtask.place = place;
                return;
            }

            let (exit_code, failure) = match (subtask.place, outcome) {
                (SubtaskPlace::Coordinated, _) => (Some(0), None),
                (_, Some(AttemptOutcome::Exited { exit_code, .. })) => {
                    (Some(*exit_code), Some(FailureInfo::exit_code(*exit_code)))
                }
                (_, Some(AttemptOutcome::NotStarted(failure))) => (None, Some(*failure.clone())),
                (_, Some(AttemptOutcome::WallClock { exit_code })) => {
                    (*exit_code, Some(FailureInfo::wall_clock()))
                }
                _ => (None, Some(FailureInfo::ended_by_user())),
            };

            subtask.move_to(place, now);
            subtask.ended = Some(now);
            subtask.exit_code = exit_code;
            subtask.failure = failure.map(Box::new);
        });
    }

    /// Ends the subtasks of a multi-node task that no longer holds its nodes: subtasks live only as
    /// long as the task's attempt.
    pub(in crate::state) fn settle_gang(&mut self, context: &mut ApplyContext, key: TaskKey) {
        self.settle_gang_end(context, key);
        if self.tasks.get(key).is_none_or(has_nodes) {
            return;
        }

        let Some(gang) = self.tasks.gang(key) else { return };
        let subtasks: Vec<TaskKey> = gang.subtasks.values().copied().collect();
        for key in subtasks {
            self.end_subtask(context, key);
        }
    }

    pub(super) fn end_subtask(&mut self, context: &mut ApplyContext, key: TaskKey) {
        let Some(subtask) = self.tasks.subtask(key) else { return };
        match subtask.place {
            SubtaskPlace::Ending | SubtaskPlace::Ended => {}
            SubtaskPlace::Held => self.close_subtask(context, key, SubtaskPlace::Ended, None),
            SubtaskPlace::Assigned | SubtaskPlace::Running | SubtaskPlace::Coordinated => {
                let node = subtask.node;
                let attempt = subtask.attempt_ref();
                context.event(StateEvent::Kill { node, attempt, reason: KillReason::Ended });
                self.close_subtask(context, key, SubtaskPlace::Ending, None);
            }
        }
    }

    /// Requeues a multi-node task (by the returned verdict) if its command failed while one of its
    /// nodes was lost. Losing a node can make the command fail long before that node's lease
    /// expires, so the failure does not count against the task.
    pub(in crate::state) fn judge_gang(
        &self,
        task: &TaskRecord,
        outcome: &AttemptOutcome,
    ) -> Option<AttemptVerdict> {
        let gang = self.tasks.gang(task.key)?;
        let has_failed =
            matches!(outcome, AttemptOutcome::Exited { exit_code, .. } if *exit_code != 0);
        let is_unreachable = |key: &TaskKey| {
            let node = self.tasks.subtask(*key).and_then(|subtask| self.pools.node(subtask.node));
            let host = node.and_then(|node| self.hosts.get(&node.record.host));
            host.is_none_or(|host| host.record.state != HostState::Joined)
        };

        let is_broken =
            task.ending == Some(AwaitedEnd::Recover) || gang.subtasks.values().any(is_unreachable);
        (has_failed && is_broken).then_some(AttemptVerdict::Again { requeued: false, fault: false })
    }
}

/// Queries about multi-node tasks (gangs).
impl Cluster {
    /// Explains why a multi-node task waits in a pool that has nodes.
    pub(in crate::state) fn explain_gang(&self, job: &IndexedJob, needs: u16) -> WaitReason {
        let pool = self.pool_by_id(job.record.account, &job.record.spec.pool);
        let Some(pool) = pool.and_then(|pool| self.pools.get(&pool.key)) else {
            return WaitReason::NoPool { pool: job.record.spec.pool.clone() };
        };

        if pool.record.spec.follows_machines && self.has_new_claims(job) {
            return WaitReason::InLine;
        }
        if !pool.record.spec.inter_node_communication {
            return WaitReason::NoInterNodeCommunication;
        }
        if pool.record.spec.task_slots_per_node != 1 {
            return WaitReason::SlotsForGangs { slots: pool.record.spec.task_slots_per_node };
        }

        let nodes = pool.nodes.iter().filter_map(|key| self.pools.node(key));
        let mut suitable = 0_u16;
        let mut empty = 0_u16;
        for node in nodes.filter(|node| self.suits_gangs(job, node)) {
            suitable = suitable.saturating_add(1);
            empty = empty.saturating_add(u16::from(Self::is_node_empty(node)));
        }

        if suitable < needs {
            WaitReason::TooFewNodes { needs, nodes: suitable }
        } else if empty < needs {
            WaitReason::NoEmptyNodes { needs, empty }
        } else {
            WaitReason::Dispatching
        }
    }

    /// The number of nodes that a multi-node task needs at the same time; `None` for other tasks,
    /// including divided ones.
    pub fn instances(&self, task: TaskKey) -> Option<u16> {
        self.tasks.instances(task)
    }

    /// The subtasks from a task's latest assignment, the primary's first.
    pub fn subtasks_of(&self, task: TaskKey) -> impl Iterator<Item = &SubtaskRecord> {
        let gang = self.tasks.gang(task);
        gang.into_iter()
            .flat_map(|gang| gang.subtasks.values())
            .filter_map(|key| self.tasks.subtask(*key))
    }

    pub fn subtask(&self, key: TaskKey) -> Option<&SubtaskRecord> {
        self.tasks.subtask(key)
    }

    pub fn all_subtasks(&self) -> impl Iterator<Item = &SubtaskRecord> {
        self.tasks.subtasks()
    }

    /// Whether a node holds a subtask. If so, no task is prefetched there, because the subtask may
    /// take long.
    pub fn has_subtasks(&self, node: NodeKey) -> bool {
        self.pools.node(node).is_some_and(|node| !node.subtasks.is_empty())
    }

    /// A subtask of this task that still occupies its node, if any.
    pub fn open_subtask(&self, task: TaskKey) -> Option<&SubtaskRecord> {
        self.subtasks_of(task).find(|subtask| subtask.is_open())
    }
}

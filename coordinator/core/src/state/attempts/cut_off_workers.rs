//! Tasks that keep running when their worker is cut off from the coordinators
//! (`task-execution.md` §15).
//!
//! When a host's lease expires, the coordinator abandons only the tasks that need the lease. The
//! other tasks are abandoned after the pool's waiting time, although they may still run. If the
//! host returns before such a task is reassigned, the old attempt continues; otherwise the host
//! ends the attempt. Tasks in real folders wait longer (`awaited_copies`).

use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::events::TaskEventKind;
use crate::state::records::{AwaitedEnd, HostState, TaskPlace};
use crate::state::reply::{CommandOutcome, RefusalCode, Reply};
use crate::state::stored_formats::protocols::FAULTS_PROTOCOL;
use crate::state::subjects::operations::cursors::AttemptEndCause;
use crate::state::subjects::usage::claims::TakenResources;
use lote_types::model::{AttemptRef, BootId, HostKey, JobState, NodeKey, TaskKey};

impl Cluster {
    /// Whether the latest attempt of this task or subtask keeps running on `node` after the lease
    /// expires.
    pub fn outlives_lease(&self, key: TaskKey, node: NodeKey) -> bool {
        let run = self.latest_run(key).filter(|run| run.kind != super::RunRecordKind::Chore);
        run.and_then(|run| self.job(run.job)).is_some_and(|job| job.spec.faults.outlives_lease)
            && self.node(node).is_some_and(|node| self.host_speaks(node.host, FAULTS_PROTOCOL))
    }

    /// How long the leader waits for a silent host. `None` means only until the lease expires:
    /// either no task on the host outlives the lease, or an operator has removed the host by force.
    pub fn wait_for_host_ms(&self, host: HostKey) -> Option<u64> {
        let record = self.host(host)?;
        self.member(&record.peer)?;

        let nodes = self.nodes_on_host(host);
        let nodes = nodes.filter(|node| {
            self.attempts_on(node.key).any(|run| self.outlives_lease(run.attempt.task, node.key))
        });
        let usual_ms =
            nodes.filter_map(|node| Some(self.pool(node.pool)?.spec.rules.wait_ms())).max()?;
        let temporary = self.temporary_host(host);
        Some(temporary.map_or(usual_ms, |host| host.wait_ms(record, usual_ms, self.version())))
    }

    pub(in crate::state) fn lease_expired(
        &mut self,
        context: &mut ApplyContext,
        host: HostKey,
    ) -> Reply {
        match self.host(host).map(|host| host.state) {
            None | Some(HostState::Lost) => return Err(RefusalCode::Fenced.into()),
            Some(HostState::Joined) => _ = self.mark_host_unknown(context, host)?,
            Some(HostState::Unknown) => {}
        }

        for node in self.nodes_on_host(host).map(|node| node.key).collect::<Vec<_>>() {
            self.end_node_attempts(context, node, AttemptEndCause::Expired);
        }
        Ok(CommandOutcome::Done)
    }

    /// Whether an abandoned attempt can be resumed: it may still be running on `node`, and its task
    /// has not been reassigned.
    pub fn may_resume(&self, node: NodeKey, attempt: AttemptRef) -> bool {
        self.run_on(node, attempt).is_some_and(|run| run.ending == Some(AwaitedEnd::Lost))
            && self.task(attempt.task).is_some_and(|task| task.place == TaskPlace::Ready)
            && self.outlives_lease(attempt.task, node)
    }

    pub(in crate::state) fn resume(
        &mut self,
        context: &mut ApplyContext,
        node: NodeKey,
        boot: BootId,
        attempts: &[AttemptRef],
    ) -> Reply {
        context.spend_all(attempts.len())?;

        let host = self
            .node(node)
            .filter(|node| node.leaving.is_none())
            .and_then(|node| self.host(node.host));
        host.filter(|host| host.boot == boot && host.state == HostState::Joined)
            .ok_or(RefusalCode::Fenced)?;

        for attempt in attempts {
            if !self.may_resume(node, *attempt) || !self.still_fits(attempt.task, node) {
                continue;
            }

            let now = context.now;
            let has_started = self.tasks.undo_restart(context, attempt.task);
            if has_started {
                self.undo_past_time(context, attempt.task);
            }

            // If the attempt's start was never recorded, restore it as assigned; the host then
            // reports the start.
            let place = if has_started {
                TaskPlace::Running { node }
            } else {
                TaskPlace::Assigned { node, at: now }
            };
            self.change_task(context, attempt.task, |task| {
                task.ending = None;
                task.move_to(place, now);
            });

            if has_started {
                self.emit_task_event(context, attempt.task, TaskEventKind::Start);
            }
        }

        Ok(CommandOutcome::Done)
    }

    /// Whether the task's job is still active, and the task still fits its node and all limits.
    fn still_fits(&self, key: TaskKey, node: NodeKey) -> bool {
        let Some(task) = self.tasks.get(key) else { return false };
        let Some(node) = self.pools.node(node) else { return false };
        let Some(job) = self.jobs.get(&task.job) else { return false };

        let needs_no_room = self.is_storing(key) && job.limits().is_empty();
        let has_room = || {
            node.load.slots() + u32::from(task.slots) <= u32::from(node.record.slots)
                && self.find_shortage(job, task, node, &TakenResources::default()).is_none()
                && self.owner_exceeds_on_node(job, node, task.slots, 1).is_none()
        };
        job.record.state == JobState::Active
            && job.below_parallel_limit(0)
            && (needs_no_room || has_room())
    }
}

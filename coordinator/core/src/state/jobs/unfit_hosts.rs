//! Keeps a job away from the hosts on which its tasks cannot start, such as a host without the home
//! directories.
//!
//! A task that cannot start moves to another host without using a retry. If no host can start the
//! task, the task fails and the job may use all hosts again. If another host does start it, the
//! first host is at fault, and `lote status` names that host.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::applying::stored_message::StoredMessage;
use crate::state::cluster::Cluster;
use crate::state::records::{TaskPlace, TaskRecord};
use crate::state::stored_formats::since;
use crate::state::subjects::jobs::indexed_job::IndexedJob;
use crate::state::subjects::jobs::unfit_hosts::StartFailure;
use crate::state::subjects::pools::indexed_node::IndexedNode;
use lote_types::format::printable;
use lote_types::model::{
    AttemptOutcome, HostKey, InaccessibleResource, JobKey, NodeKey, TaskKey, Timestamp,
};
use std::collections::BTreeSet;

/// Maximum number of hosts that a job tries before any of its tasks has succeeded.
const HOSTS_TRIED_MAX: usize = 16;
/// A task that has run for this long counts as successfully started.
const STARTED_AFTER_MS: u64 = 10_000;
/// How long a failure counts against a host after the job has ended.
const FAILURE_RETENTION_MS: u64 = 3_600_000;
/// Maximum length of a reason, in characters.
const REASON_MAX: usize = 200;

/// Returns the missing prerequisite that kept an attempt from starting, if another machine may have
/// it.
fn missing_prerequisite(outcome: &AttemptOutcome) -> Option<(InaccessibleResource, &str)> {
    match outcome {
        AttemptOutcome::SetupFailed(failure) => Some((failure.lack, &failure.reason)),
        AttemptOutcome::NotStarted(failure) => {
            let is_local =
                ["CommandProgramNotFound", "CommandLaunchFailed"].contains(&failure.code.as_str());
            is_local.then_some((InaccessibleResource::Program, &failure.message))
        }
        _ => None,
    }
}

fn printable_reason(reason: &str) -> String {
    printable(reason, REASON_MAX)
}

impl Cluster {
    pub(in crate::state) fn has_unfit_hosts(&self, job: JobKey) -> bool {
        self.jobs.unfit_hosts(job).is_some_and(|unfit| !unfit.hosts.is_empty())
    }

    /// Returns the start failure that keeps the job's tasks off this host, if any.
    pub(in crate::state) fn start_failure(
        &self,
        job: JobKey,
        host: HostKey,
    ) -> Option<&StartFailure> {
        self.jobs.unfit_hosts(job)?.hosts.get(&host)
    }

    /// Lists recent start failures that were the host's fault, because the task then started
    /// elsewhere. Each comes with its host and job.
    pub fn proven_start_failures(
        &self,
        now: Timestamp,
    ) -> impl Iterator<Item = (HostKey, JobKey, &StartFailure)> {
        self.jobs.all_unfit_hosts().flat_map(move |(job, unfit)| {
            let ended = self.job(*job).and_then(|job| job.ended);
            let is_recent = ended.is_none_or(|ended| now.since_ms(ended) < FAILURE_RETENTION_MS);
            let has_started = move |task: &TaskRecord| match task.place {
                TaskPlace::Running { .. } => {
                    task.started.is_some_and(|at| now.since_ms(at) >= STARTED_AFTER_MS)
                }
                TaskPlace::Completed { .. } => task.exit_code.is_some(),
                _ => false,
            };
            let proven = unfit.hosts.iter().filter(move |(_, failure)| {
                is_recent && self.task(failure.task).is_some_and(has_started)
            });
            proven.map(|(host, failure)| (*host, *job, failure))
        })
    }

    /// Checks an ended attempt for a start failure. Returns the reason if the task should try
    /// another host.
    pub(in crate::state) fn record_start_failure(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
        node: NodeKey,
        outcome: &AttemptOutcome,
    ) -> Option<String> {
        let (lack, reason) = missing_prerequisite(outcome)?;
        if self.tasks.is_gang(key) && self.version() < since::SUBTASK_FAILURES {
            return None;
        }

        let task = self.tasks.get(key)?;
        let job =
            self.jobs.get(&task.job).filter(|job| job.record.spec.faults.tries_other_hosts)?;
        let job_key = task.job;
        let host = self.node(node)?.host;

        if !self.should_try_another_host(job, task, host, lack) {
            self.jobs.change_unfit_hosts(context, job_key, &self.pools, |unfit| {
                let has_tried = !std::mem::take(&mut unfit.hosts).is_empty();
                unfit.has_failed_everywhere |= has_tried;
            });
            return None;
        }

        let reason = printable_reason(reason);
        let failure = StartFailure { task: key, at: context.now, lack, reason: reason.clone() };
        self.jobs.change_unfit_hosts(context, job_key, &self.pools, |unfit| {
            _ = unfit.hosts.entry(host).or_insert(failure)
        });
        self.drain_if_unfit_for_all(context, host);

        Some(reason)
    }

    /// Whether the further hosts of the job's multi-node tasks check that they have its folder. If
    /// too few hosts have it, the tasks run without that check, as their steps may use other
    /// folders.
    pub fn needs_folder_on_each_host(&self, key: JobKey) -> bool {
        self.version() >= since::SUBTASK_FAILURES
            && self
                .job(key)
                .is_some_and(|job| job.spec.faults.tries_other_hosts && job.spec.snapshot.is_none())
            && !self.jobs.unfit_hosts(key).is_some_and(|unfit| unfit.has_failed_everywhere)
    }

    /// Like [`Cluster::record_start_failure`], for a subtask on `node` that ended before its task's
    /// command was launched.
    pub(in crate::state) fn record_subtask_start_failure(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
        node: NodeKey,
        outcome: &AttemptOutcome,
    ) -> Option<String> {
        let job = self.task(key)?.job;
        match (self.record_start_failure(context, key, node, outcome), outcome) {
            (None, AttemptOutcome::SetupFailed(failure))
                if self.version() >= since::SUBTASK_FAILURES
                    && self.job(job)?.spec.faults.is_native() =>
            {
                self.jobs.change_unfit_hosts(context, job, &self.pools, |unfit| {
                    unfit.has_failed_everywhere = true
                });
                Some(printable_reason(&failure.reason))
            }
            (reason, _) => reason,
        }
    }

    fn should_try_another_host(
        &self,
        job: &IndexedJob,
        task: &TaskRecord,
        host: HostKey,
        lack: InaccessibleResource,
    ) -> bool {
        let has_succeeded = job.record.counts.succeeded > 0;
        let unfit = self.jobs.unfit_hosts(job.record.key);
        if !has_succeeded
            && unfit.is_some_and(|unfit| {
                unfit.has_failed_everywhere || unfit.hosts.len() >= HOSTS_TRIED_MAX
            })
        {
            return false;
        }

        let pool = self.pool_by_id(job.record.account, &job.record.spec.pool);
        let nodes = pool
            .and_then(|pool| self.pools.get(&pool.key))
            .into_iter()
            .flat_map(|pool| &pool.nodes);
        let ranks = self.ranks_of(job, task);
        let fits = |node: &&IndexedNode| {
            let claim = self
                .claimed_on(job, task.key, job.node_requirements(task), node)
                .unwrap_or_default();
            node.record.host != host
                && self.accepts_tasks(node)
                && self.may_use_node(job, node)
                && self.has_gpu_type(job, node)
                && task.slots <= node.record.slots
                && (ranks.is_some() || claim.fit_in(&self.hosts.total_resources(node.record.host)))
        };

        // A missing program is usually a typo, so report the error promptly instead of waiting for
        // a node that is busy with other jobs.
        let is_promising = |node: &IndexedNode| {
            lack != InaccessibleResource::Program
                || has_succeeded
                || node.held.iter().any(|held| job.held.contains(held))
                || node.held.is_empty()
        };
        let candidates = nodes
            .filter_map(|node| self.pools.node(*node))
            .filter(fits)
            .filter(|node| is_promising(node));

        if let Some((ranks, request)) = ranks.zip(job.request()) {
            let machines = candidates.map(|node| self.hosts.total_resources(node.record.host));
            return ranks.machines_needed(&request.resources, machines).is_some();
        }

        let needed = usize::from(self.instances(task.key).unwrap_or(1));
        candidates.take(needed).count() == needed
    }

    /// Called when a task ends: checks whether to drain the hosts on which the task earlier failed
    /// to start.
    pub(in crate::state) fn drain_unfit_hosts_for_task(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
    ) {
        if self.jobs.all_unfit_hosts().len() == 0 {
            return;
        }

        let unfit = self.tasks.get(key).and_then(|task| self.jobs.unfit_hosts(task.job));
        let hosts = unfit
            .into_iter()
            .flat_map(|unfit| &unfit.hosts)
            .filter(|(_, failure)| failure.task == key);
        for host in hosts.map(|(host, _)| *host).collect::<Vec<_>>() {
            self.drain_if_unfit_for_all(context, host);
        }
    }

    /// Drains a host on which several users' tasks cannot enter folders that were accessible
    /// before. Does nothing if more than half of a pool's hosts would then be drained.
    fn drain_if_unfit_for_all(&mut self, context: &mut ApplyContext, host: HostKey) {
        let failures =
            self.proven_start_failures(context.now).filter(|(failed_host, _, failure)| {
                *failed_host == host
                    && failure.lack == InaccessibleResource::KnownFolder
                    && context.now.since_ms(failure.at) < FAILURE_RETENTION_MS
            });
        let owner_count =
            failures.map(|(_, job, _)| self.owner(job)).collect::<BTreeSet<_>>().len();

        let keeps_half = |pool| {
            let hosts: BTreeSet<HostKey> =
                self.nodes_of(pool, None).map(|node| node.host).collect();
            let drained = hosts.iter().filter(|other| **other == host || self.is_draining(**other));
            drained.count() * 2 <= hosts.len()
        };

        if owner_count > 1 && self.nodes_on_host(host).all(|node| keeps_half(node.pool)) {
            let reason =
                StoredMessage::FoldersInaccessible { users: owner_count }.text(context.version);
            // Ignore the result: the call fails only if the host is already drained or removed.
            let _ = self.drain_failed_host(context, host, &reason);
        }
    }
}

//! Checks that no task beyond its owner's limit keeps another person's job waiting for longer than
//! its protection and grace time, if that job is ordinary or borrows within its owner's limit.
//!
//! A job is kept waiting if it would fit on a machine without these tasks, and the machine is not
//! reserved for another job. The time starts again when a host is away or reconnects.

use lote_core::scheduling::Forecast;
use lote_core::state::attempts::preemption::RUN_BEFORE_PREEMPTION_MS;
use lote_core::state::planner_view::{PlannedNode, WaitingTask};
use lote_core::state::query::ReadyPool;
use lote_core::state::{Cluster, HostState};
use lote_types::model::{AttemptRef, JobKey, Timestamp};
use std::collections::BTreeMap;

/// The grace time, and the time in which the leader notices a silent host.
const SLACK_MS: u64 = 25_000;

/// Since when each job has waited for each borrowing attempt.
#[derive(Debug, Default)]
pub struct BorrowerChecker(BTreeMap<(JobKey, AttemptRef), Timestamp>);

/// The attempts beyond other people's limits without which the task would fit on the node.
fn blocking_borrowers(
    cluster: &Cluster,
    task: &WaitingTask,
    node: &PlannedNode,
) -> Vec<AttemptRef> {
    let mut free = node.has.minus(&node.taken);
    let mut borrowers = Vec::new();
    for (holder, claim) in cluster.claims_on_machine(node.machine) {
        if cluster.person(holder.job) != task.owner && cluster.is_beyond_limit(holder) {
            free = free.plus(&claim);
            borrowers.push(holder.attempt_ref());
        }
    }

    if task.fits_in(node, &free) { borrowers } else { Vec::new() }
}

/// Whether tasks beyond a limit must make room for this task on the node. Scenarios limit only
/// GPUs, so a borrower that needs none has no claim.
fn has_claim(cluster: &Cluster, view: &ReadyPool, task: &WaitingTask, node: &PlannedNode) -> bool {
    let held = view.held(task.owner);
    if !task.is_preemptible {
        return view.allows_task(task, node.record.key, &held);
    }

    let work = view.task_work(task, node.record.key);
    task.claim(node).gpus > 0 && !cluster.borrows_beyond_limit(work, held.work)
}

impl BorrowerChecker {
    pub fn check(&mut self, cluster: &Cluster) -> Result<(), String> {
        let previous = std::mem::take(&mut self.0);
        let Some(view) = cluster.planned_pools().find(|view| view.pool.spec.rules.lends) else {
            return Ok(());
        };
        if cluster.hosts().any(|host| host.state != HostState::Joined) {
            return Ok(());
        }

        let now = cluster.clock();
        let reconnected = cluster.hosts().map(|host| host.changed).max().unwrap_or_default();
        let forecast = Forecast::compute(cluster, now);
        let waiting = view.jobs_by_age().flat_map(|ready| view.first_tasks(ready.job));

        for task in waiting.filter(|task| task.machines == 1) {
            let job = task.record.job;
            let is_available = |node: &PlannedNode| {
                let mut other_reservations =
                    forecast.reservations().iter().filter(|reservation| reservation.job != job);
                has_claim(cluster, &view, &task, node)
                    && !other_reservations
                        .any(|reservation| reservation.hosts.contains(&node.record.host))
            };

            for borrower in view
                .planned_nodes()
                .filter(is_available)
                .flat_map(|node| blocking_borrowers(cluster, &task, &node))
            {
                let since =
                    previous.get(&(job, borrower)).map_or(now, |since| reconnected.max(*since));
                if now.since_ms(since) > RUN_BEFORE_PREEMPTION_MS + SLACK_MS {
                    return Err(format!(
                        "job {job} has waited since {since} for {borrower} to give back borrowed \
                         resources"
                    ));
                }
                self.0.insert((job, borrower), since);
            }
        }
        Ok(())
    }
}

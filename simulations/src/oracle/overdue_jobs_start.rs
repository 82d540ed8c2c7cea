//! Checks the scheduler's guarantee: once a job is the oldest overdue job, it starts by the latest
//! time limit of the tasks running then, plus the grace time and a minute. This applies only if all
//! of those tasks have time limits. Also checks that claims never exceed a machine's resources.
//!
//! The deadline is reset when a job of higher priority waits, or a host is away or reconnects (all
//! hosts do after a change of leader).

use lote_core::state::{Cluster, HostState, JobRecord};
use lote_types::model::{JobKey, Resources, Timestamp};

/// Allowed delay: a minute plus the grace time of simulated tasks, which is below 30 s.
const SLACK_MS: u64 = 90_000;

#[derive(Debug, Default)]
pub struct OverdueJobChecker(Option<StartGuarantee>);

#[derive(Debug, Clone, Copy)]
struct StartGuarantee {
    job: JobKey,
    since: Timestamp,
    deadline: Timestamp,
}

fn oldest_overdue(cluster: &Cluster) -> Option<&JobRecord> {
    let people = cluster
        .planned_pools()
        .flat_map(|view| view.people().map(move |(person, _)| (view.pool.account, person)));
    let (_, job) = people
        .filter_map(|(account, person)| cluster.overdue_job(account, person, cluster.clock()))
        .min()?;
    let job = cluster.job(job)?;

    let mut first_jobs = cluster.planned_pools().filter_map(|view| view.jobs_by_age().next());
    first_jobs.all(|first| first.priority <= job.spec.priority).then_some(job)
}

/// When the last of the tasks that hold claims reaches its time limit; `None` if one has no limit.
fn latest_time_limit(cluster: &Cluster) -> Option<Timestamp> {
    let mut holders = cluster.hosts().flat_map(|host| cluster.claims_on_machine(host.key));
    holders.try_fold(cluster.clock(), |last, (task, _)| {
        let limit_ms = task.constraints.max_wall_clock.as_limit_ms()?;
        Some(last.max(task.running_since().unwrap_or(cluster.clock()).plus_ms(limit_ms)))
    })
}

impl OverdueJobChecker {
    pub fn check(&mut self, cluster: &Cluster) -> Result<(), String> {
        let now = cluster.clock();
        let guarantee = self.0.take();
        let is_healthy = || {
            cluster.hosts().all(|host| host.state == HostState::Joined)
                && cluster.all_nodes().all(|node| cluster.node_accepts(node.key))
        };
        let Some(job) = oldest_overdue(cluster).filter(|_| is_healthy()) else { return Ok(()) };

        let still_applies = |guarantee: &StartGuarantee| {
            guarantee.job == job.key && cluster.hosts().all(|host| host.changed <= guarantee.since)
        };
        let new_guarantee = || {
            Some(StartGuarantee {
                job: job.key,
                since: now,
                deadline: latest_time_limit(cluster)?.plus_ms(SLACK_MS),
            })
        };
        self.0 = guarantee.filter(still_applies).or_else(new_guarantee);

        match self.0 {
            Some(StartGuarantee { since, deadline, .. }) if now > deadline => Err(format!(
                "job `{}` has been the oldest overdue job since {since}, and should have started \
                 by {deadline}",
                job.id
            )),
            _ => Ok(()),
        }
    }
}

fn sum_of_largest<T: Ord + std::iter::Sum>(count: usize, values: impl Iterator<Item = T>) -> T {
    let mut values: Vec<T> = values.collect();
    values.sort_unstable();
    values.into_iter().rev().take(count).sum()
}

pub fn check_claims(cluster: &Cluster) -> Result<(), String> {
    for host in cluster.hosts() {
        let Some((capacity, _)) = cluster.machine_of(host.key) else { continue };
        let (nodes, claims): (Vec<_>, Vec<_>) = cluster
            .claims_on_machine(host.key)
            .map(|(task, claim)| (task.held_by(), claim))
            .unzip();

        // A node runs at most one task in each slot, and its further tasks are prefetched. Any of
        // them may run together.
        let only_node = nodes.first().filter(|first| nodes.iter().all(|node| node == *first));
        let running = only_node
            .and_then(|node| cluster.node((*node)?))
            .map_or(claims.len(), |node| node.slots.into());

        let claimed = Resources {
            cores: sum_of_largest(running, claims.iter().map(|claim| claim.cores)),
            memory_mib: sum_of_largest(running, claims.iter().map(|claim| claim.memory_mib)),
            gpus: sum_of_largest(running, claims.iter().map(|claim| claim.gpus)),
        };
        if !claimed.fit_in(&capacity) {
            return Err(format!(
                "tasks have reserved {claimed} on `{}`, which has only {capacity}",
                host.name
            ));
        }
    }
    Ok(())
}

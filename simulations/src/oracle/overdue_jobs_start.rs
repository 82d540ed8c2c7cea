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
pub struct Promise(Option<Given>);

#[derive(Debug, Clone, Copy)]
struct Given {
    job: JobKey,
    at: Timestamp,
    until: Timestamp,
}

fn oldest_overdue(cluster: &Cluster) -> Option<&JobRecord> {
    let people = cluster
        .planned_pools()
        .flat_map(|view| view.people().map(move |(person, _)| (view.pool.account, person)));
    let (_, job) = people
        .filter_map(|(account, person)| cluster.overdue_job(account, person, cluster.clock()))
        .min()?;
    let job = cluster.job(job)?;

    let mut firsts = cluster.planned_pools().filter_map(|view| view.jobs_by_age().next());
    firsts.all(|first| first.priority <= job.spec.priority).then_some(job)
}

/// When the last of the tasks that hold claims reaches its time limit; `None` if one has no limit.
fn last_limit(cluster: &Cluster) -> Option<Timestamp> {
    let mut holders = cluster.hosts().flat_map(|host| cluster.claims_on_machine(host.key));
    holders.try_fold(cluster.clock(), |last, (task, _)| {
        let limit_ms = task.constraints.max_wall_clock.as_limit_ms()?;
        Some(last.max(task.running_since().unwrap_or(cluster.clock()).plus_ms(limit_ms)))
    })
}

impl Promise {
    pub fn look(&mut self, cluster: &Cluster) -> Result<(), String> {
        let now = cluster.clock();
        let given = self.0.take();
        let is_whole = || {
            cluster.hosts().all(|host| host.state == HostState::Joined)
                && cluster.all_nodes().all(|node| cluster.node_accepts(node.key))
        };
        let Some(job) = oldest_overdue(cluster).filter(|_| is_whole()) else { return Ok(()) };

        let holds = |given: &Given| {
            given.job == job.key && cluster.hosts().all(|host| host.changed <= given.at)
        };
        let give =
            || Some(Given { job: job.key, at: now, until: last_limit(cluster)?.plus_ms(SLACK_MS) });
        self.0 = given.filter(holds).or_else(give);

        match self.0 {
            Some(Given { at, until, .. }) if now > until => Err(format!(
                "job `{}` has been the oldest overdue job since {at}, and was to start by {until}",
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
        let Some((has, _)) = cluster.machine_of(host.key) else { continue };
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
        if !claimed.fit_in(&has) {
            return Err(format!("tasks claim {claimed} on `{}`, which has {has}", host.name));
        }
    }
    Ok(())
}

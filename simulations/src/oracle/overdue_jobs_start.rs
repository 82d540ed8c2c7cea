//! Checks the scheduler's guarantee: once a job is the oldest overdue job, it starts by the latest time limit of the tasks running then,
//! plus the grace time and a minute. This applies only if all of those tasks have time limits. Also checks that claims never exceed a
//! machine's resources.
//!
//! The deadline is reset when a job of higher priority waits, or a host is away or reconnects (all hosts do after a change of leader).

use lote_coordinator::state::{Cluster, HostState, JobRecord};
use lote_shared::model::{JobKey, Resources, Timestamp};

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
    let (_, job) =
        people.filter_map(|(account, person)| cluster.overdue_job(account, person, cluster.clock())).min()?;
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
        let (now, given) = (cluster.clock(), self.0.take());
        let is_whole = || {
            cluster.hosts().all(|host| host.state == HostState::Joined)
                && cluster.all_nodes().all(|node| cluster.node_accepts(node.key))
        };
        let Some(job) = oldest_overdue(cluster).filter(|_| is_whole()) else { return Ok(()) };
        let holds =
            |given: &Given| given.job == job.key && cluster.hosts().all(|host| host.changed <= given.at);
        let give = || Some(Given { job: job.key, at: now, until: last_limit(cluster)?.plus_ms(SLACK_MS) });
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

pub fn check_claims(cluster: &Cluster) -> Result<(), String> {
    for host in cluster.hosts() {
        let Some((has, _)) = cluster.machine_of(host.key) else { continue };
        let claims: Vec<_> = cluster
            .claims_on_machine(host.key)
            .map(|(task, claim)| (task.job, task.held_by(), claim))
            .collect();
        let sum = |count: usize| {
            claims.iter().take(count).fold(Resources::default(), |sum, (.., claim)| sum.plus(claim))
        };
        // If one node holds only identical tasks of one job, count one task per slot: the remaining tasks are prefetched and do not run.
        let only_node = claims
            .first()
            .filter(|first| claims.iter().all(|claim| claim == *first))
            .and_then(|(_, node, _)| *node);
        let claimed =
            sum(only_node.and_then(|node| cluster.node(node)).map_or(claims.len(), |node| node.slots.into()));
        if !claimed.fit_in(&has) {
            return Err(format!("tasks claim {claimed} on `{}`, which has {has}", host.name));
        }
    }
    Ok(())
}

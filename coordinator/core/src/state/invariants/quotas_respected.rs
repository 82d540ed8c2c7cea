//! Checks that accounts stay within their quotas of pools and active jobs, and jobs within
//! `maxParallelTasks`. Also checks the size limits of the reply cache and of the list of removed
//! nodes.
//!
//! A job may exceed `maxParallelTasks` after that limit was lowered, as long as no further task is
//! assigned.

use super::super::pools::POOLS_MAX;
use super::{Observation, TaskSummary};
use crate::state::subjects::ensure;
use crate::state::subjects::operations::reply_cache::REPLIES_MAX;
use crate::state::subjects::pools::nodes::DEPARTED_MAX;

pub(super) fn check(observation: &Observation) -> Result<(), String> {
    let cluster = observation.cluster;
    for id in cluster.accounts.ids() {
        let pools = cluster.pools.count_of(id);
        ensure(pools <= POOLS_MAX, || format!("account {id} has {pools} pools"))?;
        let active = cluster.jobs.of_account(id).map_or(0, |jobs| jobs.own_active_jobs());
        ensure(active <= cluster.jobs_active_max(), || {
            format!("account {id} has {active} active jobs")
        })?;
    }

    let newly_assigned = observation
        .changed_by_last_command()
        .filter(|(old, new)| old.is_none_or(|old| old.attempt != new.attempt));
    let newly_assigned: Vec<&TaskSummary> = newly_assigned.map(|(_, new)| new).collect();
    for job in cluster.jobs.values() {
        let key = &job.record.key;
        let Ok(limit) = u64::try_from(job.record.spec.max_parallel_tasks) else { continue };
        let assigned_count = newly_assigned
            .iter()
            .filter(|task| task.job == *key && job.held.contains(task.key))
            .count();
        ensure(assigned_count == 0 || job.live <= limit, || {
            format!("job {key} got {assigned_count} tasks more and has {} of {limit}", job.live)
        })?;
    }

    let replies = cluster.answers_remembered();
    ensure(replies <= REPLIES_MAX, || format!("{replies} answers are remembered"))?;
    let departed = cluster.pools.departed_nodes().len();
    ensure(departed <= DEPARTED_MAX, || format!("{departed} departed nodes are remembered"))
}

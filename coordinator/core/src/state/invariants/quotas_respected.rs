//! Checks that accounts stay within their quotas of pools and active jobs, and jobs within
//! `maxParallelTasks`. Also checks the size limits of the reply cache and of the list of removed
//! nodes.
//!
//! A job may exceed `maxParallelTasks` after that limit was lowered, as long as no further task is
//! assigned.

use super::super::idempotency::ANSWERS_MAX;
use super::super::pools::POOLS_MAX;
use super::super::pools::nodes::DEPARTED_MAX;
use super::{Observation, TaskSummary, ensure};

pub(super) fn check(look: &Observation) -> Result<(), String> {
    let cluster = look.cluster;
    for (id, account) in &cluster.accounts {
        let pools = account.pools.len();
        ensure(pools <= POOLS_MAX, || format!("account {id} has {pools} pools"))?;
        let active = account.own_active_jobs();
        ensure(active <= cluster.jobs_active_max(), || {
            format!("account {id} has {active} active jobs")
        })?;
    }

    let got_attempts =
        look.changed_by_one().filter(|(was, is)| was.is_none_or(|was| was.attempt != is.attempt));
    let got_attempts: Vec<&TaskSummary> = got_attempts.map(|(_, is)| is).collect();
    for (key, job) in &cluster.jobs {
        let Ok(max) = u64::try_from(job.record.spec.max_parallel_tasks) else { continue };
        let given = got_attempts
            .iter()
            .filter(|task| task.job == *key && job.held.contains(task.key))
            .count();
        ensure(given == 0 || job.live <= max, || {
            format!("job {key} got {given} tasks more and has {} of {max}", job.live)
        })?;
    }

    let answers = cluster.answers_remembered();
    ensure(answers <= ANSWERS_MAX, || format!("{answers} answers are remembered"))?;
    let departed = cluster.departed.len();
    ensure(departed <= DEPARTED_MAX, || format!("{departed} departed nodes are remembered"))
}

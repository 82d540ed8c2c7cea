//! Tells users where their jobs stand in the [`QueueOrder`].

use super::{QueueOrder, TurnOutcome, next_task_work};
use crate::state::Cluster;
use crate::state::people::Person;
use crate::state::query::WaitReason;
use lote_types::model::{JobKey, JobOrder, PoolKey, Timestamp};
use std::collections::BTreeMap;
use std::fmt;

/// One core hour, in core-microseconds.
const CORE_HOUR: u64 = 3_600_000_000;

/// Returns the queue positions (from 1) of a pool's first `limit` waiting jobs, assuming that each
/// job starts one task.
pub fn queue_positions(
    cluster: &Cluster,
    pool: PoolKey,
    now: Timestamp,
    limit: usize,
) -> BTreeMap<JobKey, u64> {
    let mut positions = BTreeMap::new();
    let Some(view) = cluster.pool_ready(pool) else { return positions };
    let mut order = QueueOrder::new(now, cluster);
    order.fill(&[view]);

    while positions.len() < limit
        && let Some(entry) = order.next()
    {
        if !positions.contains_key(&entry.job) {
            positions.insert(entry.job, positions.len() as u64 + 1);
            if let Some((task, work)) = next_task_work(&view, entry.job) {
                order.charge(&view, task.owner, work, task.limits, 1);
            }
        }
        order.settle(entry, TurnOutcome::Finished);
    }
    positions
}

/// Says in one sentence who is served before a job, for the user `reader` (`None` if the caller
/// uses the account key). Returns `None` if the job does not compete with jobs of other users.
pub fn explain_queue_position(
    cluster: &Cluster,
    job: JobKey,
    now: Timestamp,
    reader: Option<&str>,
) -> Option<String> {
    let record = cluster.job(job)?;
    let view = cluster.pool_ready(cluster.pool_by_id(record.account, &record.spec.pool)?.key)?;
    view.ready_job(job)?;
    if view.pool.spec.job_order != JobOrder::None || view.people().nth(1).is_none() {
        return None;
    }

    let reason = cluster.explain_task(view.first_tasks(job).next()?.record.key)?;
    if reason.needs_a_change()
        || matches!(reason, WaitReason::Share { .. } | WaitReason::Limit { .. })
    {
        return None;
    }

    // No turn is settled, so each user comes up once.
    let mut order = QueueOrder::new(now, cluster);
    order.fill(&[view]);
    let first_jobs: Vec<JobKey> =
        std::iter::from_fn(|| order.next()).map(|entry| entry.job).collect();
    let owner = cluster.person(job);
    let people_before = first_jobs.iter().position(|first| cluster.person(*first) == owner)?;
    let other =
        first_jobs.iter().map(|first| cluster.person(*first)).find(|person| *person != owner)?;

    let first = match people_before {
        0 if first_jobs[0] == job => "this job is first".to_owned(),
        0 => format!("job `{}` is first", cluster.job(first_jobs[0])?.id),
        1 => format!("{} is first", display_name(other)),
        _ => format!("{people_before} users are ahead"),
    };

    let you =
        if reader.is_some() && owner.as_deref() == reader { "you" } else { display_name(owner) };
    let own_usage = CoreHours(view.recent_usage(owner, now));
    let usage = CoreHours(view.recent_usage(other, now)).to_string();
    let unit = if usage == "1" { "core hour" } else { "core hours" };
    Some(format!(
        "{} recently used {usage} {unit} and {you} used {own_usage}; {first} in the queue",
        display_name(other)
    ))
}

/// Displays core hours with few digits.
struct CoreHours(u64);

impl fmt::Display for CoreHours {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tenths = self.0.saturating_add(CORE_HOUR / 20) / (CORE_HOUR / 10);
        match (tenths / 10, tenths % 10) {
            (0, 0) if self.0 > 0 => f.write_str("less than 0.1"),
            (whole @ 0..10, part @ 1..) => write!(f, "{whole}.{part}"),
            _ => write!(f, "{}", self.0.saturating_add(CORE_HOUR / 2) / CORE_HOUR),
        }
    }
}

fn display_name(person: &Person) -> &str {
    person.as_deref().unwrap_or("the account")
}

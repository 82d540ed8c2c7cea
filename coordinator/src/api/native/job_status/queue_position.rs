//! Estimates the queue position and the remaining wait of jobs that are waiting for a slot.

use crate::clock;
use crate::engine::Engine;
use lote_api::job_status::jobs::QueuePosition;
use lote_core::scheduling::{Forecast, queue_positions};
use lote_core::state::JobRecord;
use lote_types::model::{AccountId, JobKey, PoolId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

/// Maximum number of jobs in a pool's queue for which a position is computed.
const RANKED_JOBS_MAX: usize = 20_000;

/// The rate at which a pool's slots become free.
#[derive(Debug, Clone, Copy, Default)]
struct CompletionRate {
    /// Number of tasks that end per millisecond.
    per_ms: f64,
}

impl CompletionRate {
    /// Adds one job's completion rate. Assumes that the job's running tasks take as long on average
    /// as its finished tasks did.
    fn add(&mut self, running: u64, ended: u64, took_ms: u64) {
        if ended > 0 {
            let mean_ms = took_ms.max(1) as f64 / ended as f64;
            self.per_ms += running as f64 / mean_ms;
        }
    }

    fn wait_ms(self, position: u64) -> Option<u64> {
        (self.per_ms > 0.0).then(|| (position as f64 / self.per_ms) as u64)
    }
}

/// Returns the queue position and estimated wait for each of `jobs` that is waiting for a slot.
pub async fn estimate_positions(
    engine: &Engine,
    account: AccountId,
    jobs: &[JobKey],
) -> BTreeMap<JobKey, QueuePosition> {
    let is_waiting = |job: &&JobRecord| job.counts.running == 0 && job.counts.active > 0;
    let now = clock::wall();
    let mut waiting = Vec::new();
    let mut pools: BTreeMap<PoolId, (BTreeMap<JobKey, u64>, CompletionRate)> = BTreeMap::new();
    let mut planned = BTreeSet::new();

    engine.read(|cluster| {
        for job in jobs.iter().filter_map(|job| cluster.job(*job)).filter(is_waiting) {
            waiting.push(job.key);
            let view = cluster
                .pool_by_id(account, &job.spec.pool)
                .and_then(|pool| cluster.pool_ready(pool.key));
            planned.extend(view.filter(|view| view.requests(job.key)).map(|_| job.key));

            if let Some(pool) = cluster
                .pool_by_id(account, &job.spec.pool)
                .filter(|_| !pools.contains_key(&job.spec.pool))
            {
                pools.insert(
                    job.spec.pool.clone(),
                    (
                        queue_positions(cluster, pool.key, now, RANKED_JOBS_MAX),
                        CompletionRate::default(),
                    ),
                );
            }
        }
    });
    if pools.is_empty() {
        return BTreeMap::new();
    }

    let mut cursor = None;
    let scan = engine.read_in_batches(|cluster, budget| {
        for job in cluster.newest_jobs(account, false, cursor) {
            cursor = Some(job.key);
            if let Some((_, rate)) =
                pools.get_mut(&job.spec.pool).filter(|_| job.counts.running > 0)
            {
                let ended = job.counts.succeeded.saturating_add(job.counts.failed);
                rate.add(job.counts.running, ended, cluster.job_times(job.key).took_ms);
            }
            if budget.is_over() {
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(())
    });
    scan.await;

    let pool_positions = |(places, rate): (BTreeMap<JobKey, u64>, CompletionRate)| {
        places
            .into_iter()
            .map(move |(job, place)| (job, QueuePosition { place, in_ms: rate.wait_ms(place) }))
    };
    let positions: BTreeMap<JobKey, QueuePosition> =
        pools.into_values().flat_map(pool_positions).collect();

    let forecast = if planned.is_empty() {
        Forecast::default()
    } else {
        engine.read(|cluster| Forecast::compute(cluster, now))
    };

    let position = |job: JobKey| {
        let position = *positions.get(&job)?;
        let reserved = || Some(forecast.reservation(job)?.start?.since_ms(now));
        Some((
            job,
            if planned.contains(&job) {
                QueuePosition { in_ms: reserved(), ..position }
            } else {
                position
            },
        ))
    };
    waiting.into_iter().filter_map(position).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_core::state::testing::*;
    use lote_types::spec::JobProperties;

    #[test]
    fn people_take_turns_for_their_places() {
        let mut w = World::new();
        let pool = w.pool("p", 1, 1);
        let mut job = |id: &str, owner: &str| {
            let mut spec = job_spec(id, "p");
            spec.others = JobProperties::owned_by(owner);
            let key = w.job_with(spec);
            w.task(id, "t");
            key
        };
        let [a1, a2, a3] = ["a1", "a2", "a3"].map(|id| job(id, "anna"));
        let b1 = job("b1", "ben");
        let found = queue_positions(&w.cluster, pool, w.now, RANKED_JOBS_MAX);
        assert_eq!(found, BTreeMap::from([(a1, 1), (b1, 2), (a2, 3), (a3, 4)]));
        let node = w.nodes("p")[0];
        let task = w.task_named("a1", "t").key;
        w.run(node, task);
        assert_eq!(
            queue_positions(&w.cluster, pool, w.now, RANKED_JOBS_MAX),
            BTreeMap::from([(b1, 1), (a2, 2), (a3, 3)])
        );
    }

    #[test]
    fn an_estimate_follows_from_tasks_that_have_ended() {
        let mut rate = CompletionRate::default();
        rate.add(4, 0, 0);
        assert_eq!(rate.wait_ms(1), None);
        // Two tasks run at a time, each for a minute, so a task ends every half minute.
        rate.add(2, 10, 600_000);
        assert_eq!((rate.wait_ms(1), rate.wait_ms(4)), (Some(30_000), Some(120_000)));
    }
}

//! Finds the jobs that a filter selects, a page at a time, through the state's indexes.
//!
//! An index lists unfinished jobs first, then ended jobs from the latest. A job that ends during a
//! search therefore moves to a place that the search has yet to reach, and is not missed.

use crate::api::batch::BatchCaller;
use crate::api::native::job_status::job_views::visible_name;
use crate::api::native::job_status::jobs::has_status;
use crate::engine::Engine;
use lote_api::job_status::job_filter::{JobCursor, QueueFilter};
use lote_core::state;
use lote_core::state::{Cluster, JobRecord, NOT_ENDED};
use lote_types::model::{JobId, JobKey, JobState, Timestamp};
use std::ops::ControlFlow;

/// Number of job numbers looked up per hold of the state's lock.
const NUMBER_BATCH_SIZE: usize = 1_000;

/// Returns the search positions of up to `limit` jobs that follow `after`, and whether more jobs
/// follow.
pub(super) async fn find(
    engine: &Engine,
    caller: &BatchCaller,
    filter: &QueueFilter,
    after: Option<&JobCursor>,
    limit: usize,
) -> (Vec<JobCursor>, bool) {
    let mut found = if filter.numbers.is_empty() && filter.ids.is_empty() {
        find_by_index(engine, caller, filter, after, limit + 1).await
    } else {
        find_listed(engine, caller, filter, after, limit + 1).await
    };

    let has_more = found.len() > limit;
    found.truncate(limit);
    (found, has_more)
}

async fn find_listed(
    engine: &Engine,
    caller: &BatchCaller,
    filter: &QueueFilter,
    after: Option<&JobCursor>,
    limit: usize,
) -> Vec<JobCursor> {
    let mut keys = Vec::new();
    for numbers in filter.numbers.chunks(NUMBER_BATCH_SIZE) {
        engine.read(|cluster| {
            keys.extend(
                numbers.iter().filter_map(|number| Some(cluster.job_by_slurm_number(*number)?.0)),
            )
        });
    }
    for id in filter.ids.iter().filter_map(|id| JobId::new(id).ok()) {
        keys.extend(
            engine.read(|cluster| cluster.job_by_id(caller.account, &id).map(|job| job.key.0)),
        );
    }

    keys.retain(|key| after.is_none_or(|after| *key < after.job));
    keys.sort_unstable();
    keys.dedup();

    let mut found = Vec::new();
    let scan = engine.read_in_batches(|cluster, budget| {
        while let Some(key) = keys.pop().filter(|_| found.len() < limit) {
            if cluster
                .job(JobKey(key))
                .is_some_and(|job| matches_filter(cluster, caller, filter, job))
            {
                found.push(JobCursor { job: key, ..JobCursor::default() });
            }
            if budget.is_over() {
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(())
    });
    scan.await;

    found
}

async fn find_by_index(
    engine: &Engine,
    caller: &BatchCaller,
    filter: &QueueFilter,
    after: Option<&JobCursor>,
    limit: usize,
) -> Vec<JobCursor> {
    let since = if filter.open { NOT_ENDED } else { Timestamp(filter.since) };
    // A job counts as open until its results are copied to the submitter's folder.
    let since = engine.read(|cluster| {
        let waiting = cluster
            .jobs_with_waiting_results(caller.account)
            .filter(|job| cluster.is_delivering(job.key, None));
        waiting.filter_map(|job| job.ended).fold(since, Timestamp::min)
    });

    let mut found = Vec::new();
    for (index, group) in
        indexes(filter).into_iter().enumerate().skip(after.map_or(0, |after| after.index))
    {
        let mut before = after
            .filter(|after| after.index == index)
            .map(|after| (Timestamp(after.end), JobKey(after.job)));
        let scan = engine.read_in_batches(|cluster, budget| {
            for (end, job) in cluster.jobs_in(caller.account, group, since, before) {
                if found.len() == limit {
                    break;
                }

                before = Some((end, job.key));
                if matches_filter(cluster, caller, filter, job) {
                    found.push(JobCursor { index, end: end.0, job: job.key.0, task: None });
                }
                if budget.is_over() {
                    return ControlFlow::Continue(());
                }
            }
            ControlFlow::Break(())
        });
        scan.await;
    }

    found
}

/// The indexes that together hold all jobs of a filter.
fn indexes(filter: &QueueFilter) -> Vec<state::JobFilter<'_>> {
    fn distinct(names: &[String]) -> impl Iterator<Item = &str> {
        names.iter().map(String::as_str).collect::<std::collections::BTreeSet<_>>().into_iter()
    }

    if !filter.names.is_empty() {
        return distinct(&filter.names).map(state::JobFilter::Named).collect();
    }
    if filter.users.is_empty() {
        return vec![state::JobFilter::All];
    }
    // Also search the jobs that the account itself owns, because any user may have submitted them.
    distinct(&filter.users).map(Some).chain([None]).map(state::JobFilter::Of).collect()
}

/// Whether a job matches the filter. Uses only data that the caller may see, so a filter cannot
/// reveal the name of another person's job.
fn matches_filter(
    cluster: &Cluster,
    caller: &BatchCaller,
    filter: &QueueFilter,
    job: &JobRecord,
) -> bool {
    let matches_user = || match cluster.owner(job.key) {
        Some(owner) => filter.users.iter().any(|user| user == owner),
        None if filter.with_unowned => true,
        None => job.spec.slurm_options().is_some_and(|order| filter.users.contains(&order.user)),
    };
    let matches_name = || {
        let name = visible_name(cluster, caller, job);
        filter.names.iter().any(|candidate| candidate == name)
    };

    let run = cluster.current_run(job);
    let is_too_old = filter.open || run.ended.is_some_and(|ended| ended < Timestamp(filter.since));
    job.account == caller.account
        && !(run.state == JobState::Completed
            && is_too_old
            && !cluster.is_delivering(job.key, None))
        && (filter.pools.is_empty()
            || filter.pools.iter().any(|pool| pool == job.spec.pool.as_str()))
        && (filter.users.is_empty() || matches_user())
        && (filter.names.is_empty() || matches_name())
        && has_status(cluster, job, &filter.states)
}

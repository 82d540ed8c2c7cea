//! `/lote/views/jobs`: the jobs of an account, the newest first, for `lote job list`.
//!
//! The console's job list and `lote status` also use this module.

use crate::api::batch::{BatchApi, BatchCaller, RouteAccess};
use crate::api::error::{Code, Error};
use crate::api::native::TableRoutes;
use crate::api::native::job_status::job_views::{job_view, visible_name};
use crate::api::native::job_status::{job_overview, job_search, queue_position};
use crate::auth::rights::Right;
use crate::engine::Engine;
use actix_web::web;
pub use lote_api::job_status::job_views::JobStatus;
use lote_api::job_status::job_views::JobView;
use lote_api::job_status::jobs::NewestJobs;
use lote_api::routes;
use lote_core::state::{Cluster, JobRecord};
use lote_types::model::{AccountId, JobKey, JobState, Timestamp};
use serde::Deserialize;
use std::iter;
use std::ops::ControlFlow;

pub use lote_api::job_status::jobs::{JobStatusInputs, LISTED_JOBS_MAX};

pub fn job_status(cluster: &Cluster, job: &JobRecord) -> JobStatus {
    let job = &*cluster.with_retries(job);
    if cluster.start_conditions(job).cluster_hold.is_some() {
        return if job.counts.running > 0 { JobStatus::Running } else { JobStatus::Disabled };
    }

    let counts = job.counts;
    // Tasks that failed on their own are in failure groups; the remaining failed tasks were
    // terminated.
    let failed_in_groups = || cluster.failure_groups(job.key).map(|(.., tasks)| tasks).sum::<u64>();
    let may_have_terminated = job.state == JobState::Completed && counts.failed > 0;
    JobStatusInputs {
        state: job.state,
        terminate_reason: job.terminate_reason.as_deref().unwrap_or_default(),
        waits_for_jobs: !cluster.start_conditions(job).hold.is_whole(),
        active: counts.active,
        running: counts.running,
        failed: counts.failed,
        ended: if may_have_terminated {
            counts.failed.saturating_sub(failed_in_groups())
        } else {
            0
        },
    }
    .status()
}

/// Whether the job passes a filter for the `wanted` statuses. Every job passes an empty filter.
pub(in crate::api::native) fn has_status(
    cluster: &Cluster,
    job: &JobRecord,
    wanted: &[JobStatus],
) -> bool {
    wanted.is_empty()
        || job_status(cluster, job).is_selected(cluster.with_retries(job).state, wanted)
}

/// Whether tasks of the job run, while a hold keeps the others from starting.
pub fn is_rest_held(cluster: &Cluster, job: &JobRecord) -> bool {
    let job = &*cluster.with_retries(job);
    let conditions = cluster.start_conditions(job);
    let is_held = conditions.cluster_hold.is_some() || conditions.hold.is_whole();
    is_held && job.counts.active > 0 && job_status(cluster, job) == JobStatus::Running
}

/// The order in which jobs are listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobListOrder {
    Newest,
    /// Jobs that are not completed come first.
    OpenFirst,
}

/// A position in a job list: whether the preceding job is completed, and its key.
pub type JobCursor = (bool, JobKey);

/// The jobs of an account after `cursor`, the newest first.
pub fn jobs_after(
    cluster: &Cluster,
    account: AccountId,
    order: JobListOrder,
    cursor: Option<JobCursor>,
) -> Box<dyn Iterator<Item = &JobRecord> + '_> {
    let before = |are_completed| {
        cursor.filter(|(is_completed, _)| {
            *is_completed == are_completed || order == JobListOrder::Newest
        })
    };
    let jobs = |are_completed| {
        cluster.newest_jobs(account, are_completed, before(are_completed).map(|(_, job)| job))
    };

    match order {
        JobListOrder::OpenFirst if cursor.is_some_and(|(is_completed, _)| is_completed) => {
            Box::new(jobs(true))
        }
        JobListOrder::OpenFirst => Box::new(jobs(false).chain(jobs(true))),
        JobListOrder::Newest => {
            let mut open = jobs(false).peekable();
            let mut completed = jobs(true).peekable();
            Box::new(iter::from_fn(move || match (open.peek(), completed.peek()) {
                (Some(open_job), Some(completed_job)) if open_job.key < completed_job.key => {
                    completed.next()
                }
                (None, _) => completed.next(),
                _ => open.next(),
            }))
        }
    }
}

/// Returns up to `limit` matching jobs after `cursor`. If more may follow, also returns the last
/// position examined.
pub async fn find(
    engine: &Engine,
    account: AccountId,
    (order, cursor): (JobListOrder, Option<JobCursor>),
    matches: impl Fn(&Cluster, &JobRecord) -> bool,
    limit: usize,
    scan_limit: usize,
) -> (Vec<JobKey>, Option<JobCursor>) {
    let mut found = Vec::new();
    let mut position = cursor;
    let mut scanned = 0;

    let scan = engine.read_in_batches(|cluster, budget| {
        for job in jobs_after(cluster, account, order, position) {
            if found.len() == limit || scanned == scan_limit {
                return ControlFlow::Break(true);
            }

            (position, scanned) = (Some((job.state == JobState::Completed, job.key)), scanned + 1);
            if matches(cluster, job) {
                found.push(job.key);
            }

            if budget.is_over() {
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(false)
    });

    let has_more = scan.await;
    (found, position.filter(|_| has_more))
}

/// Registers the route; call this before any catch-all service is registered.
pub fn service(config: &mut web::ServiceConfig) {
    config.serve(routes::NEWEST_JOBS, RouteAccess::May(Right::See), list);
}

/// The query parameters of the job list; an absent parameter filters nothing.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct JobsQuery {
    most: Option<usize>,
    /// One or more job statuses (`JobStatus`), separated by commas.
    standing: String,
    /// Only jobs that this user owns.
    owner: String,
    /// Whether to list only the caller's own jobs.
    mine: bool,
    /// Only jobs created since this time, in milliseconds since 1970.
    since: u64,
    /// Part of the id or of the display name, ignoring case.
    name: String,
    /// Part of the id, the display name or the command, ignoring case.
    search: String,
    /// Only jobs that ended before this time, in milliseconds since 1970.
    ended_before: Option<u64>,
    /// Whether to add the overview of each job, which is read from disk.
    overview: bool,
}

/// Selects the jobs of a list.
#[derive(Debug, Default)]
struct JobsQueryFilter {
    statuses: Vec<JobStatus>,
    /// The owner whose jobs are selected. `Some(None)` selects the jobs that the account itself
    /// owns.
    owner: Option<Option<String>>,
    since: Timestamp,
    ended_before: Option<Timestamp>,
    name: String,
    search: String,
}

impl JobsQueryFilter {
    fn new(query: &JobsQuery, caller: &BatchCaller) -> Result<JobsQueryFilter, Error> {
        let text = &query.standing;
        let parsed = text.split(',').filter(|one| !one.is_empty()).map(str::parse);
        let statuses = parsed.collect::<Result<Vec<JobStatus>, String>>();
        let statuses = statuses.map_err(|reason| {
            Error::query(Code::InvalidQueryParameterValue, "standing", text, reason)
        })?;

        let named_owner = (!query.owner.is_empty()).then(|| Some(query.owner.clone()));
        let owner =
            if query.mine { Some(caller.person_name().map(str::to_owned)) } else { named_owner };

        Ok(JobsQueryFilter {
            statuses,
            owner,
            since: Timestamp(query.since),
            ended_before: query.ended_before.map(Timestamp),
            name: query.name.to_lowercase(),
            search: query.search.clone(),
        })
    }

    /// Checks every condition but `search`, which reads from disk.
    fn matches(&self, cluster: &Cluster, caller: &BatchCaller, job: &JobRecord) -> bool {
        let matches_name = || {
            [job.id.as_str(), visible_name(cluster, caller, job)]
                .into_iter()
                .any(|name| name.to_lowercase().contains(&self.name))
        };

        let has_ended_before =
            |limit: Timestamp| cluster.current_run(job).ended.is_some_and(|ended| ended < limit);

        job.created >= self.since
            && self.ended_before.is_none_or(has_ended_before)
            && self.owner.as_ref().is_none_or(|owner| owner.as_deref() == cluster.owner(job.key))
            && (self.name.is_empty() || matches_name())
            && has_status(cluster, job, &self.statuses)
    }
}

pub(super) async fn list(
    caller: BatchCaller,
    query: web::Query<JobsQuery>,
    api: web::Data<BatchApi>,
) -> Result<NewestJobs, Error> {
    let filter = JobsQueryFilter::new(&query, &caller)?;

    // Catch up with the leader, so that the list includes a job that was just created.
    api.engine.linearize().await?;

    let limit = query.most.unwrap_or(LISTED_JOBS_MAX);
    let mut list = newest_jobs(&api.engine, &caller, &filter, limit).await?;

    if query.overview {
        for job in &mut list.jobs {
            match job_overview::with_silent_machine(&api, &caller, JobKey(job.key())) {
                Ok(overview) => job.overview = Some(Box::new(overview)),
                Err(error) if error.code == Code::JobNotFound => {}
                Err(error) => return Err(error),
            }
            tokio::task::yield_now().await;
        }
    }

    Ok(list)
}

/// The keys of all jobs that match the filter, the newest first.
async fn matching_jobs(
    engine: &Engine,
    caller: &BatchCaller,
    filter: &JobsQueryFilter,
) -> Result<Vec<JobKey>, Error> {
    let matches = |cluster: &Cluster, job: &JobRecord| filter.matches(cluster, caller, job);
    if filter.search.is_empty() {
        let from = (JobListOrder::Newest, None);
        return Ok(find(engine, caller.account, from, matches, usize::MAX, usize::MAX).await.0);
    }

    let shown_command = |key| match job_overview::job_overview(engine, caller, key) {
        Err(error) if error.code == Code::JobNotFound => Ok(None),
        overview => overview.map(|overview| overview.command),
    };
    job_search::search(engine, caller, &filter.search, matches, shown_command, usize::MAX).await
}

async fn newest_jobs(
    engine: &Engine,
    caller: &BatchCaller,
    filter: &JobsQueryFilter,
    limit: usize,
) -> Result<NewestJobs, Error> {
    let account = caller.account;
    let limit = limit.min(LISTED_JOBS_MAX);
    let mut found = matching_jobs(engine, caller, filter).await?;
    let more = found.len().saturating_sub(limit);
    found.truncate(limit);

    let positions = queue_position::estimate_positions(engine, account, &found).await;
    let mut jobs = Vec::with_capacity(found.len());
    let mut remaining = found.into_iter();

    let summarizing = engine.read_in_batches(|cluster, budget| {
        for key in remaining.by_ref() {
            // Skip a job that was deleted in the meantime.
            let Some(job) = cluster.job(key) else { continue };
            let view = job_view(cluster, job, caller.may_read(cluster, job.id.as_str()));
            jobs.push(JobView { queue: positions.get(&key).copied(), ..view });
            if budget.is_over() {
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(())
    });
    summarizing.await;

    Ok(NewestJobs { jobs, more: more as u64 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_stands_as_people_say() {
        let job = |state, terminate_reason, [active, running, failed, ended]: [u64; 4]| {
            let facts = JobStatusInputs {
                state,
                terminate_reason,
                waits_for_jobs: false,
                active,
                running,
                failed,
                ended,
            };
            facts.status().as_str()
        };
        assert_eq!(job(JobState::Active, "", [5, 1, 1, 0]), "running");
        assert_eq!(job(JobState::Active, "", [5, 0, 0, 0]), "waiting");
        assert_eq!(job(JobState::Active, "", [0, 0, 9, 0]), "idle");
        assert_eq!(job(JobState::Disabled, "", [5, 0, 0, 0]), "disabled");
        assert_eq!(job(JobState::Disabled, "", [0, 1, 0, 0]), "running");
        assert_eq!(job(JobState::Disabling, "", [5, 1, 0, 0]), "running");
        let awaits = JobStatusInputs {
            state: JobState::Disabled,
            waits_for_jobs: true,
            ..JobStatusInputs::default()
        };
        assert_eq!(awaits.status(), JobStatus::Waiting);
        assert_eq!(job(JobState::Completed, "AllTasksCompleted", [0, 0, 0, 0]), "done");
        assert_eq!(job(JobState::Completed, "AllTasksCompleted", [0, 0, 3, 1]), "failed");
        assert_eq!(job(JobState::Completed, "UserTerminate", [99_972, 0, 0, 0]), "cancelled");
        assert_eq!(job(JobState::Completed, "UserTerminate", [0, 0, 2, 1]), "cancelled");
        // A program ended a job that had nothing left to do.
        assert_eq!(job(JobState::Completed, "UserTerminate", [0, 0, 0, 0]), "done");
        assert_eq!(job(JobState::Completed, "UserTerminate", [0, 0, 2, 0]), "failed");
        assert_eq!(job(JobState::Completed, "JobDependencyFailed", [5, 0, 0, 0]), "skipped");
        assert_eq!(job(JobState::Completed, "MaxWallClockTimeExpiry", [0, 0, 1, 1]), "timeout");
        for standing in JobStatus::ALL {
            assert_eq!(standing.as_str().parse(), Ok(standing));
        }
        assert!("active".parse::<JobStatus>().unwrap_err().contains("`active` is not a job state"));
    }
}

//! `/lote/inspect/jobs`: the jobs of an account with their numbers, the newest first, for
//! `lote job list`. Signed like a Batch request.
//!
//! The console's job list and `lote status` also use this module.

use super::{overview, queue, refuse, turn};
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::{BatchApi, Caller, For, Pages};
use crate::auth::rights::Right;
use crate::engine::Engine;
use actix_web::http::Method;
use actix_web::{HttpResponse, web};
use lote_api::jobs::{JobSummary, NewestJobs, TaskCounts};
pub use lote_api::views::JobStatus;
use lote_core::state::{Cluster, JobRecord};
use lote_types::model::{AccountId, JobKey, JobState, Timestamp};
use serde::Deserialize;
use std::iter;
use std::ops::ControlFlow;

pub use lote_api::jobs::{JobStatusInputs, SHOWN_MAX};

/// Names the unfinished jobs that this job waits for: `align`, `align and 3 more`.
fn awaited(cluster: &Cluster, job: &JobRecord) -> Option<String> {
    let mut open = cluster.awaited_jobs(job).into_iter();
    let first = open.next()?;
    Some(match open.count() {
        0 => first.id.to_string(),
        more => format!("{} and {more} more", first.id),
    })
}

pub fn standing(cluster: &Cluster, job: &JobRecord) -> JobStatus {
    let job = &*cluster.with_retries(job);
    if cluster.start_conditions(job).cluster_hold.is_some() {
        return JobStatus::Disabled;
    }

    let counts = job.counts;
    // Tasks that failed on their own are in failure groups; the remaining failed tasks were
    // terminated.
    let explained = || cluster.failure_groups(job.key).map(|(.., tasks)| tasks).sum::<u64>();
    let may_be_ended = job.state == JobState::Completed && counts.failed > 0;
    JobStatusInputs {
        state: job.state,
        terminate_reason: job.terminate_reason.as_deref().unwrap_or_default(),
        waits_for_jobs: !cluster.start_conditions(job).hold.is_whole(),
        active: counts.active,
        running: counts.running,
        failed: counts.failed,
        ended: if may_be_ended { counts.failed.saturating_sub(explained()) } else { 0 },
    }
    .standing()
}

pub(super) fn counts(job: &JobRecord) -> TaskCounts {
    let counts = job.counts;
    TaskCounts {
        active: counts.active,
        running: counts.running,
        succeeded: counts.succeeded,
        failed: counts.failed,
    }
}

/// Summarises a job for job lists.
pub fn shown(cluster: &Cluster, job: &JobRecord) -> JobSummary {
    let is_retry = cluster.is_part_of_another(job);
    let job = &*cluster.with_retries(job);
    JobSummary {
        job: job.id.to_string(),
        number: job.key.0,
        is_retry,
        owner: cluster.owner(job.key).map(str::to_owned),
        state: job.state.into(),
        standing: Some(standing(cluster, job).into()),
        results_wait: cluster.results_delay(job.key, None, crate::clock::wall()).is_some(),
        waits_for: awaited(cluster, job),
        pool: job.spec.pool.to_string(),
        counts: Some(counts(job)),
        created: Some(job.created.to_string()),
        ended: job.ended.map(|ended| ended.to_string()),
        queue: None,
        overview: None,
    }
}

/// The order in which jobs are listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    Newest,
    /// Jobs that are not completed come first.
    OpenFirst,
}

/// A position in a job list: whether the preceding job is completed, and its key.
pub type JobCursor = (bool, JobKey);

/// The jobs of an account after the list position `place`, the newest first.
pub fn after(
    cluster: &Cluster,
    account: AccountId,
    order: Order,
    place: Option<JobCursor>,
) -> Box<dyn Iterator<Item = &JobRecord> + '_> {
    let before =
        |are_over| place.filter(|(is_over, _)| *is_over == are_over || order == Order::Newest);
    let jobs =
        |are_over| cluster.newest_jobs(account, are_over, before(are_over).map(|(_, job)| job));

    match order {
        Order::OpenFirst if place.is_some_and(|(is_over, _)| is_over) => Box::new(jobs(true)),
        Order::OpenFirst => Box::new(jobs(false).chain(jobs(true))),
        Order::Newest => {
            let mut open = jobs(false).peekable();
            let mut over = jobs(true).peekable();
            Box::new(iter::from_fn(move || match (open.peek(), over.peek()) {
                (Some(one), Some(other)) if one.key < other.key => over.next(),
                (None, _) => over.next(),
                _ => open.next(),
            }))
        }
    }
}

/// Returns up to `most` matching jobs after the list position `place`. If more may follow, also
/// returns the last position examined.
pub async fn find(
    engine: &Engine,
    account: AccountId,
    (order, place): (Order, Option<JobCursor>),
    passes: impl Fn(&Cluster, &JobRecord) -> bool,
    most: usize,
    looked_at_max: usize,
) -> (Vec<JobKey>, Option<JobCursor>) {
    let mut found = Vec::new();
    let mut seen = place;
    let mut looked_at = 0;

    let looking = engine.by_turns(|cluster, turn| {
        for job in after(cluster, account, order, seen) {
            if found.len() == most || looked_at == looked_at_max {
                return ControlFlow::Break(true);
            }

            (seen, looked_at) = (Some((job.state == JobState::Completed, job.key)), looked_at + 1);
            if passes(cluster, job) {
                found.push(job.key);
            }

            if turn.is_over() {
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(false)
    });

    let has_more = looking.await;
    (found, seen.filter(|_| has_more))
}

/// Registers the route; call this before any catch-all service is registered.
pub fn service(config: &mut web::ServiceConfig) {
    config.page(For::May(Right::See), Method::GET, "/lote/inspect/jobs", list);
}

/// The query parameters of the job list; an absent parameter filters nothing.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct JobsQuery {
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
    /// Whether to add the overview of each job, which is read from disk.
    overview: bool,
}

/// Selects the jobs of a list.
#[derive(Debug, Default)]
struct Filter {
    standing: Vec<JobStatus>,
    /// The owner whose jobs are selected. `Some(None)` selects the jobs that the account itself
    /// owns.
    owner: Option<Option<String>>,
    since: Timestamp,
    name: String,
}

impl Filter {
    fn new(wanted: &JobsQuery, caller: &Caller) -> Result<Filter, Error> {
        let text = &wanted.standing;
        let named = text.split(',').filter(|one| !one.is_empty()).map(str::parse);
        let standing = named.collect::<Result<Vec<JobStatus>, String>>();
        let standing = standing
            .map_err(|why| Error::query(Code::InvalidQueryParameterValue, "standing", text, why))?;

        let of_other = (!wanted.owner.is_empty()).then(|| Some(wanted.owner.clone()));
        let owner =
            if wanted.mine { Some(caller.person_name().map(str::to_owned)) } else { of_other };

        Ok(Filter {
            standing,
            owner,
            since: Timestamp(wanted.since),
            name: wanted.name.to_lowercase(),
        })
    }

    fn passes(&self, cluster: &Cluster, caller: &Caller, job: &JobRecord) -> bool {
        let is_named = || {
            [job.id.as_str(), queue::name_for(cluster, caller, job)]
                .into_iter()
                .any(|name| name.to_lowercase().contains(&self.name))
        };

        job.created >= self.since
            && self.owner.as_ref().is_none_or(|owner| owner.as_deref() == cluster.owner(job.key))
            && (self.name.is_empty() || is_named())
            && (self.standing.is_empty() || self.standing.contains(&standing(cluster, job)))
    }
}

async fn list(
    caller: Caller,
    wanted: web::Query<JobsQuery>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    let filter = match Filter::new(&wanted, &caller) {
        Ok(filter) => filter,
        Err(error) => return refuse(&error),
    };

    // Catch up with the leader, so that the list includes a job that was just created.
    if let Err(error) = api.engine.linearize().await {
        return refuse(&error.into());
    }

    let most = wanted.most.unwrap_or(SHOWN_MAX);
    let mut list = listed(&api.engine, &caller, &filter, most).await;

    if wanted.overview {
        for job in &mut list.jobs {
            match overview::of_job(&api.engine, &caller, JobKey(job.number)) {
                Ok(overview) => job.overview = Some(Box::new(overview)),
                Err(error) if error.code == Code::JobNotFound => {}
                Err(error) => return refuse(&error),
            }
            tokio::task::yield_now().await;
        }
    }

    HttpResponse::Ok().json(list)
}

async fn listed(engine: &Engine, caller: &Caller, filter: &Filter, most: usize) -> NewestJobs {
    let account = caller.account;
    let passes = |cluster: &Cluster, job: &JobRecord| filter.passes(cluster, caller, job);
    let most = most.min(SHOWN_MAX);
    let (found, next) =
        find(engine, account, (Order::Newest, None), passes, most, usize::MAX).await;

    let more = match next {
        Some(_) => find(engine, account, (Order::Newest, next), passes, usize::MAX, usize::MAX)
            .await
            .0
            .len(),
        None => 0,
    };

    let turns = turn::of_jobs(engine, account, &found).await;
    let mut jobs = Vec::with_capacity(found.len());
    let mut rest = found.into_iter();

    let showing = engine.by_turns(|cluster, turn| {
        for key in rest.by_ref() {
            // Skip a job that was deleted in the meantime.
            let Some(job) = cluster.job(key) else { continue };
            jobs.push(JobSummary { queue: turns.get(&key).copied(), ..shown(cluster, job) });
            if turn.is_over() {
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(())
    });
    showing.await;

    NewestJobs { jobs, more: more as u64 }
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
            facts.standing().as_str()
        };
        assert_eq!(job(JobState::Active, "", [5, 1, 1, 0]), "running");
        assert_eq!(job(JobState::Active, "", [5, 0, 0, 0]), "waiting");
        assert_eq!(job(JobState::Active, "", [0, 0, 9, 0]), "idle");
        assert_eq!(job(JobState::Disabled, "", [5, 0, 0, 0]), "disabled");
        let awaits = JobStatusInputs {
            state: JobState::Disabled,
            waits_for_jobs: true,
            ..JobStatusInputs::default()
        };
        assert_eq!(awaits.standing(), JobStatus::Waiting);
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
        assert!(
            "active".parse::<JobStatus>().unwrap_err().contains("`active` is no state of a job")
        );
    }
}

//! `/lote/clean-jobs`: deletes ended jobs of the caller with their retries, for `lote job clean`.
//! Each job is checked again just before its deletion, because a confirmation may take long.

use crate::actors::job_retention::{delete_unused_containers, uploaded_container};
use crate::api::batch::access::{self, AccessProperties};
use crate::api::batch::{BatchApi, BatchCaller, RouteAccess, SignedJson};
use crate::api::error::{Code, Error};
use crate::api::native::TableRoutes;
use crate::auth::rights::{ResourceRef, Right};
use crate::engine::Engine;
use actix_web::web;
use futures::{StreamExt, stream};
use lote_api::job_control::job_cleanup::{
    CleanRequest, CleanResponse, JOBS_MAX, SpareReason, SparedJob,
};
use lote_api::routes;
use lote_core::state::command::Precondition;
use lote_core::state::{Action, Cluster, JobRecord};
use lote_types::model::{AccountId, JobId, JobKey, JobState};
use std::collections::BTreeSet;
use std::ops::ControlFlow;

/// Number of jobs that are deleted concurrently, so that their commands share one log write.
const CONCURRENT_DELETIONS_MAX: usize = 64;

/// Registers the route; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    // The handler checks the caller's right to change each job.
    config.serve(routes::CLEAN_JOBS, RouteAccess::May(Right::See), post);
}

enum Verdict {
    /// The job is gone, or is not the caller's to delete.
    Ignore,
    Spare(SpareReason),
    /// The runs to delete, in order, each with the container of its uploaded files.
    Delete(Vec<(JobId, Option<String>)>),
}

async fn post(
    caller: BatchCaller,
    api: web::Data<BatchApi>,
    SignedJson(request): SignedJson<CleanRequest>,
) -> Result<CleanResponse, Error> {
    clean(&api.engine, &caller, &request).await
}

async fn clean(
    engine: &Engine,
    caller: &BatchCaller,
    request: &CleanRequest,
) -> Result<CleanResponse, Error> {
    if request.jobs.len() > JOBS_MAX {
        let reason = format!("One request can list at most {JOBS_MAX} jobs.");
        return Err(Error::new(Code::InvalidRequestBody).because(reason));
    }

    engine.linearize().await?;
    let needed = &find_needed_jobs(engine, caller.account).await;
    let cleanups = stream::iter(request.jobs.iter().copied()).map(|number| async move {
        let verdict = engine.read(|cluster| judge(cluster, caller, JobKey(number), needed));
        if let Verdict::Delete(runs) = &verdict
            && !request.dry_run
        {
            for (run, _) in runs {
                delete_run(engine, caller.account, run).await?;
            }
        }
        Ok::<_, Error>((number, verdict))
    });

    let mut response = CleanResponse::default();
    let mut containers = BTreeSet::new();
    let mut outcomes = cleanups.buffered(CONCURRENT_DELETIONS_MAX);
    while let Some(outcome) = outcomes.next().await {
        match outcome? {
            (_, Verdict::Ignore) => {}
            (number, Verdict::Spare(reason)) => response.spared.push(SparedJob { number, reason }),
            (number, Verdict::Delete(runs)) => {
                response.deleted.push(number);
                containers.extend(runs.into_iter().filter_map(|(_, container)| container));
            }
        }
    }

    if !request.dry_run {
        delete_unused_containers(engine, caller.account, containers).await?;
    }
    Ok(response)
}

fn judge(
    cluster: &Cluster,
    caller: &BatchCaller,
    key: JobKey,
    needed: &BTreeSet<JobKey>,
) -> Verdict {
    let is_own = cluster.job(key).is_some_and(|job| {
        job.account == caller.account
            && cluster.owner(key) == caller.person_name()
            && job.state != JobState::Deleting
            && !cluster.is_part_of_another(job)
    });
    let runs: Vec<&JobRecord> = cluster.runs_to_delete(key).collect();
    if !is_own || !runs.iter().all(|run| may_delete(cluster, caller, run)) {
        return Verdict::Ignore;
    }

    if let Some(reason) = runs.iter().find_map(|run| spare_reason(cluster, run, needed)) {
        return Verdict::Spare(reason);
    }
    let with_container =
        |run: &&JobRecord| (run.id.clone(), uploaded_container(cluster, run).map(str::to_owned));
    Verdict::Delete(runs.iter().map(with_container).collect())
}

fn may_delete(cluster: &Cluster, caller: &BatchCaller, run: &JobRecord) -> bool {
    let id = run.id.as_str();
    AccessProperties::of_job(cluster, caller.account, id).is_some_and(|subject| {
        access::check(&caller.who(cluster), Right::Change, ResourceRef::Job(id), &subject).is_ok()
    })
}

fn spare_reason(
    cluster: &Cluster,
    run: &JobRecord,
    needed: &BTreeSet<JobKey>,
) -> Option<SpareReason> {
    if run.state != JobState::Completed {
        Some(SpareReason::NotEnded)
    } else if run.is_kept() {
        Some(SpareReason::Kept)
    } else if cluster.has_undelivered_results(run) {
        Some(SpareReason::UndeliveredResults)
    } else {
        needed.contains(&run.key).then_some(SpareReason::Awaited)
    }
}

/// Finds the jobs that an unfinished job of any user waits for, or whose results it starts with.
async fn find_needed_jobs(engine: &Engine, account: AccountId) -> BTreeSet<JobKey> {
    let mut needed = BTreeSet::new();
    let mut cursor = None;
    let scan = engine.read_in_batches(|cluster, budget| {
        for job in cluster.newest_jobs(account, false, cursor) {
            cursor = Some(job.key);
            cluster.add_needed_jobs(job, &mut needed);
            if budget.is_over() {
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(())
    });
    scan.await;
    needed
}

async fn delete_run(engine: &Engine, account: AccountId, run: &JobId) -> Result<(), Error> {
    let action =
        Action::JobDelete { job: run.clone(), condition: Precondition::default(), force: false };
    let Err(refusal) = engine.propose(account, action).await? else { return Ok(()) };

    // Another request may have deleted the job a moment ago.
    let is_gone = engine.read(|cluster| {
        cluster.job_by_id(account, run).is_none_or(|job| job.state == JobState::Deleting)
    });
    if is_gone { Ok(()) } else { Err(refusal.into()) }
}

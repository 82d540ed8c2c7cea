//! `/lote/jobs/{job}/start`: sets or lifts one of a job's start conditions, and answers with the
//! conditions that the job had before. `/lote/restored/release`: releases all jobs that are held
//! since a restore.

use crate::api::batch::{self, BatchApi, BatchCaller, RouteAccess, lookup};
use crate::api::error::{Code, Error};
use crate::api::native::TableRoutes;
use crate::auth::rights::Right;
use crate::hold_after_restore;
use actix_web::web;
use lote_api::job_status::jobs::ReleasedJobs;
use lote_api::routes;
use lote_core::state::{Action, Cluster, JobRecord};
use lote_types::model::{AccountId, JobId};
use lote_types::spec::{StartChange, StartConditions};

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config.serve(routes::CHANGE_START, RouteAccess::May(Right::Change), post);
    config.serve(routes::RELEASE_RESTORED, RouteAccess::Operator, post_release_restored);
}

async fn post_release_restored(
    caller: BatchCaller,
    api: web::Data<BatchApi>,
) -> Result<ReleasedJobs, Error> {
    release_restored(&api, caller.account).await
}

async fn release_restored(api: &BatchApi, account: AccountId) -> Result<ReleasedJobs, Error> {
    api.engine.linearize().await?;
    let (keys, released): (Vec<_>, Vec<_>) = api.engine.read(|cluster| {
        let held = cluster.jobs_held_by_cluster().filter(|job| job.is_held_after_restore());
        held.map(|job| (job.key, job.id.to_string())).unzip()
    });

    for action in hold_after_restore::actions(&keys, false) {
        api.engine.propose(account, action).await??;
    }
    Ok(ReleasedJobs { released })
}

async fn post(
    BatchCaller { account, .. }: BatchCaller,
    job: web::Path<String>,
    api: web::Data<BatchApi>,
    batch::SignedJson(request): batch::SignedJson<StartChange>,
) -> Result<StartConditions, Error> {
    change(&api, account, &job, request).await
}

/// Changes the conditions of a job, or of its retry if the retry has not ended. Returns the
/// conditions before the change.
pub async fn change(
    api: &BatchApi,
    account: AccountId,
    job: &str,
    change: StartChange,
) -> Result<StartConditions, Error> {
    let (job, previous, other_runs, releases) = api.engine.read(|cluster| {
        let job = cluster.job(lookup::job_key(cluster, account, job)?).ok_or(Code::JobNotFound)?;
        let run = cluster.current_run(job);

        // A resumed job can have several open runs. Release only held runs: releasing any other run
        // would remove its dependencies.
        let is_affected = |other: &&JobRecord| match &change {
            _ if other.key == run.key || other.takes_tasks().is_err() => false,
            StartChange::Hold(tasks) => tasks.is_empty(),
            StartChange::Proceed => cluster.start_conditions(other).is_held(),
            _ => false,
        };
        let other_runs: Vec<JobId> =
            cluster.runs(job.key).filter(is_affected).map(|other| other.id.clone()).collect();

        Ok::<_, Error>((
            run.id.clone(),
            cluster.start_conditions(run).into_owned(),
            other_runs,
            releases_by_run(cluster, job, &change),
        ))
    })?;

    let actions = if let Some(releases) = releases {
        releases
    } else {
        other_runs
            .into_iter()
            .chain([job])
            .map(|job| Action::JobStart { job, change: change.clone() })
            .collect()
    };

    for action in actions {
        api.engine.propose(account, action).await??;
    }
    Ok(previous)
}

/// Divides a release among the open runs of a job, because each `scontrol requeuehold` of ended
/// tasks adds a held run. Returns `None` if the change concerns only the current run.
fn releases_by_run(
    cluster: &Cluster,
    job: &JobRecord,
    change: &StartChange,
) -> Option<Vec<Action>> {
    let StartChange::Release(tasks) = change else { return None };
    let open: Vec<_> = cluster.runs(job.key).filter(|run| run.takes_tasks().is_ok()).collect();
    if open.len() < 2 {
        return None;
    }

    let mut releases = Vec::new();
    for run in open {
        let run_tasks: Vec<_> = tasks
            .iter()
            .filter(|task| cluster.task_by_id(run.key, task).is_some())
            .cloned()
            .collect();
        if tasks.is_empty() || !run_tasks.is_empty() {
            releases.push(Action::JobStart {
                job: run.id.clone(),
                change: StartChange::Release(run_tasks),
            });
        }
    }

    (!releases.is_empty()).then_some(releases)
}

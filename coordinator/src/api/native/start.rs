//! `/lote/jobs/{job}/start`: sets or lifts one of a job's start conditions, and answers with the
//! conditions that the job had before. `/lote/restored/release`: releases all jobs that are held
//! since a restore.

use super::refuse;
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::{self, BatchApi, Caller, For, Pages, lookup};
use crate::auth::rights::Right;
use crate::restored;
use actix_web::http::Method;
use actix_web::{HttpResponse, web};
use lote_api::jobs::{RELEASE_RESTORED_PATH, ReleasedJobs};
use lote_core::state::{Action, Cluster, ClusterVersion, Condition, JobRecord};
use lote_types::model::{AccountId, DisableTasks, JobEnd, JobId, Others};
use lote_types::spec::{JobDependency, JobPatch, OtherJob, StartChange, StartConditions, Until};

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config.page(For::May(Right::Change), Method::POST, "/lote/jobs/{job}/start", post);
    config.page(For::Operator, Method::POST, RELEASE_RESTORED_PATH, post_release_restored);
}

async fn post_release_restored(caller: Caller, api: web::Data<BatchApi>) -> HttpResponse {
    match release_restored(&api, caller.account).await {
        Ok(released) => HttpResponse::Ok().json(released),
        Err(error) => refuse(&error),
    }
}

async fn release_restored(api: &BatchApi, account: AccountId) -> Result<ReleasedJobs, Error> {
    api.engine.linearize().await?;
    let (keys, released): (Vec<_>, Vec<_>) = api.engine.read(|cluster| {
        let held = cluster.jobs_held_by_cluster().filter(|job| job.is_held_after_restore());
        held.map(|job| (job.key, job.id.to_string())).unzip()
    });

    for action in restored::actions(&keys, false) {
        api.engine.propose(account, action).await??;
    }
    Ok(ReleasedJobs { released })
}

async fn post(
    Caller { account, .. }: Caller,
    job: web::Path<String>,
    batch::SignedJson(wanted): batch::SignedJson<StartChange>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    match change(&api, account, &job, wanted).await {
        Ok(before) => HttpResponse::Ok().json(before),
        Err(error) => refuse(&error),
    }
}

/// Changes the conditions of a job, or of its retry if the retry has not ended. Returns the
/// conditions before the change.
pub(crate) async fn change(
    api: &BatchApi,
    account: AccountId,
    job: &str,
    change: StartChange,
) -> Result<StartConditions, Error> {
    let (job, before, others, releases) = api.engine.read(|cluster| {
        let job = cluster.job(lookup::job_key(cluster, account, job)?).ok_or(Code::JobNotFound)?;
        let run = cluster.current_run(job);

        // A resumed job can have several open runs. Release only held runs: releasing any other run
        // would remove its dependencies.
        let is_meant = |other: &&JobRecord| match &change {
            _ if other.key == run.key || other.takes_tasks().is_err() => false,
            StartChange::Hold(tasks) => tasks.is_empty(),
            StartChange::Proceed => cluster.start_conditions(other).is_held(),
            _ => false,
        };
        let others: Vec<JobId> =
            cluster.runs(job.key).filter(is_meant).map(|other| other.id.clone()).collect();

        Ok::<_, Error>((
            run.id.clone(),
            cluster.start_conditions(run).into_owned(),
            others,
            releases_by_run(cluster, job, &change),
        ))
    })?;

    let version = api.engine.version();
    let actions = match version >= ClusterVersion::V11 {
        true if let Some(releases) = releases => releases,
        true => others
            .into_iter()
            .chain([job])
            .map(|job| Action::JobStart { job, change: change.clone() })
            .collect(),
        false => in_released_form(api, account, &job, &before, &change).ok_or_else(|| {
            Error::new(Code::InvalidPropertyValue).because(format!(
                "This change needs cluster version 11, and the cluster is at {version}; `lote \
                 upgrade status` shows what keeps it there."
            ))
        })?,
    };

    for action in actions {
        api.engine.propose(account, action).await??;
    }
    Ok(before)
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
        let own: Vec<_> = tasks
            .iter()
            .filter(|task| cluster.task_by_id(run.key, task).is_some())
            .cloned()
            .collect();
        if tasks.is_empty() || !own.is_empty() {
            releases
                .push(Action::JobStart { job: run.id.clone(), change: StartChange::Release(own) });
        }
    }

    (!releases.is_empty()).then_some(releases)
}

/// Expresses a change in the log commands of cluster versions below 11, where a job has one
/// condition at a time; `None` if impossible.
fn in_released_form(
    api: &BatchApi,
    account: AccountId,
    job: &JobId,
    before: &StartConditions,
    change: &StartChange,
) -> Option<Vec<Action>> {
    let job = || job.clone();
    let condition = Condition::default;
    let disable =
        || Action::JobDisable { job: job(), condition: condition(), tasks: DisableTasks::Wait };
    let enable_if =
        |is_set: bool| is_set.then(|| Action::JobEnable { job: job(), condition: condition() });

    let is_held = before.hold.all;
    let has_time = before.not_before.is_some();
    let waits = !before.after.is_empty();

    let awaited = |dependency: &JobDependency| {
        let id = match &dependency.on {
            OtherJob::Id(id) => id.clone(),
            OtherJob::Number(number) => api.engine.read(|cluster| {
                cluster.job(*number).filter(|job| job.account == account).map(|job| job.id.clone())
            })?,
            OtherJob::Singleton => return None,
        };
        let ends = [JobEnd::Any, JobEnd::Succeeded, JobEnd::Failed];
        let end = ends.into_iter().find(|end| Until::from(*end) == dependency.until)?;
        dependency.task.is_none().then_some((id, end))
    };

    Some(match change {
        StartChange::Hold(tasks) if tasks.is_empty() && !has_time && !waits => vec![disable()],
        StartChange::Release(tasks) if tasks.is_empty() => Vec::from_iter(enable_if(is_held)),
        StartChange::Proceed => Vec::from_iter(enable_if(true)),
        StartChange::NotBefore(None) => Vec::from_iter(enable_if(has_time)),
        StartChange::NotBefore(Some(at)) if !is_held && !waits => {
            let mut others = Others::default();
            others.set("enableAt", at.to_string().into());
            let patch = Box::new(JobPatch { others: Some(others), ..JobPatch::default() });
            vec![Action::JobPatch { job: job(), condition: condition(), patch }, disable()]
        }
        StartChange::After { jobs, .. } if jobs.is_empty() => Vec::from_iter(enable_if(waits)),
        StartChange::After { jobs, any: false } if !is_held && !has_time => {
            vec![Action::JobFollow {
                job: job(),
                others: jobs.iter().map(awaited).collect::<Option<_>>()?,
            }]
        }
        _ => return None,
    })
}

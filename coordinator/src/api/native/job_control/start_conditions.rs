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
use lote_core::state::{Action, Cluster, ClusterVersion, JobRecord, Precondition};
use lote_types::model::{AccountId, DisableTasks, ExtraProperties, JobEnd, JobId};
use lote_types::spec::{
    DependencyEvent, DependencyTarget, JobDependency, JobPatch, StartChange, StartConditions,
};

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

    let version = api.engine.version();
    let actions = if version < ClusterVersion::V11 {
        legacy_actions(api, account, &job, &previous, &change).ok_or_else(|| {
            Error::new(Code::InvalidPropertyValue).because(format!(
                "This change needs cluster version 11, but the cluster is at version {version}; \
                 `lote upgrade status` shows what prevents the upgrade."
            ))
        })?
    } else if let Some(releases) = releases {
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

/// Expresses a change in the log commands of cluster versions below 11, where a job has one
/// condition at a time; `None` if impossible.
fn legacy_actions(
    api: &BatchApi,
    account: AccountId,
    job: &JobId,
    previous: &StartConditions,
    change: &StartChange,
) -> Option<Vec<Action>> {
    let job = || job.clone();
    let condition = Precondition::default;
    let disable =
        || Action::JobDisable { job: job(), condition: condition(), tasks: DisableTasks::Wait };
    let enable_if =
        |is_set: bool| is_set.then(|| Action::JobEnable { job: job(), condition: condition() });

    let is_held = previous.hold.all;
    let has_time = previous.not_before.is_some();
    let has_dependencies = !previous.after.is_empty();

    let to_awaited_job = |dependency: &JobDependency| {
        let id = match &dependency.on {
            DependencyTarget::Id(id) => id.clone(),
            DependencyTarget::Number(number) => api.engine.read(|cluster| {
                cluster.job(*number).filter(|job| job.account == account).map(|job| job.id.clone())
            })?,
            DependencyTarget::Singleton => return None,
        };
        let ends = [JobEnd::Any, JobEnd::Succeeded, JobEnd::Failed];
        let end = ends.into_iter().find(|end| DependencyEvent::from(*end) == dependency.until)?;
        dependency.task.is_none().then_some((id, end))
    };

    Some(match change {
        StartChange::Hold(tasks) if tasks.is_empty() && !has_time && !has_dependencies => {
            vec![disable()]
        }
        StartChange::Release(tasks) if tasks.is_empty() => Vec::from_iter(enable_if(is_held)),
        StartChange::Proceed => Vec::from_iter(enable_if(true)),
        StartChange::NotBefore(None) => Vec::from_iter(enable_if(has_time)),
        StartChange::NotBefore(Some(at)) if !is_held && !has_dependencies => {
            let mut properties = ExtraProperties::default();
            properties.set("enableAt", at.to_string().into());
            let patch = Box::new(JobPatch { others: Some(properties), ..JobPatch::default() });
            vec![Action::JobPatch { job: job(), condition: condition(), patch }, disable()]
        }
        StartChange::After { jobs, .. } if jobs.is_empty() => {
            Vec::from_iter(enable_if(has_dependencies))
        }
        StartChange::After { jobs, any: false } if !is_held && !has_time => {
            vec![Action::JobFollow {
                job: job(),
                others: jobs.iter().map(to_awaited_job).collect::<Option<_>>()?,
            }]
        }
        _ => return None,
    })
}

//! Submissions that resume a job. Such a submission is a further run of the job, as a retry is, but
//! has its own specs and may add tasks.
//!
//! The client asks for the run's id, reads the job's tasks, and submits the missing tasks.

use super::specs::SubmissionSpecs;
use crate::api::batch::access::AccessProperties;
use crate::api::batch::{BatchApi, BatchCaller, lookup};
use crate::api::error::{Code, Error};
use crate::api::native::task_details::task_views::task_status;
use crate::api::retries::{self, RerunKind};
use crate::engine::Engine;
use actix_web::web;
use lote_api::job_control::submission::{NextRun, Submission, SubmissionTasks, SuccessfulRun};
use lote_api::task_details::task_views::TaskStatus;
use lote_core::state::{Cluster, HostState, JobRecord, RETRIES_MAX};
use lote_types::model::files::result_stamp::Digest;
use lote_types::model::{EnvironmentSetting, FILES_METADATA, JobState, TaskId, TaskKey};
use lote_types::spec::stored_job::StoredJob;
use lote_types::spec::{JobSpec, TaskSpec};
use std::collections::BTreeSet;
use std::ops::ControlFlow;

fn cannot_resume(job: &str, reason: &str) -> Error {
    Error::new(Code::OperationInvalidForCurrentState)
        .because(format!("The job `{job}` cannot be resumed: {reason}."))
}

/// Finds the job, if the caller may resume it.
fn find_resumable<'a>(
    cluster: &'a Cluster,
    caller: &BatchCaller,
    id: &str,
) -> Result<&'a JobRecord, Error> {
    let job =
        cluster.job(lookup::job_key(cluster, caller.account, id)?).ok_or(Code::JobNotFound)?;

    let reason = if job.state == JobState::Deleting {
        return Err(Code::JobBeingDeleted.into());
    } else if AccessProperties::of(&job.spec).owner.as_ref() != caller.who(cluster).person() {
        "it is not yours; choose another --id, or another name in `lote make`"
    } else if job.spec.retry_of.is_some() {
        "it is a retry or continuation of another job; specify the id of the original job"
    } else if job.spec.slurm.is_some() || !job.spec.faults.is_native() {
        // Refuse such a job: its commands are stored in another format, so every submitted task
        // would look new.
        "it was submitted with `sbatch`, the Azure Batch API or an earlier release of Lote; use \
         `lote retry` to run its failed tasks again"
    } else {
        return Ok(job);
    };

    Err(cannot_resume(id, reason))
}

pub(super) async fn next_run(
    caller: BatchCaller,
    id: web::Path<String>,
    api: web::Data<BatchApi>,
) -> Result<NextRun, Error> {
    find_next_run(&api, &caller, &id).await
}

/// Names the run that would resume the job `id`.
pub async fn find_next_run(
    api: &BatchApi,
    caller: &BatchCaller,
    id: &str,
) -> Result<NextRun, Error> {
    api.engine.linearize().await?;
    let (mut next, successes) = api.engine.read(|cluster| {
        let job = find_resumable(cluster, caller, id)?;
        let is_growing = |run: &JobRecord| run.spec.is_partial || cluster.array_left(run.key) > 0;
        if cluster.runs(job.key).any(|run| run.takes_tasks().is_ok() && is_growing(run)) {
            return Err(cannot_resume(
                id,
                "its tasks are still being added; try again in a moment",
            ));
        }
        if job.spec.stored.is_some() && cluster.runs(job.key).count() > RETRIES_MAX {
            let reason = format!(
                "it has been resumed or retried {RETRIES_MAX} times; delete it with `lote job \
                 delete {id}`, and repeat this command. Its results stay, and are not made again"
            );
            return Err(cannot_resume(id, &reason));
        }

        let id = retries::next_run_id(cluster, job, RerunKind::Resume)?.to_string();
        let latest = &latest_part(cluster, job).spec;
        let next = NextRun {
            id,
            remotes: latest.remotes.as_deref().cloned(),
            project: latest.project().cloned(),
            successes: Vec::new(),
            dependent_containers: retries::dependents::copied_files(cluster, job),
        };

        let plain_runs = cluster.runs(job.key).filter(|run| run.spec.stored.is_none());
        Ok((next, Vec::from_iter(plain_runs.filter_map(|run| find_success(cluster, run)))))
    })?;

    for (mut run, task) in successes {
        let spec = api.engine.task_spec(caller.account, task)?;
        let Some(TaskSpec { process, environment, .. }) = spec else { continue };
        let process = process.unwrap_or_default();

        run.variables.extend(environment.iter().map(hash_variable));
        let script = process.text.filter(|_| process.start.is_script());
        let script = script.map(|text| Digest::of([text]));
        next.successes.push(SuccessfulRun { folder: process.folder, script, ..run });
    }
    Ok(next)
}

fn hash_variable(setting: &EnvironmentSetting) -> (String, Digest) {
    (setting.name.clone(), Digest::of([&setting.value]))
}

/// Describes a run without what is in the spec of the returned task.
fn find_success(cluster: &Cluster, run: &JobRecord) -> Option<(SuccessfulRun, TaskKey)> {
    if run.counts.succeeded == 0 {
        return None;
    }

    let mut tasks = cluster.tasks_of(run.key, None);
    let task = tasks.find(|task| task_status(cluster, task) == TaskStatus::Done)?;
    let sent = run.spec.metadata.iter().find(|item| item.name == FILES_METADATA);
    let inherited = run.spec.inherited_variables.iter().flat_map(|inherited| &inherited.variables);
    let success = SuccessfulRun {
        id: run.id.to_string(),
        folder: None,
        created: run.created,
        started: task.started.unwrap_or(run.created),
        variables: inherited.chain(&run.spec.environment).map(hash_variable).collect(),
        script: None,
        sent: sent.map(|item| item.value.clone()),
    };
    Some((success, task.key))
}

fn latest_part<'a>(cluster: &'a Cluster, job: &'a JobRecord) -> &'a JobRecord {
    retries::parts(cluster, job.key).next_back().unwrap_or(job)
}

/// Whether a run of a stored job would have no task, and would record nothing new.
pub(super) fn changes_nothing(
    cluster: &Cluster,
    job: &JobRecord,
    run: &SubmissionSpecs<'_>,
) -> bool {
    let recorded = |spec: &JobSpec| spec.stored.as_deref().map(StoredJob::without_trees);
    run.submission.tasks.count() == 0
        && recorded(&latest_part(cluster, job).spec) == recorded(&run.job)
}

/// Refuses to start a second copy of a task that may still be writing in its folder.
///
/// Only a submission's first request is checked, because a later refusal would leave a partial run.
/// If more requests follow, they may have any of the job's tasks.
pub(super) async fn check_silent_machines(
    engine: &Engine,
    job: &JobRecord,
    submission: &Submission,
) -> Result<(), Error> {
    // Avoid the scan where it can find nothing. A stored job has no real folder.
    let has_silent_host =
        |cluster: &Cluster| cluster.present_hosts().any(|host| host.state != HostState::Joined);
    if submission.continues || job.spec.stored.is_some() || !engine.read(has_silent_host) {
        return Ok(());
    }

    let mut machines = BTreeSet::new();
    let mut cursor: Option<TaskId> = None;
    let scan = engine.read_in_batches(|cluster, budget| {
        let after = cursor.take();
        for task in cluster.latest_tasks(job.key, after.as_ref()) {
            if let Some(host) = cluster.host_with_abandoned_copy(task)
                && (submission.has_more || has_task(submission, &task.id))
            {
                machines.insert(host.name.clone());
            }
            if budget.is_over() {
                cursor = Some(task.id.clone());
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(())
    });
    scan.await;

    if machines.is_empty() { Ok(()) } else { Err(retries::second_copy_refusal(&job.id, &machines)) }
}

/// Whether a submission that resumes a job runs the task with this id.
fn has_task(submission: &Submission, id: &TaskId) -> bool {
    let Ok(number) = id.as_str().parse::<u64>() else { return false };
    match &submission.tasks {
        SubmissionTasks::One => number == 1,
        SubmissionTasks::Numbers { ranges, .. } => ranges.iter().any(|range| {
            (range.first..=range.last).contains(&number)
                && (number - range.first).is_multiple_of(range.step)
        }),
        SubmissionTasks::List { .. } => {
            submission.resumes.as_ref().is_some_and(|resume| resume.ids.contains(&number))
        }
    }
}

/// Makes `run` a part of the job `id`, and returns that job.
pub(super) fn attach(
    cluster: &Cluster,
    caller: &BatchCaller,
    id: &str,
    run: &mut JobSpec,
) -> Result<JobRecord, Error> {
    let job = find_resumable(cluster, caller, id)?;
    if job.spec.stored.is_some() != run.stored.is_some() {
        let reason = "only one of the two submissions has `lote:` paths, so their results have \
                      different places; choose another --id, or another name in `lote make`";
        return Err(cannot_resume(id, reason));
    }

    // Later runs inherit `--share` and `--keep` from the job's first run.
    let refuse_option = |name: &str| {
        let reason = format!(
            "--{name} applies to the whole job; run `lote job set {id} --{name} true` first"
        );
        Err(cannot_resume(id, &reason))
    };
    if job.spec.others.is_shared() {
        run.others.mark_shared();
    } else if run.others.is_shared() {
        return refuse_option("share");
    }
    if job.is_kept() {
        run.others.mark_kept();
    } else if run.others.is_kept() {
        return refuse_option("keep");
    }

    (run.retry_of, run.is_resumed) = (Some(job.key), true);
    Ok(job.clone())
}

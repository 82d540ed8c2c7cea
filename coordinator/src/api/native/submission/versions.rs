//! Handles submissions while the cluster version is below 11. This module creates the job in the
//! format of earlier releases, and refuses options that the old format cannot express.

use super::JobWriter;
use super::specs::Specs;
use crate::api::batch::errors::{Code, Error};
use lote_api::submission::Submission;
use lote_core::state::command::{FirstTasks, WholeJob};
use lote_core::state::{Action, ClusterVersion, Condition};
use lote_types::model::{
    AllTasksAction, DisableTasks, FaultRules, IfCutOff, JobEnd, JobId, UserIdentity,
};
use lote_types::spec::{IfNever, JobDependency, JobSpec, OtherJob, StartConditions, Until};
use lote_types::versions::process::to_shell_line;

/// Maximum size of an array from `sbatch`. Its tasks are stored one by one, since each has its own
/// output file in its command line.
const SLURM_ARRAY_MAX: u64 = 10_000;

fn not_yet(what: &str, version: ClusterVersion) -> Error {
    Error::new(Code::InvalidPropertyValue).because(format!(
        "{what} needs a newer cluster version than {version}; `lote upgrade status` shows what \
         keeps the cluster there."
    ))
}

pub(super) async fn submit(
    writer: &JobWriter<'_>,
    specs: &mut Specs<'_>,
    version: ClusterVersion,
) -> Result<(), Error> {
    let submission = specs.submission;
    let StartConditions { hold, cluster_hold: _, not_before, after, after_any, if_never } =
        &submission.start;
    let is_disabled = hold.all || not_before.is_some();
    let is_combined =
        [hold.all, not_before.is_some(), !after.is_empty()].iter().filter(|is| **is).count() > 1;
    if is_combined || *after_any || !hold.except.is_empty() || *if_never == IfNever::Wait {
        return Err(not_yet("This combination of a hold, a begin time and dependencies", version));
    }

    let is_of_slurm = specs.task.spec.is_of_slurm();
    if is_of_slurm && submission.tasks.count() > SLURM_ARRAY_MAX {
        return Err(not_yet(&format!("An array of more than {SLURM_ARRAY_MAX} scripts"), version));
    }

    if submission.request.as_ref().is_some_and(|demand| !demand.is_released()) {
        return Err(not_yet("A GPU type, a whole machine or a preemptible job", version));
    }
    if submission.process.slurm.as_ref().is_some_and(|order| order.rare().needs_version_11()) {
        return Err(not_yet("A job with --input or --ntasks-per-gpu", version));
    }
    if submission.terminal.is_some() && submission.nodes() > 1 {
        return Err(not_yet("A terminal for a job on several nodes", version));
    }
    if submission.if_cut_off == Some(IfCutOff::Run) {
        return Err(not_yet("A job that keeps running when its worker is cut off", version));
    }

    let is_of_person = matches!(specs.task.spec.user_identity, UserIdentity::Person(_));
    if version < ClusterVersion::V9
        && (is_of_person || submission.request.is_some() || !after.is_empty())
    {
        return Err(not_yet(
            "A job that runs as you, reserves resources or waits for another job",
            version,
        ));
    }

    let after = after
        .iter()
        .map(|on| awaited(writer, on).ok_or_else(|| not_yet("This dependency", version)));
    specs.after = after.collect::<Result<_, _>>()?;

    (specs.job.start, specs.job.worker_protocol) = (None, 0);
    specs.job.move_order_to_metadata();
    if let Some(at) = not_before {
        specs.job.others.set("enableAt", at.to_string().into());
    }
    if let Some(WholeJob { tasks: FirstTasks::Few(tasks), .. }) = &mut specs.notification {
        tasks.iter_mut().for_each(|task| to_shell_line(&mut task.spec));
    }

    if submission.dry_run {
        // Skip the dry run: cluster versions below 11 have no command that only checks a job.
        return Ok(());
    }

    specs.convert = to_shell_line;
    if submission.continues {
        return fill(writer, specs, is_of_slurm).await;
    }
    if version == ClusterVersion::V10 && !is_of_slurm && !is_disabled {
        return writer.create(specs).await;
    }

    // Create the job first, because the task of a Slurm script needs the job's number.
    let job = &writer.job;
    writer
        .propose(Action::JobAdd { spec: Box::new(JobSpec { request: None, ..specs.job.clone() }) })
        .await?;

    let rest = async {
        if let Some(request) = specs.job.request.clone() {
            writer
                .propose(Action::JobRequest {
                    job: job.clone(),
                    request: Box::new((*request).into()),
                })
                .await?;
        }

        if !specs.after.is_empty() {
            writer
                .propose(Action::JobFollow { job: job.clone(), others: specs.after.clone() })
                .await?;
        }

        if is_disabled {
            let condition = Condition::default();
            let tasks = DisableTasks::Requeue;
            writer.propose(Action::JobDisable { job: job.clone(), condition, tasks }).await?;
        }

        if let Some(WholeJob { spec, after, tasks: FirstTasks::Few(tasks) }) =
            specs.notification.clone()
        {
            let own = JobWriter {
                job: spec.id.clone(),
                key: format!("notify {}", writer.key),
                count: 0.into(),
                ..*writer
            };
            let spec =
                Box::new(JobSpec { on_all_tasks_complete: AllTasksAction::NoAction, ..spec });
            own.propose(Action::JobAdd { spec }).await?;
            own.propose(Action::JobFollow { job: own.job.clone(), others: after }).await?;
            own.add(std::iter::empty(), tasks.into_iter().peekable(), true).await?;
        }

        fill(writer, specs, is_of_slurm).await
    };

    writer.or_delete(rest.await, specs).await
}

/// Gives the job of a schedule the form of earlier releases.
pub(super) fn convert_scheduled_job(
    submission: &Submission,
    job: &mut JobSpec,
    version: ClusterVersion,
) -> Result<(), Error> {
    if job.request.is_some() || submission.hosts.is_some() {
        return Err(not_yet("A schedule that reserves resources or chooses machines", version));
    }
    if job.faults != FaultRules::default() || submission.warning.is_some() {
        return Err(not_yet("A schedule with --if-cut-off run, --no-requeue or --signal", version));
    }

    if let Some(manager) = &mut job.manager {
        if matches!(manager.spec.user_identity, UserIdentity::Person(_)) {
            return Err(not_yet("A schedule that runs as you", version));
        }
        to_shell_line(&mut manager.spec);
    }
    Ok(())
}

/// Adds the tasks to a job that exists.
async fn fill(writer: &JobWriter<'_>, specs: &Specs<'_>, is_of_slurm: bool) -> Result<(), Error> {
    let mut numbered = specs.clone();
    numbered.task.spec.set_slurm_numbers(writer.number()?.0.into(), 0);
    let singles = numbered.singles_and(is_of_slurm);
    let arrays = numbered.arrays().filter(|_| !is_of_slurm);
    writer.add(arrays, singles.peekable(), !specs.submission.has_more).await
}

/// Converts a dependency to the format of earlier releases; `None` if that format cannot express
/// it.
fn awaited(writer: &JobWriter<'_>, dependency: &JobDependency) -> Option<(JobId, JobEnd)> {
    let end = match dependency.until {
        _ if dependency.task.is_some() => return None,
        Until::Succeeded => JobEnd::Succeeded,
        Until::Failed => JobEnd::Failed,
        Until::Ended => JobEnd::Any,
        Until::Started | Until::Each => return None,
    };

    let id = match &dependency.on {
        OtherJob::Id(id) => id.clone(),
        OtherJob::Number(key) => writer.api.engine.read(|cluster| {
            cluster.job(*key).filter(|job| job.account == writer.account).map(|job| job.id.clone())
        })?,
        OtherJob::Singleton => return None,
    };
    Some((id, end))
}

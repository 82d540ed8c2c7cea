//! Handles submissions while the cluster version is below 11. This module creates the job in the
//! format of earlier releases, and refuses options that the old format cannot express.

use super::JobWriter;
use super::specs::SubmissionSpecs;
use crate::api::error::{Code, Error};
use lote_api::job_control::submission::Submission;
use lote_core::state::command::{FirstTasks, JobWithTasks};
use lote_core::state::{Action, ClusterVersion, Precondition};
use lote_types::model::{
    AllTasksAction, DisableTasks, FaultRules, IfCutOff, JobEnd, JobId, UserIdentity,
};
use lote_types::spec::{
    DependencyEvent, DependencyTarget, IfNever, JobDependency, JobSpec, StartConditions,
};
use lote_types::versions::process_settings_as_shell::to_shell_line;

/// Maximum size of an array from `sbatch`. Its tasks are stored one by one, since each has its own
/// output file in its command line.
const SLURM_ARRAY_MAX: u64 = 10_000;

pub(super) fn upgrade_required(feature: &str, version: ClusterVersion) -> Error {
    Error::new(Code::InvalidPropertyValue).because(format!(
        "{feature} needs a newer cluster version than {version}; `lote upgrade status` shows what \
         prevents the upgrade."
    ))
}

pub(super) async fn submit(
    writer: &JobWriter<'_>,
    specs: &mut SubmissionSpecs<'_>,
    version: ClusterVersion,
) -> Result<(), Error> {
    let submission = specs.submission;
    check_start_conditions(&submission.start, version)?;
    check_options(specs, version)?;

    let StartConditions { hold, not_before, after, .. } = &submission.start;
    let is_disabled = hold.all || not_before.is_some();
    let is_slurm_job = specs.task.spec.is_of_slurm();

    let after = after.iter().map(|dependency| {
        legacy_dependency(writer, dependency)
            .ok_or_else(|| upgrade_required("This dependency", version))
    });
    specs.after = after.collect::<Result<_, _>>()?;

    specs.job.start = None;
    specs.job.worker_protocol = 0;
    specs.job.move_order_to_metadata();
    if let Some(at) = not_before {
        specs.job.others.set("enableAt", at.to_string().into());
    }
    if let Some(JobWithTasks { tasks: FirstTasks::Few(tasks), .. }) = &mut specs.notification {
        tasks.iter_mut().for_each(|task| to_shell_line(&mut task.spec));
    }

    if submission.dry_run {
        // Skip the dry run: cluster versions below 11 have no command that only checks a job.
        return Ok(());
    }

    specs.convert = to_shell_line;
    if submission.continues {
        return add_tasks(writer, specs, is_slurm_job).await;
    }
    if version == ClusterVersion::V10 && !is_slurm_job && !is_disabled {
        return writer.create(specs).await;
    }

    // Create the job first, because the task of a Slurm script needs the job's number.
    writer
        .propose(Action::JobAdd { spec: Box::new(JobSpec { request: None, ..specs.job.clone() }) })
        .await?;

    let rest = async {
        configure_job(writer, specs, is_disabled).await?;
        create_notification_job(writer, specs).await?;
        add_tasks(writer, specs, is_slurm_job).await
    };

    writer.delete_if_refused(rest.await, specs).await
}

/// Refuses start conditions that the old format cannot express.
fn check_start_conditions(start: &StartConditions, version: ClusterVersion) -> Result<(), Error> {
    let StartConditions { hold, cluster_hold: _, not_before, after, after_any, if_never } = start;
    let is_combined = [hold.all, not_before.is_some(), !after.is_empty()]
        .iter()
        .filter(|is_set| **is_set)
        .count()
        > 1;
    if is_combined || *after_any || !hold.except.is_empty() || *if_never == IfNever::Wait {
        return Err(upgrade_required(
            "This combination of a hold, a begin time and dependencies",
            version,
        ));
    }
    Ok(())
}

/// Refuses the other options that need a newer cluster version.
fn check_options(specs: &SubmissionSpecs<'_>, version: ClusterVersion) -> Result<(), Error> {
    let submission = specs.submission;

    let is_slurm_job = specs.task.spec.is_of_slurm();
    if is_slurm_job && submission.tasks.count() > SLURM_ARRAY_MAX {
        return Err(upgrade_required(
            &format!("An array of more than {SLURM_ARRAY_MAX} scripts"),
            version,
        ));
    }

    if submission.request.as_ref().is_some_and(|request| !request.is_released()) {
        return Err(upgrade_required("A GPU type, a whole machine or a preemptible job", version));
    }
    if submission.process.slurm.as_ref().is_some_and(|options| options.rare().needs_version_11()) {
        return Err(upgrade_required("A job with --input or --ntasks-per-gpu", version));
    }
    if submission.terminal.is_some() && submission.nodes() > 1 {
        return Err(upgrade_required("A terminal for a job on several nodes", version));
    }
    if submission.if_cut_off == Some(IfCutOff::Run) {
        return Err(upgrade_required(
            "A job that keeps running when its worker is cut off",
            version,
        ));
    }

    let runs_as_person = matches!(specs.task.spec.user_identity, UserIdentity::Person(_));
    if version < ClusterVersion::V9
        && (runs_as_person || submission.request.is_some() || !submission.start.after.is_empty())
    {
        return Err(upgrade_required(
            "A job that runs as you, reserves resources or waits for another job",
            version,
        ));
    }

    Ok(())
}

/// Sets the new job's resources, dependencies and hold, each with a command of its own.
async fn configure_job(
    writer: &JobWriter<'_>,
    specs: &SubmissionSpecs<'_>,
    is_disabled: bool,
) -> Result<(), Error> {
    let job = &writer.job;

    if let Some(request) = specs.job.request.clone() {
        writer
            .propose(Action::JobRequest { job: job.clone(), request: Box::new((*request).into()) })
            .await?;
    }

    if !specs.after.is_empty() {
        writer.propose(Action::JobFollow { job: job.clone(), others: specs.after.clone() }).await?;
    }

    if is_disabled {
        let condition = Precondition::default();
        let tasks = DisableTasks::Requeue;
        writer.propose(Action::JobDisable { job: job.clone(), condition, tasks }).await?;
    }

    Ok(())
}

/// Creates the job that reports the end of the new job, if the submission asks for one.
async fn create_notification_job(
    writer: &JobWriter<'_>,
    specs: &SubmissionSpecs<'_>,
) -> Result<(), Error> {
    let Some(JobWithTasks { spec, after, tasks: FirstTasks::Few(tasks) }) =
        specs.notification.clone()
    else {
        return Ok(());
    };

    let notification_writer = JobWriter {
        job: spec.id.clone(),
        key: format!("notify {}", writer.key),
        command_count: 0.into(),
        ..*writer
    };
    let spec = Box::new(JobSpec { on_all_tasks_complete: AllTasksAction::NoAction, ..spec });
    notification_writer.propose(Action::JobAdd { spec }).await?;
    notification_writer
        .propose(Action::JobFollow { job: notification_writer.job.clone(), others: after })
        .await?;
    notification_writer.add(std::iter::empty(), tasks.into_iter().peekable(), true).await
}

/// Gives the job of a schedule the form of earlier releases.
pub(super) fn convert_scheduled_job(
    submission: &Submission,
    job: &mut JobSpec,
    version: ClusterVersion,
) -> Result<(), Error> {
    if job.request.is_some() || submission.hosts.is_some() {
        return Err(upgrade_required(
            "A schedule that reserves resources or chooses machines",
            version,
        ));
    }
    if job.faults != FaultRules::default() || submission.warning.is_some() {
        return Err(upgrade_required(
            "A schedule with --if-cut-off run, --no-requeue or --signal",
            version,
        ));
    }

    if let Some(manager) = &mut job.manager {
        if matches!(manager.spec.user_identity, UserIdentity::Person(_)) {
            return Err(upgrade_required("A schedule that runs as you", version));
        }
        to_shell_line(&mut manager.spec);
    }
    Ok(())
}

/// Adds the tasks to a job that exists.
async fn add_tasks(
    writer: &JobWriter<'_>,
    specs: &SubmissionSpecs<'_>,
    is_slurm_job: bool,
) -> Result<(), Error> {
    let mut numbered = specs.clone();
    numbered.task.spec.set_slurm_numbers(writer.job_key()?.0.into(), 0);
    let singles = numbered.single_tasks(is_slurm_job);
    let arrays = numbered.arrays().filter(|_| !is_slurm_job);
    writer.add(arrays, singles.peekable(), !specs.submission.has_more).await
}

/// Converts a dependency to the format of earlier releases; `None` if that format cannot express
/// it.
fn legacy_dependency(
    writer: &JobWriter<'_>,
    dependency: &JobDependency,
) -> Option<(JobId, JobEnd)> {
    let end = match dependency.until {
        _ if dependency.task.is_some() => return None,
        DependencyEvent::Succeeded => JobEnd::Succeeded,
        DependencyEvent::Failed => JobEnd::Failed,
        DependencyEvent::Ended => JobEnd::Any,
        DependencyEvent::Started | DependencyEvent::Each => return None,
    };

    let id = match &dependency.on {
        DependencyTarget::Id(id) => id.clone(),
        DependencyTarget::Number(key) => writer.api.engine.read(|cluster| {
            cluster.job(*key).filter(|job| job.account == writer.account).map(|job| job.id.clone())
        })?,
        DependencyTarget::Singleton => return None,
    };
    Some((id, end))
}

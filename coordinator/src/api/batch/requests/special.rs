//! A job's special tasks: manager, preparation and release (`jobs-and-tasks.md` §9,
//! `task-execution.md` §11, §12).

use super::container::container;
use super::parts::{display_name, environment, name, output_files, resource_files, user_identity};
use super::process::process;
use super::task::{CommandSetup, Constraints, command_line, constraints, setup};
use super::{Members, checks};
use crate::api::batch::errors::{Code, Error};
use lote_types::model::{Container, Others, Span, TaskConstraints, TaskId};
use lote_types::spec::{ManagerTask, PreparationTask, ReleaseTask, TaskSpec};

/// Maximum and default wall-clock time of a release task.
const RELEASE_MOST: Span = Span::from_secs(15 * 60);

pub struct SpecialTasks {
    pub manager: Option<Box<ManagerTask>>,
    pub preparation: Option<Box<PreparationTask>>,
    pub release: Option<Box<ReleaseTask>>,
}

/// Reads the special tasks of a job, or of a schedule's job specification.
pub fn tasks(job: &mut Members) -> Result<SpecialTasks, Error> {
    let manager = job.object("jobManagerTask").map(manager).transpose()?;
    let preparation = job.object("jobPreparationTask").map(preparation).transpose()?;
    let release = job.object("jobReleaseTask").map(release).transpose()?;
    if release.is_some() && preparation.is_none() {
        let reason = "a job with a release task needs a preparation task";
        return Err(Error::property(&job.path("jobReleaseTask"), "", reason));
    }

    let manages = manager.as_ref().map(|task| &task.spec.id);
    let prepares = preparation.as_ref().map(|task| &task.spec.id);
    let releases = release.as_ref().map(|task| &task.spec.id);
    if prepares.is_some() && prepares == manages {
        return Err(Code::TaskIdSameAsJobPreparationTask.into());
    }
    if releases.is_some() && (releases == manages || releases == prepares) {
        return Err(Code::TaskIdSameAsJobReleaseTask.into());
    }

    Ok(SpecialTasks {
        manager: manager.map(Box::new),
        preparation: preparation.map(Box::new),
        release: release.map(Box::new),
    })
}

fn manager(mut task: Members) -> Result<ManagerTask, Error> {
    let id = name(&mut task, "id", TaskId::new)?;
    let (max_wall_clock, retention, max_retry_count) = constraints(&mut task)?;
    let slots = task.integer("requiredSlots");
    let slots = checks::slots(&task.path, slots, false)?;

    let CommandSetup { packages, has_token, container, mut shown } = setup(&mut task)?;
    shown.extend(process(&mut task, container.is_some())?);
    let spec = spec(&mut task, id, container)?;
    let output_files = output_files(&mut task)?;
    let spec = TaskSpec { packages, has_token, output_files, others: Others::new(shown), ..spec };

    Ok(ManagerTask {
        spec,
        slots,
        max_wall_clock,
        retention,
        max_retry_count,
        kill_job_on_completion: task.boolean("killJobOnCompletion").unwrap_or(true),
        run_exclusive: task.boolean("runExclusive").unwrap_or(true),
        allow_low_priority_node: task.boolean("allowLowPriorityNode").unwrap_or(true),
    })
}

fn preparation(mut task: Members) -> Result<PreparationTask, Error> {
    let id = id_or(&mut task, "jobpreparation")?;
    let (max_wall_clock, retention, retries): Constraints = constraints(&mut task)?;
    let max_retry_count = retries.unwrap_or(0);
    Ok(PreparationTask {
        spec: contained_spec(&mut task, id)?,
        constraints: TaskConstraints { max_wall_clock, retention, max_retry_count },
        wait_for_success: task.boolean("waitForSuccess").unwrap_or(true),
        rerun_on_reboot: task.boolean("rerunOnNodeRebootAfterSuccess").unwrap_or(true),
    })
}

fn release(mut task: Members) -> Result<ReleaseTask, Error> {
    let id = id_or(&mut task, "jobrelease")?;

    let max_wall_clock = task.span("maxWallClockTime").unwrap_or(RELEASE_MOST);
    if max_wall_clock <= Span::default() || max_wall_clock > RELEASE_MOST {
        let reason = format!("it must be longer than nothing, and {RELEASE_MOST} at most");
        return Err(Error::property(
            &task.path("maxWallClockTime"),
            &max_wall_clock.to_string(),
            reason,
        ));
    }

    let retention = task.span("retentionTime").unwrap_or(TaskConstraints::DEFAULT_RETENTION);
    if retention < Span::default() {
        return Err(Error::property(
            &task.path("retentionTime"),
            &retention.to_string(),
            "it is negative",
        ));
    }

    Ok(ReleaseTask { spec: contained_spec(&mut task, id)?, max_wall_clock, retention })
}

fn id_or(task: &mut Members, default: &str) -> Result<TaskId, Error> {
    task.set_default("id", default.into());
    name(task, "id", TaskId::new)
}

/// Parses the spec of a job preparation or release task, including its container settings.
fn contained_spec(task: &mut Members, id: TaskId) -> Result<TaskSpec, Error> {
    let container = container(task)?.map(Box::new);
    spec(task, id, container)
}

/// Reads the properties that every task has.
fn spec(
    task: &mut Members,
    id: TaskId,
    container: Option<Box<Container>>,
) -> Result<TaskSpec, Error> {
    let display_name = display_name(task)?;
    let plain = TaskSpec::new(id, command_line(task, container.is_some())?);
    Ok(TaskSpec {
        display_name,
        container,
        resource_files: resource_files(task)?,
        environment: environment(task, "environmentSettings")?,
        user_identity: user_identity(task)?,
        ..plain
    })
}

#[cfg(test)]
mod tests;

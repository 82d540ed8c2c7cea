//! A job's special tasks: manager, preparation and release (`jobs-and-tasks.md` §9,
//! `task-execution.md` §11, §12).

use super::common::{
    display_name, environment, output_files, required_name, resource_files, user_identity,
};
use super::container::container;
use super::process_settings::parse_extensions;
use super::task::{CommandSetup, Constraints, command_line, command_setup, constraints};
use super::{ValidatedObject, checks};
use crate::api::batch::errors::{Code, Error};
use lote_types::model::{Container, ExtraProperties, Span, TaskConstraints, TaskId};
use lote_types::spec::{ManagerTask, PreparationTask, ReleaseTask, TaskSpec};

/// Maximum and default wall-clock time of a release task.
const RELEASE_WALL_CLOCK_MAX: Span = Span::from_secs(15 * 60);

pub struct SpecialTasks {
    pub manager: Option<Box<ManagerTask>>,
    pub preparation: Option<Box<PreparationTask>>,
    pub release: Option<Box<ReleaseTask>>,
}

/// Reads the special tasks of a job, or of a schedule's job specification.
pub fn tasks(job: &mut ValidatedObject) -> Result<SpecialTasks, Error> {
    let manager = job.object("jobManagerTask").map(manager).transpose()?;
    let preparation = job.object("jobPreparationTask").map(preparation).transpose()?;
    let release = job.object("jobReleaseTask").map(release).transpose()?;
    if release.is_some() && preparation.is_none() {
        let reason = "a job that has a release task must also have a preparation task";
        return Err(Error::property(&job.path("jobReleaseTask"), "", reason));
    }

    let manager_id = manager.as_ref().map(|task| &task.spec.id);
    let preparation_id = preparation.as_ref().map(|task| &task.spec.id);
    let release_id = release.as_ref().map(|task| &task.spec.id);
    if preparation_id.is_some() && preparation_id == manager_id {
        return Err(Code::TaskIdSameAsJobPreparationTask.into());
    }
    if release_id.is_some() && (release_id == manager_id || release_id == preparation_id) {
        return Err(Code::TaskIdSameAsJobReleaseTask.into());
    }

    Ok(SpecialTasks {
        manager: manager.map(Box::new),
        preparation: preparation.map(Box::new),
        release: release.map(Box::new),
    })
}

fn manager(mut task: ValidatedObject) -> Result<ManagerTask, Error> {
    let id = required_name(&mut task, "id", TaskId::new)?;
    let (max_wall_clock, retention, max_retry_count) = constraints(&mut task)?;
    let slots = task.integer("requiredSlots");
    let slots = checks::slots(&task.path, slots, false)?;

    let CommandSetup { packages, has_token, container, shown: mut echoed } =
        command_setup(&mut task)?;
    echoed.extend(parse_extensions(&mut task, container.is_some())?);
    let spec = spec(&mut task, id, container)?;
    let output_files = output_files(&mut task)?;
    let spec = TaskSpec {
        packages,
        has_token,
        output_files,
        others: ExtraProperties::new(echoed),
        ..spec
    };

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

fn preparation(mut task: ValidatedObject) -> Result<PreparationTask, Error> {
    let id = id_or_default(&mut task, "jobpreparation")?;
    let (max_wall_clock, retention, retries): Constraints = constraints(&mut task)?;
    let max_retry_count = retries.unwrap_or(0);
    Ok(PreparationTask {
        spec: spec_with_container(&mut task, id)?,
        constraints: TaskConstraints { max_wall_clock, retention, max_retry_count },
        wait_for_success: task.boolean("waitForSuccess").unwrap_or(true),
        rerun_on_reboot: task.boolean("rerunOnNodeRebootAfterSuccess").unwrap_or(true),
    })
}

fn release(mut task: ValidatedObject) -> Result<ReleaseTask, Error> {
    let id = id_or_default(&mut task, "jobrelease")?;

    let max_wall_clock = task.span("maxWallClockTime").unwrap_or(RELEASE_WALL_CLOCK_MAX);
    if max_wall_clock <= Span::default() || max_wall_clock > RELEASE_WALL_CLOCK_MAX {
        let reason = format!("it must be greater than zero and at most {RELEASE_WALL_CLOCK_MAX}");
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
            "it must not be negative",
        ));
    }

    Ok(ReleaseTask { spec: spec_with_container(&mut task, id)?, max_wall_clock, retention })
}

fn id_or_default(task: &mut ValidatedObject, default: &str) -> Result<TaskId, Error> {
    task.set_default("id", default.into());
    required_name(task, "id", TaskId::new)
}

/// Parses the spec of a job preparation or release task, including its container settings.
fn spec_with_container(task: &mut ValidatedObject, id: TaskId) -> Result<TaskSpec, Error> {
    let container = container(task)?.map(Box::new);
    spec(task, id, container)
}

/// Reads the properties that every task has.
fn spec(
    task: &mut ValidatedObject,
    id: TaskId,
    container: Option<Box<Container>>,
) -> Result<TaskSpec, Error> {
    let display_name = display_name(task)?;
    let base = TaskSpec::new(id, command_line(task, container.is_some())?);
    Ok(TaskSpec {
        display_name,
        container,
        resource_files: resource_files(task)?,
        environment: environment(task, "environmentSettings")?,
        user_identity: user_identity(task)?,
        ..base
    })
}

#[cfg(test)]
mod tests;

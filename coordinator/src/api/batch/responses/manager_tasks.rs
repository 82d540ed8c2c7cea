//! Writes response JSON for a job's manager, preparation and release tasks, their status on nodes,
//! and the job's auto pool (`jobs-and-tasks.md` §4, §8, §9).

use super::{
    container, pool, result_text, task, write_container_info, write_environment,
    write_failure_info, write_resource_files, write_user_identity,
};
use crate::api::batch::json_writer::ObjectWriter;
use crate::api::batch::record_copies::{PreparationStatusView, PrepareReleaseView};
use lote_core::state::{ChorePlace, ChoreRecord};
use lote_types::model::{FailureInfo, TaskConstraints, TaskResult, task_directory};
use lote_types::spec::{
    AutoPool, JobSpec, ManagerTask, PoolLifetime, PreparationTask, ReleaseTask, TaskSpec,
};

/// Writes a job's manager, preparation and release tasks.
pub fn write(object: &mut ObjectWriter, job: &JobSpec) {
    if let Some(task) = &job.manager {
        object.object("jobManagerTask", |object| write_manager(object, task));
    }
    if let Some(task) = &job.preparation {
        object.object("jobPreparationTask", |object| write_preparation(object, task));
    }
    if let Some(task) = &job.release {
        object.object("jobReleaseTask", |object| write_release(object, task));
    }
}

/// Writes `poolInfo`: a named pool or an auto pool.
pub(crate) fn write_pool_info(object: &mut ObjectWriter, version: &str, job: &JobSpec) {
    object.object("poolInfo", |object| match &job.auto_pool {
        None => object.text("poolId", job.pool.as_str()),
        Some(auto) => {
            object.object("autoPoolSpecification", |object| write_auto_pool(object, version, auto))
        }
    });
}

fn write_auto_pool(object: &mut ObjectWriter, version: &str, auto: &AutoPool) {
    object.filled_text("autoPoolIdPrefix", &auto.prefix);
    object.text(
        "poolLifetimeOption",
        match auto.lifetime {
            PoolLifetime::Job => "job",
            PoolLifetime::JobSchedule => "jobschedule",
        },
    );
    object.boolean("keepAlive", auto.keep_alive);
    object.object("pool", |object| pool::write_spec(object, version, &auto.pool));
}

fn write_task_spec(object: &mut ObjectWriter, spec: &TaskSpec) {
    object.text("id", spec.id.as_str());
    object.maybe_text("displayName", spec.display_name.as_deref());
    object.text("commandLine", &spec.command_line);
    write_resource_files(object, &spec.resource_files);
    write_environment(object, "environmentSettings", &spec.environment);
    write_user_identity(object, &spec.user_identity);
    object.echo(spec.others.as_str());
}

fn constraints(object: &mut ObjectWriter, constraints: &TaskConstraints) {
    object.object("constraints", |object| {
        object.span("maxWallClockTime", constraints.max_wall_clock);
        object.span("retentionTime", constraints.retention);
        object.number("maxTaskRetryCount", constraints.max_retry_count.into());
    });
}

fn write_manager(object: &mut ObjectWriter, manager: &ManagerTask) {
    write_task_spec(object, &manager.spec);
    object.list("outputFiles", &manager.spec.output_files, task::output_file);
    object.object("constraints", |object| {
        object.span("maxWallClockTime", manager.max_wall_clock);
        object.span("retentionTime", manager.retention);
        object.maybe_number("maxTaskRetryCount", manager.max_retry_count.map(i64::from));
    });
    object.count("requiredSlots", manager.slots.into());
    object.boolean("killJobOnCompletion", manager.kill_job_on_completion);
    object.boolean("runExclusive", manager.run_exclusive);
    object.boolean("allowLowPriorityNode", manager.allow_low_priority_node);
}

fn write_preparation(object: &mut ObjectWriter, task: &PreparationTask) {
    write_task_spec(object, &task.spec);
    container(object, task.spec.container.as_deref());
    constraints(object, &task.constraints);
    object.boolean("waitForSuccess", task.wait_for_success);
    object.boolean("rerunOnNodeRebootAfterSuccess", task.rerun_on_reboot);
}

fn write_release(object: &mut ObjectWriter, task: &ReleaseTask) {
    write_task_spec(object, &task.spec);
    container(object, task.spec.container.as_deref());
    object.span("maxWallClockTime", task.max_wall_clock);
    object.span("retentionTime", task.retention);
}

/// Writes `schedulingError`: why a job could not be started at all.
pub(crate) fn write_scheduling_error(object: &mut ObjectWriter, error: Option<&FailureInfo>) {
    super::failure(object, "schedulingError", error);
}

/// Writes the status of a job's preparation and release tasks on one node.
pub(crate) fn write_preparation_status(
    object: &mut ObjectWriter,
    base: &str,
    prepared: &PreparationStatusView,
) {
    let chore = &prepared.preparation.record;
    let node_url = super::node::url(base, chore.pool.as_str(), &chore.node_id);
    object.text("poolId", chore.pool.as_str());
    object.text("nodeId", &chore.node_id);
    object.text("nodeUrl", &node_url);

    object.object("jobPreparationTaskExecutionInfo", |object| {
        write_execution_info(object, prepared, &prepared.preparation, &node_url);
        object.count("retryCount", chore.retry_count.into());
        object.maybe_time("lastRetryTime", chore.last_retry);
    });
    if let Some(release) = &prepared.release {
        object.object("jobReleaseTaskExecutionInfo", |object| {
            write_execution_info(object, prepared, release, &node_url)
        });
    }
}

fn write_execution_info(
    object: &mut ObjectWriter,
    prepared: &PreparationStatusView,
    chore: &PrepareReleaseView,
    node_url: &str,
) {
    let PrepareReleaseView { record, task, container } = chore;
    object.time("startTime", record.started.unwrap_or(record.given));
    object.maybe_time("endTime", record.ended);
    object.text("state", if record.is_open() { "running" } else { "completed" });

    let directory = task_directory(&prepared.job, task);
    object.text("taskRootDirectory", &directory);
    object.text("taskRootDirectoryUrl", &format!("{node_url}/files/{directory}"));

    object.maybe_number("exitCode", record.exit_code.map(i64::from));
    write_container_info(
        object,
        container.as_deref(),
        record.ended.is_some(),
        record.failure.as_deref(),
    );
    write_failure_info(object, record.failure.as_deref());
    object.maybe_text("result", result(record).map(result_text));
}

fn result(record: &ChoreRecord) -> Option<TaskResult> {
    match record.place {
        ChorePlace::Completed { result } => Some(result),
        _ => None,
    }
}

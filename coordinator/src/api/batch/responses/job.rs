//! Writes a job and its task counts as response JSON (`jobs-and-tasks.md` §2, §4).

use super::{manager_tasks, write_environment, write_metadata};
use crate::api::batch::json_writer::ObjectWriter;
use crate::api::batch::record_copies::BatchJobView;
use lote_core::state::JobTaskCounts;
use lote_types::model::{AllTasksAction, TaskFailureAction};
use lote_types::spec::JobSpec;

/// API versions before this one get task counts only, without slot counts.
const SLOT_COUNTS_SINCE: &str = "2020-09-01";

pub fn write(object: &mut ObjectWriter, base: &str, version: &str, job: &BatchJobView) {
    let record = &job.record;
    object.text("id", record.id.as_str());
    object.text("url", &format!("{base}/jobs/{}", record.id));
    object.text("eTag", &record.version.etag_text());
    object.time("lastModified", record.version.modified);
    object.time("creationTime", record.created);

    object.text("state", record.state.as_str());
    object.time("stateTransitionTime", record.state_changed);
    if let Some((state, at)) = record.previous_state {
        object.text("previousState", state.as_str());
        object.time("previousStateTransitionTime", at);
    }

    write_spec(object, version, &record.spec);
    object.object("executionInfo", |object| {
        object.time("startTime", record.created);
        object.maybe_time("endTime", record.ended);
        object.text("poolId", record.spec.pool.as_str());
        manager_tasks::write_scheduling_error(object, record.scheduling_error.as_deref());
        object.maybe_text("terminateReason", record.terminate_reason.as_deref());
    });
}

/// Writes the properties of a job's spec; also used for a schedule's job specification.
pub(crate) fn write_spec(object: &mut ObjectWriter, version: &str, spec: &JobSpec) {
    object.maybe_text("displayName", spec.display_name.as_deref());
    object.boolean("usesTaskDependencies", spec.uses_task_dependencies);
    object.number("priority", spec.priority.into());
    object.boolean("allowTaskPreemption", spec.allow_task_preemption);
    object.number("maxParallelTasks", spec.max_parallel_tasks.into());
    object.object("constraints", |object| {
        object.span("maxWallClockTime", spec.constraints.max_wall_clock);
        object.number("maxTaskRetryCount", spec.constraints.max_task_retry_count.into());
    });

    write_environment(object, "commonEnvironmentSettings", &spec.environment);
    manager_tasks::write(object, spec);
    manager_tasks::write_pool_info(object, version, spec);

    object.text(
        "onAllTasksComplete",
        match spec.on_all_tasks_complete {
            AllTasksAction::NoAction => "noaction",
            AllTasksAction::TerminateJob => "terminatejob",
        },
    );
    object.text(
        "onTaskFailure",
        match spec.on_task_failure {
            TaskFailureAction::NoAction => "noaction",
            TaskFailureAction::PerformExitOptionsJobAction => "performexitoptionsjobaction",
        },
    );

    write_metadata(object, &spec.metadata);
    // `enableAt` is Lote's extension to Azure's jobs; earlier releases stored the begin time in it.
    let not_before = spec.start.as_ref().and_then(|start| start.not_before);
    object.maybe_time("enableAt", not_before.filter(|_| spec.others.enable_at().is_none()));
    object.echo(spec.others.text().as_str());
}

/// Writes the counts of tasks by state, and of the slots they need.
pub(crate) fn write_counts(object: &mut ObjectWriter, version: &str, counts: &JobTaskCounts) {
    let write_task_counts = |object: &mut ObjectWriter| {
        object.count("active", counts.active);
        object.count("running", counts.running);
        object.count("completed", counts.succeeded + counts.failed);
        object.count("succeeded", counts.succeeded);
        object.count("failed", counts.failed);
    };

    if version < SLOT_COUNTS_SINCE {
        return write_task_counts(object);
    }

    object.object("taskCounts", write_task_counts);
    object.object("taskSlotCounts", |object| {
        object.count("active", counts.active_slots);
        object.count("running", counts.running_slots);
        object.count("completed", counts.succeeded_slots + counts.failed_slots);
        object.count("succeeded", counts.succeeded_slots);
        object.count("failed", counts.failed_slots);
    });
}

//! Writes a task as response JSON (`jobs-and-tasks.md` §5.1).

use super::{
    dependencies, result_text, write_container_info, write_environment, write_failure_info,
    write_resource_files, write_url_with_identity, write_user_identity,
};
use crate::api::batch::json_writer::{self, ObjectWriter, Select};
use crate::api::batch::record_copies::{BatchTaskView, LastNode, SubtaskView, TaskWithSpec};
use lote_core::state::{TaskPlace, TaskRecord};
use lote_types::model::{
    OutputFile, OutputTo, TaskResult, TaskState, Terminal, Timestamp, UploadCondition, WarnBefore,
    task_directory,
};
use lote_types::spec::TaskSpec;

/// Task properties that are only in the task's spec, which must be read from disk.
const SPEC_PROPERTIES: [&str; 14] = [
    "displayName",
    "commandLine",
    "resourceFiles",
    "outputFiles",
    "environmentSettings",
    "affinityInfo",
    "userIdentity",
    "containerSettings",
    "applicationPackageReferences",
    "authenticationTokenSettings",
    "multiInstanceSettings",
    OutputTo::MEMBER,
    WarnBefore::MEMBER,
    Terminal::MEMBER,
];

/// The properties that a user may see of other users' tasks.
pub(crate) const PUBLIC_PROPERTIES: [&str; 12] = [
    "id",
    "url",
    "eTag",
    "creationTime",
    "lastModified",
    "state",
    "stateTransitionTime",
    "previousState",
    "previousStateTransitionTime",
    "constraints",
    "requiredSlots",
    "nodeInfo",
];

/// Whether the properties that the client selected require reading the task's spec from disk.
pub(crate) fn needs_spec(select: Option<&Select>) -> bool {
    select.is_none_or(|select| SPEC_PROPERTIES.iter().any(|name| select.wants(name)))
}

pub fn url(base: &str, job: &str, task: &str) -> String {
    format!("{base}/jobs/{job}/tasks/{task}")
}

/// Writes a task by itself. One without its spec gets only the [`PUBLIC_PROPERTIES`].
pub(crate) fn to_json(base: &str, view: &TaskWithSpec) -> Vec<u8> {
    let select = view.spec.is_none().then(|| Select::among(None, &PUBLIC_PROPERTIES));
    json_writer::object(select.as_ref(), |object| write(object, base, view))
}

pub fn write(object: &mut ObjectWriter, base: &str, view: &TaskWithSpec) {
    let record = &view.task.record;
    object.text("id", record.id.as_str());
    object.text("url", &url(base, view.task.job.as_str(), record.id.as_str()));
    object.text("eTag", &record.version.etag_text());
    object.time("lastModified", record.version.modified);
    object.time("creationTime", record.created);

    object.text("state", record.state().as_str());
    object.time("stateTransitionTime", record.state_changed);
    if let Some((state, at)) = record.previous_state {
        object.text("previousState", state.as_str());
        object.time("previousStateTransitionTime", at);
    }

    if let Some(spec) = &view.spec {
        write_spec(object, spec);
    }
    if let Some(ties) = &view.task.ties {
        dependencies::write(object, ties);
    }

    object.object("constraints", |object| {
        object.span("maxWallClockTime", record.constraints.max_wall_clock);
        object.span("retentionTime", record.constraints.retention);
        object.number("maxTaskRetryCount", record.constraints.max_retry_count.into());
    });
    object.count("requiredSlots", record.slots.into());

    object.object("executionInfo", |object| {
        execution_info(object, record, view.task.container.as_deref());
    });
    object.object("nodeInfo", |object| {
        // Omit the node if the task waits to run again: the task has left its previous node.
        if let Some(last_node) =
            view.task.place.as_ref().filter(|_| record.state() != TaskState::Active)
        {
            let directory = task_directory(&view.task.job, &record.id);
            node_info(object, base, last_node, &directory);
        }
    });
}

fn write_spec(object: &mut ObjectWriter, spec: &TaskSpec) {
    object.maybe_text("displayName", spec.display_name.as_deref());
    object.text("commandLine", &spec.command_line);
    write_resource_files(object, &spec.resource_files);
    object.list("outputFiles", &spec.output_files, output_file);
    write_environment(object, "environmentSettings", &spec.environment);

    if !spec.affinity_id.is_empty() {
        object.object("affinityInfo", |object| object.text("affinityId", &spec.affinity_id));
    }
    write_user_identity(object, &spec.user_identity);

    if let Some(output_to) = spec.process.as_ref().and_then(|_| spec.output_to()) {
        object.echo(&serde_json::json!({ OutputTo::MEMBER: output_to }).to_string());
    }
    object.echo(spec.others.as_str());
}

pub(super) fn output_file(object: &mut ObjectWriter, file: &OutputFile) {
    object.text("filePattern", &file.pattern);
    object.object("destination", |object| {
        object.object("container", |object| {
            object.filled_text("path", &file.destination.path);
            write_url_with_identity(object, "containerUrl", &file.destination.url);
            object.list("uploadHeaders", &file.destination.headers, super::name_value);
        });
    });
    object.object("uploadOptions", |object| {
        object.text(
            "uploadCondition",
            match file.condition {
                UploadCondition::TaskSuccess => "tasksuccess",
                UploadCondition::TaskFailure => "taskfailure",
                UploadCondition::TaskCompletion => "taskcompletion",
            },
        );
    });
}

/// The result, once the task is completed.
pub fn result(record: &TaskRecord) -> Option<TaskResult> {
    match record.place {
        TaskPlace::Completed { result } => Some(result),
        _ => None,
    }
}

/// The task's start time; `None` while it waits to run again, although its record still has the
/// previous start.
pub fn start_time(record: &TaskRecord) -> Option<Timestamp> {
    record.started.filter(|_| matches!(record.state(), TaskState::Running | TaskState::Completed))
}

pub fn execution_info(object: &mut ObjectWriter, record: &TaskRecord, container: Option<&str>) {
    object.maybe_time("startTime", start_time(record));
    object.maybe_time("endTime", record.ended);
    object.maybe_number("exitCode", record.exit_code.map(i64::from));
    write_container_info(object, container, record.ended.is_some(), record.failure.as_deref());
    write_failure_info(object, record.failure.as_deref());

    object.count("retryCount", record.retry_count.into());
    object.maybe_time("lastRetryTime", record.last_retry);
    object.count("requeueCount", record.requeue_count.into());
    object.maybe_time("lastRequeueTime", record.last_requeue);
    object.maybe_text("result", result(record).map(result_text));
}

/// Writes one entry of `subtasksinfo` (`task-execution.md` §13.5).
pub(crate) fn write_subtask(
    object: &mut ObjectWriter,
    base: &str,
    task: &BatchTaskView,
    subtask: &SubtaskView,
) {
    let record = &subtask.record;
    object.count("id", record.number.into());
    object.object("nodeInfo", |object| {
        if let Some(last_node) = &subtask.place {
            node_info(object, base, last_node, &task_directory(&task.job, &task.record.id));
        }
    });

    object.maybe_time("startTime", record.started);
    object.maybe_time("endTime", record.ended);
    object.maybe_number("exitCode", record.exit_code.map(i64::from));
    write_container_info(
        object,
        subtask.container.as_deref(),
        record.ended.is_some(),
        record.failure.as_deref(),
    );
    write_failure_info(object, record.failure.as_deref());

    object.text("state", record.state().as_str());
    object.time("stateTransitionTime", record.state_changed);
    if let Some((state, at)) = record.previous_state {
        object.text("previousState", state.as_str());
        object.time("previousStateTransitionTime", at);
    }
    object.maybe_text("result", record.result().map(result_text));
}

fn node_info(object: &mut ObjectWriter, base: &str, last_node: &LastNode, directory: &str) {
    let node_url = super::node::url(base, last_node.pool.as_str(), &last_node.node);
    object.text("affinityId", &super::node::affinity_id(&last_node.node));
    object.text("nodeUrl", &node_url);
    object.text("poolId", last_node.pool.as_str());
    object.text("nodeId", &last_node.node);
    object.text("taskRootDirectory", directory);
    object.text("taskRootDirectoryUrl", &format!("{node_url}/files/{directory}"));
}

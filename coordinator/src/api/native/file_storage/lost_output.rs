//! Names the tasks of a job whose output has gone with their nodes, or from the cluster's storage.

use crate::chunks::lost_files::LossReport;
use crate::engine::Engine;
use lote_core::state::{Cluster, TaskRecord};
use lote_types::model::{JobKey, NodeKey, TaskId, TaskKey};
use lote_types::protocol::output_archives::OutputPart;
use lote_types::spec::TaskSpec;
use std::collections::BTreeMap;

/// Number of tasks that are read while the state is locked.
const BATCH_TASKS: usize = 1_000;
const NAMED_TASKS_MAX: usize = 5;

/// Returns a sentence for each part that is lost. `first_task` stands for all tasks of the job.
pub(super) fn describe(
    engine: &Engine,
    losses: &LossReport,
    job: JobKey,
    first_task: &TaskSpec,
) -> Vec<String> {
    let process = first_task.process.as_ref();
    let parts = [
        (OutputPart::AllFiles, "files", true),
        (
            OutputPart::CollectedFiles,
            "files for --collect",
            process.is_some_and(|process| !process.collected.is_empty()),
        ),
        (OutputPart::Logs, "logs", process.is_none_or(|process| process.output.is_none())),
    ];
    let on_departed_nodes = tasks_on_departed_nodes(engine, job);

    let mut sentences = Vec::new();
    for (part, noun, _) in parts.into_iter().filter(|(.., applies)| *applies) {
        let mut lost: Vec<TaskId> = Vec::new();
        let mut damaged: Vec<TaskId> = Vec::new();
        for ((run, node), tasks) in &on_departed_nodes {
            for batch in tasks.chunks(BATCH_TASKS) {
                engine.read(|cluster| {
                    let tasks = cluster.lost_output(*run, *node, part, batch);
                    lost.extend(tasks.into_iter().map(|task| task.id.clone()));

                    for task in batch.iter().filter_map(|key| cluster.task(*key)) {
                        if is_copy_damaged(cluster, losses, *node, task, part) {
                            damaged.push(task.id.clone());
                        }
                    }
                });
            }
        }

        if !lost.is_empty() {
            sentences.push(format!(
                "the {noun} of {} are lost: the node has left, and the cluster has no copy",
                name_tasks(&lost)
            ));
        }
        if !damaged.is_empty() {
            sentences.push(format!(
                "the stored {noun} of {} are lost or damaged; see `lote storage status`",
                name_tasks(&damaged)
            ));
        }
    }
    sentences
}

/// Whether the storage has lost a chunk of a file in which the node stored this part of the output.
fn is_copy_damaged(
    cluster: &Cluster,
    losses: &LossReport,
    node: NodeKey,
    task: &TaskRecord,
    part: OutputPart,
) -> bool {
    if losses.file_count == 0 {
        return false;
    }

    let attempt = task.attempt_ref();
    let mut output = cluster.archived_output(node, task.key);
    output.retain(|archived| archived.part == part && archived.task.attempt == attempt);
    if output.is_empty() && part == OutputPart::Logs {
        return cluster.stored_logs(attempt).is_some_and(|logs| !losses.is_intact(&logs.content));
    }

    output.iter().any(|archived| !losses.is_intact(&archived.archive))
}

/// The sorted keys of the job's latest tasks whose node has left, by run and node.
fn tasks_on_departed_nodes(
    engine: &Engine,
    job: JobKey,
) -> BTreeMap<(JobKey, NodeKey), Vec<TaskKey>> {
    let mut found: BTreeMap<_, Vec<TaskKey>> = BTreeMap::new();
    let mut after: Option<TaskId> = None;
    loop {
        after = engine.read(|cluster| {
            let mut last = None;
            for task in cluster.latest_tasks(job, after.as_ref()).take(BATCH_TASKS) {
                if let Some(node) = cluster.departed_node_of(task) {
                    found.entry((task.job, node)).or_default().push(task.key);
                }
                last = Some(&task.id);
            }
            last.cloned()
        });
        if after.is_none() {
            break;
        }
    }

    found.values_mut().for_each(|tasks| tasks.sort_unstable());
    found
}

fn name_tasks(tasks: &[TaskId]) -> String {
    let named = Vec::from_iter(tasks.iter().take(NAMED_TASKS_MAX).map(TaskId::as_str)).join(", ");
    match tasks.len() {
        1 => format!("task {named}"),
        ..=NAMED_TASKS_MAX => format!("tasks {named}"),
        count => format!("tasks {named} and {} more", count - NAMED_TASKS_MAX),
    }
}

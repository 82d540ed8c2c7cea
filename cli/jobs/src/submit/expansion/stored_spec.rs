//! Describes a job with `lote:` paths or local inputs to the cluster, and checks its size.

use crate::submit::{JobDescription, lists};
use anyhow::ensure;
use lote_api::stored_jobs::plan::{RECIPE_TASKS_MAX, REQUEST_BYTES_MAX};
use lote_api::stored_jobs::submitting::check_size;
use lote_sweeps::templates::SweepTemplates;
use lote_types::parse::parallel_placeholders::placeholders;
use lote_types::spec::stored_job::StoredJob;

/// Describes the job as far as its options do.
pub(in crate::submit) fn from_options(
    job: &JobDescription,
    templates: &SweepTemplates,
) -> StoredJob {
    let SweepTemplates { command, files, .. } = templates;
    let each = job.inputs.selected_path().map(str::to_owned);
    StoredJob {
        command: command.clone(),
        inputs: files.inputs[usize::from(each.is_some())..].to_vec(),
        is_each_folder: job.tasks.lists.each_folder.is_some(),
        has_parameters: each.is_some() && lists::has_lists(&job.tasks.command),
        each,
        patterns: files.patterns.clone(),
        // The project is sent only after the checks.
        project: job.snapshot.has_project().then(Box::default),
        as_is: job.as_is.clone(),
        // The line of `lote make` sets the option itself.
        has_pipefail: job.tasks.shell_line.is_some() && job.stage.is_none(),
        ..StoredJob::default()
    }
}

/// Refuses a list that is too large for a stored job, before its tasks take time and memory.
pub(super) fn check_list_size(
    stored: &StoredJob,
    job: &JobDescription,
    tasks: u64,
) -> anyhow::Result<()> {
    // Each task has at least the text around the command's placeholders.
    let fixed_bytes = |word: &String| {
        word.len().saturating_sub(placeholders(word).map(|(text, _)| text.len()).sum())
    };
    let bytes_per_task: usize = stored.command.iter().map(fixed_bytes).sum();
    let bytes = tasks.saturating_mul(bytes_per_task as u64);

    if job.stage.is_some() {
        return check_stage_size(tasks, bytes);
    }
    Ok(check_size(stored, job.prunes, tasks, bytes)?)
}

/// Refuses a stage that is too large for a recipe, without which its results cannot be checked.
/// `bytes` may be a lower bound of the size of its tasks.
pub fn check_stage_size(tasks: u64, bytes: u64) -> anyhow::Result<()> {
    ensure!(
        tasks <= RECIPE_TASKS_MAX && bytes <= REQUEST_BYTES_MAX as u64,
        "a stage of `lote make` can have at most {RECIPE_TASKS_MAX} tasks and {} MiB of commands, \
         and this one has {tasks} tasks with at least {} MiB; split it, or use `lote submit`",
        REQUEST_BYTES_MAX >> 20,
        bytes >> 20
    );
    Ok(())
}

//! Checks the size of a job with `lote:` paths or local inputs.

use crate::submit::LocalJob;
use anyhow::ensure;
use lote_api::stored_jobs::plan::{RECIPE_TASKS_MAX, REQUEST_BYTES_MAX};
use lote_api::stored_jobs::submitting::check_size;
use lote_types::parse::parallel_placeholders::placeholders;
use lote_types::spec::stored_job::StoredJob;

/// Refuses a list that is too large for a stored job, before its tasks take time and memory.
pub(super) fn check_list_size(
    stored: &StoredJob,
    job: &LocalJob,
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

//! Finds the files or folders for each of which `--each` or `--each-folder` gives a job a task.

use crate::submit::LocalJob;
use anyhow::ensure;
use lote_api::job_control::size_limits::LIST_TASKS_MAX;
use lote_api::job_control::submission::warnings;
use lote_files::local_inputs::listing::list_candidates;
use lote_shared::file_selection::FileSelection;
use lote_terminal::note;
use lote_terminal::output::one_line;

/// The error for an `--each` or `--each-folder` that selects no input.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct EmptySelection(String);

pub fn option_name(job: &LocalJob) -> &'static str {
    if job.tasks.lists.each_folder.is_some() { "--each-folder" } else { "--each" }
}

/// Returns a row for each task; `None` unless the job selects local files. Blocks.
pub fn select_local(job: &LocalJob) -> anyhow::Result<Option<Vec<Vec<String>>>> {
    let Some((selection, pattern)) = job.inputs.selection().zip(job.inputs.local_pattern()) else {
        return Ok(None);
    };

    // A length only tells an empty file from the marker of a stored folder.
    let lengths = list_candidates(selection, pattern)?.into_iter().map(|name| (name, 1)).collect();
    match select_rows(selection, lengths, option_name(job)) {
        Err(error) if error.is::<EmptySelection>() => Err(EmptySelection(format!(
            "`./{pattern}` selects nothing; --each takes the files that are not hidden, and \
             --each-folder the folders that have files"
        ))
        .into()),
        rows => rows.map(Some),
    }
}

/// `lengths` has the name and the length of each candidate, in the order of the names.
pub fn select_rows(
    selection: FileSelection<'_>,
    lengths: Vec<(String, u64)>,
    option: &'static str,
) -> anyhow::Result<Vec<Vec<String>>> {
    if let Some(name) = selection.missed_by_case(lengths.iter().map(|(name, _)| name.as_str())) {
        note!("warning: {}", one_line(&warnings::missed_by_case(name)));
    }

    if let Some(folder) = selection.matching_folder(lengths.iter().map(|(name, _)| name.as_str())) {
        note!(
            "--each gives a task for each file, but none for a folder such as `{}`; --each-folder \
             gives a task for each subfolder",
            one_line(folder)
        );
    }

    let rows =
        selection.rows(lengths).map_err(|reason| EmptySelection(format!("{option}: {reason}")))?;
    ensure!(
        rows.len() <= LIST_TASKS_MAX,
        "{option} selects {} inputs, but a job may have at most {LIST_TASKS_MAX} tasks; choose a \
         folder or a narrower pattern",
        rows.len()
    );
    Ok(rows)
}

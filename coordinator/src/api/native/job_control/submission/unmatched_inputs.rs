//! Finds the values of `--input` that match no stored file. The task of an ordinary job would run
//! without the file, and might even succeed.

use super::input_and_store::{PLACEHOLDER, prefix_of_input};
use super::stored;
use crate::api::batch::{BatchApi, BatchCaller};
use crate::stored_jobs::StorageReader;
use lote_api::job_control::submission::{Submission, SubmissionTasks, UnmatchedInput};
use lote_types::parse::parallel_placeholders::{SweepEntry, fill_plain};
use lote_types::spec::stored_job::InputPath;

/// Maximum number of inputs that one request looks up, so that large arrays stay fast.
const LOOKUPS_MAX: usize = 20_000;
const REPORTED_MAX: usize = 10;

/// Finds what the receipt of this submission would report, for a form that asks before it submits.
pub fn preview(
    api: &BatchApi,
    caller: &BatchCaller,
    submission: &Submission,
) -> Vec<UnmatchedInput> {
    find(&stored::reader(api, caller), submission)
}

pub(super) fn find(storage: &StorageReader<'_>, submission: &Submission) -> Vec<UnmatchedInput> {
    // The jobs that this one waits for may still store its inputs.
    if !submission.start.after.is_empty() {
        return Vec::new();
    }

    let mut unmatched = Vec::new();
    for input in task_inputs(submission).take(LOOKUPS_MAX) {
        let missing = check(storage, &input, submission.stored.is_some());
        unmatched.extend(missing.filter(|missing| !unmatched.contains(missing)));
        if unmatched.len() == REPORTED_MAX {
            break;
        }
    }
    unmatched
}

fn check(storage: &StorageReader<'_>, input: &str, is_exact: bool) -> Option<UnmatchedInput> {
    let InputPath { container, name, .. } = InputPath::parse(input);
    let has_prefix = storage.engine.read(|cluster| {
        let found = storage.container(cluster, container)?;
        let prefix = prefix_of_input(found, name);
        Some(prefix.is_none_or(|prefix| found.blobs_from(prefix, "").next().is_some()))
    });

    let prefix = match has_prefix {
        Some(true) if !is_exact || storage.has_input(container, name) => return None,
        Some(_) => Some(name.to_owned()),
        None => None,
    };
    Some(UnmatchedInput { container: container.to_owned(), prefix })
}

/// The inputs that the tasks download, without the files that were sent with the job.
fn task_inputs(submission: &Submission) -> Box<dyn Iterator<Item = String> + '_> {
    let templates =
        || submission.inputs.iter().filter(|input| Some(*input) != submission.sent.as_ref());
    let filled = move |value: String| templates().map(move |input| fill_plain(input, &value));
    let is_per_task = templates().any(|input| input.contains(PLACEHOLDER));

    match &submission.tasks {
        SubmissionTasks::Numbers { ranges, width } if is_per_task => {
            let numbers = ranges.iter().flat_map(|range| range.numbers());
            Box::new(numbers.flat_map(move |number| filled(format!("{number:0width$}"))))
        }
        SubmissionTasks::List { entries, .. } if is_per_task || submission.has_files_per_entry => {
            let inputs_of = move |entry: &SweepEntry| match &entry.files {
                Some(files) => files.inputs.clone(),
                None => filled(entry.name.clone()).collect(),
            };
            Box::new(entries.iter().flat_map(inputs_of))
        }
        _ => Box::new(templates().cloned()),
    }
}

//! Finds the values of `--input` that match no stored file. An input is a prefix, as in Azure, so
//! its task would run without the file, and might even succeed.

use super::input_and_store::{PLACEHOLDER, split_location};
use crate::api::batch::{BatchApi, BatchCaller};
use crate::auth::rights::Right;
use crate::chunks::container_rights;
use lote_api::submission::{Submission, SubmissionTasks, UnmatchedInput};
use lote_core::state::Cluster;
use lote_types::parse::parallel_placeholders::fill_plain;

/// Maximum number of prefixes that one request looks up, so that large arrays stay fast.
const LOOKUPS_MAX: usize = 20_000;
const REPORTED_MAX: usize = 10;

pub(super) fn find(
    api: &BatchApi,
    caller: &BatchCaller,
    submission: &Submission,
) -> Vec<UnmatchedInput> {
    // The jobs that this one waits for may still store its inputs.
    if !submission.start.after.is_empty() {
        return Vec::new();
    }

    let lookups_per_input = LOOKUPS_MAX / submission.inputs.len().max(1);
    let mut unmatched = Vec::new();
    for input in submission.inputs.iter().filter(|input| Some(*input) != submission.sent.as_ref()) {
        let (container, template) = split_location(input);
        if !api.engine.read(|cluster| is_readable(cluster, caller, container)) {
            unmatched.push(UnmatchedInput { container: container.to_owned(), prefix: None });
            continue;
        }

        let without_files = prefixes(template, &submission.tasks)
            .take(lookups_per_input)
            .filter(|prefix| {
                !api.engine.read(|cluster| has_file(cluster, caller, container, prefix))
            })
            .map(|prefix| UnmatchedInput { container: container.to_owned(), prefix: Some(prefix) });
        unmatched.extend(without_files.take(REPORTED_MAX));
    }

    unmatched.truncate(REPORTED_MAX);
    unmatched
}

fn is_readable(cluster: &Cluster, caller: &BatchCaller, container: &str) -> bool {
    let Ok(container) = cluster.blobs().container(caller.account, container) else { return false };
    let person = caller.person.as_ref();
    person.is_none_or(|person| container_rights::allows(container, Right::Read, person))
}

fn has_file(cluster: &Cluster, caller: &BatchCaller, container: &str, prefix: &str) -> bool {
    let first = cluster.blobs().list_blobs(caller.account, container, prefix, None, "", 1);
    first.is_ok_and(|page| !page.items.is_empty())
}

/// The prefixes that the tasks download.
fn prefixes<'a>(
    template: &'a str,
    tasks: &'a SubmissionTasks,
) -> Box<dyn Iterator<Item = String> + 'a> {
    let is_per_task = template.contains(PLACEHOLDER);
    match tasks {
        SubmissionTasks::Numbers { ranges, width } if is_per_task => {
            let numbers = ranges.iter().flat_map(|range| range.numbers());
            Box::new(numbers.map(move |number| fill_plain(template, &format!("{number:0width$}"))))
        }
        SubmissionTasks::List { entries, .. } if is_per_task => {
            Box::new(entries.iter().map(|entry| fill_plain(template, &entry.name)))
        }
        _ => Box::new(std::iter::once(template.to_owned())),
    }
}

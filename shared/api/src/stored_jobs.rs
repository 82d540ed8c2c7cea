//! The routes and the rules of stored jobs, which the commands and the console share. No I/O.
//!
//! ```text
//!   submission ─► checks ─► Recipe ─┐              ┌─► the tasks that have to run
//!            today's stored inputs ─┼─► state.rs ──┼─► summaries, warnings and hints
//!            stamps of the results ─┘              └─► the results that may be pruned
//! ```

pub mod array_variables;
pub mod aside;
pub mod checks;
pub mod local_facts;
pub mod pairing;
pub mod plan;
pub mod problems;
pub mod provenance;
pub mod pruning;
pub mod read_lists;
pub mod recipe;
pub mod results;
pub mod resume;
pub mod selection;
pub mod stage_setup;
pub mod state;
pub mod submitting;

use crate::job_control::submission::SubmissionTasks;
use lote_types::model::files::result_stamp::Digest;
use lote_types::spec::stored_job::{InputPath, STORAGE_PREFIX, StoredFolder};
use results::ResultFile;
use serde::{Deserialize, Serialize};

/// What `lote make` puts before a line for bash. Fingerprints cover it, so it must never change.
pub const BASH_PREFIX: &str = "set -eo pipefail; ";
/// The same for a container, whose `/bin/sh` may end at an option that it does not know.
pub const IMAGE_PREFIX: &str = "set -e; (set -o pipefail) 2>/dev/null && set -o pipefail; ";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StampsRequest {
    pub job: String,
    pub folder: StoredFolder,
    /// The name at which the page starts.
    pub from: String,
}

/// A part of a folder. It is empty if the folder does not exist, or the caller may not read it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StampsPage {
    /// The files that carry the job's stamp.
    pub results: Vec<ResultFile>,
    /// The number of all other files.
    pub others: u64,
    pub next: Option<String>,
}

/// Whether the typed values of `--input`, `--store` and `--store-in` make a job a stored job.
pub fn has_stored_paths(inputs: &[String], patterns: &[String], store_in: &str) -> bool {
    inputs.iter().any(|input| InputPath::is_stored(input))
        || (!patterns.is_empty() && store_in.starts_with(STORAGE_PREFIX))
}

/// The value of each task, as the stamps of its results have it.
pub fn task_values(tasks: &SubmissionTasks) -> Vec<Digest> {
    match tasks {
        SubmissionTasks::One => vec![Digest::of(["1"])],
        SubmissionTasks::Numbers { ranges, width } => {
            let numbers = ranges.iter().flat_map(|range| range.numbers());
            numbers.map(|number| Digest::of([format!("{number:0width$}")])).collect()
        }
        SubmissionTasks::List { entries, .. } => {
            entries.iter().filter_map(|entry| Some(entry.files.as_ref()?.value)).collect()
        }
    }
}

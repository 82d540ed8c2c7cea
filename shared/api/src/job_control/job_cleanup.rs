//! Deletes ended jobs with their retries, except those that are still needed.

use crate::routes;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Takes a `POST` with a [`CleanRequest`], and returns a [`CleanResponse`].
pub const PATH: &str = routes::CLEAN_JOBS.declaration.path;
/// Maximum number of jobs in one request.
pub const JOBS_MAX: usize = 1_000;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct CleanRequest {
    /// Job numbers. Those that name none of the caller's own jobs are ignored.
    pub jobs: Vec<u32>,
    /// Whether to only report what would be deleted.
    pub dry_run: bool,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CleanResponse {
    pub deleted: Vec<u32>,
    pub spared: Vec<SparedJob>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SparedJob {
    pub number: u32,
    pub reason: SpareReason,
}

/// Why a job is not deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum SpareReason {
    NotEnded,
    Kept,
    UndeliveredResults,
    Awaited,
    /// A reason that only a later build knows.
    #[serde(other)]
    Other,
}

impl fmt::Display for SpareReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            SpareReason::NotEnded => "running again",
            SpareReason::Kept => "marked with --keep",
            SpareReason::UndeliveredResults => "results not delivered yet",
            SpareReason::Awaited => "needed by an unfinished job",
            SpareReason::Other => "still needed",
        })
    }
}

//! How a stored job is submitted:
//!
//! 1. The coordinator plans the whole submission, and checks it. That changes nothing.
//! 2. The client deletes what the plan has found in the way. `lote make` has it moved instead.
//! 3. The client submits the tasks that have to run.
//! 4. The coordinator saves the recipe.
//!
//! A client that dies before the last step leaves a job that is reported as unchecked.
//! [`super::submitting`] has the client's side.

use super::aside::MovePlan;
use super::local_facts::LocalFacts;
use super::problems::{NameClaim, StageCheck};
use super::pruning::ObsoleteFile;
use super::recipe::SentFiles;
use super::resume::ResumePlan;
use crate::job_control::submission::{Submission, SubmissionTasks, UnmatchedInput};
use lote_types::model::files::result_stamp::Digest;
use serde::{Deserialize, Serialize};

/// A job with more tasks has no recipe, because the coordinator holds a recipe in memory.
pub const RECIPE_TASKS_MAX: u64 = 250_000;
/// Neither has a job with a larger [`PlanRequest`].
pub const REQUEST_BYTES_MAX: usize = 128 << 20;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct PlanRequest {
    /// The submission with all its tasks, under the id of the job itself.
    pub submission: Submission,
    pub resumes: bool,
    /// The id of the run that would resume the job; `None` if the job does not exist.
    pub next_run: Option<String>,
    pub prunes: bool,
    /// Whether the client asks for the job's warnings when the job has ended.
    pub waits: bool,
    pub is_table: bool,
    pub sent_files: SentFiles,
    #[serde(skip_serializing_if = "LocalFacts::is_empty")]
    pub local: LocalFacts,
}

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SubmissionPlan {
    /// The value of each row of a table.
    pub row_values: Vec<Digest>,
    pub resume: Option<ResumePlan>,
    /// Set if the job keeps [`LocalFacts::form_digest`] in place of the submitted digest.
    pub kept_digest: Option<Digest>,
    /// The `division` of each task for the recipe, if the job has a division.
    pub task_divisions: Vec<Digest>,
    /// See [`StoredJob::is_narrowed`](lote_types::spec::stored_job::StoredJob::is_narrowed).
    pub is_narrowed: bool,
    /// The number of unsuccessful tasks that the submission no longer has.
    pub abandoned_tasks: u64,
    /// The obsolete results to delete before the submission.
    pub in_the_way: Vec<ObsoleteFile>,
    /// For `lote make`, this replaces `in_the_way`.
    pub moves: Option<MovePlan>,
    /// In a dry run, the names of all results that are known to be pruned.
    pub prunable: Vec<String>,
    /// In a dry run, the inputs that a receipt would report.
    pub unmatched_inputs: Vec<UnmatchedInput>,
    /// The number of the job's results, and of the other files in their folder.
    pub result_files: u64,
    pub foreign_files: u64,
    /// Set if the submission changes nothing, so that the saved recipe stays.
    pub recipe_serial: Option<u64>,
    /// The problems that forbid the submission. `warnings` does not repeat them.
    pub check: StageCheck,
    pub name_claim: Option<NameClaim>,
    pub warnings: Vec<String>,
    pub notes: Vec<String>,
}

impl SubmissionPlan {
    /// Gives the rows of a table their values.
    pub fn identify_rows(&self, submission: &mut Submission) {
        let SubmissionTasks::List { entries, .. } = &mut submission.tasks else { return };
        let rows = entries.iter_mut().filter_map(|entry| entry.files.as_mut());
        for (files, value) in rows.zip(&self.row_values) {
            files.value = *value;
        }
    }

    /// Turns the request, whose rows have been identified, into the submission that is sent.
    pub fn apply(&self, request: PlanRequest) -> Submission {
        let PlanRequest { mut submission, next_run, .. } = request;
        if let Some(stored) = &mut submission.stored {
            stored.values = submission.tasks.count();
            stored.is_narrowed = self.is_narrowed;
            stored.digest = self.kept_digest.unwrap_or(stored.digest);
        }

        if let Some(resume) = &self.resume {
            resume.apply(&mut submission, next_run);
        }
        submission
    }
}

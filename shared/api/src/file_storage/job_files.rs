//! What a job reads, and what it has stored: the answer of `/lote/jobs/{job}/files`.

use crate::routes;
use crate::stored_jobs::problems::StageCheck;
use lote_types::model::Timestamp;
use lote_types::model::files::result_stamp::Digest;
use lote_types::parse::shell;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of paths in a suggested command.
pub const COMMAND_PATHS_MAX: usize = 200;
/// Begins the last line of a message, if that line is a command to be pasted.
pub const COMMAND_LINE_START: &str = "\n  ";

/// `job` is already encoded for a URL.
pub fn path(job: &str) -> String {
    routes::JOB_FILES.path_with([job])
}

/// It is empty for a caller who may not read the job.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct JobFiles {
    pub is_stored_job: bool,
    /// The packages of the pool and of the tasks, as `NAME`, or `NAME:VERSION` if it is pinned.
    pub applications: Vec<String>,
    pub inputs: Vec<String>,
    /// Set if `inputs` are those of one task, and other tasks may have others.
    pub inputs_of_task: Option<String>,
    /// `None` if the job has no `--store`, or the caller may not read its container.
    pub results: Option<StoredResults>,
    /// The packages, as `NAME:VERSION`, with which a stored job's results were made.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub versions: Vec<String>,
    /// The paths of the submitter's own programs that a stored job runs in place. Only the job's
    /// owner gets their checksums.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub local_programs: BTreeMap<String, Option<Digest>>,
    /// Why a stored job's results may differ from a fresh run's, beyond what `results` lists.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// Set for a stored job, if its earlier stages were asked for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check: Option<StageCheck>,
    /// When a client last compared the files that the job's tasks have read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_check: Option<Timestamp>,
    /// The number of tasks in the last submission of a stage, if the request has `ownTasks=true`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub own_tasks: Option<u64>,
    /// For `lote make`, the names of the job's results that are not current.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub stale: BTreeSet<String>,
}

/// The contents of the folder in which a job stores its results.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StoredResults {
    /// As users type it, such as `lote:thumbs/`.
    pub folder: String,
    pub patterns: Vec<String>,
    /// The patterns of an ordinary job that have wildcards, and for which no task has stored a
    /// file.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unmatched: Vec<String>,
    pub tasks: u64,
    /// The number of tasks whose latest run has stored its results.
    pub tasks_with_results: u64,
    /// The number and the size of those results.
    pub files: u64,
    pub bytes: u64,
    /// The number of files that earlier runs or earlier jobs with this id have left.
    pub older_files: u64,
    /// The number of files that are no results of this job.
    pub foreign_files: u64,
    /// The older files of a stored job's successful tasks, which their latest runs did not replace.
    pub outdated: Vec<String>,
    /// The older files of a stored job whose inputs the job no longer has.
    pub orphaned: Vec<String>,
    /// Those of `orphaned` whose inputs still exist, so that no hint deletes them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub left_out: BTreeSet<String>,
}

impl StoredResults {
    /// The message about [`StoredResults::outdated`]; `None` if there is no such file.
    pub fn outdated_message(&self, job: &str) -> Option<String> {
        let remedy = removal_advice(job, &self.outdated)?;
        Some(format!(
            "{} has outdated results of job `{job}`: the latest runs of its tasks no longer made \
             {}. {remedy}",
            self.folder,
            count_files(self.outdated.len() as u64)
        ))
    }

    /// The message about [`StoredResults::orphaned`]; `None` if there is no file to delete.
    pub fn orphaned_message(&self, job: &str) -> Option<String> {
        let mut paths = self.orphaned.clone();
        paths.retain(|path| !self.left_out.contains(path));

        let remedy = removal_advice(job, &paths)?;
        Some(format!(
            "{} still has {} from inputs that job `{job}` no longer has. {remedy}",
            self.folder,
            count_files(paths.len() as u64)
        ))
    }
}

pub fn count_files(count: u64) -> String {
    format!("{count} {}", if count == 1 { "file" } else { "files" })
}

/// The command that deletes these stored files.
pub fn removal_command(paths: &[String]) -> String {
    format!("lote storage rm {}", shell::quote_on_one_line(paths))
}

/// The same command on a line of its own, to end a message with.
pub fn removal_line(paths: &[String]) -> String {
    format!("{COMMAND_LINE_START}{}", removal_command(paths))
}

fn removal_advice(job: &str, paths: &[String]) -> Option<String> {
    match paths.len() {
        0 => None,
        1..=COMMAND_PATHS_MAX => Some(format!("To delete them, run:{}", removal_line(paths))),
        _ => Some(format!(
            "`lote show {job} --output json` lists them all. To delete the first \
             {COMMAND_PATHS_MAX}, run:{}",
            removal_line(&paths[..COMMAND_PATHS_MAX])
        )),
    }
}

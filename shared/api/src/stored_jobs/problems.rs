//! Why the results of a stage are not current, as values that programs can read. `lote make` takes
//! its exit code from them.

use super::local_facts::StageOrigin;
use super::recipe::StageId;
use super::state::ResultState;
use serde::{Deserialize, Serialize};

/// What is wrong with a stage, and with the stages that it builds on.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StageCheck {
    /// The problem to fix first comes last. It is one of the earliest stage that has any.
    pub problems: Vec<Problem>,
    /// The jobs of other users whose results cannot be checked. Those count as source data.
    pub unchecked: Vec<String>,
    pub skipped: Vec<SkippedInputs>,
    /// The caller's earlier stages that are observed and have ended, the nearest first. Only the
    /// client can see whether the files that they have read have changed since their last check.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub observed: Vec<StageId>,
}

/// The failed tasks without which a stage has gone on, because of `lote make --skip-failed`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SkippedInputs {
    pub job: String,
    pub count: u64,
    /// The files, rows or numbers of the first of those tasks.
    pub inputs: Vec<String>,
}

impl SkippedInputs {
    pub const NAMED_MAX: usize = 20;

    pub fn sentence(&self) -> String {
        let SkippedInputs { job, count, inputs } = self;
        let noun = if *count == 1 { "input" } else { "inputs" };
        let more = if *count > inputs.len() as u64 { ", …" } else { "" };
        format!("job `{job}` has skipped {count} failed {noun}: `{}`{more}", inputs.join("`, `"))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Problem {
    pub kind: ProblemKind,
    pub job: String,
    /// The number of affected tasks, inputs or files; 1 if the problem concerns the whole job.
    pub count: u64,
    /// One of those tasks, inputs or files.
    pub example: Option<String>,
    /// What is wrong, as a clause.
    pub message: String,
    /// What to do about it. A command to paste has the last line to itself.
    pub remedy: String,
}

impl Problem {
    /// Says why the job `refused` is not submitted, and what to do.
    pub fn explain_refusal(&self, refused: &str) -> String {
        let Problem { job, message, remedy, .. } = self;
        if job.eq_ignore_ascii_case(refused) {
            return format!("{message}; {remedy}");
        }
        format!("{message}. `--as-is {job}` accepts its results as they are; otherwise, {remedy}")
    }

    /// `difference` says how this command differs from the one that was run at `origin`.
    pub fn name_in_use(job: &str, origin: &StageOrigin, difference: &str) -> Problem {
        let StageOrigin { machine, folder } = origin;
        Problem {
            kind: ProblemKind::NameInUse,
            job: job.to_owned(),
            count: 1,
            example: None,
            message: format!("job `{job}` was made from `{folder}` on {machine}, {difference}"),
            remedy: format!(
                "if that is another project, choose another name. Otherwise run this, which keeps \
                 the results, and repeat your command:\n  lote job delete {job}"
            ),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub enum ProblemKind {
    Failed,
    Running,
    /// Another command has submitted the job since this one did.
    Resubmitted,
    /// A task would get two different files under one path.
    Collision,
    /// The job's name belongs to another folder or machine.
    NameInUse,
    Foreign,
    Edited,
    Obsolete,
    Unselected,
    Outdated,
    /// The stage cannot be checked. The kinds of later releases are read as this one.
    #[serde(other)]
    Unknown,
}

impl ProblemKind {
    /// The kind of the problem with a file that should not be in its folder.
    pub fn of_leftover(state: ResultState) -> ProblemKind {
        match state {
            ResultState::Foreign => ProblemKind::Foreign,
            ResultState::Edited => ProblemKind::Edited,
            ResultState::Obsolete => ProblemKind::Obsolete,
            ResultState::Unselected => ProblemKind::Unselected,
            ResultState::Outdated => ProblemKind::Outdated,
            ResultState::Current | ResultState::Unknown => ProblemKind::Unknown,
        }
    }
}

/// The job that `lote make` would resume was made from another folder or machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NameClaim {
    pub origin: StageOrigin,
    /// Set if the submission looks like that of another project. It does not count if the folder
    /// is gone, which only the submitter can see.
    pub conflict: Option<Problem>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_of_a_later_release_is_still_a_problem() {
        let read = |text| serde_json::from_str::<ProblemKind>(text).unwrap();
        assert_eq!(read(r#""nameInUse""#), ProblemKind::NameInUse);
        assert_eq!(read(r#""somethingNew""#), ProblemKind::Unknown);
    }
}

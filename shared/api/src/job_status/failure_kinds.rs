//! The kinds of failure that commands treat differently, so that they need not compare the codes of
//! failure groups, which are Azure's texts.

use crate::job_status::jobs::FailureSummary;
use lote_types::model::EndCause;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureKind {
    /// The command has exited with a code other than 0.
    ExitCode,
    TimeLimit,
    /// The command has succeeded, but has not left the results that were to be stored.
    MissingResults,
    /// A result could not be stored, because another file had its name.
    NameConflict,
    MissingInput,
    Other,
}

impl FailureSummary {
    pub fn kind(&self) -> FailureKind {
        let end_cause = self.end_cause.or_else(|| EndCause::from_failure(&self.code, &self.said));
        if end_cause == Some(EndCause::TimeLimit) {
            return FailureKind::TimeLimit;
        }

        let has_succeeded = self.exit_code == Some(0) && !self.is_server_error;
        match self.code.as_str() {
            "FailureExitCode" => FailureKind::ExitCode,
            "FileUploadMiscError" if has_succeeded => FailureKind::MissingResults,
            "FileUploadConflict" => FailureKind::NameConflict,
            "BlobNotFound" => FailureKind::MissingInput,
            _ => FailureKind::Other,
        }
    }
}

//! The effect of a task's final end on its dependent tasks and on its job
//! (`jobs-and-tasks.md` §6.2).

use lote_types::model::{
    AttemptOutcome, DependencyAction, ExitConditions, ExitJobAction, ExitOptions,
};

/// How a task's last attempt ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::state) enum FinalEnd {
    /// The process ended by itself.
    Exited { code: i32, upload_failed: bool },
    /// The task could not start: its files, packages, container or launch failed.
    NotStarted,
    /// The service stopped the task: a time limit, too many internal faults, or the option
    /// `terminate` of a node or job action.
    Stopped,
    /// A user terminated the task or its job.
    Ended,
}

impl From<&AttemptOutcome> for FinalEnd {
    fn from(outcome: &AttemptOutcome) -> FinalEnd {
        match outcome {
            AttemptOutcome::Exited { exit_code, upload } => {
                FinalEnd::Exited { code: *exit_code, upload_failed: upload.is_some() }
            }
            AttemptOutcome::OverMemory { exit_code, .. } => {
                FinalEnd::Exited { code: *exit_code, upload_failed: false }
            }
            AttemptOutcome::SetupFailed(failure) => FinalEnd::Exited {
                code: failure.exit_code,
                upload_failed: failure.upload.is_some(),
            },
            AttemptOutcome::NotStarted(_) => FinalEnd::NotStarted,
            AttemptOutcome::WallClock { .. }
            | AttemptOutcome::Killed { .. }
            | AttemptOutcome::Interrupted { .. }
            | AttemptOutcome::Lost { .. } => FinalEnd::Stopped,
        }
    }
}

/// The actions that follow from a task's end. The action on the job applies only if the job has
/// `onTaskFailure` set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::state) struct ExitActions {
    pub dependency: DependencyAction,
    pub job: ExitJobAction,
}

/// Implements the table of §6.2; the first matching row wins.
pub(in crate::state) fn exit_actions(
    conditions: Option<&ExitConditions>,
    end: FinalEnd,
) -> ExitActions {
    let options =
        conditions.and_then(|conditions| matching_options(conditions, end)).unwrap_or_default();
    let succeeded = end == FinalEnd::Exited { code: 0, upload_failed: false };
    let fallback = if succeeded {
        ExitActions { dependency: DependencyAction::Satisfy, job: ExitJobAction::None }
    } else {
        ExitActions { dependency: DependencyAction::Block, job: ExitJobAction::Terminate }
    };

    ExitActions {
        dependency: options.dependency.unwrap_or(fallback.dependency),
        job: if end == FinalEnd::Ended {
            ExitJobAction::None
        } else {
            options.job.unwrap_or(fallback.job)
        },
    }
}

fn matching_options(conditions: &ExitConditions, end: FinalEnd) -> Option<ExitOptions> {
    let FinalEnd::Exited { code, upload_failed } = end else {
        let specific = conditions.pre_processing_error.filter(|_| end == FinalEnd::NotStarted);
        return specific.or(conditions.default);
    };

    let listed =
        conditions.codes.iter().find(|(listed, _)| *listed == code).map(|(_, options)| *options);
    let in_range = || {
        let range = conditions.ranges.iter().find(|range| range.start <= code && code <= range.end);
        range.map(|range| range.options)
    };
    let unlisted = || match (upload_failed, code) {
        (true, _) => conditions.file_upload_error.or(conditions.default),
        (false, 0) => None,
        (false, _) => conditions.default,
    };

    listed.or_else(in_range).or_else(unlisted)
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::model::ExitCodeRange;

    const SATISFY: DependencyAction = DependencyAction::Satisfy;
    const BLOCK: DependencyAction = DependencyAction::Block;
    const NONE: ExitJobAction = ExitJobAction::None;
    const DISABLE: ExitJobAction = ExitJobAction::Disable;
    const TERMINATE: ExitJobAction = ExitJobAction::Terminate;

    fn options(dependency: Option<DependencyAction>, job: Option<ExitJobAction>) -> ExitOptions {
        ExitOptions { dependency, job }
    }

    fn exited(code: i32) -> FinalEnd {
        FinalEnd::Exited { code, upload_failed: false }
    }

    fn upload_failed(code: i32) -> FinalEnd {
        FinalEnd::Exited { code, upload_failed: true }
    }

    #[test]
    fn without_conditions() {
        for (end, dependency, job) in [
            (exited(0), SATISFY, NONE),
            (exited(1), BLOCK, TERMINATE),
            (upload_failed(0), BLOCK, TERMINATE),
            (FinalEnd::NotStarted, BLOCK, TERMINATE),
            (FinalEnd::Stopped, BLOCK, TERMINATE),
            (FinalEnd::Ended, BLOCK, NONE),
        ] {
            assert_eq!(exit_actions(None, end), ExitActions { dependency, job }, "{end:?}");
        }
    }

    #[test]
    fn the_first_row_that_fits() {
        // The conditions have different options, so that the result shows which condition matched.
        let conditions = ExitConditions {
            codes: vec![
                (3, options(Some(SATISFY), None)),
                (0, options(Some(BLOCK), Some(DISABLE))),
            ],
            ranges: vec![
                ExitCodeRange { start: 10, end: 20, options: options(None, Some(NONE)) },
                ExitCodeRange { start: 3, end: 15, options: options(Some(SATISFY), Some(DISABLE)) },
            ],
            pre_processing_error: Some(options(Some(SATISFY), Some(NONE))),
            file_upload_error: Some(options(Some(BLOCK), Some(NONE))),
            default: Some(options(Some(SATISFY), Some(TERMINATE))),
        };
        for (end, dependency, job) in [
            // A listed code matches even if an upload failed. Its unset options come from the
            // built-in fallback, not from `default`.
            (exited(3), SATISFY, TERMINATE),
            (upload_failed(3), SATISFY, TERMINATE),
            (exited(0), BLOCK, DISABLE),
            (upload_failed(0), BLOCK, DISABLE),
            // If ranges overlap, the first in the list wins.
            (exited(10), BLOCK, NONE),
            (exited(20), BLOCK, NONE),
            (upload_failed(15), BLOCK, NONE),
            (exited(9), SATISFY, DISABLE),
            (exited(21), SATISFY, TERMINATE),
            (upload_failed(21), BLOCK, NONE),
            (FinalEnd::NotStarted, SATISFY, NONE),
            (FinalEnd::Stopped, SATISFY, TERMINATE),
            (FinalEnd::Ended, SATISFY, NONE),
        ] {
            assert_eq!(
                exit_actions(Some(&conditions), end),
                ExitActions { dependency, job },
                "{end:?}"
            );
        }
    }

    #[test]
    fn default_never_speaks_of_success() {
        let conditions = ExitConditions {
            default: Some(options(Some(BLOCK), Some(DISABLE))),
            ..ExitConditions::default()
        };
        let plain = ExitActions { dependency: SATISFY, job: NONE };
        assert_eq!(exit_actions(Some(&conditions), exited(0)), plain);
        let marked = ExitActions { dependency: BLOCK, job: DISABLE };
        for end in [upload_failed(0), exited(7), FinalEnd::NotStarted] {
            assert_eq!(exit_actions(Some(&conditions), end), marked, "{end:?}");
        }
    }
}

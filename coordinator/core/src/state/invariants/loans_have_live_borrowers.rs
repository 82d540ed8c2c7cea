//! Checks that a borrowed task has never started, and that its borrower is a warm attempt that is
//! still on its node (`task-execution.md` §18).
//!
//! Not a violation: the loans of an ended attempt, while a multi-step operation is returning them.

use super::super::command::CursorKey;
use super::{Cluster, PreviousState, TaskRecord, TaskSummary};
use crate::state::subjects::ensure;

pub(super) fn check(
    _: &PreviousState,
    cluster: &Cluster,
    _: Option<&TaskSummary>,
    task: &TaskRecord,
) -> Result<(), String> {
    let Some(borrower) = task.borrower() else { return Ok(()) };
    let key = task.key;

    ensure(task.started.is_none() && task.ending.is_none(), || {
        format!("task {key} is lent to {borrower}, although it may have started")
    })?;

    let is_live = cluster.is_warm(borrower) && cluster.run(borrower).is_some_and(|run| run.is_held);
    let is_returning = cluster.operations.is_unfinished(CursorKey::Loans(task.job));
    ensure(is_live || is_returning, || format!("task {key} is lent to {borrower}, which has ended"))
}

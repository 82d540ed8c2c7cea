//! Passes the corrected rows of a resumed job on to the later stages of its pipeline.
//!
//! The skipped tasks of a later stage were made from the earlier version of the table, and the
//! cluster has only their finished commands. So such a task waits again only if its command uses
//! none of the changed cells. Otherwise it stays skipped until its own job is resumed.

use super::task_selection::{READ_BATCH_SIZE, TaskToRetry, submitted_task};
use crate::api::error::{Code, Error};
use crate::api::native::job_control::submission::specs::ENTRY_VARIABLE;
use crate::engine::Engine;
use lote_core::state::JobRecord;
use lote_types::model::{JobId, TaskId, TaskKey, UserIdentity};
use lote_types::spec::TaskSpec;
use lote_types::spec::table_row::RowChange;
use std::collections::BTreeMap;

/// The skipped tasks whose rows have changed.
#[derive(Debug, Default)]
pub(super) struct CorrectedRows {
    /// Maps each task that can take up its corrected row to the task that has that row.
    pub sources: BTreeMap<TaskKey, TaskKey>,
    /// The tasks that would run with outdated values.
    pub outdated: BTreeMap<TaskKey, TaskId>,
}

impl CorrectedRows {
    /// Compares the rows of `skipped` with those of the same tasks in the job `cause`.
    pub async fn find(
        engine: &Engine,
        cause: &JobRecord,
        skipped: &[TaskToRetry],
    ) -> Result<CorrectedRows, Error> {
        let read_spec = |key: TaskKey| -> Result<TaskSpec, Error> {
            Ok(engine.task_spec(cause.account, key)?.ok_or(Code::TaskNotFound)?)
        };

        let mut rows = CorrectedRows::default();
        for batch in skipped.chunks(READ_BATCH_SIZE) {
            for task in batch {
                let source = engine.read(|cluster| {
                    let first_run = cluster.job(cause.first_run())?;
                    Some(submitted_task(cluster, first_run, &task.id)?.key)
                });
                // Keys rise, so only a task with a higher key can have a later version of the row.
                let Some(source) = source.filter(|source| *source > task.key) else { continue };

                match row_change(&read_spec(task.key)?, &read_spec(source)?) {
                    RowChange::None => {}
                    RowChange::UnusedCells => {
                        rows.sources.insert(task.key, source);
                    }
                    RowChange::UsedCells => {
                        rows.outdated.insert(task.key, task.id.clone());
                    }
                }
            }
            tokio::task::yield_now().await;
        }

        Ok(rows)
    }

    /// Tells the user which tasks of `job` stay skipped, if any do.
    pub fn warning(&self, job: &JobId) -> Option<String> {
        let first = self.outdated.values().next()?;
        let tasks = match self.outdated.len() - 1 {
            0 => format!("task {first}"),
            others => format!("task {first} and {others} more"),
        };

        Some(format!(
            "the job {job} would run {tasks} with outdated values from the table; submit that job \
             again with `--id {job} --resume`"
        ))
    }
}

fn row_change(skipped: &TaskSpec, source: &TaskSpec) -> RowChange {
    let (Some(earlier), Some(later)) = (&skipped.table_row, &source.table_row) else {
        return RowChange::None;
    };
    let submitter = |spec: &TaskSpec| match &spec.user_identity {
        UserIdentity::Person(person) => Some(person.user),
        _ => None,
    };

    // A task that runs as a person must not get its input from another user.
    let is_foreign = submitter(skipped).is_some() && submitter(skipped) != submitter(source);
    match earlier.change_to(later) {
        RowChange::UnusedCells if is_foreign => RowChange::UsedCells,
        change => change,
    }
}

/// Gives a task the corrected row of `source` as its input, so that `--resume` recognises it.
pub(super) fn take_up_row(spec: &mut TaskSpec, source: TaskSpec) {
    let entry = source.environment.into_iter().rfind(|setting| setting.name == ENTRY_VARIABLE);
    let own_entry = spec.environment.iter_mut().rfind(|setting| setting.name == ENTRY_VARIABLE);
    if let (Some(own_entry), Some(entry)) = (own_entry, entry) {
        *own_entry = entry;
    }

    spec.display_name = source.display_name;
    if let (Some(own_row), Some(row)) = (&mut spec.table_row, source.table_row) {
        own_row.table = row.table;
        own_row.cells = row.cells;
    }
}

//! Decides when the output that nodes have stored is deleted. It lasts as it would on its node:
//! until its retention time has passed, or until it is old and the disk is short of room.

use super::container_layout::{
    ARCHIVE_PREFIX, FACTS_KEY, LOG_ENDS_PREFIX, job_from_blob_name, read_metadata,
};
use super::output_archives::ArchiveFacts;
use crate::state::blobs::BlobRecord;
use crate::state::{Cluster, TaskRecord};
use lote_types::model::{OldOutput, TaskConstraints, TaskKey, TaskState};

/// The tasks whose output a blob holds; `None` if it holds no such output.
fn tasks_in(name: &str, blob: &BlobRecord) -> Option<Vec<TaskKey>> {
    if name.starts_with(LOG_ENDS_PREFIX) {
        return Some(vec![TaskKey(name.split('/').nth(2)?.parse().ok()?)]);
    }
    if !name.starts_with(ARCHIVE_PREFIX) {
        return None;
    }

    let facts: ArchiveFacts = read_metadata(blob, FACTS_KEY)?;
    Some(facts.tasks().map(|task| task.attempt.task).collect())
}

impl Cluster {
    pub(super) fn has_output_expired(&self, task: &TaskRecord) -> bool {
        let ended = task.ended.filter(|_| task.state() == TaskState::Completed);
        let retention_ms = task.constraints.retention.as_limit_ms();
        ended.zip(retention_ms).is_some_and(|(ended, ms)| ended.plus_ms(ms) < self.age_clock())
    }

    /// Whether the blob holds output, and only of tasks that are deleted or past their retention.
    pub fn is_expired_output(&self, name: &str, blob: &BlobRecord) -> bool {
        let is_over = |key| self.task(key).is_none_or(|task| self.has_output_expired(task));
        tasks_in(name, blob).is_some_and(|tasks| tasks.into_iter().all(is_over))
    }

    /// The blob's rank, if it holds output that may be deleted to make room.
    pub fn old_output(&self, name: &str, blob: &BlobRecord) -> Option<OldOutput> {
        let job = self.job(job_from_blob_name(name)?)?;
        let is_kept = self.is_kept_run(job);

        let mut newest = None;
        for task in tasks_in(name, blob)?.into_iter().filter_map(|key| self.task(key)) {
            let ended = task.ended.filter(|_| task.state() == TaskState::Completed)?;
            if !TaskConstraints::WHILE_THERE_IS_ROOM.contains(&task.constraints.retention) {
                return None;
            }
            newest = newest.max(Some(ended));
        }
        OldOutput::if_old(is_kept, newest?, self.age_clock())
    }
}

//! Checks that arrays can be rebuilt from their rows: a task without its own row is unchanged since
//! it was added, and every segment (stretch) of an array has the right task count and is not empty.

use super::super::command::CursorKey;
use super::{Cluster, PreviousState};

pub(super) fn check(_: &PreviousState, cluster: &Cluster) -> Result<(), String> {
    for job in cluster.jobs.values() {
        let key = &job.record.key;
        let is_growing = cluster.operations.is_unfinished(CursorKey::Array(*key));
        job.arrays.check(&cluster.tasks, is_growing)?;
    }
    Ok(())
}

//! If a job's preparation must succeed first, its tasks are assigned only to nodes where it
//! succeeded (`task-execution.md` §11). Every preparation or release task (chore) belongs to an
//! existing job and, while unfinished, is on an existing node.

use super::super::cluster::Cluster;
use super::super::records::{ChoreKind, ChorePlace, TaskPlace};
use super::PreviousState;
use crate::state::subjects::ensure;
use lote_types::model::{JobKey, NodeKey, TaskResult};
use std::collections::BTreeMap;

pub(super) fn check(_: &PreviousState, cluster: &Cluster) -> Result<(), String> {
    let mut prepared: BTreeMap<(JobKey, NodeKey), ChorePlace> = BTreeMap::new();
    for chore in cluster.all_chores() {
        ensure(cluster.job(chore.job).is_some(), || format!("chore {} has no job", chore.key))?;
        ensure(!chore.is_open() || cluster.node(chore.node).is_some(), || {
            format!("chore {} is open on node {}, which is not there", chore.key, chore.node)
        })?;
        if chore.kind == ChoreKind::Preparation {
            prepared.insert((chore.job, chore.node), chore.place);
        }
    }

    if !cluster.jobs.values().any(|job| job.record.spec.preparation.as_deref().is_some()) {
        return Ok(());
    }

    for task in cluster.all_tasks() {
        let Some(preparation) = cluster.job(task.job).and_then(|job| job.spec.preparation.as_ref())
        else {
            continue;
        };
        let (TaskPlace::Assigned { node, .. }
        | TaskPlace::Coordinating { node, .. }
        | TaskPlace::Running { node }
        | TaskPlace::Preparing { node, launched: true, .. }) = task.place
        else {
            continue;
        };

        let preparation_state = prepared.get(&(task.job, node));
        let succeeded = matches!(
            preparation_state,
            Some(ChorePlace::Completed { result: TaskResult::Success })
        );
        ensure(succeeded || !preparation.wait_for_success, || {
            format!(
                "task {} is given to node {node}, whose preparation is {preparation_state:?}",
                task.key
            )
        })?;
    }

    Ok(())
}

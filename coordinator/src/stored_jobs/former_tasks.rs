//! Finds the tasks that a stage of `lote make` has only from earlier submissions. Blocks.

use super::recipes;
use super::stage::StageReader;
use crate::api::error::Error;
use crate::api::retries;
use lote_api::stored_jobs::recipe::StageId;
use lote_types::model::files::result_stamp::Digest;
use lote_types::model::{JobKey, TaskId};
use lote_types::spec::stored_job::StoredJob;
use std::collections::BTreeSet;

/// Number of tasks that are read while the state is locked.
const BATCH_TASKS: usize = 1_000;

/// `stored` is from the job's last submission. Returns `None` if that has no recipe, as is the case
/// for a moment after it. A job of `lote submit` has no former tasks, because it keeps their results.
pub(crate) fn find(
    reader: &StageReader<'_>,
    job: JobKey,
    stored: &StoredJob,
) -> Result<Option<BTreeSet<TaskId>>, Error> {
    let storage = &reader.storage;
    let last_run =
        storage.engine.read(|cluster| Some(retries::parts(cluster, job).next_back()?.key));
    let saved = recipes::load(storage, reader.chunks, &StageId::of(stored)).ok().flatten();
    let Some(saved) = saved.filter(|saved| Some(saved.run) == last_run) else { return Ok(None) };

    let mut former = BTreeSet::new();
    if saved.recipe.aside.is_none() {
        return Ok(Some(former));
    }

    let selected = saved.recipe.tasks.iter().filter(|task| !task.is_unselected);
    let selected: BTreeSet<Digest> = selected.map(|task| task.value).collect();
    let mut after: Option<TaskId> = None;
    loop {
        let batch = storage.engine.read(|cluster| {
            let tasks = cluster.latest_tasks(job, after.as_ref()).take(BATCH_TASKS);
            Vec::from_iter(tasks.map(|task| (task.key, task.id.clone())))
        });
        let Some((_, last)) = batch.last() else { return Ok(Some(former)) };
        after = Some(last.clone());

        for (key, id) in batch {
            let spec = storage.engine.task_spec(storage.account, key)?;
            if spec.is_some_and(|spec| !selected.contains(&spec.stored_value())) {
                former.insert(id);
            }
        }
    }
}

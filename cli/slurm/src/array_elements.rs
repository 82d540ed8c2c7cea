//! Resolves the job number of an array task, such as its `SLURM_JOB_ID`, to its array and index.
//! Only the cluster knows the mapping.

use lote_api::job_status::job_filter::{QueueFilter, TaskDetail};
use lote_client::Client;
use lote_types::model::{JobKey, TaskId};
use lote_types::spec::slurm::ELEMENT_NUMBERS;
use lote_types::spec::{DependencyTarget, JobDependency};

/// Maximum number of job numbers in the query of one request.
const NUMBERS_PER_REQUEST: usize = 200;

/// A job's number, and the indexes of some of its tasks.
pub type JobAndIndex = (u64, Option<String>);

/// Replaces each array task's own job number with its array's number and its index. Makes no
/// request if there is no such number.
pub async fn resolve(client: &Client, ids: &mut [JobAndIndex]) -> anyhow::Result<()> {
    let mut ids: Vec<_> = ids
        .iter_mut()
        .filter(|(number, index)| index.is_none() && ELEMENT_NUMBERS.contains(number))
        .collect();

    for batch in ids.chunks_mut(NUMBERS_PER_REQUEST) {
        let filter = QueueFilter {
            numbers: batch.iter().map(|id| id.0).collect(),
            ..QueueFilter::default()
        };
        let jobs: Vec<_> =
            client.jobs(filter.with(TaskDetail::Counts)).await?.into_jobs().collect();

        for id in batch.iter_mut().filter(|id| jobs.iter().all(|job| job.number != id.0)) {
            // Numbers are eventually reused, so take the latest array.
            if let Some(resolved) = jobs.iter().rev().find_map(|job| {
                Some((job.number, Some(job.array.as_ref()?.index_of(id.0)?.to_string())))
            }) {
                **id = resolved;
            }
        }
    }
    Ok(())
}

pub async fn resolve_one(client: &Client, id: JobAndIndex) -> anyhow::Result<JobAndIndex> {
    let mut ids = [id];
    resolve(client, &mut ids).await?;
    let [id] = ids;
    Ok(id)
}

/// Rewrites each dependency on an array task's job number into a dependency on that task of the
/// array.
pub async fn resolve_dependencies(
    client: &Client,
    dependencies: &mut [JobDependency],
) -> anyhow::Result<()> {
    for dependency in dependencies.iter_mut().filter(|dependency| dependency.task.is_none()) {
        if let DependencyTarget::Number(JobKey(number)) = dependency.on
            && let (job, Some(index)) = resolve_one(client, (number.into(), None)).await?
        {
            dependency.on = DependencyTarget::Number(JobKey(job.try_into().unwrap_or(number)));
            dependency.task = TaskId::new(&index).ok();
        }
    }
    Ok(())
}

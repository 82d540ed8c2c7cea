//! Resolves the job number of an array task, such as its `SLURM_JOB_ID`, to its array and index.
//! Only the cluster knows the mapping.

use lote_api::filter::{JobFilter, TaskDetail};
use lote_client::Client;
use lote_types::model::{JobKey, TaskId};
use lote_types::spec::slurm::ELEMENT_NUMBERS;
use lote_types::spec::{JobDependency, OtherJob};

/// Maximum number of job numbers in the query of one request.
const NUMBERS_AT_ONCE: usize = 200;

/// A job's number, and the indexes of some of its tasks.
pub type JobAndIndex = (u64, Option<String>);

/// Replaces each array task's own job number with its array's number and its index. Makes no
/// request if there is no such number.
pub async fn resolve(client: &Client, all: &mut [JobAndIndex]) -> anyhow::Result<()> {
    let mut all: Vec<_> = all
        .iter_mut()
        .filter(|(number, index)| index.is_none() && ELEMENT_NUMBERS.contains(number))
        .collect();

    for some in all.chunks_mut(NUMBERS_AT_ONCE) {
        let filter = JobFilter {
            numbers: some.iter().map(|named| named.0).collect(),
            ..JobFilter::default()
        };
        let jobs: Vec<_> =
            client.jobs(filter.with(TaskDetail::Counts)).await?.into_jobs().collect();

        for named in some.iter_mut().filter(|named| jobs.iter().all(|job| job.number != named.0)) {
            // Numbers are eventually reused, so take the latest array.
            if let Some(found) = jobs.iter().rev().find_map(|job| {
                Some((job.number, Some(job.array.as_ref()?.index_of(named.0)?.to_string())))
            }) {
                **named = found;
            }
        }
    }
    Ok(())
}

pub async fn resolve_one(client: &Client, named: JobAndIndex) -> anyhow::Result<JobAndIndex> {
    let mut all = [named];
    resolve(client, &mut all).await?;
    let [named] = all;
    Ok(named)
}

/// Rewrites each dependency on an array task's job number into a dependency on that task of the
/// array.
pub async fn resolve_dependencies(
    client: &Client,
    all: &mut [JobDependency],
) -> anyhow::Result<()> {
    for dependency in all.iter_mut().filter(|dependency| dependency.task.is_none()) {
        if let OtherJob::Number(JobKey(number)) = dependency.on
            && let (job, Some(index)) = resolve_one(client, (number.into(), None)).await?
        {
            dependency.on = OtherJob::Number(JobKey(job.try_into().unwrap_or(number)));
            dependency.task = TaskId::new(&index).ok();
        }
    }
    Ok(())
}

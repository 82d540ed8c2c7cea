//! Tells a job's owner about GPUs that its tasks do not get, although they might expect them.

use crate::api::native::task_details::resource_usage::{EXAMINED_MAX, has_marked_task};
use crate::engine::Engine;
use crate::sled_store;
use lote_core::state::{Cluster, JobRecord};
use lote_types::model::{HostChoice, JobKey, Machine, SEES_NO_GPU_PROPERTY};

/// Whether a task of the job started while other tasks held all GPUs of its machine, so that it
/// could see none. Reads from disk.
pub fn has_task_without_gpu(engine: &Engine, job: JobKey) -> Result<bool, sled_store::Error> {
    has_marked_task(engine, job, SEES_NO_GPU_PROPERTY, EXAMINED_MAX)
}

/// Warns if the only machines that have enough GPUs for the job offer them as shares, and refuse
/// that number.
pub(in crate::api::native) fn warning_about_shares(
    cluster: &Cluster,
    job: &JobRecord,
) -> Option<String> {
    let request = job.spec.request.as_ref()?;
    let gpus = request.resources.gpus;
    let pool = cluster.pool_by_id(job.account, &job.spec.pool)?;
    // The worker sees another number if the task takes the whole machine, or only a part of it.
    if gpus < 2 || request.ranks.is_some() || (request.is_exclusive && pool.spec.follows_machines) {
        return None;
    }

    let choice: HostChoice = job.spec.others.get("hosts").unwrap_or_default();
    let mut large_enough = cluster
        .nodes_of(pool.key, None)
        .filter(|node| cluster.is_place_of_job(node.host, job.key))
        .filter_map(|node| cluster.host(node.host))
        .filter(|host| choice.admits(&host.name, &host.capacity))
        .filter(|host| Machine::of(&host.capacity).is_some_and(|machine| machine.has.gpus >= gpus))
        .peekable();
    let name = large_enough.peek()?.name.clone();

    large_enough.all(|host| host.capacity.refuses_gpu_count(gpus)).then(|| {
        format!(
            "the job's tasks will fail, because {name} shares each GPU among several tasks \
             (--tasks-per-gpu); ask for one share with --gpus 1, or for all GPUs with --exclusive"
        )
    })
}

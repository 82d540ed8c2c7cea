//! Tells a job's owner about GPUs that its tasks do not get, although they might expect them.

use crate::api::native::task_details::resource_usage::{EXAMINED_MAX, has_marked_task};
use crate::engine::Engine;
use crate::sled_store;
use lote_core::state::query::WaitReason;
use lote_core::state::{Cluster, JobRecord};
use lote_types::model::{FaultSubject, JobKey, Machine, SEES_NO_GPU_PROPERTY};
use std::collections::BTreeSet;

/// Maximum number of withheld GPUs that the reason of a wait names.
const WITHHELD_GPUS_MAX: usize = 3;

/// Whether a task of the job started while other tasks held all GPUs of its machine, so that it
/// could see none. Reads from disk.
pub fn has_task_without_gpu(engine: &Engine, job: JobKey) -> Result<bool, sled_store::Error> {
    has_marked_task(engine, job, SEES_NO_GPU_PROPERTY, EXAMINED_MAX)
}

/// Says why the job's machines withhold GPUs, if it waits for some.
pub(super) fn describe_withheld_gpus(
    cluster: &Cluster,
    job: &JobRecord,
    reason: &WaitReason,
) -> Vec<String> {
    let lacks_room = matches!(
        reason,
        WaitReason::InLine
            | WaitReason::MachineBusy { .. }
            | WaitReason::MachineTooSmall { .. }
            | WaitReason::MachinesBusy { .. }
            | WaitReason::NoGpuType { .. }
            | WaitReason::Ranks { .. }
            | WaitReason::TooFewNodes { .. }
    );
    let needs_gpus = job.spec.request.as_ref().is_some_and(|request| request.resources.gpus > 0);
    let Some(pool) = cluster.pool_by_id(job.account, &job.spec.pool) else { return Vec::new() };
    if !lacks_room || !needs_gpus {
        return Vec::new();
    }

    let choice = job.spec.others.hosts();
    let keys: BTreeSet<_> = cluster.nodes_of(pool.key, None).map(|node| node.host).collect();
    let hosts = keys
        .into_iter()
        .filter(|host| cluster.is_place_of_job(*host, job.key))
        .filter_map(|host| cluster.host(host))
        .filter(|host| choice.is_none_or(|choice| choice.admits(&host.name, &host.capacity)));

    let mut notes = Vec::new();
    for host in hosts {
        for fault in cluster.machine_faults(host.key) {
            if fault.subject == FaultSubject::Gpus && fault.is_fatal {
                notes.push(format!("on {}, {}", host.name, fault.message));
            }
        }
        let health = cluster.host_condition(host.key);
        for (gpu, problem) in health.iter().flat_map(|health| &health.gpu_troubles) {
            notes.extend(problem.describe_withheld(gpu, &host.name));
        }
    }
    notes.truncate(WITHHELD_GPUS_MAX);
    notes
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

    let choice = job.spec.others.hosts();
    let mut large_enough = cluster
        .nodes_of(pool.key, None)
        .filter(|node| cluster.is_place_of_job(node.host, job.key))
        .filter_map(|node| cluster.host(node.host))
        .filter(|host| choice.is_none_or(|choice| choice.admits(&host.name, &host.capacity)))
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

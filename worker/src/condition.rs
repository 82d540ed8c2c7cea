//! Tells the leader how this worker enforces limits and what is wrong with its GPUs, and tells the keeper (task supervisor) which cores are
//! not reserved.

use crate::context::HostContext;
use crate::files::Roots;
use crate::keeper::wire::Request;
use crate::users::TaskUsers;
use lote_shared::model::HostCondition;
use lote_shared::protocol::host::HostMessage;
use std::sync::Arc;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// An unchanged host condition is resent after this many checks, because a cluster below version 11 drops the report.
const REPEAT_AFTER: u32 = 60;

pub fn now(host: &HostContext, roots: &Roots) -> HostCondition {
    let (gpus, groups) = (host.machine.gpus(), host.keeper_features.groups);
    // A task that runs as the worker has no control group.
    let has_groups = host.task_users != TaskUsers::Worker;
    HostCondition {
        has_kernel_limits: has_groups && groups.has_controllers,
        has_gpu_filter: has_groups && groups.filters_devices && gpus.can_be_filtered(),
        has_old_keeper: host.keeper_features.is_old(),
        usable_gpus: gpus.usable(),
        gpu_troubles: gpus.troubles(|node| roots.has(node)),
    }
}

pub async fn report(host: Arc<HostContext>, roots: Roots) {
    let mut told = now(&host, &roots);
    for looks in (1..=REPEAT_AFTER).cycle() {
        tokio::time::sleep(LOOK_EVERY).await;
        let condition = now(&host, &roots);
        if condition != told || looks == REPEAT_AFTER {
            host.outgoing.push(HostMessage::Condition(condition.clone()));
        }
        told = condition;
    }
}

/// Short tasks change the free cores hundreds of times a second, and each message would wake the keeper.
const SHARE_CORES_PAUSE: Duration = Duration::from_millis(50);

pub async fn share_cores(host: Arc<HostContext>) {
    let mut cores = host.machine.shared_cores();
    cores.mark_changed();
    while host.keeper_features.has_confinement() && cores.changed().await.is_ok() {
        host.ask_keeper(Request::ShareCores(cores.borrow_and_update().clone()));
        tokio::time::sleep(SHARE_CORES_PAUSE).await;
    }
}

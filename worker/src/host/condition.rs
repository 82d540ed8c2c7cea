//! Tells the leader how this worker enforces limits and what is wrong with its machine, and tells
//! the keeper which cores are not reserved.

use crate::context::HostContext;
use crate::files::Roots;
use crate::users::{TaskUsers, ids};
use lote_keeper::wire::Request;
use lote_types::model::{HostCondition, HostSurvey};
use lote_types::protocol::host::HostMessage;
use std::sync::Arc;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Unchanged reports are resent after this many checks, because a cluster of an older version drops
/// them.
const REPEAT_AFTER: u32 = 60;

pub fn now(host: &HostContext, roots: &Roots) -> HostCondition {
    let gpus = host.machine.gpus();
    let groups = host.keeper_features.groups;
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

pub fn survey(host: &HostContext) -> HostSurvey {
    let faults =
        host.machine.faults().into_iter().chain(host.address.fault()).chain(ids::fault()).collect();
    let gpu_model = host.machine.gpus().model().map(str::to_owned);
    HostSurvey { faults, gpu_model, step_ports: host.step_ports }
}

pub async fn report(host: Arc<HostContext>, roots: Roots) {
    let mut told = now(&host, &roots);
    let mut told_survey = HostSurvey::default();
    for looks in (1..=REPEAT_AFTER).cycle() {
        tokio::time::sleep(LOOK_EVERY).await;
        let condition = now(&host, &roots);
        if condition != told || looks == REPEAT_AFTER {
            host.outgoing.push(HostMessage::Condition(condition.clone()));
        }
        told = condition;

        let survey = survey(&host);
        for fault in survey.faults.iter().filter(|fault| !told_survey.faults.contains(fault)) {
            tracing::warn!("{}", fault.message);
        }
        // The first report is always sent: a fault that the leader heard of at the welcome may have
        // ended since.
        if survey != told_survey || looks == 1 {
            host.outgoing.push(HostMessage::Survey(survey.clone()));
        }
        told_survey = survey;
    }
}

/// Short tasks change the free cores hundreds of times a second, and each message would wake the
/// keeper.
const SHARE_CORES_PAUSE: Duration = Duration::from_millis(50);

pub async fn share_cores(host: Arc<HostContext>) {
    let mut cores = host.machine.shared_cores();
    cores.mark_changed();
    while host.keeper_features.has_confinement() && cores.changed().await.is_ok() {
        host.ask_keeper(Request::ShareCores(cores.borrow_and_update().clone()));
        tokio::time::sleep(SHARE_CORES_PAUSE).await;
    }
}

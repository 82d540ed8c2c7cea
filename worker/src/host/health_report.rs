//! Tells the leader how this worker enforces limits and what is wrong with its machine, and tells
//! the keeper which cores are not reserved.

use crate::context::HostContext;
use crate::node_files::ServedNodes;
use crate::users::{TaskUsers, ids};
use lote_keeper::protocol::wire::KeeperRequest;
use lote_types::model::{FaultSubject, HostHealth, HostSurvey};
use lote_types::protocol::host::HostMessage;
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Unchanged reports are resent after this many checks, because a change of leader can lose them.
const RESEND_AFTER_CHECKS: u32 = 60;

pub fn current_condition(host: &HostContext, roots: &ServedNodes) -> HostHealth {
    let gpus = host.machine.gpus();
    let cgroups = host.keeper_features.groups;
    // A task that runs as the worker has no control group.
    let has_cgroups = host.task_users != TaskUsers::Worker;
    HostHealth {
        has_kernel_limits: has_cgroups && cgroups.has_controllers,
        has_gpu_filter: has_cgroups && cgroups.filters_devices && gpus.can_be_filtered(),
        has_old_keeper: host.keeper_features.is_old(),
        usable_gpus: gpus.usable(),
        gpu_troubles: gpus.problems(|node| roots.has(node)),
    }
}

pub fn survey(host: &HostContext) -> HostSurvey {
    let mut faults: Vec<_> =
        host.machine.faults().into_iter().chain(host.address.fault()).chain(ids::fault()).collect();
    faults.extend(host.keeper_watch.lock().fault());
    faults.extend_from_slice(&host.external_faults.borrow());
    faults.extend(host.image_fault.borrow().clone());
    faults.extend(host.image_builder.progress_note());
    faults.extend(host.machine.gpus().persistence_fault());

    let gpu_model = host.machine.gpus().model().map(str::to_owned);
    HostSurvey { faults, gpu_model, step_ports: host.step_ports }
}

pub async fn report(host: Arc<HostContext>, roots: ServedNodes) {
    let mut last_condition = current_condition(&host, &roots);
    let mut last_survey = HostSurvey::default();
    for checks in (1..=RESEND_AFTER_CHECKS).cycle() {
        tokio::time::sleep(POLL_INTERVAL).await;
        if host.keeper_watch.lock().on_check() {
            // The keepers of all releases answer a repeated greeting.
            host.send_to_keeper(KeeperRequest::Hello);
        }

        let condition = current_condition(&host, &roots);
        if condition != last_condition || checks == RESEND_AFTER_CHECKS {
            host.outgoing.push(HostMessage::Condition(condition.clone()));
        }
        last_condition = condition;

        let survey = survey(&host);
        for fault in survey.faults.iter().filter(|fault| !last_survey.faults.contains(fault)) {
            match fault.subject {
                FaultSubject::GpuPersistence | FaultSubject::NodeImageBuild => {
                    tracing::info!("{}", fault.message)
                }
                _ => tracing::warn!("{}", fault.message),
            }
        }
        // The first report is always sent: a fault that the leader heard of at the welcome may have
        // ended since.
        if survey != last_survey || checks == 1 {
            host.outgoing.push(HostMessage::Survey(survey.clone()));
        }
        last_survey = survey;
    }
}

/// Short tasks change the free cores hundreds of times a second, and each message would wake the
/// keeper.
const SHARE_CORES_PAUSE: Duration = Duration::from_millis(50);

pub async fn share_cores(host: Arc<HostContext>) {
    let mut cores = host.machine.shared_cores();
    cores.mark_changed();
    while cores.changed().await.is_ok() {
        host.send_to_keeper(KeeperRequest::ShareCores(cores.borrow_and_update().clone()));
        tokio::time::sleep(SHARE_CORES_PAUSE).await;
    }
}

//! Tells the leader how this worker enforces limits and what is wrong with its machine, and tells
//! the keeper which cores are not reserved.

use crate::context::HostContext;
use crate::node_files::ServedNodes;
use crate::users::ids;
use lote_keeper::protocol::wire::KeeperRequest;
use lote_types::model::{FaultSubject, HostSurvey};
use lote_types::protocol::host::HostMessage;
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Unchanged reports are resent after this many checks, because a change of leader can lose them.
const RESEND_AFTER_CHECKS: u32 = 60;

pub fn survey(host: &HostContext) -> HostSurvey {
    let mut faults: Vec<_> =
        host.machine.faults().into_iter().chain(host.address.fault()).chain(ids::fault()).collect();
    faults.extend(host.keeper_watch.lock().fault());
    faults.extend_from_slice(&host.external_faults.borrow());
    faults.extend(host.image_fault.borrow().clone());
    faults.extend(host.image_builder.progress_note());
    faults.extend(host.machine.gpus().persistence_fault());

    let gpu_model = host.machine.gpus().models_label();
    HostSurvey { faults, gpu_model, step_ports: host.step_ports }
}

pub async fn report(host: Arc<HostContext>, roots: ServedNodes) {
    let mut last_condition = host.health(|node| roots.has(node));
    let mut last_survey = HostSurvey::default();
    for checks in (1..=RESEND_AFTER_CHECKS).cycle() {
        tokio::time::sleep(POLL_INTERVAL).await;
        if host.keeper_watch.lock().on_check() {
            // The keepers of all releases answer a repeated greeting.
            host.send_to_keeper(KeeperRequest::Hello);
        }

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

        // The leader has to know the model of a card before it counts that card.
        let condition = host.health(|node| roots.has(node));
        if condition != last_condition || checks == RESEND_AFTER_CHECKS {
            host.outgoing.push(HostMessage::Condition(condition.clone()));
        }
        last_condition = condition;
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

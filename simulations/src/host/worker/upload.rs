//! Uploads the output files of attempts, one after the other.
//!
//! An upload goes to any coordinator, and does not need the worker's session. So it can arrive from
//! a worker that has not yet heard that its attempt is outdated.

use super::{SimulatedWorker, WorkerEnvironment, WorkerTimer};
use crate::coordinator::Waiter;
use crate::host::HostTimer;
use crate::oracle::disks_fail_no_task::disk_failure;
use crate::simulation::{SimulationEvent, World};
use crate::workflow::storage;
use crate::workload::ACCOUNT;
use crate::world::{MachineId, peer};
use lote_core::state::{Action, Command, IdempotencyKey};
use lote_types::model::{AttemptRef, FailureInfo, Producer};
use lote_worker::attempt::state_machine::AttemptEvent;

const RESEND_DELAY_MS: u64 = 1_000;
/// Sets the idempotency keys of uploads apart from those of the coordinators and the user.
const KEY_PREFIX: u128 = 1 << 126;

/// The upload of one file by one worker process.
#[derive(Debug, Clone, Copy)]
pub struct Upload {
    host: u32,
    worker: u64,
    attempt: AttemptRef,
    /// The index among the task's output files.
    file: usize,
}

impl Upload {
    /// Sends a coordinator's answer to the worker.
    pub fn answer(self, world: &mut World, from: MachineId, is_stored: bool) {
        let Upload { host, worker, .. } = self;
        for at_ms in world.network.send_datagram(world.now_ms(), from, MachineId::Host(host)) {
            let timer = WorkerTimer::Uploaded { upload: Box::new(self), is_stored };
            let timer = HostTimer::Worker { worker, timer };
            world.queue.at(at_ms, SimulationEvent::Host { host, timer });
        }
    }
}

impl SimulatedWorker {
    /// Begins the upload of the last file in `files`, or tells the attempt that none is left.
    pub(super) fn upload(
        &mut self,
        environment: &mut WorkerEnvironment,
        attempt: AttemptRef,
        files: Vec<usize>,
    ) {
        let Some(&file) = files.last() else {
            return self.on_attempt_input(environment, attempt, AttemptEvent::Uploaded(None));
        };
        if environment.is_disk_broken() {
            let failed = AttemptEvent::Uploaded(Some(disk_failure()));
            return self.on_attempt_input(environment, attempt, failed);
        }

        let Some(running) = self.attempts.get_mut(&attempt) else { return };
        let Some(workflow) = &environment.world.scenario.workflow else { return };
        running.uploads = files;

        let host = &environment.host;
        let upload = Upload { host: host.number, worker: host.worker_number, attempt, file };
        let transfer_ms = workflow.upload_ms.draw(&mut environment.world.chance);
        environment.set_timer_in(transfer_ms, WorkerTimer::Commit(Box::new(upload)));
    }

    /// Asks a coordinator to store the transferred file, until one answers.
    pub(super) fn commit(&mut self, environment: &mut WorkerEnvironment, upload: Upload) {
        let Upload { host, attempt, file, .. } = upload;
        let Some(running) = self.attempts.get(&attempt) else { return };
        if running.uploads.last() != Some(&file) {
            return;
        }

        let name = storage::output_name(&running.context.work.launch.spec.output_files[file]);
        let action = Action::Output {
            producer: Producer { node: running.context.node, attempt },
            peer: peer(host.into()).to_string(),
            put: storage::put(storage::RESULTS, name, storage::output_content(attempt)),
        };

        let world = &mut *environment.world;
        let key = IdempotencyKey(KEY_PREFIX | u128::from(world.chance.number()));
        let coordinator = world.any_coordinator();
        let to = MachineId::Coordinator(coordinator);
        for at_ms in world.network.send_datagram(world.now_ms(), MachineId::Host(host), to) {
            let command = Box::new(Command { account: ACCOUNT, key, action: action.clone() });
            let waiter = Box::new(Waiter::Upload(upload));
            world.queue.at(at_ms, SimulationEvent::Request { coordinator, command, waiter });
        }
        environment.set_timer_in(RESEND_DELAY_MS, WorkerTimer::Commit(Box::new(upload)));
    }

    pub(super) fn on_uploaded(
        &mut self,
        environment: &mut WorkerEnvironment,
        Upload { attempt, file, .. }: Upload,
        is_stored: bool,
    ) {
        let Some(running) = self.attempts.get_mut(&attempt) else { return };
        if running.uploads.pop_if(|awaited| *awaited == file).is_none() {
            return;
        }

        let remaining = std::mem::take(&mut running.uploads);
        if is_stored {
            self.upload(environment, attempt, remaining);
        } else {
            let failure = FailureInfo::user("FileUploadMiscError", "the upload was refused");
            self.on_attempt_input(environment, attempt, AttemptEvent::Uploaded(Some(failure)));
        }
    }
}

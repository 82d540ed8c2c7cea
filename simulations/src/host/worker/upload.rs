//! Uploads the output files of attempts, one after the other.
//!
//! An upload goes to any coordinator, and does not need the worker's session. So it can arrive from
//! a worker that has not yet heard that its attempt is outdated. Some uploads meet an [`Obstacle`],
//! and the worker's own [`TransferProgress`] decides what counts as progress.

use super::{SimulatedWorker, WorkerEnvironment, WorkerTimer};
use crate::coordinator::Waiter;
use crate::host::HostTimer;
use crate::oracle::disks_fail_no_task::disk_failure;
use crate::oracle::finished_work_is_kept::{self, UploadFacts};
use crate::planted_bugs::Sabotage;
use crate::simulation::{SimulationEvent, World};
use crate::workflow::storage;
use crate::workload::ACCOUNT;
use crate::world::{MachineId, peer};
use lote_core::state::{Action, Command, IdempotencyKey};
use lote_types::model::{AttemptOutcome, AttemptRef, FailureInfo, Producer};
use lote_types::protocol::host::AttemptRole;
use lote_worker::attempt::state_machine::AttemptEvent;
use lote_worker::transfer::progress::{Fault, TransferId, TransferProgress, Trouble};

const RESEND_DELAY_MS: u64 = 1_000;
/// How long a batch of small outputs waits for further ones.
const BATCH_DELAY_MS: u64 = 40;
const PIECES_PER_FILE: u64 = 4;
/// A broken stream has carried this many pieces, which the coordinator then forgets.
const PIECES_BEFORE_BREAK: u64 = 2;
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

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Obstacle {
    /// The stream breaks this often.
    Breaks(u64),
    /// The coordinators have no room for the file.
    Full,
}

/// The uploads of one attempt.
#[derive(Debug, Default)]
pub(super) struct AttemptUploads {
    /// The indices of the output files that are not stored yet. The last one is being sent.
    files: Vec<usize>,
    progress: TransferProgress<u64>,
    current: Option<CurrentFile>,
    facts: UploadFacts,
    /// The worker's total time with a session when the upload last got further.
    advanced_at_session_ms: u64,
}

#[derive(Debug)]
struct CurrentFile {
    id: TransferId,
    obstacle: Obstacle,
    piece_ms: u64,
    sent_pieces: u64,
    sent_pieces_max: u64,
    failed_tries: u64,
}

/// What the worker has to do for an upload.
enum UploadStep {
    Wait(u64),
    Commit,
    Fail,
}

impl AttemptUploads {
    /// Sends the next piece, or fails the try.
    fn advance(&mut self, session_ms: u64, bug: impl Fn(Sabotage) -> bool) -> Option<UploadStep> {
        let file = self.current.as_mut()?;
        let trouble = |fault, is_timeout| Trouble { fault, is_timeout, message: String::new() };

        if file.sent_pieces == PIECES_PER_FILE {
            self.progress.on_failure(file.id, trouble(Fault::Lote, true));
            return Some(UploadStep::Commit);
        }

        let fault = match file.obstacle {
            Obstacle::Full => Some(Fault::Refused),
            Obstacle::Breaks(count) => {
                let breaks = file.failed_tries < count && file.sent_pieces == PIECES_BEFORE_BREAK;
                breaks.then_some(Fault::Lote)
            }
        };
        if let Some(fault) = fault {
            file.sent_pieces = 0;
            file.failed_tries += 1;
            let is_over_count = bug(Sabotage::CountBreaks) && file.failed_tries > 3;
            let tries_again = self.progress.on_failure(file.id, trouble(fault, false));
            let goes_again = tries_again && !is_over_count;
            return Some(if goes_again {
                UploadStep::Wait(RESEND_DELAY_MS)
            } else {
                UploadStep::Fail
            });
        }

        file.sent_pieces += 1;
        let destination = if bug(Sabotage::ResentIsProgress) { file.failed_tries } else { 0 };
        self.progress.on_offset(file.id, destination, file.sent_pieces);
        if file.sent_pieces > file.sent_pieces_max {
            file.sent_pieces_max = file.sent_pieces;
            self.advanced_at_session_ms = session_ms;
        }

        let is_whole = file.sent_pieces == PIECES_PER_FILE;
        Some(if is_whole { UploadStep::Commit } else { UploadStep::Wait(file.piece_ms) })
    }

    fn facts(&self, session_ms: u64) -> UploadFacts {
        UploadFacts {
            stalled_ms: session_ms.saturating_sub(self.advanced_at_session_ms),
            is_refused: self.current.as_ref().is_some_and(|file| file.obstacle == Obstacle::Full),
            ..self.facts
        }
    }
}

/// Draws what an attempt's file meets. A task that outlives its lease would wait for room for ever.
fn draw_obstacle(world: &World, attempt: AttemptRef, file: usize) -> Obstacle {
    let mut of_task = world.random.short_stream("task's uploads", &[attempt.task.0]);
    let numbers = [attempt.task.0, u64::from(attempt.attempt.0), file as u64];
    let mut of_file = world.random.short_stream("upload", &numbers);

    match (of_task.below(300), of_file.below(60)) {
        (0, _) | (_, 0) => Obstacle::Breaks(u64::MAX),
        (1..=3, _) if !world.scenario.job.outlives_lease => Obstacle::Full,
        (_, count @ 1..=5) => Obstacle::Breaks(count),
        _ => Obstacle::Breaks(0),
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
        let session_ms = self.session_ms(environment);
        let Some(running) = self.attempts.get_mut(&attempt) else { return };
        let uploads = running.uploads.get_or_insert_default();
        if let Some(previous) = uploads.current.take() {
            uploads.progress.end(previous.id);
        }

        let Some(&file) = files.last() else {
            return self.on_attempt_input(environment, attempt, AttemptEvent::Uploaded(None));
        };
        if environment.is_disk_broken() {
            return self.reject_upload(environment, attempt, disk_failure());
        }

        let Some(workflow) = &environment.world.scenario.workflow else { return };
        let piece_ms = workflow.upload_ms.draw(&mut environment.world.chance) / PIECES_PER_FILE;
        uploads.files = files;
        uploads.advanced_at_session_ms = session_ms;
        uploads.current = Some(CurrentFile {
            id: uploads.progress.begin(),
            obstacle: draw_obstacle(environment.world, attempt, file),
            piece_ms,
            sent_pieces: 0,
            sent_pieces_max: 0,
            failed_tries: 0,
        });

        let host = &environment.host;
        let upload = Upload { host: host.number, worker: host.worker_number, attempt, file };
        environment.set_timer_in(piece_ms, WorkerTimer::ContinueUpload(Box::new(upload)));
    }

    fn uploads_of(&mut self, attempt: AttemptRef) -> Option<&mut AttemptUploads> {
        self.attempts.get_mut(&attempt)?.uploads.as_mut()
    }

    pub(super) fn continue_upload(&mut self, environment: &mut WorkerEnvironment, upload: Upload) {
        let session_ms = self.session_ms(environment);
        let Some(uploads) = self.uploads_of(upload.attempt) else { return };
        if uploads.files.last() != Some(&upload.file) {
            return;
        }

        let pause_ms = match uploads.advance(session_ms, |bug| environment.world.has_bug(bug)) {
            None => return,
            Some(UploadStep::Wait(pause_ms)) => pause_ms,
            Some(UploadStep::Commit) => {
                self.commit_or_batch(environment, upload);
                RESEND_DELAY_MS
            }
            Some(UploadStep::Fail) => {
                let failure = FailureInfo::server("FileUploadMiscError", "the stream broke");
                let failed = AttemptEvent::Uploaded(Some(failure));
                return self.on_attempt_input(environment, upload.attempt, failed);
            }
        };
        environment.set_timer_in(pause_ms, WorkerTimer::ContinueUpload(Box::new(upload)));
    }

    fn commit_or_batch(&mut self, environment: &mut WorkerEnvironment, upload: Upload) {
        if !self.attempts.get(&upload.attempt).is_some_and(|running| running.has_small_results) {
            return self.commit(environment, &[upload]);
        }

        if self.output_batch.is_empty() {
            environment.set_timer_in(BATCH_DELAY_MS, WorkerTimer::SendOutputBatch);
        }
        self.output_batch.push(upload);
    }

    /// Asks one coordinator to store the transferred files. They arrive or are lost together.
    pub(super) fn commit(&self, environment: &mut WorkerEnvironment, uploads: &[Upload]) {
        let from = MachineId::Host(environment.host.number);
        let world = &mut *environment.world;
        let mut with_command =
            |upload: &Upload| Some((*upload, self.commit_command(world, upload)?));
        let commands: Vec<(Upload, Command)> =
            uploads.iter().filter_map(&mut with_command).collect();
        if commands.is_empty() {
            return;
        }

        let coordinator = world.any_coordinator();
        let to = MachineId::Coordinator(coordinator);
        for at_ms in world.network.send_datagram(world.now_ms(), from, to) {
            for (upload, command) in &commands {
                let command = Box::new(command.clone());
                let waiter = Box::new(Waiter::Upload(*upload));
                world.queue.at(at_ms, SimulationEvent::Request { coordinator, command, waiter });
            }
        }
    }

    /// Returns `None` if the upload's attempt has ended.
    fn commit_command(&self, world: &mut World, upload: &Upload) -> Option<Command> {
        let Upload { host, attempt, file, .. } = *upload;
        let running = self.attempts.get(&attempt)?;

        let name = storage::output_name(&running.context.work.launch.spec.output_files[file]);
        let action = Action::Output {
            producer: Producer { node: running.context.node, attempt },
            peer: peer(host.into()).to_string(),
            put: storage::put(storage::RESULTS, name, storage::output_content(attempt)),
        };
        let key = IdempotencyKey(KEY_PREFIX | u128::from(world.chance.number()));
        Some(Command { account: ACCOUNT, key, action })
    }

    pub(super) fn on_uploaded(
        &mut self,
        environment: &mut WorkerEnvironment,
        Upload { attempt, file, .. }: Upload,
        is_stored: bool,
    ) {
        let Some(uploads) = self.uploads_of(attempt) else { return };
        if uploads.files.pop_if(|awaited| *awaited == file).is_none() {
            return;
        }

        let remaining = std::mem::take(&mut uploads.files);
        if is_stored {
            self.upload(environment, attempt, remaining);
        } else {
            let failure = FailureInfo::user("FileUploadMiscError", "the upload was refused");
            self.reject_upload(environment, attempt, failure);
        }
    }

    fn reject_upload(
        &mut self,
        environment: &mut WorkerEnvironment,
        attempt: AttemptRef,
        failure: FailureInfo,
    ) {
        if let Some(uploads) = self.uploads_of(attempt) {
            uploads.facts.is_rejected = true;
        }
        self.on_attempt_input(environment, attempt, AttemptEvent::Uploaded(Some(failure)));
    }

    pub(super) fn check_transfers(
        &mut self,
        environment: &mut WorkerEnvironment,
        attempt: AttemptRef,
    ) {
        let session_ms = self.session_ms(environment);
        let has_session =
            self.is_welcomed || environment.world.has_bug(Sabotage::StallWithoutSession);
        let uploads = self.uploads_of(attempt);
        let report = uploads.as_ref().map(|it| it.progress.report()).unwrap_or_default();

        if let Some(uploads) = uploads {
            let result = finished_work_is_kept::check_running(attempt, uploads.facts(session_ms));
            record_result(environment.world, result);
        }
        let checked = AttemptEvent::TransfersChecked { report, has_session };
        self.on_attempt_input(environment, attempt, checked);
    }

    pub(super) fn on_stop_deadline(
        &mut self,
        environment: &mut WorkerEnvironment,
        attempt: AttemptRef,
    ) {
        if let Some(uploads) = self.uploads_of(attempt) {
            uploads.facts.is_past_stop_deadline = true;
        }
        self.on_attempt_input(environment, attempt, AttemptEvent::StopDeadlineReached);
    }

    /// Checks the end of an attempt whose command has succeeded.
    pub(super) fn check_finished_work(
        &self,
        environment: &mut WorkerEnvironment,
        attempt: AttemptRef,
        outcome: &AttemptOutcome,
    ) {
        let Some(running) = self.attempts.get(&attempt).filter(|it| it.has_succeeded) else {
            return;
        };

        let mut facts = match &running.uploads {
            Some(uploads) => {
                environment.world.oracle.retries.record_success(attempt);
                uploads.facts(self.session_ms(environment))
            }
            None if running.context.work.launch.part == AttemptRole::Whole => {
                UploadFacts::default()
            }
            // The success of a multi-node task depends on its other nodes.
            None => return,
        };
        facts.may_be_killed =
            running.may_be_killed_ms.is_some_and(|at_ms| at_ms <= environment.clock_ms());
        record_result(environment.world, finished_work_is_kept::check_end(attempt, outcome, facts));
    }
}

fn record_result(world: &mut World, result: Result<(), String>) {
    world.oracle.record_result(world.now_ms(), "finished_work_is_kept", result);
}

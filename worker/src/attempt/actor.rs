//! The actor that runs one attempt: carries out the effects of its [`AttemptMachine`], and feeds
//! the results back. This file has that loop, and the submodules have the work of the effects. What
//! needs no running attempt is a method of [`AttemptPlan`].
//!
//! Each attempt has one actor, on the host's own thread. Disk work goes to the blocking pool;
//! transfers are futures. Every step runs under `catch_unwind`, so a panic only ends this attempt,
//! as `Lost`. Data that must survive a restart of the worker ([`SavedAttempt`]) is stored with the
//! keeper.

mod azure_names;
mod checks_before_start;
mod cluster_files;
mod disk_checks;
mod ending;
mod examining;
mod full_disk;
mod history;
mod implied_variables;
mod in_advance;
mod launching;
mod leftovers;
mod log_ends;
mod logging;
mod observing;
mod plan;
mod preparing;
mod reserve_resources;
mod script_copy;
mod shares;
mod slurm;
mod snapshot;
mod storing;
mod subject;
mod subordinate_ids;
mod system;
mod task_user;
mod uploading;
mod variables;
mod watch_idle_gpus;
mod watching;

pub(crate) use self::in_advance::prepare_in_advance;
pub(crate) use self::plan::AttemptPlan;
pub(crate) use self::storing::SlotsOffered;
pub use self::subject::AttemptSubject;
pub use self::watch_idle_gpus::ConfirmIdle;
use super::assigned_attempt::Preparation;
use super::diagnose;
pub use super::keeper_keys::{AttemptName, key, parse_key};
use super::state_machine::{
    AttemptEffect, AttemptEvent, AttemptMachine, PreparationStep, ProcessEnd,
};
pub use super::stored_formats::SavedAttempt;
use super::transfer_timer::{TransferPhase, TransferTimer};
use crate::azure_proxy::TaskProxy;
use crate::context::{HostContext, catch_panic};
use crate::disk::runaway::WatchedTask;
use crate::machine::ResourceReservation;
use crate::machine::clock::HostTime;
use crate::node_files::reclaim::OverlapGuard;
use crate::node_files::usage_recorder::RecordingGuard;
use crate::temporary::CountedProcess;
use actix::dev::ToEnvelope;
use actix::{
    Actor, ActorFutureExt, Addr, AsyncContext, Context, Handler, Message, Recipient, SpawnHandle,
    WrapFuture,
};
use futures::FutureExt;
use lote_keeper::protocol::wire::KeeperRequest;
use lote_types::model::{AttemptOutcome, AttemptRef, ExtraProperties, FailureInfo, signal_number};
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

/// Tells the node that an attempt has ended.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct AttemptDone {
    pub name: AttemptName,
    pub outcome: AttemptOutcome,
    pub survivors: u32,
    /// The output line that explains the attempt's failure; no text if the outcome already names
    /// the reason.
    pub said: Option<String>,
    /// The final properties of the attempt's result. The node reports them before it reports the
    /// attempt's end.
    pub result: Option<ExtraProperties>,
    /// The working directory, if it has results of `--store` that did not reach the cluster.
    pub unstored_results: Option<PathBuf>,
}

/// A progress message from a running attempt to its node.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub enum AttemptProgress {
    /// The attempt, whose start report was deferred, started at this time.
    Began(AttemptRef, HostTime),
    /// The attempt's coordination command returned 0.
    Coordinated(AttemptRef),
    /// The attempt runs in the container with this id.
    Contained(AttemptRef, String),
    /// The attempt's process sees no GPU, because other tasks hold all of them.
    SeesNoGpu(AttemptRef),
    /// The cluster's storage has put off an upload of the attempt.
    WaitsForStorage(AttemptRef),
}

/// The addresses to which an attempt sends its `AttemptProgress` and `AttemptDone` messages.
#[derive(Debug, Clone)]
pub struct AttemptRecipients {
    done: Recipient<AttemptDone>,
    progress: Recipient<AttemptProgress>,
    /// `None` if the parent takes no slots back before an attempt ends.
    slots: Option<Recipient<SlotsOffered>>,
}

impl AttemptRecipients {
    pub(crate) fn from_address<A>(address: &Addr<A>) -> AttemptRecipients
    where
        A: Handler<AttemptDone> + Handler<AttemptProgress>,
        A::Context: ToEnvelope<A, AttemptDone> + ToEnvelope<A, AttemptProgress>,
    {
        AttemptRecipients {
            done: address.clone().recipient(),
            progress: address.clone().recipient(),
            slots: None,
        }
    }

    pub(crate) fn offering_slots_to(self, recipient: Recipient<SlotsOffered>) -> AttemptRecipients {
        AttemptRecipients { slots: Some(recipient), ..self }
    }
}

/// An input for the attempt's state machine.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct AttemptInput(pub AttemptEvent);

pub struct AttemptActor {
    host: Arc<HostContext>,
    machine: AttemptMachine,
    plan: AttemptPlan,
    started: HostTime,
    parent: AttemptRecipients,
    /// What was done while the attempt waited in the queue.
    preparation: Option<Preparation>,
    /// The machine resources reserved for the attempt, if it takes a slot.
    reservation: Option<Arc<ResourceReservation>>,
    /// The reason for a failure, taken from the end of the attempt's output.
    failure_line: String,
    /// The setup step that failed, if the process exited during its setup.
    failed_step: Option<diagnose::SetupStep>,
    /// The running step that [`AttemptEffect::Cancel`] cancels.
    cancellable: Option<SpawnHandle>,
    tick: Option<SpawnHandle>,
    /// The mounts for the attempt's folder snapshot; set once the snapshot is unpacked.
    mounts: Option<Box<lote_keeper::isolation::mounts::NamespacePlan>>,
    /// Whether the snapshot's `uv.lock` contradicts its virtualenv.
    needs_uv_sync: bool,
    /// The proxy for Azure's host names, once the attempt has found it.
    azure_proxy: Option<TaskProxy>,
    /// The result of comparing the sent files with their hashes, once that is done.
    sent_files_verdict: Option<Result<(), String>>,
    /// The background future that sends new output lines to the submitter's folder.
    live_output: Option<SpawnHandle>,
    /// Whether the attempt was admitted, and its epilog has not run.
    needs_epilog: bool,
    idling: Option<Box<watch_idle_gpus::IdleMonitor>>,
    /// Set while the attempt's usage is sampled.
    recording: Option<RecordingGuard>,
    /// Set while the process runs on a temporary worker.
    counted_process: Option<CountedProcess>,
    /// Set while the process runs, and so could fill the disk.
    watched: Option<Arc<WatchedTask>>,
    /// Set once the attempt has begun to transfer files.
    transfers: Option<Arc<cluster_files::AttemptTransfers>>,
    /// Set once the attempt has offered its slots.
    overlap: Option<OverlapGuard>,
    transfer_timer: TransferTimer,
    bytes_from_workers: Arc<AtomicU64>,
    /// Whether the task cannot enter its implied `HOME`. It is set while the directories are made.
    needs_other_home: bool,
    /// Whether the task's batch script has changed since the submission.
    runs_script_copy: bool,
    /// Whether the attempt has its outcome, and is only cleaning up.
    is_done: bool,
}

impl AttemptActor {
    /// `preparation` is what was done while the attempt waited in the queue.
    pub(crate) fn new(
        plan: AttemptPlan,
        preparation: Option<Preparation>,
        started: HostTime,
        parent: AttemptRecipients,
    ) -> AttemptActor {
        let machine = AttemptMachine::start(plan.settings(), started.ms);
        let mut actor = AttemptActor::build(machine, plan, started, parent);

        // A task may clean up after earlier ones, by removing the directories beside its own.
        actor.preparation = preparation.filter(|_| actor.plan.directories.working().is_dir());
        actor.reserve_resources(|resources, holder, launch| {
            let assignment = launch.spec.assignment.as_deref();
            let gpu_type = assignment.and_then(|assignment| assignment.gpu_type.as_deref());
            Some(resources.reserve(holder, &launch.grant.resources, gpu_type))
        });
        actor
    }

    /// Creates the actor for an attempt that the keeper has held over a restart of the worker. If
    /// its process has ended, the caller still has to pass that `end` to the actor.
    pub(crate) fn adopt(
        plan: AttemptPlan,
        started: HostTime,
        parent: AttemptRecipients,
        end: Option<&ProcessEnd>,
    ) -> AttemptActor {
        // The previous worker may have given this attempt's cores and GPUs to another one, even
        // if this worker has an epilog.
        let may_have_released = plan.subject.assignment().is_some_and(|task| task.may_free_slots)
            && matches!(end, Some(ProcessEnd::Exited { survivors: 0, .. }));

        let machine = AttemptMachine::adopt(plan.settings(), started.ms, plan.host.clock.now().ms);
        let mut actor = AttemptActor::build(machine, plan, started, parent);
        if !may_have_released {
            actor.reserve_resources(|resources, holder, launch| {
                resources.restore_reservation(holder, &launch.spec.environment)
            });
        }
        actor.adopt_epilog();
        actor
    }

    fn build(
        machine: AttemptMachine,
        plan: AttemptPlan,
        started: HostTime,
        parent: AttemptRecipients,
    ) -> AttemptActor {
        AttemptActor {
            host: Arc::clone(&plan.host),
            machine,
            plan,
            started,
            parent,
            preparation: None,
            reservation: None,
            failure_line: String::new(),
            failed_step: None,
            cancellable: None,
            tick: None,
            mounts: None,
            needs_uv_sync: false,
            azure_proxy: None,
            sent_files_verdict: None,
            live_output: None,
            needs_epilog: false,
            idling: None,
            recording: None,
            counted_process: None,
            watched: None,
            transfers: None,
            overlap: None,
            transfer_timer: TransferTimer::default(),
            bytes_from_workers: Arc::default(),
            needs_other_home: false,
            runs_script_copy: false,
            is_done: false,
        }
    }

    /// Whether the node must wait for [`AttemptProgress::Began`] before it reports the start.
    pub fn defers_start(&self) -> bool {
        self.machine.defers_start()
    }

    /// Passes one event to the state machine, and carries out the effects that it returns.
    fn on_event(&mut self, event: AttemptEvent, ctx: &mut Context<Self>) {
        if self.is_done {
            return;
        }

        logging::event(&event);
        let changes_limit = matches!(event, AttemptEvent::WallClock { .. });
        let stepped = catch_panic(|| {
            for effect in self.machine.on(self.host.clock.now().ms, event) {
                self.carry_out(effect, ctx);
            }
            if changes_limit {
                self.send_time_limit();
            }
            self.schedule_tick(ctx);
        });
        if let Err(fault) = stepped {
            self.crash(&fault, ctx);
        }
    }

    fn carry_out(&mut self, effect: AttemptEffect, ctx: &mut Context<Self>) {
        match effect {
            AttemptEffect::Prepare(step) => self.prepare(step, ctx),
            AttemptEffect::RecordAdmission => self.record_admission(),
            AttemptEffect::ReportStart => self.report_start(),
            AttemptEffect::WatchProcess => self.watch_process(ctx),
            AttemptEffect::ReclaimFiles(end) => self.reclaim_files_after(end, ctx),
            AttemptEffect::Examine(end) => self.examine(end, ctx),
            AttemptEffect::FreeDirectory(end) => self.free_directory(end, ctx),
            AttemptEffect::CheckOverlap => self.check_overlap(ctx),
            AttemptEffect::FreeSlots => self.free_slots(),
            AttemptEffect::CheckTransfers => self.check_transfers(ctx),
            AttemptEffect::AwaitStopDeadline => self.await_stop_deadline(ctx),
            AttemptEffect::Upload(indices) => {
                self.transfer_timer.start(self.host.clock.now().ms, TransferPhase::Results);
                self.upload_files(&indices, ctx);
            }
            AttemptEffect::Cancel => {
                if let Some(work) = self.cancellable.take() {
                    ctx.cancel_future(work);
                }
            }
            AttemptEffect::Launch => {
                self.transfer_timer.stop(self.host.clock.now().ms);
                self.launch(ctx);
            }
            AttemptEffect::EndProcess { grace_ms } => {
                self.host.send_to_keeper(KeeperRequest::End { key: self.plan.key(), grace_ms });
            }
            AttemptEffect::Warn => {
                if let Some(warning) = self.plan.subject.warning()
                    && let Some(signal) = signal_number(&warning.signal)
                {
                    let signal = if warning.shell_only { -signal } else { signal };
                    self.host
                        .send_to_keeper(KeeperRequest::Signal { key: self.plan.key(), signal });
                }
            }
            AttemptEffect::Coordinated => {
                if let AttemptName::Task(attempt) = self.plan.name {
                    #[expect(clippy::disallowed_methods, reason = "one for each attempt")]
                    self.parent.progress.do_send(AttemptProgress::Coordinated(attempt));
                }
            }
            AttemptEffect::Finish { outcome, survivors } => self.finish(outcome, survivors, ctx),
        }
    }

    fn prepare(&mut self, step: PreparationStep, ctx: &mut Context<Self>) {
        tracing::debug!(?step, "preparing a task");
        match step {
            PreparationStep::LookUpUser => self.look_up_user(ctx),
            PreparationStep::Admit => self.admit(ctx),
            PreparationStep::MakeDirectories => self.prepare_directories(ctx),
            PreparationStep::Fetch => {
                tracing::debug!("fetching a task's inputs");
                self.transfer_timer.start(self.host.clock.now().ms, TransferPhase::Inputs);
                self.fetch_files(ctx);
            }
            PreparationStep::VerifySentFiles => self.verify_sent_files(ctx),
            PreparationStep::MountSnapshot => self.prepare_mounts(ctx),
            PreparationStep::StartAzureProxy => self.prepare_azure_proxy(ctx),
            PreparationStep::CompareBatchScript => self.compare_batch_script(ctx),
        }
    }

    fn crash(&mut self, fault: &str, ctx: &mut Context<Self>) {
        tracing::error!(
            attempt = self.plan.key(),
            fault,
            "an internal error occurred while running a task; the attempt is reported as lost"
        );
        self.host.send_to_keeper(KeeperRequest::End { key: self.plan.key(), grace_ms: 0 });
        let outcome =
            AttemptOutcome::Lost { reason: format!("internal error in the worker: {fault}") };
        self.finish(outcome, 0, ctx);
    }

    /// Spawns `work` and passes its result to the state machine as an input. A panic in `work` ends
    /// the attempt.
    fn spawn_step<T: 'static>(
        &self,
        work: impl Future<Output = Result<T, String>> + 'static,
        input: impl FnOnce(T) -> AttemptEvent + 'static,
        ctx: &mut Context<Self>,
    ) -> SpawnHandle {
        let caught = AssertUnwindSafe(work).catch_unwind();
        ctx.spawn(caught.into_actor(self).map(move |result, actor, ctx| {
            actor.cancellable = None;
            match result {
                Ok(Ok(value)) => actor.on_event(input(value), ctx),
                Ok(Err(fault)) => actor.crash(&fault, ctx),
                Err(_) => actor.crash("a file transfer panicked", ctx),
            }
        }))
    }

    fn schedule_tick(&mut self, ctx: &mut Context<Self>) {
        if let Some(tick) = self.tick.take() {
            ctx.cancel_future(tick);
        }

        let Some(at_ms) = self.machine.next_tick_ms() else { return };
        let wait_ms = at_ms.saturating_sub(self.host.clock.now().ms);
        self.tick = Some(ctx.run_later(Duration::from_millis(wait_ms), |actor, ctx| {
            actor.on_event(AttemptEvent::Tick, ctx)
        }));
    }
}

/// The outcome of an attempt whose job or task id cannot be a directory name.
pub(crate) fn invalid_id_outcome() -> AttemptOutcome {
    let reason = "the id of the job or task is not a valid directory name";
    AttemptOutcome::NotStarted(FailureInfo::server("ResourceDirectoryCreateFailed", reason).into())
}

impl Actor for AttemptActor {
    type Context = Context<Self>;

    fn start(self) -> Addr<Self> {
        let span = logging::span(&self.plan.subject);
        crate::spans::start_actor(self, span)
    }

    fn started(&mut self, ctx: &mut Self::Context) {
        if !self.machine.has_launched() {
            logging::restart(&self.plan.subject);
        }
        match self.outcome_without_gpus() {
            Some(outcome) => self.on_event(AttemptEvent::Refused(outcome), ctx),
            None => self.on_event(AttemptEvent::Begin, ctx),
        }
    }
}

impl Handler<AttemptInput> for AttemptActor {
    type Result = ();

    fn handle(&mut self, AttemptInput(event): AttemptInput, ctx: &mut Self::Context) {
        self.on_event(event, ctx);
    }
}

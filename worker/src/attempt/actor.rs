//! The actor that runs one attempt: carries out the steps that its [`StepMachine`] names, and feeds
//! the results back. This file has that loop, and the submodules have the work of the steps.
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
mod log_ends;
mod logging;
mod plan;
mod preparing;
mod reserve_resources;
mod shares;
mod slurm;
mod snapshot;
mod stopped_writers;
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
pub(crate) use self::storing::SlotsOffered;
pub use self::subject::AttemptSubject;
pub use self::watch_idle_gpus::ConfirmIdle;
use super::diagnose;
pub use super::keeper_keys::{AttemptName, key, parse_key};
use super::state_machine::{AttemptEffect, AttemptEvent, ProcessEnd};
use super::step_machine::{AttemptStep, StepInput, StepMachine};
pub use super::stored_formats::SavedAttempt;
use super::transfer_timer::{TransferPhase, TransferTimer};
use crate::azure_proxy::TaskProxy;
use crate::context::{HostContext, NodeContext, catch_panic};
use crate::disk::layout::TaskLayout;
use crate::disk::runaway::WatchedTask;
use crate::machine::ResourceReservation;
use crate::machine::clock::HostTime;
use crate::node::state_machine::prepared_tasks::Preparation;
use crate::node_files::reclaim::OverlapGuard;
use crate::node_files::usage_recorder::RecordingGuard;
use crate::temporary::CountedProcess;
use crate::users::TaskUser;
use actix::dev::ToEnvelope;
use actix::{
    Actor, ActorFutureExt, Addr, AsyncContext, Context, Handler, Message, Recipient, SpawnHandle,
    WrapFuture,
};
use futures::FutureExt;
use lote_keeper::protocol::wire::KeeperRequest;
use lote_types::model::{AttemptOutcome, AttemptRef, ExtraProperties, FailureInfo, signal_number};
use std::panic::AssertUnwindSafe;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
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
    pub fn from_address<A>(address: &Addr<A>) -> AttemptRecipients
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
    steps: StepMachine,
    host: Arc<HostContext>,
    node: Arc<NodeContext>,
    subject: AttemptSubject,
    name: AttemptName,
    started: HostTime,
    directories: TaskLayout,
    /// The user that the attempt runs as (`None`: the worker's user), or why that user cannot be
    /// used.
    user: Result<Option<TaskUser>, FailureInfo>,
    parent: AttemptRecipients,
    /// What was done while the attempt waited in the queue.
    preparation: Option<Preparation>,
    /// The machine resources reserved for the attempt, if it takes a slot.
    reservation: Option<Arc<ResourceReservation>>,
    /// The reason for a failure, taken from the end of the attempt's output.
    failure_line: String,
    /// The setup step that failed, if the process exited during its setup.
    failed_step: Option<diagnose::SetupStep>,
    /// The running step that [`AttemptEffect::CancelTransfer`] cancels.
    transfer: Option<SpawnHandle>,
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
    lacks_home: Arc<OnceLock<bool>>,
    /// A result whose writer was stopped. It is set before the upload.
    unfinished_file: Arc<OnceLock<String>>,
    /// Whether the attempt has its outcome, and is only cleaning up.
    is_done: bool,
}

impl AttemptActor {
    /// Creates the actor for a new attempt; `None` if the job or task id is not a valid directory
    /// name.
    pub fn new(
        host: Arc<HostContext>,
        node: Arc<NodeContext>,
        subject: AttemptSubject,
        started: HostTime,
        parent: AttemptRecipients,
    ) -> Option<AttemptActor> {
        let mut actor = AttemptActor::without_resources(host, node, subject, started, parent)?;
        actor.reserve_resources(|resources, holder, launch| {
            Some(resources.reserve(holder, &launch.grant.resources))
        });
        Some(actor)
    }

    fn without_resources(
        host: Arc<HostContext>,
        node: Arc<NodeContext>,
        subject: AttemptSubject,
        started: HostTime,
        parent: AttemptRecipients,
    ) -> Option<AttemptActor> {
        let settings = plan::attempt_settings(&host, &subject);
        let step_plan = plan::step_plan(&host, &node, &subject);
        let steps = StepMachine::start(settings, step_plan, started.ms);
        AttemptActor::build(host, node, subject, started, parent, steps)
    }

    /// Creates the actor for an attempt whose process survived a restart of the worker under the
    /// keeper.
    pub fn adopt(
        host: Arc<HostContext>,
        node: Arc<NodeContext>,
        subject: AttemptSubject,
        started: HostTime,
        parent: AttemptRecipients,
    ) -> Option<AttemptActor> {
        AttemptActor::adopt_with_end(host, node, subject, started, parent, None)
    }

    /// Like [`AttemptActor::adopt`], for a process that may have ended. The caller still has to
    /// pass that `end` to the actor.
    pub(crate) fn adopt_with_end(
        host: Arc<HostContext>,
        node: Arc<NodeContext>,
        subject: AttemptSubject,
        started: HostTime,
        parent: AttemptRecipients,
        end: Option<&ProcessEnd>,
    ) -> Option<AttemptActor> {
        let settings = plan::attempt_settings(&host, &subject);
        let step_plan = plan::step_plan(&host, &node, &subject);
        let steps = StepMachine::adopt(settings, step_plan, started.ms, host.clock.now().ms);

        // The previous worker may have given this attempt's cores and GPUs to another one, even
        // if this worker has an epilog.
        let may_have_released = subject.assignment().is_some_and(|task| task.may_free_slots)
            && matches!(end, Some(ProcessEnd::Exited { survivors: 0, .. }));

        let mut actor = AttemptActor::build(host, node, subject, started, parent, steps)?;
        if !may_have_released {
            actor.reserve_resources(|resources, holder, launch| {
                resources.restore_reservation(holder, &launch.spec.environment)
            });
        }
        actor.adopt_epilog();
        Some(actor)
    }

    fn build(
        host: Arc<HostContext>,
        node: Arc<NodeContext>,
        subject: AttemptSubject,
        started: HostTime,
        parent: AttemptRecipients,
        steps: StepMachine,
    ) -> Option<AttemptActor> {
        let (name, directories) = match &subject {
            AttemptSubject::Task(work) => {
                let directories =
                    node.layout.task(&work.job.job_id, work.launch.spec.id.as_str())?;
                (AttemptName::Task(work.launch.attempt), directories)
            }
            AttemptSubject::Start { run, .. } => (AttemptName::Start(*run), node.layout.startup()),
        };
        let user = task_user::choose_user(&host, &node, &subject);

        let mut actor = AttemptActor {
            steps,
            host,
            node,
            subject,
            name,
            started,
            directories,
            user,
            parent,
            preparation: None,
            reservation: None,
            failure_line: String::new(),
            failed_step: None,
            transfer: None,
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
            lacks_home: Arc::default(),
            unfinished_file: Arc::default(),
            is_done: false,
        };
        actor.choose_system_user();
        Some(actor)
    }

    /// Whether the node must wait for [`AttemptProgress::Began`] before it reports the start.
    pub fn defers_start(&self) -> bool {
        self.steps.defers_start()
    }

    fn key(&self) -> String {
        key(self.node.grant.node, self.name)
    }

    fn on_event(&mut self, event: AttemptEvent, ctx: &mut Context<Self>) {
        self.on_input(StepInput::Event(event), ctx);
    }

    /// Passes one input to the state machine, and carries out the steps that it returns.
    fn on_input(&mut self, input: StepInput, ctx: &mut Context<Self>) {
        if self.is_done {
            return;
        }

        let stepped = catch_panic(|| {
            for step in self.steps.on(self.host.clock.now().ms, input) {
                self.carry_out(step, ctx);
            }
            self.schedule_tick(ctx);
        });
        if let Err(fault) = stepped {
            self.crash(&fault, ctx);
        }
    }

    fn carry_out(&mut self, step: AttemptStep, ctx: &mut Context<Self>) {
        match step {
            AttemptStep::CheckGpus => {
                let checked = self.outcome_without_gpus().map_or(Ok(()), Err);
                self.on_input(StepInput::GpusChecked(checked), ctx);
            }
            AttemptStep::LogRestart => logging::restart(&self.subject),
            AttemptStep::LookUpUser => self.look_up_user(ctx),
            AttemptStep::Admit => self.admit(ctx),
            AttemptStep::RecordAdmission => self.record_admission(),
            AttemptStep::ReportStart => self.report_start(),
            AttemptStep::VerifySentFiles => self.verify_sent_files(ctx),
            AttemptStep::MountSnapshot => self.prepare_mounts(ctx),
            AttemptStep::StartAzureProxy => self.prepare_azure_proxy(ctx),
            AttemptStep::WatchDisk => self.watch_disk(ctx),
            AttemptStep::WatchProcess => self.watch_process(ctx),
            AttemptStep::ReclaimFiles(end) => self.reclaim_files_after(end, ctx),
            AttemptStep::StopDiskWatch(end) => self.stop_disk_watch(end, ctx),
            AttemptStep::CheckContainer(end) => {
                let event = self.detect_container_failure(AttemptEvent::Process(end), "");
                self.on_input(StepInput::Examined(event), ctx);
            }
            AttemptStep::CheckOverlap => self.check_overlap(ctx),
            AttemptStep::FreeSlots => self.free_slots(),
            AttemptStep::CheckTransfers => self.check_transfers(ctx),
            AttemptStep::AwaitStopDeadline => self.await_stop_deadline(ctx),
            AttemptStep::Diagnose(failure) => self.diagnose(failure, ctx),
            AttemptStep::FreeDirectory(event) => self.free_directory(event, ctx),
            AttemptStep::LogEvent(event) => logging::event(&event),
            AttemptStep::Effect(effect) => self.carry_out_effect(effect, ctx),
        }
    }

    fn carry_out_effect(&mut self, effect: AttemptEffect, ctx: &mut Context<Self>) {
        match effect {
            AttemptEffect::Prepare => self.prepare_directories(ctx),
            AttemptEffect::Fetch => {
                self.transfer_timer.start(self.host.clock.now().ms, TransferPhase::Inputs);
                self.fetch_files(ctx);
            }
            AttemptEffect::Upload(indices) => {
                self.transfer_timer.start(self.host.clock.now().ms, TransferPhase::Results);
                self.upload_files(&indices, ctx);
            }
            AttemptEffect::CancelTransfer => {
                if let Some(transfer) = self.transfer.take() {
                    ctx.cancel_future(transfer);
                }
            }
            AttemptEffect::Launch => {
                self.transfer_timer.stop(self.host.clock.now().ms);
                self.launch(ctx);
            }
            AttemptEffect::EndProcess { grace_ms } => {
                self.host.send_to_keeper(KeeperRequest::End { key: self.key(), grace_ms });
            }
            AttemptEffect::Warn => {
                if let Some(warning) = self.subject.warning()
                    && let Some(signal) = signal_number(&warning.signal)
                {
                    let signal = if warning.shell_only { -signal } else { signal };
                    self.host.send_to_keeper(KeeperRequest::Signal { key: self.key(), signal });
                }
            }
            AttemptEffect::Coordinated => {
                if let AttemptName::Task(attempt) = self.name {
                    #[expect(clippy::disallowed_methods, reason = "one for each attempt")]
                    self.parent.progress.do_send(AttemptProgress::Coordinated(attempt));
                }
            }
            AttemptEffect::Finish { outcome, survivors } => self.finish(outcome, survivors, ctx),
        }
    }

    fn crash(&mut self, fault: &str, ctx: &mut Context<Self>) {
        tracing::error!(
            attempt = self.key(),
            fault,
            "an internal error occurred while running a task; the attempt is reported as lost"
        );
        self.host.send_to_keeper(KeeperRequest::End { key: self.key(), grace_ms: 0 });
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
            actor.transfer = None;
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

        let Some(at_ms) = self.steps.next_tick_ms() else { return };
        let wait_ms = at_ms.saturating_sub(self.host.clock.now().ms);
        self.tick = Some(ctx.run_later(Duration::from_millis(wait_ms), |actor, ctx| {
            actor.on_event(AttemptEvent::Tick, ctx)
        }));
    }
}

/// The outcome of an attempt whose job or task id cannot be a directory name.
pub fn invalid_id_outcome() -> AttemptOutcome {
    let reason = "the id of the job or task is not a valid directory name";
    AttemptOutcome::NotStarted(FailureInfo::server("ResourceDirectoryCreateFailed", reason).into())
}

impl Actor for AttemptActor {
    type Context = Context<Self>;

    fn start(self) -> Addr<Self> {
        let span = logging::span(&self.subject);
        crate::spans::start_actor(self, span)
    }

    fn started(&mut self, ctx: &mut Self::Context) {
        self.on_input(StepInput::Begin, ctx);
    }
}

impl Handler<AttemptInput> for AttemptActor {
    type Result = ();

    fn handle(&mut self, AttemptInput(event): AttemptInput, ctx: &mut Self::Context) {
        self.on_event(event, ctx);
    }
}

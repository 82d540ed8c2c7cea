//! The actor that runs one attempt: carries out the effects of [`AttemptMachine`] and feeds the
//! results back.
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
mod full_disk;
mod history;
mod implied_variables;
mod launching;
mod log_ends;
mod logging;
mod preparing;
mod reserve_resources;
mod shares;
mod slurm;
mod snapshot;
mod subordinate_ids;
mod system;
mod variables;
mod watch_idle_gpus;
mod watching;

pub use self::watch_idle_gpus::ConfirmIdle;
pub use super::keeper_keys::{AttemptName, key, parse_key};
use super::state_machine::{
    AttemptEffect, AttemptEffects, AttemptEvent, AttemptMachine, AttemptSettings,
};
use super::transfer_timer::{TransferPhase, TransferTimer};
use super::upload::{ReadPermissions, UploadContext};
pub use super::versions::SavedAttempt;
use super::{diagnose, upload};
use crate::attempt::assigned_attempt::AssignedAttempt;
use crate::azure_proxy::TaskProxy;
use crate::context::{HostContext, NodeContext, catch_panic};
use crate::disk::layout::{TaskLayout, safe_relative_path};
use crate::disk::runaway::WatchedTask;
use crate::machine::ResourceReservation;
use crate::machine::clock::HostTime;
use crate::node_files::usage_recorder::RecordingGuard;
use crate::system::TASK_USER_ID;
use crate::temporary::CountedProcess;
use crate::users::permissions::TreeOwnership;
use crate::users::{TaskUser, TaskUsers, pool_group_id};
use actix::dev::ToEnvelope;
use actix::{
    Actor, ActorFutureExt, Addr, AsyncContext, Context, Handler, Message, Recipient, SpawnHandle,
    WrapFuture,
};
use futures::FutureExt;
use lote_keeper::wire::{KeeperRequest, UnixCredentials};
use lote_types::model::azure_names::AzureRoute;
use lote_types::model::{
    Assignment, AttemptOutcome, AttemptRef, Container, ExtraProperties, FailureInfo, OutputFile,
    OutputTo, Producer, ResourceFile, ResourceSource, UserIdentity, WarnBefore, signal_number,
};
use lote_types::protocol::host::{AttemptRole, KillReason};
use lote_types::spec::StartTask;
use lote_types::spec::process::{FileSums, ProcessSettings};
use std::collections::VecDeque;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

#[doc(hidden)]
pub use crate::released_paths::attempt_actor::*;

/// The time limit for examining a failed attempt's files for the cause of the failure.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(10);

/// The task or start task that an attempt runs.
#[derive(Debug, Clone)]
pub enum AttemptSubject {
    Task(Arc<AssignedAttempt>),
    Start { task: Box<StartTask>, run: u32 },
}

impl AttemptSubject {
    /// The hashes that the task's files must have.
    fn file_sums(&self) -> Option<&FileSums> {
        let AttemptSubject::Task(work) = self else { return None };
        work.launch.spec.process.as_ref()?.sums.as_ref()
    }

    fn assignment(&self) -> Option<&Assignment> {
        let AttemptSubject::Task(work) = self else { return None };
        work.launch.spec.assignment.as_deref()
    }

    fn azure_route(&self) -> Option<&AzureRoute> {
        match self {
            AttemptSubject::Task(_) => self.assignment()?.azure_route.as_deref(),
            AttemptSubject::Start { task, .. } => task.azure_route.as_deref(),
        }
    }

    fn is_slurm_job(&self) -> bool {
        self.assignment().is_some_and(|assignment| assignment.is_of_slurm)
    }

    fn job_owner(&self) -> Option<&lote_types::model::Owner> {
        self.assignment()?.owner.as_ref()
    }

    fn identity(&self) -> &UserIdentity {
        match self {
            AttemptSubject::Task(work) => &work.launch.spec.user_identity,
            AttemptSubject::Start { task, .. } => &task.user_identity,
        }
    }
}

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
        }
    }
}

/// An input for the attempt's state machine.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct AttemptInput(pub AttemptEvent);

pub struct AttemptActor {
    state_machine: AttemptMachine,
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
    /// The machine resources reserved for the attempt, if it takes a slot.
    reservation: Option<Arc<ResourceReservation>>,
    /// The effects to carry out when the actor starts; empty for an adopted attempt.
    initial_effects: AttemptEffects,
    /// The reason for a failure, taken from the end of the attempt's output.
    failure_line: String,
    /// The setup step that failed, if the process exited during its setup.
    failed_step: Option<diagnose::SetupStep>,
    kill_reason: Option<KillReason>,
    transfer: Option<SpawnHandle>,
    tick: Option<SpawnHandle>,
    /// The mounts for the attempt's folder snapshot; set once the snapshot is unpacked.
    mounts: Option<Box<lote_keeper::mounts::NamespacePlan>>,
    /// Whether the snapshot's `uv.lock` contradicts its virtualenv.
    needs_uv_sync: bool,
    /// The proxy for Azure's host names, once the attempt has found it.
    azure_proxy: Option<TaskProxy>,
    /// The result of comparing the sent files with their hashes, once that is done.
    sent_files_verdict: Option<Result<(), String>>,
    /// The background future that sends new output lines to the submitter's folder.
    live_output: Option<SpawnHandle>,
    admission: checks_before_start::AdmissionState,
    idling: Option<Box<watch_idle_gpus::IdleMonitor>>,
    /// Whether the keeper has been asked to start the attempt's process.
    has_launched: bool,
    /// Set while the attempt's usage is sampled.
    recording: Option<RecordingGuard>,
    /// Set while the process runs on a temporary worker.
    counted_process: Option<CountedProcess>,
    /// Set while the process runs, and so could fill the disk.
    watched: Option<Arc<WatchedTask>>,
    /// Set once the attempt has begun to transfer files.
    transfers: Option<Arc<cluster_files::AttemptTransfers>>,
    transfer_timer: TransferTimer,
    /// Whether the worker has taken over the files that the process made under subordinate ids.
    has_reclaimed_files: bool,
    /// Whether the task cannot enter its implied `HOME`. It is set while the directories are made.
    lacks_home: Arc<OnceLock<bool>>,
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
        let (state_machine, initial_effects) =
            AttemptMachine::start(attempt_settings(&host, &subject), started.ms);
        let mut actor = AttemptActor::build(
            host,
            node,
            subject,
            started,
            parent,
            state_machine,
            initial_effects,
        )?;
        actor.reserve_resources(|state_machine, holder, launch| {
            Some(state_machine.reserve(holder, &launch.grant.resources))
        });
        actor.plan_admission();
        Some(actor)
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
        let state_machine = AttemptMachine::adopt(
            attempt_settings(&host, &subject),
            started.ms,
            host.clock.now().ms,
        );
        let mut actor = AttemptActor::build(
            host,
            node,
            subject,
            started,
            parent,
            state_machine,
            AttemptEffects::new(),
        )?;
        actor.reserve_resources(|state_machine, holder, launch| {
            state_machine.restore_reservation(holder, &launch.spec.environment)
        });
        actor.adopt_epilog();
        Some(actor)
    }

    fn build(
        host: Arc<HostContext>,
        node: Arc<NodeContext>,
        subject: AttemptSubject,
        started: HostTime,
        parent: AttemptRecipients,
        state_machine: AttemptMachine,
        initial_effects: AttemptEffects,
    ) -> Option<AttemptActor> {
        let (name, directories) = match &subject {
            AttemptSubject::Task(work) => {
                let directories =
                    node.layout.task(&work.job.job_id, work.launch.spec.id.as_str())?;
                (AttemptName::Task(work.launch.attempt), directories)
            }
            AttemptSubject::Start { run, .. } => (AttemptName::Start(*run), node.layout.startup()),
        };

        // A task's coordination command and its own command run as the same user.
        let task_owner = match &subject {
            AttemptSubject::Task(work) => Some(work.owner()),
            AttemptSubject::Start { .. } => None,
        };
        let mut user = host.task_users.in_job(
            host.serves_root,
            (subject.identity(), subject.job_owner()),
            &node.grant,
            task_owner,
        );
        if let Ok(Some(user)) = &mut user {
            host.account_groups.apply(user, &node.grant);
        }

        let transfer = None;
        let tick = None;
        let mut actor = AttemptActor {
            state_machine,
            host,
            node,
            subject,
            name,
            started,
            directories,
            user,
            parent,
            reservation: None,
            initial_effects,
            failure_line: String::new(),
            failed_step: None,
            kill_reason: None,
            transfer,
            tick,
            mounts: None,
            needs_uv_sync: false,
            azure_proxy: None,
            sent_files_verdict: None,
            live_output: None,
            admission: checks_before_start::AdmissionState::default(),
            idling: None,
            has_launched: false,
            recording: None,
            counted_process: None,
            watched: None,
            transfers: None,
            transfer_timer: TransferTimer::default(),
            has_reclaimed_files: false,
            lacks_home: Arc::default(),
            is_done: false,
        };
        actor.choose_system_user();
        Some(actor)
    }

    fn key(&self) -> String {
        key(self.node.grant.node, self.name)
    }

    fn resource_files(&self) -> &[ResourceFile] {
        match &self.subject {
            AttemptSubject::Task(work) => &work.launch.spec.resource_files,
            AttemptSubject::Start { task, .. } => &task.resource_files,
        }
    }

    /// Passes an input to the state machine. After a failure it first examines the attempt's files,
    /// on another thread, because opening a task's file may block.
    fn on_input(&mut self, input: AttemptEvent, ctx: &mut Context<Self>) {
        if let AttemptEvent::Kill(reason) = input {
            self.kill_reason = Some(reason);
        }

        if input == AttemptEvent::Fetched(Ok(())) {
            if let Some(sums) = self.subject.file_sums()
                && self.sent_files_verdict.is_none()
            {
                return self.verify_sent_files(sums.clone(), ctx);
            }
            if let Some(mounted) = self.mounted()
                && self.mounts.is_none()
            {
                return self.prepare_mounts(mounted.clone(), ctx);
            }
            if let Some(route) = self.azure_route()
                && self.azure_proxy.is_none()
            {
                return self.prepare_azure_proxy(route.clone(), ctx);
            }
        }

        if matches!(input, AttemptEvent::Process(_))
            && self.reclaims_files_at_end()
            && !std::mem::replace(&mut self.has_reclaimed_files, true)
        {
            return self.reclaim_files_before(input, ctx);
        }

        if matches!(input, AttemptEvent::Process(_))
            && let Some(task) = self.watched.take()
            && let Some(verdict) = task.verdict.get()
        {
            self.failure_line.clone_from(verdict);
            return self.step(input, ctx);
        }

        if !diagnose::needs_diagnosis(&input) {
            let input = self.detect_container_failure(input, "");
            return self.step(input, ctx);
        }

        let sources = diagnose::DiagnosisSources {
            node_root: self.node.layout.root.clone(),
            directories: self.directories.clone(),
            stage: self.stage().0,
            reserved_disk_bytes: self.host.reserved_disk_bytes,
            output: self.written_output().map(|to| (to, self.user.clone().ok().flatten())),
        };

        let diagnosis = crate::spans::spawn_blocking(move || diagnose::examine(&sources));
        let diagnosis = tokio::time::timeout(DIAGNOSIS_TIMEOUT, diagnosis);
        ctx.spawn(diagnosis.into_actor(self).map(move |result, actor, ctx| {
            if actor.is_done {
                return;
            }

            let findings = result.ok().and_then(Result::ok).unwrap_or_default();
            let input = actor.detect_container_failure(input, findings.stderr_tail());
            let (input, failure_line) = findings.apply_to(input);
            (actor.failure_line, actor.failed_step) = (failure_line, findings.failed_step);
            let input = actor.detect_launch_failure(input);
            if !matches!(input, AttemptEvent::NoRoom { .. }) {
                return actor.step(input, ctx);
            }

            // The task will rerun elsewhere or later, so delete its files here to free disk space
            // for other tasks.
            let cleared = actor.free_directory();
            ctx.spawn(cleared.into_actor(actor).map(|_, actor, ctx| actor.step(input, ctx)));
        }));
    }

    /// Passes one input to the state machine and carries out the resulting effects.
    fn step(&mut self, input: AttemptEvent, ctx: &mut Context<Self>) {
        logging::event(&input);
        let now_ms = self.host.clock.now().ms;
        if matches!(input, AttemptEvent::Fetched(_) | AttemptEvent::Uploaded(_)) {
            self.transfer_timer.stop(now_ms);
        }

        let stepped = catch_panic(|| {
            let effects = self.state_machine.on(now_ms, input);
            self.execute_effects(effects, ctx);
        });
        if let Err(fault) = stepped {
            self.crash(&fault, ctx);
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

    fn execute_effects(&mut self, effects: AttemptEffects, ctx: &mut Context<Self>) {
        let mut queue: VecDeque<AttemptEffect> = effects.into_iter().collect();
        while let Some(effect) = queue.pop_front() {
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
                    tracing::debug!("starting a task's process");
                    self.watch_disk(ctx);
                    self.launch(ctx);
                }
                AttemptEffect::EndProcess { grace_ms } => {
                    self.host.send_to_keeper(KeeperRequest::End { key: self.key(), grace_ms });
                }
                AttemptEffect::Warn => {
                    if let Some(warning) = self.warning()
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
                AttemptEffect::Finish { outcome, survivors } => {
                    self.finish(outcome, survivors, ctx)
                }
            }
        }

        self.schedule_tick(ctx);
    }

    fn upload_files(&mut self, indices: &[usize], ctx: &mut Context<Self>) {
        let store = self.store();
        let files = self.output_files(indices);
        let names_variables = files.iter().any(|file| file.pattern.contains('$'));
        let context = UploadContext {
            node_root: self.node.layout.root.clone(),
            directories: self.directories.clone(),
            environment: if names_variables { self.environment() } else { Default::default() },
            producer: self.producer(),
            reader: self.reader(),
            folder: self
                .process()
                .and_then(|process| process.folder.clone())
                .map(|folder| self.written_path(folder).into()),
            groups: self.supplementary_groups(),
        };

        let retries = self.upload_retries();
        let rules = self.subject.store_rules().clone();
        let paths = self.subject.stamped_inputs().map(|inputs| inputs.paths);
        let check_mount = self.mount_check();
        let has_project = self.has_project();
        let work = async move {
            if has_project
                && let Err(failure) = upload::project_links::check(&files, &context).await
            {
                return Ok(Some(failure));
            }

            let files: Vec<&OutputFile> = files.iter().collect();
            let failure =
                upload::upload_by_rules(&store, &files, &context, &rules, paths, retries).await;
            let mounted = crate::spans::spawn_blocking(check_mount).await;
            Ok(failure.or(mounted.map_err(|join_error| join_error.to_string())?.err()))
        };
        self.transfer = Some(self.spawn_step(work, AttemptEvent::Uploaded, ctx));
    }

    fn role(&self) -> AttemptRole {
        match &self.subject {
            AttemptSubject::Task(work) => work.launch.part,
            AttemptSubject::Start { .. } => AttemptRole::Whole,
        }
    }

    /// The user's files to which the attempt's output is redirected, if any.
    fn output_to(&self) -> Option<OutputTo> {
        let output = match &self.subject {
            AttemptSubject::Task(work)
                if !matches!(work.launch.part, AttemptRole::Coordination { .. }) =>
            {
                work.launch.spec.output_to()
            }
            _ => None,
        };
        output.map(|output| output.on(&self.host.name))
    }

    /// The task's process settings (folder, script, limits), if it has any.
    fn process(&self) -> Option<&ProcessSettings> {
        match &self.subject {
            AttemptSubject::Task(work) => work.launch.spec.process.as_deref(),
            AttemptSubject::Start { .. } => None,
        }
    }

    fn outlives_lease(&self) -> bool {
        matches!(&self.subject, AttemptSubject::Task(work) if work.launch.spec.outlives_lease())
    }

    fn upload_retries(&self) -> crate::transfer::Retries {
        let patience =
            if self.outlives_lease() { Duration::MAX } else { self.host.retries.patience };
        crate::transfer::Retries { patience, ..self.host.retries }
    }

    fn warning(&self) -> Option<WarnBefore> {
        match &self.subject {
            AttemptSubject::Task(work) => warning_signal(work),
            AttemptSubject::Start { .. } => None,
        }
    }

    fn container(&self) -> Option<&Container> {
        match &self.subject {
            AttemptSubject::Task(work) => work.launch.spec.container.as_deref(),
            AttemptSubject::Start { task, .. } => task.container.as_deref(),
        }
    }

    fn is_in_container(&self) -> bool {
        self.container().is_some()
    }

    /// The credentials of the attempt's process; `None` if it runs as the worker's user. A
    /// container runtime always runs as the worker's user, and the image decides the user of the
    /// command.
    fn credentials(&self) -> Option<UnixCredentials> {
        let user = self.user.as_ref().ok()?.as_ref()?;
        (!self.is_in_container()).then_some(user.credentials)
    }

    /// The owner of the attempt's directory; `None` if it is the worker's user.
    fn owner(&self) -> Option<TreeOwnership> {
        // A job's tasks must be able to read the files that its preparation task wrote.
        let is_shared_with_job =
            !matches!(&self.subject, AttemptSubject::Task(work) if !work.is_chore());
        match self.credentials() {
            Some(credentials) => Some(TreeOwnership::of_process(
                credentials,
                is_shared_with_job.then(|| self.job_group()),
            )),
            None if self.host.task_users == TaskUsers::Worker => None,
            None => Some(TreeOwnership::of_container(self.job_group())),
        }
    }

    /// Returns the job's Unix group ([`TaskUsers::group_of_job`]). A start task gets the pool's
    /// group, because all jobs use the start task's files.
    fn job_group(&self) -> u32 {
        if let Some(system) = &self.node.system
            && let Some(credentials) = system.credentials(TASK_USER_ID)
        {
            return credentials.group;
        }

        match &self.subject {
            AttemptSubject::Task(_) => {
                self.host.task_users.group_of_job(self.subject.job_owner(), &self.node.grant)
            }
            AttemptSubject::Start { .. } => pool_group_id(&self.node.grant),
        }
    }

    /// The folder and group for the job owner's private packages. `None` if there are no such
    /// packages or access cannot be restricted.
    fn private_packages(&self) -> Option<(PathBuf, u32)> {
        let is_private = |file: &&ResourceFile| {
            matches!(file.source, ResourceSource::Package { .. }) && !file.file_path.is_empty()
        };
        let folder = safe_relative_path(&self.resource_files().iter().find(is_private)?.file_path)?;
        (self.host.task_users != TaskUsers::Worker)
            .then(|| (self.node.layout.root.join(folder), self.job_group()))
    }

    fn reader(&self) -> ReadPermissions {
        match self.credentials() {
            _ if self.system().is_some() => ReadPermissions::System,
            Some(credentials) => ReadPermissions::Task(credentials),
            None if self.host.task_users == TaskUsers::Worker => ReadPermissions::Worker,
            None => ReadPermissions::Container,
        }
    }

    fn producer(&self) -> Option<Producer> {
        match self.name {
            AttemptName::Task(attempt) => Some(Producer { node: self.node.grant.node, attempt }),
            AttemptName::Start(_) => None,
        }
    }

    fn output_files(&self, indices: &[usize]) -> Vec<OutputFile> {
        let AttemptSubject::Task(work) = &self.subject else { return Vec::new() };
        indices
            .iter()
            .filter_map(|index| work.launch.spec.output_files.get(*index))
            .cloned()
            .collect()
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
                Ok(Ok(value)) => actor.on_input(input(value), ctx),
                Ok(Err(fault)) => actor.crash(&fault, ctx),
                Err(_) => actor.crash("a file transfer panicked", ctx),
            }
        }))
    }

    fn schedule_tick(&mut self, ctx: &mut Context<Self>) {
        if let Some(tick) = self.tick.take() {
            ctx.cancel_future(tick);
        }

        let Some(at_ms) = self.state_machine.next_tick_ms() else { return };
        let wait_ms = at_ms.saturating_sub(self.host.clock.now().ms);
        self.tick = Some(ctx.run_later(Duration::from_millis(wait_ms), |actor, ctx| {
            actor.step(AttemptEvent::Tick, ctx)
        }));
    }
}

fn attempt_settings(host: &HostContext, subject: &AttemptSubject) -> AttemptSettings {
    match subject {
        AttemptSubject::Task(work) => AttemptSettings {
            has_resource_files: !work.launch.spec.resource_files.is_empty()
                || subject.assignment().is_some_and(|task| task.mounted.is_some())
                || subject.file_sums().is_some()
                || subject.records_inputs()
                || subject.azure_route().is_some(),
            uploads: work.launch.spec.output_files.iter().map(|file| file.condition).collect(),
            wall_clock_ms: work.launch.wall_clock_ms,
            last_try: work.launch.last_try,
            has_more_memory_to_come: work.launch.grant.has_more_to_come,
            grace_ms: if subject.is_slurm_job() { host.slurm_grace_ms } else { host.grace_ms },
            warn_before_ms: warning_signal(work).map(|warning| u64::from(warning.seconds) * 1_000),
            warns_of_requeue: work
                .launch
                .spec
                .process
                .as_ref()
                .is_some_and(|process| process.warns_of_requeue),
            outlives_lease: work.launch.spec.outlives_lease(),
            is_subtask: matches!(work.launch.part, AttemptRole::Coordination { .. }),
        },
        AttemptSubject::Start { task, .. } => AttemptSettings {
            has_resource_files: !task.resource_files.is_empty() || subject.azure_route().is_some(),
            uploads: Vec::new(),
            wall_clock_ms: None,
            last_try: true,
            has_more_memory_to_come: false,
            grace_ms: host.grace_ms,
            warn_before_ms: None,
            warns_of_requeue: false,
            outlives_lease: false,
            is_subtask: false,
        },
    }
}

/// Returns the warning signal to send before the task's time limit, if configured. Coordination
/// commands get none.
fn warning_signal(work: &AssignedAttempt) -> Option<WarnBefore> {
    let is_own_command = !matches!(work.launch.part, AttemptRole::Coordination { .. });
    WarnBefore::of(&work.launch.spec.others).filter(|_| is_own_command)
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
        let initial_effects = std::mem::take(&mut self.initial_effects);
        if let Some(outcome) = self.outcome_without_gpus() {
            return self.finish(outcome, 0, ctx);
        }

        if initial_effects.is_empty() {
            // Resume polling: an adopted attempt may have written its marker file before the worker
            // restarted.
            self.watch_marker(ctx);
            self.watch_container(ctx);
            self.watch_terminal();
            self.watch_idleness(ctx);
            self.watch_disk(ctx);
            self.record_usage(ctx);
            self.follow_output(ctx);
        } else if let AttemptSubject::Task(work) = &self.subject
            && let Some(&Assignment { restarts, cause: Some(cause), .. }) =
                work.launch.spec.assignment.as_deref()
        {
            tracing::info!(
                job = %work.job.job_id,
                task = %work.launch.spec.id,
                restarts,
                "a task will be restarted because {cause}"
            );
        }

        match self.subject.identity() {
            UserIdentity::Person(person)
                if !person.is_root() && self.user.is_ok() && !initial_effects.is_empty() =>
            {
                let host = Arc::clone(&self.host);
                let person = person.clone();
                let lookup = async move { host.people.resolve(&person).await };
                ctx.spawn(lookup.into_actor(self).map(move |lookup, actor, ctx| {
                    actor.user = lookup.and_then(|person| {
                        let identity =
                            (&UserIdentity::Person(Box::new(person)), actor.subject.job_owner());
                        actor.host.task_users.in_job(
                            actor.host.serves_root,
                            identity,
                            &actor.node.grant,
                            None,
                        )
                    });
                    actor.begin(initial_effects, ctx);
                }));
            }
            _ => self.begin(initial_effects, ctx),
        }
    }
}

impl Handler<AttemptInput> for AttemptActor {
    type Result = ();

    fn handle(&mut self, AttemptInput(input): AttemptInput, ctx: &mut Self::Context) {
        if !self.is_done {
            self.on_input(input, ctx);
        }
    }
}

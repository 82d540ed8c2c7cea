//! The actor that runs one node: carries out the effects of [`NodeMachine`], and is the parent of
//! the node's attempts.
//!
//! Every step runs under `catch_unwind`. After a panic the host drops all its actors and rebuilds
//! them from the disk and the keeper. Running task processes are not affected.

mod admin_start_task;
mod disk_fault;
mod exit_report;
mod full_disk;
mod output;
mod preparing;
mod unstored_results;

pub use exit_report::NodeExit;

pub(crate) use self::disk_fault::DiskChanged;
pub(crate) use self::output::HasStoredOutput;

use super::journal::NodeJournal;
use super::retention::DirectoryName;
use super::root_runs::RootRun;
use super::state_machine::{NodeEffect, NodeMachine};
use super::system;
use crate::attempt::actor::{
    AttemptActor, AttemptDone, AttemptInput, AttemptName, AttemptPlan, AttemptProgress,
    AttemptRecipients, AttemptSubject, ConfirmIdle, SlotsOffered, invalid_id_outcome, key,
    prepare_in_advance,
};
use crate::attempt::assigned_attempt::AssignedAttempt;
use crate::attempt::mounts;
use crate::attempt::packages::eviction::PackagesInUse;
use crate::attempt::packages::replaced;
use crate::attempt::state_machine::{AttemptEvent, ProcessEnd};
use crate::context::{HostContext, NodeContext, catch_panic, signal};
use crate::disk::layout::{NodeLayout, removed_directory, set_aside, task_path};
use crate::machine::clock::HostTime;
use crate::machine::podman;
use crate::node_files::cluster_files::TaskRecords;
use crate::node_files::node_log::NodeLog;
use crate::node_files::{Packs, ServedNodes, kept_logs, task_history};
use crate::system::SystemContainer;
use actix::{
    Actor, ActorContext, ActorFutureExt, Addr, AsyncContext, Context, Handler, Message,
    SpawnHandle, WrapFuture,
};
use lote_keeper::protocol::wire::KeeperRequest;
use lote_keeper::remove_tree::remove_tree;
use lote_types::model::{
    AttemptOutcome, AttemptRef, ExtraProperties, NodeKey, Usage, WAITED_FOR_STORAGE_PROPERTY,
};
use lote_types::protocol::host::{KillReason, LeaderMessage, NodeGrant};
use smol_str::SmolStr;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_util::task::TaskTracker;

/// The maximum number of tries to remove a node's directory; a process may still be writing to it.
const WIPE_TRIES_MAX: u32 = 25;
/// The interval between checks of the free disk space (`files-and-storage.md` §11).
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(15);
const WIPE_PAUSE: Duration = Duration::from_millis(200);
/// The longest interval between two timer ticks, even on an idle node.
const TICK_MAX_MS: u64 = 60_000;

/// A message from the host to a node.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub enum ToNode {
    Leader(LeaderMessage),
    Acknowledged(Vec<AttemptRef>),
    Session {
        keep: Arc<BTreeSet<AttemptRef>>,
        restarted: bool,
    },
    Process {
        name: AttemptName,
        end: ProcessEnd,
    },
    HostStopping {
        grace_ms: u64,
    },
    /// The machine shuts down.
    ShutDown,
    /// The keeper has died, and its successor has killed the attempts' processes.
    KeeperLost,
    /// The resources that the processes of an ended attempt used.
    Used {
        attempt: AttemptRef,
        usage: Usage,
        peak_mib: u32,
    },
    /// Additional properties of an attempt's result, as raw JSON.
    Result {
        attempt: AttemptRef,
        members: ExtraProperties,
    },
}

/// Asks for the attempts that the node holds, which the host lists in its `Hello` message to the
/// leader.
#[derive(Debug, Message)]
#[rtype(result = "Vec<AttemptRef>")]
pub struct Inventory;

/// Asks whether the node is idle: no attempt is running and no report awaits acknowledgement.
#[derive(Debug, Message)]
#[rtype(result = "bool")]
pub struct IsQuiet;

/// An attempt from before a restart of the worker, recovered from the keeper.
#[derive(Debug)]
pub struct Adopted {
    pub subject: AttemptSubject,
    pub started: HostTime,
    /// How the process ended, if it has.
    pub end: Option<ProcessEnd>,
    /// When it ended, on the boot clock.
    pub ended_ms: Option<u64>,
}

pub struct NodeActor {
    machine: NodeMachine,
    host: Arc<HostContext>,
    context: Arc<NodeContext>,
    journal: Option<NodeJournal>,
    attempts: BTreeMap<AttemptRef, Addr<AttemptActor>>,
    packages: PackagesInUse,
    disk: full_disk::DiskChecks,
    output: output::OutputState,
    /// The writes that wait for the end of a disk fault. No task starts until then, so they are
    /// bounded by the node's directories.
    postponed_writes: Vec<NodeEffect>,
    start_task_actor: Option<(u32, Addr<AttemptActor>)>,
    /// Set while the start task runs as the machine's root.
    root_run: Option<RootRun<'static>>,
    exit: exit_report::ExitReport,
    roots: ServedNodes,
    packs: Arc<Packs>,
    /// The work on the node's directories and system that runs in the background.
    background: TaskTracker,
    preparation: Option<SpawnHandle>,
    /// The leader's last grant, whose start task runs if the node restarts by itself.
    latest_grant: NodeGrant,
    log: NodeLog,
    initial_effects: Vec<NodeEffect>,
    adopted: Vec<Adopted>,
    tick: Option<(u64, SpawnHandle)>,
    /// The grace period that a stopping worker has set for all attempts.
    stop_grace_ms: Option<u64>,
}

impl NodeActor {
    /// Creates the actor. `machine_and_effects` is the node's state machine and its initial
    /// effects.
    pub fn new(
        host: Arc<HostContext>,
        machine_and_effects: (NodeMachine, Vec<NodeEffect>),
        journal: Option<NodeJournal>,
        adopted: Vec<Adopted>,
        signals: mpsc::UnboundedSender<NodeExit>,
        roots: ServedNodes,
    ) -> NodeActor {
        let (mut machine, initial_effects) = machine_and_effects;
        if !host.hooks.has_task_hooks() {
            machine.enable_early_preparation();
        }

        let grant = machine.grant_of().clone();
        let directory = host.node_directory(&grant.node_id);
        let layout = NodeLayout::new(directory.join("root"));
        // `prepare` reports an unreadable record before any task starts.
        let system = SystemContainer::load(&directory).unwrap_or_default();
        let exit = exit_report::ExitReport::new(grant.node, signals);

        NodeActor {
            machine,
            stop_grace_ms: None,
            host,
            packs: Arc::new(Packs::new(layout.root.clone())),
            background: TaskTracker::new(),
            preparation: None,
            latest_grant: grant.clone(),
            context: Arc::new(NodeContext { grant, layout, system }),
            journal,
            attempts: BTreeMap::new(),
            packages: PackagesInUse::default(),
            disk: full_disk::DiskChecks::default(),
            output: output::OutputState::default(),
            postponed_writes: Vec::new(),
            start_task_actor: None,
            root_run: None,
            exit,
            roots,
            log: NodeLog::default(),
            initial_effects,
            adopted,
            tick: None,
        }
    }

    fn node(&self) -> NodeKey {
        self.context.grant.node
    }

    fn step(
        &mut self,
        ctx: &mut Context<Self>,
        step: impl FnOnce(&mut NodeMachine, HostTime) -> Vec<NodeEffect>,
    ) {
        let now = self.host.clock.now();
        let result = catch_panic(|| {
            let effects = step(&mut self.machine, now);
            self.apply_effects(effects, ctx);
        });
        if let Err(fault) = result {
            self.crash(fault, ctx);
        }
    }

    fn crash(&mut self, fault: String, ctx: &mut Context<Self>) {
        self.exit.report_crash(fault);
        ctx.stop();
    }

    fn apply_effects(&mut self, effects: Vec<NodeEffect>, ctx: &mut Context<Self>) {
        let mut queue: VecDeque<NodeEffect> = effects.into();
        while let Some(effect) = queue.pop_front() {
            match effect {
                NodeEffect::Remember(_)
                | NodeEffect::RemoveDirectories(_)
                | NodeEffect::Pack { .. }
                    if self.machine.has_disk_fault() =>
                {
                    self.postponed_writes.push(effect)
                }
                NodeEffect::Tell(message) => {
                    self.log.record_message(self.host.clock.now().time, &message);
                    self.host.outgoing.push(message);
                }
                NodeEffect::Prepare(tasks) => self.prepare_tasks(tasks, ctx),
                NodeEffect::Start(work) => self.start_task(work, ctx),
                NodeEffect::RunStartTask { run } => self.run_start_task(run, ctx),
                NodeEffect::EndStartTask { grace_ms } => self
                    .end_start_task(grace_ms.or(self.stop_grace_ms).unwrap_or(self.host.grace_ms)),
                NodeEffect::Regrant(grant) => {
                    self.forget_system_process();
                    self.latest_grant = NodeGrant::clone(&grant);
                    self.set_grant(*grant);
                }
                NodeEffect::Kill { attempt, reason } => {
                    self.send_to_attempt(attempt, AttemptEvent::Kill(reason))
                }
                NodeEffect::ConfirmIdle { attempt, question } => {
                    if let Some(actor) = self.attempts.get(&attempt) {
                        signal(actor, ConfirmIdle(question));
                    }
                }
                NodeEffect::LastTry { attempt, last_try } => {
                    self.send_to_attempt(attempt, AttemptEvent::LastTry(last_try))
                }
                NodeEffect::WallClock { attempt, wall_clock_ms } => {
                    self.send_to_attempt(attempt, AttemptEvent::WallClock { wall_clock_ms });
                }
                NodeEffect::HostStopping { attempt } => {
                    let stopping =
                        self.stop_grace_ms.map(|grace_ms| AttemptEvent::HostStopping { grace_ms });
                    self.send_to_attempt(attempt, stopping.unwrap_or(AttemptEvent::ShutDown));
                }
                NodeEffect::Forget(attempts) => {
                    for attempt in attempts {
                        self.forget(AttemptName::Task(attempt));
                    }
                }
                NodeEffect::Remember(notes) => {
                    if let Some(journal) = &mut self.journal
                        && let Err(error) = journal.append(notes)
                    {
                        tracing::warn!(
                            node = %self.context.grant.node_id,
                            %error,
                            "could not write the journal of a node"
                        );
                    }
                }
                NodeEffect::MakeDirectories => self.prepare(ctx),
                NodeEffect::RemoveDirectories(directory_names) => {
                    self.output.last_removal = Some(self.remove_directories(directory_names))
                }
                NodeEffect::Pack { jobs, of_slurm } => {
                    for job in &jobs {
                        self.host.reclaimer.tasks.on_job_ended(&self.context.layout.root, job);
                    }
                    self.pack(jobs, of_slurm);
                }
                NodeEffect::Wipe => self.store_output_and_wipe(ctx),
                NodeEffect::Gone => {
                    self.exit.report_gone();
                    ctx.stop();
                }
            }
        }

        self.schedule_tick(ctx);
    }

    fn send_to_attempt(&self, attempt: AttemptRef, input: AttemptEvent) {
        if let Some(actor) = self.attempts.get(&attempt) {
            signal(actor, AttemptInput(input));
        }
    }

    /// Tells the keeper that it may discard this attempt's exit record.
    fn forget(&self, name: AttemptName) {
        self.host.send_to_keeper(KeeperRequest::Acknowledge { key: key(self.node(), name) });
    }

    fn plan(&self, subject: AttemptSubject) -> Option<AttemptPlan> {
        AttemptPlan::new(Arc::clone(&self.host), Arc::clone(&self.context), subject)
    }

    fn prepare_tasks(&mut self, mut tasks: Vec<Arc<AssignedAttempt>>, ctx: &mut Context<Self>) {
        // A pending health check comes before anything else that is done for a task.
        if self.host.hooks.delays_tasks() {
            tasks.clear();
        }

        let plans = tasks.into_iter().filter_map(|work| self.plan(AttemptSubject::Task(work)));
        let preparing = prepare_in_advance(Arc::clone(&self.host), plans.collect());
        ctx.spawn(preparing.into_actor(self).map(|prepared, actor, ctx| {
            actor.step(ctx, |machine, now| machine.on_tasks_prepared(now, &prepared));
        }));
    }

    fn start_task(&mut self, work: Arc<AssignedAttempt>, ctx: &mut Context<Self>) {
        self.packs.stop(&work.job.job_id);
        let start_task = self.context.grant.start_task.as_ref();
        let work = replaced::redirect(&self.context.layout.root, start_task, work);

        let attempt = work.launch.attempt;
        self.packages.add(attempt, &work.launch.spec.resource_files);
        let now = self.host.clock.now();
        self.log.record_start(
            now.time,
            attempt,
            &work.job.job_id,
            &work.launch.spec.id.to_string(),
        );

        match self.plan(AttemptSubject::Task(work)) {
            Some(plan) => {
                let preparation = self.machine.preparation_of(attempt);
                let actor = AttemptActor::new(plan, preparation, now, recipients(ctx));
                if actor.defers_start() {
                    self.machine.defer_start(attempt);
                }
                self.attempts.insert(attempt, actor.start());
            }
            None => {
                let name = AttemptName::Task(attempt);
                let outcome = invalid_id_outcome();
                ctx.notify(AttemptDone {
                    result: None,
                    name,
                    outcome,
                    survivors: 0,
                    said: Some(String::new()),
                    unstored_results: None,
                });
            }
        }
    }

    fn run_start_task(&mut self, run: u32, ctx: &mut Context<Self>) {
        let Some(task) = self.context.grant.start_task.clone() else { return };
        self.begin_root_run();

        let Some(plan) = self.plan(AttemptSubject::Start { task: Box::new(task), run }) else {
            return;
        };
        let actor = AttemptActor::new(plan, None, self.host.clock.now(), recipients(ctx));
        self.start_task_actor = Some((run, actor.start()));
    }

    /// Ends the running start task, and any background processes that an earlier run of it left.
    fn end_start_task(&mut self, grace_ms: u64) {
        if let Some((_, actor)) = &self.start_task_actor {
            signal(actor, AttemptInput(AttemptEvent::Kill(KillReason::Requeued)));
        }
        if let Some(run) = self.machine.start_run() {
            let key = key(self.node(), AttemptName::Start(run));
            self.host.send_to_keeper(KeeperRequest::End { key, grace_ms });
        }
    }

    fn adopt(&mut self, adopted: Vec<Adopted>, ctx: &mut Context<Self>) {
        for Adopted { subject, started, end, ended_ms } in adopted {
            let Some(plan) = self.plan(subject.clone()) else { continue };
            let actor = AttemptActor::adopt(plan, started, recipients(ctx), end.as_ref()).start();
            if let Some(end) = end {
                signal(&actor, AttemptInput(AttemptEvent::Process(end)));
            }

            match subject {
                AttemptSubject::Task(work) => {
                    self.machine.on_adopted(&work, started);
                    if let Some(ended_ms) = ended_ms {
                        self.machine.on_unseen_end(work.launch.attempt, ended_ms);
                    }
                    self.packages.add(work.launch.attempt, &work.launch.spec.resource_files);
                    self.attempts.insert(work.launch.attempt, actor);
                }
                AttemptSubject::Start { run, .. } => self.start_task_actor = Some((run, actor)),
            }
        }
    }

    /// Removes task directories in the background. They are moved aside first, because a task of
    /// the same name may start at once. Anything that cannot be removed stays until the node is
    /// wiped.
    fn remove_directories(&self, directory_names: Vec<DirectoryName>) -> JoinHandle<()> {
        let root = &self.context.layout.root;
        let aside = removed_directory(root);
        let tasks =
            directory_names.iter().filter_map(|name| task_path(&name.job_id, &name.task_id));
        for task in tasks.clone() {
            let records = TaskRecords { node_root: root.clone(), task_path: task.into() };
            self.host.reclaimer.tasks.forget(&records);
        }

        let directories: Vec<(Option<PathBuf>, String)> =
            tasks.map(|task| (set_aside(&root.join(&task), &aside), task)).collect();
        let histories: Vec<PathBuf> = directories
            .iter()
            .map(|(_, task)| task_history::folder(root, Path::new(task)))
            .filter(|folder| folder.exists())
            .filter_map(|folder| set_aside(&folder, &aside))
            .collect();

        let packs = Arc::clone(&self.packs);
        let kept_logs_dir = self.host.kept_logs.clone();
        let node = self.context.grant.node_id.clone();
        self.background.spawn_blocking(crate::spans::in_current(move || {
            for history in histories {
                if let Err(error) = remove_tree(&history) {
                    tracing::warn!(
                        directory = %history.display(),
                        %error,
                        "could not remove a task's history; it stays until the node is removed"
                    );
                }
            }

            for (directory, task) in directories {
                if let Err(error) = packs.erase(&task) {
                    tracing::warn!(
                        node,
                        task,
                        %error,
                        "could not delete a task's archived files; \
                         they stay until the node is removed"
                    );
                }

                let Some(directory) = directory else { continue };
                if let Some(folder) = &kept_logs_dir {
                    kept_logs::keep(&directory, Path::new(&task), &node, folder);
                }
                if let Err(error) = podman::remove_task_files(&directory) {
                    tracing::warn!(
                        directory = %directory.display(),
                        %error,
                        "could not remove a task's directory; it stays until the node is removed"
                    );
                }
            }
        }))
    }

    fn pack(&self, jobs: Vec<SmolStr>, of_slurm: Vec<SmolStr>) {
        // Do not archive (pack) task directories on a temporary cluster, because the logs are later
        // copied out of them.
        if self.host.kept_logs.is_some() {
            return;
        }

        self.packs.begin(&jobs);
        let packs = Arc::clone(&self.packs);
        let node = self.context.grant.node_id.clone();
        crate::spans::spawn_blocking(move || {
            for job in jobs {
                if let Err(error) = packs.pack(&job, of_slurm.contains(&job)) {
                    tracing::warn!(
                        node,
                        %job,
                        %error,
                        "could not archive a job's task directories; the remaining directories are \
                         left as they are"
                    );
                }
            }
            if let Err(error) = packs.pack_small_jobs() {
                tracing::warn!(
                    node,
                    %error,
                    "could not archive the directories of small jobs; the remaining directories \
                     are left as they are"
                );
            }
        });
    }

    fn wipe(&mut self, ctx: &mut Context<Self>) {
        if let Some(preparation) = self.preparation.take() {
            ctx.cancel_future(preparation);
        }
        self.packs.stop_all();
        self.host.reclaimer.tasks.forget_node(&self.context.layout.root);
        self.roots.remove(self.node());
        self.journal = None;
        self.postponed_writes.clear();

        let directory = self.host.node_directory(&self.context.grant.node_id);
        let kept_logs_dir = self.host.kept_logs.clone();
        let context = Arc::clone(&self.context);
        let background = self.background.clone();
        let work = async move {
            // Two removals of one tree would take the files from under each other.
            background.close();
            background.wait().await;

            let node = directory.clone();
            let _ = crate::spans::spawn_blocking(move || system::remove(&node)).await;

            if let Some(folder) = kept_logs_dir {
                let keep = move || {
                    kept_logs::keep_node(&context.layout.root, &context.grant.node_id, &folder);
                };
                let _ = crate::spans::spawn_blocking(keep).await;
            }

            for tries in 1.. {
                let path = directory.clone();
                let removed = crate::spans::spawn_blocking(move || remove_tree(&path)).await;
                match removed {
                    Ok(Ok(())) => return,
                    _ if tries >= WIPE_TRIES_MAX => {
                        tracing::error!(
                            directory = %directory.display(),
                            "could not remove a node's directory; remove it by hand"
                        );
                        return;
                    }
                    _ => tokio::time::sleep(WIPE_PAUSE).await,
                }
            }
        };

        ctx.spawn(
            work.into_actor(self)
                .map(|(), actor, ctx| actor.step(ctx, |machine, _| machine.on_wiped())),
        );
    }

    /// Checks the node's shares and its disk. Either can fail between two periodic checks, so this
    /// also runs before any step that may start another task.
    fn check_storage(&mut self, ctx: &mut Context<Self>) {
        self.check_disk_state(ctx);
        if self.machine.has_disk_fault() {
            return;
        }

        if mounts::has_shares(&self.context.grant) {
            let check = mounts::check_links(&self.context.layout.root, &self.context.grant);
            self.step(ctx, |machine, now| machine.on_shares(now, check));
        }
        self.check_disk(ctx);
    }

    /// Sets the node's single timer. An earlier timer is kept: firing early costs less than
    /// resetting it for every task.
    fn schedule_tick(&mut self, ctx: &mut Context<Self>) {
        let now = self.host.clock.now();
        let due_ms = self.machine.next_time_ms(now).unwrap_or(u64::MAX).min(now.ms + TICK_MAX_MS);
        if let Some((scheduled_ms, handle)) = self.tick.take() {
            if scheduled_ms <= due_ms {
                self.tick = Some((scheduled_ms, handle));
                return;
            }
            ctx.cancel_future(handle);
        }

        let wait = Duration::from_millis(due_ms.saturating_sub(now.ms));
        let handle = ctx.run_later(wait, |actor, ctx| {
            actor.tick = None;
            actor.step(ctx, NodeMachine::on_time);
        });
        self.tick = Some((due_ms, handle));
    }

    fn on_grant(&mut self, grant: NodeGrant) {
        self.latest_grant = grant.clone();
        let awaited = self.machine.awaits_grant();
        let start_task =
            if awaited { grant.start_task } else { self.context.grant.start_task.clone() };
        let updated = NodeGrant { start_task, ..grant };
        if updated != self.context.grant || awaited {
            self.set_grant(updated);
        }
    }

    fn set_grant(&mut self, grant: NodeGrant) {
        if let Some(journal) = &mut self.journal
            && let Err(error) = journal.set_grant(&grant)
        {
            tracing::warn!(node = %grant.node_id, %error, "could not write the journal of a node");
        }
        Arc::make_mut(&mut self.context).grant = grant;
    }
}

fn recipients(ctx: &Context<NodeActor>) -> AttemptRecipients {
    AttemptRecipients::from_address(&ctx.address()).offering_slots_to(ctx.address().recipient())
}

/// Stops packing task directories, because a restarted node would not know that packing is in
/// progress.
impl Drop for NodeActor {
    fn drop(&mut self) {
        self.packs.stop_all();
    }
}

impl Actor for NodeActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        // An attempt's actor stops after its last report and cannot retry, so the mailbox must
        // never be full.
        ctx.set_mailbox_capacity(4_096);

        if self.machine.awaits_grant() {
            self.forget_system_process();
        }
        if self.context.system.is_some() || self.context.grant.system().is_some() {
            ctx.run_interval(preparing::SYSTEM_CHECK_INTERVAL, Self::check_system);
        }

        let initial_effects = std::mem::take(&mut self.initial_effects);
        self.step(ctx, |_, _| initial_effects);
        self.check_disk_state(ctx);
        ctx.run_interval(DISK_CHECK_INTERVAL, Self::check_storage);
    }
}

impl Handler<ToNode> for NodeActor {
    type Result = ();

    fn handle(&mut self, message: ToNode, ctx: &mut Self::Context) {
        match message {
            ToNode::Leader(message) => {
                match &message {
                    LeaderMessage::Run(_) => self.check_storage(ctx),
                    LeaderMessage::Revoke(_) => _ = self.output.deadline(),
                    LeaderMessage::Grant(grant) => self.on_grant(NodeGrant::clone(grant)),
                    _ => {}
                }
                self.step(ctx, |machine, now| machine.on_leader(now, message));
            }
            ToNode::Acknowledged(attempts) => {
                self.step(ctx, |machine, now| machine.on_acknowledged(now, &attempts))
            }
            ToNode::Session { keep, restarted } => {
                self.step(ctx, |machine, now| machine.on_session(now, &keep, restarted));
            }
            ToNode::Process { name: AttemptName::Task(attempt), end } => {
                match self.attempts.get(&attempt) {
                    Some(actor) => signal(actor, AttemptInput(AttemptEvent::Process(end))),
                    // The attempt's actor has crashed, and the leader may already know; discard the
                    // exit.
                    None => self.forget(AttemptName::Task(attempt)),
                }
            }
            ToNode::Process { name: AttemptName::Start(run), end } => {
                match &self.start_task_actor {
                    Some((current, actor)) if *current == run => {
                        signal(actor, AttemptInput(AttemptEvent::Process(end)))
                    }
                    _ => self.forget(AttemptName::Start(run)),
                }
            }
            ToNode::Used { attempt, usage, peak_mib } => {
                self.step(ctx, |machine, now| machine.on_used(now, attempt, usage, peak_mib));
            }
            ToNode::Result { attempt, members: properties } => {
                self.step(ctx, |machine, now| machine.on_result(now, attempt, properties));
            }
            ToNode::ShutDown => self.step(ctx, NodeMachine::on_shutdown),
            ToNode::KeeperLost => {
                self.step(ctx, NodeMachine::on_shutdown);
                for actor in self
                    .attempts
                    .values()
                    .chain(self.start_task_actor.iter().map(|(_, actor)| actor))
                {
                    signal(actor, AttemptInput(AttemptEvent::Process(ProcessEnd::KeeperLost)));
                }
            }
            ToNode::HostStopping { grace_ms } => {
                self.stop_grace_ms = Some(grace_ms);
                self.step(ctx, NodeMachine::on_host_stopping);
            }
        }
    }
}

impl Handler<AttemptProgress> for NodeActor {
    type Result = ();

    fn handle(&mut self, progress: AttemptProgress, ctx: &mut Self::Context) {
        match progress {
            AttemptProgress::Began(attempt, started) => {
                self.step(ctx, |machine, now| machine.on_began(now, attempt, started))
            }
            AttemptProgress::Coordinated(attempt) => {
                self.step(ctx, |machine, now| machine.on_coordinated(now, attempt))
            }
            AttemptProgress::Contained(attempt, id) => {
                self.step(ctx, |machine, now| machine.on_contained(now, attempt, id))
            }
            AttemptProgress::SeesNoGpu(attempt) => {
                self.step(ctx, |machine, now| machine.on_sees_no_gpu(now, attempt))
            }
            AttemptProgress::WaitsForStorage(attempt) => {
                let mut properties = ExtraProperties::default();
                properties.set(WAITED_FOR_STORAGE_PROPERTY, true.into());
                self.step(ctx, |machine, now| machine.on_result(now, attempt, properties))
            }
        }
    }
}

impl Handler<SlotsOffered> for NodeActor {
    type Result = ();

    fn handle(&mut self, SlotsOffered(attempt): SlotsOffered, ctx: &mut Self::Context) {
        self.check_storage(ctx);
        self.step(ctx, |machine, now| machine.on_slots_offered(now, attempt));
    }
}

impl Handler<AttemptDone> for NodeActor {
    type Result = ();

    fn handle(&mut self, done: AttemptDone, ctx: &mut Self::Context) {
        // Otherwise all queued tasks would be lost in a dead system, one after the other.
        if matches!(done.outcome, AttemptOutcome::Lost { .. }) {
            self.check_system(ctx);
        }

        match done.name {
            AttemptName::Task(attempt) => {
                self.attempts.remove(&attempt);
                self.packages.release(attempt);
                if let Some(folder) = &done.unstored_results {
                    self.save_from_wipe(attempt, folder);
                }
                self.log.record_end(self.host.clock.now().time, attempt, &done.outcome);
                self.check_storage(ctx);

                if let Some(properties) = done.result {
                    self.step(ctx, |machine, now| {
                        machine.on_last_result(now, attempt, &properties)
                    });
                }
                done.said.into_iter().for_each(|line| self.machine.on_failure_line(attempt, line));
                self.step(ctx, |machine, now| {
                    machine.on_attempt_ended(now, attempt, done.outcome, done.survivors)
                });
            }
            AttemptName::Start(run) => {
                self.start_task_actor = None;
                self.forget(AttemptName::Start(run));

                if !matches!(done.outcome, AttemptOutcome::Exited { exit_code: 0, .. }) {
                    // If the start task failed, end the background processes that it left.
                    let key = key(self.node(), AttemptName::Start(run));
                    self.host
                        .send_to_keeper(KeeperRequest::End { key, grace_ms: self.host.grace_ms });
                }

                self.end_root_run();
                self.step(ctx, |machine, now| machine.on_start_task_ended(now, done.outcome));
                self.poll_solo_turn(ctx);
            }
        }
    }
}

impl Handler<Inventory> for NodeActor {
    type Result = Vec<AttemptRef>;

    fn handle(&mut self, _: Inventory, _: &mut Self::Context) -> Vec<AttemptRef> {
        self.machine.inventory()
    }
}

impl Handler<IsQuiet> for NodeActor {
    type Result = bool;

    fn handle(&mut self, _: IsQuiet, _: &mut Self::Context) -> bool {
        self.machine.is_quiet()
    }
}

//! Builds and runs one generation: everything that lives as long as one connection to the keeper.
//!
//! Each generation has its own actix system. Dropping the system ends the actors and the background
//! tasks that are started here. The session and the keeper's socket end with the [`LinkThread`].

use super::input_channels::HostInputs;
use super::keeper_upgrade::{KeeperUpgrade, OldKeeper};
use super::keeper_watch::KeeperWatch;
use super::link_thread::LinkThread;
use super::load::LoadReporter;
use super::reboot::Rebooter;
use super::stopping::stop_while_connecting;
use super::{GenerationEnd, HostLoop, Supervisor, health_report};
use crate::attempt::container::orphans;
use crate::attempt::read_lists::ReadLists;
use crate::azure_proxy::TaskProxies;
use crate::context::{ClusterCaFile, HostContext};
use crate::disk::runaway::DiskWatch;
use crate::hooks::HookRunner;
use crate::machine::clock::HostClock;
use crate::machine::known_folders::KnownFolders;
use crate::node_files::usage_recorder::UsageRecorder;
use crate::session::outbox::HostOutbox;
use crate::session::saved_ends::EndStore;
use crate::session::{SessionEvent, SessionTask};
use crate::system::image_builder::ImageBuilder;
use crate::transfer::hint_fetcher::HintFetcher;
use crate::users::TaskUsers;
use crate::users::local_users::LocalPeople;
use lote_keeper::protocol::client;
use lote_keeper::protocol::client::{KeeperConnection, KeeperLink};
use lote_keeper::protocol::other_builds::KeeperFeatures;
use lote_keeper::protocol::wire::{AttemptExit, KeeperEvent, KeeperRequest, ListedAttempt};
use lote_types::model::BootId;
use lote_types::protocol::session::LeaseClock;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

/// The leader's messages wait here while a hung disk blocks the actors. The session receives no
/// renewal of the lease while the queue is full.
const SESSION_EVENTS_MAX: usize = 65_536;
/// The pause after a search for disk space that has found nothing to remove.
const RECLAIM_PAUSE: Duration = Duration::from_secs(1);

struct ConnectedKeeper {
    connection: KeeperConnection,
    /// Set if the keeper is of an earlier release, and is to be replaced once it is idle.
    old_keeper: Option<OldKeeper>,
}

impl Supervisor {
    pub(super) async fn run_generation(
        &mut self,
        back_off: Duration,
        clock: HostClock,
        lease: Arc<Mutex<LeaseClock>>,
        keeper_upgrade: &mut KeeperUpgrade,
    ) -> GenerationEnd {
        let links = match LinkThread::start() {
            Ok(links) => links,
            Err(error) => return GenerationEnd::Failed(crate::Error::Thread(error).to_string()),
        };

        // The keeper, which knows the processes that have survived the previous generation.
        let ConnectedKeeper { connection: keeper, old_keeper } =
            match self.connect_to_keeper(&links, back_off, keeper_upgrade).await {
                Ok(connected) => connected,
                Err(end) => return end,
            };
        let boot = BootId(keeper.boot);
        orphans::remove(self.config.data_dir.clone(), boot).await;

        // The context that all actors share.
        let context =
            Arc::new(self.new_context(clock, boot, keeper.link, keeper.features, keeper.process));

        // Send the current lease deadline, in case the keeper has just started.
        if let Some(at_ms) = lease.lock().deadline_ms() {
            context.send_to_keeper(KeeperRequest::Deadline { at_ms, lease_ms: 60_000 });
        }

        // The host loop, which listens to the keeper, the session and the nodes.
        let (session_sender, session_events) = mpsc::channel(SESSION_EVENTS_MAX);
        let mut host =
            self.new_host_loop(&context, keeper.events, session_events, keeper.is_shutting_down);

        // The nodes on the disk, which adopt the keeper's processes.
        self.folders.distrust_layouts();
        self.folders.keep_stages(adoptable_keys(&keeper.running, &keeper.exited));
        if let Err(error) = host.load(keeper.running, keeper.exited) {
            return GenerationEnd::Failed(format!(
                "the nodes' directories cannot be read: {error}"
            ));
        }
        if keeper.is_shutting_down {
            host.begin_shutdown();
        }
        for early_event in keeper.told {
            host.on_keeper(early_event);
        }

        // The reports about this machine, and the session that carries them to the leader.
        self.start_reporters(&context);
        actix_rt::spawn(make_room_for_running_tasks(Arc::clone(&context)));
        self.start_session(&links, &context, session_sender, lease);

        match self.config.temporary.clone() {
            Some(handle) => host.run_temporary(handle, &mut self.control).await,
            None => host.run(&mut self.control, old_keeper).await,
        }
    }

    /// Waits for `back_off`, and then connects to the keeper, which is started if none runs.
    /// Returns the end of the generation if that fails, or if the worker is told to stop meanwhile.
    async fn connect_to_keeper(
        &mut self,
        links: &LinkThread,
        back_off: Duration,
        keeper_upgrade: &mut KeeperUpgrade,
    ) -> Result<ConnectedKeeper, GenerationEnd> {
        let config = self.config.keeper_config();
        if !back_off.is_zero() {
            tokio::select! {
                () = tokio::time::sleep(back_off) => {}
                control = self.control.recv() => {
                    return Err(stop_while_connecting(control, client::find(&config)).await);
                }
            }
        }

        let mut connecting = std::pin::pin!(keeper_upgrade.connect(links, &config));
        tokio::select! {
            connected = &mut connecting => match connected {
                Ok((connection, old_keeper)) => Ok(ConnectedKeeper { connection, old_keeper }),
                Err(error) => Err(GenerationEnd::Failed(error.to_string())),
            },
            control = self.control.recv() => {
                // Finish connecting: a keeper may just have been started and would otherwise keep
                // running.
                let connection = async { Ok(connecting.await?.0) };
                Err(stop_while_connecting(control, connection).await)
            }
        }
    }

    fn task_users(&self) -> TaskUsers {
        self.config.task_users.unwrap_or(TaskUsers::Worker)
    }

    fn new_context(
        &self,
        clock: HostClock,
        boot: BootId,
        keeper: KeeperLink,
        keeper_features: KeeperFeatures,
        keeper_process: u32,
    ) -> HostContext {
        let config = &self.config;
        let ends = EndStore::new(&config.data_dir, boot);
        let outgoing = HostOutbox::with_end_store(Arc::clone(&ends));
        let hooks = HookRunner::new(config.hooks.clone(), &config.data_dir, outgoing.clone());
        let program = config.keeper_command.first();

        HostContext {
            name: config.name.clone(),
            program: program.map_or_else(String::new, |path| path.to_string_lossy().into_owned()),
            data_dir: config.data_dir.clone(),
            boot,
            clock,
            keeper,
            keeper_watch: Mutex::new(KeeperWatch::new(keeper_process)),
            outgoing,
            has_session: false.into(),
            leader_protocol: Default::default(),
            stop_deadline: tokio_util::sync::CancellationToken::new(),
            stopped_work: parking_lot::Mutex::default(),
            ends,
            store: self.store.clone(),
            retries: config.retries,
            grace_ms: u64::try_from(config.grace.as_millis()).unwrap_or(u64::MAX),
            slurm_grace_ms: config.slurm_grace_ms,
            task_users: self.task_users(),
            account_groups: config.account_groups.clone(),
            no_reserved_ports: config.no_reserved_ports,
            serves_root: config.serves_root,
            people: LocalPeople::default(),
            user: config.user.clone(),
            keeper_features,
            terminals: self.terminals.clone(),
            machine: config.shares.clone(),
            step_ports: config.step_ports,
            address: config.address.clone(),
            external_faults: config.external_faults.clone(),
            image_fault: tokio::sync::watch::Sender::new(None),
            image_builder: ImageBuilder::new(&config.node_images, &config.data_dir),
            trust: ClusterCaFile::new(&config.data_dir),
            azure_proxies: TaskProxies::new(&config.data_dir, keeper_process, self.task_users()),
            reserved_disk_bytes: config.reserved_disk_bytes,
            disk: self.disk.clone(),
            disk_sync: self.disk_sync.clone(),
            disk_watch: DiskWatch::start(
                config.data_dir.clone(),
                self.disk.clone(),
                config.reserved_disk_bytes,
            ),
            reclaimer: Arc::clone(&self.reclaimer),
            kept_logs: config.kept_logs.clone(),
            hooks: Arc::new(hooks),
            known_folders: KnownFolders::open(&config.data_dir),
            usage_recorder: UsageRecorder::new(
                config.data_dir.join("keeper"),
                config.shares.clone(),
            ),
            folders: Arc::clone(&self.folders),
            read_lists: ReadLists::new(config.serves_root),
            temporary: config.temporary.clone(),
            pins_cores: config.pins_cores(),
        }
    }

    /// Returns a host loop without nodes, and starts its [`Rebooter`] and [`HintFetcher`].
    fn new_host_loop(
        &self,
        context: &Arc<HostContext>,
        keeper_events: mpsc::Receiver<Vec<KeeperEvent>>,
        session_events: mpsc::Receiver<SessionEvent>,
        is_shutting_down: bool,
    ) -> HostLoop {
        #[expect(
            clippy::disallowed_methods,
            reason = "a node sends one signal, its last word, so there are never more of them \
                      than nodes"
        )]
        let (signal_sender, signals) = mpsc::unbounded_channel();

        HostLoop {
            config: self.config.clone(),
            context: Arc::clone(context),
            coordinators: self.coordinators.clone(),
            network: self.network.clone(),
            roots: self.roots.clone(),
            nodes: BTreeMap::new(),
            waiting_grants: Vec::new(),
            signals: signal_sender,
            inputs: HostInputs {
                events: keeper_events,
                session: session_events,
                signals,
                is_keeper_gone: false,
                disk: self.disk.monitor.clone(),
                disk_state: self.disk.monitor.state(),
            },
            hints: HintFetcher::start(self.store.clone(), self.disk.clone(), self.hint_limits),
            rebooter: Rebooter::start(Arc::clone(context), self.config.hooks.reboot.clone()),
            is_shutting_down,
        }
    }

    /// Keeps the leader informed of the machine's load and health, and the keeper of the cores that
    /// are not reserved.
    fn start_reporters(&self, context: &Arc<HostContext>) {
        let load_reporter =
            LoadReporter { outgoing: context.outgoing.clone(), disk: self.disk.monitor.clone() };
        actix_rt::spawn(load_reporter.run());
        actix_rt::spawn(health_report::report(Arc::clone(context), self.roots.clone()));
        actix_rt::spawn(health_report::share_cores(Arc::clone(context)));
        actix_rt::spawn(super::image_check::run(
            Arc::clone(context),
            self.config.node_images.clone(),
        ));
    }

    /// Starts the session with the leader. It passes each renewal of the lease on to the keeper.
    fn start_session(
        &self,
        links: &LinkThread,
        context: &HostContext,
        events: mpsc::Sender<SessionEvent>,
        lease: Arc<Mutex<LeaseClock>>,
    ) {
        actix_rt::spawn(Arc::clone(&context.ends).keep_saving());

        let keeper = context.keeper.clone();
        let session = SessionTask {
            network: self.network.clone(),
            coordinators: self.coordinators.clone(),
            outgoing: context.outgoing.clone(),
            clock: context.clock.clone(),
            on_lease: Box::new(move |at_ms, lease_ms| {
                // The host loop notices a lost connection.
                let _ = keeper.send(KeeperRequest::Deadline { at_ms, lease_ms });
            }),
            events,
            lease,
            home: self.store.home(),
            folders: Some(Arc::clone(&self.folders)),
        };
        links.spawn(session.run_beside(Handle::current(), self.disk.monitor.clone()));
    }
}

async fn make_room_for_running_tasks(host: Arc<HostContext>) {
    loop {
        host.disk_watch.space_wanted.notified().await;
        if !host.reclaimer.make_room(0).await {
            let _ = tokio::time::timeout(RECLAIM_PAUSE, wait_for_last_resort(&host)).await;
        }
    }
}

async fn wait_for_last_resort(host: &HostContext) {
    while !host.reclaimer.is_last_resort_due() {
        host.disk_watch.space_wanted.notified().await;
    }
}

/// The keys of the keeper's processes that an attempt may adopt.
fn adoptable_keys<'a>(
    running: &'a [ListedAttempt],
    exited: &'a [(AttemptExit, Vec<u8>)],
) -> impl Iterator<Item = &'a str> {
    // An exit without a context is an earlier keeper's, and no attempt adopts it.
    let exits = exited.iter().filter(|(_, context)| !context.is_empty());
    running.iter().map(|process| &*process.key).chain(exits.map(|(exit, _)| &*exit.key))
}

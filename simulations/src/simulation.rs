//! One simulation run: its hosts, coordinators and clients, the events between them, and the event
//! loop.

use crate::SimulationOptions;
use crate::client::{self, SimulatedClients};
use crate::coordinator::{self, PeerMessage, SharedClusterState, SimulatedCoordinator, Waiter};
use crate::executors::{self, Executors};
use crate::faults::{self, InjectedFault};
use crate::host::{self, SimulatedHost};
use crate::link_bandwidth::{PieceArrival, SimulatedLinks};
use crate::oracle::Oracle;
use crate::planted_bugs::Sabotage;
use crate::report::{Counts, SimulationReport};
use crate::scenario::Scenario;
use crate::time_series::Series;
use crate::workflow::{UserEvent, WorkflowUser, variation};
use crate::world::{
    DisconnectNotice, EventQueue, MachineId, NetworkPath, NetworkSessionId, NetworkSettings,
    PacketArrival, Random, RandomStream, Scheduled, Side, SimulatedNetwork, Trace, TraceSource,
};
use lote_core::state::{Cluster, Command};
use lote_types::model::Timestamp;
use lote_types::protocol::host::{Hello, HostMessage, LeaderMessage, SessionFrame, Welcome};
use lote_types::protocol::session::SessionResume;
use lote_types::protocol::{codec, swarm};
use serde::Serialize;

/// Cluster time at the beginning of a run.
const EPOCH: Timestamp = Timestamp(1_700_000_000_000);
/// A run with more events than this is taken to be stuck in a loop.
const EVENTS_MAX: u64 = 200_000_000;

/// A packet on a session, in either direction.
#[derive(Debug, Serialize)]
pub enum Packet {
    Resume(SessionResume),
    /// This coordinator does not lead; names the leader, if known.
    Elsewhere(Option<u32>),
    Hello(Box<Hello>),
    Welcome(Box<Welcome>),
    FromHost(Box<SessionFrame<HostMessage>>),
    FromLeader(Box<SessionFrame<LeaderMessage>>),
    /// A host's request about a large file; `Sources` answers where to pull the file from.
    Swarm(swarm::SwarmRequest),
    Sources(swarm::SwarmResponse),
}

#[derive(Debug)]
pub enum SimulationEvent {
    Arrival(PacketArrival),
    Notice(DisconnectNotice),
    /// A host's connection request reaches a coordinator, which accepts it if it is up.
    Dialled {
        host: u32,
        worker: u64,
        coordinator: u32,
    },
    Coordinator {
        number: u32,
        epoch: u64,
        timer: coordinator::CoordinatorTimer,
    },
    CoordinatorStarts(u32),
    DiskHasRoom(u32),
    /// A message from one coordinator arrives at another.
    Mail {
        to: u32,
        mail: Box<PeerMessage>,
    },
    Host {
        host: u32,
        timer: host::HostTimer,
    },
    Client(client::ClientTimer),
    User(UserEvent),
    /// The programs with warm tasks look at their jobs.
    Executors,
    /// A command of the workflow's user or of a worker reaches a coordinator.
    Request {
        coordinator: u32,
        command: Box<Command>,
        waiter: Box<Waiter>,
    },
    Fault(InjectedFault),
    Healed(Vec<NetworkPath>),
    Checkpoint,
    /// Takes a sample of the cluster for the time series; changes nothing.
    Sample,
}

/// The state that all simulated hosts, coordinators and clients share.
pub struct World {
    pub scenario: Scenario,
    pub sabotage: Option<Sabotage>,
    pub random: Random,
    /// Randomness for delays inside one machine and for decisions that may go either way.
    pub chance: RandomStream,
    pub queue: EventQueue<SimulationEvent>,
    pub network: SimulatedNetwork<Packet>,
    pub links: SimulatedLinks,
    pub trace: Trace,
    /// The cluster state, if the coordinators share one.
    pub book: Option<SharedClusterState>,
    pub oracle: Oracle,
    pub counts: Counts,
    pub series: Series,
}

impl World {
    pub fn now_ms(&self) -> u64 {
        self.queue.now_ms()
    }

    /// The leader's clock.
    pub fn now(&self) -> Timestamp {
        EPOCH.plus_ms(self.now_ms())
    }

    pub fn schedule_in(&mut self, delay_ms: u64, event: SimulationEvent) {
        self.queue.at(self.now_ms() + delay_ms, event);
    }

    /// Adds a line to the trace for a decision made while handling an event.
    pub fn note(
        &mut self,
        source: TraceSource,
        kind: &'static str,
        payload: &[u8],
        detail: impl FnOnce() -> String,
    ) {
        self.trace.event(self.queue.now_ms(), source, kind, payload, detail);
    }

    pub fn send(&mut self, session: NetworkSessionId, from: Side, packet: Packet) {
        if let Some((due_ms, arrival)) = self.network.send(self.now_ms(), session, from, packet) {
            self.queue.at(due_ms, SimulationEvent::Arrival(arrival));
        }
    }

    pub fn close(&mut self, session: NetworkSessionId, by: Side, reset: bool) {
        if let Some((at_ms, notice)) = self.network.close(self.now_ms(), session, by, reset) {
            self.queue.at(at_ms, SimulationEvent::Notice(notice));
        }
    }

    pub fn schedule_network_events(
        &mut self,
        arrivals: Scheduled<PacketArrival>,
        notices: Scheduled<DisconnectNotice>,
    ) {
        for (at_ms, arrival) in arrivals {
            self.queue.at(at_ms, SimulationEvent::Arrival(arrival));
        }
        for (at_ms, notice) in notices {
            self.queue.at(at_ms, SimulationEvent::Notice(notice));
        }
    }

    /// Cuts these network paths for `outage_ms`.
    pub fn cut(&mut self, paths: Vec<NetworkPath>, outage_ms: u64) {
        for path in &paths {
            let notices = self.network.cut(self.now_ms(), *path);
            self.schedule_network_events(Vec::new(), notices);
        }
        self.schedule_in(outage_ms, SimulationEvent::Healed(paths));
    }

    /// Schedules the arrival of pieces of a large file.
    pub fn schedule_pieces(&mut self, arrivals: impl IntoIterator<Item = PieceArrival>) {
        for PieceArrival { at_ms, host, worker, token } in arrivals {
            self.queue.at(
                at_ms,
                SimulationEvent::Host { host, timer: host::HostTimer::piece(worker, token) },
            );
        }
    }

    /// Sets whether a machine serves its pieces of a large file to others.
    pub fn serves(&mut self, machine: MachineId, set_serving: bool) {
        let arrivals = self.links.serves(self.queue.now_ms(), machine, set_serving);
        self.schedule_pieces(arrivals);
    }

    /// Picks a coordinator, as a load balancer would.
    pub(crate) fn any_coordinator(&mut self) -> u32 {
        self.chance.below(self.scenario.cluster.coordinators.into()) as u32
    }

    pub fn has_bug(&self, bug: Sabotage) -> bool {
        self.sabotage == Some(bug)
    }
}

pub struct Simulation {
    pub(crate) world: World,
    pub(crate) coordinators: Vec<SimulatedCoordinator>,
    pub(crate) hosts: Vec<SimulatedHost>,
    clients: SimulatedClients,
    /// In a workflow, this user sends the requests instead of `clients`.
    user: Option<WorkflowUser>,
    executors: Executors,
    /// The number of tasks for the report, once they have been counted.
    tasks: Option<u64>,
    finished_at_ms: Option<u64>,
    /// The length of the log when the simulation last checked whether all tasks had finished.
    seen_entries: u64,
    until_ms: Option<u64>,
}

impl Simulation {
    pub fn new(scenario: &Scenario, seed: u64, options: SimulationOptions) -> Simulation {
        let SimulationOptions { sabotage, lines, until_ms, listener } = options;
        let random = Random::new(seed);
        let scenario = &variation::draw(scenario, random);
        let settings = NetworkSettings {
            delay_min_ms: scenario.cluster.delay_ms.min,
            delay_max_ms: scenario.cluster.delay_ms.max,
            silence_ms: scenario.cluster.silence_ms,
            letters_lost: scenario.cluster.letters_lost,
            letters_doubled: scenario.cluster.letters_doubled,
        };

        let mut world = World {
            scenario: scenario.clone(),
            sabotage,
            random,
            chance: random.stream("chance", &[]),
            queue: EventQueue::default(),
            links: SimulatedLinks::new(scenario.cluster.link_mbit, scenario.file_mib()),
            network: SimulatedNetwork::new(settings, random.stream("network", &[])),
            trace: Trace::new(lines, listener),
            book: SharedClusterState::is_for(seed, scenario).then(SharedClusterState::default),
            oracle: Oracle::new(scenario),
            counts: Counts::default(),
            series: Series::default(),
        };

        let hosts: Vec<SimulatedHost> = (0..scenario.hosts.count)
            .map(|number| SimulatedHost::new(number, &mut world))
            .collect();
        let count = scenario.cluster.coordinators;
        let coordinators: Vec<SimulatedCoordinator> =
            (0..count).map(|number| SimulatedCoordinator::new(number, scenario, random)).collect();

        (0..count).for_each(|number| world.queue.at(0, SimulationEvent::CoordinatorStarts(number)));
        let user = scenario.workflow.is_some().then(|| WorkflowUser::new(&mut world));
        if user.is_none() {
            for reads in [false, true] {
                world.queue.at(1, SimulationEvent::Client(client::ClientTimer::Next { reads }));
            }
        }
        if scenario.jobs().any(|job| job.warm_tasks) {
            world.queue.at(1, SimulationEvent::Executors);
        }
        world.queue.at(scenario.checks.checkpoint_ms, SimulationEvent::Checkpoint);
        world.queue.at(0, SimulationEvent::Sample);
        for (at_ms, fault) in
            faults::plan(&scenario.faults, scenario.hosts.count, random.stream("faults", &[]))
        {
            if !variation::omits(scenario, fault) {
                world.queue.at(at_ms, SimulationEvent::Fault(fault));
            }
        }

        let clients = SimulatedClients::new(scenario);
        let executors = Executors::new(random, world.has_bug(Sabotage::ReturnRunningCall));
        Simulation {
            world,
            coordinators,
            hosts,
            clients,
            user,
            executors,
            tasks: None,
            finished_at_ms: None,
            seen_entries: 0,
            until_ms,
        }
    }

    /// Runs until everything has finished, a violation occurs, or the deadline for finishing
    /// passes.
    pub fn run(mut self, seed: u64) -> SimulationReport {
        while self.world.oracle.is_clean() && !self.is_over() && !self.is_cut_short() {
            let Some((_, event)) = self.world.queue.pop() else { break };
            self.step(event);
            if self.world.trace.events() > EVENTS_MAX {
                self.world.oracle.violated(
                    self.world.now_ms(),
                    "runs_end",
                    "the run exceeded the maximum number of events".to_owned(),
                );
            }
        }

        let cut_short = self.is_cut_short();
        if self.world.oracle.is_clean() && !cut_short {
            self.check_end();
        }

        let tasks = self.tasks.unwrap_or_else(|| self.summarize_tasks());
        let hash = self.world.trace.hash();

        let World { scenario, queue, trace, oracle, counts, series, .. } = self.world;
        SimulationReport {
            scenario: scenario.name,
            seed,
            tasks,
            virtual_ms: queue.now_ms(),
            finished_at_ms: self.finished_at_ms,
            events: trace.events(),
            counts,
            hash,
            cut_short,
            series,
            violations: oracle.into_violations(),
            last_lines: trace.lines().cloned().collect(),
        }
    }

    /// Records the figures of the report that come from task records. Returns the number of tasks.
    fn summarize_tasks(&mut self) -> u64 {
        let World { book, series, counts, .. } = &mut self.world;
        let Some((_, cluster)) = newest_state(book, &self.coordinators) else { return 0 };

        series.conclude(cluster);
        counts.retries = cluster.all_tasks().map(|task| u64::from(task.retry_count)).sum();
        counts.tasks_packed = cluster.packed_tasks_count() as u64;
        cluster.all_tasks_count() as u64
    }

    /// Whether the run is over. Either `settle_ms` has passed since the last fault and the last
    /// add, or all tasks are done, the cluster has had time to become quiet, and it has a leader.
    /// (Faults may continue after the tasks are done, and may just have hit the leader.)
    fn is_over(&self) -> bool {
        let now_ms = self.world.now_ms();
        let quiet_ms = 4 * self.world.scenario.cluster.lease_ms;
        let last_add_ms = match self.user {
            // This user waits for results, so a stuck job must not extend the time limit.
            Some(_) => 0,
            None => self.clients.done_at_ms().unwrap_or(now_ms),
        };
        let calm_from_ms = self.world.scenario.faults.until_ms.max(last_add_ms);

        // A process that outlives the lease learns of its task's end only when its host returns.
        let healed_ms = calm_from_ms + self.world.scenario.faults.outage_ms.max;
        let has_last_process = self.world.oracle.live() > 0 && now_ms <= healed_ms + quiet_ms;
        let is_quiet =
            !has_last_process && self.finished_at_ms.is_some_and(|at_ms| now_ms > at_ms + quiet_ms);
        let has_leader =
            || self.coordinators.iter().any(|coordinator| coordinator.leader_term().is_some());
        is_quiet && has_leader() || now_ms > calm_from_ms + self.world.scenario.checks.settle_ms
    }

    fn is_cut_short(&self) -> bool {
        self.until_ms.is_some_and(|until_ms| self.world.now_ms() >= until_ms)
    }

    fn step(&mut self, event: SimulationEvent) {
        let Simulation { world, coordinators, hosts, clients, .. } = self;
        match event {
            SimulationEvent::Arrival(arrival) => self.on_arrival(arrival),
            SimulationEvent::Notice(notice) => self.notice(notice),
            SimulationEvent::Dialled { host, worker, coordinator: number } => {
                let Some(host) = hosts.get_mut(host as usize) else { return };
                let coordinator = coordinators.get_mut(number as usize).filter(|one| one.is_up());
                let session = coordinator.and_then(|coordinator| {
                    let session = world.network.open(host.number(), number)?;
                    coordinator.accept(session, host.number());
                    Some(session)
                });
                host.dialled(world, worker, session);
            }
            SimulationEvent::Coordinator { number, epoch, timer } => {
                if let Some(coordinator) = coordinators.get_mut(number as usize) {
                    coordinator.on_timer(world, epoch, timer);
                }
            }
            SimulationEvent::CoordinatorStarts(number) => {
                if let Some(coordinator) = coordinators.get_mut(number as usize) {
                    coordinator.start(world);
                }
            }
            SimulationEvent::DiskHasRoom(number) => {
                if let Some(coordinator) = coordinators.get_mut(number as usize) {
                    coordinator.disk_has_room(world);
                }
            }
            SimulationEvent::Mail { to, mail: message } => {
                match coordinators.get_mut(to as usize) {
                    Some(coordinator) if coordinator.is_paused() => {
                        coordinator.hold(SimulationEvent::Mail { to, mail: message })
                    }
                    Some(coordinator) => coordinator.on_peer_message(world, *message),
                    None => {}
                }
            }
            SimulationEvent::Host { host, timer } => {
                if let Some(host) = hosts.get_mut(host as usize) {
                    host.on_timer(world, timer);
                }
            }
            SimulationEvent::Client(timer) => clients.on_timer(world, coordinators, timer),
            SimulationEvent::User(event) => self.on_user_event(event),
            SimulationEvent::Executors => self.poll_executors(),
            SimulationEvent::Request { coordinator, command, waiter } => {
                self.on_request(coordinator, command, waiter)
            }
            SimulationEvent::Fault(fault) => self.inject_fault(fault),
            SimulationEvent::Healed(paths) => {
                for path in paths {
                    let (arrivals, notices) = world.network.heal(world.now_ms(), path);
                    world.schedule_network_events(arrivals, notices);
                }
            }
            SimulationEvent::Checkpoint => {
                self.check_state();
                self.world.schedule_in(
                    self.world.scenario.checks.checkpoint_ms,
                    SimulationEvent::Checkpoint,
                );
            }
            SimulationEvent::Sample => {
                let live = world.oracle.live();
                let leaders = coordinators.iter().filter(|one| one.leader_term().is_some());
                let cluster = leaders
                    .max_by_key(|one| one.leader_term())
                    .and_then(SimulatedCoordinator::replica);
                let cluster = cluster.map(|(_, cluster)| cluster);
                let next_ms = world.series.sample(world.queue.now_ms(), cluster, live);
                world.queue.at(next_ms, SimulationEvent::Sample);
            }
        }

        if self.finished_at_ms.is_none()
            && self.clients.done_at_ms().is_some()
            && self.seen_entries != self.world.counts.entries
        {
            self.seen_entries = self.world.counts.entries;
            self.finished_at_ms = self.is_finished().then(|| self.world.now_ms());
        }
    }

    fn on_user_event(&mut self, event: UserEvent) {
        let Simulation { world, coordinators, user: Some(user), .. } = self else { return };
        if let UserEvent::Answer(key, reply) = event {
            return user.on_answer(world, key, &reply);
        }

        let index = world.oracle.newest_index();
        let cluster = match &world.book {
            Some(shared_state) => shared_state.state(index),
            None => coordinators.iter().find_map(|coordinator| coordinator.state(index)),
        };
        user.poll(world, cluster.as_deref());

        if user.is_done() && !self.hosts.iter().any(SimulatedHost::runs_nodes) {
            self.finished_at_ms.get_or_insert(world.now_ms());
        } else if user.has_results() && self.tasks.is_none() {
            self.tasks = Some(self.summarize_tasks());
        }
    }

    fn poll_executors(&mut self) {
        let Simulation { world, coordinators, executors, .. } = self;
        world.schedule_in(executors::POLL_INTERVAL_MS, SimulationEvent::Executors);

        // The programs' reads are linearizable.
        let state = newest_state(&world.book, coordinators);
        let Some((_, cluster)) = state.filter(|(index, _)| *index >= world.oracle.newest_index())
        else {
            return;
        };

        for command in executors.poll(world.now_ms(), &world.scenario, cluster, &mut world.oracle) {
            let request = SimulationEvent::Request {
                coordinator: world.any_coordinator(),
                command: Box::new(command),
                waiter: Box::new(Waiter::Absent),
            };
            let delay_ms = world.scenario.cluster.delay_ms.draw(&mut world.chance);
            world.schedule_in(delay_ms, request);
        }
    }

    fn on_request(&mut self, number: u32, command: Box<Command>, waiter: Box<Waiter>) {
        let Some(coordinator) = self.coordinators.get_mut(number as usize) else { return };
        if coordinator.is_paused() {
            coordinator.hold(SimulationEvent::Request { coordinator: number, command, waiter });
        } else {
            coordinator.on_change(&mut self.world, *command, *waiter);
        }
    }

    fn on_arrival(&mut self, PacketArrival { session, to }: PacketArrival) {
        let world = &mut self.world;
        let Some((host, coordinator)) = world.network.ends(session) else { return };
        let Some(host) = self.hosts.get_mut(host as usize) else { return };
        let Some(coordinator) = self.coordinators.get_mut(coordinator as usize) else { return };

        // While the receiver is paused, the packet waits in its socket.
        let event = SimulationEvent::Arrival(PacketArrival { session, to });
        match to {
            Side::Host if host.is_paused() => return host.hold(event),
            Side::Coordinator if coordinator.is_paused() => return coordinator.hold(event),
            _ => {}
        }

        while let Some(packet) = world.network.take(world.queue.now_ms(), session, to) {
            let source = match to {
                Side::Coordinator => coordinator.source(),
                Side::Host => TraceSource::Host(host.number()),
            };

            let encoded = codec::with_encoded(1, &packet, |bytes| {
                world.series.carried(host.number(), to == Side::Coordinator, bytes.len());
                world.note(source, packet.kind(), bytes, || format!("{packet:?}"));
            });
            if let Err(error) = encoded {
                world.oracle.violated(
                    world.queue.now_ms(),
                    "messages_are_bounded",
                    error.to_string(),
                );
            }

            match to {
                Side::Coordinator => coordinator.on_packet(world, session, packet),
                Side::Host => host.on_packet(world, session, packet),
            }
        }
    }

    fn notice(&mut self, on_notice: DisconnectNotice) {
        let world = &mut self.world;
        let Some((host, coordinator)) = world.network.ends(on_notice.session) else { return };
        let Some(host) = self.hosts.get_mut(host as usize) else { return };
        let Some(coordinator) = self.coordinators.get_mut(coordinator as usize) else { return };

        match on_notice.to {
            Side::Host if host.is_paused() => return host.hold(SimulationEvent::Notice(on_notice)),
            Side::Coordinator if coordinator.is_paused() => {
                return coordinator.hold(SimulationEvent::Notice(on_notice));
            }
            _ => {}
        }

        if !world.network.detect_disconnect(on_notice) {
            return;
        }

        let source = if on_notice.to == Side::Host {
            TraceSource::Host(host.number())
        } else {
            coordinator.source()
        };
        world.note(source, "session-over", &on_notice.session.0.to_le_bytes(), String::new);

        match on_notice.to {
            Side::Host => host.session_over(world, on_notice.session),
            Side::Coordinator => coordinator.session_over(world, on_notice.session),
        }
    }

    fn is_finished(&self) -> bool {
        let tasks = self.world.scenario.tasks();
        newest_state(&self.world.book, &self.coordinators).is_some_and(|(_, cluster)| {
            cluster.all_jobs().map(|job| job.counts.completed()).sum::<u64>() >= tasks
        })
    }

    /// Lets the oracle check the whole state of the coordinator that has applied the most entries.
    fn check_state(&mut self) {
        let now_ms = self.world.now_ms();
        if let Some((index, cluster)) = newest_state(&self.world.book, &self.coordinators) {
            self.world.oracle.check_state(now_ms, index, cluster);
            if self.user.is_some() && now_ms > self.world.scenario.faults.until_ms {
                self.world.oracle.check_wakes(now_ms, cluster);
            }

            let until_ms = self.world.scenario.checks.same_shares_until_ms;
            if now_ms <= until_ms {
                self.world.oracle.check_shares(now_ms, cluster, now_ms == until_ms);
            }
        }
    }

    /// Checks the invariants that must hold once the cluster is quiet.
    fn check_end(&mut self) {
        self.check_state();
        let now_ms = self.world.now_ms();
        if self.coordinators.iter().all(|one| one.leader_term().is_none()) {
            return self.world.oracle.violated(
                now_ms,
                "everything_finishes",
                "the cluster has no leader at the end of the run".to_owned(),
            );
        }

        let Some((index, cluster)) = newest_state(&self.world.book, &self.coordinators) else {
            return;
        };
        let replicas = self
            .coordinators
            .iter()
            .filter_map(SimulatedCoordinator::replica)
            .chain([(index, cluster)]);
        self.world.oracle.check_replicas(now_ms, replicas);
        match &self.user {
            None => self.clients.check(&mut self.world.oracle, now_ms),
            Some(_) if self.finished_at_ms.is_some() => self.world.oracle.check_rows(now_ms),
            Some(user) => {
                self.world.oracle.violated(now_ms, "everything_finishes", user.obstacle())
            }
        }
        self.world.oracle.check_end(now_ms, cluster);

        let sent_mib = self.world.counts.mib_from_coordinators;
        let limit_mib = self.world.scenario.checks.sent_mib_max;
        if limit_mib.is_some_and(|limit_mib| sent_mib > limit_mib) {
            let message = format!(
                "the coordinators sent {sent_mib} MiB to distribute a file of {} MiB; the hosts \
                 should have shared more of it with each other",
                self.world.scenario.file_mib()
            );
            self.world.oracle.violated(now_ms, "hosts_pass_files_on", message);
        }

        if now_ms < self.world.scenario.checks.same_shares_until_ms {
            let message =
                "all tasks finished before the users' shares could be compared".to_owned();
            self.world.oracle.violated(now_ms, "people_get_the_same", message);
        }

        let waves = self.world.series.waves();
        let expected = self.world.scenario.checks.waves;
        if waves < expected {
            let message = format!("the pool grew {waves} times instead of {expected}");
            self.world.oracle.violated(now_ms, "pools_follow_their_formula", message);
        }
    }
}

/// Returns the index of the newest entry that any coordinator has applied, and the state after it.
fn newest_state<'a>(
    shared_state: &'a Option<SharedClusterState>,
    coordinators: &'a [SimulatedCoordinator],
) -> Option<(u64, &'a Cluster)> {
    let replicas = coordinators.iter().filter_map(SimulatedCoordinator::replica);
    match shared_state {
        Some(shared_state) => Some(shared_state.newest()),
        None => replicas.max_by_key(|(index, _)| *index),
    }
}

impl Packet {
    pub fn kind(&self) -> &'static str {
        match self {
            Packet::Resume(_) => "resume",
            Packet::Elsewhere(_) => "elsewhere",
            Packet::Hello(_) => "hello",
            Packet::Welcome(_) => "welcome",
            Packet::Swarm(_) => "swarm",
            Packet::Sources(_) => "sources",
            Packet::FromHost(frame) => match &**frame {
                SessionFrame::Message { message, .. } => match message {
                    HostMessage::Report { .. } => "report",
                    HostMessage::Ask { .. } => "ask",
                    HostMessage::Failed { .. } => "failed",
                    HostMessage::Hook(_) => "hook",
                    HostMessage::Boot(_) => "boot",
                    HostMessage::Recalled { .. } => "recalled",
                    HostMessage::Coordinated { .. } => "coordinated",
                    HostMessage::Node { .. } => "node",
                    HostMessage::NodeGone { .. } => "node-gone",
                    HostMessage::Facts { .. } => "facts",
                    HostMessage::Kept { .. } => "kept",
                    HostMessage::Rebooted { .. } => "rebooted",
                    HostMessage::Idle { .. } => "idle",
                    HostMessage::Load(_) => "load",
                    HostMessage::Condition(_) => "condition",
                    HostMessage::Survey(_) => "survey",
                    HostMessage::Leave => "leave",
                    HostMessage::Storing { .. } => "storing",
                    HostMessage::HaveJobsEnded { .. } => "have-jobs-ended",
                },
                frame => frame_kind(frame),
            },
            Packet::FromLeader(frame) => match &**frame {
                SessionFrame::Message { message, .. } => match message {
                    LeaderMessage::Run(_) => "chunk",
                    LeaderMessage::Grant(_) => "grant",
                    LeaderMessage::Revoke(_) => "revoke",
                    LeaderMessage::Recall { .. } => "recall",
                    LeaderMessage::Kill { .. } => "kill",
                    LeaderMessage::ConfirmIdle { .. } => "confirm-idle",
                    LeaderMessage::WallClock { .. } => "wall-clock",
                    LeaderMessage::Limits { .. } => "limits",
                    LeaderMessage::Clean { .. } => "clean",
                    LeaderMessage::Members { .. } => "members",
                    LeaderMessage::AgeTime(_) => "age-time",
                    LeaderMessage::Hints(_) => "hints",
                    LeaderMessage::Trust(_) => "trust",
                    LeaderMessage::RebootMachine(_) => "reboot-machine",
                    LeaderMessage::Forget { .. } => "forget",
                    LeaderMessage::JobsEnded { .. } | LeaderMessage::SlurmJobsEnded { .. } => {
                        "jobs-ended"
                    }
                    LeaderMessage::Reboot { .. } => "reboot",
                },
                frame => frame_kind(frame),
            },
        }
    }
}

fn frame_kind<M>(frame: &SessionFrame<M>) -> &'static str {
    match frame {
        SessionFrame::Message { .. } => "message",
        SessionFrame::Ack { .. } => "ack",
        SessionFrame::Ping { .. } => "ping",
        SessionFrame::Lease(_) => "lease",
    }
}

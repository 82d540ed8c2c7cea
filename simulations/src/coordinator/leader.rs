//! State that only the leader has: the actor tree of one term. The coordinator builds the tree once
//! it has applied the term's first entry, and thus all earlier ones, and drops it on losing
//! leadership. The tree's proposals enter the log in that term or not at all.
//!
//! This module replaces the actors of `lote_coordinator::actors`. The same cores
//! ([`lote_core::leader`]) make the decisions; this module carries out their effects, with
//! the delays that mailboxes, threads and the disk would cause. [`super::sessions`] handles the
//! connections.

use super::hints::large_inputs;
use super::sessions::HostConnection;
use super::shared_state::AppliedEntry;
use super::{CoordinatorTimer, SimulatedCoordinator, client_requests, launch_batch};
use crate::host::Upload;
use crate::planted_bugs::Sabotage;
use crate::simulation::{SimulationEvent, World};
use crate::workflow::UserEvent;
use crate::world::{NetworkSessionId, peer};
use lote_coordinator::chunks::swarm_plan::DistributionPlan;
use lote_core::leader::scaling::{
    AutoscalePoller, POLL_INTERVAL_MS, sample_commands, wake_attempts,
};
use lote_core::leader::{
    Hosts, HostsEffect, HostsProposal, LeaderTime, NextAction, PoolScheduler, TICK_MS, due_commands,
};
use lote_core::scheduling::DispatchDecision;
use lote_core::state::blobs::BlobAction;
use lote_core::state::command::NodeChange;
use lote_core::state::persistence::keys;
use lote_core::state::pools::autoscale::TaskSums;
use lote_core::state::{
    Action, Cluster, Command, CommandOutcome, IdempotencyKey, Reply, StateEvent,
};
use lote_types::model::{AccountId, AttemptRef, DeallocationOption, NodeKey, PoolKey, TaskKey};
use lote_types::protocol::host::LeaderMessage;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Interval at which the pools' dispatchers plan even without an event.
const PLAN_INTERVAL_MS: u64 = 500;
/// Longest delay until the actors receive an entry's events.
const EVENT_DELAY_MAX_MS: u64 = 5;
/// Longest time that a thread needs to read task specs.
const READ_DELAY_MAX_MS: u64 = 3;

#[derive(Debug)]
pub enum LeaderTimer {
    /// Check the leases.
    Tick,
    /// Wake every pool's dispatcher to plan.
    Check,
    /// Deliver the next entry's events to the actors.
    News,
    Group {
        pool: PoolKey,
        generation: u64,
        work: PoolWork,
    },
    /// The specs have been read: tell the host to start these attempts.
    Launch {
        session: NetworkSessionId,
        node: NodeKey,
        attempts: Vec<AttemptRef>,
    },
    /// A host has reconnected, and the probe of its old connection timed out.
    Unanswered(NetworkSessionId),
    /// Make a session whose handshake has succeeded the host's active session.
    Up(NetworkSessionId),
    /// The session learns that it has ended.
    End(NetworkSessionId),
    /// An acknowledgement to the host may be due.
    Acknowledge(NetworkSessionId),
    /// A command may be due: the next step of a long operation, a retry or a deadline.
    Due,
    /// A pool's autoscale formula may be due.
    Formulas,
}

/// The next step of a pool's dispatcher.
#[derive(Debug)]
pub enum PoolWork {
    Plan,
    /// Check again for tasks to preempt, because a task still waits for slots.
    LookAgain,
    /// The lookup of these tasks' input files has finished.
    Found(Vec<TaskKey>),
}

/// The recipient of a proposal's result.
#[derive(Debug, Clone)]
pub enum Waiter {
    Absent,
    /// A client's request.
    Client(u64),
    /// A command of the workflow's user.
    User(IdempotencyKey),
    /// A worker's upload of an output file.
    Upload(Upload),
    /// A command of this session's handshake.
    Handshake(NetworkSessionId),
    /// A numbered message of a host.
    Report(NetworkSessionId, u64),
    /// The last command of a proposal of [`Hosts`].
    Hosts(Box<HostsProposal>),
    /// A decision of a pool's dispatcher.
    Group {
        pool: PoolKey,
        generation: u64,
        decision: DispatchDecision,
    },
    /// A command that was due: the next step of a long operation, a retry or a deadline.
    Due,
}

#[derive(Debug)]
pub struct LeaderState {
    pub term: u64,
    /// Waiters for proposed commands, in ascending key order. Commands are mostly applied in the
    /// same order.
    waiters: VecDeque<(IdempotencyKey, Waiter)>,
    pub hosts: Hosts,
    pub connections: BTreeMap<NetworkSessionId, HostConnection>,
    /// Number of connections per host.
    pub connected: BTreeMap<u32, u32>,
    /// Maps each probed session to the new session that claims to be the same host. The probe
    /// checks whether the old one is alive.
    pub probes: BTreeMap<NetworkSessionId, NetworkSessionId>,
    pub pool_actors: BTreeMap<PoolKey, SimulatedPoolActor>,
    next_generation: u64,
    /// Applied entries whose events the actors have not received yet.
    pending_events: VecDeque<Arc<AppliedEntry>>,
    /// Number of due commands that are proposed but not yet answered.
    due_proposed: usize,
    due_timer_ms: Option<u64>,
    /// Which host pulls large files from which source.
    pub files: DistributionPlan,
    scaling: AutoscalePoller,
}

/// A pool's actor.
#[derive(Debug)]
pub struct SimulatedPoolActor {
    generation: u64,
    pub core: PoolScheduler,
}

impl LeaderState {
    /// Removes and returns the waiter for this command.
    pub fn take_waiter(&mut self, key: IdempotencyKey) -> Option<Waiter> {
        let index = self.waiters.binary_search_by_key(&key, |(key, _)| *key).ok()?;
        self.waiters.remove(index).map(|(_, waiter)| waiter)
    }

    pub fn into_sessions(self) -> impl Iterator<Item = NetworkSessionId> {
        self.connections.into_keys()
    }
}

impl SimulatedCoordinator {
    /// Builds the leader's actor tree when this coordinator starts to lead a term, and drops the
    /// tree when the leadership ends.
    pub(super) fn update_leadership(&mut self, world: &mut World) {
        let term = self.raft.is_leader().then(|| self.raft.term());
        if let Some(leader_term) = self.leader_term()
            && term != Some(leader_term)
        {
            self.step_down(world);
        }

        let is_settled =
            self.process.as_ref().is_some_and(|process| Some(process.applied.term) == term);
        if let Some(term) = term.filter(|_| is_settled && self.leader_term().is_none()) {
            self.become_leader(world, term);
        }
    }

    pub(super) fn now(&self, world: &World) -> LeaderTime {
        LeaderTime { time: self.wall_clock(world), ms: self.clock_ms(world) }
    }

    fn become_leader(&mut self, world: &mut World, term: u64) {
        let mut now = self.now(world);
        let Some(process) = &mut self.process else { return };

        if let Some(shared_state) = &world.book {
            process.cluster = shared_state.state(process.applied.index);
        }
        // Another coordinator may briefly be ahead in the shared state; wait until this one has
        // caught up.
        let Some(cluster) = &process.cluster else { return };

        world.counts.leaderships += 1;
        let lease_ms = world.scenario.cluster.lease_ms;
        if world.has_bug(Sabotage::TrustNoLease) {
            now.ms = now.ms.saturating_sub(3 * lease_ms);
        }

        let pools: Vec<PoolKey> = cluster.all_pools().map(|pool| pool.key).collect();
        process.leader = Some(LeaderState {
            term,
            waiters: VecDeque::new(),
            hosts: Hosts::new(now, lease_ms, cluster),
            connections: BTreeMap::new(),
            connected: BTreeMap::new(),
            probes: BTreeMap::new(),
            pool_actors: BTreeMap::new(),
            next_generation: 1,
            pending_events: VecDeque::new(),
            due_proposed: 0,
            due_timer_ms: None,
            files: DistributionPlan::default(),
            scaling: AutoscalePoller::default(),
        });

        world.note(self.source(), "leads", &term.to_le_bytes(), || format!("term {term}"));
        for pool in pools {
            self.start_pool_actor(world, pool);
        }

        self.set_leader_timer(world, TICK_MS, LeaderTimer::Tick);
        self.set_leader_timer(world, PLAN_INTERVAL_MS, LeaderTimer::Check);
        let is_first = world.counts.leaderships == 1;
        if world.scenario.pool.formula.is_some()
            && (is_first || !world.has_bug(Sabotage::ForgetFormulas))
        {
            self.evaluate_formulas(world);
        }

        self.decide(world, Hosts::allocate);
        self.propose_due_commands(world);
        self.process_requests(world);
    }

    fn step_down(&mut self, world: &mut World) {
        let Some(process) = &mut self.process else { return };
        let Some(leader) = process.leader.take() else { return };

        if world.book.is_some() {
            process.cluster = None;
        }
        // Client changes are resent to the next leader; the pending proposals of the leader's own
        // actors are discarded.
        process.pending_commands.clear();
        process.client_requests.on_step_down();

        world.counts.depositions += 1;
        world.note(self.source(), "deposed", &leader.term.to_le_bytes(), || {
            format!("term {}", leader.term)
        });

        for session in leader.into_sessions() {
            world.close(session, crate::world::Side::Coordinator, false);
        }
    }

    /// Simulates an operator who reboots a node of this host, with or without waiting for its
    /// tasks.
    pub fn reboot_node(&mut self, world: &mut World, host: u32) {
        let option = if world.chance.coin() {
            DeallocationOption::Requeue
        } else {
            DeallocationOption::TaskCompletion
        };

        let Some((cluster, _)) = self.leader_mut() else { return };
        let host = cluster.host_by_peer(&peer(host.into()).to_string()).map(|host| host.key);
        let node = host.and_then(|host| cluster.nodes_on_host(host).next());
        let Some((node, pool)) = node.and_then(|node| Some((node, cluster.pool(node.pool)?)))
        else {
            return;
        };

        let account = node.account;
        let pool = pool.id.clone();
        let node = node.id.clone();
        let action = Action::NodeChange { pool, node, change: NodeChange::Reboot(option) };
        self.propose(world, account, action, Waiter::Absent);
    }

    pub(super) fn set_leader_timer(&self, world: &mut World, delay_ms: u64, timer: LeaderTimer) {
        if let Some(term) = self.leader_term() {
            self.timer(world, delay_ms, CoordinatorTimer::Tree { term, timer });
        }
    }

    pub(super) fn on_leader_timer(&mut self, world: &mut World, timer: LeaderTimer) {
        match timer {
            LeaderTimer::Tick => {
                self.decide(world, Hosts::on_tick);
                self.set_leader_timer(world, TICK_MS, LeaderTimer::Tick);
            }
            LeaderTimer::Check => {
                let pools = self
                    .leader_mut()
                    .map(|(_, leader)| leader.pool_actors.keys().copied().collect::<Vec<_>>());
                pools.into_iter().flatten().for_each(|pool| self.wake(world, pool));
                self.set_leader_timer(world, PLAN_INTERVAL_MS, LeaderTimer::Check);
            }
            LeaderTimer::News => {
                let applied_entry =
                    self.leader_mut().and_then(|(_, leader)| leader.pending_events.pop_front());
                if let Some(applied_entry) = applied_entry {
                    self.on_events(world, &applied_entry.events);
                }
                self.schedule_events(world);
            }
            LeaderTimer::Group { pool, generation, work } => {
                self.on_pool_work(world, pool, generation, work)
            }
            LeaderTimer::Launch { session, node, attempts } => {
                if let Some(message) = self.launch_message(world, node, &attempts) {
                    self.send_to_host(world, session, message);
                }
            }
            LeaderTimer::Unanswered(session) => self.on_probe_done(world, session),
            LeaderTimer::Up(session) => self.activate_session(world, session),
            LeaderTimer::End(session) => self.end_session(world, session),
            LeaderTimer::Acknowledge(session) => {
                self.acknowledge(world, session, self.clock_ms(world))
            }
            LeaderTimer::Formulas => self.evaluate_formulas(world),
            LeaderTimer::Due => {
                if let Some((_, leader)) = self.leader_mut() {
                    leader.due_timer_ms = None;
                }
                self.propose_due_commands(world);
            }
        }
    }

    /// Proposes a command for the leader's actors. The command enters the log in this term or not
    /// at all.
    pub(super) fn propose(
        &mut self,
        world: &mut World,
        account: AccountId,
        action: Action,
        waiter: Waiter,
    ) {
        let key = self.next_key();
        let Some(process) = &mut self.process else { return };
        let Some(leader) = &mut process.leader else { return };

        if !matches!(waiter, Waiter::Absent) {
            leader.waiters.push_back((key, waiter));
        }
        process.pending_commands.push(Command { account, key, action });
        self.begin_entry(world);
    }

    pub(super) fn answer(&mut self, world: &mut World, waiter: Waiter, reply: Reply) {
        match waiter {
            Waiter::Absent => {}
            Waiter::Client(request) => client_requests::answer_change(world, request, reply),
            Waiter::User(key) => {
                let delay_ms = world.scenario.cluster.delay_ms.draw(&mut world.chance);
                let answer = UserEvent::Answer(key, Box::new(reply));
                world.schedule_in(delay_ms, SimulationEvent::User(answer));
            }
            Waiter::Upload(upload) => upload.answer(world, self.machine(), reply.is_ok()),
            Waiter::Handshake(session) => self.on_handshake_reply(world, session, reply),
            // The leader acknowledges a report even if the state machine refused the report: a
            // resend would change nothing.
            Waiter::Report(session, number) => self.mark_durable(world, session, number),
            Waiter::Hosts(proposal) => {
                self.decide(world, |core, now, cluster| {
                    core.on_answer(now, cluster, &proposal, true)
                });
            }
            Waiter::Group { pool, generation, decision } => {
                let actor =
                    self.leader_mut().and_then(|(_, leader)| leader.pool_actors.get_mut(&pool));
                // Ignore answers for an earlier generation of the pool's actor.
                if let Some(actor) = actor.filter(|actor| actor.generation == generation) {
                    actor.core.on_answer(&decision);
                    self.wake(world, pool);
                }
            }
            Waiter::Due => {
                if let Some((_, leader)) = self.leader_mut() {
                    leader.due_proposed -= 1;
                }
            }
        }
    }

    // ---- state events ----

    /// Delivers an entry's events to the actors, at once or after a short delay. The state may have
    /// advanced by then.
    pub(super) fn deliver_events(&mut self, world: &mut World, applied_entry: &Arc<AppliedEntry>) {
        let Some((_, leader)) = self.leader_mut() else { return };
        if applied_entry.events.is_empty() {
            return;
        }
        if leader.pending_events.is_empty() && world.chance.coin() {
            return self.on_events(world, &applied_entry.events);
        }

        let Some((_, leader)) = self.leader_mut() else { return };
        leader.pending_events.push_back(Arc::clone(applied_entry));
        if leader.pending_events.len() == 1 {
            self.schedule_events(world);
        }
    }

    fn schedule_events(&mut self, world: &mut World) {
        if self.leader_mut().is_some_and(|(_, leader)| !leader.pending_events.is_empty()) {
            let delay_ms = world.chance.between(0, EVENT_DELAY_MAX_MS);
            self.set_leader_timer(world, delay_ms, LeaderTimer::News);
        }
    }

    fn on_events(&mut self, world: &mut World, events: &[StateEvent]) {
        for event in events {
            match event {
                StateEvent::PoolAdded(pool) => self.start_pool_actor(world, *pool),
                StateEvent::PoolRemoved(pool) => {
                    if let Some((_, leader)) = self.leader_mut() {
                        leader.pool_actors.remove(pool);
                    }
                }
                StateEvent::PoolChanged(pool) | StateEvent::Dispatch(pool) => {
                    self.wake(world, *pool)
                }
                StateEvent::NodeFreed { pool, node } => {
                    if let Some(actor) =
                        self.leader_mut().and_then(|(_, leader)| leader.pool_actors.get_mut(pool))
                    {
                        actor.core.on_node_changed(*node);
                    }
                    self.wake(world, *pool);
                }
                StateEvent::NodeRemoved { pool, node } => {
                    if let Some(actor) =
                        self.leader_mut().and_then(|(_, leader)| leader.pool_actors.get_mut(pool))
                    {
                        actor.core.on_node_gone(*node);
                    }
                }
                _ => {}
            }
        }

        self.decide(world, |core, now, cluster| core.on_events(now, cluster, events));
    }

    // ---- hosts ----

    /// Calls `decide` on the [`Hosts`] core and carries out the resulting effects.
    pub(super) fn decide<D: IntoIterator<Item = HostsEffect>>(
        &mut self,
        world: &mut World,
        decide: impl FnOnce(&mut Hosts, LeaderTime, &Cluster) -> D,
    ) {
        let now = self.now(world);
        let Some((cluster, leader)) = self.leader_mut() else { return };
        for effect in decide(&mut leader.hosts, now, cluster) {
            self.apply_effect(world, effect);
        }
    }

    pub(super) fn apply_effect(&mut self, world: &mut World, effect: HostsEffect) {
        match effect {
            HostsEffect::Say { session, message } => {
                self.send_to_host(world, NetworkSessionId(session), message)
            }
            HostsEffect::Launch { session, node, attempts } => {
                let read_ms = world.chance.between(0, READ_DELAY_MAX_MS);
                let launch =
                    LeaderTimer::Launch { session: NetworkSessionId(session), node, attempts };
                self.set_leader_timer(world, read_ms, launch);
            }
            HostsEffect::Grant { session, node } => {
                let grant = self
                    .leader_mut()
                    .and_then(|(cluster, _)| launch_batch::node_grant(world, cluster, node));
                if let Some(grant) = grant {
                    self.send_to_host(
                        world,
                        NetworkSessionId(session),
                        LeaderMessage::Grant(grant.into()),
                    );
                }
            }
            HostsEffect::Reboot { session, node, asked } => {
                let grant = self
                    .leader_mut()
                    .and_then(|(cluster, _)| launch_batch::node_grant(world, cluster, node));
                if let Some(grant) = grant {
                    self.send_to_host(
                        world,
                        NetworkSessionId(session),
                        LeaderMessage::Reboot { grant: grant.into(), asked },
                    );
                }
            }
            HostsEffect::End { session } => {
                self.schedule_session_end(world, NetworkSessionId(session))
            }
            HostsEffect::Level { pool, node, slots } => {
                let actor =
                    self.leader_mut().and_then(|(_, leader)| leader.pool_actors.get_mut(&pool));
                let Some(actor) = actor else { return };
                match slots {
                    Some(slots) => actor.core.on_slot_request(node, slots),
                    None => return actor.core.on_node_gone(node),
                }
                self.wake(world, pool);
            }
            HostsEffect::Propose(HostsProposal::HostLost { .. })
                if world.has_bug(Sabotage::ForgetHostLoss) => {}
            HostsEffect::Propose(proposal) => {
                world.counts.hosts_lost +=
                    u64::from(matches!(proposal, HostsProposal::HostLost { .. }));
                let mut actions = proposal.actions();
                let last = actions.pop();
                for action in actions {
                    self.propose(world, keys::CLUSTER, action, Waiter::Absent);
                }
                if let Some(action) = last {
                    self.propose(world, keys::CLUSTER, action, Waiter::Hosts(Box::new(proposal)));
                }
            }
        }
    }

    // ---- pools ----

    /// Drops every pool's actor and rebuilds it from the state.
    pub fn restart_groups(&mut self, world: &mut World) {
        let pools: Vec<PoolKey> = self
            .leader_mut()
            .map(|(_, leader)| leader.pool_actors.keys().copied().collect())
            .unwrap_or_default();
        for pool in pools {
            self.start_pool_actor(world, pool);
        }
    }

    fn start_pool_actor(&mut self, world: &mut World, pool: PoolKey) {
        let Some((_, leader)) = self.leader_mut() else { return };
        let generation = leader.next_generation;
        leader.next_generation += 1;
        let actor = SimulatedPoolActor { generation, core: PoolScheduler::new(pool) };
        leader.pool_actors.insert(pool, actor);
        self.decide(world, |core, _, cluster| core.slot_requests_of(cluster, pool));
        self.wake(world, pool);
    }

    fn wake(&mut self, world: &mut World, pool: PoolKey) {
        let now = self.now(world);
        let actor = self.leader_mut().and_then(|(_, leader)| leader.pool_actors.get_mut(&pool));
        if let Some(actor) = actor
            && actor.core.wake()
        {
            let generation = actor.generation;
            let pause_ms = actor.core.pause_ms(now);
            self.set_leader_timer(
                world,
                pause_ms,
                LeaderTimer::Group { pool, generation, work: PoolWork::Plan },
            );
        }
    }

    fn on_pool_work(&mut self, world: &mut World, pool: PoolKey, generation: u64, work: PoolWork) {
        let now = self.now(world);
        let Some((cluster, leader)) = self.leader_mut() else { return };
        // Ignore work for an earlier generation of the pool's actor.
        let actor =
            leader.pool_actors.get_mut(&pool).filter(|actor| actor.generation == generation);
        let Some(actor) = actor else { return };

        let plan = match work {
            PoolWork::Plan => actor.core.plan(now, cluster, &leader.files),
            PoolWork::Found(tasks) => {
                let with_inputs = |task| (task, large_inputs(&world.scenario, cluster, task));
                let found = tasks.into_iter().map(with_inputs);
                Some(actor.core.on_inputs_found(now, cluster, &leader.files, found.collect()))
            }
            PoolWork::LookAgain => {
                actor.core.on_recheck_timer();
                return self.wake(world, pool);
            }
        };

        if let Some(plan) = plan {
            self.apply_plan(world, pool, generation, plan);
        }
    }

    fn apply_plan(&mut self, world: &mut World, pool: PoolKey, generation: u64, plan: NextAction) {
        let (decisions, needs_recheck) = match plan {
            NextAction::LookUp(tasks) => {
                let read_ms = world.chance.between(0, READ_DELAY_MAX_MS);
                let work = PoolWork::Found(tasks);
                return self.set_leader_timer(
                    world,
                    read_ms,
                    LeaderTimer::Group { pool, generation, work },
                );
            }
            NextAction::Do { decisions, is_to_look_again: needs_recheck } => {
                (decisions, needs_recheck)
            }
        };

        self.send_hints(world, pool);
        if needs_recheck {
            let work = PoolWork::LookAgain;
            self.set_leader_timer(
                world,
                PoolScheduler::LOOK_AGAIN_MS,
                LeaderTimer::Group { pool, generation, work },
            );
        }

        if decisions.is_empty()
            && world.has_bug(Sabotage::TakeWhateverFits)
            && let Some((account, action)) = self
                .leader_mut()
                .and_then(|(cluster, _)| crate::planted_bugs::assign_first_fit(cluster, pool))
        {
            self.propose(world, account, action, Waiter::Absent);
        }

        for decision in decisions {
            match &decision {
                DispatchDecision::MakeRoom { .. } if world.has_bug(Sabotage::MakeNoRoom) => {
                    continue;
                }
                DispatchDecision::Preempt { attempts, .. }
                | DispatchDecision::MakeRoom { attempts, .. } => {
                    world.counts.put_back += attempts.len() as u64
                }
                DispatchDecision::Evict { .. } => world.counts.put_back += 1,
                DispatchDecision::Recall { node, attempts } => {
                    world.counts.asked_back += attempts.len() as u64;
                    let node = *node;
                    let attempts = attempts.clone();
                    let message = LeaderMessage::Recall { node, attempts };
                    self.decide(world, |core, _, cluster| {
                        core.send_to_node(cluster, node, message)
                    });
                    continue;
                }
                DispatchDecision::Assign { .. }
                | DispatchDecision::AssignGang { .. }
                | DispatchDecision::AssignParts { .. } => {}
            }

            let command = self.leader_mut().and_then(|(cluster, _)| decision.command(cluster));
            let waiter = Waiter::Group { pool, generation, decision };
            match command {
                Some((account, action)) => self.propose(world, account, action, waiter),
                None => self.answer(world, waiter, Ok(CommandOutcome::Done)),
            }
        }
    }

    /// Builds the message that tells a node's host to start these attempts.
    pub(super) fn launch_message(
        &self,
        world: &World,
        node: NodeKey,
        attempts: &[AttemptRef],
    ) -> Option<LeaderMessage> {
        let (_, cluster) = self.replica()?;
        launch_batch::launch_message(cluster, |key| self.disk.row(world, key), node, attempts)
    }

    // ---- due commands ----

    fn evaluate_formulas(&mut self, world: &mut World) {
        let now = self.wall_clock(world);
        let Some((cluster, leader)) = self.leader_mut() else { return };
        let due = leader.scaling.poll(now, cluster);
        let mut actions: Vec<Action> =
            due.formulas.iter().filter_map(|formula| formula.run()).collect();

        let needs_samples = due.count_all || !due.uncounted.is_empty();
        let pools_to_wake = if world.has_bug(Sabotage::WakeNoPool) {
            Vec::new()
        } else {
            leader.scaling.pools_to_wake(cluster)
        };
        if needs_samples || !pools_to_wake.is_empty() {
            let mut sums = TaskSums::default();
            let mut after = None;
            loop {
                after = cluster.count_tasks(after, &mut sums);
                if after.is_none() {
                    break;
                }
            }

            if needs_samples {
                actions.extend(sample_commands(cluster, &sums, None));
            }
            let attempts = wake_attempts(now, cluster, &sums, &pools_to_wake);
            actions.extend(attempts.iter().filter_map(|attempt| attempt.run()));
        }

        for action in actions {
            self.propose(world, keys::CLUSTER, action, Waiter::Absent);
        }
        self.set_leader_timer(world, POLL_INTERVAL_MS, LeaderTimer::Formulas);
    }

    /// Proposes all due commands, or sets a timer for the next one if none is due.
    pub(super) fn propose_due_commands(&mut self, world: &mut World) {
        let now = self.wall_clock(world);
        let now_ms = world.now_ms();
        let Some((cluster, leader)) = self.leader_mut() else { return };
        if leader.due_proposed > 0 {
            return; // Applying their entry calls this function again.
        }

        let mut commands = due_commands::commands(now, cluster);
        let sweep = |account| (account, Action::Blob(Box::new(BlobAction::Sweep)));
        commands.extend(cluster.blobs().to_sweep(now).into_iter().map(sweep));

        leader.due_proposed = commands.len();
        if let (true, Some(next)) = (commands.is_empty(), due_commands::next_deadline(cluster)) {
            let delay_ms = next.since_ms(now).max(1);
            if leader.due_timer_ms.is_none_or(|timer_ms| now_ms + delay_ms < timer_ms) {
                leader.due_timer_ms = Some(now_ms + delay_ms);
                self.set_leader_timer(world, delay_ms, LeaderTimer::Due);
            }
        }

        for (account, action) in commands {
            self.propose(world, account, action, Waiter::Due);
        }
    }
}

//! State that only the leader has: the actor tree of one term. The coordinator builds the tree once
//! it has applied the term's first entry, and thus all earlier ones, and drops it on losing
//! leadership. The tree's proposals enter the log in that term or not at all.
//!
//! This module replaces the actors of `lote_coordinator::pools`. The same cores
//! ([`lote_core::leader`]) make the decisions; this module carries out their effects, with
//! the delays that mailboxes, threads and the disk would cause. [`super::sessions`] handles the
//! connections.

use super::book::AppliedEntry;
use super::sessions::Connection;
use super::{Coordinator, Timer as MemberTimer, front, parcel};
use crate::links::FILE;
use crate::sabotage::Sabotage;
use crate::simulation::World;
use crate::work::job_named;
use crate::world::{SessionId, peer};
use lote_coordinator::data::plan::DistributionPlan;
use lote_core::leader::scaling::{LOOK_EVERY_MS, Scaling, counted};
use lote_core::leader::{Effect, Group, Hosts, Now, Plan, Proposal, TICK_MS, due};
use lote_core::scheduling::Decision;
use lote_core::scheduling::near::Input;
use lote_core::state::autoscale::TaskSums;
use lote_core::state::command::NodeChange;
use lote_core::state::{
    Action, Cluster, Command, Event as News, IdempotencyKey, Outcome, Reply, keys,
};
use lote_types::model::{AccountId, AttemptRef, DeallocationOption, NodeKey, PoolKey, TaskKey};
use lote_types::protocol::host::LeaderMessage;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Interval at which the pools' dispatchers plan even without an event.
const CHECK_MS: u64 = 500;
/// Longest delay until the actors receive an entry's events.
const NEWS_MS: u64 = 5;
/// Longest time that a thread needs to read task specs.
const READ_MS: u64 = 3;

#[derive(Debug)]
pub enum Timer {
    /// Check the leases.
    Tick,
    /// Wake every pool's dispatcher to plan.
    Check,
    /// Deliver the next entry's events to the actors.
    News,
    Group {
        pool: PoolKey,
        generation: u64,
        work: GroupWork,
    },
    /// The specs have been read: tell the host to start these attempts.
    Launch {
        session: SessionId,
        node: NodeKey,
        attempts: Vec<AttemptRef>,
    },
    /// A host has reconnected, and the probe of its old connection timed out.
    Unanswered(SessionId),
    /// Make a session whose handshake has succeeded the host's active session.
    Up(SessionId),
    /// The session learns that it has ended.
    End(SessionId),
    /// An acknowledgement to the host may be due.
    Acknowledge(SessionId),
    /// A command may be due: the next step of a long operation, a retry or a deadline.
    Due,
    /// A pool's autoscale formula may be due.
    Formulas,
}

/// The next step of a pool's dispatcher (`Group`).
#[derive(Debug)]
pub enum GroupWork {
    Plan,
    /// Check again for tasks to preempt, because a task still waits for slots.
    LookAgain,
    /// The lookup of these tasks' input files has finished.
    Found(Vec<TaskKey>),
}

/// The recipient of a proposal's result.
#[derive(Debug, Clone)]
pub enum Waiter {
    Nobody,
    /// A client's request.
    Client(u64),
    /// A command of this session's handshake.
    Handshake(SessionId),
    /// A numbered message of a host.
    Report(SessionId, u64),
    /// The last command of a proposal of [`Hosts`].
    Hosts(Box<Proposal>),
    /// A decision of a pool's dispatcher (`Group`).
    Group {
        pool: PoolKey,
        generation: u64,
        decision: Decision,
    },
    /// A command that was due: the next step of a long operation, a retry or a deadline.
    Due,
}

#[derive(Debug)]
pub struct Leader {
    pub term: u64,
    /// Waiters for proposed commands, in ascending key order. Commands are mostly applied in the
    /// same order.
    waiters: VecDeque<(IdempotencyKey, Waiter)>,
    pub hosts: Hosts,
    pub connections: BTreeMap<SessionId, Connection>,
    /// Number of connections per host.
    pub connected: BTreeMap<u32, u32>,
    /// Maps each probed session to the new session that claims to be the same host. The probe
    /// checks whether the old one is alive.
    pub asked: BTreeMap<SessionId, SessionId>,
    pub groups: BTreeMap<PoolKey, PoolGroup>,
    next_generation: u64,
    /// Applied entries whose events the actors have not received yet.
    news: VecDeque<Arc<AppliedEntry>>,
    /// Number of due commands that are proposed but not yet answered.
    due_proposed: usize,
    due_timer_ms: Option<u64>,
    /// Which host pulls large files from which source.
    pub files: DistributionPlan,
    scaling: Scaling,
}

/// A pool's actor group.
#[derive(Debug)]
pub struct PoolGroup {
    generation: u64,
    core: Group,
}

impl Leader {
    /// Removes and returns the waiter for this command.
    pub fn waiter(&mut self, key: IdempotencyKey) -> Option<Waiter> {
        let at = self.waiters.binary_search_by_key(&key, |(key, _)| *key).ok()?;
        self.waiters.remove(at).map(|(_, waiter)| waiter)
    }

    pub fn into_sessions(self) -> impl Iterator<Item = SessionId> {
        self.connections.into_keys()
    }
}

impl Coordinator {
    /// Builds the leader's actor tree when this coordinator starts to lead a term, and drops the
    /// tree when the leadership ends.
    pub(super) fn follow_leadership(&mut self, world: &mut World) {
        let term = self.raft.leads().then(|| self.raft.term());
        if let Some(reign) = self.reign()
            && term != Some(reign)
        {
            self.step_down(world);
        }

        let is_settled =
            self.process.as_ref().is_some_and(|process| Some(process.applied.term) == term);
        if let Some(term) = term.filter(|_| is_settled && self.reign().is_none()) {
            self.take_office(world, term);
        }
    }

    pub(super) fn now(&self, world: &World) -> Now {
        Now { time: self.wall(world), ms: self.clock_ms(world) }
    }

    fn take_office(&mut self, world: &mut World, term: u64) {
        let mut now = self.now(world);
        let Some(process) = &mut self.process else { return };

        if let Some(book) = &world.book {
            process.cluster = book.state(process.applied.index);
        }
        // Another coordinator may briefly be ahead in the shared state; wait until this one has
        // caught up.
        let Some(cluster) = &process.cluster else { return };

        world.counts.leaderships += 1;
        let lease_ms = world.scenario.cluster.lease_ms;
        if world.is_sabotaged(Sabotage::TrustNoLease) {
            now.ms = now.ms.saturating_sub(3 * lease_ms);
        }

        let pools: Vec<PoolKey> = cluster.all_pools().map(|pool| pool.key).collect();
        process.leader = Some(Leader {
            term,
            waiters: VecDeque::new(),
            hosts: Hosts::new(now, lease_ms, cluster),
            connections: BTreeMap::new(),
            connected: BTreeMap::new(),
            asked: BTreeMap::new(),
            groups: BTreeMap::new(),
            next_generation: 1,
            news: VecDeque::new(),
            due_proposed: 0,
            due_timer_ms: None,
            files: DistributionPlan::default(),
            scaling: Scaling::default(),
        });

        world.note(self.source(), "leads", &term.to_le_bytes(), || format!("term {term}"));
        for pool in pools {
            self.build_group(world, pool);
        }

        self.tree_timer(world, TICK_MS, Timer::Tick);
        self.tree_timer(world, CHECK_MS, Timer::Check);
        let is_first = world.counts.leaderships == 1;
        if world.scenario.pool.formula.is_some()
            && (is_first || !world.is_sabotaged(Sabotage::ForgetFormulas))
        {
            self.look_at_formulas(world);
        }

        self.decide(world, Hosts::allocate);
        self.look_what_is_due(world);
        self.look_at_requests(world);
    }

    fn step_down(&mut self, world: &mut World) {
        let Some(process) = &mut self.process else { return };
        let Some(leader) = process.leader.take() else { return };

        if world.book.is_some() {
            process.cluster = None;
        }
        // Client changes are resent to the next leader; the pending proposals of the leader's own
        // actors are discarded.
        process.gathered.clear();
        process.front.deposed();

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

        let Some((cluster, _)) = self.led() else { return };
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
        self.propose(world, account, action, Waiter::Nobody);
    }

    pub(super) fn tree_timer(&self, world: &mut World, delay_ms: u64, timer: Timer) {
        if let Some(term) = self.reign() {
            self.timer(world, delay_ms, MemberTimer::Tree { term, timer });
        }
    }

    pub(super) fn on_tree_timer(&mut self, world: &mut World, timer: Timer) {
        match timer {
            Timer::Tick => {
                self.decide(world, Hosts::on_tick);
                self.tree_timer(world, TICK_MS, Timer::Tick);
            }
            Timer::Check => {
                let pools =
                    self.led().map(|(_, leader)| leader.groups.keys().copied().collect::<Vec<_>>());
                pools.into_iter().flatten().for_each(|pool| self.wake(world, pool));
                self.tree_timer(world, CHECK_MS, Timer::Check);
            }
            Timer::News => {
                let came = self.led().and_then(|(_, leader)| leader.news.pop_front());
                if let Some(came) = came {
                    self.hear(world, &came.events);
                }
                self.await_news(world);
            }
            Timer::Group { pool, generation, work } => {
                self.on_group_work(world, pool, generation, work)
            }
            Timer::Launch { session, node, attempts } => {
                if let Some(message) = self.chunk(world, node, &attempts) {
                    self.say(world, session, message);
                }
            }
            Timer::Unanswered(session) => self.probed(world, session),
            Timer::Up(session) => self.up(world, session),
            Timer::End(session) => self.end(world, session),
            Timer::Acknowledge(session) => self.acknowledge(world, session, self.clock_ms(world)),
            Timer::Formulas => self.look_at_formulas(world),
            Timer::Due => {
                if let Some((_, leader)) = self.led() {
                    leader.due_timer_ms = None;
                }
                self.look_what_is_due(world);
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

        if !matches!(waiter, Waiter::Nobody) {
            leader.waiters.push_back((key, waiter));
        }
        process.gathered.push(Command { account, key, action });
        self.begin_entry(world);
    }

    pub(super) fn answer(&mut self, world: &mut World, waiter: Waiter, reply: Reply) {
        match waiter {
            Waiter::Nobody => {}
            Waiter::Client(request) => front::answer_change(world, request, reply),
            Waiter::Handshake(session) => self.replied(world, session, reply),
            // The leader acknowledges a report even if the state machine refused the report: a
            // resend would change nothing.
            Waiter::Report(session, number) => self.durable(world, session, number),
            Waiter::Hosts(proposal) => {
                self.decide(world, |core, now, cluster| {
                    core.on_answer(now, cluster, &proposal, true)
                });
            }
            Waiter::Group { pool, generation, decision } => {
                let group = self.led().and_then(|(_, leader)| leader.groups.get_mut(&pool));
                // Ignore answers for an earlier generation of the group.
                if let Some(group) = group.filter(|group| group.generation == generation) {
                    group.core.on_answer(&decision);
                    self.wake(world, pool);
                }
            }
            Waiter::Due => {
                if let Some((_, leader)) = self.led() {
                    leader.due_proposed -= 1;
                }
            }
        }
    }

    // ---- state events ----

    /// Delivers an entry's events to the actors, at once or after a short delay. The state may have
    /// advanced by then.
    pub(super) fn news(&mut self, world: &mut World, came: &Arc<AppliedEntry>) {
        let Some((_, leader)) = self.led() else { return };
        if came.events.is_empty() {
            return;
        }
        if leader.news.is_empty() && world.chance.coin() {
            return self.hear(world, &came.events);
        }

        let Some((_, leader)) = self.led() else { return };
        leader.news.push_back(Arc::clone(came));
        if leader.news.len() == 1 {
            self.await_news(world);
        }
    }

    fn await_news(&mut self, world: &mut World) {
        if self.led().is_some_and(|(_, leader)| !leader.news.is_empty()) {
            let delay_ms = world.chance.between(0, NEWS_MS);
            self.tree_timer(world, delay_ms, Timer::News);
        }
    }

    fn hear(&mut self, world: &mut World, events: &[News]) {
        for event in events {
            match event {
                News::PoolAdded(pool) => self.build_group(world, *pool),
                News::PoolRemoved(pool) => {
                    if let Some((_, leader)) = self.led() {
                        leader.groups.remove(pool);
                    }
                }
                News::PoolChanged(pool) | News::Dispatch(pool) => self.wake(world, *pool),
                News::NodeFreed { pool, node } => {
                    if let Some(group) =
                        self.led().and_then(|(_, leader)| leader.groups.get_mut(pool))
                    {
                        group.core.on_node_changed(*node);
                    }
                    self.wake(world, *pool);
                }
                News::NodeRemoved { pool, node } => {
                    if let Some(group) =
                        self.led().and_then(|(_, leader)| leader.groups.get_mut(pool))
                    {
                        group.core.on_node_gone(*node);
                    }
                }
                _ => {}
            }
        }

        self.decide(world, |core, now, cluster| core.on_events(now, cluster, events));
    }

    // ---- hosts ----

    /// Calls `decide` on the [`Hosts`] core and carries out the resulting effects.
    pub(super) fn decide<D: IntoIterator<Item = Effect>>(
        &mut self,
        world: &mut World,
        decide: impl FnOnce(&mut Hosts, Now, &Cluster) -> D,
    ) {
        let now = self.now(world);
        let Some((cluster, leader)) = self.led() else { return };
        for effect in decide(&mut leader.hosts, now, cluster) {
            self.carry_out(world, effect);
        }
    }

    pub(super) fn carry_out(&mut self, world: &mut World, effect: Effect) {
        match effect {
            Effect::Say { session, message } => self.say(world, SessionId(session), message),
            Effect::Launch { session, node, attempts } => {
                let read_ms = world.chance.between(0, READ_MS);
                let launch = Timer::Launch { session: SessionId(session), node, attempts };
                self.tree_timer(world, read_ms, launch);
            }
            Effect::Grant { session, node } => {
                let grant = self.led().and_then(|(cluster, _)| parcel::grant(world, cluster, node));
                if let Some(grant) = grant {
                    self.say(world, SessionId(session), LeaderMessage::Grant(grant.into()));
                }
            }
            Effect::Reboot { session, node, asked } => {
                let grant = self.led().and_then(|(cluster, _)| parcel::grant(world, cluster, node));
                if let Some(grant) = grant {
                    self.say(
                        world,
                        SessionId(session),
                        LeaderMessage::Reboot { grant: grant.into(), asked },
                    );
                }
            }
            Effect::End { session } => self.end_soon(world, SessionId(session)),
            Effect::Level { pool, node, slots } => {
                let group = self.led().and_then(|(_, leader)| leader.groups.get_mut(&pool));
                let Some(group) = group else { return };
                match slots {
                    Some(slots) => group.core.on_ask(node, slots),
                    None => return group.core.on_node_gone(node),
                }
                self.wake(world, pool);
            }
            Effect::Propose(Proposal::HostLost { .. })
                if world.is_sabotaged(Sabotage::ForgetHostLoss) => {}
            Effect::Propose(proposal) => {
                world.counts.hosts_lost += u64::from(matches!(proposal, Proposal::HostLost { .. }));
                let mut actions = proposal.actions();
                let last = actions.pop();
                for action in actions {
                    self.propose(world, keys::CLUSTER, action, Waiter::Nobody);
                }
                if let Some(action) = last {
                    self.propose(world, keys::CLUSTER, action, Waiter::Hosts(Box::new(proposal)));
                }
            }
        }
    }

    // ---- pools ----

    /// Drops every pool's actor group and rebuilds it from the state.
    pub fn restart_groups(&mut self, world: &mut World) {
        let pools: Vec<PoolKey> = self
            .led()
            .map(|(_, leader)| leader.groups.keys().copied().collect())
            .unwrap_or_default();
        for pool in pools {
            self.build_group(world, pool);
        }
    }

    fn build_group(&mut self, world: &mut World, pool: PoolKey) {
        let Some((_, leader)) = self.led() else { return };
        let generation = leader.next_generation;
        leader.next_generation += 1;
        let group = PoolGroup { generation, core: Group::new(pool) };
        leader.groups.insert(pool, group);
        self.decide(world, |core, _, cluster| core.levels_of(cluster, pool));
        self.wake(world, pool);
    }

    fn wake(&mut self, world: &mut World, pool: PoolKey) {
        let now = self.now(world);
        let group = self.led().and_then(|(_, leader)| leader.groups.get_mut(&pool));
        if let Some(group) = group
            && group.core.wake()
        {
            let generation = group.generation;
            let pause_ms = group.core.pause_ms(now);
            self.tree_timer(
                world,
                pause_ms,
                Timer::Group { pool, generation, work: GroupWork::Plan },
            );
        }
    }

    fn on_group_work(
        &mut self,
        world: &mut World,
        pool: PoolKey,
        generation: u64,
        work: GroupWork,
    ) {
        let now = self.now(world);
        let Some((cluster, leader)) = self.led() else { return };
        // Ignore work for an earlier generation of the group.
        let group = leader.groups.get_mut(&pool).filter(|group| group.generation == generation);
        let Some(group) = group else { return };

        let plan = match work {
            GroupWork::Plan => group.core.plan(now, cluster, &leader.files),
            GroupWork::Found(tasks) => {
                let takes_file = |task: TaskKey| {
                    let job = cluster.job(cluster.task(task)?.job)?;
                    Some(job_named(&world.scenario, &job.id.to_string()).file_mib > 0)
                };
                let length = u64::from(world.scenario.file_mib()) << 20;
                let file: Arc<[Input]> = [Input { content: FILE, length }].into();
                let found = tasks.into_iter().map(|task| match takes_file(task) {
                    Some(true) => (task, Arc::clone(&file)),
                    _ => (task, [].into()),
                });
                Some(group.core.on_found(now, cluster, &leader.files, found.collect()))
            }
            GroupWork::LookAgain => {
                group.core.on_look_again();
                return self.wake(world, pool);
            }
        };

        if let Some(plan) = plan {
            self.follow_plan(world, pool, generation, plan);
        }
    }

    fn follow_plan(&mut self, world: &mut World, pool: PoolKey, generation: u64, plan: Plan) {
        let (decisions, is_to_look_again) = match plan {
            Plan::LookUp(tasks) => {
                let read_ms = world.chance.between(0, READ_MS);
                let work = GroupWork::Found(tasks);
                return self.tree_timer(world, read_ms, Timer::Group { pool, generation, work });
            }
            Plan::Do { decisions, is_to_look_again } => (decisions, is_to_look_again),
        };

        if is_to_look_again {
            let work = GroupWork::LookAgain;
            self.tree_timer(world, Group::LOOK_AGAIN_MS, Timer::Group { pool, generation, work });
        }

        if decisions.is_empty()
            && world.is_sabotaged(Sabotage::TakeWhateverFits)
            && let Some((account, action)) =
                self.led().and_then(|(cluster, _)| crate::sabotage::whatever_fits(cluster, pool))
        {
            self.propose(world, account, action, Waiter::Nobody);
        }

        for decision in decisions {
            match &decision {
                Decision::MakeRoom { .. } if world.is_sabotaged(Sabotage::MakeNoRoom) => continue,
                Decision::Preempt { attempts, .. } | Decision::MakeRoom { attempts, .. } => {
                    world.counts.put_back += attempts.len() as u64
                }
                Decision::Evict { .. } => world.counts.put_back += 1,
                Decision::Recall { node, attempts } => {
                    world.counts.asked_back += attempts.len() as u64;
                    let node = *node;
                    let attempts = attempts.clone();
                    let message = LeaderMessage::Recall { node, attempts };
                    self.decide(world, |core, _, cluster| core.tell(cluster, node, message));
                    continue;
                }
                Decision::Assign { .. }
                | Decision::AssignGang { .. }
                | Decision::AssignParts { .. } => {}
            }

            let command = self.led().and_then(|(cluster, _)| decision.command(cluster));
            let waiter = Waiter::Group { pool, generation, decision };
            match command {
                Some((account, action)) => self.propose(world, account, action, waiter),
                None => self.answer(world, waiter, Ok(Outcome::Done)),
            }
        }
    }

    /// Builds the message that tells a node's host to start these attempts.
    pub(super) fn chunk(
        &self,
        world: &World,
        node: NodeKey,
        attempts: &[AttemptRef],
    ) -> Option<LeaderMessage> {
        let (_, cluster) = self.replica()?;
        parcel::launch(cluster, |key| self.disk.row(world, key), node, attempts)
    }

    // ---- due commands ----

    fn look_at_formulas(&mut self, world: &mut World) {
        let now = self.wall(world);
        let Some((cluster, leader)) = self.led() else { return };
        let due = leader.scaling.look(now, cluster);
        let mut actions: Vec<Action> =
            due.formulas.iter().filter_map(|formula| formula.run()).collect();

        if due.count_all || !due.uncounted.is_empty() {
            let mut sums = TaskSums::default();
            let mut after = None;
            loop {
                after = cluster.count_tasks(after, &mut sums);
                if after.is_none() {
                    break;
                }
            }
            actions.extend(counted(cluster, &sums, None));
        }

        for action in actions {
            self.propose(world, keys::CLUSTER, action, Waiter::Nobody);
        }
        self.tree_timer(world, LOOK_EVERY_MS, Timer::Formulas);
    }

    /// Proposes all due commands, or sets a timer for the next one if none is due.
    pub(super) fn look_what_is_due(&mut self, world: &mut World) {
        let now = self.wall(world);
        let now_ms = world.now_ms();
        let Some((cluster, leader)) = self.led() else { return };
        if leader.due_proposed > 0 {
            return; // Applying their entry calls this function again.
        }

        let commands = due::commands(now, cluster);
        leader.due_proposed = commands.len();
        if let (true, Some(next)) = (commands.is_empty(), due::next(cluster)) {
            let delay_ms = next.since_ms(now).max(1);
            if leader.due_timer_ms.is_none_or(|timer_ms| now_ms + delay_ms < timer_ms) {
                leader.due_timer_ms = Some(now_ms + delay_ms);
                self.tree_timer(world, delay_ms, Timer::Due);
            }
        }

        for (account, action) in commands {
            self.propose(world, account, action, Waiter::Due);
        }
    }
}

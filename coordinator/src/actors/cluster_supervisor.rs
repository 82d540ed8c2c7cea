//! The supervisor of the leader's pool actors. It owns one `PoolActor` (a group) per pool.
//! Each restart creates a new instance (generation) of the group.
//!
//! A group that panicked or failed is dropped and rebuilt from the replicated state: immediately
//! the first time, then with a back-off that starts at 0.1 s and doubles. After 5 restarts in a
//! minute the back-off is the full 30 s, and the status shows the reason. A group that does not
//! answer a progress check for [`STUCK_MS`] is blocking its arbiter's thread. A thread cannot be
//! killed, so the supervisor abandons that arbiter and moves all its groups to a new one.
//!
//! The supervisor also tells each group what has changed in its pool. Only one such message per
//! group is in flight, and later changes are collected for the next. So a busy group neither loses
//! a change nor delays other pools.

use super::faults::Faults;
use super::host_registry::{AttachGroup, Reallocate, Recall, SendHints};
use super::input_locator::InputLocator;
use super::panic_guard::{ActorStep, GroupFailed, PanicGuard, signal};
use super::pool_actor::{
    DispatcherStatus, PoolActor, PoolActorDependencies, PoolChanges, ProgressCheck, StopPoolActor,
};
use crate::clock;
use crate::engine::Engine;
use actix::{
    Actor, ActorFutureExt, Addr, Arbiter, AsyncContext, Context, Handler, Message, Recipient,
    WrapFuture,
};
use lote_core::state::StateEvent;
use lote_types::model::PoolKey;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// A pool's actor counts as stuck if it has not answered a progress check for this long.
pub const STUCK_MS: u64 = 5_000;
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const BACKOFF_FIRST_MS: u64 = 100;
const BACKOFF_MAX_MS: u64 = 30_000;
const RESTARTS_PER_MINUTE_MAX: usize = 5;
const MINUTE_MS: u64 = 60_000;

/// The supervisor's dependencies and settings.
#[derive(Debug, Clone)]
pub struct SupervisorSettings {
    pub engine: Engine,
    pub inputs: InputLocator,
    pub faults: Faults,
    pub registry: Recipient<AttachGroup>,
    pub reallocate: Recipient<Reallocate>,
    pub recall: Recipient<Recall>,
    pub hints: Recipient<SendHints>,
    /// Number of threads that the pools' actors share.
    pub arbiters: usize,
}

/// The status of a pool's actor, for display.
#[derive(Debug, Clone, serde::Serialize)]
pub struct PoolActorStatus {
    pub pool: u32,
    pub generation: u64,
    /// Restarts within the last minute.
    pub restarts: usize,
    pub last_failure: Option<String>,
    /// Whether the group is stopped and waiting for its back-off to end.
    pub waiting: bool,
    pub dispatcher: Option<DispatcherStatus>,
}

/// Asks for the status of every pool's actor.
#[derive(Debug, Message)]
#[rtype(result = "Vec<PoolActorStatus>")]
pub struct Inspect;

/// The state events since the previous message; `None` if events were missed.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct StateEvents(pub Option<Arc<Vec<StateEvent>>>);

#[derive(Debug)]
struct SupervisedPool {
    generation: u64,
    /// The address of the pool's actor; `None` during the back-off before a restart.
    address: Option<Addr<PoolActor>>,
    arbiter: usize,
    /// The changes that have not been sent to the pool's actor yet.
    unsent_changes: Option<PoolChanges>,
    /// Whether the pool's actor has yet to handle the changes that were last sent to it.
    has_changes_in_flight: bool,
    checked_ms: u64,
    answered_ms: u64,
    restarts_ms: VecDeque<u64>,
    last_failure: Option<String>,
    dispatcher: Option<DispatcherStatus>,
}

#[derive(Debug)]
pub struct ClusterSupervisor {
    settings: SupervisorSettings,
    arbiters: Vec<Arbiter>,
    groups: BTreeMap<PoolKey, SupervisedPool>,
    next_generation: u64,
}

impl ClusterSupervisor {
    pub fn new(settings: SupervisorSettings) -> ClusterSupervisor {
        let arbiters = (0..settings.arbiters.max(1)).map(|_| Arbiter::new()).collect();
        ClusterSupervisor { settings, arbiters, groups: BTreeMap::new(), next_generation: 1 }
    }

    /// Starts and stops pool actors to match the pools in the cluster state, and wakes all of them.
    fn resync(&mut self, ctx: &mut Context<Self>) {
        let pools: Vec<PoolKey> =
            self.settings.engine.read(|cluster| cluster.all_pools().map(|pool| pool.key).collect());
        let removed: Vec<PoolKey> =
            self.groups.keys().copied().filter(|pool| !pools.contains(pool)).collect();
        for pool in removed {
            self.remove(pool);
        }

        for pool in pools {
            self.unsent_changes(pool, ctx).has_pool_changed = true;
            self.send_changes(pool, ctx);
        }
    }

    /// Returns the next message for the pool's actor. Starts the actor if the pool has none yet.
    fn unsent_changes(&mut self, pool: PoolKey, ctx: &mut Context<Self>) -> &mut PoolChanges {
        if !self.groups.contains_key(&pool) {
            self.start_pool_actor(pool, ctx);
        }
        self.group(pool).unsent_changes.get_or_insert_default()
    }

    fn group(&mut self, pool: PoolKey) -> &mut SupervisedPool {
        self.groups.entry(pool).or_insert_with(|| SupervisedPool::new(pool, self.arbiters.len()))
    }

    /// Sends the pool's unsent changes to its actor, once that is running and has handled the
    /// previous ones.
    fn send_changes(&mut self, pool: PoolKey, ctx: &mut Context<Self>) {
        let Some(group) = self.groups.get_mut(&pool) else { return };
        let Some(address) = &group.address else { return };
        if group.has_changes_in_flight {
            return;
        }
        let Some(changes) = group.unsent_changes.take() else { return };

        group.has_changes_in_flight = true;
        let generation = group.generation;
        // An error means that the actor has stopped. Its successor reads the whole state.
        ctx.spawn(address.send(changes).into_actor(self).map(move |_, this, ctx| {
            if let Some(group) = this.groups.get_mut(&pool)
                && group.generation == generation
            {
                group.has_changes_in_flight = false;
                this.send_changes(pool, ctx);
            }
        }));
    }

    fn start_pool_actor(&mut self, pool: PoolKey, ctx: &mut Context<Self>) {
        let generation = self.next_generation;
        self.next_generation += 1;

        let guard = PanicGuard { pool, generation, parent: ctx.address().recipient() };
        let dependencies = PoolActorDependencies {
            guard,
            faults: self.settings.faults.clone(),
            engine: self.settings.engine.clone(),
            inputs: self.settings.inputs.clone(),
            registry: self.settings.registry.clone(),
            reallocate: self.settings.reallocate.clone(),
            recall: self.settings.recall.clone(),
            hints: self.settings.hints.clone(),
        };

        let index = self.group(pool).arbiter;
        let Some(arbiter) = self.arbiters.get(index).map(Arbiter::handle) else { return };

        let group = self.group(pool);
        group.generation = generation;
        group.has_changes_in_flight = false;
        group.answered_ms = clock::monotonic_ms();
        group.checked_ms = group.answered_ms;
        group.address =
            Some(PoolActor::start_in_arbiter(&arbiter, move |_| PoolActor::new(dependencies)));
    }

    fn remove(&mut self, pool: PoolKey) {
        if let Some(SupervisedPool { address: Some(address), .. }) = self.groups.remove(&pool) {
            // Safe to bypass the mailbox limit: this is the actor's last message.
            signal(&address, StopPoolActor);
        }
    }

    fn schedule_restart(&mut self, pool: PoolKey, reason: String, ctx: &mut Context<Self>) {
        let Some(group) = self.groups.get_mut(&pool) else { return };
        if let Some(address) = group.address.take() {
            // Safe to bypass the mailbox limit: this is the actor's last message.
            signal(&address, StopPoolActor);
        }

        let wait_ms = group.record_restart(clock::monotonic_ms());
        let _span = super::pool_actor::pool_span(&self.settings.engine, pool).entered();
        tracing::error!(
            pool = %pool,
            generation = group.generation,
            %reason,
            wait_ms,
            "the scheduler of a pool failed and is being restarted; the pool's tasks keep running"
        );
        group.last_failure = Some(reason);

        ctx.run_later(Duration::from_millis(wait_ms), move |this, ctx| {
            if this.groups.get(&pool).is_some_and(|group| group.address.is_none()) {
                this.start_pool_actor(pool, ctx);
                this.send_changes(pool, ctx);
            }
        });
    }

    fn check_progress(&mut self, ctx: &mut Context<Self>) {
        let now_ms = clock::monotonic_ms();
        let mut stuck = None;
        let mut checks = Vec::new();
        for (pool, group) in &mut self.groups {
            let Some(address) = &group.address else { continue };
            if now_ms.saturating_sub(group.answered_ms) > STUCK_MS
                && group.checked_ms > group.answered_ms
            {
                stuck = Some(group.arbiter);
                continue;
            }

            group.checked_ms = now_ms;
            checks.push((*pool, group.generation, address.send(ProgressCheck)));
        }

        for (pool, generation, check) in checks {
            ctx.spawn(check.into_actor(self).map(move |answer, this, _| {
                let group =
                    this.groups.get_mut(&pool).filter(|group| group.generation == generation);
                if let (Ok(status), Some(group)) = (answer, group) {
                    group.answered_ms = clock::monotonic_ms();
                    group.dispatcher = Some(status);
                }
            }));
        }

        if let Some(arbiter) = stuck {
            self.abandon_arbiter(arbiter, ctx);
        }
    }

    /// Moves all pool actors from a blocked thread (actix arbiter) to a new thread.
    fn abandon_arbiter(&mut self, index: usize, ctx: &mut Context<Self>) {
        let Some(slot) = self.arbiters.get_mut(index) else { return };
        let old = std::mem::replace(slot, Arbiter::new());
        old.stop(); // Takes effect if the thread ever unblocks.

        let pools: Vec<PoolKey> = self
            .groups
            .iter()
            .filter(|(_, group)| group.arbiter == index)
            .map(|(pool, _)| *pool)
            .collect();
        for pool in pools {
            self.schedule_restart(
                pool,
                format!("the scheduler made no progress for {} s", STUCK_MS / 1000),
                ctx,
            );
        }
    }
}

impl SupervisedPool {
    fn new(pool: PoolKey, arbiters: usize) -> SupervisedPool {
        SupervisedPool {
            generation: 0,
            address: None,
            arbiter: pool.0 as usize % arbiters.max(1),
            unsent_changes: None,
            has_changes_in_flight: false,
            checked_ms: 0,
            answered_ms: 0,
            restarts_ms: VecDeque::new(),
            last_failure: None,
            dispatcher: None,
        }
    }

    /// Records a restart and returns the back-off before it, in milliseconds.
    fn record_restart(&mut self, now_ms: u64) -> u64 {
        while self
            .restarts_ms
            .front()
            .is_some_and(|restart_ms| now_ms.saturating_sub(*restart_ms) > MINUTE_MS)
        {
            self.restarts_ms.pop_front();
        }
        self.restarts_ms.push_back(now_ms);

        match self.restarts_ms.len() {
            0 | 1 => 0,
            n if n > RESTARTS_PER_MINUTE_MAX => BACKOFF_MAX_MS,
            n => (BACKOFF_FIRST_MS << (n - 2)).min(BACKOFF_MAX_MS),
        }
    }
}

/// Stops the groups' threads, and so every actor on them. A stuck actor stops when its thread
/// unblocks; until then the engine refuses its proposals ([`Engine::in_term`]).
impl Drop for ClusterSupervisor {
    fn drop(&mut self) {
        for arbiter in &self.arbiters {
            arbiter.stop();
        }
    }
}

impl Actor for ClusterSupervisor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.resync(ctx);
        ctx.run_interval(CHECK_INTERVAL, |this, ctx| this.check_progress(ctx));
    }
}

impl Handler<StateEvents> for ClusterSupervisor {
    type Result = ();
    fn handle(&mut self, message: StateEvents, ctx: &mut Context<Self>) {
        let Some(events) = message.0 else { return self.resync(ctx) };

        let mut changed_pools = BTreeSet::new();
        for event in events.iter() {
            match *event {
                StateEvent::PoolAdded(pool) | StateEvent::PoolChanged(pool) => {
                    self.unsent_changes(pool, ctx).has_pool_changed = true;
                    changed_pools.insert(pool);
                }
                StateEvent::Dispatch(pool) => {
                    self.unsent_changes(pool, ctx);
                    changed_pools.insert(pool);
                }
                StateEvent::NodeFreed { pool, node } => {
                    self.unsent_changes(pool, ctx).freed_nodes.insert(node);
                    changed_pools.insert(pool);
                }
                StateEvent::NodeRemoved { pool, node } => {
                    self.unsent_changes(pool, ctx).removed_nodes.insert(node);
                    changed_pools.insert(pool);
                }
                StateEvent::PoolRemoved(pool) => self.remove(pool),
                _ => {}
            }
        }

        for pool in changed_pools {
            self.send_changes(pool, ctx);
        }
    }
}

impl Handler<GroupFailed> for ClusterSupervisor {
    type Result = ();
    fn handle(&mut self, failed: GroupFailed, ctx: &mut Context<Self>) {
        let current = self.groups.get(&failed.pool).map(|group| group.generation);
        if current == Some(failed.generation) {
            let step = match failed.place {
                ActorStep::Started => "start",
                ActorStep::Handler => "handler",
                ActorStep::Timer => "timer",
            };
            self.schedule_restart(
                failed.pool,
                format!("internal error (panic in a {step}): {}", failed.reason),
                ctx,
            );
        }
    }
}

impl Handler<Inspect> for ClusterSupervisor {
    type Result = actix::MessageResult<Inspect>;
    fn handle(&mut self, _: Inspect, _: &mut Context<Self>) -> Self::Result {
        let status = |(pool, group): (&PoolKey, &SupervisedPool)| PoolActorStatus {
            pool: pool.0,
            generation: group.generation,
            restarts: group.restarts_ms.len(),
            last_failure: group.last_failure.clone(),
            waiting: group.address.is_none(),
            dispatcher: group.dispatcher.clone(),
        };
        actix::MessageResult(self.groups.iter().map(status).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restarts_back_off_and_forget_after_a_minute() {
        let mut group = SupervisedPool::new(PoolKey(3), 2);
        let waits: Vec<u64> = (0..7).map(|n| group.record_restart(n * 10)).collect();
        assert_eq!(waits, [0, 100, 200, 400, 800, 30_000, 30_000]);
        assert_eq!(group.record_restart(10 * MINUTE_MS), 0);
    }
}

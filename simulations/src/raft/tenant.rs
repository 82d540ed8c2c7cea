//! Checks host leases. A leader grants leases without a log entry, so leases are the first
//! guarantee to break when two members believe that they lead.
//!
//! The simulation has one host, with a process that never ends by itself. The host asks the current
//! leader to renew its lease, and the host's keeper kills the process when the lease expires. Each
//! leader keeps a [`LeaseBook`]. When the book shows the host as lost, the leader proposes
//! `HostLost`; once that entry is applied, the task may run elsewhere.

use super::bug::Bug;
use super::client::RunningMembers;
use super::member::Running;
use super::world::World;
use crate::host::keeper::{self, Keeper};
use crate::host::process::Lifetime;
use crate::world::{Source, Stream};
use lote_coordinator::engine::Engine;
use lote_coordinator::replication::MemberId;
use lote_core::state::{Action, Command, IdempotencyKey, keys};
use lote_types::model::{Attempt, AttemptRef, HostKey, TaskKey, Timestamp};
use lote_types::protocol::host::Lease;
use lote_types::protocol::session::{LeaseBook, LeaseClock};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const HOST: HostKey = HostKey(1);
const LEASE_MS: u64 = 2_000;
/// Interval at which a leader checks its lease book.
const TICK: Duration = Duration::from_millis(100);

/// The simulated host that holds the lease.
pub struct Tenant {
    world: Arc<World>,
    bug: Option<Bug>,
    inner: Mutex<Inner>,
}

struct Inner {
    clock: LeaseClock,
    keeper: Keeper<()>,
    attempts: u32,
    /// Indexes of the entries that declared the host lost.
    losses: BTreeSet<u64>,
}

impl Tenant {
    pub fn new(world: Arc<World>, bug: Option<Bug>) -> Tenant {
        let clock = LeaseClock::new();
        let keeper = Keeper::new(Vec::new());
        let inner = Inner { clock, keeper, attempts: 0, losses: BTreeSet::new() };
        Tenant { world, bug, inner: Mutex::new(inner) }
    }

    /// Renews the lease with the same leader as long as that works, and otherwise tries random
    /// members. Never returns.
    pub async fn live(self: Arc<Self>, open: RunningMembers) {
        let mut chance = self.world.random.stream("tenant", &[]);
        let mut leader: Option<(MemberId, Running)> = None;
        loop {
            let asked = leader.take().or_else(|| {
                let open = open.lock();
                let any = chance.below(open.len().max(1) as u64) as usize;
                open.iter().nth(any).map(|(member, running)| (*member, running.clone()))
            });

            let sent_ms = self.world.now_ms();
            self.inner.lock().clock.asked(sent_ms);

            let way = Duration::from_millis(chance.between(1, 3));
            let asking = async {
                let (member, asked) = asked?;
                tokio::time::sleep(way).await;
                let landlord = asked.landlord.clone();
                let bug = self.bug;
                let renewing = asked.process.spawn(async move { landlord.renew(bug).await });
                let lease_ms = renewing.await.ok()??;
                tokio::time::sleep(way).await;
                Some((member, asked, lease_ms))
            };

            let patience = Duration::from_millis(LEASE_MS / 2);
            let mut pause_ms = 100;
            if let Ok(Some((member, asked, lease_ms))) =
                tokio::time::timeout(patience, asking).await
            {
                self.renewed(member, Lease { sent_ms, lease_ms, now: Timestamp::default() });
                leader = Some((member, asked));
                pause_ms = LeaseClock::ping_interval_ms(LEASE_MS);
            }

            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        }
    }

    fn renewed(self: &Arc<Self>, by: MemberId, lease: Lease) {
        let now_ms = self.world.now_ms();
        let mut inner = self.inner.lock();
        inner.clock.renewed(&lease);
        let Some(at_ms) = inner.clock.deadline_ms().filter(|deadline_ms| *deadline_ms > now_ms)
        else {
            return;
        };
        self.world.note(Source::Host(1), "lease", &at_ms.to_le_bytes(), || {
            format!("until {at_ms} by member {by}")
        });

        let mut effects = inner.keeper.set_deadline(at_ms);
        if inner.keeper.attempts().next().is_none() {
            inner.attempts += 1;
            let attempt = AttemptRef { task: TaskKey(1), attempt: Attempt(inner.attempts) };
            let lifetime = Lifetime { run_ms: None, exit_code: 0, term_ms: None, slots: 1 };
            effects.extend(inner.keeper.spawn(now_ms, attempt, (), lifetime));
        }
        drop(inner);

        self.follow(effects);
    }

    /// Schedules the timers that the keeper requests.
    fn follow(self: &Arc<Self>, effects: keeper::Effects) {
        for effect in effects {
            let keeper::Effect::At(at_ms, timer) = effect else { continue };
            if timer == keeper::Timer::Deadline && self.bug == Some(Bug::IgnoreDeadline) {
                continue;
            }

            let tenant = self.clone();
            tokio::spawn(async move {
                let wait_ms = at_ms.saturating_sub(tenant.world.now_ms());
                tokio::time::sleep(Duration::from_millis(wait_ms)).await;
                let effects = tenant.inner.lock().keeper.tick(tenant.world.now_ms(), timer);
                tenant.follow(effects);
            });
        }
    }

    /// Called when a member applies the `HostLost` entry at `index`. From the first such call on,
    /// the task may run elsewhere, so its process must be gone from this host.
    pub fn lost(&self, index: u64) {
        let mut inner = self.inner.lock();
        if !inner.losses.insert(index) {
            return;
        }

        self.world.count(|counts| counts.hosts_lost += 1);
        if let Some(attempt) = inner.keeper.attempts().next() {
            let until_ms = inner.clock.deadline_ms().unwrap_or(0);
            let what = format!(
                "the host is lost, and {attempt} runs there with a lease until {until_ms} ms"
            );
            self.world.violated("one_live_attempt_per_task", what);
        }
    }
}

/// A member's lease state while it leads.
#[derive(Default)]
pub struct LeaseGranter(Mutex<Option<LeaderTerm>>);

struct LeaderTerm {
    /// The handle for proposing commands. It accepts proposals in this term only.
    engine: Engine,
    world: Arc<World>,
    book: LeaseBook,
    /// Whether `HostLost` is being proposed. No lease is renewed until that entry is applied.
    is_losing: bool,
}

impl LeaseGranter {
    /// Begins a term of leadership; `engine` is bound to that term.
    pub fn begin(&self, world: Arc<World>, engine: Engine, bug: Option<Bug>) {
        let now_ms = world.now_ms();
        let lease_ms = if bug == Some(Bug::TrustNoLease) { 1 } else { LEASE_MS };
        let mut book = LeaseBook::new(now_ms, lease_ms);
        book.watch(HOST, now_ms);
        book.set_lease_ms(LEASE_MS);
        *self.0.lock() = Some(LeaderTerm { engine, world, book, is_losing: false });
    }

    pub fn end(&self) {
        *self.0.lock() = None;
    }

    /// Renews the host's lease and returns its length, counted from before the quorum check; `None`
    /// if the renewal is refused.
    async fn renew(&self, bug: Option<Bug>) -> Option<u64> {
        let (engine, world) =
            self.0.lock().as_ref().map(|reign| (reign.engine.clone(), reign.world.clone()))?;
        let asked_ms = world.now_ms();
        if bug != Some(Bug::LeaseWithoutQuorum) {
            engine.linearize().await.ok()?;
        }

        let mut reign = self.0.lock();
        reign.as_mut().filter(|reign| !reign.is_losing)?.book.renew(HOST, world.now_ms(), asked_ms)
    }

    /// Proposes `HostLost` whenever the host's lease has expired. Runs as long as the member's
    /// process.
    pub async fn watch(&self, mut chance: Stream) {
        let mut key = IdempotencyKey(0);
        loop {
            tokio::time::sleep(TICK).await;
            let engine = {
                let mut reign = self.0.lock();
                let Some(reign) = reign.as_mut() else { continue };
                if !reign.is_losing && !reign.book.lost(reign.world.now_ms()).is_empty() {
                    key = IdempotencyKey(u128::from(chance.number()));
                    reign.is_losing = true;
                }
                if !reign.is_losing {
                    continue;
                }
                reign.engine.clone()
            };

            let command =
                Command { account: keys::CLUSTER, key, action: Action::HostLost { host: HOST } };
            // On failure the next tick proposes again, unless this member no longer leads.
            if engine.propose_command(command).await.is_ok()
                && let Some(reign) = self.0.lock().as_mut()
            {
                reign.book.remove(HOST);
                reign.is_losing = false;
            }
        }
    }
}

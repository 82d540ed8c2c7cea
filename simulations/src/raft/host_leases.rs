//! Checks host leases. A leader grants leases without a log entry, so leases are the first
//! guarantee to break when two members believe that they lead.
//!
//! The simulation has one host, with a process that never ends by itself. The host asks the current
//! leader to renew its lease, and the host's keeper kills the process when the lease expires. Each
//! leader keeps a [`LeaseTable`]. When the book shows the host as lost, the leader proposes
//! `HostLost`; once that entry is applied, the task may run elsewhere.

use super::client::RunningMembers;
use super::member::RunningMember;
use super::planted_bugs::Bug;
use super::world::RaftWorld;
use crate::host::keeper::{self, SimulatedKeeper};
use crate::host::process::ProcessBehaviour;
use crate::world::{RandomStream, TraceSource};
use lote_coordinator::engine::Engine;
use lote_coordinator::replication::MemberId;
use lote_core::state::persistence::keys;
use lote_core::state::{Action, Command, IdempotencyKey};
use lote_types::model::{Attempt, AttemptRef, HostKey, TaskKey, Timestamp};
use lote_types::protocol::host::LeaseRenewal;
use lote_types::protocol::session::{LeaseClock, LeaseTable};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const HOST: HostKey = HostKey(1);
const LEASE_MS: u64 = 2_000;
/// Interval at which a leader checks its lease book.
const TICK: Duration = Duration::from_millis(100);

/// The simulated host.
pub struct LeaseHolder {
    world: Arc<RaftWorld>,
    bug: Option<Bug>,
    inner: Mutex<LeaseHolderState>,
}

struct LeaseHolderState {
    clock: LeaseClock,
    keeper: SimulatedKeeper<()>,
    attempts: u32,
    /// Indexes of the entries that declared the host lost.
    losses: BTreeSet<u64>,
}

impl LeaseHolder {
    pub fn new(world: Arc<RaftWorld>, bug: Option<Bug>) -> LeaseHolder {
        let clock = LeaseClock::new();
        let keeper = SimulatedKeeper::new(Vec::new());
        let inner = LeaseHolderState { clock, keeper, attempts: 0, losses: BTreeSet::new() };
        LeaseHolder { world, bug, inner: Mutex::new(inner) }
    }

    /// Renews the lease with the same leader as long as that works, and otherwise tries random
    /// members. Never returns.
    pub async fn run(self: Arc<Self>, members: RunningMembers) {
        let mut rng = self.world.random.stream("tenant", &[]);
        let mut leader: Option<(MemberId, RunningMember)> = None;
        loop {
            let target = leader.take().or_else(|| {
                let members = members.lock();
                let index = rng.below(members.len().max(1) as u64) as usize;
                members.iter().nth(index).map(|(member, running)| (*member, running.clone()))
            });

            let sent_ms = self.world.now_ms();
            self.inner.lock().clock.asked(sent_ms);

            let one_way_delay = Duration::from_millis(rng.between(1, 3));
            let request = async {
                let (member, target) = target?;
                tokio::time::sleep(one_way_delay).await;
                let lease_granter = target.lease_granter.clone();
                let bug = self.bug;
                let renewing = target.process.spawn(async move { lease_granter.renew(bug).await });
                let lease_ms = renewing.await.ok()??;
                tokio::time::sleep(one_way_delay).await;
                Some((member, target, lease_ms))
            };

            let timeout = Duration::from_millis(LEASE_MS / 2);
            let mut pause_ms = 100;
            if let Ok(Some((member, target, lease_ms))) =
                tokio::time::timeout(timeout, request).await
            {
                self.on_renewed(
                    member,
                    LeaseRenewal { sent_ms, lease_ms, now: Timestamp::default() },
                );
                leader = Some((member, target));
                pause_ms = LeaseClock::ping_interval_ms(LEASE_MS);
            }

            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        }
    }

    fn on_renewed(self: &Arc<Self>, member: MemberId, lease: LeaseRenewal) {
        let now_ms = self.world.now_ms();
        let mut inner = self.inner.lock();
        inner.clock.renewed(&lease);
        let Some(at_ms) = inner.clock.deadline_ms().filter(|deadline_ms| *deadline_ms > now_ms)
        else {
            return;
        };
        self.world.trace(TraceSource::Host(1), "lease", &at_ms.to_le_bytes(), || {
            format!("granted by member {member} until {at_ms} ms")
        });

        let mut effects = inner.keeper.set_deadline(at_ms);
        if inner.keeper.attempts().next().is_none() {
            inner.attempts += 1;
            let attempt = AttemptRef { task: TaskKey(1), attempt: Attempt(inner.attempts) };
            let lifetime = ProcessBehaviour { run_ms: None, exit_code: 0, term_ms: None, slots: 1 };
            effects.extend(inner.keeper.spawn(now_ms, attempt, (), lifetime));
        }
        drop(inner);

        self.schedule_timers(effects);
    }

    /// Schedules the timers that the keeper requests.
    fn schedule_timers(self: &Arc<Self>, effects: keeper::KeeperEffects) {
        for effect in effects {
            let keeper::KeeperEffect::At(at_ms, timer) = effect else { continue };
            if timer == keeper::KeeperTimer::Deadline && self.bug == Some(Bug::IgnoreDeadline) {
                continue;
            }

            let holder = self.clone();
            tokio::spawn(async move {
                let wait_ms = at_ms.saturating_sub(holder.world.now_ms());
                tokio::time::sleep(Duration::from_millis(wait_ms)).await;
                let effects = holder.inner.lock().keeper.tick(holder.world.now_ms(), timer);
                holder.schedule_timers(effects);
            });
        }
    }

    /// Called when a member applies the `HostLost` entry at `index`. From the first such call on,
    /// the task may run elsewhere, so its process must be gone from this host.
    pub fn on_host_lost(&self, index: u64) {
        let mut inner = self.inner.lock();
        if !inner.losses.insert(index) {
            return;
        }

        self.world.count(|counts| counts.hosts_lost += 1);
        if let Some(attempt) = inner.keeper.attempts().next() {
            let until_ms = inner.clock.deadline_ms().unwrap_or(0);
            let message = format!(
                "the host was declared lost, but {attempt} is running there with a lease until \
                 {until_ms} ms"
            );
            self.world.report_violation("one_live_attempt_per_task", message);
        }
    }
}

/// A member's lease state while it leads.
#[derive(Default)]
pub struct LeaseGranter(Mutex<Option<LeaderTerm>>);

struct LeaderTerm {
    /// The handle for proposing commands. It accepts proposals in this term only.
    engine: Engine,
    world: Arc<RaftWorld>,
    book: LeaseTable,
    /// Whether `HostLost` is being proposed. No lease is renewed until that entry is applied.
    is_losing: bool,
}

impl LeaseGranter {
    /// Begins a term of leadership; `engine` is bound to that term.
    pub fn begin_term(&self, world: Arc<RaftWorld>, engine: Engine, bug: Option<Bug>) {
        let now_ms = world.now_ms();
        let lease_ms = if bug == Some(Bug::TrustNoLease) { 1 } else { LEASE_MS };
        let mut book = LeaseTable::new(now_ms, lease_ms);
        book.watch(HOST, now_ms);
        book.set_lease_ms(LEASE_MS);
        *self.0.lock() = Some(LeaderTerm { engine, world, book, is_losing: false });
    }

    pub fn end_term(&self) {
        *self.0.lock() = None;
    }

    /// Renews the host's lease and returns its length, counted from before the quorum check; `None`
    /// if the renewal is refused.
    async fn renew(&self, bug: Option<Bug>) -> Option<u64> {
        let (engine, world) =
            self.0.lock().as_ref().map(|term| (term.engine.clone(), term.world.clone()))?;
        let requested_ms = world.now_ms();
        if bug != Some(Bug::LeaseWithoutQuorum) {
            engine.linearize().await.ok()?;
        }

        let mut term = self.0.lock();
        term.as_mut().filter(|term| !term.is_losing)?.book.renew(HOST, world.now_ms(), requested_ms)
    }

    /// Proposes `HostLost` whenever the host's lease has expired. Runs as long as the member's
    /// process.
    pub async fn watch_expiry(&self, mut rng: RandomStream) {
        let mut key = IdempotencyKey(0);
        loop {
            tokio::time::sleep(TICK).await;
            let engine = {
                let mut term = self.0.lock();
                let Some(term) = term.as_mut() else { continue };
                if !term.is_losing && !term.book.lost(term.world.now_ms()).is_empty() {
                    key = IdempotencyKey(u128::from(rng.number()));
                    term.is_losing = true;
                }
                if !term.is_losing {
                    continue;
                }
                term.engine.clone()
            };

            let command =
                Command { account: keys::CLUSTER, key, action: Action::HostLost { host: HOST } };
            // On failure the next tick proposes again, unless this member no longer leads.
            if engine.propose_command(command).await.is_ok()
                && let Some(term) = self.0.lock().as_mut()
            {
                term.book.remove(HOST);
                term.is_losing = false;
            }
        }
    }
}

//! The actor around [`Hosts`]: routes its effects to host sessions and pool groups, and submits its
//! proposals.
//!
//! This actor holds only data that can be rebuilt. Each pool's actor registers here when it starts,
//! and then receives the number of task slots that each of the pool's nodes wants filled. Messages
//! for hosts go straight to the sessions, so they do not depend on a pool's actor.

use super::cluster_supervisor::StateEvents;
use super::host_session::SessionHandle;
use super::message_builder::MessageBuilder;
use super::pool_actor::NodeSlotsWanted;
use crate::clock;
use crate::engine::{Engine, StateChanges};
use actix::{
    Actor, ActorFutureExt, AsyncContext, Context, Handler, Message, Recipient, WrapFuture,
};
use lote_core::leader::{
    HostSessionStatus, Hosts, HostsEffect, HostsProposal, LeaderTime, TICK_MS, WelcomedHost,
};
use lote_core::state::persistence::keys;
use lote_core::state::{Cluster, HostState, StateEvent};
use lote_types::model::{AttemptRef, BootId, HostKey, NodeKey, PoolKey};
use lote_types::protocol::host::LeaderMessage;
use lote_types::protocol::input_hints::InputHints;
use std::collections::BTreeMap;
use std::time::Duration;

const TICK: Duration = Duration::from_millis(TICK_MS);
/// The tick while the state does not change. It only makes a silent host count as lost later.
const IDLE_TICK: Duration = Duration::from_secs(1);

/// Reports that the leader has accepted a host on this session with the `Welcome` message.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct SessionUp {
    pub handle: SessionHandle,
    pub welcomed: WelcomedHost,
}

/// Asks a node's host to give these attempts back, unless it has already started them.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Recall {
    pub node: NodeKey,
    pub attempts: Vec<AttemptRef>,
}

/// Tells nodes' hosts which inputs to fetch in advance.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct SendHints(pub Vec<InputHints>);

#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct SessionDown {
    pub host: HostKey,
    pub session: u64,
}

/// The total number of task slots that a node wants filled.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct SlotsRequested {
    pub host: HostKey,
    pub node: NodeKey,
    pub slots: u32,
}

/// A host asks to renew its lease. A quorum confirmed the leadership after `confirmed_ms`. Returns
/// the granted lease length in milliseconds, or `None` if no lease is granted.
#[derive(Debug, Message)]
#[rtype(result = "Option<u64>")]
pub struct RenewLease {
    pub host: HostKey,
    pub session: u64,
    pub confirmed_ms: u64,
}

/// Registers a pool's newly built group, which then receives the number of task slots that each of
/// its nodes wants filled.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct AttachGroup {
    pub pool: PoolKey,
    pub generation: u64,
    pub group: Recipient<NodeSlotsWanted>,
}

/// Asks the registry to rerun the allocation of nodes to hosts.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Reallocate;

/// Asks for the session and lease status of every watched host.
#[derive(Debug, Message)]
#[rtype(result = "Vec<HostSessionStatus>")]
pub struct GetHostSessionStatus;

/// Reports that a known host sent `Hello`. If the host already has an open session with a different
/// boot id, returns that session: a second machine may be using the same identity.
#[derive(Debug, Message)]
#[rtype(result = "Option<SessionHandle>")]
pub struct HostHello {
    pub host: HostKey,
    pub session: u64,
    pub boot: BootId,
}

/// Asks whether `session` is the newest on which the host sent `Hello` ([`Hosts::is_newest`]).
#[derive(Debug, Message)]
#[rtype(result = "bool")]
pub struct IsNewest {
    pub host: HostKey,
    pub session: u64,
}

#[derive(Debug)]
struct AttachedPool {
    generation: u64,
    address: Recipient<NodeSlotsWanted>,
}

#[derive(Debug)]
pub struct HostRegistry {
    engine: Engine,
    builder: MessageBuilder,
    core: Hosts,
    /// All accepted sessions that are still open, by session number.
    sessions: BTreeMap<u64, SessionHandle>,
    groups: BTreeMap<PoolKey, AttachedPool>,
}

impl HostRegistry {
    pub fn new(engine: Engine, builder: MessageBuilder, lease_ms: u64) -> HostRegistry {
        let core = engine.read(|cluster| Hosts::new(engine.leader_time(), lease_ms, cluster));
        HostRegistry { engine, builder, core, sessions: BTreeMap::new(), groups: BTreeMap::new() }
    }

    /// Runs `decide` on [`Hosts`] and the current cluster state, and carries out the resulting
    /// effects.
    fn decide<D: IntoIterator<Item = HostsEffect>>(
        &mut self,
        ctx: &mut Context<Self>,
        decide: impl FnOnce(&mut Hosts, LeaderTime, &Cluster) -> D,
    ) {
        let core = &mut self.core;
        let effects = self.engine.read(|cluster| decide(core, self.engine.leader_time(), cluster));
        for effect in effects {
            self.apply_effect(effect, ctx);
        }
    }

    fn apply_effect(&mut self, effect: HostsEffect, ctx: &mut Context<Self>) {
        match effect {
            HostsEffect::Say { session, message } => self.send_to_host(session, message),
            HostsEffect::Launch { session, node, attempts } => {
                self.launch(session, node, attempts, ctx)
            }
            HostsEffect::Grant { session, node } => {
                if let Some(grant) = self.builder.grant(&self.engine, node) {
                    self.send_to_host(session, LeaderMessage::Grant(grant.into()));
                }
            }
            HostsEffect::Reboot { session, node, asked } => {
                if let Some(grant) = self.builder.grant(&self.engine, node) {
                    self.send_to_host(
                        session,
                        LeaderMessage::Reboot { grant: grant.into(), asked },
                    );
                }
            }
            HostsEffect::End { session } => {
                if let Some(session) = self.sessions.get(&session) {
                    session.end();
                }
            }
            HostsEffect::Level { pool, node, slots } => {
                if let Some(group) = self.groups.get(&pool) {
                    #[expect(
                        clippy::disallowed_methods,
                        reason = "an actor that is STUCK_MS behind is dropped with its mailbox"
                    )]
                    group.address.do_send(NodeSlotsWanted { node, slots });
                }
            }
            HostsEffect::Propose(proposal) => self.propose(proposal, ctx),
        }
    }

    fn send_to_host(&self, session: u64, message: LeaderMessage) {
        if let Some(session) = self.sessions.get(&session) {
            session.send(message);
        }
    }

    fn launch(
        &self,
        session: u64,
        node: NodeKey,
        attempts: Vec<AttemptRef>,
        ctx: &mut Context<Self>,
    ) {
        let Some(session) = self.sessions.get(&session).cloned() else { return };
        let builder = self.builder.clone();
        let engine = self.engine.clone();
        let work = async move {
            match builder.build(&engine, node, attempts).await {
                Ok(messages) => messages.into_iter().for_each(|message| session.send(message)),
                Err(error) => {
                    tracing::error!(
                        %error,
                        host = %session.host,
                        "could not prepare tasks for a host; its next session will get them"
                    );
                    session.end();
                }
            }
        };
        ctx.spawn(work.into_actor(self));
    }

    fn propose(&self, proposal: HostsProposal, ctx: &mut Context<Self>) {
        // Every new leader sees expired leases for hosts that were lost or removed long ago.
        let live_host_name = |host| {
            self.engine.read(|cluster| {
                cluster
                    .host(host)
                    .filter(|host| host.state != HostState::Lost)
                    .map(|host| host.name.clone())
            })
        };

        match proposal {
            HostsProposal::HostLost { host, is_again: false }
                if let Some(worker) = live_host_name(host) =>
            {
                tracing::warn!(
                    worker,
                    "lost contact with a worker; its tasks will be restarted on other machines, \
                     except those that may still be writing in a real folder"
                );
            }
            HostsProposal::LeaseExpired { host, is_again: false }
                if let Some(worker) = live_host_name(host) =>
            {
                tracing::warn!(
                    worker,
                    "a worker's lease expired, but some of its tasks are allowed to keep running; \
                     waiting for the worker to reconnect"
                );
            }
            _ => {}
        }

        let engine = self.engine.clone();
        let work = async move {
            let mut is_recorded = true;
            for action in proposal.actions() {
                match engine.propose(keys::CLUSTER, action).await {
                    Ok(Ok(_)) => {}
                    Ok(Err(refusal)) => {
                        tracing::debug!(%refusal, "host command rejected as outdated")
                    }
                    Err(error) => {
                        is_recorded = false;
                        // Retries of `HostLost` may continue for hours, so log only its first
                        // failure.
                        if !matches!(
                            proposal,
                            HostsProposal::HostLost { is_again: true, .. }
                                | HostsProposal::LeaseExpired { is_again: true, .. }
                        ) {
                            let what = match &proposal {
                                HostsProposal::HostLost { .. } => "a host is lost",
                                HostsProposal::LeaseExpired { .. }
                                | HostsProposal::HostUnknown { .. } => "a host is not connected",
                                HostsProposal::LeaseSettled { .. } => {
                                    "all hosts have the new lease duration"
                                }
                                HostsProposal::RebootDue { .. } => "a machine is ready to reboot",
                                HostsProposal::GiveUp(_) => "tasks on a lost host have ended",
                                HostsProposal::Allocate(_) => {
                                    "the nodes of pools are assigned to hosts"
                                }
                            };
                            tracing::warn!(
                                what,
                                %error,
                                "could not record a change in the state of the hosts; trying again"
                            );
                        }
                        tokio::time::sleep(TICK).await;
                    }
                }
            }
            (proposal, is_recorded)
        };

        ctx.spawn(work.into_actor(self).map(|(proposal, is_recorded), this, ctx| {
            this.decide(ctx, |core, now, cluster| {
                core.on_answer(now, cluster, &proposal, is_recorded)
            });
        }));
    }

    fn schedule_tick(&self, mut changes: StateChanges, ctx: &mut Context<Self>) {
        let tick = async move {
            tokio::select! {
                () = changes.wait_after(TICK) => {}
                () = clock::next_tick(IDLE_TICK) => {}
            }
            changes
        };
        ctx.spawn(tick.into_actor(self).map(|changes, this, ctx| {
            this.decide(ctx, Hosts::on_tick);
            this.schedule_tick(changes, ctx);
        }));
    }
}

impl Actor for HostRegistry {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        ctx.set_mailbox_capacity(4096);
        self.schedule_tick(self.engine.watch_changes(), ctx);
        self.decide(ctx, Hosts::allocate);
    }
}

impl Handler<SessionUp> for HostRegistry {
    type Result = ();
    fn handle(&mut self, SessionUp { handle, welcomed }: SessionUp, ctx: &mut Context<Self>) {
        self.sessions.insert(handle.session, handle);
        self.decide(ctx, |core, now, cluster| core.on_welcomed(now, cluster, welcomed));
    }
}

impl Handler<Recall> for HostRegistry {
    type Result = ();
    fn handle(&mut self, Recall { node, attempts }: Recall, ctx: &mut Context<Self>) {
        let message = LeaderMessage::Recall { node, attempts };
        self.decide(ctx, |core, _, cluster| core.send_to_node(cluster, node, message));
    }
}

impl Handler<SendHints> for HostRegistry {
    type Result = ();
    fn handle(&mut self, SendHints(all_hints): SendHints, ctx: &mut Context<Self>) {
        for hints in all_hints {
            self.decide(ctx, |core, _, cluster| core.send_hints(cluster, hints));
        }
    }
}

impl Handler<SessionDown> for HostRegistry {
    type Result = ();
    fn handle(&mut self, SessionDown { host, session }: SessionDown, ctx: &mut Context<Self>) {
        self.decide(ctx, |core, _, cluster| core.on_session_over(cluster, host, session));
        self.sessions.remove(&session);
    }
}

impl Handler<HostHello> for HostRegistry {
    type Result = Option<SessionHandle>;
    fn handle(&mut self, hello: HostHello, _: &mut Context<Self>) -> Option<SessionHandle> {
        let HostHello { host, session, boot } = hello;
        let other = self.core.on_hello(self.engine.leader_time(), host, session, boot)?;
        self.sessions.get(&other).cloned()
    }
}

impl Handler<IsNewest> for HostRegistry {
    type Result = bool;
    fn handle(&mut self, IsNewest { host, session }: IsNewest, _: &mut Context<Self>) -> bool {
        self.core.is_newest(host, session)
    }
}

impl Handler<GetHostSessionStatus> for HostRegistry {
    type Result = actix::MessageResult<GetHostSessionStatus>;
    fn handle(&mut self, _: GetHostSessionStatus, _: &mut Context<Self>) -> Self::Result {
        actix::MessageResult(self.core.session_statuses(self.engine.leader_time()))
    }
}

impl Handler<SlotsRequested> for HostRegistry {
    type Result = ();
    fn handle(
        &mut self,
        SlotsRequested { host, node, slots }: SlotsRequested,
        ctx: &mut Context<Self>,
    ) {
        self.decide(ctx, |core, _, cluster| core.on_slot_request(cluster, host, node, slots));
    }
}

impl Handler<RenewLease> for HostRegistry {
    type Result = Option<u64>;
    fn handle(&mut self, renew: RenewLease, _: &mut Context<Self>) -> Option<u64> {
        self.core.on_ping(self.engine.leader_time(), renew.host, renew.session, renew.confirmed_ms)
    }
}

impl Handler<AttachGroup> for HostRegistry {
    type Result = ();
    fn handle(&mut self, attach: AttachGroup, ctx: &mut Context<Self>) {
        let AttachGroup { pool, generation, group } = attach;
        if self.groups.get(&pool).is_none_or(|attached| attached.generation < generation) {
            self.groups.insert(pool, AttachedPool { generation, address: group });
            self.decide(ctx, |core, _, cluster| core.slot_requests_of(cluster, pool));
        }
    }
}

impl Handler<Reallocate> for HostRegistry {
    type Result = ();
    fn handle(&mut self, _: Reallocate, ctx: &mut Context<Self>) {
        self.decide(ctx, Hosts::allocate);
    }
}

impl Handler<StateEvents> for HostRegistry {
    type Result = ();
    fn handle(&mut self, message: StateEvents, ctx: &mut Context<Self>) {
        let Some(events) = message.0 else { return self.decide(ctx, Hosts::on_events_missed) };
        self.decide(ctx, |core, now, cluster| core.on_events(now, cluster, &events));
        for event in events.iter() {
            match event {
                StateEvent::PoolRemoved(pool) => _ = self.groups.remove(pool),
                StateEvent::HostFailed(host) => self.log_fault(*host),
                _ => {}
            }
        }
    }
}

impl HostRegistry {
    fn log_fault(&self, host: HostKey) {
        let fault = self.engine.read(|cluster| {
            Some((cluster.host(host)?.name.clone(), cluster.planned_drain(host)?.reason.clone()))
        });
        if let Some((worker, reason)) = fault {
            tracing::warn!(worker, reason, "a worker was drained after a failure");
        }
    }
}

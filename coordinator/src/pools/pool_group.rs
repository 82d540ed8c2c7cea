//! The actor that runs a pool's scheduler ([`Group`]). The actor proposes the scheduler's
//! decisions, and tracks the pool's resize timeout.
//!
//! This actor sends no assignments to hosts. The host registry does that when the state's events
//! report a committed assignment. So every attempt is in the state before a node runs it, and
//! reaches the node even if this group stops in between.

use super::faults::Faults;
use super::guard::{ActorStep, Guard};
use super::host_registry::{AttachGroup, Reallocate, Recall};
use super::inputs::InputLocator;
use crate::clock;
use crate::engine::{Engine, Unavailable};
use actix::{
    Actor, ActorContext, ActorFutureExt, AsyncContext, Context, Handler, Message, MessageResult,
    Recipient, SpawnHandle, WrapFuture,
};
use lote_core::leader::{Group, Plan};
use lote_core::scheduling::{Decision, gives_up};
use lote_core::state::{Outcome, Reply};
use lote_types::model::{AllocationState, NodeKey, TaskKey};
use std::sync::Arc;
use std::time::Duration;

/// The dependencies of a pool's actor.
#[derive(Debug, Clone)]
pub struct GroupParts {
    pub guard: Guard,
    pub faults: Faults,
    pub engine: Engine,
    pub inputs: InputLocator,
    pub registry: Recipient<AttachGroup>,
    pub reallocate: Recipient<Reallocate>,
    pub recall: Recipient<Recall>,
}

/// Notifies a pool's actor of a change in the pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Message)]
#[rtype(result = "()")]
pub enum PoolNews {
    /// Tasks may be ready to dispatch.
    Dispatch,
    Changed,
    /// This node has more free capacity than before.
    Freed(NodeKey),
    /// This node was removed.
    Removed(NodeKey),
}

/// The total number of task slots that a node wants filled; `None` while its host has no session.
#[derive(Debug, Clone, Message)]
#[rtype(result = "()")]
pub struct NodeLevel {
    pub node: NodeKey,
    pub slots: Option<u32>,
}

/// The supervisor's progress check. It stays unanswered while the group's thread is blocked.
#[derive(Debug, Message)]
#[rtype(result = "DispatcherStatus")]
pub struct Check;

/// The group's activity, for display.
#[derive(Debug, Clone, Default, serde::Serialize)]
pub struct DispatcherStatus {
    pub nodes: usize,
    pub proposals_in_flight: usize,
    pub assigned: u64,
}

/// Stops this instance of the pool's actor.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Stop;

/// How long to wait before planning again after the engine could not take a proposal.
const RETRY_AFTER: Duration = Duration::from_millis(50);
/// Delay after a resize times out before checking that the resize has ended.
const RESIZE_ENDS_WITHIN: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub struct PoolGroup {
    parts: GroupParts,
    core: Group,
    assigned: u64,
    /// Timer for the pool's resize timeout.
    resize: Option<SpawnHandle>,
}

impl PoolGroup {
    pub fn new(parts: GroupParts) -> PoolGroup {
        let core = Group::new(parts.guard.pool);
        PoolGroup { parts, core, assigned: 0, resize: None }
    }

    fn step(
        &mut self,
        place: ActorStep,
        ctx: &mut Context<Self>,
        work: impl FnOnce(&mut PoolGroup, &mut Context<Self>),
    ) {
        let guard = self.parts.guard.clone();
        guard.step(place, self, ctx, work);
    }

    fn wake(&mut self, ctx: &mut Context<Self>) {
        if self.core.wake() {
            match self.core.pause_ms(clock::now()) {
                0 => ctx.notify(MakePlan),
                ms => _ = ctx.notify_later(MakePlan, Duration::from_millis(ms)),
            }
        }
    }

    fn plan(&mut self, ctx: &mut Context<Self>) {
        let core = &mut self.core;
        let holdings = self.parts.inputs.holdings();
        if let Some(plan) =
            self.parts.engine.read(|cluster| core.plan(clock::now(), cluster, holdings))
        {
            self.carry_out(plan, ctx);
        }
    }

    fn carry_out(&mut self, plan: Plan, ctx: &mut Context<Self>) {
        let (decisions, is_to_look_again) = match plan {
            Plan::LookUp(tasks) => return self.look_up(tasks, ctx),
            Plan::Do { decisions, is_to_look_again } => (decisions, is_to_look_again),
        };

        for decision in decisions {
            match decision {
                Decision::Recall { node, attempts } => {
                    self.parts.recall.do_send(Recall { node, attempts })
                }
                decision => self.propose(decision, ctx),
            }
        }

        if is_to_look_again {
            ctx.notify_later(Replan, Duration::from_millis(Group::LOOK_AGAIN_MS));
        }
    }

    /// Looks up the large input files of these tasks, then continues planning.
    fn look_up(&mut self, tasks: Vec<TaskKey>, ctx: &mut Context<Self>) {
        let inputs = self.parts.inputs.clone();
        let nothing: Vec<_> = tasks.iter().map(|task| (*task, Arc::from([]))).collect();
        let reading = tokio::task::spawn_blocking(move || inputs.of(&tasks));

        ctx.spawn(reading.into_actor(self).map(|found, this, ctx| {
            this.step(ActorStep::Handler, ctx, |this, ctx| {
                // If the lookup fails, place the tasks as if they had no input files.
                let found = found.unwrap_or(nothing);
                let core = &mut this.core;
                let holdings = this.parts.inputs.holdings();
                let plan = this
                    .parts
                    .engine
                    .read(|cluster| core.on_found(clock::now(), cluster, holdings, found));
                this.carry_out(plan, ctx);
            });
        }));
    }

    fn propose(&mut self, decision: Decision, ctx: &mut Context<Self>) {
        let engine = self.parts.engine.clone();
        let work = async move {
            let reply = match engine.read(|cluster| decision.command(cluster)) {
                Some((account, action)) => engine.propose(account, action).await,
                None => Ok(Ok(Outcome::Done)),
            };
            (decision, reply)
        };

        ctx.spawn(work.into_actor(self).map(|(decision, reply), this, ctx| {
            this.step(ActorStep::Handler, ctx, |this, ctx| this.answered(&decision, reply, ctx));
        }));
    }

    fn answered(
        &mut self,
        decision: &Decision,
        reply: Result<Reply, Unavailable>,
        ctx: &mut Context<Self>,
    ) {
        self.core.on_answer(decision);
        match reply {
            Ok(reply) => {
                match reply {
                    Ok(Outcome::Assigned(attempts)) => self.assigned += attempts.len() as u64,
                    Ok(_) => {}
                    Err(refusal) => {
                        tracing::debug!(
                            ?decision,
                            %refusal,
                            "the cluster rejected a scheduling decision; the next plan replaces it"
                        )
                    }
                }
                self.wake(ctx);
            }
            Err(error) => {
                tracing::debug!(
                    ?decision,
                    %error,
                    "could not record a scheduling decision; the next plan replaces it"
                );
                ctx.notify_later(PoolNews::Dispatch, RETRY_AFTER);
            }
        }
    }

    /// Sets a timer that reruns the allocation when the pool's resize times out. The cluster-wide
    /// `Allocator` decides which nodes to grant or revoke and when to give up, because pools
    /// compete for the same hosts.
    fn watch_resize(&mut self, ctx: &mut Context<Self>) {
        if let Some(timer) = self.resize.take() {
            ctx.cancel_future(timer);
        }

        let pool = self.parts.guard.pool;
        let due = self.parts.engine.read(|cluster| {
            gives_up(cluster.pool(pool).filter(|pool| pool.allocation != AllocationState::Steady)?)
        });
        let Some(due) = due else { return };

        let wait_ms = due.since_ms(clock::wall()) + 1;
        self.resize = Some(ctx.run_later(Duration::from_millis(wait_ms), move |this, ctx| {
            this.step(ActorStep::Timer, ctx, |this, ctx| {
                this.parts.faults.strike(pool, ActorStep::Timer);
                this.parts.reallocate.do_send(Reallocate);
                // If the local clock is ahead of the log's timestamps, the resize is still open:
                // check again shortly.
                this.resize = Some(ctx.notify_later(PoolNews::Changed, RESIZE_ENDS_WITHIN));
            });
        }));
    }
}

/// A message from the actor to itself: plan task assignments now.
#[derive(Debug, Message)]
#[rtype(result = "()")]
struct MakePlan;

/// A timer message from the actor to itself: plan again, because tasks are waiting for free
/// capacity.
#[derive(Debug, Message)]
#[rtype(result = "()")]
struct Replan;

impl Actor for PoolGroup {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.step(ActorStep::Started, ctx, |this, ctx| {
            let Guard { pool, generation, .. } = this.parts.guard;
            this.parts.faults.strike(pool, ActorStep::Started);
            this.wake(ctx);
            this.watch_resize(ctx);
            // The registry replies with the number of task slots that each connected node of the
            // pool wants filled.
            this.parts.registry.do_send(AttachGroup {
                pool,
                generation,
                group: ctx.address().recipient(),
            });
        });
    }
}

impl Handler<PoolNews> for PoolGroup {
    type Result = ();
    fn handle(&mut self, news: PoolNews, ctx: &mut Context<Self>) {
        self.step(ActorStep::Handler, ctx, |this, ctx| match news {
            PoolNews::Dispatch => this.wake(ctx),
            PoolNews::Changed => {
                this.wake(ctx);
                this.parts.reallocate.do_send(Reallocate);
                this.watch_resize(ctx);
            }
            PoolNews::Freed(node) => {
                this.core.on_node_changed(node);
                this.wake(ctx);
            }
            PoolNews::Removed(node) => this.core.on_node_gone(node),
        });
    }
}

impl Handler<MakePlan> for PoolGroup {
    type Result = ();
    fn handle(&mut self, _: MakePlan, ctx: &mut Context<Self>) {
        self.step(ActorStep::Handler, ctx, |this, ctx| {
            this.parts.faults.strike(this.parts.guard.pool, ActorStep::Handler);
            this.plan(ctx);
        });
    }
}

impl Handler<Replan> for PoolGroup {
    type Result = ();
    fn handle(&mut self, _: Replan, ctx: &mut Context<Self>) {
        self.step(ActorStep::Handler, ctx, |this, ctx| {
            this.core.on_look_again();
            this.wake(ctx);
        });
    }
}

impl Handler<NodeLevel> for PoolGroup {
    type Result = ();
    fn handle(&mut self, level: NodeLevel, ctx: &mut Context<Self>) {
        self.step(ActorStep::Handler, ctx, |this, ctx| match level.slots {
            Some(slots) => {
                this.core.on_ask(level.node, slots);
                this.wake(ctx);
            }
            None => this.core.on_node_gone(level.node),
        });
    }
}

impl Handler<Check> for PoolGroup {
    type Result = MessageResult<Check>;
    fn handle(&mut self, _: Check, ctx: &mut Context<Self>) -> Self::Result {
        // Also plan without any event: a notification may have been dropped, or another node may be
        // able to start a queued task.
        self.step(ActorStep::Handler, ctx, |this, ctx| this.wake(ctx));
        MessageResult(DispatcherStatus {
            nodes: self.core.nodes(),
            proposals_in_flight: self.core.assignments(),
            assigned: self.assigned,
        })
    }
}

impl Handler<Stop> for PoolGroup {
    type Result = ();
    fn handle(&mut self, _: Stop, ctx: &mut Context<Self>) {
        ctx.stop();
    }
}

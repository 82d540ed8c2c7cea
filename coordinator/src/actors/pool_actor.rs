//! The actor that runs a pool's scheduler ([`PoolScheduler`]). The actor proposes the scheduler's
//! decisions, and tracks the pool's resize timeout.
//!
//! This actor sends no assignments to hosts. The host registry does that when the state's events
//! report a committed assignment. So every attempt is in the state before a node runs it, and
//! reaches the node even if this group stops in between.

use super::faults::Faults;
use super::host_registry::{AttachGroup, Reallocate, Recall, SendHints};
use super::input_locator::InputLocator;
use super::panic_guard::{ActorStep, PanicGuard};
use crate::engine::{Engine, Unavailable};
use actix::{
    Actor, ActorContext, ActorFutureExt, AsyncContext, Context, Handler, Message, MessageResult,
    Recipient, SpawnHandle, WrapFuture,
};
use lote_core::leader::LeaderTime;
use lote_core::leader::{NextAction, PoolScheduler};
use lote_core::scheduling::{DispatchDecision, resize_deadline};
use lote_core::state::{CommandOutcome, Reply};
use lote_types::model::{AllocationState, NodeKey, PoolKey, TaskKey};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The dependencies of a pool's actor.
#[derive(Debug, Clone)]
pub struct PoolActorDependencies {
    pub guard: PanicGuard,
    pub faults: Faults,
    pub engine: Engine,
    pub inputs: InputLocator,
    pub registry: Recipient<AttachGroup>,
    pub reallocate: Recipient<Reallocate>,
    pub recall: Recipient<Recall>,
    pub hints: Recipient<SendHints>,
}

/// What has changed in a pool since the previous such message. Even an empty one makes the actor
/// plan, because tasks may be ready to dispatch.
#[derive(Debug, Default, Message)]
#[rtype(result = "()")]
pub struct PoolChanges {
    /// Whether the pool itself has changed, for example its target size.
    pub has_pool_changed: bool,
    /// Nodes that have more free capacity than before.
    pub freed_nodes: BTreeSet<NodeKey>,
    pub removed_nodes: BTreeSet<NodeKey>,
}

/// The total number of task slots that a node wants filled; `None` while its host has no session.
#[derive(Debug, Clone, Message)]
#[rtype(result = "()")]
pub struct NodeSlotsWanted {
    pub node: NodeKey,
    pub slots: Option<u32>,
}

/// The supervisor's progress check. It stays unanswered while the group's thread is blocked.
#[derive(Debug, Message)]
#[rtype(result = "DispatcherStatus")]
pub struct ProgressCheck;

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
pub struct StopPoolActor;

/// How long to wait before planning again after the engine could not take a proposal.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Delay after a resize times out before checking that the resize has ended.
const RESIZE_RECHECK_DELAY: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub struct PoolActor {
    dependencies: PoolActorDependencies,
    span: tracing::Span,
    core: PoolScheduler,
    assigned: u64,
    /// Timer for the pool's resize timeout.
    resize_timer: Option<SpawnHandle>,
    is_sending_hints: bool,
}

impl PoolActor {
    pub fn new(dependencies: PoolActorDependencies) -> PoolActor {
        let core = PoolScheduler::new(dependencies.guard.pool);
        let span = pool_span(&dependencies.engine, dependencies.guard.pool);
        PoolActor {
            dependencies,
            span,
            core,
            assigned: 0,
            resize_timer: None,
            is_sending_hints: false,
        }
    }

    fn step(
        &mut self,
        step: ActorStep,
        ctx: &mut Context<Self>,
        work: impl FnOnce(&mut PoolActor, &mut Context<Self>),
    ) {
        let guard = self.dependencies.guard.clone();
        self.span.clone().in_scope(|| guard.step(step, self, ctx, work));
    }

    fn now(&self) -> LeaderTime {
        self.dependencies.engine.leader_time()
    }

    fn wake(&mut self, ctx: &mut Context<Self>) {
        if self.core.wake() {
            match self.core.pause_ms(self.now()) {
                0 => ctx.notify(MakePlan),
                ms => _ = ctx.notify_later(MakePlan, Duration::from_millis(ms)),
            }
        }
    }

    fn plan(&mut self, ctx: &mut Context<Self>) {
        let now = self.now();
        let core = &mut self.core;
        let holdings = self.dependencies.inputs.holdings();
        if let Some(plan) =
            self.dependencies.engine.read(|cluster| core.plan(now, cluster, holdings))
        {
            self.execute_plan(plan, ctx);
        }
    }

    fn execute_plan(&mut self, plan: NextAction, ctx: &mut Context<Self>) {
        let (decisions, should_replan) = match plan {
            NextAction::LookUp(tasks) => return self.look_up_inputs(tasks, ctx),
            NextAction::Do { decisions, is_to_look_again: should_replan } => {
                (decisions, should_replan)
            }
        };

        for decision in decisions {
            match decision {
                DispatchDecision::Recall { node, attempts } => {
                    #[expect(clippy::disallowed_methods, reason = "one for each queued attempt")]
                    self.dependencies.recall.do_send(Recall { node, attempts });
                }
                decision => self.propose(decision, ctx),
            }
        }

        if should_replan {
            ctx.notify_later(Replan, Duration::from_millis(PoolScheduler::LOOK_AGAIN_MS));
        }
        self.send_hints(ctx);
    }

    /// Checks and sends the changed hints. One batch is under way at a time, which keeps their
    /// order, and plans do not wait for it.
    fn send_hints(&mut self, ctx: &mut Context<Self>) {
        if self.is_sending_hints {
            return;
        }
        let changes = self.core.take_hint_changes();
        if changes.is_empty() {
            return;
        }

        self.is_sending_hints = true;
        let inputs = self.dependencies.inputs.clone();
        let registry = self.dependencies.hints.clone();
        let sending = async move {
            // Hints that get lost cost only time.
            let checking = tokio::task::spawn_blocking(move || inputs.permitted_hints(changes));
            if let Ok(hints) = checking.await {
                let _ = registry.send(SendHints(hints)).await;
            }
        };

        ctx.spawn(sending.into_actor(self).map(|(), this, ctx| {
            this.step(ActorStep::Handler, ctx, |this, ctx| {
                this.is_sending_hints = false;
                this.send_hints(ctx);
            });
        }));
    }

    /// Looks up the large input files of these tasks, then continues planning.
    fn look_up_inputs(&mut self, tasks: Vec<TaskKey>, ctx: &mut Context<Self>) {
        let inputs = self.dependencies.inputs.clone();
        let no_inputs: Vec<_> = tasks.iter().map(|task| (*task, Arc::from([]))).collect();
        let lookup = tokio::task::spawn_blocking(move || inputs.find_inputs(&tasks));

        ctx.spawn(lookup.into_actor(self).map(|found, this, ctx| {
            this.step(ActorStep::Handler, ctx, |this, ctx| {
                // If the lookup fails, place the tasks as if they had no input files.
                let found = found.unwrap_or(no_inputs);
                let now = this.now();
                let core = &mut this.core;
                let holdings = this.dependencies.inputs.holdings();
                let plan = this
                    .dependencies
                    .engine
                    .read(|cluster| core.on_inputs_found(now, cluster, holdings, found));
                this.execute_plan(plan, ctx);
            });
        }));
    }

    fn propose(&mut self, decision: DispatchDecision, ctx: &mut Context<Self>) {
        let engine = self.dependencies.engine.clone();
        let work = async move {
            let reply = match engine.read(|cluster| decision.command(cluster)) {
                Some((account, action)) => engine.propose(account, action).await,
                None => Ok(Ok(CommandOutcome::Done)),
            };
            (decision, reply)
        };

        ctx.spawn(work.into_actor(self).map(|(decision, reply), this, ctx| {
            this.step(ActorStep::Handler, ctx, |this, ctx| this.on_reply(&decision, reply, ctx));
        }));
    }

    fn on_reply(
        &mut self,
        decision: &DispatchDecision,
        reply: Result<Reply, Unavailable>,
        ctx: &mut Context<Self>,
    ) {
        self.core.on_answer(decision);
        match reply {
            Ok(reply) => {
                match reply {
                    Ok(CommandOutcome::Assigned(attempts)) => {
                        self.assigned += attempts.len() as u64
                    }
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
                ctx.notify_later(PoolChanges::default(), RETRY_DELAY);
            }
        }
    }

    /// Sets a timer that reruns the allocation when the pool's resize times out. The cluster-wide
    /// `Allocator` decides which nodes to grant or revoke and when to give up, because pools
    /// compete for the same hosts.
    fn watch_resize(&mut self, ctx: &mut Context<Self>) {
        if let Some(timer) = self.resize_timer.take() {
            ctx.cancel_future(timer);
        }

        let pool = self.dependencies.guard.pool;
        let due = self.dependencies.engine.read(|cluster| {
            resize_deadline(
                cluster.pool(pool).filter(|pool| pool.allocation != AllocationState::Steady)?,
            )
        });
        let Some(due) = due else { return };

        let wait_ms = due.since_ms(self.now().time) + 1;
        self.resize_timer =
            Some(ctx.run_later(Duration::from_millis(wait_ms), move |this, ctx| {
                this.step(ActorStep::Timer, ctx, |this, ctx| {
                    this.dependencies.faults.trigger(pool, ActorStep::Timer);
                    #[expect(
                        clippy::disallowed_methods,
                        reason = "one for each RESIZE_RECHECK_DELAY"
                    )]
                    this.dependencies.reallocate.do_send(Reallocate);
                    // If the local clock is ahead of the log's timestamps, the resize is still
                    // open: check again shortly.
                    let recheck = PoolChanges { has_pool_changed: true, ..PoolChanges::default() };
                    this.resize_timer = Some(ctx.notify_later(recheck, RESIZE_RECHECK_DELAY));
                });
            }));
    }
}

/// Adds a pool's id to the log lines about it.
pub(super) fn pool_span(engine: &Engine, pool: PoolKey) -> tracing::Span {
    let id = engine.read(|cluster| cluster.pool(pool).map(|pool| pool.id.to_string()));
    tracing::error_span!(target: "lote_span", "pool", pool = %id.unwrap_or_default())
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

impl Actor for PoolActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.step(ActorStep::Started, ctx, |this, ctx| {
            let PanicGuard { pool, generation, .. } = this.dependencies.guard;
            this.dependencies.faults.trigger(pool, ActorStep::Started);
            this.wake(ctx);
            this.watch_resize(ctx);
            // The registry replies with the number of task slots that each connected node of the
            // pool wants filled.
            #[expect(clippy::disallowed_methods, reason = "one for each start of the actor")]
            this.dependencies.registry.do_send(AttachGroup {
                pool,
                generation,
                group: ctx.address().recipient(),
            });
        });
    }
}

impl Handler<PoolChanges> for PoolActor {
    type Result = ();
    fn handle(&mut self, changes: PoolChanges, ctx: &mut Context<Self>) {
        self.step(ActorStep::Handler, ctx, |this, ctx| {
            for node in changes.freed_nodes {
                this.core.on_node_changed(node);
            }
            for node in changes.removed_nodes {
                this.core.on_node_gone(node);
            }

            if changes.has_pool_changed {
                #[expect(
                    clippy::disallowed_methods,
                    reason = "the next events wait for the registry"
                )]
                this.dependencies.reallocate.do_send(Reallocate);
                this.watch_resize(ctx);
            }

            this.wake(ctx);
        });
    }
}

impl Handler<MakePlan> for PoolActor {
    type Result = ();
    fn handle(&mut self, _: MakePlan, ctx: &mut Context<Self>) {
        self.step(ActorStep::Handler, ctx, |this, ctx| {
            this.dependencies.faults.trigger(this.dependencies.guard.pool, ActorStep::Handler);
            this.plan(ctx);
        });
    }
}

impl Handler<Replan> for PoolActor {
    type Result = ();
    fn handle(&mut self, _: Replan, ctx: &mut Context<Self>) {
        self.step(ActorStep::Handler, ctx, |this, ctx| {
            this.core.on_recheck_timer();
            this.wake(ctx);
        });
    }
}

impl Handler<NodeSlotsWanted> for PoolActor {
    type Result = ();
    fn handle(&mut self, level: NodeSlotsWanted, ctx: &mut Context<Self>) {
        self.step(ActorStep::Handler, ctx, |this, ctx| match level.slots {
            Some(slots) => {
                this.core.on_slot_request(level.node, slots);
                this.wake(ctx);
            }
            None => this.core.on_node_gone(level.node),
        });
    }
}

impl Handler<ProgressCheck> for PoolActor {
    type Result = MessageResult<ProgressCheck>;
    fn handle(&mut self, _: ProgressCheck, ctx: &mut Context<Self>) -> Self::Result {
        // Also plan without any event: the periodic recheck of nodes may be due, or another node may
        // be able to start a queued task.
        self.step(ActorStep::Handler, ctx, |this, ctx| this.wake(ctx));
        MessageResult(DispatcherStatus {
            nodes: self.core.nodes(),
            proposals_in_flight: self.core.assignments(),
            assigned: self.assigned,
        })
    }
}

impl Handler<StopPoolActor> for PoolActor {
    type Result = ();
    fn handle(&mut self, _: StopPoolActor, ctx: &mut Context<Self>) {
        ctx.stop();
    }
}

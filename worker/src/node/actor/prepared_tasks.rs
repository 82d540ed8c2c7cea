//! Runs the batches that prepare queued tasks in advance.

use super::{NodeActor, recipients};
use crate::attempt::actor::prepare_in_advance;
use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use std::sync::Arc;

impl NodeActor {
    pub(super) fn prepare_queued_tasks(&mut self, ctx: &mut Context<Self>) {
        // A prolog or a health check comes before anything else that is done for a task.
        if self.host.hooks.delays_tasks() {
            return;
        }
        let tasks = self.machine.take_tasks_to_prepare(self.host.clock.now());
        if tasks.is_empty() {
            return;
        }

        let host = Arc::clone(&self.host);
        let node = Arc::clone(&self.context);
        let preparing = prepare_in_advance(host, node, tasks, recipients(ctx));
        ctx.spawn(preparing.into_actor(self).map(|prepared, actor, ctx| {
            actor.step(ctx, |machine, now| machine.on_tasks_prepared(now, &prepared));
        }));
    }
}

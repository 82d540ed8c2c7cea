//! Measures whether a running attempt leaves its GPUs idle, warns its owner, and tells the leader.

use super::{AttemptActor, AttemptSubject};
use crate::attempt::idle::{Activity, IdleWatch};
use actix::{ActorFutureExt, AsyncContext, Context, Handler, Message, WrapFuture};
use lote_keeper::measure;
use lote_keeper::measure::Measured;
use lote_types::model::{IdleQuestion, IdleReport};
use lote_types::protocol::host::HostMessage;
use lote_types::words::duration;
use std::time::Duration;

/// The leader asks whether the attempt is still idle.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct ConfirmIdle(pub IdleQuestion);

#[derive(Debug)]
pub(super) struct Idling {
    watch: IdleWatch,
    /// Whether a measurement is under way. The leader repeats its question, so none has to queue.
    is_looking: bool,
    /// The latest question, which the next finished measurement answers.
    question: Option<IdleQuestion>,
}

impl AttemptActor {
    pub(super) fn watch_idleness(&mut self, ctx: &mut Context<Self>) {
        let AttemptSubject::Task(work) = &self.subject else { return };
        let Some(watch) = IdleWatch::of(&work.launch, self.host.clock.now()) else { return };
        ctx.run_interval(Duration::from_millis(watch.look_every_ms()), AttemptActor::look_if_idle);
        self.idling = Some(Box::new(Idling { watch, is_looking: false, question: None }));
    }

    fn look_if_idle(&mut self, ctx: &mut Context<Self>) {
        let Some(idling) = self.idling.as_mut().filter(|idling| !idling.is_looking) else { return };
        idling.is_looking = true;

        let keeper = self.host.data_dir.join("keeper");
        let keys = [self.key()];
        let look = tokio::task::spawn_blocking(move || measure::ask(&keeper, &keys).ok());
        ctx.spawn(
            look.into_actor(self)
                .map(|measured, actor, _| actor.report_idleness(measured.ok().flatten())),
        );
    }

    fn report_idleness(&mut self, measured: Option<Measured>) {
        let key = self.key();
        let (AttemptSubject::Task(work), Some(idling)) = (&self.subject, &mut self.idling) else {
            return;
        };
        let node = self.node.grant.node;
        let now = self.host.clock.now();

        let gpus_ms = self.host.machine.gpus_unused_ms((node, work.owner()));
        let unused_ms = gpus_ms.min(self.host.terminals.since_typing_ms(&key).unwrap_or(u64::MAX));
        let was_warned = idling.watch.idle().is_some();
        idling.watch.note(
            now,
            measured.map(|Measured { cpu_percent, cpu_ms, .. }| Activity {
                unused_ms,
                cpu_percent,
                cpu_ms,
            }),
        );
        idling.is_looking = false;

        let idle = idling.watch.idle();
        if !was_warned && let Some(span) = idle {
            let left = duration(span.until.since_ms(now.time));
            let warning = format!(
                "this task leaves its GPUs idle; in {left} it may be ended for a waiting job"
            );
            self.host.terminals.notify(&key, &warning);
        }

        // Every look is reported, because a change of leader drops messages.
        let report =
            IdleReport { attempt: work.launch.attempt, idle, answers: idling.question.take() };
        self.host.outgoing.push(HostMessage::Idle { node, report });
    }
}

impl Handler<ConfirmIdle> for AttemptActor {
    type Result = ();

    fn handle(&mut self, ConfirmIdle(question): ConfirmIdle, ctx: &mut Self::Context) {
        if let Some(idling) = &mut self.idling {
            idling.question = Some(question);
            self.look_if_idle(ctx);
        }
    }
}

//! Measures whether a running attempt leaves its GPUs idle, warns its owner, and tells the leader.

use super::{AttemptActor, AttemptSubject};
use crate::attempt::idle_gpus::{Activity, IdleWatch};
use actix::{ActorFutureExt, AsyncContext, Context, Handler, Message, WrapFuture};
use lote_keeper::monitoring::measure_usage;
use lote_keeper::monitoring::measure_usage::MeasuredUsage;
use lote_types::format::duration;
use lote_types::model::{IdleQuestion, IdleReport};
use lote_types::protocol::host::HostMessage;
use std::time::Duration;

/// The leader asks whether the attempt is still idle.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct ConfirmIdle(pub IdleQuestion);

#[derive(Debug)]
pub(super) struct IdleMonitor {
    watch: IdleWatch,
    /// Whether a measurement is under way. The leader repeats its question, so none has to queue.
    is_measuring: bool,
    /// The latest question, which the next finished measurement answers.
    question: Option<IdleQuestion>,
}

impl AttemptActor {
    pub(super) fn watch_idleness(&mut self, ctx: &mut Context<Self>) {
        let AttemptSubject::Task(work) = &self.plan.subject else { return };
        let Some(watch) = IdleWatch::for_launch(&work.launch, self.host.clock.now()) else {
            return;
        };
        ctx.run_interval(
            Duration::from_millis(watch.sample_interval_ms()),
            AttemptActor::measure_idleness,
        );
        self.idling = Some(Box::new(IdleMonitor { watch, is_measuring: false, question: None }));
    }

    fn measure_idleness(&mut self, ctx: &mut Context<Self>) {
        let Some(idling) = self.idling.as_mut().filter(|idling| !idling.is_measuring) else {
            return;
        };
        idling.is_measuring = true;

        let keeper_dir = self.host.data_dir.join("keeper");
        let keys = [self.plan.key()];
        let measurement = tokio::task::spawn_blocking(move || {
            measure_usage::request_usage_and_io(&keeper_dir, &keys).ok()
        });
        ctx.spawn(
            measurement
                .into_actor(self)
                .map(|measured, actor, _| actor.report_idleness(measured.ok().flatten())),
        );
    }

    fn report_idleness(&mut self, measured: Option<(MeasuredUsage, u64)>) {
        let key = self.plan.key();
        let AttemptSubject::Task(work) = &self.plan.subject else { return };
        let Some(idling) = &mut self.idling else { return };
        let node = self.plan.node.grant.node;
        let now = self.host.clock.now();

        let gpus_ms = self.host.machine.gpus_unused_ms((node, work.owner()));
        let unused_ms = gpus_ms.min(self.host.terminals.since_typing_ms(&key).unwrap_or(u64::MAX));
        let was_warned = idling.watch.idle().is_some();
        let activity = measured.map(|(MeasuredUsage { cpu_percent, cpu_ms, .. }, io_bytes)| {
            Activity { unused_ms, cpu_percent, cpu_ms, io_bytes }
        });
        idling.watch.note(now, activity);
        idling.is_measuring = false;

        let idle = idling.watch.idle();
        if !was_warned && let Some(span) = idle {
            let remaining = duration(span.until.since_ms(now.time));
            let warning = format!(
                "this task leaves its GPUs idle; in {remaining} it may be stopped to make room for \
                 a waiting job"
            );
            self.host.terminals.notify(&key, &warning);
        }

        // Every measurement is reported, because a change of leader drops messages.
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
            self.measure_idleness(ctx);
        }
    }
}

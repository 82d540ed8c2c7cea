//! Simulated tasks that leave their GPUs idle for a while, and the worker's reports about them.

use super::{Context, Timer, Worker, WorkerEnvironment};
use crate::sabotage::Sabotage;
use crate::work::job_named;
use lote_types::model::{AttemptRef, IdleQuestion, IdleReport};
use lote_types::protocol::host::HostMessage;
use lote_worker::attempt::idle::{Activity, IdleWatch};
use std::ops::Range;

/// When the process is idle, counted from its start.
fn pause_ms(bench: &WorkerEnvironment, context: &Context) -> Range<u64> {
    let attempt = context.work.launch.attempt;
    let longest_ms = job_named(&bench.world.scenario, &context.work.job.job_id).pause_ms;
    let mut stream =
        bench.world.random.short_stream("pause", &[attempt.task.0, attempt.attempt.0.into()]);
    let from_ms = stream.between(0, longest_ms / 4);
    from_ms..from_ms + stream.between(0, longest_ms)
}

impl Worker {
    pub(super) fn watch_idleness(&mut self, bench: &mut WorkerEnvironment, attempt: AttemptRef) {
        let now = self.now(bench);
        let Some(running) = self.attempts.get_mut(&attempt) else { return };
        let Some(watch) = IdleWatch::of(&running.context.work.launch, now) else { return };
        bench.in_ms(watch.look_every_ms(), Timer::LookIfIdle(attempt));
        running.idle = Some(watch);

        let Context { work, started, .. } = &running.context;
        let pause = pause_ms(bench, &running.context);
        let allowed_ms = u64::from(bench.world.scenario.pool.reclaim_idle_s.unwrap_or(0)) * 1_000;
        let may_end =
            started.time.plus_ms(pause.start + allowed_ms)..started.time.plus_ms(pause.end);
        bench.world.oracle.pauses.note(AttemptRef { task: work.owner(), ..attempt }, may_end);
    }

    pub(super) fn look_if_idle(
        &mut self,
        bench: &mut WorkerEnvironment,
        attempt: AttemptRef,
        answers: Option<IdleQuestion>,
    ) {
        let now = self.now(bench);
        let Some(running) = self.attempts.get_mut(&attempt) else { return };
        let Some(watch) = &mut running.idle else { return };
        if answers.is_none() {
            bench.in_ms(watch.look_every_ms(), Timer::LookIfIdle(attempt));
        }

        let pause = pause_ms(bench, &running.context);
        let age_ms = now.ms.saturating_sub(running.context.started.ms);
        let unused_ms = if pause.contains(&age_ms) { age_ms - pause.start } else { 0 };
        if watch.idle().is_none() || !bench.world.is_sabotaged(Sabotage::StayIdle) {
            watch.note(now, Some(Activity { unused_ms, cpu_percent: 0, cpu_ms: 0 }));
        }

        let report = IdleReport { attempt, idle: watch.idle(), answers };
        let node = running.context.node;
        self.tell(bench, HostMessage::Idle { node, report });
    }
}

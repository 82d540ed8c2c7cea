//! Simulated tasks that leave their GPUs idle for a while, and the worker's reports about them.

use super::{SimulatedAttemptContext, SimulatedWorker, WorkerEnvironment, WorkerTimer};
use crate::planted_bugs::Sabotage;
use crate::workload::find_job;
use lote_types::model::{AttemptRef, IdleQuestion, IdleReport};
use lote_types::protocol::host::HostMessage;
use lote_worker::attempt::idle_gpus::{Activity, IdleWatch};
use std::ops::Range;

/// When the process is idle, counted from its start.
fn idle_period_ms(
    environment: &WorkerEnvironment,
    context: &SimulatedAttemptContext,
) -> Range<u64> {
    let attempt = context.work.launch.attempt;
    let longest_ms = find_job(&environment.world.scenario, &context.work.job.job_id).pause_ms;
    let mut rng =
        environment.world.random.short_stream("pause", &[attempt.task.0, attempt.attempt.0.into()]);
    let from_ms = rng.between(0, longest_ms / 4);
    from_ms..from_ms + rng.between(0, longest_ms)
}

impl SimulatedWorker {
    pub(super) fn watch_idleness(
        &mut self,
        environment: &mut WorkerEnvironment,
        attempt: AttemptRef,
    ) {
        let now = self.now(environment);
        let Some(running) = self.attempts.get_mut(&attempt) else { return };
        let Some(watch) = IdleWatch::for_launch(&running.context.work.launch, now) else { return };
        environment.set_timer_in(watch.sample_interval_ms(), WorkerTimer::LookIfIdle(attempt));
        running.idle = Some(watch);

        let SimulatedAttemptContext { work, started, .. } = &running.context;
        let pause = idle_period_ms(environment, &running.context);
        let allowed_ms =
            u64::from(environment.world.scenario.pool.reclaim_idle_s.unwrap_or(0)) * 1_000;
        let may_end =
            started.time.plus_ms(pause.start + allowed_ms)..started.time.plus_ms(pause.end);
        environment
            .world
            .oracle
            .pauses
            .record_idle_period(AttemptRef { task: work.owner(), ..attempt }, may_end);
    }

    pub(super) fn check_idleness(
        &mut self,
        environment: &mut WorkerEnvironment,
        attempt: AttemptRef,
        question: Option<IdleQuestion>,
    ) {
        let now = self.now(environment);
        let Some(running) = self.attempts.get_mut(&attempt) else { return };
        let Some(watch) = &mut running.idle else { return };
        if question.is_none() {
            environment.set_timer_in(watch.sample_interval_ms(), WorkerTimer::LookIfIdle(attempt));
        }

        let pause = idle_period_ms(environment, &running.context);
        let age_ms = now.ms.saturating_sub(running.context.started.ms);
        let unused_ms = if pause.contains(&age_ms) { age_ms - pause.start } else { 0 };
        if watch.idle().is_none() || !environment.world.has_bug(Sabotage::StayIdle) {
            watch.note(now, Some(Activity { unused_ms, cpu_percent: 0, cpu_ms: 0, io_bytes: 0 }));
        }

        let report = IdleReport { attempt, idle: watch.idle(), answers: question };
        let node = running.context.node;
        self.send_to_leader(environment, HostMessage::Idle { node, report });
    }
}

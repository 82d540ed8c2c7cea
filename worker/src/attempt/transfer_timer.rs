//! Measures how long an attempt spends on its inputs and on its results.

use lote_types::model::{NOTABLE_RUN_MS, TransferTimes};

#[derive(Debug, Clone, Copy)]
pub(super) enum TransferPhase {
    Inputs,
    Results,
}

#[derive(Debug, Default)]
pub(super) struct TransferTimer {
    times: TransferTimes,
    /// The current phase, and when it began.
    running: Option<(TransferPhase, u64)>,
}

impl TransferTimer {
    pub fn start(&mut self, now_ms: u64, phase: TransferPhase) {
        self.stop(now_ms);
        self.running = Some((phase, now_ms));
    }

    pub fn stop(&mut self, now_ms: u64) {
        if let Some((phase, began_ms)) = self.running.take() {
            self.add(phase, now_ms.saturating_sub(began_ms));
        }
    }

    pub fn add(&mut self, phase: TransferPhase, ms: u64) {
        let total_ms = match phase {
            TransferPhase::Inputs => &mut self.times.inputs_ms,
            TransferPhase::Results => &mut self.times.results_ms,
        };
        *total_ms.get_or_insert(0) += ms;
    }

    /// The times to report. Short attempts have none, because each report costs the cluster a row.
    pub fn report(&self, attempt_ms: u64) -> Option<TransferTimes> {
        let has_transferred = self.times != TransferTimes::default();
        (has_transferred && attempt_ms >= NOTABLE_RUN_MS).then_some(self.times)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_attempts_with_transfers_report_and_the_command_does_not_count() {
        let mut timer = TransferTimer::default();
        timer.stop(5);
        assert_eq!(timer.report(NOTABLE_RUN_MS), None);

        timer.start(10, TransferPhase::Inputs);
        timer.stop(110);
        timer.start(700, TransferPhase::Results);
        timer.stop(900);
        timer.add(TransferPhase::Results, 50);

        let times = TransferTimes { inputs_ms: Some(100), results_ms: Some(250) };
        assert_eq!(timer.report(NOTABLE_RUN_MS), Some(times));
        assert_eq!(timer.report(NOTABLE_RUN_MS - 1), None);
    }
}

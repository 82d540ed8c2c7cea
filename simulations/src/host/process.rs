//! The behaviour of simulated task processes: their run time, their exit code, and their reaction
//! to SIGTERM.

use crate::scenario::JobScenario;
use crate::world::Random;
use lote_types::model::AttemptRef;

/// One process in sixteen ignores SIGTERM and has to be killed.
const IGNORES_TERM_PER_MILLION: u32 = 62_500;

/// The behaviour of one process, determined by the seed, the task and the attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProcessBehaviour {
    /// The run time; `None` if the process never ends by itself.
    pub run_ms: Option<u64>,
    pub exit_code: i32,
    /// The time from SIGTERM to the exit; `None` if the process ignores SIGTERM.
    pub term_ms: Option<u64>,
    /// The number of slots that the task needs.
    pub slots: u16,
}

/// Returns how long an attempt's coordination command takes to exit with 0. Its background
/// processes keep running.
pub fn coordination_ms(random: Random, attempt: AttemptRef) -> u64 {
    random
        .short_stream("coordination", &[attempt.task.0, u64::from(attempt.attempt.0)])
        .between(20, 2_000)
}

impl ProcessBehaviour {
    pub fn of(
        random: Random,
        job: &JobScenario,
        attempt: AttemptRef,
        slots: u16,
    ) -> ProcessBehaviour {
        let mut rng =
            random.short_stream("process", &[attempt.task.0, u64::from(attempt.attempt.0)]);
        let run_ms = job.run_time_ms.draw(&mut rng);
        let hangs = rng.chance(job.hanging);
        let fails = rng.chance(job.failing);
        let exit_code = if fails { rng.between(1, 127) as i32 } else { 0 };
        let ignores_term = rng.chance(IGNORES_TERM_PER_MILLION);
        let term_ms = rng.between(1, 20);

        let run_ms = (!hangs).then_some(run_ms);
        let term_ms = (!ignores_term).then_some(term_ms);
        ProcessBehaviour { run_ms, exit_code, term_ms, slots }
    }

    /// Makes the process run until it is killed, which is how the keeper sees a coordination
    /// command.
    pub fn without_end(self) -> ProcessBehaviour {
        ProcessBehaviour { run_ms: None, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Scenario;
    use lote_types::model::{Attempt, TaskKey};

    #[test]
    fn fates_are_fixed_and_as_frequent_as_asked() {
        let job = Scenario::first_light().job;
        let fate = |task| {
            let attempt = AttemptRef { task: TaskKey(task), attempt: Attempt(1) };
            ProcessBehaviour::of(Random::new(3), &job, attempt, 1)
        };
        assert_eq!(fate(17), fate(17));
        let fates: Vec<ProcessBehaviour> = (0..50_000).map(fate).collect();
        let failing = fates.iter().filter(|fate| fate.exit_code != 0).count();
        let hanging = fates.iter().filter(|fate| fate.run_ms.is_none()).count();
        let stubborn = fates.iter().filter(|fate| fate.term_ms.is_none()).count();
        assert!((1_300..1_700).contains(&failing), "{failing}");
        assert!((25..80).contains(&hanging), "{hanging}");
        assert!((2_800..3_500).contains(&stubborn), "{stubborn}");
    }
}

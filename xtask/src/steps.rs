//! Runs a sequence of named steps. Each step is announced, timed and recorded, and a failure does
//! not stop later steps.

use anyhow::Result;
use serde::{Deserialize, Serialize};
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// The results of the steps that have run.
#[derive(Debug, Default)]
pub struct Steps {
    finished: Vec<FinishedStep>,
    notes: Vec<String>,
    passed_tests: usize,
    skipped_tests: usize,
}

/// The result of several steps together.
#[derive(Debug, Serialize, Deserialize)]
pub struct GroupSummary {
    /// The worst outcome of a step. A group without steps counts as skipped.
    pub outcome: StepOutcome,
    pub duration: Duration,
    pub passed_tests: usize,
    pub skipped_tests: usize,
}

#[derive(Debug)]
struct FinishedStep {
    name: String,
    duration: Duration,
    outcome: StepOutcome,
}

/// Ordered from the best to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum StepOutcome {
    Passed,
    /// The step found nothing wrong, but this machine could run none of its tests.
    Skipped,
    Failed,
}

impl Steps {
    /// Runs one step. Returns whether it passed, so that the caller can skip dependent steps.
    pub fn run(&mut self, name: &str, step: impl FnOnce() -> Result<()>) -> bool {
        self.run_for_value(name, step).is_some()
    }

    /// Runs one step, and returns its value if it passed.
    pub fn run_for_value<T>(&mut self, name: &str, step: impl FnOnce() -> Result<T>) -> Option<T> {
        println!("\n=== {name}");
        let started = now();
        let result = step();
        let duration = now() - started;

        let outcome = match &result {
            Ok(_) => StepOutcome::Passed,
            Err(error) => {
                println!("=== {name} FAILED: {error:#}");
                StepOutcome::Failed
            }
        };
        self.finished.push(FinishedStep { name: name.to_owned(), duration, outcome });
        result.ok()
    }

    /// Runs several steps, and sums them up.
    pub fn run_group(&mut self, run: impl FnOnce(&mut Steps)) -> GroupSummary {
        let mut group = Steps::default();
        run(&mut group);

        let worst = group.finished.iter().map(|step| step.outcome).max();
        let summary = GroupSummary {
            outcome: worst.unwrap_or(StepOutcome::Skipped),
            duration: group.finished.iter().map(|step| step.duration).sum(),
            passed_tests: group.passed_tests,
            skipped_tests: group.skipped_tests,
        };

        self.finished.extend(group.finished);
        self.notes.extend(group.notes);
        summary
    }

    /// Adds to the counts of the current group.
    pub fn count_tests(&mut self, passed: usize, skipped: usize) {
        self.passed_tests += passed;
        self.skipped_tests += skipped;
    }

    /// Records a step that this machine cannot run.
    pub fn skip(&mut self, name: &str, reason: &str) {
        let outcome = StepOutcome::Skipped;
        self.finished.push(FinishedStep {
            name: name.to_owned(),
            duration: Duration::ZERO,
            outcome,
        });
        self.note(format!("{name}: NOT RUN: {reason}"));
    }

    /// Records that the last step skipped all of its tests, so that it does not count as passed.
    pub fn mark_last_as_skipped(&mut self) {
        if let Some(step) =
            self.finished.last_mut().filter(|step| step.outcome == StepOutcome::Passed)
        {
            step.outcome = StepOutcome::Skipped;
        }
    }

    pub fn has_failed(&self) -> bool {
        self.count(StepOutcome::Failed) > 0
    }

    fn count(&self, outcome: StepOutcome) -> usize {
        self.finished.iter().filter(|step| step.outcome == outcome).count()
    }

    /// Adds a note to the final summary.
    pub fn note(&mut self, text: impl Into<String>) {
        self.notes.push(text.into());
    }

    /// Prints the summary; the exit code says whether every step passed.
    pub fn finish(self) -> ExitCode {
        println!();
        for step in &self.finished {
            let outcome = match step.outcome {
                StepOutcome::Passed => "passed",
                StepOutcome::Skipped => "skipped",
                StepOutcome::Failed => "FAILED",
            };
            println!("{outcome:<7} {:>7.1} s  {}", step.duration.as_secs_f64(), step.name);
        }
        for note in &self.notes {
            println!("note: {note}");
        }

        let passed = self.count(StepOutcome::Passed);
        let skipped = self.count(StepOutcome::Skipped);
        let failed = self.count(StepOutcome::Failed);
        let duration: Duration = self.finished.iter().map(|step| step.duration).sum();
        println!("all steps took {:.0} s", duration.as_secs_f64());
        println!("steps: {passed} passed, {skipped} skipped, {failed} failed");
        if failed == 0 && passed > 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }
}

#[expect(clippy::disallowed_methods, reason = "this is xtask's only clock")]
pub fn now() -> Instant {
    Instant::now()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(steps: &[bool]) -> String {
        let mut run = Steps::default();
        for passes in steps {
            let said =
                run.run("a step", || if *passes { Ok(()) } else { anyhow::bail!("it did not") });
            assert_eq!(said, *passes);
        }
        format!("{:?}", run.finish())
    }

    #[test]
    fn every_step_has_to_pass_and_there_has_to_be_one() {
        let success = format!("{:?}", ExitCode::SUCCESS);
        assert_eq!(outcome(&[true, true]), success);
        assert_ne!(outcome(&[true, false, true]), success);
        assert_ne!(outcome(&[false]), success);
        assert_ne!(outcome(&[]), success);
    }

    #[test]
    fn a_group_has_the_worst_outcome_of_its_own_steps() {
        let mut steps = Steps::default();
        let failed = steps.run_group(|steps| {
            steps.run("broken", || anyhow::bail!("it did not"));
            steps.skip("fuzzing", "no tool");
        });
        let skipped = steps.run_group(|steps| {
            steps.skip("fuzzing", "no tool");
            steps.run("sound", || Ok(()));
        });

        assert_eq!([failed.outcome, skipped.outcome], [StepOutcome::Failed, StepOutcome::Skipped]);
        assert_eq!(steps.count(StepOutcome::Failed), 1);
    }

    #[test]
    fn a_skipped_step_has_not_passed_and_hides_no_failure() {
        let mut steps = Steps::default();
        steps.run("without root", || Ok(()));
        steps.mark_last_as_skipped();
        steps.run("broken", || anyhow::bail!("it did not"));
        steps.mark_last_as_skipped();

        let counts = [StepOutcome::Passed, StepOutcome::Skipped, StepOutcome::Failed]
            .map(|it| steps.count(it));
        assert_eq!(counts, [0, 1, 1]);
    }
}

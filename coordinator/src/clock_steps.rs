//! Keeps the cluster's time with the wall clock: follows a forward step once it has lasted a
//! minute, and advances the time of an idle cluster.
//!
//! Every coordinator runs this task, so that a new leader knows how long a step has lasted.

use crate::clock;
use crate::engine::{Engine, Unavailable};
use crate::leadership::Leadership;
use crate::replication::{CLOCK_OFF_MS, ClockStep};
use lote_core::state::persistence::keys::CLUSTER;
use lote_core::state::{Action, Cluster};
use lote_shared::clock::since_boot;
use std::time::Duration;
use tokio::sync::watch;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a step must last, so that a clock that is corrected at once leaves no trace.
const FOLLOW_AFTER: Duration = Duration::from_secs(60);
/// The state's time advances only with commands. Without any, nothing would age, and the next
/// command would look like a leap.
const IDLE_MAX_MS: u64 = 3_600_000;

pub async fn run(engine: Engine, leadership: watch::Receiver<Leadership>) {
    let mut judge = StepJudge::default();
    loop {
        clock::next_tick(POLL_INTERVAL).await;

        let inputs = StepInputs {
            now: since_boot(),
            step: engine.clock_step(),
            is_leader: leadership.borrow().is_ours,
            idle_ms: engine.now().since_ms(engine.read(Cluster::clock)),
        };
        let result = match judge.decide(inputs) {
            StepDecision::Wait => Ok(()),
            StepDecision::AdvanceTime => advance_time(&engine).await,
            StepDecision::Follow => follow_step(&engine).await,
        };
        if let Err(error) = result {
            tracing::debug!(%error, "could not advance the cluster's time");
        }
    }
}

/// Moves the cluster's time to this coordinator's clock, if that has made an undisputed step.
pub async fn follow_step(engine: &Engine) -> Result<(), Unavailable> {
    let Some(cluster_clock) = engine.cluster_clock() else { return Ok(()) };
    let Some(ClockStep { ahead_ms, is_disputed: false }) = cluster_clock.step() else {
        return Ok(());
    };

    propose(engine, Action::ClockStep { to: clock::wall() }).await?;
    tracing::warn!(ahead_ms, "the cluster's time has followed a jump of this machine's clock");
    Ok(())
}

/// Writes a command that changes nothing but the state's time.
pub async fn advance_time(engine: &Engine) -> Result<(), Unavailable> {
    propose(engine, Action::RetryDue { tasks: Vec::new() }).await
}

async fn propose(engine: &Engine, action: Action) -> Result<(), Unavailable> {
    if let Err(refusal) = engine.propose(CLUSTER, action).await? {
        tracing::error!(%refusal, "internal error: the cluster refused to advance its time");
    }
    Ok(())
}

#[derive(Debug, Clone, Copy)]
struct StepInputs {
    /// The boot clock.
    now: Duration,
    step: Option<ClockStep>,
    is_leader: bool,
    /// The time since the last command.
    idle_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StepDecision {
    Wait,
    AdvanceTime,
    Follow,
}

#[derive(Debug, Default)]
struct StepJudge {
    /// The current step, and when it was first seen.
    seen: Option<(ClockStep, Duration)>,
}

impl StepJudge {
    fn decide(&mut self, inputs: StepInputs) -> StepDecision {
        match (inputs.step, self.seen) {
            (None, _) => self.seen = None,
            (Some(step), Some((seen, since)))
                if step.ahead_ms.abs_diff(seen.ahead_ms) <= CLOCK_OFF_MS =>
            {
                if inputs.is_leader && !step.is_disputed && inputs.now >= since + FOLLOW_AFTER {
                    return StepDecision::Follow;
                }
            }
            (Some(step), _) => {
                self.seen = Some((step, inputs.now));
                // A follower that has just received old entries takes their age for a step. A new
                // entry corrects that.
                return StepDecision::AdvanceTime;
            }
        }

        if inputs.is_leader && inputs.idle_ms > IDLE_MAX_MS {
            StepDecision::AdvanceTime
        } else {
            StepDecision::Wait
        }
    }
}

#[cfg(test)]
mod tests {
    use super::StepDecision::{AdvanceTime, Follow, Wait};
    use super::*;

    fn at(seconds: u64, ahead_hours: u64) -> StepInputs {
        let step = ClockStep { ahead_ms: ahead_hours * 3_600_000, is_disputed: false };
        StepInputs {
            now: Duration::from_secs(seconds),
            step: (ahead_hours > 0).then_some(step),
            is_leader: true,
            idle_ms: 0,
        }
    }

    #[test]
    fn the_leader_follows_an_undisputed_step_after_a_minute() {
        let disputed = at(0, 9).step.map(|step| ClockStep { is_disputed: true, ..step });
        let mut judge = StepJudge::default();
        for (what, inputs, expected) in [
            ("a step", at(0, 8), AdvanceTime),
            ("it is taken back", at(30, 0), Wait),
            ("the minute begins again", at(60, 8), AdvanceTime),
            ("and again with another step", at(120, 9), AdvanceTime),
            ("too early", at(179, 9), Wait),
            ("a follower", StepInputs { is_leader: false, ..at(180, 9) }, Wait),
            ("another clock disagrees", StepInputs { step: disputed, ..at(180, 9) }, Wait),
            ("all agree", at(180, 9), Follow),
            ("an idle cluster", StepInputs { idle_ms: IDLE_MAX_MS + 1, ..at(200, 0) }, AdvanceTime),
        ] {
            assert_eq!(judge.decide(inputs), expected, "{what}");
        }
    }
}

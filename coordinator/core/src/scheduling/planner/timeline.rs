//! Predicts the free resources of one machine over time, assuming that no further task starts there.

use lote_types::model::{Resources, TaskKey, Timestamp};

/// The moment at which one task releases its resources.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Release {
    /// When the resources are released; `Timestamp::MAX` if that time is not known.
    pub at: Timestamp,
    /// Whether `at` is an estimate and not a limit.
    pub is_estimate: bool,
    pub task: TaskKey,
    pub resources: Resources,
}

/// The first moment at which a machine has enough free resources.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Opening {
    pub at: Timestamp,
    /// Whether this time depends on an estimate.
    pub is_estimate: bool,
    /// The last running task that must end before enough resources are free.
    pub after: Option<TaskKey>,
}

#[derive(Debug)]
pub(super) struct Timeline {
    has: Resources,
    /// The expected releases of resources, sorted by time.
    releases: Vec<Release>,
}

impl Timeline {
    pub fn new(has: Resources, mut releases: Vec<Release>) -> Timeline {
        releases.sort_unstable_by_key(|release| (release.at, release.task));
        Timeline { has, releases }
    }

    /// The resources that are free at `at`. Claims whose end is not known are never given back.
    pub fn free_at(&self, at: Timestamp) -> Resources {
        let held = self.releases.iter().filter(|release| release.at > at || release.at == Timestamp::MAX);
        held.fold(self.has, |free, release| free.minus(&release.resources))
    }

    /// Returns the first moment from `now` on at which the resources `needs` are free. The machine must be large enough.
    pub fn opening(&self, now: Timestamp, needs: &Resources) -> Opening {
        // Walk the claims from the latest end backwards: a claim need not end first if enough stays free without it.
        let mut free = self.has;
        let (mut last, mut is_estimate) = (None, false);
        for release in self.releases.iter().rev() {
            match free.minus(&release.resources) {
                rest if needs.fit_in(&rest) => free = rest,
                _ => (last, is_estimate) = (last.or(Some(release)), is_estimate || release.is_estimate),
            }
        }
        Opening {
            at: last.map_or(now, |last| last.at.max(now)),
            is_estimate,
            after: last.map(|last| last.task),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cores(cores: u32) -> Resources {
        Resources { cores, ..Resources::default() }
    }

    #[test]
    fn a_machine_opens_when_enough_claims_have_ended() {
        let release = |at, task, count| Release {
            at,
            is_estimate: task == 3,
            task: TaskKey(task),
            resources: cores(count),
        };
        let releases =
            vec![release(Timestamp(30), 3, 2), release(Timestamp(10), 1, 3), release(Timestamp::MAX, 4, 1)];
        let timeline = Timeline::new(cores(8), releases);
        let now = Timestamp(5);
        for (needs, at, is_estimate, after) in [
            (2, now, false, None),
            (5, Timestamp(10), false, Some(1)),
            (6, Timestamp(30), true, Some(3)),
            (8, Timestamp::MAX, true, Some(4)),
        ] {
            assert_eq!(
                timeline.opening(now, &cores(needs)),
                Opening { at, is_estimate, after: after.map(TaskKey) }
            );
        }
        let free = [now, Timestamp(10), Timestamp(30), Timestamp::MAX].map(|at| timeline.free_at(at).cores);
        assert_eq!(free, [2, 5, 7, 7]);
    }
}

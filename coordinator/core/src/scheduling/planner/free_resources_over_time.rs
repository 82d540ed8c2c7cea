//! Predicts the free resources of one machine over time, assuming that no further task starts
//! there.

use crate::scheduling::resources_and_slots::Footprint;
use lote_types::model::{TaskKey, Timestamp};

/// How much a predicted time can be trusted, best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Certainty {
    /// The time follows from time limits.
    Guaranteed,
    /// The time follows from the run times of ended tasks of the same job.
    Estimate,
    /// The time follows from the run times of the owner's other jobs. It is not shown.
    Guess,
    /// Nothing is known. The time serves for backfilling, and is not shown.
    Assumption,
}

/// The moment at which one task releases its resources.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ResourceRelease {
    pub at: Timestamp,
    pub certainty: Certainty,
    pub task: TaskKey,
    pub footprint: Footprint,
}

/// The first moment at which a machine has enough free resources.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct EarliestFit {
    pub at: Timestamp,
    pub certainty: Certainty,
    /// The last running task that must end before enough resources are free.
    pub after: Option<TaskKey>,
    /// Of the tasks without a time limit that must end, the one whose end is least certain.
    pub unlimited: Option<TaskKey>,
}

#[derive(Debug)]
pub(super) struct Timeline {
    capacity: Footprint,
    /// The expected releases of resources, sorted by time.
    releases: Vec<ResourceRelease>,
}

impl Timeline {
    pub fn new(capacity: Footprint, mut releases: Vec<ResourceRelease>) -> Timeline {
        releases.sort_unstable_by_key(|release| (release.at, release.task));
        Timeline { capacity, releases }
    }

    /// The timeline if no task without a time limit ever ends.
    pub fn by_time_limits(&self) -> Timeline {
        let (releases, unlimited): (Vec<ResourceRelease>, _) =
            self.releases.iter().partition(|release| release.certainty == Certainty::Guaranteed);
        Timeline {
            capacity: unlimited
                .iter()
                .fold(self.capacity, |capacity, release| capacity.minus(release.footprint)),
            releases,
        }
    }

    /// The moments at which resources come free.
    pub fn times(&self) -> impl Iterator<Item = Timestamp> {
        self.releases.iter().map(|release| release.at)
    }

    pub fn releases_until(&self, at: Timestamp) -> impl Iterator<Item = &ResourceRelease> {
        self.releases.iter().take_while(move |release| release.at <= at)
    }

    pub fn free_at(&self, at: Timestamp) -> Footprint {
        let held = self.releases.iter().filter(|release| release.at > at);
        held.fold(self.capacity, |free, release| free.minus(release.footprint))
    }

    /// Returns the first moment from `now` on at which `needs` is free; `None` if it never is.
    pub fn earliest_fit(&self, now: Timestamp, needs: Footprint) -> Option<EarliestFit> {
        // Walk the claims from the latest end backwards: a claim need not end first if enough stays
        // free without it.
        let mut free = self.capacity;
        let mut fit =
            EarliestFit { at: now, certainty: Certainty::Guaranteed, after: None, unlimited: None };
        for release in self.releases.iter().rev() {
            if needs.fits_in(free.minus(release.footprint)) {
                free = free.minus(release.footprint);
                continue;
            }

            fit.at = fit.at.max(release.at);
            fit.after.get_or_insert(release.task);
            if release.certainty > fit.certainty {
                fit.certainty = release.certainty;
                fit.unlimited = Some(release.task);
            }
        }

        needs.fits_in(self.capacity).then_some(fit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_opens_when_enough_claims_have_ended() {
        let slots = Footprint::from_slots;
        let releases = [
            (30, Certainty::Estimate, 2),
            (10, Certainty::Guaranteed, 3),
            (40, Certainty::Assumption, 1),
        ];
        let releases = releases.map(|(at, certainty, count)| ResourceRelease {
            at: Timestamp(at),
            certainty,
            task: TaskKey(at),
            footprint: slots(count),
        });
        let timeline = Timeline::new(slots(8), releases.to_vec());

        let now = Timestamp(5);
        for (needs, at, certainty, after) in [
            (2, 5, Certainty::Guaranteed, None),
            (5, 10, Certainty::Guaranteed, Some(10)),
            (6, 30, Certainty::Estimate, Some(30)),
            (8, 40, Certainty::Assumption, Some(40)),
        ] {
            let opening = timeline.earliest_fit(now, slots(needs)).unwrap();
            assert_eq!(
                (opening.at, opening.certainty, opening.after),
                (Timestamp(at), certainty, after.map(TaskKey))
            );
            assert_eq!(
                timeline.by_time_limits().earliest_fit(now, slots(needs)).is_some(),
                certainty == Certainty::Guaranteed
            );
        }
        assert_eq!([5, 10, 30, 40].map(|at| timeline.free_at(Timestamp(at)).slots), [2, 5, 7, 8]);
    }
}

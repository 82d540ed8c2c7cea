//! Predicts the free resources of one machine over time, assuming that no further task starts
//! there.

use crate::scheduling::footprint::Footprint;
use lote_types::model::{TaskKey, Timestamp};

/// How much a predicted time can be trusted, best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Certainty {
    /// The time follows from time limits.
    Bound,
    /// The time follows from the run times of ended tasks.
    Estimate,
    /// Nothing is known. The time serves for backfilling, and is not shown.
    Assumption,
}

/// The moment at which one task releases its resources.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Release {
    pub at: Timestamp,
    pub certainty: Certainty,
    pub task: TaskKey,
    pub holds: Footprint,
}

/// The first moment at which a machine has enough free resources.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Opening {
    pub at: Timestamp,
    pub certainty: Certainty,
    /// The last running task that must end before enough resources are free.
    pub after: Option<TaskKey>,
    /// Of the tasks without a time limit that must end, the one whose end is least certain.
    pub unlimited: Option<TaskKey>,
}

#[derive(Debug)]
pub(super) struct Timeline {
    has: Footprint,
    /// The expected releases of resources, sorted by time.
    releases: Vec<Release>,
}

impl Timeline {
    pub fn new(has: Footprint, mut releases: Vec<Release>) -> Timeline {
        releases.sort_unstable_by_key(|release| (release.at, release.task));
        Timeline { has, releases }
    }

    /// The timeline if no task without a time limit ever ends.
    pub fn by_limits(&self) -> Timeline {
        let (releases, unlimited): (Vec<Release>, _) =
            self.releases.iter().partition(|release| release.certainty == Certainty::Bound);
        Timeline {
            has: unlimited.iter().fold(self.has, |has, release| has.minus(release.holds)),
            releases,
        }
    }

    /// The moments at which resources come free.
    pub fn times(&self) -> impl Iterator<Item = Timestamp> {
        self.releases.iter().map(|release| release.at)
    }

    pub fn releases_until(&self, at: Timestamp) -> impl Iterator<Item = &Release> {
        self.releases.iter().take_while(move |release| release.at <= at)
    }

    pub fn free_at(&self, at: Timestamp) -> Footprint {
        let held = self.releases.iter().filter(|release| release.at > at);
        held.fold(self.has, |free, release| free.minus(release.holds))
    }

    /// Returns the first moment from `now` on at which `needs` is free; `None` if it never is.
    pub fn opening(&self, now: Timestamp, needs: Footprint) -> Option<Opening> {
        // Walk the claims from the latest end backwards: a claim need not end first if enough stays
        // free without it.
        let mut free = self.has;
        let mut opening =
            Opening { at: now, certainty: Certainty::Bound, after: None, unlimited: None };
        for release in self.releases.iter().rev() {
            if needs.fits_in(free.minus(release.holds)) {
                free = free.minus(release.holds);
                continue;
            }

            opening.at = opening.at.max(release.at);
            opening.after.get_or_insert(release.task);
            if release.certainty > opening.certainty {
                opening.certainty = release.certainty;
                opening.unlimited = Some(release.task);
            }
        }

        needs.fits_in(self.has).then_some(opening)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_opens_when_enough_claims_have_ended() {
        let slots = Footprint::of_slots;
        let releases = [
            (30, Certainty::Estimate, 2),
            (10, Certainty::Bound, 3),
            (40, Certainty::Assumption, 1),
        ];
        let releases = releases.map(|(at, certainty, count)| Release {
            at: Timestamp(at),
            certainty,
            task: TaskKey(at),
            holds: slots(count),
        });
        let timeline = Timeline::new(slots(8), releases.to_vec());

        let now = Timestamp(5);
        for (needs, at, certainty, after) in [
            (2, 5, Certainty::Bound, None),
            (5, 10, Certainty::Bound, Some(10)),
            (6, 30, Certainty::Estimate, Some(30)),
            (8, 40, Certainty::Assumption, Some(40)),
        ] {
            let opening = timeline.opening(now, slots(needs)).unwrap();
            assert_eq!(
                (opening.at, opening.certainty, opening.after),
                (Timestamp(at), certainty, after.map(TaskKey))
            );
            assert_eq!(
                timeline.by_limits().opening(now, slots(needs)).is_some(),
                certainty == Certainty::Bound
            );
        }
        assert_eq!([5, 10, 30, 40].map(|at| timeline.free_at(Timestamp(at)).slots), [2, 5, 7, 8]);
    }
}

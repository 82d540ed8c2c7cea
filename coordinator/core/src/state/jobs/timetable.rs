//! When a schedule makes jobs (`jobs-and-tasks.md` §10.3). Run times (slots) recur at a fixed
//! interval from an anchor time. Each slot creates at most one job, within its start window. Missed
//! slots are skipped.

use lote_types::model::{Recurrence, Timestamp};

/// Computes a schedule's run times from its spec and the scheduled run time of its latest job.
#[derive(Debug, Clone, Copy)]
pub(in crate::state) struct Timetable {
    pub recurrence: Recurrence,
    pub created: Timestamp,
    /// The scheduled run time (slot) of the latest job.
    pub served: Option<Timestamp>,
}

/// The status of a schedule at a given time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::state) struct TimetableStatus {
    /// The scheduled run time (slot) for which a job may be created now.
    pub due: Option<Timestamp>,
    /// The next time at which `due` may change without any command; `None`: never.
    pub next: Option<Timestamp>,
}

impl TimetableStatus {
    /// Whether the schedule will create no more jobs.
    pub fn is_over(self) -> bool {
        self.due.is_none() && self.next.is_none()
    }
}

impl Timetable {
    fn anchor(&self) -> Timestamp {
        self.recurrence.not_before.unwrap_or(self.created)
    }

    fn interval_ms(&self) -> Option<u64> {
        self.recurrence.interval?.as_limit_ms().filter(|ms| *ms > 0)
    }

    /// Returns the last scheduled run time at or before `now`, and the next run time.
    fn slots_around(&self, now: Timestamp) -> (Option<Timestamp>, Option<Timestamp>) {
        let anchor = self.anchor();
        if now < anchor {
            return (None, Some(anchor));
        }

        let Some(interval) = self.interval_ms() else { return (Some(anchor), None) };
        let slot = anchor.plus_ms(now.since_ms(anchor) / interval * interval);
        (Some(slot), Some(slot.plus_ms(interval)).filter(|next| *next > slot))
    }

    fn is_served(&self, slot: Timestamp) -> bool {
        self.served.is_some_and(|served| slot <= served)
    }

    /// Whether the schedule may create a job for the scheduled run time `slot` at all.
    fn is_allowed(&self, slot: Timestamp) -> bool {
        self.recurrence.not_after.is_none_or(|last| slot <= last)
    }

    pub fn status_at(&self, now: Timestamp) -> TimetableStatus {
        let (slot, next) = self.slots_around(now);
        let window = self.recurrence.start_window.and_then(|window| window.as_limit_ms());
        let window_end = slot.zip(window).map(|(slot, window)| slot.plus_ms(window));
        let due = slot.filter(|slot| {
            !self.is_served(*slot)
                && self.is_allowed(now)
                && window_end.is_none_or(|window_end| now < window_end)
        });

        let next = next.filter(|next| self.is_allowed(*next));
        // A run that is due but cannot create its job yet is skipped when its start window ends.
        let due_until = due.and_then(|_| {
            let last = self.recurrence.not_after.map(|last| last.plus_ms(1));
            [window_end, last].into_iter().flatten().min()
        });
        TimetableStatus { due, next: [next, due_until].into_iter().flatten().min() }
    }

    /// The next scheduled run time, at or after `now`, for which no job has been created yet.
    pub fn next_run(&self, now: Timestamp) -> Option<Timestamp> {
        let (slot, next) = self.slots_around(now);
        let slot = slot.filter(|slot| *slot == now && !self.is_served(*slot));
        slot.or(next).filter(|slot| self.is_allowed(*slot) && !self.is_served(*slot))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::model::Span;

    const MINUTE: u64 = 60_000;
    /// Schedules of these tests are made at minute 1 000.
    const START: u64 = 1_000;

    fn at(minute: u64) -> Timestamp {
        Timestamp((START + minute) * MINUTE)
    }

    fn minutes(count: i64) -> Option<Span> {
        Some(Span::from_secs(count * 60))
    }

    fn table(interval: Option<Span>, start_window: Option<Span>, served: Option<u64>) -> Timetable {
        Timetable {
            recurrence: Recurrence { interval, start_window, ..Recurrence::default() },
            created: at(0),
            served: served.map(at),
        }
    }

    #[test]
    fn what_is_due_and_when_to_look_again() {
        let ten = minutes(10);
        for (row, table, now, due, next) in [
            (
                "the first slot is the moment of creation",
                table(ten, None, None),
                0,
                Some(0),
                Some(10),
            ),
            ("R1: served, so the next", table(ten, None, Some(0)), 2, None, Some(10)),
            ("R2: inside the window", table(ten, minutes(5), Some(0)), 12, Some(10), Some(15)),
            ("R3: the window has closed", table(ten, minutes(1), Some(0)), 12, None, Some(20)),
            ("the window closes at its end", table(ten, minutes(1), Some(0)), 11, None, Some(20)),
            (
                "R4: only the slot of now, no burst",
                table(ten, None, Some(0)),
                35,
                Some(30),
                Some(40),
            ),
            (
                "a window longer than the interval",
                table(ten, minutes(60), Some(0)),
                35,
                Some(30),
                Some(40),
            ),
            ("R5: one shot", table(None, None, None), 0, Some(0), None),
            ("R5: one shot, done", table(None, None, Some(0)), 5, None, None),
            ("one shot, late", table(None, None, None), 500, Some(0), None),
            ("one shot, window open", table(None, minutes(3), None), 2, Some(0), Some(3)),
            ("one shot, window lost", table(None, minutes(3), None), 3, None, None),
        ] {
            let seen = table.status_at(at(now));
            assert_eq!(seen, TimetableStatus { due: due.map(at), next: next.map(at) }, "{row}");
        }
    }

    #[test]
    fn bounds_of_time() {
        let mut table = table(minutes(10), None, None);
        table.recurrence.not_before = Some(at(100));
        table.recurrence.not_after = Some(at(115));
        assert_eq!(table.status_at(at(5)), TimetableStatus { due: None, next: Some(at(100)) });
        assert_eq!(table.next_run(at(5)), Some(at(100)));
        assert_eq!(
            table.status_at(at(100)),
            TimetableStatus { due: Some(at(100)), next: Some(at(110)) }
        );
        table.served = Some(at(100));
        assert_eq!(table.status_at(at(112)).due, Some(at(110)));
        assert_eq!(
            table.status_at(at(112)).next,
            Some(at(115).plus_ms(1)),
            "the last moment is looked at"
        );
        assert!(table.status_at(at(115).plus_ms(1)).is_over());
        table.served = Some(at(110));
        assert!(table.status_at(at(112)).is_over(), "no slot is left before the end");
        assert_eq!(table.next_run(at(112)), None);
    }

    #[test]
    fn a_new_grid_does_not_repeat_a_slot() {
        let mut table = table(minutes(10), None, Some(20));
        table.recurrence.not_before = Some(at(5));
        assert_eq!(
            table.status_at(at(22)),
            TimetableStatus { due: None, next: Some(at(25)) },
            "the slot at 15 is before 20"
        );
        assert_eq!(table.status_at(at(25)).due, Some(at(25)));
        // The schedule loses its recurrence. It has already created a job, so it creates no more.
        table.recurrence = Recurrence::default();
        assert!(table.status_at(at(30)).is_over());
    }

    #[test]
    fn next_run_time_is_on_the_grid() {
        let mut table = table(minutes(10), minutes(1), None);
        assert_eq!(table.next_run(at(0)), Some(at(0)));
        table.served = Some(at(0));
        for (now, next) in [(0, 10), (7, 10), (10, 10), (11, 20)] {
            assert_eq!(table.next_run(at(now)), Some(at(next)), "at {now}");
        }
    }

    #[test]
    fn numbers_at_the_end_of_time_do_no_harm() {
        for now in [0, 1, u64::MAX - 1, u64::MAX] {
            for created in [0, u64::MAX] {
                let table = Timetable {
                    created: Timestamp(created),
                    ..table(minutes(10), minutes(1), None)
                };
                let seen = table.status_at(Timestamp(now));
                assert!(seen.next.is_none_or(|next| next > Timestamp(now) || now == u64::MAX));
            }
        }
    }
}

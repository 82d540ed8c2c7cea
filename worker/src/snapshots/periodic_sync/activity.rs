//! Follows what a task does with the files that `--sync` names, and decides whether a round that
//! is due has to wait. Pure.
//!
//! A round in the middle of a save would replace a good checkpoint with half of one. So it waits:
//!
//! * while an open file does not begin with its stored version;
//! * until no file has been open or changed for [`QUIET_TIME`], because no file is open between a
//!   model and its optimizer. The required time falls to zero as the round waits.
//!
//! No round waits longer than [`SAVE_TIME_MAX`]. Databases, and files that have been open since the
//! previous round, delay nothing. An open file is known by its name, so that covers a rotated log.

use super::named_files::{FileStamp, Sighting, Sightings};
use lote_shared::snapshots::index::EntryContent;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub const QUIET_TIME: Duration = Duration::from_secs(5);
pub const SAVE_TIME_MAX: Duration = Duration::from_secs(300);
/// A save with a larger file than this gets [`SAVE_TIME_MAX`] instead of one pause.
const LARGE_FILE_BYTES: u64 = 64 << 20;

/// What is known about the named files. All times are readings of the monotonic clock.
#[derive(Debug, Default)]
pub struct Activity {
    /// The files at the latest look.
    pub files: Sightings,
    pub open: BTreeMap<Vec<u8>, OpenFile>,
    /// The files that had two different stamps since the previous round.
    changed: BTreeSet<Vec<u8>>,
    /// The latest time at which a file was open or changed, and that file.
    latest: Option<(Duration, Vec<u8>)>,
    has_large_save: bool,
}

#[derive(Debug)]
pub struct OpenFile {
    was_open_in_round: bool,
    /// The version that was stored when the file was first seen open.
    pub closed_version: Option<EntryContent>,
    /// Whether the file was found not to begin with that version.
    pub is_rewritten: bool,
    /// The file's modification time in the first round that took it in spite of the rewrite.
    pub unfinished_since_ns: Option<i64>,
}

/// When a round became due, and the pause that led to it.
#[derive(Debug, Clone, Copy)]
pub struct DueRound {
    pub since: Duration,
    pub pause: Duration,
}

/// Why a round waits, with the file in question.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RoundDelay {
    Rewriting(Vec<u8>),
    Saving(Vec<u8>),
}

impl Activity {
    /// Takes in a new look at the files. `stored_version` gives a file's content in the previous
    /// round, or else at the task's start.
    pub fn update(
        &mut self,
        files: Sightings,
        now: Duration,
        stored_version: impl Fn(&[u8]) -> Option<EntryContent>,
    ) {
        let before = std::mem::take(&mut self.files);
        self.open.retain(|path, _| files.get(path).is_some_and(|file| file.is_open));

        for (path, file) in &before {
            if !files.contains_key(path) && !file.is_database {
                self.note_activity(path, now);
            }
        }

        for (path, file) in &files {
            let earlier_stamp = before.get(path).map(|earlier| earlier.stamp);
            if earlier_stamp.is_some_and(|stamp| stamp != file.stamp) {
                self.changed.insert(path.clone());
            }
            if file.is_database {
                continue;
            }

            if file.is_open {
                self.open.entry(path.clone()).or_insert_with(|| OpenFile {
                    was_open_in_round: false,
                    closed_version: stored_version(path),
                    is_rewritten: false,
                    unfinished_since_ns: None,
                });
            }
            self.note_file(path, file, earlier_stamp, now);
        }
        self.files = files;
    }

    fn note_file(
        &mut self,
        path: &[u8],
        file: &Sighting,
        earlier_stamp: Option<FileStamp>,
        now: Duration,
    ) {
        let idle_time = match self.open.get(path) {
            Some(open) if open.was_open_in_round => return,
            Some(_) => Duration::ZERO,
            None if earlier_stamp == Some(file.stamp) => return,
            None => file.age,
        };

        if idle_time < QUIET_TIME {
            self.note_activity(path, now.saturating_sub(idle_time));
            self.has_large_save |= file.stamp.length() > LARGE_FILE_BYTES;
        }
    }

    fn note_activity(&mut self, path: &[u8], time: Duration) {
        if self.latest.as_ref().is_none_or(|(latest, _)| *latest < time) {
            self.latest = Some((time, path.to_vec()));
        }
    }

    pub fn delay(&self, round: DueRound, now: Duration) -> Option<RoundDelay> {
        let is_blocking = |open: &OpenFile| open.is_rewritten && open.may_delay(round, now);
        if let Some((path, _)) = self.open.iter().find(|(_, open)| is_blocking(open)) {
            return Some(RoundDelay::Rewriting(path.clone()));
        }

        let shortest_wait = if self.has_large_save { SAVE_TIME_MAX } else { QUIET_TIME };
        let wait_max = round.pause.max(shortest_wait);
        let wait_left = wait_max.saturating_sub(now.saturating_sub(round.since));
        let required = QUIET_TIME.mul_f64(wait_left.div_duration_f64(wait_max));

        let (time, path) = self.latest.as_ref()?;
        (now.saturating_sub(*time) < required).then(|| RoundDelay::Saving(path.clone()))
    }

    /// Whether a round may take this file although it is open and does not begin with its stored
    /// version.
    pub fn may_be_unfinished(&self, path: &[u8], round: DueRound, now: Duration) -> bool {
        self.files.get(path).is_some_and(|file| file.is_database)
            || self.open.get(path).is_some_and(|open| !open.may_delay(round, now))
    }

    /// The files that the task will probably write while a round reads them.
    pub fn files_in_use(&self) -> impl Iterator<Item = &Vec<u8>> {
        let is_in_use = |(path, file): &(&Vec<u8>, &Sighting)| {
            let changes_often = file.is_database || self.changed.contains(*path);
            file.is_open || (changes_often && file.age < QUIET_TIME)
        };
        self.files.iter().filter(is_in_use).map(|(path, _)| path)
    }

    /// Notes a stored round. A file that was opened only after the round's moment belongs to the
    /// next save, so the next look finds it newly open.
    pub fn on_round(&mut self, was_open: impl Fn(&[u8]) -> bool) {
        self.open.retain(|path, _| was_open(path));
        self.open.values_mut().for_each(|open| open.was_open_in_round = true);
        self.changed.clear();
        self.has_large_save = false;
    }

    /// Notes a round that was given up. It has waited for the open files that spoiled it, so the
    /// next rounds need not.
    pub fn on_spoiled_round(&mut self, culprits: &BTreeSet<Vec<u8>>) {
        for (path, open) in &mut self.open {
            open.was_open_in_round |= culprits.contains(path);
        }
        self.has_large_save = false;
    }
}

impl OpenFile {
    /// Whether the file may be part of a save that is under way, and the round can still wait.
    fn may_delay(&self, round: DueRound, now: Duration) -> bool {
        !self.was_open_in_round && now.saturating_sub(round.since) < SAVE_TIME_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMALL: u64 = 1_000;
    const LARGE: u64 = 1 << 30;

    /// A file whose last change was at second `changed`, as it is seen at second `now`.
    fn file(length: u64, changed: u64, now: u64) -> Sighting {
        Sighting {
            stamp: FileStamp::File { inode: 1, length, changed_ns: changed as i64 },
            age: Duration::from_secs(now - changed),
            is_open: false,
            is_database: false,
        }
    }

    fn open(length: u64, now: u64) -> Sighting {
        Sighting { is_open: true, ..file(length, now, now) }
    }

    /// The second of the round that is due at second `due`, after a pause of a minute. An open file
    /// that is named `rewritten` does not begin with its stored version.
    fn round_at(
        activity: &mut Activity,
        due: u64,
        name: &str,
        look: impl Fn(u64) -> Sighting,
    ) -> u64 {
        let round = DueRound { since: Duration::from_secs(due), pause: Duration::from_secs(60) };
        let is_ready = |second: &u64| {
            let now = Duration::from_secs(*second);
            activity.update([(name.into(), look(*second))].into(), now, |_| None);
            activity.open.values_mut().for_each(|open| open.is_rewritten = name == "rewritten");
            activity.delay(round, now).is_none()
        };

        let second = (due..due + 1_000).find(is_ready).unwrap();
        activity.on_round(|_| true);
        second
    }

    fn wait_for(name: &str, look: impl Fn(u64) -> Sighting) -> u64 {
        round_at(&mut Activity::default(), 100, name, look) - 100
    }

    #[test]
    fn a_round_waits_for_a_quiet_time_that_falls_to_zero() {
        assert_eq!(wait_for("idle", |now| file(SMALL, 90, now)), 0);
        assert_eq!(wait_for("just saved", |now| file(SMALL, 100, now)), 5);
        assert_eq!(wait_for("saved every 4 s", |now| file(SMALL, now - now % 4, now)), 27);
        assert_eq!(wait_for("never quiet", |now| file(SMALL, now, now)), 60);
        assert_eq!(wait_for("large save", |now| file(LARGE, now.min(250), now)), 153);
        assert_eq!(wait_for("endless large save", |now| open(LARGE, now)), 300);
    }

    #[test]
    fn a_rewrite_stops_rounds_until_it_ends_or_for_five_minutes() {
        let slow_save = |now| if now < 200 { open(SMALL, now) } else { file(SMALL, 199, now) };
        assert_eq!(wait_for("rewritten", slow_save), 100);
        assert_eq!(wait_for("rewritten", |now| open(SMALL, now)), 300);
    }

    #[test]
    fn a_file_that_stays_open_delays_only_one_round() {
        for (name, first_round) in [("log", 160), ("rewritten", 400)] {
            let mut activity = Activity::default();
            assert_eq!(round_at(&mut activity, 100, name, |now| open(SMALL, now)), first_round);
            assert_eq!(round_at(&mut activity, 500, name, |now| open(SMALL, now)), 500);
        }
    }

    #[test]
    fn a_file_that_was_opened_just_after_a_round_delays_the_next() {
        let mut activity = Activity::default();
        activity.update([("model".into(), open(SMALL, 0))].into(), Duration::ZERO, |_| None);
        activity.on_round(|_| false);
        assert_eq!(round_at(&mut activity, 100, "model", |now| open(SMALL, now)), 160);
    }

    #[test]
    fn an_open_file_that_spoiled_a_round_does_not_delay_the_next() {
        let mut activity = Activity::default();
        activity.update([("busy".into(), open(LARGE, 0))].into(), Duration::ZERO, |_| None);
        activity.on_spoiled_round(&["busy".into()].into());
        assert_eq!(round_at(&mut activity, 100, "busy", |now| open(LARGE, now)), 100);
    }

    #[test]
    fn a_rotating_log_delays_only_one_round() {
        let log = |now: u64| {
            let stamp = FileStamp::File { inode: now / 120, length: SMALL, changed_ns: now as i64 };
            Sighting { stamp, ..open(SMALL, now) }
        };

        let mut activity = Activity::default();
        assert_eq!(round_at(&mut activity, 100, "rewritten", log), 400);
        assert_eq!(round_at(&mut activity, 500, "rewritten", log), 500);
    }

    #[test]
    fn a_rewrite_that_begins_while_a_round_waits_does_not_move_its_deadline() {
        let round = DueRound { since: Duration::ZERO, pause: Duration::ZERO };
        let just_before = SAVE_TIME_MAX - Duration::from_secs(1);
        let mut activity = Activity::default();
        activity.update([("log".into(), open(SMALL, 0))].into(), just_before, |_| None);
        activity.open.values_mut().for_each(|open| open.is_rewritten = true);

        for (now, is_overdue) in [(just_before, false), (SAVE_TIME_MAX, true)] {
            assert_eq!(activity.delay(round, now).is_none(), is_overdue);
            assert_eq!(activity.may_be_unfinished(b"log", round, now), is_overdue);
        }
    }

    #[test]
    fn a_database_delays_no_round() {
        assert_eq!(wait_for("db", |now| Sighting { is_database: true, ..open(LARGE, now) }), 0);
    }
}

//! Decides which running task is filling the disk. Pure.
//!
//! The tasks' sizes are recorded when space becomes short, and only their growth since then counts.
//! So a task is not blamed for its large inputs, or for what it wrote while there was room.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Tasks that have grown by no more than this are never blamed.
const QUIET_BYTES_MAX: u64 = 4 << 20;
/// The speed of the fastest writer that is expected.
const WRITTEN_BYTES_PER_MS: u64 = 4_000_000;
const PAUSE_MIN: Duration = Duration::from_millis(10);
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(1);

pub(super) type TaskNumber = u64;

/// The free space of a disk, and the levels with which it is compared.
#[derive(Debug, Clone, Copy)]
pub(super) struct DiskLevel {
    pub free_bytes: u64,
    /// With less free space, a task may be killed.
    pub limit_bytes: u64,
    /// With less free space, nodes accept no tasks.
    pub reserved_bytes: u64,
}

impl DiskLevel {
    fn is_short(self) -> bool {
        self.free_bytes < self.reserved_bytes.max(2 * self.limit_bytes)
    }

    /// The time within which no writer can reach the limit.
    pub fn pause(self) -> Duration {
        let spare_bytes = self.free_bytes.saturating_sub(self.limit_bytes);
        Duration::from_millis(spare_bytes / WRITTEN_BYTES_PER_MS).clamp(PAUSE_MIN, PAUSE_MAX)
    }
}

/// The task to kill.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Culprit {
    pub task: TaskNumber,
    pub grown_bytes: u64,
}

#[derive(Debug, Default)]
pub(super) struct GrowthJudge {
    /// The free space when the sizes were recorded; `None` while the disk has room.
    recorded_free_bytes: Option<u64>,
    recorded_sizes: BTreeMap<TaskNumber, u64>,
    /// The tasks that were blamed, and may still write until their processes have ended.
    dying: BTreeSet<TaskNumber>,
}

impl GrowthJudge {
    /// Judges the running `tasks`. `size_of` visits all files of a task, so it is called rarely.
    pub fn check(
        &mut self,
        level: DiskLevel,
        tasks: &[TaskNumber],
        mut size_of: impl FnMut(TaskNumber) -> u64,
    ) -> Option<Culprit> {
        self.dying.retain(|task| tasks.contains(task));
        self.recorded_sizes.retain(|task, _| tasks.contains(task));

        // Growth that the disk has made up for is forgiven.
        let has_gained = |recorded: u64| level.free_bytes > recorded + QUIET_BYTES_MAX;
        if !level.is_short() || self.recorded_free_bytes.is_some_and(has_gained) {
            self.recorded_free_bytes = None;
            self.recorded_sizes.clear();
        }
        if !level.is_short() {
            return None;
        }

        let recorded_free_bytes = *self.recorded_free_bytes.get_or_insert(level.free_bytes);
        for task in tasks {
            self.recorded_sizes.entry(*task).or_insert_with(|| size_of(*task));
        }

        // Half of a smaller loss would be within what quiet tasks may write.
        let lost_bytes = recorded_free_bytes.saturating_sub(level.free_bytes);
        if level.free_bytes >= level.limit_bytes || lost_bytes <= 2 * QUIET_BYTES_MAX {
            return None;
        }

        let sizes = tasks.iter().map(|task| (*task, size_of(*task))).collect();
        let culprit = self.choose_culprit(&sizes, lost_bytes);

        // Record again, so that a disk which stays full does not cost one task after the other.
        self.recorded_free_bytes = Some(level.free_bytes);
        self.recorded_sizes = sizes;
        self.dying.extend(culprit.map(|culprit| culprit.task));
        culprit
    }

    /// Chooses the task that has grown the most, unless other programs took most of the lost space.
    fn choose_culprit(
        &self,
        sizes: &BTreeMap<TaskNumber, u64>,
        lost_bytes: u64,
    ) -> Option<Culprit> {
        let growth = sizes.iter().map(|(task, size)| Culprit {
            task: *task,
            grown_bytes: size.saturating_sub(self.recorded_sizes[task]),
        });
        let (dying, living): (Vec<_>, Vec<_>) =
            growth.partition(|growth| self.dying.contains(&growth.task));
        let total = |tasks: &[Culprit]| tasks.iter().map(|task| task.grown_bytes).sum::<u64>();

        let unexplained_bytes = lost_bytes.saturating_sub(total(&dying));
        if total(&living) <= QUIET_BYTES_MAX.max(unexplained_bytes / 2) {
            return None;
        }
        living.into_iter().max_by_key(|task| task.grown_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};

    const MIB: u64 = 1 << 20;
    const LIMIT_BYTES: u64 = 96 * MIB;
    /// A coordinator on the same disk pauses with less free space.
    const PAUSE_BYTES: u64 = 64 * MIB;
    const SEEDS: u64 = 300;

    fn level(free_bytes: u64) -> DiskLevel {
        DiskLevel { free_bytes, limit_bytes: LIMIT_BYTES, reserved_bytes: 4_096 * MIB }
    }

    struct Writer {
        bytes: u64,
        bytes_per_ms: u64,
        /// The number of checks that the task survives after it was blamed.
        checks_left: Option<u32>,
    }

    /// Lets up to two runaway tasks, or else another program, fill a disk beside large and quiet
    /// tasks. `check` gets the tasks' sizes.
    fn run(
        seed: u64,
        mut check: impl FnMut(DiskLevel, &BTreeMap<TaskNumber, u64>) -> Option<TaskNumber>,
    ) -> Result<(), String> {
        let mut dice = StdRng::seed_from_u64(seed);
        let runaways = dice.random_range(0..=2);
        let mut free_bytes = dice.random_range(300..20_000) * MIB;
        let mut tasks = BTreeMap::new();
        for number in 0..runaways + dice.random_range(1..4) {
            let speeds = if number < runaways { 50_000..500_000 } else { 0..2 };
            let writer = Writer {
                bytes: dice.random_range(0..30_000) * MIB,
                bytes_per_ms: dice.random_range(speeds),
                checks_left: None,
            };
            tasks.insert(number, writer);
        }

        for _ in 0..2_000 {
            let sizes = tasks.iter().map(|(number, task)| (*number, task.bytes)).collect();
            if let Some(number) = check(level(free_bytes), &sizes) {
                if number >= runaways {
                    return Err(format!("seed {seed}: the quiet task {number} was killed"));
                }
                tasks.get_mut(&number).unwrap().checks_left = Some(dice.random_range(1..=2));
            }
            tasks.retain(|_, task| task.checks_left != Some(0));

            let pause_ms = level(free_bytes).pause().as_millis() as u64;
            for task in tasks.values_mut() {
                let written = free_bytes.min(task.bytes_per_ms * pause_ms);
                task.bytes += written;
                task.checks_left = task.checks_left.map(|left| left - 1);
                free_bytes -= written;
            }

            if runaways == 0 {
                free_bytes = free_bytes.saturating_sub(dice.random_range(0..1_000_000) * pause_ms);
            } else if free_bytes < PAUSE_BYTES / runaways {
                return Err(format!("seed {seed}: only {free_bytes} bytes are left"));
            }
        }

        match tasks.keys().find(|number| **number < runaways) {
            Some(number) => Err(format!("seed {seed}: the runaway task {number} still runs")),
            None => Ok(()),
        }
    }

    /// `forget` plants a bug: it changes the judge's memory before each check.
    fn run_judge(seed: u64, forget: fn(&mut GrowthJudge)) -> Result<(), String> {
        let mut judge = GrowthJudge::default();
        run(seed, |level, sizes| {
            forget(&mut judge);
            let tasks: Vec<_> = sizes.keys().copied().collect();
            judge.check(level, &tasks, |task| sizes[&task]).map(|culprit| culprit.task)
        })
    }

    #[test]
    fn runaway_tasks_are_killed_in_time_and_quiet_ones_never() {
        for seed in 0..SEEDS {
            assert_eq!(run_judge(seed, |_| {}), Ok(()));
        }
    }

    #[test]
    fn the_seeds_find_a_judge_that_counts_whole_sizes() {
        let forget = |judge: &mut GrowthJudge| {
            judge.recorded_sizes.values_mut().for_each(|size| *size = 0);
        };
        let failure = (0..SEEDS).find_map(|seed| run_judge(seed, forget).err()).unwrap();
        assert!(failure.contains("the quiet task"), "{failure}");
    }

    #[test]
    fn a_slow_writer_is_blamed_for_its_own_growth_on_a_disk_that_others_have_filled() {
        let mut judge = GrowthJudge::default();
        let mut check = |free_mib: u64, size_mib: u64| {
            judge.check(level(free_mib * MIB), &[7], |_| size_mib * MIB)
        };

        assert_eq!(check(1_000, 300), None);
        assert_eq!(check(85, 310), None);
        assert_eq!(check(80, 314), None);
        assert_eq!(check(75, 318), Some(Culprit { task: 7, grown_bytes: 8 * MIB }));
        assert_eq!(check(60, 333), None, "a task is blamed only once");
    }
}

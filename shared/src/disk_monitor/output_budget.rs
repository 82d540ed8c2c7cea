//! Decides whether deleting old output would help a disk. Workers and coordinators follow the same
//! rule. Does no I/O.

use super::MeasuredSpace;
use lote_types::model::OldOutput;

/// A disk is short of room while less than this part of it is free.
const AMPLE_DIVISOR: u64 = 4;
/// Output may take this part of a disk, even while other files make the disk short of room.
const ALLOWANCE_DIVISOR: u64 = 20;

/// What Lote has and needs of a disk's bytes, or of its inodes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Share {
    /// What the output of tasks takes.
    pub output: u64,
    /// With less than this free, the machine takes no more work.
    pub reserve: u64,
}

#[derive(Debug, Clone, Copy)]
pub struct OutputBudget {
    pub space: MeasuredSpace,
    pub bytes: Share,
    pub files: Share,
}

impl OutputBudget {
    pub fn should_delete(&self, output: OldOutput) -> bool {
        let MeasuredSpace { free_bytes, total_bytes, free_files, total_files } = self.space;
        self.bytes.should_delete(output, free_bytes, total_bytes)
            || self.files.should_delete(output, free_files, total_files)
    }

    /// Whether any amount of output could make [`OutputBudget::should_delete`] true. Measuring the
    /// output is expensive, so callers ask this first.
    pub fn could_delete(mut self, output: OldOutput) -> bool {
        self.bytes.output = self.space.total_bytes;
        self.files.output = self.space.total_files;
        self.should_delete(output)
    }

    /// Takes the space after a deletion. The output has shrunk by what has become free.
    pub fn on_deleted(&mut self, space: MeasuredSpace) {
        let freed_bytes = space.free_bytes.saturating_sub(self.space.free_bytes);
        let freed_files = space.free_files.saturating_sub(self.space.free_files);

        self.bytes.output = self.bytes.output.saturating_sub(freed_bytes);
        self.files.output = self.files.output.saturating_sub(freed_files);
        self.space = space;
    }
}

impl Share {
    fn should_delete(self, output: OldOutput, free: u64, total: u64) -> bool {
        // A file system that does not count inodes has a total of zero.
        if total == 0 {
            return false;
        }

        let lacking = self.reserve.saturating_sub(free);
        let would_allow_work = lacking > 0 && self.output >= lacking;
        let is_excessive = free < total / AMPLE_DIVISOR && self.output > total / ALLOWANCE_DIVISOR;
        would_allow_work || (is_excessive && !output.is_kept)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::model::Timestamp;

    /// Checks, for bytes and for inodes, whether ordinary and kept output are deleted from a disk of
    /// 1 000 that has a reserve of 100.
    #[track_caller]
    fn check(free: u64, output: u64, expected: [bool; 2]) {
        let share = Share { output, reserve: 100 };
        let by_bytes = OutputBudget {
            space: MeasuredSpace { free_bytes: free, total_bytes: 1_000, ..Default::default() },
            bytes: share,
            files: share,
        };
        let space = MeasuredSpace { free_files: free, total_files: 1_000, ..Default::default() };

        for budget in [by_bytes, OutputBudget { space, ..by_bytes }] {
            let old = |is_kept| OldOutput::if_old(is_kept, Timestamp(0), Timestamp::MAX).unwrap();
            assert_eq!([false, true].map(|is_kept| budget.should_delete(old(is_kept))), expected);
        }
    }

    #[test]
    fn output_goes_only_if_that_helps() {
        check(250, 700, [false, false]);
        check(249, 50, [false, false]);
        check(249, 51, [true, false]);
        check(100, 700, [true, false]);
    }

    #[test]
    fn kept_output_goes_only_if_the_machine_can_then_take_work() {
        check(90, 10, [true, true]);
        check(90, 9, [false, false]);
        check(0, 60, [true, false]);
    }
}

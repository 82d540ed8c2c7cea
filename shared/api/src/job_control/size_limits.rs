//! The limits on what commands read for a submission. They are here so that the manual's table of
//! sizes can name them.

/// The tasks that `:::` lists make.
pub const LIST_TASKS_MAX: usize = 1_000_000;
/// The rows of a file of `--each`, `--table` or `::::`. An array has as many tasks at most.
pub const LIST_ROWS_MAX: usize = 10_000_000;
/// The script of `sbatch`, as in Slurm.
pub const SCRIPT_BYTES_MAX: u64 = 4 << 20;
/// Standard input.
pub const INPUT_BYTES_MAX: u64 = 256 << 20;
/// A list of `--each`, `--table` or `::::`, and any other regular text file.
pub const LIST_FILE_BYTES_MAX: u64 = 1 << 30;
/// The file of `--env-file`, and a pipe or a device in place of another text file.
pub const TEXT_FILE_BYTES_MAX: u64 = 16 << 20;

//! Every task of an array gets Slurm's array variables, because any file that it reads may need
//! them. No digest of a stored job covers them: they are compared like the user's own variables.

use lote_types::parse::array_ranges::NumberRange;

/// The variable with the task's number, and its value, which the worker expands.
pub const TASK_NUMBER: (&str, &str) = ("SLURM_ARRAY_TASK_ID", "$AZ_BATCH_TASK_ID");
const JOB_ID: (&str, &str) = ("SLURM_ARRAY_JOB_ID", "$AZ_BATCH_JOB_ID");
const STEP: &str = "SLURM_ARRAY_TASK_STEP";
/// A script that reads one of these may give each task a share that depends on the other tasks.
pub const BOUNDS: [&str; 3] =
    ["SLURM_ARRAY_TASK_COUNT", "SLURM_ARRAY_TASK_MIN", "SLURM_ARRAY_TASK_MAX"];

/// The variables of an array with these ascending ranges.
pub fn of(ranges: &[NumberRange]) -> [(&'static str, String); 6] {
    let count: u64 = ranges.iter().map(|range| range.count()).sum();
    let min = ranges.first().map_or(0, |range| range.first);
    let max = ranges.last().map_or(0, |range| range.first + (range.count() - 1) * range.step);
    let step = ranges.first().map_or(1, |range| range.step);

    let [count_name, min_name, max_name] = BOUNDS;
    [
        (TASK_NUMBER.0, TASK_NUMBER.1.to_owned()),
        (count_name, count.to_string()),
        (min_name, min.to_string()),
        (max_name, max.to_string()),
        (STEP, step.to_string()),
        (JOB_ID.0, JOB_ID.1.to_owned()),
    ]
}

/// Whether [`of`] gives such a variable.
pub fn is_added(name: &str, value: &str) -> bool {
    [TASK_NUMBER, JOB_ID].contains(&(name, value)) || name == STEP || BOUNDS.contains(&name)
}

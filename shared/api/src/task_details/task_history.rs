//! The attempts of a task across its job's retries, and what a job's tasks have used over time.
//! Only a caller who may read the job gets these answers.

use crate::job_status::inspect_job_and_task::AttemptDetails;
use crate::routes;
use lote_types::format::duration;
use lote_types::model::{Mib, Resources, Timestamp, UsageLevel, UsagePoint, UsageSeries};
use serde::{Deserialize, Serialize};

/// The path of a job's [`JobHistory`]. The ids in these paths are URL-encoded.
pub fn job_path(job: &str) -> String {
    routes::JOB_HISTORY.path_with([job])
}

/// The path of what is kept of an attempt's `stdout.txt` or `stderr.txt`.
pub fn log_path(job: &str, task: &str, number: &str, name: &str) -> String {
    routes::ATTEMPT_LOG.path_with([job, task, number, name])
}

/// One attempt of a task, in its job or in a retry of that job.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TaskAttempt {
    /// Counts the task's starts from 1, through all retries; `None` if the attempt never started.
    pub number: Option<u32>,
    /// The id of the job or retry.
    pub run: String,
    /// Whether the files of the task in `run` are those of this attempt.
    pub has_task_files: bool,
    /// Whether the task has started again since, or is waiting to.
    pub is_earlier: bool,
    /// Whether the output went to files of the user.
    pub is_redirected: bool,
    /// How the attempt ended, or its state.
    pub reason: String,
    pub details: AttemptDetails,
}

impl TaskAttempt {
    /// Whether the attempt's whole logs are among the task's files, and not at [`log_path`].
    pub fn has_whole_logs(&self) -> bool {
        self.has_task_files && !self.is_redirected
    }

    /// Describes an attempt that has started: `attempt 1 (ran 3.2 s): exit code 2`.
    pub fn describe(&self) -> Option<String> {
        let time = |text: &Option<String>| Timestamp::parse(text.as_deref()?);
        let times = time(&self.details.started).zip(time(&self.details.ended));
        let run_time = times.map_or_else(String::new, |(started, ended)| {
            format!(" (ran {})", duration(ended.since_ms(started)))
        });
        Some(format!("attempt {}{run_time}: {}", self.number?, self.reason))
    }
}

/// What the present state of a job does not show.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct JobHistory {
    /// The number of tasks that were examined; a large job has more.
    pub examined_tasks: u64,
    /// The number of tasks in the job.
    pub tasks: u64,
    /// How many of the examined tasks have earlier attempts.
    pub restarted_tasks: u64,
    /// The id of the first of those.
    pub example_task: Option<String>,
    pub earlier_attempts: Vec<TaskAttempt>,
    pub usage: Option<UsageSummary>,
    /// Why the usage of some task could not be read.
    pub usage_failure: Option<String>,
}

/// The peaks and means of one or more attempts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct UsageSummary {
    /// The number of tasks that the figures cover.
    pub tasks: u64,
    /// What each task has reserved.
    pub reserved: Resources,
    /// The figures of the quantities that were measured.
    pub figures: Vec<UsageFigures>,
}

/// The usage of one quantity, in the unit that its name gives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct UsageFigures {
    pub quantity: UsageQuantity,
    pub peak: u64,
    pub mean: u64,
    /// The reserved amount, or the size of the GPU.
    pub limit: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum UsageQuantity {
    CpuPercent,
    #[serde(rename = "memoryMiB")]
    MemoryMib,
    GpuPercent,
    #[serde(rename = "gpuMemoryMiB")]
    GpuMemoryMib,
}

impl UsageSummary {
    /// `None` if there is no series.
    pub fn of(all_series: &[UsageSeries]) -> Option<UsageSummary> {
        let totals: Vec<UsagePoint> = all_series.iter().map(UsageSeries::total).collect();
        let total = UsagePoint::sum(&totals);
        let reserved = all_series.iter().map(|series| series.reserved);
        let reserved = reserved.reduce(|one, other| one.at_least(&other))?;
        let gpu_memory_mib = all_series.iter().filter_map(|series| series.gpu_memory_mib).max();

        let limits = [
            (UsageQuantity::CpuPercent, Some(u64::from(reserved.cores) * 100)),
            (UsageQuantity::MemoryMib, Some(reserved.memory_mib)),
            (UsageQuantity::GpuPercent, None),
            (UsageQuantity::GpuMemoryMib, gpu_memory_mib),
        ];
        let figures = limits.into_iter().filter_map(|(quantity, limit)| {
            let level = quantity.level(&total);
            let limit = limit.filter(|limit| *limit > 0);
            Some(UsageFigures { quantity, peak: level.peak, mean: level.mean()?, limit })
        });
        Some(UsageSummary { tasks: all_series.len() as u64, reserved, figures: figures.collect() })
    }
}

impl UsageFigures {
    /// `peak 3.9 cores, mean 3.1 cores; 4 cores reserved`
    pub fn describe(&self) -> String {
        let format = |value| self.quantity.format(value);
        let limit = match (self.limit, self.quantity) {
            (None, _) => String::new(),
            (Some(limit), UsageQuantity::GpuMemoryMib) => {
                format!("; the GPU has {}", format(limit))
            }
            (Some(limit), _) => format!("; {} reserved", format(limit)),
        };
        format!("peak {}, mean {}{limit}", format(self.peak), format(self.mean))
    }
}

impl UsageQuantity {
    pub fn label(self) -> &'static str {
        match self {
            UsageQuantity::CpuPercent => "CPU",
            UsageQuantity::MemoryMib => "memory",
            UsageQuantity::GpuPercent => "GPU load",
            UsageQuantity::GpuMemoryMib => "GPU memory",
        }
    }

    pub fn level(self, point: &UsagePoint) -> UsageLevel {
        match self {
            UsageQuantity::CpuPercent => point.cpu_percent,
            UsageQuantity::MemoryMib => point.memory_mib,
            UsageQuantity::GpuPercent => point.gpu_percent,
            UsageQuantity::GpuMemoryMib => point.gpu_memory_mib,
        }
    }

    /// Formats an amount with its unit.
    pub fn format(self, value: u64) -> String {
        match self {
            UsageQuantity::CpuPercent => match value.saturating_add(5) / 10 {
                0 => "<0.1 cores".to_owned(),
                10 => "1 core".to_owned(),
                tenths if tenths % 10 == 0 => format!("{} cores", tenths / 10),
                tenths => format!("{}.{} cores", tenths / 10, tenths % 10),
            },
            UsageQuantity::MemoryMib | UsageQuantity::GpuMemoryMib => Mib(value).to_string(),
            UsageQuantity::GpuPercent => format!("{value} %"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::model::UsageSample;

    #[test]
    fn a_summary_weighs_tasks_by_their_run_time_and_names_only_what_was_measured() {
        let series = |at_ms, cpu_ms, memory_mib| {
            let mut series = UsageSeries::new(Resources { cores: 4, ..Resources::default() });
            series.add(UsageSample { at_ms, cpu_ms, memory_mib, ..UsageSample::default() });
            series
        };
        let all_series = [series(10_000, 39_000, 2_048), series(30_000, 1_000, 100)];

        let figures = UsageSummary::of(&all_series).unwrap().figures;
        assert_eq!(
            figures.iter().map(UsageFigures::describe).collect::<Vec<_>>(),
            ["peak 3.9 cores, mean 1 core; 4 cores reserved", "peak 2 GiB, mean 587 MiB"]
        );
        assert_eq!(UsageSummary::of(&[]), None);
    }
}

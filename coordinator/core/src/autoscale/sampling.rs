//! The formula variables that hold a pool's sampled metrics, such as `$PendingTasks`, and their
//! methods.

use super::value::{FormulaValue, TICKS_PER_MS, ticks};
use super::{FormulaInputs, SAMPLE_INTERVAL_MS, SampledMetric};

/// The percentage of samples that must be available if the formula does not specify one.
const PERCENT_DEFAULT: f64 = 10.0;
const PERIOD_TICKS: i64 = SAMPLE_INTERVAL_MS as i64 * TICKS_PER_MS;

/// Why reading a sampled variable or calling one of its methods failed.
pub(super) enum SampleError {
    /// Too few samples. Both fields are percentages of the possible samples; the error message
    /// truncates them to whole numbers.
    Insufficient {
        required: f64,
        received: f64,
    },
    Invalid(String),
}

impl From<&str> for SampleError {
    fn from(reason: &str) -> SampleError {
        SampleError::Invalid(reason.to_owned())
    }
}

/// The sampled variable of this name, without `$`.
pub(super) fn find_metric(name: &str) -> Option<SampledMetric> {
    let known = [
        ("ActiveTasks", SampledMetric::ActiveTasks),
        ("RunningTasks", SampledMetric::RunningTasks),
        ("PendingTasks", SampledMetric::PendingTasks),
        ("SucceededTasks", SampledMetric::SucceededTasks),
        ("FailedTasks", SampledMetric::FailedTasks),
        ("TaskSlotsPerNode", SampledMetric::TaskSlotsPerNode),
        ("CurrentDedicatedNodes", SampledMetric::CurrentDedicatedNodes),
        ("CurrentDedicated", SampledMetric::CurrentDedicatedNodes),
        ("CurrentLowPriorityNodes", SampledMetric::CurrentLowPriorityNodes),
        ("CurrentLowPriority", SampledMetric::CurrentLowPriorityNodes),
        ("UsableNodeCount", SampledMetric::UsableNodeCount),
        ("PreemptedNodeCount", SampledMetric::PreemptedNodeCount),
        ("SampleNodeCount", SampledMetric::SampleNodeCount),
        ("CPUPercent", SampledMetric::CpuPercent),
        ("WallClockSeconds", SampledMetric::WallClockSeconds),
        ("MemoryBytes", SampledMetric::MemoryBytes),
        ("DiskBytes", SampledMetric::DiskBytes),
        ("DiskReadBytes", SampledMetric::DiskReadBytes),
        ("DiskWriteBytes", SampledMetric::DiskWriteBytes),
        ("DiskReadOps", SampledMetric::DiskReadOps),
        ("DiskWriteOps", SampledMetric::DiskWriteOps),
        ("NetworkInBytes", SampledMetric::NetworkInBytes),
        ("NetworkOutBytes", SampledMetric::NetworkOutBytes),
    ];

    known
        .into_iter()
        .find(|(known, _)| known.eq_ignore_ascii_case(name))
        .map(|(_, variable)| variable)
}

/// Returns the newest sample, which is the value of the variable when used without a method.
pub(super) fn newest(
    inputs: &FormulaInputs<'_>,
    variable: SampledMetric,
) -> Result<FormulaValue, SampleError> {
    let newest = inputs.samples.of(variable).last().map(|(_, value)| FormulaValue::Double(*value));
    newest.ok_or(SampleError::Insufficient { required: PERCENT_DEFAULT, received: 0.0 })
}

/// `$Variable.Method(…)`.
pub(super) fn call_method(
    inputs: &FormulaInputs<'_>,
    variable: SampledMetric,
    name: &str,
    arguments: Vec<FormulaValue>,
) -> Result<FormulaValue, SampleError> {
    let samples = inputs.samples.of(variable);
    let arguments: Vec<FormulaValue> =
        arguments.into_iter().map(FormulaValue::unwrap_single).collect();

    match (name.to_ascii_lowercase().as_str(), arguments.as_slice()) {
        ("getsample", [FormulaValue::Double(count)]) => {
            // Return the newest `count` samples, regardless of their age. A count below 1 returns
            // none.
            let first = samples.len().saturating_sub(*count as usize);
            Ok(FormulaValue::Vector(samples[first..].iter().map(|(_, value)| *value).collect()))
        }
        ("getsample", [from, to @ .., FormulaValue::Double(percent)]) if to.len() < 2 => {
            if !(0.0..=100.0).contains(percent) {
                return Err("the percentage of samples must be from 0 to 100".into());
            }
            SampleWindow::new(inputs, from, to.first())?.take(&samples, *percent)
        }
        ("getsample", [from, to @ ..]) if to.len() < 2 => {
            SampleWindow::new(inputs, from, to.first())?.take(&samples, PERCENT_DEFAULT)
        }
        ("getsamplepercent", [from, to @ ..]) if to.len() < 2 => {
            Ok(FormulaValue::Double(SampleWindow::new(inputs, from, to.first())?.find(&samples).1))
        }
        ("getsampleperiod", []) => Ok(FormulaValue::Interval(PERIOD_TICKS)),
        ("count", []) => Ok(FormulaValue::Double(samples.len() as f64)),
        ("historybegintime", []) => {
            let first = samples.first().map(|(time, _)| FormulaValue::from_timestamp(*time));
            first.ok_or(SampleError::Insufficient { required: PERCENT_DEFAULT, received: 0.0 })
        }
        (
            "getsample" | "getsamplepercent" | "getsampleperiod" | "count" | "historybegintime",
            _,
        ) => Err(SampleError::Invalid(format!("`{name}` does not take these arguments"))),
        _ => Err(SampleError::Invalid(format!("there is no method `{name}`"))),
    }
}

type History = [(lote_types::model::Timestamp, f64)];

/// A time range in ticks: `low` is exclusive, `high` inclusive.
struct SampleWindow {
    low: i64,
    high: i64,
}

impl SampleWindow {
    /// Creates the time range between two bounds, which may come in either order.
    fn new(
        inputs: &FormulaInputs<'_>,
        from: &FormulaValue,
        to: Option<&FormulaValue>,
    ) -> Result<SampleWindow, SampleError> {
        let now = ticks(inputs.now);
        let bound = |value: &FormulaValue| match value {
            FormulaValue::Time(at) => Ok(*at),
            FormulaValue::Interval(ago) => Ok(now.saturating_sub(*ago)),
            _ => Err(SampleError::from(
                "the period of samples must be given as timestamps or time intervals",
            )),
        };

        let first = bound(from)?;
        let second = to.map_or(Ok(now), bound)?;
        Ok(SampleWindow { low: first.min(second), high: first.max(second) })
    }

    /// Returns the samples in the window, and their number as a percentage of the samples that the
    /// window could hold.
    fn find(&self, samples: &History) -> (Vec<f64>, f64) {
        let is_inside = |at: i64| self.low < at && at <= self.high;
        let inside = samples.iter().filter(|(at, _)| is_inside(ticks(*at)));
        let found: Vec<f64> = inside.map(|(_, value)| *value).collect();

        let possible = (self.high.saturating_sub(self.low) / PERIOD_TICKS).max(1);
        let share = (100.0 * found.len() as f64 / possible as f64).min(100.0);
        (found, share)
    }

    fn take(&self, samples: &History, required: f64) -> Result<FormulaValue, SampleError> {
        let (found, received) = self.find(samples);
        if received < required {
            Err(SampleError::Insufficient { required, received })
        } else {
            Ok(FormulaValue::Vector(found))
        }
    }
}

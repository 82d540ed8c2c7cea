//! The formula variables that hold a pool's sampled metrics, such as `$PendingTasks`, and their
//! methods.

use super::value::{TICKS_PER_MS, Value, ticks};
use super::{Inputs, SAMPLE_EVERY_MS, Sampled};

/// The percentage of samples that must be available if the formula does not specify one.
const PERCENT_DEFAULT: f64 = 10.0;
const PERIOD_TICKS: i64 = SAMPLE_EVERY_MS as i64 * TICKS_PER_MS;

/// Why reading a sampled variable or calling one of its methods failed.
pub(super) enum Lack {
    /// Too few samples. Both fields are percentages of the possible samples; the error message
    /// truncates them to whole numbers.
    Samples {
        wanted: f64,
        received: f64,
    },
    Fault(String),
}

impl From<&str> for Lack {
    fn from(why: &str) -> Lack {
        Lack::Fault(why.to_owned())
    }
}

/// The sampled variable of this name, without `$`.
pub(super) fn variable(name: &str) -> Option<Sampled> {
    let known = [
        ("ActiveTasks", Sampled::ActiveTasks),
        ("RunningTasks", Sampled::RunningTasks),
        ("PendingTasks", Sampled::PendingTasks),
        ("SucceededTasks", Sampled::SucceededTasks),
        ("FailedTasks", Sampled::FailedTasks),
        ("TaskSlotsPerNode", Sampled::TaskSlotsPerNode),
        ("CurrentDedicatedNodes", Sampled::CurrentDedicatedNodes),
        ("CurrentDedicated", Sampled::CurrentDedicatedNodes),
        ("CurrentLowPriorityNodes", Sampled::CurrentLowPriorityNodes),
        ("CurrentLowPriority", Sampled::CurrentLowPriorityNodes),
        ("UsableNodeCount", Sampled::UsableNodeCount),
        ("PreemptedNodeCount", Sampled::PreemptedNodeCount),
        ("SampleNodeCount", Sampled::SampleNodeCount),
        ("CPUPercent", Sampled::CpuPercent),
        ("WallClockSeconds", Sampled::WallClockSeconds),
        ("MemoryBytes", Sampled::MemoryBytes),
        ("DiskBytes", Sampled::DiskBytes),
        ("DiskReadBytes", Sampled::DiskReadBytes),
        ("DiskWriteBytes", Sampled::DiskWriteBytes),
        ("DiskReadOps", Sampled::DiskReadOps),
        ("DiskWriteOps", Sampled::DiskWriteOps),
        ("NetworkInBytes", Sampled::NetworkInBytes),
        ("NetworkOutBytes", Sampled::NetworkOutBytes),
    ];

    known
        .into_iter()
        .find(|(known, _)| known.eq_ignore_ascii_case(name))
        .map(|(_, variable)| variable)
}

/// Returns the newest sample, which is the value of the variable when used without a method.
pub(super) fn newest(inputs: &Inputs<'_>, variable: Sampled) -> Result<Value, Lack> {
    let newest = inputs.samples.of(variable).last().map(|(_, value)| Value::Double(*value));
    newest.ok_or(Lack::Samples { wanted: PERCENT_DEFAULT, received: 0.0 })
}

/// `$Variable.Method(…)`.
pub(super) fn method(
    inputs: &Inputs<'_>,
    variable: Sampled,
    name: &str,
    arguments: Vec<Value>,
) -> Result<Value, Lack> {
    let samples = inputs.samples.of(variable);
    let arguments: Vec<Value> = arguments.into_iter().map(Value::plain).collect();

    match (name.to_ascii_lowercase().as_str(), arguments.as_slice()) {
        ("getsample", [Value::Double(count)]) => {
            // Return the newest `count` samples, regardless of their age. A count below 1 returns
            // none.
            let first = samples.len().saturating_sub(*count as usize);
            Ok(Value::Vector(samples[first..].iter().map(|(_, value)| *value).collect()))
        }
        ("getsample", [from, to @ .., Value::Double(percent)]) if to.len() < 2 => {
            if !(0.0..=100.0).contains(percent) {
                return Err("a share of samples goes from 0 to 100".into());
            }
            Window::new(inputs, from, to.first())?.take(&samples, *percent)
        }
        ("getsample", [from, to @ ..]) if to.len() < 2 => {
            Window::new(inputs, from, to.first())?.take(&samples, PERCENT_DEFAULT)
        }
        ("getsamplepercent", [from, to @ ..]) if to.len() < 2 => {
            Ok(Value::Double(Window::new(inputs, from, to.first())?.find(&samples).1))
        }
        ("getsampleperiod", []) => Ok(Value::Interval(PERIOD_TICKS)),
        ("count", []) => Ok(Value::Double(samples.len() as f64)),
        ("historybegintime", []) => {
            let first = samples.first().map(|(time, _)| Value::of_time(*time));
            first.ok_or(Lack::Samples { wanted: PERCENT_DEFAULT, received: 0.0 })
        }
        (
            "getsample" | "getsamplepercent" | "getsampleperiod" | "count" | "historybegintime",
            _,
        ) => Err(Lack::Fault(format!("`{name}` does not take these arguments"))),
        _ => Err(Lack::Fault(format!("there is no method `{name}`"))),
    }
}

type History = [(lote_types::model::Timestamp, f64)];

/// A time range in ticks: `low` is exclusive, `high` inclusive.
struct Window {
    low: i64,
    high: i64,
}

impl Window {
    /// Creates the time range between two bounds, which may come in either order.
    fn new(inputs: &Inputs<'_>, from: &Value, to: Option<&Value>) -> Result<Window, Lack> {
        let now = ticks(inputs.now);
        let bound = |value: &Value| match value {
            Value::Time(at) => Ok(*at),
            Value::Interval(ago) => Ok(now.saturating_sub(*ago)),
            _ => Err(Lack::from("samples are asked for by timestamps or time intervals")),
        };

        let one = bound(from)?;
        let other = to.map_or(Ok(now), bound)?;
        Ok(Window { low: one.min(other), high: one.max(other) })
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

    fn take(&self, samples: &History, wanted: f64) -> Result<Value, Lack> {
        let (found, received) = self.find(samples);
        if received < wanted {
            Err(Lack::Samples { wanted, received })
        } else {
            Ok(Value::Vector(found))
        }
    }
}

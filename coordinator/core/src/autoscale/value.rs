//! The values of the formula language, and their text format.

use lote_types::model::{DeallocationOption, Timestamp};
use std::fmt::Write as _;

/// Times and intervals are measured in ticks of 100 ns.
pub(super) const TICKS_PER_MS: i64 = 10_000;
pub(super) const TICKS_PER_SECOND: i64 = 1_000 * TICKS_PER_MS;
/// Maximum number of vector elements that are written out; `…` replaces the rest.
const WRITTEN_MAX: usize = 200;

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Value {
    /// A number. Also serves as a boolean: 0 is false.
    Double(f64),
    Vector(Vec<f64>),
    Text(String),
    /// Ticks since 1970.
    Time(i64),
    /// A duration in ticks.
    Interval(i64),
    Option(DeallocationOption),
}

impl Value {
    pub fn truth(is_true: bool) -> Value {
        Value::Double(f64::from(u8::from(is_true)))
    }

    pub fn of_time(time: Timestamp) -> Value {
        Value::Time(ticks(time))
    }

    /// Converts a one-element vector to a number. Such a vector is accepted wherever a number is
    /// expected.
    pub fn plain(self) -> Value {
        match self {
            Value::Vector(numbers) if numbers.len() == 1 => Value::Double(numbers[0]),
            other => other,
        }
    }

    pub fn kind(&self) -> &'static str {
        match self {
            Value::Double(_) => "a number",
            Value::Vector(_) => "a vector",
            Value::Text(_) => "a string",
            Value::Time(_) => "a timestamp",
            Value::Interval(_) => "a time interval",
            Value::Option(_) => "a deallocation option",
        }
    }

    /// Formats the value for the results of a run.
    pub fn write(&self) -> String {
        match self {
            Value::Double(number) => write_number(*number),
            Value::Vector(numbers) => {
                let written: Vec<String> =
                    numbers.iter().take(WRITTEN_MAX).map(|n| write_number(*n)).collect();
                let more = if numbers.len() > WRITTEN_MAX { ",…" } else { "" };
                format!("[{}{more}]", written.join(","))
            }
            Value::Text(text) => text.clone(),
            Value::Time(ticks) => write_time(*ticks),
            Value::Interval(ticks) => write_interval(*ticks),
            Value::Option(option) => option_name(*option).to_owned(),
        }
    }
}

pub(super) fn ticks(time: Timestamp) -> i64 {
    i64::try_from(time.0).unwrap_or(i64::MAX).saturating_mul(TICKS_PER_MS)
}

pub(super) fn option_name(option: DeallocationOption) -> &'static str {
    match option {
        DeallocationOption::Requeue => "requeue",
        DeallocationOption::Terminate => "terminate",
        DeallocationOption::TaskCompletion => "taskcompletion",
        DeallocationOption::RetainedData => "retaineddata",
    }
}

/// Returns the date and time of day in UTC; `None` if the year is outside the supported range.
pub(super) fn civil(ticks: i64) -> Option<jiff::civil::DateTime> {
    let instant = jiff::Timestamp::from_nanosecond(i128::from(ticks) * 100).ok()?;
    Some(instant.to_zoned(jiff::tz::TimeZone::UTC).datetime())
}

/// Parses W3C-DTF, a date without a time, or RFC 1123. Rejects more than 7 fractional digits, the
/// resolution of a tick.
pub(super) fn read_time(text: &str) -> Option<i64> {
    let fraction = text.split_once('.').map_or("", |(_, rest)| rest);
    if fraction.bytes().take_while(u8::is_ascii_digit).count() > 7 {
        return None;
    }

    let utc = |civil: jiff::civil::DateTime| {
        Some(civil.to_zoned(jiff::tz::TimeZone::UTC).ok()?.timestamp())
    };
    let instant = (text.parse::<jiff::Timestamp>().ok())
        .or_else(|| jiff::fmt::rfc2822::parse(text).ok().map(|zoned| zoned.timestamp()))
        .or_else(|| utc(text.trim_end_matches('Z').parse().ok()?))?;
    i64::try_from(instant.as_nanosecond() / 100).ok()
}

/// Formats a number with the fewest digits that parse back to the same number.
fn write_number(number: f64) -> String {
    match number {
        0.0 => "0".to_owned(),
        f64::INFINITY => "Infinity".to_owned(),
        f64::NEG_INFINITY => "-Infinity".to_owned(),
        number => number.to_string(),
    }
}

fn write_time(ticks: i64) -> String {
    match civil(ticks) {
        Some(civil) => civil.strftime("%Y-%m-%dT%H:%M:%S.%3fZ").to_string(),
        None => "out of range".to_owned(),
    }
}

/// Formats an interval as an ISO 8601 duration, such as `PT59M45S`.
fn write_interval(ticks: i64) -> String {
    let mut text = String::from(if ticks < 0 { "-P" } else { "P" });

    let mut rest = ticks.unsigned_abs();
    let second = TICKS_PER_SECOND.unsigned_abs();
    let mut take = |unit: u64| {
        let count = rest / unit;
        rest %= unit;
        count
    };
    let days = take(86_400 * second);
    let hours = take(3_600 * second);
    let minutes = take(60 * second);
    let seconds = take(second);
    let fraction = take(1);

    if days > 0 {
        let _ = write!(text, "{days}D");
    }
    if days > 0 && hours + minutes + seconds + fraction == 0 {
        return text;
    }

    text.push('T');
    for (count, unit) in [(hours, 'H'), (minutes, 'M')] {
        if count > 0 {
            let _ = write!(text, "{count}{unit}");
        }
    }
    if fraction > 0 {
        let digits = format!("{fraction:07}");
        let _ = write!(text, "{seconds}.{}S", digits.trim_end_matches('0'));
    } else if seconds > 0 || text.ends_with('T') {
        let _ = write!(text, "{seconds}S");
    }

    text
}

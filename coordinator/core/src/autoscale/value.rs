//! The values of the formula language, and their text format.

use lote_types::model::{DeallocationOption, Timestamp};
use std::fmt::Write as _;

/// Times and intervals are measured in ticks of 100 ns.
pub(super) const TICKS_PER_MS: i64 = 10_000;
pub(super) const TICKS_PER_SECOND: i64 = 1_000 * TICKS_PER_MS;
/// Maximum number of vector elements that are written out; `…` replaces the rest.
const FORMATTED_ELEMENTS_MAX: usize = 200;

#[derive(Debug, Clone, PartialEq)]
pub(super) enum FormulaValue {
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

impl FormulaValue {
    pub fn from_bool(is_true: bool) -> FormulaValue {
        FormulaValue::Double(f64::from(u8::from(is_true)))
    }

    pub fn from_timestamp(time: Timestamp) -> FormulaValue {
        FormulaValue::Time(ticks(time))
    }

    /// Converts a one-element vector to a number. Such a vector is accepted wherever a number is
    /// expected.
    pub fn unwrap_single(self) -> FormulaValue {
        match self {
            FormulaValue::Vector(numbers) if numbers.len() == 1 => FormulaValue::Double(numbers[0]),
            other => other,
        }
    }

    pub fn type_name(&self) -> &'static str {
        match self {
            FormulaValue::Double(_) => "a number",
            FormulaValue::Vector(_) => "a vector",
            FormulaValue::Text(_) => "a string",
            FormulaValue::Time(_) => "a timestamp",
            FormulaValue::Interval(_) => "a time interval",
            FormulaValue::Option(_) => "a deallocation option",
        }
    }

    /// Formats the value for the results of a run.
    pub fn format(&self) -> String {
        match self {
            FormulaValue::Double(number) => format_number(*number),
            FormulaValue::Vector(numbers) => {
                let elements: Vec<String> = numbers
                    .iter()
                    .take(FORMATTED_ELEMENTS_MAX)
                    .map(|n| format_number(*n))
                    .collect();
                let more = if numbers.len() > FORMATTED_ELEMENTS_MAX { ",…" } else { "" };
                format!("[{}{more}]", elements.join(","))
            }
            FormulaValue::Text(text) => text.clone(),
            FormulaValue::Time(ticks) => format_time(*ticks),
            FormulaValue::Interval(ticks) => format_interval(*ticks),
            FormulaValue::Option(option) => option_name(*option).to_owned(),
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
pub(super) fn parse_time(text: &str) -> Option<i64> {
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
fn format_number(number: f64) -> String {
    match number {
        0.0 => "0".to_owned(),
        f64::INFINITY => "Infinity".to_owned(),
        f64::NEG_INFINITY => "-Infinity".to_owned(),
        number => number.to_string(),
    }
}

fn format_time(ticks: i64) -> String {
    match civil(ticks) {
        Some(civil) => civil.strftime("%Y-%m-%dT%H:%M:%S.%3fZ").to_string(),
        None => "out of range".to_owned(),
    }
}

/// Formats an interval as an ISO 8601 duration, such as `PT59M45S`.
fn format_interval(ticks: i64) -> String {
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

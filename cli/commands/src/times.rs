//! Formats times and durations for people. Output for programs has absolute times in UTC.

use lote_jobs::local_time;
use lote_shared::clock;
use lote_types::format;
use lote_types::model::{Span, Timestamp};
use lote_types::parse::duration::Seconds;
use serde_json::Value;
use std::str::FromStr;

fn parse_timestamp(value: &Value) -> Option<Timestamp> {
    value.as_str().and_then(Timestamp::parse)
}

/// The time since `at`, e.g. `2 min`.
pub fn age(at: &Value) -> String {
    parse_timestamp(at).map_or_else(|| "-".to_owned(), |at| format::age(clock::wall().since_ms(at)))
}

/// Formats a past time as `2 min ago`.
pub fn ago(at: &Value) -> String {
    parse_timestamp(at).map_or_else(
        || "-".to_owned(),
        |at| format!("{} ago", format::age(clock::wall().since_ms(at))),
    )
}

/// `in 50 min`, or `2 min ago` for a past time.
pub fn when(at: &Value) -> String {
    let left = parse_timestamp(at).map_or(0, |at| at.since_ms(clock::wall()));
    if left > 0 { format!("in {}", format::age(left)) } else { ago(at) }
}

/// The duration from `from` to `until`, or to now if `until` is missing.
pub fn took(from: &Value, until: &Value) -> String {
    let until = if until.is_null() { Some(clock::wall()) } else { parse_timestamp(until) };
    let took = parse_timestamp(from)
        .zip(until)
        .map(|(from, until)| format::duration(until.since_ms(from)));
    took.unwrap_or_else(|| "-".to_owned())
}

/// Formats an ISO duration such as `PT1H30M` as `1h30m`.
pub fn span(value: &Value) -> String {
    let ms = value.as_str().and_then(Span::parse).and_then(Span::as_limit_ms);
    ms.map_or_else(|| "-".to_owned(), |ms| Seconds(ms / 1_000).to_string())
}

/// The value of `--since`: a date or time in UTC, or a duration before now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Since(pub Timestamp);

impl FromStr for Since {
    type Err = String;

    fn from_str(text: &str) -> Result<Since, String> {
        let ago = || {
            let Seconds(seconds) = text.parse().ok()?;
            Some(Timestamp(clock::wall().0.saturating_sub(seconds.saturating_mul(1_000))))
        };
        let day = || Timestamp::parse(&format!("{text}T00:00:00Z"));
        let found = Timestamp::parse(text).or_else(day).or_else(ago);
        found.map(Since).ok_or_else(|| {
            format!(
                "`{text}` is not a valid time; write a date such as 2026-12-01, or a time ago such \
                 as 12h or 7d"
            )
        })
    }
}

/// A future time, as given on the command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FutureTime(pub Timestamp);

impl FromStr for FutureTime {
    type Err = String;

    fn from_str(text: &str) -> Result<FutureTime, String> {
        local_time::parse_future(text).map(FutureTime)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn what_has_no_time_has_a_dash() {
        assert_eq!(
            [age(&Value::Null), ago(&Value::Null), took(&Value::Null, &Value::Null)],
            ["-"; 3]
        );
        let [from, until] = ["2026-12-22T18:46:35.69Z", "2026-12-22T19:50:36Z"].map(|at| json!(at));
        assert_eq!(took(&from, &until), "1 h 4 min");
        assert_eq!(
            ago(&json!(clock::wall().plus_ms(60_000).to_string())),
            "0 s ago",
            "clocks differ"
        );
        assert_eq!(when(&json!(clock::wall().plus_ms(3_000_900).to_string())), "in 50 min");
        assert_eq!(when(&from), ago(&from));
        assert_eq!([span(&json!("PT1H30M")), span(&Value::Null)], ["1h30m", "-"]);
    }

    #[test]
    fn a_beginning_is_a_day_a_time_or_how_long_ago() {
        let at = |text: &str| text.parse::<Since>().map(|Since(at)| at.to_string());
        assert_eq!(at("2026-12-01").unwrap(), "2026-12-01T00:00:00Z");
        assert_eq!(at("2026-12-01T08:30:00Z").unwrap(), "2026-12-01T08:30:00Z");
        let Since(week) = "7d".parse().unwrap();
        assert_eq!(clock::wall().since_ms(week) / 86_400_000, 7);
        for wrong in ["", "yesterday", "2026-13-01", "7"] {
            assert!(at(wrong).unwrap_err().contains("2026-12-01"), "{wrong}");
        }
    }
}

//! Formats times and durations for people. Output for programs has absolute times in UTC.

use lote_jobs::local_time;
use lote_shared::clock;
use lote_types::format;
use lote_types::model::{Span, Timestamp};
use lote_types::parse::duration::Seconds;
use std::str::FromStr;

/// The time since `at`, e.g. `2 min`.
pub fn age(at_ms: u64) -> String {
    format::age(clock::wall().since_ms(Timestamp(at_ms)))
}

/// The duration between two times of a view, or until now if the end is missing.
pub fn elapsed(from_ms: u64, until_ms: Option<u64>) -> String {
    format::duration(until_ms.map_or_else(clock::wall, Timestamp).since_ms(Timestamp(from_ms)))
}

/// Formats a past time as `2 min ago`.
pub fn ago(at: Option<&str>) -> String {
    at.and_then(Timestamp::parse).map_or_else(
        || "-".to_owned(),
        |at| format!("{} ago", format::age(clock::wall().since_ms(at))),
    )
}

/// `in 50 min`, or `2 min ago` for a past time.
pub fn when(at: Option<&str>) -> String {
    let left = at.and_then(Timestamp::parse).map_or(0, |at| at.since_ms(clock::wall()));
    if left > 0 { format!("in {}", format::age(left)) } else { ago(at) }
}

/// The duration from `from` to `until`, or to now if `until` is missing.
pub fn took(from: Option<&str>, until: Option<&str>) -> String {
    let until = until.map_or_else(|| Some(clock::wall()), Timestamp::parse);
    let took = from
        .and_then(Timestamp::parse)
        .zip(until)
        .map(|(from, until)| format::duration(until.since_ms(from)));
    took.unwrap_or_else(|| "-".to_owned())
}

/// Formats an ISO duration such as `PT1H30M` as `1h30m`.
pub fn span(value: Option<&str>) -> String {
    let ms = value.and_then(Span::parse).and_then(Span::as_limit_ms);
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
        local_time::parse_future_option(text).map(FutureTime)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_has_no_time_has_a_dash() {
        assert_eq!([ago(None), took(None, None)], ["-"; 2]);
        let [from, until] = ["2026-12-22T18:46:35.69Z", "2026-12-22T19:50:36Z"].map(Some);
        assert_eq!(took(from, until), "1 h 4 min");
        assert_eq!(
            ago(Some(&clock::wall().plus_ms(60_000).to_string())),
            "0 s ago",
            "clocks differ"
        );
        assert_eq!(when(Some(&clock::wall().plus_ms(3_000_900).to_string())), "in 50 min");
        assert_eq!(when(from), ago(from));
        assert_eq!([span(Some("PT1H30M")), span(None)], ["1h30m", "-"]);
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

//! Parses future points in time.

use super::duration::Seconds;
use crate::model::Timestamp;

/// Parses a date or time (in UTC or with an offset), or a duration from now.
pub fn parse_future_time(text: &str, now: Timestamp) -> Result<Timestamp, String> {
    let from_now = || {
        let Seconds(seconds) = text.parse().ok()?;
        Some(now.plus_ms(seconds.saturating_mul(1_000)))
    };
    Timestamp::parse(text).or_else(from_now).ok_or_else(|| {
        format!(
            "`{text}` is not a time; write it like 2026-12-24T02:00Z (UTC), \
             2026-12-24T02:00+01:00, or 8h from now"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_to_come_is_a_time_or_how_long_from_now() {
        let now = Timestamp::parse("2026-12-23T18:00:00Z").unwrap();
        let at = |text: &str| parse_future_time(text, now).map(|at| at.to_string());
        for (text, time) in [
            ("2026-12-24T02:00Z", "2026-12-24T02:00:00Z"),
            ("2026-12-24T02:00+01:00", "2026-12-24T01:00:00Z"),
            ("2026-12-24", "2026-12-24T00:00:00Z"),
            ("8h", "2026-12-24T02:00:00Z"),
        ] {
            assert_eq!(at(text).unwrap(), time, "{text}");
        }
        assert!(at("tonight").unwrap_err().contains("8h from now"));
    }
}

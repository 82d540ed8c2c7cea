//! Reads and shows the moments of Lote's own options in the user's time zone.

use chrono::{DateTime, Local, NaiveTime};
use lote_shared::clock;
use lote_terminal::note;
use lote_types::model::Timestamp;
use lote_types::parse::timestamp;

/// Like [`timestamp::parse_future_time`], but `22:00` is the next time that the local clock shows
/// this.
pub fn parse_future(text: &str) -> Result<Timestamp, String> {
    let now = clock::wall();
    timestamp::parse_future_time(text, now).or_else(|reason| {
        next_time_of_day(text, now).ok_or_else(|| {
            format!("{reason}; you can also give a local time of day, such as 22:00")
        })
    })
}

/// Parses an option's value like [`parse_future`]. A date without a zone is in UTC, although a
/// time of day alone is local, so this warns where the two differ.
pub fn parse_future_option(text: &str) -> Result<Timestamp, String> {
    let at = parse_future(text)?;
    let is_utc_here = to_local(at).is_none_or(|local| local.offset().local_minus_utc() == 0);
    if !is_utc_here && is_date_without_zone(text) {
        note!(
            "warning: `{text}` has no time zone, so it is read as UTC, which is {} here; end the \
             time with your offset for local time, or with Z for UTC",
            format_local(at)
        );
    }
    Ok(at)
}

fn is_date_without_zone(text: &str) -> bool {
    let text = text.trim();
    let has_date = Timestamp::parse(text).is_some();
    let time = text.split_once(['T', 't', ' ']).map_or("", |(_, time)| time);
    has_date
        && !text.ends_with('Z')
        && time.chars().all(|c| c.is_ascii_digit() || ":.,".contains(c))
}

fn next_time_of_day(text: &str, now: Timestamp) -> Option<Timestamp> {
    let time = NaiveTime::parse_from_str(text, "%H:%M").ok()?;
    let now = to_local(now)?;

    // Tomorrow may lack this time, if daylight saving begins.
    let days = now.date_naive().iter_days().take(3);
    let next = days
        .filter_map(|day| day.and_time(time).and_local_timezone(Local).earliest())
        .find(|at| *at >= now)?;
    next.timestamp_millis().try_into().ok().map(Timestamp)
}

/// Formats a moment as `2027-01-31 22:00 +01:00`.
pub fn format_local(at: Timestamp) -> String {
    to_local(at).map_or_else(|| at.to_string(), |at| at.format("%Y-%m-%d %H:%M %:z").to_string())
}

/// Whether the local clocks change within a year after `at`, as for daylight saving time.
pub fn has_clock_change(at: Timestamp) -> bool {
    const MONTH_MS: u64 = 30 * 24 * 3_600_000;
    let offset = |months: u64| to_local(at.plus_ms(months * MONTH_MS)).map(|at| *at.offset());
    (1..=12).any(|months| offset(months) != offset(0))
}

fn to_local(at: Timestamp) -> Option<DateTime<Local>> {
    DateTime::from_timestamp_millis(at.0.try_into().ok()?).map(DateTime::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_date_without_a_zone_is_recognised() {
        for text in ["2027-01-31", "2027-01-31T22:00", "2027-01-31 22:00:30.5"] {
            assert!(is_date_without_zone(text), "{text}");
        }
        for text in ["22:00", "8h", "2027-01-31T22:00Z", "2027-01-31T22:00-05:00", "2027-01-31Z"] {
            assert!(!is_date_without_zone(text), "{text}");
        }
    }
}

//! Reads and shows the moments of Lote's own options in the user's time zone.

use chrono::{DateTime, Local, NaiveTime};
use lote_shared::clock;
use lote_types::model::Timestamp;
use lote_types::parse::timestamp;

#[doc(hidden)]
pub use crate::released_paths::local_time::*;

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

//! Parses points in time as Slurm's commands take them, in the local time zone.

use chrono::{DateTime, Datelike, Duration, Local, NaiveDate, NaiveDateTime, NaiveTime, TimeZone};

/// The formats of a date whose year may be left out, each with the text before the year.
const SHORT_DATE_FORMATS: [(&str, &str); 3] =
    [("%m/%d/%y", "/"), ("%m.%d.%y", "."), ("%m%d%y", "")];

/// Where to look for a date without a year.
#[derive(Debug, Clone, Copy)]
enum Direction {
    Past,
    Future,
}

/// Parses a time in the syntax of `--starttime` into milliseconds since 1970.
pub fn parse(text: &str, now: u64) -> Option<u64> {
    parse_towards(text, now, Direction::Past)
}

fn parse_towards(text: &str, now: u64, direction: Direction) -> Option<u64> {
    let now = to_local(now)?;
    let midnight = NaiveTime::default();
    let lower = text.trim().to_lowercase();
    let offset_start = lower.find(['+', '-']).filter(|_| lower.starts_with("now"));
    let (word, offset_text) =
        offset_start.map_or((lower.as_str(), None), |at| (&lower[..at], Some(&lower[at..])));

    let naive = match word {
        "now" => {
            let offset = offset_text.map_or(Some(Duration::zero()), parse_offset)?;
            return u64::try_from(now.checked_add_signed(offset)?.timestamp_millis()).ok();
        }
        "today" | "midnight" => now.date_naive().and_time(midnight),
        "tomorrow" => now.date_naive().succ_opt()?.and_time(midnight),
        "noon" => now.date_naive().and_hms_opt(12, 0, 0)?,
        _ => parse_date_and_time(text.trim(), now.date_naive(), direction)?,
    };

    // A time is ambiguous when daylight saving ends; take the earlier one.
    let at = Local.from_local_datetime(&naive).earliest()?;
    u64::try_from(at.timestamp_millis()).ok()
}

/// Like [`parse`], but a time of day that has already passed means tomorrow, and such a date
/// next year, as for `--begin`.
pub fn parse_future(text: &str, now: u64) -> Option<u64> {
    const DAY_MS: u64 = 86_400_000;
    let is_time_of_day = ["midnight", "noon"].contains(&text.to_lowercase().as_str())
        || (text.contains(':') && !text.contains(['T', '/', '-']));
    match parse_towards(text, now, Direction::Future)? {
        at if at < now && is_time_of_day => parse(text, now + DAY_MS),
        at => Some(at),
    }
}

fn parse_date_and_time(
    text: &str,
    today: NaiveDate,
    direction: Direction,
) -> Option<NaiveDateTime> {
    let parse_time = |text: &str| {
        let formats = ["%H:%M:%S", "%H:%M"];
        formats.iter().find_map(|format| NaiveTime::parse_from_str(text, format).ok())
    };

    if let Ok(seconds) = text.parse::<i64>()
        && seconds > 100_000_000
    {
        return Some(DateTime::from_timestamp(seconds, 0)?.with_timezone(&Local).naive_local());
    }

    let (day, time) = match text.split_once('T') {
        Some((day, time)) => (Some(day), Some(time)),
        None if text.contains('/') => {
            text.split_once('-').map_or((Some(text), None), |(day, time)| (Some(day), Some(time)))
        }
        None if text.contains(':') => (None, Some(text)),
        None => (Some(text), None),
    };
    let day = day.map_or(Some(today), |day| parse_date(day, today, direction))?;
    Some(day.and_time(time.map_or(Some(NaiveTime::default()), parse_time)?))
}

fn parse_date(text: &str, today: NaiveDate, direction: Direction) -> Option<NaiveDate> {
    let short_formats = SHORT_DATE_FORMATS.iter().map(|(format, _)| *format);
    let mut formats = std::iter::once("%Y-%m-%d").chain(short_formats);
    if let Some(date) = formats.find_map(|format| NaiveDate::parse_from_str(text, format).ok()) {
        return Some(date);
    }

    // Without separators, only `MMDD` tells the month from the day.
    let year = today.format("%y");
    let date = SHORT_DATE_FORMATS
        .iter()
        .filter(|(_, separator)| !separator.is_empty() || text.len() == "MMDD".len())
        .find_map(|(format, separator)| {
            NaiveDate::parse_from_str(&format!("{text}{separator}{year}"), format).ok()
        })?;

    match direction {
        Direction::Past if date.month() > today.month() => date.with_year(today.year() - 1),
        Direction::Future if date < today => date.with_year(today.year() + 1),
        _ => Some(date),
    }
}

/// Parses a time offset: `-2days`, `+1hour`, or `-30` (seconds).
fn parse_offset(text: &str) -> Option<Duration> {
    let (sign, rest) = text.split_at(1);
    let end = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
    let (number, unit) = rest.split_at(end);

    let seconds = match unit.trim_end_matches('s') {
        "" | "second" | "sec" => 1,
        "minute" | "min" => 60,
        "hour" => 3_600,
        "day" => 86_400,
        "week" => 7 * 86_400,
        _ => return None,
    };

    let number: i64 = number.parse().ok()?;
    let seconds = number.checked_mul(if sign == "-" { -seconds } else { seconds })?;
    Duration::try_seconds(seconds)
}

/// Converts milliseconds since 1970.
pub fn to_local(ms: u64) -> Option<DateTime<Local>> {
    Local.timestamp_millis_opt(i64::try_from(ms).ok()?).single()
}

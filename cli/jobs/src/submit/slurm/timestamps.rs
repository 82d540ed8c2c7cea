//! Parses points in time as Slurm's commands take them, in the local time zone.

use chrono::{DateTime, Duration, Local, NaiveDate, NaiveDateTime, NaiveTime, TimeZone};

/// Parses a time in the syntax of `--starttime` into milliseconds since 1970.
pub fn parse(text: &str, now: u64) -> Option<u64> {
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
        _ => parse_date_and_time(text.trim(), now.date_naive())?,
    };

    // A time is ambiguous when daylight saving ends; take the earlier one.
    let at = Local.from_local_datetime(&naive).earliest()?;
    u64::try_from(at.timestamp_millis()).ok()
}

/// Like [`parse`], but a time of day that has already passed means tomorrow, as for `--begin`.
pub fn parse_future(text: &str, now: u64) -> Option<u64> {
    const DAY_MS: u64 = 86_400_000;
    let is_time_of_day = ["midnight", "noon"].contains(&text.to_lowercase().as_str())
        || (text.contains(':') && !text.contains(['T', '/', '-']));
    match parse(text, now)? {
        at if at < now && is_time_of_day => parse(text, now + DAY_MS),
        at => Some(at),
    }
}

fn parse_date_and_time(text: &str, today: NaiveDate) -> Option<NaiveDateTime> {
    let parse_time = |text: &str| {
        let formats = ["%H:%M:%S", "%H:%M"];
        formats.iter().find_map(|format| NaiveTime::parse_from_str(text, format).ok())
    };

    let parse_date = |text: &str| {
        let year = today.format("%Y");
        let formats = ["%Y-%m-%d", "%m/%d/%y", "%m%d%y"];
        let with_year =
            formats.iter().find_map(|format| NaiveDate::parse_from_str(text, format).ok());
        with_year.or_else(|| NaiveDate::parse_from_str(&format!("{year}/{text}"), "%Y/%m/%d").ok())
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
    let day = day.map_or(Some(today), parse_date)?;
    Some(day.and_time(time.map_or(Some(NaiveTime::default()), parse_time)?))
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

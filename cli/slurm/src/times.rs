//! Times and durations as Slurm writes and reads them.

use chrono::{DateTime, Duration, Local, NaiveDate, NaiveDateTime, NaiveTime, TimeZone};
use std::fmt::Write;

/// How times are written.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Clock {
    /// A `strftime` format; `None` gives `2026-12-22T18:34:50`.
    format: Option<String>,
}

const STANDARD: &str = "%Y-%m-%dT%H:%M:%S";

impl Clock {
    /// Reads the format from SLURM_TIME_FORMAT.
    pub fn of_environment() -> Clock {
        let format = std::env::var("SLURM_TIME_FORMAT").ok();
        Clock { format: format.filter(|format| format.contains('%')) }
    }

    /// Formats milliseconds since 1970 in the local time zone.
    pub fn write(&self, ms: u64) -> String {
        let Some(at) = local(ms) else { return "Unknown".to_owned() };
        let mut text = String::new();
        let format = self.format.as_deref().unwrap_or(STANDARD);
        match write!(text, "{}", at.format(format)) {
            Ok(()) => text,
            // The format is invalid.
            Err(_) => at.format(STANDARD).to_string(),
        }
    }
}

fn local(ms: u64) -> Option<DateTime<Local>> {
    Local.timestamp_millis_opt(i64::try_from(ms).ok()?).single()
}

/// Formats a duration as `squeue` does: `1:05`, `2:03:04`, `1-02:03:04`.
pub fn short(seconds: u64) -> String {
    let (days, hours, minutes, left) = parts(seconds);
    match (days, hours) {
        (0, 0) => format!("{minutes}:{left:02}"),
        (0, _) => format!("{hours}:{minutes:02}:{left:02}"),
        _ => format!("{days}-{hours:02}:{minutes:02}:{left:02}"),
    }
}

/// Formats a duration as `sacct` and `scontrol` do: `00:01:05`, `1-02:03:04`.
pub fn long(seconds: u64) -> String {
    let (days, hours, minutes, left) = parts(seconds);
    let days = if days > 0 { format!("{days}-") } else { String::new() };
    format!("{days}{hours:02}:{minutes:02}:{left:02}")
}

/// Processor time: `00:01.250`, or as [`long`] from an hour on.
pub fn precise(ms: u64) -> String {
    if ms == 0 || ms >= 3_600_000 {
        long(ms / 1_000)
    } else {
        format!("{:02}:{:02}.{:03}", ms / 60_000, ms / 1_000 % 60, ms % 1_000)
    }
}

fn parts(seconds: u64) -> (u64, u64, u64, u64) {
    (seconds / 86_400, seconds / 3_600 % 24, seconds / 60 % 60, seconds % 60)
}

/// Parses a time in the syntax of `--starttime` into milliseconds since 1970.
pub fn read(text: &str, now: u64) -> Option<u64> {
    let now = local(now)?;
    let midnight = NaiveTime::default();
    let lower = text.trim().to_lowercase();
    let begin = lower.find(['+', '-']).filter(|_| lower.starts_with("now"));
    let (word, more) = begin.map_or((lower.as_str(), None), |at| (&lower[..at], Some(&lower[at..])));
    let naive = match word {
        "now" => {
            let away = more.map_or(Some(Duration::zero()), away)?;
            return u64::try_from(now.checked_add_signed(away)?.timestamp_millis()).ok();
        }
        "today" | "midnight" => now.date_naive().and_time(midnight),
        "tomorrow" => now.date_naive().succ_opt()?.and_time(midnight),
        "noon" => now.date_naive().and_hms_opt(12, 0, 0)?,
        _ => written(text.trim(), now.date_naive())?,
    };
    // A time is ambiguous when daylight saving ends; take the earlier one.
    let at = Local.from_local_datetime(&naive).earliest()?;
    u64::try_from(at.timestamp_millis()).ok()
}

/// Like [`read`], but a time of day that has already passed means tomorrow, as for `--begin`.
pub fn read_coming(text: &str, now: u64) -> Option<u64> {
    const DAY_MS: u64 = 86_400_000;
    let is_time_of_day = ["midnight", "noon"].contains(&text.to_lowercase().as_str())
        || (text.contains(':') && !text.contains(['T', '/', '-']));
    match read(text, now)? {
        at if at < now && is_time_of_day => read(text, now + DAY_MS),
        at => Some(at),
    }
}

fn written(text: &str, today: NaiveDate) -> Option<NaiveDateTime> {
    let time = |text: &str| {
        let formats = ["%H:%M:%S", "%H:%M"];
        formats.iter().find_map(|format| NaiveTime::parse_from_str(text, format).ok())
    };
    let date = |text: &str| {
        let year = today.format("%Y");
        let formats = ["%Y-%m-%d", "%m/%d/%y", "%m%d%y"];
        let known = formats.iter().find_map(|format| NaiveDate::parse_from_str(text, format).ok());
        known.or_else(|| NaiveDate::parse_from_str(&format!("{year}/{text}"), "%Y/%m/%d").ok())
    };
    if let Ok(seconds) = text.parse::<i64>()
        && seconds > 100_000_000
    {
        return Some(DateTime::from_timestamp(seconds, 0)?.with_timezone(&Local).naive_local());
    }
    let (day, hour) = match text.split_once('T') {
        Some((day, hour)) => (Some(day), Some(hour)),
        None if text.contains('/') => {
            text.split_once('-').map_or((Some(text), None), |(day, hour)| (Some(day), Some(hour)))
        }
        None if text.contains(':') => (None, Some(text)),
        None => (Some(text), None),
    };
    let day = day.map_or(Some(today), date)?;
    Some(day.and_time(hour.map_or(Some(NaiveTime::default()), time)?))
}

/// Parses a time offset: `-2days`, `+1hour`, or `-30` (seconds).
fn away(text: &str) -> Option<Duration> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_those_of_each_command() {
        for (seconds, of_squeue, of_sacct) in
            [(5, "0:05", "00:00:05"), (3_723, "1:02:03", "01:02:03"), (90_061, "1-01:01:01", "1-01:01:01")]
        {
            assert_eq!((short(seconds).as_str(), long(seconds).as_str()), (of_squeue, of_sacct));
        }
    }

    #[test]
    fn times_are_read_as_they_are_written() {
        let now = 1_798_000_000_123;
        let clock = Clock::default();
        let seconds = now / 1_000 * 1_000;
        assert_eq!(read(&clock.write(now), 0), Some(seconds));
        assert_eq!(Clock { format: Some("%s".to_owned()) }.write(now), "1798000000");
        assert_eq!(Clock { format: Some("%!".to_owned()) }.write(now), clock.write(now));
        assert_eq!(read("now", now), Some(now));
        assert_eq!(read("now-2days", now), Some(now - 172_800_000));
        assert_eq!(read("now+1hour", now), Some(now + 3_600_000));
        assert_eq!(read("1798000000", now), Some(seconds));
        let day = &clock.write(now)[..10];
        let midnight = read("today", now).unwrap();
        assert_eq!(read(day, now), Some(midnight));
        assert_eq!(read(&format!("{day}T10:30"), now), read("10:30", now));
        assert_eq!(read_coming("00:00", now), read("tomorrow", now));
        for wrong in ["", "soon", "now-2moons", "2026-13-01", "25:00"] {
            assert_eq!(read(wrong, now), None, "{wrong}");
        }
    }
}

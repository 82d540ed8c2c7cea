//! Times and durations as Slurm writes them.

use lote_jobs::submit::options::slurm::timestamps::to_local;
use std::fmt::Write;

/// How times are written.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TimeFormat {
    /// A `strftime` format; `None` gives `2026-12-22T18:34:50`.
    pattern: Option<String>,
}

const STANDARD_FORMAT: &str = "%Y-%m-%dT%H:%M:%S";

impl TimeFormat {
    /// Reads the format from SLURM_TIME_FORMAT.
    pub fn from_environment() -> TimeFormat {
        let format = std::env::var("SLURM_TIME_FORMAT").ok();
        TimeFormat { pattern: format.filter(|format| format.contains('%')) }
    }

    /// Formats milliseconds since 1970 in the local time zone.
    pub fn format(&self, ms: u64) -> String {
        let Some(time) = to_local(ms) else { return "Unknown".to_owned() };
        let mut text = String::new();
        let format = self.pattern.as_deref().unwrap_or(STANDARD_FORMAT);
        match write!(text, "{}", time.format(format)) {
            Ok(()) => text,
            // The format is invalid.
            Err(_) => time.format(STANDARD_FORMAT).to_string(),
        }
    }
}

/// Formats a duration as `squeue` does: `1:05`, `2:03:04`, `1-02:03:04`.
pub fn short(seconds: u64) -> String {
    let (days, hours, minutes, remaining_seconds) = split_duration(seconds);
    match (days, hours) {
        (0, 0) => format!("{minutes}:{remaining_seconds:02}"),
        (0, _) => format!("{hours}:{minutes:02}:{remaining_seconds:02}"),
        _ => format!("{days}-{hours:02}:{minutes:02}:{remaining_seconds:02}"),
    }
}

/// Formats a duration as `sacct` and `scontrol` do: `00:01:05`, `1-02:03:04`.
pub fn long(seconds: u64) -> String {
    let (days, hours, minutes, remaining_seconds) = split_duration(seconds);
    let days = if days > 0 { format!("{days}-") } else { String::new() };
    format!("{days}{hours:02}:{minutes:02}:{remaining_seconds:02}")
}

/// Processor time: `00:01.250`, or as [`long`] from an hour on.
pub fn precise(ms: u64) -> String {
    if ms == 0 || ms >= 3_600_000 {
        long(ms / 1_000)
    } else {
        format!("{:02}:{:02}.{:03}", ms / 60_000, ms / 1_000 % 60, ms % 1_000)
    }
}

fn split_duration(seconds: u64) -> (u64, u64, u64, u64) {
    (seconds / 86_400, seconds / 3_600 % 24, seconds / 60 % 60, seconds % 60)
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_jobs::submit::options::slurm::timestamps::{parse, parse_future};

    #[test]
    fn durations_are_those_of_each_command() {
        for (seconds, of_squeue, of_sacct) in [
            (5, "0:05", "00:00:05"),
            (3_723, "1:02:03", "01:02:03"),
            (90_061, "1-01:01:01", "1-01:01:01"),
        ] {
            assert_eq!((short(seconds).as_str(), long(seconds).as_str()), (of_squeue, of_sacct));
        }
    }

    #[test]
    fn times_are_read_as_they_are_written() {
        let now = 1_798_000_000_123;
        let clock = TimeFormat::default();
        let seconds = now / 1_000 * 1_000;
        assert_eq!(parse(&clock.format(now), 0), Some(seconds));
        assert_eq!(TimeFormat { pattern: Some("%s".to_owned()) }.format(now), "1798000000");
        assert_eq!(TimeFormat { pattern: Some("%!".to_owned()) }.format(now), clock.format(now));
        assert_eq!(parse("now", now), Some(now));
        assert_eq!(parse("now-2days", now), Some(now - 172_800_000));
        assert_eq!(parse("now+1hour", now), Some(now + 3_600_000));
        assert_eq!(parse("1798000000", now), Some(seconds));
        let day = &clock.format(now)[..10];
        let midnight = parse("today", now).unwrap();
        assert_eq!(parse(day, now), Some(midnight));
        assert_eq!(parse(&format!("{day}T10:30"), now), parse("10:30", now));
        assert_eq!(parse_future("00:00", now), parse("tomorrow", now));
        for wrong in ["", "soon", "now-2moons", "2026-13-01", "25:00"] {
            assert_eq!(parse(wrong, now), None, "{wrong}");
        }
    }

    #[test]
    fn a_date_without_a_year_is_the_last_or_the_next_one() {
        let now = parse("2027-06-15T12:00", 0).unwrap();
        for (text, past, future) in [
            ("1230", "2026-12-30", "2027-12-30"),
            ("0615", "2027-06-15", "2027-06-15"),
            ("01/05", "2027-01-05", "2028-01-05"),
            ("06.20", "2027-06-20", "2027-06-20"),
            ("010526", "2026-01-05", "2026-01-05"),
        ] {
            assert_eq!(parse(text, now), parse(past, now), "{text}");
            assert_eq!(parse_future(text, now), parse(future, now), "{text}");
        }
        assert_eq!(parse("1330", now), None);
    }
}

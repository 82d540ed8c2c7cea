//! Durations as people type them: `90s`, `10m`, `1h30m`, `2d`, `01:30:00`.

use std::fmt::{self, Display, Formatter};
use std::str::FromStr;

/// A duration in whole seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Deserialize)]
#[serde(try_from = "String")]
pub struct Seconds(pub u64);

impl FromStr for Seconds {
    type Err = String;

    fn from_str(text: &str) -> Result<Seconds, String> {
        let seconds = if text.contains(':') { parse_clock(text) } else { parse_units(text) };
        seconds.map(Seconds).ok_or_else(|| {
            format!(
                "`{text}` is not a duration; write it like 90s, 10m, 1h30m, 2d or 01:30:00 \
                 (hours, minutes, seconds)"
            )
        })
    }
}

/// Formats the duration as users type it: `1h30m`.
impl Display for Seconds {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Seconds(mut rest) = *self;
        if rest == 0 {
            return f.write_str("0s");
        }

        for (letter, seconds) in [('d', 86_400), ('h', 3_600), ('m', 60), ('s', 1)] {
            if rest >= seconds {
                write!(f, "{}{letter}", rest / seconds)?;
                rest %= seconds;
            }
        }
        Ok(())
    }
}

fn parse_number(text: &str) -> Option<u64> {
    text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok()).flatten()
}

/// Parses a duration such as `1h30m`, whose units must be in descending order.
fn parse_units(text: &str) -> Option<u64> {
    let mut rest = text;
    let mut last_factor = u64::MAX;
    let mut sum = 0_u64;

    while !rest.is_empty() || last_factor == u64::MAX {
        let end = rest.find(|c: char| !c.is_ascii_digit())?;
        let factor = match rest.as_bytes()[end] {
            b's' => 1,
            b'm' => 60,
            b'h' => 60 * 60,
            b'd' => 24 * 60 * 60,
            _ => return None,
        };
        if factor >= last_factor {
            return None;
        }

        sum = sum.checked_add(parse_number(&rest[..end])?.checked_mul(factor)?)?;
        (rest, last_factor) = (&rest[end + 1..], factor);
    }
    Some(sum)
}

/// Parses `01:30:00` or `1-12:00:00`. Rejects two numbers alone as ambiguous: hours and minutes, or
/// minutes and seconds.
fn parse_clock(text: &str) -> Option<u64> {
    let (days, time) = text.split_once('-').unwrap_or(("0", text));
    let parts = time.split(':').map(parse_number).collect::<Option<Vec<u64>>>()?;
    let [hours, minutes, seconds] = parts[..] else { return None };
    let hours = parse_number(days)?.checked_mul(24)?.checked_add(hours)?;
    (minutes < 60 && seconds < 60)
        .then(|| hours.checked_mul(3_600)?.checked_add(minutes * 60 + seconds))
        .flatten()
}

impl TryFrom<String> for Seconds {
    type Error = String;

    fn try_from(text: String) -> Result<Seconds, String> {
        text.parse()
    }
}

/// Parses `MINUTES[:SECONDS]`, `HOURS:MINUTES:SECONDS` or `DAYS-HOURS[:MINUTES[:SECONDS]]` into
/// seconds; 0 means no limit.
pub fn slurm_seconds(text: &str) -> Option<u64> {
    if ["UNLIMITED", "INFINITE", "-1"].iter().any(|none| text.eq_ignore_ascii_case(none)) {
        return Some(0);
    }

    let number = |text: &str| text.parse::<u64>().ok().filter(|number| *number < 1 << 32);
    let (days, rest) = match text.split_once('-') {
        Some((days, rest)) => (Some(number(days)?), rest),
        None => (None, text),
    };
    let parts = rest.split(':').map(number).collect::<Option<Vec<u64>>>()?;

    let time = match (days, &parts[..]) {
        (None, [minutes]) => minutes * 60,
        (None, [minutes, seconds]) => minutes * 60 + seconds,
        (Some(_), [hours]) => hours * 3_600,
        (Some(_), [hours, minutes]) => hours * 3_600 + minutes * 60,
        (_, [hours, minutes, seconds]) => hours * 3_600 + minutes * 60 + seconds,
        _ => return None,
    };
    Some(days.unwrap_or(0) * 86_400 + time)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_are_needed_and_known() {
        for (text, seconds) in [
            ("90s", 90),
            ("10m", 600),
            ("1h", 3_600),
            ("2d", 172_800),
            ("0s", 0),
            ("1h30m", 5_400),
            ("1d2h3m4s", 93_784),
            ("01:30:00", 5_400),
            ("1-00:00:01", 86_401),
        ] {
            assert_eq!(text.parse(), Ok(Seconds(seconds)), "{text}");
            assert_eq!(Seconds(seconds).to_string().parse(), Ok(Seconds(seconds)), "{text}");
        }
        assert_eq!(
            [5_400, 86_400, 90].map(|seconds| Seconds(seconds).to_string()),
            ["1h30m", "1d", "1m30s"]
        );
        for text in [
            "",
            "s",
            "5",
            "1w",
            "-1s",
            "+1s",
            "1.5h",
            "99999999999999999999s",
            "300000000000000000d",
            "1µ",
            "30m1h",
            "1h5",
            "10:00",
            "1:60:00",
            ":00:00:",
            "300000000000000000-1:00:00",
        ] {
            assert!(text.parse::<Seconds>().is_err(), "{text}");
        }
    }
}

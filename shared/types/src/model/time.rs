//! Points in time, in whole milliseconds of cluster time.

use serde::{Deserialize, Serialize};
use std::fmt;

/// Milliseconds since 1970-01-01T00:00:00Z, as stamped by the leader. The decision logic uses only
/// these timestamps, and never reads a clock.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// The latest time that can be formatted as a date.
    pub const MAX: Timestamp = Timestamp(253_402_207_200_999);

    /// Returns this time plus `ms` milliseconds.
    pub fn plus_ms(self, ms: u64) -> Timestamp {
        Timestamp(self.0.saturating_add(ms).min(Self::MAX.0))
    }

    /// Milliseconds from `earlier` to this time; 0 if `earlier` is later.
    pub fn since_ms(self, earlier: Timestamp) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    fn to_jiff(self) -> jiff::Timestamp {
        let ms = i64::try_from(self.0.min(Self::MAX.0)).unwrap_or(i64::MAX);
        jiff::Timestamp::from_millisecond(ms).unwrap_or(jiff::Timestamp::MAX)
    }

    /// The year, then month, day, hour, minute and second, in UTC.
    pub fn to_parts(self) -> (u16, [u8; 5]) {
        let datetime = jiff::tz::Offset::UTC.to_datetime(self.to_jiff());
        (
            datetime.year().unsigned_abs(),
            [
                datetime.month(),
                datetime.day(),
                datetime.hour(),
                datetime.minute(),
                datetime.second(),
            ]
            .map(i8::unsigned_abs),
        )
    }

    /// RFC 1123 form for HTTP headers, second precision: `Thu, 07 Sep 2023 06:26:58 GMT`.
    pub fn to_http_date(self) -> String {
        self.to_jiff().strftime("%a, %d %b %Y %H:%M:%S GMT").to_string()
    }

    /// Reads ISO 8601 in UTC or with an offset, or RFC 1123. Times outside the supported range are
    /// clamped, because client languages use such extreme values for "never".
    pub fn parse(text: &str) -> Option<Timestamp> {
        let text = text.trim();
        let exact = text
            .parse::<jiff::Timestamp>()
            .ok()
            .or_else(|| jiff::fmt::rfc2822::parse(text).ok().map(|zoned| zoned.timestamp()));
        if let Some(exact) = exact {
            let ms = u64::try_from(exact.as_millisecond()).unwrap_or(0);
            return Some(Timestamp(ms.min(Self::MAX.0)));
        }

        let civil: jiff::civil::DateTime = text.trim_end_matches('Z').parse().ok()?;
        let zoned = civil.to_zoned(jiff::tz::TimeZone::UTC);
        let ms = zoned.map_or(Self::MAX.0, |zoned| {
            u64::try_from(zoned.timestamp().as_millisecond()).unwrap_or(0)
        });
        Some(Timestamp(ms.min(Self::MAX.0)))
    }
}

/// ISO 8601 UTC with `Z`, up to three fraction digits, trailing zeros trimmed.
impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.to_jiff().strftime("%Y-%m-%dT%H:%M:%S"))?;
        let ms = self.0.min(Self::MAX.0) % 1000;
        if ms > 0 {
            let digits = format!("{ms:03}");
            write!(f, ".{}", digits.trim_end_matches('0'))?;
        }
        f.write_str("Z")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn writes_and_reads_the_wire_forms() {
        let t = Timestamp(1_694_068_018_250);
        assert_eq!(t.to_string(), "2023-09-07T06:26:58.25Z");
        assert_eq!(t.to_http_date(), "Thu, 07 Sep 2023 06:26:58 GMT");
        assert_eq!(Timestamp::parse("2023-09-07T06:26:58.2500000Z"), Some(t));
        assert_eq!(
            Timestamp::parse("Thu, 07 Sep 2023 06:26:58 GMT"),
            Some(Timestamp(1_694_068_018_000))
        );
        assert_eq!(Timestamp::parse("2025-01-01"), Some(Timestamp(1_735_689_600_000)));
        assert_eq!(Timestamp::parse("yesterday"), None);
        for never in
            ["9999-12-31T23:59:59Z", "9999-12-31T23:59:59.9999999Z", "9999-12-31T23:59:59.999999"]
        {
            assert_eq!(Timestamp::parse(never), Some(Timestamp::MAX), "{never}");
        }
        assert_eq!(Timestamp::parse("0001-01-01T00:00:00Z"), Some(Timestamp(0)));
        assert_eq!(Timestamp(u64::MAX).to_string(), "9999-12-30T22:00:00.999Z");
    }

    proptest! {
        #[test]
        fn every_time_is_read_as_it_was_written(ms in 0..=Timestamp::MAX.0) {
            let time = Timestamp(ms);
            prop_assert_eq!(Timestamp::parse(&time.to_string()), Some(time));
            prop_assert_eq!(
                Timestamp::parse(&time.to_http_date()),
                Some(Timestamp(ms / 1000 * 1000))
            );
        }
    }
}

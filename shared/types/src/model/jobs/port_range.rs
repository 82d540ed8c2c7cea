//! The TCP ports at which the machines of a job reach each other.
//!
//! The machines meet at a port that the leader chooses from the first quarter of the range. Agents
//! and MPI take any free port of the rest, so they never occupy the port of a later meeting.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

/// Only root may listen at lower ports.
const FIRST_MIN: u16 = 1_024;
const COUNT_MIN: u16 = 100;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct PortRange {
    first: u16,
    last: u16,
}

impl PortRange {
    /// The variable in which a task finds its worker's range.
    pub const VARIABLE: &str = "LOTE_STEP_PORTS";

    /// The port of the meeting with this number.
    pub fn meeting_port(self, number: u64) -> u16 {
        self.first + (number % u64::from(self.meeting_count())) as u16
    }

    /// The ports that any process of a job may take.
    pub fn unreserved(self) -> RangeInclusive<u16> {
        self.first + self.meeting_count()..=self.last
    }

    fn meeting_count(self) -> u16 {
        (self.last - self.first + 1) / 4
    }
}

impl Default for PortRange {
    fn default() -> PortRange {
        PortRange { first: 11_100, last: 11_999 }
    }
}

impl fmt::Display for PortRange {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}-{}", self.first, self.last)
    }
}

impl FromStr for PortRange {
    type Err = String;

    fn from_str(text: &str) -> Result<PortRange, String> {
        let ends =
            text.split_once('-').map(|(first, last)| (first.parse::<u16>(), last.parse::<u16>()));
        match ends {
            Some((Ok(first), Ok(last)))
                if first >= FIRST_MIN && (first..=last).len() >= COUNT_MIN.into() =>
            {
                Ok(PortRange { first, last })
            }
            _ => Err(format!(
                "`{text}` is not a range of at least {COUNT_MIN} ports between {FIRST_MIN} and \
                 65535; write it as {}",
                PortRange::default()
            )),
        }
    }
}

impl TryFrom<String> for PortRange {
    type Error = String;

    fn try_from(text: String) -> Result<PortRange, String> {
        text.parse()
    }
}

impl From<PortRange> for String {
    fn from(range: PortRange) -> String {
        range.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn meetings_have_ports_of_their_own() {
        let range: PortRange = "65436-65535".parse().unwrap();
        assert_eq!([0, 24, 25].map(|number| range.meeting_port(number)), [65_436, 65_460, 65_436]);
        assert_eq!(range.unreserved(), 65_461..=65_535);
    }

    #[test]
    fn a_useless_range_is_refused() {
        for text in ["", "7000", "7000-7098", "8000-7000", "80-7000", "7000-70000"] {
            assert!(text.parse::<PortRange>().unwrap_err().contains("11100-11999"), "{text}");
        }
    }
}

//! Sets of task numbers in requests and answers.

use lote_types::parse::array_ranges::{NumberRange, TaskNumbers};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

/// Task numbers in ascending order. They are written as for `--array`, but may be none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct TaskRanges(Vec<NumberRange>);

impl TaskRanges {
    pub fn count(&self) -> u64 {
        self.0.iter().map(|range| range.count()).sum()
    }

    pub fn numbers(&self) -> impl Iterator<Item = u32> {
        let numbers = self.0.iter().flat_map(|range| range.numbers());
        numbers.filter_map(|number| u32::try_from(number).ok())
    }
}

impl FromIterator<u64> for TaskRanges {
    fn from_iter<I: IntoIterator<Item = u64>>(numbers: I) -> TaskRanges {
        let mut ranges: Vec<NumberRange> = Vec::new();
        for number in BTreeSet::from_iter(numbers) {
            match ranges.last_mut() {
                Some(range) if range.last + 1 == number => range.last = number,
                _ => ranges.push(NumberRange { first: number, last: number, step: 1 }),
            }
        }
        TaskRanges(ranges)
    }
}

impl FromStr for TaskRanges {
    type Err = String;

    fn from_str(text: &str) -> Result<TaskRanges, String> {
        if text.is_empty() {
            return Ok(TaskRanges::default());
        }
        Ok(TaskRanges(TaskNumbers::of_overlapping(text)?.ranges().to_vec()))
    }
}

impl fmt::Display for TaskRanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, NumberRange { first, last, step }) in self.0.iter().enumerate() {
            let separator = if index == 0 { "" } else { "," };
            match step {
                _ if first == last => write!(f, "{separator}{first}")?,
                1 => write!(f, "{separator}{first}-{last}")?,
                _ => write!(f, "{separator}{first}-{last}:{step}")?,
            }
        }
        Ok(())
    }
}

impl TryFrom<String> for TaskRanges {
    type Error = String;

    fn try_from(text: String) -> Result<TaskRanges, String> {
        text.parse()
    }
}

impl From<TaskRanges> for String {
    fn from(ranges: TaskRanges) -> String {
        ranges.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_read_as_they_are_written() {
        assert_eq!(TaskRanges::from_iter([9, 2, 1, 3, 3]).to_string(), "1-3,9");
        for text in ["", "7", "1-3,9", "0-8:4,10-11"] {
            assert_eq!(text.parse::<TaskRanges>().unwrap().to_string(), text);
        }
        assert!(serde_json::from_str::<TaskRanges>(r#""1-9:0""#).is_err());
    }
}

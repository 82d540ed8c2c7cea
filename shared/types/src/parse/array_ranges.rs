//! Parses the task numbers of `lote job submit --array`: ranges and single numbers, in any order.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The maximum number of tasks per job.
const TASKS_MAX: u64 = 10_000_000;

/// The maximum number of digits in a zero-padded number.
const WIDTH_MAX: usize = 64;

/// The separators before a range's step: `1-9:2` as in Slurm, `1-9x2` as in renderers.
const STEP_SEPARATORS: [char; 2] = [':', 'x'];

/// Numbers from the first to the last, in steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct NumberRange {
    pub first: u64,
    pub last: u64,
    pub step: u64,
}

impl NumberRange {
    pub fn count(self) -> u64 {
        (self.last - self.first) / self.step + 1
    }

    /// The highest number in the range. It is below `last` if the steps do not land on `last`.
    fn highest(self) -> u64 {
        self.first + (self.count() - 1) * self.step
    }

    pub fn numbers(self) -> impl Iterator<Item = u64> {
        (0..self.count()).map(move |index| self.first + index * self.step)
    }
}

impl FromStr for NumberRange {
    type Err = String;

    fn from_str(text: &str) -> Result<NumberRange, String> {
        let number = |text: &str| {
            text.trim().parse::<u64>().map_err(|_| format!("`{text}` is not a number"))
        };
        let (range, step) = split_step(text);
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let range = NumberRange { first: number(first)?, last: number(last)?, step: number(step)? };

        match range {
            NumberRange { step: 0, .. } => Err("the step must be at least 1".to_owned()),
            NumberRange { first, last, .. } if first > last => {
                Err(format!("{first} comes after {last}"))
            }
            // Task ids must fit into an `i32`, so that dependency ranges can name them.
            NumberRange { last, .. } if last > i32::MAX as u64 => {
                Err(format!("{last} is too large; the maximum is {}", i32::MAX))
            }
            range => Ok(range),
        }
    }
}

/// Splits a text into range and step. A separator that follows no digit stays in the range, which
/// then fails to parse.
fn split_step(text: &str) -> (&str, &str) {
    let found = text
        .split_once(STEP_SEPARATORS)
        .filter(|(range, _)| range.trim_end().ends_with(|c: char| c.is_ascii_digit()));
    found.unwrap_or((text, "1"))
}

/// Ranges that have no number in common, in ascending order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct TaskNumbers {
    ranges: Vec<NumberRange>,
    /// The minimum number of digits, if the user wrote leading zeros.
    width: usize,
}

impl TaskNumbers {
    /// Like `parse`, but a number may be in several ranges, as Slurm allows.
    pub fn of_overlapping(text: &str) -> Result<TaskNumbers, String> {
        const LISTED_MAX: u64 = 1_000_000;
        text.parse().or_else(|error| {
            let ranges =
                text.split(',').map(str::parse).collect::<Result<Vec<NumberRange>, String>>()?;
            if ranges.iter().map(|range| range.count()).sum::<u64>() > LISTED_MAX {
                return Err(error);
            }

            let mut numbers: Vec<u64> = ranges.into_iter().flat_map(NumberRange::numbers).collect();
            numbers.sort();
            let runs = numbers.chunk_by(|one, next| next - one <= 1);
            Ok(TaskNumbers {
                ranges: runs
                    .map(|run| NumberRange { first: run[0], last: run[run.len() - 1], step: 1 })
                    .collect(),
                width: 0,
            })
        })
    }

    pub fn count(&self) -> u64 {
        self.ranges.iter().map(|range| range.count()).sum()
    }

    pub fn ranges(&self) -> &[NumberRange] {
        &self.ranges
    }

    /// The highest number.
    pub fn last(&self) -> u64 {
        self.ranges.last().map_or(0, |range| range.highest())
    }

    pub fn width(&self) -> usize {
        self.width
    }

    /// Formats each number of these ranges, padded with zeros to `width`.
    pub fn texts<'a>(&'a self, ranges: &'a [NumberRange]) -> impl Iterator<Item = String> + 'a {
        ranges
            .iter()
            .flat_map(|range| range.numbers())
            .map(|number| format!("{number:0width$}", width = self.width))
    }
}

impl FromStr for TaskNumbers {
    type Err = String;

    fn from_str(text: &str) -> Result<TaskNumbers, String> {
        if let Some((range, max_parallel)) = text.split_once('%') {
            return Err(format!(
                "write `--array {range} --max-parallel {max_parallel}` to run at most \
                 {max_parallel} at once"
            ));
        }

        let mut ranges =
            text.split(',').map(str::parse).collect::<Result<Vec<NumberRange>, String>>()?;
        ranges.sort_by_key(|range| range.first);
        if let Some(&[previous, next]) =
            ranges.windows(2).find(|pair| pair[1].first <= pair[0].highest())
        {
            return Err(if (next.first - previous.first).is_multiple_of(previous.step) {
                format!("{} is in two of the ranges", next.first)
            } else {
                format!(
                    "the ranges must not overlap, but {} is between {} and {}",
                    next.first,
                    previous.first,
                    previous.highest()
                )
            });
        }

        let ends = text.split([',', '-']).map(|end| split_step(end).0.trim());
        let padded = ends.filter(|end| end.len() > 1 && end.starts_with('0')).map(str::len);
        let numbers = TaskNumbers { ranges, width: padded.max().unwrap_or(0) };

        match numbers.count() {
            _ if numbers.width > WIDTH_MAX => Err(format!(
                "a number has {} digits; at most {WIDTH_MAX} are allowed",
                numbers.width
            )),
            count if count > TASKS_MAX => Err(format!(
                "the array would have {count} tasks, but at most {TASKS_MAX} are allowed"
            )),
            _ => Ok(numbers),
        }
    }
}

impl fmt::Display for TaskNumbers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = self.width;
        for (index, NumberRange { first, last, step }) in self.ranges.iter().enumerate() {
            let separator = if index == 0 { "" } else { "," };
            write!(f, "{separator}{first:0width$}")?;
            if last != first || *step != 1 {
                write!(f, "-{last:0width$}")?;
            }
            if *step != 1 {
                write!(f, ":{step}")?;
            }
        }
        Ok(())
    }
}

impl TryFrom<String> for TaskNumbers {
    type Error = String;

    fn try_from(text: String) -> Result<TaskNumbers, String> {
        text.parse()
    }
}

impl From<TaskNumbers> for String {
    fn from(numbers: TaskNumbers) -> String {
        numbers.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_shown_as_they_are_typed() {
        for text in ["7", "3,7-8", "0-10:4", "008-010,100"] {
            assert_eq!(text.parse::<TaskNumbers>().unwrap().to_string(), text);
        }
    }

    #[test]
    fn ranges_and_single_numbers() {
        let numbers = |text: &str| {
            let numbers = text.parse::<TaskNumbers>().unwrap();
            numbers.texts(numbers.ranges()).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(numbers("7"), "7");
        assert_eq!(numbers("0-10:4"), "0 4 8");
        assert_eq!(numbers("01-10x4"), "01 05 09");
        assert_eq!(numbers("3, 10 - 30:10, 5-6"), "3 5 6 10 20 30");
        assert_eq!(numbers("0008-0010"), "0008 0009 0010");
        assert_eq!(numbers("0-10:4,9"), "0 4 8 9");
        for (text, why) in [
            ("1-9:2,2-10:2", "the ranges must not overlap, but 2 is between 1 and 9"),
            (
                &format!("{}1", "0".repeat(70_000)),
                "a number has 70001 digits; at most 64 are allowed",
            ),
            ("4-1", "4 comes after 1"),
            ("1-x", "`x` is not a number"),
            ("1,,2", "`` is not a number"),
            ("1-9:0", "the step must be at least 1"),
            ("1-5,5", "5 is in two of the ranges"),
            ("1-10%2", "write `--array 1-10 --max-parallel 2` to run at most 2 at once"),
            ("0-20000000", "the array would have 20000001 tasks, but at most 10000000 are allowed"),
            ("1-3000000000:100000000", "3000000000 is too large; the maximum is 2147483647"),
        ] {
            assert_eq!(text.parse::<TaskNumbers>().unwrap_err(), why);
        }
    }
}

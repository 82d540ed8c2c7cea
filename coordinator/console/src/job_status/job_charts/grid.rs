//! Encodes the data of a job's task grid: a line of states and a line of ids, both in creation
//! order. Repeated states and consecutive ids are run-length encoded, so a million tasks take a few
//! kilobytes.

use super::TaskScan;
use crate::Console;
use crate::format::DisplayState;
use lote_core::state::{Cluster, TaskRecord};
use lote_types::model::{JobKey, TaskId};
use std::fmt::Write;

/// Maximum number of id ranges that are sent. The grid identifies later tasks only by their
/// position.
const ID_RUNS_MAX: usize = 5_000;

/// Returns the letter of a failure group. Only the first 26 groups have one.
pub fn group_letter(group: u32) -> Option<char> {
    let index = u8::try_from(group.checked_sub(1)?).ok()?;
    (index < 26).then(|| char::from(b'A' + index))
}

/// Encodes a task as one letter: `d`, `r`, `w`, `c` or `f` for its state, or the letter of its
/// failure group.
fn task_letter(cluster: &Cluster, job: JobKey, task: &TaskRecord) -> char {
    let task = cluster.latest_of(job, task);
    let kind = DisplayState::from_task(task);
    let reason = (kind == DisplayState::Failed)
        .then(|| group_letter(cluster.failure_group_in(job, task)?))
        .flatten();
    reason.or_else(|| kind.name().chars().next()).unwrap_or('w')
}

/// Run-length encoded states. In `d2Aw3`, two tasks are done, one is in failure group A, and three
/// wait.
#[derive(Default)]
struct StateEncoder {
    text: String,
    last: Option<(char, usize)>,
}

impl StateEncoder {
    fn add(&mut self, letter: char) {
        match &mut self.last {
            Some((last, length)) if *last == letter => *length += 1,
            _ => {
                self.flush();
                self.last = Some((letter, 1));
            }
        }
    }

    fn flush(&mut self) {
        // Writing to a string cannot fail.
        let _ = match self.last.take() {
            Some((letter, 1)) => write!(self.text, "{letter}"),
            Some((letter, length)) => write!(self.text, "{letter}{length}"),
            None => Ok(()),
        };
    }
}

/// A run of ids with consecutive numbers.
struct IdRun {
    first: TaskId,
    /// The first id's trailing number.
    number: u64,
    /// The count of digits in that number.
    width: usize,
    /// The length of the prefix before that number, in bytes.
    prefix_length: usize,
    length: u64,
}

impl IdRun {
    fn new(first: &TaskId) -> IdRun {
        let text = first.as_str();
        let prefix_length = text.trim_end_matches(|c: char| c.is_ascii_digit()).len();
        let number = text[prefix_length..].parse().ok();
        // Digits that do not parse as a number count as part of the name.
        let prefix_length = number.map_or(text.len(), |_| prefix_length);
        let width = text.len() - prefix_length;
        IdRun { first: first.clone(), number: number.unwrap_or(0), width, prefix_length, length: 1 }
    }

    fn is_continued_by(&self, id: &TaskId) -> bool {
        let first = self.first.as_str();
        let id = id.as_str();
        let digits = id.strip_prefix(&first[..self.prefix_length]).unwrap_or_default();
        let next = self.number.saturating_add(self.length);
        let width = self.width.max(next.checked_ilog10().map_or(1, |log| log as usize + 1));
        self.width > 0 && digits.len() == width && digits.parse() == Ok(next)
    }
}

/// Run-length encoded ids. `7*3,a,frame-009*2` means 7, 8, 9, a, frame-009, frame-010.
#[derive(Default)]
struct IdEncoder {
    text: String,
    last: Option<IdRun>,
    runs: usize,
}

impl IdEncoder {
    fn add(&mut self, id: &TaskId) {
        match &mut self.last {
            Some(last) if last.is_continued_by(id) => last.length += 1,
            _ if self.runs > ID_RUNS_MAX => {}
            _ => {
                self.flush();
                self.runs += 1;
                self.last = (self.runs <= ID_RUNS_MAX).then(|| IdRun::new(id));
            }
        }
    }

    fn flush(&mut self) {
        let Some(IdRun { first, length, .. }) = self.last.take() else { return };
        let separator = if self.text.is_empty() { "" } else { "," };
        // Writing to a string cannot fail.
        let _ = match length {
            1 => write!(self.text, "{separator}{first}"),
            _ => write!(self.text, "{separator}{first}*{length}"),
        };
    }
}

pub async fn encode(console: &Console, job: JobKey) -> String {
    let mut states = StateEncoder::default();
    let mut ids = IdEncoder::default();
    let mut scan = TaskScan::new(console, job);
    while let Some(batch) = scan
        .next_batch(console, |cluster, task| (task_letter(cluster, job, task), task.id.clone()))
        .await
    {
        for (letter, id) in batch {
            states.add(letter);
            ids.add(&id);
        }
    }

    states.flush();
    ids.flush();
    format!("{}\n{}", states.text, ids.text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbours_of_the_same_look_are_one() {
        let mut looks = StateEncoder::default();
        "ddAwww".chars().for_each(|letter| looks.add(letter));
        looks.flush();
        assert_eq!(looks.text, "d2Aw3");
        assert_eq!([0, 1, 26, 27].map(group_letter), [None, Some('A'), Some('Z'), None]);
    }

    #[test]
    fn ids_that_count_up_are_one() {
        let written = |all: &[&str]| {
            let mut ids = IdEncoder::default();
            all.iter().for_each(|id| ids.add(&TaskId::new(id).unwrap()));
            ids.flush();
            ids.text
        };
        assert_eq!(
            written(&["7", "8", "9", "10", "a", "f-09", "f-10", "f-010"]),
            "7*4,a,f-09*2,f-010"
        );
        assert_eq!(
            written(&["9", "010", "99999999999999999999999", "x"]),
            "9,010,99999999999999999999999,x"
        );
        let many: Vec<String> = (0..ID_RUNS_MAX + 9).map(|id| format!("{}", id * 2)).collect();
        let many: Vec<&str> = many.iter().map(String::as_str).collect();
        assert!(written(&many).ends_with(&format!(",{}", (ID_RUNS_MAX - 1) * 2)));
    }
}

//! Encodes the data of a job's task grid: a line of states and a line of ids, both in creation
//! order. Repeated states and consecutive ids are run-length encoded, so a million tasks take a few
//! kilobytes.

use super::super::Console;
use super::super::words::Kind;
use super::Walk;
use lote_core::state::{Cluster, TaskRecord};
use lote_types::model::{JobKey, TaskId};
use std::fmt::Write;

/// Maximum number of id ranges that are sent. The grid identifies later tasks only by their
/// position.
const IDS_MAX: usize = 5_000;

/// Returns the letter of a failure group. Only the first 26 groups have one.
pub fn letter(group: u32) -> Option<char> {
    let place = u8::try_from(group.checked_sub(1)?).ok()?;
    (place < 26).then(|| char::from(b'A' + place))
}

/// Encodes a task as one letter: `d`, `r`, `w`, `c` or `f` for its state, or the letter of its
/// failure group.
fn look(cluster: &Cluster, job: JobKey, task: &TaskRecord) -> char {
    let task = cluster.latest_of(job, task);
    let kind = Kind::of(task);
    let reason =
        (kind == Kind::Failed).then(|| letter(cluster.failure_group_in(job, task)?)).flatten();
    reason.or_else(|| kind.name().chars().next()).unwrap_or('w')
}

/// Run-length encoded states. In `d2Aw3`, two tasks are done, one is in failure group A, and three
/// wait.
#[derive(Default)]
struct Looks {
    text: String,
    last: Option<(char, usize)>,
}

impl Looks {
    fn add(&mut self, look: char) {
        match &mut self.last {
            Some((last, length)) if *last == look => *length += 1,
            _ => {
                self.write();
                self.last = Some((look, 1));
            }
        }
    }

    fn write(&mut self) {
        // Writing to a string cannot fail.
        let _ = match self.last.take() {
            Some((look, 1)) => write!(self.text, "{look}"),
            Some((look, length)) => write!(self.text, "{look}{length}"),
            None => Ok(()),
        };
    }
}

/// A run of ids with consecutive numbers.
struct Counting {
    first: TaskId,
    /// The first id's trailing number.
    number: u64,
    /// The count of digits in that number.
    width: usize,
    /// The length of the prefix before that number, in bytes.
    before: usize,
    length: u64,
}

impl Counting {
    fn from(first: &TaskId) -> Counting {
        let text = first.as_str();
        let before = text.trim_end_matches(|c: char| c.is_ascii_digit()).len();
        let number = text[before..].parse().ok();
        // Digits that do not parse as a number count as part of the name.
        let before = number.map_or(text.len(), |_| before);
        let width = text.len() - before;
        Counting { first: first.clone(), number: number.unwrap_or(0), width, before, length: 1 }
    }

    fn goes_on_with(&self, id: &TaskId) -> bool {
        let first = self.first.as_str();
        let id = id.as_str();
        let digits = id.strip_prefix(&first[..self.before]).unwrap_or_default();
        let next = self.number.saturating_add(self.length);
        let width = self.width.max(next.checked_ilog10().map_or(1, |log| log as usize + 1));
        self.width > 0 && digits.len() == width && digits.parse() == Ok(next)
    }
}

/// Run-length encoded ids. `7*3,a,frame-009*2` means 7, 8, 9, a, frame-009, frame-010.
#[derive(Default)]
struct Ids {
    text: String,
    last: Option<Counting>,
    runs: usize,
}

impl Ids {
    fn add(&mut self, id: &TaskId) {
        match &mut self.last {
            Some(last) if last.goes_on_with(id) => last.length += 1,
            _ if self.runs > IDS_MAX => {}
            _ => {
                self.write();
                self.runs += 1;
                self.last = (self.runs <= IDS_MAX).then(|| Counting::from(id));
            }
        }
    }

    fn write(&mut self) {
        let Some(Counting { first, length, .. }) = self.last.take() else { return };
        let joint = if self.text.is_empty() { "" } else { "," };
        // Writing to a string cannot fail.
        let _ = match length {
            1 => write!(self.text, "{joint}{first}"),
            _ => write!(self.text, "{joint}{first}*{length}"),
        };
    }
}

pub async fn write(console: &Console, job: JobKey) -> String {
    let mut looks = Looks::default();
    let mut ids = Ids::default();
    let mut walk = Walk::of(console, job);
    while let Some(part) =
        walk.next(console, |cluster, task| (look(cluster, job, task), task.id.clone())).await
    {
        for (look, id) in part {
            looks.add(look);
            ids.add(&id);
        }
    }

    looks.write();
    ids.write();
    format!("{}\n{}", looks.text, ids.text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbours_of_the_same_look_are_one() {
        let mut looks = Looks::default();
        "ddAwww".chars().for_each(|look| looks.add(look));
        looks.write();
        assert_eq!(looks.text, "d2Aw3");
        assert_eq!([0, 1, 26, 27].map(letter), [None, Some('A'), Some('Z'), None]);
    }

    #[test]
    fn ids_that_count_up_are_one() {
        let written = |all: &[&str]| {
            let mut ids = Ids::default();
            all.iter().for_each(|id| ids.add(&TaskId::new(id).unwrap()));
            ids.write();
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
        let many: Vec<String> = (0..IDS_MAX + 9).map(|id| format!("{}", id * 2)).collect();
        let many: Vec<&str> = many.iter().map(String::as_str).collect();
        assert!(written(&many).ends_with(&format!(",{}", (IDS_MAX - 1) * 2)));
    }
}

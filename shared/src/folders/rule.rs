//! Decides what one entry of a result may do to the user's folder. Pure.
//!
//! A version gives way only to a task that started with that very version. Every other version stays, the user's and the task's.

use super::index::Content;

/// The state of a path in the user's folder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Found {
    Nothing,
    Content(Content),
    /// A device, a pipe or a socket.
    Obstacle,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The folder agrees with the result already.
    Done,
    Create,
    Replace,
    Remove,
    /// The folder stays as it is. If the task has a version, that version goes to the conflicts.
    Conflict,
}

/// `base` is the version with which the task started, and `result` the one with which it ended.
pub fn judge(base: Option<&Content>, result: Option<&Content>, found: &Found) -> Verdict {
    match (found, result) {
        (Found::Nothing, None) => Verdict::Done,
        (Found::Nothing, Some(_)) => Verdict::Create,
        (Found::Content(here), _) if Some(here) == result => Verdict::Done,
        (Found::Content(here), None) if Some(here) == base => Verdict::Remove,
        (Found::Content(here), Some(_)) if Some(here) == base => Verdict::Replace,
        _ => Verdict::Conflict,
    }
}

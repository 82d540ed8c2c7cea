//! Decides how one file that a task changed is applied to the user's folder. Pure.
//!
//! A file is replaced or deleted only if the task started with exactly that version. Otherwise both the user's and the task's version are
//! kept.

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
    /// The folder already matches the result.
    Done,
    Create,
    Replace,
    Remove,
    /// The user's file stays unchanged. The task's version, if any, is saved in the conflicts folder.
    Conflict,
}

/// Decides how to update one path. `base` is its content when the task started, and `result` its content when the task ended.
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

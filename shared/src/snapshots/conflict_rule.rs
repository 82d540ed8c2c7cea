//! Decides which version of one path stays in the user's folder, and with which mode and time.
//! Pure.
//!
//! The first row that fits counts:
//!
//! | the file here is | the task's version |
//! | --- | --- |
//! | open for writing, or protected | is saved as a conflict copy |
//! | as the task found it, or as this attempt delivered it | replaces it |
//! | as an earlier attempt of the task delivered it | replaces it, and saves a conflict copy |
//! | as an earlier job delivered it, and the result is a success, output or a round | the same |
//! | anything else | is saved as a conflict copy |

use super::delivery_ledger::DeliveryRecord;
use super::index::{EntryContent, TreeEntry};
use lote_types::protocol::results_delivery::Remark;
use lote_types::protocol::snapshot_results::{ResultKind, ResultOrigin};

/// The state of a path in the user's folder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PathState {
    Nothing,
    Present(ExistingEntry),
    /// A device, a pipe, a socket, or a path that the user may not read.
    Obstacle,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExistingEntry {
    pub content: EntryContent,
    pub mode: u32,
    pub modified_ns: i64,
    pub access: WriteAccess,
    pub has_hard_links: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteAccess {
    Writable,
    /// The user owns the file, and its mode forbids writing.
    OwnReadOnly,
    /// A process has the file open for writing, or the file is another user's and forbids writing.
    Blocked,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeliveryVerdict {
    /// The folder already matches the result.
    Done,
    /// The path is created, replaced or removed.
    Apply,
    /// Like `Apply`, after the version here is saved as a conflict copy.
    Displace(Remark),
    /// The version here stays, and the task's version is saved as a conflict copy. A plain conflict
    /// has no remark.
    Conflict(Option<Remark>),
    /// The version here stays and gets the task's mode, because the task has not written the file.
    ModeOnly,
}

/// How a file or folder gets its mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ModeChange {
    Keep,
    Set(u32),
    /// The task did not choose this mode, so a default ACL of the folder overrides it, as it
    /// overrides the umask.
    Usual(u32),
}

/// One entry of a result, with all that is known about its path.
#[derive(Debug, Clone, Copy)]
pub struct PathCase<'a> {
    pub origin: &'a ResultOrigin,
    pub entry: &'a TreeEntry,
    pub found: &'a PathState,
    /// What Lote wrote at the path, if no one has changed it since.
    pub untouched: Option<&'a DeliveryRecord>,
    /// The mode with which the task found the path, if that is known.
    pub base_mode: Option<u32>,
}

impl PathState {
    pub fn present(&self) -> Option<&ExistingEntry> {
        if let PathState::Present(present) = self { Some(present) } else { None }
    }

    pub fn is_folder(&self) -> bool {
        self.present().is_some_and(|present| present.content == EntryContent::Folder)
    }
}

impl PathCase<'_> {
    pub fn verdict(&self) -> DeliveryVerdict {
        let result = self.entry.content.as_ref();
        let existing = match self.found {
            PathState::Nothing if result.is_none() => return DeliveryVerdict::Done,
            PathState::Present(existing) if Some(&existing.content) == result => {
                return DeliveryVerdict::Done;
            }
            _ if self.origin.facts.kind == ResultKind::Late => {
                return DeliveryVerdict::Conflict(Some(Remark::Late));
            }
            PathState::Nothing => return DeliveryVerdict::Apply,
            PathState::Obstacle => return DeliveryVerdict::Conflict(Some(Remark::Blocked)),
            PathState::Present(existing) => existing,
        };

        // A task that found the file read-only has lifted that protection itself.
        let is_newly_protected =
            existing.access == WriteAccess::OwnReadOnly && self.base_mode != Some(existing.mode);
        if existing.access == WriteAccess::Blocked || is_newly_protected {
            return DeliveryVerdict::Conflict(Some(Remark::Blocked));
        }

        if self.has_seen(existing) {
            let may_be_torn = self.origin.facts.kind == ResultKind::Crashed;
            return if may_be_torn {
                DeliveryVerdict::Displace(Remark::BeforeCrash)
            } else {
                DeliveryVerdict::Apply
            };
        }

        if !self.supersedes() {
            return DeliveryVerdict::Conflict(None);
        }

        let is_of_own_task =
            self.untouched.is_some_and(|record| record.author.is_of_same_task(&self.origin.author));
        DeliveryVerdict::Displace(if is_of_own_task { Remark::Late } else { Remark::Superseded })
    }

    fn has_seen(&self, existing: &ExistingEntry) -> bool {
        self.entry.base.as_ref() == Some(&existing.content)
            || self.untouched.is_some_and(|record| record.author == self.origin.author)
    }

    fn supersedes(&self) -> bool {
        let ResultOrigin { author, facts, .. } = self.origin;
        let Some(DeliveryRecord { author: other, .. }) = self.untouched else { return false };
        if other.is_of_same_task(author) {
            return other.attempt < author.attempt;
        }

        let is_sent_while_running = self.entry.is_output(facts.kind) || facts.kind.is_round();
        other.is_of_earlier_job(author)
            && (facts.kind == ResultKind::Succeeded || is_sent_while_running)
    }

    /// A folder keeps its own time if that is later than the task's. So a result that arrives late
    /// makes a folder neither the newest one nor older than its other files.
    pub fn modified_ns(&self) -> i64 {
        let entry = self.entry;
        match self.found.present() {
            Some(existing) if self.found.is_folder() && entry.is_folder() && entry.has_time() => {
                existing.modified_ns.max(entry.modified_ns)
            }
            _ => entry.modified_ns,
        }
    }

    /// A path that exists keeps its mode, unless the task changed the mode.
    pub fn mode(&self) -> ModeChange {
        let task_mode = self.entry.mode;
        let widest = if self.entry.is_folder() { 0o777 } else { 0o666 };
        let is_usual = self.origin.facts.umask.is_some_and(|umask| task_mode == widest & !umask);

        let kind = self.entry.content.as_ref().map(std::mem::discriminant);
        let existing = self
            .found
            .present()
            .filter(|existing| Some(std::mem::discriminant(&existing.content)) == kind);
        match (existing, self.base_mode) {
            (None, _) if is_usual => ModeChange::Usual(task_mode),
            (None, _) => ModeChange::Set(task_mode),
            (Some(_), Some(base)) if base == task_mode => ModeChange::Keep,
            // Apply only the bits that the task changed, because the user may have changed others
            // meanwhile.
            (Some(existing), Some(base)) => {
                ModeChange::Set((existing.mode & !(base & !task_mode)) | (task_mode & !base))
            }
            (Some(_), None) if is_usual => ModeChange::Keep,
            // Anyone may have changed the mode, so no other user gains the right to read or write.
            (Some(existing), None) => {
                ModeChange::Set(task_mode & (0o700 | existing.mode | (existing.mode & 0o044) >> 2))
            }
        }
    }
}

//! The first files of each kind of difference in a delivery, so that a message can name them.

use super::{FileTally, Remark};
use serde::{Deserialize, Serialize};

/// A message names this many files.
const SHOWN_MAX: usize = 3;

/// A way in which a delivery differs from a run in a shared folder.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DifferenceKind {
    /// See [`super::Delivery::conflicts`].
    Conflicts,
    /// See [`super::Delivery::kept`].
    Kept,
    /// See [`super::Delivery::from_home`].
    FromHome,
    #[serde(untagged)]
    Remark(Remark),
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedFiles(Vec<NamedFile>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct NamedFile {
    kind: DifferenceKind,
    path: String,
}

impl DifferenceKind {
    /// Whether the files are conflict copies. Each of those has a path of its own, whereas many
    /// tasks may count the same file of another kind.
    fn counts_copies(self) -> bool {
        use Remark::{BeforeCrash, Blocked, FromWith, Late, Superseded};
        matches!(
            self,
            DifferenceKind::Conflicts
                | DifferenceKind::FromHome
                | DifferenceKind::Remark(Superseded | BeforeCrash | Blocked | Late | FromWith)
        )
    }
}

impl NamedFiles {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Keeps one name more than a message shows, which tells the message that there are more.
    pub(super) fn note(&mut self, kind: DifferenceKind, path: &str) {
        let path = if path.len() > FileTally::PATH_MAX {
            let length = path.floor_char_boundary(FileTally::PATH_MAX - '…'.len_utf8());
            format!("{}…", &path[..length])
        } else {
            path.to_owned()
        };

        let known = self.paths(kind);
        if known.len() <= SHOWN_MAX && !known.contains(&path.as_str()) {
            self.0.push(NamedFile { kind, path });
        }
    }

    /// Notes a file of the user that stays, in a list that has no tally.
    pub fn note_kept(&mut self, path: &[u8]) {
        self.note(DifferenceKind::Kept, &String::from_utf8_lossy(path));
    }

    pub(super) fn list_kept(&self) -> Option<String> {
        self.list(DifferenceKind::Kept, &FileTally(self.0.len() as u64, String::new()))
    }

    pub fn add(&mut self, other: &NamedFiles) {
        for NamedFile { kind, path } in &other.0 {
            self.note(*kind, path);
        }
    }

    /// Names the files that `tally` counts, for a sentence; `None` if there are none.
    pub(super) fn list(&self, kind: DifferenceKind, tally: &FileTally) -> Option<String> {
        let FileTally(count, common_path) = tally;
        let paths = self.paths(kind);
        if paths.is_empty() || *count == 0 {
            return tally.files();
        }

        let shown = &paths[..paths.len().min(SHOWN_MAX)];
        let names = shown.join(", ");
        let place =
            if common_path.ends_with('/') { format!(" in {common_path}") } else { String::new() };

        let unnamed = count.saturating_sub(shown.len() as u64);
        Some(if kind.counts_copies() && unnamed > 0 {
            format!("{names} and {unnamed} more{place}")
        } else if paths.len() > SHOWN_MAX {
            format!("{names} and more{place}")
        } else {
            names
        })
    }

    fn paths(&self, kind: DifferenceKind) -> Vec<&str> {
        let files = self.0.iter().filter(|file| file.kind == kind);
        files.map(|file| file.path.as_str()).collect()
    }
}

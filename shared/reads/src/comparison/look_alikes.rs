//! Finds the files of a project that a task has taken for inputs, as a merge does with the download
//! of a result that no longer exists.
//!
//! The evidence is that the task has listed the file's folder and then read the file, although its
//! code does not name it. Outside the input's own folder, the search must begin in the task's
//! folder, and have opened the file or asked for its ending.

use super::code::{CodeSearch, Question};
use super::paths::{PathComparison, join};
use super::{Change, LocalFiles, StageCommand};
use crate::list::{Fact, ListPart, Listing};
use lote_shared::snapshots::index::as_path;
use lote_types::model::files::result_stamp::{Digest, ListId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// What a file of the project has in common with the files of an input folder.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Resemblance {
    /// It is in the subfolder that the input fills.
    Folder,
    /// The input shares the project's own folder, and has results with this ending at this depth.
    Ending,
    /// The same at another depth, where only a recursive search finds both.
    EndingBelow,
}

/// What each part of a stage's lists says about the [`StageCommand::look_alikes`].
#[derive(Default)]
pub(super) struct LookAlikes(BTreeMap<Digest, PartEvidence>);

struct PartEvidence {
    ending_below: Question,
    read_files: BTreeMap<PathBuf, Resemblance>,
    opened_files: BTreeSet<PathBuf>,
    has_listed_top: bool,
    listed_folders: BTreeSet<PathBuf>,
}

impl LookAlikes {
    pub fn new(
        parts: &BTreeMap<Digest, ListPart>,
        paths: &PathComparison<'_>,
        command: Option<&StageCommand>,
    ) -> LookAlikes {
        let Some(command) = command.filter(|command| !command.look_alikes.is_empty()) else {
            return LookAlikes::default();
        };

        let mut by_part = BTreeMap::new();
        for (digest, part) in parts {
            let mut evidence = PartEvidence {
                ending_below: Question::ending_below(part),
                read_files: BTreeMap::new(),
                opened_files: BTreeSet::new(),
                has_listed_top: false,
                listed_folders: BTreeSet::new(),
            };
            for entry in part.entries.iter().filter(|entry| entry.is_sent()) {
                let path = join(&paths.surroundings.folder, as_path(&entry.path));
                match entry.fact {
                    Fact::Content(_) if paths.may_count(&path) => {
                        if let Some(resemblance) = command.look_alikes.get(&path) {
                            evidence.read_files.insert(path, *resemblance);
                        }
                    }
                    Fact::Opened => _ = evidence.opened_files.insert(path),
                    Fact::Listing(Listing { is_import: false, .. })
                    | Fact::ScratchListing(Listing { is_import: false, .. }) => {
                        evidence.has_listed_top |= path == paths.surroundings.folder;
                        evidence.listed_folders.insert(path);
                    }
                    _ => {}
                }
            }
            by_part.insert(*digest, evidence);
        }
        LookAlikes(by_part)
    }

    pub fn find_mixed(
        &self,
        list: ListId,
        search: &mut CodeSearch<'_>,
        files: &mut dyn LocalFiles,
    ) -> Option<Change> {
        let own = self.0.get(&list.own)?;
        let parts = [self.0.get(&list.common)?, own];
        let has_listed_top = parts.iter().any(|part| part.has_listed_top);

        for (path, resemblance) in parts.iter().flat_map(|part| &part.read_files) {
            let folder = path.parent()?;
            if !parts.iter().any(|part| part.listed_folders.contains(folder)) {
                continue;
            }

            let name = path.file_name()?.to_string_lossy();
            let ending = name.rfind('.').map_or(&*name, |at| &name[at..]);
            let mut has = |question, word| search.has_word(list, question, word, files);
            let is_opened = parts.iter().any(|part| part.opened_files.contains(path));
            let is_sought = match resemblance {
                Resemblance::Folder => true,
                _ if !has_listed_top => false,
                Resemblance::Ending => is_opened || has(Question::Ending, ending),
                Resemblance::EndingBelow => is_opened || has(own.ending_below, ending),
            };
            // Python imports a module without its ending.
            if is_sought && !has(Question::OwnName, name.trim_end_matches(".py")) {
                return Some(Change::Mixed(path.clone()));
            }
        }
        None
    }
}

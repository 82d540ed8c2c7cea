//! Names the files behind the "input changed" of a plan. Blocks.
//!
//! A stamp has only one hash of all inputs, so the changed ones are told by their age.

use crate::stored_jobs::StorageReader;
use crate::stored_jobs::private_containers::PrivateContainer;
use crate::stored_jobs::stage::{Stage, input_paths};
use lote_api::stored_jobs::resume::{ResumePlan, RunReason};
use lote_core::state::blobs::BlobRecord;
use lote_types::spec::stored_job::{InputPath, StoredFolder, is_folder};
use std::collections::BTreeSet;

/// A common folder is listed again for each task, so only this many tasks are examined.
const EXAMINED_TASKS_MAX: usize = 3;
const NAMES_SHOWN_MAX: usize = 3;

/// Returns `None` if no input has changed, or if files were only removed.
pub(super) fn describe(
    storage: &StorageReader<'_>,
    stage: &Stage,
    resume: &ResumePlan,
) -> Option<String> {
    let tasks = stage.recipe.selected().zip(&resume.reasons);
    let mut changed = tasks.filter(|(_, reason)| **reason == Some(RunReason::InputChanged));

    let mut names = BTreeSet::new();
    for (task, _) in changed.by_ref().take(EXAMINED_TASKS_MAX) {
        let results = stage.results.index.get(task.value)?;
        let result_serial = results.latest().map(|file| file.serial).min()?;
        for input in input_paths(task) {
            names.extend(find_newer_files(storage, &input, result_serial));
        }
    }

    let shown: Vec<&str> = names.iter().take(NAMES_SHOWN_MAX).map(String::as_str).collect();
    let may_have_more = names.len() > shown.len() || changed.next().is_some();
    let introduction = if may_have_more { ", such as" } else { ":" };
    (!shown.is_empty()).then(|| {
        format!("inputs that are newer than their results{introduction} `{}`", shown.join("`, `"))
    })
}

/// The files of an input that were written after the blob with `serial`, as users type them.
fn find_newer_files(
    storage: &StorageReader<'_>,
    input: &InputPath<'_>,
    serial: u64,
) -> Vec<String> {
    let InputPath { container, name, .. } = *input;
    let is_newer = |blob: &BlobRecord| blob.version.etag > serial;
    let as_typed = |name: &str| {
        if container.starts_with(PrivateContainer::Mirror.prefix()) {
            format!("./{name}")
        } else {
            InputPath { folder: "", container, name }.source()
        }
    };

    let mut names = Vec::new();
    if is_folder(name) {
        let folder = StoredFolder { container: container.to_owned(), prefix: name.to_owned() };
        storage.visit_folder(&folder, &mut |name, blob| {
            if is_newer(blob) && names.len() <= NAMES_SHOWN_MAX {
                names.push(as_typed(name));
            }
        });
    } else if storage.blob(container, name, is_newer) == Some(true) {
        names.push(as_typed(name));
    }
    names
}

//! Warns if a project's files appear among those of an input folder. A merge would count them, as
//! it would a downloaded result whose input has been deleted since.

use super::notes::file_names;
use crate::snapshot::abbreviated_list;
use crate::snapshot::ignore_rules::IGNORE_FILE;
use crate::snapshot::scan::FolderScan;
use lote_api::submission::Submission;
use lote_types::spec::stored_job::{InputPath, STORAGE_PREFIX, is_folder};

pub(super) fn warnings(project: &FolderScan, submission: &Submission) -> Vec<String> {
    let inputs = submission.stored.iter().flat_map(|job| &job.inputs);
    let folders = inputs.map(|text| InputPath::parse(text)).filter(|input| is_folder(input.name));

    let mut warnings = Vec::new();
    for input in folders {
        // Inputs without a folder of their own lie among all of the project's files.
        let destination = input.destination();
        if destination.is_empty() {
            continue;
        }

        let mixed = file_names(project).filter(|name| name.starts_with(&destination));
        let names = abbreviated_list(mixed.map(str::to_owned));
        if !names.is_empty() {
            warnings.push(format!(
                "tasks may take these files of the project for those of `{}`: {names}; add them to \
                 {IGNORE_FILE}, or give the input a new folder with --input \
                 FOLDER={STORAGE_PREFIX}…",
                input.source()
            ));
        }
    }
    warnings
}

//! Warns if a project's files appear among those of an input folder. A merge would count them, as
//! it would a downloaded result whose input has been deleted since.

use super::notes::file_names;
use crate::snapshot::abbreviated_list;
use crate::snapshot::ignore_rules::IGNORE_FILE;
use crate::snapshot::scan::FolderScan;
use lote_api::job_control::submission::Submission;
use lote_client::Client;
use lote_client::reporting::api_error::format_error;
use lote_types::spec::stored_job::{InputPath, STORAGE_PREFIX, is_folder};
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::path::Path;

pub(super) async fn warnings(
    client: &Client,
    project: &FolderScan,
    submission: &Submission,
) -> Vec<String> {
    let inputs = submission.stored.iter().flat_map(|job| &job.inputs);
    let folders = inputs.map(|text| InputPath::parse(text)).filter(|input| is_folder(input.name));

    let mut warnings = Vec::new();
    for input in folders {
        let source = input.source();
        match find_mixed(client, project, input).await {
            Ok(names) if names.is_empty() => {}
            Ok(names) => warnings.push(format!(
                "tasks may take these files of the project for those of `{source}`: {}; add them \
                 to {IGNORE_FILE}, or give the input a new folder with --input \
                 FOLDER={STORAGE_PREFIX}…",
                abbreviated_list(names.into_iter().map(str::to_owned))
            )),
            Err(error) => warnings.push(format!(
                "could not compare the project with `{source}`: {}",
                format_error(&error)
            )),
        }
    }
    warnings
}

async fn find_mixed<'p>(
    client: &Client,
    project: &'p FolderScan,
    input: InputPath<'_>,
) -> anyhow::Result<Vec<&'p str>> {
    let destination = input.destination();
    if !destination.is_empty() {
        return Ok(file_names(project).filter(|name| name.starts_with(&destination)).collect());
    }

    // The inputs share the project's own folder, so a command picks them with a wildcard. Only
    // results count, because users download those, and because uploaded texts would make every
    // `requirements.txt` suspect.
    let blobs = client.detailed_blobs_from(input.container, input.name).await?;
    let results = blobs.iter().filter(|(_, blob)| blob.details.is_result);
    let shapes: BTreeSet<_> = results.map(|(name, _)| shape(name)).collect();
    Ok(file_names(project).filter(|name| shapes.contains(&shape(name))).collect())
}

/// What a wildcard such as `*/*.csv` requires of a path: its depth, and its extension or name.
fn shape(name: &str) -> (usize, Option<&OsStr>) {
    let path = Path::new(name);
    (path.components().count(), path.extension().or(path.file_name()))
}

//! Warns if a project contains local copies of its job's inputs or results: files whose paths end
//! with the whole name of a stored one, and files in a folder that `--store` names.

use super::notes::{file_names, ignore_line, outside_environments, short_path};
use crate::snapshot::first_names;
use crate::snapshot::ignore_rules::IGNORE_FILE;
use crate::snapshot::scan::FolderScan;
use crate::snapshot::take_snapshot::SnapshotListing;
use lote_api::job_control::submission::{Submission, SubmissionTasks};
use lote_api::routes;
use lote_api::stored_jobs::StampsRequest;
use lote_client::Client;
use lote_client::reporting::api_error::format_error;
use lote_shared::snapshots::index::as_path;
use lote_types::parse::parallel_placeholders::fill_plain;
use lote_types::spec::stored_job::{InputPath, is_folder};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

const LINES_SHOWN_MAX: usize = 20;
/// This file only keeps its folder in git, so a line may match it too.
const FOLDER_KEEPER: &str = ".gitkeep";

/// `local_results` are files of the listing's first folder.
pub(super) async fn warnings(
    client: &Client,
    listing: &SnapshotListing,
    submission: &Submission,
    local_results: &BTreeSet<&str>,
) -> Vec<String> {
    let names = match fetch_stored_names(client, submission).await {
        Ok(names) => names,
        Err(error) => {
            let reason = format_error(&error);
            return vec![format!("could not compare the project with the stored files: {reason}")];
        }
    };

    let warn = |scan: &FolderScan| {
        let mut copies = find_copies(scan, &names);
        if scan.root == listing.scans[0].root {
            copies.extend(local_results);
        }

        let example = short_path(&scan.root.join(copies.first()?));
        let lines = ignore_lines(scan, &copies).into_iter().map(|line| format!("`{line}`"));
        Some(format!(
            "the project has files with the names of this job's inputs or results, such as \
             {example}. A wildcard may count them twice, --store saves only what a task writes, \
             and each change to them runs all tasks again; if tasks do not need these copies, add \
             to {}: {}",
            short_path(&scan.root.join(IGNORE_FILE)),
            first_names(lines, LINES_SHOWN_MAX)
        ))
    };
    outside_environments(listing).filter_map(warn).collect()
}

/// The names of the job's inputs in their containers, and of its results in their folder.
async fn fetch_stored_names(
    client: &Client,
    submission: &Submission,
) -> anyhow::Result<BTreeSet<String>> {
    let inputs = list_inputs(submission);
    let mut names = BTreeSet::new();
    // A job may have a folder for each task, so neighbouring folders share one listing.
    let mut folders: BTreeMap<(&str, &str), BTreeSet<&str>> = BTreeMap::new();
    for InputPath { container, name, .. } in inputs.iter().map(|text| InputPath::parse(text)) {
        if is_folder(name) {
            let parent = name.trim_end_matches('/').trim_end_matches(|letter| letter != '/');
            folders.entry((container, parent)).or_default().insert(name);
        } else {
            names.insert(name.to_owned());
        }
    }

    for ((container, parent), folders) in folders {
        let prefix = if folders.len() == 1 { folders.first().copied() } else { None };
        let blobs = client.blobs_from(container, prefix.unwrap_or(parent)).await?;
        let is_input = |name: &String| {
            let mut ends = name.match_indices('/').map(|(slash, _)| slash + 1).chain([0]);
            ends.any(|end| folders.contains(&name[..end]))
        };
        names.extend(blobs.unwrap_or_default().into_keys().filter(is_input));
    }

    let results = submission.stored.as_ref().and_then(|job| job.results.as_ref());
    let mut next = Some(String::new());
    while let Some((folder, from)) = results.zip(next) {
        let request = StampsRequest { job: submission.id.clone(), folder: folder.clone(), from };
        let page = client.ask(routes::STAMPS.body(&request)?).await?;

        let files = page.results.iter();
        names.extend(
            files.filter_map(|file| file.name.strip_prefix(&folder.prefix)).map(str::to_owned),
        );
        next = page.next;
    }
    Ok(names)
}

/// The inputs of all tasks, with their placeholders filled.
fn list_inputs(submission: &Submission) -> BTreeSet<String> {
    let common = submission.inputs.iter().cloned();
    match &submission.tasks {
        SubmissionTasks::One => common.collect(),
        SubmissionTasks::Numbers { ranges, width } => {
            let (numbered, mut inputs): (BTreeSet<_>, BTreeSet<_>) =
                common.partition(|input| input.contains("{}"));
            for input in numbered {
                let numbers = ranges.iter().flat_map(|range| range.numbers());
                let ids = numbers.map(|number| format!("{number:0width$}", width = *width));
                inputs.extend(ids.map(|id| fill_plain(&input, &id)));
            }
            inputs
        }
        SubmissionTasks::List { entries, .. } => {
            let files = entries.iter().filter_map(|entry| entry.files.as_ref());
            files.flat_map(|files| files.inputs.iter().cloned()).collect()
        }
    }
}

pub(super) fn find_copies<'s>(
    scan: &'s FolderScan,
    stored_names: &BTreeSet<String>,
) -> BTreeSet<&'s str> {
    let is_copy = |path: &&str| {
        let mut starts = path.match_indices('/').map(|(slash, _)| slash + 1).chain([0]);
        starts.any(|start| stored_names.contains(&path[start..]))
    };
    file_names(scan).filter(is_copy).collect()
}

/// The lines of an ignore file that match the copies, and no other file. They match no folder
/// either, because tasks may expect it to exist.
pub(super) fn ignore_lines(scan: &FolderScan, copies: &BTreeSet<&str>) -> BTreeSet<String> {
    let mut with_other_files = BTreeSet::new();
    // Each pair is a folder, and a depth below it at which there is a subfolder.
    let mut subfolder_depths = BTreeSet::new();
    for (name, metadata) in &scan.files {
        let path = as_path(name);
        let is_copy = path.to_str().is_some_and(|name| copies.contains(name));
        if metadata.is_dir() {
            subfolder_depths.extend(path.ancestors().zip(0_usize..));
        } else if !is_copy && !path.ends_with(FOLDER_KEEPER) {
            with_other_files.extend(path.ancestors());
        }
    }

    let mut lines = BTreeSet::new();
    for copy in copies.iter().map(Path::new) {
        let folders = copy.ancestors().zip(0_usize..).filter(|&(folder, depth)| {
            folder.parent().is_some()
                && !with_other_files.contains(folder)
                && !subfolder_depths.contains(&(folder, depth))
        });
        let (outermost, depth) = folders.last().unwrap_or((copy, 0));
        lines.insert(format!("{}{}", ignore_line(outermost), "/*".repeat(depth)));
    }
    lines
}

//! Finds the files that Lote would send by guess, although an `--input` gives the tasks another
//! file under the same path, such as a local build of a program that an earlier stage has built.
//!
//! An equal file is still sent, because leaving it out would change the job's digest.

use super::find_programs;
use crate::submit::LocalJob;
use lote_client::connection::outage_retry::with_retries;
use lote_client::{Client, error_status};
use lote_files::checksums::fingerprint_file;
use lote_files::sent_files::{FileSet, FileSource};
use lote_types::parse::parallel_placeholders::placeholders;
use lote_types::spec::stored_job::{InputPath, is_folder, without_prefix};
use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

/// Returns their paths in a task's folder. `files` has what the options and a plain command send,
/// and `code` the words or lines of the command.
pub async fn find(
    client: &Client,
    job: &LocalJob,
    files: &FileSet,
    code: &[String],
) -> anyhow::Result<BTreeSet<String>> {
    let common = job.inputs.stored().filter(|input| placeholders(input).next().is_none());
    let inputs = Vec::from_iter(common.map(|input| InputPath::parse(without_prefix(input))));
    if inputs.is_empty() || job.files.has_folder() {
        return Ok(BTreeSet::new());
    }

    let mut replaced = BTreeSet::new();
    for name in find_guesses(job, files, code) {
        for input in &inputs {
            if has_other_file(client, *input, &name).await? {
                replaced.insert(name.clone());
            }
        }
    }
    Ok(replaced)
}

fn find_guesses(job: &LocalJob, files: &FileSet, code: &[String]) -> BTreeSet<String> {
    let programs = find_programs(code.iter().map(String::as_str), None);
    let arguments = files.by_name.values().filter_map(|source| match source {
        FileSource::File(path) => Some(path),
        FileSource::Text(_) | FileSource::Sent(..) => None,
    });

    let requested = Vec::from_iter(job.files.files.iter().map(|path| without_dots(path)));
    let paths = programs.iter().chain(arguments).map(|path| without_dots(path));
    let guesses = paths.filter(|path| {
        path.is_relative() && !requested.iter().any(|requested| path.starts_with(requested))
    });
    guesses.filter_map(|path| path.into_os_string().into_string().ok()).collect()
}

fn without_dots(path: &Path) -> PathBuf {
    path.components().filter(|part| *part != Component::CurDir).collect()
}

/// Whether an input puts a file at this path that differs from the local one.
async fn has_other_file(client: &Client, input: InputPath<'_>, path: &str) -> anyhow::Result<bool> {
    let rest = path.strip_prefix(&input.destination());
    let Some(rest) = rest.filter(|rest| rest.is_empty() || is_folder(input.name)) else {
        return Ok(false);
    };

    let blob = format!("{}{rest}", input.name);
    let blobs = match with_retries(|| client.blobs_from(input.container, &blob)).await {
        // The plan reports an input that is invalid, or may not be read.
        Err(error) if matches!(error_status(&error), Some(400 | 403)) => None,
        listing => listing?,
    };
    let Some((_, content)) = blobs.and_then(|mut blobs| blobs.remove(&blob)) else {
        return Ok(false);
    };
    Ok(content != Some(fingerprint_file(Path::new(path))?))
}

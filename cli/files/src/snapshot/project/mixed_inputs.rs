//! Finds a project's files that appear among those of an input folder. A merge would count them, as
//! it would a downloaded result whose input has been deleted since.
//!
//! The job is refused if one of its wildcards matches both kinds of files. Otherwise it is only a
//! guess that the tasks confuse them, which the lists of what they have read confirm or refute.

use super::notes::file_names;
use crate::snapshot::ignore_rules::IGNORE_FILE;
use crate::snapshot::scan::FolderScan;
use crate::snapshot::{abbreviated_list, mentions};
use anyhow::bail;
use lote_api::job_control::submission::Submission;
use lote_client::Client;
use lote_client::reporting::api_error::format_error;
use lote_reads::comparison::Resemblance;
use lote_shared::file_pattern::matches_path;
use lote_types::spec::stored_job::{InputPath, STORAGE_PREFIX, is_folder};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

/// A larger file is data, and is not searched for wildcards.
const SCRIPT_BYTES_MAX: u64 = 256 << 10;

/// The paths that an input's files get in the task's folder, and whether each is a result.
type InputFiles = BTreeMap<String, bool>;

#[derive(Default)]
pub(super) struct MixedInputs {
    /// The files that the tasks of an observed job may take for inputs.
    pub look_alikes: BTreeMap<PathBuf, Resemblance>,
    pub warnings: Vec<String>,
}

/// `code` has the words and the shell code that the tasks run.
pub async fn check(
    client: &Client,
    project: &FolderScan,
    submission: &Submission,
    code: &[String],
) -> anyhow::Result<MixedInputs> {
    let inputs = submission.stored.iter().flat_map(|job| &job.inputs);
    let folders = inputs.map(|text| InputPath::parse(text)).filter(|input| is_folder(input.name));
    let own_files: BTreeSet<&str> = file_names(project).collect();
    let scripts = read_scripts(project, code);
    let wildcards = find_wildcards(code.iter().chain(&scripts).map(String::as_str));

    let is_observed = submission.stored.iter().any(|job| job.observation.is_some());
    let mut look_alikes = BTreeMap::new();
    let mut warnings = Vec::new();
    for input in folders {
        let source = input.source();
        let destination = input.destination();
        if !own_files.iter().any(|name| name.starts_with(&destination)) {
            continue;
        }

        let files = match list_files(client, input).await {
            Ok(files) => files,
            Err(error) => {
                let reason = format_error(&error);
                warnings.push(format!("could not compare the project with `{source}`: {reason}"));
                continue;
            }
        };

        let advice = |names: Vec<&str>| {
            format!(
                "{}; add them to {IGNORE_FILE}, or give the input a new folder with --input \
                 FOLDER={STORAGE_PREFIX}…",
                abbreviated_list(names.into_iter().map(str::to_owned))
            )
        };
        if let Some((wildcard, names)) = find_joined(&wildcards, &own_files, &files) {
            bail!(
                "`{wildcard}` would mix these files of the project with those of `{source}`: {}",
                advice(names)
            );
        }

        let similar = find_similar(&own_files, &destination, &files);
        if is_observed {
            look_alikes.extend(similar.map(|(name, kind)| (project.root.join(name), kind)));
            continue;
        }

        let likely = similar.filter(|(_, kind)| *kind != Resemblance::EndingBelow);
        let names: Vec<&str> = likely.map(|(name, _)| name).collect();
        if !names.is_empty() {
            warnings.push(format!(
                "tasks may take these files of the project for those of `{source}`: {}",
                advice(names)
            ));
        }
    }
    Ok(MixedInputs { look_alikes, warnings })
}

async fn list_files(client: &Client, input: InputPath<'_>) -> anyhow::Result<InputFiles> {
    let blobs = client.detailed_blobs_from(input.container, input.name).await?;
    let files = blobs.iter().map(|(name, blob)| {
        let file = InputPath { folder: input.folder, container: input.container, name };
        (file.destination(), blob.details.is_result)
    });
    Ok(files.collect())
}

/// The texts of the project's scripts that the code names.
fn read_scripts(project: &FolderScan, code: &[String]) -> Vec<String> {
    let names: BTreeSet<String> = code.iter().flat_map(|text| named_paths(text)).collect();
    let is_small = |name: &String| {
        let metadata = project.files.get(name.as_bytes());
        metadata.is_some_and(|file| file.is_file() && file.len() <= SCRIPT_BYTES_MAX)
    };
    let files = names.into_iter().filter(is_small);
    files.filter_map(|name| std::fs::read_to_string(project.root.join(name)).ok()).collect()
}

/// The paths that the code may name, relative to the project.
fn named_paths(code: &str) -> impl Iterator<Item = String> {
    mentions::words(code).into_iter().map(|word| word.trim_start_matches("./").to_owned())
}

/// A word without letters or digits is more likely an operator.
fn find_wildcards<'c>(code: impl Iterator<Item = &'c str>) -> BTreeSet<String> {
    let is_wildcard = |word: &String| {
        word.contains('*') && word.contains(char::is_alphanumeric) && !word.starts_with('/')
    };
    code.filter(|text| text.contains('*')).flat_map(named_paths).filter(is_wildcard).collect()
}

/// Finds a wildcard that matches an input, and the further files of the project that it matches.
fn find_joined<'c, 'p>(
    wildcards: &'c BTreeSet<String>,
    own_files: &BTreeSet<&'p str>,
    inputs: &InputFiles,
) -> Option<(&'c str, Vec<&'p str>)> {
    for wildcard in wildcards {
        if !inputs.keys().any(|name| matches_path(wildcard, name)) {
            continue;
        }

        let is_joined = |name: &&str| !inputs.contains_key(*name) && matches_path(wildcard, name);
        let names: Vec<&str> = own_files.iter().copied().filter(is_joined).collect();
        if !names.is_empty() {
            return Some((wildcard.as_str(), names));
        }
    }
    None
}

/// A file with an input's name is that input, or else fails the task.
fn find_similar<'p>(
    own_files: &BTreeSet<&'p str>,
    destination: &str,
    inputs: &InputFiles,
) -> impl Iterator<Item = (&'p str, Resemblance)> {
    // Inputs that share the project's own folder are picked by their endings. Only results count,
    // because users download those, and because uploaded texts would make every `requirements.txt`
    // suspect.
    let results = inputs.iter().filter(|(_, is_result)| **is_result);
    let shapes: BTreeSet<_> = results.map(|(name, _)| shape(name)).collect();
    let endings: BTreeSet<_> = shapes.iter().map(|(_, ending)| *ending).collect();

    let others = own_files.iter().copied().filter(|name| !inputs.contains_key(*name));
    others.filter_map(move |name| {
        let resemblance = if !destination.is_empty() {
            name.starts_with(destination).then_some(Resemblance::Folder)?
        } else if shapes.contains(&shape(name)) {
            Resemblance::Ending
        } else {
            endings.contains(&shape(name).1).then_some(Resemblance::EndingBelow)?
        };
        Some((name, resemblance))
    })
}

/// What a wildcard such as `*/*.csv` requires of a path: its depth, and its extension or name.
fn shape(name: &str) -> (usize, Option<&OsStr>) {
    let path = Path::new(name);
    (path.components().count(), path.extension().or(path.file_name()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_joins_files_only_if_it_matches_both_kinds() {
        let own_files = ["a.n", "old.n", "fit.py", "config.json", "in/old.csv"].into();
        let inputs = ["a.n", "score-1.json", "in/a.csv"].map(|name| (name.to_owned(), true)).into();
        for (code, expected) in [
            ("cat ./*.n >all", "old.n"),
            ("for path in glob('in/*.csv'):", "in/old.csv"),
            ("cat score-*.json", ""),
            ("cat a*.n", ""),
            ("wc *.py", ""),
            ("print(a * b, **options)", ""),
            ("# cat *.n", ""),
            ("cat a.n # not *.n", ""),
        ] {
            let wildcards = find_wildcards([code].into_iter());
            let joined = find_joined(&wildcards, &own_files, &inputs);
            assert_eq!(
                joined.map(|(_, names)| names.join(" ")).unwrap_or_default(),
                expected,
                "{code}"
            );
        }
    }
}

//! The rules of `--store`, where they go beyond those of Azure's output files: a pattern may name a
//! folder, and the results of a stored job keep their paths and get a stamp.

use super::input_record::InputRecord;
use super::{OutputMatches, PlannedUpload, SearchScope, UploadContext, find_in, shortened};
use crate::attempt::environment::expand;
use crate::transfer::Error;
use lote_shared::file_names::as_text;
use lote_shared::file_pattern::{SearchProblem, is_within, matches_path};
use lote_types::model::files::result_stamp::{
    self, Digest, ResultStamp, STAMP_METADATA, StampExtras, TaskStamp, USUAL_MODE,
};
use lote_types::model::{FailureInfo, OutputFile, StoreRules};
use lote_types::parse::file_templates::literal_path;
use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// Whether the rules have to know which files the task got as inputs.
pub(crate) fn needs_input_record(rules: &StoreRules, files: &[OutputFile]) -> bool {
    matches!(rules, StoreRules::Stamped(_)) && files.iter().any(skips_inputs)
}

/// A file that a pattern names exactly is stored even if it is an unchanged input.
fn skips_inputs(file: &OutputFile) -> bool {
    literal_path(&file.pattern).is_none()
}

/// Whether the pattern could store this input if the task changed it. It may err towards yes.
pub(super) fn may_store_input(file: &OutputFile, relative: &str) -> bool {
    let pattern = file.pattern.trim_start_matches("./");
    if !skips_inputs(file) {
        false
    } else if pattern.contains(['*', '?']) && !pattern.contains('$') && !pattern.ends_with('/') {
        let is_hidden = || {
            let Some(hidden) = hidden_pattern(pattern, true) else { return false };
            Path::new(relative)
                .ancestors()
                .any(|path| matches_path(&hidden, &path.to_string_lossy()))
        };
        matches_path(pattern, relative) || is_hidden()
    } else {
        let fixed_start = pattern.split(['*', '?', '[', '$']).next().unwrap_or_default();
        pattern == "." || relative.starts_with(fixed_start)
    }
}

pub(super) fn may_name_folder(pattern: &str) -> bool {
    !pattern.contains(['*', '?']) || pattern.ends_with('/') || literal_path(pattern).is_some()
}

/// Finds the files of one pattern, and names their blobs. Blocks.
pub(super) fn find(
    file: &OutputFile,
    context: &UploadContext,
    rules: &StoreRules,
    inputs: &InputRecord,
) -> OutputMatches {
    let mut matches = find_in(file, context, SearchScope::Files);
    if *rules == StoreRules::Batch {
        return matches;
    }

    let may_be_folder = may_name_folder(&file.pattern);
    // A file's name is no folder, and most patterns name a file.
    let is_one_file = matches.items.len() == 1 && !file.pattern.ends_with('/');
    if may_be_folder && !is_one_file {
        let in_folders = find_in(file, context, SearchScope::Folders);
        matches.items.extend(in_folders.items);
        matches.obstacles.extend(in_folders.obstacles);
    }
    if !(may_be_folder && is_one_file) {
        let scope = if may_be_folder { SearchScope::Folders } else { SearchScope::Files };
        matches.skipped = find_skipped(file, context, scope, inputs);
    }

    let is_stored_job = matches!(rules, StoreRules::Stamped(_));
    if let Some(pattern) = hidden_pattern(&file.pattern, is_stored_job) {
        let hidden = OutputFile { pattern: pattern.as_str().into(), ..file.clone() };
        for scope in [SearchScope::Files, SearchScope::Folders] {
            let found = find_in(&hidden, context, scope);
            matches.items.extend(found.items);
            matches.obstacles.extend(found.obstacles);
            matches.skipped.extend(find_skipped(&hidden, context, scope, inputs));
        }
    }

    if !is_stored_job {
        // A wildcard may match in other tasks only, and a folder that exists may be empty.
        let path = literal_path(file.pattern.trim_end_matches('/'));
        let root = context.pattern_root();
        if matches == OutputMatches::default()
            && let Some(path) = path.map(|path| root.join(path))
            && !(is_within(&path, &root) && path.is_dir())
        {
            let why = "the command made no such file".to_owned();
            matches.obstacles.push(SearchProblem { path: file.pattern.clone().into(), why });
        }
        matches.skipped.retain(|path| path.is_symlink());
        return matches;
    }

    let working_dir = context.directories.working();
    for PlannedUpload { file: path, .. } in std::mem::take(&mut matches.items) {
        let Ok(relative) = path.strip_prefix(&working_dir) else {
            let why = "it is outside the task's working directory".to_owned();
            matches.obstacles.push(SearchProblem { path, why });
            continue;
        };

        if !(skips_inputs(file) && inputs.has_unchanged(&working_dir, relative)) {
            let blob = format!("{}{}", file.destination.path, as_text(relative.as_os_str()));
            matches.items.push(PlannedUpload { file: path, blob });
        }
    }
    matches
}

/// Makes an obstacle of each link that a pattern has skipped, unless another pattern stores what is
/// behind it. Blocks.
pub(super) fn refuse_skipped_links(matches: &mut [OutputMatches], root: &Path) {
    let covered = covered_paths(matches);
    let lost_link = |found: &OutputMatches| {
        found.skipped.iter().find(|path| !covered.contains(&***path) && path.is_symlink()).cloned()
    };
    let links: Vec<Option<PathBuf>> = matches.iter().map(lost_link).collect();

    for (found, link) in matches.iter_mut().zip(links) {
        let why = "only a link to a file can be stored; remove the link, or replace it by a copy";
        let link = link.map(|path| path.strip_prefix(root).unwrap_or(&path).to_owned());
        found.obstacles.extend(link.map(|path| SearchProblem { path, why: why.to_owned() }));
    }
}

/// The files that are stored, and the folders above them.
fn covered_paths(matches: &[OutputMatches]) -> BTreeSet<&Path> {
    let stored = matches.iter().flat_map(|found| &found.items);
    stored.flat_map(|item| item.file.ancestors()).collect()
}

/// The header that keeps the permission bits of a result of `--store`, if they are unusual.
pub(super) fn mode_header(rules: &StoreRules, file: &File) -> Option<(String, String)> {
    if *rules == StoreRules::Batch {
        return None;
    }

    let mode = file.metadata().ok()?.permissions().mode() & 0o777;
    (mode != USUAL_MODE).then(|| result_stamp::mode_header(mode))
}

fn is_unchanged_input(inputs: &InputRecord, working_dir: &Path, path: &Path) -> bool {
    path.strip_prefix(working_dir).is_ok_and(|relative| inputs.has_unchanged(working_dir, relative))
}

/// The pattern for the hidden files and folders that `FOLDER/**` stores too. A bare `**` leaves out
/// those of the working directory itself, where programs keep their caches. It takes none at all
/// outside a stored job, whose folder may be the user's own.
fn hidden_pattern(pattern: &str, is_stored_job: bool) -> Option<String> {
    let pattern = pattern.trim_start_matches("./");
    if ["**", "**/*"].contains(&pattern) {
        return is_stored_job.then(|| "*/**/.*".to_owned());
    }

    let folder = pattern.strip_suffix("/**").or_else(|| pattern.strip_suffix("/**/*"))?;
    Some(format!("{folder}/**/.*"))
}

/// Finds the links that are not followed, the empty folders in a stored folder, and the new folders
/// that a wildcard for files matches.
fn find_skipped(
    file: &OutputFile,
    context: &UploadContext,
    scope: SearchScope,
    inputs: &InputRecord,
) -> Vec<PathBuf> {
    let working_dir = context.pattern_root();
    let text = expand(&file.pattern, |name| context.environment.get(name).map(String::as_str));
    let enters_folders = matches!(scope, SearchScope::Folders) || text.contains("**");

    let is_skipped = |path: &Path| {
        if path.is_symlink() {
            return !path.is_file();
        }

        let Ok(mut entries) = path.read_dir() else { return false };
        let is_empty = entries.next().is_none();
        if enters_folders {
            return is_empty;
        }
        !is_empty && !is_unchanged_input(inputs, &working_dir, path)
    };
    // The worker may see more than the task did, so it names nothing outside the task's folder.
    let real_dir = working_dir.canonicalize().unwrap_or_else(|_| working_dir.clone());
    let is_inside = |folder: &Path| folder.canonicalize().is_ok_and(|it| it.starts_with(&real_dir));

    let found = scope.parse(&text, &working_dir).find(&is_skipped).matches;
    let paths = found.into_iter().map(|found| found.path);
    paths.filter(|path| is_skipped(path) && path.parent().is_some_and(is_inside)).collect()
}

/// Returns the header that stamps the results of a stored job's task, and leaves each file in only
/// one of the `matches`. Fails if a result may be missing: the stamps would then count too few
/// files, and pass for complete.
pub(super) fn stamp(
    task: &TaskStamp,
    extras: StampExtras,
    files: &[&OutputFile],
    matches: &mut [OutputMatches],
) -> Result<(String, String), FailureInfo> {
    let mut blobs = BTreeSet::new();
    for (file, found) in files.iter().zip(&mut *matches) {
        let reason = match found.obstacles.first() {
            Some(SearchProblem { path, why }) => format!("`{}`: {why}", shortened(path)),
            None if found.items.is_empty() => {
                format!("the command made no file that matches --store `{}`", file.pattern)
            }
            None => {
                found.items.retain(|item| blobs.insert(item.blob.clone()));
                continue;
            }
        };

        return Err(nothing_stored(file, &reason));
    }

    // Another pattern may store what one has skipped.
    let covered = covered_paths(matches);
    let skipped = matches.iter().flat_map(|found| &found.skipped).map(PathBuf::as_path);
    let skipped = BTreeSet::from_iter(skipped).difference(&covered).count() as u64;
    let extras = StampExtras { skipped, ..extras };

    let run = Digest(rand::random());
    let stamp = ResultStamp { task: task.clone(), run, files: blobs.len() as u64 };
    Ok((format!("x-ms-meta-{STAMP_METADATA}"), format!("{stamp}{extras}")))
}

pub(super) fn nothing_stored(file: &OutputFile, reason: &str) -> FailureInfo {
    let failure = FailureInfo::user("FileUploadMiscError", format!("nothing was stored: {reason}"));
    failure.with("FilePattern", file.pattern.as_str())
}

/// Explains the error if the cluster has kept a task from replacing a blob that is not its own.
pub(super) fn explain_conflict(
    rules: &StoreRules,
    error: &Error,
    blob: &str,
) -> Option<FailureInfo> {
    let is_refused = matches!((rules, error), (StoreRules::Stamped(_), Error::Conflict(_)));
    is_refused.then(|| {
        let message = format!(
            "`{blob}` was not stored, because another task or a user has stored a file of that \
             name; give each result a name of its own, or delete that file"
        );
        FailureInfo::user("FileUploadConflict", message)
    })
}

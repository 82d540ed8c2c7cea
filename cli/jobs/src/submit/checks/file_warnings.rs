//! Finds the mistakes with which a job succeeds, but reads or stores other files than the user
//! means, and paths that were given to the wrong option. Pure.

use crate::submit::{LocalJob, TaskTemplate};
use anyhow::bail;
use lote_api::job_control::submission::Submission;
use lote_api::job_control::submission::warnings::{find_variables, unused_versions};
use lote_client::reporting::hints::explain_url;
use lote_sweeps::shell_line::ShellLine;
use lote_types::parse::file_templates::literal_path;
use lote_types::parse::parallel_placeholders::placeholders;
use lote_types::spec::stored_job::{STORAGE_PREFIX, split_path, without_prefix};
use std::path::Path;

/// Variables that a task gets from its node, with a value that serves as well as the submitter's.
const NODE_VARIABLES: [&str; 6] = ["PATH", "LANG", "PWD", "OLDPWD", "SHLVL", "_"];

/// `code` is the command with its script. `is_set_here` says whether the submitter has a variable.
pub fn check(
    submission: &Submission,
    code: &str,
    is_set_here: impl Fn(&str) -> bool,
) -> Vec<String> {
    let mut warnings = unused_versions(&submission.packages, code);
    warnings.extend(check_shared_folder(submission));
    if submission.stored.is_some() {
        warnings.extend(check_variables(submission, code, is_set_here));
    } else {
        warnings.extend(check_wildcards(&submission.inputs));
    }
    warnings
}

/// Refuses file options that cannot work, and returns warnings about doubtful ones. `exists` says
/// whether the submitter has a file.
pub(in crate::submit) fn check_options(
    job: &LocalJob,
    exists: impl Fn(&Path) -> bool,
) -> anyhow::Result<Vec<String>> {
    let LocalJob { files, inputs, place, tasks: TaskTemplate { lists, .. }, .. } = job;
    let each = if inputs.has_selection() { &[] } else { lists.each.as_slice() };
    let local_paths = [
        ("--file", files.files.as_slice()),
        ("--folder", files.folder.as_slice()),
        ("--each", each),
        ("--table", lists.table.as_slice()),
    ];
    for (option, paths) in local_paths {
        for path in paths.iter().filter(|path| !exists(path)) {
            if let Some(reason) = explain_missing(option, &path.to_string_lossy()) {
                bail!("{option}: {reason}");
            }
        }
    }

    let mut warnings = Vec::new();
    for input in inputs.stored() {
        if let Some(reason) = explain_url(without_prefix(input)) {
            bail!("--input: {reason}");
        }
        // An uploaded folder often has the name of its container.
        if exists(Path::new(input)) && !may_be_stored(input) {
            warnings.push(format!(
                "--input `{input}` names a stored file; for the file on this machine, write \
                 `./{input}`"
            ));
        }
    }
    if place.is_shared() && inputs.has_named() {
        warnings.push(
            "--input puts its files into $AZ_BATCH_TASK_WORKING_DIR, not into the folder in which \
             the task runs"
                .to_owned(),
        );
    }
    Ok(warnings)
}

/// What the user may have meant by a local path that does not exist.
fn explain_missing(option: &str, path: &str) -> Option<String> {
    let is_stored = path.starts_with(STORAGE_PREFIX);
    explain_url(without_prefix(path)).or_else(|| match option {
        "--file" | "--folder" if is_stored => {
            Some(format!("`{path}` is not on this machine; give tasks stored files with --input"))
        }
        "--table" if is_stored => {
            Some(format!("`{path}` is not on this machine; download it with `lote storage cp`"))
        }
        "--each" if may_be_stored(path) => Some(format!(
            "could not read {path}, because there is no such local file; for a task for each \
             stored file, write `{STORAGE_PREFIX}{path}`"
        )),
        _ => None,
    })
}

/// Whether the path begins with what could be a container's name.
fn may_be_stored(path: &str) -> bool {
    let (container, _) = split_path(path);
    container.len() >= 3
        && container.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
}

fn check_shared_folder(submission: &Submission) -> Option<String> {
    if submission.process.folder.is_none() || submission.tasks.count() < 2 {
        return None;
    }

    let matches_others = |pattern: &&String| {
        placeholders(pattern).next().is_none() && literal_path(pattern).is_none()
    };
    let pattern = submission.store.as_ref()?.patterns.iter().find(matches_others)?;
    Some(format!(
        "the tasks share a folder, so --store `{pattern}` may store the files of other tasks too; \
         put `{{}}` into the pattern"
    ))
}

fn check_wildcards(inputs: &[String]) -> Option<String> {
    let input =
        inputs.iter().find(|input| input.strip_suffix('*').unwrap_or(input).contains('*'))?;
    Some(format!(
        "`*` is a wildcard only at the end of --input `{input}`; name a folder that ends in `/` to \
         get all its files"
    ))
}

/// Whether a variable that `code` reads gets its value neither from a node nor from that code.
pub fn is_from_submitter(name: &str, code: &str) -> bool {
    let is_from_node = NODE_VARIABLES.contains(&name)
        || ["AZ_BATCH_", "LOTE_", "SLURM_"].iter().any(|prefix| name.starts_with(prefix));
    let is_assigned = || code.contains(name) && ShellLine::parse(code).sets_variable(name);
    !is_from_node && !is_assigned()
}

/// Outside a personal queue, a stored job does not inherit the submitter's variables.
fn check_variables(
    submission: &Submission,
    code: &str,
    is_set_here: impl Fn(&str) -> bool,
) -> Option<String> {
    let is_lacking = |name: &&str| {
        let is_passed = submission.environment.iter().any(|setting| setting.name == *name);
        is_set_here(name) && is_from_submitter(name, code) && !is_passed
    };

    let name = find_variables(code).into_iter().find(is_lacking)?;
    Some(format!(
        "the command uses `${name}`, but this stored job does not inherit your variables; pass it \
         with --env {name}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn warnings(fields: Value, code: &str) -> String {
        let submission = serde_json::from_value(fields).unwrap();
        check(&submission, code, |name| ["HOME", "PATH", "SEED"].contains(&name)).join("\n")
    }

    #[test]
    fn a_pinned_version_needs_its_own_variable() {
        let pinned = || json!({ "packages": [{ "application": "thumb", "version": "1.0" }] });
        let plain = warnings(pinned(), "${AZ_BATCH_APP_PACKAGE_thumb}/run");
        assert!(plain.ends_with("write `$AZ_BATCH_APP_PACKAGE_thumb_1_0`"), "{plain}");
        assert_eq!(warnings(pinned(), "$AZ_BATCH_APP_PACKAGE_thumb_1_0/run"), "");
    }

    #[test]
    fn tasks_in_one_folder_need_their_own_patterns() {
        let entry = json!({ "command": [], "name": "" });
        let array = |folder: Option<&str>, pattern: &str| {
            let submission = json!({
                "process": { "folder": folder },
                "tasks": { "list": { "first": 1, "entries": [entry, entry] } },
                "store": { "url": "", "patterns": [pattern] },
            });
            warnings(submission, "")
        };
        assert!(array(Some("/work"), "*.out").contains("share a folder"));
        assert_eq!(array(Some("/work"), "{}-*.out") + &array(None, "*.out"), "");
    }

    #[test]
    fn a_stored_job_lacks_the_submitters_variables() {
        let stored = || json!({ "stored": {} });
        assert!(warnings(stored(), "fit --seed \"$SEED\"").ends_with("--env SEED"));
        assert!(warnings(stored(), "fit SEED=$SEED").ends_with("--env SEED"));
        assert_eq!(warnings(stored(), "SEED=1; echo $SEED $PATH $1 $NF"), "");
        assert_eq!(warnings(json!({}), "echo $SEED"), "");
    }
}

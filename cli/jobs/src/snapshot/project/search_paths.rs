//! Warns if tasks would find other code than the user's own shell does, or code whose changes a
//! resume would miss. Passing or sending more unasked would change working jobs. Blocking.

use super::ProjectListing;
use crate::snapshot::python_environments::{normalize, read_text};
use crate::snapshot::take_snapshot::SnapshotListing;
use lote_types::model::EnvironmentSetting;
use lote_types::parse::shell;
use lote_types::spec::folder_snapshot::is_sendable_folder;
use std::path::{Path, PathBuf};

const VARIABLES: [&str; 4] = ["PYTHONPATH", "LD_LIBRARY_PATH", "R_LIBS", "PERL5LIB"];
const PYTHON_PROJECT_FILE: &str = "pyproject.toml";
const WORKSPACE_TABLE: &str = "[tool.uv.workspace]";

/// `passed` are the variables of the tasks, and `own_value` looks up one of the user's.
pub(super) fn warnings(
    project: &ProjectListing,
    passed: &[EnvironmentSetting],
    own_value: impl Fn(&str) -> Option<String>,
) -> Vec<String> {
    let is_sent = |entry: &Path| {
        project.shows(entry) || entry.canonicalize().is_ok_and(|real| project.has(&real))
    };

    let mut warnings = Vec::new();
    for name in VARIABLES {
        if let Some(setting) = passed.iter().find(|setting| setting.name == name) {
            let unsent = entries(&setting.value).filter(|entry| !is_sent(entry));
            let folders: Vec<PathBuf> = unsent.filter_map(users_folder).collect();
            if !folders.is_empty() {
                warnings.push(format!(
                    "{name} names code that Lote neither sends nor compares; add `{}`",
                    with_options(&folders)
                ));
            }
        } else if own_value(name).is_some_and(|value| entries(&value).any(is_sent)) {
            warnings.push(format!(
                "your {name} points into the project, but tasks do not get it, and may run other \
                 code; add `--env {name}`"
            ));
        }
    }
    warnings
}

fn entries(value: &str) -> impl Iterator<Item = &Path> {
    value.split(':').filter(|entry| !entry.is_empty()).map(Path::new)
}

/// The folder to send for an entry; `None` if the entry is missing or belongs to the system.
fn users_folder(entry: &Path) -> Option<PathBuf> {
    let path = normalize(entry);
    let folder = if path.is_file() { path.parent()? } else { &path };
    (folder.is_dir() && is_sendable_folder(folder)).then(|| folder.to_owned())
}

/// Warns if the project is a member of a uv workspace, whose root has the lock file, the virtualenv
/// and the other members.
pub(super) fn workspace_warning(listing: &SnapshotListing) -> Option<String> {
    let has_project_file = |folder: &&Path| folder.join(PYTHON_PROJECT_FILE).is_file();
    let is_workspace = |folder: &&Path| {
        let settings = read_text(&folder.join(PYTHON_PROJECT_FILE));
        settings.lines().any(|line| line.trim_start().starts_with(WORKSPACE_TABLE))
    };

    // As in uv, the search ends at the first project above the member.
    let projects = listing.folder().ancestors().filter(has_project_file);
    let root = projects.take(2).find(is_workspace)?;
    (!listing.has(root) && is_sendable_folder(root)).then(|| {
        format!(
            "the project is part of a uv workspace, whose root Lote neither sends nor compares; \
             add `{}`",
            with_options(&[root.to_owned()])
        )
    })
}

fn with_options(folders: &[PathBuf]) -> String {
    let options =
        folders.iter().flat_map(|folder| ["--with".to_owned(), folder.display().to_string()]);
    shell::quote_on_one_line(&Vec::from_iter(options))
}

//! Which folders may be sent with a job.

use super::{display_path, home_dir};
use anyhow::{Context, ensure};
use lote_client::identity::withhold_credentials;
use lote_shared::snapshots::PRIVATE_NAMES;
use lote_types::spec::folder_snapshot::is_sendable_folder;
use std::path::{Path, PathBuf};

/// Refuses a folder that must never be sent with a job.
pub(crate) fn check_sendable(folder: &Path) -> anyhow::Result<()> {
    let canonical = folder.canonicalize().with_context(|| display_path(folder))?;
    let name = display_path(folder);
    ensure!(canonical.is_dir(), "{name} is not a folder; specify the folder that contains it");

    let holds_home = home_dir()
        .and_then(|home| home.canonicalize().ok())
        .is_some_and(|home| home.starts_with(&canonical));
    ensure!(!holds_home, "{name} contains your whole home folder; change to a project's folder");

    ensure!(
        is_sendable_folder(folder) && is_sendable_folder(&canonical),
        "{name} is a system folder; change to a project's folder"
    );
    ensure!(
        !PRIVATE_NAMES.iter().any(|private| canonical.ends_with(private)),
        "{name} may contain secret keys; change to a project's folder"
    );
    ensure!(folder.to_str().is_some(), "the name of {name} is not valid UTF-8; rename it");

    withhold_credentials::refuse_key_folder(folder, "change to a project's folder")
}

/// Says how tasks can read these paths outside `project`. Names `--with` only for a folder that it
/// accepts.
pub fn advice_for_outside_paths<'a>(
    project: &Path,
    paths: impl IntoIterator<Item = &'a PathBuf>,
) -> String {
    let mut folders =
        paths.into_iter().filter_map(|path| path.ancestors().find(|folder| folder.is_dir()));
    match folders.find(|folder| !project.starts_with(folder) && check_sendable(folder).is_ok()) {
        Some(folder) => {
            format!(
                "`--with {0}` or LOTE_WITH={0} sends a copy of that folder for the job to read",
                display_path(folder)
            )
        }
        None => format!("move the input files into {}", display_path(project)),
    }
}

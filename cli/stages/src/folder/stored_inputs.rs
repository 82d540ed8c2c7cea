//! Checks the results of a folder's stages before a stored job takes them as local inputs.

use super::paths::FilePath;
use super::workspace::{self, Workspace};
use super::{jobs, stops};
use anyhow::anyhow;
use std::collections::BTreeSet;
use std::path::Path;

/// `files` are relative to the current folder. `as_is` names the stages that are not checked.
pub(crate) async fn check(
    files: impl Iterator<Item = &String>,
    as_is: &[String],
) -> anyhow::Result<()> {
    if workspace::find_root() != Some(std::env::current_dir()?) {
        return Ok(());
    }

    let mut workspace = Workspace::open()?;
    jobs::settle_ended_jobs(&mut workspace).await?;
    let real_paths = files.filter_map(|file| Path::new(file).canonicalize().ok());
    let inputs: BTreeSet<FilePath> = real_paths.map(|it| workspace.to_record_path(&it)).collect();

    jobs::check_running_stages(&workspace, |path| inputs.contains(path))
        .and_then(|()| Ok(stops::check_inputs(&workspace.pipeline(), &inputs, as_is)?))
        .map_err(|reason| anyhow!("nothing was submitted, because {reason:#}"))
}

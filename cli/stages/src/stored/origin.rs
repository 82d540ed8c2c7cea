//! The machine and the folder to which the name of a stage belongs.

use anyhow::Context;
use lote_api::stored_jobs::local_facts::StageOrigin;
use lote_shared::machine_id;
use std::path::Path;

pub(crate) fn current_origin() -> anyhow::Result<StageOrigin> {
    let folder = std::env::current_dir().context("could not find the current folder")?;
    Ok(StageOrigin { machine: machine_id::name(), folder: folder.to_string_lossy().into_owned() })
}

/// A folder that cannot be looked at may still exist.
pub(super) fn is_gone(place: &StageOrigin) -> bool {
    place.machine == machine_id::name()
        && Path::new(&place.folder).try_exists().is_ok_and(|exists| !exists)
}

//! The variables that no stage of a folder compares, whether it is stored or not. `lote make
//! --ignore '$NAME'` without a stage adds to them. Blocking.

use super::workspace::{self, Workspace};
use anyhow::Context;
use lote_files::snapshot::project::short_path;
use lote_shared::atomic_file::{self, OWNER_ONLY};
use lote_terminal::note;
use lote_terminal::output::one_line;
use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::process::ExitCode;

/// It has one name in each line, and users may edit it.
const FILE: &str = ".lote-make/ignored-variables";

/// Those of the pipeline to which the current folder belongs.
pub(crate) fn load() -> anyhow::Result<BTreeSet<String>> {
    workspace::find_root().map_or(Ok(BTreeSet::new()), |root| read(&root.join(FILE)))
}

pub(crate) fn add(names: BTreeSet<String>, is_dry_run: bool) -> anyhow::Result<ExitCode> {
    let mut all = load()?;
    all.extend(names);
    if is_dry_run {
        note!("the stages of this folder would ignore {}", describe(&all));
        return Ok(ExitCode::SUCCESS);
    }

    let root = workspace::find_root().map_or_else(|| Workspace::create().map(|it| it.root), Ok)?;
    let path = root.join(FILE);
    let text: String = all.iter().flat_map(|name| [name.as_str(), "\n"]).collect();
    atomic_file::replace(&path, text.as_bytes(), OWNER_ONLY)
        .with_context(|| format!("could not save {}", path.display()))?;

    note!(
        "the stages of this folder ignore {}; to compare a variable again, delete its line in {}",
        describe(&all),
        short_path(&path)
    );
    Ok(ExitCode::SUCCESS)
}

fn read(path: &Path) -> anyhow::Result<BTreeSet<String>> {
    let text = match fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        text => text.with_context(|| format!("could not read {}", path.display()))?,
    };
    Ok(text.split_whitespace().map(str::to_owned).collect())
}

fn describe(names: &BTreeSet<String>) -> String {
    one_line(&Vec::from_iter(names.iter().map(String::as_str)).join(", "))
}

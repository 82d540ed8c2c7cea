//! Builds the last release from its commit, so that a plain clone can run the upgrade tests.

use super::{commits, compat_dir, has_commit};
use crate::steps::Steps;
use crate::workspace::{self, cargo, root, target};
use anyhow::{Context, Result, ensure};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Returns the value of `LOTE_COMPAT` for the tests.
pub fn find_or_build(steps: &mut Steps) -> Result<PathBuf> {
    let last = commits().next_back().context("there is no release")?;
    let mut folder = compat_dir();

    if !packed_binary(&folder, last).exists() && has_commit(last) {
        folder = target().join("compat");
        let packed = packed_binary(&folder, last);
        let is_built =
            packed.exists() || steps.run(&format!("build of {last}"), || build(last, &packed));
        ensure!(is_built, "the upgrade tests need the binary of {last}");
    }

    Ok(folder)
}

fn packed_binary(folder: &Path, commit: &str) -> PathBuf {
    folder.join(commit).join("lote.xz")
}

fn build(commit: &str, packed: &Path) -> Result<()> {
    let source = packed.with_file_name("source");
    let remove_source = || Ok(fs_err::remove_dir_all(&source)?);
    if source.exists() {
        remove_source()?;
    }

    // In a clone, unlike in an archive, the binary gets the name of its commit.
    let clone = ["clone", "--quiet", "--shared", "--no-checkout"];
    workspace::run(Command::new("git").args(clone).arg(root()).arg(&source))?;
    workspace::run(Command::new("git").current_dir(&source).args(["checkout", "--quiet", commit]))?;

    let build =
        ["build", "--quiet", "--locked", "--release", "--package=lote", "--target-dir=target"];
    workspace::run(cargo().current_dir(&source).args(build))?;

    // Cargo's output is a hard link, which xz accepts only with `--force`.
    let binary = source.join("target/release/lote");
    workspace::run(Command::new("xz").args(["--fast", "--force"]).arg(&binary))?;
    fs_err::rename(binary.with_extension("xz"), packed)?;
    remove_source()
}

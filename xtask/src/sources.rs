//! Reads the text files of the repository.

use crate::workspace::root;
use anyhow::{Context, Result, bail};
use std::fs;
use std::process::Command;

/// One file of the tree.
#[derive(Debug)]
pub struct SourceFile {
    /// Relative to the repository root, with `/` as the separator.
    pub path: String,
    pub text: String,
}

/// Every text file that git tracks or would add.
pub fn read_all() -> Result<Vec<SourceFile>> {
    let output = Command::new("git")
        .current_dir(root())
        .args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"])
        .output()
        .context("could not start git")?;
    if !output.status.success() {
        bail!("git ls-files: {}", String::from_utf8_lossy(&output.stderr).trim());
    }

    let mut files = Vec::new();
    for path in output.stdout.split(|byte| *byte == 0).filter(|path| !path.is_empty()) {
        let path = String::from_utf8_lossy(path).into_owned();
        // Skip files that cannot be read as text: images, and files that were just deleted.
        if let Ok(text) = fs::read_to_string(root().join(&path)) {
            files.push(SourceFile { path, text });
        }
    }
    Ok(files)
}

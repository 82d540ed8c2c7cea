//! The three steps of a folder's round trip: the command fills the folder, a task changes its
//! snapshot, and the command looks at the result.

use anyhow::{Context, ensure};
use std::fs;
use std::path::Path;

const CONTENT: &str = "lote doctor\n";
const OLD_FOLDER: &str = "lote-doctor-old";
const NEW_FOLDER: &str = "lote-doctor-new";
const MOVED_FILE: &str = "moved";
const DELETED_FILE: &str = "lote-doctor-deleted";
const CREATED_FILE: &str = "lote-doctor-created";

pub fn fill(folder: &Path) -> anyhow::Result<()> {
    fs::create_dir(folder.join(OLD_FOLDER))?;
    fs::write(folder.join(OLD_FOLDER).join(MOVED_FILE), CONTENT)?;
    Ok(fs::write(folder.join(DELETED_FILE), CONTENT)?)
}

pub fn change() -> anyhow::Result<()> {
    // `mv` copies a folder where the mount cannot rename it, as under a worker that is not root.
    let moved = std::process::Command::new("mv")
        .args([OLD_FOLDER, NEW_FOLDER])
        .output()
        .context("could not run `mv`")?;
    ensure!(
        moved.status.success(),
        "renaming a folder: {}",
        String::from_utf8_lossy(&moved.stderr).trim()
    );

    fs::remove_file(DELETED_FILE).context("could not delete a file")?;
    fs::write(CREATED_FILE, CONTENT).context("could not create a file")
}

pub fn verify(folder: &Path) -> anyhow::Result<()> {
    let has_content =
        |path: &Path| fs::read(folder.join(path)).is_ok_and(|bytes| bytes == CONTENT.as_bytes());
    ensure!(has_content(Path::new(CREATED_FILE)), "a new file was not copied back");
    ensure!(
        has_content(&Path::new(NEW_FOLDER).join(MOVED_FILE)),
        "a renamed folder was not copied back"
    );
    ensure!(
        !folder.join(OLD_FOLDER).try_exists()?,
        "a renamed folder still exists under its old name"
    );
    ensure!(!folder.join(DELETED_FILE).try_exists()?, "a file that the task deleted still exists");
    Ok(())
}

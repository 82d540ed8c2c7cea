//! Unpacks the archive of `--folder` into a task's working directory, before the directory is
//! handed to the task's user. Blocking.

use super::fetch::local_failure;
use lote_shared::folders::archive;
use lote_shared::folders::index::{Content, as_path, invalid};
use lote_types::model::FailureInfo;
use lote_types::spec::process::TREE_FILE;
use std::fs::{self, File};
use std::io;
use std::path::Path;

pub fn tree(working: &Path) -> Result<(), FailureInfo> {
    unpack(working).map_err(|error| {
        local_failure(
            &error,
            "ResourceFileWriteFailed",
            format!("the files of --folder cannot be unpacked: {error}"),
        )
    })
}

fn unpack(working: &Path) -> io::Result<()> {
    let mut tree = match File::open(working.join(TREE_FILE)) {
        // Nothing to unpack: the archive is missing if a retry has replaced all of its files.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        opened => opened?,
    };
    fs::remove_file(working.join(TREE_FILE))?;

    let (index, _) = archive::open(&mut tree)?;
    for item @ (entry, _) in index.with_offsets() {
        let path = working.join(as_path(&entry.path));
        match entry.content {
            Some(Content::Folder) => fs::create_dir_all(path)?,
            Some(Content::File { .. }) if path.exists() => {}
            Some(Content::File { .. }) => {
                let mut file = File::create_new(path)?;
                archive::extract(&mut tree, item, &mut file)?;
                entry.stamp(&file)?;
            }
            _ => return Err(invalid("the tree may have only files and folders")),
        }
    }
    Ok(())
}

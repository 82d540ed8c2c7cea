//! Unpacks the archive of `--folder` into a task's working directory, before the directory is
//! handed to the task's user. Blocking.

use super::fetch::local_failure;
use crate::disk::layout::TaskLayout;
use crate::snapshots::copied_up;
use lote_shared::snapshots::archive;
use lote_shared::snapshots::index::{EntryContent, as_path, invalid};
use lote_types::model::FailureInfo;
use lote_types::spec::process::TREE_FILE;
use std::fs::{self, File};
use std::io;

pub fn unpack_archive(task: &TaskLayout) -> Result<(), FailureInfo> {
    extract(task).map_err(|error| {
        local_failure(
            &error,
            "ResourceFileWriteFailed",
            format!("the files sent with --folder cannot be unpacked: {error}"),
        )
    })
}

fn extract(task: &TaskLayout) -> io::Result<()> {
    let working_dir = task.working();
    let mut archive_file = match File::open(working_dir.join(TREE_FILE)) {
        // An older client leaves the archive out if a retry has replaced all of its files.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        opened => opened?,
    };

    let (index, _) = archive::open(&mut archive_file)?;
    for item @ (entry, _) in index.with_offsets() {
        let path = working_dir.join(as_path(&entry.path));
        match entry.content {
            Some(EntryContent::Folder) => fs::create_dir_all(path)?,
            Some(EntryContent::File { .. }) if path.exists() => {}
            Some(EntryContent::File { .. }) => {
                let mut file = File::create_new(path)?;
                archive::extract(&mut archive_file, item, &mut file)?;
                entry.stamp(&file)?;
            }
            _ => return Err(invalid("the folder may contain only regular files and folders")),
        }
    }

    // The archive keeps the files from other users until the list does.
    let files = index.entries.iter().filter(|entry| !entry.is_folder());
    copied_up::list_unpacked(task, files.map(|entry| entry.path.as_slice()))?;
    fs::remove_file(working_dir.join(TREE_FILE))
}

//! Writes a file in folders that jobs write to. A folder's mode would not show a read-only mount, a
//! full disk or a quota.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// Returns the result for each folder, in their order.
pub fn probe(folders: &[PathBuf]) -> Vec<Result<(), String>> {
    folders.iter().map(|folder| write_file_in(folder).map_err(|error| error.to_string())).collect()
}

fn write_file_in(folder: &Path) -> io::Result<()> {
    let path = folder.join(format!(".lote-doctor-{}", uuid::Uuid::new_v4().simple()));
    let mut file = File::create_new(&path)?;

    // NFS reports a quota only when the data reaches the server.
    let written = file.write_all(b"lote doctor\n").and_then(|()| file.sync_data());
    drop(file);
    written.and(fs::remove_file(&path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_folder_gets_its_own_result() {
        let results = probe(&[std::env::temp_dir(), "/proc".into()]);
        assert!(matches!(results[..], [Ok(()), Err(_)]), "{results:?}");
    }
}

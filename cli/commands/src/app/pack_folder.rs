//! Packs a folder as the zip file of an application package.

use crate::storage::local_folder::LocalFolder;
use anyhow::{Context, ensure};
use lote_client::text_encoding::has_crlf_shebang;
use lote_terminal::note;
use std::fs::File;
use std::io::{self, BufWriter, Seek, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use tempfile::NamedTempFile;
use zip::write::{SimpleFileOptions, ZipWriter};

/// Larger files get 64-bit sizes. This is well below the format's limit of 4 GiB, because
/// compression can enlarge a file.
const SMALL_FILE_BYTES_MAX: u64 = 2 * 1024 * 1024 * 1024;

/// Packs the files that `lote storage cp` would upload. That leaves out the keys of clusters, which
/// matters because every user may read an operator's package.
pub(super) fn pack(folder: &Path) -> anyhow::Result<NamedTempFile> {
    let files = LocalFolder::read(folder)?.files;
    ensure!(!files.is_empty(), "the folder {} has no files for a package", folder.display());

    if let Some(link) = files.values().find_map(|path| link_on_path(folder, path)) {
        note!(
            "symbolic links such as {} become copies in the package; to keep them, upload a zip \
             file from `zip -ry`",
            link.display()
        );
    }
    if let Some(script) = files.values().find(|path| has_crlf_shebang(path)) {
        note!(
            "{} has Windows line endings, so tasks cannot start it as a program; convert the \
             package's scripts with `dos2unix`, and upload it again",
            script.display()
        );
    }

    let archive = NamedTempFile::new().context("could not create a temporary zip file")?;
    let mut zip = ZipWriter::new(BufWriter::new(archive.reopen()?));
    for (name, path) in &files {
        add_file(&mut zip, name, path).with_context(|| {
            format!("could not pack {} into {}", path.display(), archive.path().display())
        })?;
    }

    zip.finish()?.flush()?;
    Ok(archive)
}

/// A symbolic link below `folder` through which `path` leads.
fn link_on_path<'a>(folder: &Path, path: &'a Path) -> Option<&'a Path> {
    path.ancestors().take_while(|part| *part != folder).find(|part| part.is_symlink())
}

fn add_file(zip: &mut ZipWriter<impl Write + Seek>, name: &str, path: &Path) -> anyhow::Result<()> {
    let mut file = File::open(path)?;
    let metadata = file.metadata()?;
    let modified = u32::try_from(metadata.mtime().max(0)).unwrap_or(u32::MAX);
    let options = SimpleFileOptions::default()
        .unix_permissions(metadata.permissions().mode() & 0o755)
        .large_file(metadata.len() > SMALL_FILE_BYTES_MAX)
        .with_extended_timestamp(Some(modified), None, None)?;

    zip.start_file(name, options)?;
    io::copy(&mut file, zip)?;
    Ok(())
}

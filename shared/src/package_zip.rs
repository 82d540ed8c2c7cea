//! Checks and unpacks the zip of an application package. Commands refuse an upload by the rules
//! that nodes apply.

use crate::file_names::safe_relative_path;
use std::borrow::Cow;
use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, symlink};
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use zip::read::ZipFile;
use zip::{CompressionMethod, ExtraField, HasZipMetadata, System, ZipArchive};

/// The maximum number of entries in a package.
const ENTRIES_MAX: usize = 500_000;
/// The same, with the directories that have no entry of their own.
const PATHS_MAX: usize = 3 * ENTRIES_MAX;
/// The kernel's limit for a path.
const PATH_BYTES_MAX: usize = 4_096;
/// The maximum length of a symlink's target.
const LINK_MAX: u64 = 4_096;
/// The directories outside a package that its symlinks may point to.
const PROGRAM_DIRECTORIES: [&str; 3] = ["/bin/", "/usr/bin/", "/usr/local/bin/"];
/// The mode of files that have no mode in the zip; executable, so that programs run.
const DEFAULT_FILE_MODE: u32 = 0o755;
/// 2 January 1980, by when that year had begun in every time zone. Python refuses to zip an older
/// file, and reproducible builds such as Nix's make them.
const MODIFIED_SECONDS_MIN: u32 = 315_619_200;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("there is no zip archive in the file, or it is damaged: {0}")]
    Zip(#[from] zip::result::ZipError),
    #[error("entry `{0}` is damaged: {1}")]
    Damaged(String, io::Error),
    #[error("entry `{0}` would not be inside the package's directory after unpacking")]
    Outside(String),
    #[error(
        "`{0}` is a link to `{1}`, which may not exist on the nodes; links may point only to \
         files in the package and to programs in /usr/bin"
    )]
    Link(String, String),
    #[error("entry `{0}` needs a password; create the zip without encryption")]
    Password(String),
    #[error("entry `{0}` has the same name as another entry")]
    Twice(String),
    #[error("entry `{0}` is compressed with {1}; only deflate is supported")]
    Method(String, String),
    #[error("the zip archive has more than {ENTRIES_MAX} entries")]
    TooMany,
}

/// Whether nodes will be able to unpack this zip. Reads every file, to find damaged ones.
pub fn check(zip: &Path) -> Result<(), Error> {
    check_content(File::open(zip)?)
}

/// Like [`check`], for a zip that is no local file.
pub fn check_content(zip: impl Read + Seek) -> Result<(), Error> {
    read(zip, None)
}

/// Fails if the disk of a new file has no room for so many bytes.
type CheckDiskSpace = fn(&File, u64) -> io::Result<()>;

/// Unpacks the zip into an empty directory.
pub fn unpack(
    zip: &Path,
    destination: &Path,
    check_disk_space: CheckDiskSpace,
) -> Result<(), Error> {
    read(File::open(zip)?, Some((destination, check_disk_space)))
}

/// Validates a package's entries, and unpacks them if `destination` is given.
fn read(zip: impl Read + Seek, destination: Option<(&Path, CheckDiskSpace)>) -> Result<(), Error> {
    let mut archive = ZipArchive::new(io::BufReader::new(zip))?;
    if archive.len() > ENTRIES_MAX {
        return Err(Error::TooMany);
    }

    let mut paths = PackagePaths::default();
    // Create symlinks last, so that no file is written through a symlink.
    let mut links = Vec::new();
    for index in 0..archive.len() {
        let entry = archive.by_index_raw(index)?;
        let name = || entry.name().map_or_else(|_| format!("{index}"), Cow::into_owned);
        let (path, is_directory) = entry_path(&entry)?;
        if !paths.claim(&path, is_directory) {
            return Err(Error::Twice(name()));
        }
        if paths.0.len() > PATHS_MAX {
            return Err(Error::TooMany);
        }

        if entry.encrypted() {
            return Err(Error::Password(name()));
        }
        let method = entry.compression();
        if !matches!(method, CompressionMethod::Stored | CompressionMethod::Deflated) {
            return Err(Error::Method(name(), method.to_string()));
        }

        let is_link = entry.is_symlink();
        drop(entry);
        if is_link && !is_directory {
            let link_to = link_target(&mut archive.by_index(index)?)?;
            if !stays_inside(&path, &link_to) && !is_program(&link_to) {
                return Err(Error::Link(path.display().to_string(), link_to));
            }
            links.push((path, link_to));
        } else if let Some((destination, check_disk_space)) = destination {
            let target = destination.join(&path);
            if is_directory {
                fs::create_dir_all(&target)?
            } else {
                write_file(&mut archive.by_index(index)?, &target, check_disk_space)?
            }
        } else if !is_directory {
            copy_content(&mut archive.by_index(index)?, &mut io::sink())
                .map_err(|error| Error::Damaged(path.display().to_string(), error))?;
        }
    }

    let Some((destination, _)) = destination else { return Ok(()) };
    // A symlink must not be created through another symlink either.
    for (path, _) in &links {
        fs::create_dir_all(destination.join(path).parent().unwrap_or(destination))?;
    }
    for (path, link_to) in links {
        symlink(link_to, destination.join(&path))?;
    }
    Ok(())
}

/// The paths in a package; the value is true for a directory. The keys are hashes, because the
/// ancestors of one deep path would take megabytes.
#[derive(Debug, Default)]
struct PackagePaths(HashMap<blake3::Hash, bool>);

impl PackagePaths {
    /// Claims a path. Returns whether it was free and all its ancestors are directories.
    fn claim(&mut self, path: &Path, is_directory: bool) -> bool {
        let key = |path: &Path| blake3::hash(path.as_os_str().as_encoded_bytes());
        for ancestor in path.ancestors().skip(1).map(key) {
            match self.0.get(&ancestor) {
                Some(true) => break,
                Some(false) => return false,
                None => {
                    self.0.insert(ancestor, true);
                }
            }
        }

        match self.0.get(&key(path)) {
            Some(known) => *known && is_directory,
            None => self.0.insert(key(path), is_directory).is_none(),
        }
    }
}

/// Returns a zip entry's path in the package, and whether the entry is a directory.
fn entry_path<R: Read>(entry: &ZipFile<'_, R>) -> Result<(PathBuf, bool), Error> {
    let mut name = entry.name()?.into_owned();
    if name.len() >= PATH_BYTES_MAX {
        let start: String = name.chars().take(60).collect();
        let message = format!(
            "the path of entry `{start}…` is too long; it must have fewer than {PATH_BYTES_MAX} \
             bytes"
        );
        return Err(io::Error::new(io::ErrorKind::InvalidFilename, message).into());
    }

    // Old Windows tools use a backslash as the separator; Windows names cannot contain one.
    if entry.get_metadata().system == System::Dos {
        name = name.replace('\\', "/");
    }

    let is_directory = entry.is_dir() || name.ends_with('/');
    safe_relative_path(&name).map(|path| (path, is_directory)).ok_or(Error::Outside(name))
}

/// Decompresses an entry, and verifies its size and its checksum.
fn copy_content<R: Read>(entry: &mut ZipFile<'_, R>, target: &mut impl Write) -> io::Result<()> {
    let declared_size = entry.size();
    let written = io::copy(&mut entry.take(declared_size.saturating_add(1)), target)?;
    if written != declared_size {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "the size of a file in the zip archive differs from the size in its header",
        ));
    }
    Ok(())
}

fn write_file<R: Read>(
    entry: &mut ZipFile<'_, R>,
    target: &Path,
    check_disk_space: CheckDiskSpace,
) -> Result<(), Error> {
    if let Some(parent) = target.parent() {
        fs::create_dir_all(parent)?;
    }

    // Ignore the mode of an entry from Windows, which is never executable.
    let has_unix_mode = entry.get_metadata().system != System::Dos;
    let mode = entry
        .unix_mode()
        .filter(|_| has_unix_mode)
        .map(|mode| mode & 0o777)
        .filter(|mode| *mode != 0);
    let mode = mode.unwrap_or(DEFAULT_FILE_MODE);
    // Give every user of the node the owner's read and execute permissions.
    let mode = mode | (mode & 0o500) >> 3 | (mode & 0o500) >> 6;

    let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(mode).open(target)?;

    check_disk_space(&file, entry.size())?;
    copy_content(entry, &mut file)?;

    file.flush()?;
    if let Some(time) = modification_time(entry) {
        file.set_modified(time)?;
    }
    Ok(file.set_permissions(fs::Permissions::from_mode(mode))?)
}

/// Python discards its compiled files if their sources have other times. An entry's DOS time is of
/// no use for that, because it lacks a time zone.
fn modification_time<R: Read>(entry: &ZipFile<'_, R>) -> Option<SystemTime> {
    let seconds = entry.extra_data_fields().find_map(|field| match field {
        ExtraField::ExtendedTimestamp(times) => times.mod_time(),
        _ => None,
    })?;
    (seconds >= MODIFIED_SECONDS_MIN).then(|| UNIX_EPOCH + Duration::from_secs(seconds.into()))
}

fn link_target<R: Read>(entry: &mut ZipFile<'_, R>) -> Result<String, Error> {
    let mut text = String::new();
    entry.take(LINK_MAX).read_to_string(&mut text)?;
    Ok(text)
}

/// Whether a symlink at `link` with target `target` stays inside the package. `..` may only come
/// first, because a preceding name could be another symlink.
fn stays_inside(link: &Path, target: &str) -> bool {
    let mut depth = link.components().count().saturating_sub(1);
    let mut descends = false;
    for part in Path::new(target).components() {
        match part {
            Component::Normal(_) => descends = true,
            Component::CurDir => {}
            Component::ParentDir if depth > 0 && !descends => depth -= 1,
            Component::ParentDir | Component::RootDir | Component::Prefix(_) => return false,
        }
    }
    !target.is_empty()
}

/// Whether a symlink points to a system program, such as a Python environment's interpreter. These
/// programs are world-readable.
fn is_program(target: &str) -> bool {
    let name = PROGRAM_DIRECTORIES.iter().find_map(|folder| target.strip_prefix(folder));
    name.is_some_and(|name| !name.contains('/') && !["", ".", ".."].contains(&name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_inside_are_told_from_those_that_lead_out() {
        for (place, target, inside) in [
            ("a/b", "c", true),
            ("a/b", "../c", true),
            ("a/b", "../../c", false),
            ("b", "..", false),
            ("b", "/c", false),
            ("a/b", "./../y", true),
            // `x` could be a symlink, so its parent is unknown.
            ("a/b", "x/../y", false),
            ("b", "", false),
        ] {
            assert_eq!(stays_inside(Path::new(place), target), inside, "{place} -> {target}");
        }
    }
}

//! Checks and unpacks the zip of an application package. Commands refuse an upload by the rules
//! that nodes apply.

use crate::file_names::inside;
use std::borrow::Cow;
use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, symlink};
use std::path::{Component, Path, PathBuf};
use zip::read::ZipFile;
use zip::{CompressionMethod, HasZipMetadata, System, ZipArchive};

/// The maximum number of entries in a package.
const ENTRIES_MAX: usize = 500_000;
/// The maximum length of a symlink's target.
const LINK_MAX: u64 = 4_096;
/// The directories outside a package that its symlinks may point to.
const PROGRAMS: [&str; 3] = ["/bin/", "/usr/bin/", "/usr/local/bin/"];
/// The mode of files that have no mode in the zip; executable, so that programs run.
const FILE_MODE: u32 = 0o755;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("it is no zip that can be read: {0}")]
    Zip(#[from] zip::result::ZipError),
    #[error("entry `{0}` would not be inside the package's directory")]
    Outside(String),
    #[error(
        "`{0}` is a link to `{1}`, which nodes need not have; links may lead to what is in the \
         package, and to programs in /usr/bin"
    )]
    Link(String, String),
    #[error("entry `{0}` needs a password; nodes know none")]
    Password(String),
    #[error("entry `{0}` has the name of another one")]
    Twice(String),
    #[error("entry `{0}` is compressed by {1}; nodes know deflate alone")]
    Method(String, String),
    #[error("it has more than {ENTRIES_MAX} entries")]
    TooMany,
}

/// Whether nodes will be able to unpack this zip. File contents are not read, so corruption goes
/// unnoticed.
pub fn check(zip: &Path) -> Result<(), Error> {
    read(zip, None)
}

/// Fails if the disk of a new file has no room for so many bytes.
type CheckRoom = fn(&File, u64) -> io::Result<()>;

/// Unpacks the zip into an empty directory.
pub fn unpack(zip: &Path, into: &Path, check_room: CheckRoom) -> Result<(), Error> {
    read(zip, Some((into, check_room)))
}

/// Validates a package's entries, and unpacks them if `into` is given.
fn read(zip: &Path, into: Option<(&Path, CheckRoom)>) -> Result<(), Error> {
    let mut archive = ZipArchive::new(io::BufReader::new(File::open(zip)?))?;
    if archive.len() > ENTRIES_MAX {
        return Err(Error::TooMany);
    }

    let mut names = Names::default();
    // Create symlinks last, so that no file is written through a symlink.
    let mut links = Vec::new();
    for index in 0..archive.len() {
        let entry = archive.by_index_raw(index)?;
        let name = || entry.name().map_or_else(|_| format!("{index}"), Cow::into_owned);
        let (path, is_directory) = place(&entry)?;
        if !names.take(&path, is_directory) {
            return Err(Error::Twice(name()));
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
            let to = link_target(&mut archive.by_index(index)?)?;
            if !stays_inside(&path, &to) && !is_program(&to) {
                return Err(Error::Link(path.display().to_string(), to));
            }
            links.push((path, to));
        } else if let Some((into, check_room)) = into {
            let target = into.join(&path);
            if is_directory {
                fs::create_dir_all(&target)?
            } else {
                write_file(&mut archive.by_index(index)?, &target, check_room)?
            }
        }
    }

    let Some((into, _)) = into else { return Ok(()) };
    // A symlink must not be created through another symlink either.
    for (path, _) in &links {
        fs::create_dir_all(into.join(path).parent().unwrap_or(into))?;
    }
    for (path, to) in links {
        symlink(to, into.join(&path))?;
    }
    Ok(())
}

/// The paths in a package; the value is true for a directory.
#[derive(Debug, Default)]
struct Names(HashMap<PathBuf, bool>);

impl Names {
    /// Claims a path. Returns whether it was free and all its ancestors are directories.
    fn take(&mut self, path: &Path, is_directory: bool) -> bool {
        for above in path.ancestors().skip(1) {
            match self.0.get(above) {
                Some(true) => break,
                Some(false) => return false,
                None => {
                    self.0.insert(above.to_owned(), true);
                }
            }
        }

        match self.0.get(path) {
            Some(known) => *known && is_directory,
            None => self.0.insert(path.to_owned(), is_directory).is_none(),
        }
    }
}

/// Returns a zip entry's path in the package, and whether the entry is a directory.
fn place<R: Read>(entry: &ZipFile<'_, R>) -> Result<(PathBuf, bool), Error> {
    let mut name = entry.name()?.into_owned();
    // Old Windows tools use a backslash as the separator; Windows names cannot contain one.
    if entry.get_metadata().system == System::Dos {
        name = name.replace('\\', "/");
    }

    let is_directory = entry.is_dir() || name.ends_with('/');
    inside(&name).map(|path| (path, is_directory)).ok_or(Error::Outside(name))
}

fn write_file<R: Read>(
    entry: &mut ZipFile<'_, R>,
    target: &Path,
    check_room: CheckRoom,
) -> Result<(), Error> {
    if let Some(parent) = target.parent() {
        fs::create_dir_all(parent)?;
    }

    // Ignore the mode of an entry from Windows, which is never executable.
    let is_known = entry.get_metadata().system != System::Dos;
    let mode =
        entry.unix_mode().filter(|_| is_known).map(|mode| mode & 0o777).filter(|mode| *mode != 0);
    let mode = mode.unwrap_or(FILE_MODE);
    // Give every user of the node the owner's read and execute permissions.
    let mode = mode | (mode & 0o500) >> 3 | (mode & 0o500) >> 6;

    let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(mode).open(target)?;

    // An entry that exceeds its declared size is corrupt.
    let said = entry.size();
    check_room(&file, said)?;
    let written = io::copy(&mut entry.take(said.saturating_add(1)), &mut file)?;
    if written != said {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "an entry has another length than it says",
        )
        .into());
    }

    file.flush()?;
    Ok(file.set_permissions(fs::Permissions::from_mode(mode))?)
}

fn link_target<R: Read>(entry: &mut ZipFile<'_, R>) -> Result<String, Error> {
    let mut text = String::new();
    entry.take(LINK_MAX).read_to_string(&mut text)?;
    Ok(text)
}

/// Whether a symlink at `place` with target `to` stays inside the package. `..` may only come
/// first, because a preceding name could be another symlink.
fn stays_inside(place: &Path, to: &str) -> bool {
    let mut depth = place.components().count().saturating_sub(1);
    let mut descends = false;
    for part in Path::new(to).components() {
        match part {
            Component::Normal(_) => descends = true,
            Component::CurDir => {}
            Component::ParentDir if depth > 0 && !descends => depth -= 1,
            Component::ParentDir | Component::RootDir | Component::Prefix(_) => return false,
        }
    }
    !to.is_empty()
}

/// Whether a symlink points to a system program, such as a Python environment's interpreter. These
/// programs are world-readable.
fn is_program(to: &str) -> bool {
    let name = PROGRAMS.iter().find_map(|folder| to.strip_prefix(folder));
    name.is_some_and(|name| !name.contains('/') && !["", ".", ".."].contains(&name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_inside_are_told_from_those_that_lead_out() {
        for (place, to, inside) in [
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
            assert_eq!(stays_inside(Path::new(place), to), inside, "{place} -> {to}");
        }
    }
}

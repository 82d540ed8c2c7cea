//! Finds the version of the GNU C library that a snapshot's programs and libraries need. Blocking.

use super::scan::FolderScan;
use lote_shared::snapshots::index::{as_path, split};
use object::read::ReadCache;
use object::read::elf::FileHeader;
use object::{Endianness, elf};
use std::fs::{File, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

pub type LibcVersion = (u32, u32);

/// The version that a file needs if it names none.
const ANY_VERSION: LibcVersion = (0, 0);

/// Returns the highest version that a sent file needs, at most the `installed` one, with which the
/// files work here. A file whose needs cannot be read counts with that version.
pub fn highest_version(scans: &[FolderScan], installed: LibcVersion) -> Option<LibcVersion> {
    let mut highest = ANY_VERSION;
    for scan in scans {
        for (name, _) in scan.files.iter().filter(|(name, metadata)| may_be_code(name, metadata)) {
            match version_needed_by(&scan.root.join(as_path(name))) {
                Some(version) if version < installed => highest = highest.max(version),
                _ => return Some(installed),
            }
        }
    }
    (highest != ANY_VERSION).then_some(highest)
}

/// A shared library need not be executable.
fn may_be_code(path: &[u8], metadata: &Metadata) -> bool {
    let mut extensions = split(path).1.split(|byte| *byte == b'.').skip(1);
    metadata.is_file() && (metadata.mode() & 0o111 != 0 || extensions.any(|part| part == b"so"))
}

/// Reads the symbol versions that an ELF file asks its loader for; `None` if they are unknown.
fn version_needed_by(path: &Path) -> Option<LibcVersion> {
    let data = &ReadCache::new(File::open(path).ok()?);
    let Ok(header) = elf::FileHeader64::<Endianness>::parse(data) else { return Some(ANY_VERSION) };
    let endian = header.endian().ok()?;

    let sections = header.sections(endian, data).ok().filter(|sections| !sections.is_empty())?;
    let Some((mut libraries, names)) = sections.gnu_verneed(endian, data).ok()? else {
        return Some(ANY_VERSION);
    };
    let names = sections.strings(endian, data, names).ok()?;

    let mut highest = ANY_VERSION;
    while let Some((_, mut versions)) = libraries.next().ok()? {
        while let Some(version) = versions.next().ok()? {
            highest = highest.max(parse_version(version.name(endian, names).ok()?)?);
        }
    }
    Some(highest)
}

/// Parses a symbol version such as `GLIBC_2.3.4`; `None` for one of glibc that has no number.
fn parse_version(name: &[u8]) -> Option<LibcVersion> {
    match std::str::from_utf8(name).ok()?.strip_prefix("GLIBC_") {
        // Only the parts of a C library that is sent whole, as in conda's compilers, use private
        // symbols.
        None | Some("PRIVATE") => Some(ANY_VERSION),
        Some("ABI_DT_RELR") => Some((2, 36)),
        Some(numbers) => {
            let mut numbers = numbers.split('.').map(|number| number.parse().ok());
            numbers.next()?.zip(numbers.next()?)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshot::scan::ScanPurpose;
    use std::fs;

    #[test]
    fn only_versions_of_glibc_count() {
        for (name, expected) in [
            ("GLIBC_2.3.4", Some((2, 3))),
            ("GLIBC_2.27", Some((2, 27))),
            ("GLIBC_ABI_DT_RELR", Some((2, 36))),
            ("GLIBC_ABI_UNKNOWN", None),
            ("GLIBCXX_3.4.30", Some(ANY_VERSION)),
        ] {
            assert_eq!(parse_version(name.as_bytes()), expected, "{name}");
        }
    }

    #[test]
    #[cfg(target_env = "gnu")]
    fn a_folder_needs_the_version_of_its_libraries_and_at_most_the_installed_one() {
        let folder = tempfile::tempdir().unwrap();
        let highest = |installed| {
            let scan = FolderScan::new(folder.path(), ScanPurpose::Snapshot).unwrap();
            highest_version(&[scan], installed)
        };

        let program = fs::read("/bin/sh").unwrap();
        fs::write(folder.path().join("script.so"), "INPUT(libc.so.6)").unwrap();
        fs::write(folder.path().join("data"), &program).unwrap();
        assert_eq!(highest((9, 0)), None);

        fs::write(folder.path().join("library.so.1"), &program).unwrap();
        let installed = lote_shared::c_library::libc_version().unwrap();
        assert!(((2, 2)..=installed).contains(&highest((9, 0)).unwrap()));
        assert_eq!(highest((2, 1)), Some((2, 1)));

        fs::write(folder.path().join("cut.so"), &program[..100]).unwrap();
        assert_eq!(highest((9, 0)), Some((9, 0)));
    }
}

//! Decides whether `uv run` may use a snapshot's virtualenv as it is. Blocking.
//!
//! In a copy of a project, uv rebuilds the editable packages, which fails offline. So the worker
//! turns uv's synchronisation off, unless the task would then run with other packages than
//! `uv.lock` names.

use crate::disk::safe_open::open_beneath;
use lote_shared::snapshots::index::invalid;
use rustix::fs::{Dir, OFlags};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::fd::AsFd;
use std::path::{Component, Path, PathBuf};

const LOCK_FILE: &str = "uv.lock";
const VIRTUALENV: &str = ".venv";
const LOCK_BYTES_MAX: u64 = 64 << 20;
/// The limit for `direct_url.json`, which takes forty times its size once it is parsed.
const ORIGIN_BYTES_MAX: u64 = 64 << 10;

/// One of a snapshot's folders.
pub struct UnpackedTree {
    /// The path at which the task sees the folder.
    pub path: PathBuf,
    pub files: PathBuf,
}

/// The versions of each package. A lock file may name several, for different platforms.
type LockedVersions = BTreeMap<String, BTreeSet<String>>;

/// Whether the project in the first tree has a lock file, and its virtualenv is missing or has a
/// package in a version that is not locked.
///
/// A locked package that is not installed proves nothing, because it may belong to an extra or to
/// another platform.
pub fn contradicts_virtualenv(trees: &[UnpackedTree]) -> io::Result<bool> {
    let Some(project) = trees.first() else { return Ok(false) };
    let Some(lock) = read_text(&File::open(&project.files)?, Path::new(LOCK_FILE), LOCK_BYTES_MAX)?
    else {
        return Ok(false);
    };

    // A link that leaves the snapshot leads to a virtualenv on a share, which the task's own uv
    // must not change unasked.
    let Some((tree, relative)) = find_virtualenv(project, trees) else { return Ok(false) };
    let Some(libraries) = open_folder(&File::open(&tree.files)?, &relative.join("lib"))? else {
        return Ok(true);
    };

    let locked = parse_lock(&lock);
    for python in names_in(&libraries)? {
        if let Some(packages) = open_folder(&libraries, &Path::new(&python).join("site-packages"))?
            && has_unlocked_version(&packages, &locked)?
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the innermost tree that has the project's virtualenv, and the path within that tree.
fn find_virtualenv<'a>(
    project: &UnpackedTree,
    trees: &'a [UnpackedTree],
) -> Option<(&'a UnpackedTree, PathBuf)> {
    let target =
        fs::read_link(project.files.join(VIRTUALENV)).unwrap_or_else(|_| VIRTUALENV.into());

    let mut path = PathBuf::new();
    for component in project.path.join(target).components() {
        if component == Component::ParentDir {
            path.pop();
        } else {
            path.push(component);
        }
    }

    let containing = trees.iter().filter(|tree| path.starts_with(&tree.path));
    let tree = containing.max_by_key(|tree| &tree.path)?;
    Some((tree, path.strip_prefix(&tree.path).ok()?.to_owned()))
}

fn has_unlocked_version(packages: &File, locked: &LockedVersions) -> io::Result<bool> {
    for folder in names_in(packages)? {
        let package = folder.strip_suffix(".dist-info").and_then(|stem| stem.rsplit_once('-'));
        let Some((name, version)) = package else { continue };

        let versions = locked.get(&normalize(name));
        if versions.is_some_and(|versions| !versions.contains(&normalize(version)))
            && !is_editable(packages, &folder)?
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// An editable package runs its current sources, whatever version it was installed as.
fn is_editable(packages: &File, metadata_folder: &str) -> io::Result<bool> {
    let path = Path::new(metadata_folder).join("direct_url.json");
    let origin = read_text(packages, &path, ORIGIN_BYTES_MAX)?;
    let origin: serde_json::Value =
        origin.and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default();
    Ok(origin["dir_info"]["editable"] == true)
}

/// Reads only the lines with which uv begins each package. Parsing all of the TOML, which has a
/// line for each wheel, would take longer than a short task.
fn parse_lock(text: &str) -> LockedVersions {
    fn value_of<'a>(line: &'a str, key: &str) -> Option<&'a str> {
        let value = line.strip_prefix(key)?.trim_start().strip_prefix('=')?;
        Some(value.trim().trim_matches('"'))
    }

    let mut locked = LockedVersions::new();
    let mut package = None;
    for line in text.lines() {
        if line.starts_with('[') {
            package = None;
        } else if let Some(name) = value_of(line, "name") {
            package = Some(normalize(name));
        } else if let Some(version) = value_of(line, "version")
            && let Some(name) = package.take()
        {
            locked.entry(name).or_default().insert(normalize(version));
        }
    }
    locked
}

/// Wheels and lock files spell a name or version with different case, separators and leading zeros.
fn normalize(text: &str) -> String {
    let parts = text.split(|c: char| !c.is_ascii_alphanumeric()).filter(|part| !part.is_empty());
    let parts: Vec<&str> = parts.map(|part| part.trim_start_matches('0')).collect();
    parts.join("-").to_ascii_lowercase()
}

/// The user chose the links in a tree, so no path may leave `folder`.
fn open_if_present(folder: &File, path: &Path, flags: OFlags) -> io::Result<Option<File>> {
    match open_beneath(folder.as_fd(), path, flags).map_err(io::Error::from) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(None)
        }
        opened => Ok(Some(opened?.into())),
    }
}

fn open_folder(folder: &File, path: &Path) -> io::Result<Option<File>> {
    open_if_present(folder, path, OFlags::DIRECTORY)
}

fn read_text(folder: &File, path: &Path, bytes_max: u64) -> io::Result<Option<String>> {
    let Some(file) = open_if_present(folder, path, OFlags::RDONLY)? else { return Ok(None) };
    if file.metadata()?.len() > bytes_max {
        return Err(invalid(format!("{} is too large", path.display())));
    }
    io::read_to_string(file.take(bytes_max)).map(Some)
}

/// A tree's index limits the number of names.
fn names_in(folder: &File) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in Dir::read_from(folder)? {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }

    names.retain(|name| !name.starts_with('.'));
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCK: &str = r#"version = 1

[[package]]
name = "my-tool"
version = "2024.1+cpu"
dependencies = [
    { name = "numpy", version = "1.26.4" },
]

[[package]]
name = "numpy"
version = "1.26.4"

[[package]]
name = "numpy"
version = "2.0.0"

[[package]]
name = "project"
source = { editable = "." }
"#;

    /// Unpacks a project at `/p`, and a virtualenv with these files at `path`.
    fn contradicts(path: &str, link: Option<&str>, installed: &[&str]) -> bool {
        let folder = tempfile::tempdir().unwrap();
        let trees = [("/p", "project"), (path, "environment")].map(|(path, name)| UnpackedTree {
            path: path.into(),
            files: folder.path().join(name),
        });

        let packages = trees[1].files.join("lib/python3.12/site-packages");
        fs::create_dir_all(&packages).unwrap();
        for file in installed.iter().map(|name| packages.join(name)) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, r#"{"dir_info": {"editable": true}}"#).unwrap();
        }

        fs::create_dir(&trees[0].files).unwrap();
        if let Some(target) = link {
            std::os::unix::fs::symlink(target, trees[0].files.join(VIRTUALENV)).unwrap();
        }
        assert!(!contradicts_virtualenv(&trees).unwrap(), "there is no lock file");

        fs::write(trees[0].files.join(LOCK_FILE), LOCK).unwrap();
        contradicts_virtualenv(&trees).unwrap()
    }

    #[test]
    fn only_an_installed_version_that_is_not_locked_contradicts_the_lock_file() {
        for (installed, expected) in [
            ("numpy-2.0.0.dist-info/METADATA", false),
            ("numpy-1.26.4.dist-info/METADATA", false),
            ("numpy-1.25.0.dist-info/METADATA", true),
            ("numpy-1.25.0.dist-info/direct_url.json", false),
            ("My_Tool-2024.01+cpu.dist-info/METADATA", false),
            ("My_Tool-2024.10+cpu.dist-info/METADATA", true),
            ("project-0.1.dist-info/METADATA", false),
            ("pip-24.0.dist-info/METADATA", false),
        ] {
            assert_eq!(contradicts("/p/.venv", None, &[installed]), expected, "{installed}");
        }
    }

    #[test]
    fn the_virtualenv_may_be_missing_or_behind_a_link() {
        let outdated = ["numpy-1.25.0.dist-info/METADATA"];
        assert!(contradicts("/other", None, &[]));
        assert!(contradicts("/envs/p", Some("../envs/p"), &outdated));
        assert!(!contradicts("/envs/p", Some("../envs/p"), &[]));
        assert!(!contradicts("/envs/p", Some("/share/p"), &outdated));
    }

    #[test]
    fn a_large_origin_is_not_parsed() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("direct_url.json"), format!("{:?}", vec![0; 30_000])).unwrap();

        let error = is_editable(&File::open(folder.path()).unwrap(), ".").unwrap_err();
        assert!(error.to_string().contains("too large"), "{error}");
    }
}

//! Lists the files of a folder that are sent with a job. Blocking.

use super::{environments, home, shown, some_of};
use crate::secrets;
use crate::submit::text;
use anyhow::{Context, bail, ensure};
use ignore::gitignore::{Gitignore, GitignoreBuilder};
use indicatif::DecimalBytes;
use lote_shared::folders::index::{ENTRIES_MAX, as_path};
use lote_shared::folders::write_back::DRAFT_PREFIX;
use lote_shared::folders::{CONFLICTS, PRIVATE};
use lote_shared::protocol::folder::MARKER_PREFIX;
use lote_shared::spec::folder::may_travel;
use std::collections::BTreeMap;
use std::fs::Metadata;
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use walkdir::WalkDir;

const IGNORE_FILE: &str = ".loteignore";
/// A folder larger than this is sent only if the user asks for it.
const USUAL_BYTES_MAX: u64 = 2 << 30;
const USUAL_FILES_MAX: usize = 100_000;

pub struct Scan {
    pub root: PathBuf,
    /// The files, keyed by their paths relative to the root.
    pub files: BTreeMap<Vec<u8>, Metadata>,
    /// The Python environments in the folder. Each is uploaded separately.
    pub environments: Vec<PathBuf>,
}

/// Refuses a folder that must never be sent with a job.
pub fn check(folder: &Path) -> anyhow::Result<()> {
    let (real, name) = (folder.canonicalize().with_context(|| shown(folder))?, shown(folder));
    ensure!(real.is_dir(), "{name} is no folder; name the folder that has it");
    let holds_home =
        home().and_then(|home| home.canonicalize().ok()).is_some_and(|home| home.starts_with(&real));
    ensure!(!holds_home, "{name} has your whole home folder; change to a project's folder");
    ensure!(
        may_travel(folder) && may_travel(&real),
        "{name} is a folder of the system; change to a project's folder"
    );
    ensure!(
        !PRIVATE.iter().any(|private| real.ends_with(private)),
        "{name} may have keys; change to a project's folder"
    );
    ensure!(folder.to_str().is_some(), "the name of {name} is not UTF-8; give it another");
    secrets::check_folder(folder, "change to a project's folder")
}

fn rules(root: &Path) -> anyhow::Result<Gitignore> {
    let own = [format!("/{CONFLICTS}/"), format!("{MARKER_PREFIX}*"), format!("{DRAFT_PREFIX}*")];
    // Leave out the downloads and the other environments that Conda keeps inside its base environment.
    let of_conda = if environments::is_conda(root) { vec!["/envs/", "/pkgs/"] } else { Vec::new() };
    let (file, mut rules) = (root.join(IGNORE_FILE), GitignoreBuilder::new(root));
    let typed = if file.symlink_metadata().is_ok() { text::read(&file)? } else { String::new() };
    for line in PRIVATE
        .into_iter()
        .chain(of_conda)
        .chain(typed.split(['\r', '\n']))
        .chain(own.iter().map(String::as_str))
    {
        // Rewrite `./data` as `/data`: in gitignore syntax `./data` matches nothing, so a secret could be sent by mistake.
        let line = line
            .trim_start()
            .strip_prefix("./")
            .map_or_else(|| line.trim_start().to_owned(), |rest| format!("/{rest}"));
        rules
            .add_line(None, &line)
            .with_context(|| format!("{} takes patterns as .gitignore does", shown(&file)))?;
    }
    Ok(rules.build()?)
}

impl Scan {
    pub fn of(root: &Path) -> anyhow::Result<Scan> {
        check(root)?;
        let (rules, mut walk) = (rules(root)?, WalkDir::new(root).min_depth(1).into_iter());
        let mut scan = Scan { root: root.to_owned(), files: BTreeMap::new(), environments: Vec::new() };
        let is_environment = environments::is_one(root);
        while let Some(entry) = walk.next() {
            let (found, entry) = match entry.and_then(|entry| Ok((entry.metadata()?, entry))) {
                Err(error) if error.io_error().is_some_and(|error| error.kind() == ErrorKind::NotFound) => {
                    continue;
                }
                listed => listed.with_context(|| format!("name what you cannot read in {IGNORE_FILE}"))?,
            };
            let is_left_out =
                rules.matched(entry.path(), found.is_dir()).is_ignore() || secrets::keeps_back(&entry);
            let is_apart =
                found.is_dir() && !is_left_out && !is_environment && environments::is_one(entry.path());
            if found.is_dir() && (is_left_out || is_apart) {
                walk.skip_current_dir();
            }
            if !is_left_out && (found.is_dir() || found.is_file() || found.is_symlink()) {
                scan.files.insert(entry.path().strip_prefix(root)?.as_os_str().as_bytes().to_vec(), found);
                scan.environments.extend(is_apart.then(|| entry.into_path()));
            }
            ensure!(
                scan.files.len() <= ENTRIES_MAX,
                "{} has more than {ENTRIES_MAX} files; name data in {IGNORE_FILE}",
                shown(root)
            );
        }
        Ok(scan)
    }

    /// Whether a path is sent with this folder, or leads through one of the folder's links.
    pub fn has(&self, path: &Path) -> bool {
        let Ok(below) = path.strip_prefix(&self.root) else { return false };
        let found = |path: &Path| self.files.get(path.as_os_str().as_bytes());
        path == self.root
            || found(below).is_some()
            || below.ancestors().filter_map(found).any(Metadata::is_symlink)
    }

    /// Refuses a folder that is too large to send by default.
    pub fn check_size(&self) -> anyhow::Result<()> {
        let (count, bytes) = (self.files.len(), self.files.values().map(Metadata::len).sum::<u64>());
        if count <= USUAL_FILES_MAX && bytes <= USUAL_BYTES_MAX {
            return Ok(());
        }
        let mut parts = BTreeMap::<&[u8], (u64, u64)>::new();
        for (path, found) in &self.files {
            let part = parts.entry(path.split(|byte| *byte == b'/').next().unwrap_or_default()).or_default();
            *part = (part.0 + found.len(), part.1 + 1);
        }
        let mut parts: Vec<_> = parts.into_iter().collect();
        parts.sort_by_key(|(_, (size, files))| {
            std::cmp::Reverse(if bytes > USUAL_BYTES_MAX { *size } else { *files })
        });
        let largest = some_of(
            parts
                .iter()
                .take(3)
                .map(|(name, (size, _))| format!("{} ({})", shown(as_path(name)), DecimalBytes(*size))),
        );
        bail!(
            "it has {count} files of {}, most in {largest}; name data in {IGNORE_FILE}, or send all with `--bring always` or LOTE_BRING=always",
            DecimalBytes(bytes)
        )
    }

    /// The links whose targets are in none of these folders.
    pub fn links_out_of<'a>(&'a self, folders: &'a [&Path]) -> impl Iterator<Item = &'a Path> {
        let links = self.files.iter().filter(|(_, found)| found.is_symlink()).map(|(path, _)| as_path(path));
        links.filter(|link| {
            self.root.join(link).canonicalize().is_ok_and(|target| {
                may_travel(&target) && !folders.iter().any(|folder| target.starts_with(folder))
            })
        })
    }
}

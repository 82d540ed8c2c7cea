//! Decides which entries of a folder stay on this machine: those that a `.loteignore` names, keys,
//! Lote's own files, and the by-products in a stored job's project. Blocking.

use super::{display_path, python_environments};
use crate::result_folder;
use anyhow::Context;
use ignore::gitignore::{Gitignore, GitignoreBuilder};
use lote_client::text_encoding;
use lote_reads::journal::{self, RECORD_FOLDER};
use lote_shared::snapshots::write_back::DRAFT_PREFIX;
use lote_shared::snapshots::{PRIVATE_NAMES, is_conflicts_folder};
use lote_types::protocol::folder::MARKER_PREFIX;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use walkdir::DirEntry;

pub const IGNORE_FILE: &str = ".loteignore";
pub const BYTECODE_FOLDER: &str = "__pycache__";
/// The downloads and the other environments that Conda keeps inside its base environment.
const CONDA_STORES: [&str; 2] = ["envs", "pkgs"];

/// Why a snapshot leaves an entry out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exclusion {
    /// A `.loteignore` names the entry.
    Ignored,
    /// The entry has one of the names in [`PRIVATE_NAMES`].
    Private,
    /// Lote or Conda keeps the entry for itself.
    Internal,
    /// The [`ProjectRules`] leave the entry out.
    ByProduct,
}

/// Whether an entry stays here although the user has named a folder above it in `--file`, `--input`
/// or `--each`.
pub fn stays_below_named_path(entry: &DirEntry) -> bool {
    is_private_name(entry.file_name())
        || entry.file_name() == BYTECODE_FOLDER
        || entry.file_name() == RECORD_FOLDER
        || is_link_to_private(entry)
}

/// Whether following this link would send keys under another name.
pub fn is_link_to_private(entry: &DirEntry) -> bool {
    let is_private = |target: PathBuf| target.file_name().is_some_and(is_private_name);
    entry.path_is_symlink()
        && !is_private_name(entry.file_name())
        && entry.path().canonicalize().is_ok_and(is_private)
}

fn is_private_name(name: &OsStr) -> bool {
    PRIVATE_NAMES.iter().any(|private| name == *private)
}

/// Leaves out of a stored job's project the files that change while its code stays the same. They
/// would make all tasks run again.
#[derive(Debug, Clone, Default)]
pub struct ProjectRules {
    /// The files from which the job reads its tasks.
    pub lists: Vec<PathBuf>,
    /// The local inputs of a stage, and the links that lead to them. Each task gets only its own.
    pub inputs: BTreeSet<PathBuf>,
    /// The folder in which the user works. In other trees, `*.log` may be the job's data.
    pub current_folder: PathBuf,
}

impl ProjectRules {
    fn exclusion(
        &self,
        root: &Path,
        path: &Path,
        name: &str,
        is_folder: bool,
    ) -> Option<Exclusion> {
        // Otherwise ignoring a new file would itself be a change.
        if name == IGNORE_FILE {
            return Some(Exclusion::Internal);
        }

        if !is_folder && self.inputs.contains(path) {
            return Some(Exclusion::Internal);
        }

        let is_hidden = name.starts_with('.');
        let is_by_product = if is_folder {
            name == BYTECODE_FOLDER
                || (is_hidden && !python_environments::is_installation(path))
                || result_folder::is_marked(path)
        } else {
            let is_swap_file =
                is_hidden && name.rsplit_once(".sw").is_some_and(|(_, end)| end.len() == 1);
            is_swap_file
                || name == "nohup.out"
                || name.ends_with('~')
                || (name.ends_with(".log") && self.current_folder.starts_with(root))
                || self.lists.iter().any(|list| list == path)
        };
        is_by_product.then_some(Exclusion::ByProduct)
    }
}

/// The rules at the current position of a depth-first walk.
pub struct IgnoreRules {
    root: PathBuf,
    /// The ignore files of the folders that the walk is in, outermost first.
    files: Vec<IgnoreFile>,
    project: Option<ProjectRules>,
}

struct IgnoreFile {
    folder: PathBuf,
    all_lines: Gitignore,
    /// The lines that spell out a private name. Only these can send it, so that `!src/**` sends no
    /// keys.
    private_lines: Gitignore,
}

impl IgnoreRules {
    pub fn new(root: &Path, project: Option<&ProjectRules>) -> IgnoreRules {
        // Packages need their hidden folders, and load faster with their bytecode.
        let project =
            if python_environments::is_installation(root) { None } else { project.cloned() };
        IgnoreRules { root: root.to_owned(), files: Vec::new(), project }
    }

    /// Reads the ignore file of a folder that the walk enters, if it has one.
    pub fn enter(&mut self, folder: &Path) -> anyhow::Result<()> {
        self.files.retain(|file| folder.starts_with(&file.folder));

        let path = folder.join(IGNORE_FILE);
        if path.symlink_metadata().is_ok() {
            let file =
                IgnoreFile::parse(folder, &text_encoding::read(&path)?).with_context(|| {
                    format!(
                        "{} must contain patterns in the syntax of .gitignore",
                        display_path(&path)
                    )
                })?;
            self.files.push(file);
        }
        Ok(())
    }

    pub fn exclusion(&self, path: &Path, is_folder: bool) -> Option<Exclusion> {
        let name = &*path.file_name()?.to_string_lossy();
        let is_top_folder = is_folder && path.parent() == Some(&self.root);
        if (is_folder && is_conflicts_folder(name.as_bytes()))
            || name.starts_with(MARKER_PREFIX)
            || name.starts_with(DRAFT_PREFIX)
        {
            return Some(Exclusion::Internal);
        }

        // The tasks of `lote make` need only the empty folder for their journals.
        if let Some(record) = path.ancestors().find(|it| it.ends_with(RECORD_FOLDER)) {
            let is_needed = is_folder
                && self.project.is_none()
                && record.parent() == Some(&self.root)
                && self.root.join(journal::FOLDER).starts_with(path);
            return (!is_needed).then_some(Exclusion::Internal);
        }

        // As in git, the innermost file with a matching line decides.
        let is_included_by = |lines: fn(&IgnoreFile) -> &Gitignore| {
            let files = self.files.iter().rev().filter(|file| path.starts_with(&file.folder));
            let mut matches = files.map(|file| lines(file).matched(path, is_folder));
            matches.find(|matched| !matched.is_none()).map(|matched| matched.is_whitelist())
        };
        if PRIVATE_NAMES.contains(&name) && is_included_by(|file| &file.private_lines) != Some(true)
        {
            return Some(Exclusion::Private);
        }

        match is_included_by(|file| &file.all_lines) {
            Some(false) => Some(Exclusion::Ignored),
            None if is_top_folder
                && CONDA_STORES.contains(&name)
                && python_environments::is_conda(&self.root) =>
            {
                Some(Exclusion::Internal)
            }
            None => self.project.as_ref()?.exclusion(&self.root, path, name, is_folder),
            Some(true) => None,
        }
    }
}

impl IgnoreFile {
    fn parse(folder: &Path, text: &str) -> Result<IgnoreFile, ignore::Error> {
        let mut all_lines = GitignoreBuilder::new(folder);
        let mut private_lines = GitignoreBuilder::new(folder);
        for line in text.split(['\r', '\n']).map(str::trim_start) {
            let (sign, pattern) = line.split_at(usize::from(line.starts_with('!')));
            // Read `./data` as `/data`: in git it matches nothing, so a secret could be sent by
            // mistake.
            let pattern = if pattern.starts_with("./") { &pattern[1..] } else { pattern };
            let line = format!("{sign}{pattern}");

            all_lines.add_line(None, &line)?;
            if PRIVATE_NAMES.iter().any(|name| Path::new(pattern.trim_end()).ends_with(name)) {
                private_lines.add_line(None, &line)?;
            }
        }

        Ok(IgnoreFile {
            folder: folder.to_owned(),
            all_lines: all_lines.build()?,
            private_lines: private_lines.build()?,
        })
    }
}

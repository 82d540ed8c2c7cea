//! Lists the files of a folder that are sent with a job: for a snapshot, for `--folder` and for
//! `--file`. Blocking.

use super::ignore_rules::{self, Exclusion, IGNORE_FILE, IgnoreRules, ProjectRules};
use super::python_environments::is_installation;
use super::sendable::check_sendable;
use super::{abbreviated_list, display_path};
use anyhow::{Context, bail, ensure};
use lote_client::identity::withhold_credentials;
use lote_shared::snapshots::index::{ENTRIES_MAX, as_path};
use lote_shared::snapshots::is_python_environment;
use lote_types::format;
use lote_types::spec::folder_snapshot::is_sendable_folder;
use std::collections::BTreeMap;
use std::fs::Metadata;
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use walkdir::{DirEntry, WalkDir};

/// A folder larger than this is sent only if the user asks for it.
const DEFAULT_BYTES_MAX: u64 = 2 << 30;
const DEFAULT_FILES_MAX: usize = 100_000;
/// How far below a hidden folder an environment is found, as in `.pixi/envs/default`.
const HIDDEN_ENVIRONMENT_DEPTH_MAX: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScanPurpose {
    /// Keeps links as links, obeys the [`IgnoreRules`], and lists Python environments apart.
    Snapshot,
    /// For `--folder`. Follows links, and obeys the [`IgnoreRules`].
    Copy,
    /// For `--file`. Follows links, and reads no ignore file.
    NamedPath,
}

impl ScanPurpose {
    /// How the user keeps a file from being sent.
    fn remedy(self) -> &'static str {
        match self {
            ScanPurpose::Snapshot | ScanPurpose::Copy => {
                "add the files that tasks do not need to .loteignore"
            }
            ScanPurpose::NamedPath => "use --file to send only the files that tasks need",
        }
    }
}

#[derive(Debug)]
pub struct FolderScan {
    purpose: ScanPurpose,
    pub root: PathBuf,
    /// The files, keyed by their paths relative to the root.
    pub files: BTreeMap<Vec<u8>, Metadata>,
    /// The Python environments in the folder. Each is uploaded separately.
    pub environments: Vec<PathBuf>,
    /// The subfolders that are left out because the job cannot use them.
    pub unused: Vec<PathBuf>,
    /// Whether a `.git` at any depth is left out.
    pub lacks_repository: bool,
    /// The entries that the [`IgnoreRules`] leave out.
    pub(super) excluded: Vec<(PathBuf, Exclusion)>,
}

/// Whether the walk failed at a file that has just been deleted, or at a link that dangles or leads
/// in a circle.
fn leads_nowhere(error: &walkdir::Error) -> bool {
    error.io_error().is_some_and(|error| error.kind() == ErrorKind::NotFound)
        || error.loop_ancestor().is_some()
        || error.path().is_some_and(|path| path.is_symlink() && !path.exists())
}

impl FolderScan {
    pub fn new(root: &Path, purpose: ScanPurpose) -> anyhow::Result<FolderScan> {
        FolderScan::new_excluding(root, purpose, Vec::new())
    }

    pub(crate) fn new_excluding(
        root: &Path,
        purpose: ScanPurpose,
        unused: Vec<PathBuf>,
    ) -> anyhow::Result<FolderScan> {
        FolderScan::with_rules(root, purpose, unused, None)
    }

    pub(super) fn with_rules(
        root: &Path,
        purpose: ScanPurpose,
        unused: Vec<PathBuf>,
        project: Option<&ProjectRules>,
    ) -> anyhow::Result<FolderScan> {
        match purpose {
            ScanPurpose::Snapshot => check_sendable(root)?,
            ScanPurpose::Copy | ScanPurpose::NamedPath => {
                let remedy = ScanPurpose::NamedPath.remedy();
                withhold_credentials::refuse_key_folder(root, remedy)?
            }
        }

        let mut scan = FolderScan {
            purpose,
            root: root.to_owned(),
            files: BTreeMap::new(),
            environments: Vec::new(),
            unused,
            lacks_repository: false,
            excluded: Vec::new(),
        };

        let splits_environments = purpose == ScanPurpose::Snapshot && !is_python_environment(root);
        let mut rules = IgnoreRules::new(root, project);
        scan.read_rules(&mut rules, root)?;

        let mut walk = WalkDir::new(root)
            .follow_links(purpose != ScanPurpose::Snapshot)
            .min_depth(1)
            .into_iter();
        while let Some(entry) = walk.next() {
            let (metadata, entry) = match entry.and_then(|entry| Ok((entry.metadata()?, entry))) {
                Err(error) if leads_nowhere(&error) => continue,
                result => result
                    .with_context(|| format!("a file cannot be read ({})", purpose.remedy()))?,
            };

            if !scan.admit(&entry, &rules) {
                if entry.file_type().is_dir() {
                    walk.skip_current_dir();
                }
                continue;
            }

            let path = entry.path();
            if metadata.is_dir() && splits_environments && is_python_environment(path) {
                scan.environments.push(path.to_owned());
                walk.skip_current_dir();
            } else if metadata.is_dir() {
                scan.read_rules(&mut rules, path)?;
            }

            scan.files.insert(path.strip_prefix(root)?.as_os_str().as_bytes().to_vec(), metadata);
            ensure!(
                scan.files.len() <= ENTRIES_MAX,
                "{} has more than {ENTRIES_MAX} files; {}",
                display_path(root),
                purpose.remedy()
            );
        }
        Ok(scan)
    }

    fn read_rules(&self, rules: &mut IgnoreRules, folder: &Path) -> anyhow::Result<()> {
        match self.purpose {
            ScanPurpose::Snapshot | ScanPurpose::Copy => rules.enter(folder),
            ScanPurpose::NamedPath => Ok(()),
        }
    }

    /// Decides whether an entry is sent, and records it if a rule leaves it out.
    fn admit(&mut self, entry: &DirEntry, rules: &IgnoreRules) -> bool {
        let kind = entry.file_type();
        let exclusion = match self.purpose {
            ScanPurpose::NamedPath if ignore_rules::stays_below_named_path(entry) => return false,
            ScanPurpose::NamedPath => None,
            ScanPurpose::Copy if ignore_rules::is_link_to_private(entry) => return false,
            ScanPurpose::Copy | ScanPurpose::Snapshot => {
                rules.exclusion(entry.path(), kind.is_dir())
            }
        };

        if let Some(exclusion) = exclusion {
            if kind.is_dir() && exclusion == Exclusion::ByProduct {
                self.add_environments_below(entry.path(), rules);
            }
            self.lacks_repository |= entry.file_name() == ".git";
            self.excluded.push((entry.path().to_owned(), exclusion));
            return false;
        }

        !self.unused.iter().any(|folder| folder == entry.path())
            && !withhold_credentials::should_withhold(entry)
            && (kind.is_dir() || kind.is_file() || kind.is_symlink())
    }

    fn add_environments_below(&mut self, hidden: &Path, rules: &IgnoreRules) {
        let may_enter = |entry: &DirEntry| {
            entry.file_type().is_dir()
                && matches!(rules.exclusion(entry.path(), true), None | Some(Exclusion::ByProduct))
        };

        let walk = WalkDir::new(hidden).max_depth(HIDDEN_ENVIRONMENT_DEPTH_MAX).into_iter();
        let folders = walk.filter_entry(may_enter).flatten().map(DirEntry::into_path);
        self.environments.extend(folders.filter(|folder| is_installation(folder)));
    }

    /// How the user keeps a file of this folder from being sent.
    pub fn remedy(&self) -> &'static str {
        self.purpose.remedy()
    }

    /// Whether the times of folders and links are sent. Tools leave temporary files in an
    /// environment, so with those times workers would unpack it again for most jobs.
    pub(crate) fn has_folder_times(&self) -> bool {
        self.purpose == ScanPurpose::Snapshot && !is_python_environment(&self.root)
    }

    /// Whether a path is sent with this folder, or leads through one of the folder's links.
    pub fn has(&self, path: &Path) -> bool {
        let Ok(relative) = path.strip_prefix(&self.root) else { return false };
        let metadata_of = |path: &Path| self.files.get(path.as_os_str().as_bytes());
        path == self.root
            || metadata_of(relative).is_some()
            || relative.ancestors().filter_map(metadata_of).any(Metadata::is_symlink)
    }

    /// Refuses a folder that is too large to send by default.
    pub fn check_size(&self) -> anyhow::Result<()> {
        let count = self.files.len();
        let bytes = self.files.values().map(Metadata::len).sum::<u64>();
        if count <= DEFAULT_FILES_MAX && bytes <= DEFAULT_BYTES_MAX {
            return Ok(());
        }

        let mut top_entries = BTreeMap::<&[u8], (u64, u64)>::new();
        for (path, metadata) in &self.files {
            let totals = top_entries
                .entry(path.split(|byte| *byte == b'/').next().unwrap_or_default())
                .or_default();
            *totals = (totals.0 + metadata.len(), totals.1 + 1);
        }

        let mut top_entries: Vec<_> = top_entries.into_iter().collect();
        top_entries.sort_by_key(|(_, (size, files))| {
            std::cmp::Reverse(if bytes > DEFAULT_BYTES_MAX { *size } else { *files })
        });

        let largest = abbreviated_list(top_entries.iter().take(3).map(|(name, (size, _))| {
            format!("{} ({})", display_path(as_path(name)), format::size(*size))
        }));
        bail!(
            "the folder is too large to copy automatically: it has {count} files totalling {}, \
             mostly in {largest}. Exclude files by listing them in {IGNORE_FILE}, or send \
             everything with `--bring always` or LOTE_BRING=always",
            format::size(bytes)
        )
    }

    /// The links whose targets none of these scans sends, each with its target.
    pub(crate) fn links_out_of<'a>(
        &'a self,
        scans: &'a [FolderScan],
    ) -> impl Iterator<Item = (&'a Path, PathBuf)> {
        let links = self
            .files
            .iter()
            .filter(|(_, metadata)| metadata.is_symlink())
            .map(|(path, _)| as_path(path));
        links.filter_map(|link| Some((link, self.root.join(link).canonicalize().ok()?))).filter(
            |(_, target)| is_sendable_folder(target) && !scans.iter().any(|scan| scan.has(target)),
        )
    }
}

#[cfg(test)]
mod tests;

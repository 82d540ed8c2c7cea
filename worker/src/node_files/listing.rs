//! Lists the files of a node page by page, in the order of their names.
//!
//! A page begins where the last one ended: names that were read but not yet returned are kept for a
//! minute, so that a directory of many files is read once and not once for each page.

use super::{ENTRIES_MAX, NodeFileView, NodeRoot, TASK_DEPTH, map_errno, or_elsewhere, packs};
use crate::disk::layout::safe_relative_path;
use lote_keeper::sys::boottime_ms;
use lote_shared::file_names;
use lote_types::model::NodeKey;
use lote_types::protocol::files::{Error, NodeFileEntry};
use parking_lot::Mutex;
use rustix::fs::{AtFlags, Dir, FileType, OFlags, statat};
use std::collections::{BTreeMap, VecDeque};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

const PAUSED_LISTING_TTL_MS: u64 = 60_000;
/// The maximum number of names cached for all listings together.
const NAMES_MAX: usize = 500_000;

/// Names relative to the listed directory; the value is true for a directory to descend into.
type PendingNames = BTreeMap<String, bool>;

/// The parameters of a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileListQuery {
    pub path: String,
    pub prefix: String,
    pub recursive: bool,
    pub after: Option<String>,
}

impl FileListQuery {
    fn matches(&self, name: &str) -> bool {
        name.starts_with(&self.prefix) && self.after.as_deref().is_none_or(|after| name > after)
    }

    /// Whether any path below this directory can match the query.
    fn descends(&self, directory: &str) -> bool {
        let directory_prefix = format!("{directory}/");
        let by_prefix = directory_prefix.starts_with(&self.prefix)
            || self.prefix.starts_with(&directory_prefix);
        let is_after =
            |after: &str| after < directory_prefix.as_str() || after.starts_with(&directory_prefix);
        self.recursive && by_prefix && self.after.as_deref().is_none_or(is_after)
    }
}

/// Unfinished listings, cached until their next page is requested.
#[derive(Debug, Default)]
pub struct Listings(Mutex<VecDeque<PausedListing>>);

#[derive(Debug)]
struct PausedListing {
    node: NodeKey,
    /// The expected query for the next page.
    next: FileListQuery,
    pending: PendingNames,
    since_ms: u64,
}

impl Listings {
    fn take(&self, node: NodeKey, query: &FileListQuery) -> Option<PendingNames> {
        let mut paused = self.0.lock();
        let index =
            paused.iter().position(|paused| paused.node == node && paused.next == *query)?;
        paused.remove(index).map(|paused| paused.pending)
    }

    fn pause(&self, node: NodeKey, next: FileListQuery, pending: PendingNames) {
        let mut paused = self.0.lock();
        paused.push_back(PausedListing { node, next, pending, since_ms: boottime_ms() });
        while paused.iter().map(|paused| paused.pending.len()).sum::<usize>() > NAMES_MAX {
            paused.pop_front();
        }
    }

    /// Drops the listings that were not continued in time.
    pub fn forget_old(&self) {
        let now = boottime_ms();
        self.0.lock().retain(|paused| paused.since_ms + PAUSED_LISTING_TTL_MS > now);
    }
}

impl NodeFileView<'_> {
    /// Returns one page of a listing, and whether more pages follow.
    pub fn list(
        &self,
        node: NodeKey,
        query: FileListQuery,
        max: u32,
        listings: &Listings,
    ) -> Result<(Vec<NodeFileEntry>, bool), Error> {
        let base = query.path.trim_end_matches('/').to_owned();
        // Results are sorted by full path, where `a.txt` comes between `a` and `a/b`. A tree walk
        // cannot give that order, so an ordered set holds the unvisited names.
        let mut pending = match listings.take(node, &query) {
            Some(pending) => pending,
            None => self.children(&base, "")?,
        };

        let mut entries: Vec<NodeFileEntry> = Vec::new();
        while let Some((name, is_directory)) = pending.pop_first() {
            // A symlink shows its target's properties. Deleted files and symlinks out of the root
            // are omitted.
            let properties =
                query.matches(&name).then(|| self.properties(&join(&base, &name)).ok()).flatten();
            if let Some(properties) = properties {
                if entries.len() >= max.min(ENTRIES_MAX) as usize {
                    pending.insert(name, is_directory);
                    let after = entries.last().map(|last| last.name.clone());
                    listings.pause(node, FileListQuery { after, ..query }, pending);
                    return Ok((entries, true));
                }
                entries.push(NodeFileEntry { name: name.clone(), properties });
            }

            if is_directory && query.descends(&name) {
                // A directory that has just been deleted counts as empty.
                pending.extend(self.children(&base, &name).unwrap_or_default());
            }
        }
        Ok((entries, false))
    }

    /// The entries of `base/below` with names relative to `base`.
    fn children(&self, base: &str, subdirectory: &str) -> Result<PendingNames, Error> {
        let path = join(base, subdirectory);
        let flags = if subdirectory.is_empty() { OFlags::empty() } else { OFlags::NOFOLLOW };
        let to_text = |(name, is_directory): (OsString, bool)| {
            (file_names::as_text(&name).into_owned(), is_directory)
        };
        let children = self
            .root
            .entries(&path, flags)
            .and_then(|children| children.map(|entry| entry.map(to_text)).collect());
        let mut children: Vec<(String, bool)> =
            or_elsewhere(children, || self.packs.children(&path))?;

        children.extend(self.removed_children(&path)?.into_iter().map(|name| (name, false)));

        let is_job =
            |path: &PathBuf| path.starts_with("workitems") && path.iter().count() == TASK_DEPTH - 1;
        if let Some(job) = safe_relative_path(&path).filter(is_job) {
            children.extend(self.packs.tasks(&job)?.into_iter().map(|task| (task.into(), true)));
        }

        let shared = self.packs.shared_below(&path, usize::MAX)?;
        children.extend(
            shared.iter().filter_map(|task| Some((task.split('/').next()?.to_owned(), true))),
        );

        children.retain(|(name, _)| {
            name != packs::PACKS_FOLDER || !packs::is_in_packs_folder(&join(&path, name))
        });
        Ok(children
            .into_iter()
            .map(|(name, is_directory)| (join(subdirectory, &name), is_directory))
            .collect())
    }

    /// Returns the directories of the packed tasks in the job directories `jobs`, relative to the
    /// node's root.
    pub fn packed_tasks<'a>(&'a self, jobs: &'a [PathBuf]) -> impl Iterator<Item = PathBuf> + 'a {
        let tasks_in_job = |job: &'a PathBuf| {
            self.packs.tasks(job).into_iter().flatten().map(|task| job.join(task.as_str()))
        };
        let shared = self.packs.shared_below(packs::JOBS_FOLDER, usize::MAX).into_iter().flatten();
        jobs.iter()
            .flat_map(tasks_in_job)
            .chain(shared.map(|task| Path::new(packs::JOBS_FOLDER).join(task.as_str())))
    }
}

impl NodeRoot {
    /// Lists a directory's entries as pairs of name and is-directory flag.
    pub(super) fn entries(
        &self,
        path: &str,
        flags: OFlags,
    ) -> Result<impl Iterator<Item = Result<(OsString, bool), Error>>, Error> {
        let mut directory = Dir::new(self.open(path, flags | OFlags::RDONLY | OFlags::DIRECTORY)?)
            .map_err(map_errno)?;
        let entries = std::iter::from_fn(move || {
            let entry = directory.read()?.and_then(|entry| {
                let kind = match entry.file_type() {
                    // Fall back to `stat`: some file systems do not report the type in directory
                    // entries.
                    FileType::Unknown => {
                        statat(directory.fd()?, entry.file_name(), AtFlags::SYMLINK_NOFOLLOW)
                            .map_or(FileType::Unknown, |stat| FileType::from_raw_mode(stat.st_mode))
                    }
                    kind => kind,
                };
                Ok((OsStr::from_bytes(entry.file_name().to_bytes()).to_owned(), kind))
            });
            Some(entry.map_err(map_errno))
        });

        Ok(entries.filter_map(|entry| match entry {
            Ok((name, _)) if name == "." || name == ".." => None,
            // An overlay leaves such a device where a task has deleted a file of its project.
            Ok((_, FileType::CharacterDevice)) => None,
            entry => Some(entry.map(|(name, kind)| (name, kind == FileType::Directory))),
        }))
    }
}

pub(super) fn join(parent: &str, child: &str) -> String {
    match (parent.is_empty(), child.is_empty()) {
        (true, _) => child.to_owned(),
        (false, true) => parent.to_owned(),
        (false, false) => format!("{parent}/{child}"),
    }
}

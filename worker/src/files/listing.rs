//! Lists the files of a node page by page, in the order of their names.
//!
//! A page begins where the last one ended: names that were read but not yet returned are kept for a
//! minute, so that a directory of many files is read once and not once for each page.

use super::{ENTRIES_MAX, NodeFiles, Root, TASK_DEPTH, or_packed, packs, refuse};
use crate::disk::layout::inside;
use lote_keeper::sys::boottime_ms;
use lote_shared::file_names;
use lote_types::model::NodeKey;
use lote_types::protocol::files::{Entry, Error};
use parking_lot::Mutex;
use rustix::fs::{AtFlags, Dir, FileType, OFlags, statat};
use std::collections::{BTreeMap, VecDeque};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

const KEPT_MS: u64 = 60_000;
/// The maximum number of names cached for all listings together.
const NAMES_MAX: usize = 500_000;

/// Names relative to the listed directory; the value is true for a directory to descend into.
type Waiting = BTreeMap<String, bool>;

/// The parameters of a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListQuery {
    pub path: String,
    pub prefix: String,
    pub recursive: bool,
    pub after: Option<String>,
}

impl ListQuery {
    fn takes(&self, name: &str) -> bool {
        name.starts_with(&self.prefix) && self.after.as_deref().is_none_or(|after| name > after)
    }

    /// Whether any path below this directory can match the query.
    fn descends(&self, directory: &str) -> bool {
        let below = format!("{directory}/");
        let by_prefix = below.starts_with(&self.prefix) || self.prefix.starts_with(&below);
        let is_after = |after: &str| after < below.as_str() || after.starts_with(&below);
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
    next: ListQuery,
    waiting: Waiting,
    since_ms: u64,
}

impl Listings {
    fn take(&self, node: NodeKey, wanted: &ListQuery) -> Option<Waiting> {
        let mut kept = self.0.lock();
        let at = kept.iter().position(|kept| kept.node == node && kept.next == *wanted)?;
        kept.remove(at).map(|kept| kept.waiting)
    }

    fn keep(&self, node: NodeKey, next: ListQuery, waiting: Waiting) {
        let mut kept = self.0.lock();
        kept.push_back(PausedListing { node, next, waiting, since_ms: boottime_ms() });
        while kept.iter().map(|kept| kept.waiting.len()).sum::<usize>() > NAMES_MAX {
            kept.pop_front();
        }
    }

    /// Drops the listings that were not continued in time.
    pub fn forget_old(&self) {
        let now = boottime_ms();
        self.0.lock().retain(|kept| kept.since_ms + KEPT_MS > now);
    }
}

impl NodeFiles<'_> {
    /// Returns one page of a listing, and whether more pages follow.
    pub fn list(
        &self,
        node: NodeKey,
        wanted: ListQuery,
        max: u32,
        listings: &Listings,
    ) -> Result<(Vec<Entry>, bool), Error> {
        let base = wanted.path.trim_end_matches('/').to_owned();
        // Results are sorted by full path, where `a.txt` comes between `a` and `a/b`. A tree walk
        // cannot give that order, so an ordered set holds the unvisited names.
        let mut waiting = match listings.take(node, &wanted) {
            Some(waiting) => waiting,
            None => self.children(&base, "")?,
        };

        let mut entries: Vec<Entry> = Vec::new();
        while let Some((name, is_directory)) = waiting.pop_first() {
            // A symlink shows its target's properties. Deleted files and symlinks out of the root
            // are omitted.
            let properties =
                wanted.takes(&name).then(|| self.properties(&join(&base, &name)).ok()).flatten();
            if let Some(properties) = properties {
                if entries.len() >= max.min(ENTRIES_MAX) as usize {
                    waiting.insert(name, is_directory);
                    let after = entries.last().map(|last| last.name.clone());
                    listings.keep(node, ListQuery { after, ..wanted }, waiting);
                    return Ok((entries, true));
                }
                entries.push(Entry { name: name.clone(), properties });
            }

            if is_directory && wanted.descends(&name) {
                // A directory that has just been deleted counts as empty.
                waiting.extend(self.children(&base, &name).unwrap_or_default());
            }
        }
        Ok((entries, false))
    }

    /// The entries of `base/below` with names relative to `base`.
    fn children(&self, base: &str, below: &str) -> Result<Waiting, Error> {
        let path = join(base, below);
        let flags = if below.is_empty() { OFlags::empty() } else { OFlags::NOFOLLOW };
        let named = |(name, is_directory): (OsString, bool)| {
            (file_names::as_text(&name).into_owned(), is_directory)
        };
        let found = self
            .root
            .entries(&path, flags)
            .and_then(|found| found.map(|entry| entry.map(named)).collect());
        let mut found: Vec<(String, bool)> = or_packed(found, || self.packs.children(&path))?;

        let is_job =
            |path: &PathBuf| path.starts_with("workitems") && path.iter().count() == TASK_DEPTH - 1;
        if let Some(job) = inside(&path).filter(is_job) {
            found.extend(self.packs.tasks(&job)?.into_iter().map(|task| (task.into(), true)));
        }

        let shared = self.packs.shared_below(&path, usize::MAX)?;
        found.extend(
            shared.iter().filter_map(|task| Some((task.split('/').next()?.to_owned(), true))),
        );

        found.retain(|(name, _)| name != packs::FOLDER || !packs::is_of_packs(&join(&path, name)));
        Ok(found
            .into_iter()
            .map(|(name, is_directory)| (join(below, &name), is_directory))
            .collect())
    }

    /// Returns the directories of the packed tasks in the job directories `jobs`, relative to the
    /// node's root.
    pub fn packed_tasks<'a>(&'a self, jobs: &'a [PathBuf]) -> impl Iterator<Item = PathBuf> + 'a {
        let of_job = |job: &'a PathBuf| {
            self.packs.tasks(job).into_iter().flatten().map(|task| job.join(task.as_str()))
        };
        let shared = self.packs.shared_below(packs::JOBS, usize::MAX).into_iter().flatten();
        jobs.iter()
            .flat_map(of_job)
            .chain(shared.map(|task| Path::new(packs::JOBS).join(task.as_str())))
    }
}

impl Root {
    /// Lists a directory's entries as pairs of name and is-directory flag.
    pub(super) fn entries(
        &self,
        path: &str,
        flags: OFlags,
    ) -> Result<impl Iterator<Item = Result<(OsString, bool), Error>>, Error> {
        let mut directory = Dir::new(self.open(path, flags | OFlags::RDONLY | OFlags::DIRECTORY)?)
            .map_err(refuse)?;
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
                Ok((
                    OsStr::from_bytes(entry.file_name().to_bytes()).to_owned(),
                    kind == FileType::Directory,
                ))
            });
            Some(entry.map_err(refuse))
        });

        Ok(entries.filter(|entry| !matches!(entry, Ok((name, _)) if name == "." || name == "..")))
    }
}

pub(super) fn join(a: &str, b: &str) -> String {
    match (a.is_empty(), b.is_empty()) {
        (true, _) => b.to_owned(),
        (false, true) => a.to_owned(),
        (false, false) => format!("{a}/{b}"),
    }
}

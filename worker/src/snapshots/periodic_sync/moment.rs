//! Captures the named files at one moment, without stopping the task. Blocking.
//!
//! 1. The files in use are hashed, the largest first.
//! 2. Their metadata is read until two passes agree. That is the *moment*: each of them counts at
//!    its length then, and must begin with what was hashed.
//! 3. The small ones are copied at once, so that a state file need not outlast a long upload.
//! 4. All files are listed. Any other file must have been unchanged since the moment, and one that
//!    was created after the moment is left out.
//!
//! A file that breaks one of these conditions [spoils](Spoiled) the capture. A name that
//! appears after the look before the capture, and is gone before step 4, is not noticed.

use super::live_file::{LiveFile, Spoiled};
use super::named_files::{FileStamp, NamedFiles, Sightings, changed_ns};
use crate::snapshots::changes::{ContentSource, FileChange, StageChanges};
use crate::snapshots::upper_layer::{LayerEntry, Listing};
use lote_shared::snapshots::index::{EntryContent, TreeEntry};
use lote_types::protocol::results_delivery::Remarks;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, Metadata};
use std::io::{self, Read, Seek};
use std::sync::Arc;

/// How much of the files is copied to the stage, in bytes.
const COPIES_BYTES_MAX: u64 = 64 << 20;
/// How many of the other files are held open until they are uploaded.
const DESCRIPTORS_MAX: usize = 16;
const PASSES_MAX: usize = 200;

/// Paths relative to the task's folder.
pub type Paths = BTreeSet<Vec<u8>>;

/// Which files a capture expects, and how it treats them.
pub struct CapturePlan<'a> {
    /// The files at a look shortly before the capture.
    pub earlier: &'a Sightings,
    /// The files that the task may write during the capture. They need not exist.
    pub in_use: Paths,
    /// The files that the capture ignores.
    pub excluded: &'a Paths,
}

pub struct Capture {
    pub changes: StageChanges,
    /// The stamps of the paths at the moment.
    pub stamps: BTreeMap<Vec<u8>, FileStamp>,
    /// The files that may have been open for writing at the moment.
    pub open: Paths,
    /// A look at the files shortly after the moment.
    pub later: Sightings,
}

/// The files in use at one instant, which lies between two readings of the file system's clock.
struct Moment {
    in_use: Listing<'static>,
    earliest_ns: i64,
    latest_ns: i64,
}

pub fn capture(files: &NamedFiles, plan: &CapturePlan) -> io::Result<Capture> {
    let hashes = hash_files_in_use(files, plan)?;
    let moment = find_moment(files, &plan.in_use)?;

    let mut copies = Copies::new(files);
    let (in_use, mut open) = take_files_in_use(files, &moment, hashes, &mut copies)?;

    let mut listing = files.list()?;
    let later = files.inspect(&listing, plan.earlier)?;
    rewind_to_moment(files, plan, &moment, &mut listing)?;

    let mut stamps: BTreeMap<_, _> = stamps_of(&listing).collect();
    stamps.extend(stamps_of(&moment.in_use));
    let is_open = |path: &&Vec<u8>| later.get(*path).is_some_and(|file| file.is_open);
    open.extend(listing.keys().filter(is_open).cloned());

    let mut changes = StageChanges::from_listing(&files.layer, listing, &files.base)?;
    changes.is_interim = true;
    take_other_files(&mut changes, &mut copies)?;

    let mut orphans = Paths::new();
    for change in in_use {
        let path = change.entry.path.clone();
        if !changes.insert_below_parent(change) {
            orphans.insert(path);
        }
    }
    Spoiled::unless_empty(orphans)?;

    hold_largest_files(&mut changes);
    Ok(Capture { changes, stamps, open, later })
}

fn stamps_of(listing: &Listing) -> impl Iterator<Item = (Vec<u8>, FileStamp)> {
    listing.iter().map(|(path, entry)| (path.clone(), FileStamp::of(entry)))
}

/// The small files come last, because they are the ones that are rewritten often.
fn hash_files_in_use(
    files: &NamedFiles,
    plan: &CapturePlan,
) -> io::Result<BTreeMap<Vec<u8>, EntryContent>> {
    let mut paths: Vec<&Vec<u8>> = plan.in_use.iter().collect();
    paths.sort_by_key(|path| Reverse(plan.earlier.get(*path).map(|file| file.stamp.length())));

    let mut hashes = BTreeMap::new();
    for path in paths {
        let Ok(file) = files.layer.file(path) else { continue };
        let length = file.metadata()?.len();
        hashes.insert(path.clone(), EntryContent::of_file(file.take(length))?);
    }
    Ok(hashes)
}

fn find_moment(files: &NamedFiles, in_use: &Paths) -> io::Result<Moment> {
    let pass = || -> io::Result<Listing<'static>> {
        let mut listing = Listing::new();
        for path in in_use {
            match files.layer.look_up(path)? {
                LayerEntry::Vanished => {}
                entry => _ = listing.insert(path.clone(), entry),
            }
        }
        Ok(listing)
    };

    let mut moving = Paths::new();
    for _ in 0..PASSES_MAX {
        let earliest_ns = files.clock_ns()?;
        let first = pass()?;
        let second = pass()?;

        let has_moved = |path: &&Vec<u8>| {
            first.get(*path).map(FileStamp::of) != second.get(*path).map(FileStamp::of)
        };
        moving = in_use.iter().filter(has_moved).cloned().collect();
        if moving.is_empty() {
            return Ok(Moment { in_use: second, earliest_ns, latest_ns: files.clock_ns()? });
        }
    }
    Err(Spoiled(moving).into())
}

/// Returns the changes of the regular files in use, and which of them may have been open.
fn take_files_in_use(
    files: &NamedFiles,
    moment: &Moment,
    mut hashes: BTreeMap<Vec<u8>, EntryContent>,
    copies: &mut Copies,
) -> io::Result<(Vec<FileChange>, Paths)> {
    let mut present: Vec<_> = moment.regular_files(files).collect();
    present.sort_by_key(|(_, metadata)| metadata.len());

    let mut changes = Vec::new();
    let mut open = Paths::new();
    let mut spoiled = Paths::new();
    for (path, metadata) in present {
        let live = LiveFile {
            layer: Arc::clone(&files.layer),
            path: path.clone(),
            found: metadata.clone(),
            hashed: hashes.remove(path),
            descriptor: None,
        };

        match take_file_in_use(files, live, copies) {
            Ok((change, was_open)) => {
                changes.push(change);
                open.extend(was_open.then(|| path.clone()));
            }
            Err(error) if is_due_to_change(&error) => _ = spoiled.insert(path.clone()),
            Err(error) => return Err(error),
        }
    }

    Spoiled::unless_empty(spoiled)?;
    Ok((changes, open))
}

fn take_file_in_use(
    files: &NamedFiles,
    live: LiveFile,
    copies: &mut Copies,
) -> io::Result<(FileChange, bool)> {
    let path = live.path.clone();
    if live.hashed.is_none() {
        return Err(Spoiled([path].into()).into());
    }

    let described =
        FileChange::from_upper(&files.layer, &path, live.found.clone(), &mut Remarks::default())?;
    let entry = TreeEntry { base: files.base.content_at(&path), ..described.entry };

    // A writer that has closed the file since the moment has also changed it.
    let was_open = files.is_open(&path)? || !live.is_unchanged();
    Ok((copies.take(entry, live)?, was_open))
}

fn is_due_to_change(error: &io::Error) -> bool {
    Spoiled::inside(error).is_some() || error.kind() == io::ErrorKind::NotFound
}

/// Turns a listing from after the moment into that of the moment, without the regular files in use.
fn rewind_to_moment(
    files: &NamedFiles,
    plan: &CapturePlan,
    moment: &Moment,
    listing: &mut Listing,
) -> io::Result<()> {
    let is_judged = |path: &Vec<u8>| !plan.in_use.contains(path) && !plan.excluded.contains(path);
    let has_vanished = |path: &&Vec<u8>| is_judged(path) && !listing.contains_key(*path);
    let mut spoiled: Paths = plan.earlier.keys().filter(has_vanished).cloned().collect();

    listing.retain(|path, entry| {
        let stamp = FileStamp::of(entry);
        let earlier_stamp = plan.earlier.get(path).map(|file| file.stamp);
        if stamp == FileStamp::Folder {
            return true;
        }
        if !is_judged(path) {
            return false;
        }

        let is_older = matches!(
            entry,
            LayerEntry::Upper(metadata) if changed_ns(metadata) < moment.earliest_ns
        );
        if is_older || earlier_stamp == Some(stamp) {
            return true;
        }

        let is_newer = earlier_stamp.is_none()
            && matches!(stamp, FileStamp::File { .. })
            && files.created_ns(path).is_ok_and(|created_ns| created_ns > moment.latest_ns);
        if !is_newer {
            spoiled.insert(path.clone());
        }
        false
    });

    let regular: BTreeSet<_> = moment.regular_files(files).map(|(path, _)| path).collect();
    let others = moment.in_use.iter().filter(|(path, _)| !regular.contains(path));
    listing.extend(others.map(|(path, entry)| (path.clone(), entry.clone())));
    Spoiled::unless_empty(spoiled)
}

/// Has the files that were not in use checked when they are read. The latest ones are copied, if
/// they are small, because the task is most likely to change those next.
fn take_other_files(changes: &mut StageChanges, copies: &mut Copies) -> io::Result<()> {
    let mut latest_first: Vec<&mut FileChange> = changes.inside.values_mut().collect();
    latest_first.sort_by_key(|change| Reverse(change.metadata().map(changed_ns)));

    for change in latest_first {
        let is_in_layer =
            |source: &mut ContentSource| matches!(source, ContentSource::Layer { .. });
        if let Some(ContentSource::Layer { layer, path, found }) =
            change.source.take_if(is_in_layer)
        {
            let live = LiveFile { layer, path, found, hashed: None, descriptor: None };
            *change = copies.take(change.entry.clone(), live)?;
        }
    }
    Ok(())
}

/// Lets the upload of a checkpoint finish after the task has replaced it by the next one.
fn hold_largest_files(changes: &mut StageChanges) {
    let mut largest_first: Vec<&mut LiveFile> = changes
        .inside
        .values_mut()
        .filter_map(|change| match &mut change.source {
            Some(ContentSource::Live(live)) => Some(live),
            _ => None,
        })
        .collect();
    largest_first.sort_by_key(|live| Reverse(live.found.len()));

    for live in largest_first.into_iter().take(DESCRIPTORS_MAX) {
        live.descriptor = live.layer.file(&live.path).ok();
    }
}

impl Moment {
    fn regular_files<'a>(
        &'a self,
        files: &'a NamedFiles,
    ) -> impl Iterator<Item = (&'a Vec<u8>, &'a Metadata)> {
        self.in_use.iter().filter_map(|(path, entry)| match entry {
            LayerEntry::Upper(metadata) if files.layer.is_users_file(metadata) => {
                Some((path, metadata))
            }
            _ => None,
        })
    }
}

/// A nameless file in the stage, which holds the copies one after the other.
struct Copies {
    /// `None` if the disk has no room. The files are then read during the upload.
    file: Option<Arc<File>>,
}

impl Copies {
    fn new(files: &NamedFiles) -> Copies {
        Copies { file: tempfile::tempfile_in(&files.stage.0).ok().map(Arc::new) }
    }

    /// Returns the change that reads a copy of the file, or the file itself if no copy fits.
    fn take(&mut self, mut entry: TreeEntry, live: LiveFile) -> io::Result<FileChange> {
        if let Some(file) = self.file.clone() {
            let mut writer = &*file;
            let offset = writer.stream_position()?;

            if live.found.len() <= COPIES_BYTES_MAX.saturating_sub(offset) {
                match live.copy_to(&mut writer) {
                    Ok(content) => {
                        entry.content = Some(content);
                        let source = Some(ContentSource::Copy(file, offset));
                        return Ok(FileChange { entry, source });
                    }
                    Err(error) if is_out_of_room(&error) => self.file = None,
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(FileChange { entry, source: Some(ContentSource::Live(live)) })
    }
}

fn is_out_of_room(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

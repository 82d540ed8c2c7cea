//! Archives an attempt's changed files (the upper layer of its overlay mount) as the attempt's result. Blocking.
//!
//! The task's user can change the layer at any moment. So no path leaves the layer, and only that user's files are read.

use super::layout::{self, FILES};
use super::stage::Stage;
use crate::beneath::open_beneath;
use lote_shared::folders::archive;
use lote_shared::folders::index::{Content, ENTRIES_MAX, Entry, Index, as_path, invalid, join, split};
use lote_shared::spec::folder::Snapshot;
use rustix::fs::{Dir, OFlags};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, Metadata};
use std::io::{self, BufWriter, Read, Seek, SeekFrom, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

/// The name of Python's bytecode cache folders, which do not count as changes.
const CACHE: &[u8] = b"__pycache__";
/// Each piece of a log repeats this many earlier bytes, so that the receiver can check that it appends to the right file.
const OVERLAP: u64 = 256;
const PIECE_MAX: u64 = 8 << 20;

/// The upper layer of an overlay: the folder that holds a task's writes.
struct Layer {
    root: File,
    user: u32,
}

/// The source of an entry that the task sees.
enum Seen<'a> {
    Upper(Metadata),
    /// An entry of the snapshot that has a new path, because the task renamed a folder above it.
    Moved(&'a Entry),
    Deleted,
}

type Paths<'a> = BTreeMap<Vec<u8>, Seen<'a>>;

impl Layer {
    fn at(path: &Path) -> io::Result<Layer> {
        let root = File::open(path)?;
        Ok(Layer { user: root.metadata()?.uid(), root })
    }

    fn open(&self, path: &[u8], flags: OFlags) -> io::Result<File> {
        let path = as_path(if path.is_empty() { b"." } else { path });
        let opened = open_beneath(self.root.as_fd(), path, flags | OFlags::NOFOLLOW).map_err(io::Error::from);
        opened
            .map(File::from)
            .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
    }

    fn file(&self, path: &[u8]) -> io::Result<File> {
        let file = self.open(path, OFlags::NONBLOCK | OFlags::NOCTTY)?;
        let found = file.metadata()?;
        match found.is_file() && (found.uid() == self.user || self.user == 0) {
            true => Ok(file),
            false => Err(invalid(format!("{} is no file of the task's user", as_path(path).display()))),
        }
    }

    /// Lists all paths at which the task's view differs from `base`, and their parent folders.
    fn list<'a>(&self, base: &'a Index, is_skipped: fn(&[u8]) -> bool) -> io::Result<Paths<'a>> {
        let (mut all, mut moved) = (Paths::new(), BTreeSet::<Vec<u8>>::new());
        // The folders to visit, each paired with the snapshot folder that underlies its parent in the overlay.
        let mut next = vec![(Vec::new(), Some(Vec::new()))];
        while let Some((path, above)) = next.pop() {
            let folder = self.open(&path, OFlags::DIRECTORY)?;
            let origin = match attribute(&folder, "redirect") {
                _ if attribute(&folder, "opaque").is_some_and(|value| value == b"y") => None,
                Some(to) if to.starts_with(b"/") => Some(to[1..].to_vec()),
                to => above.map(|above| join(&above, to.as_deref().unwrap_or(split(&path).1))),
            };
            let names = Dir::read_from(&folder)?
                .take(ENTRIES_MAX + 3)
                .map(|entry| Ok(entry?.file_name().to_bytes().to_vec()));
            let names: BTreeSet<Vec<u8>> = names.collect::<io::Result<_>>()?;
            if moved.contains(split(&path).0) || origin.as_ref() != Some(&path) {
                moved.insert(path.clone());
                hide_below(&mut all, base, &path);
                for (origin, entry) in
                    origin.iter().flat_map(|origin| base.below(origin).map(move |entry| (origin, entry)))
                {
                    let rest = &entry.path[join(origin, b"").len()..];
                    if rest.split(|byte| *byte == b'/').next().is_some_and(|first| !names.contains(first)) {
                        all.insert(join(&path, rest), Seen::Moved(entry));
                    }
                }
            }
            for name in names.iter().filter(|name| !matches!(&name[..], b"." | b"..")) {
                let path = join(&path, name);
                let found = self.open(&path, OFlags::PATH)?.metadata()?;
                match found.is_dir() {
                    true if is_skipped(name) => continue,
                    true => next.push((path.clone(), origin.clone())),
                    false => hide_below(&mut all, base, &path),
                }
                if found.file_type().is_char_device() {
                    all.insert(path, Seen::Deleted);
                } else if found.is_dir() || found.is_file() || found.is_symlink() {
                    all.insert(path, Seen::Upper(found));
                }
            }
            if all.len() > ENTRIES_MAX {
                return Err(invalid(format!("the task has changed more than {ENTRIES_MAX} files")));
            }
        }
        Ok(all)
    }

    /// Adds the content of an entry to a tree archive.
    fn pack(&self, path: Vec<u8>, found: &Metadata, tree: &mut impl Write) -> io::Result<Entry> {
        let content = if found.is_dir() {
            Content::Folder
        } else if found.is_symlink() {
            Content::Link {
                target: rustix::fs::readlinkat(self.open(&path, OFlags::PATH)?, c"", [])?.into_bytes(),
            }
        } else {
            Content::copy(self.file(&path)?.take(found.len()), tree)?
        };
        Ok(Entry::new(path, content, found))
    }
}

fn attribute(folder: &File, name: &str) -> Option<Vec<u8>> {
    let space = if rustix::process::geteuid().is_root() { "trusted" } else { "user" };
    let mut value = [0; 4_096];
    let length = rustix::fs::fgetxattr(folder, format!("{space}.overlay.{name}"), &mut value[..]).ok()?;
    Some(value[..length].to_vec())
}

fn hide_below(all: &mut Paths, base: &Index, folder: &[u8]) {
    all.extend(base.below(folder).map(|entry| (entry.path.clone(), Seen::Deleted)));
}

/// Writes a tree archive, with the contents from `fill`, to a new file; `None` if the tree is empty.
fn write_tree(
    stage: &Stage,
    fill: impl FnOnce(&mut BufWriter<File>) -> io::Result<Index>,
) -> io::Result<Option<File>> {
    let mut tree = BufWriter::new(tempfile::tempfile_in(&stage.0)?);
    let index = fill(&mut tree)?;
    if index.entries.is_empty() && index.home.is_empty() && index.dropped.is_empty() {
        return Ok(None);
    }
    tree.write_all(&archive::ending(&index)?.0)?;
    tree.rewind()?;
    Ok(Some(tree.into_inner()?))
}

/// Packs the changes of an attempt that has ended. `logs` are the paths of its output files in the folder.
pub fn result(stage: &Stage, snapshot: &Snapshot, logs: &[Vec<u8>]) -> io::Result<Option<File>> {
    let (upper, layout, nothing) = (Layer::at(&stage.upper(0))?, stage.layout()?, Index::default());
    let is_untouched = std::fs::read_dir(stage.upper(0))?.next().is_none();
    let base = if is_untouched { Index::default() } else { layout::index_of(&layout)? };
    write_tree(stage, |tree| {
        let mut index = Index::default();
        for (path, seen) in upper.list(&base, |name| name == CACHE)? {
            let old = base.get(&path);
            let entry = match seen {
                Seen::Deleted if old.is_none() => continue,
                Seen::Deleted => Entry { path, ..Entry::default() },
                Seen::Moved(entry) => {
                    if entry.length() > 0 {
                        io::copy(&mut File::open(layout.join(FILES).join(as_path(&entry.path)))?, tree)?;
                    }
                    Entry { path, ..entry.clone() }
                }
                Seen::Upper(found) => {
                    // The file may be unchanged: the overlay copies a file up as soon as it is opened for writing.
                    let may_be_same = !found.is_dir()
                        && old.is_some_and(|old| found.is_symlink() || old.length() == found.len());
                    if may_be_same && Some(&upper.pack(path.clone(), &found, &mut io::sink())?) == old {
                        continue;
                    }
                    Entry {
                        log_from: (found.is_file() && logs.contains(&path)).then_some(0),
                        ..upper.pack(path, &found, tree)?
                    }
                }
            };
            index.entries.push(Entry { base: old.and_then(|old| old.content.clone()), ..entry });
        }
        if let Ok(home) = Layer::at(&stage.home()) {
            for (path, seen) in home.list(&nothing, |name| name == CACHE || name.starts_with(b"."))? {
                if let Seen::Upper(found) = seen
                    && (found.is_dir() || (found.is_file() && found.mtime() != 0 && !path.starts_with(b".")))
                {
                    index.home.push(home.pack(path, &found, tree)?);
                }
            }
        }
        if index.home.iter().all(Entry::is_folder) {
            index.home.clear();
        }
        for (number, other) in (1..).zip(&snapshot.others) {
            let changed =
                Layer::at(&stage.upper(number)).and_then(|layer| layer.list(&nothing, |name| name == CACHE));
            // Do not count empty files as changes, because tools leave empty lock files.
            let is_change =
                |seen: &Seen| !matches!(seen, Seen::Upper(found) if found.is_dir() || found.len() == 0);
            index
                .dropped
                .extend(changed.is_ok_and(|all| all.values().any(is_change)).then(|| other.path.clone()));
        }
        Ok(index)
    })
}

/// Packs the bytes appended to each output file. `sent` maps each path to the length sent so far, and is updated.
pub fn new_output(stage: &Stage, sent: &mut BTreeMap<Vec<u8>, Option<u64>>) -> io::Result<Option<File>> {
    let upper = Layer::at(&stage.upper(0))?;
    write_tree(stage, |tree| {
        let mut entries = BTreeMap::new();
        for (path, sent) in sent {
            let Ok(mut file) = upper.file(path) else { continue };
            let found = file.metadata()?;
            if *sent >= Some(found.len()) {
                continue;
            }
            let from = file.seek(SeekFrom::Start(sent.unwrap_or(0).saturating_sub(OVERLAP)))?;
            let base = sent.is_none().then(|| layout::index_of(&stage.layout()?)).transpose()?;
            let base = base.and_then(|base| base.get(path)?.content.clone());
            let entry = Entry::new(path.clone(), Content::copy(file.take(PIECE_MAX), tree)?, &found);
            *sent = Some(from + entry.length());
            entries.insert(path.clone(), Entry { base, log_from: Some(from), ..entry });
            for folder in (0..path.len()).filter(|at| path[*at] == b'/').map(|at| path[..at].to_vec()) {
                let found = upper.open(&folder, OFlags::PATH)?.metadata()?;
                entries.insert(folder.clone(), Entry::new(folder, Content::Folder, &found));
            }
        }
        Ok(Index { entries: entries.into_values().collect(), is_interim: true, ..Index::default() })
    })
}

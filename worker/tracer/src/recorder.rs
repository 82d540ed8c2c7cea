//! Looks at each path just before the task does, and keeps what was there the first time.

mod resolve;
#[cfg(test)]
mod tests;

use crate::places::{Area, Places};
use libc::pid_t;
use lote_reads::comparison::Found;
use lote_reads::disk;
use lote_reads::list::{Entry, Fact, Listing, Place, ending};
use lote_reads::trace::Trace;
use lote_shared::snapshots::index::{as_path, parents, split};
use resolve::Resolver;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::ffi::OsStringExt;

/// Beyond this number of paths, the files of a machine are recorded folder by folder.
const PATHS_MAX: usize = 100_000;
const CODE_ENDINGS: [&[u8]; 7] = [b".so", b".py", b".R", b".pm", b".rb", b".js", b".jar"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    Look,
    /// Does not follow a link at the end of the path.
    Link,
    Execute,
}

/// All maps have the paths as a list has them.
pub struct Recorder {
    places: Places,
    resolver: Resolver,
    paths_max: usize,
    facts: BTreeMap<Vec<u8>, (Place, Fact)>,
    listings: BTreeMap<Vec<u8>, (Place, Listing)>,
    summaries: BTreeMap<Vec<u8>, (Place, Fact)>,
    /// Each has whether it is outside the task's folder and project.
    written: BTreeMap<Vec<u8>, bool>,
    commands: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    /// Grows whenever the trace may have changed.
    pub version: u64,
}

impl Recorder {
    pub fn new(places: Places) -> Recorder {
        Recorder {
            places,
            resolver: Resolver::default(),
            paths_max: PATHS_MAX,
            facts: BTreeMap::new(),
            listings: BTreeMap::new(),
            summaries: BTreeMap::new(),
            written: BTreeMap::new(),
            commands: BTreeMap::new(),
            version: 0,
        }
    }

    /// Returns whether nothing is at the path.
    pub fn read(&mut self, thread: pid_t, path: &[u8], access: Access) -> bool {
        self.note_command(path);
        let (real, found) = self.resolve(thread, path, access);
        let is_missing = found == Found::Missing;
        self.note(&real, found, access);
        is_missing
    }

    /// Notes a name that the task creates, empties or removes. The call may yet fail.
    pub fn write(&mut self, thread: pid_t, path: &[u8], access: Access) {
        let (real, found) = self.resolve(thread, path, access);
        if found == Found::Folder {
            self.resolver.forget_folders();
            // Only an empty folder can be removed or replaced.
            if !as_path(&real).read_dir().is_ok_and(|mut entries| entries.next().is_none()) {
                return;
            }
        }

        let Some((area, listed)) = self.places.classify(&real) else { return };
        if area != Area::System && found != Found::Other && !self.written.contains_key(listed) {
            // `mkdir -p` of an empty folder must not hide what the user puts there later.
            let is_outside = area == Area::Machine;
            if found == Found::Folder && is_outside && !self.listings.contains_key(listed) {
                return;
            }
            self.written.insert(listed.to_vec(), is_outside);
            self.version += 1;
        }
    }

    /// Notes a file whose metadata the task changes.
    pub fn touch(&mut self, thread: pid_t, path: &[u8]) {
        let (real, found) = self.resolve(thread, path, Access::Look);
        self.note(&real, found, Access::Look);
        if let Some((_, Fact::File(stamp))) = self.facts.get_mut(&real) {
            stamp.changed_ns = None;
            self.version += 1;
        }
    }

    /// If a rename fails, `mv` reads the source. So that must not count as the task's own.
    pub fn move_away(&mut self, thread: pid_t, path: &[u8]) {
        let (real, found) = self.resolve(thread, path, Access::Link);
        if found == Found::Folder {
            self.resolver.forget_folders();
        } else {
            self.note(&real, found, Access::Link);
            self.write(thread, &real, Access::Link);
        }
    }

    /// `folder` has no links in it.
    pub fn list(&mut self, folder: &[u8], is_import: bool) {
        let Some((area, listed)) = self.places.classify(folder) else { return };
        let is_own = area == Area::Machine && self.is_own(area, listed);
        if area == Area::System || is_own || !folder.starts_with(b"/") {
            return;
        }
        if self.listings.get(listed).is_some_and(|(_, known)| is_import || !known.is_import) {
            return;
        }

        if let Ok(names) = disk::list(as_path(folder)) {
            let place = self.place(area, folder);
            self.listings.insert(listed.to_vec(), (place, Listing { names, is_import }));
            self.version += 1;
        }
    }

    pub fn trace(&self) -> Trace {
        let mut entries = Vec::new();
        let mut add = |path: &[u8], place, fact| {
            entries.push(Entry { path: path.to_vec(), place, fact });
        };

        for (path, (place, fact)) in self.facts.iter().chain(&self.summaries) {
            // A project's file may have been read before the task replaced it.
            if *fact == Fact::Present || !self.written.contains_key(path) {
                add(path, *place, fact.clone());
            }
        }
        let imports = ImportEvidence::new(&self.facts);
        for (path, (place, listing)) in &self.listings {
            let is_import = imports.confirms(path, listing.is_import);
            let mut names = listing.names.clone();
            // A file that the task makes later is not one that it lacks.
            if *place == Place::Task {
                names.extend(self.written_names(path));
            }
            add(path, *place, Fact::Listing(Listing { names, is_import }));
        }

        let outside = self.written.iter().filter(|(_, is_outside)| **is_outside);
        let is_gone = |path: &[u8]| as_path(path).symlink_metadata().is_err();
        // Temporary names would give each task a list of its own.
        let lasting =
            outside.filter(|(path, _)| !(self.places.is_temporary(path) && is_gone(path)));
        for (path, _) in lasting.take(self.paths_max) {
            add(path, Place::Machine, Fact::Written);
        }
        Trace::Observed { entries, commands: self.commands.clone() }
    }

    fn written_names(&self, folder: &[u8]) -> impl Iterator<Item = Vec<u8>> {
        let later = self.written.range(folder.to_vec()..).map(|(path, _)| path);
        let below = later.take_while(move |path| path.starts_with(folder));
        let children = below.filter(|path| !path.starts_with(b"/")).map(|path| split(path));
        children.filter(move |(above, _)| *above == folder).map(|(_, name)| name.to_vec())
    }

    /// Also notes the links on the way.
    fn resolve(&mut self, thread: pid_t, path: &[u8], access: Access) -> (Vec<u8>, Found) {
        let resolved = self.resolver.resolve(thread, path, access != Access::Link);
        for (link, target) in resolved.links {
            self.note(&link, Found::Link(target), access);
        }
        (resolved.path, resolved.found)
    }

    fn note(&mut self, real: &[u8], found: Found, access: Access) {
        let Some((area, listed)) = self.places.classify(real) else { return };
        let known = self.facts.get(listed).map(|(_, fact)| fact);
        let is_new = known.is_none_or(|fact| *fact == Fact::Library && access == Access::Execute);
        if !is_new || listed.is_empty() || self.is_own(area, listed) {
            return;
        }

        let fact = match (area, found) {
            (_, Found::Other) | (Area::System, Found::Missing | Found::Folder) => return,
            (Area::System, Found::File(_)) if access != Access::Execute && is_code(real) => {
                Fact::Library
            }
            (Area::System, _) if access != Access::Execute => return,
            (_, Found::Missing) => Fact::Missing,
            (Area::Task | Area::Project, _) => Fact::Present,
            (_, Found::Folder) => Fact::Folder,
            (_, Found::Link(target)) => Fact::Link(target),
            (_, Found::File(stamp)) => Fact::File(stamp),
        };

        let place = self.place(area, real);
        if area == Area::Machine
            && self.facts.len() >= self.paths_max
            && self.summarize(real, place)
        {
            return;
        }
        self.facts.insert(listed.to_vec(), (place, fact));
        self.version += 1;
    }

    /// Records the whole folder of a path. Returns false if it cannot be listed.
    fn summarize(&mut self, path: &[u8], place: Place) -> bool {
        let (folder, _) = split(path);
        if !self.summaries.contains_key(folder) {
            let Ok(digest) = disk::summarize(as_path(folder)) else { return false };
            self.summaries.insert(folder.to_vec(), (place, Fact::Summary(digest)));
            self.version += 1;
        }
        true
    }

    /// A project may later supply files in a folder that the task has made, but a machine does not.
    fn is_own(&self, area: Area, listed: &[u8]) -> bool {
        self.written.contains_key(listed)
            || (area == Area::Machine && parents(listed).any(|it| self.written.contains_key(it)))
    }

    fn place(&mut self, area: Area, real: &[u8]) -> Place {
        match area {
            Area::Task => Place::Task,
            Area::Project => Place::Project,
            Area::Machine if self.resolver.is_on_network(split(real).0) => Place::Network,
            Area::Machine | Area::System => Place::Machine,
        }
    }

    /// Notes what `PATH` gives for a name that the task looks up in one of its folders.
    fn note_command(&mut self, path: &[u8]) {
        let (folder, name) = split(path);
        let folders = &self.places.search_folders;
        if !self.commands.contains_key(name) && folders.iter().any(|it| it == as_path(folder)) {
            let program = disk::find_program(as_path(name), folders);
            self.commands.insert(name.to_vec(), program.map(|it| it.into_os_string().into_vec()));
            self.version += 1;
        }
    }
}

/// Whether a file of the system may name variables.
fn is_code(path: &[u8]) -> bool {
    let (folder, name) = split(path);
    ending(name).is_some_and(|ending| CODE_ENDINGS.contains(&ending))
        || name.windows(4).any(|part| part == b".so.")
        || folder.ends_with(b"/bin")
        || folder.ends_with(b"/etc/R")
}

/// What a task has read of Python's files. Other programs look at folders as an import does.
struct ImportEvidence<'a> {
    folders_with_code: BTreeSet<&'a [u8]>,
    reads_package_metadata: bool,
}

impl<'a> ImportEvidence<'a> {
    fn new(facts: &'a BTreeMap<Vec<u8>, (Place, Fact)>) -> ImportEvidence<'a> {
        let existing = facts.iter().filter(|(_, (_, fact))| *fact != Fact::Missing);
        let paths = existing.map(|(path, _)| split(path));
        let code = paths.clone().filter(|(_, name)| name.ends_with(b".py"));
        ImportEvidence {
            folders_with_code: code.map(|(folder, _)| folder).collect(),
            reads_package_metadata: paths.clone().any(|(it, _)| it.ends_with(b".dist-info")),
        }
    }

    fn confirms(&self, folder: &[u8], looks_like_import: bool) -> bool {
        if folder.ends_with(b"/site-packages") || folder.ends_with(b"/dist-packages") {
            return !self.reads_package_metadata;
        }
        looks_like_import && self.folders_with_code.contains(folder)
    }
}

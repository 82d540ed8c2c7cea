//! Looks at each path just before the task does, and keeps what was there the first time.

#[cfg(test)]
mod tests;

use crate::TraceSettings;
use crate::operation::{Access, OpenFlags, Operation, Witness};
use crate::places::{Area, Places, is_code};
use crate::resolve::{Resolver, TaskRoot};
use crate::shell_patterns;
use libc::pid_t;
use lote_keeper::observers::messages::TaskDescription;
use lote_reads::comparison::Found;
use lote_reads::list::{Entry, Fact, FileContent, Listing, Place};
use lote_reads::trace::Trace;
use lote_reads::{disk, python_packages};
use lote_shared::file_pattern::matches_path;
use lote_shared::snapshots::index::{parents, split};
use rustix::fs::Access as Rights;
use rustix::io::Errno;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// Beyond this number of paths, the files of a machine are recorded folder by folder.
const PATHS_MAX: usize = 100_000;

/// All maps have the paths as a list has them.
pub struct Recorder {
    places: Places,
    resolver: Resolver,
    paths_max: usize,
    facts: BTreeMap<Vec<u8>, (Place, Fact)>,
    listings: BTreeMap<Vec<u8>, (Place, Listing)>,
    summaries: BTreeMap<Vec<u8>, (Place, Fact)>,
    written: BTreeMap<Vec<u8>, WrittenPath>,
    /// The files among `facts` that the task has opened to read them.
    opened: BTreeSet<Vec<u8>>,
    /// The contents of those whose stamps would not show a further change.
    young_files: BTreeMap<Vec<u8>, FileContent>,
    /// Like `opened`, for the files in the task's folder.
    opened_in_task: BTreeSet<Vec<u8>>,
    /// The patterns for which shells have listed each subfolder of the task. They are empty once a
    /// process may have looked for any name.
    patterns: BTreeMap<Vec<u8>, BTreeSet<String>>,
    /// The paths of the machine that the task was not allowed to reach, read or list.
    denied: BTreeSet<Vec<u8>>,
    commands: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    /// Grows whenever the trace may have changed.
    version: u64,
}

struct WrittenPath {
    /// Whether it is outside the task's folder and project.
    is_outside: bool,
    /// What was there before the first write.
    before: Found,
}

impl Witness for Recorder {
    fn record(&mut self, thread: pid_t, operation: Operation<'_>) {
        match operation {
            Operation::Look(path, access) => _ = self.read(thread, path, access),
            Operation::TestReading(path) => _ = self.look_up_to_read(thread, path, Access::Look),
            Operation::Open(path, flags) => self.open(thread, path, flags),
            Operation::MakeName(path) | Operation::MakeFolder(path) | Operation::Remove(path) => {
                self.write(thread, path, Access::Link);
            }
            Operation::SetMode(path) => self.touch(thread, path),
            Operation::Link { source, target } => {
                self.touch(thread, source);
                self.write(thread, target, Access::Link);
            }
            Operation::Rename { source, target } => {
                self.move_away(thread, source);
                self.write(thread, target, Access::Link);
            }
            Operation::List { folder, is_import } => self.list(thread, folder, is_import),
            // The file was noted when the task opened it.
            Operation::EmptyOpenFile(_) => {}
        }
    }

    fn resolver(&mut self) -> &mut Resolver {
        &mut self.resolver
    }

    fn version(&self) -> u64 {
        self.version
    }

    fn save(&mut self, blindness: Option<&str>) -> Trace {
        blindness.map_or_else(|| self.trace(), |reason| Trace::Blind(reason.to_owned()))
    }
}

impl Recorder {
    pub fn new(settings: &TraceSettings, task: &TaskDescription, root: TaskRoot) -> Recorder {
        let mut resolver = Resolver::new(root);
        let places = Places::new(settings, task, |path| resolver.find_folder(path));
        Recorder {
            places,
            resolver,
            paths_max: PATHS_MAX,
            facts: BTreeMap::new(),
            listings: BTreeMap::new(),
            summaries: BTreeMap::new(),
            written: BTreeMap::new(),
            opened: BTreeSet::new(),
            young_files: BTreeMap::new(),
            opened_in_task: BTreeSet::new(),
            patterns: BTreeMap::new(),
            denied: BTreeSet::new(),
            commands: BTreeMap::new(),
            version: 0,
        }
    }

    fn path(&self, real: &[u8]) -> PathBuf {
        self.resolver.root.path(real)
    }

    fn open(&mut self, thread: pid_t, path: &[u8], flags: OpenFlags) {
        let access = flags.access();
        // Such a name is usually a random one, for which the task has not looked.
        if flags.is_exclusive() && self.is_new_among_sent(thread, path, access) {
            return self.write(thread, path, access);
        }

        let is_missing = if flags.reads() {
            self.read_content(thread, path, access)
        } else if flags.empties() {
            false
        } else if flags.needs_reading() {
            let (_, is_missing) = self.look_up_to_read(thread, path, access);
            is_missing
        } else {
            self.read(thread, path, access)
        };

        let is_written = flags.empties() || flags.only_writes() || (is_missing && flags.creates());
        if is_written || (flags.writes() && self.is_program_state(thread, path, access)) {
            self.write(thread, path, access);
        }
    }

    /// Whether the path is in the task's folder or project, and nothing is there.
    fn is_new_among_sent(&mut self, thread: pid_t, path: &[u8], access: Access) -> bool {
        let (real, found) = self.resolve(thread, path, access);
        found == Found::Missing
            && matches!(self.places.classify(&real), Some((Area::Task | Area::Project, _)))
    }

    /// Libraries update their databases in hidden folders. Elsewhere, a database that changes
    /// while the task has it open may be an input that someone else has changed.
    fn is_program_state(&mut self, thread: pid_t, path: &[u8], access: Access) -> bool {
        let (real, _) = self.resolve(thread, path, access);
        matches!(self.places.classify(&real), Some((Area::Machine, _)))
            && parents(&real).any(|parent| split(parent).1.starts_with(b"."))
    }

    /// Returns whether nothing is at the path.
    fn read(&mut self, thread: pid_t, path: &[u8], access: Access) -> bool {
        let (_, is_missing) = self.look_up(thread, path, access);
        is_missing
    }

    /// Like [`Recorder::read`], for a file whose bytes the task may read.
    fn read_content(&mut self, thread: pid_t, path: &[u8], access: Access) -> bool {
        let (real, is_missing) = self.look_up_to_read(thread, path, access);
        if let Some((Area::Task, listed)) = self.places.classify(&real)
            && matches!(self.facts.get(listed), Some((_, Fact::Present)))
        {
            self.version += u64::from(self.opened_in_task.insert(listed.to_vec()));
        }

        // A file that the task has overwritten without a look has no fact, and is no input.
        if self.facts.contains_key(&real) && self.opened.insert(real.clone()) {
            self.hash_if_young(real);
            self.version += 1;
        }
        is_missing
    }

    fn hash_if_young(&mut self, real: Vec<u8>) {
        if let Some((_, Fact::File(stamp))) = self.facts.get(&real)
            && disk::is_young(*stamp)
            && stamp.bytes <= disk::HASHED_BYTES_MAX
            && let Some(content) = disk::hash(&self.path(&real), stamp.bytes)
        {
            self.young_files.insert(real, content);
        }
    }

    /// Notes what is at the path. Returns the path without links, and whether nothing is there.
    fn look_up(&mut self, thread: pid_t, path: &[u8], access: Access) -> (Vec<u8>, bool) {
        self.note_command(path);
        let (real, found) = self.resolve(thread, path, access);
        let is_missing = found == Found::Missing;
        if found == Found::Other {
            self.note_if_denied(&real, Rights::EXISTS);
        }
        self.note(&real, found, access);
        (real, is_missing)
    }

    /// Like [`Recorder::look_up`], for a call that needs the right to read or to list.
    fn look_up_to_read(&mut self, thread: pid_t, path: &[u8], access: Access) -> (Vec<u8>, bool) {
        let (real, is_missing) = self.look_up(thread, path, access);
        if !is_missing {
            self.note_if_denied(&real, Rights::READ_OK);
        }
        (real, is_missing)
    }

    /// The observer has the rights of its task.
    fn note_if_denied(&mut self, real: &[u8], rights: Rights) {
        if matches!(self.places.classify(real), Some((Area::Machine, _)))
            && self.denied.len() < self.paths_max
            && rustix::fs::access(self.path(real), rights) == Err(Errno::ACCESS)
        {
            self.version += u64::from(self.denied.insert(real.to_vec()));
        }
    }

    /// Notes a name that the task creates, empties or removes. The call may yet fail.
    fn write(&mut self, thread: pid_t, path: &[u8], access: Access) {
        let (real, found) = self.resolve(thread, path, access);
        if found == Found::Folder {
            self.resolver.forget_folders();
            // Only an empty folder can be removed or replaced.
            if !self.path(&real).read_dir().is_ok_and(|mut entries| entries.next().is_none()) {
                return;
            }
        }

        let Some((area, listed)) = self.places.classify(&real) else {
            if let Some(near) = self.places.near_task(&real) {
                self.version += u64::from(self.facts.remove(&near).is_some());
            }
            return;
        };
        if area != Area::System && found != Found::Other && !self.written.contains_key(listed) {
            // `mkdir -p` of an empty folder must not hide what the user puts there later.
            let is_outside = area == Area::Machine;
            if found == Found::Folder && is_outside && !self.listings.contains_key(listed) {
                return;
            }
            self.written.insert(listed.to_vec(), WrittenPath { is_outside, before: found });
            self.version += 1;
        } else if matches!(self.facts.get(listed), Some((_, Fact::Missing))) {
            // The trace depends on whether the task leaves something there.
            self.version += 1;
        }
    }

    /// Notes a file whose metadata the task changes.
    fn touch(&mut self, thread: pid_t, path: &[u8]) {
        let (real, found) = self.resolve(thread, path, Access::Look);
        self.note(&real, found, Access::Look);
        if let Some((_, Fact::File(stamp))) = self.facts.get_mut(&real) {
            stamp.changed_ns = None;
            self.version += 1;
        }
    }

    /// If a rename fails, `mv` reads the source. So that must not count as the task's own.
    fn move_away(&mut self, thread: pid_t, path: &[u8]) {
        let (real, found) = self.resolve(thread, path, Access::Link);
        if found == Found::Folder {
            self.resolver.forget_folders();
        } else {
            self.note(&real, found, Access::Link);
            self.write(thread, &real, Access::Link);
        }
    }

    /// `folder` has no links in it.
    fn list(&mut self, thread: pid_t, folder: &[u8], is_import: bool) {
        let Some((area, listed)) = self.places.classify(folder) else { return };
        if area == Area::System || !folder.starts_with(b"/") {
            return;
        }
        if area == Area::Task && !listed.is_empty() && !is_import {
            self.note_patterns(thread, listed);
        }
        if self.listings.get(listed).is_some_and(|(_, known)| is_import || !known.is_import) {
            return;
        }

        if let Ok(names) = disk::list(&self.path(folder)) {
            let place = self.place(area, folder);
            self.listings.insert(listed.to_vec(), (place, Listing { names, is_import }));
            self.version += 1;
        }
    }

    fn note_patterns(&mut self, thread: pid_t, folder: &[u8]) {
        let known = self.patterns.get(folder);
        if known.is_some_and(BTreeSet::is_empty) {
            return;
        }

        let mut patterns = BTreeSet::from_iter(shell_patterns::find(thread));
        if !patterns.is_empty() {
            patterns.extend(known.into_iter().flatten().cloned());
        }
        if known != Some(&patterns) {
            self.patterns.insert(folder.to_vec(), patterns);
            self.version += 1;
        }
    }

    fn trace(&self) -> Trace {
        let mut entries = Vec::new();
        let mut add = |path: &[u8], place, fact| {
            entries.push(Entry { path: path.to_vec(), place, fact });
        };

        for (path, (place, fact)) in self.facts.iter().chain(&self.summaries) {
            // An inode of 0 marks a file that has changed while the task ran.
            let is_steady = matches!(fact, Fact::File(stamp) if stamp.inode != 0);
            let content = self.young_files.get(path).filter(|_| is_steady);
            if self.is_input(path, fact) {
                add(path, *place, content.map_or_else(|| fact.clone(), |it| Fact::Content(*it)));
            }
        }
        for (path, (place, fact)) in &self.facts {
            if *fact == Fact::Missing && self.has_made_lasting(path) {
                add(path, *place, Fact::Created);
            }
        }
        for path in self.denied.iter().filter(|path| !self.is_in_own_folder(path)) {
            add(path, Place::Machine, Fact::Denied);
        }
        for path in self.opened_in_task.iter().filter(|path| self.may_have_searched_for(path)) {
            add(path, Place::Task, Fact::Opened);
        }

        let imports = ImportEvidence::new(self);
        for (path, (place, listing)) in &self.listings {
            let is_import = imports.confirms(path, listing.is_import);
            let mut names = listing.names.clone();
            if *place == Place::Task {
                // A file that the task makes later is not one that it lacks.
                names.extend(self.written_names(path));
                if !is_import && let Some(fact) = self.describe_subfolder(path, &names) {
                    add(path, *place, fact);
                }
            } else if path.starts_with(b"/")
                && (self.has_written(path) || self.is_in_own_folder(path))
            {
                // What others add to the task's own folder later may be meant for it.
                let Ok(last_names) = disk::list(&self.path(path)) else { continue };
                names = last_names;
            }
            add(path, *place, Fact::Listing(Listing { names, is_import }));
        }

        let outside = self.written.iter().filter(|(_, written)| written.is_outside);
        let outcomes = outside.filter_map(|(path, _)| Some((path, self.outcome_of_write(path)?)));
        for (path, fact) in outcomes.take(self.paths_max) {
            add(path, Place::Machine, fact);
        }
        Trace::Observed { entries, commands: self.commands.clone() }
    }

    /// Returns `None` unless the task may have listed this subfolder to find inputs.
    fn describe_subfolder(&self, folder: &[u8], names: &[Vec<u8>]) -> Option<Fact> {
        if folder.is_empty() {
            return None;
        }

        let was_sent = |name: &&Vec<u8>| {
            let written = self.written.get(&[folder, b"/", name.as_slice()].concat());
            written.is_none_or(|written| written.before != Found::Missing)
        };
        let sent: BTreeSet<Vec<u8>> = names.iter().filter(was_sent).cloned().collect();
        if sent.is_empty() {
            return None;
        }

        // Without a match, the shell may have got its pattern from a file or a command.
        let mut patterns = Vec::from_iter(self.patterns.get(folder).into_iter().flatten().cloned());
        let is_matched = |name: &Vec<u8>| {
            patterns.iter().any(|pattern| matches_path(pattern, &String::from_utf8_lossy(name)))
        };
        if !names.iter().any(is_matched) {
            patterns.clear();
        }
        Some(Fact::InputListing { names: sent.into_iter().collect(), patterns })
    }

    /// Whether the task has made this path of its folder or project, and not as a temporary one.
    /// A database removes its `-wal`, but the commits of its other users are in that file.
    fn has_made_lasting(&self, path: &[u8]) -> bool {
        if self.written.get(path).is_none_or(|written| written.is_outside) {
            return false;
        }

        let real = match &self.places.task_folder {
            Some(folder) if !path.starts_with(b"/") => [folder.as_slice(), b"/", path].concat(),
            _ => path.to_vec(),
        };
        path.ends_with(b"-wal") || disk::look(&self.path(&real)) != Found::Missing
    }

    /// Whether the task has listed both its own folder and that of this file in it.
    fn may_have_searched_for(&self, path: &[u8]) -> bool {
        self.has_listed(b"") && self.has_listed(split(path).0)
    }

    /// A listing by Python's import does not count.
    fn has_listed(&self, folder: &[u8]) -> bool {
        self.listings.get(folder).is_some_and(|(_, listing)| !listing.is_import)
    }

    /// Whether a fact is about the task's surroundings, and not about its own work.
    fn is_input(&self, path: &[u8], fact: &Fact) -> bool {
        match fact {
            // A project's file may have been read before the task replaced it.
            Fact::Present => true,
            _ if self.has_written(path) => false,
            Fact::Missing if self.is_in_own_folder(path) => {
                let is_in_lasting_folder = parents(path)
                    .filter(|parent| self.written.contains_key(*parent))
                    .all(|parent| disk::look(&self.path(parent)) == Found::Folder);
                is_in_lasting_folder && disk::look(&self.path(path)) == Found::Missing
            }
            _ => true,
        }
    }

    /// A call that has failed, such as `mkdir` of a link, has written nothing.
    fn has_written(&self, path: &[u8]) -> bool {
        let Some(WrittenPath { is_outside, before }) = self.written.get(path) else { return false };
        let was_used = match before {
            Found::File(_) => self.opened.contains(path),
            Found::Link(_) => self.facts.contains_key(path),
            _ => false,
        };
        !(*is_outside && was_used && disk::look(&self.path(path)) == *before)
    }

    fn outcome_of_write(&self, path: &[u8]) -> Option<Fact> {
        let was_read = self.opened.contains(path);
        match disk::look(&self.path(path)) {
            _ if !self.has_written(path) => None,
            // Temporary names would give each task a list of its own. But the commits of a
            // database's other users are in its `-wal`.
            Found::Missing if self.places.is_temporary(path) && !path.ends_with(b"-wal") => None,
            Found::Missing if was_read => Some(Fact::Updated(None)),
            Found::File(stamp) if was_read => Some(Fact::Updated(Some(stamp))),
            _ => Some(Fact::Written),
        }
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
        let Some((area, listed)) = self.places.classify(real) else {
            return self.note_near_task(real, &found);
        };
        match (self.facts.get_mut(listed), &found) {
            (None, _) => {}
            (Some((_, Fact::Library)), _) if access == Access::Execute => {}
            // The task may have read either version, so no file must match the stamp.
            (Some((_, Fact::File(first))), Found::File(stamp))
                if first.modified_ns != stamp.modified_ns && !self.written.contains_key(listed) =>
            {
                self.version += u64::from(std::mem::take(&mut first.inode) != 0);
                return;
            }
            (Some(_), _) => return,
        }
        if listed.is_empty() || self.is_own(listed, &found) {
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

    fn note_near_task(&mut self, real: &[u8], found: &Found) {
        if *found == Found::Missing
            && self.facts.len() < self.paths_max
            && let Some(near) = self.places.near_task(real)
        {
            self.facts.insert(near, (Place::Task, Fact::Missing));
            self.version += 1;
        }
    }

    /// Records the whole folder of a path. Returns false if it cannot be listed.
    fn summarize(&mut self, path: &[u8], place: Place) -> bool {
        let (folder, _) = split(path);
        if !self.summaries.contains_key(folder) {
            let Ok(digest) = disk::summarize(&self.path(folder)) else { return false };
            self.summaries.insert(folder.to_vec(), (place, Fact::Summary(digest)));
            self.version += 1;
        }
        true
    }

    /// Whether the task has made what it finds at this path.
    fn is_own(&self, listed: &[u8], found: &Found) -> bool {
        let may_be_supplied = *found == Found::Missing && self.facts.len() < self.paths_max;
        match self.written.get(listed) {
            Some(written) => {
                !written.is_outside || *found == Found::Missing || written.before != *found
            }
            None => !may_be_supplied && self.is_in_own_folder(listed),
        }
    }

    /// Whether the task has made a folder of the machine above this path.
    fn is_in_own_folder(&self, listed: &[u8]) -> bool {
        let is_own =
            |written: &WrittenPath| written.is_outside && !matches!(written.before, Found::Link(_));
        parents(listed).any(|parent| self.written.get(parent).is_some_and(is_own))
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
        if let Some(name) = self.places.command_name(path)
            && !self.commands.contains_key(name)
        {
            let program = self.resolver.find_command(name, &self.places.search_folders);
            self.commands.insert(name.to_vec(), program);
            self.version += 1;
        }
    }
}

/// What a task has read of Python's files. Other programs look at folders as an import does.
struct ImportEvidence<'a> {
    folders_with_code: BTreeSet<&'a [u8]>,
    searches_packages: bool,
}

impl<'a> ImportEvidence<'a> {
    fn new(Recorder { facts, listings, .. }: &'a Recorder) -> ImportEvidence<'a> {
        let existing = facts.iter().filter(|(_, (_, fact))| *fact != Fact::Missing);
        let code = existing.map(|(path, _)| split(path)).filter(|(_, name)| name.ends_with(b".py"));

        let paths = facts.keys().map(Vec::as_slice);
        let names = listings.iter().map(|(folder, (_, listing))| (&folder[..], &listing.names[..]));
        ImportEvidence {
            folders_with_code: code.map(|(folder, _)| folder).collect(),
            searches_packages: python_packages::searches_all(paths, names),
        }
    }

    fn confirms(&self, folder: &[u8], looks_like_import: bool) -> bool {
        if folder.ends_with(b"/site-packages") || folder.ends_with(b"/dist-packages") {
            return !self.searches_packages;
        }
        looks_like_import && self.folders_with_code.contains(folder)
    }
}

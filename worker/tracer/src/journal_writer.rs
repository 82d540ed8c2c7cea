//! Writes the [journal](lote_reads::journal) of a task that runs in its user's folder.
//!
//! It only reports, and `lote make` decides what the events mean. Reads are buffered, and the buffer
//! is written before each first write of the task. If the journal cannot be written, it stays
//! without its end, and the task counts as not observed.
//!
//! A power cut may keep a write and lose its event. That does no harm if the next attempt simply
//! overwrites the file, so the journal is synced only before the other writes.

use crate::TraceSettings;
use crate::operation::{Access, OpenFlags, Operation, Witness};
use crate::places::{Area, Places, below, is_code};
use crate::resolve::{Resolved, Resolver, TaskRoot};
use libc::pid_t;
use lote_keeper::observers::messages::TaskDescription;
use lote_reads::comparison::Found;
use lote_reads::disk;
use lote_reads::journal::{self, Event, FileSighting, Lister, Route, Sighting, SizeAndTime, Usage};
use lote_reads::list::FileStamp;
use lote_reads::trace::Trace;
use lote_shared::snapshots::index::{join, split};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// A file that the task writes or only looks at is hashed up to this size.
const SMALL_BYTES_MAX: u64 = 1 << 20;
const BUFFER_BYTES_MAX: usize = 1 << 20;
const NODE_FILE_REASON: &str =
    "it reads an application package or another file of its node, which only --store compares";
const RENAMED_FOLDER_REASON: &str = "it renames a folder that it may not list";

pub struct JournalWriter {
    places: Places,
    resolver: Resolver,
    /// `None` after an error.
    file: Option<File>,
    buffer: Vec<u8>,
    version: u64,

    // These have the paths without links, as the task's root has them.
    used: BTreeSet<(Vec<u8>, Usage)>,
    listed: BTreeSet<(Vec<u8>, Lister)>,
    /// The paths that the task has written, each with its last [`Event::Left`].
    written: BTreeMap<Vec<u8>, Option<Found>>,

    /// The folder of the task's node, and the task's own directory in it.
    node_folders: Option<[Vec<u8>; 2]>,
    /// Why the journal lacks something that the task has done.
    blindness: Option<&'static str>,

    commands: BTreeSet<Vec<u8>>,
    /// The arguments of the task's first process, which its subshells share.
    shell_arguments: Option<Vec<u8>>,
}

impl Witness for JournalWriter {
    fn record(&mut self, thread: pid_t, operation: Operation<'_>) {
        self.shell_arguments.get_or_insert_with(|| read_arguments(thread));

        match operation {
            Operation::Look(path, Access::Execute) => {
                self.note(thread, path, Access::Execute, Usage::Execute);
            }
            Operation::Look(path, access) => self.note(thread, path, access, Usage::Look),
            Operation::SetMode(path) | Operation::TestReading(path) => {
                self.note(thread, path, Access::Look, Usage::Look);
            }
            Operation::Open(path, flags) => self.open_file(thread, path, flags),
            Operation::List { folder, is_import } => self.list(thread, folder, is_import),

            // The descriptor may be that of a file without a name.
            Operation::EmptyOpenFile(path) if !self.written.contains_key(path) => {}
            Operation::EmptyOpenFile(path) => self.note(thread, path, Access::Link, Usage::Replace),
            Operation::MakeName(path) => self.make_name(thread, path),
            Operation::MakeFolder(path) => self.note(thread, path, Access::Link, Usage::MakeFolder),
            Operation::Remove(path) => self.note(thread, path, Access::Link, Usage::Remove),
            Operation::Link { source, target } => {
                self.note(thread, source, Access::Link, Usage::Read);
                self.make_name(thread, target);
            }
            Operation::Rename { source, target } => self.rename(thread, source, target),
        }

        if self.buffer.len() > BUFFER_BYTES_MAX {
            self.flush();
        }
    }

    fn resolver(&mut self) -> &mut Resolver {
        &mut self.resolver
    }

    fn version(&self) -> u64 {
        self.version
    }

    fn save(&mut self, blindness: Option<&str>) -> Trace {
        let mut written = std::mem::take(&mut self.written);
        for (real, last) in &mut written {
            let found = disk::look(&self.resolver.root.path(real));
            if last.as_ref() != Some(&found)
                && let Some((_, path)) = self.places.classify(real)
            {
                // A named pipe is no result.
                let after = self.sight(real, &found, Usage::Replace).unwrap_or(Sighting::Missing);
                self.add(&Event::Left { path: path.to_vec(), after });
                *last = Some(found);
            }
        }
        self.written = written;

        if let Some(reason) = blindness.or(self.blindness) {
            self.add(&Event::Blind(reason.to_owned()));
        }
        self.add(&Event::End);
        self.flush();
        Trace::Observed { entries: Vec::new(), commands: BTreeMap::new() }
    }

    fn hides_record(&self) -> bool {
        true
    }
}

impl JournalWriter {
    pub fn open(settings: &TraceSettings, task: &TaskDescription, root: TaskRoot) -> JournalWriter {
        let mut resolver = Resolver::new(root);
        let places = Places::new(settings, task, |path| resolver.find_folder(path));
        let journal = settings.journal.clone().unwrap_or_default();

        let folder = places.task_folder.as_ref().map(|it| join(it, journal::FOLDER.as_bytes()));
        let file = folder.and_then(|folder| resolver.find_folder(&folder)).and_then(|folder| {
            let path = root.path(&folder).join(&journal.name);
            let mut options = File::options();
            options.append(true).create(true).mode(0o600).custom_flags(libc::O_NOFOLLOW);
            options.open(path).ok()
        });

        let mut real = |path: &Path| resolver.find_folder(path.as_os_str().as_encoded_bytes());
        let own_directory = settings.output.parent().and_then(&mut real);
        let node_folders = real(&journal.node_folder).zip(own_directory).map(<[_; 2]>::from);

        let start = Event::Start {
            machine: journal.machine,
            home: places.home.clone(),
            temporary_folders: places.temporary_folders.clone(),
        };
        let mut writer = JournalWriter {
            places,
            resolver,
            file,
            buffer: Vec::new(),
            version: 0,
            used: BTreeSet::new(),
            listed: BTreeSet::new(),
            written: BTreeMap::new(),
            node_folders,
            blindness: None,
            commands: BTreeSet::new(),
            shell_arguments: None,
        };
        writer.add(&start);
        writer
    }

    fn add(&mut self, event: &Event) {
        if event.append_to(&mut self.buffer).is_err() {
            self.file = None;
        }
    }

    fn flush(&mut self) {
        self.file.take_if(|file| file.write_all(&self.buffer).is_err());
        self.buffer.clear();
    }

    fn open_file(&mut self, thread: pid_t, path: &[u8], flags: OpenFlags) {
        let (real, found) = self.resolve(thread, path, flags.access());
        let exists = found != Found::Missing;
        let mut note = |usage| self.note_real(path, &real, &found, usage);

        if !flags.opens_content() || (flags.is_exclusive() && exists) {
            note(Usage::Look);
        } else if flags.is_exclusive() || flags.empties() {
            note(Usage::Replace);
        } else {
            if flags.reads() {
                note(Usage::Read);
            }
            if flags.writes() || flags.creates() {
                note(if flags.appends() { Usage::Append } else { Usage::Amend });
            }
        }
    }

    /// The call fails if the name exists.
    fn make_name(&mut self, thread: pid_t, path: &[u8]) {
        let (real, found) = self.resolve(thread, path, Access::Link);
        let usage = if found == Found::Missing { Usage::Replace } else { Usage::Look };
        self.note_real(path, &real, &found, usage);
    }

    /// Renaming a folder reads and removes all that is in it, and writes that under the new name.
    fn rename(&mut self, thread: pid_t, typed_source: &[u8], typed_target: &[u8]) {
        let (source, _) = self.resolve(thread, typed_source, Access::Link);
        let (target, _) = self.resolve(thread, typed_target, Access::Link);

        let mut remaining = vec![(source, target)];
        while let Some((source, target)) = remaining.pop() {
            let source_path = self.resolver.root.path(&source);
            let moved = disk::look(&source_path);
            self.note_real(typed_source, &source, &moved, Usage::Read);
            if moved == Found::Missing {
                continue;
            }
            self.note_real(typed_source, &source, &moved, Usage::Remove);

            let replaced = disk::look(&self.resolver.root.path(&target));
            if moved != Found::Folder {
                self.note_real(typed_target, &target, &replaced, Usage::Replace);
                continue;
            }
            self.note_real(typed_target, &target, &replaced, Usage::MakeFolder);
            let Ok(names) = disk::list(&source_path) else {
                self.blindness = Some(RENAMED_FOLDER_REASON);
                continue;
            };
            remaining.extend(names.iter().map(|name| (join(&source, name), join(&target, name))));
        }
    }

    fn list(&mut self, thread: pid_t, folder: &[u8], is_import: bool) {
        let Some((area, path)) = self.places.classify(folder) else { return };
        if area == Area::System || !folder.starts_with(b"/") {
            return;
        }

        let lister = if is_import {
            Lister::PythonImport
        } else if self.shell_arguments == Some(read_arguments(thread)) {
            Lister::Shell
        } else {
            Lister::Program
        };
        if self.listed.insert((folder.to_vec(), lister))
            && let Ok(names) = disk::list(&self.resolver.root.path(folder))
        {
            let route = self.route(area, folder, folder);
            self.add(&Event::Listed { path: path.to_vec(), names, lister, route });
            self.version += 1;
        }
    }

    fn note(&mut self, thread: pid_t, path: &[u8], access: Access, usage: Usage) {
        let (real, found) = self.resolve(thread, path, access);
        self.note_real(path, &real, &found, usage);
    }

    /// Also notes the links on the way, and a search in `PATH`.
    fn resolve(&mut self, thread: pid_t, path: &[u8], access: Access) -> (Vec<u8>, Found) {
        if let Some(name) = self.places.command_name(path)
            && self.commands.insert(name.to_vec())
        {
            let program = self.resolver.find_command(name, &self.places.search_folders);
            self.add(&Event::Command { name: name.to_vec(), program });
        }

        let Resolved { path: real, found, links } =
            self.resolver.resolve(thread, path, access != Access::Link);
        let usage = if access == Access::Execute { Usage::Execute } else { Usage::Read };
        for (link, target) in links {
            self.note_real(path, &link, &Found::Link(target), usage);
        }
        (real, found)
    }

    /// `typed` is the path by which the task has come to `real`.
    fn note_real(&mut self, typed: &[u8], real: &[u8], found: &Found, usage: Usage) {
        if usage == Usage::Remove && *found == Found::Folder {
            self.resolver.forget_folders();
        }
        if let (Some([node, own]), Found::File(_)) = (&self.node_folders, found)
            && matches!(usage, Usage::Read | Usage::Execute)
            && below(real, node).is_some()
            && below(real, own).is_none()
        {
            self.blindness = Some(NODE_FILE_REASON);
        }

        let Some((area, path)) = self.places.classify(real) else { return };
        let is_record = below(path, journal::RECORD_FOLDER.as_bytes()).is_some();
        if real.is_empty() || is_record || !self.used.insert((real.to_vec(), usage)) {
            return;
        }

        if area == Area::System && (usage != Usage::Execute || *found == Found::Missing) {
            if usage == Usage::Read && matches!(found, Found::File(_)) && is_code(real) {
                self.add(&Event::Library(real.to_vec()));
            }
            return;
        }
        let Some(before) = self.sight(real, found, usage) else { return };

        let route = self.route(area, typed, real);
        self.add(&Event::Used { path: path.to_vec(), usage, before, route });
        self.version += 1;
        if !usage.is_write() {
            return;
        }

        self.written.entry(real.to_vec()).or_default();
        self.flush();
        if self.must_survive_power_cut(real, path, usage) {
            self.file.take_if(|file| file.sync_data().is_err());
        }
    }

    /// Whether the next attempt could build on this write: by adding to the file again, by editing
    /// it again, or by skipping its work because the file exists.
    fn must_survive_power_cut(&self, real: &[u8], path: &[u8], usage: Usage) -> bool {
        let mut folders = split(path).0.split(|byte| *byte == b'/');
        if self.places.is_temporary(path) || folders.any(|name| name.starts_with(b".")) {
            return false;
        }

        let has_used = |usage| self.used.contains(&(real.to_vec(), usage));
        let has_looked = has_used(Usage::Look) || has_used(Usage::Read);
        match usage {
            Usage::Append => has_looked || !(has_used(Usage::Replace) || path.ends_with(b".log")),
            Usage::Replace | Usage::Amend => has_looked,
            _ => false,
        }
    }

    fn route(&mut self, area: Area, typed: &[u8], real: &[u8]) -> Route {
        if area != Area::Machine && area != Area::Project {
            return Route::default();
        }
        Route {
            is_from_folder: self.places.task_folder.iter().any(|it| below(typed, it).is_some()),
            is_on_network: self.resolver.is_on_network(split(real).0),
        }
    }

    /// Returns `None` for a special file, and for a path that the task may not look at.
    fn sight(&self, real: &[u8], found: &Found, usage: Usage) -> Option<Sighting> {
        let stamp @ FileStamp { inode, bytes, modified_ns, .. } = match found {
            Found::Missing => return Some(Sighting::Missing),
            Found::Folder => return Some(Sighting::Folder),
            Found::Link(target) => return Some(Sighting::Link(target.clone())),
            Found::Other => return None,
            Found::File(stamp) => *stamp,
        };

        let is_young = disk::is_young(stamp);
        let is_hashed = match usage {
            Usage::Read | Usage::Execute => is_young && bytes <= disk::HASHED_BYTES_MAX,
            // A later command has to see whether the user has reset the file.
            Usage::Amend | Usage::Append => bytes <= SMALL_BYTES_MAX,
            _ => is_young && bytes <= SMALL_BYTES_MAX,
        };
        let content =
            is_hashed.then(|| disk::hash(&self.resolver.root.path(real), bytes)).flatten();
        Some(Sighting::File(FileSighting {
            size_and_time: SizeAndTime { bytes, modified_ns },
            inode,
            hash: content.map(|content| content.hash),
        }))
    }
}

/// The arguments of a thread's program, or nothing if it has ended.
fn read_arguments(thread: pid_t) -> Vec<u8> {
    fs::read(format!("/proc/{thread}/cmdline")).unwrap_or_default()
}

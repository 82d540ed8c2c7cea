//! Turns the journal of one attempt into what it has read and written. Pure.

use super::files::FolderFiles;
use super::paths::{FilePath, is_outside, is_within, parents};
use super::record::{Content, Listing, ListingPurpose, Reads, Run, WriteKind, Written};
use lote_reads::journal::{Event, Lister, Route, Sighting, SizeAndTime, Usage};
use lote_reads::python_packages;
use lote_reads::words::{self, Edges};
use lote_shared::snapshots::index::split;
use lote_sweeps::name_patterns;
use lote_types::model::Timestamp;
use std::collections::{BTreeMap, BTreeSet};

/// What is known about a job's attempts apart from their journals.
pub struct JobContext<'a> {
    pub files: &'a dyn FolderFiles,
    /// The ids by which workers know this machine.
    pub machines: &'a [String],
    /// See [`PendingJob::is_remote`](super::record::PendingJob::is_remote).
    pub is_remote: bool,
    pub sent_folders: &'a [FilePath],
    pub submitted: Timestamp,
    /// Where the folder is today, if it has been moved since then.
    pub moved_to: Option<FilePath>,
    /// Gives the values of the user's variables that a line names.
    pub find_values: &'a dyn Fn(&str) -> Vec<String>,
    /// Whether a line names one of the user's exported functions.
    pub calls_function: &'a dyn Fn(&str) -> bool,
}

#[derive(Default)]
pub struct Attempt {
    pub reads: Reads,
    pub written: BTreeMap<FilePath, Written>,
    pub uses: BTreeMap<FilePath, PathUse>,
    /// All that it has changed, including caches and the files that it has removed again.
    pub touched: BTreeSet<FilePath>,
    /// Those of `touched` that are in temporary or hidden folders, and no results.
    pub caches: BTreeSet<FilePath>,
    pub logs: Vec<FilePath>,
    /// Those of `caches` and `logs` that a later stage may take for its inputs.
    pub by_products: BTreeSet<FilePath>,
    /// The files that it has only read, apart from caches.
    pub inputs: Vec<FilePath>,
    /// Why the journal is incomplete.
    pub blindness: Option<String>,
}

/// All that an attempt has done with one path.
pub struct PathUse {
    /// In the order of their first times.
    pub usages: Vec<Usage>,
    pub before: Sighting,
    before_write: Option<Sighting>,
    /// `None` if the task was killed, or has not written the path.
    after: Option<Sighting>,
    route: Route,
    /// Whether the task had listed the path's folder before it first wrote the path.
    pub was_listed_before_write: bool,
}

/// A task's line, with the values of the variables that it names.
struct Line<'a> {
    text: &'a str,
    values: Vec<String>,
}

/// The events of one attempt, grouped by path.
#[derive(Default)]
struct Journal {
    is_from_this_machine: bool,
    home: Option<FilePath>,
    temporary_folders: Vec<FilePath>,
    uses: BTreeMap<FilePath, PathUse>,
    listings: BTreeMap<FilePath, (Vec<Vec<u8>>, Lister, Route)>,
    /// It has the commands and the libraries.
    reads: Reads,
    blindness: Option<String>,
}

impl Attempt {
    /// `former` are the task's earlier runs.
    pub fn read(events: Vec<Event>, line: &str, former: &[Run], job: &JobContext<'_>) -> Attempt {
        let line = &Line { text: line, values: (job.find_values)(line) };
        let mut journal = Journal::group(events, job);
        let mut attempt = Attempt {
            reads: std::mem::take(&mut journal.reads),
            blindness: journal.blindness.take(),
            ..Attempt::default()
        };
        attempt.add_listings(&journal, line, job);

        let made_folders = journal
            .uses
            .iter()
            .filter(|(_, it)| it.before == Sighting::Missing && it.after == Some(Sighting::Folder));
        let former_paths = former.iter().flat_map(|run| &run.written);
        let former_folders = former_paths.filter(|(_, it)| it.kind == WriteKind::Folder);
        let own_folders: BTreeSet<&[u8]> = (made_folders.map(|(path, _)| &path[..]))
            .chain(former_folders.map(|(path, _)| &path[..]))
            .filter(|folder| !journal.is_cache(folder, true, line))
            .collect();

        for (path, usage) in &journal.uses {
            let is_folder =
                usage.before == Sighting::Folder || usage.after == Some(Sighting::Folder);
            let is_cache = journal.is_cache(path, is_folder, line)
                && !usage.route.is_from_folder
                && !parents(path).any(|parent| own_folders.contains(parent));
            let was_written = former.iter().any(|run| run.written.contains_key(path));
            attempt.add_use(path, usage, is_cache, was_written, job);
        }

        // The hidden folders of the home folder have only the state of programs.
        let caches = attempt.caches.iter().filter(|path| journal.below_home(path).is_none());
        attempt.by_products = caches.chain(&attempt.logs).cloned().collect();

        attempt.uses = journal.uses;
        attempt.exempt_cleared_folders();
        if !journal.is_from_this_machine {
            attempt.drop_foreign_paths(job);
        }
        attempt
    }

    fn add_listings(&mut self, journal: &Journal, line: &Line<'_>, job: &JobContext<'_>) {
        let is_module = |path: &&FilePath| path.ends_with(b".py");
        let code_folders: BTreeSet<&[u8]> =
            journal.uses.keys().filter(is_module).map(|path| split(path).0).collect();

        let listed = journal.listings.iter().map(|(folder, (names, ..))| (&folder[..], &names[..]));
        let searches_packages =
            python_packages::searches_all(journal.uses.keys().map(Vec::as_slice), listed);

        for (folder, (names, lister, route)) in &journal.listings {
            let is_comparable = journal.is_from_this_machine || job.shares(folder, *route);
            if !is_comparable {
                continue;
            }

            // Other programs keep adding names to these, which the line's patterns do not match.
            let is_volatile = journal.temporary_folders.contains(folder)
                || (journal.is_in_user_cache(folder) && !route.is_from_folder);
            // Other programs may look at a folder as an import does.
            let has_code = folder.is_empty() || code_folders.contains(&folder[..]);
            let purpose = match lister {
                _ if folder.ends_with(b"-packages") && !searches_packages => {
                    ListingPurpose::PythonImport
                }
                Lister::PythonImport if has_code => ListingPurpose::PythonImport,
                Lister::Shell => {
                    let found = name_patterns::find(line.text, &line.values);
                    let is_complete = found.is_complete && !(job.calls_function)(line.text);
                    let purpose = if is_complete || is_volatile {
                        ListingPurpose::Patterns(found.patterns)
                    } else {
                        ListingPurpose::PatternsOrAny(found.patterns)
                    };

                    let mut counted = names.iter().filter(|name| purpose.counts(name));
                    let has_match = counted.any(|name| purpose.has_pattern_for(name));
                    if has_match { purpose } else { ListingPurpose::Any }
                }
                _ => ListingPurpose::Any,
            };
            if is_volatile && !matches!(purpose, ListingPurpose::Patterns(_)) {
                continue;
            }

            let names = names.iter().filter(|name| purpose.counts(name)).cloned().collect();
            self.reads.listings.insert(folder.clone(), Listing { names, purpose });
        }
    }

    fn add_use(
        &mut self,
        path: &FilePath,
        usage: &PathUse,
        is_cache: bool,
        was_written_by_task: bool,
        job: &JobContext<'_>,
    ) {
        let files = job.files;
        let PathUse { usages, before, .. } = usage;
        if path.ends_with(b".log") && usage.only_appends() {
            self.touched.insert(path.clone());
            self.logs.push(path.clone());
            return;
        }
        if path.ends_with(b"-shm") {
            // Every reader of an SQLite database writes this index of its `-wal`.
            self.logs.push(path.clone());
            return;
        }
        if usages.contains(&Usage::Execute) && *before != Sighting::Missing {
            self.reads.programs.insert(path.clone());
        }
        if usage.before_write.is_none() {
            // Programs probe their caches for names, and fill them at any time.
            let is_probe = is_cache && is_outside(path) && *before == Sighting::Folder;
            if !is_probe {
                self.reads.files.insert(path.clone(), job.content_as_read(path, before));
            }
            if !is_cache && usage.reads() {
                self.inputs.push(path.clone());
            }
            return;
        }

        let left = usage
            .after
            .as_ref()
            .map_or_else(|| files.content(path), |after| files.content_at(path, after));
        let after =
            usage.after.as_ref().map_or_else(|| files.size_and_time(path), Sighting::size_and_time);
        // `touch`, `flock` and `2>>` would recreate such an empty file.
        let is_marker = was_written_by_task
            && usage.begins_with_amending()
            && [before.size_and_time(), after].iter().all(|it| it.is_some_and(|it| it.bytes == 0));

        if !is_marker && usage.is_unchanged(&left, files.size_and_time(path)) {
            // The commits of a database's other users are in its `-wal`.
            if left == Content::Missing && !path.ends_with(b"-wal") {
                self.touched.insert(path.clone());
            } else {
                self.reads.files.insert(path.clone(), left);
            }
            return;
        }

        self.touched.insert(path.clone());
        let existed = !is_marker && !matches!(before, Sighting::Missing | Sighting::Folder);
        if is_cache {
            self.caches.insert(path.clone());
            // A hidden file of the project, such as git's index, is an input too.
            if !is_outside(path) && existed && usage.reads_former_content() {
                self.reads.files.insert(path.clone(), files.content(path));
            }
            return;
        }

        let replaces = usages.iter().any(|it| matches!(it, Usage::Replace | Usage::Remove));
        let kind = if left == Content::Folder || *before == Sighting::Folder {
            WriteKind::Folder
        } else if !existed {
            WriteKind::Made
        } else if !replaces {
            WriteKind::Amended
        } else if usage.reads_former_content() || left == Content::Missing {
            WriteKind::Edited
        } else {
            WriteKind::Made
        };
        let before = match usage.before_write {
            Some(Sighting::File(file)) if kind == WriteKind::Amended => Some(file),
            _ => None,
        };
        let appends = usages[0] == Usage::Append && !replaces;
        self.written.insert(path.clone(), Written { kind, left, after, before, replaces, appends });
    }

    /// A task that lists, removes or makes a folder may clear it before it appends there.
    fn exempt_cleared_folders(&mut self) {
        let may_clear = |folder: &[u8]| {
            let listing = self.reads.listings.get(folder);
            let usages = self.uses.get(folder).map_or(&[][..], |usage| &usage.usages);
            listing.is_some_and(|listing| listing.purpose != ListingPurpose::PythonImport)
                || usages.contains(&Usage::Remove)
                || (usages.first() == Some(&Usage::Look) && usages.contains(&Usage::MakeFolder))
        };

        for (path, written) in self.written.iter_mut().filter(|(_, written)| written.appends) {
            written.appends = !parents(path).chain([split(path).0]).any(may_clear);
        }
    }

    /// Another machine has files of its own under the same paths. What it has read is still compared
    /// if this machine has the same.
    fn drop_foreign_paths(&mut self, job: &JobContext<'_>) {
        let is_shared =
            |path: &[u8]| self.uses.get(path).is_some_and(|it| job.shares(path, it.route));
        self.written.retain(|path, _| is_shared(path));
        self.reads
            .files
            .retain(|path, content| is_shared(path) || job.files.content(path) == *content);
        self.reads.commands.clear();
    }
}

/// The paths that an attempt which still runs has begun to write, apart from programs' caches
/// outside the folder.
pub fn written_so_far(events: Vec<Event>, line: &str, job: &JobContext<'_>) -> Vec<FilePath> {
    let line = &Line { text: line, values: (job.find_values)(line) };
    let journal = Journal::group(events, job);

    let is_result = |(path, usage): &(&FilePath, &PathUse)| {
        let is_shared = journal.is_from_this_machine || job.shares(path, usage.route);
        let is_cache =
            is_outside(path) && !usage.route.is_from_folder && journal.is_cache(path, false, line);
        usage.before_write.is_some() && is_shared && !is_cache
    };
    journal.uses.iter().filter(is_result).map(|(path, _)| path.clone()).collect()
}

impl JobContext<'_> {
    /// Like [`FolderFiles::content_at`]. An input may have been replaced since the submission by
    /// one of the same size and time, as the files of an archive have.
    fn content_as_read(&self, path: &[u8], sighting: &Sighting) -> Content {
        if let Sighting::File(seen) = sighting
            && seen.hash.is_none()
            && let Some(today) = self.files.inode(path)
            && today.number != seen.inode
            && today.changed > self.submitted
        {
            return Content::Unknown;
        }
        self.files.content_at(path, sighting)
    }

    /// An observer knows the folder by its path at the task's start. After a move, it takes the
    /// folder's files for outside ones, and finds nothing left under their former paths.
    fn follow_move(&self, mut event: Event) -> Option<Event> {
        let Some(root) = &self.moved_to else { return Some(event) };
        match &mut event {
            Event::Left { .. } => return None,
            Event::Used { path, .. } | Event::Listed { path, .. } if is_within(path, root) => {
                *path = path.get(root.len() + 1..).unwrap_or_default().to_vec();
            }
            _ => {}
        }
        Some(event)
    }

    /// Whether a path means the same file on another machine.
    fn shares(&self, path: &[u8], route: Route) -> bool {
        !is_outside(path) || route.is_on_network || self.is_sent(path)
    }

    fn is_sent(&self, path: &[u8]) -> bool {
        self.sent_folders.iter().any(|folder| is_within(path, folder))
    }

    /// Whether a journal may make Lote look at this path.
    fn may_name(&self, path: &[u8]) -> bool {
        let leaves_folder = path.split(|byte| *byte == b'/').any(|name| name == b"..");
        !leaves_folder && (!self.is_remote || !is_outside(path) || self.is_sent(path))
    }
}

impl Journal {
    fn group(events: Vec<Event>, job: &JobContext<'_>) -> Journal {
        let mut journal = Journal::default();
        if events.last() != Some(&Event::End) {
            journal.blindness = Some("its journal is incomplete".to_owned());
        }

        for event in events.into_iter().filter_map(|event| job.follow_move(event)) {
            match event {
                Event::Used { path, .. } | Event::Listed { path, .. } | Event::Library(path)
                    if !job.may_name(&path) => {}
                Event::Start { machine, home, temporary_folders } => {
                    journal.is_from_this_machine =
                        !job.is_remote && job.machines.contains(&machine);
                    journal.home = home;
                    journal.temporary_folders = temporary_folders;
                }
                Event::Used { path, usage, before, route } => {
                    let is_listed = journal.listings.contains_key(split(&path).0);
                    let known = journal.uses.entry(path).or_insert_with(|| PathUse {
                        usages: Vec::new(),
                        before: before.clone(),
                        before_write: None,
                        after: None,
                        route,
                        was_listed_before_write: false,
                    });
                    known.was_listed_before_write |= is_listed && known.before_write.is_none();
                    known.add(usage, before, route);
                }
                Event::Listed { path, names, lister, route } => {
                    let known = journal.listings.entry(path).or_insert((names, lister, route));
                    if known.1 != lister {
                        known.1 = Lister::Program;
                    }
                }
                Event::Left { path, after } => {
                    if let Some(known) = journal.uses.get_mut(&path) {
                        known.after = Some(after);
                    }
                }
                Event::Library(path) => _ = journal.reads.libraries.insert(path),
                Event::Command { name, program } => {
                    _ = journal.reads.commands.insert(name, program)
                }
                Event::Blind(reason) => journal.blindness = Some(reason),
                Event::End => {}
            }
        }
        journal
    }

    fn below_home<'p>(&self, path: &'p [u8]) -> Option<&'p [u8]> {
        path.strip_prefix(&self.home.as_ref()?[..])?.strip_prefix(b"/")
    }

    fn is_in_user_cache(&self, path: &[u8]) -> bool {
        self.below_home(path).is_some_and(|below| is_within(below, b".cache"))
    }

    /// Whether a path is in a temporary or hidden folder that the line does not name.
    fn is_cache(&self, path: &[u8], is_folder: bool, line: &Line<'_>) -> bool {
        let is_named = |part: &[u8]| line.names(path, part);

        let below = if is_outside(path) { self.below_home(path) } else { Some(path) };
        let Some(below) = below else {
            let top = self.temporary_folders.iter().find(|top| is_within(path, top));
            let mut inner = parents(path).chain([path]);
            return top.is_some_and(|top| !inner.any(|it| it.len() > top.len() && is_named(it)));
        };

        // In the home folder, hidden files hold the state of programs too.
        let folders = if is_folder || is_outside(path) { below } else { split(below).0 };
        let hidden = folders.split(|byte| *byte == b'/').find(|name| name.starts_with(b"."));
        hidden.is_some_and(|name| !is_named(name))
    }
}

impl Line<'_> {
    /// Whether the line has this part of a path, or a variable that leads to the path has it.
    fn names(&self, path: &[u8], part: &[u8]) -> bool {
        let Ok(part) = str::from_utf8(part) else { return false };
        let leads_there = |value: &&str| is_within(path, value.trim_end_matches('/').as_bytes());
        let folders = self.values.iter().map(String::as_str).filter(leads_there);

        let mut texts = folders.chain([self.text]);
        texts.any(|text| words::find(text.as_bytes(), &[part], Edges::Part).is_some())
    }
}

impl PathUse {
    fn add(&mut self, usage: Usage, found: Sighting, route: Route) {
        // A look is not hashed as a read is.
        let is_better = found.size_and_time() == self.before.size_and_time()
            && matches!(found, Sighting::File(file) if file.hash.is_some());
        if is_better && self.before_write.is_none() {
            self.before = found.clone();
        }

        if usage.is_write() {
            self.before_write.get_or_insert(found);
        }
        self.route.is_from_folder |= route.is_from_folder;
        self.usages.push(usage);
    }

    pub fn reads(&self) -> bool {
        self.usages.iter().any(|usage| matches!(usage, Usage::Read | Usage::Execute))
    }

    /// Whether the task has read the file before it emptied or removed it.
    pub fn reads_former_content(&self) -> bool {
        let usages = self.usages.iter();
        let mut earlier = usages.take_while(|it| !matches!(it, Usage::Replace | Usage::Remove));
        earlier.any(|usage| matches!(usage, Usage::Read | Usage::Execute))
    }

    /// Whether the task has read the former content before it added to it. In `fit >> all; sort all`,
    /// the read comes too late to keep a row from being added twice.
    pub fn may_resume(&self) -> bool {
        let is_content_use = |usage: &&Usage| !matches!(usage, Usage::Look | Usage::Amend);
        matches!(self.usages.iter().find(is_content_use), Some(Usage::Read | Usage::Execute))
    }

    fn only_appends(&self) -> bool {
        self.usages.contains(&Usage::Append)
            && self.usages.iter().all(|usage| matches!(usage, Usage::Append | Usage::Look))
    }

    fn begins_with_amending(&self) -> bool {
        let first_write = self.usages.iter().find(|usage| usage.is_write());
        matches!(first_write, Some(Usage::Amend | Usage::Append)) && self.usages[0] != Usage::Look
    }

    /// Whether the writes have failed, or have left no trace.
    fn is_unchanged(&self, left: &Content, today: Option<SizeAndTime>) -> bool {
        match (&self.before, &self.after) {
            (Sighting::File(before), Some(Sighting::File(after))) => {
                let has_same_hash = before.hash.zip(after.hash).is_none_or(|(a, b)| a == b);
                has_same_hash
                    && before.size_and_time == after.size_and_time
                    && before.inode == after.inode
            }
            (Sighting::File(before), None) => today == Some(before.size_and_time),
            // `ln -sf` recreates the same link.
            (Sighting::Link(_), _) => false,
            (Sighting::Missing, _) => *left == Content::Missing,
            (Sighting::Folder, _) => *left == Content::Folder,
            (Sighting::File(_), Some(_)) => false,
        }
    }
}

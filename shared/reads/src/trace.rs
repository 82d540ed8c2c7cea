//! What a tracer hands to its worker, and how the worker makes a list of it.

use crate::list::{BYTES_MAX, Blindness, Entry, Fact, ListPart, Listing, Place, ending};
use crate::project::ProjectFiles;
use lote_shared::file_pattern::matches_path;
use lote_shared::snapshots::index::as_path;
use lote_types::model::files::result_stamp::Digest;
use lote_types::protocol::codec;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// A tracer outlives an upgrade of its worker, so later builds have to read this version too.
const VERSION: u8 = 1;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Trace {
    Observed {
        entries: Vec<Entry>,
        /// See [`ListPart::commands`].
        commands: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    },
    /// The task could not be observed, for this reason.
    Blind(String),
    /// Like [`Trace::Blind`], for a reason that goes away by itself.
    BlindForNow(String),
    /// The task would behave differently under the tracer, which has therefore killed it.
    Conflict,
}

/// What the worker knows about a task whose trace it reads.
pub struct TracedTask<'a> {
    /// The members of the common part that the tracer does not know.
    pub header: ListPart,
    /// See [`Blindness::sent`].
    pub sent: Digest,
    pub project: &'a ProjectFiles,
    /// Whether the project's first tree is beneath the task's folder.
    pub is_in_project: bool,
    /// The patterns of the task's results.
    pub result_patterns: &'a [&'a str],
}

impl Trace {
    /// A tracer overwrites its file in place, so the bytes begin with their length and digest.
    pub fn encode(&self) -> Result<Vec<u8>, codec::Error> {
        let body = codec::encode_within(VERSION, self, BYTES_MAX)?;
        let length = (body.len() as u64).to_le_bytes();
        Ok([&length[..], &Digest::of([&body]).0.to_le_bytes(), &body].concat())
    }

    /// Returns `None` if the tracer has not written all of it.
    pub fn decode(bytes: &[u8]) -> Option<Trace> {
        let (length, rest) = bytes.split_first_chunk()?;
        let (digest, rest) = rest.split_first_chunk()?;
        let body = rest.get(..usize::try_from(u64::from_le_bytes(*length)).ok()?)?;
        if Digest::of([body]).0 != u64::from_le_bytes(*digest) {
            return None;
        }
        codec::decode(VERSION, body, BYTES_MAX).ok()
    }

    /// Returns the common part of the task's list, and its own part.
    pub fn into_parts(self, task: TracedTask<'_>) -> [ListPart; 2] {
        let mut common = task.header.clone();
        let mut own =
            ListPart { site: common.site, machine: common.machine.clone(), ..ListPart::default() };

        let blind =
            |reason, is_temporary| Some(Blindness { reason, sent: task.sent, is_temporary });
        match self {
            Trace::Blind(reason) => common.blindness = blind(reason, false),
            Trace::BlindForNow(reason) => common.blindness = blind(reason, true),
            Trace::Conflict => common.blindness = blind("it starts a debugger".to_owned(), false),
            Trace::Observed { entries, commands } => {
                let entries = entries.into_iter().flat_map(|entry| {
                    let generalized = task.generalize_listing(&entry);
                    task.complete(entry).into_iter().chain(generalized)
                });
                (common.entries, own.entries) = entries.partition(Entry::is_installed);
                common.entries.dedup();
                own.entries.dedup();
                common.commands = commands;
            }
        }
        [common, own]
    }
}

impl TracedTask<'_> {
    /// Fills in what was sent. Returns `None` for a declared input, which the fingerprint covers.
    fn complete(&self, entry: Entry) -> Option<Entry> {
        if !entry.is_sent() || entry.fact == Fact::Missing {
            return Some(entry);
        }
        if let Fact::InputListing { names, patterns } = entry.fact {
            let names = self.without_project(&entry.path, names);
            return (!names.is_empty())
                .then_some(Entry { fact: Fact::InputListing { names, patterns }, ..entry });
        }
        if entry.place == Place::Task && !self.is_in_project {
            return None;
        }
        if entry.fact == Fact::Created {
            return self.generalize_creation(entry);
        }

        let path = self.project.trees.first()?.0.join(as_path(&entry.path));
        let fact = match entry.fact {
            // The folder may be an input or the task's own, and the project may get it later.
            Fact::Listing(listing) => {
                Fact::Listing(Listing { names: self.project.names(&path), ..listing })
            }
            Fact::Opened => self.project.fact(&path).and(Some(Fact::Opened))?,
            _ => self.project.fact(&path)?,
        };
        Some(Entry { fact, ..entry })
    }

    /// Moves a [`Fact::Created`] up to the first name that the project lacks, and drops it for a
    /// result. Otherwise most tasks would have a list of their own.
    fn generalize_creation(&self, entry: Entry) -> Option<Entry> {
        let (root, _) = self.project.trees.first()?;
        let is_sent = |path: &Path| self.project.fact(&root.join(path)).is_some();
        let path = as_path(&entry.path);
        if entry.place == Place::Task && self.is_result(path) {
            return None;
        }

        let first = path.ancestors().find(|it| !is_sent(it) && it.parent().is_some_and(is_sent))?;
        let path = first.as_os_str().as_encoded_bytes().to_vec();
        Some(Entry { path, ..entry })
    }

    /// Whether a pattern of results matches this path or a folder above it, or begins with it.
    fn is_result(&self, path: &Path) -> bool {
        self.result_patterns.iter().any(|pattern| {
            let mut paths = path.ancestors().map(Path::to_string_lossy);
            Path::new(pattern).starts_with(path)
                || paths.any(|path| !path.is_empty() && matches_path(pattern, &path))
        })
    }

    /// Leaves only the inputs among the names in a subfolder of the task.
    fn without_project(&self, folder: &[u8], mut names: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
        if let Some((root, _)) = self.project.trees.first().filter(|_| self.is_in_project) {
            let folder = root.join(as_path(folder));
            names.retain(|name| self.project.fact(&folder.join(as_path(name))).is_none());
        }
        names
    }

    /// See [`Fact::ScratchListing`]. A project needs it too, because it leaves some files out.
    fn generalize_listing(&self, entry: &Entry) -> Option<Entry> {
        let Fact::Listing(Listing { names, is_import }) = &entry.fact else { return None };
        if entry.place != Place::Task || (*is_import && self.is_in_project) {
            return None;
        }

        let names = names.iter().map(Vec::as_slice);
        let kept: BTreeSet<&[u8]> = if *is_import {
            names.filter(|name| name.ends_with(b".py")).collect()
        } else {
            names.map(|name| ending(name).unwrap_or_default()).collect()
        };
        let names = kept.into_iter().map(<[u8]>::to_vec).collect();
        let fact = Fact::ScratchListing(Listing { names, is_import: *is_import });
        Some(Entry { path: entry.path.clone(), place: entry.place, fact })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_shared::snapshots::index::{EntryContent, TreeEntry, TreeIndex};

    fn own_entries(
        project: &ProjectFiles,
        result_patterns: &[&str],
        facts: &[(&str, Fact)],
    ) -> Vec<Entry> {
        let to_entry = |(path, fact): &(&str, Fact)| Entry {
            path: path.as_bytes().to_vec(),
            place: Place::Task,
            fact: fact.clone(),
        };
        let entries = facts.iter().map(to_entry).collect();
        let trace = Trace::Observed { entries, commands: BTreeMap::new() };

        let is_in_project = !project.trees.is_empty();
        let header = ListPart::default();
        let task = TracedTask { header, sent: Digest(0), project, is_in_project, result_patterns };
        let [_, own] = Trace::decode(&trace.encode().unwrap()).unwrap().into_parts(task);
        own.entries
    }

    fn own_facts(project: &ProjectFiles, facts: &[(&str, Fact)]) -> Vec<Fact> {
        own_entries(project, &[], facts).into_iter().map(|entry| entry.fact).collect()
    }

    fn listing(names: &str) -> Listing {
        Listing { names: names.split(' ').map(Vec::from).collect(), is_import: false }
    }

    #[test]
    fn inputs_leave_no_mark_in_a_list() {
        let seen = [
            ("7.csv", Fact::Present),
            ("fit.py", Fact::Present),
            ("", Fact::Listing(listing("7.csv fit.py"))),
            ("local.ini", Fact::Missing),
        ];
        assert_eq!(
            own_facts(&ProjectFiles::default(), &seen),
            [Fact::ScratchListing(listing(".csv .py")), Fact::Missing]
        );

        let content = Some(EntryContent::Link { target: b"x".to_vec() });
        let entries = vec![TreeEntry { path: b"fit.py".to_vec(), content, ..TreeEntry::default() }];
        let trees = vec![("/p".into(), TreeIndex { entries, ..TreeIndex::default() })];
        assert_eq!(
            own_facts(&ProjectFiles { trees }, &seen),
            [
                Fact::Link(b"x".to_vec()),
                Fact::Listing(listing("fit.py")),
                Fact::ScratchListing(listing(".csv .py")),
                Fact::Missing
            ]
        );
    }

    #[test]
    fn a_created_path_is_kept_in_a_project_unless_it_is_a_result() {
        let project = ProjectFiles { trees: vec![("/p".into(), TreeIndex::default())] };
        let paths = ["7.out", "conf", "plots", "plots/7/a.png", "work/7.a", "work/7.b"];
        let seen = paths.map(|path| (path, Fact::Created));
        let results = ["*.out", "plots/7/"];

        let kept = own_entries(&project, &results, &seen).into_iter().map(|entry| entry.path);
        assert_eq!(Vec::from_iter(kept), [b"conf", b"work"]);
        assert_eq!(own_entries(&ProjectFiles::default(), &results, &seen), []);
    }

    #[test]
    fn only_a_whole_trace_is_read() {
        let trace = Trace::Blind("a reason".to_owned());
        let mut bytes = trace.encode().unwrap();
        assert_eq!(Trace::decode(&[&bytes[..], b"of a longer one"].concat()), Some(trace));
        assert_eq!(Trace::decode(&bytes[..bytes.len() - 1]), None);

        *bytes.last_mut().unwrap() ^= 1;
        assert_eq!(Trace::decode(&bytes), None);
    }
}

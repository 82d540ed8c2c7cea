//! What a tracer hands to its worker, and how the worker makes a list of it.

use crate::list::{BYTES_MAX, Blindness, Entry, Fact, ListPart, Listing, Place, ending};
use crate::project::ProjectFiles;
use crate::words::{self, Edges};
use lote_shared::snapshots::index::as_path;
use lote_types::model::files::result_stamp::Digest;
use lote_types::protocol::codec;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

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
    pub command_line: &'a str,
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
                common.commands = commands;
            }
        }
        [common, own]
    }
}

impl TracedTask<'_> {
    /// Fills in what was sent. Returns `None` for a declared input, which the fingerprint covers.
    fn complete(&self, mut entry: Entry) -> Option<Entry> {
        if !entry.is_sent() || entry.fact == Fact::Missing {
            return Some(entry);
        }
        if let Fact::OutputListing { names, used_later } = entry.fact {
            // Programs list the folder of their output, for example to remove temporary files. Only
            // an input that the task had no other way to find shows a search for inputs.
            let inputs = self.without_project(&entry.path, used_later);
            if inputs.iter().all(|name| self.is_named(name)) {
                return None;
            }
            entry.fact = Fact::InputListing(names);
        }
        if let Fact::InputListing(names) = entry.fact {
            let names = self.without_project(&entry.path, names);
            return (!names.is_empty())
                .then_some(Entry { fact: Fact::InputListing(names), ..entry });
        }
        if entry.place == Place::Task && !self.is_in_project {
            return None;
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

    /// Whether the command line has this name of a file, however that is quoted.
    fn is_named(&self, name: &[u8]) -> bool {
        let unquote = |text: &str| text.replace(['\'', '"', '\\'], "");
        let name = unquote(&String::from_utf8_lossy(name));
        words::find(unquote(self.command_line).as_bytes(), &[&name], Edges::FileName).is_some()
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

    fn own_facts(project: &ProjectFiles, command_line: &str, facts: &[(&str, Fact)]) -> Vec<Fact> {
        let to_entry = |(path, fact): &(&str, Fact)| Entry {
            path: path.as_bytes().to_vec(),
            place: Place::Task,
            fact: fact.clone(),
        };
        let entries = facts.iter().map(to_entry).collect();
        let trace = Trace::Observed { entries, commands: BTreeMap::new() };

        let is_in_project = !project.trees.is_empty();
        let header = ListPart::default();
        let task = TracedTask { header, sent: Digest(0), project, is_in_project, command_line };
        let [_, own] = Trace::decode(&trace.encode().unwrap()).unwrap().into_parts(task);
        own.entries.into_iter().map(|entry| entry.fact).collect()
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
            own_facts(&ProjectFiles::default(), "", &seen),
            [Fact::ScratchListing(listing(".csv .py")), Fact::Missing]
        );

        let content = Some(EntryContent::Link { target: b"x".to_vec() });
        let entries = vec![TreeEntry { path: b"fit.py".to_vec(), content, ..TreeEntry::default() }];
        let trees = vec![("/p".into(), TreeIndex { entries, ..TreeIndex::default() })];
        assert_eq!(
            own_facts(&ProjectFiles { trees }, "", &seen),
            [
                Fact::Link(b"x".to_vec()),
                Fact::Listing(listing("fit.py")),
                Fact::ScratchListing(listing(".csv .py")),
                Fact::Missing
            ]
        );
    }

    #[test]
    fn a_listing_of_an_output_folder_counts_if_it_has_led_to_an_input() {
        for (line, input, counts) in [
            ("cat fq/a_R*.fq >fq/a.all", "a_R1.fq", true),
            ("cat fq/a_R*.fq >fq/a_R1.fq.all", "a_R1.fq", true),
            ("rm -f fq/*.tmp; trim --in=fq/a_R1.fq >fq/a.all", "a_R1.fq", false),
            (r"rm -f fq/*.tmp; trim 'fq/it'\''s'.fq >fq/a.all", "it's.fq", false),
        ] {
            let names = vec![Vec::from(input), Vec::from("a.all")];
            let seen = Fact::OutputListing { names: names.clone(), used_later: vec![input.into()] };

            let expected = Vec::from_iter(counts.then_some(Fact::InputListing(names)));
            assert_eq!(own_facts(&ProjectFiles::default(), line, &[("fq", seen)]), expected);
        }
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

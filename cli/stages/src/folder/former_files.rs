//! Decides what a new run of a task has done with the files of its former runs. Pure.
//!
//! While its line and its reads are unchanged, a task may keep its former results, and may resume
//! from the files of a failed attempt. Any other use of a former file may have carried an outdated
//! or half result into the new one, and is noted in [`Run::used`].

use super::attempt::Attempt;
use super::files::FolderFiles;
use super::paths::{FilePath, parents};
use super::record::{Content, Outcome, Reads, Run, WriteKind, Written};
use lote_shared::snapshots::index::split;
use std::collections::BTreeSet;

/// What a new run takes over from the former runs of its task.
pub struct Succession<'a> {
    attempt: &'a mut Attempt,
    run: &'a mut Run,
    files: &'a dyn FolderFiles,
    /// The files that the stage has made, unless another stage has written them since.
    own_files: &'a BTreeSet<FilePath>,
    /// The paths that the attempt has looked at or listed.
    seen: BTreeSet<FilePath>,
    /// The folders in which it has written.
    busy_folders: BTreeSet<FilePath>,
    /// The task's former folders that it has seen, but not written in. `[ -d tool ] ||` stands for
    /// all that is in such a folder.
    idle_folders: BTreeSet<FilePath>,
}

impl<'a> Succession<'a> {
    pub fn new(
        attempt: &'a mut Attempt,
        run: &'a mut Run,
        former: &[Run],
        own_files: &'a BTreeSet<FilePath>,
        files: &'a dyn FolderFiles,
    ) -> Succession<'a> {
        let found = attempt.reads.files.iter().filter(|(_, it)| **it != Content::Missing);
        let seen: BTreeSet<FilePath> =
            found.map(|(path, _)| path.clone()).chain(attempt.reads.listed_paths()).collect();
        let busy_folders: BTreeSet<FilePath> =
            attempt.touched.iter().flat_map(|path| parents(path)).map(<[u8]>::to_vec).collect();

        let former_paths = former.iter().flat_map(|run| &run.written);
        let folders =
            former_paths.filter(|(_, it)| it.kind == WriteKind::Folder).map(|(path, _)| path);
        let idle = folders.filter(|path| seen.contains(*path) && !busy_folders.contains(*path));
        let idle_folders = idle.cloned().collect();
        Succession { attempt, run, files, own_files, seen, busy_folders, idle_folders }
    }

    /// `is_continued` says whether the line and the reads of `former` are unchanged. Returns whether
    /// the new run has built on it, so that its reads count for the new run too.
    pub fn follow(&mut self, former: &mut Run, is_continued: bool) -> bool {
        let written_count = former.written.len();
        // A program may list its checkpoints, and read only the last one.
        let resumes = former.files().any(|(path, _)| {
            self.attempt.uses.get(path).is_some_and(|it| it.reads_former_content())
        });

        let mut builds_on_it = false;
        for path in Vec::from_iter(former.written.keys().cloned()) {
            if former.written[&path].kind == WriteKind::Folder {
                self.follow_folder(former, path);
                continue;
            }

            let is_used = self.own_files.contains(&path) && self.has_used(&path);
            let is_rewritten = self.follow_rewritten_file(former, &path);
            if !is_used {
                continue;
            }

            self.run.has_met_former_files = true;
            // A power cut may have emptied a result after its task had succeeded.
            let is_whole = |it: &Written| it.left == self.files.content(&path);
            let is_harmless = match self.attempt.uses.get(&path) {
                _ if former.outcome != Outcome::Failed => {
                    !is_rewritten && former.written.get(&path).is_some_and(is_whole)
                }
                Some(usage) => usage.may_resume(),
                None => resumes,
            };
            if !(is_continued && is_harmless) {
                self.run.used.insert(path.clone(), self.files.content(&path));
                continue;
            }

            builds_on_it = true;
            if let Some(kept) = former.written.remove(&path) {
                self.attempt.reads.files.remove(&path);
                self.attempt.written.insert(path, kept);
            }
        }

        let has_changed_others_files = former.files().any(|(_, it)| it.kind != WriteKind::Made);
        former.is_replaced |= former.command == self.run.command
            || former.written.len() < written_count
            || has_changed_others_files;
        builds_on_it
    }

    /// The new run takes over a folder that it has used in any way.
    fn follow_folder(&mut self, former: &mut Run, path: FilePath) {
        let is_used = self.attempt.uses.contains_key(&path) || self.busy_folders.contains(&path);
        let Some(written) = former.written.get(&path).filter(|_| is_used).cloned() else { return };
        former.written.remove(&path);

        if !self.attempt.written.contains_key(&path) && self.files.content(&path) == Content::Folder
        {
            self.run.has_met_former_files |= self.idle_folders.contains(&path);
            self.attempt.reads.files.remove(&path);
            self.attempt.written.insert(path, written);
        }
    }

    /// Returns whether the new run has written a former file, which then is its own.
    fn follow_rewritten_file(&mut self, former: &mut Run, path: &FilePath) -> bool {
        let Some(new) = self.attempt.written.get_mut(path) else { return false };
        let was_made = former.written.remove(path).is_some_and(|old| old.kind == WriteKind::Made);
        if was_made && self.own_files.contains(path) {
            new.kind = WriteKind::Made;
        }
        true
    }

    /// Whether the attempt has read a former file, added to it, or seen it and left it.
    fn has_used(&self, path: &FilePath) -> bool {
        let Some(new) = self.attempt.written.get(path) else {
            let is_seen = self.seen.contains(path)
                || parents(path).any(|parent| self.idle_folders.contains(parent));
            let was_missing = self.attempt.reads.files.get(path) == Some(&Content::Missing);
            return is_seen && !was_missing && self.files.content(path) != Content::Missing;
        };

        let Some(usage) = self.attempt.uses.get(path) else { return false };
        let existed = usage.before.size_and_time().is_some();
        // In `wc *.txt > all.txt`, only a former `all.txt` is among the arguments.
        let is_own_argument =
            usage.reads() && usage.was_listed_before_write && self.is_matched_by_shell(path);
        new.kind == WriteKind::Amended
            || (existed && (usage.reads_former_content() || is_own_argument))
    }

    fn is_matched_by_shell(&self, path: &[u8]) -> bool {
        let (folder, name) = split(path);
        self.attempt.reads.listings.get(folder).is_some_and(|listing| {
            listing.purpose.has_pattern_for(name) && listing.names.contains(name)
        })
    }
}

/// Adds the reads of a former run to those of an attempt that has built on its files.
pub fn inherit_reads(attempt: &mut Attempt, former: &Reads) {
    let reads = &mut attempt.reads;
    for (path, content) in &former.files {
        if !attempt.written.contains_key(path) {
            reads.files.entry(path.clone()).or_insert_with(|| content.clone());
        }
    }
    for (folder, listing) in &former.listings {
        reads.listings.entry(folder.clone()).or_insert_with(|| listing.clone());
    }
    for (name, program) in &former.commands {
        reads.commands.entry(name.clone()).or_insert_with(|| program.clone());
    }
    reads.programs.extend(former.programs.iter().cloned());
    reads.libraries.extend(former.libraries.iter().cloned());
}

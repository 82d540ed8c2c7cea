//! Adds the journals of a job that has ended to the record. Pure.
//!
//! Only the record changes, and it is saved in one step. So any command can do this, however the one
//! that submitted the job has ended.

use super::attempt::{Attempt, JobContext};
use super::files::FolderFiles;
use super::former_files::{Succession, inherit_reads};
use super::paths::{FilePath, is_outside, join};
use super::pipeline::Pipeline;
use super::record::{
    Content, Outcome, PendingJob, PendingTask, Reads, Record, Run, Stage, Task, TaskValues,
    WriteKind, Written,
};
use lote_reads::journal::{Event, FileSighting, SizeAndTime, Usage};
use lote_shared::snapshots::index::split;
use lote_types::model::files::result_stamp::Digest;
use lote_types::protocol::codec;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

const NO_JOURNAL: &str = "its machine cannot observe tasks, it does not run as your user, it \
                          cannot write to .lote-make/journals, or it starts a set-user-ID program \
                          or a sandbox";

/// What the cluster says about a job that has ended.
#[derive(Debug, Default)]
pub struct JobEnd {
    /// The ids of the tasks that have failed or not run.
    pub unsuccessful: BTreeSet<String>,
    /// Those of them that have lost their machine or its worker.
    pub interrupted: BTreeSet<String>,
    /// Whether the command that has submitted the job has also waited for it.
    pub was_followed: bool,
}

/// A run that is about to join the record.
struct NewRun {
    values: TaskValues,
    serial: u64,
    /// The files whose metadata it has only looked at.
    looked_at: Vec<FilePath>,
    /// The files that it has changed, as it has found them.
    found: Vec<(FilePath, Option<SizeAndTime>)>,
}

struct Settlement<'a> {
    record: &'a mut Record,
    name: &'a str,
    job: PendingJob,
    files: &'a dyn FolderFiles,
    /// See [`Succession::new`].
    own_files: BTreeSet<FilePath>,
    new_runs: Vec<NewRun>,
    /// What the job's tasks have written, and is gone again.
    gone: BTreeSet<FilePath>,
    /// What they have left in temporary and hidden folders.
    caches: BTreeSet<FilePath>,
    /// The paths that they have replaced, and not only added to.
    remade: BTreeSet<FilePath>,
    /// The left-over files of the tasks that the stage no longer has, each with its task.
    left_overs: BTreeMap<FilePath, TaskValues>,
    /// See [`Attempt::inputs`].
    inputs: BTreeSet<FilePath>,
}

/// `journals` returns the events of each attempt of the task with this id, the oldest first.
pub fn settle<E>(
    record: &mut Record,
    name: &str,
    end: &JobEnd,
    context: &JobContext<'_>,
    mut journals: impl FnMut(&str) -> Result<Vec<Vec<Event>>, E>,
) -> Result<(), E> {
    let files = context.files;
    let own_files = find_own_files(&Pipeline::new(record, files), name);
    let Some(mut job) = record.stage_mut(name).job.take() else { return Ok(()) };
    let tasks = std::mem::take(&mut job.tasks);

    let variables = digest_of(&job.variables);
    record.stage_mut(name).variables.insert(variables, job.variables.clone());
    let left_overs = find_left_overs(&record.stages[name]);
    let last_serial = job.last_serial;
    let mut settlement = Settlement {
        record,
        name,
        job,
        files,
        own_files,
        new_runs: Vec::new(),
        gone: BTreeSet::new(),
        caches: BTreeSet::new(),
        remade: BTreeSet::new(),
        left_overs,
        inputs: BTreeSet::new(),
    };

    for task in &tasks {
        let has_succeeded = !end.unsuccessful.contains(&task.id);
        let attempts = journals(&task.id)?;
        let count = attempts.len();
        if count == 0 && has_succeeded {
            let attempt = Attempt { blindness: Some(NO_JOURNAL.to_owned()), ..Attempt::default() };
            settlement.add_run(task, attempt, true, variables);
        }

        for (number, events) in (1..).zip(attempts) {
            let former = settlement.record.stages[name].tasks.get(&task.values);
            let former = former.map_or(&[][..], |task| &task.runs);
            let attempt = Attempt::read(events, &task.line, former, context);
            settlement.add_run(task, attempt, has_succeeded && number == count, variables);
        }
    }

    settlement.join_shared_files(end.was_followed);
    settlement.find_changed_results();
    settlement.finish_reads();
    settlement.note_needed_by_products();
    record.stage_mut(name).drop_unneeded();
    update_sources(record, name, files);
    add_to_sources_of_readers(record, name, last_serial, files);
    Ok(())
}

/// Notes on which stages a stage builds today.
pub fn update_sources(record: &mut Record, name: &str, files: &dyn FolderFiles) {
    let sources = Pipeline::new(record, files).called(name).find_sources();
    record.stage_mut(name).sources = sources;
}

/// A stage whose runs are later than `last_serial` has ended while the job of `name` ran. If it has
/// read that job's files, they had no owner then.
fn add_to_sources_of_readers(
    record: &mut Record,
    name: &str,
    last_serial: u64,
    files: &dyn FolderFiles,
) {
    let has_ended_since = |(other, stage): &(&String, &Stage)| {
        *other != name && stage.selected_runs().any(|run| run.serial > last_serial)
    };
    let concurrent = record.stages.iter().filter(has_ended_since);
    let mut readers = Vec::from_iter(concurrent.map(|(other, _)| other.clone()));
    if readers.is_empty() {
        return;
    }

    let pipeline = Pipeline::new(record, files);
    readers.retain(|other| {
        !pipeline.builds_on(name, other) && pipeline.other(other).find_sources().contains(name)
    });
    for reader in readers {
        record.stage_mut(&reader).sources.insert(name.to_owned());
    }
}

fn find_left_overs(stage: &Stage) -> BTreeMap<FilePath, TaskValues> {
    let mut left_overs = BTreeMap::new();
    for (values, task) in stage.tasks.iter().filter(|(_, task)| task.command.is_none()) {
        let files = task.prunable_runs().flat_map(Run::files);
        let made = files.filter(|(_, written)| written.kind == WriteKind::Made);
        left_overs.extend(made.map(|(path, _)| (path.clone(), values.clone())));
    }
    left_overs
}

fn find_own_files(pipeline: &Pipeline<'_>, name: &str) -> BTreeSet<FilePath> {
    let runs = pipeline.record.stages[name].tasks.values().flat_map(|task| &task.runs);
    let made = runs.flat_map(Run::files).filter(|(_, written)| written.kind == WriteKind::Made);
    let is_own = |path: &&FilePath| pipeline.owner(path).is_none_or(|owner| owner.stage == name);
    made.map(|(path, _)| path).filter(is_own).cloned().collect()
}

impl Settlement<'_> {
    fn add_run(
        &mut self,
        task: &PendingTask,
        mut attempt: Attempt,
        has_succeeded: bool,
        variables: Digest,
    ) {
        let outcome = match attempt.blindness.take() {
            _ if !has_succeeded => Outcome::Failed,
            Some(reason) => Outcome::Unobserved(reason),
            None => Outcome::Succeeded,
        };
        let mut run = Run {
            serial: self.record.next_serial(),
            command: task.command,
            line: task.line.clone(),
            outcome,
            variables,
            ..Run::default()
        };
        self.note_writes(&mut attempt);
        self.adopt_resumed_tasks(&task.values, &attempt);
        self.follow_former_runs(&task.values, &mut attempt, &mut run);

        let is_look = |usages: &[Usage]| usages == [Usage::Look];
        let uses = attempt.uses.iter();
        let looked_at = uses.filter(|(path, it)| is_look(&it.usages) && !is_installed(path));
        let changed = attempt.written.iter().filter(|(_, it)| !is_own_work(it));
        let found = |path: &FilePath| attempt.uses.get(path)?.before.size_and_time();
        self.new_runs.push(NewRun {
            values: task.values.clone(),
            serial: run.serial,
            looked_at: looked_at.map(|(path, _)| path.clone()).collect(),
            found: changed.map(|(path, _)| (path.clone(), found(path))).collect(),
        });

        // The next attempt may resume from this one.
        if run.used.is_empty() {
            self.job.continued_runs.insert(run.serial);
        }
        let made = attempt.written.iter().filter(|(_, it)| it.kind == WriteKind::Made);
        self.own_files.extend(made.map(|(path, _)| path.clone()));

        self.inputs.extend(attempt.inputs.into_iter().filter(|path| !is_installed(path)));
        let is_left = |path: &FilePath| !is_installed(path) && self.files.content(path).is_file();
        run.by_products = attempt.by_products.into_iter().filter(is_left).collect();

        let stage = self.record.stage_mut(self.name);
        run.written = attempt.written;
        run.reads = attempt.reads;
        run.shared_reads.extend(share(&mut stage.shared_reads, take_installed(&mut run.reads)));
        stage.tasks.entry(task.values.clone()).or_default().runs.push(run);
    }

    fn note_writes(&mut self, attempt: &mut Attempt) {
        for path in &attempt.touched {
            match self.files.content(path) {
                Content::Missing => _ = self.gone.insert(path.clone()),
                _ if !attempt.caches.contains(path) => {}
                content => {
                    self.caches.insert(path.clone());
                    // A folder such as `.pytest_cache` is no news for the stages that list its parent.
                    if content == Content::Folder && split(path).1.starts_with(b".") {
                        self.record.by_products.insert(path.clone());
                    }
                }
            }
        }

        let remade = attempt.written.iter().filter(|(_, it)| it.kind != WriteKind::Amended);
        self.remade.extend(remade.map(|(path, _)| path.clone()));
        let logs =
            attempt.logs.drain(..).filter(|path| self.files.content(path) != Content::Missing);
        self.record.by_products.extend(logs);
    }

    /// A changed row is a new task. If that has read and rewritten a file of the old row's task,
    /// such as a checkpoint, the old runs become its former runs, and are judged as such.
    fn adopt_resumed_tasks(&mut self, values: &TaskValues, attempt: &Attempt) {
        let tasks = &mut self.record.stage_mut(self.name).tasks;
        let edited = attempt.written.iter().filter(|(path, written)| {
            written.kind == WriteKind::Edited && attempt.uses[*path].reads_former_content()
        });

        for former in edited.filter_map(|(path, _)| self.left_overs.get(path)) {
            let adopted = tasks.remove(former).into_iter().flat_map(|task| task.runs);
            let runs = &mut tasks.entry(values.clone()).or_default().runs;
            runs.extend(adopted);
            runs.sort_by_key(|run| run.serial);
        }
    }

    fn follow_former_runs(&mut self, values: &TaskValues, attempt: &mut Attempt, run: &mut Run) {
        let Stage { tasks, shared_reads, .. } = self.record.stage_mut(self.name);
        let Some(task) = tasks.get_mut(values).filter(|task| !task.runs.is_empty()) else { return };

        let mut succession = Succession::new(attempt, run, &task.runs, &self.own_files, self.files);
        let mut continued = Vec::new();
        for former in &mut task.runs {
            if succession.follow(former, self.job.continued_runs.contains(&former.serial)) {
                continued.push(former.serial);
            }
        }

        for former in task.runs.iter().filter(|former| continued.contains(&former.serial)) {
            let shared = former.shared_reads.iter().filter_map(|key| shared_reads.get(key));
            shared.chain([&former.reads]).for_each(|reads| inherit_reads(attempt, reads));
        }

        // What a superseded run has done to the files of others is history.
        let is_unobserved = matches!(run.outcome, Outcome::Unobserved(_));
        for former in task.runs.iter_mut().filter(|_| run.outcome != Outcome::Failed) {
            let keeps_files = !(former.has_consumed_input && former.is_replaced);
            former.written.retain(|path, written| {
                let is_overwritten = is_unobserved && self.files.content(path) != written.left;
                !run.used.is_empty() || (is_own_work(written) && keeps_files && !is_overwritten)
            });
        }
    }

    /// Gives all runs that have written a path the same state of it. A run whose part of a file was
    /// overwritten is no longer complete.
    fn join_shared_files(&mut self, was_followed: bool) {
        let first_serial = self.new_runs.first().map_or(u64::MAX, |run| run.serial);
        let stage = self.record.stage_mut(self.name);

        let mut shared: BTreeMap<FilePath, SharedFile> = BTreeMap::new();
        let runs = || stage.tasks.values().flat_map(|task| &task.runs);
        for run in runs().filter(|run| run.serial >= first_serial) {
            for (path, written) in &run.written {
                let file = shared.entry(path.clone()).or_default();
                file.is_intact |= self.files.content(path) == written.left;
            }
        }
        for (path, written) in runs().flat_map(|run| &run.written) {
            if let Some(file) = shared.get_mut(path) {
                file.add_writer(written);
            }
        }

        for run in stage.tasks.values_mut().flat_map(|task| &mut task.runs) {
            let is_new = run.serial >= first_serial;
            let is_overwritten = |path: &FilePath, written: &Written| {
                !is_new
                    && written.kind != WriteKind::Folder
                    && self.remade.contains(path)
                    && self.files.content(path) != written.left
            };
            let overwritten = run.written.iter().filter(|(path, it)| is_overwritten(path, it));
            for path in Vec::from_iter(overwritten.map(|(path, _)| path.clone())) {
                run.lose_result(&path);
            }

            for (path, written) in &mut run.written {
                let Some(file) = shared.get(path) else { continue };
                written.before = file.before;
                // A restarted script may have reset the file while the tasks still added to it.
                if !was_followed && !file.has_maker {
                    written.left = Content::Unknown;
                } else if file.is_intact {
                    written.left = self.files.content(path);
                }
            }
            run.written.retain(|_, it| it.left != Content::Missing || !is_own_work(it) || !is_new);
        }
    }

    /// Finds out whose files the new runs have changed or removed.
    fn find_changed_results(&mut self) {
        let pipeline = Pipeline::new(self.record, self.files);
        let mut findings = Vec::new();
        for new in self.new_runs.iter().filter(|new| !new.found.is_empty()) {
            let mut changed_stages = BTreeMap::new();
            let mut has_consumed_input = false;
            for (path, found) in &new.found {
                let writers = pipeline.writers(path);
                let own = writers.iter().find(|writer| writer.run.serial == new.serial);
                let maker = writers.iter().find(|it| {
                    it.written.after == *found
                        && it.run.serial != new.serial
                        && !it.run.has_consumed_input
                });

                match maker {
                    Some(maker) if maker.stage != self.name => {
                        changed_stages.insert(maker.stage.to_owned(), path.clone());
                    }
                    Some(_) => {}
                    None => {
                        has_consumed_input |=
                            own.is_some_and(|it| it.written.kind == WriteKind::Edited)
                    }
                }
            }
            findings.push((new, changed_stages, has_consumed_input));
        }

        let stage = self.record.stage_mut(self.name);
        for (new, changed_stages, has_consumed_input) in findings {
            if let Some(run) = new.find_in(&mut stage.tasks) {
                run.changed_stages = changed_stages;
                run.has_consumed_input = has_consumed_input;
            }
        }
    }

    /// A log or a temporary file that a later stage has read has to be made again if it is lost.
    fn note_needed_by_products(&mut self) {
        let Record { stages, needed_by_products, .. } = &mut *self.record;
        let mut needed = BTreeSet::new();
        for (name, stage) in &*stages {
            let is_needed = |path: &&FilePath| {
                needed_by_products.contains(*path)
                    || (name != self.name && self.inputs.contains(*path))
            };
            let runs = stage.tasks.values().flat_map(|task| &task.runs);
            needed.extend(runs.flat_map(|run| &run.by_products).filter(is_needed).cloned());
        }
        *needed_by_products = needed;
    }

    /// Drops the reads that a fresh run would not have, and shares the listings. What the job has
    /// done to its caches must not make it outdated.
    fn finish_reads(&mut self) {
        let pipeline = Pipeline::new(self.record, self.files);
        // A compiler may look at every file of its folder.
        let is_later = |path: &&FilePath| {
            pipeline.owner(path).is_some_and(|owner| pipeline.builds_on(owner.stage, self.name))
        };
        let looked_at = self.new_runs.iter().flat_map(|new| &new.looked_at);
        let later: BTreeSet<FilePath> = looked_at.filter(is_later).cloned().collect();

        let mut caches_by_folder: BTreeMap<&[u8], Vec<&[u8]>> = BTreeMap::new();
        for (folder, name) in self.caches.iter().map(|path| split(path)) {
            caches_by_folder.entry(folder).or_default().push(name);
        }

        let stage = self.record.stage_mut(self.name);
        for new in &self.new_runs {
            let Some(run) = new.find_in(&mut stage.tasks) else { continue };
            for path in new.looked_at.iter().filter(|path| later.contains(*path)) {
                run.reads.files.remove(path);
            }
            run.reads.files.retain(|path, content| {
                let is_cache = self.caches.contains(path);
                if is_cache {
                    *content = self.files.content(path);
                }
                !(self.gone.contains(path) || (is_cache && is_outside(path)))
            });

            let mut listings = std::mem::take(&mut run.reads.listings);
            listings.retain(|folder, _| !self.gone.contains(folder));
            for (folder, listing) in &mut listings {
                // Without the stage's own files, its tasks have seen the same names.
                listing.names.retain(|name| {
                    let path = join(folder, name);
                    !self.gone.contains(&path) && !self.own_files.contains(&path)
                });

                let caches = caches_by_folder.get(&folder[..]).into_iter().flatten();
                let counted = caches.filter(|name| listing.purpose.counts(name));
                listing.names.extend(counted.map(|name| name.to_vec()));
            }

            let listed = Reads { listings, ..Reads::default() };
            run.shared_reads.extend(share(&mut stage.shared_reads, listed));
        }
    }
}

impl NewRun {
    fn find_in<'s>(&self, tasks: &'s mut BTreeMap<TaskValues, Task>) -> Option<&'s mut Run> {
        tasks.get_mut(&self.values)?.runs.iter_mut().find(|run| run.serial == self.serial)
    }
}

/// What the runs of a stage say about a path that the job has written.
#[derive(Default)]
struct SharedFile {
    /// Whether it is as the last of them has left it.
    is_intact: bool,
    /// Whether one of them has done more than add to it.
    has_maker: bool,
    /// The file before the first of them added to it.
    before: Option<FileSighting>,
}

impl SharedFile {
    fn add_writer(&mut self, written: &Written) {
        self.has_maker |= written.kind != WriteKind::Amended;
        let known = self.before.into_iter().chain(written.before);
        self.before = known.min_by_key(|file| file.size_and_time.bytes);
    }
}

/// Whether a run has created the path, and not changed what was there.
fn is_own_work(written: &Written) -> bool {
    matches!(written.kind, WriteKind::Made | WriteKind::Folder)
}

pub fn is_installed(path: &[u8]) -> bool {
    let is_software = |name: &[u8]| {
        name.ends_with(b"-packages") || matches!(name, b"node_modules" | b"bin" | b"lib" | b"lib64")
    };
    path.split(|byte| *byte == b'/').any(is_software)
}

/// Removes what a run has read of installed software, which most tasks of a stage have in common.
fn take_installed(reads: &mut Reads) -> Reads {
    let files = reads.files.extract_if(.., |path, _| is_installed(path)).collect();
    let listings = reads.listings.extract_if(.., |path, _| is_installed(path)).collect();
    Reads {
        files,
        listings,
        programs: std::mem::take(&mut reads.programs),
        commands: std::mem::take(&mut reads.commands),
        libraries: std::mem::take(&mut reads.libraries),
    }
}

/// Keeps these reads once for the stage, and returns their key.
fn share(shared_reads: &mut BTreeMap<Digest, Reads>, reads: Reads) -> Option<Digest> {
    if reads == Reads::default() {
        return None;
    }

    let key = digest_of(&reads);
    shared_reads.entry(key).or_insert(reads);
    Some(key)
}

fn digest_of(value: &impl Serialize) -> Digest {
    let bytes = codec::encode_within(0, value, u64::MAX).expect("maps and lists can be encoded");
    Digest::of([bytes])
}

//! The pure rules, driven by made-up journals over files in memory.

use super::attempt::JobContext;
use super::files::{FolderFiles, Inode};
use super::paths::FilePath;
use super::pipeline::Pipeline;
use super::plan::Planner;
use super::record::{Content, PendingJob, PendingTask, Record, TaskValues};
use super::settle::{JobEnd, settle};
use super::stops::{check_after_run, check_before_run};
use crate::local_selection::LocalSelection;
use lote_reads::journal::{Event, FileSighting, Lister, Route, Sighting, SizeAndTime, Usage};
use lote_shared::snapshots::index::split;
use lote_types::model::Timestamp;
use lote_types::model::files::result_stamp::Digest;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;

/// Each file has a version, which is also its size and its time.
#[derive(Default)]
struct Folder {
    versions: BTreeMap<FilePath, u8>,
    last_version: u8,
    /// The files that are missing from the listings, as on a network file system with a cache.
    unlisted: BTreeSet<FilePath>,
    /// The files that were replaced during a job by others of the same size and time.
    swapped: BTreeSet<FilePath>,
}

#[derive(Default)]
struct Project {
    folder: Folder,
    record: Record,
    is_remote: bool,
    /// The values of the next run's task.
    row: TaskValues,
    /// The values of the variables that its line names.
    values: Vec<String>,
}

impl FolderFiles for Folder {
    fn content(&self, path: &[u8]) -> Content {
        let of_version = |version: &u8| Content::File { hash: [*version; 16], is_program: false };
        self.versions.get(path).map_or(Content::Missing, of_version)
    }

    fn size_and_time(&self, path: &[u8]) -> Option<SizeAndTime> {
        let version = *self.versions.get(path)?;
        Some(SizeAndTime { bytes: version.into(), modified_ns: version.into() })
    }

    fn inode(&self, path: &[u8]) -> Option<Inode> {
        self.swapped.contains(path).then_some(Inode { number: 2, changed: Timestamp(1) })
    }

    fn list(&self, folder: &[u8]) -> Vec<Vec<u8>> {
        let paths =
            self.versions.keys().filter(|it| !self.unlisted.contains(*it)).map(|it| split(it));
        paths.filter(|(above, _)| *above == folder).map(|(_, name)| name.to_vec()).collect()
    }

    fn select(&self, _: &LocalSelection) -> anyhow::Result<BTreeSet<String>> {
        Ok(BTreeSet::new())
    }

    fn text(&self, _: &[u8]) -> Option<Vec<u8>> {
        Some(Vec::new())
    }

    fn is_python_module(&self, _: &[u8]) -> bool {
        false
    }

    fn find_program(&self, _: &[u8], _: &str) -> Option<Vec<u8>> {
        None
    }

    fn forget(&self, _: &[u8]) {}
}

impl Folder {
    fn write(&mut self, path: &str) {
        self.last_version += 1;
        self.versions.insert(path.into(), self.last_version);
    }

    fn sight(&self, path: &str) -> Sighting {
        let of_file =
            |size_and_time| Sighting::File(FileSighting { size_and_time, inode: 1, hash: None });
        self.size_and_time(path.as_bytes()).map_or(Sighting::Missing, of_file)
    }

    /// Performs steps such as `read:a`, and returns their journal.
    fn perform(&mut self, steps: &str) -> Vec<Event> {
        let home = Some(b"/home".to_vec());
        let mut events = vec![Event::Start {
            machine: "here".into(),
            home,
            temporary_folders: vec!["/tmp".into()],
        }];
        for (step, path) in steps.split(' ').filter_map(|step| step.split_once(':')) {
            let route = Route::default();
            let usage = match step {
                "look" => Usage::Look,
                "read" => Usage::Read,
                "write" => Usage::Replace,
                "append" => Usage::Append,
                "remove" => Usage::Remove,
                _ => {
                    let names = self.list(path.as_bytes());
                    events.push(Event::Listed {
                        path: path.into(),
                        names,
                        lister: Lister::Program,
                        route,
                    });
                    continue;
                }
            };

            events.push(Event::Used { path: path.into(), usage, before: self.sight(path), route });
            if usage == Usage::Remove {
                self.versions.remove(path.as_bytes());
            } else if usage.is_write() {
                self.write(path);
            }
            events.extend(
                usage
                    .is_write()
                    .then(|| Event::Left { path: path.into(), after: self.sight(path) }),
            );
        }
        events.push(Event::End);
        events
    }
}

impl Project {
    /// Runs the only task of a stage, and returns the kind of its stop. The steps of its failed
    /// attempts each end in a semicolon.
    fn run(&mut self, name: &str, steps: &str) -> Option<&'static str> {
        let values = self.row.clone();
        let stage = self.record.stage_mut(name);
        stage.tasks.values_mut().for_each(|task| task.command = None);
        stage.tasks.entry(values.clone()).or_default().command = Some(Digest(1));

        let pipeline = Pipeline::new(&self.record, &self.folder);
        let view = pipeline.called(name);
        if let Err(stop) = check_before_run(view, &[&view.stage.tasks[&values]]) {
            return Some(stop.kind());
        }

        let task = PendingTask { id: "1".into(), values, command: Digest(1), line: String::new() };
        let last_serial = self.record.last_serial;
        self.record.stage_mut(name).job =
            Some(PendingJob { tasks: vec![task], last_serial, ..PendingJob::default() });
        let journals = Vec::from_iter(steps.split(';').map(|steps| self.folder.perform(steps)));
        let context = JobContext {
            files: &self.folder,
            machines: &["here".to_owned()],
            is_remote: self.is_remote,
            sent_folders: &[],
            submitted: Timestamp(0),
            moved_to: None,
            find_values: &|_| self.values.clone(),
            calls_function: &|_| false,
        };
        let end = JobEnd { was_followed: true, ..JobEnd::default() };
        let Ok(()) = settle(&mut self.record, name, &end, &context, |_| {
            Ok::<_, Infallible>(journals.clone())
        });

        let pipeline = Pipeline::new(&self.record, &self.folder);
        check_after_run(pipeline.called(name), &[]).err().map(|stop| stop.kind())
    }

    fn is_current(&self, name: &str) -> bool {
        let pipeline = Pipeline::new(&self.record, &self.folder);
        Planner::new(pipeline.called(name), None).outdated_tasks().is_empty()
    }
}

#[test]
fn only_what_a_task_has_depended_on_makes_it_outdated() {
    for (steps, changed, is_current) in [
        ("read:in write:out", "in", false),
        ("read:in write:out", "out", false),
        ("read:in write:out", "other", true),
        ("look:local.ini write:out", "local.ini", false),
        ("list: write:out", "other", false),
        ("list: write:out", ".git", true),
        ("append:run.log write:out", "run.log", true),
        ("write:/tmp/scratch write:out", "/tmp/scratch", true),
        ("write:/home/.cache/a write:out", "/home/.cache/a", true),
        ("list:.state write:.state/a write:out", ".state/b", false),
        ("list:/home/.tool write:/home/.tool/a write:out", "/home/.tool/a", true),
        ("write:/data/out", "/data/out", false),
        ("write:part read:part remove:part write:out", "other", true),
        ("read:db-wal append:db-wal remove:db-wal write:out", "db-wal", false),
    ] {
        let mut project = Project::default();
        project.folder.write("in");
        assert_eq!(project.run("a", steps), None, "{steps}");
        assert!(project.is_current("a"), "{steps}");

        project.folder.write(changed);
        assert_eq!(project.is_current("a"), is_current, "{steps}, then {changed}");
    }
}

#[test]
fn a_rerun_stops_if_a_former_file_may_have_reached_its_result() {
    for (first, second, expected) in [
        ("read:in write:out", "read:in look:out write:out", None),
        ("read:in write:out", "read:in look:out", Some("usedFormer")),
        ("read:in write:out", "read:in read:out write:out", Some("usedFormer")),
        ("read:in write:old", "read:in list: write:new", Some("usedFormer")),
        ("read:in write:old", "read:in write:new", None),
        ("read:in append:out", "read:in append:out", Some("secondAppend")),
        ("read:in append:notes", "read:in append:notes", Some("secondChange")),
    ] {
        let mut project = Project::default();
        project.folder.write("notes");
        project.folder.write("in");
        assert_eq!(project.run("a", first), None, "{first}");

        project.folder.write("in");
        assert_eq!(project.run("a", second), expected, "{first}, then {second}");
    }
}

#[test]
fn a_retry_may_resume_from_a_file_only_if_it_reads_it_first() {
    for (steps, expected) in [
        ("write:out; write:out", None),
        ("append:out; read:out append:out", None),
        ("append:out; append:out", Some("usedFormer")),
        ("append:out; append:out read:out", Some("usedFormer")),
        ("write:out; look:out", Some("usedFormer")),
    ] {
        assert_eq!(Project::default().run("a", steps), expected, "{steps}");
    }
}

#[test]
fn the_results_of_later_stages_do_not_count_but_outdated_earlier_ones_do() {
    let mut project = Project::default();
    project.folder.write("in");
    project.run("first", "list: read:in write:a");
    project.run("second", "read:a write:b");
    assert!(project.is_current("first"));

    project.folder.write("in");
    assert_eq!(project.run("second", "read:a write:b"), Some("earlierOutdated"));
    assert_eq!(project.run("first", "read:in read:b write:a"), Some("circle"));
}

#[test]
fn a_result_counts_although_a_cached_listing_lacks_it() {
    let mut project = Project::default();
    project.run("first", "write:out/a");
    project.run("merge", "list:out read:out/a write:all");

    project.folder.unlisted.insert(b"out/b".to_vec());
    project.run("first", "write:out/a write:out/b");
    assert_eq!(project.run("merge", "list:out read:out/a write:all"), None);
    assert!(!project.is_current("merge"));
}

#[test]
fn a_remote_cannot_claim_a_file_outside_the_folder() {
    let mut project = Project { is_remote: true, ..Project::default() };
    project.run("a", "read:/home/key write:/data/out write:../out write:out");

    let run = project.record.stages["a"].selected_runs().next().unwrap();
    assert_eq!(Vec::from_iter(run.written.keys()), [b"out"]);
    assert!(run.reads.files.is_empty());
}

#[test]
fn a_stage_that_has_merged_a_left_over_stops_the_later_ones() {
    let mut project = Project::default();
    project.run("first", "write:a");
    project.run("merge", "read:a write:all");
    assert_eq!(project.run("report", "read:all write:report"), None);

    project.row.text = "another".into();
    project.run("first", "write:b");
    project.row = TaskValues::default();
    assert_eq!(project.run("report", "read:all write:report"), Some("leftOver"));
}

#[test]
fn a_changed_row_may_not_resume_from_the_old_rows_files() {
    for (steps, expected) in [
        ("read:checkpoint write:checkpoint", Some("usedFormer")),
        ("read:checkpoint remove:checkpoint write:model", Some("usedFormer")),
        ("read:checkpoint write:model", Some("leftOver")),
        ("look:checkpoint write:checkpoint", None),
    ] {
        let mut project = Project::default();
        project.run("train", "write:checkpoint");

        project.row.text = "another".into();
        assert_eq!(project.run("train", steps), expected, "{steps}");
    }
}

#[test]
fn a_lost_by_product_is_made_again_if_a_later_stage_has_taken_it_for_an_input() {
    for (step, path, named_folder, is_current) in [
        ("append", "run.log", None, false),
        ("write", "/tmp/work/a", Some("/tmp/work"), false),
        ("write", "/tmp/work/a", None, true),
        ("write", "/home/.cache/a", Some("/home/.cache"), true),
    ] {
        let mut project = Project::default();
        project.run("first", &format!("{step}:{path} write:out"));
        project.values.extend(named_folder.map(str::to_owned));
        project.run("second", &format!("read:{path} write:all"));

        project.folder.versions.remove(path.as_bytes());
        assert_eq!(project.is_current("first"), is_current, "{path} in {named_folder:?}");
    }
}

#[test]
fn an_input_that_was_swapped_during_the_run_is_not_taken_for_the_one_that_was_read() {
    let mut project = Project::default();
    project.folder.write("in");
    project.folder.swapped.insert(b"in".to_vec());

    project.run("a", "read:in write:out");
    assert!(!project.is_current("a"));
}

#[test]
fn a_copy_of_the_folder_is_outdated_by_another_neighbour() {
    let mut project = Project::default();
    project.folder.write("/x/genome");
    project.record.set_root(b"/x/project");
    project.run("a", "read:/x/genome write:out");

    project.record.set_root(b"/y/project");
    assert!(project.is_current("a"));
    project.folder.write("/y/genome");
    assert!(!project.is_current("a"));

    project.run("a", "read:/y/genome write:out");
    assert!(project.is_current("a"));
}

#[test]
fn a_damaged_result_is_not_taken_for_source_data() {
    let mut project = Project::default();
    project.run("first", "write:a");

    project.folder.write("a");
    assert_eq!(project.run("second", "read:a write:b"), Some("earlierOutdated"));
}

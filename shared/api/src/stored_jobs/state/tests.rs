use super::*;
use lote_types::model::files::result_stamp::{ResultStamp, TaskStamp};

pub const TODAY: Fingerprint =
    Fingerprint { command: Digest(1), inputs: Digest(1), versions: Digest(1), packages: Digest(1) };
pub const OTHER_INPUT: Fingerprint = Fingerprint { inputs: Digest(2), ..TODAY };
pub const SEALED: StampExtras =
    StampExtras { input_paths: Some(Digest(1)), skipped: 0, reads: None, seal: Some(Digest(1)) };

/// Builds a job. Each file belongs to the task that was added last.
#[derive(Default)]
pub struct TestStage {
    pub tasks: Vec<RecipeTask>,
    inputs: StageInputs,
    results: StageResults,
}

impl TestStage {
    pub fn selected(mut self, name: &str, each_input: EachInput) -> TestStage {
        self.tasks.push(RecipeTask {
            value: Digest(self.tasks.len() as u64),
            command: TODAY.command,
            patterns: Digest::of([&name[..1]]),
            inputs: vec![name.to_owned()],
            has_each_input: true,
            submitted_inputs: Some(TODAY.inputs),
            ..RecipeTask::default()
        });
        let today = (each_input == EachInput::Exists).then_some(TODAY);
        self.inputs.tasks.push(TaskInputs { today, each_input });
        self
    }

    pub fn unselected(self, name: &str, each_input: EachInput) -> TestStage {
        let mut stage = self.selected(name, each_input);
        stage.tasks.last_mut().unwrap().is_unselected = true;
        stage
    }

    /// Adds one of the `files` of a new run. Its name is its serial, from 0.
    pub fn run(mut self, fingerprint: Fingerprint, files: u64, extras: StampExtras) -> TestStage {
        let serial = self.results.extras.len() as u64;
        let value = self.tasks.last().unwrap().value;
        let task = TaskStamp { job: "job".to_owned(), value, fingerprint };
        let stamp = ResultStamp { task, run: Digest(serial), files };

        let file = ResultFile { name: serial.to_string(), bytes: 1, serial, stamp, reads: None };
        self.results.add(file, extras, false);
        self
    }

    pub fn file(self, fingerprint: Fingerprint) -> TestStage {
        self.run(fingerprint, 1, SEALED)
    }

    pub fn edited(mut self) -> TestStage {
        self.results.edited.insert(self.results.extras.len() as u64 - 1);
        self
    }

    pub fn verdict(&self) -> Verdict<'_> {
        judge(&self.tasks, &self.inputs, &self.results)
    }
}

pub fn stage() -> TestStage {
    TestStage::default()
}

/// A task whose one result is current.
pub fn current() -> TestStage {
    stage().selected("a", EachInput::Exists).file(TODAY)
}

#[test]
fn each_file_gets_the_first_state_that_fits() {
    use EachInput::{Exists, Gone, Unknown};
    let other_paths = StampExtras { input_paths: Some(Digest(2)), ..SEALED };
    let of_version_15 = StampExtras::default();
    let task = || stage().selected("a", Exists);

    let cases = [
        (current(), Finding::Current),
        (current().edited(), Finding::Edited),
        (task().file(OTHER_INPUT), Finding::Outdated(RunReason::InputChanged)),
        (task().run(TODAY, 2, SEALED), Finding::Outdated(RunReason::MissingResult)),
        (stage().selected("a", Gone).file(TODAY), Finding::InputGoneLater),
        (stage().unselected("a", Gone).file(TODAY), Finding::InputGone),
        (stage().unselected("a", Gone).file(TODAY).edited(), Finding::Edited),
        (stage().unselected("a", Exists).file(TODAY), Finding::LeftOut),
        (stage().unselected("a", Unknown).file(TODAY), Finding::TaskRemoved),
        (current().unselected("a", Exists).file(TODAY), Finding::TaskRemoved),
        // The older run has the higher serial, as after a change of its files' properties.
        (current().file(OTHER_INPUT), Finding::NoLongerMade),
        (current().file(Fingerprint { command: Digest(2), ..TODAY }), Finding::OtherCommand),
        (current().file(Fingerprint { versions: Digest(2), ..TODAY }), Finding::OtherCommand),
        (current().run(OTHER_INPUT, 1, other_paths), Finding::OtherCommand),
        (
            task().run(TODAY, 1, of_version_15).run(OTHER_INPUT, 1, of_version_15),
            Finding::OtherCommand,
        ),
    ];
    for (index, (stage, expected)) in cases.into_iter().enumerate() {
        assert_eq!(stage.verdict().files.last().unwrap().finding, expected, "case {index}");
    }
}

#[test]
fn a_new_run_counts_even_if_one_of_its_files_was_deleted() {
    let stage = stage().selected("a", EachInput::Exists).file(OTHER_INPUT).run(TODAY, 2, SEALED);
    assert_eq!(stage.verdict().files[0].latest_run.file.name, "1");
}

#[test]
fn a_lost_result_is_missing() {
    let mut stage = current();
    stage.results.index.mark_lost(Digest(0), 0);
    assert_eq!(stage.verdict().due, [(&stage.tasks[0], RunReason::MissingResult)]);
}

#[test]
fn every_existing_input_needs_a_current_result() {
    assert!(!current().verdict().lacks_results());
    assert!(!current().selected("b", EachInput::Gone).verdict().lacks_results());
    assert!(current().selected("b", EachInput::Exists).verdict().lacks_results());
    assert!(current().unselected("b", EachInput::Exists).verdict().lacks_results());

    let mut grown = current();
    grown.inputs.selection = vec!["a".to_owned(), "new".to_owned()];
    assert_eq!(grown.verdict().new_inputs, ["new"]);
    assert!(grown.verdict().lacks_results());
}

#[test]
fn the_result_of_an_old_start_is_due_when_no_such_node_is_left() {
    let mut stage = current().selected("b", EachInput::Exists).file(TODAY.with_old_start());
    assert_eq!(stage.verdict().due, [(&stage.tasks[1], RunReason::ApplicationChanged)]);

    stage.inputs.old_start_node = Some(OldStartNode::default());
    let findings: Vec<Finding> = stage.verdict().files.iter().map(|file| file.finding).collect();
    assert_eq!(findings, [Finding::Current, Finding::OldStart]);
    assert!(stage.verdict().due.is_empty() && stage.verdict().lacks_results());

    let changed = stage.selected("c", EachInput::Exists).file(OTHER_INPUT.with_old_start());
    assert_eq!(changed.verdict().due.len(), 1);
}

#[test]
fn a_task_has_finished_only_with_all_results_of_its_last_submission() {
    let task = || stage().selected("a", EachInput::Exists);
    let has_finished =
        |stage: TestStage, submitted| stage.results.has_finished(Digest(0), submitted);

    assert!(has_finished(current(), Some(TODAY)));
    assert!(has_finished(current(), None));
    assert!(!has_finished(current(), Some(OTHER_INPUT)));
    assert!(!has_finished(task().run(TODAY, 2, SEALED), Some(TODAY)));
    assert!(!has_finished(task(), None));
}

use super::*;
use crate::stored_jobs::state::tests::{OTHER_INPUT, SEALED, TODAY};
use crate::stored_jobs::state::{StageResults, TaskInputs, judge};
use lote_types::model::files::result_stamp::{ResultStamp, TaskStamp};

const OTHER_COMMAND: Fingerprint = Fingerprint { command: Digest(2), ..TODAY };

/// A stage whose tasks 1 and 2 are selected. Only task 1 names its result, `named`.
struct TestStage {
    tasks: Vec<RecipeTask>,
    inputs: StageInputs,
    present: StageResults,
    aside: StageResults,
    last_serial: u64,
    unconfirmed: BTreeSet<&'static str>,
    frees_names: bool,
}

fn stage() -> TestStage {
    let tasks = [1, 2].map(|value| RecipeTask { value: Digest(value), ..RecipeTask::default() });
    let today = TaskInputs { today: Some(TODAY), ..TaskInputs::default() };
    TestStage {
        tasks: tasks.into(),
        inputs: StageInputs { tasks: vec![today; 2], ..StageInputs::default() },
        present: StageResults::default(),
        aside: StageResults::default(),
        last_serial: 0,
        unconfirmed: BTreeSet::new(),
        frees_names: false,
    }
}

impl TestStage {
    /// Adds a run. A name follows `-` if the file is set aside, `!` if it is edited, `~` if it is
    /// set aside and lost, and `?` if it is deleted.
    fn run(mut self, value: u64, fingerprint: Fingerprint, names: &[&str]) -> TestStage {
        let task = TaskStamp { job: "job".to_owned(), value: Digest(value), fingerprint };
        let stamp = ResultStamp { task, run: Digest(self.last_serial), files: names.len() as u64 };

        for marked in names.iter().filter(|name| !name.starts_with('?')) {
            self.last_serial += 1;
            let name = marked.trim_start_matches(['-', '!', '~']).to_owned();
            let file = ResultFile {
                name,
                bytes: 1,
                serial: self.last_serial,
                stamp: stamp.clone(),
                reads: None,
            };

            let is_aside = marked.starts_with(['-', '~']);
            let place = if is_aside { &mut self.aside } else { &mut self.present };
            place.add(file, SEALED, marked.starts_with('!'));
            if marked.starts_with('~') {
                place.index.mark_lost(Digest(value), self.last_serial);
            }
        }
        self
    }

    /// The moves, as `-NAME` and `+NAME`, the number of tasks that run, and `…` if more moves may
    /// follow when they have.
    fn plan(&self) -> String {
        let verdict = &judge(&self.tasks, &self.inputs, &self.present);
        let reason_of = |task: &RecipeTask| {
            verdict.due.iter().find(|(due, _)| due.value == task.value).map(|(_, reason)| *reason)
        };
        let mut resume = ResumePlan::default();
        resume.reasons = vec![None; self.tasks.len()];
        resume.revise(|index, _| reason_of(&self.tasks[index]));

        let evidence = MoveEvidence {
            tasks: &self.tasks,
            inputs: &self.inputs,
            verdict,
            present: &self.present.index,
            returnable: &self.aside.index,
            named: &[(Digest(1), "named".to_owned())].into(),
            unconfirmed: &self.unconfirmed,
            frees_names: self.frees_names,
        };
        let plan = plan_moves(evidence, &mut resume);

        let mut text = String::new();
        for planned in plan.moves {
            let sign = if planned.kind == MoveKind::BringBack { '+' } else { '-' };
            text += &format!("{sign}{} ", planned.name);
        }
        format!("{text}{}{}", resume.to_run(), if plan.postpones_moves { "…" } else { "" })
    }
}

#[test]
fn the_folder_keeps_only_what_the_command_makes() {
    let first_done = || stage().run(1, TODAY, &["named"]);
    let cases = [
        (first_done().run(2, TODAY, &["a", "b"]), "0"),
        (first_done().run(3, TODAY, &["gone", "!edited"]), "-gone 1"),
        (first_done().run(2, OTHER_INPUT, &["old"]).run(2, TODAY, &["new"]), "-old 0"),
    ];
    for (stage, expected) in cases {
        assert_eq!(stage.plan(), expected);
    }
}

#[test]
fn an_outdated_result_stays_unless_its_name_is_needed() {
    let outdated = || stage().run(1, OTHER_INPUT, &["named"]).run(2, OTHER_INPUT, &["a", "b"]);
    let cases = [
        (outdated(), "2…"),
        (TestStage { frees_names: true, ..outdated() }, "-a -b 2"),
        (outdated().run(1, TODAY, &["-a"]), "-named -a +a 1…"),
        (stage().run(1, OTHER_INPUT, &["named"]), "2"),
        (stage().run(1, OTHER_COMMAND, &["former"]), "2…"),
        (stage().run(2, OTHER_COMMAND, &["named"]), "-named 2"),
    ];
    for (index, (stage, expected)) in cases.into_iter().enumerate() {
        assert_eq!(stage.plan(), expected, "case {index}");
    }
}

#[test]
fn a_leftover_stays_while_its_pruning_is_unconfirmed() {
    let stage = stage().run(3, TODAY, &["a", "b", "named"]);
    let stage = TestStage { unconfirmed: ["a", "named"].into(), ..stage };
    assert_eq!(stage.plan(), "-b -named 2…");
}

#[test]
fn a_run_comes_back_only_whole_and_current() {
    let first_done = || stage().run(1, TODAY, &["named"]);
    let cases = [
        (first_done().run(2, TODAY, &["-a", "-b"]), "+a +b 0"),
        (first_done().run(2, TODAY, &["a", "-b"]), "+b 0"),
        (first_done().run(2, TODAY, &["-a"]).run(3, TODAY, &["a"]), "-a +a 0"),
        (stage().run(1, TODAY, &["-named"]).run(1, OTHER_INPUT, &["named"]), "-named +named 1"),
        (first_done().run(2, OTHER_INPUT, &["-a"]), "1"),
        (first_done().run(2, TODAY, &["-a", "?b"]), "1"),
        (first_done().run(2, TODAY, &["-a", "~b"]), "1"),
        (first_done().run(2, TODAY, &["-named"]), "1"),
        (first_done().run(2, TODAY, &["-a"]).run(2, OTHER_INPUT, &["!a"]), "1"),
        (stage().run(1, TODAY, &["-a"]).run(2, TODAY, &["-a"]), "+a 1"),
    ];
    for (index, (stage, expected)) in cases.into_iter().enumerate() {
        assert_eq!(stage.plan(), expected, "case {index}");
    }
}

#[test]
fn only_a_tasks_own_success_replaces_its_results() {
    let stage = stage()
        .run(1, OTHER_INPUT, &["-of-unfinished-task"])
        .run(2, OTHER_INPUT, &["-fewer-pieces"])
        .run(2, OTHER_COMMAND, &["-a", "-other-name"])
        .run(3, TODAY, &["-b"])
        .run(2, TODAY, &["a", "b"]);

    let [present, aside] =
        [&stage.present, &stage.aside].map(|files| judge(&stage.tasks, &stage.inputs, files));
    let replaced = find_replaced(&present, &aside);
    assert_eq!(Vec::from_iter(replaced.iter().map(|file| &file.name)), ["fewer-pieces", "a"]);
}

//! Tests a job's lifecycle against a reference model. Random task graphs with random exits,
//! retries, exit conditions and user requests run on the state machine and on a model that is short
//! enough to verify by reading. Both must be in the same state after every event.
//!
//! The model is written from `jobs-and-tasks.md` (§3.5–3.9, §5, §6), not from the state machine: it
//! keeps the set of satisfied ids and rechecks everything each time. `PROPTEST_CASES` sets the
//! number of histories.

use crate::state::command::{Action, Precondition, TaskAdd};
use crate::state::testing::*;
use crate::state::{CommandOutcome, TaskPlace, TaskRecord};
use lote_types::model::*;
use lote_types::spec::JobPatch;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

/// Task ids: integers, some in two spellings, and letters.
const IDS: [&str; 9] = ["1", "2", "02", "3", "003", "4", "a", "b", "c"];
const SLOTS: u16 = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Exited {
        code: i32,
        upload_failed: bool,
    },
    NotStarted,
    WallClock,
    /// The job was disabled with the option `terminate`.
    Stopped,
    /// The task or its job was terminated.
    Ended,
}

impl End {
    fn outcome(self) -> AttemptOutcome {
        let failure = || Box::new(FailureInfo::user("Failed", "failed"));
        match self {
            End::Exited { code, upload_failed } => {
                AttemptOutcome::Exited { exit_code: code, upload: upload_failed.then(failure) }
            }
            End::NotStarted => AttemptOutcome::NotStarted(failure()),
            End::WallClock => AttemptOutcome::WallClock { exit_code: Some(137) },
            End::Stopped | End::Ended => killed(),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Active,
    Running,
    Completed { success: bool },
}

#[derive(Debug, Clone)]
struct ModelTask {
    ties: TaskDependencyRules,
    retries_max: i32,
    retries: u32,
    state: State,
}

/// The reference model.
#[derive(Debug)]
struct Model {
    job: JobState,
    reason: Option<String>,
    /// How the pending job disable treats running tasks.
    disabling: DisableTasks,
    ends_when_done: bool,
    acts_on_exits: bool,
    tasks: BTreeMap<&'static str, ModelTask>,
    satisfied: BTreeSet<&'static str>,
}

impl Model {
    fn with(&self, state: State) -> Vec<&'static str> {
        self.tasks.iter().filter(|(_, task)| task.state == state).map(|(id, _)| *id).collect()
    }

    /// Whether this task may start now.
    fn is_ready(&self, id: &str) -> bool {
        let Some(task) = self.tasks.get(id) else { return false };
        let numbers: Vec<i32> = self.satisfied.iter().filter_map(|id| id.parse().ok()).collect();
        let list = &task.ties.depends_on;
        let ids = list.ids.iter().all(|id| self.satisfied.contains(id.as_str()));
        let mut ranges = list.ranges.iter().flat_map(|range| range.start..=range.end);
        self.job == JobState::Active
            && task.state == State::Active
            && ids
            && ranges.all(|n| numbers.contains(&n))
    }

    fn end(&mut self, id: &'static str, end: End) {
        let Some(task) = self.tasks.get_mut(id) else { return };
        if let End::Exited { code, .. } = end
            && code != 0
            && (task.retries_max < 0 || task.retries < task.retries_max as u32)
        {
            task.retries += 1;
            task.state = State::Active;
        } else {
            self.complete(id, end);
        }
        self.settle();
    }

    fn complete(&mut self, id: &'static str, end: End) {
        let Some(task) = self.tasks.get_mut(id) else { return };
        let success = end == End::Exited { code: 0, upload_failed: false };
        task.state = State::Completed { success };
        let options = task
            .ties
            .exit_conditions
            .as_ref()
            .and_then(|it| options_for(it, end))
            .unwrap_or_default();
        let dependency = options.dependency.unwrap_or(if success {
            DependencyAction::Satisfy
        } else {
            DependencyAction::Block
        });
        if dependency == DependencyAction::Satisfy {
            self.satisfied.insert(id);
        }
        let action = match options.job {
            _ if end == End::Ended => ExitJobAction::None,
            Some(action) => action,
            None if success => ExitJobAction::None,
            None => ExitJobAction::Terminate,
        };
        match action {
            _ if !self.acts_on_exits => {}
            ExitJobAction::None => {}
            ExitJobAction::Terminate => self.terminate("TaskFailed"),
            // A disable in progress keeps its own option (§3.2 defines this action only for an
            // active job).
            ExitJobAction::Disable if self.job == JobState::Active => {
                self.disable(DisableTasks::Requeue)
            }
            ExitJobAction::Disable => {}
        }
    }

    /// Applies the job transitions that follow once all task ends have been reported.
    fn settle(&mut self) {
        if self.job == JobState::Disabling && self.with(State::Running).is_empty() {
            self.job = JobState::Disabled;
        }
        let done = self.tasks.values().all(|task| matches!(task.state, State::Completed { .. }));
        if self.job == JobState::Active && self.ends_when_done && done {
            self.terminate("AllTasksComplete");
        }
    }

    fn terminate(&mut self, reason: &str) {
        if self.job == JobState::Completed {
            return;
        }
        self.job = JobState::Completed;
        self.reason = Some(reason.to_owned());
        for id in self.with(State::Running) {
            self.complete(id, End::Ended);
        }
    }

    fn disable(&mut self, how: DisableTasks) {
        let strength = |how| match how {
            DisableTasks::Wait => 0,
            DisableTasks::Requeue => 1,
            DisableTasks::Terminate => 2,
        };
        match self.job {
            JobState::Active => self.disabling = how,
            JobState::Disabling if strength(how) > strength(self.disabling) => self.disabling = how,
            JobState::Disabling => {}
            _ => return,
        }
        self.job = JobState::Disabling;
        for id in self.with(State::Running) {
            match self.disabling {
                DisableTasks::Wait => {}
                DisableTasks::Requeue => {
                    self.tasks.entry(id).and_modify(|task| task.state = State::Active);
                }
                DisableTasks::Terminate => self.complete(id, End::Stopped),
            }
        }
    }
}

/// The table of §6.2.
fn options_for(conditions: &ExitConditions, end: End) -> Option<ExitOptions> {
    let default = conditions.default;
    match end {
        End::Exited { code, upload_failed } => {
            if let Some((_, options)) = conditions.codes.iter().find(|(listed, _)| *listed == code)
            {
                return Some(*options);
            }
            if let Some(range) =
                conditions.ranges.iter().find(|range| (range.start..=range.end).contains(&code))
            {
                return Some(range.options);
            }
            match (upload_failed, code) {
                (true, _) => conditions.file_upload_error.or(default),
                (false, 0) => None,
                (false, _) => default,
            }
        }
        End::NotStarted => conditions.pre_processing_error.or(default),
        End::WallClock | End::Stopped | End::Ended => default,
    }
}

/// The state machine and the model side by side.
struct StateAndModel {
    w: World,
    node: NodeKey,
    model: Model,
    told: Vec<String>,
}

impl StateAndModel {
    fn new(acts_on_exits: bool, ends_when_done: bool) -> StateAndModel {
        let mut w = World::new();
        w.pool("p", 1, SLOTS);
        let node = w.nodes("p")[0];
        let mut spec = job_spec("j", "p");
        spec.uses_task_dependencies = true;
        if acts_on_exits {
            spec.on_task_failure = TaskFailureAction::PerformExitOptionsJobAction;
        }
        w.job_with(spec);
        let model = Model {
            job: JobState::Active,
            reason: None,
            disabling: DisableTasks::Wait,
            ends_when_done: false,
            acts_on_exits,
            tasks: BTreeMap::new(),
            satisfied: BTreeSet::new(),
        };
        let mut both = StateAndModel { w, node, model, told: Vec::new() };
        if ends_when_done {
            // Add a first task, because a job without tasks would end at once.
            both.add("c", TaskDependencyRules::default(), 0);
            let patch = JobPatch {
                on_all_tasks_complete: Some(AllTasksAction::TerminateJob),
                ..JobPatch::default()
            };
            let condition = Precondition::default();
            both.w.ok(Action::JobPatch { job: job_id("j"), condition, patch: Box::new(patch) });
            both.model.ends_when_done = true;
        }
        both
    }

    fn takes_tasks(&self) -> bool {
        self.model.job != JobState::Completed
    }

    fn record(&self, id: &str) -> &TaskRecord {
        self.w.task_named("j", id)
    }

    fn add(&mut self, id: &'static str, ties: TaskDependencyRules, retries_max: i32) {
        if self.model.tasks.contains_key(id)
            || !self.takes_tasks()
            || ties.depends_on.names(&task_id(id))
        {
            return;
        }
        let add = TaskAdd { max_retry_count: Some(retries_max), ..task_add(id) };
        let added = self.w.ok(Action::TasksAdd {
            job: job_id("j"),
            tasks: vec![TaskAdd { ties: ties.clone(), ..add }],
        });
        assert!(
            matches!(
                &added,
                CommandOutcome::TasksAdded(all) if all.iter().all(|(_, result)| result.is_ok())
            ),
            "{added:?}"
        );
        self.model
            .tasks
            .insert(id, ModelTask { ties, retries_max, retries: 0, state: State::Active });
        self.told.push(format!("add {id}"));
    }

    fn step(&mut self, (what, a, b): (u8, u8, u8)) {
        fn pick<T: Copy>(from: &[T], n: u8) -> Option<T> {
            from.get(usize::from(n) % from.len().max(1)).copied()
        }
        let any: Vec<&'static str> = self.model.tasks.keys().copied().collect();
        let running = self.model.with(State::Running);
        let condition = Precondition::default();
        match what % 16 {
            0..=5 => {
                let ready: Vec<_> = any.into_iter().filter(|id| self.model.is_ready(id)).collect();
                let Some(id) = pick(&ready, a) else { return };
                self.told.push(format!("start {id}"));
                let key = self.record(id).key;
                self.w.run(self.node, key);
                self.model.tasks.entry(id).and_modify(|task| task.state = State::Running);
            }
            6..=10 => {
                let Some(id) = pick(&running, a) else { return };
                let end = match b % 10 {
                    0..=3 => End::Exited { code: 0, upload_failed: false },
                    4 => End::Exited { code: 0, upload_failed: true },
                    5..=6 => End::Exited { code: i32::from(b / 10) % 4, upload_failed: false },
                    7 => End::Exited { code: i32::from(b / 10) % 4, upload_failed: true },
                    8 => End::NotStarted,
                    _ => End::WallClock,
                };
                self.told.push(format!("end {id}: {end:?}"));
                let attempt = self.record(id).attempt_ref();
                self.w.end(self.node, attempt, end.outcome());
                self.model.end(id, end);
            }
            11 => {
                let Some(id) = pick(&any, a) else { return };
                self.told.push(format!("terminate {id}"));
                let done = matches!(self.model.tasks[id].state, State::Completed { .. });
                assert_eq!(self.w.terminate_task("j", id).is_err(), done);
                if !done {
                    self.model.complete(id, End::Ended);
                    self.model.settle();
                }
            }
            12 => {
                let Some(id) = pick(&any, a) else { return };
                self.told.push(format!("reactivate {id}"));
                let may = self.model.tasks[id].state == State::Completed { success: false }
                    && self.takes_tasks();
                assert_eq!(self.w.reactivate("j", id).is_ok(), may);
                if may {
                    let task = self.model.tasks.entry(id);
                    task.and_modify(|task| (task.state, task.retries) = (State::Active, 0));
                }
            }
            13 => {
                let Some(id) = pick(&any, a).filter(|_| b.is_multiple_of(3)) else { return };
                self.told.push(format!("delete {id}"));
                self.w.ok(Action::TaskDelete { job: job_id("j"), task: task_id(id), condition });
                self.model.tasks.remove(id);
                self.model.settle();
            }
            14 => {
                let how = [DisableTasks::Wait, DisableTasks::Requeue, DisableTasks::Terminate]
                    [usize::from(a % 3)];
                if b.is_multiple_of(2) {
                    self.told.push(format!("disable {how:?}"));
                    assert_eq!(self.w.disable("j", how).is_ok(), self.takes_tasks());
                    self.model.disable(how);
                    self.model.settle();
                } else {
                    self.told.push("enable".to_owned());
                    assert_eq!(self.w.enable("j").is_ok(), self.takes_tasks());
                    if self.takes_tasks() {
                        self.model.job = JobState::Active;
                        self.model.settle();
                    }
                }
            }
            _ => {
                if a.is_multiple_of(8) {
                    self.told.push("terminate the job".to_owned());
                    assert_eq!(self.w.terminate("j").is_ok(), self.takes_tasks());
                    self.model.terminate("UserTerminate");
                }
            }
        }
    }

    /// Lets the nodes act and the retries come due, then asserts that the state machine and the
    /// model agree.
    fn check(&mut self) -> Result<(), TestCaseError> {
        self.w.obey();
        self.w.pass_ms(60_000);
        let waiting = self
            .w
            .cluster
            .all_tasks()
            .filter(|task| matches!(task.place, TaskPlace::Waiting { .. }));
        let tasks: Vec<TaskKey> = waiting.map(|task| task.key).collect();
        self.w.ok(Action::RetryDue { tasks });
        self.w.obey();
        let job = self.w.job_record("j");
        let told = &self.told;
        prop_assert_eq!(
            (job.state, &job.terminate_reason),
            (self.model.job, &self.model.reason),
            "{:#?}",
            told
        );
        prop_assert_eq!(self.w.cluster.all_tasks_count(), self.model.tasks.len(), "{:#?}", told);
        for (id, task) in &self.model.tasks {
            let record = self.record(id);
            let state = match record.place {
                TaskPlace::Completed { result } => {
                    State::Completed { success: result == TaskResult::Success }
                }
                TaskPlace::Running { .. } => State::Running,
                _ => State::Active,
            };
            prop_assert_eq!(state, task.state, "task {} after {:#?}", id, told);
            prop_assert_eq!(
                record.retry_count,
                task.retries,
                "retries of {} after {:#?}",
                id,
                told
            );
            if self.model.job == JobState::Active {
                let is_ready = record.place == TaskPlace::Ready;
                prop_assert_eq!(
                    is_ready,
                    self.model.is_ready(id),
                    "readiness of {} after {:#?}",
                    id,
                    told
                );
            }
        }
        Ok(())
    }
}

/// All strategies here are boxed: their nested types would take minutes to compile.
fn options() -> BoxedStrategy<ExitOptions> {
    let job = prop_oneof![
        Just(None),
        Just(Some(ExitJobAction::None)),
        Just(Some(ExitJobAction::None)),
        Just(Some(ExitJobAction::Disable)),
        Just(Some(ExitJobAction::Terminate)),
    ];
    let dependency = prop_oneof![
        Just(None),
        Just(Some(DependencyAction::Satisfy)),
        Just(Some(DependencyAction::Block))
    ];
    (job, dependency).prop_map(|(job, dependency)| ExitOptions { job, dependency }).boxed()
}

fn conditions() -> BoxedStrategy<ExitConditions> {
    let codes = prop::collection::vec((0..4, options()), 0..3);
    let range = (0..4, 0..3, options());
    let range = range.prop_map(|(start, more, options)| ExitCodeRange {
        start,
        end: start + more,
        options,
    });
    let ranges = prop::collection::vec(range, 0..3);
    let one = || prop::option::of(options());
    let all = (codes, ranges, one(), one(), one());
    let conditions = all.prop_map(|(codes, ranges, pre, upload, default)| ExitConditions {
        codes,
        ranges,
        pre_processing_error: pre,
        file_upload_error: upload,
        default,
    });
    conditions.boxed()
}

fn ties(acts_on_exits: bool) -> BoxedStrategy<TaskDependencyRules> {
    let ids = prop::collection::vec(prop::sample::select(IDS.as_slice()), 0..3);
    let ranges = prop::collection::vec((0..5_i32, 0..2_i32), 0..2);
    let all = (ids, ranges, prop::option::of(conditions()));
    let ties = all.prop_map(move |(ids, ranges, conditions)| {
        let ranges =
            ranges.iter().map(|(start, more)| TaskIdRange { start: *start, end: start + more });
        let depends_on =
            DependsOn { ids: ids.iter().map(|id| task_id(id)).collect(), ranges: ranges.collect() };
        let without_actions = |mut conditions: ExitConditions| {
            conditions.codes.iter_mut().for_each(|(_, options)| options.job = None);
            conditions.ranges.iter_mut().for_each(|range| range.options.job = None);
            let single = [
                &mut conditions.pre_processing_error,
                &mut conditions.file_upload_error,
                &mut conditions.default,
            ];
            single.into_iter().flatten().for_each(|options| options.job = None);
            conditions
        };
        let exit_conditions =
            if acts_on_exits { conditions } else { conditions.map(without_actions) };
        TaskDependencyRules { depends_on, exit_conditions }
    });
    ties.boxed()
}

/// One test case: the job's settings, its tasks, and the random steps to apply.
#[derive(Debug, Clone)]
struct History {
    acts_on_exits: bool,
    ends_when_done: bool,
    tasks: Vec<(&'static str, TaskDependencyRules, i32)>,
    /// The number of tasks added before the first step.
    first: usize,
    steps: Vec<(u8, u8, u8)>,
}

fn histories() -> BoxedStrategy<History> {
    let histories =
        (any::<bool>(), any::<bool>()).prop_flat_map(|(acts_on_exits, ends_when_done)| {
            let task = (prop::sample::select(IDS.as_slice()), ties(acts_on_exits), -1..3_i32);
            let tasks = prop::collection::vec(task, 1..10);
            let steps = prop::collection::vec(any::<(u8, u8, u8)>(), 0..40);
            (tasks, 0..10_usize, steps).prop_map(move |(tasks, first, steps)| History {
                acts_on_exits,
                ends_when_done,
                tasks,
                first,
                steps,
            })
        });
    histories.boxed()
}

fn play(history: &History) -> Result<(), TestCaseError> {
    let mut both = StateAndModel::new(history.acts_on_exits, history.ends_when_done);
    let mut tasks = history.tasks.iter();
    for (id, ties, retries) in tasks.by_ref().take(history.first) {
        both.add(id, ties.clone(), *retries);
    }
    both.check()?;
    for step in &history.steps {
        both.step(*step);
        both.check()?;
        if let Some((id, ties, retries)) = tasks.next().filter(|_| step.1.is_multiple_of(4)) {
            both.add(id, ties.clone(), *retries);
            both.check()?;
        }
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_state_machine_and_the_model_are_of_one_mind(history in histories()) {
        play(&history)?;
    }
}

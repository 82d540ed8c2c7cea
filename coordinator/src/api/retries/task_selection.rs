//! Finds the tasks to retry, and the users they ran as. A job may have a million tasks, so the
//! state is read in short batches.

use super::corrected_rows::CorrectedRows;
use crate::api::error::{Code, Error};
use crate::engine::Engine;
use lote_api::job_control::retry::RetrySelection;
use lote_core::state::command::SteppedRange;
use lote_core::state::{Cluster, JobRecord, TaskPlace, TaskRecord};
use lote_types::model::{
    FailureInfo, JobKey, Person, TaskConstraints, TaskId, TaskKey, TaskResult, TaskState,
    UserIdentity,
};
use lote_types::spec::table_row::TableVersion;
use lote_types::spec::{DependencyEvent, TaskSpec};
use lote_types::stored_formats::process_settings_as_shell::TEXT_VARIABLE;
use std::collections::BTreeSet;
use std::fmt;
use std::ops::ControlFlow;

/// If more than this many consecutive tasks of an array are retried, they form a new array, whose
/// spec is stored once.
const ARRAY_THRESHOLD: usize = 100;
/// Maximum number of commands shown per person.
const SHOWN_COMMANDS_MAX: usize = 10;
/// Number of specs to read before yielding to other requests.
pub(super) const READ_BATCH_SIZE: usize = 200;
/// Maximum number of tables that are reported. Each run of a job normally has one.
const TABLES_MAX: usize = 100;

#[derive(Debug, Clone, Copy)]
pub(super) enum RetryScope<'a> {
    Requested(&'a RetrySelection),
    /// Selects the tasks of `run` (the job's latest) that were skipped because a dependency failed.
    /// `cause` is the job that the user has retried or resumed.
    Skipped {
        run: &'a JobRecord,
        cause: &'a JobRecord,
    },
    /// Selects every task, even one that still runs.
    All,
}

/// A task that runs again.
#[derive(Debug)]
pub(super) struct TaskToRetry {
    /// The task as it was last submitted. Copy this spec and not a retry's spec, because another
    /// person may have created the retry.
    pub key: TaskKey,
    pub id: TaskId,
    constraints: TaskConstraints,
    /// The array that the task belongs to.
    array: Option<TaskKey>,
    can_be_reactivated: bool,
    /// The silent machine on which the task's last attempt may still be writing.
    silent_machine: Option<String>,
}

/// Tasks that are copied together.
#[derive(Debug, Clone, Copy)]
pub(super) enum CopyUnit {
    One(TaskKey),
    /// Consecutive tasks of an array: the first task's key, and the range of task numbers.
    Array(TaskKey, SteppedRange),
}

/// Some of the commands that ran as one person.
#[derive(Debug, Default)]
pub(super) struct CommandSample {
    shown: BTreeSet<String>,
    has_more: bool,
}

impl fmt::Display for CommandSample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let more = self.has_more.then_some("… and more");
        f.write_str(
            &self.shown.iter().map(String::as_str).chain(more).collect::<Vec<_>>().join("\n"),
        )
    }
}

#[derive(Debug, Default)]
pub(super) struct TasksToRetry {
    /// The tasks to retry, in creation order.
    pub tasks: Vec<TaskToRetry>,
    pub units: Vec<CopyUnit>,
    /// Whether all chosen tasks have failed in the named job, and that job is still open.
    pub can_be_reactivated: bool,
    pub people: Vec<(Person, CommandSample)>,
    pub has_text: bool,
    pub tables: BTreeSet<TableVersion>,
    pub corrected_rows: CorrectedRows,
    /// The silent machines on which the tasks may still be writing.
    pub silent_machines: BTreeSet<String>,
}

impl TasksToRetry {
    /// Chooses the tasks to retry among the tasks that the run `part` submitted.
    pub async fn select(
        engine: &Engine,
        job: &JobRecord,
        part: JobKey,
        scope: RetryScope<'_>,
    ) -> Result<TasksToRetry, Error> {
        let mut tasks = match scope {
            RetryScope::Requested(RetrySelection::Tasks(ids)) => {
                find_by_id(engine, job, part, ids).await?
            }
            _ => find_matching(engine, job, part, scope).await,
        };
        tasks.sort_unstable_by_key(|task| task.key);
        tasks.dedup_by_key(|task| task.key);

        let corrected_rows = match scope {
            RetryScope::Skipped { cause, .. } => CorrectedRows::find(engine, cause, &tasks).await?,
            RetryScope::Requested(_) | RetryScope::All => CorrectedRows::default(),
        };
        tasks.retain(|task| !corrected_rows.outdated.contains_key(&task.key));

        let units = group_into_units(&tasks);
        let can_be_reactivated = tasks.iter().all(|task| task.can_be_reactivated);
        let silent_machines = tasks.iter().filter_map(|task| task.silent_machine.clone()).collect();
        let mut selected = TasksToRetry {
            tasks,
            can_be_reactivated,
            corrected_rows,
            silent_machines,
            ..TasksToRetry::default()
        };
        for batch in units.chunks(READ_BATCH_SIZE) {
            for CopyUnit::One(task) | CopyUnit::Array(task, _) in batch {
                let spec = engine.task_spec(job.account, *task)?.ok_or(Code::TaskNotFound)?;
                if spec.process.as_ref().is_some_and(|process| process.journal.is_some()) {
                    return Err(Error::new(Code::OperationInvalidForCurrentState).because(
                        "the job belongs to a stage in your folder, whose record would miss the \
                         retry; repeat its `lote make` command, which runs the failed tasks again",
                    ));
                }
                selected.inspect_spec(&spec);
            }
            tokio::task::yield_now().await;
        }

        Ok(TasksToRetry { units, ..selected })
    }

    fn inspect_spec(&mut self, spec: &TaskSpec) {
        // Also check the environment variable in which earlier releases stored a task's script.
        let in_variable = || {
            spec.environment
                .iter()
                .find(|setting| setting.name == TEXT_VARIABLE)
                .map(|text| &text.value)
        };
        let text =
            spec.process.as_ref().and_then(|process| process.text.as_ref()).or_else(in_variable);
        self.has_text |= text.is_some();

        // Only a new spec lets the task run today's script.
        if spec.process.as_ref().is_some_and(|process| process.batch_script.is_some()) {
            self.can_be_reactivated = false;
        }

        if let Some(row) = &spec.table_row
            && self.tables.len() < TABLES_MAX
        {
            self.tables.insert(TableVersion::clone(&row.table));
        }

        let UserIdentity::Person(person) = &spec.user_identity else { return };
        if spec.is_person_optional {
            return;
        }

        if !self.people.iter().any(|(recorded, _)| recorded.user == person.user) {
            self.people.push(((**person).clone(), CommandSample::default()));
        }
        let Some((_, commands)) =
            self.people.iter_mut().find(|(recorded, _)| recorded.user == person.user)
        else {
            return;
        };

        // Keep the command's lines unchanged, because the user has to review them.
        let command = text.map_or_else(
            || spec.command_line.clone(),
            |text| format!("{}\n{text}", spec.command_line),
        );
        if commands.shown.len() < SHOWN_COMMANDS_MAX {
            commands.shown.insert(command);
        } else {
            commands.has_more |= !commands.shown.contains(&command);
        }
    }
}

fn has_failed(task: &TaskRecord) -> bool {
    task.place == TaskPlace::Completed { result: TaskResult::Failure }
}

/// Whether the task has ended, or its job will never start it.
fn has_ended(cluster: &Cluster, task: &TaskRecord) -> bool {
    task.state() == TaskState::Completed
        || cluster.job(task.job).is_none_or(|job| job.takes_tasks().is_err())
}

fn task_to_retry(cluster: &Cluster, job: &JobRecord, task: &TaskRecord) -> TaskToRetry {
    let silent_host = cluster.host_with_abandoned_copy(cluster.latest_of(job.first_run(), task));
    let is_open = cluster.job(task.job).is_some_and(|job| job.takes_tasks().is_ok());
    TaskToRetry {
        key: task.key,
        id: task.id.clone(),
        constraints: task.constraints,
        array: cluster.array_of(task.key).map(|(key, _)| key),
        can_be_reactivated: is_open && has_failed(task) && !cluster.is_superseded(task),
        silent_machine: silent_host.map(|host| host.name.clone()),
    }
}

/// Returns the task with this id from the latest part of the job that contains it.
pub(super) fn submitted_task<'a>(
    cluster: &'a Cluster,
    job: &JobRecord,
    id: &TaskId,
) -> Option<&'a TaskRecord> {
    super::parts(cluster, job.key).rev().find_map(|part| cluster.task_by_id(part.key, id))
}

async fn find_by_id(
    engine: &Engine,
    job: &JobRecord,
    part: JobKey,
    ids: &[String],
) -> Result<Vec<TaskToRetry>, Error> {
    let mut tasks = Vec::new();
    for batch in ids.chunks(READ_BATCH_SIZE) {
        engine.read(|cluster| {
            for id in batch {
                let task = TaskId::new(id).ok().and_then(|id| submitted_task(cluster, job, &id));
                let not_found = || {
                    Error::new(Code::TaskNotFound)
                        .because(format!("the job {} has no task `{id}`", job.id))
                };
                let task = task.ok_or_else(not_found)?;

                if task.job != part {
                    continue;
                }
                if !has_ended(cluster, cluster.latest_of(job.first_run(), task)) {
                    return Err(Error::new(Code::TaskNotCompleted)
                        .because(format!("task {id} has not ended yet")));
                }

                tasks.push(task_to_retry(cluster, job, task));
            }
            Ok(())
        })?;
        tokio::task::yield_now().await;
    }

    Ok(tasks)
}

async fn find_matching(
    engine: &Engine,
    job: &JobRecord,
    part: JobKey,
    scope: RetryScope<'_>,
) -> Vec<TaskToRetry> {
    let is_in_scope = |cluster: &Cluster, task: &TaskRecord| {
        let never_ran = task.state() != TaskState::Completed && has_ended(cluster, task);
        match scope {
            RetryScope::Requested(RetrySelection::Group(group)) => {
                cluster.failure_group_in(job.key, task) == Some(*group)
            }
            RetryScope::All => true,
            RetryScope::Requested(_) => has_failed(task) || never_ran,
            RetryScope::Skipped { run, .. } if never_ran => {
                cluster.job(task.job).is_some_and(|own| is_skipped_with(own, run))
            }
            RetryScope::Skipped { run, .. } => {
                // Leave out a task whose matching task in a dependency is still failed: the
                // dependent task would be skipped again at once.
                let mut per_task = run
                    .spec
                    .start
                    .iter()
                    .flat_map(|start| start.unmet())
                    .filter(|dependency| dependency.until == DependencyEvent::Each);
                task.failure.as_ref().is_some_and(|failure| failure.code == FailureInfo::SKIPPED)
                    && !per_task.any(|dependency| {
                        dependency
                            .found
                            .and_then(|other| cluster.latest_task(other, &task.id))
                            .is_some_and(has_failed)
                    })
            }
        }
    };

    let mut tasks = Vec::new();
    let mut cursor = None;
    let scan = engine.read_in_batches(|cluster, budget| {
        let after = cursor.take();
        for task in cluster.tasks_of(part, after.as_ref()) {
            if is_in_scope(cluster, cluster.latest_of(job.first_run(), task))
                && submitted_task(cluster, job, &task.id).is_some_and(|last| last.job == part)
            {
                tasks.push(task_to_retry(cluster, job, task));
            }
            if budget.is_over() {
                cursor = Some(task.id.clone());
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(())
    });
    scan.await;

    tasks
}

/// Whether `run` was skipped for the same dependencies as `latest`, the last run of its job. Its
/// tasks can then wait for those of `latest`.
fn is_skipped_with(run: &JobRecord, latest: &JobRecord) -> bool {
    let unmet = |run: &JobRecord| -> Vec<_> {
        let dependencies = run.spec.start.iter().flat_map(|start| start.unmet());
        dependencies.map(|it| (it.found, it.task.clone(), it.until)).collect()
    };
    run.is_skipped() && latest.is_skipped() && unmet(run) == unmet(latest)
}

fn group_into_units(tasks: &[TaskToRetry]) -> Vec<CopyUnit> {
    let are_neighbours = |previous: &TaskToRetry, next: &TaskToRetry| {
        previous.array.is_some()
            && (previous.array, previous.key.next(), previous.constraints)
                == (next.array, next.key, next.constraints)
    };

    let number = |task: &TaskToRetry| task.id.as_str().parse::<u32>().ok();
    let as_array = |group: &[TaskToRetry]| {
        let [first, second, ..] = group else { return None };
        let count = group.len().try_into().ok()?;
        let step = number(second)?.checked_sub(number(first)?)?;
        (group.len() > ARRAY_THRESHOLD).then_some(CopyUnit::Array(
            first.key,
            SteppedRange { first: number(first)?, step, count },
        ))
    };

    let to_units = |group: &[TaskToRetry]| match as_array(group) {
        Some(array) => vec![array],
        None => group.iter().map(|task| CopyUnit::One(task.key)).collect(),
    };

    tasks.chunk_by(are_neighbours).flat_map(to_units).collect()
}

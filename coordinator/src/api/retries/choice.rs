//! Finds the tasks to retry, and the users they ran as. A job may have a million tasks, so the
//! state is read in short batches.

use crate::api::batch::errors::{Code, Error};
use crate::engine::Engine;
use lote_api::retry::Which;
use lote_core::state::command::SteppedRange;
use lote_core::state::{Cluster, JobRecord, TaskPlace, TaskRecord};
use lote_types::model::{
    FailureInfo, JobKey, Person, TaskConstraints, TaskId, TaskKey, TaskResult, TaskState,
    UserIdentity,
};
use lote_types::spec::{TaskSpec, Until};
use lote_types::versions::process::TEXT_VARIABLE;
use std::collections::BTreeSet;
use std::fmt;
use std::ops::ControlFlow;

/// If more than this many consecutive tasks of an array are retried, they form a new array, whose
/// spec is stored once.
const FEW_MAX: usize = 100;
/// Maximum number of commands shown per person.
const SHOWN_MAX: usize = 10;
/// Number of specs to read before yielding to other requests.
const READ_AT_ONCE: usize = 200;

#[derive(Debug, Clone, Copy)]
pub(super) enum Wanted<'a> {
    Asked(&'a Which),
    /// Selects the tasks of this run (the job's latest) that were skipped because a dependency
    /// failed.
    Skipped(&'a JobRecord),
    /// Selects every task, even one that still runs.
    All,
}

/// A task that runs again.
#[derive(Debug)]
pub(super) struct Chosen {
    /// The task as it was last submitted. Copy this spec and not a retry's spec, because another
    /// person may have created the retry.
    pub key: TaskKey,
    pub id: TaskId,
    constraints: TaskConstraints,
    /// The array that the task belongs to.
    array: Option<TaskKey>,
    can_be_reactivated: bool,
}

/// Tasks that are copied together.
#[derive(Debug, Clone, Copy)]
pub(super) enum Piece {
    One(TaskKey),
    /// Consecutive tasks of an array: the first task's key, and the range of task numbers.
    Array(TaskKey, SteppedRange),
}

/// Some of the commands that ran as one person.
#[derive(Debug, Default)]
pub(super) struct Commands {
    shown: BTreeSet<String>,
    has_more: bool,
}

impl fmt::Display for Commands {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let more = self.has_more.then_some("… and more");
        f.write_str(
            &self.shown.iter().map(String::as_str).chain(more).collect::<Vec<_>>().join("\n"),
        )
    }
}

#[derive(Debug, Default)]
pub(super) struct Choice {
    /// The tasks to retry, in creation order.
    pub tasks: Vec<Chosen>,
    pub pieces: Vec<Piece>,
    /// Whether all chosen tasks have failed in the named job, and that job is still open.
    pub can_be_reactivated: bool,
    pub people: Vec<(Person, Commands)>,
    pub has_text: bool,
}

impl Choice {
    /// Chooses the tasks to retry among the tasks that the run `part` submitted.
    pub async fn of(
        engine: &Engine,
        job: &JobRecord,
        part: JobKey,
        wanted: Wanted<'_>,
    ) -> Result<Choice, Error> {
        let mut tasks = match wanted {
            Wanted::Asked(Which::Tasks(ids)) => named(engine, job, part, ids).await?,
            _ => matching(engine, job, part, wanted).await,
        };
        tasks.sort_unstable_by_key(|task| task.key);
        tasks.dedup_by_key(|task| task.key);

        let pieces = pieces(&tasks);
        let can_be_reactivated = tasks.iter().all(|task| task.can_be_reactivated);
        let mut choice = Choice { tasks, can_be_reactivated, ..Choice::default() };
        for some in pieces.chunks(READ_AT_ONCE) {
            for Piece::One(task) | Piece::Array(task, _) in some {
                choice.note(&engine.task_spec(job.account, *task)?.ok_or(Code::TaskNotFound)?);
            }
            tokio::task::yield_now().await;
        }

        Ok(Choice { pieces, ..choice })
    }

    fn note(&mut self, spec: &TaskSpec) {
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

        let (UserIdentity::Person(person), false) = (&spec.user_identity, spec.is_person_optional)
        else {
            return;
        };

        if !self.people.iter().any(|(known, _)| known.user == person.user) {
            self.people.push(((**person).clone(), Commands::default()));
        }
        let Some((_, commands)) =
            self.people.iter_mut().find(|(known, _)| known.user == person.user)
        else {
            return;
        };

        // Keep the command's lines unchanged, because the user has to review them.
        let command = text.map_or_else(
            || spec.command_line.clone(),
            |text| format!("{}\n{text}", spec.command_line),
        );
        if commands.shown.len() < SHOWN_MAX {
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
fn is_over(cluster: &Cluster, task: &TaskRecord) -> bool {
    task.state() == TaskState::Completed
        || cluster.job(task.job).is_none_or(|job| job.takes_tasks().is_err())
}

fn chosen(cluster: &Cluster, task: &TaskRecord) -> Chosen {
    let is_open = cluster.job(task.job).is_some_and(|job| job.takes_tasks().is_ok());
    Chosen {
        key: task.key,
        id: task.id.clone(),
        constraints: task.constraints,
        array: cluster.array_of(task.key).map(|(key, _)| key),
        can_be_reactivated: is_open && has_failed(task) && !cluster.is_superseded(task),
    }
}

/// Returns the task with this id from the latest part of the job that contains it.
fn submitted<'a>(cluster: &'a Cluster, job: &JobRecord, id: &TaskId) -> Option<&'a TaskRecord> {
    super::parts(cluster, job.key).rev().find_map(|part| cluster.task_by_id(part.key, id))
}

async fn named(
    engine: &Engine,
    job: &JobRecord,
    part: JobKey,
    ids: &[String],
) -> Result<Vec<Chosen>, Error> {
    let mut tasks = Vec::new();
    for some in ids.chunks(READ_AT_ONCE) {
        engine.read(|cluster| {
            for id in some {
                let task = TaskId::new(id).ok().and_then(|id| submitted(cluster, job, &id));
                let missing = || {
                    Error::new(Code::TaskNotFound)
                        .because(format!("the job {} has no task `{id}`", job.id))
                };
                let task = task.ok_or_else(missing)?;

                if task.job != part {
                    continue;
                }
                if !is_over(cluster, cluster.latest_of(job.first_run(), task)) {
                    return Err(Error::new(Code::TaskNotCompleted)
                        .because(format!("task {id} has not ended yet")));
                }

                tasks.push(chosen(cluster, task));
            }
            Ok(())
        })?;
        tokio::task::yield_now().await;
    }

    Ok(tasks)
}

async fn matching(
    engine: &Engine,
    job: &JobRecord,
    part: JobKey,
    wanted: Wanted<'_>,
) -> Vec<Chosen> {
    let is_wanted = |cluster: &Cluster, task: &TaskRecord| {
        let never_ran = task.state() != TaskState::Completed && is_over(cluster, task);
        match wanted {
            Wanted::Asked(Which::Group(group)) => {
                cluster.failure_group_in(job.key, task) == Some(*group)
            }
            Wanted::All => true,
            Wanted::Asked(_) => has_failed(task) || never_ran,
            Wanted::Skipped(run) if never_ran => run.is_skipped() && task.job == run.key,
            Wanted::Skipped(run) => {
                // Leave out a task whose matching task in a dependency is still failed: the
                // dependent task would be skipped again at once.
                let mut each = run
                    .spec
                    .start
                    .iter()
                    .flat_map(|start| start.unmet())
                    .filter(|on| on.until == Until::Each);
                task.failure.as_ref().is_some_and(|failure| failure.code == FailureInfo::SKIPPED)
                    && !each.any(|on| {
                        on.found
                            .and_then(|other| cluster.latest_task(other, &task.id))
                            .is_some_and(has_failed)
                    })
            }
        }
    };

    let mut tasks = Vec::new();
    let mut seen = None;
    let looking = engine.by_turns(|cluster, turn| {
        let after = seen.take();
        for task in cluster.tasks_of(part, after.as_ref()) {
            if is_wanted(cluster, cluster.latest_of(job.first_run(), task))
                && submitted(cluster, job, &task.id).is_some_and(|last| last.job == part)
            {
                tasks.push(chosen(cluster, task));
            }
            if turn.is_over() {
                seen = Some(task.id.clone());
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(())
    });
    looking.await;

    tasks
}

fn pieces(tasks: &[Chosen]) -> Vec<Piece> {
    let are_neighbours = |one: &Chosen, next: &Chosen| {
        one.array.is_some()
            && (one.array, one.key.next(), one.constraints)
                == (next.array, next.key, next.constraints)
    };

    let number = |task: &Chosen| task.id.as_str().parse::<u32>().ok();
    let array = |some: &[Chosen]| {
        let [first, second, ..] = some else { return None };
        let count = some.len().try_into().ok()?;
        let step = number(second)?.checked_sub(number(first)?)?;
        (some.len() > FEW_MAX)
            .then_some(Piece::Array(first.key, SteppedRange { first: number(first)?, step, count }))
    };

    let of_some = |some: &[Chosen]| match array(some) {
        Some(array) => vec![array],
        None => some.iter().map(|task| Piece::One(task.key)).collect(),
    };

    tasks.chunk_by(are_neighbours).flat_map(of_some).collect()
}

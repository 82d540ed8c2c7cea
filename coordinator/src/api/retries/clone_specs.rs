//! Builds the specs of a retry by cloning the stored specs. [`reset_job`] and [`reset_task`] name
//! every field, so that a retry inherits no new field by accident.

use super::task_selection::{CopyUnit, RetryScope, TasksToRetry};
use super::{Retrier, corrected_rows};
use crate::api::batch::access;
use crate::api::error::{Code, Error};
use crate::api::native::job_control::submission::{
    COMMAND_BYTES_MAX, TASKS_PER_COMMAND, estimate_size,
};
use crate::api::native::job_control::{change_resources, vouched_tasks};
use lote_core::state::JobRecord;
use lote_core::state::command::{TaskAdd, TaskArray};
use lote_types::model::files::result_stamp::Digest;
use lote_types::model::{
    AFTER_VARIABLE, AllTasksAction, DependsOn, FILES_METADATA, JobId, ResourceFile, ResourceSource,
    TaskId, TaskIdRange, TaskKey, Terminal, UserIdentity,
};
use lote_types::spec::folder_snapshot::Snapshot;
use lote_types::spec::{
    DependencyEvent, DependencyTarget, FailureLimit, IfNever, JobDependency, JobSpec,
    StartConditions, TaskSpec, UserHold,
};
use serde_json::Value;
use std::collections::BTreeSet;

pub(super) struct SpecCopier<'a> {
    retrier: &'a Retrier<'a>,
    old: &'a JobRecord,
    selected: &'a TasksToRetry,
    ids: RetriedTaskIds,
}

impl<'a> SpecCopier<'a> {
    pub fn new(
        retrier: &'a Retrier<'a>,
        old: &'a JobRecord,
        selected: &'a TasksToRetry,
    ) -> SpecCopier<'a> {
        let tasks = selected.tasks.iter().filter(|_| old.spec.uses_task_dependencies);
        SpecCopier { retrier, old, selected, ids: tasks.map(|task| task.id.clone()).collect() }
    }

    /// Builds the new job's spec, which is not yet set to end when all tasks are complete.
    pub fn job_spec(&self, id: JobId, scope: RetryScope<'_>) -> Result<JobSpec, Error> {
        let Retrier { api, principal, request, person, is_same_job } = self.retrier;
        let mut spec = JobSpec::clone(&self.old.spec);
        reset_job(&mut spec);
        spec.id = id;
        spec.start = self.start_conditions(scope);
        spec.retry_of = is_same_job.then(|| self.old.first_run());
        if request.is_held {
            spec.start.get_or_insert_default().hold = UserHold::of_job(true);
        }

        let changes = change_resources::slurm_changes(&request.needs, &spec);
        if let Some(patch) = api.engine.read(|cluster| {
            change_resources::size_patch(cluster, self.old.account, &spec, &changes)
        })? {
            spec = spec.patched(&patch)?;
        }

        // If tasks run as the caller, no other person may own the job, because an owner can start
        // the job's tasks.
        let runs_as = person.filter(|_| !self.selected.people.is_empty());
        let runs_as = runs_as
            .map(|person| api.engine.read(|cluster| cluster.as_owner(&person.name, person.user)));
        if !is_same_job || (runs_as.is_some() && runs_as != spec.owner()) {
            spec.set_owner(None);
        }
        access::authorize_new_job(principal, &mut spec)?;

        // The copy's owner could add a task that prints them.
        if spec.owner() != self.old.spec.owner() {
            spec.inherited_variables = None;
        }

        // `--share` does not share a project, and the copy's owner could add a task that reads it.
        if spec.project().is_some() && spec.owner() != self.old.spec.owner() {
            let reason = "The job has folders from its submitter's machine (--with), so only that \
                          user can run it again.";
            return Err(Error::new(Code::OperationInvalidForCurrentState).because(reason));
        }
        if let Some(old) = spec.snapshot.take() {
            spec.snapshot = Some(Box::new(self.snapshot(*old, &spec)?));
        }
        if let RetryScope::Skipped { .. } = scope {
            self.forget_outcomes(&mut spec);
        }
        if let Some(files) = &request.files {
            for item in spec.metadata.iter_mut().filter(|item| item.name == FILES_METADATA) {
                item.value.clone_from(&files.container);
            }
            access::check_sharing(&spec)?;

            // The digest covers the sent files. Only a client can compute the true one, so the next
            // resume runs these tasks again.
            if let Some(stored) = &mut spec.stored {
                stored.digest = Digest::of([&stored.digest.to_string(), &files.container]);
            }
        }
        if let Some(stored) = spec.stored.as_mut().filter(|_| request.has_changed_programs) {
            stored.digest = Digest::of([stored.digest.to_string().as_str(), "changed programs"]);
        }

        Ok(spec)
    }

    /// Returns the retry's folder snapshot. Only the snapshot's owner may reuse it, because results
    /// are written into the owner's folder.
    fn snapshot(&self, old: Snapshot, new: &JobSpec) -> Result<Snapshot, Error> {
        let Retrier { request, person, .. } = self.retrier;
        let is_same_user = old
            .person
            .as_ref()
            .is_none_or(|old| person.is_some_and(|person| person.user == old.user));
        let requested = request.snapshot.clone().unwrap_or_else(|| old.clone());
        if !is_same_user
            || new.owner() != self.old.spec.owner()
            || requested.folder.path != old.folder.path
        {
            let reason = "The job runs in a snapshot of its submitter's folder, so only that user \
                       can run it again.";
            return Err(Error::new(Code::OperationInvalidForCurrentState).because(reason));
        }

        Ok(Snapshot { person: old.person.and(person.cloned()), sync: old.sync, ..requested })
    }

    /// A skipped job keeps its unmet start conditions. Any other retry starts now, and keeps only
    /// its task-by-task dependencies.
    fn start_conditions(&self, scope: RetryScope<'_>) -> Option<Box<StartConditions>> {
        let by_number = |dependency: &JobDependency| match dependency
            .found
            .filter(|_| dependency.on != DependencyTarget::Singleton)
        {
            Some(job) => JobDependency { on: DependencyTarget::Number(job), ..dependency.clone() },
            None => dependency.clone(),
        };
        let exists = |dependency: &&JobDependency| {
            self.retrier
                .api
                .engine
                .read(|cluster| dependency.found.and_then(|job| cluster.job(job)).is_some())
        };

        match scope {
            RetryScope::Skipped { run, .. } => {
                let start = run.spec.start.as_deref()?;
                // If any one dependency is enough (`after_any`), drop the dependencies on deleted
                // jobs.
                let unmet = start.unmet().filter(|dependency| {
                    !start.after_any || dependency.found.is_none() || exists(dependency)
                });
                StartConditions {
                    after: unmet.map(by_number).collect(),
                    if_never: IfNever::Refuse,
                    ..start.clone()
                }
                .for_spec()
            }
            RetryScope::Requested(_) | RetryScope::All => {
                let per_task = self
                    .old
                    .spec
                    .start
                    .as_deref()?
                    .unmet()
                    .filter(|dependency| dependency.until == DependencyEvent::Each)
                    .filter(exists);
                StartConditions {
                    after: per_task.map(by_number).collect(),
                    ..StartConditions::default()
                }
                .for_spec()
            }
        }
    }

    /// Edits the variable that tells tasks how the job's dependencies ended: removes the jobs that
    /// the new job waits for again.
    fn forget_outcomes(&self, spec: &mut JobSpec) {
        let unmet = self.old.spec.start.iter().flat_map(|start| start.unmet());
        let ids: Vec<&str> = unmet
            .filter_map(|dependency| {
                if let DependencyTarget::Id(id) = &dependency.on { Some(id.as_str()) } else { None }
            })
            .collect();

        spec.environment.retain_mut(|setting| {
            if setting.name != AFTER_VARIABLE {
                return true;
            }
            let is_kept =
                |line: &&str| line.split_once(": ").is_none_or(|(id, _)| !ids.contains(&id));
            setting.value = setting.value.lines().filter(is_kept).collect::<Vec<_>>().join("\n");
            !setting.value.is_empty()
        });
    }

    /// Returns all tasks if they fit into one command together with the job.
    pub fn tasks_for_one_command(&self, job: &JobSpec) -> Result<Option<Vec<TaskAdd>>, Error> {
        if self.selected.tasks.len() > TASKS_PER_COMMAND {
            return Ok(None);
        }

        let tasks = self.singles().collect::<Result<Vec<_>, _>>()?;
        Ok((estimate_size(&tasks) + estimate_size(job) <= COMMAND_BYTES_MAX).then_some(tasks))
    }

    /// Returns the tasks that are stored individually, not as an array.
    pub fn singles(&self) -> impl Iterator<Item = Result<TaskAdd, Error>> {
        self.selected.units.iter().filter_map(move |unit| {
            let CopyUnit::One(key) = *unit else { return None };
            let spec =
                self.retrier.api.engine.task_spec(self.old.account, key).map_err(Error::from);
            Some(spec.and_then(|spec| self.copy_task(key, spec.ok_or(Code::TaskNotFound)?)))
        })
    }

    pub fn arrays(&self) -> Result<Vec<TaskArray>, Error> {
        let mut arrays = Vec::new();
        for unit in &self.selected.units {
            let CopyUnit::Array(key, numbers) = *unit else { continue };
            let template = self
                .retrier
                .api
                .engine
                .read(|cluster| Some(cluster.array_of(key)?.1.task.spec.clone()));
            arrays.push(TaskArray {
                numbers,
                task: self.copy_task(key, template.ok_or(Code::TaskNotFound)?)?,
            });
        }
        Ok(arrays)
    }

    fn copy_task(&self, key: TaskKey, spec: TaskSpec) -> Result<TaskAdd, Error> {
        let Retrier { api, principal, request, person, .. } = self.retrier;
        let stored = api.engine.read(|cluster| {
            let task = cluster.task(key)?;
            Some((
                task.slots,
                task.constraints,
                cluster.task_ties(task).map(|ties| (**ties).clone()),
            ))
        });
        let (slots, constraints, ties) = stored.ok_or(Code::TaskNotFound)?;

        let mut task = TaskAdd {
            spec,
            slots,
            max_wall_clock: change_resources::time_limit(&request.needs)
                .unwrap_or(constraints.max_wall_clock),
            retention: constraints.retention,
            max_retry_count: Some(constraints.max_retry_count),
            ties: ties.unwrap_or_default(),
        };
        task.ties.depends_on = self.ids.filter_dependencies(&task.ties.depends_on);
        reset_task(&mut task.spec);

        if let Some(source) = self.selected.corrected_rows.sources.get(&key) {
            let source = api.engine.task_spec(self.old.account, *source)?;
            corrected_rows::take_up_row(&mut task.spec, source.ok_or(Code::TaskNotFound)?);
        }

        if let UserIdentity::Person(stored) = &task.spec.user_identity {
            // `check_authors` skips tasks with `is_person_optional`, so such a task must not run as
            // any user but its author.
            let person =
                person.filter(|person| !task.spec.is_person_optional || person.user == stored.user);
            task.spec.user_identity = UserIdentity::default();
            person.map_or(Ok(()), |person| vouched_tasks::run_as(&mut task, person, principal))?;
        }

        if let Some(files) = &request.files {
            let old_container = self
                .old
                .spec
                .metadata
                .iter()
                .find(|item| item.name == FILES_METADATA)
                .map(|item| &item.value);
            for ResourceFile { source, .. } in &mut task.spec.resource_files {
                if let ResourceSource::AutoStorage { container, .. } = source
                    && Some(&*container) == old_container
                {
                    container.clone_from(&files.container);
                }
            }

            if let Some(process) = task
                .spec
                .process
                .as_mut()
                .filter(|process| process.sums.is_some() && files.sums.is_some())
            {
                process.sums.clone_from(&files.sums);
                process.check().map_err(|reason| Error::property("files", "", reason))?;
            }
        }

        Ok(task)
    }
}

/// Removes what belongs only to the earlier run of a job.
fn reset_job(job: &mut JobSpec) {
    let JobSpec {
        manager,
        on_all_tasks_complete,
        is_partial,
        is_resumed,
        met_dependencies,
        description,
        failure_limit,
        others,
        // `SpecCopier::job_spec` decides about these.
        id: _,
        start: _,
        retry_of: _,
        later_owner_id: _,
        snapshot: _,
        stored: _,
        metadata: _,
        environment: _,
        inherited_variables: _,
        // A retry inherits these.
        display_name: _,
        pool: _,
        auto_pool: _,
        priority: _,
        max_parallel_tasks: _,
        constraints: _,
        on_task_failure: _,
        uses_task_dependencies: _,
        allow_task_preemption: _,
        request: _,
        worker_protocol: _,
        uses_azure_names: _,
        preparation: _,
        release: _,
        notification: _,
        slurm: _,
        is_interactive: _,
        may_idle: _,
        store: _,
        remotes: _,
        faults: _,
    } = job;

    // A retry has no job manager. If the manager is retried, it runs as an ordinary task.
    *manager = None;
    *on_all_tasks_complete = AllTasksAction::NoAction;
    *is_partial = false;
    *is_resumed = false;
    *met_dependencies = None;
    *description = None;
    *failure_limit = failure_limit.map(|limit| FailureLimit::new(limit.max));
    others.clear_enable_at();
}

/// Removes what belongs only to the earlier run of a task.
fn reset_task(task: &mut TaskSpec) {
    let TaskSpec {
        others,
        process,
        // `SpecCopier::copy_task` decides about these.
        user_identity: _,
        resource_files: _,
        table_row: _,
        // A retry inherits these.
        id: _,
        display_name: _,
        command_line: _,
        assignment: _,
        container: _,
        multi_instance: _,
        packages: _,
        output_files: _,
        environment: _,
        is_person_optional: _,
        has_token: _,
        affinity_id: _,
        command_template: _,
        file_templates: _,
        has_whole_inputs: _,
        value: _,
        implied_variables: _,
    } = task;

    // No terminal is connected to a retry.
    others.set(Terminal::MEMBER, Value::Null);

    // A retry takes today's files, because its user may have fixed the script.
    if let Some(process) = process {
        process.batch_script = None;
    }
}

/// The ids of all tasks that run again.
#[derive(Debug, Default)]
struct RetriedTaskIds {
    ids: BTreeSet<TaskId>,
    numbers: BTreeSet<i32>,
}

impl FromIterator<TaskId> for RetriedTaskIds {
    fn from_iter<I: IntoIterator<Item = TaskId>>(ids: I) -> RetriedTaskIds {
        let ids: BTreeSet<TaskId> = ids.into_iter().collect();
        RetriedTaskIds { numbers: ids.iter().filter_map(TaskId::number).collect(), ids }
    }
}

impl RetriedTaskIds {
    /// Keeps only the dependencies that are retried too. The other dependencies are not in the new
    /// job, so a task cannot wait for them.
    fn filter_dependencies(&self, depends_on: &DependsOn) -> DependsOn {
        let mut ranges: Vec<TaskIdRange> = Vec::new();
        for range in depends_on.ranges.iter().filter(|range| range.start <= range.end) {
            for number in self.numbers.range(range.start..=range.end).copied() {
                match ranges.last_mut() {
                    Some(last) if last.end.checked_add(1) == Some(number) => last.end = number,
                    _ => ranges.push(TaskIdRange { start: number, end: number }),
                }
            }
        }

        DependsOn {
            ids: depends_on.ids.iter().filter(|id| self.ids.contains(*id)).cloned().collect(),
            ranges,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_that_run_again_wait_only_for_each_other() {
        let ids = |ids: &[&str]| ids.iter().map(|id| TaskId::new(id).unwrap()).collect::<Vec<_>>();
        let ranges = |ends: &[(i32, i32)]| {
            ends.iter().map(|&(start, end)| TaskIdRange { start, end }).collect()
        };
        let again: RetriedTaskIds = ids(&["1", "2", "4", "b"]).into_iter().collect();
        let before = DependsOn { ids: ids(&["a", "B"]), ranges: ranges(&[(0, 9), (9, 3)]) };
        assert_eq!(
            again.filter_dependencies(&before),
            DependsOn { ids: ids(&["b"]), ranges: ranges(&[(1, 2), (4, 4)]) }
        );
    }
}

//! Creates jobs atomically in one command, together with their job dependencies, resource request
//! and initial tasks.

use super::JobRecord;
use super::job_dependencies::{dependencies_from_ends, to_awaited_jobs};
use crate::state::applying::apply_context::ApplyContext;
use crate::state::applying::stored_message::StoredMessage;
use crate::state::cluster::Cluster;
use crate::state::command::{FirstTasks, JobWithTasks};
use crate::state::records::owner_of;
use crate::state::reply::{CommandOutcome, RecordVersion, Refusal, RefusalCode, Reply};
use crate::state::stored_formats::since;
use crate::state::subjects::jobs::indexed_job::IndexedJob;
use crate::state::tasks::check_task_count;
use lote_types::model::{AwaitedJob, DisableTasks, JobId, JobKey, TaskKey};
use lote_types::spec::{IfNever, JobSpec, StartConditions};

/// Maximum jobs per command. With 100 tasks each, they stay within the limit on records changed per
/// command.
const JOBS_PER_COMMAND_MAX: usize = 10;

impl Cluster {
    /// Creates the jobs. Checks all of them before creating the first, so that a refusal leaves
    /// nothing behind.
    pub(in crate::state) fn create_jobs(
        &mut self,
        context: &mut ApplyContext,
        jobs: &[JobWithTasks],
    ) -> Reply {
        let checked = self.check_jobs(context, jobs)?;
        for (job, (spec, awaited)) in jobs.iter().zip(checked) {
            self.create_whole_job(context, spec, awaited, &job.tasks)?;
        }
        Ok(CommandOutcome::Done)
    }

    /// A dry run of `create_jobs`: makes the same checks, but changes nothing.
    pub(in crate::state) fn dry_run_create_jobs(
        &mut self,
        context: &ApplyContext,
        jobs: &[JobWithTasks],
    ) -> Reply {
        self.check_jobs(context, jobs).map(|_| CommandOutcome::Done)
    }

    /// Checks the jobs of one command; returns the result of `check_whole_job` for each.
    fn check_jobs(
        &mut self,
        context: &ApplyContext,
        jobs: &[JobWithTasks],
    ) -> Result<Vec<(JobSpec, Vec<AwaitedJob>)>, Refusal> {
        if jobs.is_empty() || jobs.len() > JOBS_PER_COMMAND_MAX {
            let reason =
                StoredMessage::InvalidJobCount { count: jobs.len(), max: JOBS_PER_COMMAND_MAX }
                    .text(context.version);
            return Err(Refusal::new(RefusalCode::InvalidPropertyValue).because(reason));
        }

        let mut checked = Vec::new();
        let mut new_jobs = Vec::new();
        let mut key = self.counters.last_job();
        let mut task_count = 0;
        for job in jobs {
            key = key.next();

            // Name the job in the refusal.
            let with_job_name = |refusal: Refusal| match refusal.code {
                RefusalCode::JobExists => refusal.because(
                    StoredMessage::JobExists { id: job.spec.id.as_str() }.text(context.version),
                ),
                _ => refusal,
            };
            checked
                .push(self.check_whole_job(context, job, key, &new_jobs).map_err(with_job_name)?);
            new_jobs.push((job.spec.id.clone(), key));

            task_count += match &job.tasks {
                FirstTasks::Array(array) => array.numbers.count.into(),
                FirstTasks::Few(few) => few.len() as u64,
            };
            self.check_waiting_tasks(context.account, owner_of(&job.spec).as_deref(), task_count)?;
        }

        Ok(checked)
    }

    /// Checks one job; returns the spec to store and the jobs to wait for. `new_jobs` lists the
    /// jobs that this command creates before it.
    fn check_whole_job(
        &mut self,
        context: &ApplyContext,
        job: &JobWithTasks,
        key: JobKey,
        new_jobs: &[(JobId, JobKey)],
    ) -> Result<(JobSpec, Vec<AwaitedJob>), Refusal> {
        if new_jobs.iter().any(|(id, _)| *id == job.spec.id) {
            return Err(RefusalCode::JobExists.into());
        }

        let mut spec = self.check_new_job(context, &job.spec, new_jobs)?;
        let mut awaited = Vec::new();
        if !job.after.is_empty() {
            let mut start = spec.start.take().map(|start| *start).unwrap_or_default();
            start.after.extend(dependencies_from_ends(&job.after));
            let start = self.admit_start_conditions(
                context,
                StartConditions { if_never: IfNever::Refuse, ..start },
                new_jobs,
            )?;
            if self.version() >= since::START_CONDITIONS {
                spec.start = start.for_spec();
            } else {
                awaited = to_awaited_jobs(&job.after, start.after);
            }
        }

        let record = JobRecord::new(key, context.account, spec.clone(), RecordVersion::default());
        self.check_first_tasks(IndexedJob::new(record), &job.tasks)?;
        Ok((spec, awaited))
    }

    /// Creates a job that `check_whole_job` has validated, with its dependencies and initial tasks.
    fn create_whole_job(
        &mut self,
        context: &mut ApplyContext,
        spec: JobSpec,
        awaited: Vec<AwaitedJob>,
        tasks: &FirstTasks,
    ) -> Result<(), Refusal> {
        let (key, _) = self.insert_job(context, context.account, spec, None);
        if self.jobs.get(&key).is_none_or(|job| job.record.takes_tasks().is_err()) {
            // Stop here: the job has already ended with an error, because its auto pool could not
            // be created.
            return Ok(());
        }

        if !awaited.is_empty() {
            self.set_awaited(context, key, awaited);
            // The job has no tasks yet, so disabling it must not count against the command's limit
            // on changed records.
            let budget = context.budget;
            self.begin_disable(context, key, DisableTasks::Requeue);
            context.budget = budget;
        }

        match tasks {
            FirstTasks::Array(array) => drop(self.insert_array(context, key, array)?),
            FirstTasks::Few(tasks) => {
                for task in tasks {
                    self.insert_task(context, key, task)?;
                }

                // The row is written even if it stays the same, because the hash of a version 10
                // log covers that write.
                if !tasks.is_empty() {
                    self.change_job(context, key, |record| {
                        record.empty_grace_until.take_if(|_| !record.spec.is_partial);
                    });
                }
            }
        }

        Ok(())
    }

    /// Validates the initial tasks of a new job. `job` is a temporary copy that is not part of the
    /// state.
    fn check_first_tasks(&self, mut job: IndexedJob, tasks: &FirstTasks) -> Result<(), Refusal> {
        if let Some(manager) = &job.record.spec.manager {
            job.tasks.insert(&manager.spec.id, TaskKey::default());
        }

        let tasks = match tasks {
            FirstTasks::Array(array) => return self.check_array(&job, array),
            FirstTasks::Few(tasks) => tasks,
        };

        check_task_count(tasks.len(), self.version())?;
        for task in tasks {
            let with_task_id = |mut refusal: Refusal| {
                refusal.values.push(("TaskId".to_owned(), task.spec.id.to_string()));
                refusal
            };
            self.check_task(&job, task).map_err(with_task_id)?;
            job.tasks.insert(&task.spec.id, TaskKey::default());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::command::Action;
    use crate::state::command::{SteppedRange, TaskArray};
    use crate::state::testing::*;
    use lote_types::model::*;

    fn whole(id: &str, tasks: FirstTasks) -> JobWithTasks {
        let spec =
            JobSpec { on_all_tasks_complete: AllTasksAction::TerminateJob, ..job_spec(id, "p") };
        JobWithTasks { spec, after: Vec::new(), tasks }
    }

    fn asking(mut job: JobWithTasks, request: TaskResources) -> JobWithTasks {
        job.spec.request = Some(Box::new(request));
        job
    }

    fn few(ids: &[&str]) -> FirstTasks {
        FirstTasks::Few(ids.iter().map(|id| task_add(id)).collect())
    }

    fn array(count: u32) -> FirstTasks {
        let numbers = SteppedRange { first: 1, step: 1, count };
        FirstTasks::Array(Box::new(TaskArray { numbers, task: task_add("any") }))
    }

    fn make(w: &mut World, job: JobWithTasks) -> Reply {
        w.act(Action::JobsMake { jobs: vec![job] })
    }

    #[test]
    fn a_job_begins_with_all_that_it_has() {
        let mut w = World::new();
        w.pool("p", 1, 4);
        w.machine("p-host-0", Resources { cores: 4, memory_mib: 4_000, gpus: 0 });
        w.job("first", "p");
        w.task("first", "t");
        let request = TaskResources {
            resources: Resources { cores: 3, ..Resources::default() },
            ..TaskResources::default()
        };
        let after = vec![(job_id("first"), JobEnd::Succeeded)];
        let job = asking(JobWithTasks { after, ..whole("j", array(2_500)) }, request.clone());
        make(&mut w, job).unwrap();
        let key = w.job_record("j").key;
        assert_eq!(w.job_record("j").state, JobState::Disabled, "it waits");
        assert_eq!(w.job_record("j").spec.request.as_deref(), Some(&request));
        assert_eq!(w.cluster.array_left(key), 1_500);
        assert_eq!(w.reload().digest(), w.cluster.digest());
        let first = w.cluster.task_by_id(w.job_record("first").key, &task_id("t")).unwrap().key;
        let node = w.nodes("p")[0];
        let attempt = w.run(node, first);
        w.exit(node, attempt, 0);
        w.terminate("first").unwrap();
        w.obey();
        assert_eq!(w.job_record("j").state, JobState::Active);

        // The job ends with its last task, even before the grace time for empty jobs would be over.
        make(&mut w, whole("short", few(&["a", "b"]))).unwrap();
        for id in ["a", "b"] {
            assert_eq!(w.job_record("short").state, JobState::Active);
            let task = w.cluster.task_by_id(w.job_record("short").key, &task_id(id)).unwrap().key;
            let attempt = w.run(node, task);
            w.exit(node, attempt, 0);
        }
        assert_eq!(w.job_record("short").state, JobState::Completed);
        assert_eq!(w.reload().digest(), w.cluster.digest());
    }

    #[test]
    fn jobs_that_are_made_together_wait_for_one_another() {
        let mut w = World::new();
        w.pool("p", 1, 4);
        let after = |id: &str, other: &str| JobWithTasks {
            after: vec![(job_id(other), JobEnd::Succeeded)],
            ..whole(id, few(&["t"]))
        };
        let jobs = vec![whole("a", few(&["t"])), after("b", "a"), after("c", "B")];
        let twice = vec![after("d", "a"), after("D", "a")];
        w.ok(Action::JobsMake { jobs });
        assert_eq!(code(w.act(Action::JobsMake { jobs: twice })), RefusalCode::JobExists);
        assert_eq!(
            code(w.act(Action::JobsMake { jobs: Vec::new() })),
            RefusalCode::InvalidPropertyValue
        );
        for id in ["a", "b", "c"] {
            assert_eq!(w.job_record(id).state, JobState::Active, "{id}");
            let task = w.cluster.task_by_id(w.job_record(id).key, &task_id("t")).unwrap().key;
            let attempt = w.run(w.nodes("p")[0], task);
            w.exit(w.nodes("p")[0], attempt, 0);
            assert_eq!(w.job_record(id).state, JobState::Completed, "{id}");
        }
        assert!(w.cluster.job_by_id(ACCOUNT, &job_id("d")).is_none());
        assert_eq!(w.reload().digest(), w.cluster.digest());
    }

    #[test]
    fn what_is_refused_leaves_nothing_behind() {
        let mut w = World::new();
        w.pool("p", 1, 4);
        w.job("gone", "p");
        w.terminate("gone").unwrap();
        w.obey();
        let limits = vec!["none".to_owned()];
        let unknown = TaskResources { limits, ..TaskResources::default() };
        let job = || whole("j", few(&["a"]));
        let tied = TaskDependencyRules {
            depends_on: DependsOn { ids: vec![task_id("a")], ..DependsOn::default() },
            ..TaskDependencyRules::default()
        };
        let dependent =
            FirstTasks::Few(vec![crate::state::command::TaskAdd { ties: tied, ..task_add("b") }]);
        let ids: Vec<String> = (0..101).map(|n| n.to_string()).collect();
        let many = few(&ids.iter().map(String::as_str).collect::<Vec<_>>());
        for (job, expected) in [
            (
                JobWithTasks { after: vec![(job_id("nobody"), JobEnd::Any)], ..job() },
                RefusalCode::JobNotFound,
            ),
            (
                JobWithTasks { after: vec![(job_id("gone"), JobEnd::Failed)], ..job() },
                RefusalCode::JobDependencyFailed,
            ),
            (asking(job(), unknown), RefusalCode::InvalidPropertyValue),
            (whole("j", few(&["a", "b", "A"])), RefusalCode::TaskExists),
            (whole("j", dependent), RefusalCode::TaskDependenciesNotSpecifiedOnJob),
            (whole("j", many), RefusalCode::InvalidPropertyValue),
            (whole("j", array(0)), RefusalCode::InvalidPropertyValue),
            (whole("gone", few(&["a"])), RefusalCode::JobExists),
        ] {
            assert_eq!(code(make(&mut w, job)), expected);
            assert!(w.cluster.job_by_id(ACCOUNT, &job_id("j")).is_none());
        }
        assert_eq!(w.reload().digest(), w.cluster.digest());
        make(&mut w, job()).unwrap();
    }
}

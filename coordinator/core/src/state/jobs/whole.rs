//! Creates jobs atomically in one command, together with their job dependencies, resource request
//! and initial tasks.

use super::JobRecord;
use super::following::{for_record, on_ends};
use crate::state::cluster::Cluster;
use crate::state::command::{FirstTasks, WholeJob};
use crate::state::index::Job;
use crate::state::people::owner_of;
use crate::state::reply::{Outcome, Refusal, RefusalCode, Reply, Version};
use crate::state::step::Step;
use crate::state::tasks::check_count;
use crate::state::version::ClusterVersion;
use lote_types::model::{AwaitedJob, DisableTasks, JobId, JobKey, TaskKey};
use lote_types::spec::{IfNever, JobSpec, StartConditions};

/// Maximum jobs per command. With 100 tasks each, they stay within the limit on records changed per
/// command.
const JOBS_PER_COMMAND_MAX: usize = 10;

impl Cluster {
    /// Creates the jobs. Checks all of them before creating the first, so that a refusal leaves
    /// nothing behind.
    pub(in crate::state) fn make_jobs(&mut self, step: &mut Step, jobs: &[WholeJob]) -> Reply {
        let checked = self.check_jobs(step, jobs)?;
        for (job, (spec, awaited)) in jobs.iter().zip(checked) {
            self.make_whole_job(step, spec, awaited, &job.tasks)?;
        }
        Ok(Outcome::Done)
    }

    /// A dry run of `make_jobs`: makes the same checks, but changes nothing.
    pub(in crate::state) fn try_jobs(&mut self, step: &Step, jobs: &[WholeJob]) -> Reply {
        self.check_jobs(step, jobs).map(|_| Outcome::Done)
    }

    /// Checks the jobs of one command; returns the result of `check_whole_job` for each.
    fn check_jobs(
        &mut self,
        step: &Step,
        jobs: &[WholeJob],
    ) -> Result<Vec<(JobSpec, Vec<AwaitedJob>)>, Refusal> {
        if jobs.is_empty() || jobs.len() > JOBS_PER_COMMAND_MAX {
            let why =
                format!("{} jobs at once; 1 to {JOBS_PER_COMMAND_MAX} can be made", jobs.len());
            return Err(Refusal::new(RefusalCode::InvalidPropertyValue).because(why));
        }

        let mut checked = Vec::new();
        let mut new = Vec::new();
        let mut key = self.meta.last_job;
        let mut tasks = 0;
        for job in jobs {
            key = key.next();

            // Name the job in the refusal.
            let named = |refusal: Refusal| match refusal.code {
                RefusalCode::JobExists => {
                    refusal.because(format!("There is a job `{}` already.", job.spec.id))
                }
                _ => refusal,
            };
            checked.push(self.check_whole_job(step, job, key, &new).map_err(named)?);
            new.push((job.spec.id.clone(), key));

            tasks += match &job.tasks {
                FirstTasks::Array(array) => array.numbers.count.into(),
                FirstTasks::Few(few) => few.len() as u64,
            };
            self.check_waiting_tasks(step.account, owner_of(&job.spec).as_deref(), tasks)?;
        }

        Ok(checked)
    }

    /// Checks one job; returns the spec to store and the jobs to wait for. `new` lists the jobs
    /// that this command creates before it.
    fn check_whole_job(
        &mut self,
        step: &Step,
        job: &WholeJob,
        key: JobKey,
        new: &[(JobId, JobKey)],
    ) -> Result<(JobSpec, Vec<AwaitedJob>), Refusal> {
        if new.iter().any(|(id, _)| *id == job.spec.id) {
            return Err(RefusalCode::JobExists.into());
        }

        let mut spec = self.check_new_job(step, &job.spec, new)?;
        let mut awaited = Vec::new();
        if !job.after.is_empty() {
            let mut start = spec.start.take().map(|start| *start).unwrap_or_default();
            start.after.extend(on_ends(&job.after));
            let start = self.admit_start(
                step,
                StartConditions { if_never: IfNever::Refuse, ..start },
                new,
            )?;
            if self.version() >= ClusterVersion::V11 {
                spec.start = start.for_spec();
            } else {
                awaited = for_record(&job.after, start.after);
            }
        }

        let record = JobRecord::new(key, step.account, spec.clone(), Version::default());
        self.check_first_tasks(Job::new(record), &job.tasks)?;
        Ok((spec, awaited))
    }

    /// Creates a job that `check_whole_job` has validated, with its dependencies and initial tasks.
    fn make_whole_job(
        &mut self,
        step: &mut Step,
        spec: JobSpec,
        awaited: Vec<AwaitedJob>,
        tasks: &FirstTasks,
    ) -> Result<(), Refusal> {
        let (key, _) = self.insert_job(step, step.account, spec, None);
        if self.jobs.get(&key).is_none_or(|job| job.record.takes_tasks().is_err()) {
            // Stop here: the job has already ended with an error, because its auto pool could not
            // be created.
            return Ok(());
        }

        if !awaited.is_empty() {
            self.set_awaited(step, key, awaited);
            // The job has no tasks yet, so disabling it must not count against the command's limit
            // on changed records.
            let budget = step.budget;
            self.begin_disable(step, key, DisableTasks::Requeue);
            step.budget = budget;
        }

        match tasks {
            FirstTasks::Array(array) => drop(self.insert_array(step, key, array)?),
            FirstTasks::Few(tasks) => {
                for task in tasks {
                    self.insert_task(step, key, task)?;
                }

                // The row is written even if it stays the same, because the hash of a version 10
                // log covers that write.
                if !tasks.is_empty() {
                    self.change_job(step, key, |record| {
                        record.empty_grace_until.take_if(|_| !record.spec.is_partial);
                    });
                }
            }
        }

        Ok(())
    }

    /// Validates the initial tasks of a new job. `job` is a temporary copy that is not part of the
    /// state.
    fn check_first_tasks(&self, mut job: Job, tasks: &FirstTasks) -> Result<(), Refusal> {
        if let Some(manager) = &job.record.spec.manager {
            job.tasks.insert(&manager.spec.id, TaskKey::default());
        }

        let tasks = match tasks {
            FirstTasks::Array(array) => return self.check_array(&job, array),
            FirstTasks::Few(tasks) => tasks,
        };

        check_count(tasks.len())?;
        for task in tasks {
            let named = |mut refusal: Refusal| {
                refusal.values.push(("TaskId".to_owned(), task.spec.id.to_string()));
                refusal
            };
            self.check_task(&job, task).map_err(named)?;
            job.tasks.insert(&task.spec.id, TaskKey::default());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::command::{Action, SteppedRange, TaskArray};
    use crate::state::testing::*;
    use lote_types::model::*;

    fn whole(id: &str, tasks: FirstTasks) -> WholeJob {
        let spec =
            JobSpec { on_all_tasks_complete: AllTasksAction::TerminateJob, ..job_spec(id, "p") };
        WholeJob { spec, after: Vec::new(), tasks }
    }

    fn asking(mut job: WholeJob, request: Demand) -> WholeJob {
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

    fn make(w: &mut World, job: WholeJob) -> Reply {
        w.act(Action::JobsMake { jobs: vec![job] })
    }

    #[test]
    fn a_job_begins_with_all_that_it_has() {
        let mut w = World::new();
        w.pool("p", 1, 4);
        w.machine("p-host-0", Resources { cores: 4, memory_mib: 4_000, gpus: 0 });
        w.job("first", "p");
        w.task("first", "t");
        let request = Demand {
            resources: Resources { cores: 3, ..Resources::default() },
            ..Demand::default()
        };
        let after = vec![(job_id("first"), JobEnd::Succeeded)];
        let job = asking(WholeJob { after, ..whole("j", array(2_500)) }, request.clone());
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
        let after = |id: &str, other: &str| WholeJob {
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
        let unknown = Demand { limits, ..Demand::default() };
        let job = || whole("j", few(&["a"]));
        let tied = TaskTies {
            depends_on: DependsOn { ids: vec![task_id("a")], ..DependsOn::default() },
            ..TaskTies::default()
        };
        let dependent =
            FirstTasks::Few(vec![crate::state::command::TaskAdd { ties: tied, ..task_add("b") }]);
        let ids: Vec<String> = (0..101).map(|n| n.to_string()).collect();
        let many = few(&ids.iter().map(String::as_str).collect::<Vec<_>>());
        for (job, expected) in [
            (
                WholeJob { after: vec![(job_id("nobody"), JobEnd::Any)], ..job() },
                RefusalCode::JobNotFound,
            ),
            (
                WholeJob { after: vec![(job_id("gone"), JobEnd::Failed)], ..job() },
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
        let mut old = World::unsaid();
        old.ok(Action::VersionRaise { to: ClusterVersion::V9, witnesses: Vec::new() });
        assert_eq!(code(make(&mut old, job())), RefusalCode::OperationInvalidForCurrentState);
    }
}

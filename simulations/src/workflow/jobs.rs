//! The workflow's jobs. Each begins as the [`Submission`] that `lote submit` sends, and the
//! coordinator's own code turns that into specs.

use super::pools;
use super::storage::{self, RESULTS, TEXTS};
use crate::scenario::JobScenario;
use crate::workload::ACCOUNT;
use crate::world::RandomStream;
use lote_api::job_control::submission::{ResultUpload, ResumeTarget, Submission, SubmissionTasks};
use lote_coordinator::api::batch::errors::Error;
use lote_coordinator::api::native::job_control::submission::specs::SubmissionSpecs;
use lote_coordinator::api::retries::retry_id;
use lote_coordinator::auth::rights::Principal;
use lote_core::state::command::{FirstTasks, JobWithTasks};
use lote_core::state::{Action, Cluster, JobRecord, Precondition, TaskRecord};
use lote_types::model::files::result_stamp::Digest;
use lote_types::model::{AllTasksAction, IfCutOff, JobId, Owner, PoolRules};
use lote_types::parse::array_ranges::NumberRange;
use lote_types::parse::file_templates::EntryFiles;
use lote_types::parse::parallel_placeholders::SweepEntry;
use lote_types::spec::stored_job::{StoredFolder, StoredJob};
use lote_types::spec::{DependencyEvent, DependencyTarget, JobDependency, JobPatch};

/// The sizes of the sweep. It is stored as an array from 101 tasks on, and the largest size takes
/// several log entries to add and to delete.
const SWEEP_SIZES: [u64; 8] = [1, 2, 4, 8, 16, 101, 150, 1_100];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WorkflowJob {
    /// Has a task for each uploaded text.
    EachFile,
    /// Merges the results of `EachFile`, in the autoscaled pool.
    Merge,
    /// Has a task for each number, and is cancelled.
    Sweep,
}

impl WorkflowJob {
    pub fn id(self) -> JobId {
        let name = match self {
            WorkflowJob::EachFile => "loud",
            WorkflowJob::Merge => "book",
            WorkflowJob::Sweep => "sweep",
        };
        JobId::new(name).expect("a valid name")
    }

    /// The job and its retries.
    pub fn runs(self, cluster: &Cluster) -> impl Iterator<Item = &JobRecord> {
        cluster.job_by_id(ACCOUNT, &self.id()).into_iter().flat_map(|job| cluster.runs(job.key))
    }

    /// The latest run of each task.
    pub fn tasks(self, cluster: &Cluster) -> impl Iterator<Item = &TaskRecord> {
        self.runs(cluster).take(1).flat_map(|job| cluster.latest_tasks(job.key, None))
    }

    pub fn first_run(
        self,
        settings: &JobScenario,
        choices: &mut RandomStream,
    ) -> Result<Vec<Action>, Error> {
        let count = match self {
            WorkflowJob::EachFile => settings.tasks.into(),
            WorkflowJob::Merge => 1,
            WorkflowJob::Sweep => SWEEP_SIZES[choices.below(SWEEP_SIZES.len() as u64) as usize],
        };
        let mut submission = self.submission(settings, &Vec::from_iter(1..=count));
        if self == WorkflowJob::Sweep && choices.coin() {
            pools::ELASTIC.clone_into(&mut submission.pool);
        }
        Ok(commands(&specs(&submission, settings)?, settings))
    }

    pub fn retry(
        self,
        settings: &JobScenario,
        cluster: &Cluster,
        tasks: &[u64],
    ) -> Result<Vec<Action>, Error> {
        self.further_run(settings, cluster, tasks, false)
    }

    pub fn resume(
        self,
        settings: &JobScenario,
        cluster: &Cluster,
        task: u64,
    ) -> Result<Vec<Action>, Error> {
        self.further_run(settings, cluster, &[task], true)
    }

    fn further_run(
        self,
        settings: &JobScenario,
        cluster: &Cluster,
        tasks: &[u64],
        is_resumed: bool,
    ) -> Result<Vec<Action>, Error> {
        let submission = Submission {
            id: retry_id(self.id().as_str(), self.runs(cluster).count()),
            resumes: Some(ResumeTarget { job: self.id().to_string(), ids: tasks.to_vec() }),
            ..self.submission(settings, tasks)
        };

        let mut specs = specs(&submission, settings)?;
        specs.job.retry_of = self.runs(cluster).next().map(|first| first.key);
        specs.job.is_resumed = is_resumed;
        Ok(commands(&specs, settings))
    }

    fn submission(self, settings: &JobScenario, tasks: &[u64]) -> Submission {
        let url = format!("http://simulated/{RESULTS}");
        let mut submission = Submission {
            id: self.id().to_string(),
            pool: pools::FIXED.to_owned(),
            command: vec!["simulated".to_owned()],
            store: Some(ResultUpload { url, patterns: output_patterns("all") }),
            slots: Some(settings.slots),
            request: settings.demand(),
            retries: settings.max_retry_count,
            time_limit_s: Some(settings.wall_clock_ms.div_ceil(1_000)).filter(|limit| *limit > 0),
            if_cut_off: Some(if settings.outlives_lease { IfCutOff::Run } else { IfCutOff::Stop }),
            ..Submission::default()
        };

        match self {
            WorkflowJob::EachFile => {
                let entries = tasks.iter().copied().map(entry_for_text).collect();
                submission.tasks = SubmissionTasks::List { first: 1, entries };
                submission.has_files_per_entry = true;
                submission.stored = Some(self.stored_job(settings.tasks.into()));
            }
            WorkflowJob::Merge => {
                let earlier = WorkflowJob::EachFile.id();
                pools::ELASTIC.clone_into(&mut submission.pool);
                submission.inputs = vec![format!("{RESULTS}/{earlier}/")];
                submission.stored = Some(self.stored_job(1));

                let target = DependencyTarget::Id(earlier);
                submission.start.after.push(JobDependency::new(target, DependencyEvent::Succeeded));
            }
            WorkflowJob::Sweep => {
                let ranges = vec![NumberRange { first: 1, last: tasks.len() as u64, step: 1 }];
                submission.tasks = SubmissionTasks::Numbers { ranges, width: 0 };
            }
        }
        submission
    }

    fn stored_job(self, values: u64) -> StoredJob {
        let prefix = format!("{}/", self.id());
        let results = Some(StoredFolder { container: RESULTS.to_owned(), prefix });
        let each = (self == WorkflowJob::EachFile).then(|| format!("{TEXTS}/"));
        StoredJob { each, results, values, ..StoredJob::default() }
    }
}

/// A task has two outputs, so that a fault can come between their uploads.
fn output_patterns(stem: &str) -> Vec<String> {
    vec![format!("{stem}.out"), format!("{stem}.log")]
}

fn entry_for_text(number: u64) -> SweepEntry {
    let name = storage::text_name(number);
    let files = EntryFiles {
        value: Digest::of([&name]),
        inputs: vec![format!("{TEXTS}/{name}")],
        patterns: output_patterns(&name),
    };
    SweepEntry {
        command: vec!["simulated".to_owned(), name.clone()],
        name,
        files: Some(Box::new(files)),
        ..SweepEntry::default()
    }
}

fn specs<'a>(
    submission: &'a Submission,
    settings: &JobScenario,
) -> Result<SubmissionSpecs<'a>, Error> {
    let principal = match settings.owner.as_str() {
        "" => Principal::Operator,
        owner => Principal::Person(Owner::named(owner)),
    };
    let mut specs = SubmissionSpecs::new(submission, &principal, None)?;
    specs.set_fault_rules(&PoolRules::default());
    Ok(specs)
}

/// Creates the job as the coordinator's `JobWriter` does: it is partial until its last command.
fn commands(specs: &SubmissionSpecs<'_>, settings: &JobScenario) -> Vec<Action> {
    let singles: Vec<_> = specs.singles().collect();
    let mut batches = singles.chunks(settings.tasks_per_call as usize).map(<[_]>::to_vec);
    let tasks = match specs.arrays().next() {
        Some(array) => FirstTasks::Array(Box::new(array)),
        None => FirstTasks::Few(batches.next().unwrap_or_default()),
    };

    let mut spec = specs.job.clone();
    let mut rest: Vec<_> =
        batches.map(|tasks| Action::TasksAdd { job: spec.id.clone(), tasks }).collect();
    if rest.is_empty() {
        spec.on_all_tasks_complete = AllTasksAction::TerminateJob;
    } else {
        spec.is_partial = true;
        let on_all_tasks_complete = Some(AllTasksAction::TerminateJob);
        rest.push(Action::JobPatch {
            job: spec.id.clone(),
            condition: Precondition::default(),
            patch: Box::new(JobPatch { on_all_tasks_complete, ..JobPatch::default() }),
        });
    }

    let jobs = vec![JobWithTasks { spec, after: Vec::new(), tasks }];
    let mut actions = vec![Action::JobsMake { jobs }];
    actions.extend(rest);
    actions
}

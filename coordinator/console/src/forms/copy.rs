//! Reads a job for "Run again": the description that it has kept, with what `lote job set` and
//! retries have changed since, and with the parts that only its specs have.

use super::job_fields;
use crate::PageRequest;
use lote_api::job_control::description::JobDescription;
use lote_api::job_control::description::kept::KeptDescription;
use lote_api::job_control::description::tasks::{TaskDescription, TaskValues};
use lote_api::job_control::submission::Submission;
use lote_api::stored_jobs::array_variables;
use lote_coordinator::api::error::{Code, Error};
use lote_coordinator::api::native::job_control::submission::specs::{
    ARRAY_INDEX_VARIABLE, ENTRY_VARIABLE,
};
use lote_coordinator::api::native::job_status::job_overview;
use lote_coordinator::api::retries;
use lote_coordinator::auth::rights::Right;
use lote_core::state::{Cluster, JobRecord};
use lote_types::model::{
    AFTER_VARIABLE, EnvironmentSetting, FILES_METADATA, JobId, TaskKey, Terminal, UserIdentity,
};
use lote_types::spec::process::ProcessSettings;
use lote_types::spec::{IfNever, JobSpec, StartConditions, TaskSpec};
use std::sync::Arc;

/// A job from which the form starts.
#[derive(Debug, Clone)]
pub struct OriginalJob {
    pub id: JobId,
    pub description: JobDescription,
    /// Its folder, script and standard input.
    pub process: ProcessSettings,
    /// Whether it is a stored job whose tasks are not observed.
    pub is_unobserved: bool,
    left_out: Vec<&'static str>,
}

/// Why a job cannot be copied into the job form.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NotCopyable {
    NotOwn,
    NoDescription,
    NoTasks,
    LongList,
    Stage,
    HasRemotes,
    /// The job has this setting, without which its copy would do something else.
    Unsupported(&'static str),
    /// The form's fields cannot hold some text, such as a value with a line end.
    Differ,
}

impl NotCopyable {
    pub fn text(self) -> String {
        let reason = match self {
            NotCopyable::NotOwn => "only its owner and operators may do that",
            NotCopyable::NoDescription => {
                "it has kept no description. Jobs from Slurm's commands, Azure's interface, \
                 schedules and earlier releases have none, and neither have very large commands"
            }
            NotCopyable::NoTasks => "none of its runs has a task",
            NotCopyable::LongList => "its list of values was too long to keep",
            NotCopyable::Stage => "it is a stage, so repeat its `lote make` command",
            NotCopyable::HasRemotes => {
                "it runs on remotes, and only `lote submit --remote` can send your folder there"
            }
            NotCopyable::Unsupported(setting) => &format!("the form does not support {setting}"),
            NotCopyable::Differ => {
                "the form would not make the same tasks, because its fields cannot hold the job's \
                 values or variables as they are"
            }
        };
        format!("The console cannot run this job again: {reason}.")
    }
}

/// The runs of a job that its copy is made from.
struct Runs {
    /// It decides whether the whole job is kept and shared.
    first: Arc<JobSpec>,
    /// The last submission, which has the description.
    submitted: Arc<JobSpec>,
    /// The run whose settings the job's page shows.
    current: Arc<JobSpec>,
    /// `None` if the current run has no task that could tell.
    time_limit_ms: Option<Option<u64>>,
    /// The run that has the latest files.
    with_files: Arc<JobSpec>,
    task: Option<TaskKey>,
}

pub fn copy_job(
    request: &PageRequest,
    id: &JobId,
) -> Result<Result<OriginalJob, NotCopyable>, Error> {
    // The code below reads the state directly, without a route's access check.
    request.check(Right::Read, id.as_str())?;

    let engine = &request.console.api.engine;
    let caller = &request.visitor.caller;
    let runs = engine.read(|cluster| {
        let first_run = cluster.job_by_id(caller.account, id)?.first_run();
        Some(Runs::read(cluster, cluster.job(first_run)?))
    });
    let runs = runs.ok_or(Code::JobNotFound)?;
    if !request.may_add() || request.check(Right::Change, runs.first.id.as_str()).is_err() {
        return Ok(Err(NotCopyable::NotOwn));
    }

    let task = match runs.task {
        Some(task) => engine.task_spec(caller.account, task)?,
        None => None,
    };
    let is_own_job = caller.person == runs.submitted.owner();
    Ok(OriginalJob::new(&runs, task.as_ref(), is_own_job))
}

impl Runs {
    fn read(cluster: &Cluster, job: &JobRecord) -> Runs {
        let parts = || retries::parts(cluster, job.key).rev();
        let submitted = parts().next().unwrap_or(job);
        let shown = cluster.current_run(job);
        let current = if shown.key < submitted.key { submitted } else { shown };

        // A retry of a resumed job may have the files of an earlier submission.
        let with_files = if submitted.key == job.key { current } else { submitted };
        let first_task = |run: &JobRecord| Some(cluster.tasks_of(run.key, None).next()?.key);

        let has_time_limit = current.key == shown.key && cluster.task_count(shown.key) > 0;
        Runs {
            first: Arc::clone(&job.spec),
            submitted: Arc::clone(&submitted.spec),
            current: Arc::clone(&current.spec),
            time_limit_ms: has_time_limit.then(|| job_overview::time_limit_ms(cluster, job)),
            with_files: Arc::clone(&with_files.spec),
            task: first_task(with_files).or_else(|| parts().find_map(first_task)),
        }
    }
}

impl OriginalJob {
    fn new(
        runs: &Runs,
        task: Option<&TaskSpec>,
        is_own_job: bool,
    ) -> Result<OriginalJob, NotCopyable> {
        let stored = runs.submitted.description.as_ref().ok_or(NotCopyable::NoDescription)?;
        let kept = KeptDescription::read(stored).map_err(|_| NotCopyable::NoDescription)?;
        check_supported(&kept.job, &runs.submitted)?;
        let task = task.ok_or(NotCopyable::NoTasks)?;
        check_task(task)?;

        let mut description = kept.job.clone();
        let tasks = &mut description.tasks;
        tasks.as_is.clear();
        tasks.variables = users_variables(&runs.with_files, task, &tasks.values);
        if !kept.accepts_variables(&tasks.variables) {
            return Err(NotCopyable::Unsupported("the placeholders in this job's variables"));
        }
        add_sent_files(tasks, runs)?;
        apply_changes(&mut description, runs);
        // One user's choice must not publish another user's job.
        description.settings.share &= is_own_job;

        let mut process = task.process.as_deref().cloned().unwrap_or_default();
        // Like a retry, the copy runs today's script.
        process.batch_script = None;
        if let Some(inherited) = runs.submitted.inherited_variables.as_ref().filter(|_| is_own_job)
        {
            process.inherited_variables.clone_from(&inherited.variables);
        }

        let stored_job = runs.submitted.stored.as_ref();
        let original = OriginalJob {
            id: runs.first.id.clone(),
            description,
            process,
            is_unobserved: stored_job.is_some_and(|stored| stored.observation.is_none()),
            left_out: find_left_out(&kept, runs, task, is_own_job),
        };
        if !job_fields::can_hold(&original.description) {
            return Err(NotCopyable::Differ);
        }
        Ok(original)
    }

    pub fn left_out_note(&self) -> Option<String> {
        let names = self.left_out.join(", ");
        (!names.is_empty()).then(|| format!("The copy leaves out these settings: {names}."))
    }

    /// Under another id, the copy of a stored job could replace none of its results.
    pub fn resumed_id(&self) -> Option<&str> {
        self.description.tasks.is_stored.then(|| self.id.as_str())
    }
}

fn check_supported(job: &JobDescription, spec: &JobSpec) -> Result<(), NotCopyable> {
    let JobDescription { tasks, settings } = job;
    let selection = tasks.selection.as_ref().filter(|_| tasks.is_stored);
    let has_columns = match &tasks.values {
        TaskValues::List(list) => list.rows.iter().any(|row| row.len() != 1),
        TaskValues::One | TaskValues::Numbers(_) | TaskValues::LongList => false,
    };

    let unsupported = NotCopyable::Unsupported;
    let obstacles = [
        (tasks.is_stage, NotCopyable::Stage),
        (settings.remotes.is_some(), NotCopyable::HasRemotes),
        (spec.snapshot.is_some(), unsupported("a snapshot of a folder (--bring, --with, --sync)")),
        (spec.project().is_some(), unsupported("folders from your machine (--with)")),
        (settings.image.is_some(), unsupported("--image")),
        (
            selection.is_some_and(|source| source.selects_folders || source.has_parameters),
            unsupported("--each-folder, or --each with `:::`"),
        ),
        (has_columns, unsupported("several values for each task")),
        (tasks.values == TaskValues::LongList, NotCopyable::LongList),
    ];
    let found = obstacles.into_iter().find(|(applies, _)| *applies);
    found.map_or(Ok(()), |(_, obstacle)| Err(obstacle))
}

/// A browser cannot prove a Unix user's identity, so its tasks cannot use that user's files.
fn check_task(task: &TaskSpec) -> Result<(), NotCopyable> {
    if task.output_to().is_some() {
        return Err(NotCopyable::Unsupported("--stdout, --stderr and --append"));
    }
    if matches!(task.user_identity, UserIdentity::Person(_)) && !task.is_person_optional {
        return Err(NotCopyable::Unsupported("tasks that run as you in your folder (--here)"));
    }
    Ok(())
}

/// The variables of a job, except those that Lote adds to each submission. A task that may run as
/// a person has them itself.
fn users_variables(job: &JobSpec, task: &TaskSpec, values: &TaskValues) -> Vec<EnvironmentSetting> {
    let of_array = values.numbers().map(|numbers| array_variables::of(numbers.ranges()));
    let is_added = |EnvironmentSetting { name, value }: &EnvironmentSetting| {
        [AFTER_VARIABLE, ARRAY_INDEX_VARIABLE, ENTRY_VARIABLE].contains(&name.as_str())
            || (name.as_str(), value.as_str()) == Submission::UNBUFFERED_PYTHON
            || of_array.iter().flatten().any(|added| added.0 == name && added.1 == *value)
    };

    let is_of_job = |name: &str| job.environment.iter().any(|variable| variable.name == name);
    let of_task = task.environment.iter().filter(|variable| !is_of_job(&variable.name));
    job.environment.iter().chain(of_task).filter(|variable| !is_added(variable)).cloned().collect()
}

/// Gives the copy the container of the files that were sent with the job, or with its retry.
fn add_sent_files(tasks: &mut TaskDescription, runs: &Runs) -> Result<(), NotCopyable> {
    let container_of = |job: &JobSpec| {
        let item = job.metadata.iter().find(|item| item.name == FILES_METADATA);
        item.map(|item| item.value.clone())
    };
    let Some(latest) = container_of(&runs.with_files) else { return Ok(()) };

    let submitted = container_of(&runs.submitted);
    match tasks.inputs.iter_mut().find(|input| submitted.as_ref() == Some(&**input)) {
        Some(input) => *input = latest,
        // The form can neither compare them with today's files, nor send those.
        None if tasks.is_stored => {
            return Err(NotCopyable::Unsupported("a stored job with files from your machine"));
        }
        None => tasks.inputs.insert(0, latest),
    }
    Ok(())
}

/// Takes the settings that can change after a submission from the job as it is now.
fn apply_changes(job: &mut JobDescription, runs: &Runs) {
    let settings = &mut job.settings;
    let current = &runs.current;
    settings.name.clone_from(&current.display_name);
    settings.pool = current.pool.to_string();
    settings.request = current.request.as_deref().cloned();
    settings.hosts = current.others.hosts().cloned();
    settings.priority = current.priority;
    settings.max_parallel = u32::try_from(current.max_parallel_tasks).ok();
    settings.no_requeue = current.faults.runs_once;
    settings.keep = runs.first.others.is_kept();
    settings.share = runs.first.others.is_shared();
    if let Some(limit_ms) = runs.time_limit_ms {
        settings.time_limit_s = limit_ms.map(|ms| ms.div_ceil(1_000));
    }

    // A job is often held because it needs the changes that its copy has, so the copy is not.
    let start = runs.submitted.start.as_deref().cloned().unwrap_or_default();
    let after = Vec::from_iter(start.unmet().cloned());
    settings.start = StartConditions {
        not_before: start.not_before,
        after_any: start.after_any && !after.is_empty(),
        after,
        if_never: IfNever::Refuse,
        ..StartConditions::default()
    };
}

fn find_left_out(
    kept: &KeptDescription,
    runs: &Runs,
    task: &TaskSpec,
    is_own_job: bool,
) -> Vec<&'static str> {
    let JobDescription { tasks, settings } = &kept.job;
    let Runs { first, submitted, current, .. } = runs;
    let start = submitted.start.as_deref();
    let unmet_count = start.map_or(0, |start| start.unmet().count());

    let settings = [
        (kept.has_notification, "--notify"),
        (first.others.is_shared() && !is_own_job, "--share"),
        (submitted.inherited_variables.is_some() && !is_own_job, "the submitter's variables"),
        // The earlier stages are checked again.
        (!tasks.as_is.is_empty(), "--as-is"),
        // Only an operator grants this.
        (current.may_idle, "--may-idle"),
        (start.is_some_and(|start| !start.hold.is_empty()), "--hold"),
        (unmet_count < settings.start.after.len(), "the conditions of --after that are met"),
        (!current.constraints.max_wall_clock.is_unlimited(), "--deadline"),
        (task.table_row.is_some(), "the column names of --table"),
        (task.others.members().contains_key(Terminal::MEMBER), "the terminal"),
    ];
    settings.into_iter().filter(|(is_set, _)| *is_set).map(|(_, name)| name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::model::PoolId;

    #[test]
    fn a_job_with_remotes_is_not_copied_into_a_local_job() {
        let spec = JobSpec::new(JobId::new("j").unwrap(), PoolId::new("p").unwrap());
        let mut job = JobDescription::default();
        assert_eq!(check_supported(&job, &spec), Ok(()));

        job.settings.remotes = "uni".parse().ok();
        assert_eq!(check_supported(&job, &spec), Err(NotCopyable::HasRemotes));
    }
}

//! Fills in the job form (`JobFormData`) from the stored specs of a job, so that a user can submit
//! a copy. Not every job can be copied.

use super::copied_settings::{CopiedSettings, CopyContext};
use super::new_job::{JobFormData, TaskValues};
use crate::PageRequest;
use lote_api::job_control::submission::{Notification, Submission};
use lote_coordinator::api::error::{Code, Error};
use lote_coordinator::api::native::job_control::submission::input_and_store;
use lote_coordinator::api::native::job_control::submission::specs::{
    ARRAY_INDEX_VARIABLE, ENTRY_VARIABLE,
};
use lote_coordinator::api::retries;
use lote_coordinator::auth::rights::Right;
use lote_core::state::{Cluster, JobRecord};
use lote_types::model::{
    AFTER_VARIABLE, ElevationLevel, EnvironmentSetting, JobId, TaskConstraints, TaskKey,
    UserIdentity,
};
use lote_types::parse::parallel_placeholders::SweepList;
use lote_types::parse::shell;
use lote_types::spec::stored_job::{InputPath, StoredJob};
use lote_types::spec::{JobSpec, TaskSpec};
use std::sync::Arc;

/// Maximum number of individual tasks in a job that is copied.
const TASKS_MAX: usize = 1_000;

/// Why a job cannot be copied into the job form.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NotCopyable {
    /// The job or its tasks have settings that the job form has no field for.
    HasMore,
    /// The same, for a setting with this name.
    Unsupported(&'static str),
    /// The job's tasks differ in more than their index or their line of an input list.
    Differ,
    TooMany,
    HasRemotes,
}

impl NotCopyable {
    pub fn text(self) -> String {
        let reason = match self {
            NotCopyable::HasMore => {
                "it has input files, dependencies or other settings that the form does not support"
            }
            NotCopyable::Unsupported(setting) => &format!("the form does not support {setting}"),
            NotCopyable::Differ => {
                "the form supports only the placeholder `{}`, and the job's tasks differ in other \
                 ways"
            }
            NotCopyable::TooMany => "it has too many different tasks",
            NotCopyable::HasRemotes => {
                "it runs on remotes, and only `lote submit --remote` can send your folder there"
            }
        };
        format!("The console cannot copy this job: {reason}.")
    }
}

/// What the state holds in memory about the job to copy.
struct OriginalJob {
    spec: Arc<JobSpec>,
    /// The numbers and the command line of the array, if the job consists of one array.
    array: Option<(TaskValues, String)>,
    /// The tasks whose specs are compared.
    tasks: Vec<TaskKey>,
    slots: u16,
    constraints: TaskConstraints,
    context: CopyContext,
}

/// Returns the form values for a copy of job `id`. The copy's id is left empty, because the
/// existing job already uses it; only a stored job keeps its id, and is resumed.
pub fn copy_job(
    request: &PageRequest,
    id: &JobId,
) -> Result<Result<JobFormData, NotCopyable>, Error> {
    // Check the right here: the code below reads the command directly from the state, without a
    // route's access check.
    request.check(Right::Read, id.as_str())?;

    let engine = &request.console.api.engine;
    let account = request.visitor.caller.account;
    let found = engine.read(|cluster| {
        cluster.job_by_id(account, id).map(|job| OriginalJob::read(request, cluster, job))
    });
    let original = match found.ok_or(Code::JobNotFound)? {
        Ok(original) => original,
        Err(reason) => return Ok(Err(reason)),
    };

    let mut tasks = Vec::new();
    for key in &original.tasks {
        tasks.extend(engine.task_spec(account, *key)?);
    }

    // The state sorts task ids as text, so restore the numeric order.
    tasks.sort_by_key(|task| task.id.as_str().parse::<u64>().ok());
    Ok(original.into_new_job(&tasks))
}

impl OriginalJob {
    fn read(
        request: &PageRequest,
        cluster: &Cluster,
        job: &JobRecord,
    ) -> Result<OriginalJob, NotCopyable> {
        // Only the latest submission of a resumed job has its current command.
        let parts = || retries::parts(cluster, job.key).rev().filter(|_| job.spec.stored.is_some());
        let latest = parts().next().unwrap_or(job);
        let has_selection = latest.spec.stored.as_ref().is_some_and(|stored| stored.each.is_some());
        let is_resumed = latest.key != job.key;
        if is_resumed && !has_selection {
            return Err(NotCopyable::Differ);
        }

        let array = only_array(cluster, job);
        if array.is_none() && !has_selection && cluster.task_count(job.key) > TASKS_MAX {
            return Err(NotCopyable::TooMany);
        }

        let has_tasks = |run: &&JobRecord| cluster.task_count(run.key) > 0;
        let sampled = parts().find(has_tasks).unwrap_or(job);
        let first = cluster.tasks_of(sampled.key, None).next().ok_or(NotCopyable::HasMore)?;
        if cluster.task_ties(first).is_some() {
            return Err(NotCopyable::HasMore);
        }

        // Two tasks of an array show which inputs depend on the task's number.
        let sample_size = if array.is_some() || has_selection { 2 } else { TASKS_MAX };
        Ok(OriginalJob {
            spec: Arc::new(JobSpec { id: job.id.clone(), ..JobSpec::clone(&latest.spec) }),
            array,
            tasks: cluster
                .tasks_of(sampled.key, None)
                .take(sample_size)
                .map(|task| task.key)
                .collect(),
            slots: first.slots,
            constraints: first.constraints,
            context: copy_context(request, cluster, latest),
        })
    }

    fn into_new_job(self, tasks: &[TaskSpec]) -> Result<JobFormData, NotCopyable> {
        let job = &self.spec;
        let first = tasks.first().ok_or(NotCopyable::HasMore)?;
        let copied = CopiedSettings::read(job, tasks, self.constraints.retention, &self.context)?;
        if !tasks.iter().all(has_plain_user) {
            return Err(NotCopyable::Unsupported(
                "tasks with their own user (--here) or variables",
            ));
        }
        if tasks.iter().any(|task| task.packages != first.packages) {
            return Err(NotCopyable::Differ);
        }

        let stored = job.stored.as_deref();
        let (task_values, line) = match stored.filter(|stored| stored.each.is_some()) {
            // The form cannot quote values for another shell.
            Some(stored) if has_foreign_shell(&stored.command) => return Err(NotCopyable::HasMore),
            Some(stored) => (TaskValues::One, shell::join(&stored.command)),
            None => self.array.or_else(|| infer_task_values(tasks)).ok_or(NotCopyable::Differ)?,
        };
        let (inputs, stores) = match stored {
            Some(stored) => stored_files(stored, first)?,
            None => {
                let stores = stored_outputs(job, first).ok_or(NotCopyable::HasMore)?;
                (input_containers(tasks)?, stores)
            }
        };
        let is_default = |variable: &EnvironmentSetting| {
            (variable.name.as_str(), variable.value.as_str()) == Submission::UNBUFFERED_PYTHON
        };
        let variables = job
            .environment
            .iter()
            .chain(&first.environment)
            .filter(|variable| !is_per_task(variable) && !is_default(variable))
            .filter(|variable| variable.name != AFTER_VARIABLE);

        Ok(JobFormData {
            // Under another id, the copy of a stored job could replace none of its results.
            id: stored.map(|_| job.id.to_string()).unwrap_or_default(),
            resumes: stored.is_some(),
            each: stored.and_then(|stored| stored.each.clone()),
            pool: job.pool.to_string(),
            words: shell::split(&line).ok_or(NotCopyable::HasMore)?,
            task_values,
            priority: job.priority,
            slots: self.slots,
            retries: self.constraints.max_retry_count,
            limit_s: self.constraints.max_wall_clock.as_limit_ms().map(|ms| ms.div_ceil(1_000)),
            max_parallel: u32::try_from(job.max_parallel_tasks).ok(),
            request: job.request.as_deref().cloned().unwrap_or_default(),
            variables: variables
                .map(|variable| (variable.name.clone(), variable.value.clone()))
                .collect(),
            packages: first.packages.clone(),
            inputs,
            stores,
            copied,
        })
    }
}

fn only_array(cluster: &Cluster, job: &JobRecord) -> Option<(TaskValues, String)> {
    let mut arrays = cluster.arrays_of(job.key);
    let array = arrays.next()?;
    let numbers = array.numbers;
    // Deleted tasks may leave the job with fewer tasks than its array has.
    if arrays.next().is_some() || cluster.task_count(job.key) as u64 > u64::from(numbers.count) {
        return None;
    }

    let step = if numbers.step == 1 { String::new() } else { format!(":{}", numbers.step) };
    let range = format!("{}-{}{step}", numbers.first, numbers.last()?);
    Some((TaskValues::Numbers(range), array.task.spec.command_line.clone()))
}

fn copy_context(request: &PageRequest, cluster: &Cluster, job: &JobRecord) -> CopyContext {
    let notifier_id = JobId::new(&Notification::id(job.id.as_str())).ok();
    let notifier = notifier_id.and_then(|id| cluster.job_by_id(job.account, &id));
    let pool = cluster.pool_by_id(job.account, &job.spec.pool);
    // Only the spec still has the conditions of a job that was cancelled or skipped.
    let start = job.spec.start.as_deref().cloned();

    CopyContext {
        is_own_job: request.visitor.caller.person == job.spec.owner(),
        is_personal_queue: request.console.api.is_personal_queue,
        has_notification: notifier.is_some_and(|notifier| notifier.key > job.key),
        pool_rule: pool.and_then(|pool| pool.spec.rules.if_cut_off),
        start: start.unwrap_or_else(|| cluster.start_conditions(job).into_owned()),
    }
}

fn has_plain_user(task: &TaskSpec) -> bool {
    // A browser cannot prove a Unix user's identity. A task that may run as a person also holds its
    // job's variables.
    let has_default_user = matches!(
        task.user_identity,
        UserIdentity::AutoUser { elevation: ElevationLevel::NonAdmin, .. }
    );
    task.is_person_optional || (has_default_user && task.environment.iter().all(is_per_task))
}

/// Whether the variable gives a task its own number or input line.
fn is_per_task(variable: &EnvironmentSetting) -> bool {
    variable.name == ARRAY_INDEX_VARIABLE || variable.name == ENTRY_VARIABLE
}

fn own_variable(task: &TaskSpec) -> Option<&EnvironmentSetting> {
    // The task's own variable comes last; an earlier one was exported by the submitter.
    task.environment.iter().rfind(|variable| is_per_task(variable))
}

fn has_foreign_shell(command: &[String]) -> bool {
    matches!(command, [shell, option, ..] if shell != "/bin/sh" && option == "-c")
}

/// The patterns of the results, and their folder.
type ResultFields = (Vec<String>, String);

/// Returns the inputs and the results of a stored job, as they were typed.
fn stored_files(
    stored: &StoredJob,
    task: &TaskSpec,
) -> Result<(Vec<String>, ResultFields), NotCopyable> {
    let StoredJob {
        each,
        is_each_folder,
        has_parameters,
        inputs,
        patterns,
        results,
        project,
        // Each submission computes these from the form.
        id: _,
        command: _,
        digest: _,
        values: _,
        dropped: _,
        is_narrowed: _,
    } = stored;
    if project.is_some() {
        return Err(NotCopyable::Unsupported("folders from your machine (--with)"));
    }
    if *is_each_folder || *has_parameters {
        return Err(NotCopyable::Unsupported("--each-folder, or --each with `:::`"));
    }

    let typed_count = inputs.len() + usize::from(each.is_some());
    // Any further input holds local files, which the form cannot compare or send again.
    if task.resource_files.len() != typed_count {
        return Err(NotCopyable::HasMore);
    }

    let inputs = inputs.iter().map(|input| InputPath::as_typed(input)).collect();
    let folder = results.as_ref().map(ToString::to_string).unwrap_or_default();
    Ok((inputs, (patterns.clone(), folder)))
}

/// Returns the patterns of the files that the task stores, and their one container.
fn stored_outputs(job: &JobSpec, task: &TaskSpec) -> Option<(Vec<String>, String)> {
    let container_of =
        |file| input_and_store::store_container(file, job.id.as_str(), task.id.as_str());
    let container = task.output_files.first().map_or(Some(""), container_of)?;
    if task.output_files.iter().any(|file| container_of(file) != Some(container)) {
        return None;
    }

    let patterns = task.output_files.iter().map(|file| file.pattern.clone());
    Some((patterns.collect(), container.to_owned()))
}

/// Returns the containers from which the tasks get files; `{}` stands for each task's own value.
fn input_containers(tasks: &[TaskSpec]) -> Result<Vec<String>, NotCopyable> {
    let Some(first) = tasks.first() else { return Ok(Vec::new()) };
    let last = tasks.last().unwrap_or(first);
    let inputs_of = |task: &TaskSpec| {
        let inputs: Option<Vec<String>> =
            task.resource_files.iter().map(input_and_store::input_location).collect();
        inputs.ok_or(NotCopyable::HasMore)
    };
    let own_suffix = |task: &TaskSpec| own_variable(task).map(|own| format!("/{}", own.value));

    let mut inputs = inputs_of(first)?;
    for input in &mut inputs {
        if let Some(container) = own_suffix(first).and_then(|suffix| input.strip_suffix(&suffix)) {
            *input = format!("{container}/{{}}");
        }
    }

    let suffix = own_suffix(last).unwrap_or_default();
    if inputs.iter().map(|input| input.replace("/{}", &suffix)).ne(inputs_of(last)?) {
        return Err(NotCopyable::Differ);
    }

    Ok(inputs)
}

/// Returns each task's index or input line, and the command line template that the tasks share.
fn infer_task_values(tasks: &[TaskSpec]) -> Option<(TaskValues, String)> {
    let first = tasks.first()?;
    let Some(kind) = own_variable(first).map(|own| &own.name) else {
        return (tasks.len() == 1).then(|| (TaskValues::One, first.command_line.clone()));
    };

    let mut lines = Vec::new();
    for task in tasks {
        let own = own_variable(task).filter(|own| own.name == *kind)?;
        lines.push((own.value.clone(), task.command_line.clone()));
    }

    let command_template = infer_template(&lines, kind == ARRAY_INDEX_VARIABLE)?;
    let values = lines.into_iter().map(|(value, _)| value);
    let task_values = if kind == ARRAY_INDEX_VARIABLE {
        TaskValues::Numbers(format_ranges(values))
    } else {
        TaskValues::Lines(values.collect())
    };
    Some((task_values, command_template))
}

/// Finds a command line template that yields each task's command line when `{}` is replaced by the
/// task's value. If `is_plain` is set, `{}` is the only placeholder.
fn infer_template(tasks: &[(String, String)], is_plain: bool) -> Option<String> {
    let split = |(_, line): &(String, String)| shell::split(line);
    let commands = tasks.iter().map(split).collect::<Option<Vec<Vec<String>>>>()?;

    // Derive the template from the task with the longest value, which is the least likely to match
    // unrelated text.
    let longest = (0..tasks.len()).max_by_key(|index| tasks[*index].0.len())?;
    let differs = |index: usize| {
        commands.len() == 1
            || commands.iter().any(|words| words.get(index) != commands[0].get(index))
    };
    let words = commands[longest].iter().enumerate();
    let command: Vec<String> = words
        .map(
            |(index, word)| {
                if differs(index) { word.replace(&tasks[longest].0, "{}") } else { word.clone() }
            },
        )
        .collect();

    let entries = tasks.iter().map(|(value, _)| vec![value.clone()]).collect();
    let list = SweepList { command, entries, is_plain };
    let is_same = commands.len() == list.count()
        && list.entries().zip(&commands).all(|(entry, words)| entry.command == *words);
    is_same.then(|| shell::join(&list.command))
}

/// Formats ascending numbers as the ranges that a user would type: `1-12`, `3,7-9`.
fn format_ranges(numbers: impl Iterator<Item = String>) -> String {
    let mut ranges: Vec<(String, String)> = Vec::new();
    for number in numbers {
        let follows =
            |last: &str| last.parse::<u64>().ok().map(|last| last + 1) == number.parse().ok();
        match ranges.last_mut() {
            Some((_, last)) if follows(last) => *last = number,
            _ => ranges.push((number.clone(), number)),
        }
    }

    let texts = ranges
        .into_iter()
        .map(|(first, last)| if first == last { first } else { format!("{first}-{last}") });
    texts.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_coordinator::api::native::job_control::submission::specs::SubmissionSpecs;
    use lote_coordinator::auth::rights::Principal;
    use lote_types::spec::process::ProcessSettings;

    fn form(line: &str, many: TaskValues) -> JobFormData {
        JobFormData {
            pool: "p".to_owned(),
            words: shell::split(line).unwrap(),
            task_values: many,
            slots: 1,
            ..JobFormData::default()
        }
    }

    /// Builds the form's specs, changes the last task, and reads them back.
    fn copied(form: &JobFormData, change: fn(&mut TaskSpec)) -> Result<JobFormData, NotCopyable> {
        copy_of(&form.submission("j", None).unwrap(), change)
    }

    fn copy_of(
        submission: &Submission,
        change: fn(&mut TaskSpec),
    ) -> Result<JobFormData, NotCopyable> {
        let specs = SubmissionSpecs::new(submission, &Principal::Operator, None).unwrap();
        let mut tasks: Vec<_> = specs.singles().map(|task| task.spec).collect();
        change(tasks.last_mut().unwrap());

        let task = specs.task;
        let constraints = TaskConstraints {
            max_wall_clock: task.max_wall_clock,
            retention: task.retention,
            max_retry_count: task.max_retry_count.unwrap(),
        };
        let original = OriginalJob {
            spec: Arc::new(specs.job),
            array: None,
            tasks: Vec::new(),
            slots: task.slots,
            constraints,
            context: CopyContext::default(),
        };
        original.into_new_job(&tasks)
    }

    #[test]
    fn a_copy_has_the_values_of_the_form_that_made_the_job() {
        let process =
            ProcessSettings { folder: Some("/data".to_owned()), ..ProcessSettings::default() };
        let numbered = JobFormData {
            priority: 7,
            retries: 2,
            limit_s: Some(90),
            variables: vec![("TEAM".to_owned(), "a b".to_owned())],
            copied: Some(CopiedSettings {
                job: JobId::new("j").unwrap(),
                kept: Submission { process, ..Submission::default() },
                left_out: Default::default(),
            }),
            ..form("x 1 {}", TaskValues::Numbers("3-4,10-11".to_owned()))
        };
        let options =
            "--priority 7 --retries 2 --time-limit 1m30s --cwd /data --env 'TEAM=a b' -- x 1 {}";
        assert!(numbered.command().ends_with(options), "{}", numbered.command());

        let listed = JobFormData {
            packages: vec![
                lote_api::file_storage::applications::parse_reference("tool:1.0").unwrap(),
            ],
            inputs: vec!["tools".to_owned(), "scenes/{}".to_owned()],
            ..form("x {} -o {}.png", TaskValues::Lines(vec!["a b".to_owned(), "c".to_owned()]))
        };
        for form in [numbered, listed, form("x", TaskValues::One)] {
            assert_eq!(copied(&form, |_| {}), Ok(form));
        }
    }

    #[test]
    fn a_copy_keeps_the_words_after_a_hash_sign() {
        let add_options = |task: &mut TaskSpec| task.command_line += " --color #ff0000 --frames 10";
        let copy = copied(&form("echo", TaskValues::One), add_options).unwrap();

        assert_eq!(copy.words, ["echo", "--color", "#ff0000", "--frames", "10"]);
    }

    #[test]
    fn the_copy_of_another_users_job_is_not_shared() {
        let private = form("x", TaskValues::One).submission("j", None).unwrap();
        let copy = copy_of(&Submission { share: true, ..private }, |_| {}).unwrap();

        assert!(!copy.submission("k", None).unwrap().share);
        assert_eq!(Vec::from_iter(copy.copied.unwrap().left_out), ["--share"]);
    }

    #[test]
    fn a_job_with_remotes_is_not_copied_into_a_local_job() {
        let local = form("x", TaskValues::One).submission("j", None).unwrap();
        let submission = Submission { remotes: "uni".parse().ok(), ..local };

        assert_eq!(copy_of(&submission, |_| {}), Err(NotCopyable::HasRemotes));
    }

    #[test]
    fn tasks_that_the_form_cannot_describe_are_not_copied() {
        let form = JobFormData {
            inputs: vec!["c".to_owned()],
            ..form("x {}", TaskValues::Numbers("1-2".to_owned()))
        };
        assert_eq!(
            copied(&form, |task| task.command_line = "y".to_owned()),
            Err(NotCopyable::Differ)
        );
        assert_eq!(copied(&form, |task| task.environment.clear()), Err(NotCopyable::Differ));
        assert_eq!(copied(&form, |task| task.resource_files.clear()), Err(NotCopyable::Differ));
        assert_eq!(
            copied(&form, |task| task.resource_files[0].file_mode = 0),
            Err(NotCopyable::HasMore)
        );
    }
}

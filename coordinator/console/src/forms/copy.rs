//! Fills in the job form (`JobFormData`) from the stored specs of a job, so that a user can submit
//! a copy. The form gets the job's templates and inputs. A job can be copied only if the form,
//! unchanged, would make the same tasks again.

use super::copied_settings::{CopiedSettings, CopyContext};
use super::job::read_back;
use super::new_job::{JobFormData, TaskValues};
use crate::PageRequest;
use lote_api::job_control::submission::{Notification, ResultUpload, Submission};
use lote_api::stored_jobs::array_variables;
use lote_coordinator::api::error::{Code, Error};
use lote_coordinator::api::native::job_control::submission::input_and_store;
use lote_coordinator::api::native::job_control::submission::specs::{
    ARRAY_INDEX_VARIABLE, ENTRY_VARIABLE, SubmissionSpecs,
};
use lote_coordinator::api::retries;
use lote_coordinator::auth::rights::{Principal, Right};
use lote_core::state::{Cluster, JobRecord};
use lote_types::model::{
    AFTER_VARIABLE, ElevationLevel, EnvironmentSetting, JobId, TaskConstraints, TaskKey,
    UserIdentity,
};
use lote_types::parse::array_ranges::TaskNumbers;
use lote_types::parse::shell;
use lote_types::spec::stored_job::{InputPath, StoredJob};
use lote_types::spec::{JobSpec, TaskSpec};
use std::collections::BTreeMap;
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
    /// The form would make other tasks than the job has.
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
                "the form would not make the same tasks, because it has only one command, and one \
                 number or line for each task"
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
    /// The numbers and the template of the array, if the job consists of one array.
    array: Option<(TaskValues, TaskSpec)>,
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

        // All tasks of an array or a selection come from one template.
        let sample_size = if array.is_some() || has_selection { 1 } else { TASKS_MAX };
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
        if !tasks.iter().all(|task| has_plain_user(job, task)) {
            return Err(NotCopyable::Unsupported(
                "tasks with their own user (--here) or variables",
            ));
        }
        if tasks.iter().any(|task| task.packages != first.packages) {
            return Err(NotCopyable::Differ);
        }

        let stored = job.stored.as_deref();
        let (task_values, template) = match &self.array {
            Some((numbers, template)) => (numbers.clone(), template),
            None if stored.is_some_and(|stored| stored.each.is_some()) => (TaskValues::One, first),
            None => (task_values(tasks), first),
        };
        let words = match stored.filter(|stored| stored.each.is_some()) {
            // The form cannot quote values for another shell.
            Some(stored) if has_foreign_shell(&stored.command) => {
                return Err(NotCopyable::Unsupported(
                    "--each with a line for bash or another shell than /bin/sh, as in `lote make`",
                ));
            }
            Some(stored) => stored.command.clone(),
            None => command_template(template).ok_or(NotCopyable::HasMore)?,
        };
        let (inputs, stores) = match stored {
            Some(stored) => stored_files(stored, first)?,
            None => plain_files(job, first, template).ok_or(NotCopyable::HasMore)?,
        };
        let of_array = variables_of_array(&task_values);
        let variables = job
            .environment
            .iter()
            .chain(first.environment.iter().filter(|variable| !has_variable(job, variable)))
            .filter(|variable| !is_per_task(variable) && !is_added(job, variable))
            .filter(|variable| {
                !of_array
                    .iter()
                    .any(|(name, value)| *name == variable.name && *value == variable.value)
            });

        let form = JobFormData {
            // Under another id, the copy of a stored job could replace none of its results.
            id: stored.map(|_| job.id.to_string()).unwrap_or_default(),
            resumes: stored.is_some(),
            each: stored.and_then(|stored| stored.each.clone()),
            pool: job.pool.to_string(),
            words,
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
        };

        let copy = read_back(&form).filter(|copy| has_same_templates(copy, &form));
        let has_one_template = self.array.is_some() || form.each.is_some();
        if copy.is_some_and(|copy| has_one_template || makes_tasks(&copy, job, tasks)) {
            Ok(form)
        } else {
            Err(NotCopyable::Differ)
        }
    }
}

/// The variables that Lote computes from these numbers, which the form must not fix for the copy.
fn variables_of_array(task_values: &TaskValues) -> Vec<(&'static str, String)> {
    let TaskValues::Numbers(text) = task_values else { return Vec::new() };
    let numbers = text.parse::<TaskNumbers>().into_iter();
    numbers.flat_map(|numbers| array_variables::of(numbers.ranges())).collect()
}

fn only_array(cluster: &Cluster, job: &JobRecord) -> Option<(TaskValues, TaskSpec)> {
    let mut arrays = cluster.arrays_of(job.key);
    let array = arrays.next()?;
    let numbers = array.numbers;
    // Deleted tasks may leave the job with fewer tasks than its array has.
    if arrays.next().is_some() || cluster.task_count(job.key) as u64 > u64::from(numbers.count) {
        return None;
    }

    let step = if numbers.step == 1 { String::new() } else { format!(":{}", numbers.step) };
    let range = format!("{}-{}{step}", numbers.first, numbers.last()?);
    Some((TaskValues::Numbers(range), array.task.spec.clone()))
}

fn copy_context(request: &PageRequest, cluster: &Cluster, job: &JobRecord) -> CopyContext {
    let notifier_id = JobId::new(&Notification::id(job.id.as_str())).ok();
    let notifier = notifier_id.and_then(|id| cluster.job_by_id(job.account, &id));
    let pool = cluster.pool_by_id(job.account, &job.spec.pool);
    // Only the spec still has the conditions of a job that was cancelled or skipped.
    let start = job.spec.start.as_deref().cloned();

    CopyContext {
        is_own_job: request.visitor.caller.person == job.spec.owner(),
        has_notification: notifier.is_some_and(|notifier| notifier.key > job.key),
        pool_rule: pool.and_then(|pool| pool.spec.rules.if_cut_off),
        start: start.unwrap_or_else(|| cluster.start_conditions(job).into_owned()),
    }
}

fn has_plain_user(job: &JobSpec, task: &TaskSpec) -> bool {
    // A browser cannot prove a Unix user's identity. A task that may run as a person also holds its
    // job's variables.
    let has_default_user = matches!(
        task.user_identity,
        UserIdentity::AutoUser { elevation: ElevationLevel::NonAdmin, .. }
    );
    let is_known = |variable| is_per_task(variable) || has_variable(job, variable);
    task.is_person_optional || (has_default_user && task.environment.iter().all(is_known))
}

fn has_variable(job: &JobSpec, variable: &EnvironmentSetting) -> bool {
    job.environment.iter().any(|setting| setting.name == variable.name)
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
        has_pipefail: _,
        checks_at_launch: _,
        observation: _,
        // A copy is checked again.
        as_is: _,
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

/// Returns the inputs and the results of any other job, with their placeholders.
fn plain_files(
    job: &JobSpec,
    task: &TaskSpec,
    template: &TaskSpec,
) -> Option<(Vec<String>, ResultFields)> {
    let container_of =
        |file| input_and_store::store_container(file, job.id.as_str(), task.id.as_str());
    let container = task.output_files.first().map_or(Some(""), container_of)?;
    if task.output_files.iter().any(|file| container_of(file) != Some(container)) {
        return None;
    }

    if let Some(files) = &template.file_templates {
        return Some((files.inputs.clone(), (files.patterns.clone(), container.to_owned())));
    }
    let inputs = template.resource_files.iter().map(input_and_store::input_location);
    let patterns = template.output_files.iter().map(|file| file.pattern.clone());
    Some((inputs.collect::<Option<_>>()?, (patterns.collect(), container.to_owned())))
}

/// The words of the command, with their placeholders.
fn command_template(task: &TaskSpec) -> Option<Vec<String>> {
    let mut words = shell::split(task.command_template.as_ref().unwrap_or(&task.command_line))?;
    // The form appends this `{}` itself.
    if matches!(&words[..], [_, _, line, last] if line.contains(ENTRY_VARIABLE) && last == "{}") {
        words.pop();
    }
    Some(words)
}

/// The number or the line of each task.
fn task_values(tasks: &[TaskSpec]) -> TaskValues {
    let values = tasks.iter().filter_map(own_variable).map(|own| own.value.clone());
    match tasks.first().and_then(own_variable) {
        None => TaskValues::One,
        Some(own) if own.name == ARRAY_INDEX_VARIABLE => TaskValues::Numbers(format_ranges(values)),
        Some(_) => TaskValues::Lines(values.collect()),
    }
}

/// The form's fields cannot hold every text, such as a variable with a line end.
fn has_same_templates(copy: &JobFormData, form: &JobFormData) -> bool {
    copy.typed_command() == form.typed_command()
        && copy.each == form.each
        && copy.inputs == form.inputs
        && copy.stores == form.stores
        && copy.variables == form.variables
}

/// Whether the form makes exactly these tasks of this job.
fn makes_tasks(form: &JobFormData, job: &JobSpec, tasks: &[TaskSpec]) -> bool {
    // The address is not compared.
    let store = ResultUpload { url: "none".to_owned(), patterns: form.stores.0.clone() };
    let Ok(submission) = form.submission("copy", Some(store)) else { return false };
    let Ok(specs) = SubmissionSpecs::new(&submission, &Principal::Operator, None) else {
        return false;
    };

    let made: Vec<TaskSpec> = specs.single_tasks(true).map(|task| task.spec).collect();
    let patterns =
        |task: &TaskSpec| Vec::from_iter(task.output_files.iter().map(|file| file.pattern.clone()));
    let is_same = |(new, old): (&TaskSpec, &TaskSpec)| {
        shell::split(&new.command_line) == shell::split(&old.command_line)
            && new.resource_files == old.resource_files
            && patterns(new) == patterns(old)
            && variables_of(&specs.job, new) == variables_of(job, old)
    };
    made.len() == tasks.len() && made.iter().zip(tasks).all(is_same)
}

/// The variables that a task has from its user.
fn variables_of<'a>(job: &'a JobSpec, task: &'a TaskSpec) -> BTreeMap<&'a str, &'a str> {
    // Earlier releases gave an array only some of Slurm's variables.
    let is_from_user = |variable: &&EnvironmentSetting| {
        !is_added(job, variable) && !array_variables::is_added(&variable.name, &variable.value)
    };
    let all = job.environment.iter().chain(&task.environment).filter(is_from_user);
    let given = all.filter(|variable| !is_per_task(variable)).chain(own_variable(task));
    given.map(|variable| (variable.name.as_str(), variable.value.as_str())).collect()
}

/// Whether Lote adds this variable to a job by itself.
fn is_added(job: &JobSpec, variable: &EnvironmentSetting) -> bool {
    variable.name == AFTER_VARIABLE
        || (job.stored.is_some() && array_variables::is_added(&variable.name, &variable.value))
        || (variable.name.as_str(), variable.value.as_str()) == Submission::UNBUFFERED_PYTHON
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
            variables: vec![("TEAM".to_owned(), "a b ".to_owned())],
            copied: Some(CopiedSettings {
                kept: Submission { process, ..Submission::default() },
                ..CopiedSettings::empty(JobId::new("j").unwrap())
            }),
            ..form("x 1 {}", TaskValues::Numbers("3-4,10-11".to_owned()))
        };
        let options =
            "--priority 7 --retries 2 --time-limit 1m30s --cwd /data --env 'TEAM=a b ' -- x 1 {}";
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
    fn a_copy_has_the_templates_as_they_were_typed() {
        let lines =
            |lines: &[&str]| TaskValues::Lines(lines.iter().map(|&line| line.into()).collect());
        let mut quoted = JobFormData {
            inputs: vec!["in/{/.}.txt".to_owned()],
            variables: vec![("SEED".to_owned(), "{#}".to_owned())],
            ..form("/bin/sh -c 'x {} > {.}.out'", lines(&["a b.c", "d"]))
        };
        quoted.prepare_templates(true).unwrap();
        assert_eq!(quoted.typed_command(), "x {} > {.}.out");

        for form in [
            quoted,
            form("train --epochs 10 {} {{3}}", TaskValues::Numbers("1".to_owned())),
            form("/bin/sh -c 'echo $LOTE_ENTRY > out'", lines(&["a"])),
        ] {
            assert_eq!(copied(&form, |_| {}), Ok(form));
        }

        let with_line_end = form("x {}", lines(&["a\nb"]));
        assert_eq!(copied(&with_line_end, |_| {}), Err(NotCopyable::Differ));
    }

    #[test]
    fn a_copy_with_other_numbers_gets_their_count() {
        let variable = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        let chosen_max = variable("SLURM_ARRAY_TASK_MAX", "9");
        let original = JobFormData {
            variables: vec![variable("SLURM_ARRAY_TASK_COUNT", "3"), chosen_max.clone()],
            ..form("x", TaskValues::Numbers("1-3".to_owned()))
        };

        let mut copy = copied(&original, |_| {}).unwrap();
        copy.task_values = TaskValues::Numbers("1-5".to_owned());

        let settings = copy.submission("k", None).unwrap().environment.into_iter();
        let bounds = settings.filter(|setting| array_variables::BOUNDS.contains(&&*setting.name));
        let variables = Vec::from_iter(bounds.map(|setting| (setting.name, setting.value)));
        let count = variable("SLURM_ARRAY_TASK_COUNT", "5");
        assert_eq!(variables, [chosen_max, count, variable("SLURM_ARRAY_TASK_MIN", "1")]);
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
            Err(NotCopyable::Differ)
        );
    }
}

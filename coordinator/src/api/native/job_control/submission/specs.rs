//! Turns a [`Submission`] into the specs of its job and its tasks. Pure.

use super::{input_and_store, template};
use crate::api::batch::access;
use crate::api::batch::requests::checks;
use crate::api::error::Error;
use crate::auth::rights::Principal;
use lote_api::job_control::submission::{
    Notification, SINGLE_TASKS_MAX, Submission, SubmissionTasks,
};
use lote_core::state::Cluster;
use lote_core::state::command::{FirstTasks, JobWithTasks, SteppedRange, TaskAdd, TaskArray};
use lote_types::model::{
    AccountId, AllTasksAction, EnvironmentSetting, FaultRules, IfCutOff, JobEnd, JobId,
    MetadataItem, NOTIFY_METADATA, Person, PoolRules, ResourceSource, TaskId,
};
use lote_types::parse::array_ranges::NumberRange;
use lote_types::parse::file_templates::FileTemplates;
use lote_types::parse::parallel_placeholders::{SweepEntry, fill_number, fill_plain};
use lote_types::parse::shell;
use lote_types::spec::folder_snapshot::{AwaitedResults, Snapshot};
use lote_types::spec::process::ProcessSettings;
use lote_types::spec::slurm::SlurmJobOptions;
use lote_types::spec::slurm::mail::MailEvent;
use lote_types::spec::{JobSpec, TaskSpec};
use lote_types::stored_formats::process_settings_as_shell::to_shell_line;

/// The environment variable that gives a task its array index.
pub const ARRAY_INDEX_VARIABLE: &str = "LOTE_ARRAY_INDEX";
/// The environment variable that gives a task its input line.
pub const ENTRY_VARIABLE: &str = "LOTE_ENTRY";
/// Maximum length of a task's name, in characters.
const NAME_CHARS_MAX: usize = 1_000;
/// Maximum length of a task's id.
const ID_WIDTH_MAX: usize = 64;
/// Number of retries of a notification, because the receiving service may be briefly unavailable.
const NOTIFICATION_RETRIES: i32 = 5;

/// The specs of one submission.
#[derive(Debug, Clone)]
pub struct SubmissionSpecs<'a> {
    pub submission: &'a Submission,
    pub job: JobSpec,
    /// The template of all tasks.
    pub task: TaskAdd,
    pub notification: Option<JobWithTasks>,
    /// Adapts a task's spec to the way in which it is started.
    pub convert: fn(&mut TaskSpec),
}

impl<'a> SubmissionSpecs<'a> {
    /// Builds the specs. `person` is the user whose identity a worker has confirmed.
    pub fn new(
        submission: &'a Submission,
        principal: &Principal,
        person: Option<&Person>,
    ) -> Result<SubmissionSpecs<'a>, Error> {
        check_tasks(submission)?;
        let (job, task) = owned_job(submission, principal, person)?;
        let notification = match &submission.notification {
            Some(requested) => {
                Some(notification_job(submission, requested, &job.id, principal, person)?)
            }
            None => None,
        };

        Ok(SubmissionSpecs {
            submission,
            job,
            task,
            notification,
            convert: spec_converter(submission),
        })
    }

    /// Sets the job's folder snapshot. The `--notify` command runs in the same snapshot, with the
    /// job's results.
    pub(crate) fn set_snapshot(&mut self, snapshot: Snapshot) -> Result<(), Error> {
        if self.submission.process.folder.as_ref() != Some(&snapshot.folder.path)
            || self.submission.is_person_optional
        {
            return Err(Error::property(
                "snapshot",
                &snapshot.folder.path,
                "A job with a folder snapshot must set `process.folder` to the path of the \
                 snapshot's folder, and must not set `isPersonOptional`.",
            ));
        }

        if let Some(notification) = &mut self.notification {
            let needs_results =
                self.submission.notification.as_ref().is_some_and(|requested| !requested.is_mail);
            let after = needs_results
                .then(|| AwaitedResults { job: self.job.id.clone(), is_each: false })
                .into_iter()
                .collect();
            notification.spec.snapshot =
                Some(Box::new(Snapshot { after, sync: Vec::new(), ..snapshot.clone() }));
        }

        self.job.snapshot = Some(Box::new(snapshot));
        Ok(())
    }

    /// Makes workers unpack the folder tree that was sent with the job's files.
    pub(crate) fn set_tree(&mut self) -> Result<(), Error> {
        if self.submission.image.is_some() {
            return Err(Error::property(
                "sent",
                "",
                "The folder was uploaded as a single archive, which tasks in containers cannot \
                 use. Upload the files individually, or submit the job without a container image.",
            ));
        }

        self.task.spec.process.get_or_insert_default().has_tree = true;
        Ok(())
    }

    /// Sets how the job reacts when a machine fails. `pool` has the default for tasks whose worker
    /// loses its lease.
    pub fn set_fault_rules(&mut self, pool: &PoolRules) {
        let own_choice = self.submission.if_cut_off;
        let outlives_lease = outlives_lease(&self.job, own_choice.or(pool.if_cut_off));
        let is_harmless = self.job.snapshot.is_some() || !self.submission.process.has_user_paths();
        let is_accepted = own_choice.is_some() || pool.may_overlap;

        self.job.faults = FaultRules {
            outlives_lease,
            may_overlap: outlives_lease && (is_harmless || is_accepted),
            runs_once: self.submission.no_requeue,
            tries_other_hosts: true,
        };
    }

    /// Whether `id` is the notification job of this submission's job.
    pub(super) fn is_notification(
        &self,
        cluster: &Cluster,
        account: AccountId,
        id: &JobId,
    ) -> bool {
        let expected = self.notification.as_ref().map(|job| &job.spec);
        let found = cluster.job_by_id(account, id).map(|job| &job.spec);
        expected.zip(found).is_some_and(|(expected, found)| {
            expected.metadata == found.metadata && expected.others == found.others
        })
    }

    fn ranges(&self) -> impl Iterator<Item = NumberRange> + use<'a> {
        let ranges: &[NumberRange] = match &self.submission.tasks {
            SubmissionTasks::Numbers { ranges, .. } => ranges,
            SubmissionTasks::One | SubmissionTasks::List { .. } => &[],
        };
        ranges.iter().copied()
    }

    /// The task ranges that are stored as arrays, with one spec each.
    pub fn arrays(&self) -> impl Iterator<Item = TaskArray> {
        self.ranges().filter(|range| self.submission.is_array(*range)).map(|range| {
            let to_u32 = |number: u64| u32::try_from(number).unwrap_or(u32::MAX);
            let numbers = SteppedRange {
                first: to_u32(range.first),
                step: to_u32(range.step),
                count: to_u32(range.count()),
            };

            let mut task = self.task.clone();
            if self.is_first_number(range.first) {
                task.spec.command_template = self.command_template();
            }
            (self.convert)(&mut task.spec);
            TaskArray { numbers, task }
        })
    }

    /// The tasks that are not part of a task array.
    pub fn singles(&self) -> Box<dyn Iterator<Item = TaskAdd> + '_> {
        self.single_tasks(false)
    }

    /// As `singles`; `with_arrays` also expands the arrays into single tasks.
    pub fn single_tasks(&self, with_arrays: bool) -> Box<dyn Iterator<Item = TaskAdd> + '_> {
        let command = &self.submission.command;
        match &self.submission.tasks {
            SubmissionTasks::One => {
                Box::new(std::iter::once(self.build_task("1", command, None, None)))
            }
            SubmissionTasks::List { first, entries } => {
                Box::new(entries.iter().enumerate().map(move |(index, entry)| {
                    let resumed_id =
                        self.submission.resumes.as_ref().and_then(|resume| resume.ids.get(index));
                    let number = resumed_id.copied().unwrap_or(first + index as u64);
                    let mut task = self.build_task(
                        &number.to_string(),
                        &entry.command,
                        Some((ENTRY_VARIABLE, &entry.name)),
                        Some(entry),
                    );
                    task.spec.display_name =
                        Some(entry.name.chars().take(NAME_CHARS_MAX).collect());
                    task.spec.table_row.clone_from(&entry.table_row);
                    if number == 1 {
                        self.add_templates(&mut task.spec);
                    }
                    task
                }))
            }
            SubmissionTasks::Numbers { width, .. } => {
                let ranges = self
                    .ranges()
                    .filter(move |range| with_arrays || !self.submission.is_array(*range));
                Box::new(ranges.flat_map(NumberRange::numbers).map(move |number| {
                    let id = format!("{number:0width$}");
                    // Leave a Slurm script's arguments unchanged: the script reads its task number
                    // from a variable.
                    let arguments = if self.task.spec.is_of_slurm() {
                        command.clone()
                    } else {
                        command.iter().map(|word| fill_number(word, &id)).collect()
                    };
                    let mut task =
                        self.build_task(&id, &arguments, Some((ARRAY_INDEX_VARIABLE, &id)), None);
                    if self.is_first_number(number) {
                        self.add_templates(&mut task.spec);
                    }
                    task
                }))
            }
        }
    }

    fn is_first_number(&self, number: u64) -> bool {
        self.ranges().next().is_some_and(|range| range.first == number)
    }

    /// Lets the first of a sweep's single tasks keep what the tasks were made from.
    fn add_templates(&self, spec: &mut TaskSpec) {
        spec.command_template = self.command_template();

        let Submission { inputs, store, stored, .. } = self.submission;
        let patterns = store.as_ref().map(|store| store.patterns.clone()).unwrap_or_default();
        let has_braces = inputs.iter().chain(&patterns).any(|path| path.contains('{'));
        if stored.is_none() && has_braces {
            spec.file_templates =
                Some(Box::new(FileTemplates { inputs: inputs.clone(), patterns }));
        }
    }

    /// The command of a sweep with its placeholders, if that differs from the tasks' commands.
    fn command_template(&self) -> Option<String> {
        let command = &self.submission.command;
        if command.is_empty() || self.task.spec.is_of_slurm() {
            return None;
        }

        let template = shell::join(command);
        match &self.submission.tasks {
            SubmissionTasks::One => None,
            SubmissionTasks::Numbers { .. } => template.contains("{}").then_some(template),
            SubmissionTasks::List { entries, .. } => {
                match entries.first()?.command.strip_prefix(command.as_slice()) {
                    None => Some(template),
                    Some([]) => None,
                    // Without a placeholder, the inputs follow the command.
                    Some(_) => Some(format!("{template} {{}}")),
                }
            }
        }
    }

    /// Builds one task. `variable` holds the task's own number or input line.
    fn build_task(
        &self,
        id: &str,
        command: &[String],
        variable: Option<(&str, &str)>,
        entry: Option<&SweepEntry>,
    ) -> TaskAdd {
        let mut task = self.task.clone();
        let spec = &mut task.spec;

        // `check_tasks` has made sure that the id is a number of at most 64 digits.
        spec.id = TaskId::new(id).unwrap_or_else(|_| spec.id.clone());
        spec.command_line = shell::join(command);
        if let Some(output) = entry.and_then(|entry| entry.output.as_deref()) {
            spec.process.get_or_insert_default().output = Some(output.clone());
        }
        spec.fill_outputs();

        for own in entry.iter().flat_map(|entry| &entry.variables) {
            spec.environment.retain(|setting| setting.name != own.name);
            spec.environment.push(own.clone());
        }
        if let Some((name, value)) = variable {
            spec.environment
                .push(EnvironmentSetting { name: name.to_owned(), value: value.to_owned() });
            for file in &mut spec.resource_files {
                if let ResourceSource::AutoStorage { prefix, .. } = &mut file.source {
                    *prefix = fill_plain(prefix, value);
                }
            }
        }

        if let Some(files) = entry.and_then(|entry| entry.files.as_deref()) {
            input_and_store::use_entry_files(spec, files, self.submission.sent.as_ref());
            spec.value = self.submission.stored.is_some().then_some(files.value);
        } else if matches!(self.submission.tasks, SubmissionTasks::Numbers { .. }) {
            spec.fill_patterns();
        }

        (self.convert)(spec);
        task
    }
}

/// Whether a new job's tasks keep running when their worker is cut off. `chosen` is the job's
/// option, or else its pool's rule.
fn outlives_lease(job: &JobSpec, chosen: Option<IfCutOff>) -> bool {
    let is_personal = job.slurm.is_some() || job.owner().is_some();
    chosen.map_or(is_personal, |chosen| chosen == IfCutOff::Run)
}

fn check_tasks(submission: &Submission) -> Result<(), Error> {
    let refuse = |reason: &str| Err(Error::property("tasks", "", reason));
    let is_valid_id = |number: u64| i32::try_from(number).is_ok();

    let singles = match &submission.tasks {
        SubmissionTasks::One => 1,
        SubmissionTasks::Numbers { ranges, width } => {
            let is_valid_range = |range: &NumberRange| {
                range.step > 0 && range.first <= range.last && is_valid_id(range.last)
            };
            if *width > ID_WIDTH_MAX || !ranges.iter().all(is_valid_range) {
                return refuse(
                    "A range of task numbers must be ascending, with a step of at least 1. Its \
                     numbers must not exceed 2147483647, and can be padded to at most 64 digits.",
                );
            }

            ranges
                .iter()
                .filter(|range| !submission.is_array(**range))
                .map(|range| range.count())
                .sum()
        }
        SubmissionTasks::List { first, entries } => {
            let mut texts =
                entries.iter().flat_map(|entry| entry.command.iter().chain([&entry.name]));
            if texts.any(|word| word.contains('\0'))
                || entries.iter().any(|entry| entry.command.is_empty())
            {
                return refuse(
                    "Each entry of a task list needs a command, and must not contain NUL \
                     characters.",
                );
            }
            if !is_valid_id(*first) {
                return refuse("The first id of a task list must be at most 2147483647.");
            }

            let are_valid_ids =
                |ids: &[u64]| ids.len() == entries.len() && ids.iter().copied().all(is_valid_id);
            if submission.resumes.as_ref().is_some_and(|resume| !are_valid_ids(&resume.ids)) {
                return refuse(
                    "When a job is resumed, each entry of its task list needs an id of at most \
                     2147483647.",
                );
            }

            check_outputs(submission, entries)?;
            check_files(submission, entries)?;
            for variable in entries.iter().flat_map(|entry| &entry.variables) {
                checks::variable("variables", variable)?;
            }
            entries.len() as u64
        }
    };

    match submission.tasks.count() {
        0 if submission.stored.is_none() => refuse("A job needs at least one task."),
        _ if singles > SINGLE_TASKS_MAX => refuse(&format!(
            "A request can have at most {SINGLE_TASKS_MAX} tasks, not counting the tasks of arrays."
        )),
        _ => Ok(()),
    }
}

/// Checks the entries' own output files. They only replace files of the job, so the job's other
/// checks cover them.
fn check_outputs(submission: &Submission, entries: &[SweepEntry]) -> Result<(), Error> {
    for output in entries.iter().filter_map(|entry| entry.output.as_deref()) {
        if !submission.has_output_per_entry || submission.process.output.is_none() {
            return Err(Error::property(
                "tasks",
                "",
                "An entry of a task list can have its own `output` only if the submission sets \
                 `hasOutputPerEntry` and `process.output`.",
            ));
        }

        let process =
            ProcessSettings { output: Some(output.clone()), ..ProcessSettings::default() };
        process.check().map_err(|reason| Error::property("tasks", "", reason))?;
    }
    Ok(())
}

/// Checks the entries' own inputs and results.
fn check_files(submission: &Submission, entries: &[SweepEntry]) -> Result<(), Error> {
    let pattern_count = submission.store.as_ref().map_or(0, |store| store.patterns.len());
    for entry in entries {
        let Some(files) = &entry.files else { continue };
        if !submission.has_files_per_entry || files.patterns.len() != pattern_count {
            let reason = "An entry of a task list can have its own `files` only if the submission \
                          sets `hasFilesPerEntry`, and it needs as many patterns as `store` has.";
            return Err(Error::property("tasks", "", reason));
        }

        let mut paths = files.inputs.iter().chain(&files.patterns);
        if paths.any(|path| path.is_empty() || path.contains('\0')) {
            let reason =
                "The entry leaves a path of --input or --store empty, or puts a NUL into it.";
            return Err(Error::property("tasks", &entry.name, reason));
        }
    }
    Ok(())
}

/// Builds a job that belongs to the caller, and the template of its tasks.
fn owned_job(
    submission: &Submission,
    principal: &Principal,
    person: Option<&Person>,
) -> Result<(JobSpec, TaskAdd), Error> {
    let (mut job, task) = template::build(submission, principal, person)?;
    access::authorize_new_job(principal, &mut job)?;
    Ok((job, task))
}

/// The ends of a job that its notification reports. `mails_about` is set if the notification is
/// Slurm's mail.
pub(crate) fn notified_end(mails_about: Option<&SlurmJobOptions>) -> JobEnd {
    let mail = mails_about.and_then(|options| options.rare().mail.as_ref());
    let is_for_failures = mail.is_some_and(|mail| !mail.is_for_any(&[MailEvent::End]));
    if is_for_failures { JobEnd::Failed } else { JobEnd::Any }
}

/// Builds the job that reports on the end of the job `about`.
fn notification_job(
    submission: &Submission,
    notification: &Notification,
    about: &JobId,
    principal: &Principal,
    person: Option<&Person>,
) -> Result<JobWithTasks, Error> {
    let own_submission = notification_submission(submission, notification);
    let end = notified_end(own_submission.process.mails_about.as_deref());

    let (mut spec, mut task) = owned_job(&own_submission, principal, person)?;

    spec.on_all_tasks_complete = AllTasksAction::TerminateJob;
    spec.metadata
        .push(MetadataItem { name: NOTIFY_METADATA.to_owned(), value: submission.id.clone() });
    task.spec.environment.extend(notification.environment.iter().cloned());
    Ok(JobWithTasks { spec, after: vec![(about.clone(), end)], tasks: FirstTasks::Few(vec![task]) })
}

/// The submission of a notification: it runs where and as whom the submitted job runs.
pub(super) fn notification_submission(
    submission: &Submission,
    notification: &Notification,
) -> Submission {
    let ProcessSettings {
        folder, umask, functions, checks_tmpdir, inherited_variables, slurm, ..
    } = submission.process.clone();
    let mails_about = if notification.is_mail { slurm } else { None };

    Submission {
        name: notification.is_mail.then(|| "mail".to_owned()),
        id: Notification::id(&submission.id),
        pool: submission.pool.clone(),
        priority: submission.priority,
        command: notification.command.clone(),
        process: ProcessSettings {
            folder,
            umask,
            functions,
            checks_tmpdir,
            inherited_variables,
            mails_about,
            ..ProcessSettings::default()
        },
        environment: submission.environment.clone(),
        retries: NOTIFICATION_RETRIES,
        is_person_optional: submission.is_person_optional,
        ..Submission::default()
    }
}

/// Returns the function that gives a finished task its stored form.
pub(super) fn spec_converter(submission: &Submission) -> fn(&mut TaskSpec) {
    // The keeper cannot apply process settings inside a container, so convert them to a shell line.
    if submission.image.is_some() { to_shell_line } else { |_| {} }
}

//! The description of a new job, as entered in a form or passed to `lote submit`. This module does
//! no I/O.

use super::copied_settings::CopiedSettings;
use lote_api::job_control::submission::{ResultUpload, Submission, SubmissionTasks};
use lote_api::stored_jobs::local_facts::form_digest;
use lote_api::stored_jobs::{array_variables, has_stored_paths};
use lote_coordinator::api::blob::reserved_containers::RESULTS;
use lote_shared::file_selection::FileSelection;
use lote_sweeps::programs::{SHELLS, program_name};
use lote_sweeps::quoting;
use lote_sweeps::templates::SweepTemplates;
use lote_sweeps::value_rules::ValueRules;
use lote_types::model::files::file::FILES_PREFIX;
use lote_types::model::{EnvironmentSetting, PackageReference, TaskResources};
use lote_types::parse::array_ranges::TaskNumbers;
use lote_types::parse::duration::Seconds;
use lote_types::parse::file_templates::{FileTemplates, RowSource};
use lote_types::parse::parallel_placeholders::SweepList;
use lote_types::parse::shell;
use lote_types::spec::stored_job::{STORAGE_PREFIX, StoredFolder, StoredJob, without_prefix};

/// Maximum number of tasks that are created individually.
const INDIVIDUAL_TASKS_MAX: u64 = 100_000;

/// The values for which a job gets one task each.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum TaskValues {
    #[default]
    One,
    /// Task numbers as the user typed them, e.g. `1-100`.
    Numbers(String),
    Lines(Vec<String>),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JobFormData {
    /// The job's id. If empty, an id is generated.
    pub id: String,
    pub pool: String,
    /// The command's words, as the node runs them.
    pub words: Vec<String>,
    pub task_values: TaskValues,
    /// The stored files for each of which the job has a task, as `CONTAINER/PATTERN`. Once they are
    /// listed, `task_values` has their names.
    pub each: Option<String>,
    /// Whether only those tasks run whose results are missing or outdated.
    pub resumes: bool,
    pub priority: i16,
    /// Slots per task; 0 counts as 1.
    pub slots: u16,
    pub retries: i32,
    pub limit_s: Option<u64>,
    pub max_parallel: Option<u32>,
    pub request: TaskResources,
    pub variables: Vec<(String, String)>,
    pub packages: Vec<PackageReference>,
    /// The input files, as `CONTAINER` or `CONTAINER/PREFIX`.
    pub inputs: Vec<String>,
    /// The patterns of the output files to store, and the target container. An empty container name
    /// means the user's default.
    pub stores: (Vec<String>, String),
    pub copied: Option<CopiedSettings>,
}

impl JobFormData {
    /// Whether the job has `lote:` paths.
    pub fn is_stored_job(&self) -> bool {
        let (patterns, folder) = &self.stores;
        self.each.is_some() || has_stored_paths(&self.inputs, patterns, folder)
    }

    /// Adds the settings that a copy takes from its original job.
    pub fn base_on(&mut self, mut copied: CopiedSettings) {
        copied.is_unobserved &= self.is_stored_job();

        let TaskResources { resources, limits, .. } = std::mem::take(&mut self.request);
        let kept = copied.kept.request.clone().unwrap_or_default();
        self.request = TaskResources { resources, limits, ..kept };
        if self.request.resources.gpus == 0 {
            self.request.gpu_type = None;
        }
        self.copied = Some(copied);
    }

    /// Returns the CLI options that the job commands share.
    pub fn options(&self) -> Vec<String> {
        let TaskResources { resources, gpu_type, limits, .. } = &self.request;
        let gpu_type = gpu_type.as_ref().map(|name| format!("{name}:")).unwrap_or_default();
        let number = |number: i64, default: i64| (number != default).then(|| number.to_string());

        let mut options = vec![
            ("--pool", Some(self.pool.clone()).filter(|pool| !pool.is_empty())),
            ("--priority", number(self.priority.into(), 0)),
            ("--slots", number(self.slots.max(1).into(), 1)),
            ("--cores", number(resources.cores.into(), 0)),
            ("--memory", (resources.memory_mib > 0).then(|| format!("{}M", resources.memory_mib))),
            ("--gpus", (resources.gpus > 0).then(|| format!("{gpu_type}{}", resources.gpus))),
            ("--needs", Some(limits.join(",")).filter(|limits| !limits.is_empty())),
            ("--retries", number(self.retries.into(), 0)),
            ("--time-limit", self.limit_s.map(|seconds| Seconds(seconds).to_string())),
            ("--cwd", self.copied.as_ref().and_then(|copied| copied.kept.process.folder.clone())),
        ];
        options.extend(
            self.variables.iter().map(|(name, value)| ("--env", Some(format!("{name}={value}")))),
        );
        options.extend(self.packages.iter().map(|package| ("--app", Some(package.to_string()))));
        options.extend(self.inputs.iter().map(|input| ("--input", Some(input.clone()))));

        let given = options.into_iter().filter_map(|(name, value)| Some([name.to_owned(), value?]));
        given.flatten().chain(self.copied.iter().flat_map(CopiedSettings::options)).collect()
    }

    /// The CLI command that submits this job.
    pub fn command(&self) -> String {
        if let Some(CopiedSettings { job, kept: Submission { process, .. }, .. }) = &self.copied
            && (process.start.file().is_some() || process.has_tree || !process.functions.is_empty())
        {
            return format!(
                "# There is no equivalent command, because no option reuses the script or the \
                 files of `{job}`; `lote retry --tasks` runs that job's tasks again."
            );
        }

        let mut submit_options = Vec::new();
        let mut add_option =
            |name: &str, value: String| submit_options.extend([name.to_owned(), value]);
        if !self.id.is_empty() {
            add_option("--id", self.id.clone());
        }
        if let TaskValues::Numbers(numbers) = &self.task_values {
            add_option("--array", numbers.clone());
        }
        if let Some(each) = &self.each {
            add_option("--each", format!("{STORAGE_PREFIX}{each}"));
        }

        let (patterns, container) = &self.stores;
        patterns.iter().for_each(|pattern| add_option("--store", pattern.clone()));
        let is_default = container.is_empty() || (container == RESULTS && !self.is_stored_job());
        if !patterns.is_empty() && !is_default {
            add_option("--store-in", container.clone());
        }
        if let Some(max) = self.max_parallel {
            add_option("--max-parallel", max.to_string());
        }

        if self.resumes {
            submit_options.push("--resume".to_owned());
        }

        let mut words = ["lote", "submit"].map(str::to_owned).to_vec();
        let options = self.options();
        // Put the pool option first on the command line.
        let (pool, other_options) = options.split_at(if self.pool.is_empty() { 0 } else { 2 });
        words.extend(pool.iter().chain(&submit_options).chain(other_options).cloned());
        words.push("--".to_owned());
        words.extend(self.words.iter().cloned());
        if let (TaskValues::Lines(lines), None) = (&self.task_values, &self.each) {
            words.push(":::".to_owned());
            words.extend(lines.iter().cloned());
        }

        shell::quote_for_terminal(&words)
    }

    fn file_templates(&self) -> FileTemplates {
        let implied = self.each.iter().map(|each| FileSelection::parse(each).input());
        let typed = self.inputs.iter().map(|input| without_prefix(input).to_owned());
        FileTemplates { inputs: implied.chain(typed).collect(), patterns: self.stores.0.clone() }
    }

    fn templates(&self) -> SweepTemplates {
        let variables = self.variables.iter().cloned();
        SweepTemplates {
            command: self.words.clone(),
            files: self.file_templates(),
            variables: variables.map(|(name, value)| EnvironmentSetting { name, value }).collect(),
            ..SweepTemplates::default()
        }
    }

    fn sweep_list(&self, lines: &[String]) -> SweepList {
        SweepList {
            command: self.words.clone(),
            entries: lines.iter().map(|line| vec![line.clone()]).collect(),
            appends_values: !self.templates().has_variables_per_entry(),
        }
    }

    /// Refuses what `lote submit` refuses in a sweep, and gives the templates their final form.
    /// With `is_line`, the last word is a line of shell, in which the values have to be quoted.
    pub fn prepare_templates(&mut self, is_line: bool) -> Result<(), String> {
        let mut templates = self.templates();
        match &self.task_values {
            TaskValues::One => Ok(()),
            TaskValues::Lines(lines) => {
                let list = self.sweep_list(lines);
                let rules = match self.words.last() {
                    Some(line) if is_line => ValueRules::for_line(line),
                    _ => ValueRules::for_words(&list.template()),
                };
                templates.check_rows(&list.entries, rules, self.each.is_some())?;

                let line = self.words.last().filter(|_| is_line);
                if let Some(words) = line.and_then(|line| quoting::with_arguments(line, lines)) {
                    self.words = words;
                }
                Ok(())
            }
            TaskValues::Numbers(text) => {
                // The field of the numbers has its own error.
                let Ok(numbers) = text.parse() else { return Ok(()) };
                templates.files.inputs.clone_from(&self.inputs);
                templates.prepare_for_numbers(&numbers)?;

                let SweepTemplates { command, files, variables, .. } = templates;
                self.words = command;
                self.inputs = files.inputs;
                self.stores.0 = files.patterns;
                self.variables = variables.into_iter().map(|own| (own.name, own.value)).collect();
                Ok(())
            }
        }
    }

    /// The command as the form shows it, without what [`JobFormData::prepare_templates`] adds.
    pub fn typed_command(&self) -> String {
        let typed = quoting::without_arguments(&shell::join(&self.words));
        let words = typed.as_deref().and_then(shell::split);
        shell::display_command(words.as_ref().unwrap_or(&self.words))
    }

    /// Describes a stored job whose results go to `results`.
    pub fn stored_job(&self, results: Option<StoredFolder>) -> StoredJob {
        // Fingerprints leave out the files that were sent with a job, which a copy reuses.
        let sent = self.inputs.iter().filter(|input| input.contains(FILES_PREFIX));
        let variables = self.variables.iter().map(|(name, value)| (name, value));

        // The leader changes only a line of shell.
        let keeps_pipefail = self.copied.as_ref().is_some_and(|copied| copied.has_pipefail);
        let has_pipefail = self.words.first().is_some_and(|program| {
            program == "/bin/sh" || (keeps_pipefail && SHELLS.contains(&program_name(program)))
        });

        StoredJob {
            command: self.words.clone(),
            each: self.each.clone(),
            inputs: self.inputs.iter().map(|input| without_prefix(input).to_owned()).collect(),
            patterns: self.stores.0.clone(),
            results,
            digest: form_digest(variables, sent),
            has_pipefail,
            ..StoredJob::default()
        }
    }

    /// Builds the submission of this job under `id`. Returns an error message if the task numbers
    /// are invalid.
    pub fn submission(&self, id: &str, store: Option<ResultUpload>) -> Result<Submission, String> {
        let templates = self.templates();
        let tasks = match &self.task_values {
            TaskValues::One => SubmissionTasks::One,
            TaskValues::Numbers(text) => {
                let numbers: TaskNumbers = text.parse()?;
                if (numbers.ranges().len() > 1 || numbers.width() > 0)
                    && numbers.count() > INDIVIDUAL_TASKS_MAX
                {
                    return Err(format!(
                        "this list would create more than {INDIVIDUAL_TASKS_MAX} tasks; for a job \
                         of that size, enter a single range, e.g. 1-200000"
                    ));
                }
                SubmissionTasks::Numbers {
                    ranges: numbers.ranges().to_vec(),
                    width: numbers.width(),
                }
            }
            TaskValues::Lines(lines) => {
                let list = self.sweep_list(lines);
                let mut entries: Vec<_> = list.entries().collect();

                let container =
                    self.each.as_deref().map(|each| FileSelection::parse(each).container);
                let source = container.map_or(RowSource::List, RowSource::Container);
                templates.files.fill(&mut entries, &list.entries, source);
                templates.fill_variables(&mut entries, &list.entries);
                SubmissionTasks::List { first: 1, entries }
            }
        };

        let mut submission = Submission {
            id: id.to_owned(),
            pool: self.pool.clone(),
            command: self.words.clone(),
            has_files_per_entry: matches!(tasks, SubmissionTasks::List { .. }),
            tasks,
            environment: templates.variables,
            sent: self.inputs.iter().find(|input| input.starts_with(FILES_PREFIX)).cloned(),
            inputs: templates.files.inputs,
            packages: self.packages.clone(),
            store,
            slots: Some(self.slots.max(1)),
            request: Some(self.request.clone()).filter(|request| *request != Default::default()),
            priority: self.priority,
            max_parallel: self.max_parallel,
            time_limit_s: self.limit_s,
            retries: self.retries,
            ..self.copied.as_ref().map(|copied| copied.kept.clone()).unwrap_or_default()
        };
        submission.unbuffer_python();
        add_array_variables(&mut submission);
        Ok(submission)
    }
}

/// Adds Slurm's array variables, except those that the user has set.
fn add_array_variables(submission: &mut Submission) {
    let SubmissionTasks::Numbers { ranges, .. } = &submission.tasks else { return };
    for (name, value) in array_variables::of(ranges) {
        if submission.environment.iter().all(|setting| setting.name != name) {
            submission.environment.push(EnvironmentSetting { name: name.to_owned(), value });
        }
    }
}

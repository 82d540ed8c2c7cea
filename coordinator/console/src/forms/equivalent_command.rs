//! Writes the description of a job as the command that submits the same job.

use super::job_fields::typed_inputs;
use lote_api::job_control::description::tasks::{JobCommand, TaskValues};
use lote_api::job_control::description::{JobDescription, JobSettings};
use lote_types::model::{IfCutOff, TaskResources, WarnBefore};
use lote_types::parse::duration::Seconds;
use lote_types::parse::shell;
use lote_types::spec::process::ProcessSettings;
use lote_types::spec::stored_job::STORAGE_PREFIX;
use lote_types::spec::{DependencyEvent, DependencyTarget, JobDependency};

/// A job as `lote submit` would be told it.
pub struct SubmitCommand<'a> {
    pub description: &'a JobDescription,
    /// Empty if the command is to generate one.
    pub id: &'a str,
    pub resumes: bool,
    pub process: &'a ProcessSettings,
    pub is_unobserved: bool,
}

/// The words of a command line.
#[derive(Debug, Default)]
pub struct CommandWords(pub Vec<String>);

impl SubmitCommand<'_> {
    pub fn text(&self) -> String {
        let SubmitCommand { description, id, resumes, process, is_unobserved } = *self;
        if process.start.file().is_some() || process.has_tree || !process.functions.is_empty() {
            return "# There is no equivalent command, because no option reuses the script or the \
                    files of another job; `lote retry --tasks` runs that job's tasks again."
                .to_owned();
        }

        let JobDescription { tasks, settings } = description;
        let selection = tasks.selection.as_ref().filter(|_| tasks.is_stored);
        let mut words = CommandWords(vec!["lote".to_owned(), "submit".to_owned()]);
        words.add_pool(settings);
        words.add("--id", Some(id).filter(|id| !id.is_empty()));
        words.add("--array", tasks.values.numbers());
        words.add("--each", selection.map(|source| format!("{STORAGE_PREFIX}{}", source.path)));
        words.add("--store", &tasks.patterns);
        words.add("--store-in", tasks.store_in.as_ref().filter(|_| !tasks.patterns.is_empty()));
        words.add("--max-parallel", settings.max_parallel);
        words.add_flag("--resume", resumes);

        words.add("--cwd", &process.folder);
        words.add_field_options(description);
        words.add_other_settings(settings);
        words.add_flag("--no-observe", is_unobserved);

        let mut lists = Vec::new();
        if let (TaskValues::List(list), None) = (&tasks.values, selection) {
            lists.push(":::".to_owned());
            lists.extend(list.rows.concat());
        }
        words.add_command(&tasks.command, lists);
        words.text()
    }
}

impl CommandWords {
    pub fn text(&self) -> String {
        shell::quote_for_terminal(&self.0)
    }

    /// Adds the option once for each value.
    pub fn add(&mut self, option: &str, values: impl IntoIterator<Item: ToString>) {
        for value in values {
            self.0.extend([option.to_owned(), value.to_string()]);
        }
    }

    fn add_flag(&mut self, option: &str, is_set: bool) {
        self.0.extend(is_set.then(|| option.to_owned()));
    }

    fn add_list(&mut self, option: &str, items: &[String]) {
        self.add(option, (!items.is_empty()).then(|| items.join(",")));
    }

    pub fn add_pool(&mut self, settings: &JobSettings) {
        self.add("--pool", Some(&settings.pool).filter(|pool| !pool.is_empty()));
    }

    /// Adds the options for the fields that the forms of jobs and schedules share, and the inputs.
    pub fn add_field_options(&mut self, job: &JobDescription) {
        let JobDescription { tasks, settings } = job;
        let TaskResources { resources, gpu_type, limits, .. } =
            settings.request.clone().unwrap_or_default();
        let gpu_type = gpu_type.map(|name| format!("{name}:")).unwrap_or_default();

        self.add("--priority", Some(settings.priority).filter(|priority| *priority != 0));
        self.add("--slots", settings.slots.filter(|slots| *slots > 1));
        self.add("--cores", Some(resources.cores).filter(|cores| *cores > 0));
        self.add(
            "--memory",
            (resources.memory_mib > 0).then(|| format!("{}M", resources.memory_mib)),
        );
        self.add("--gpus", (resources.gpus > 0).then(|| format!("{gpu_type}{}", resources.gpus)));
        self.add_list("--needs", &limits);
        self.add("--retries", Some(settings.retries).filter(|retries| *retries != 0));
        self.add("--time-limit", settings.time_limit_s.map(Seconds));

        let variables = tasks.variables.iter();
        self.add(
            "--env",
            variables.map(|variable| format!("{}={}", variable.name, variable.value)),
        );
        self.add("--app", &settings.packages);
        self.add("--input", typed_inputs(tasks));
    }

    /// Adds the options for the settings that the form has no field for.
    pub fn add_other_settings(&mut self, settings: &JobSettings) {
        let JobSettings {
            name,
            request,
            hosts,
            start,
            warning,
            max_failures,
            if_cut_off,
            no_requeue,
            keep,
            output_time_s,
            share,
            // The form has fields for these.
            pool: _,
            packages: _,
            slots: _,
            priority: _,
            max_parallel: _,
            time_limit_s: _,
            retries: _,
            // No job of the form has these.
            dry_run: _,
            image: _,
            remotes: _,
        } = settings;
        self.add("--name", name);

        let request = request.clone().unwrap_or_default();
        let growth = request.memory_growth;
        self.add("--retry-memory", (growth > 1).then(|| format!("x{growth}")));
        self.add_flag("--exclusive", request.is_exclusive);
        self.add_flag("--preemptible", request.is_preemptible);

        let hosts = hosts.clone().unwrap_or_default();
        self.add_list("--host", &hosts.names);
        self.add_list("--not-host", &hosts.except);
        self.add_list("--label", &hosts.labels);

        self.add("--begin", start.not_before);
        self.add("--after", start.after.iter().filter_map(after_value));
        self.add_flag("--after-any", start.after_any);

        let cut_off = if_cut_off.map(|rule| if rule == IfCutOff::Run { "run" } else { "stop" });
        self.add("--signal", warning.as_ref().map(signal_value));
        self.add("--max-failures", max_failures);
        self.add("--if-cut-off", cut_off);
        self.add_flag("--no-requeue", *no_requeue);

        self.add_flag("--keep", *keep);
        self.add("--keep-output", output_time_s.map(Seconds));
        self.add_flag("--share", *share);
    }

    /// Ends the command line. `lists` are the words from `:::` on.
    pub fn add_command(&mut self, command: &JobCommand, lists: Vec<String>) {
        let mut operands = match command {
            JobCommand::Line { line, .. } => {
                self.add("--shell", [line]);
                Vec::new()
            }
            _ => command.words(),
        };
        operands.extend(lists);

        self.add_flag("--", !operands.is_empty());
        self.0.extend(operands);
    }
}

fn after_value(dependency: &JobDependency) -> Option<String> {
    let DependencyTarget::Id(job) = &dependency.on else { return None };
    let task = dependency.task.as_ref().map(|task| format!("/{task}")).unwrap_or_default();
    let event = match dependency.until {
        DependencyEvent::Succeeded => "",
        DependencyEvent::Ended => ":any",
        DependencyEvent::Failed => ":failed",
        DependencyEvent::Started => ":started",
        DependencyEvent::Each => ":each",
    };
    Some(format!("{job}{task}{event}"))
}

fn signal_value(WarnBefore { signal, seconds, shell_only }: &WarnBefore) -> String {
    let flag = if *shell_only { "B:" } else { "" };
    format!("{flag}{signal}@{seconds}")
}

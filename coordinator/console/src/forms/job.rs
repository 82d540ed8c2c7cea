//! The form for a new job, which can also start as a copy of an existing job.

use super::copy::{OriginalJob, copy_job};
use super::equivalent_command::{CommandWords, SubmitCommand};
use super::{FormValues, TextField, job_fields, packages, stored_job};
use crate::PageRequest;
use crate::file_storage::results::{BLOBS_MAX, BlobListing, list_stored_blobs};
use crate::page_url::{PageUrl, link};
use lote_api::job_control::description::tasks::{
    ExpandedTasks, JobCommand, TaskDescription, TaskValues,
};
use lote_api::job_control::description::{JobDescription, SubmissionContext};
use lote_api::job_control::submission::{ResultUpload, Submission, warnings};
use lote_api::stored_jobs::local_facts::form_digest;
use lote_coordinator::api::batch::lookup;
use lote_coordinator::api::blob::reserved_containers;
use lote_coordinator::api::error::{Code, Error};
use lote_coordinator::api::native::file_storage::results_container;
use lote_coordinator::api::native::job_control::submission::unmatched_inputs;
use lote_coordinator::auth::rights::Right;
use lote_core::state::Cluster;
use lote_shared::file_selection::FileSelection;
use lote_types::model::JobId;
use lote_types::model::files::file::FILES_PREFIX;
use lote_types::spec::process::{ProcessSettings, ProgramKind};
use lote_types::spec::stored_job::{Observation, STORAGE_PREFIX, StoredFolder};
use maud::{Markup, html};

const CONTAINER_CHOICES_MAX: usize = 200;
/// A hidden field, which is set if the form was filled from a job.
pub(super) const IS_COPY_FIELD: &str = "is_copy";

/// An empty form with the pool that `lote submit` would choose.
pub fn with_default_pool(request: &PageRequest) -> FormValues {
    let mut values = FormValues::default();
    request.console.api.engine.read(|cluster| {
        if let Some(pool) = cluster.default_pool(request.visitor.caller.account) {
            values.set("pool", &pool.id);
        }
    });
    values
}

pub fn initial_values(request: &PageRequest, address: &PageUrl) -> FormValues {
    let mut values = with_default_pool(request);
    values.set("many", "one");
    if let Ok(id) = JobId::new(address.get("like"))
        && let Some(original) = read_original(request, &mut values, &id)
    {
        job_fields::fill(&mut values, &original.description);
        values.set(IS_COPY_FIELD, "on");
        values.set("starts_like", &original.id);
        if let Some(id) = original.resumed_id() {
            values.set("id", id);
            values.set("resume", "on");
        }
    }
    values
}

/// Reads the job to copy, and records what its copy keeps and leaves out, or why there is none.
fn read_original(
    request: &PageRequest,
    values: &mut FormValues,
    id: &JobId,
) -> Option<OriginalJob> {
    match copy_job(request, id) {
        Ok(Ok(original)) => {
            let mut options = CommandWords::default();
            options.add_other_settings(&original.description.settings);
            options.0.extend(original.is_unobserved.then(|| "--no-observe".to_owned()));

            let has_script = original.description.tasks.command == JobCommand::Script;
            values.set("kept", options.text());
            values.set("left_out", original.left_out_note().unwrap_or_default());
            values.set("has_script", if has_script { "yes" } else { "" });
            return Some(original);
        }
        Ok(Err(obstacle)) => values.add_error("", obstacle.text()),
        Err(error) => values.add_error("", error.text()),
    }
    None
}

/// The command that does what "Run again" does without changes.
pub fn command_of_copy(original: &OriginalJob) -> String {
    let command = SubmitCommand {
        description: &original.description,
        id: original.resumed_id().unwrap_or_default(),
        resumes: original.resumed_id().is_some(),
        process: &original.process,
        is_unobserved: original.is_unobserved,
    };
    command.text()
}

/// The job that the form's input asks for, as far as that is valid.
pub struct FilledForm {
    description: JobDescription,
    /// `None` if the command or its values are refused.
    expanded: Option<ExpandedTasks>,
    /// Empty if an id is to be generated.
    id: String,
    /// Whether only those tasks run whose results are missing or outdated.
    resumes: bool,
    process: ProcessSettings,
    is_unobserved: bool,
}

impl FilledForm {
    /// Also reads what the form only names: the original of a copy, and a container's files.
    pub fn read(request: &PageRequest, values: &mut FormValues) -> FilledForm {
        let original = values.parse::<String>("starts_like").and_then(|text| {
            let id = JobId::new(&text);
            let id = id.map_err(|error| values.add_error("starts_like", error.to_string())).ok()?;
            read_original(request, values, &id)
        });

        let mut description =
            job_fields::parse(values, original.as_ref().map(|job| &job.description));
        let tasks = &mut description.tasks;
        list_files(request, values, tasks);

        let id = values.get("id").to_owned();
        let resumes = !values.get("resume").is_empty();
        if resumes && (id.is_empty() || !tasks.is_stored) {
            let reason = "to resume a job, enter its id, and give its files as lote: paths";
            values.add_error("id", reason);
        } else if resumes {
            stored_job::keep_recorded_shell(request, &id, tasks);
        }
        let expanded = tasks.expand().map_err(|reason| values.add_error("command", reason)).ok();

        let is_unobserved = tasks.is_stored && original.iter().any(|job| job.is_unobserved);
        let mut process = original.map(|job| job.process).unwrap_or_default();
        if process.start.is_script() && tasks.command != JobCommand::Script {
            process.start = ProgramKind::Command;
            process.text = None;
        }
        FilledForm { description, expanded, id, resumes, process, is_unobserved }
    }

    pub fn command(&self) -> String {
        let command = SubmitCommand {
            description: &self.description,
            id: &self.id,
            resumes: self.resumes,
            process: &self.process,
            is_unobserved: self.is_unobserved,
        };
        command.text()
    }
}

/// What the console knows about a submission of these tasks by itself.
pub fn new_context(expanded: &ExpandedTasks) -> SubmissionContext {
    let environment = expanded.templates.variables.clone();
    let variables = environment.iter().map(|variable| (&variable.name, &variable.value));
    // Fingerprints leave out the files that were sent with a job, which a copy reuses.
    let inputs = &expanded.templates.files.inputs;
    let mut sent = inputs.iter().filter(|input| input.starts_with(FILES_PREFIX));

    SubmissionContext {
        key: uuid::Uuid::new_v4().simple().to_string(),
        digest: form_digest(variables, sent.clone()),
        sent: sent.next().cloned(),
        environment,
        ..SubmissionContext::default()
    }
}

pub fn pool_ids(request: &PageRequest) -> Vec<String> {
    let account = request.visitor.caller.account;
    request
        .console
        .api
        .engine
        .read(|cluster| cluster.pools(account, None).map(|pool| pool.id.to_string()).collect())
}

/// The containers that the visitor may read, except Lote's own, as `lote:NAME/`.
fn readable_containers(request: &PageRequest) -> Vec<String> {
    let account = request.visitor.caller.account;
    let names: Vec<String> = request.console.api.engine.read(|cluster| {
        let page = cluster.blobs().list_containers(account, "", "", CONTAINER_CHOICES_MAX);
        page.items.iter().map(|container| container.name.to_string()).collect()
    });

    let is_offered = |name: &String| {
        !reserved_containers::is_internal(name) && request.has_container_right(Right::Read, name)
    };
    names.into_iter().filter(is_offered).map(|name| format!("{STORAGE_PREFIX}{name}/")).collect()
}

/// Gives the job a task for each file of a container, if the user chose that option.
fn list_files(request: &PageRequest, values: &mut FormValues, tasks: &mut TaskDescription) {
    let Some(source) = &tasks.selection else { return };
    let selection = FileSelection::parse(&source.path);
    let from = values.get("from");

    let BlobListing { blobs, is_cut } =
        list_stored_blobs(request, selection.container, selection.prefix(), None);
    let missed = selection.missed_by_case(blobs.iter().map(|(name, _)| name.as_str()));
    let case_warning = missed.map(warnings::missed_by_case);
    let names = if is_cut {
        Err(format!(
            "`{from}` has more than {BLOBS_MAX} files; choose a smaller folder, or use `lote submit \
             --each`"
        ))
    } else if blobs.is_empty() {
        Err(format!("there are no files in `{from}`, or they belong to another user"))
    } else {
        selection.rows(blobs).map(|rows| rows.concat())
    };

    let names = names.map_err(|reason| values.add_error("from", reason));
    tasks.values = TaskValues::of_lines(names.unwrap_or_default());
    values.warnings.extend(case_warning);
}

/// Renders the fields for the command, the pool and the applications.
pub fn command_fields(request: &PageRequest, values: &FormValues) -> Markup {
    let hint = match values.get("has_script") {
        "" => "As you would type it in bash; several lines run as a script",
        _ => "Leave this empty to run the original job's script; a command replaces the script",
    };
    let command = TextField {
        name: "command",
        label: "Command",
        hint,
        rows: Some(4),
        ..TextField::default()
    };
    html! {
        (command.render(values))
        (TextField {
            name: "pool",
            label: "Pool",
            choices: &pool_ids(request),
            ..TextField::default()
        }.render(values))
        (packages::field(request, values))
    }
}

/// Whether the initially collapsed part of the form has input or an error.
pub fn has_advanced_input(values: &FormValues, extra_fields: &[&str]) -> bool {
    let names = extra_fields.iter().chain(&[
        "gpus",
        "needs",
        "slots",
        "retries",
        "time_limit",
        "priority",
        "variables",
    ]);
    names.into_iter().any(|name| !values.get(name).is_empty() || values.error_for(name).is_some())
}

pub fn size_fields(values: &FormValues) -> Markup {
    let field =
        |name, label, hint| TextField { name, label, hint, ..TextField::default() }.render(values);
    html! {
        div.row {
            (field("cores", "Cores", "Cores per task; if empty, tasks share the machine's cores"))
            (field("memory", "Memory", "Memory per task, e.g. 4G"))
        }
    }
}

/// Renders the optional settings that any command can have.
pub fn advanced_fields(values: &FormValues) -> Markup {
    let field =
        |name, label, hint| TextField { name, label, hint, ..TextField::default() }.render(values);
    html! {
        (field("gpus", "GPUs", "GPUs per task"))
        (field("needs", "Limits", "Named limits that each task counts against, e.g. licences"))
        (field("slots", "Slots", "How many of a node's slots each task uses; 1 if empty"))
        (field("retries", "Retries", "How many times a failed task is retried; -1 means no limit"))
        (field("time_limit", "Time limit of a task", "For example 90s, 10m or 1h30m"))
        (field("priority", "Priority", "-1000 to 1000; higher runs first"))
        (TextField {
            name: "variables",
            label: "Variables",
            hint: "NAME=VALUE, one on each line",
            rows: Some(2),
            ..TextField::default()
        }.render(values))
    }
}

pub fn fields(request: &PageRequest, values: &FormValues) -> Markup {
    let field =
        |name, label, hint| TextField { name, label, hint, ..TextField::default() }.render(values);
    let choice = |value: &str, label: &str| {
        html! {
            label {
                input type="radio" name="many" value=(value) checked[values.get("many") == value];
                " " (label)
            }
        }
    };
    let containers = readable_containers(request);
    let lines = TextField {
        name: "lines",
        label: "Lines",
        hint: "{} in the command stands for the line, {.} for the line without its file extension",
        rows: Some(5),
        ..TextField::default()
    };

    html! {
        (command_fields(request, values))
        input type="hidden" name=(IS_COPY_FIELD) value=(values.get(IS_COPY_FIELD));
        @if !values.get("starts_like").is_empty() {
            (field(
                "starts_like",
                "Based on job",
                "Reuses that job's folder, standard input and script",
            ))
            @if !values.get("kept").is_empty() {
                p.note { "It also keeps that job's options " code { (values.get("kept")) } }
            }
            @if !values.get("left_out").is_empty() { p.warning { (values.get("left_out")) } }
        }
        fieldset.choices {
            legend { "Tasks" }
            (choice("one", "One"))
            (choice("numbers", "One for each number"))
            (choice("lines", "One for each line"))
            (choice("files", "One for each file of a container"))
        }
        div.of-numbers {
            (field(
                "numbers",
                "Numbers",
                "For example 1-100 or 0-1000:10; {} in the command stands for the number",
            ))
        }
        div.of-lines { (lines.render(values)) }
        div.of-files {
            (TextField {
                name: "from",
                label: "Container",
                hint: "A folder or a pattern, such as lote:photos/ or lote:photos/**/*.jpg; {} in \
                       the command stands for the file, {.} for its name without the extension",
                choices: &containers,
                ..TextField::default()
            }.render(values))
        }
        (TextField {
            name: "inputs",
            label: "Input files",
            hint: "Stored files or folders that each task gets, e.g. lote:genome/, \
                   lote:masks/{.}.png; put a path with a comma in double quotes",
            choices: &containers,
            ..TextField::default()
        }.render(values))
        div.row {
            (field(
                "store",
                "Results to keep",
                "Files that are stored when a task ends, e.g. {.}.png, tables/",
            ))
            (TextField {
                name: "store_in",
                label: "Container for results",
                hint: "For example lote:thumbs; if empty, a folder with the job's id in your \
                       default container",
                choices: &containers,
                ..TextField::default()
            }.render(values))
        }
        (size_fields(values))
        details open[has_advanced_input(values, &["id", "max_parallel"])] {
            summary { "More" }
            (field("id", "Job id", "Generated if empty"))
            label {
                input type="checkbox" name="resume" checked[!values.get("resume").is_empty()];
                " Resume it: run only the tasks that are new, have changed or have failed"
            }
            (field("max_parallel", "Maximum parallel tasks", ""))
            (advanced_fields(values))
        }
    }
}

/// Returns the destination of the tasks' results, and creates its container if needed. `patterns`
/// have their final form.
async fn prepare_store(
    request: &PageRequest,
    values: &mut FormValues,
    tasks: &TaskDescription,
    patterns: &[String],
    id: &str,
) -> Option<(ResultUpload, StoredFolder)> {
    if patterns.is_empty() {
        if tasks.store_in.is_some() {
            values.add_error("store", "name the results to keep, or clear their container");
        }
        return None;
    }

    let named = tasks.store_in.as_deref().map(StoredFolder::parse);
    if let Some(folder) = named.as_ref().filter(|folder| !folder.prefix.is_empty())
        && !tasks.is_stored
    {
        values.add_error("store_in", format!("to store results in a folder, write {folder}"));
        return None;
    }

    let caller = &request.visitor.caller;
    let container_name = named.as_ref().map(|folder| folder.container.as_str());
    let granted = results_container::grant(&request.console.api, caller, container_name).await;
    let grant = granted.map_err(|error| values.add_error("store_in", error.text())).ok()?;

    let upload = grant.store(&format!("{}/{}", request.console.blob_url, caller.name), patterns);
    let default = StoredFolder { container: grant.container, prefix: format!("{id}/") };
    Some((upload, named.unwrap_or(default)))
}

pub async fn create(
    request: &PageRequest,
    values: &mut FormValues,
) -> Result<Option<String>, Error> {
    let FilledForm { description, expanded, id, resumes, process, is_unobserved } =
        FilledForm::read(request, values);
    let id = match id.as_str() {
        "" => format!("job-{}", &uuid::Uuid::new_v4().simple().to_string()[..8]),
        id => id.to_owned(),
    };

    // Refuse a used id before the container for the results is created.
    let account = request.visitor.caller.account;
    let is_used = |cluster: &Cluster| lookup::job_key(cluster, account, &id).is_ok();
    if !resumes && request.console.api.engine.read(is_used) {
        return Err(Code::JobExists.into());
    }

    let Some(expanded) = expanded.filter(|_| values.is_valid()) else { return Ok(None) };
    let patterns = &expanded.templates.files.patterns;
    let store = prepare_store(request, values, &description.tasks, patterns, &id).await;
    if !values.is_valid() {
        return Ok(None);
    }

    let observation = (!is_unobserved).then(Observation::default);
    let context =
        SubmissionContext { id: id.clone(), process, store, observation, ..new_context(&expanded) };
    let submission = description.submission(expanded, context);

    let code = submission.command.join("\n");
    values.warnings.extend(warnings::unused_versions(&submission.packages, &code));

    let is_submitted = if description.tasks.is_stored {
        stored_job::submit(request, values, submission, resumes).await
    } else {
        submit_plain(request, values, submission).await
    };

    // The job may still be created. With the same id, another click cannot make a second one.
    if is_submitted.as_ref().is_err_and(|error| error.code == Code::ServerBusy) {
        values.set("id", &id);
    }
    Ok(is_submitted?.then(|| link(&["jobs", &id])))
}

/// Returns false if the job has warnings that the user has not accepted.
async fn submit_plain(
    request: &PageRequest,
    values: &mut FormValues,
    submission: Submission,
) -> Result<bool, Error> {
    let caller = &request.visitor.caller;
    let unmatched = unmatched_inputs::preview(&request.console.api, caller, &submission);
    values.warnings.extend(warnings::unmatched_inputs(&unmatched, false));
    if !values.are_warnings_accepted() {
        return Ok(false);
    }

    stored_job::send(request, submission).await?;
    Ok(true)
}

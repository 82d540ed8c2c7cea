//! The form for a new job, which can also start as a copy of an existing job.

use super::new_job::{JobFormData, TaskValues};
use super::{FormValues, TextField, copy_job, packages, stored_job};
use crate::PageRequest;
use crate::file_storage::results::{BLOBS_MAX, BlobListing, list_stored_blobs};
use crate::page_url::{PageUrl, link};
use lote_api::job_control::submission::{ResultUpload, Submission, warnings};
use lote_coordinator::api::batch::lookup;
use lote_coordinator::api::blob::reserved_containers;
use lote_coordinator::api::error::{Code, Error};
use lote_coordinator::api::native::file_storage::results_container;
use lote_coordinator::api::native::job_control::submission::specs::ENTRY_VARIABLE;
use lote_coordinator::api::native::job_control::submission::unmatched_inputs;
use lote_coordinator::auth::rights::Right;
use lote_core::state::Cluster;
use lote_shared::file_selection::FileSelection;
use lote_types::model::{JobId, Resources, TaskResources};
use lote_types::parse::array_ranges::TaskNumbers;
use lote_types::parse::duration::Seconds;
use lote_types::parse::parallel_placeholders::has_placeholder;
use lote_types::parse::{MemorySize, shell};
use lote_types::spec::stored_job::{STORAGE_PREFIX, StoredFolder, without_prefix};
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
        && let Some(job) = read_original(request, &mut values, &id)
    {
        fill(&mut values, &job);
    }
    values
}

/// Reads the job to copy, and records what its copy keeps and leaves out, or why there is none.
fn read_original(
    request: &PageRequest,
    values: &mut FormValues,
    id: &JobId,
) -> Option<JobFormData> {
    match copy_job(request, id) {
        Ok(Ok(job)) => {
            if let Some(copied) = &job.copied {
                values.set("kept", shell::quote_for_terminal(&copied.options()));
                values.set("left_out", copied.left_out_note().unwrap_or_default());
            }
            return Some(job);
        }
        Ok(Err(obstacle)) => values.add_error("", obstacle.text()),
        Err(error) => values.add_error("", error.text()),
    }
    None
}

/// Fills the form's fields from a job.
fn fill(values: &mut FormValues, job: &JobFormData) {
    let TaskResources { resources, limits, .. } = &job.request;
    let optional = |number: i64, default: i64| {
        if number == default { String::new() } else { number.to_string() }
    };

    values.set(IS_COPY_FIELD, "on");
    values.set("pool", &job.pool);
    if let Some(copied) = &job.copied {
        values.set("starts_like", &copied.job);
    }
    values.set("command", job.typed_command());

    match &job.task_values {
        TaskValues::One => values.set("many", "one"),
        TaskValues::Numbers(numbers) => {
            values.set("many", "numbers");
            values.set("numbers", numbers);
        }
        TaskValues::Lines(lines) => {
            values.set("many", "lines");
            values.set("lines", lines.join("\n"));
        }
    }

    if let Some(each) = &job.each {
        values.set("many", "files");
        values.set("from", format!("{STORAGE_PREFIX}{each}"));
    }
    if job.resumes {
        values.set("id", &job.id);
        values.set("resume", "on");
    }

    values.set("cores", optional(resources.cores.into(), 0));
    values.set("gpus", optional(resources.gpus.into(), 0));
    if resources.memory_mib > 0 {
        values.set("memory", format!("{}M", resources.memory_mib));
    }
    values.set("needs", limits.join(","));
    values.set("slots", optional(job.slots.into(), 1));
    values.set("retries", optional(job.retries.into(), 0));
    values.set("priority", optional(job.priority.into(), 0));
    values.set("max_parallel", job.max_parallel.map_or_else(String::new, |max| max.to_string()));
    values.set(
        "time_limit",
        job.limit_s.map_or_else(String::new, |seconds| Seconds(seconds).to_string()),
    );

    packages::fill(values, &job.packages);
    values.set("inputs", join_paths(&job.inputs));
    values.set("store", join_paths(&job.stores.0));
    values.set("store_in", &job.stores.1);
    let pairs: Vec<String> =
        job.variables.iter().map(|(name, value)| format!("{name}={value}")).collect();
    values.set("variables", pairs.join("\n"));
}

/// Parses the form, and records an error for each invalid field.
pub fn parse(values: &mut FormValues) -> JobFormData {
    let mut job = parse_common_fields(values);
    job.id = values.get("id").to_owned();

    job.task_values = match values.get("many") {
        "numbers" => {
            values.require("numbers", "Enter the numbers, for example 1-100");
            values.parse::<TaskNumbers>("numbers");
            TaskValues::Numbers(values.get("numbers").to_owned())
        }
        // Only require the container's name here: `list_files` lists its files later.
        "files" => {
            let from = values.require("from", "Enter a storage container");
            job.each = (!from.is_empty()).then(|| without_prefix(&from).to_owned());
            TaskValues::One
        }
        "lines" => {
            values.require("lines", "Enter one line for each task");

            // Without a `{}` placeholder, a program gets the line as its last argument, but a shell
            // script would never see the line.
            let command = values.get("command");
            if shell::needs_shell(command)
                && !has_placeholder(command)
                && !has_placeholder(values.get("variables"))
                && !command.contains(ENTRY_VARIABLE)
            {
                values.add_error(
                    "command",
                    "write {} in the command where each line should be inserted",
                );
            }

            let lines = values.get("lines").lines().map(str::trim).filter(|line| !line.is_empty());
            TaskValues::Lines(lines.map(str::to_owned).collect())
        }
        _ => TaskValues::One,
    };

    job.inputs = split_paths(values.get("inputs"));
    job.stores = (split_paths(values.get("store")), values.get("store_in").to_owned());
    job.max_parallel = u32::try_from(values.number("max_parallel", 1..=i32::MAX.into(), 0))
        .ok()
        .filter(|max| *max > 0);

    job.resumes = !values.get("resume").is_empty();
    if job.resumes && (job.id.is_empty() || !job.is_stored_job()) {
        values.add_error("id", "to resume a job, enter its id, and give its files as lote: paths");
    }
    job
}

/// Splits a field at its commas, except between double quotes.
fn split_paths(field: &str) -> Vec<String> {
    let mut is_quoted = false;
    let paths = field.split(|letter| {
        is_quoted ^= letter == '"';
        letter == ',' && !is_quoted
    });

    let unquote = |path: &str| {
        let inside = path.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
        inside.unwrap_or(path).to_owned()
    };
    paths.map(str::trim).filter(|path| !path.is_empty()).map(unquote).collect()
}

fn join_paths(paths: &[String]) -> String {
    let quote =
        |path: &String| if path.contains(',') { format!("\"{path}\"") } else { path.clone() };
    Vec::from_iter(paths.iter().map(quote)).join(", ")
}

fn parse_resources(values: &mut FormValues) -> TaskResources {
    let cores = values.number("cores", 1..=65_536, 0);
    let gpus = values.number("gpus", 1..=65_536, 0);
    let memory: Option<MemorySize> = values.parse("memory");
    let needs = values.get("needs").split(',').map(str::trim).filter(|limit| !limit.is_empty());

    TaskResources {
        resources: Resources {
            cores: u32::try_from(cores).unwrap_or(0),
            memory_mib: memory.map_or(0, MemorySize::mib),
            gpus: u32::try_from(gpus).unwrap_or(0),
        },
        limits: needs.map(str::to_owned).collect(),
        ..TaskResources::default()
    }
}

/// Parses the fields that the schedule form shares: the command, and where and how it runs.
pub fn parse_common_fields(values: &mut FormValues) -> JobFormData {
    let command = values.require("command", "Enter a command").replace("\r\n", "\n");
    // Unlike a node, a terminal drops a comment.
    let words = shell_words::split(&shell::command_line(&command)).ok();
    if words.is_none() {
        values.add_error("command", "the command has an unclosed quote");
    } else if !command.is_empty() && words.as_ref().is_some_and(Vec::is_empty) {
        values.add_error("command", "Enter a command");
    }

    let mut variables = Vec::new();
    let lines = values.get_untrimmed("variables").to_owned();
    for line in lines.lines().filter(|line| !line.trim().is_empty()) {
        match line.split_once('=') {
            Some((name, _)) if name.trim().contains(char::is_whitespace) => {
                let reason = format!("`{}` is not a valid variable name", name.trim());
                values.add_error("variables", reason);
            }
            Some((name, value)) if !name.trim().is_empty() => {
                variables.push((name.trim().to_owned(), value.to_owned()));
            }
            _ => values.add_error("variables", format!("`{line}` is not of the form NAME=VALUE")),
        }
    }

    let limit: Option<Seconds> = values.parse("time_limit");
    JobFormData {
        pool: values.require("pool", "Enter a pool; it does not have to exist yet"),
        words: words.unwrap_or_default(),
        priority: i16::try_from(values.number("priority", -1_000..=1_000, 0)).unwrap_or(0),
        slots: u16::try_from(values.number("slots", 1..=u16::MAX.into(), 1)).unwrap_or(1),
        retries: i32::try_from(values.number("retries", -1..=i32::MAX.into(), 0)).unwrap_or(0),
        limit_s: limit.map(|Seconds(seconds)| seconds),
        variables,
        packages: packages::parse(values),
        request: parse_resources(values),
        ..JobFormData::default()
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

/// Adds what the form only names: copied settings, and a container's files. Checks the
/// placeholders, and prevents the shell from running lines as commands.
pub fn expand(request: &PageRequest, values: &mut FormValues, job: &mut JobFormData) {
    match JobId::new(values.get("starts_like")) {
        Ok(id) => {
            if let Some(copied) = read_original(request, values, &id).and_then(|job| job.copied) {
                job.base_on(copied);
            }
        }
        Err(_) if values.get("starts_like").is_empty() => {}
        Err(error) => values.add_error("starts_like", error.to_string()),
    }

    list_files(request, values, job);
    prepare_templates(values, job);
}

fn prepare_templates(values: &mut FormValues, job: &mut JobFormData) {
    if let Err(reason) = job.prepare_templates(shell::needs_shell(values.get("command"))) {
        values.add_error("command", reason);
    }
}

/// What the form makes of a job that it shows, if the user changes nothing; `None` if it refuses.
pub(super) fn read_back(job: &JobFormData) -> Option<JobFormData> {
    let mut values = FormValues::default();
    fill(&mut values, job);

    let mut copy = parse(&mut values);
    prepare_templates(&mut values, &mut copy);
    values.is_valid().then_some(copy)
}

/// Adds one task per file of a container, if the user chose that option.
fn list_files(request: &PageRequest, values: &mut FormValues, job: &mut JobFormData) {
    let Some(selection) = job.each.as_deref().map(FileSelection::parse) else { return };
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
    job.task_values = TaskValues::Lines(names.unwrap_or_default());
    values.warnings.extend(case_warning);
}

/// Renders the fields for the command, the pool and the applications.
pub fn command_fields(request: &PageRequest, values: &FormValues) -> Markup {
    let command = TextField {
        name: "command",
        label: "Command",
        hint: "As you would type it in a terminal; several lines run as a script",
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
                "Reuses that job's folder, standard input and script; the command's arguments are \
                 passed to the script",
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

/// Returns the destination of the tasks' results, and creates its container if needed.
async fn prepare_store(
    request: &PageRequest,
    values: &mut FormValues,
    job: &JobFormData,
    id: &str,
) -> Option<(ResultUpload, StoredFolder)> {
    let (patterns, typed) = &job.stores;
    if patterns.is_empty() {
        if !typed.is_empty() {
            values.add_error("store", "name the results to keep, or clear their container");
        }
        return None;
    }

    let named = (!typed.is_empty()).then(|| StoredFolder::parse(typed));
    if let Some(folder) = named.as_ref().filter(|folder| !folder.prefix.is_empty())
        && !job.is_stored_job()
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
    let mut job = parse(values);
    expand(request, values, &mut job);

    let id = match job.id.as_str() {
        "" => format!("job-{}", &uuid::Uuid::new_v4().simple().to_string()[..8]),
        id => id.to_owned(),
    };

    // Refuse a used id before the container for the results is created.
    let account = request.visitor.caller.account;
    let is_used = |cluster: &Cluster| lookup::job_key(cluster, account, &id).is_ok();
    if !job.resumes && request.console.api.engine.read(is_used) {
        return Err(Code::JobExists.into());
    }

    let stores =
        if values.is_valid() { prepare_store(request, values, &job, &id).await } else { None };
    let (stores, folder) = stores.unzip();
    let mut new_submission = match job.submission(&id, stores) {
        Ok(new_submission) if values.is_valid() => {
            Submission { key: uuid::Uuid::new_v4().simple().to_string(), ..new_submission }
        }
        Ok(_) => return Ok(None),
        Err(reason) => {
            if values.is_valid() {
                values.add_error("numbers", reason);
            }
            return Ok(None);
        }
    };

    let code = new_submission.command.join("\n");
    values.warnings.extend(warnings::unused_versions(&new_submission.packages, &code));

    let is_submitted = if job.is_stored_job() {
        new_submission.stored = Some(job.stored_job(folder));
        stored_job::submit(request, values, new_submission, &job).await
    } else {
        submit_plain(request, values, new_submission).await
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_with_a_comma_stands_in_quotes() {
        let paths = ["lote:a/1,2.txt", "b c"].map(str::to_owned);
        assert_eq!(split_paths(" \"lote:a/1,2.txt\" ,b c,"), paths);
        assert_eq!(split_paths(&join_paths(&paths)), paths);
    }

    #[test]
    fn a_comment_is_no_argument() {
        let mut values = FormValues::default();
        values.set("command", "echo a#b '#c' # it's a comment");
        assert_eq!(parse_common_fields(&mut values).words, ["echo", "a#b", "#c"]);
    }
}

//! The form for a new job, which can also start as a copy of an existing job.

use super::new_job::{Many, NewJob};
use super::{Field, Typed, copy_of};
use crate::PageRequest;
use crate::address::{Address, link};
use crate::results::stored;
use lote_api::submission::{Store, Submission};
use lote_coordinator::api::batch::errors::Error;
use lote_coordinator::api::native::results;
use lote_coordinator::api::native::submission::specs::ENTRY;
use lote_coordinator::api::native::submission::{self};
use lote_coordinator::auth::rights::Right;
use lote_types::model::file::FILES_PREFIX;
use lote_types::model::{Demand, JobId, Resources};
use lote_types::typed::duration::Seconds;
use lote_types::typed::numbers::Numbers;
use lote_types::typed::{Memory, script, shell};
use maud::{Markup, html};

const CONTAINERS_SHOWN: usize = 200;

pub fn begin(ask: &PageRequest, address: &Address) -> Typed {
    let mut typed = Typed::default();
    let pools = pools(ask);
    if let [only] = &pools[..] {
        typed.set("pool", only);
    }

    typed.set("many", "one");
    if let Ok(id) = JobId::new(address.get("like"))
        && let Some(job) = original(ask, &mut typed, &id)
    {
        fill(&mut typed, &job);
    }
    typed
}

/// Reads the job to copy, or records why it cannot be copied.
fn original(ask: &PageRequest, typed: &mut Typed, id: &JobId) -> Option<NewJob> {
    match copy_of(ask, id) {
        Ok(Ok(job)) => return Some(job),
        Ok(Err(obstacle)) => typed.refuse("", obstacle.text()),
        Err(error) => typed.refuse("", error.text()),
    }
    None
}

/// Fills the form's fields from a job.
fn fill(typed: &mut Typed, job: &NewJob) {
    let Demand { resources, limits, .. } = &job.request;
    let optional =
        |number: i64, usual: i64| if number == usual { String::new() } else { number.to_string() };

    typed.set("pool", &job.pool);
    if let Some(copied) = &job.copied {
        typed.set("starts_like", &copied.job);
    }
    typed.set("command", shell::typed(&job.words));

    match &job.many {
        Many::One => typed.set("many", "one"),
        Many::Numbers(numbers) => {
            typed.set("many", "numbers");
            typed.set("numbers", numbers);
        }
        Many::Lines(lines) => {
            typed.set("many", "lines");
            typed.set("lines", lines.join("\n"));
        }
    }

    typed.set("cores", optional(resources.cores.into(), 0));
    typed.set("gpus", optional(resources.gpus.into(), 0));
    if resources.memory_mib > 0 {
        typed.set("memory", format!("{}M", resources.memory_mib));
    }
    typed.set("needs", limits.join(","));
    typed.set("slots", optional(job.slots.into(), 1));
    typed.set("retries", optional(job.retries.into(), 0));
    typed.set("priority", optional(job.priority.into(), 0));
    typed.set("max_parallel", job.max_parallel.map_or_else(String::new, |most| most.to_string()));
    typed.set(
        "time_limit",
        job.limit_s.map_or_else(String::new, |seconds| Seconds(seconds).to_string()),
    );

    typed.set("inputs", job.inputs.join(", "));
    typed.set("store", job.stores.0.join(", "));
    typed.set("store_in", &job.stores.1);
    let pairs: Vec<String> =
        job.variables.iter().map(|(name, value)| format!("{name}={value}")).collect();
    typed.set("variables", pairs.join("\n"));
}

/// Parses the form, and records an error for each invalid field.
pub fn read(typed: &mut Typed) -> NewJob {
    let mut job = one(typed);
    job.id = typed.get("id").to_owned();

    job.many = match typed.get("many") {
        "numbers" => {
            typed.needed("numbers", "Which numbers? For example 1-100");
            typed.read::<Numbers>("numbers");
            Many::Numbers(typed.get("numbers").to_owned())
        }
        // Only require the container's name here: `list_files` lists its files later.
        "files" => {
            typed.needed("from", "Which container?");
            Many::One
        }
        "lines" => {
            typed.needed("lines", "Write a line for each task");

            // Without a `{}` placeholder, a program gets the line as its last argument, but a shell
            // script would never see the line.
            let command = typed.get("command");
            if shell::needs_shell(command) && !script::has_mark(command) && !command.contains(ENTRY)
            {
                typed.refuse("command", "write {} where the line belongs");
            }

            let lines = typed.get("lines").lines().map(str::trim).filter(|line| !line.is_empty());
            Many::Lines(lines.map(str::to_owned).collect())
        }
        _ => Many::One,
    };

    let inputs = typed.get("inputs").split(',').map(str::trim).filter(|input| !input.is_empty());
    job.inputs = inputs.map(str::to_owned).collect();
    let patterns =
        typed.get("store").split(',').map(str::trim).filter(|pattern| !pattern.is_empty());
    job.stores = (patterns.map(str::to_owned).collect(), typed.get("store_in").to_owned());
    job.max_parallel = u32::try_from(typed.number("max_parallel", (1, i32::MAX.into()), 0))
        .ok()
        .filter(|most| *most > 0);
    job
}

fn demand(typed: &mut Typed) -> Demand {
    let cores = typed.number("cores", (1, 65_536), 0);
    let gpus = typed.number("gpus", (1, 65_536), 0);
    let memory: Option<Memory> = typed.read("memory");
    let needs = typed.get("needs").split(',').map(str::trim).filter(|limit| !limit.is_empty());

    Demand {
        resources: Resources {
            cores: u32::try_from(cores).unwrap_or(0),
            memory_mib: memory.map_or(0, Memory::mib),
            gpus: u32::try_from(gpus).unwrap_or(0),
        },
        limits: needs.map(str::to_owned).collect(),
        ..Demand::default()
    }
}

/// Parses the fields that the schedule form shares: the command, and where and how it runs.
pub fn one(typed: &mut Typed) -> NewJob {
    let command = typed.needed("command", "What is to run?").replace("\r\n", "\n");
    let words = shell::split(&shell::line(&command));
    if words.is_none() {
        typed.refuse("command", "a quote is not closed");
    }

    let mut variables = Vec::new();
    for line in typed.get("variables").to_owned().lines().filter(|line| !line.trim().is_empty()) {
        match line.split_once('=') {
            Some((name, value)) if !name.trim().is_empty() => {
                variables.push((name.trim().to_owned(), value.trim_end().to_owned()));
            }
            _ => typed.refuse("variables", format!("`{line}` is not of the form NAME=VALUE")),
        }
    }

    let limit: Option<Seconds> = typed.read("time_limit");
    NewJob {
        pool: typed.needed("pool", "Which pool? It may be created later"),
        words: words.unwrap_or_default(),
        priority: i16::try_from(typed.number("priority", (-1_000, 1_000), 0)).unwrap_or(0),
        slots: u16::try_from(typed.number("slots", (1, u16::MAX.into()), 1)).unwrap_or(1),
        retries: i32::try_from(typed.number("retries", (-1, i32::MAX.into()), 0)).unwrap_or(0),
        limit_s: limit.map(|Seconds(seconds)| seconds),
        variables,
        request: demand(typed),
        ..NewJob::default()
    }
}

pub fn pools(ask: &PageRequest) -> Vec<String> {
    let account = ask.visitor.caller.account;
    ask.console
        .api
        .engine
        .read(|cluster| cluster.pools(account, None).map(|pool| pool.id.to_string()).collect())
}

/// The containers that the visitor may read, except the containers of files sent with jobs.
fn containers(ask: &PageRequest) -> Vec<String> {
    let account = ask.visitor.caller.account;
    let names: Vec<String> = ask.console.api.engine.read(|cluster| {
        let page = cluster.blobs().list_containers(account, "", "", CONTAINERS_SHOWN);
        page.items.iter().map(|one| one.name.to_string()).collect()
    });

    let is_own =
        |name: &String| !name.starts_with(FILES_PREFIX) && ask.has_container(Right::Read, name);
    names.into_iter().filter(is_own).collect()
}

/// Adds what the form only names: a copied process, and a container's files. Prevents the shell
/// from running lines as commands.
pub fn expand(ask: &PageRequest, typed: &mut Typed, job: &mut NewJob) {
    match JobId::new(typed.get("starts_like")) {
        Ok(id) => job.copied = original(ask, typed, &id).and_then(|original| original.copied),
        Err(_) if typed.get("starts_like").is_empty() => {}
        Err(error) => typed.refuse("starts_like", error.to_string()),
    }

    list_files(ask, typed, job);
    if let (Many::Lines(lines), [_, _, script]) = (&job.many, &job.words[..])
        && shell::needs_shell(typed.get("command"))
        && let Some(words) = script::with_arguments(script, lines)
    {
        job.words = words;
    }
}

/// Adds one task per file of a container, if the user chose that option.
fn list_files(ask: &PageRequest, typed: &mut Typed, job: &mut NewJob) {
    if typed.get("many") != "files" || typed.get("from").is_empty() {
        return;
    }

    let from = typed.get("from").to_owned();
    let (container, prefix) = from.split_once('/').unwrap_or((&from, ""));
    let files = stored(ask, container, prefix, None);
    if files.is_empty() {
        typed.refuse(
            "from",
            format!("there are no files in `{from}`, or they belong to another person"),
        );
    }

    job.many = Many::Lines(files.into_iter().map(|(name, _)| name).collect());
    job.inputs.push(format!("{container}/{{}}"));
}

/// Renders the fields for the command and the pool.
pub fn first_fields(ask: &PageRequest, typed: &Typed) -> Markup {
    let command = Field {
        name: "command",
        label: "Command",
        hint: "As in a terminal; several lines are a script",
        rows: Some(4),
        ..Field::default()
    };
    html! {
        (command.shown(typed))
        (Field { name: "pool", label: "Pool", choices: &pools(ask), ..Field::default() }.shown(typed))
    }
}

/// Whether the initially collapsed part of the form has input or an error.
pub fn has_more(typed: &Typed, own: &[&str]) -> bool {
    let names = own.iter().chain(&[
        "gpus",
        "needs",
        "slots",
        "retries",
        "time_limit",
        "priority",
        "variables",
    ]);
    names.into_iter().any(|name| !typed.get(name).is_empty() || typed.why(name).is_some())
}

pub fn size_fields(typed: &Typed) -> Markup {
    let field = |name, label, hint| Field { name, label, hint, ..Field::default() }.shown(typed);
    html! {
        div.row {
            (field("cores", "Cores", "For each task; empty: tasks share them"))
            (field("memory", "Memory", "For each task, e.g. 4G"))
        }
    }
}

/// Renders the optional settings that any command can have.
pub fn last_fields(typed: &Typed) -> Markup {
    let field = |name, label, hint| Field { name, label, hint, ..Field::default() }.shown(typed);
    html! {
        (field("gpus", "GPUs", "For each task"))
        (field("needs", "Limits", "That each task counts against, e.g. licences"))
        (field("slots", "Slots", "Of the node's, that each task takes; 1 if empty"))
        (field("retries", "Retries", "Of a task that fails; -1: until it succeeds"))
        (field("time_limit", "Time limit of a task", "For example 90s, 10m or 1h30m"))
        (field("priority", "Priority", "-1000 to 1000; higher runs first"))
        (Field { name: "variables", label: "Variables", hint: "NAME=VALUE, one on each line", rows: Some(2), ..Field::default() }.shown(typed))
    }
}

pub fn fields(ask: &PageRequest, typed: &Typed) -> Markup {
    let field = |name, label, hint| Field { name, label, hint, ..Field::default() }.shown(typed);
    let choice = |value: &str, label: &str| {
        html! { label { input type="radio" name="many" value=(value) checked[typed.get("many") == value]; " " (label) } }
    };
    let containers = containers(ask);
    let lines = Field {
        name: "lines",
        label: "Lines",
        hint: "{} in the command stands for the line, {.} for it without its ending",
        rows: Some(5),
        ..Field::default()
    };

    html! {
        (first_fields(ask, typed))
        @if !typed.get("starts_like").is_empty() {
            (field("starts_like", "Start like the job", "With its folder, standard input and script; a script gets the command's words after the first"))
        }
        fieldset.choices {
            legend { "Tasks" }
            (choice("one", "One")) (choice("numbers", "One for each number")) (choice("lines", "One for each line"))
            (choice("files", "One for each file of a container"))
        }
        div.of-numbers { (field("numbers", "Numbers", "For example 1-100 or 0-1000:10; {} in the command stands for the number")) }
        div.of-lines { (lines.shown(typed)) }
        div.of-files { (Field { name: "from", label: "Container", hint: "Or a folder of it, as in scenes/shot-12/; {} in the command stands for the file", choices: &containers, ..Field::default() }.shown(typed)) }
        (Field { name: "inputs", label: "Input files", hint: "Storage containers whose files each task gets, e.g. tools, scenes/shot-12/", choices: &containers, ..Field::default() }.shown(typed))
        div.row {
            (field("store", "Results to keep", "Files that are stored when a task ends, e.g. out/*.png"))
            (Field { name: "store_in", label: "In the container", hint: "Below JOB/TASK/; your default container if empty", choices: &containers, ..Field::default() }.shown(typed))
        }
        (size_fields(typed))
        details open[has_more(typed, &["id", "max_parallel"])] {
            summary { "More" }
            (field("id", "Id of the job", "A generated one if empty"))
            (field("max_parallel", "Most tasks at once", ""))
            (last_fields(typed))
        }
    }
}

/// Returns the destination of the tasks' results, and creates its container if needed.
async fn stores(ask: &PageRequest, typed: &mut Typed, job: &NewJob) -> Option<Store> {
    let (patterns, container) = &job.stores;
    if patterns.is_empty() {
        return None;
    }

    let caller = &ask.visitor.caller;
    let named = Some(container.as_str()).filter(|name| !name.is_empty());
    let granted = results::grant(&ask.console.api, caller, named).await;
    let grant = granted.map_err(|error| typed.refuse("store_in", error.text())).ok()?;
    Some(grant.store(&format!("{}/{}", ask.console.blob_url, caller.name), patterns))
}

pub async fn make(ask: &PageRequest, typed: &mut Typed) -> Result<Option<String>, Error> {
    let mut job = read(typed);
    expand(ask, typed, &mut job);

    let id = match job.id.as_str() {
        "" => format!("job-{}", &uuid::Uuid::new_v4().simple().to_string()[..8]),
        id => id.to_owned(),
    };

    let stores = if typed.is_good() { stores(ask, typed, &job).await } else { None };
    let new = match job.submission(&id, stores) {
        Ok(new) if typed.is_good() => {
            Submission { key: uuid::Uuid::new_v4().simple().to_string(), ..new }
        }
        Ok(_) => return Ok(None),
        Err(why) => {
            if typed.is_good() {
                typed.refuse("numbers", why);
            }
            return Ok(None);
        }
    };

    for request in new.into_requests() {
        submission::submit(&ask.console.api, &ask.visitor.caller, &request, None).await?;
    }
    Ok(Some(link(&["jobs", &id])))
}

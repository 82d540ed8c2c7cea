//! Turns the texts in the job form's fields into a [`JobDescription`], and back. Pure.

use super::{FormValues, packages};
use lote_api::job_control::description::tasks::{
    FileSource, JobCommand, Shell, TaskDescription, TaskValues,
};
use lote_api::job_control::description::{JobDescription, JobSettings};
use lote_api::stored_jobs::has_stored_paths;
use lote_sweeps::sweep::uses_values;
use lote_types::model::{EnvironmentSetting, Resources, TaskResources};
use lote_types::parse::array_ranges::TaskNumbers;
use lote_types::parse::duration::Seconds;
use lote_types::parse::{MemorySize, shell};
use lote_types::spec::stored_job::{InputPath, STORAGE_PREFIX, without_prefix};

/// Maximum number of tasks that are created individually.
const INDIVIDUAL_TASKS_MAX: u64 = 100_000;

/// Whether the form, filled with this job and left unchanged, makes the same tasks.
pub fn can_hold(job: &JobDescription) -> bool {
    let mut values = FormValues::default();
    fill(&mut values, job);
    let copy = parse(&mut values, Some(job));

    // A browser turns a carriage return in a field into a line end, or drops it.
    let has_carriage_return = values.values.iter().any(|(_, value)| value.contains('\r'));
    values.is_valid()
        && !has_carriage_return
        && copy.tasks.is_stored == job.tasks.is_stored
        && copy.tasks.expand().is_ok_and(|tasks| job.tasks.expand() == Ok(tasks))
}

pub fn fill(values: &mut FormValues, job: &JobDescription) {
    let JobDescription { tasks, settings } = job;
    values.set("command", command_text(&tasks.command));
    match (&tasks.selection, &tasks.values) {
        (Some(source), _) if tasks.is_stored => {
            values.set("many", "files");
            values.set("from", format!("{STORAGE_PREFIX}{}", source.path));
        }
        (_, TaskValues::Numbers(numbers)) => {
            values.set("many", "numbers");
            values.set("numbers", numbers);
        }
        (_, TaskValues::List(list)) => {
            values.set("many", "lines");
            values.set("lines", list.rows.concat().join("\n"));
        }
        (_, TaskValues::One | TaskValues::LongList) => values.set("many", "one"),
    }

    values.set("inputs", join_paths(&typed_inputs(tasks)));
    values.set("store", join_paths(&tasks.patterns));
    let store_in = tasks.store_in.as_deref().filter(|_| !tasks.patterns.is_empty());
    values.set("store_in", store_in.unwrap_or_default());
    let pairs = tasks.variables.iter().map(|own| format!("{}={}", own.name, own.value));
    values.set("variables", Vec::from_iter(pairs).join("\n"));

    fill_settings(values, settings);
}

fn fill_settings(values: &mut FormValues, settings: &JobSettings) {
    let TaskResources { resources, limits, .. } = settings.request.clone().unwrap_or_default();
    let optional = |number: i64, default: i64| {
        if number == default { String::new() } else { number.to_string() }
    };

    values.set("pool", &settings.pool);
    packages::fill(values, &settings.packages);
    values.set("cores", optional(resources.cores.into(), 0));
    values.set("gpus", optional(resources.gpus.into(), 0));
    if resources.memory_mib > 0 {
        values.set("memory", format!("{}M", resources.memory_mib));
    }
    values.set("needs", limits.join(","));

    values.set("slots", optional(settings.slots.unwrap_or(1).into(), 1));
    values.set("retries", optional(settings.retries.into(), 0));
    values.set("priority", optional(settings.priority.into(), 0));
    values.set("max_parallel", optional(settings.max_parallel.unwrap_or(0).into(), 0));
    if let Some(seconds) = settings.time_limit_s {
        values.set("time_limit", Seconds(seconds));
    }
}

/// A command as its field shows it, which is empty for a script.
fn command_text(command: &JobCommand) -> String {
    if let JobCommand::Line { line, .. } = command {
        return line.trim().replace("\r\n", "\n");
    }

    let words = command.words();
    let text = shell::join(&words);
    if shell::needs_shell(&text) { shell::quote_for_shell(&words) } else { text }
}

/// The inputs as the user would type them.
pub fn typed_inputs(tasks: &TaskDescription) -> Vec<String> {
    let as_typed =
        |input: &String| if tasks.is_stored { InputPath::as_typed(input) } else { input.clone() };
    tasks.inputs.iter().map(as_typed).collect()
}

/// Parses the form, and records an error for each invalid field. What has no field comes from the
/// `original` of a copy. A selection of files has no rows yet.
pub fn parse(values: &mut FormValues, original: Option<&JobDescription>) -> JobDescription {
    let JobDescription { mut tasks, mut settings } = parse_common(values, original);
    let max_parallel = values.number("max_parallel", 1..=i32::MAX.into(), 0);
    settings.max_parallel = u32::try_from(max_parallel).ok().filter(|max| *max > 0);

    match values.get("many") {
        "numbers" => tasks.values = parse_numbers(values),
        "lines" => {
            let text = values.require("lines", "Enter one line for each task");
            let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
            tasks.values = TaskValues::of_lines(lines.map(str::to_owned));
        }
        "files" => {
            let from = values.require("from", "Enter a storage container");
            let path = without_prefix(&from).to_owned();
            tasks.selection =
                (!from.is_empty()).then(|| FileSource { path, ..FileSource::default() });
            tasks.values = TaskValues::of_lines([]);
        }
        _ => {}
    }
    check_use_of_values(values, &tasks, original.map(|job| &job.tasks));

    let inputs = split_paths(values.get("inputs"));
    let store_in = values.get("store_in");
    tasks.patterns = split_paths(values.get("store"));
    tasks.is_stored =
        tasks.selection.is_some() || has_stored_paths(&inputs, &tasks.patterns, store_in);
    tasks.inputs = inputs.iter().map(|input| without_prefix(input).to_owned()).collect();
    tasks.store_in = (!store_in.is_empty()).then(|| store_in.to_owned());

    let keeps_pipefail =
        original.is_some_and(|job| job.tasks.has_pipefail && job.tasks.command == tasks.command);
    tasks.has_pipefail =
        tasks.is_stored && (keeps_pipefail || matches!(tasks.command, JobCommand::Line { .. }));
    JobDescription { tasks, settings }
}

fn parse_numbers(values: &mut FormValues) -> TaskValues {
    values.require("numbers", "Enter the numbers, for example 1-100");
    let Some(numbers) = values.parse::<TaskNumbers>("numbers") else { return TaskValues::One };

    let is_one_array = numbers.ranges().len() == 1 && numbers.width() == 0;
    if !is_one_array && numbers.count() > INDIVIDUAL_TASKS_MAX {
        let reason = format!(
            "this list would create more than {INDIVIDUAL_TASKS_MAX} tasks; for a job of that \
             size, enter a single range, e.g. 1-200000"
        );
        values.add_error("numbers", reason);
    }
    TaskValues::Numbers(numbers)
}

/// A line of shell without a placeholder would get each value at its end. The form does not show
/// that, so it accepts such a line only if the original job has run it in this way.
fn check_use_of_values(
    values: &mut FormValues,
    tasks: &TaskDescription,
    original: Option<&TaskDescription>,
) {
    let has_list = |tasks: &TaskDescription| matches!(tasks.values, TaskValues::List(_));
    let is_unchanged = original.is_some_and(|old| has_list(old) && old.command == tasks.command);
    if let JobCommand::Line { line, .. } = &tasks.command
        && has_list(tasks)
        && !is_unchanged
        && !uses_values(line)
        && !tasks.templates().has_variables_per_entry()
    {
        let value = if tasks.selection.is_some() { "file" } else { "line" };
        let reason = format!("write {{}} in the command where each {value} should be inserted");
        values.add_error("command", reason);
    }
}

/// Parses the fields that the schedule form shares: the command, and where and how it runs.
pub fn parse_common(values: &mut FormValues, original: Option<&JobDescription>) -> JobDescription {
    let tasks = TaskDescription {
        command: parse_command(values, original.map(|job| &job.tasks.command)),
        variables: parse_variables(values),
        ..TaskDescription::default()
    };

    let kept = original.map(|job| job.settings.clone()).unwrap_or_default();
    let time_limit: Option<Seconds> = values.parse("time_limit");
    let settings = JobSettings {
        pool: values.require("pool", "Enter a pool; it does not have to exist yet"),
        priority: i16::try_from(values.number("priority", -1_000..=1_000, 0)).unwrap_or(0),
        slots: u16::try_from(values.number("slots", 1..=u16::MAX.into(), 1)).ok(),
        retries: i32::try_from(values.number("retries", -1..=i32::MAX.into(), 0)).unwrap_or(0),
        time_limit_s: time_limit.map(|Seconds(seconds)| seconds),
        packages: packages::parse(values),
        request: parse_request(values, kept.request.clone().unwrap_or_default()),
        ..kept
    };
    JobDescription { tasks, settings }
}

fn parse_command(values: &mut FormValues, original: Option<&JobCommand>) -> JobCommand {
    let text = values.get("command").replace("\r\n", "\n");
    match original {
        // These lines belong to the original's rows, which the user may have changed.
        Some(JobCommand::OwnLines { .. }) | None => {}
        Some(command) if command_text(command) == text => return command.clone(),
        Some(_) => {}
    }

    let was_line = matches!(original, Some(JobCommand::Line { .. }));
    if !text.is_empty() && (was_line || shell::needs_shell(&text)) {
        return JobCommand::Line { shell: Shell::Bash, line: text };
    }

    // Unlike a node, a terminal drops a comment.
    let words = shell_words::split(&text);
    match &words {
        Err(_) => values.add_error("command", "the command has an unclosed quote"),
        Ok(words) if words.is_empty() => values.add_error("command", "Enter a command"),
        Ok(_) => {}
    }
    JobCommand::Words(words.unwrap_or_default())
}

fn parse_variables(values: &mut FormValues) -> Vec<EnvironmentSetting> {
    let mut variables = Vec::new();
    let lines = values.get_untrimmed("variables").to_owned();
    for line in lines.lines().filter(|line| !line.trim().is_empty()) {
        match line.split_once('=') {
            Some((name, _)) if name.trim().contains(char::is_whitespace) => {
                let reason = format!("`{}` is not a valid variable name", name.trim());
                values.add_error("variables", reason);
            }
            Some((name, value)) if !name.trim().is_empty() => {
                let name = name.trim().to_owned();
                variables.push(EnvironmentSetting { name, value: value.to_owned() });
            }
            _ => values.add_error("variables", format!("`{line}` is not of the form NAME=VALUE")),
        }
    }
    variables
}

/// `kept` has the parts of the request that have no field.
fn parse_request(values: &mut FormValues, kept: TaskResources) -> Option<TaskResources> {
    let cores = values.number("cores", 1..=65_536, 0);
    let gpus = values.number("gpus", 1..=65_536, 0);
    let memory: Option<MemorySize> = values.parse("memory");
    let needs = values.get("needs").split(',').map(str::trim).filter(|limit| !limit.is_empty());

    let request = TaskResources {
        resources: Resources {
            cores: u32::try_from(cores).unwrap_or(0),
            memory_mib: memory.map_or(0, MemorySize::mib),
            gpus: u32::try_from(gpus).unwrap_or(0),
        },
        limits: needs.map(str::to_owned).collect(),
        gpu_type: kept.gpu_type.filter(|_| gpus > 0),
        ..kept
    };
    (request != TaskResources::default()).then_some(request)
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

#[cfg(test)]
mod tests {
    use super::*;

    fn line(text: &str) -> JobCommand {
        JobCommand::Line { shell: Shell::Bash, line: text.to_owned() }
    }

    fn words(text: &str) -> JobCommand {
        JobCommand::Words(text.split(' ').map(str::to_owned).collect())
    }

    #[test]
    fn a_path_with_a_comma_stands_in_quotes() {
        let paths = ["lote:a/1,2.txt", "b c"].map(str::to_owned);
        assert_eq!(split_paths(" \"lote:a/1,2.txt\" ,b c,"), paths);
        assert_eq!(split_paths(&join_paths(&paths)), paths);
    }

    #[test]
    fn a_command_is_read_as_a_terminal_or_its_original_job_would() {
        for (typed, original, expected) in [
            ("echo a#b '#c' # it's a comment", None, words("echo a#b #c")),
            ("a | b", None, line("a | b")),
            ("cd new", Some(line("cd old")), line("cd new")),
            ("a\r\nb", Some(line("\na\nb\n")), line("\na\nb\n")),
            ("", Some(JobCommand::Script), JobCommand::Script),
            ("echo else", Some(JobCommand::Script), words("echo else")),
        ] {
            let mut values = FormValues::default();
            values.set("command", typed);
            assert_eq!(parse_command(&mut values, original.as_ref()), expected);
            assert!(values.is_valid(), "{typed}");
        }
    }

    #[test]
    fn the_form_holds_only_the_jobs_that_it_would_make_again() {
        let own_lines =
            |text: &str| JobCommand::OwnLines { shell: Shell::Bash, lines: vec![text.to_owned()] };
        for (command, value, is_held) in [
            (line("wc {} | cat"), "it's a b", true),
            (line("wc -l"), "a", true),
            (words("ls ~/a"), "a", true),
            (own_lines("a | b"), "a | b", true),
            (own_lines("./fit"), "fit", false),
            (words("wc"), "a\nb", false),
            (words("wc"), " a", false),
            (line("tr -d '\r' <{}"), "a", false),
        ] {
            let values = TaskValues::of_lines([value.to_owned()]);
            let job = JobDescription {
                tasks: TaskDescription { command, values, ..TaskDescription::default() },
                settings: JobSettings { pool: "p".to_owned(), ..JobSettings::default() },
            };
            assert_eq!(can_hold(&job), is_held, "{job:?}");
        }
    }
}

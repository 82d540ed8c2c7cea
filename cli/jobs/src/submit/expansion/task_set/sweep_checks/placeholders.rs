//! Finds placeholders that stay as they were typed: in a single task, in a script or in an option.
//! Pure.

use crate::submit::TaskTemplate;
use crate::submit::expansion::task_set::Sweep;
use crate::submit::local_job::command_source::{CommandSource, is_empty_command};
use lote_api::job_control::submission::warnings::find_variables;
use lote_sweeps::column_names;
use lote_sweeps::programs::{SHELLS, program_name};
use lote_sweeps::shell_line::ShellLine;
use lote_types::parse::braces::{Braced, find_braced};
use lote_types::parse::parallel_placeholders::Placeholder;

/// Options whose braces are data, or are checked with the command.
const OPTIONS_WITH_OWN_RULES: [&str; 4] = ["colsep", "each", "shell", "table"];
/// The other options whose placeholders a sweep replaces.
const TEMPLATE_OPTIONS: [&str; 5] = ["env", "input", "stderr", "stdout", "store"];
/// The variables from which a script of a sweep can read its task's input or number.
const INPUT_VARIABLES: [&str; 5] =
    ["1", "AZ_BATCH_TASK_ID", "LOTE_ARRAY_INDEX", "LOTE_ENTRY", "SLURM_ARRAY_TASK_ID"];

pub fn check_list(tasks: &TaskTemplate, sweep: &Sweep) -> Vec<String> {
    let mut warnings = Vec::from_iter(check_column_variables(&sweep.list.command, &sweep.names));
    warnings.extend(check_script(tasks, "LOTE_ENTRY"));
    warnings.extend(check_options(tasks, &sweep.names));
    warnings
}

/// Checks a range or a single task.
pub fn check_without_list(tasks: &TaskTemplate, is_input_piped: bool) -> Vec<String> {
    let in_command = if tasks.array.is_some() {
        check_script(tasks, "LOTE_ARRAY_INDEX")
    } else {
        check_single_task(&tasks.command, is_input_piped)
    };
    in_command.into_iter().chain(check_options(tasks, &[])).collect()
}

fn is_placeholder(braced: &Braced<'_>) -> bool {
    Placeholder::of(braced).is_some() && !braced.is_after('$')
}

/// Finds `${sample}` where the column `{sample}` is meant.
fn check_column_variables(command: &[String], names: &[String]) -> Option<String> {
    let text = command.join("\n");
    let name = names.iter().find(|name| {
        text.contains(&format!("${{{name}}}")) && !ShellLine::parse(&text).sets_variable(name)
    })?;
    Some(format!("`${{{name}}}` is a shell variable; write `{{{name}}}` to use the table's column"))
}

/// Many programs give `{}` or `{3}` a meaning of their own, so a placeholder counts only if it has
/// a modifier, or if a pipe offers the values for it.
fn check_single_task(command: &[String], is_input_piped: bool) -> Option<String> {
    let is_meant = |braced: &Braced<'_>| {
        braced.inside.ends_with(['.', '/', '#']) || (is_input_piped && braced.inside.is_empty())
    };
    let found = command.iter().flat_map(|word| find_braced(word));
    let placeholder = found.filter(is_placeholder).find(is_meant)?.text;

    let remedy = if is_input_piped {
        "`lote submit COMMAND :::: -` creates a task for each line of standard input"
    } else {
        "`lote submit COMMAND ::: VALUE...` creates a task for each value"
    };
    Some(format!(
        "`{placeholder}` is not replaced, because the job has no list of inputs; {remedy}"
    ))
}

/// Checks the shell script of a sweep, unless it reads its input from a variable such as
/// `variable`.
fn check_script(tasks: &TaskTemplate, variable: &str) -> Option<String> {
    if tasks.source != CommandSource::Script {
        return None;
    }

    let script = String::from_utf8_lossy(tasks.input.as_ref()?);
    let first_line = script.lines().next()?;
    let is_for_shell = !first_line.starts_with("#!")
        || first_line.split_whitespace().any(|word| SHELLS.contains(&program_name(word)));
    let variables = find_variables(&script);
    if !is_for_shell || INPUT_VARIABLES.iter().any(|name| variables.contains(name)) {
        return None;
    }

    let commands: String =
        script.split_inclusive('\n').filter(|line| !is_empty_command(line)).collect();
    let placeholder = find_braced(&commands).find(is_placeholder)?.text;
    Some(format!("`{placeholder}` is not replaced in a script; use \"${variable}\" instead"))
}

/// Checks every option that takes a value. `names` are the columns of `--table`.
fn check_options(tasks: &TaskTemplate, names: &[String]) -> Vec<String> {
    let mut warnings = Vec::new();
    for (option, value) in tasks.typed.with_braces() {
        let is_json = value.contains("{\"");
        let is_filled = tasks.is_sweep() && TEMPLATE_OPTIONS.contains(&option.as_str());
        if is_json || is_filled || OPTIONS_WITH_OWN_RULES.contains(&option.as_str()) {
            continue;
        }

        // A single task has the number 1.
        let is_number =
            |text: &str| text == "{}" && ["stderr", "stdout"].contains(&option.as_str());
        let stays = |braced: &Braced<'_>| {
            (is_placeholder(braced) && !is_number(braced.text))
                || column_names::count_known(braced.text, names) > 0
        };
        let Some(Braced { text, .. }) = find_braced(value).find(stays) else { continue };

        let remedy = match option.as_str() {
            _ if !tasks.is_sweep() => "the job has no list of inputs".to_owned(),
            "cwd" => format!("change the folder with --shell 'cd {text} && COMMAND'"),
            _ => "placeholders work only in the command, --shell, --env, --input, --store, \
                  --stdout and --stderr"
                .to_owned(),
        };
        warnings.push(format!("`{text}` is not replaced in --{option}; {remedy}"));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_single_task_is_warned_only_of_braces_that_are_meant_for_lote() {
        for (command, is_input_piped, is_warned) in [
            ("convert x {.}.png", false, true),
            ("gzip {}", true, true),
            ("find . -exec rm {} ;", false, false),
            ("grep -E [0-9]{3} ${1} ${#}", true, false),
        ] {
            let warning = check_single_task(&[command.to_owned()], is_input_piped);
            assert_eq!(warning.is_some(), is_warned, "{command}");
        }
    }
}

//! Finds placeholders that stay as they were typed: in a single task, in a script or in an option.
//! Pure.

use crate::submit::TaskTemplate;
use crate::submit::expansion::column_names;
use crate::submit::expansion::command_source::{CommandSource, is_empty_command};
use crate::submit::expansion::task_set::Sweep;
use lote_files::find_script::{INTERPRETERS, PYTHON};
use lote_types::parse::braces::{Braced, find_braced};
use lote_types::parse::parallel_placeholders::Placeholder;
use lote_types::parse::script::{SHELLS, program_name};

/// Options whose braces are data, or are checked with the command.
const OPTIONS_WITH_OWN_RULES: [&str; 4] = ["colsep", "each", "shell", "table"];
/// The other options whose placeholders a sweep replaces.
const TEMPLATE_OPTIONS: [&str; 5] = ["env", "input", "stderr", "stdout", "store"];
/// Programs that give `{}` in their arguments a meaning of their own.
const PROGRAMS_WITH_BRACES: [&str; 8] =
    ["fd", "fdfind", "find", "jq", "lote", "parallel", "rush", "xargs"];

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
    let text = command.join(" ");
    let name = names.iter().find(|name| {
        let is_assigned =
            text.contains(&format!("{name}=")) || text.contains(&format!("{name} in"));
        text.contains(&format!("${{{name}}}")) && !is_assigned
    })?;
    Some(format!("`${{{name}}}` is a shell variable; write `{{{name}}}` to use the table's column"))
}

/// Finds a placeholder in shell code or in a command that has no values for it. Braces are common
/// in other code, so the search ends where such code may begin.
fn find_likely_placeholder(text: &str) -> Option<&str> {
    let mut program = "";
    for word in text.split([' ', '\t', '\n', '|', ';', '(']) {
        let is_interpreter = INTERPRETERS.contains(&program) || program.starts_with(PYTHON);
        let starts_code = is_interpreter && !SHELLS.contains(&program) && is_code_option(word);
        if starts_code || word.contains("{\"") || PROGRAMS_WITH_BRACES.contains(&program_name(word))
        {
            return None;
        }

        let mut placeholders = find_braced(word).filter(is_placeholder);
        if let Some(placeholder) = placeholders.find(|braced| !is_repetition(braced)) {
            return Some(placeholder.text);
        }

        if !word.starts_with('-') {
            program = program_name(word);
        }
    }
    None
}

/// Whether an interpreter's next argument is code, as after `python -c` or `perl -pe`.
fn is_code_option(word: &str) -> bool {
    word == "-" || word.starts_with("<<") || (word.starts_with('-') && word.ends_with(['c', 'e']))
}

/// Whether the braces are likely the `{3}` of a regular expression.
fn is_repetition(braced: &Braced<'_>) -> bool {
    braced.inside.starts_with(|letter: char| letter.is_ascii_digit())
        && braced
            .before
            .ends_with(|letter: char| letter.is_alphanumeric() || "]).".contains(letter))
}

fn check_single_task(command: &[String], is_input_piped: bool) -> Option<String> {
    let text = command.join(" ");
    let placeholder = find_likely_placeholder(&text)?;
    let remedy = if is_input_piped {
        "`lote submit COMMAND :::: -` creates a task for each line of standard input"
    } else {
        "`lote submit COMMAND ::: VALUE...` creates a task for each value"
    };
    Some(format!(
        "`{placeholder}` is not replaced, because the job has no list of inputs; {remedy}"
    ))
}

/// Checks the shell script of a sweep. `variable` has each task's input.
fn check_script(tasks: &TaskTemplate, variable: &str) -> Option<String> {
    if tasks.source != CommandSource::Script {
        return None;
    }

    let script = String::from_utf8_lossy(tasks.input.as_ref()?);
    let first_line = script.lines().next()?;
    let is_for_shell = !first_line.starts_with("#!")
        || first_line.split_whitespace().any(|word| SHELLS.contains(&program_name(word)));
    if !is_for_shell {
        return None;
    }

    let commands: String =
        script.split_inclusive('\n').filter(|line| !is_empty_command(line)).collect();
    let placeholder = find_likely_placeholder(&commands)?;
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
    fn braces_of_other_programs_are_no_placeholders() {
        for (command, expected) in [
            ("gzip {}", Some("{}")),
            ("python train.py --rate={1}", Some("{1}")),
            ("bash -c awk '{print}' < {} > out", Some("{}")),
            ("sh -c convert x {.}.png", Some("{.}")),
            ("find . -exec rm {} ;", None),
            ("bash -c ls|xargs -I{} echo {}", None),
            ("/usr/bin/python3.13 -u -c print({})", None),
            ("perl -pe s/a{}//", None),
            ("grep -E [0-9]{3}-a{2} ${1}", None),
            ("curl -d {\"a\": {}}", None),
        ] {
            assert_eq!(find_likely_placeholder(command), expected, "{command}");
        }
    }
}

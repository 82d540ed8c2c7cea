//! Finds placeholders that stay as they were typed: in a command, in a script or in an option.
//! Pure.

use super::shell_syntax::{SHELLS, program_name};
use crate::find_script::{INTERPRETERS, PYTHON};
use crate::submit::TaskTemplate;
use crate::submit::expansion::column_names;
use crate::submit::expansion::column_names::{find_braced, is_built_in, looks_like_name};
use crate::submit::expansion::command_source::{CommandSource, is_empty_command};
use crate::submit::expansion::task_set::Sweep;
use anyhow::ensure;

/// Options whose placeholders are replaced and have their own checks, or whose braces are data.
const OPTIONS_WITH_OWN_RULES: [&str; 6] = ["colsep", "each", "shell", "stderr", "stdout", "table"];
/// Programs that give `{}` in their arguments a meaning of their own.
const PROGRAMS_WITH_BRACES: [&str; 8] =
    ["fd", "fdfind", "find", "jq", "lote", "parallel", "rush", "xargs"];
/// The variables of GNU parallel's jobs, each with the placeholder that has the same value.
const PARALLEL_VARIABLES: [(&str, &str); 2] =
    [("PARALLEL_JOBSLOT", "{%}"), ("PARALLEL_SEQ", "{#}")];

pub fn check_list(tasks: &TaskTemplate<'_>, sweep: &Sweep) -> anyhow::Result<Vec<String>> {
    let command = &sweep.list.command;
    let templates = command.iter().map(String::as_str).chain(sweep.output.paths());

    let mut warnings = Vec::from_iter(check_parallel_forms(templates));
    warnings.extend(check_column_names(tasks, sweep)?);
    warnings.extend(check_column_variables(command, &sweep.names));
    warnings.extend(check_script(tasks, "LOTE_ENTRY"));
    warnings.extend(check_options(tasks, &sweep.names));
    Ok(warnings)
}

/// Checks a range or a single task.
pub fn check_without_list(tasks: &TaskTemplate<'_>, is_input_piped: bool) -> Vec<String> {
    let output = tasks.output.templates();
    let command = if tasks.array.is_some() { tasks.command } else { &[] };

    let in_command = in_braces(command.iter().map(String::as_str))
        .filter(|text| is_built_in(text) || is_parallel_form(text));
    let literal = in_command.chain(in_braces(output.paths())).find(|text| *text != "{}");
    let mut warnings = Vec::from_iter(literal.map(|text| {
        format!(
            "`{text}` is not replaced; without a list of inputs, the only placeholder is `{{}}`"
        )
    }));

    if tasks.array.is_some() {
        warnings.extend(check_script(tasks, "LOTE_ARRAY_INDEX"));
    } else {
        warnings.extend(check_single_task(tasks.command, is_input_piped));
    }
    warnings.extend(check_options(tasks, &[]));
    warnings
}

fn in_braces<'a>(texts: impl Iterator<Item = &'a str>) -> impl Iterator<Item = &'a str> {
    texts.flat_map(find_braced).map(|(_, text)| text)
}

/// Whether a text in braces is a placeholder that only GNU parallel has, mostly with `--plus`.
fn is_parallel_form(braced: &str) -> bool {
    let inside = &braced[1..braced.len() - 1];
    let column = inside.strip_prefix('-').unwrap_or(inside);
    let modifier = column.trim_start_matches(|letter: char| letter.is_ascii_digit());

    // A comma belongs to a shell's `{a,b}` or to a regular expression, and a blank to code.
    if is_built_in(braced) || modifier.contains([',', ' ']) {
        return false;
    }

    match modifier.split_at_checked(1) {
        Some(("%" | "#" | "/" | "^" | "+", _)) => true,
        Some((".", rest)) => rest.bytes().all(|byte| byte == b'.'),
        // Python's `{:.2f}` and `{:03d}` are no such forms.
        Some((":", rest)) => {
            rest.starts_with('-') || rest.split(':').all(|number| number.parse::<u32>().is_ok())
        }
        _ => false,
    }
}

fn check_parallel_forms<'a>(templates: impl Iterator<Item = &'a str>) -> Option<String> {
    let text = Vec::from_iter(templates).join(" ");
    let remedy = |placeholder: &str| match placeholder {
        "{%}" => "--gpus 1 gives each task a GPU, and LOTE_SLOT contains its slot number",
        "{#}" => "use `{#}` for the task's number",
        _ => "compute the value with --shell, as in --shell 'f={}; COMMAND \"${f%.fastq.gz}\"'",
    };

    // An expression in Perl may have braces of its own, and may span several words.
    let has_expression = text.split_once("=}").is_some_and(|(before, _)| {
        let mut starts = before.split('{').skip(1);
        starts.any(|start| start.trim_start_matches(char::is_numeric).starts_with('='))
    });
    let form = find_braced(&text).map(|(_, braced)| braced).find(|braced| is_parallel_form(braced));
    if let Some(form) = form.or(has_expression.then_some("{= … =}")) {
        return Some(format!("`{form}` is not replaced; {}", remedy(form)));
    }

    let (variable, placeholder) =
        PARALLEL_VARIABLES.into_iter().find(|(variable, _)| text.contains(variable))?;
    Some(format!("{variable} is not set; {}", remedy(placeholder)))
}

/// Finds a text in braces that is meant as the name of a column, but names none.
fn check_column_names(tasks: &TaskTemplate<'_>, sweep: &Sweep) -> anyhow::Result<Vec<String>> {
    let in_command = || in_braces(sweep.list.command.iter().map(String::as_str));
    let has_columns =
        tasks.lists.table.is_some() || tasks.lists.colsep.is_some() || tasks.lists.header.is_some();
    let in_path =
        in_braces(sweep.output.paths()).find(|text| !is_built_in(text) && !is_parallel_form(text));
    let unknown =
        in_path.or_else(|| in_command().find(|text| has_columns && looks_like_name(text)));

    if tasks.lists.table.is_none() {
        return Ok(Vec::from_iter(unknown.map(|text| {
            format!("`{text}` is not replaced; use --table FILE to refer to columns by name")
        })));
    }

    let columns = if sweep.names.is_empty() {
        "no header".to_owned()
    } else {
        format!("`{}`", sweep.names.join("`, `"))
    };
    let similar_name = |text: &str| column_names::find_similar(text, &sweep.names);
    let explain = |text: &str| match similar_name(text) {
        Some(name) => format!("the table has {columns}. Did you mean `{{{name}}}`?"),
        None => format!("the table has {columns}"),
    };

    // A command that uses no column at all would get every cell appended.
    if let Some(text) = unknown {
        ensure!(
            in_path.is_none() && in_command().any(is_built_in),
            "there is no column `{text}`; {}",
            explain(text)
        );
    }

    let is_meant = |text: &&str| {
        !is_built_in(text) && (Some(*text) == unknown || similar_name(text).is_some())
    };
    let mut texts: Vec<&str> = in_command().filter(is_meant).collect();
    texts.sort_unstable();
    texts.dedup();
    Ok(texts.iter().map(|text| format!("`{text}` is not replaced; {}", explain(text))).collect())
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

        let mut placeholders = find_braced(word)
            .filter(|(position, text)| is_built_in(text) && !is_repetition(word, *position));
        if let Some((_, placeholder)) = placeholders.next() {
            return Some(placeholder);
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

/// Whether the braces at `position` are likely the `{3}` of a regular expression.
fn is_repetition(word: &str, position: usize) -> bool {
    let (before, braces) = word.split_at(position);
    let has_number = braces[1..].starts_with(|letter: char| letter.is_ascii_digit());
    has_number
        && before.ends_with(|letter: char| letter.is_alphanumeric() || "]).".contains(letter))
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
fn check_script(tasks: &TaskTemplate<'_>, variable: &str) -> Option<String> {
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
fn check_options(tasks: &TaskTemplate<'_>, names: &[String]) -> Vec<String> {
    let mut warnings = Vec::new();
    for (option, value) in tasks.typed.with_braces() {
        let is_json = value.contains("{\"");
        if is_json || OPTIONS_WITH_OWN_RULES.contains(&option.as_str()) {
            continue;
        }

        let names_files = ["input", "store"].contains(&option.as_str());
        let is_replaced = |text: &str| match tasks.array {
            _ if !names_files || !tasks.is_sweep => false,
            Some(_) => text == "{}",
            None => is_built_in(text) || column_names::count_known(text, names) > 0,
        };
        let is_placeholder = |text: &str| {
            is_built_in(text)
                || is_parallel_form(text)
                || column_names::count_known(text, names) > 0
                || column_names::find_similar(text, names).is_some()
                || (names_files && tasks.lists.table.is_some() && looks_like_name(text))
        };
        let mut texts = find_braced(value).map(|(_, text)| text);
        let Some(text) = texts.find(|text| is_placeholder(text) && !is_replaced(text)) else {
            continue;
        };

        let remedy = match (option.as_str(), value.split_once('=')) {
            _ if !tasks.is_sweep => "the job has no list of inputs".to_owned(),
            ("env", Some((name, _))) => {
                format!("set the variable in the command, as in --shell '{name}={text} COMMAND'")
            }
            ("cwd", _) => format!("change the folder with --shell 'cd {text} && COMMAND'"),
            _ if names_files && tasks.array.is_some() => {
                "with --array, the only placeholder is `{}`".to_owned()
            }
            _ if names_files => "it is neither a placeholder of Lote nor a column".to_owned(),
            _ => "placeholders work only in the command, --shell, --input, --store, --stdout and \
                  --stderr"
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
    fn forms_of_gnu_parallel_are_told_from_other_braces() {
        let forms = "{%} {##} {..} {/...} {+/} {1/..} {-1..} {/_1/_2} {%.fastq.gz} {2#in/} {0#} \
                     {^^a} {:-none} {:2:3}";
        for form in forms.split(' ') {
            assert!(is_parallel_form(form), "{form}");
        }

        let others = "{} {2/.} {#} {1..3} {2,3} {.txt,.csv} {/a,/b} {:.2f} {0:03d} {.name} {é} {-}";
        for other in others.split(' ') {
            assert!(!is_parallel_form(other), "{other}");
        }
    }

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

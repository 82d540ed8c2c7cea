//! Finds values that a shell would interpret, and shell syntax that no shell will read. Pure.

use crate::submit::TaskTemplate;
use crate::submit::expansion::column_names::is_built_in;
use crate::submit::expansion::command_source::CommandSource;
use lote_types::parse::parallel_placeholders::{SweepList, fill};
use lote_types::parse::script::ShellLine;
use lote_types::parse::shell;

pub const SHELLS: [&str; 5] = ["bash", "dash", "ksh", "sh", "zsh"];
const OPERATORS: [&str; 9] = [">", ">>", "<", "2>", "2>&1", "|", "&&", "||", ";"];
/// Programs whose arguments are patterns or code, in which `$`, `*` and `>` have other meanings.
const PROGRAMS_WITH_PATTERNS: [&str; 10] =
    ["awk", "egrep", "expr", "gawk", "grep", "jq", "rg", "sed", "tr", "zgrep"];
/// Programs that pass their arguments to a shell, or that end a command with `;`.
const PROGRAMS_WITH_COMMANDS: [&str; 5] = ["find", "lote", "parallel", "ssh", "tmux"];
/// The usual options for a separator, as in `cut -d '|'`.
const SEPARATOR_OPTIONS: [&str; 6] = ["-d", "-s", "-t", "-F", "--delim", "--sep"];

pub fn program_name(word: &str) -> &str {
    word.rsplit('/').next().unwrap_or(word)
}

/// The script of a command such as `sh -c SCRIPT` or `nice bash -ec SCRIPT`.
pub fn find_shell_script(command: &[String]) -> Option<&str> {
    let is_shell = |word: &str| SHELLS.contains(&program_name(word));
    let takes_script =
        |word: &str| word.starts_with('-') && !word.starts_with("--") && word.contains('c');
    let words = command.iter().map(String::as_str);
    words.skip_while(|word| !is_shell(word)).skip_while(|word| !takes_script(word)).nth(1)
}

pub fn check_list(tasks: &TaskTemplate<'_>, list: &SweepList) -> Vec<String> {
    let script = find_shell_script(&list.command);
    let mut warnings = Vec::new();

    match (tasks.source, script) {
        (CommandSource::InputLines | CommandSource::Script, _) => return warnings,
        (CommandSource::ShellLine, line) => {
            let words = line.and_then(shell::split).unwrap_or_default();
            let unsafe_value =
                find_shell_script(&words).and_then(|inner| find_unsafe_value(inner, list));
            warnings.extend(unsafe_value.map(|value| {
                format!(
                    "the inner shell will split or interpret the value `{value}`; pass it as an \
                     argument, as in sh -c 'COMMAND \"$1\"' sh {{}}"
                )
            }));
            warnings.extend(check_program_placeholder(&words, list));
        }
        (CommandSource::Words, Some(script)) => {
            warnings.extend(find_unsafe_value(script, list).map(|value| {
                format!(
                    "the shell will split or interpret the value `{value}`; replace `sh -c` with \
                     --shell 'LINE', which quotes each value"
                )
            }));
        }
        (CommandSource::Words, None) => {
            warnings.extend(check_missing_shell(&list.command));
            warnings.extend(check_program_placeholder(&list.command, list));
        }
    }

    warnings.extend(script.and_then(|script| check_arithmetic(script, &list.entries)));
    warnings
}

pub fn check_range(tasks: &TaskTemplate<'_>) -> Option<String> {
    let numbers = tasks.array?;
    let Some(script) = find_shell_script(tasks.command) else {
        return check_missing_shell(tasks.command);
    };

    // If any number has a leading zero, then the smallest has.
    let smallest = numbers.ranges().iter().filter_map(|range| range.numbers().next()).min()?;
    check_arithmetic(script, &[vec![format!("{smallest:0width$}", width = numbers.width())]])
}

/// Finds a value that becomes code when it is filled into a script without quotes.
fn find_unsafe_value(script: &str, list: &SweepList) -> Option<String> {
    // With `sh -c {}`, the values are meant as commands.
    if script == "{}" {
        return None;
    }

    let line = ShellLine::parse(script);
    list.entries.iter().find_map(|values| line.unsafe_value(values))
}

fn check_arithmetic(script: &str, entries: &[Vec<String>]) -> Option<String> {
    ShellLine::parse(script).evaluated_placeholders().into_iter().find_map(|placeholder| {
        let text = placeholder.text;
        let mut values = entries.iter().flat_map(|values| fill(text, values, 1));
        let value = values.find(|value| !placeholder.keeps_value(value))?;

        Some(if value.parse::<u64>().is_ok() {
            format!(
                "the shell reads the value `{value}` as an octal number, because of its leading \
                 zero; write `10#{text}` in arithmetic"
            )
        } else {
            format!(
                "the shell evaluates the value `{value}` as an expression in `$(( ))` or `[[ ]]`, \
                 which can run commands; `[ {text} -gt 1 ]` and `expr` accept only whole numbers"
            )
        })
    })
}

/// GNU parallel runs a value as shell code if its placeholder begins the command.
fn check_program_placeholder(words: &[String], list: &SweepList) -> Option<String> {
    let program = words.first().filter(|word| word.starts_with('{') && is_built_in(word))?;
    let mut values = list.entries.iter().flat_map(|values| fill(program, values, 1));
    let value = values.find(|value| value.contains(char::is_whitespace))?;
    Some(format!(
        "`{value}` is treated as the name of a program; to run each input as a shell command, omit \
         the command, or begin the --shell argument with `eval`"
    ))
}

/// GNU parallel passes its command to a shell, so its users write `'>'` or `'$HOME'` there.
fn check_missing_shell(command: &[String]) -> Option<String> {
    let word = find_shell_syntax(command)?;
    Some(format!(
        "the program gets `{word}` as plain text, because the command runs without a shell; use \
         --shell 'LINE' for pipes, redirections, variables and patterns"
    ))
}

fn find_shell_syntax(command: &[String]) -> Option<&str> {
    let has_program = |words: &[String], programs: &[&str]| {
        words.iter().any(|word| programs.contains(&program_name(word)))
    };
    if has_program(command, &PROGRAMS_WITH_COMMANDS) {
        return None;
    }

    (1..command.len()).find_map(|index| {
        let before = &command[..index];
        let previous = command[index - 1].as_str();
        let word = command[index].as_str();

        let is_separator =
            word.len() == 1 && SEPARATOR_OPTIONS.iter().any(|option| previous.starts_with(option));
        let last_operand = before.iter().rfind(|word| !word.starts_with('-'))?;
        let is_pattern = PROGRAMS_WITH_PATTERNS.contains(&program_name(last_operand));
        let is_redirection = word.starts_with('>') || word.starts_with("2>");
        let is_operator = (OPERATORS.contains(&word) || is_redirection) && !is_separator;

        // Programs interpret the values of their options, as in `--include '*.c'` or `-c CODE`.
        let is_of_option = previous.starts_with('-') || word.starts_with('-');
        let is_interpreted = is_of_option || has_program(before, &PROGRAMS_WITH_PATTERNS);

        let is_syntax = (is_operator && !is_pattern) || (has_shell_syntax(word) && !is_interpreted);
        is_syntax.then_some(word)
    })
}

/// Whether a word has `$NAME`, `$(COMMAND)`, a pattern, or an operator next to other text.
fn has_shell_syntax(word: &str) -> bool {
    let is_start = |letter: char| letter.is_ascii_alphabetic() || "({".contains(letter);
    let has_variable = word.split('$').skip(1).any(|rest| rest.starts_with(is_start));
    let has_operator = word.ends_with(';') || word.split(' ').any(|part| OPERATORS.contains(&part));
    has_variable || has_operator || word.contains('*')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shell_syntax_is_told_from_the_arguments_of_programs() {
        for (line, expected) in [
            ("sort {} > {.}.out", Some(">")),
            ("python train.py {} 2>{}.log", Some("2>{}.log")),
            ("grep -c x {} | wc -l", Some("|")),
            ("awk '{print $NF}' {} >> all", Some(">>")),
            ("cp {} $HOME/in", Some("$HOME/in")),
            ("cat {}/*.txt", Some("{}/*.txt")),
            ("echo {}; echo b", Some("{};")),
            ("grep -c '>' {}", None),
            ("nice sed 's/a*/$b/' {}", None),
            ("cut -d '|' -f 1 {}", None),
            ("awk -F ';' '{print $NF * 2}' {}", None),
            ("python3 -u -c 'print(2 * {})'", None),
            ("find {} -name *.c -exec rm ;", None),
            ("rsync --exclude *.o {} to", None),
        ] {
            assert_eq!(find_shell_syntax(&shell::split(line).unwrap()), expected, "{line}");
        }
    }
}

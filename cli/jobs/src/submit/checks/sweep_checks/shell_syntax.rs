//! Finds shell syntax that no shell will read. Pure.

use crate::submit::TaskTemplate;
use crate::submit::expansion::command_source::CommandSource;
use lote_types::parse::parallel_placeholders::{SweepList, fill, has_placeholder};
use lote_types::parse::script::{find_shell_script, program_name};
use lote_types::parse::shell;

const OPERATORS: [&str; 9] = [">", ">>", "<", "2>", "2>&1", "|", "&&", "||", ";"];
/// Programs whose arguments are patterns or code, in which `$`, `*` and `>` have other meanings.
const PROGRAMS_WITH_PATTERNS: [&str; 10] =
    ["awk", "egrep", "expr", "gawk", "grep", "jq", "rg", "sed", "tr", "zgrep"];
/// Programs that pass their arguments to a shell, or that end a command with `;`.
const PROGRAMS_WITH_COMMANDS: [&str; 5] = ["find", "lote", "parallel", "ssh", "tmux"];
/// The usual options for a separator, as in `cut -d '|'`.
const SEPARATOR_OPTIONS: [&str; 6] = ["-d", "-s", "-t", "-F", "--delim", "--sep"];

pub fn check_list(tasks: &TaskTemplate, list: &SweepList) -> Vec<String> {
    match (tasks.source, find_shell_script(&list.command)) {
        (CommandSource::ShellLine, Some(line)) => {
            let words = shell::split(line).unwrap_or_default();
            Vec::from_iter(check_program_placeholder(&words, list))
        }
        (CommandSource::Words, None) => {
            let program = check_program_placeholder(&list.command, list);
            check_missing_shell(&list.command).into_iter().chain(program).collect()
        }
        _ => Vec::new(),
    }
}

pub fn check_range(tasks: &TaskTemplate) -> Option<String> {
    if tasks.array.is_none() || find_shell_script(&tasks.command).is_some() {
        return None;
    }
    check_missing_shell(&tasks.command)
}

/// GNU parallel runs a value as shell code if its placeholder begins the command.
fn check_program_placeholder(words: &[String], list: &SweepList) -> Option<String> {
    let program = words.first().filter(|word| word.starts_with('{') && has_placeholder(word))?;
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

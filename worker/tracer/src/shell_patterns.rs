//! Finds out for which names a process lists a folder, if it is a shell that runs a line.

use libc::pid_t;
use lote_reads::variables;
use lote_reads::words::{self, Edges};
use lote_sweeps::name_patterns;
use lote_sweeps::shell_line::ShellLine;
use std::fs;

/// These commands assign what they read to variables.
const READING_COMMANDS: [&str; 3] = ["mapfile", "read", "readarray"];

/// Returns no pattern if the process may look for any name.
pub fn find(thread: pid_t) -> Vec<String> {
    let read = |file| -> Option<Vec<String>> {
        let bytes = fs::read(format!("/proc/{thread}/{file}")).ok()?;
        Some(String::from_utf8_lossy(&bytes).split_terminator('\0').map(str::to_owned).collect())
    };

    let arguments = read("cmdline").unwrap_or_default();
    let [program, option, line, parameters @ ..] = &arguments[..] else { return Vec::new() };
    if option != "-c" || !matches!(program.rsplit('/').next(), Some("bash" | "sh")) {
        return Vec::new();
    }

    let Some(environment) = read("environ") else { return Vec::new() };
    find_in_line(line, parameters, &environment)
}

fn find_in_line(line: &str, parameters: &[String], environment: &[String]) -> Vec<String> {
    let is_named = |(name, _): &(&str, &str)| {
        words::find(line.as_bytes(), &[variables::word(name)], Edges::Identifier).is_some()
    };
    let variables = environment.iter().filter_map(|it| it.split_once('='));
    let named: Vec<(&str, &str)> = variables.filter(is_named).collect();

    let calls_function = named.iter().any(|(name, _)| name.starts_with("BASH_FUNC_"));
    if calls_function || may_read_a_pattern(line) {
        return Vec::new();
    }

    let values = named.iter().map(|(_, value)| (*value).to_owned());
    name_patterns::find(line, &Vec::from_iter(values.chain(parameters.iter().cloned())))
}

/// Whether a file or the output of a command may give the shell a pattern that the line lacks.
fn may_read_a_pattern(line: &str) -> bool {
    let is_reading = |word: &String| READING_COMMANDS.contains(&word.as_str());
    line.contains("$(")
        || line.contains('`')
        || ShellLine::parse_filled(line).commands().iter().flatten().any(is_reading)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_are_known_only_if_the_line_and_its_variables_have_all_of_them() {
        let environment = ["FILES=*.fq", "BASH_FUNC_outer%%=() { inner; }"].map(str::to_owned);
        for (line, expected) in [
            ("cat *.idx", "*.idx"),
            ("cat *.idx $FILES", "*.fq *.idx"),
            ("cat *.idx $(cat patterns)", ""),
            ("cat *.idx `cat patterns`", ""),
            ("IFS= read -r more <patterns; cat *.idx $more", ""),
            ("cat *.idx; outer", ""),
        ] {
            assert_eq!(find_in_line(line, &[], &environment).join(" "), expected, "{line}");
        }
    }
}

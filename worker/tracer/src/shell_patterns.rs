//! Finds out for which names a process lists a folder, if it is a shell that runs a line.

use libc::pid_t;
use lote_reads::variables;
use lote_sweeps::name_patterns;
use std::fs;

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
    let variables = environment.iter().filter_map(|it| it.split_once('='));
    let named = Vec::from_iter(variables.filter(|(name, _)| variables::is_named(name, line)));
    if named.iter().any(|(name, _)| variables::is_function(name)) {
        return Vec::new();
    }

    let values = named.iter().map(|(_, value)| (*value).to_owned());
    let values = Vec::from_iter(values.chain(parameters.iter().cloned()));
    let found = name_patterns::find(line, &values);
    if found.is_complete { found.patterns } else { Vec::new() }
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
            ("cat *.idx; outer", ""),
        ] {
            assert_eq!(find_in_line(line, &[], &environment).join(" "), expected, "{line}");
        }
    }
}

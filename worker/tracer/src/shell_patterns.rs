//! Finds out for which names a process lists a folder, if it is a shell that runs a line.

use libc::pid_t;
use lote_reads::variables;
use lote_reads::words::{self, Edges};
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

    // A pattern may also come from a parameter, a variable or an exported function.
    let Some(environment) = read("environ") else { return Vec::new() };
    let is_named = |(name, _): &(&str, &str)| {
        words::find(line.as_bytes(), &[variables::word(name)], Edges::Identifier).is_some()
    };
    let named = environment.iter().filter_map(|it| it.split_once('=')).filter(is_named);
    let values = named.map(|(_, value)| value.to_owned()).chain(parameters.iter().cloned());
    name_patterns::find(line, &Vec::from_iter(values))
}

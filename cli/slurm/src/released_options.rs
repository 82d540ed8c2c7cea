//! Checks that Slurm's commands still accept every option that the last release accepted.

use crate::invocation::{EarlyExit, SlurmCommand};
use crate::reference_docs::COMMANDS;
use lote_jobs::submit::options::getopt::ValueKind;

const LAST_RELEASE: &str = include_str!("../../tests/release-6313fcf9-slurm.txt");

/// Whether the command reads this word as an option, and does not refuse it. A word that ends with
/// `=` takes a value.
fn accepts(command: &SlurmCommand, word: &str) -> bool {
    let word = match word.strip_suffix('=') {
        Some(short) if !short.starts_with("--") => format!("{short}1"),
        Some(long) => format!("{long}=1"),
        None => word.to_owned(),
    };

    match command.parse(&[word], false) {
        Ok(invocation) => invocation.operands.is_empty(),
        Err(early_exit) => matches!(early_exit, EarlyExit::Printed(_)),
    }
}

/// The command's name, and each way to write each option that it accepts.
fn record_line(command: &SlurmCommand) -> String {
    let words = command.options.iter().flat_map(|option| {
        let suffixes: &[&str] = match option.takes {
            ValueKind::Nothing => &[""],
            ValueKind::Value => &["="],
            ValueKind::Maybe => &["", "="],
        };
        let names = option
            .short
            .map(|short| format!("-{short}"))
            .into_iter()
            .chain([format!("--{}", option.name)]);
        names.flat_map(move |name| suffixes.iter().map(move |suffix| format!("{name}{suffix}")))
    });

    let words: Vec<String> = words.filter(|word| accepts(command, word)).collect();
    format!("{}: {}", command.name, words.join(" "))
}

/// The words of a recorded line that this build does not accept.
fn find_missing(line: &str) -> Vec<String> {
    let (name, words) = line.split_once(": ").expect("a colon");
    let command = COMMANDS.into_iter().find(|command| command.name == name);
    let missing =
        words.split(' ').filter(|word| !command.is_some_and(|command| accepts(command, word)));
    missing.map(|word| format!("{name} {word}")).collect()
}

#[test]
fn all_options_of_the_last_release_are_accepted() {
    if let Ok(commit) = std::env::var("LOTE_RECORD_RELEASE") {
        let head = format!(
            "# Every option that Slurm's commands accept in release {commit}; `=` takes a value."
        );
        let text = format!("{head}\n{}\n", COMMANDS.map(record_line).join("\n"));
        std::fs::write(format!("../tests/release-{commit}-slurm.txt"), text).unwrap();
    }
    let lines = LAST_RELEASE.lines().filter(|line| !line.starts_with('#'));
    let found: Vec<String> = lines.flat_map(find_missing).collect();
    assert!(found.is_empty(), "scripts written against a release break:\n{}", found.join("\n"));
    assert_eq!(
        find_missing("sbatch: -p= --never --hold= --partition"),
        ["sbatch --never", "sbatch --hold=", "sbatch --partition"]
    );
    assert_eq!(find_missing("sbcast: -f"), ["sbcast -f"]);
}

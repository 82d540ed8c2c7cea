//! Checks that Slurm's commands still accept every option that a release accepted.

use crate::call::{Command, End};
use crate::manual::COMMANDS;
use lote_jobs::submit::getopt::Takes;

const RELEASES: [&str; 3] = [
    include_str!("../../tests/release-8974e15-slurm.txt"),
    include_str!("../../tests/release-7732dae-slurm.txt"),
    include_str!("../../tests/release-5a9d32bd-slurm.txt"),
];

/// Whether the command reads this word as an option, and does not refuse it. A word that ends with
/// `=` takes a value.
fn accepts(command: &Command, word: &str) -> bool {
    let word = match word.strip_suffix('=') {
        Some(short) if !short.starts_with("--") => format!("{short}1"),
        Some(long) => format!("{long}=1"),
        None => word.to_owned(),
    };

    match command.read(&[word], false) {
        Ok(call) => call.operands.is_empty(),
        Err(end) => matches!(end, End::Printed(_)),
    }
}

/// The command's name, and each way to write each option that it accepts.
fn line(command: &Command) -> String {
    let words = command.options.iter().flat_map(|option| {
        let ends: &[&str] = match option.takes {
            Takes::Nothing => &[""],
            Takes::Value => &["="],
            Takes::Maybe => &["", "="],
        };
        let names = option
            .short
            .map(|short| format!("-{short}"))
            .into_iter()
            .chain([format!("--{}", option.name)]);
        names.flat_map(move |name| ends.iter().map(move |end| format!("{name}{end}")))
    });

    let words: Vec<String> = words.filter(|word| accepts(command, word)).collect();
    format!("{}: {}", command.name, words.join(" "))
}

/// The words of a recorded line that this build does not accept.
fn lacks(line: &str) -> Vec<String> {
    let (name, words) = line.split_once(": ").expect("a colon");
    let command = COMMANDS.into_iter().find(|command| command.name == name);
    let lost =
        words.split(' ').filter(|word| !command.is_some_and(|command| accepts(command, word)));
    lost.map(|word| format!("{name} {word}")).collect()
}

#[test]
fn all_options_of_the_releases_are_accepted() {
    if let Ok(commit) = std::env::var("LOTE_RECORD_RELEASE") {
        let head = format!(
            "# Every option that Slurm's commands accept in release {commit}; `=` takes a value."
        );
        let text = format!("{head}\n{}\n", COMMANDS.map(line).join("\n"));
        std::fs::write(format!("../tests/release-{commit}-slurm.txt"), text).unwrap();
    }
    let lines =
        RELEASES.iter().flat_map(|release| release.lines()).filter(|line| !line.starts_with('#'));
    let found: Vec<String> = lines.flat_map(lacks).collect();
    assert!(found.is_empty(), "scripts written against a release break:\n{}", found.join("\n"));
    assert_eq!(
        lacks("sbatch: -p= --never --hold= --partition"),
        ["sbatch --never", "sbatch --hold=", "sbatch --partition"]
    );
    assert_eq!(lacks("sbcast: -f"), ["sbcast -f"]);
}

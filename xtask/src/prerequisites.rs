//! Finds the Rust tests that this machine cannot run, so that they are skipped and counted.
//!
//! Such a test is marked as ignored, with the reason `needs root` or `needs docker`. A plain
//! `cargo test` therefore skips it too, and xtask runs it wherever the prerequisite is met.

use crate::sources::{self, SourceFile};
use anyhow::Result;
use std::process::Command;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Prerequisite {
    /// Root with the right to mount, which root of an unprivileged container lacks.
    Root,
    Docker,
}

impl Prerequisite {
    const ALL: [Prerequisite; 2] = [Prerequisite::Root, Prerequisite::Docker];

    fn reason(self) -> &'static str {
        match self {
            Prerequisite::Root => "needs root",
            Prerequisite::Docker => "needs docker",
        }
    }

    /// The prerequisite that this line of code declares, if any.
    pub fn from_attribute(line: &str) -> Option<Prerequisite> {
        let attribute = line.trim().strip_prefix("#[")?;
        let reason = attribute.strip_prefix("ignore = \"")?.strip_suffix("\"]")?;
        Prerequisite::ALL.into_iter().find(|prerequisite| prerequisite.reason() == reason)
    }

    fn is_met(self) -> bool {
        let (program, arguments): (_, &[&str]) = match self {
            Prerequisite::Root => ("unshare", &["--mount", "true"]),
            Prerequisite::Docker => ("docker", &["--version"]),
        };
        Command::new(program).args(arguments).output().is_ok_and(|output| output.status.success())
    }

    /// The names of the test functions that declare this prerequisite.
    fn tests(self, files: &[SourceFile]) -> Vec<String> {
        let mut names = Vec::new();
        for file in files.iter().filter(|file| file.path.ends_with(".rs")) {
            let mut lines = file.text.lines();
            while lines.any(|line| Prerequisite::from_attribute(line) == Some(self)) {
                let name = lines.find_map(|line| line.split_once("fn ")?.1.split('(').next());
                names.extend(name.map(str::to_owned));
            }
        }
        names
    }
}

/// Returns the names of the tests whose prerequisite is not met, and counts them in `notes`.
pub fn unrunnable_tests(notes: &mut Vec<String>) -> Result<Vec<String>> {
    let files = sources::read_all()?;
    let mut unrunnable = Vec::new();
    for prerequisite in Prerequisite::ALL.into_iter().filter(|candidate| !candidate.is_met()) {
        let tests = prerequisite.tests(&files);
        notes.push(format!("unit tests: {} skipped: {}", tests.len(), prerequisite.reason()));
        unrunnable.extend(tests);
    }
    Ok(unrunnable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tests_are_found_by_their_prerequisite() {
        let marked =
            |reason: &str, head: &str| format!("#[{} = \"{reason}\"]\n{head}() {{}}\n", "ignore");
        let text = [
            marked("needs root", "fn mounts"),
            "fn plain() {}\n".to_owned(),
            marked("needs docker", "fn logs_in"),
            marked("is slow", "fn waits"),
            marked("needs root", "#[tokio::test]\nasync fn changes_user"),
        ];
        let files = [SourceFile { path: "tests.rs".to_owned(), text: text.concat() }];

        assert_eq!(Prerequisite::Root.tests(&files), ["mounts", "changes_user"]);
        assert_eq!(Prerequisite::Docker.tests(&files), ["logs_in"]);
    }
}

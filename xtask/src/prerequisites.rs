//! Finds the Rust tests that this machine cannot run, so that they are skipped and counted.

use crate::ignored;
use crate::sources::SourceFile;
use std::process::Command;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Prerequisite {
    /// Root with the right to mount, which root of an unprivileged container lacks.
    Root,
    Docker,
}

impl Prerequisite {
    pub const ALL: [Prerequisite; 2] = [Prerequisite::Root, Prerequisite::Docker];

    /// The reason with which a test declares this prerequisite.
    pub fn reason(self) -> &'static str {
        match self {
            Prerequisite::Root => "needs root",
            Prerequisite::Docker => "needs docker",
        }
    }

    fn is_met(self) -> bool {
        let (program, arguments): (_, &[&str]) = match self {
            Prerequisite::Root => ("unshare", &["--mount", "true"]),
            Prerequisite::Docker => ("docker", &["--version"]),
        };
        Command::new(program).args(arguments).output().is_ok_and(|output| output.status.success())
    }
}

/// Returns the names of the tests whose prerequisite is not met, and counts them in `notes`.
pub fn unrunnable_tests(files: &[SourceFile], notes: &mut Vec<String>) -> Vec<String> {
    let mut unrunnable = Vec::new();
    for prerequisite in Prerequisite::ALL.into_iter().filter(|candidate| !candidate.is_met()) {
        let tests = ignored::tests(files, prerequisite.reason());
        notes.push(format!("unit tests: {} skipped: {}", tests.len(), prerequisite.reason()));
        unrunnable.extend(tests);
    }
    unrunnable
}

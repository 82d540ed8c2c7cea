//! Finds the Rust tests that are marked as ignored, by the reason in their attribute.
//!
//! A plain `cargo test` skips these tests. xtask runs a slow one in the suite that it names, and
//! one with a [`Prerequisite`] wherever that is met.

use crate::prerequisites::Prerequisite;
use crate::sources::SourceFile;

/// The reason of a test that CI adds to the short suite.
pub const SLOW_FOR_CI: &str = "slow: runs in CI";
/// The reason of a test that only the long run has.
pub const SLOW_FOR_LONG_RUN: &str = "slow: runs in the long run";

fn reason_in(line: &str) -> Option<&str> {
    line.trim().strip_prefix("#[")?.strip_prefix("ignore = \"")?.strip_suffix("\"]")
}

/// Whether this line ignores a test for a reason that xtask acts on.
pub fn has_known_reason(line: &str) -> bool {
    reason_in(line).is_some_and(|reason| {
        [SLOW_FOR_CI, SLOW_FOR_LONG_RUN].contains(&reason)
            || Prerequisite::ALL.map(Prerequisite::reason).contains(&reason)
    })
}

/// The names of the test functions that are ignored for this reason.
pub fn tests(files: &[SourceFile], reason: &str) -> Vec<String> {
    let mut names = Vec::new();
    for file in files.iter().filter(|file| file.path.ends_with(".rs")) {
        let mut lines = file.text.lines();
        while lines.any(|line| reason_in(line) == Some(reason)) {
            let name = lines.find_map(|line| line.split_once("fn ")?.1.split('(').next());
            names.extend(name.map(str::to_owned));
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attribute(reason: &str) -> String {
        format!("#[{} = \"{reason}\"]", "ignore")
    }

    #[test]
    fn tests_are_found_by_their_reason() {
        let marked = |reason: &str, head: &str| format!("{}\n{head}() {{}}\n", attribute(reason));
        let text = [
            marked("needs root", "fn mounts"),
            "fn plain() {}\n".to_owned(),
            marked(SLOW_FOR_CI, "fn waits"),
            marked("needs root", "#[tokio::test]\nasync fn changes_user"),
        ];
        let files = [SourceFile { path: "tests.rs".to_owned(), text: text.concat() }];

        assert_eq!(tests(&files, "needs root"), ["mounts", "changes_user"]);
        assert_eq!(tests(&files, SLOW_FOR_CI), ["waits"]);
    }

    #[test]
    fn only_the_reasons_that_xtask_acts_on_are_known() {
        for (reason, is_known) in [("needs docker", true), (SLOW_FOR_CI, true), ("fails", false)] {
            assert_eq!(has_known_reason(&attribute(reason)), is_known, "{reason}");
        }
    }
}

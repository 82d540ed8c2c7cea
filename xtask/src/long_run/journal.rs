//! Keeps the latest result of each part of the long run, in `target/long-run.json`.

use crate::steps::{GroupSummary, StepOutcome};
use crate::unit;
use crate::workspace::{git, target};
use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::{fmt, fs, io};

const PART_MINUTES_MAX: f64 = 30.0;

pub struct Journal {
    file: PathBuf,
    current: TestedState,
    results: BTreeMap<String, PartResult>,
}

#[derive(Debug, Serialize, Deserialize)]
struct PartResult {
    tested: TestedState,
    summary: GroupSummary,
}

/// What a result is valid for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct TestedState {
    /// `None` outside a Git repository.
    commit: Option<String>,
    is_committed: bool,
    is_slow: bool,
}

impl Journal {
    pub fn open() -> Result<Journal> {
        let commit = git(&["rev-parse", "--short=8", "HEAD"]).ok();
        let current = TestedState {
            commit: commit.map(|commit| commit.trim().to_owned()),
            is_committed: git(&["status", "--porcelain"]).is_ok_and(|changes| changes.is_empty()),
            is_slow: unit::is_slow(),
        };
        Journal::read(target().join("long-run.json"), current)
    }

    fn read(file: PathBuf, current: TestedState) -> Result<Journal> {
        let failure = || format!("could not read {}; delete it to start again", file.display());
        let results = match fs::read(&file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => BTreeMap::new(),
            bytes => serde_json::from_slice(&bytes.with_context(failure)?).with_context(failure)?,
        };
        Ok(Journal { file, current, results })
    }

    /// Uncommitted changes may differ from run to run, so their results never count.
    pub fn has_passed(&self, part: &str) -> bool {
        let Some(PartResult { tested, summary }) = self.results.get(part) else { return false };
        summary.outcome == StepOutcome::Passed && *tested == self.current && tested.is_committed
    }

    pub fn record(&mut self, part: &str, summary: GroupSummary) -> Result<()> {
        self.results.insert(part.to_owned(), PartResult { tested: self.current.clone(), summary });

        // An interruption must not leave half a file.
        let draft = self.file.with_extension("new");
        fs::write(&draft, serde_json::to_vec_pretty(&self.results)?)
            .and_then(|()| fs::rename(&draft, &self.file))
            .with_context(|| format!("could not write {}", self.file.display()))
    }

    pub fn describe(&self, part: &str) -> String {
        let Some(PartResult { tested, summary }) = self.results.get(part) else {
            return format!("part {part}: NOT RUN");
        };

        let GroupSummary { outcome, duration, passed_tests, skipped_tests } = summary;
        let outcome = match outcome {
            StepOutcome::Passed => "passed",
            StepOutcome::Skipped => "NOT RUN IN FULL",
            StepOutcome::Failed => "FAILED",
        };
        let minutes = duration.as_secs_f64() / 60.0;
        let advice = if minutes > PART_MINUTES_MAX { " (too long: divide it)" } else { "" };
        format!(
            "part {part}: {outcome} on {tested}, in {minutes:.1} min{advice}; {passed_tests} tests \
             passed, {skipped_tests} skipped"
        )
    }
}

impl fmt::Display for TestedState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let commit = self.commit.as_deref().unwrap_or("an unknown commit");
        let changes = if self.is_committed { "" } else { " with changes" };
        let size = if self.is_slow { " (LOTE_SLOW=1)" } else { "" };
        write!(f, "{commit}{changes}{size}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use StepOutcome::{Failed, Passed, Skipped};
    use std::time::Duration;

    #[test]
    fn only_a_part_that_passed_on_the_same_commit_is_left_out() {
        let file = target().join(format!("long-run-test-{}.json", std::process::id()));
        let open = |commit: &str, is_committed| {
            let state = TestedState { commit: Some(commit.into()), is_committed, is_slow: false };
            Journal::read(file.clone(), state).unwrap()
        };

        let duration = Duration::from_secs(90);
        for (outcome, is_committed, is_left_out) in [
            (Failed, true, false),
            (Skipped, true, false),
            (Passed, false, false),
            (Passed, true, true),
        ] {
            let summary = GroupSummary { outcome, duration, passed_tests: 7, skipped_tests: 2 };
            open("abc", is_committed).record("lab", summary).unwrap();
            assert_eq!(open("abc", is_committed).has_passed("lab"), is_left_out, "{outcome:?}");
        }

        let later = open("def", true);
        fs::remove_file(&file).unwrap();
        assert!(!later.has_passed("lab"));
        assert_eq!(
            later.describe("lab"),
            "part lab: passed on abc, in 1.5 min; 7 tests passed, 2 skipped"
        );
        assert_eq!(later.describe("unit"), "part unit: NOT RUN");
    }
}

//! Runs end-to-end tests, and retries each failed test once, on its own.
//!
//! Among 1 600 tests with real processes, one may lose a race on a busy machine. The summary names
//! each retried test, so that the race gets fixed. `tests/harness/failures.py` decides which
//! failures are final.

use crate::isolation;
use crate::steps::Steps;
use crate::workspace::{self, target};
use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

/// pytest's exit code when tests ran and some failed.
const EXIT_TESTS_FAILED: i32 = 1;
/// pytest's exit code when it ran nothing.
const EXIT_NO_TESTS: i32 = 5;

/// With more failures than this in one run, flakiness is unlikely and no test is retried.
const SECOND_TRIES_MAX: usize = 5;

/// How pytest is started in one folder of tests.
#[derive(Debug)]
pub struct Pytest {
    python: PathBuf,
    folder: PathBuf,
    variables: Vec<(&'static str, OsString)>,
    /// The `--dist` mode of xdist; `None` runs the tests one at a time.
    dist_mode: Option<&'static str>,
    /// The caller's own arguments for pytest. They may select no test at all.
    extra_args: Vec<String>,
}

/// The report that `tests/harness/failures.py` writes.
#[derive(Debug, Default, Deserialize)]
struct PytestReport {
    /// Whether every test that was selected has run.
    is_complete: bool,
    passed: usize,
    /// Each failed test, with the reason if it gets no second try.
    failed: BTreeMap<String, Option<String>>,
    /// How many tests were skipped, by reason.
    skipped: BTreeMap<String, usize>,
}

impl Pytest {
    pub fn new(python: PathBuf, folder: PathBuf) -> Pytest {
        Pytest { python, folder, variables: Vec::new(), dist_mode: None, extra_args: Vec::new() }
    }

    pub fn variable(mut self, name: &'static str, value: impl Into<OsString>) -> Pytest {
        self.variables.push((name, value.into()));
        self
    }

    pub fn more(self, with_extra_args: &[String]) -> Pytest {
        Pytest { extra_args: with_extra_args.to_vec(), ..self }
    }

    /// Runs two tests on each core, as they mostly wait for processes. `dist_mode` is a value of
    /// xdist's `--dist`.
    pub fn parallel(self, dist_mode: &'static str) -> Pytest {
        Pytest { dist_mode: Some(dist_mode), ..self }
    }

    /// Runs the tests that `selection` chooses, as one step. Returns the tests that passed only on
    /// a retry.
    pub fn run(&self, steps: &mut Steps, name: &str, selection: &[String]) -> Vec<String> {
        let mut notes = Vec::new();
        let mut passed = Vec::new();
        let mut report = PytestReport::default();
        steps.run(name, || {
            report = self.first_try(selection, &mut notes)?;

            let mut failed = Vec::new();
            for test in report.second_tries()? {
                println!("\n--- second try: {test}");
                let has_passed = self.second_try(test)?;
                notes.push(second_try_note(test, has_passed, count_second_try(test)?));
                if has_passed { &mut passed } else { &mut failed }.push(test.to_owned());
            }
            ensure!(failed.is_empty(), "these tests failed twice: {}", failed.join(", "));
            Ok(())
        });

        steps.count_tests(report.passed + passed.len(), report.skipped.values().sum());
        if report.passed == 0 && report.failed.is_empty() {
            steps.mark_last_as_skipped();
        }
        notes.into_iter().for_each(|note| steps.note(format!("{name}: {note}")));
        passed
    }

    fn first_try(&self, selection: &[String], notes: &mut Vec<String>) -> Result<PytestReport> {
        let mut arguments = [selection, &self.extra_args].concat();
        if let Some(dist_mode) = self.dist_mode {
            arguments.extend([
                format!("--dist={dist_mode}"),
                format!("--numprocesses={}", 2 * workspace::cores()),
            ]);
        }

        let (code, report) = self.invoke(&arguments)?;

        notes.extend(
            fs::read_to_string(scratch_path("notes.txt"))
                .unwrap_or_default()
                .lines()
                .map(str::to_owned),
        );
        notes.extend(
            report.skipped.iter().map(|(reason, count)| format!("{count} skipped: {reason}")),
        );

        match code {
            0 => {}
            EXIT_TESTS_FAILED if !report.failed.is_empty() => {}
            EXIT_NO_TESTS if !self.extra_args.is_empty() => {
                notes.push("the selection matches no test".to_owned())
            }
            code => bail!("pytest ended with {code}"),
        }
        Ok(report)
    }

    /// Whether the test passes alone. A test that is skipped now has not passed.
    fn second_try(&self, test: &str) -> Result<bool> {
        let (code, report) = self.invoke(&[test.to_owned()])?;
        Ok(code == 0 && report.skipped.is_empty())
    }

    fn invoke(&self, arguments: &[String]) -> Result<(i32, PytestReport)> {
        let report = scratch_path("report.json");
        let notes = scratch_path("notes.txt");
        for file in [&report, &notes] {
            fs_err::write(file, "")?;
        }

        let mut command = isolation::isolated(Command::new(&self.python));
        command
            .current_dir(&self.folder)
            .args(["-m", "pytest", "-q", "-p", "no:cacheprovider"])
            .arg(format!("--failures={}", report.display()))
            .args(arguments)
            .envs(self.variables.iter().cloned())
            .env("LOTE_BIN", workspace::lote())
            .env("LOTE_NOTES", notes)
            .env("PYTHONDONTWRITEBYTECODE", "1")
            .env("PYTHONUNBUFFERED", "1");

        let code = workspace::run_for_code(&mut command)?;
        Ok((code, PytestReport::read(&report)?))
    }
}

impl PytestReport {
    /// Reads the report. The file is empty if pytest ended before it collected tests.
    fn read(file: &Path) -> Result<PytestReport> {
        let text = fs_err::read_to_string(file)?;
        if text.is_empty() { Ok(PytestReport::default()) } else { Ok(serde_json::from_str(&text)?) }
    }

    /// The tests to retry; an error if the run's failure is final.
    fn second_tries(&self) -> Result<Vec<&str>> {
        if let Some((test, Some(reason))) = self.failed.iter().find(|(_, reason)| reason.is_some())
        {
            bail!("{test} failed and gets no second try: {reason}");
        }

        let tests: Vec<&str> = self.failed.keys().map(String::as_str).collect();
        let count = tests.len();
        let names = tests.join(", ");
        ensure!(
            self.is_complete || count == 0,
            "pytest stopped early, after these tests failed: {names}"
        );
        ensure!(
            count <= SECOND_TRIES_MAX,
            "{count} tests failed, too many for a second try: {names}"
        );
        Ok(tests)
    }
}

/// The path of a scratch file next to the virtual environments.
fn scratch_path(name: &str) -> PathBuf {
    target().join("clients").join(name)
}

/// Records a retry of this test in the target folder, and returns the test's total number of
/// retries.
fn count_second_try(test: &str) -> Result<usize> {
    let file = scratch_path("second-tries.txt");
    let list = fs::OpenOptions::new().create(true).append(true).open(&file);
    list.and_then(|mut list| writeln!(list, "{test}"))
        .with_context(|| format!("could not write {}", file.display()))?;
    Ok(fs::read_to_string(&file)?.lines().filter(|line| *line == test).count())
}

fn second_try_note(test: &str, has_passed: bool, count: usize) -> String {
    match (has_passed, count) {
        (false, _) => format!("SECOND TRY failed too: {test}"),
        (true, 1) => format!("SECOND TRY passed: {test}"),
        (true, _) => {
            format!(
                "SECOND TRY passed: {test}. It has needed {count} in this target folder: mend its \
                 race"
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(is_complete: bool, failed: &[(&str, Option<&str>)]) -> String {
        let failed = failed
            .iter()
            .map(|(test, reason)| ((*test).to_owned(), reason.map(str::to_owned)))
            .collect();
        let report = PytestReport { is_complete, failed, ..PytestReport::default() };
        report.second_tries().map_or_else(|error| error.to_string(), |tests| tests.join(" "))
    }

    #[test]
    fn only_a_few_ordinary_failures_of_a_whole_run_get_a_second_try() {
        assert_eq!(check(true, &[]), "");
        assert_eq!(check(true, &[("a", None), ("b", None)]), "a b");
        assert_eq!(
            check(true, &[("a", None), ("b", Some("it broke a promise"))]),
            "b failed and gets no second try: it broke a promise"
        );
        assert_eq!(
            check(false, &[("a", None)]),
            "pytest stopped early, after these tests failed: a"
        );
        assert_eq!(
            check(true, &["a", "b", "c", "d", "e", "f"].map(|test| (test, None))),
            "6 tests failed, too many for a second try: a, b, c, d, e, f"
        );
    }
}

//! Runs the Rust tests of every crate, including the simulator. Failed tests are not retried.

use crate::ignored::{self, SLOW_FOR_CI, SLOW_FOR_LONG_RUN};
use crate::sources::{self, SourceFile};
use crate::steps::Steps;
use crate::workspace::{self, TEST_PROGRAMS, cargo, cores, has_cargo_command};
use crate::{conformance, isolation, prerequisites};
use anyhow::Result;

const SIMULATOR: &str = "lote-simulations";

/// Selects the Rust tests that run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnitTests {
    All,
    /// All but the slowest.
    Short,
    /// The slow tests that CI adds to [`UnitTests::Short`].
    RestOfCi,
    Simulator,
    /// All crates except the simulator. This includes the house rules, which are tests of xtask.
    WithoutSimulator,
}

impl UnitTests {
    fn step_name(self) -> &'static str {
        match self {
            UnitTests::All | UnitTests::Short => "unit tests and the simulator",
            UnitTests::RestOfCi => "slow simulations",
            UnitTests::Simulator => "simulator",
            UnitTests::WithoutSimulator => "unit tests",
        }
    }

    fn filter(self, files: &[SourceFile]) -> NameFilter {
        let marked = |reason| ignored::tests(files, reason);
        match self {
            UnitTests::Short => NameFilter {
                excluded: [marked(SLOW_FOR_CI), marked(SLOW_FOR_LONG_RUN)].concat(),
                ..NameFilter::default()
            },
            UnitTests::RestOfCi => {
                NameFilter { included: marked(SLOW_FOR_CI), ..NameFilter::default() }
            }
            UnitTests::All | UnitTests::Simulator | UnitTests::WithoutSimulator => {
                NameFilter::default()
            }
        }
    }

    fn has_all_conformance_tests(self) -> bool {
        matches!(self, UnitTests::All | UnitTests::Short | UnitTests::WithoutSimulator)
    }
}

/// Selects tests by parts of their names.
#[derive(Debug, Default)]
struct NameFilter {
    /// Empty for all tests.
    included: Vec<String>,
    excluded: Vec<String>,
}

/// Runs the tests by nextest where it is installed; `extra_args` goes to the runner. Tests that
/// pass are not listed.
pub fn run(steps: &mut Steps, tests: UnitTests, extra_args: &[String]) {
    let has_nextest = has_cargo_command("nextest");
    let mut notes = Vec::new();
    if !has_nextest {
        let note = "cargo-nextest is not installed, so each test program had a time limit instead \
                    of each test, and the tests were not counted";
        notes.push(note.to_owned());
    }

    let counts = steps.run_for_value(tests.step_name(), || {
        let files = sources::read_all()?;
        let unrunnable = prerequisites::unrunnable_tests(&files, &mut notes);
        let mut names = tests.filter(&files);
        names.excluded.extend_from_slice(&unrunnable);

        let passed = if has_nextest {
            nextest(tests, &names, extra_args)?
        } else {
            cargo_test(tests, &names, extra_args)?;
            0
        };
        Ok((passed, unrunnable.len()))
    });

    if let Some((passed, skipped)) = counts {
        steps.count_tests(passed, skipped);
    }
    notes.into_iter().for_each(|note| steps.note(note));
}

pub fn is_slow() -> bool {
    std::env::var_os("LOTE_SLOW").is_some_and(|value| value == "1")
}

/// Runs nextest. Passes the whole workspace and a filter, because cargo builds other variants of
/// the dependencies for each selection of crates. Returns how many passed tests it has recorded.
fn nextest(tests: UnitTests, names: &NameFilter, extra_args: &[String]) -> Result<usize> {
    let mut filter = match tests {
        UnitTests::Simulator => format!("package({SIMULATOR})"),
        UnitTests::WithoutSimulator => format!("not package({SIMULATOR})"),
        UnitTests::All | UnitTests::Short | UnitTests::RestOfCi => "all()".to_owned(),
    };
    filter.extend(names.excluded.iter().map(|name| format!(" and not test({name})")));

    let profile = if is_slow() { "slow" } else { "default" };
    // Tests spend half of their time waiting for disks, processes and timers.
    let threads = 2 * cores();
    let mut command = isolation::isolated(cargo());
    command
        .args(["nextest", "run", "--no-fail-fast", "--show-progress", "none", "--cargo-quiet"])
        .args(["--status-level", "slow", "--final-status-level", "slow", "--run-ignored", "all"])
        .args(TEST_PROGRAMS)
        .args([
            "--profile",
            profile,
            "--filterset",
            &filter,
            "--test-threads",
            &threads.to_string(),
        ]);
    workspace::run(command.args(&names.included).args(extra_args))?;

    if tests.has_all_conformance_tests() && extra_args.is_empty() {
        return conformance::save_nextest_results(profile);
    }
    Ok(0)
}

fn cargo_test(tests: UnitTests, names: &NameFilter, extra_args: &[String]) -> Result<()> {
    // Time out the whole test binary: cargo cannot stop a single test, but it names each test that
    // has run for a minute.
    let limit = if is_slow() { "4h" } else { "20m" };
    let runner =
        format!("target.'cfg(unix)'.runner = ['timeout', '--foreground', '--verbose', '{limit}']");

    let mut command = isolation::isolated(cargo());
    command.args(["test", "--no-fail-fast", "--quiet", "--config", &runner]);
    match tests {
        UnitTests::Simulator => command.args(["--tests", "--package", SIMULATOR]),
        UnitTests::WithoutSimulator => command.args(TEST_PROGRAMS).args(["--exclude", SIMULATOR]),
        UnitTests::All | UnitTests::Short | UnitTests::RestOfCi => command.args(TEST_PROGRAMS),
    };
    command.args(["--", "--include-ignored", &format!("--test-threads={}", 2 * cores())]);
    command.args(names.excluded.iter().flat_map(|name| ["--skip", name.as_str()]));
    workspace::run(command.args(&names.included).args(extra_args))
}

//! Runs the Rust tests of every crate, including the simulator. Failed tests are not retried.

use crate::steps::Steps;
use crate::workspace::{self, cargo, cores, has_cargo_command};
use crate::{conformance, isolation};
use anyhow::Result;

const SIMULATOR: &str = "lote-simulations";

/// Selects the crates whose tests run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Crates {
    All,
    Simulator,
    /// All crates except the simulator. This includes the house rules, which are tests of xtask.
    Others,
}

/// Runs the tests by nextest where it is installed; `more` goes to the runner. Tests that pass are not listed.
pub fn run(steps: &mut Steps, crates: Crates, more: &[String]) {
    run_without(steps, crates, &[], more);
}

/// Like [`run`], without the tests that have one of `left_out` in their names.
pub fn run_without(steps: &mut Steps, crates: Crates, left_out: &[&str], more: &[String]) {
    if !has_cargo_command("nextest") {
        steps.note(
            "cargo-nextest is not installed, so each test program had a time limit instead of each test",
        );
        steps.run("tests of the crates", || cargo_test(crates, left_out, more));
        return;
    }
    let profile = if is_slow() { "slow" } else { "default" };
    let without: String = left_out.iter().map(|name| format!(" and not test({name})")).collect();
    if crates != Crates::Simulator {
        steps.run("unit tests of every crate", || {
            // Run two tests per core, because they spend half of their time waiting for disks, processes and timers.
            nextest(profile, &format!("not package({SIMULATOR}){without}"), 2 * cores(), more)?;
            if more.is_empty() { conformance::keep_nextest(profile) } else { Ok(()) }
        });
    }
    if crates != Crates::Others {
        steps.run("simulator", || nextest(profile, &format!("package({SIMULATOR}){without}"), cores(), more));
    }
}

fn is_slow() -> bool {
    std::env::var_os("LOTE_SLOW").is_some_and(|value| value == "1")
}

/// Runs nextest. Passes the whole workspace and a filter, because cargo builds other variants of the dependencies for
/// each selection of crates.
fn nextest(profile: &str, filter: &str, threads: usize, more: &[String]) -> Result<()> {
    let mut command = isolation::isolated(cargo());
    command
        .args(["nextest", "run", "--no-fail-fast", "--show-progress", "none", "--cargo-quiet"])
        .args(["--status-level", "slow", "--final-status-level", "slow", "--workspace"])
        .args(["--profile", profile, "--filterset", filter, "--test-threads", &threads.to_string()]);
    workspace::run(command.args(more))
}

fn cargo_test(crates: Crates, left_out: &[&str], more: &[String]) -> Result<()> {
    let mut command = isolation::isolated(cargo());
    // Time out the whole test binary: cargo cannot stop a single test, but it names each test that has run for a minute.
    let limit = if is_slow() { "4h" } else { "20m" };
    let runner = format!("target.'cfg(unix)'.runner = ['timeout', '--foreground', '--verbose', '{limit}']");
    command.args(["test", "--no-fail-fast", "--quiet", "--lib", "--bins", "--tests", "--config", &runner]);
    match crates {
        Crates::All => command.arg("--workspace"),
        Crates::Simulator => command.args(["--package", SIMULATOR]),
        Crates::Others => command.args(["--workspace", "--exclude", SIMULATOR]),
    };
    workspace::run(command.arg("--").args(left_out.iter().flat_map(|name| ["--skip", name])).args(more))
}

//! Runs every scenario that has faults with seeds that no earlier commit has tried.
//!
//! The unit tests repeat the same few seeds, so they find only what a change has broken. Most of
//! the bugs that the simulator has found needed hundreds of seeds.

use crate::isolation;
use crate::steps::{Steps, now};
use crate::workspace::{self, cores, git, root};
use anyhow::{Context, Result, ensure};
use std::fs;
use std::process::Command;
use std::time::Duration;

/// The scenarios share this time equally.
const DURATION: Duration = Duration::from_secs(25 * 60);
/// The time is checked after each core has run this many seeds.
const SEEDS_PER_CORE: usize = 2;

pub fn run(steps: &mut Steps) {
    let prepared = steps.run_for_value("scenarios and the first seed", || {
        Ok((sweep_arguments()?, first_seed(&git(&["rev-parse", "HEAD"])?)?))
    });
    let Some((sweeps, first)) = prepared else { return };
    steps.note(format!("the simulator's new seeds began at {first}"));

    let duration = DURATION / sweeps.len() as u32;
    for arguments in sweeps {
        let name = format!("new seeds of `{}`", arguments.join(" "));
        if let Some(seeds) = steps.run_for_value(&name, || sweep(&arguments, first, duration)) {
            steps.count_tests(seeds, 0);
        }
    }
}

/// Derives a seed from a commit's hash, so that a run can be repeated.
fn first_seed(commit: &str) -> Result<u64> {
    let seed = commit.get(..8).and_then(|digits| u64::from_str_radix(digits, 16).ok());
    seed.with_context(|| format!("`{commit}` is not the hash of a commit"))
}

/// For each scenario with faults, the arguments of `lote sim` that sweep it.
fn sweep_arguments() -> Result<Vec<Vec<String>>> {
    let folder = root().join("simulations/scenarios");
    let mut sweeps = vec![vec!["raft".to_owned()], vec!["copies".to_owned()]];
    for file in workspace::file_names(&folder)? {
        let text = fs::read_to_string(folder.join(&file))?;
        if text.contains("[faults.") {
            sweeps.push(vec!["sweep".to_owned(), file.trim_end_matches(".toml").to_owned()]);
        }
    }
    Ok(sweeps)
}

/// Returns how many seeds have passed. The simulator prints how to replay one that fails.
fn sweep(arguments: &[String], first: u64, duration: Duration) -> Result<usize> {
    let deadline = now() + duration;
    let batch_size = SEEDS_PER_CORE * cores();
    let mut passed = 0;
    while now() < deadline {
        let mut simulator =
            isolation::isolated(Command::new(workspace::lote().with_file_name("lote-sim")));
        simulator.arg("sim").args(arguments).args([
            format!("--first={}", first + passed as u64),
            format!("--seeds={batch_size}"),
            format!("--jobs={}", cores()),
        ]);

        let output = simulator.output().context("could not start the simulator")?;
        ensure!(
            output.status.success(),
            "{}{}",
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        );
        passed += batch_size;
    }
    Ok(passed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_commit_decides_the_first_seed() {
        assert_eq!(first_seed("c1bbbf64aa\n").unwrap(), 0xc1bb_bf64);
        assert!(first_seed("main").is_err());
    }

    #[test]
    fn scenarios_with_random_or_planned_faults_are_swept() {
        let sweeps = sweep_arguments().unwrap();
        let is_swept = |name: &str| sweeps.iter().any(|sweep| sweep.contains(&name.to_owned()));
        assert_eq!(
            ["raft", "copies", "storm", "half-vanish", "quiet"].map(is_swept),
            [true, true, true, true, false]
        );
    }
}

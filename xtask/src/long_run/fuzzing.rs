//! Builds the targets of `tests/fuzz`, and runs each of them briefly.

use crate::steps::Steps;
use crate::workspace::{self, cargo, root};
use anyhow::Result;
use std::process::Command;

const FOLDER: &str = "tests/fuzz";
const SECONDS_PER_TARGET: u32 = 20;

pub fn run(steps: &mut Steps) {
    if !workspace::has_cargo_command("fuzz") {
        return steps.skip("fuzz targets", "cargo-fuzz is not installed");
    }

    let targets = steps.run_for_value("build of the fuzz targets", || {
        workspace::run(&mut cargo_fuzz("build"))?;
        workspace::file_names(&root().join(FOLDER).join("targets"))
    });
    for target in targets.iter().flatten().filter_map(|file| file.strip_suffix(".rs")) {
        if steps.run(&format!("fuzzing of {target} for {SECONDS_PER_TARGET} s"), || fuzz(target)) {
            steps.count_tests(1, 0);
        }
    }
}

fn fuzz(target: &str) -> Result<()> {
    let mut command = cargo_fuzz("run");
    command.args([target, "--", "-verbosity=0", &format!("-max_total_time={SECONDS_PER_TARGET}")]);

    let dictionary = root().join(format!("{FOLDER}/dictionaries/{target}.dict"));
    if dictionary.exists() {
        command.arg(format!("-dict={}", dictionary.display()));
    }
    workspace::run(&mut command)
}

/// A sanitizer would need a nightly compiler.
fn cargo_fuzz(verb: &str) -> Command {
    let mut command = cargo();
    command.args(["fuzz", verb, "--fuzz-dir", FOLDER, "--sanitizer", "none"]);
    command
}

//! `cargo xtask dist`: builds `lote` with profile-guided optimisation
//! (`docs/development/decisions/0023-speed-of-the-simulator.md`).
//!
//! `lote` is built twice with `--profile dist`: first instrumented, then optimised with the
//! recorded profile. In the training run, the simulator exercises the state, the schedulers and the
//! nodes, and the demo exercises the rest.

use crate::bench::HUNDRED_STARTS;
use crate::steps::Steps;
use crate::workspace::{self, cargo, target};
use anyhow::{Context, Result, ensure};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The training runs. Their seeds differ from the seeds of the benchmarks.
const TRAINING_RUNS: [(&[&str], &[&str]); 3] = [
    (
        &["sim", "sweep", "mixed-faults", "--jobs", "1", "--first", "101", "--seeds", "4"],
        &HUNDRED_STARTS,
    ),
    (
        &["sim", "sweep", "ten-thousand-nodes", "--first", "101", "--seeds", "1"],
        &["job.tasks=100000"],
    ),
    (&["demo"], &[]),
];

/// The path of the optimised binary.
pub fn program() -> PathBuf {
    target().join("recorded/lote")
}

/// Builds the optimised binary, and returns whether the build succeeded.
pub fn run(steps: &mut Steps) -> bool {
    let folder = target().join("recorded");
    let raw_profiles = folder.join("counts");
    let merged = folder.join("lote.profdata");
    let mut instrumented = PathBuf::new();

    steps.run("build that counts", || {
        find_llvm_profdata()?; // Before the minutes that the build takes.
        let flag = format!("-Cprofile-generate={}", raw_profiles.display());
        instrumented = build(&folder.join("counting"), &flag)?;
        Ok(())
    }) && steps.run("recorded run", || {
        // Delete the profile data of an earlier build, which may describe other code.
        if raw_profiles.exists() {
            std::fs::remove_dir_all(&raw_profiles)
                .context("could not remove the counts of the last time")?;
        }

        for (arguments, overrides) in TRAINING_RUNS {
            let overrides = overrides.iter().flat_map(|change| ["--set", change]);
            workspace::run(Command::new(&instrumented).args(arguments).args(overrides))?;
        }

        workspace::run(
            Command::new(find_llvm_profdata()?)
                .arg("merge")
                .arg("--output")
                .arg(&merged)
                .arg(&raw_profiles),
        )
    }) && steps.run("build by the counts", || {
        let built = build(&folder.join("final"), &format!("-Cprofile-use={}", merged.display()))?;
        for name in ["lote", "lote-sim"] {
            std::fs::copy(built.with_file_name(name), folder.join(name))
                .context("could not copy the result")?;
        }
        println!("{}", program().display());
        Ok(())
    })
}

/// Builds `lote` with a compiler flag. Naming a target keeps cargo from passing the flag to build
/// scripts.
fn build(folder: &Path, flag: &str) -> Result<PathBuf> {
    let host = rustc_print("host-tuple")?;
    let mut command = cargo();
    command
        .args(["build", "--profile", "dist", "--quiet", "--target", &host])
        .args(workspace::PROGRAMS);
    workspace::run(command.arg("--target-dir").arg(folder).env("RUSTFLAGS", flag))?;
    Ok(folder.join(host).join("dist/lote"))
}

/// Finds `llvm-profdata`, which merges the profiles of all processes. It must come from the
/// compiler's own toolchain.
fn find_llvm_profdata() -> Result<PathBuf> {
    let tool =
        PathBuf::from(rustc_print("target-libdir")?).with_file_name("bin").join("llvm-profdata");
    ensure!(
        tool.exists(),
        "{} is missing: `rustup component add llvm-tools` installs it",
        tool.display()
    );
    Ok(tool)
}

/// Returns the output of `rustc --print` for this item.
pub fn rustc_print(item: &str) -> Result<String> {
    let output =
        Command::new("rustc").args(["--print", item]).current_dir(workspace::root()).output();
    let output = output.context("could not start rustc")?;
    ensure!(
        output.status.success(),
        "rustc knows no {item}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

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
const RECORDED: [(&[&str], &[&str]); 3] = [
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
    let counts = folder.join("counts");
    let merged = folder.join("lote.profdata");
    let mut counting = PathBuf::new();

    steps.run("build that counts", || {
        merger()?; // Before the minutes that the build takes.
        let flag = format!("-Cprofile-generate={}", counts.display());
        counting = build(&folder.join("counting"), &flag)?;
        Ok(())
    }) && steps.run("recorded run", || {
        // Delete the profile data of an earlier build, which may describe other code.
        if counts.exists() {
            std::fs::remove_dir_all(&counts)
                .context("could not remove the counts of the last time")?;
        }

        for (arguments, changes) in RECORDED {
            let changes = changes.iter().flat_map(|change| ["--set", change]);
            workspace::run(Command::new(&counting).args(arguments).args(changes))?;
        }

        workspace::run(
            Command::new(merger()?).arg("merge").arg("--output").arg(&merged).arg(&counts),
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
    let host = rustc("host-tuple")?;
    let mut command = cargo();
    command
        .args(["build", "--profile", "dist", "--quiet", "--target", &host])
        .args(workspace::PROGRAMS);
    workspace::run(command.arg("--target-dir").arg(folder).env("RUSTFLAGS", flag))?;
    Ok(folder.join(host).join("dist/lote"))
}

/// Finds `llvm-profdata`, which merges the profiles of all processes. It must come from the
/// compiler's own toolchain.
fn merger() -> Result<PathBuf> {
    let tool = PathBuf::from(rustc("target-libdir")?).with_file_name("bin").join("llvm-profdata");
    ensure!(
        tool.exists(),
        "{} is missing: `rustup component add llvm-tools` installs it",
        tool.display()
    );
    Ok(tool)
}

/// Returns the output of `rustc --print` for this item.
pub fn rustc(what: &str) -> Result<String> {
    let output =
        Command::new("rustc").args(["--print", what]).current_dir(workspace::root()).output();
    let output = output.context("could not start rustc")?;
    ensure!(
        output.status.success(),
        "rustc knows no {what}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

//! `lote sim`: starts the simulator, a separate program next to `lote`. Few users need it and it
//! takes minutes to compile, so a source build compiles it on first use. `lote` itself lists the
//! scenarios, and replays job logs, which needs only the scheduler.

mod html_report;
mod job_log;
mod replay;
mod replay_figures;
mod sacct;

use anyhow::{Context, ensure};
use lote_terminal::sim_arguments::SimCommand;
use lote_terminal::{note, outln};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

const PROGRAM: &str = "lote-sim";

pub fn main(command: SimCommand) -> anyhow::Result<ExitCode> {
    match command {
        SimCommand::Replay { what, log, what_if, seed: None, .. } => {
            replay::main(Path::new(&what.scenario), &log, &what_if)
        }
        SimCommand::List => {
            outln!("{}", lote_terminal::sim_scenarios::list());
            Ok(ExitCode::SUCCESS)
        }
        _ => exec_simulator(),
    }
}

/// Replaces this process with the simulator, which parses the same arguments.
fn exec_simulator() -> anyhow::Result<ExitCode> {
    let current_exe =
        std::env::current_exe().context("could not determine the path of this program")?;
    let simulator = current_exe.with_file_name(PROGRAM);

    let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap_or(Path::new("/"));
    let source = root.join("simulations");
    let has_source = source.join("Cargo.toml").exists();
    let checkout = find_cargo_target(&current_exe).filter(|_| has_source);
    if checkout.is_some() || !simulator.exists() {
        ensure!(
            has_source,
            "the simulator is missing: `{PROGRAM}` should be in {}; it is included in Lote's \
             packages",
            current_exe.parent().unwrap_or(&current_exe).display()
        );
        build(&source, checkout, &simulator)?;
    }

    let error = Command::new(&simulator).args(std::env::args_os().skip(1)).exec();
    Err(error).with_context(|| format!("could not start {}", simulator.display()))
}

/// Builds the simulator. In a checkout cargo runs every time, because only cargo knows whether the
/// source has changed.
fn build(
    source: &Path,
    checkout: Option<(PathBuf, String)>,
    simulator: &Path,
) -> anyhow::Result<()> {
    let mut command = Command::new("cargo");
    command.current_dir(source);
    match checkout {
        Some((target, profile)) => command
            .args(["build", "--quiet", "--package", "lote-simulations", "--bin", PROGRAM])
            .args(["--profile", &profile, "--target-dir"])
            .arg(target),
        // `cargo install` puts programs into the folder `bin` of a root.
        None => {
            let root =
                simulator.parent().filter(|folder| folder.ends_with("bin")).and_then(Path::parent);
            let root = root.with_context(|| {
                format!(
                    "{} is missing; install it with `cargo install --path {}`",
                    simulator.display(),
                    source.display()
                )
            })?;
            command.args(["install", "--quiet", "--locked", "--path", ".", "--root"]).arg(root)
        }
    };

    if !simulator.exists() {
        note!("building the simulator, which takes a minute or more the first time");
    }

    let status = command.status().context("could not start cargo, which builds the simulator")?;
    ensure!(status.success(), "the simulator could not be built; see cargo's output above");
    Ok(())
}

/// Cargo's output folder and profile, if this program runs from that folder.
fn find_cargo_target(current_exe: &Path) -> Option<(PathBuf, String)> {
    let folder = current_exe.parent()?;
    let target = folder.parent().filter(|target| target.join("CACHEDIR.TAG").exists())?;
    let profile = match folder.file_name()?.to_str()? {
        "debug" => "dev",
        other => other,
    };
    Some((target.to_owned(), profile.to_owned()))
}

//! Finds the program `lote-sim` of this version, and starts it. Few users need it and it takes
//! minutes to compile, so a `lote` that was built from source compiles it on first use.

use anyhow::{Context, bail, ensure};
use lote_terminal::note;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

const PROGRAM: &str = "lote-sim";
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Replaces this process with the simulator, which parses the same arguments.
pub fn exec() -> anyhow::Result<ExitCode> {
    let current_exe =
        std::env::current_exe().context("could not determine the path of this program")?;
    let simulator = current_exe.with_file_name(PROGRAM);

    match (find_source(), find_cargo_target(&current_exe)) {
        // In a checkout cargo runs every time, because only cargo knows whether the source has
        // changed.
        (Some(source), Some(target)) => {
            build(&source, &target)?;
            check_version(&simulator).with_context(|| outdated_by(&source))?;
        }
        (Some(source), None) => install_if_needed(&source, &simulator)?,
        (None, _) => check_version(&simulator).context(
            "this `lote` has no matching simulator; install `lote` and `lote-sim` from the same \
             package",
        )?,
    }

    let error = Command::new(&simulator).args(std::env::args_os().skip(1)).exec();
    Err(error).with_context(|| format!("could not start {}", simulator.display()))
}

/// Fails if the simulator is missing, or belongs to another version. Such a simulator would
/// silently give the answers of another scheduler.
fn check_version(simulator: &Path) -> anyhow::Result<()> {
    let path = simulator.display();
    ensure!(simulator.exists(), "{path} is missing");

    let output = Command::new(simulator).arg("--version").output();
    let output = output.with_context(|| format!("could not start {path}"))?;
    match String::from_utf8_lossy(&output.stdout).trim().strip_prefix("lote ") {
        Some(VERSION) => Ok(()),
        Some(other) => bail!("{path} has version {other}, and this `lote` has version {VERSION}"),
        None => bail!("{path} does not report its version"),
    }
}

fn outdated_by(source: &Path) -> String {
    format!("the source in {} has another version; build `lote` from it again", source.display())
}

/// The simulator's crate in the clone that this program was built from, if it still exists.
fn find_source() -> Option<PathBuf> {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2)?.join("simulations");
    source.join("Cargo.toml").exists().then_some(source)
}

/// Cargo's output folder, and the profile of a program in it.
struct CargoTarget {
    folder: PathBuf,
    profile: String,
}

fn find_cargo_target(current_exe: &Path) -> Option<CargoTarget> {
    let folder = current_exe.parent()?;
    let target = folder.parent().filter(|target| target.join("CACHEDIR.TAG").exists())?;
    let profile = match folder.file_name()?.to_str()? {
        "debug" => "dev",
        other => other,
    };
    Some(CargoTarget { folder: target.to_owned(), profile: profile.to_owned() })
}

fn build(source: &Path, target: &CargoTarget) -> anyhow::Result<()> {
    let mut cargo = Command::new("cargo");
    cargo.current_dir(source).args(["build", "--package", "lote-simulations", "--bin", PROGRAM]);
    run_cargo(cargo.args(["--profile", &target.profile, "--target-dir"]).arg(&target.folder))
}

fn install_if_needed(source: &Path, simulator: &Path) -> anyhow::Result<()> {
    let Err(problem) = check_version(simulator) else { return Ok(()) };

    // `cargo install` puts programs into the folder `bin` of a root.
    let root = simulator.parent().filter(|folder| folder.ends_with("bin")).and_then(Path::parent);
    let root = root.with_context(|| {
        format!(
            "{problem:#}; build it with `cargo install --path {}`, and copy it there",
            source.display()
        )
    })?;

    note!("{problem:#}; building the simulator, which takes a few minutes");
    let mut cargo = Command::new("cargo");
    run_cargo(
        cargo.current_dir(source).args(["install", "--locked", "--path", ".", "--root"]).arg(root),
    )?;
    check_version(simulator).with_context(|| outdated_by(source))
}

/// Runs cargo, which shows its progress on standard error.
fn run_cargo(cargo: &mut Command) -> anyhow::Result<()> {
    let status = cargo.status().context("could not start cargo, which builds the simulator")?;
    ensure!(status.success(), "the simulator could not be built; see cargo's output above");
    Ok(())
}

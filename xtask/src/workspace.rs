//! The workspace's paths, and helpers that run commands.

use anyhow::{Context, Result, bail, ensure};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The folder with the workspace's `Cargo.toml`.
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("this crate lies in the workspace")
}

/// Cargo's output folder.
pub fn target() -> PathBuf {
    match std::env::var_os("CARGO_TARGET_DIR") {
        Some(folder) => root().join(folder),
        None => root().join("target"),
    }
}

/// A cargo command at the workspace root, without the variables that cargo set for xtask. Build
/// scripts such as `ring`'s watch those variables, so passing them on would cause a rebuild after
/// every manual call of cargo.
pub fn cargo() -> Command {
    let program = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(program);
    command.current_dir(root());
    for (name, _) in std::env::vars_os() {
        let is_set_by_cargo =
            |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
        if name.to_str().is_some_and(is_set_by_cargo) {
            command.env_remove(name);
        }
    }
    command
}

/// Whether `cargo NAME` exists.
pub fn has_cargo_command(name: &str) -> bool {
    let mut probe = cargo();
    probe.args([name, "--version"]).stdout(Stdio::null()).stderr(Stdio::null());
    probe.status().is_ok_and(|status| status.success())
}

/// The arguments of `cargo build` that select the installed programs.
pub const PROGRAMS: [&str; 8] =
    ["--package", "lote", "--package", "lote-simulations", "--bin", "lote", "--bin", "lote-sim"];

/// The arguments of `cargo build` that select `lote` and the simulator as the tests build them.
/// Selecting the workspace and one small test program gives every dependency the same features as
/// in the unit tests.
pub const PROGRAMS_FOR_TESTS: [&str; 7] =
    ["--bin", "lote", "--bin", "lote-sim", "--workspace", "--test", "version"];

pub fn build_lote() -> Result<()> {
    run(cargo().args(["build", "--quiet"]).args(PROGRAMS_FOR_TESTS))
}

/// The arguments of cargo that select all test programs. Without them it also builds the benches.
pub const TEST_PROGRAMS: [&str; 2] = ["--workspace", "--tests"];

/// Builds `lote` and all test programs in one call, which keeps all cores busy until its end.
pub fn build_lote_and_tests() -> Result<()> {
    run(cargo().args(["build", "--quiet", "--bins"]).args(TEST_PROGRAMS))
}

/// Builds the installed programs with an optimising profile, and returns their folder.
pub fn build_optimised(profile: &str) -> Result<PathBuf> {
    run(cargo().args(["build", "--quiet", "--profile", profile]).args(PROGRAMS))?;
    Ok(target().join(profile))
}

/// The program that [`build_lote`] builds.
pub fn lote() -> PathBuf {
    target().join("debug/lote")
}

/// Runs a command to completion, with inherited standard output and error.
pub fn run(command: &mut Command) -> Result<()> {
    match run_for_code(command)? {
        0 => Ok(()),
        code => bail!("`{}` ended with {code}", describe(command)),
    }
}

/// Like [`run`], but returns the exit code instead of checking it.
pub fn run_for_code(command: &mut Command) -> Result<i32> {
    let line = describe(command);
    println!("$ {line}");
    let status = command.status().with_context(|| format!("could not start `{line}`"))?;
    status.code().with_context(|| format!("`{line}` ended with {status}"))
}

/// Runs git and returns its output.
pub fn git(arguments: &[&str]) -> Result<String> {
    let output = Command::new("git")
        .current_dir(root())
        .args(arguments)
        .output()
        .context("could not start git")?;
    ensure!(
        output.status.success(),
        "git {}: {}",
        arguments[0],
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8(output.stdout)?)
}

/// The names in a folder, sorted.
pub fn file_names(folder: &Path) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in
        folder.read_dir().with_context(|| format!("could not list {}", folder.display()))?
    {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    names.sort();
    Ok(names)
}

pub fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

fn describe(command: &Command) -> String {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    let words: Vec<_> = words.map(|word| word.to_string_lossy()).collect();
    words.join(" ")
}

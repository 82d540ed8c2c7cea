//! Where things are, and how commands are run.

use anyhow::{Context, Result, bail};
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

/// The cargo that runs us, at the workspace's root. What it says of this crate is not for its child: build scripts look at
/// it (`ring`'s does), and everything that needs them would be built anew after each call of cargo by hand.
pub fn cargo() -> Command {
    let program = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(program);
    command.current_dir(root());
    for (name, _) in std::env::vars_os() {
        let is_ours = |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
        if name.to_str().is_some_and(is_ours) {
            command.env_remove(name);
        }
    }
    command
}

/// Whether `cargo NAME` exists.
pub fn has_cargo_command(name: &str) -> bool {
    let mut look = cargo();
    look.args([name, "--version"]).stdout(Stdio::null()).stderr(Stdio::null());
    look.status().is_ok_and(|status| status.success())
}

/// The programs that are installed: what `cargo build` is to build.
pub const PROGRAMS: [&str; 8] =
    ["--package", "lote", "--package", "lote-simulations", "--bin", "lote", "--bin", "lote-sim"];

/// Builds `lote` for the tests. Choosing the workspace and one of its examples makes cargo give every dependency the features
/// that it has in the unit tests, so that what these have compiled serves here, too.
pub fn build_lote(more: &[&str]) -> Result<()> {
    let same_features = ["--workspace", "--example", "large_jobs"];
    run(cargo()
        .args(["build", "--quiet", "--bin", "lote", "--bin", "lote-sim"])
        .args(same_features)
        .args(more))
}

/// The program that [`build_lote`] builds.
pub fn lote() -> PathBuf {
    target().join("debug/lote")
}

/// Runs a command to its end, its output going where ours goes.
pub fn run(command: &mut Command) -> Result<()> {
    match run_for_code(command)? {
        0 => Ok(()),
        code => bail!("`{}` ended with {code}", describe(command)),
    }
}

/// As [`run`], but the exit code is the caller's to judge.
pub fn run_for_code(command: &mut Command) -> Result<i32> {
    let line = describe(command);
    println!("$ {line}");
    let status = command.status().with_context(|| format!("could not start `{line}`"))?;
    status.code().with_context(|| format!("`{line}` ended with {status}"))
}

pub fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

fn describe(command: &Command) -> String {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    let words: Vec<_> = words.map(|word| word.to_string_lossy()).collect();
    words.join(" ")
}

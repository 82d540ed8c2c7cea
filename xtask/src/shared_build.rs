//! Checks that the README's demo and `lote sim` use the build of the tests.
//!
//! Cargo gives a dependency the features that the selected crates ask for. If one feature differs
//! between two commands, cargo compiles that dependency again, and every crate that uses it. The
//! check compares features instead of asking what is fresh, so a second run fails like the first.

use crate::workspace::{PROGRAMS_FOR_TESTS, cargo};
use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use std::collections::BTreeSet;
use std::process::Stdio;

/// Each command, and the arguments with which `cargo build` compiles the same crates.
const COMMANDS: [(&str, &[&str]); 2] = [
    ("cargo run", &["--bin", "lote"]),
    ("lote sim", &["--package", "lote-simulations", "--bin", "lote-sim"]),
];

/// A crate as cargo has compiled it. These are members of cargo's message `compiler-artifact`.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
struct CompiledCrate {
    package_id: String,
    features: Vec<String>,
}

pub fn check() -> Result<()> {
    let of_tests = compiled_crates(&PROGRAMS_FOR_TESTS)?;
    for (command, arguments) in COMMANDS {
        let of_command = compiled_crates(arguments)?;
        let differing: Vec<&CompiledCrate> = of_command.difference(&of_tests).collect();
        ensure!(
            differing.is_empty(),
            "`{command}` does not share the build of the tests, which have other features of these \
             crates; enable the missing ones in shared/Cargo.toml: {differing:#?}"
        );
    }
    Ok(())
}

fn compiled_crates(arguments: &[&str]) -> Result<BTreeSet<CompiledCrate>> {
    let output = cargo()
        .args(["build", "--quiet", "--message-format=json-render-diagnostics"])
        .args(arguments)
        .stderr(Stdio::inherit())
        .output()
        .context("could not start cargo")?;
    ensure!(output.status.success(), "`cargo build {}` failed", arguments.join(" "));

    // Cargo's other messages have no `features`.
    let messages = String::from_utf8(output.stdout)?;
    let crates: BTreeSet<CompiledCrate> =
        messages.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    ensure!(!crates.is_empty(), "cargo reported no compiled crate; has its output changed?");
    Ok(crates)
}

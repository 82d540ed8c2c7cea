//! Names this build by its version, commit and commit date: `0.11.0+0123abcd.20270105`, with
//! `.changed` appended if the sources have uncommitted changes. Without git, as in a source
//! archive, the name is only the version. It also makes an unoptimised `lote` start faster.

use std::path::Path;
use std::process::Command;

/// The paths of the sources that `lote` is built from.
const SOURCES: [&str; 6] =
    ["../Cargo.toml", "../Cargo.lock", "../cli", "../coordinator", "../shared", "../worker"];

fn main() {
    SOURCES.iter().for_each(|path| println!("cargo::rerun-if-changed={path}"));
    println!("cargo::rustc-env=LOTE_BUILD={}", build_name());

    // The loader would apply 650 000 relocations whenever a test starts an unoptimised `lote`.
    // Optimised builds keep their random addresses.
    let is = |name, expected| std::env::var(name).is_ok_and(|value| value == expected);
    if is("OPT_LEVEL", "0") && is("CARGO_CFG_TARGET_ENV", "gnu") {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}

fn build_name() -> String {
    let version = env!("CARGO_PKG_VERSION");
    // Use git only if it tracks this file: a source archive may be unpacked inside another
    // project's repository.
    if git(&["ls-files", "--error-unmatch", "build.rs"]).is_none() {
        return version.to_owned();
    }

    // Rebuild when the reflog changes, i.e. when HEAD moves. Skip a missing reflog, which Cargo
    // would always treat as changed.
    let reflog =
        git(&["rev-parse", "--git-path", "logs/HEAD"]).filter(|path| Path::new(path).exists());
    reflog.iter().for_each(|path| println!("cargo::rerun-if-changed={path}"));

    let Some(commit) = git(&["log", "-1", "--format=%h.%cd", "--date=format-local:%Y%m%d"]) else {
        return version.to_owned();
    };
    let is_clean = git(&[&["diff", "--quiet", "HEAD", "--"], &SOURCES[..]].concat()).is_some();
    format!("{version}+{commit}{}", if is_clean { "" } else { ".changed" })
}

/// Runs git and returns its output; `None` if git fails or is missing.
fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).env("TZ", "UTC").output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

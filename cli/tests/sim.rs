//! Tests that `lote sim` starts the simulator of its own version, in the same folder as `lote`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use tempfile::TempDir;

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// A folder `bin` with `lote`, and with stand-ins for the simulator and for cargo.
struct Installation {
    root: TempDir,
}

impl Installation {
    /// The simulator has the version `installed`, and cargo replaces it by one of version `built`.
    fn new(installed: &str, built: &str) -> Installation {
        let root = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder");
        let installation = Installation { root };
        let bin = installation.bin();
        fs::create_dir(&bin).expect("a folder");
        fs::hard_link(env!("CARGO_BIN_EXE_lote"), bin.join("lote")).expect("another name");

        write_script(&bin.join("lote-sim"), &simulator(installed));
        write_script(&bin.join("built"), &simulator(built));
        let cargo = r#"echo "cargo $*" >&2; cd "${0%/*}" && mv built lote-sim"#;
        write_script(&bin.join("cargo"), cargo);
        installation
    }

    fn bin(&self) -> PathBuf {
        self.root.path().join("bin")
    }

    fn run(&self, arguments: &[&str]) -> Output {
        let caller_path = std::env::var("PATH").unwrap_or_default();
        Command::new(self.bin().join("lote"))
            .args(arguments)
            .current_dir(self.root.path())
            .env_clear()
            .env("PATH", format!("{}:{caller_path}", self.bin().display()))
            .output()
            .expect("it starts")
    }
}

/// A simulator that prints its arguments.
fn simulator(version: &str) -> String {
    format!("[ \"$1\" = --version ] && exec echo lote {version}\nprintf '<%s>' \"$@\"; exit 3")
}

fn write_script(path: &Path, text: &str) {
    fs::write(path, format!("#!/bin/sh\n{text}\n")).expect("a script");
    fs::set_permissions(path, PermissionsExt::from_mode(0o755)).expect("one that can be run");
}

fn run(arguments: &[&str]) -> Output {
    Installation::new(VERSION, VERSION).run(arguments)
}

#[test]
fn the_simulator_gets_all_arguments_as_they_were() {
    let installation = Installation::new(VERSION, VERSION);
    fs::write(installation.root.path().join("my scenario.toml"), "").expect("a file");

    let told = installation.run(&[
        "--log",
        "info",
        "sim",
        "run",
        "my scenario.toml",
        "--set",
        "job.tasks=3",
        "--plant",
        "any",
    ]);
    let arguments = "<--log><info><sim><run><my scenario.toml><--set><job.tasks=3><--plant><any>";
    assert_eq!(String::from_utf8_lossy(&told.stdout), arguments, "{told:?}");
    assert_eq!(told.status.code(), Some(3), "what it ends with is what we end with");
    assert!(told.stderr.is_empty(), "nothing is built: {told:?}");
}

#[test]
fn a_simulator_of_another_version_is_replaced() {
    let output = Installation::new("0.4.0", VERSION).run(&["sim", "run", "quiet"]);

    let notes = String::from_utf8_lossy(&output.stderr);
    assert!(notes.contains("has version 0.4.0") && notes.contains("cargo install"), "{notes}");
    assert!(!notes.contains("--quiet"), "the build shows its progress: {notes}");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "<sim><run><quiet>");
}

#[test]
fn a_simulator_from_a_source_of_another_version_does_not_run() {
    let output = Installation::new("0.4.0", "99.0.0").run(&["sim", "raft"]);

    assert_eq!((output.status.code(), output.stdout.len()), (Some(1), 0), "{output:?}");
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.contains("build `lote` from it again") && error.contains("99.0.0"), "{error}");
}

#[test]
fn a_misspelled_scenario_builds_nothing() {
    let installation = Installation::new("0.4.0", VERSION);
    for command in [&["run"][..], &["sweep"], &["replay", "--seed=1"]] {
        let output = installation.run(&[&["sim"], command, &["queit"]].concat());

        let error = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{error}");
        assert!(error.contains("`queit` is neither a file") && !error.contains("cargo"), "{error}");
    }
}

#[test]
fn what_makes_no_sense_starts_nothing() {
    let told = run(&["sim", "run", "quiet", "--set", "tasks"]);
    assert_eq!((told.status.code(), told.stdout.len()), (Some(2), 0), "{told:?}");
    assert!(String::from_utf8_lossy(&told.stderr).contains("write it as PATH=VALUE"), "{told:?}");
}

#[test]
fn the_scenarios_are_listed_without_the_simulator() {
    let output = run(&["sim", "list"]);
    assert!(output.status.success(), "{output:?}");
    let list = String::from_utf8_lossy(&output.stdout);
    assert!(list.lines().any(|line| line.starts_with("quiet") && line.contains("Nothing fails")));
}

//! Tests that `lote sim` starts the simulator in the same folder as `lote`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Output};

/// Runs `lote` with a stand-in for the simulator that prints its arguments.
fn run(arguments: &[&str]) -> Output {
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder");
    let (lote, sim) = (folder.path().join("lote"), folder.path().join("lote-sim"));
    fs::hard_link(env!("CARGO_BIN_EXE_lote"), &lote).expect("another name");
    fs::write(&sim, "#!/bin/sh\nprintf '<%s>' \"$@\"; exit 3\n").expect("a script");
    fs::set_permissions(&sim, PermissionsExt::from_mode(0o755)).expect("one that can be run");
    Command::new(lote).args(arguments).output().expect("it starts")
}

#[test]
fn the_simulator_gets_all_arguments_as_they_were() {
    let told = run(&[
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

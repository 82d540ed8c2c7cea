//! `lote --version` names the build.

use std::process::Command;

#[test]
fn a_build_is_named_by_version_commit_and_day() {
    let told =
        Command::new(env!("CARGO_BIN_EXE_lote")).arg("--version").output().expect("it starts");
    let told = String::from_utf8_lossy(&told.stdout);
    let name = told.trim().strip_prefix("lote ").expect("the program, and its build");
    assert!(name.len() <= 64 && name.bytes().all(|byte| byte.is_ascii_graphic()), "{name}");
    let (version, commit) = name.split_once('+').unwrap_or((name, ""));
    assert_eq!(version, env!("CARGO_PKG_VERSION"));
    // A build from a source archive has no commit in its name.
    if !commit.is_empty() {
        let parts: Vec<&str> = commit.split('.').collect();
        assert!(parts[0].bytes().all(|byte| byte.is_ascii_hexdigit()), "{name}");
        assert!(parts[1].len() == 8 && parts[1].starts_with("20"), "{name}");
        assert!(parts[2..].is_empty() || parts[2..] == ["changed"], "{name}");
    }
}

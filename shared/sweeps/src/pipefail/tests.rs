use super::*;
use std::process::Command;

/// Runs a line as a stage does, and returns its output if it succeeds.
fn run(shell: &str, line: &str) -> Option<String> {
    let prefix = "set -e; (set -o pipefail) 2>/dev/null && set -o pipefail; ";
    let wrapped = forgive_early_readers(&format!("{prefix}{line}"));
    let folder = tempfile::tempdir().unwrap();
    let output = Command::new(shell).args(["-c", &wrapped]).current_dir(&folder).output().unwrap();
    output.status.success().then(|| String::from_utf8(output.stdout).unwrap().trim().to_owned())
}

#[test]
fn a_reader_that_stops_early_fails_no_pipeline() {
    for (line, expected) in [
        ("yes | head -1", "y"),
        ("yes|cat|head -1", "y"),
        ("while :; do echo y; done | head -1", "y"),
        ("true && yes | cat 2>log | head -1 >f && cat f", "y"),
        ("a=$(yes | head -1); b=`yes | head -1`; echo $a$b", "yy"),
        ("f() { yes | head -1; }; (f | cat) | cat", "y"),
        ("yes | # A comment.\n tr -d \\  \\\n | head -1", "y"),
        ("true | true | true\nyes 2>log | head -1 && :", "y"),
        ("cat <<E | head -1\na | b\nE", "a | b"),
        ("yes | grep -q y && echo found", "found"),
        ("! yes | grep -q y || echo found", "found"),
        ("case a in a|b) yes | head -1;; esac", "y"),
        ("false || echo $? | cat", "1"),
    ] {
        for shell in ["bash", "sh"] {
            assert_eq!(run(shell, line).as_deref(), Some(expected), "{shell}: {line}");
        }
    }
}

#[test]
fn a_writer_that_ignores_the_signal_is_forgiven_too() {
    let writer = "sh -c 'trap \"\" PIPE; while echo y; do :; done; exit 1' 2>log";
    for line in [
        format!("{writer} | head -1"),
        format!("{writer} | grep -q y && echo y || echo n"),
        format!("has() {{ {writer} | grep -q y; }}; if has; then echo y; else echo n; fi"),
    ] {
        assert_eq!(run("bash", &line).as_deref(), Some("y"), "{line}");
    }
}

#[test]
fn an_exported_function_takes_the_branch_that_it_takes_without_pipefail() {
    let value = "() {  if yes | grep -q y; then\n echo y;\n else\n echo n;\n fi\n}";
    let line = redefine_function("BASH_FUNC_has%%", value).unwrap() + "set -eo pipefail; has";
    let output = Command::new("bash").args(["-c", &line]).env("BASH_FUNC_has%%", value).output();
    assert_eq!(output.unwrap().stdout, b"y\n");
}

#[test]
fn only_the_last_part_of_a_condition_counts() {
    for line in [
        "{ echo ERROR; seq 1000000; } | gzip >a.gz\n\
         if zcat a.gz | grep -q ERROR; then echo yes; else echo no; fi",
        "if false; then :; elif (echo a; exit 3) | grep -q a; then echo yes; fi",
        "if ! yes | tee f | grep -q y; then echo no; else echo yes; fi",
        "if yes | grep -q ^y$; then echo yes; fi",
        "if(yes)|grep -q y; then echo yes; fi",
        "if echo a | grep -q b; then echo no; else echo yes; fi",
        "while yes | grep -q y; do echo yes; break; done",
        "until false | true; do echo no; break; done; echo yes",
        "if cat missing - <<E | grep -q a\na\nE\nthen echo yes; fi",
    ] {
        for shell in ["bash", "sh"] {
            assert_eq!(run(shell, line).as_deref(), Some("yes"), "{shell}: {line}");
        }
    }
}

#[test]
fn a_crash_or_a_cut_file_still_fails_the_line() {
    for line in [
        "false | cat",
        "yes | false",
        "sh -c 'kill -SEGV $$' | cat",
        "{ false; echo a; } | cat",
        "echo a >missing/file | cat",
        "yes | tee f | head -1",
        "if true; then false | cat; fi",
        "while true; do false | cat; break; done",
    ] {
        assert_eq!(run("bash", line), None, "{line}");
    }
}

#[test]
fn a_doubtful_pipeline_stays_as_it_is() {
    for line in [
        "while jobs | grep -q a; do :; done",
        "time a | b",
        "time while a; do b | c; done",
        "echo `a | b` `c | d`",
        "a | b '",
    ] {
        assert_eq!(forgive_early_readers(line), line);
    }
}

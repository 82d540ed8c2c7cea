//! Finds causes of flaky end-to-end tests by a text search.

use super::SourceFile;
use std::collections::BTreeSet;

/// The file that lists the allowed sleeps, in tests of timing itself, each with its reason.
const ALLOWED_SLEEPS_FILE: &str = "tests/harness/sleeps.txt";

/// Patterns that make tests share state with each other or with their caller, each with its
/// replacement.
const SHARED_STATE_PATTERNS: [(&str, &str); 7] = [
    ("del os.environ", VARIABLES_ADVICE),
    ("os.environ.pop", VARIABLES_ADVICE),
    ("os.environ.update", VARIABLES_ADVICE),
    ("os.environ.setdefault", VARIABLES_ADVICE),
    ("os.putenv", VARIABLES_ADVICE),
    ("\"/root", "each test has its own `HOME`"),
    ("[\"useradd\"", USERS_ADVICE),
];
const VARIABLES_ADVICE: &str = "use `monkeypatch`, or `variables` of a `Cluster`";
const USERS_ADVICE: &str = "`new_user_id` gives a Unix user that no other test has";

/// A line of a test file, with the name of the top-level function, class or constant that it
/// belongs to.
struct TestLine<'a> {
    path: &'a str,
    number: usize,
    owner: &'a str,
    text: &'a str,
}

/// All lines of the end-to-end tests, except comments.
fn test_lines(files: &[SourceFile]) -> impl Iterator<Item = TestLine<'_>> {
    let is_test = |file: &&SourceFile| {
        ["tests/clients/test_", "tests/cluster/test_"]
            .iter()
            .any(|start| file.path.starts_with(start))
    };
    files.iter().filter(is_test).flat_map(|file| {
        let mut owner = "";
        let mut is_in_string = false;
        let lines = file.text.lines().zip(1..).map(move |(text, number)| {
            if !is_in_string {
                owner = defined_name(text).unwrap_or(owner);
            }
            is_in_string ^= text.matches("\"\"\"").count() % 2 == 1;
            TestLine { path: &file.path, number, owner, text }
        });
        lines.filter(|line| !line.text.trim_start().starts_with("# "))
    })
}

/// The name that a line defines at the top level.
fn defined_name(line: &str) -> Option<&str> {
    let name = match line.strip_prefix("def ").or_else(|| line.strip_prefix("class ")) {
        Some(rest) => rest.split(['(', ':']).next()?,
        None => line.split_once(" = ")?.0,
    };
    name.chars().all(|c| c.is_alphanumeric() || c == '_').then_some(name)
}

/// Forbids sleeps: a task must block on a `Gate` (a file lock that the test holds), and a test must
/// wait for a condition. [`ALLOWED_SLEEPS_FILE`] lists the exceptions.
pub fn check_sleeps(files: &[SourceFile]) -> Vec<String> {
    let list = files
        .iter()
        .find(|file| file.path == ALLOWED_SLEEPS_FILE)
        .map_or("", |file| file.text.as_str());
    let with_reason =
        list.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once("  "));
    let allowed: BTreeSet<&str> = with_reason.map(|(location, _)| location).collect();
    let mut unused = allowed.clone();

    let mut complaints = Vec::new();
    let has_sleep = |line: &TestLine| {
        let mut words = line.text.split(|c: char| !c.is_alphanumeric());
        words.any(|word| word == "sleep") || line.text.contains("wait_for_timeout")
    };
    for TestLine { path, number, owner, .. } in test_lines(files).filter(has_sleep) {
        let location = format!("{}::{owner}", path.trim_start_matches("tests/"));
        unused.remove(location.as_str());
        if !allowed.contains(location.as_str()) {
            complaints.push(format!(
                "{path}:{number}: hold a task with `gate`, and wait with `wait_for`; if time is \
                 the subject, list `{location}` in {ALLOWED_SLEEPS_FILE}"
            ));
        }
    }

    complaints.extend(
        unused
            .iter()
            .map(|location| format!("{ALLOWED_SLEEPS_FILE}: `{location}` has no sleep any more")),
    );
    complaints
}

/// Tests must not share an environment variable, a home folder or a Unix user.
pub fn check_shared_state(files: &[SourceFile]) -> Vec<String> {
    let complaint = |TestLine { path, number, text, .. }: TestLine| {
        // Skip unindented lines, which belong to a script that a task runs.
        let sets_variable = text.starts_with(' ')
            && text.trim_start().starts_with("os.environ[")
            && text.contains("] = ");
        let has_fixed_user = text
            .split("--reuid=")
            .skip(1)
            .any(|rest| rest.starts_with(|c: char| c.is_ascii_digit()));
        let listed_remedy = SHARED_STATE_PATTERNS
            .iter()
            .find(|(word, _)| text.contains(word))
            .map(|(_, remedy)| *remedy);
        let remedy = listed_remedy
            .or(sets_variable.then_some(VARIABLES_ADVICE))
            .or(has_fixed_user.then_some(USERS_ADVICE))?;
        Some(format!("{path}:{number}: other tests would share this: {remedy}"))
    };
    test_lines(files).filter_map(complaint).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The places that a rule complains about.
    fn check(rule: fn(&[SourceFile]) -> Vec<String>, test: &str, list: &str) -> Vec<String> {
        let files = [("tests/clients/test_x.py", test), (ALLOWED_SLEEPS_FILE, list)];
        let complaints = rule(
            &files.map(|(path, text)| SourceFile { path: path.to_owned(), text: text.to_owned() }),
        );
        complaints
            .iter()
            .map(|text| text.split(": ").next().unwrap().replace("tests/clients/test_x.py", ""))
            .collect()
    }

    #[test]
    fn a_sleep_needs_a_reason() {
        let test = "PROGRAM = \"\"\"\nx = 1\ntime.sleep(1)\n\"\"\"\ndef test_a(job):\n    # No \
                    sleep.\n    job.add(\"/bin/sleep 60\")\n";
        assert_eq!(check(check_sleeps, test, ""), [":3", ":7"]);
        assert_eq!(
            check(check_sleeps, test, "clients/test_x.py::PROGRAM  why\nclients/test_x.py::test_a"),
            [":7"]
        );
        assert_eq!(
            check(check_sleeps, "asleep = 1", "clients/test_x.py::gone  why"),
            [ALLOWED_SLEEPS_FILE]
        );
    }

    #[test]
    fn shared_variables_homes_and_users_are_found() {
        let test = [
            "    os.environ[\"A\"] = \"1\"",
            "    del os.environ[\"A\"]",
            "    run([\"setpriv\", \"--reuid=4711\"])",
            "    home = \"/root\"",
            "    run([\"setpriv\", f\"--reuid={id}\"], env={\"A\": os.environ[\"A\"]})",
            "os.environ[\"A\"] = \"of a task\"",
        ];
        assert_eq!(check(check_shared_state, &test.join("\n"), ""), [":1", ":2", ":3", ":4"]);
    }
}

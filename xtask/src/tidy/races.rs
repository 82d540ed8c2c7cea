//! Finds causes of flaky end-to-end tests by a text search.

use super::File;
use std::collections::BTreeSet;

/// The file that lists the allowed sleeps, in tests of timing itself, each with its reason.
const SLEEPS: &str = "tests/harness/sleeps.txt";

/// Patterns that make tests share state with each other or with their caller, each with its
/// replacement.
const SHARED: [(&str, &str); 7] = [
    ("del os.environ", VARIABLES),
    ("os.environ.pop", VARIABLES),
    ("os.environ.update", VARIABLES),
    ("os.environ.setdefault", VARIABLES),
    ("os.putenv", VARIABLES),
    ("\"/root", "each test has its own `HOME`"),
    ("[\"useradd\"", USERS),
];
const VARIABLES: &str = "use `monkeypatch`, or `variables` of a `Cluster`";
const USERS: &str = "`new_user_id` gives a Unix user that no other test has";

/// A line of a test file, with the name of the top-level function, class or constant that it
/// belongs to.
struct Line<'a> {
    path: &'a str,
    number: usize,
    owner: &'a str,
    text: &'a str,
}

/// All lines of the end-to-end tests, except comments.
fn lines(files: &[File]) -> impl Iterator<Item = Line<'_>> {
    let is_test = |file: &&File| {
        ["tests/clients/test_", "tests/cluster/test_"]
            .iter()
            .any(|start| file.path.starts_with(start))
    };
    files.iter().filter(is_test).flat_map(|file| {
        let mut owner = "";
        let mut is_in_text = false;
        let all = file.text.lines().zip(1..).map(move |(text, number)| {
            if !is_in_text {
                owner = defined(text).unwrap_or(owner);
            }
            is_in_text ^= text.matches("\"\"\"").count() % 2 == 1;
            Line { path: &file.path, number, owner, text }
        });
        all.filter(|line| !line.text.trim_start().starts_with("# "))
    })
}

/// The name that a line defines at the top level.
fn defined(line: &str) -> Option<&str> {
    let name = match line.strip_prefix("def ").or_else(|| line.strip_prefix("class ")) {
        Some(rest) => rest.split(['(', ':']).next()?,
        None => line.split_once(" = ")?.0,
    };
    name.chars().all(|c| c.is_alphanumeric() || c == '_').then_some(name)
}

/// Forbids sleeps: a task must block on a `Gate` (a file lock that the test holds), and a test must
/// wait for a condition. [`SLEEPS`] lists the exceptions.
pub fn sleeps(files: &[File]) -> Vec<String> {
    let list = files.iter().find(|file| file.path == SLEEPS).map_or("", |file| file.text.as_str());
    let with_reason =
        list.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once("  "));
    let allowed: BTreeSet<&str> = with_reason.map(|(place, _)| place).collect();
    let mut unused = allowed.clone();

    let mut complaints = Vec::new();
    let has_sleep = |line: &Line| {
        let mut words = line.text.split(|c: char| !c.is_alphanumeric());
        words.any(|word| word == "sleep") || line.text.contains("wait_for_timeout")
    };
    for Line { path, number, owner, .. } in lines(files).filter(has_sleep) {
        let place = format!("{}::{owner}", path.trim_start_matches("tests/"));
        unused.remove(place.as_str());
        if !allowed.contains(place.as_str()) {
            complaints.push(format!(
                "{path}:{number}: hold a task with `gate`, and wait with `wait_for`; if time is \
                 the subject, list `{place}` in {SLEEPS}"
            ));
        }
    }

    complaints
        .extend(unused.iter().map(|place| format!("{SLEEPS}: `{place}` has no sleep any more")));
    complaints
}

/// Tests must not share an environment variable, a home folder or a Unix user.
pub fn sharing(files: &[File]) -> Vec<String> {
    let complaint = |Line { path, number, text, .. }: Line| {
        // Skip unindented lines, which belong to a script that a task runs.
        let sets_variable = text.starts_with(' ')
            && text.trim_start().starts_with("os.environ[")
            && text.contains("] = ");
        let has_fixed_user = text
            .split("--reuid=")
            .skip(1)
            .any(|rest| rest.starts_with(|c: char| c.is_ascii_digit()));
        let others = SHARED.iter().find(|(word, _)| text.contains(word)).map(|(_, remedy)| *remedy);
        let remedy =
            others.or(sets_variable.then_some(VARIABLES)).or(has_fixed_user.then_some(USERS))?;
        Some(format!("{path}:{number}: other tests would share this: {remedy}"))
    };
    lines(files).filter_map(complaint).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The places that a rule complains about.
    fn check(rule: fn(&[File]) -> Vec<String>, test: &str, list: &str) -> Vec<String> {
        let files = [("tests/clients/test_x.py", test), (SLEEPS, list)];
        let complaints =
            rule(&files.map(|(path, text)| File { path: path.to_owned(), text: text.to_owned() }));
        complaints
            .iter()
            .map(|text| text.split(": ").next().unwrap().replace("tests/clients/test_x.py", ""))
            .collect()
    }

    #[test]
    fn a_sleep_needs_a_reason() {
        let test = "PROGRAM = \"\"\"\nx = 1\ntime.sleep(1)\n\"\"\"\ndef test_a(job):\n    # No \
                    sleep.\n    job.add(\"/bin/sleep 60\")\n";
        assert_eq!(check(sleeps, test, ""), [":3", ":7"]);
        assert_eq!(
            check(sleeps, test, "clients/test_x.py::PROGRAM  why\nclients/test_x.py::test_a"),
            [":7"]
        );
        assert_eq!(check(sleeps, "asleep = 1", "clients/test_x.py::gone  why"), [SLEEPS]);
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
        assert_eq!(check(sharing, &test.join("\n"), ""), [":1", ":2", ":3", ":4"]);
    }
}

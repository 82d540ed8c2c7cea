//! Generates `docs/development/conformance.md`, which shows the tests that cover each scenario of
//! the rules for jobs and tasks. It reads the JUnit files in `target/conformance`. A test's name
//! lists its scenarios (`spec_j_d3_d4_…`, `test_spec_e_e1_…`, `spec_j_d11_to_d16_…`). A scenario
//! counts as covered only if all of its tests passed.

use crate::workspace::{root, target};
use anyhow::{Context, Result, bail};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};

/// The page that this module writes.
const PAGE: &str = "docs/development/conformance.md";

/// For each file of rules: the letter and the number of rows of each scenario table.
const TABLES: [(&str, &[(&str, u32)]); 2] = [
    ("jobs-and-tasks.md", &[("J", 24), ("T", 16), ("D", 18), ("S", 14), ("R", 14)]),
    ("task-execution.md", &[("E", 13), ("F", 9), ("PR", 15), ("M", 9)]),
];

/// One line per scenario: its name, a space, and a description.
const SCENARIOS: &str = include_str!("../scenarios.txt");

/// The test runs from whose results the page is generated.
const RUNS: [&str; 3] = ["unit", "clients-py14", "clients-py16"];
/// The client tests of the short suite. `test clients` has them among those of `clients-py14`.
const SHORT_RUN: &str = "clients-short";

/// The path of a test run's results.
pub fn results_path(run: &str) -> PathBuf {
    target().join(format!("conformance/{run}.xml"))
}

fn save(file: &Path, text: &str) -> Result<()> {
    fs::create_dir_all(target().join("conformance"))
        .and_then(|()| fs::write(file, text))
        .with_context(|| format!("could not write {}", file.display()))
}

/// Saves nextest's latest results for this profile, before the next run overwrites them. Returns
/// how many tests passed.
pub fn save_nextest_results(profile: &str) -> Result<usize> {
    let source = target().join("nextest").join(profile).join("junit.xml");
    let text = fs_err::read_to_string(&source)?;
    save(&results_path("unit"), &text)?;
    Ok(count_passed(&text))
}

fn count_passed(junit: &str) -> usize {
    test_cases(junit).iter().filter(|(_, passed)| *passed).count()
}

/// Records the tests that a run's results list as failed but that passed on a retry.
pub fn save_second_tries(run: &str, tests: &[String]) -> Result<()> {
    save(&results_path(run).with_extension("second-tries"), &tests.join("\n"))
}

/// Deletes the results of earlier runs, which may be of other code.
pub fn delete_results() -> Result<()> {
    let folder = target().join("conformance");
    if folder.exists() {
        fs_err::remove_dir_all(&folder)?;
    }
    Ok(())
}

/// Regenerates the conformance page.
pub fn write() -> Result<()> {
    let page = root().join(PAGE);
    Ok(fs_err::write(&page, page_from_results()?)?)
}

/// Fails if the conformance page does not match the test results.
pub fn check() -> Result<()> {
    let expected = page_from_results()?;
    if fs::read_to_string(root().join(PAGE)).is_ok_and(|page| page == expected) {
        return Ok(());
    }
    bail!(
        "{PAGE} is not what this run came to: `cargo xtask conformance` writes it from the results"
    );
}

fn page_from_results() -> Result<String> {
    let mut coverage: BTreeMap<String, BTreeMap<String, bool>> = BTreeMap::new();
    let short_run = results_path(SHORT_RUN).exists().then_some(SHORT_RUN);
    for run in RUNS.into_iter().chain(short_run) {
        let file = results_path(run);
        let text = fs::read_to_string(&file).with_context(|| {
            format!("there are no results of `{run}`: run `cargo xtask test ci` first")
        })?;

        let second_tries =
            fs::read_to_string(file.with_extension("second-tries")).unwrap_or_default();
        for (name, passed) in test_cases(&text) {
            let passed = passed || second_tries.lines().any(|test| bare_name(test) == name);
            for row in scenarios_in(&name) {
                let always_passed =
                    coverage.entry(row).or_default().entry(name.clone()).or_insert(true);
                *always_passed &= passed;
            }
        }
    }

    Ok(render_page(&coverage))
}

/// Names of tests, and whether they passed.
fn test_cases(junit: &str) -> Vec<(String, bool)> {
    let cases = junit.split("<testcase ").skip(1);
    let parse_case = |text: &str| {
        // Match the attribute `name`, not `classname`.
        let from_name =
            text.strip_prefix("name=\"").or_else(|| Some(text.split_once(" name=\"")?.1))?;
        let (name, _) = from_name.split_once('"')?;
        let name = bare_name(name);
        let body = text.split("</testcase>").next().unwrap_or_default();
        let failed = ["<failure", "<error", "<skipped"].iter().any(|word| body.contains(word));
        Some((name.to_owned(), !failed))
    };
    cases.filter_map(parse_case).collect()
}

/// A test's name without its file, modules and parameters.
fn bare_name(test: &str) -> &str {
    test.split(['[', '@']).next().unwrap_or_default().rsplit("::").next().unwrap_or_default()
}

/// The scenarios that a test's name lists.
fn scenarios_in(name: &str) -> BTreeSet<String> {
    let mut rows = BTreeSet::new();
    let Some((_, rest)) = name.split_once("spec_") else { return rows };

    let mut last: Option<(String, u32)> = None;
    let mut is_range = false;
    for word in rest.split('_').skip(1) {
        let letters = word.trim_end_matches(|c: char| c.is_ascii_digit());
        match (letters, word[letters.len()..].parse::<u32>()) {
            (letters, Ok(number)) if !letters.is_empty() && letters.len() <= 2 => {
                let letters = letters.to_ascii_uppercase();
                let first = last
                    .filter(|(previous, _)| is_range && *previous == letters)
                    .map_or(number, |(_, n)| n);
                rows.extend((first..=number).map(|n| format!("{letters}{n}")));
                (last, is_range) = (Some((letters, number)), false);
            }
            ("to", _) => is_range = true,
            ("and", _) => {}
            _ => break,
        }
    }
    rows
}

fn render_page(coverage: &BTreeMap<String, BTreeMap<String, bool>>) -> String {
    let mut page = String::from(
        "# Conformance\n\nWhich scenarios of the [rules](behaviour/) are seen by \
         which tests. Written by `cargo xtask conformance` from the results of\n`cargo xtask test \
         ci`, which fails if this page says something else. A name that begins with `test_` is a \
         test with the real Azure\nclients against real processes; the others drive the state \
         machine and the dispatcher.\n",
    );

    for (file, tables) in TABLES {
        let rows: Vec<String> = tables
            .iter()
            .flat_map(|(letters, count)| (1..=*count).map(move |n| format!("{letters}{n}")))
            .collect();
        let is_covered = |row: &&String| {
            coverage.get(*row).is_some_and(|tests| tests.values().all(|passed| *passed))
        };
        let count = rows.iter().filter(is_covered).count();
        let _ = write!(
            page,
            "\n## `{file}`: {count} of {}\n\n| | what happens | seen by |\n| --- | --- | --- |\n",
            rows.len()
        );

        for row in &rows {
            let tests_cell = match coverage.get(row) {
                Some(tests) => {
                    let test = |(name, passed): (&String, &bool)| {
                        if *passed { format!("`{name}`") } else { format!("**failed**: `{name}`") }
                    };
                    tests.iter().map(test).collect::<Vec<_>>().join(", ")
                }
                None => "*no test*".to_owned(),
            };
            let _ = writeln!(page, "| {row} | {} | {tests_cell} |", scenario_description(row));
        }
    }
    page
}

fn scenario_description(row: &str) -> &'static str {
    let sentence = |line: &'static str| line.strip_prefix(row)?.strip_prefix(' ');
    SCENARIOS.lines().find_map(sentence).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(name: &str) -> Vec<String> {
        scenarios_in(name).into_iter().collect()
    }

    #[test]
    fn names_say_their_rows() {
        assert_eq!(named("spec_j_d3_d4_a_range_needs_every_number"), ["D3", "D4"]);
        assert_eq!(named("test_spec_j_j4_and_pr8_what_is_refused"), ["J4", "PR8"]);
        assert_eq!(named("spec_j_d11_to_d13_what_an_end_says"), ["D11", "D12", "D13"]);
        assert_eq!(named("spec_j_t1_terminating_a_task_that_never_ran"), ["T1"]);
        assert_eq!(named("a_test_of_something_else_t1"), Vec::<String>::new());
    }

    #[test]
    fn results_are_read_and_failures_seen() {
        let junit = r#"<testsuite><testcase name="state::tests::a" time="1"/><testcase classname="b" name="c[1-2]">
            <failure message="x"/></testcase><testcase name="d" time="0"></testcase></testsuite>"#;
        let found = test_cases(junit);
        assert_eq!(
            found,
            [("a".to_owned(), true), ("c".to_owned(), false), ("d".to_owned(), true)]
        );
    }

    #[test]
    fn a_row_is_good_if_all_of_its_tests_passed() {
        let tests = |all: &[(&str, bool)]| {
            all.iter().map(|(name, passed)| ((*name).to_owned(), *passed)).collect()
        };
        let coverage = [
            ("J1".to_owned(), tests(&[("a", true), ("b", true)])),
            ("J2".to_owned(), tests(&[("c", false)])),
        ];
        let page = render_page(&coverage.into());
        assert!(page.contains("`jobs-and-tasks.md`: 1 of 86"), "{page}");
        assert!(page.contains(" | `a`, `b` |\n| J2 | ") && page.contains(" | **failed**: `c` |"));
        assert!(page.contains("| PR7 | ") && page.contains(" | *no test* |"));
    }

    #[test]
    fn each_scenario_is_told() {
        for (_, tables) in TABLES {
            for (letters, count) in tables {
                for n in 1..=*count {
                    assert!(
                        !scenario_description(&format!("{letters}{n}")).is_empty(),
                        "{letters}{n}"
                    );
                }
            }
        }
    }
}

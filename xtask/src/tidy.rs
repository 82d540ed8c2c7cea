//! Checks the project's conventions that the compiler cannot check and a reviewer should not have
//! to.
//!
//! Each rule is a function from the source tree to complaints that name a file and a line. The
//! rules see only files that git tracks or would add, so they skip `target/` and `.lote/`.

mod import_cycles;
mod manual;
mod races;
mod state_subjects;

use crate::ignored;
use crate::sources::{SourceFile, read_all};
use anyhow::{Result, bail};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of lines in a Rust file. A longer file is too much for a reader to keep in mind.
const LINES_MAX: usize = 900;

/// Debugging leftovers that must not be committed. Each is spelled in two parts so that this file
/// passes the check.
const DEBUG_LEFTOVERS: [&str; 4] = [
    concat!("todo", "!("),
    concat!("unimpl", "emented!("),
    concat!("dbg", "!("),
    concat!("#[ig", "nore"),
];

/// The pure cores (`ARCHITECTURE.md`): they make decisions and have no side effects.
const CORES: [&str; 9] = [
    "cli/members/src/remote/slurm/backoff",
    "cli/members/src/remote/slurm/scaling",
    "coordinator/core/src/leader",
    "coordinator/core/src/state",
    "coordinator/core/src/scheduling",
    "coordinator/core/src/autoscale",
    "coordinator/src/chunks/census",
    "worker/src/attempt/state_machine",
    "worker/src/node/state_machine",
];

/// Folder of the behaviour rules that the code cites by number.
const BEHAVIOUR_DIR: &str = "docs/development/behaviour/";

/// Names that a core must not use: clocks, randomness, disk, threads, async, and unordered maps and
/// sets.
const IMPURE_NAMES: [&str; 12] = [
    "SystemTime",
    "Instant",
    "HashMap",
    "HashSet",
    "tokio::",
    "actix",
    "libp2p",
    "rand::",
    "std::fs",
    "std::thread",
    "async fn",
    ".await",
];

/// Runs all rules; prints every complaint and fails if there are any.
pub fn check() -> Result<()> {
    let files = read_all()?;
    let rules = [
        check_file_lengths,
        check_leftovers,
        check_module_docs,
        check_no_doctests,
        check_doctests_are_off,
        check_test_imports,
        check_pure_cores,
        check_cores_exist,
        check_named_tests,
        check_citations,
        check_dependencies,
        import_cycles::check,
        state_subjects::check,
        manual::check_links,
        manual::check_wording,
        manual::check_line_widths,
        manual::check_quoted_errors,
        races::check_sleeps,
        races::check_shared_state,
    ];

    let complaints: Vec<String> = rules.iter().flat_map(|rule| rule(&files)).collect();
    if complaints.is_empty() {
        println!("{} files keep {} rules", files.len(), rules.len());
        return Ok(());
    }

    for complaint in &complaints {
        println!("{complaint}");
    }
    bail!("{} complaints", complaints.len());
}

fn rust_files(files: &[SourceFile]) -> impl Iterator<Item = &SourceFile> {
    files.iter().filter(|file| file.path.ends_with(".rs"))
}

/// The lines before the first inline test module, numbered from 1.
fn production_lines(file: &SourceFile) -> impl Iterator<Item = (usize, &str)> {
    let end = file.text.find("#[cfg(test)]\nmod tests {").unwrap_or(file.text.len());
    file.text[..end].lines().enumerate().map(|(index, line)| (index + 1, line))
}

fn check_file_lengths(files: &[SourceFile]) -> Vec<String> {
    let too_long = rust_files(files).filter_map(|file| {
        let lines = file.text.lines().count();
        let complaint =
            format!("{}: {lines} lines; at most {LINES_MAX}. Does it tell one thing?", file.path);
        (lines > LINES_MAX).then_some(complaint)
    });
    too_long.collect()
}

fn check_leftovers(files: &[SourceFile]) -> Vec<String> {
    let mut complaints = Vec::new();
    for file in rust_files(files) {
        for (index, line) in file.text.lines().enumerate() {
            if ignored::has_known_reason(line) {
                continue;
            }
            for word in DEBUG_LEFTOVERS.iter().filter(|word| line.contains(**word)) {
                complaints.push(format!("{}:{}: `{word}` is left", file.path, index + 1));
            }
        }
    }
    complaints
}

/// Every module must open with a module doc comment. Test files are exempt, because their test
/// names describe them.
fn check_module_docs(files: &[SourceFile]) -> Vec<String> {
    let has_module_doc = |file: &SourceFile| file.text.trim_start().starts_with("//!");
    let is_test =
        |file: &SourceFile| file.path.ends_with("/tests.rs") || file.path.contains("/tests/");
    let undocumented = rust_files(files).filter(|file| !is_test(file) && !has_module_doc(file));
    undocumented.map(|file| format!("{}: does not open with `//!`", file.path)).collect()
}

/// Forbids doctests: they are never run, and building them costs CI minutes. Code blocks in
/// comments must be marked, e.g. as `text`.
fn check_no_doctests(files: &[SourceFile]) -> Vec<String> {
    let mut complaints = Vec::new();
    for file in rust_files(files) {
        let fences = file.text.lines().enumerate().filter_map(|(index, line)| {
            let comment =
                line.trim_start().strip_prefix("//!").or(line.trim_start().strip_prefix("///"))?;
            Some((index + 1, comment.trim().strip_prefix("```")?))
        });
        for (line, language) in fences.step_by(2) {
            if matches!(language, "" | "rust" | "no_run" | "should_panic" | "compile_fail") {
                complaints.push(format!(
                    "{}:{line}: an example that nobody runs; make it a test",
                    file.path
                ));
            }
        }
    }
    complaints
}

/// Without this setting, `cargo test` runs rustdoc on each library only to find no doctest.
fn check_doctests_are_off(files: &[SourceFile]) -> Vec<String> {
    let libraries = files.iter().filter_map(|file| file.path.strip_suffix("src/lib.rs"));
    let manifests: BTreeSet<String> =
        libraries.map(|folder| format!("{folder}Cargo.toml")).collect();
    let is_member = |file: &&SourceFile| {
        manifests.contains(&file.path) && file.text.contains("version.workspace")
    };

    files
        .iter()
        .filter(is_member)
        .filter(|manifest| !manifest.text.contains("doctest = false"))
        .map(|manifest| format!("{}: set `doctest = false` in `[lib]`", manifest.path))
        .collect()
}

/// A test file is no library: importing it also runs its skips, and ties the two files together.
fn check_test_imports(files: &[SourceFile]) -> Vec<String> {
    let mut complaints = Vec::new();
    for file in files.iter().filter(|file| file.path.ends_with(".py")) {
        for (number, line) in (1..).zip(file.text.lines()) {
            let line = line.trim_start();
            if line.starts_with("from test_") || line.starts_with("import test_") {
                complaints.push(format!(
                    "{}:{number}: imports a test file; move the shared code into tests/harness",
                    file.path
                ));
            }
        }
    }
    complaints
}

fn check_pure_cores(files: &[SourceFile]) -> Vec<String> {
    let in_core = |file: &&SourceFile| {
        CORES.iter().any(|core| file.path.starts_with(core)) && !file.path.ends_with("tests.rs")
    };

    let mut complaints = Vec::new();
    for file in rust_files(files).filter(in_core) {
        for (line, text) in production_lines(file) {
            let text = text.split("//").next().unwrap_or_default();
            // These are names of fields and methods.
            let text = text.replace(".awaited", "").replace(".await_", "");
            for name in IMPURE_NAMES.iter().filter(|name| text.contains(**name)) {
                complaints.push(format!("{}:{line}: a core mentions `{name}`", file.path));
            }
        }
    }
    complaints
}

/// A core that has moved would otherwise escape [`check_pure_cores`] unnoticed.
fn check_cores_exist(files: &[SourceFile]) -> Vec<String> {
    CORES
        .into_iter()
        .filter(|core| !files.iter().any(|file| file.path.starts_with(core)))
        .map(|core| format!("{core}: no such core; correct the list in xtask/src/tidy.rs"))
        .collect()
}

/// Every test that `docs/development/tested.md` names as evidence must exist.
fn check_named_tests(files: &[SourceFile]) -> Vec<String> {
    const PAGE: &str = "docs/development/tested.md";
    let Some(page) = files.iter().find(|file| file.path == PAGE) else {
        return vec![format!("{PAGE}: is missing")];
    };

    let tests =
        files.iter().filter(|file| file.path.starts_with("tests/") && file.path.ends_with(".py"));
    let defined: BTreeSet<&str> = tests
        .flat_map(|file| file.text.split("def ").skip(1))
        .filter_map(|rest| rest.split('(').next())
        .collect();

    let quoted = page.text.split('`').skip(1).step_by(2);
    let named = quoted.filter(|name| name.starts_with("test_") && !name.contains(['.', '/', ' ']));
    let unknown = named.filter(|name| !defined.contains(name));
    unknown.map(|name| format!("{PAGE}: there is no test `{name}`")).collect()
}

/// Rules are cited by page and number, as in "`jobs-and-tasks.md` §7.4". Both the page and the
/// number must exist.
fn check_citations(files: &[SourceFile]) -> Vec<String> {
    let pages =
        files.iter().filter_map(|file| Some((file.path.strip_prefix(BEHAVIOUR_DIR)?, file)));
    let pages: BTreeMap<&str, BTreeSet<&str>> = pages
        .map(|(name, file)| (name, file.text.lines().filter_map(heading_number).collect()))
        .collect();

    let mut complaints = Vec::new();
    for file in files {
        for (number, line) in file.text.lines().enumerate() {
            for (page, rule) in citations_in(line) {
                let exists = pages.get(page).is_some_and(|rules| rules.contains(rule));
                if !exists {
                    complaints.push(format!(
                        "{}:{}: {BEHAVIOUR_DIR}{page} has no §{rule}",
                        file.path,
                        number + 1
                    ));
                }
            }
        }
    }
    complaints
}

/// Extracts `8.2` from `### 8.2 Title`.
fn heading_number(line: &str) -> Option<&str> {
    let number = line.trim_start_matches('#').trim_start().split(' ').next()?.trim_end_matches('.');
    let is_number = number.split('.').all(|part| part.parse::<u32>().is_ok());
    (line.starts_with('#') && is_number).then_some(number)
}

/// Pages and numbers that a line cites; several numbers may follow one page.
fn citations_in(line: &str) -> Vec<(&str, &str)> {
    let is_name = |c: char| c.is_ascii_lowercase() || c == '-';
    let mut found = Vec::new();
    for (index, _) in line.match_indices(".md") {
        let start = line[..index].rfind(|c| !is_name(c)).map_or(0, |before| before + 1);
        let page = &line[start..index + 3];
        let mut rest = line[index + 3..].trim_start_matches('`');
        while let Some(next) =
            [" §", ", §", "–§", " and §"].iter().find_map(|gap| rest.strip_prefix(gap))
        {
            let end = next.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(next.len());
            found.push((page, next[..end].trim_end_matches('.')));
            rest = &next[end..];
        }
    }
    found
}

/// Every workspace dependency must be used by a crate and explained in
/// `docs/development/dependencies.md`.
fn check_dependencies(files: &[SourceFile]) -> Vec<String> {
    let text_of = |path: &str| {
        files.iter().find(|file| file.path == path).map_or("", |file| file.text.as_str())
    };
    let manifest = text_of("Cargo.toml");
    let document = text_of("docs/development/dependencies.md");
    let members: Vec<&SourceFile> =
        files.iter().filter(|file| file.path.ends_with("/Cargo.toml")).collect();

    let section = manifest.split("[workspace.dependencies]").nth(1).unwrap_or_default();
    let lines = section.lines().take_while(|line| !line.starts_with('['));
    let names = lines.filter_map(|line| line.split_once(" = ")).map(|(name, _)| name.trim());

    let mut complaints = Vec::new();
    for name in names.filter(|name| !name.starts_with("lote-")) {
        let uses = [format!("\n{name}.workspace"), format!("\n{name} = {{ workspace")];
        if !members.iter().any(|member| uses.iter().any(|spelled| member.text.contains(spelled))) {
            complaints.push(format!("Cargo.toml: no crate uses `{name}`"));
        }
        if !document.contains(&format!("`{name}`")) {
            complaints.push(format!(
                "docs/development/dependencies.md: does not say why `{name}` is here"
            ));
        }
    }
    complaints
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tree_keeps_the_house_rules() {
        if let Err(error) = check() {
            panic!("{error:#}, listed above");
        }
    }

    fn file(path: &str, text: &str) -> SourceFile {
        SourceFile { path: path.to_owned(), text: text.to_owned() }
    }

    #[test]
    fn each_rule_finds_what_it_looks_for() {
        let long = "//! Long.\n".to_owned() + &"\n".repeat(LINES_MAX);
        let left = format!("//! Left.\nfn f() {{ {}) }}\n", DEBUG_LEFTOVERS[0]);
        let core = "//! Core.\nuse std::time::Instant; // why\n// Instant in a comment is \
                    fine.\n#[cfg(test)]\nmod tests {\nHashMap";
        let cargo =
            "[workspace.dependencies]\nused = \"1\"\nunused = \"1\"\n[profile.dev]\nx = 1\n";
        let files = [
            file("a/src/long.rs", &long),
            file("a/src/left.rs", &left),
            file("a/src/silent.rs", "fn f() {}\n"),
            file("a/src/silent/tests.rs", "fn f() {}\n"),
            file(
                "a/src/shown.rs",
                "//! Shown.\n//! ```text\n//! a\n//! ```\n/// ```\n/// f()\n/// ```\nfn f() {}\n",
            ),
            file("coordinator/core/src/state/x.rs", core),
            file("docs/development/tested.md", "`test_known` `test_unknown`"),
            file("tests/clients/test_x.py", "def test_known(sdk):\n    from test_y import a\n"),
            file("docs/development/behaviour/a-b.md", "# A\n## 7. Seven\n### 7.1 More\n"),
            file(
                "a/src/cites.rs",
                "//! (`a-b.md` \u{a7}7, \u{a7}7.1), (`a-b.md` \u{a7}7–\u{a7}8) and c.md \u{a7}1.\n",
            ),
            file("Cargo.toml", cargo),
            file("a/Cargo.toml", "version.workspace = true\nused.workspace = true\n"),
            file("a/src/lib.rs", "//! A library.\n"),
            file("docs/development/dependencies.md", "`used` and `unused`"),
        ];
        let found = |rule: fn(&[SourceFile]) -> Vec<String>| rule(&files).join("\n");
        assert_eq!(
            found(check_file_lengths),
            "a/src/long.rs: 901 lines; at most 900. Does it tell one thing?"
        );
        assert_eq!(
            found(check_leftovers),
            format!("a/src/left.rs:2: `{}` is left", DEBUG_LEFTOVERS[0])
        );
        assert_eq!(found(check_module_docs), "a/src/silent.rs: does not open with `//!`");
        assert_eq!(
            found(check_no_doctests),
            "a/src/shown.rs:5: an example that nobody runs; make it a test"
        );
        assert_eq!(found(check_doctests_are_off), "a/Cargo.toml: set `doctest = false` in `[lib]`");
        assert!(found(check_test_imports).starts_with("tests/clients/test_x.py:2: imports a test"));
        assert_eq!(
            found(check_pure_cores),
            "coordinator/core/src/state/x.rs:2: a core mentions `Instant`"
        );
        assert!(found(check_cores_exist).contains("coordinator/core/src/leader: no such core"));
        assert!(!found(check_cores_exist).contains("coordinator/core/src/state"));
        assert_eq!(
            found(check_named_tests),
            "docs/development/tested.md: there is no test `test_unknown`"
        );
        let cites = [
            "docs/development/behaviour/a-b.md has no §8",
            "docs/development/behaviour/c.md has no §1",
        ];
        assert_eq!(
            found(check_citations),
            cites.map(|cites| format!("a/src/cites.rs:1: {cites}")).join("\n")
        );
        assert_eq!(found(check_dependencies), "Cargo.toml: no crate uses `unused`");
    }
}

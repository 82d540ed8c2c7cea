//! Checks the documentation: link targets exist, errors are quoted as the program prints them, the
//! wording is plain, and the prose is wrapped.

use super::SourceFile;
use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

/// Maximum width of a line of prose. Changes to longer lines are hard to review.
const COLUMNS_MAX: usize = 120;

/// Banned phrases, each with its replacement.
const BANNED_PHRASES: [(&str, &str); 18] = [
    ("whoever", "anyone who"),
    ("somebody", "the user, the client, or someone"),
    ("nobody", "no user, no client, or no one"),
    ("is told", "gets, or learns"),
    ("are told", "get, or learn"),
    ("says so", "reports an error"),
    ("say so", "report an error"),
    ("goes on", "continues"),
    ("go on", "continue"),
    ("anew", "again"),
    ("meanwhile", "at the same time"),
    ("beside", "next to"),
    ("to and fro", "back and forth"),
    ("alike", "both, or in the same way"),
    ("lies on", "is stored on"),
    ("lie on", "are stored on"),
    ("for want of", "for lack of"),
    ("does it by itself", "does it automatically"),
];

/// The page that explains errors, and the heading of its section on command-line errors.
const ERRORS_SECTION: (&str, &str) = ("docs/reference/troubleshooting.md", "## Errors of `lote`");

/// The pages that are generated from the code.
const GENERATED_PAGES: [&str; 7] = [
    "docs/reference/commands.md",
    "docs/reference/errors.md",
    "docs/reference/scenarios.md",
    "docs/reference/sizes.md",
    "docs/reference/slurm.md",
    "docs/development/conformance.md",
    "docs/development/planted-bugs.md",
];

fn is_handwritten(file: &&SourceFile) -> bool {
    let path = file.path.as_str();
    let is_page = path.starts_with("docs/") && path.ends_with(".md");
    (is_page
        || ["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "deploy/README.md"].contains(&path))
        && !GENERATED_PAGES.contains(&path)
}

pub(super) fn check_wording(files: &[SourceFile]) -> Vec<String> {
    let mut complaints = Vec::new();
    for file in files.iter().filter(is_handwritten) {
        let text = file.text.to_lowercase();
        let lines = text.lines().enumerate();
        let words: Vec<(usize, &str)> = lines
            .flat_map(|(index, line)| line.split_whitespace().map(move |word| (index + 1, word)))
            .collect();
        for (phrase, replacement) in BANNED_PHRASES {
            let phrase_words: Vec<&str> = phrase.split(' ').collect();
            for found in words
                .windows(phrase_words.len())
                .filter(|found| matches_phrase(found, &phrase_words))
            {
                complaints.push(format!(
                    "{}:{}: `{phrase}`: write `{replacement}`",
                    file.path, found[0].0
                ));
            }
        }

        for (index, line) in file.text.lines().enumerate() {
            if let Some(word) = clause_as_subject(line) {
                let advice = "name the subject first";
                complaints.push(format!(
                    "{}:{}: a sentence begins with `{word}`: {advice}",
                    file.path,
                    index + 1
                ));
            }
        }
    }
    complaints
}

/// Whether these words occur consecutively, with no punctuation between them.
fn matches_phrase(found: &[(usize, &str)], expected: &[&str]) -> bool {
    let is_punctuation = |c: char| !c.is_alphanumeric();
    found.iter().zip(expected).enumerate().all(|(index, ((_, word), expected))| {
        let word = if index == 0 { word.trim_start_matches(is_punctuation) } else { word };
        let word =
            if index + 1 == found.len() { word.trim_end_matches(is_punctuation) } else { word };
        word == *expected
    })
}

/// Detects a sentence whose subject is a clause: "What is stored is …", "Who has the key may …".
/// Headings and questions are exempt.
fn clause_as_subject(line: &str) -> Option<&'static str> {
    let sentences = line
        .split_inclusive(['.', '?', ':'])
        .map(|sentence| sentence.trim_start_matches(['-', ' ']));
    let mut statements =
        sentences.filter(|sentence| !line.starts_with('#') && !sentence.ends_with('?'));
    statements
        .find_map(|sentence| ["What ", "Who "].into_iter().find(|word| sentence.starts_with(word)))
}

/// Prose must be wrapped. Tables, code blocks and generated pages are exempt.
pub(super) fn check_line_widths(files: &[SourceFile]) -> Vec<String> {
    let pages = files.iter().filter(|file| file.path.ends_with(".md"));

    let mut complaints = Vec::new();
    for page in pages.filter(|page| !GENERATED_PAGES.contains(&page.path.as_str())) {
        let mut is_code = false;
        for (number, line) in (1..).zip(page.text.lines()) {
            is_code ^= line.trim_start().starts_with("```");
            let columns = line.chars().count();
            if columns > COLUMNS_MAX && !is_code && can_be_wrapped(line.trim_start()) {
                complaints.push(format!(
                    "{}:{number}: {columns} columns; wrap the paragraph at {COLUMNS_MAX}",
                    page.path
                ));
            }
        }
    }
    complaints
}

/// Whether the line is prose, and has a space outside of its code spans and links.
fn can_be_wrapped(line: &str) -> bool {
    if line.starts_with(['|', '#']) {
        return false;
    }

    let mut open_brackets = 0;
    let outside_code = line.trim_start_matches("- ").split('`').step_by(2);
    for character in outside_code.flat_map(str::chars) {
        match character {
            '[' => open_brackets += 1,
            ']' => open_brackets -= 1,
            ' ' if open_brackets <= 0 => return true,
            _ => {}
        }
    }
    false
}

/// Every link between documents must point to an existing file and heading.
pub(super) fn check_links(files: &[SourceFile]) -> Vec<String> {
    let mut complaints = Vec::new();
    for file in files.iter().filter(|file| file.path.ends_with(".md")) {
        let folder = Path::new(&file.path).parent().unwrap_or(Path::new(""));
        for target in link_targets(&file.text).into_iter().filter(|target| !target.contains("://"))
        {
            let (path, heading) = target.split_once('#').unwrap_or((target, ""));
            let path = if path.is_empty() {
                PathBuf::from(&file.path)
            } else {
                normalise(&folder.join(path))
            };
            let page = files.iter().find(|page| Path::new(&page.path) == path);

            let exists = match page {
                Some(page) => {
                    heading.is_empty() || !page.path.ends_with(".md") || has_heading(page, heading)
                }
                None => crate::workspace::root().join(&path).exists(),
            };
            if !exists {
                complaints.push(format!("{}: the link to `{target}` leads nowhere", file.path));
            }
        }
    }
    complaints
}

/// Resolves `..`, so that the path can be compared with the paths of the source tree.
fn normalise(path: &Path) -> PathBuf {
    path.components().fold(PathBuf::new(), |mut normalised, part| {
        match part {
            Component::ParentDir => {
                normalised.pop();
            }
            Component::CurDir => {}
            part => normalised.push(part),
        }
        normalised
    })
}

/// The targets of `[text](target)`.
fn link_targets(text: &str) -> Vec<&str> {
    let after = text.split("](").skip(1);
    after.filter_map(|rest| rest.split_once(')')).map(|(target, _)| target).collect()
}

/// Whether the page has this anchor. As on GitHub, an anchor is the heading in lower case, with `-`
/// for spaces and no punctuation.
fn has_heading(page: &SourceFile, name: &str) -> bool {
    let is_kept = |c: &char| c.is_alphanumeric() || "-_ ".contains(*c);
    let headings = page.text.lines().filter(|line| line.starts_with('#'));
    let mut names = headings.map(|line| {
        let title = line.trim_start_matches('#').trim().to_lowercase();
        title.chars().filter(is_kept).collect::<String>().replace(' ', "-")
    });
    names.any(|found| found == name)
}

/// The manual must quote errors exactly as the program prints them, because people search for the
/// text.
pub(super) fn check_quoted_errors(files: &[SourceFile]) -> Vec<String> {
    let (page, section) = ERRORS_SECTION;
    let Some(page) = files.iter().find(|file| file.path == page) else { return Vec::new() };
    let lines = page.text.lines().skip_while(|line| *line != section).skip(1);
    let rows = lines
        .take_while(|line| !line.starts_with("## "))
        .filter_map(|line| line.strip_prefix("| `"));

    // Skip "command not found", which the shell prints.
    let quoted = rows
        .filter_map(|row| row.split('`').next())
        .filter(|text| !text.starts_with("lote: command"));
    let mut missing: BTreeSet<&str> = quoted.collect();

    for file in super::rust_files(files) {
        // Join string literals that continue on the next line after a backslash.
        let mut parts = file.text.split("\\\n");
        let first = parts.next().unwrap_or_default().to_owned();
        let text = parts.fold(first, |text, part| text + part.trim_start());
        missing.retain(|quoted| !text.contains(quoted));
    }
    missing.into_iter().map(|quoted| format!("{}: no error reads `{quoted}`", page.path)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(path: &str, text: &str) -> SourceFile {
        SourceFile { path: path.to_owned(), text: text.to_owned() }
    }

    #[test]
    fn only_prose_has_to_be_wrapped() {
        let full = "año ".repeat(COLUMNS_MAX / 4);
        let text = format!(
            "{full}\n| {full} |\n  ```\n  {full}\n  ```\n![{full}](a)\n- `{full}`.\n- {full}\n"
        );
        assert_eq!(
            check_line_widths(&[file("a.md", &text), file(GENERATED_PAGES[0], &text)]),
            ["a.md:8: 122 columns; wrap the paragraph at 120"]
        );
    }

    #[test]
    fn each_rule_finds_what_it_looks_for() {
        let files = [
            file(
                "docs/a.md",
                "# What is new\n\nIt can go\non, **anew**. Go. On it runs.\n\n- What is stored is \
                 safe. What for?\n",
            ),
            file(
                "tests/b.md",
                "Whoever reads [this](../docs/a.md#what-is-new) and [that](../docs/a.md#none) \
                 [x](c.md)",
            ),
            file(
                "docs/reference/troubleshooting.md",
                "## Errors of `lote`\n| `it is full` | a |\n| `it is empty` | b |\n## More\n| \
                 `not this` | c |\n",
            ),
            file("a/src/b.rs", "f(\"it is \\\n      full\")"),
        ];
        assert_eq!(
            check_wording(&files),
            [
                "docs/a.md:3: `go on`: write `continue`",
                "docs/a.md:4: `anew`: write `again`",
                "docs/a.md:6: a sentence begins with `What `: name the subject first",
            ]
        );
        let nowhere = |target: &str| format!("tests/b.md: the link to `{target}` leads nowhere");
        assert_eq!(check_links(&files), [nowhere("../docs/a.md#none"), nowhere("c.md")]);
        assert_eq!(
            check_quoted_errors(&files),
            ["docs/reference/troubleshooting.md: no error reads `it is empty`"]
        );
    }
}

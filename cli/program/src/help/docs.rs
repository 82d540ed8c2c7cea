//! `lote docs`: the manual in a terminal, for machines without a browser or the internet.

use anyhow::bail;
use lote_shared::manual::Manual;
use std::process::ExitCode;

#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// The name of a page, such as `limits`, or words to search for; omit it to list all pages
    #[arg(value_name = "PAGE|WORDS")]
    words: Vec<String>,
}

/// The name that users type for the page at `path`.
fn name(path: &str) -> &str {
    path.strip_prefix("docs/").unwrap_or(path).trim_end_matches(".md")
}

fn title(text: &str) -> &str {
    text.lines().find_map(|line| line.strip_prefix("# ")).unwrap_or_default()
}

/// Looks the words up in the manual; `None` if nothing matches.
fn answer(manual: &Manual, words: &str) -> Option<String> {
    if words.is_empty() {
        // Leave out the decision records, which are only for developers.
        let pages = manual.pages().filter(|(path, _)| !path.contains("/decisions/"));
        return Some(
            pages.map(|(path, text)| format!("{:32} {}\n", name(path), title(text))).collect(),
        );
    }

    let is_wanted = |path: &str| {
        [name(path), path].contains(&words) || name(path).ends_with(&format!("/{words}"))
    };
    if let Some((_, text)) = manual.pages().find(|(path, _)| is_wanted(path)) {
        return Some(text.to_owned());
    }

    let found = manual.search(words);
    let shown = found
        .iter()
        .map(|found| format!("{}: {}\n    {}\n", name(found.path), found.heading, found.line));
    Some(shown.collect()).filter(|text: &String| !text.is_empty())
}

pub fn main(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let words = arguments.words.join(" ");
    match answer(Manual::carried(), &words) {
        Some(text) => print!("{text}"),
        None => bail!("no page of the manual has `{words}`; `lote docs` lists all pages"),
    }
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_found_by_name_and_by_words() {
        let files = [
            ("docs/limits.md", "# Limits\n\nOutput may be lost."),
            ("docs/reference/errors.md", "# Errors\n"),
        ];
        let manual = Manual::new(files.map(|(path, text)| (path.to_owned(), text.as_bytes())));
        let answer = |words| answer(&manual, words);
        assert!(answer("").unwrap().contains("reference/errors "));
        assert!(answer("limits").unwrap().starts_with("# Limits"));
        assert!(answer("errors").unwrap().starts_with("# Errors"));
        assert_eq!(answer("lost output").unwrap(), "limits: Limits\n    Output may be lost.\n");
        assert_eq!(answer("xyzzy"), None);
    }
}

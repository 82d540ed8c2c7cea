//! `lote docs`: the manual in a terminal, for machines without a browser or the internet.

use anyhow::bail;
use lote_shared::manual::{Manual, page_name};
use lote_terminal::Output;
use std::process::ExitCode;

#[derive(Debug, clap::Args)]
pub struct DocsArguments {
    /// The name of a page, such as `workflow`, or words to search for; omit it to list all pages
    #[arg(value_name = "PAGE|WORDS")]
    words: Vec<String>,
}

fn page_title(text: &str) -> &str {
    text.lines().find_map(|line| line.strip_prefix("# ")).unwrap_or_default()
}

/// Lists the users' guides and references, and then the other pages, without the decision records.
fn list_pages(manual: &Manual) -> String {
    let is_for_users =
        |path: &str| path.starts_with("docs/guides/") || path.starts_with("docs/reference/");

    let mut pages: Vec<_> =
        manual.pages().filter(|(path, _)| !path.contains("/decisions/")).collect();
    pages.sort_by_key(|(path, _)| !is_for_users(path));

    pages
        .into_iter()
        .map(|(path, text)| format!("{:45} {}\n", page_name(path), page_title(text)))
        .collect()
}

/// Looks the words up in the manual; `None` if nothing matches.
fn look_up(manual: &Manual, query: &str) -> Option<String> {
    if query.is_empty() {
        return Some(list_pages(manual));
    }

    if let Some((_, text)) = manual.find_page(query) {
        return Some(text.to_owned());
    }

    let found = manual.search(query);
    let lines = found.iter().map(|found| {
        let paragraph = found.line.replace('\n', "\n    ");
        format!("{}: {}\n    {paragraph}\n", page_name(found.path), found.heading)
    });
    Some(lines.collect()).filter(|text: &String| !text.is_empty())
}

pub fn main(arguments: &DocsArguments) -> anyhow::Result<ExitCode> {
    let query = arguments.words.join(" ");
    match look_up(Manual::installed(), &query) {
        Some(text) => Output::Stdout.print(&text),
        None => bail!("no page of the manual matches `{query}`; `lote docs` lists all pages"),
    }
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_found_by_name_and_by_words() {
        let files = [
            ("docs/reference/known-limitations.md", "# Limits\n\nOutput may\nbe lost."),
            ("docs/reference/errors.md", "# Errors\n"),
            ("docs/development/testing.md", "# Testing\n"),
        ];
        let manual = Manual::new(files.map(|(path, text)| (path.to_owned(), text.as_bytes())));
        let answer = |query| look_up(&manual, query);
        assert!(answer("").unwrap().starts_with("reference/errors "));
        assert!(answer("known-limitations").unwrap().starts_with("# Limits"));
        assert!(answer("errors").unwrap().starts_with("# Errors"));
        assert_eq!(
            answer("lost output").unwrap(),
            "reference/known-limitations: Limits\n    Output may\n    be lost.\n"
        );
        assert_eq!(answer("xyzzy"), None);
    }
}

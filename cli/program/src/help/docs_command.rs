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

/// Looks the words up in the manual; `None` if nothing matches.
fn look_up(manual: &Manual, query: &str) -> Option<String> {
    if query.is_empty() {
        // Leave out the decision records, which are only for developers.
        let pages = manual.pages().filter(|(path, _)| !path.contains("/decisions/"));
        return Some(
            pages
                .map(|(path, text)| format!("{:40} {}\n", page_name(path), page_title(text)))
                .collect(),
        );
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
        ];
        let manual = Manual::new(files.map(|(path, text)| (path.to_owned(), text.as_bytes())));
        let answer = |query| look_up(&manual, query);
        assert!(answer("").unwrap().contains("reference/errors "));
        assert!(answer("known-limitations").unwrap().starts_with("# Limits"));
        assert!(answer("errors").unwrap().starts_with("# Errors"));
        assert_eq!(
            answer("lost output").unwrap(),
            "reference/known-limitations: Limits\n    Output may\n    be lost.\n"
        );
        assert_eq!(answer("xyzzy"), None);
    }
}

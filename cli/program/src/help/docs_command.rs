//! `lote docs`: the manual in a terminal, for machines without a browser or the internet.

use anyhow::bail;
use lote_shared::manual::Manual;
use lote_terminal::Output;
use std::process::ExitCode;

/// The names of pages in earlier releases, each with the page that has their content.
const FORMER_PAGES: [(&str, &str); 4] = [
    ("workstation", "getting-started"),
    ("jobs", "reference/jobs"),
    ("sweep", "examples/inputs"),
    ("examples/sweep", "examples/inputs"),
];

#[derive(Debug, clap::Args)]
pub struct DocsArguments {
    /// The name of a page, such as `limits`, or words to search for; omit it to list all pages
    #[arg(value_name = "PAGE|WORDS")]
    words: Vec<String>,
}

/// The name that users type for the page at `path`.
fn page_name(path: &str) -> &str {
    path.strip_prefix("docs/").unwrap_or(path).trim_end_matches(".md")
}

/// Replaces the name or path of a former page with the name of its successor.
fn current_name(query: &str) -> &str {
    let former_page = FORMER_PAGES.iter().find(|(former, _)| *former == page_name(query));
    former_page.map_or(query, |&(_, current)| current)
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
                .map(|(path, text)| format!("{:32} {}\n", page_name(path), page_title(text)))
                .collect(),
        );
    }

    let name = current_name(query);
    let matches_query = |path: &str| {
        [page_name(path), path].contains(&name) || page_name(path).ends_with(&format!("/{name}"))
    };
    if let Some((_, text)) = manual.pages().find(|(path, _)| matches_query(path)) {
        return Some(text.to_owned());
    }

    let found = manual.search(query);
    let lines = found
        .iter()
        .map(|found| format!("{}: {}\n    {}\n", page_name(found.path), found.heading, found.line));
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
            ("docs/reference/known-limitations.md", "# Limits\n\nOutput may be lost."),
            ("docs/reference/errors.md", "# Errors\n"),
        ];
        let manual = Manual::new(files.map(|(path, text)| (path.to_owned(), text.as_bytes())));
        let answer = |query| look_up(&manual, query);
        assert!(answer("").unwrap().contains("reference/errors "));
        assert!(answer("limits").unwrap().starts_with("# Limits"));
        assert!(answer("errors").unwrap().starts_with("# Errors"));
        assert_eq!(answer("lost output").unwrap(), "limits: Limits\n    Output may be lost.\n");
        assert_eq!(answer("xyzzy"), None);
    }

    #[test]
    fn former_names_lead_to_pages_that_exist() {
        let manual = lote_shared::manual::from_checkout().unwrap();
        for (former, current) in FORMER_PAGES {
            let page = manual.page(&format!("docs/{current}.md")).unwrap();
            assert_eq!(look_up(&manual, former).as_deref(), Some(page));
            assert_eq!(look_up(&manual, &format!("docs/{former}.md")).as_deref(), Some(page));
        }
    }
}

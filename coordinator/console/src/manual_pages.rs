//! Serves the manual, even without sign-in, because clusters often have no internet access.

use super::{ROOT, layout, with_security_headers};
use actix_web::http::header;
use actix_web::{HttpResponse, web};
use lote_shared::manual::{INDEX_PAGE, Manual};
use maud::{Markup, PreEscaped, html};
use pulldown_cmark::{CowStr, Event, Options, Parser, Tag, TagEnd};
use serde::Deserialize;
use std::collections::BTreeMap;

/// Registers the manual's pages; call this before registering the pages that need a cookie.
pub fn service(config: &mut web::ServiceConfig) {
    config
        .route("/lote/ui/help", web::get().to(redirect_to_start))
        .route("/lote/ui/help/search", web::get().to(search))
        .route("/lote/ui/help/{path:.*}", web::get().to(show));
}

fn help_url(path: &str) -> String {
    format!("{ROOT}/help/{path}")
}

async fn redirect_to_start() -> HttpResponse {
    HttpResponse::Found().insert_header((header::LOCATION, help_url(INDEX_PAGE))).finish()
}

#[derive(Debug, Deserialize)]
struct ManualSearchQuery {
    #[serde(default)]
    q: String,
}

async fn search(query: web::Query<ManualSearchQuery>) -> HttpResponse {
    let hits = Manual::installed().search(&query.q);
    let body = html! {
        h1 { "Search" }
        @if hits.is_empty() {
            p { "No page contains these words. " a href=(help_url(INDEX_PAGE)) { "All pages" } }
        }
        dl {
            @for hits in &hits {
                dt {
                    a href=(format!("{}#{}", help_url(hits.path), anchor(hits.heading))) {
                        (hits.heading)
                    }
                    " · " (hits.title)
                }
                dd.note { (plain_text(hits.line)) }
            }
        }
    };
    page("Search", &query.q, &body)
}

async fn show(path: web::Path<String>) -> HttpResponse {
    let manual = Manual::installed();
    // Without the extension, the path may be a folder that has the name of a former page.
    if path.ends_with(".md")
        && let Some((current_path, text)) = manual.find_page(&path)
    {
        let link_prefix = match current_path.rsplit_once('/') {
            Some((folder, _)) if current_path != path.as_str() => help_url(&format!("{folder}/")),
            _ => String::new(),
        };
        let title = text.lines().find_map(|line| line.strip_prefix("# ")).unwrap_or("Manual");
        let body =
            render_markdown(text, &link_prefix, |link| is_served(manual, current_path, link));
        return page(title, "", &body);
    }

    if let Some(file) = manual.file(&path) {
        let content_type =
            if path.ends_with(".webp") { "image/webp" } else { "text/plain; charset=utf-8" };
        return with_security_headers(HttpResponse::Ok()).content_type(content_type).body(file);
    }

    let files: Vec<&str> = manual.below(&path).collect();
    let body = html! {
        @if files.is_empty() {
            h1 { "Not in the manual" }
            p {
                "The manual has no such page. The link may refer to a file of Lote's source \
                 code. "
                a href=(help_url(INDEX_PAGE)) { "All pages" }
            }
        } @else {
            h1 { (path) }
            ul { @for file in &files { li { a href=(help_url(file)) { (file) } } } }
        }
    };

    let mut response = page("Manual", "", &body);
    if files.is_empty() {
        *response.status_mut() = actix_web::http::StatusCode::NOT_FOUND;
    }
    response
}

fn page(title: &str, query: &str, body: &Markup) -> HttpResponse {
    let body = html! {
        form.head role="search" action=(help_url("search")) {
            a href=(help_url(INDEX_PAGE)) { "Manual" }
            input type="search" name="q" value=(query)
                placeholder="How do I …" aria-label="Search the manual";
            a href=(ROOT) { "Console" }
        }
        article.manual { (body) }
    };
    layout::static_page(title, &body)
}

/// A line of Markdown without its marks.
fn plain_text(line: &str) -> String {
    let cells = line.trim_matches([' ', '|']).replace(" | ", " · ");
    let texts = Parser::new(&cells).filter_map(|event| match event {
        Event::Text(text) | Event::Code(text) => Some(text.into_string()),
        _ => None,
    });
    texts.collect()
}

/// Whether a link on the page at `page_path` leads to something that the manual has.
fn is_served(manual: &Manual, page_path: &str, link: &str) -> bool {
    let file = link.split('#').next().unwrap_or_default();
    if file.is_empty() || link.contains("://") {
        return true;
    }

    let mut parts: Vec<&str> = page_path.split('/').collect();
    parts.pop();
    for part in file.split('/') {
        match part {
            ".." => drop(parts.pop()),
            "" | "." => {}
            part => parts.push(part),
        }
    }

    let target = parts.join("/");
    manual.file(&target).is_some()
        || manual.find_page(&target).is_some()
        || manual.below(&target).next().is_some()
}

/// Returns the URL fragment of a heading, by GitHub's rules.
fn anchor(heading: &str) -> String {
    let characters = heading
        .chars()
        .filter(|letter| letter.is_alphanumeric() || [' ', '-', '_'].contains(letter));
    characters.collect::<String>().to_lowercase().replace(' ', "-")
}

/// Renders Markdown as HTML. The URLs mirror the paths in the repository, so relative links need
/// a `link_prefix` only in a page that is served at its former address. A link that `is_served`
/// rejects, such as one to source code, becomes plain text.
fn render_markdown(text: &str, link_prefix: &str, is_served: impl Fn(&str) -> bool) -> Markup {
    let mut is_link_kept = true;
    let is_kept = |event: &Event| match event {
        Event::Start(Tag::Link { dest_url, .. }) => {
            is_link_kept = is_served(dest_url);
            is_link_kept
        }
        Event::End(TagEnd::Link) => is_link_kept,
        _ => true,
    };
    let mut events: Vec<Event> =
        Parser::new_ext(text, Options::ENABLE_TABLES).filter(is_kept).collect();

    for event in &mut events {
        if let Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) = event
            && !dest_url.starts_with('#')
            && !dest_url.contains("://")
        {
            *dest_url = format!("{link_prefix}{dest_url}").into();
        }
    }

    let mut anchor_counts: BTreeMap<String, usize> = BTreeMap::new();
    for index in 0..events.len() {
        if !matches!(events[index], Event::Start(Tag::Heading { .. })) {
            continue;
        }

        let heading_events = events[index..]
            .iter()
            .take_while(|event| !matches!(event, Event::End(TagEnd::Heading(_))));
        let heading: String = heading_events
            .filter_map(|event| match event {
                Event::Text(text) | Event::Code(text) => Some(text.as_ref()),
                _ => None,
            })
            .collect();

        let name = anchor(&heading);
        let earlier = anchor_counts.entry(name.clone()).or_default();
        let name = if *earlier == 0 { name } else { format!("{name}-{earlier}") };
        *earlier += 1;
        if let Event::Start(Tag::Heading { id, .. }) = &mut events[index] {
            *id = Some(CowStr::from(name));
        }
    }

    let mut html = String::new();
    pulldown_cmark::html::push_html(&mut html, events.into_iter());
    PreEscaped(html)
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_shared::manual::from_checkout;

    #[test]
    fn headings_have_the_names_that_links_use() {
        let html = render_markdown(
            "# A `b` c\n\n## Same\n\n## Same\n\n| a |\n| --- |\n| <script>x</script> |\n",
            "",
            |_| true,
        )
        .into_string();
        assert!(html.contains(r#"<h1 id="a-b-c">"#), "{html}");
        assert!(
            html.contains(r#"<h2 id="same">"#) && html.contains(r#"<h2 id="same-1">"#),
            "{html}"
        );
        assert!(html.contains("<table>"), "{html}");
    }

    #[test]
    fn links_to_source_code_become_text() {
        let manual = from_checkout().unwrap();
        let text = "[a](../README.md#top) [`b`](../../cli/src/main.rs)";
        let html = render_markdown(text, "", |link| is_served(&manual, "docs/guides/x.md", link));
        assert_eq!(
            html.into_string(),
            "<p><a href=\"../README.md#top\">a</a> <code>b</code></p>\n"
        );
        assert_eq!(plain_text("| [a](b.md) | **c** `d` |"), "a · c d");
    }

    /// Every link between manual pages points to an existing page and heading.
    #[test]
    fn links_between_pages_hold() {
        let manual = from_checkout().unwrap();
        let drawn: BTreeMap<&str, String> = manual
            .pages()
            .map(|(path, text)| (path, render_markdown(text, "", |_| true).into_string()))
            .collect();
        let mut broken = Vec::new();
        for (path, html) in &drawn {
            for link in html.split("href=\"").skip(1).filter_map(|rest| rest.split('"').next()) {
                let (file, heading) = link.split_once('#').unwrap_or((link, ""));
                let mut parts: Vec<&str> = path.split('/').collect();
                if !file.is_empty() {
                    parts.pop();
                    for part in file.split('/') {
                        match part {
                            ".." => drop(parts.pop()),
                            part => parts.push(part),
                        }
                    }
                }
                let target = parts.join("/");
                let is_there = match drawn.get(target.as_str()) {
                    Some(page) => heading.is_empty() || page.contains(&format!("id=\"{heading}\"")),
                    None => !target.starts_with("docs/") || manual.below(&target).next().is_some(),
                };
                if !link.contains("://") && !is_there {
                    broken.push(format!("{path}: {link}"));
                }
            }
        }
        assert!(broken.is_empty(), "{broken:#?}");
    }
}

//! Serves the manual, even without sign-in, because clusters often have no internet access.

use super::{ROOT, guarded, layout};
use actix_web::http::header;
use actix_web::{HttpResponse, web};
use lote_shared::manual::{Manual, START};
use maud::{Markup, PreEscaped, html};
use pulldown_cmark::{CowStr, Event, Options, Parser, Tag, TagEnd};
use serde::Deserialize;
use std::collections::BTreeMap;

/// Registers the manual's pages; call this before registering the pages that need a cookie.
pub fn service(config: &mut web::ServiceConfig) {
    config
        .route("/lote/ui/help", web::get().to(start))
        .route("/lote/ui/help/search", web::get().to(search))
        .route("/lote/ui/help/{path:.*}", web::get().to(show));
}

fn address(path: &str) -> String {
    format!("{ROOT}/help/{path}")
}

async fn start() -> HttpResponse {
    HttpResponse::Found().insert_header((header::LOCATION, address(START))).finish()
}

#[derive(Debug, Deserialize)]
struct Question {
    #[serde(default)]
    q: String,
}

async fn search(asked: web::Query<Question>) -> HttpResponse {
    let found = Manual::carried().search(&asked.q);
    let body = html! {
        h1 { "Search" }
        @if found.is_empty() { p { "No page has these words. " a href=(address(START)) { "All pages" } } }
        dl {
            @for found in &found {
                dt { a href=(format!("{}#{}", address(found.path), anchor(found.heading))) { (found.heading) } " · " (found.title) }
                dd.note { (found.line) }
            }
        }
    };
    page("Search", &asked.q, &body)
}

async fn show(path: web::Path<String>) -> HttpResponse {
    let manual = Manual::carried();
    if let Some(text) = manual.page(&path) {
        let title = text.lines().find_map(|line| line.strip_prefix("# ")).unwrap_or("Manual");
        return page(title, "", &drawn(text));
    }

    if let Some(file) = manual.file(&path) {
        let kind = if path.ends_with(".webp") { "image/webp" } else { "text/plain; charset=utf-8" };
        return guarded(HttpResponse::Ok()).content_type(kind).body(file);
    }

    let files: Vec<&str> = manual.below(&path).collect();
    let body = html! {
        @if files.is_empty() {
            h1 { "Not in the manual" }
            p { "This is a part of Lote's source code, or there is no such page. " a href=(address(START)) { "All pages" } }
        } @else {
            h1 { (path) }
            ul { @for file in &files { li { a href=(address(file)) { (file) } } } }
        }
    };

    let mut answer = page("Manual", "", &body);
    if files.is_empty() {
        *answer.status_mut() = actix_web::http::StatusCode::NOT_FOUND;
    }
    answer
}

fn page(title: &str, question: &str, body: &Markup) -> HttpResponse {
    let body = html! {
        form.head role="search" action=(address("search")) {
            a href=(address(START)) { "Manual" }
            input type="search" name="q" value=(question) placeholder="How do I …" aria-label="Search the manual";
            a href=(ROOT) { "Console" }
        }
        article.manual { (body) }
    };
    layout::still(title, &body)
}

/// Returns the URL fragment of a heading, by GitHub's rules.
fn anchor(heading: &str) -> String {
    let kept = heading
        .chars()
        .filter(|letter| letter.is_alphanumeric() || [' ', '-', '_'].contains(letter));
    kept.collect::<String>().to_lowercase().replace(' ', "-")
}

/// Renders Markdown as HTML. Links need no rewriting, because the URLs mirror the paths in the
/// repository.
fn drawn(text: &str) -> Markup {
    let mut events: Vec<Event> = Parser::new_ext(text, Options::ENABLE_TABLES).collect();
    let mut used: BTreeMap<String, usize> = BTreeMap::new();
    for at in 0..events.len() {
        if !matches!(events[at], Event::Start(Tag::Heading { .. })) {
            continue;
        }

        let inside = events[at..]
            .iter()
            .take_while(|event| !matches!(event, Event::End(TagEnd::Heading(_))));
        let words: String = inside
            .filter_map(|event| match event {
                Event::Text(text) | Event::Code(text) => Some(text.as_ref()),
                _ => None,
            })
            .collect();

        let name = anchor(&words);
        let earlier = used.entry(name.clone()).or_default();
        let name = if *earlier == 0 { name } else { format!("{name}-{earlier}") };
        *earlier += 1;
        if let Event::Start(Tag::Heading { id, .. }) = &mut events[at] {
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
    use lote_shared::manual::of_this_checkout;

    #[test]
    fn headings_have_the_names_that_links_use() {
        let html =
            drawn("# A `b` c\n\n## Same\n\n## Same\n\n| a |\n| --- |\n| <script>x</script> |\n")
                .into_string();
        assert!(html.contains(r#"<h1 id="a-b-c">"#), "{html}");
        assert!(
            html.contains(r#"<h2 id="same">"#) && html.contains(r#"<h2 id="same-1">"#),
            "{html}"
        );
        assert!(html.contains("<table>"), "{html}");
    }

    /// Every link between manual pages points to an existing page and heading.
    #[test]
    fn links_between_pages_hold() {
        let manual = of_this_checkout().unwrap();
        let drawn: BTreeMap<&str, String> =
            manual.pages().map(|(path, text)| (path, drawn(text).into_string())).collect();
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

//! The parts that all pages share: the frame, action forms, scripts and styles.

use super::page_url::link;
use super::{PageRequest, ROOT, with_security_headers};
use actix_web::cookie::Cookie;
use actix_web::http::{Method, header};
use actix_web::{HttpResponse, HttpResponseBuilder, web};
use lote_coordinator::api::batch;
use maud::{DOCTYPE, Markup, html};

/// A page's title and sections. Each section gets live updates separately.
pub struct HtmlPage {
    pub title: String,
    pub sections: Vec<PageSection>,
    /// Names the set of sections of a page that has several. An open page reloads when it changes.
    pub layout: &'static str,
}

pub struct PageSection {
    pub id: &'static str,
    pub html: Markup,
}

impl HtmlPage {
    pub fn new(title: impl Into<String>, sections: Vec<(&'static str, Markup)>) -> HtmlPage {
        let sections = sections.into_iter().map(|(id, html)| PageSection { id, html });
        HtmlPage { title: title.into(), sections: sections.collect(), layout: "" }
    }
}

/// The static files and their content types.
const ASSETS: [(&str, &str, &str); 8] = [
    (
        "console.css",
        "text/css; charset=utf-8",
        concat!(
            include_str!("assets/console.css"),
            include_str!("assets/usage.css"),
            include_str!("assets/timeline.css"),
            include_str!("assets/task_charts.css"),
            include_str!("assets/forms.css")
        ),
    ),
    ("console.js", "text/javascript; charset=utf-8", include_str!("assets/console.js")),
    ("icon.svg", "image/svg+xml", include_str!("assets/icon.svg")),
    ("drawing.js", "text/javascript; charset=utf-8", include_str!("assets/drawing.js")),
    ("grid.js", "text/javascript; charset=utf-8", include_str!("assets/grid.js")),
    ("forms.js", "text/javascript; charset=utf-8", include_str!("assets/forms.js")),
    ("log.js", "text/javascript; charset=utf-8", include_str!("assets/log.js")),
    ("upload.js", "text/javascript; charset=utf-8", include_str!("assets/upload.js")),
];

pub async fn asset(name: web::Path<String>) -> HttpResponse {
    match ASSETS.iter().find(|(known, ..)| *known == name.as_str()) {
        Some((_, content_type, text)) => HttpResponse::Ok()
            .insert_header((header::CONTENT_TYPE, *content_type))
            .insert_header((header::X_CONTENT_TYPE_OPTIONS, "nosniff"))
            // The browser must revalidate, because the files change with the build.
            .insert_header((header::CACHE_CONTROL, "no-cache"))
            .body(*text),
        None => HttpResponse::NotFound().finish(),
    }
}

const TABS: [(&str, &str); 9] = [
    ("", "Jobs"),
    ("pools", "Pools"),
    ("applications", "Applications"),
    ("storage", "Storage"),
    ("timeline", "Timeline"),
    ("schedules", "Schedules"),
    ("stuck", "Stuck"),
    ("cluster", "Machines"),
    ("usage", "Usage"),
];

/// The pages under the tab Machines.
const MACHINE_VIEWS: [(&str, &str); 2] = [("cluster", "Overview"), ("nodes", "Nodes")];

fn head(title: &str, extra_head: &Markup) -> Markup {
    html! {
        head {
            meta charset="utf-8";
            meta name="viewport" content="width=device-width, initial-scale=1";
            title { (title) " · Lote" }
            link rel="icon" href=(format!("{ROOT}/assets/icon.svg"));
            link rel="stylesheet" href=(format!("{ROOT}/assets/console.css"));
            (extra_head)
        }
    }
}

pub fn respond(
    request: &PageRequest,
    response: HttpResponseBuilder,
    page: &HtmlPage,
) -> HttpResponse {
    let current_path = request.http.uri().path().strip_prefix(ROOT).unwrap_or_default();
    let first_segment = current_path.split('/').nth(1).unwrap_or_default();
    let tab = match first_segment {
        "jobs" => "",
        "silent" => "stuck",
        "nodes" => "cluster",
        other => other,
    };

    let majority = majority_warning(request);
    let script = html! { script type="module" src=(format!("{ROOT}/assets/console.js")) {} };
    let document = html! {
        (DOCTYPE)
        html lang="en" {
            (head(&page.title, &script))
            body {
                a.skip href="#main" { "Skip to content" }
                header {
                    a.name href=(ROOT) { "Lote" }
                    button.to-pages type="button" popovertarget="pages" { "Menu" }
                    nav #pages popover aria-label="Pages" {
                        @for (path, name) in TABS {
                            @let parts: &[&str] = if path.is_empty() { &[] } else { &[path] };
                            a href=(link(parts)) aria-current=[(path == tab).then_some("page")] {
                                (name)
                            }
                        }
                        a href=(link(&["help"])) { "Help" }
                    }
                    form role="search" action=(link(&["find"])) {
                        input type="search" name="q" placeholder="Job, command, node …   /"
                            aria-label="Find a job, a task or a node";
                    }
                    details.menu {
                        summary {
                            (request.visitor.caller.person_name()
                                .unwrap_or(&request.visitor.caller.name))
                        }
                        form method="post" action=(link(&["out"])) {
                            p {
                                "Signed in to the account " b { (request.visitor.caller.name) }
                                @if let Some(person) = &request.visitor.caller.person {
                                    " as " b { (person) }
                                }
                                @if !request.visitor.may_act { ", with read-only access" }
                                "."
                            }
                            button { "Sign out" }
                        }
                    }
                }
                section id=(majority.id) { (majority.html) }
                main #main data-layout=(page.layout) {
                    @if tab == "cluster" {
                        nav.tabs aria-label="Views of the machines" {
                            @for (path, name) in MACHINE_VIEWS {
                                a href=(link(&[path]))
                                    aria-current=[(path == first_segment).then_some("page")]
                                {
                                    (name)
                                }
                            }
                        }
                    }
                    @for section in &page.sections { section id=(section.id) { (section.html) } }
                    div.messages {
                        (outdated_warning(request))
                        div.said {
                            p #said role="status" {}
                            button type="button" data-close aria-label="Close the message" { "✕" }
                        }
                    }
                }
            }
        }
    };

    with_security_headers(response)
        .content_type("text/html; charset=utf-8")
        .body(document.into_string())
}

/// Renders the hidden warning that appears when this coordinator stops answering.
fn outdated_warning(request: &PageRequest) -> Markup {
    let peer_links = peer_links(request);
    html! {
        p.warning #outdated role="alert" hidden {
            "Not connected. This page shows the state as of " time {}
            ", and will update when the coordinator responds again."
            @if let Some(links) = peer_links { span #others { (links) } }
        }
    }
}

/// The section above every page. It is empty while the cluster has a majority.
pub fn majority_warning(request: &PageRequest) -> PageSection {
    let html = html! {
        @if !request.has_majority() {
            p.warning role="alert" {
                "This coordinator has no working majority of the coordinators. Changes cannot be \
                 saved, and this page may be out of date. "
                a href=(link(&["cluster"])) { "Show the machines" } "."
                @if let Some(links) = peer_links(request) { (links) }
            }
        }
    };
    PageSection { id: "majority", html }
}

/// Links to the same page at the other coordinators; `None` if there are none.
fn peer_links(request: &PageRequest) -> Option<Markup> {
    let peers = peer_urls(request);
    let is_page = request.http.method() == Method::GET;
    let path = request.http.uri().path_and_query().filter(|_| is_page);
    let path = path.map_or(ROOT, |path| path.as_str());

    let links = html! {
        " Other coordinators: "
        @for url in &peers { a href=(format!("{url}{path}")) { (url) } " " }
    };
    (!peers.is_empty()).then_some(links)
}

/// Returns the Batch URLs of the other coordinators.
fn peer_urls(request: &PageRequest) -> Vec<String> {
    let own_url = batch::base_url(&request.http);
    request.console.api.engine.read(|cluster| {
        let urls = cluster
            .coordinators()
            .filter_map(|member| Some(member.endpoints.as_ref()?.batch.clone()));
        urls.map(|url| url.trim_end_matches('/').to_owned()).filter(|url| *url != own_url).collect()
    })
}

pub fn not_found_page() -> HtmlPage {
    let text = html! {
        h1 { "Not found" }
        p {
            "This page does not exist. The item may have been deleted. "
            a href=(ROOT) { "All jobs" }
        }
    };
    HtmlPage::new("Not found", vec![("missing", text)])
}

/// Stands in for a page that needs the latest state.
pub fn unavailable_page() -> HtmlPage {
    let text = html! {
        h1 { "Not available" }
        p { "This page cannot be shown until a majority of the coordinators works again." }
    };
    HtmlPage::new("Not available", vec![("unavailable", text)])
}

fn plain_document(title: &str, body: &Markup, extra_head: &Markup) -> String {
    html! { (DOCTYPE) html lang="en" { (head(title, extra_head)) body { main { (body) } } } }
        .into_string()
}

/// Renders a static page, without JavaScript or live updates.
pub fn static_page(title: &str, body: &Markup) -> HttpResponse {
    with_security_headers(HttpResponse::Ok())
        .content_type("text/html; charset=utf-8")
        .body(plain_document(title, body, &html! {}))
}

/// The page for a browser without a valid session. `return_cookie` records the requested page,
/// and `refusal` says why a link did not work.
pub fn sign_in_page(return_cookie: Option<Cookie<'static>>, refusal: Option<&str>) -> HttpResponse {
    let body = html! {
        h1 { "Sign in" }
        @if let Some(refusal) = refusal { p.warning { (refusal) } }
        // Visible only if the URL's fragment names this element; the page's script sets that
        // fragment.
        p.warning #not-done { "You were signed out, so nothing was done." }
        p { "On a machine that has the cluster's settings, run" }
        pre { "lote console" }
        p {
            "and open the link that it prints. The link works once, and expires after a minute. \
             If it leads to this coordinator, it brings you back to this page."
        }
        p { a href=(link(&["help"])) { "The manual" } " is available without signing in." }
    };

    let mut response = with_security_headers(HttpResponse::Unauthorized());
    if let Some(return_cookie) = return_cookie {
        response.cookie(return_cookie);
    }
    response.content_type("text/html; charset=utf-8").body(plain_document(
        "Sign in",
        &body,
        &html! {},
    ))
}

/// A page that forwards the browser to `path`.
pub fn redirect_page(path: &str) -> String {
    let body = html! { p { a href=(path) { "Go to the console" } } };
    plain_document(
        "Signed in",
        &body,
        &html! { meta http-equiv="refresh" content=(format!("0;url={path}")); },
    )
}

/// The heading of a column that needs a name only for screen readers.
pub fn unseen_heading(name: &str) -> Markup {
    html! { th { span.unseen { (name) } } }
}

/// The action that a form submits, with the names of its targets.
pub struct FormAction<'a> {
    pub kind: &'a str,
    pub targets: &'a [(&'a str, &'a str)],
    /// The question that the user must confirm first.
    pub confirmation: Option<&'a str>,
}

/// Renders an action button, unless the visitor is read-only. An action that needs confirmation is
/// styled as irreversible.
pub fn button(request: &PageRequest, text: &str, action: &FormAction) -> Markup {
    form(request, action, &html! { button.danger[action.confirmation.is_some()] { (text) } })
}

/// The page's primary button. A page has at most one.
pub fn main_button(request: &PageRequest, text: &str, action: &FormAction) -> Markup {
    form(request, action, &html! { button.main { (text) } })
}

/// Renders a form that submits an action.
pub fn form(request: &PageRequest, action: &FormAction, content: &Markup) -> Markup {
    html! {
        @if request.visitor.may_act {
            form.deed method="post" action=(link(&["do"])) data-ask=[action.confirmation] {
                input type="hidden" name="what" value=(action.kind);
                @for (name, value) in action.targets {
                    input type="hidden" name=(name) value=(value);
                }
                (content)
            }
        }
    }
}

//! The cluster page: its health, its coordinators and its workers.

use super::PageRequest;
use super::layout::{FormAction, Page, button, form};
use super::words::{maybe_moment, state};
use crate::api::native::members::tokens as tokens_of;
use crate::api::native::status::facts;
use lote_shared::model::{Mib, Timestamp};
use maud::{Markup, html};
use serde_json::Value;

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn items(value: &Value) -> Vec<Value> {
    value.as_array().cloned().unwrap_or_default()
}

pub async fn page(ask: &PageRequest) -> Page {
    let is_operator = ask.is_operator();
    let facts = facts(&ask.console.watch, ask.visitor.caller.account, is_operator).await;
    let problems = items(&facts["health"]["problems"]);
    let coordinators: Vec<Value> =
        items(&facts["members"]).into_iter().filter(|member| member["role"] == "coordinator").collect();
    let health = html! {
        h1 { "Cluster" }
        @if problems.is_empty() { p { (state("done", "All is well.")) } }
        @for problem in &problems { p.warning { (text(problem)) } }
        p.note { "Version " (text(&facts["software"])) }
    };
    let members = html! {
        h2 { "Coordinators" }
        @if coordinators.is_empty() { p { "This one alone. " code { "lote init" } " makes a cluster of several." } }
        @else {
            table {
                thead { tr { th { "Name" } th { "Votes" } th { "Leads" } th { "Build" } th {} } }
                tbody {
                    @for member in &coordinators {
                        tr {
                            th scope="row" { (text(&member["name"])) }
                            td { @if member["voter"] == true { "yes" } @else { "no" } }
                            td { @if !member["member"].is_null() && member["member"] == facts["replica"]["leader"] { "yes" } }
                            td { @match member["software"].as_str() { Some(build) => { (build) } None => { (state("failed", "does not answer")) } } }
                            td { @if is_operator && coordinators.len() > 1 { (remove(ask, member)) } }
                        }
                    }
                }
            }
        }
    };
    let hosts = html! {
        h2 { "Workers" }
        table {
            thead { tr { th { "Name" } th { "State" } th.number { "Cores" } th { "Processor" } th { "Memory" } th { "Disk" } th.number { "Nodes" } th { "Build" } th {} } }
            tbody {
                @for host in items(&facts["hosts"]) {
                    @let (name, now) = (text(&host["name"]), text(&host["state"]));
                    @let class = match now { "joined" => "done", "lost" => "failed", "unknown" => "unknown", _ => "waiting" };
                    tr {
                        th scope="row" { (name) }
                        td { (state(class, now)) @if host["drain"].is_object() { br; small { (text(&host["drain"]["reason"])) " (" (text(&host["drain"]["at"])) ")" } } }
                        td.number { (host["cores"]) }
                        @for part in in_use(&host["load"]) { td { (part) } }
                        td.number { (host["nodes"]) }
                        td { (text(&host["software"])) }
                        td {
                            @if is_operator {
                                @let names = [("peer", text(&host["peer"]))];
                                @if now == "joined" { (button(ask, "Drain", &FormAction { what: "host-drain", names: &names, asks: None })) }
                                @if now.starts_with("drain") { (button(ask, "Resume", &FormAction { what: "host-resume", names: &names, asks: None })) }
                                @if !coordinators.is_empty() { (remove(ask, &host)) }
                            }
                        }
                    }
                }
            }
        }
    };
    let mut sections = vec![("health", health), ("members", members), ("hosts", hosts)];
    if is_operator && !coordinators.is_empty() {
        sections.extend([("tokens", tokens(ask)), ("version", version(ask, &facts["version"]))]);
    }
    Page::new("Cluster", sections)
}

/// Renders a machine's total CPU, memory and disk use; empty if its worker has not reported them.
fn in_use(load: &Value) -> [Markup; 3] {
    let number = |name: &str| load[name].as_u64();
    let part = |used: &str, all: &str| Some((number(used)?, number(all)?));
    let bytes = |(used, all): (u64, u64)| format!("{} of {}", Mib(used), Mib(all));
    let (memory, disk) = (part("memoryUsedMiB", "memoryMiB"), part("diskUsedMiB", "diskMiB"));
    let processor = number("cpuPercent").map(|percent| (percent, 100));
    [
        (processor, String::new()),
        (memory, memory.map_or_else(String::new, bytes)),
        (disk, disk.map_or_else(String::new, bytes)),
    ]
    .map(|(part, title)| {
        html! {
            @if let Some((used, all)) = part {
                @let percent = used.saturating_mul(100) / all.max(1);
                span.in-use title=[(!title.is_empty()).then_some(&title)] {
                    progress max="100" value=(percent) aria-hidden="true" {}
                    (percent) " %"
                }
            }
        }
    })
}

fn remove(ask: &PageRequest, member: &Value) -> Markup {
    let asks = format!("Remove {}? Its running tasks start again on other machines.", text(&member["name"]));
    let names = [("peer", text(&member["peer"]))];
    button(ask, "Remove …", &FormAction { what: "member-remove", names: &names, asks: Some(&asks) })
}

/// Renders the join tokens.
fn tokens(ask: &PageRequest) -> Markup {
    let mut tokens = ask.console.api.engine.read(tokens_of);
    tokens.retain(|token| token["state"] == "valid");
    html! {
        h2 { "Who may join" }
        @if !tokens.is_empty() {
            table {
                thead { tr { th { "Token" } th { "For a" } th.number { "Uses left" } th { "Until" } th { "Note" } th {} } }
                tbody { @for token in &tokens { tr {
                    th scope="row" { (text(&token["id"])) }
                    td { (text(&token["role"])) }
                    td.number { (token["usesLeft"]) }
                    td { (maybe_moment(Timestamp::parse(text(&token["expires"])))) }
                    td { (text(&token["note"])) }
                    td { (button(ask, "Revoke", &FormAction { what: "token-revoke", names: &[("token", text(&token["id"]))], asks: None })) }
                } } }
            }
        }
        (form(ask, &FormAction { what: "token-make", names: &[], asks: None }, &html! {
            label { "A token for " select name="role" { option { "worker" } option { "coordinator" } } }
            label { "uses " input type="number" name="uses" min="1" max="10000" value="1"; }
            label { "hours " input type="number" name="hours" min="1" max="8784" value="1"; }
            button { "Create" }
        }))
    }
}

/// Renders the cluster version, which rises once all coordinators support the next one.
fn version(ask: &PageRequest, facts: &Value) -> Markup {
    let waits: Vec<&str> =
        facts["waitsFor"].as_array().into_iter().flatten().map(|one| text(&one["name"])).collect();
    html! {
        h2 { "Upgrading" }
        p {
            "Cluster version " (facts["cluster"]) "."
            @if !facts["next"].is_null() { " The next is " (facts["next"]) "." }
            @if !waits.is_empty() { " It waits for " (waits.join(", ")) "." }
            @if !facts["heldSince"].is_null() { " It is held: older builds can come back." }
        }
        @if facts["heldSince"].is_null() { (button(ask, "Hold", &FormAction { what: "upgrade-hold", names: &[], asks: None })) }
        @else {
            (button(ask, "Release …", &FormAction { what: "upgrade-release", names: &[], asks: Some("Let the version rise? Older builds cannot come back then.") }))
        }
    }
}

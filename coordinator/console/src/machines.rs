//! The cluster page: its health, its coordinators and its workers.

use super::PageRequest;
use super::layout::{FormAction, Page, button, form};
use super::words::{maybe_moment, sentence, state};
use lote_api::members::Load;
use lote_api::states::{MemberState, TokenState};
use lote_api::status::{Host, shared_mark};
use lote_api::upgrade::{Awaited, Version};
use lote_coordinator::api::native::members::tokens as tokens_of;
use lote_coordinator::api::native::status::facts;
use lote_types::model::{HostKey, Mib, Timestamp};
use maud::{Markup, html};

pub async fn page(ask: &PageRequest) -> Page {
    let is_operator = ask.is_operator();
    let facts = facts(&ask.console.watch, ask.visitor.caller.account, is_operator).await;
    let problems = &facts.health.problems;
    let coordinators: Vec<_> = facts.coordinators().collect();

    let health = html! {
        h1 { "Machines" }
        @if problems.is_empty() { p { (state("done", "All is well.")) } }
        @for problem in problems { p.warning { (sentence(problem)) } }
        p.note { "Version " (facts.software) }
    };

    let members = html! {
        h2 { "Coordinators" }
        @if coordinators.is_empty() { p { "This one alone. " code { "lote init" } " makes a cluster of several." } }
        @else {
            table {
                thead { tr { th { "Name" } th { "Votes" } th { "Leads" } th { "Build" } th {} } }
                tbody {
                    @for (member, raft) in &coordinators {
                        tr {
                            th scope="row" { (member.name) }
                            td { @if raft.voter { "yes" } @else { "no" } }
                            td { @if Some(raft.member) == facts.replica.leader { "yes" } }
                            td { @match &raft.software { Some(build) => { (build) } None => { (state("failed", "does not answer")) } } }
                            td { @if is_operator && coordinators.len() > 1 { (remove(ask, &member.name, &member.peer)) } }
                        }
                    }
                }
            }
        }
    };

    let hosts = html! {
        h2 { "Workers" }
        table {
            thead { tr { th { "Name" } th { "State" } th.number { "Cores" } th { "GPUs" } th { "Processor" } th { "Memory" } th { "Disk" } th.number { "Nodes" } th { "Build" } th {} } }
            tbody {
                @for host in &facts.hosts {
                    @let (name, now) = (host.name.as_str(), host.state.known().unwrap_or(MemberState::Unknown));
                    @let class = match now { MemberState::Joined => "done", MemberState::Lost => "failed", MemberState::Unknown => "unknown", _ => "waiting" };
                    tr {
                        th scope="row" { (name) }
                        td { (state(class, now.as_str())) @if let Some(drain) = &host.drain { br; small { (drain.reason) " (" (drain.at) ")" } } }
                        td.number { (host.cores_text()) }
                        td { (gpus(ask, host).unwrap_or_default()) }
                        @for part in host.load.as_ref().map(in_use).unwrap_or_default() { td { (part) } }
                        td.number { (host.nodes) }
                        td { (host.software) }
                        td {
                            @if is_operator {
                                @let names = [("peer", host.peer.as_str())];
                                @if now == MemberState::Joined { (button(ask, "Drain", &FormAction { what: "host-drain", names: &names, asks: None })) }
                                @if matches!(now, MemberState::Draining | MemberState::Drained) { (button(ask, "Resume", &FormAction { what: "host-resume", names: &names, asks: None })) }
                                @if !coordinators.is_empty() { (remove(ask, name, &host.peer)) }
                            }
                        }
                    }
                }
            }
        }
    };

    let mut sections = vec![("health", health), ("hosts", hosts), ("members", members)];
    if is_operator && !coordinators.is_empty() {
        sections.push(("tokens", tokens(ask)));
        sections.extend(facts.version.as_ref().map(|facts| ("version", version(ask, facts))));
    }
    Page::new("Machines", sections)
}

/// Describes a machine's GPUs, if it has any: `1 of 4 in use, NVIDIA A100`.
fn gpus(ask: &PageRequest, host: &Host) -> Option<String> {
    let key = HostKey(host.host);
    ask.console.api.engine.read(|cluster| {
        let (all, free) = cluster.machine_of(key).filter(|(all, _)| all.gpus > 0)?;
        let of_type = cluster
            .host(key)?
            .capacity
            .gpu_type()
            .map(|name| format!(", {name}"))
            .unwrap_or_default();

        let used = all.gpus.saturating_sub(free.gpus);
        Some(format!("{used} of {} in use{of_type}{}", all.gpus, shared_mark(host.shares_machine)))
    })
}

/// Renders a machine's total CPU, memory and disk use.
fn in_use(load: &Load) -> [Markup; 3] {
    let bytes = |used, all| Some(format!("{} of {}", Mib(used), Mib(all)));
    let [processor, memory, disk] = load.percents();
    [
        (processor, None),
        (memory, bytes(load.memory_used_mib, load.memory_mib)),
        (disk, bytes(load.disk_used_mib, load.disk_mib)),
    ]
    .map(|(percent, title)| {
        html! {
            @if let Some(percent) = percent {
                span.in-use title=[title] {
                    progress max="100" value=(percent) aria-hidden="true" {}
                    (percent) " %"
                }
            }
        }
    })
}

fn remove(ask: &PageRequest, name: &str, peer: &str) -> Markup {
    let asks = format!("Remove {name}? Its running tasks start again on other machines.");
    let names = [("peer", peer)];
    button(ask, "Remove …", &FormAction { what: "member-remove", names: &names, asks: Some(&asks) })
}

/// Renders the join tokens.
fn tokens(ask: &PageRequest) -> Markup {
    let mut tokens = ask.console.api.engine.read(tokens_of);
    tokens.retain(|token| token.state == TokenState::Valid);

    html! {
        h2 { "Who may join" }
        @if !tokens.is_empty() {
            table {
                thead { tr { th { "Token" } th { "For a" } th.number { "Uses left" } th { "Until" } th { "Note" } th {} } }
                tbody { @for token in &tokens { tr {
                    th scope="row" { (token.id) }
                    td { (token.admits()) }
                    td.number { (token.uses_left) }
                    td { (maybe_moment(Timestamp::parse(token.expires.as_str()))) }
                    td { (token.note) }
                    td { (button(ask, "Revoke", &FormAction { what: "token-revoke", names: &[("token", token.id.as_str())], asks: None })) }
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
fn version(ask: &PageRequest, facts: &Version) -> Markup {
    let waits: Vec<&str> = facts.waits_for.iter().map(Awaited::name_or_peer).collect();
    html! {
        h2 { "Upgrading" }
        p {
            "Cluster version " (facts.current.cluster) "."
            @if let Some(next) = facts.next { " The next is " (next) "." }
            @if !waits.is_empty() { " It waits for " (waits.join(", ")) "." }
            @if facts.current.held_since.is_some() { " It is held: older builds can come back." }
        }
        @if facts.current.held_since.is_none() { (button(ask, "Hold", &FormAction { what: "upgrade-hold", names: &[], asks: None })) }
        @else {
            (button(ask, "Release …", &FormAction { what: "upgrade-release", names: &[], asks: Some("Let the version rise? Older builds cannot come back then.") }))
        }
    }
}

//! The cluster page: its health, its coordinators, its workers and its remotes.

use crate::PageRequest;
use crate::format::{optional_timestamp, sentence, state};
use crate::layout::{FormAction, HtmlPage, button, form, unseen_heading};
use lote_api::cluster::members::LoadSummary;
use lote_api::cluster::remotes::RemoteStatus;
use lote_api::cluster::status::{HostStatusReport, shared_mark};
use lote_api::cluster::upgrade::{BlockingCoordinator, UpgradeStatus};
use lote_api::states::{MemberState, TokenState};
use lote_coordinator::api::native::cluster::members::tokens as tokens_of;
use lote_coordinator::api::native::cluster::status::build_status;
use lote_types::format::age;
use lote_types::model::{HostKey, Mib, Timestamp};
use maud::{Markup, html};

const WORKER_REMOVAL: &str = "Its running tasks will be restarted on other machines.";
const COORDINATOR_REMOVAL: &str = "The cluster will then need a majority of the remaining \
                                   coordinators. With fewer than three, it cannot lose another.";

pub async fn page(request: &PageRequest) -> HtmlPage {
    let is_operator = request.is_operator();
    let status =
        build_status(&request.console.status, request.visitor.caller.account, is_operator).await;
    let problems = &status.health.problems;
    let coordinators: Vec<_> = status.coordinators().collect();

    let health = html! {
        h1 { "Machines" }
        @if problems.is_empty() { p { (state("done", "All is well.")) } }
        @for problem in problems { p.warning { (sentence(problem)) } }
        p.note { "Version " (status.software) }
    };

    let members = html! {
        h2 { "Coordinators" }
        @if coordinators.is_empty() {
            p {
                "This is the only coordinator. "
                code { "lote init" } " creates a cluster that can have several coordinators."
            }
        } @else {
            table {
                thead {
                    tr {
                        th { "Name" }
                        th { "Voter" }
                        th { "Leader" }
                        th { "Build" }
                        (unseen_heading("Actions"))
                    }
                }
                tbody {
                    @for (member, raft) in &coordinators {
                        tr {
                            th scope="row" { (member.name) }
                            td { @if raft.voter { "yes" } @else { "no" } }
                            td { @if Some(raft.member) == status.replica.leader { "yes" } }
                            td {
                                @match &raft.software {
                                    Some(build) => { (build) }
                                    None => { (state("failed", "not responding")) }
                                }
                            }
                            td {
                                @if is_operator && coordinators.len() > 1 {
                                    (remove_button(
                                        request,
                                        &member.name,
                                        &member.peer,
                                        COORDINATOR_REMOVAL,
                                    ))
                                }
                            }
                        }
                    }
                }
            }
        }
    };

    let names_accounts = status.names_accounts();
    let hosts = html! {
        h2 { "Workers" }
        table {
            thead {
                tr {
                    th { "Name" }
                    th { "State" }
                    th.number { "Cores" }
                    th { "GPUs" }
                    th { "Processor" }
                    th { "Memory" }
                    th { "Disk" }
                    th.number { "Nodes" }
                    @if names_accounts { th { "Reserved cores" } }
                    th { "Build" }
                    (unseen_heading("Actions"))
                }
            }
            tbody {
                @for host in &status.hosts {
                    @let (name, host_state) =
                        (host.name.as_str(), host.state.known().unwrap_or(MemberState::Unknown));
                    @let class = match host_state {
                        MemberState::Joined => "done",
                        MemberState::Lost => "failed",
                        MemberState::Unknown => "unknown",
                        _ => "waiting"
                    };
                    tr {
                        th scope="row" {
                            (name)
                            @if let Some(remote) = &host.remote { br; small { "on " (remote) } }
                        }
                        td {
                            (state(class, host_state.as_str()))
                            @if host_state == MemberState::Unknown
                                && let Some(silent_ms) = host.silent_ms
                            {
                                br; small { "no response for " (age(silent_ms)) }
                            }
                            @if let Some(drain) = &host.drain {
                                br;
                                small {
                                    @if host_state == MemberState::Joined { "drain planned for " }
                                    @else { "drain from " }
                                    (optional_timestamp(Timestamp::parse(&drain.at)))
                                    @if !drain.reason.is_empty() { ": " (drain.reason) }
                                }
                            }
                        }
                        td.number { (host.cores_text()) }
                        td { (describe_gpus(request, host).unwrap_or_default()) }
                        @for cell in host.load.as_ref().map(render_load).unwrap_or_default() {
                            td { (cell) }
                        }
                        td.number { (host.nodes) }
                        @if names_accounts { td { (host.reserved_cores_text()) } }
                        td { (host.software) }
                        td {
                            @if is_operator {
                                @let targets = [("peer", host.peer.as_str())];
                                @if host_state == MemberState::Joined {
                                    (button(request, "Drain", &FormAction {
                                        kind: "host-drain",
                                        targets: &targets,
                                        confirmation: None
                                    }))
                                }
                                @if matches!(
                                    host_state,
                                    MemberState::Draining | MemberState::Drained
                                ) {
                                    (button(request, "Resume", &FormAction {
                                        kind: "host-resume",
                                        targets: &targets,
                                        confirmation: None
                                    }))
                                }
                                @if host_state == MemberState::Joined && host.drain.is_some() {
                                    (button(request, "Cancel the drain", &FormAction {
                                        kind: "host-resume",
                                        targets: &targets,
                                        confirmation: None
                                    }))
                                }
                                @if !coordinators.is_empty() {
                                    (remove_button(request, name, &host.peer, WORKER_REMOVAL))
                                }
                            }
                        }
                    }
                }
            }
        }
    };

    let mut sections = vec![
        ("health", health),
        ("hosts", hosts),
        ("remotes", render_remotes(&status.remotes)),
        ("members", members),
    ];
    if is_operator && !coordinators.is_empty() {
        sections.push(("tokens", render_tokens(request)));
        sections.extend(
            status.version.as_ref().map(|status| ("version", render_version(request, status))),
        );
    }
    HtmlPage::new("Machines", sections)
}

/// Renders what each remote is doing; nothing if there is no remote.
fn render_remotes(remotes: &[RemoteStatus]) -> Markup {
    html! {
        @if !remotes.is_empty() {
            h2 { "Remotes" }
            table {
                thead { tr { th { "Name" } th.number { "Waiting tasks" } th { "State" } } }
                tbody {
                    @for remote in remotes {
                        tr {
                            th scope="row" { (remote.name) }
                            td.number { (remote.demand.tasks()) }
                            td.wide {
                                (sentence(&remote.summary))
                                @if !remote.details.is_empty() {
                                    pre { (remote.details.join("\n")) }
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// Describes a machine's GPUs, if it has any: `1 of 4 in use, NVIDIA A100`.
fn describe_gpus(request: &PageRequest, host: &HostStatusReport) -> Option<String> {
    let key = HostKey(host.host);
    request.console.api.engine.read(|cluster| {
        let (total, free) = cluster.machine_of(key).filter(|(total, _)| total.gpus > 0)?;
        let type_suffix = cluster
            .host(key)?
            .capacity
            .gpu_type()
            .map(|name| format!(", {name}"))
            .unwrap_or_default();

        let used = total.gpus.saturating_sub(free.gpus);
        Some(format!(
            "{used} of {} in use{type_suffix}{}",
            total.gpus,
            shared_mark(host.shares_machine)
        ))
    })
}

/// Renders a machine's total CPU, memory and disk use.
pub fn render_load(load: &LoadSummary) -> [Markup; 3] {
    let bytes = |used, total| Some(format!("{} of {}", Mib(used), Mib(total)));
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

fn remove_button(request: &PageRequest, name: &str, peer: &str, consequence: &str) -> Markup {
    let confirmation = format!("Remove {name}? {consequence}");
    let targets = [("peer", peer)];
    button(
        request,
        "Remove …",
        &FormAction { kind: "member-remove", targets: &targets, confirmation: Some(&confirmation) },
    )
}

/// Renders the join tokens.
fn render_tokens(request: &PageRequest) -> Markup {
    let mut tokens = request.console.api.engine.read(tokens_of);
    tokens.retain(|token| token.state == TokenState::Valid);

    html! {
        h2 { "Join tokens" }
        @if !tokens.is_empty() {
            table {
                thead {
                    tr {
                        th { "Token" }
                        th { "Role" }
                        th.number { "Uses left" }
                        th { "Valid until" }
                        th { "Note" }
                        (unseen_heading("Actions"))
                    }
                }
                tbody { @for token in &tokens { tr {
                    th scope="row" { (token.id) }
                    td { (token.admits()) }
                    td.number { (token.uses_left_text()) }
                    td {
                        @if token.remote.is_some() { "until its remote is removed" }
                        @else { (optional_timestamp(Timestamp::parse(token.expires.as_str()))) }
                    }
                    td { (token.note) }
                    td {
                        (button(request, "Revoke", &FormAction {
                            kind: "token-revoke",
                            targets: &[("token", token.id.as_str())],
                            confirmation: None
                        }))
                    }
                } } }
            }
        }
        (form(
            request,
            &FormAction { kind: "token-make", targets: &[], confirmation: None },
            &html! {
                label {
                    "Role of the new machine "
                    select name="role" { option { "worker" } option { "coordinator" } }
                }
                label {
                    "Number of uses "
                    input type="number" name="uses" min="1" max="10000" value="1";
                }
                label {
                    "Valid for (hours) "
                    input type="number" name="hours" min="1" max="8784" value="1";
                }
                button { "Create" }
            }
        ))
    }
}

/// Renders the cluster version, which rises once all coordinators support the next one.
fn render_version(request: &PageRequest, version: &UpgradeStatus) -> Markup {
    let awaited: Vec<&str> =
        version.waits_for.iter().map(BlockingCoordinator::name_or_peer).collect();
    html! {
        h2 { "Upgrading" }
        p {
            "Cluster version " (version.current.cluster) "."
            @if let Some(next) = version.next { " The next version is " (next) "." }
            @if !awaited.is_empty() { " The upgrade is waiting for " (awaited.join(", ")) "." }
            @if version.current.held_since.is_some() {
                " The version is held, so you can still switch back to an older build."
            }
        }
        @if version.current.held_since.is_none() {
            p.note {
                "The version rises once all coordinators run a newer build, and older builds \
                 cannot run after that. Hold the version before an upgrade if you want to be able \
                 to switch back."
            }
            (button(request, "Hold", &FormAction {
                kind: "upgrade-hold",
                targets: &[],
                confirmation: None
            }))
        } @else {
            (button(request, "Release …", &FormAction {
                kind: "upgrade-release",
                targets: &[],
                confirmation: Some(
                    "Allow the cluster version to be raised? After that, you cannot switch back \
                     to an older build."
                )
            }))
        }
    }
}

//! Pool pages: current and target sizes, and the errors that keep a pool from its target.

use super::PageRequest;
use super::format::{self, counted, state};
use super::layout::{FormAction, HtmlPage, button, form, unseen_heading};
use super::page_url::link;
use lote_api::inspect_pool_and_node::{NodeSummary, PoolDetails};
use lote_api::wording;
use lote_coordinator::api::batch::operations::Operation;
use lote_coordinator::api::native::inspect::pool_details;
use lote_core::scheduling::explain_no_capacity;
use lote_types::model::NodeState;
use lote_types::model::pool::WHOLE_MACHINE;
use maud::{Markup, html};
use serde_json::Value;

pub fn page(request: &PageRequest) -> HtmlPage {
    let html = request.console.api.engine.read(|cluster| {
        let pools: Vec<_> = cluster.pools(request.visitor.caller.account, None).collect();

        html! {
            div.head {
                h1 { "Pools" }
                @if request.visitor.may_act {
                    div.deeds { a.button.main href=(link(&["new", "pool"])) { "New pool" } }
                }
            }
            @if pools.is_empty() {
                p { "None. " code { "lote pool create mine --nodes 4 --slots 4" } " creates one." }
            } @else {
                table {
                    thead {
                        tr {
                            th { "Pool" }
                            th { "State" }
                            th.number { "Nodes" }
                            th.number { "Target" }
                            th.number { "Busy" }
                            th.number { "Slots per node" }
                            th { "Size" }
                            (unseen_heading("Problems"))
                        }
                    }
                    tbody {
                        @for pool in pools {
                            @let counts = cluster.node_counts(pool.key);
                            @let count_in_state =
                                |state| counts.count(true, state) + counts.count(false, state);
                            tr {
                                th scope="row" {
                                    a href=(link(&["pools", pool.id.as_str()])) { (pool.id) }
                                }
                                td { (pool.allocation.as_str()) }
                                td.number { (counts.total(true) + counts.total(false)) }
                                td.number {
                                    (pool.spec.target_dedicated + pool.spec.target_low_priority)
                                }
                                td.number { (count_in_state(NodeState::Running)) }
                                td.number {
                                    @if pool.spec.follows_machines { "by cores" }
                                    @else { (pool.spec.task_slots_per_node) }
                                }
                                td { (wording::size(&pool.spec.vm_size)) }
                                td {
                                    @for error in pool.resize_errors.iter().take(1) {
                                        span.failed { (error.message) }
                                    }
                                    @if let Some(reason) = explain_no_capacity(cluster, pool) {
                                        p.note { (format::sentence(&reason)) }
                                    }
                                    @if cluster.nodes_failed(pool.key) > 0 {
                                        " "
                                        (state("failed", &format!(
                                            "{} failed",
                                            counted(cluster.nodes_failed(pool.key) as u64, "node")
                                        )))
                                    }
                                }
                            }
                        }
                    }
                }
            }
        }
    });
    HtmlPage::new("Pools", vec![("pools", html)])
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub async fn detail_page(request: &PageRequest, id: &str) -> Option<HtmlPage> {
    let (_, details) =
        pool_details(&request.console.api.engine, &request.visitor.caller, id).await?;
    let pool = request.perform(Operation::PoolGet, &[id], &Value::Null).await.ok()?;
    let nodes = &details.nodes;
    let failed: Vec<&str> = nodes
        .iter()
        .filter(|node| node.state == NodeState::StartTaskFailed)
        .map(|node| node.node.as_str())
        .collect();

    let head = html! {
        div.head {
            h1 { (id) }
            p.note {
                (details.allocation.as_str())
                " · " (nodes.len()) " of " (counted(details.target.into(), "node"))
                @if pool["vmSize"] != WHOLE_MACHINE {
                    " · " (counted(pool["taskSlotsPerNode"].as_u64().unwrap_or(1), "slot")) " each"
                }
                " · " (wording::size(text(&pool["vmSize"])))
            }
            div.deeds {
                (button(request, "Delete …", &FormAction {
                    kind: "pool-delete",
                    targets: &[("pool", id)],
                    confirmation: Some("Delete the pool, and release its machines?")
                }))
            }
        }
        (render_packages(&pool))
        @for error in &details.resize_errors { p.warning { (error) } }
        @if details.lacks_image {
            @if let Some(reason) = &details.no_room { p.warning { (reason) } }
        }
        @if let Some(first) = failed.first() {
            p.warning {
                "The start task failed on " (counted(failed.len() as u64, "node")) ". "
                a href=(link(&["nodes", id, first])) { "See the log of the first node" }
                "; fix the pool's start task, then reboot the nodes. "
                (button(request, "Reboot them", &FormAction {
                    kind: "pool-reboot-failed",
                    targets: &[("pool", id)],
                    confirmation: None
                }))
            }
        }
    };

    Some(HtmlPage::new(
        id,
        vec![
            ("head", head),
            ("size", render_size(request, id, &details, &pool)),
            ("nodes", render_nodes(id, nodes, pool["vmSize"] == WHOLE_MACHINE)),
        ],
    ))
}

fn render_packages(pool: &Value) -> Markup {
    let references = pool["applicationPackageReferences"].as_array();
    html! {
        @if let Some(references) = references.filter(|references| !references.is_empty()) {
            p.long-words {
                "Applications: "
                @for (index, reference) in references.iter().enumerate() {
                    @let id = text(&reference["applicationId"]);
                    @if index > 0 { ", " }
                    a href=(link(&["applications", id])) { (id) }
                    " (" (reference["version"].as_str().unwrap_or("default version")) ")"
                }
            }
        }
    }
}

fn render_size(request: &PageRequest, id: &str, details: &PoolDetails, pool: &Value) -> Markup {
    let targets = [("pool", id)];
    let formula = text(&pool["autoScaleFormula"]);
    let is_machine_pool = pool["vmSize"] == WHOLE_MACHINE;
    let run = details.scaled_by_formula.clone().unwrap_or_default();

    html! {
        h2 { "Size" }
        @if is_machine_pool {
            p {
                "This pool has a node on each machine. "
                code { "lote host drain MACHINE" }
                " takes a machine out of service."
            }
        } @else if formula.is_empty() {
            (form(
                request,
                &FormAction { kind: "pool-resize", targets: &targets, confirmation: None },
                &html! {
                    label {
                        "Nodes "
                        input type="number" name="dedicated" min="0" max="10000"
                            value=(pool["targetDedicatedNodes"]);
                    }
                    label {
                        "Low priority "
                        input type="number" name="low" min="0" max="10000"
                            value=(pool["targetLowPriorityNodes"]);
                    }
                    button { "Resize" }
                }
            ))
        } @else {
            pre { (formula) }
            @if let Some(results) = &run.results { p.note { "Latest result: " (results) } }
            @if let Some(error) = &run.error { p.warning { (error) } }
            (button(request, "Stop scaling", &FormAction {
                kind: "pool-fixed",
                targets: &targets,
                confirmation: None
            }))
        }
        @if request.visitor.may_act {
            details {
                summary { "Start task" }
                (form(
                    request,
                    &FormAction { kind: "pool-start", targets: &targets, confirmation: None },
                    &html! {
                        label {
                            "Command that prepares each node"
                            textarea name="command" rows="2" {
                                (text(&pool["startTask"]["commandLine"]))
                            }
                        }
                        button { "Set" }
                    }
                ))
            }
        }
        @if request.visitor.may_act && !is_machine_pool {
            details {
                summary { "Scale by a formula" }
                (form(
                    request,
                    &FormAction { kind: "pool-formula", targets: &targets, confirmation: None },
                    &html! {
                        label { "Formula" textarea name="formula" rows="4" { (formula) } }
                        button { "Set" }
                    }
                ))
            }
        }
    }
}

fn render_nodes(pool: &str, nodes: &[NodeSummary], is_machine_pool: bool) -> Markup {
    let has_systems = nodes.iter().any(|node| node.system.is_some());

    html! {
        h2 { "Nodes" }
        @if nodes.len() > 100 {
            p.note {
                "Only the first 100 nodes are shown; "
                a href=(format!("{}?pool={}", link(&["nodes"]), super::page_url::encode(pool))) {
                    "show all"
                }
            }
        }
        table {
            thead {
                tr {
                    th { "Node" }
                    th { "State" }
                    th { "Machine" }
                    @if has_systems { th { "System" } }
                    th.number { "Slots used" }
                    th.number { "Slots" }
                }
            }
            tbody {
                @for node in nodes.iter().take(100) {
                    tr {
                        th scope="row" {
                            a href=(link(&["nodes", pool, node.node.as_str()])) {
                                (wording::node(&node.node))
                            }
                        }
                        td {
                            (format::node_state(node.state.known().unwrap_or(NodeState::Unknown)))
                        }
                        td { (node.host.as_deref().unwrap_or_default()) }
                        @if has_systems { td { (wording::system(node.system.as_ref())) } }
                        td.number { (node.running_slots) }
                        td.number { @if is_machine_pool { "by cores" } @else { (node.slots) } }
                    }
                }
            }
        }
    }
}

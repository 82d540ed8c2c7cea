//! Pool pages: current and target sizes, and the errors that keep a pool from its target.

use super::PageRequest;
use super::address::link;
use super::layout::{FormAction, Page, button, form};
use super::words::{self, counted, state};
use lote_api::nodes::{NodeSummary, PoolDetails};
use lote_api::wording;
use lote_coordinator::api::batch::operations::Operation;
use lote_coordinator::api::native::inspect::whole_pool;
use lote_types::model::NodeState;
use lote_types::model::pool::WHOLE_MACHINE;
use maud::{Markup, html};
use serde_json::Value;

pub fn page(ask: &PageRequest) -> Page {
    let html = ask.console.api.engine.read(|cluster| {
        let pools: Vec<_> = cluster.pools(ask.visitor.caller.account, None).collect();

        html! {
            div.head {
                h1 { "Pools" }
                @if ask.visitor.may_act { div.deeds { a.button.main href=(link(&["new", "pool"])) { "New pool" } } }
            }
            @if pools.is_empty() { p { "None. " code { "lote pool create mine --nodes 4 --slots 4" } " makes one." } }
            @else {
                table {
                    thead { tr { th { "Pool" } th { "State" } th.number { "Nodes" } th.number { "Target" } th.number { "Busy" } th.number { "Slots each" } th { "Size" } th {} } }
                    tbody {
                        @for pool in pools {
                            @let counts = cluster.node_counts(pool.key);
                            @let of = |state| counts.of(true, state) + counts.of(false, state);
                            tr {
                                th scope="row" { a href=(link(&["pools", pool.id.as_str()])) { (pool.id) } }
                                td { (pool.allocation.as_str()) }
                                td.number { (counts.total(true) + counts.total(false)) }
                                td.number { (pool.spec.target_dedicated + pool.spec.target_low_priority) }
                                td.number { (of(NodeState::Running)) }
                                td.number { (pool.spec.task_slots_per_node) }
                                td { (wording::size(&pool.spec.vm_size)) }
                                td {
                                    @for error in pool.resize_errors.iter().take(1) { span.failed { (error.message) } }
                                    @if cluster.nodes_failed(pool.key) > 0 { " " (state("failed", &format!("{} failed", counted(cluster.nodes_failed(pool.key) as u64, "node")))) }
                                }
                            }
                        }
                    }
                }
            }
        }
    });
    Page::new("Pools", vec![("pools", html)])
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub async fn one(ask: &PageRequest, id: &str) -> Option<Page> {
    let (_, facts) = whole_pool(&ask.console.api.engine, &ask.visitor.caller, id).await?;
    let pool = ask.perform(Operation::PoolGet, &[id], &Value::Null).await.ok()?;
    let nodes = &facts.nodes;
    let failed: Vec<&str> = nodes
        .iter()
        .filter(|node| node.state == NodeState::StartTaskFailed)
        .map(|node| node.node.as_str())
        .collect();

    let head = html! {
        div.head {
            h1 { (id) }
            p.note { (facts.allocation.as_str()) " · " (nodes.len()) " of " (counted(facts.target.into(), "node")) " · " (counted(pool["taskSlotsPerNode"].as_u64().unwrap_or(1), "slot")) " each · " (wording::size(text(&pool["vmSize"]))) }
            div.deeds { (button(ask, "Delete …", &FormAction { what: "pool-delete", names: &[("pool", id)], asks: Some("Delete the pool, and give its machines back?") })) }
        }
        @for error in &facts.resize_errors { p.warning { (error) } }
        @if let Some(first) = failed.first() {
            p.warning {
                "The start task failed on " (counted(failed.len() as u64, "node")) ". " a href=(link(&["nodes", id, first])) { "Its log on the first" }
                "; once the pool's start task is mended, reboot them. "
                (button(ask, "Reboot them", &FormAction { what: "pool-reboot-failed", names: &[("pool", id)], asks: None }))
            }
        }
    };

    Some(Page::new(
        id,
        vec![("head", head), ("size", size(ask, id, &facts, &pool)), ("nodes", listed(id, nodes))],
    ))
}

fn size(ask: &PageRequest, id: &str, facts: &PoolDetails, pool: &Value) -> Markup {
    let names = [("pool", id)];
    let formula = text(&pool["autoScaleFormula"]);
    let follows_machines = pool["vmSize"] == WHOLE_MACHINE;
    let run = facts.scaled_by_formula.clone().unwrap_or_default();

    html! {
        h2 { "Size" }
        @if follows_machines {
            p { "It has a node on each machine. " code { "lote host drain MACHINE" } " takes one out of service." }
        } @else if formula.is_empty() {
            (form(ask, &FormAction { what: "pool-resize", names: &names, asks: None }, &html! {
                label { "Nodes " input type="number" name="dedicated" min="0" max="10000" value=(pool["targetDedicatedNodes"]); }
                label { "of low priority " input type="number" name="low" min="0" max="10000" value=(pool["targetLowPriorityNodes"]); }
                button { "Resize" }
            }))
        } @else {
            pre { (formula) }
            @if let Some(results) = &run.results { p.note { "Last: " (results) } }
            @if let Some(error) = &run.error { p.warning { (error) } }
            (button(ask, "Stop scaling", &FormAction { what: "pool-fixed", names: &names, asks: None }))
        }
        @if ask.visitor.may_act {
            details {
                summary { "Start task" }
                (form(ask, &FormAction { what: "pool-start", names: &names, asks: None }, &html! {
                    label { "Command that prepares each node" textarea name="command" rows="2" { (text(&pool["startTask"]["commandLine"])) } }
                    button { "Set" }
                }))
            }
        }
        @if ask.visitor.may_act && !follows_machines {
            details {
                summary { "Scale by a formula" }
                (form(ask, &FormAction { what: "pool-formula", names: &names, asks: None }, &html! {
                    label { "Formula" textarea name="formula" rows="4" { (formula) } }
                    button { "Set" }
                }))
            }
        }
    }
}

fn listed(pool: &str, nodes: &[NodeSummary]) -> Markup {
    html! {
        h2 { "Nodes" }
        @if nodes.len() > 100 { p.note { "The first 100; " a href=(format!("{}?pool={}", link(&["nodes"]), super::address::encoded(pool))) { "all" } } }
        table {
            thead { tr { th { "Node" } th { "State" } th { "Machine" } th.number { "Slots used" } th.number { "Slots" } } }
            tbody {
                @for node in nodes.iter().take(100) {
                    tr {
                        th scope="row" { a href=(link(&["nodes", pool, node.node.as_str()])) { (wording::node(&node.node)) } }
                        td { (words::node(node.state.known().unwrap_or(NodeState::Unknown))) } td { (node.host.as_deref().unwrap_or_default()) }
                        td.number { (node.running_slots) } td.number { (node.slots) }
                    }
                }
            }
        }
    }
}

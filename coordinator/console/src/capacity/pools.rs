//! Pool pages: current and target sizes, what keeps a pool from its target, its jobs, and the use
//! of its nodes.

use crate::PageRequest;
use crate::capacity::{nodes, pool_history};
use crate::cluster::cluster_page;
use crate::format::{self, counted, state};
use crate::job_status::jobs;
use crate::layout::{FormAction, HtmlPage, button, form, unseen_heading};
use crate::page_url::{encode, link};
use lote_api::capacity::inspect_pool_and_node::{PoolDetails, PoolShortfall};
use lote_api::cluster::members::LoadSummary;
use lote_api::wording;
use lote_coordinator::api::batch::operations::Operation;
use lote_coordinator::api::native::capacity::inspect_pools::pool_details;
use lote_core::scheduling::{explain_no_capacity, explain_resize_error};
use lote_core::state::{Cluster, JobRecord, NodeRecord};
use lote_types::model::pools::pool::WHOLE_MACHINE;
use lote_types::model::{NodeState, PoolKey};
use maud::{Markup, html};
use serde_json::Value;

const SHOWN_JOBS_MAX: usize = 10;
const SHOWN_NODES_MAX: usize = 100;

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
                                td { (describe_size(&pool.spec.vm_size)) }
                                td {
                                    @for error in pool.resize_errors.iter().take(1) {
                                        span.failed { (explain_resize_error(cluster, pool, error)) }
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

fn describe_size(name: &str) -> String {
    if name == WHOLE_MACHINE { "whole machines".to_owned() } else { wording::size(name) }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub async fn detail_page(request: &PageRequest, id: &str) -> Option<HtmlPage> {
    let engine = &request.console.api.engine;
    let (key, details) = pool_details(engine, &request.visitor.caller, id).await?;
    let pool = request.perform(Operation::PoolGet, &[id], &Value::Null).await.ok()?;
    let nodes = &details.nodes;
    let failed: Vec<&str> = nodes
        .iter()
        .filter(|node| node.state == NodeState::StartTaskFailed)
        .map(|node| node.node.as_str())
        .collect();
    let unprepared_node = nodes.iter().find(|node| node.takes_tasks && node.failure.is_some());

    let delete_question = "Delete the pool? Its nodes first store their logs and the files that \
                           are kept. Its jobs will wait for a new pool with the same name.";

    let head = html! {
        div.head {
            h1 { (id) }
            p.note {
                (details.allocation.as_str())
                " · " (nodes.len()) " of " (counted(details.target.into(), "node"))
                @if pool["vmSize"] != WHOLE_MACHINE {
                    " · " (counted(pool["taskSlotsPerNode"].as_u64().unwrap_or(1), "slot")) " each"
                }
                " · " (describe_size(text(&pool["vmSize"])))
            }
            div.deeds {
                (button(request, "Delete …", &FormAction {
                    kind: "pool-delete",
                    targets: &[("pool", id)],
                    confirmation: Some(delete_question)
                }))
            }
        }
        (render_packages(&pool))
        @if let Some(shortfall) = details.shortfall() { (render_shortfall(shortfall)) }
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
        @if let Some(node) = unprepared_node {
            p.warning {
                "A node runs tasks although its start task has failed. "
                a href=(link(&["nodes", id, &node.node])) { "See the start task's log" } "."
            }
        }
    };

    let now = (request.console.api.clock)();
    let history = engine.read(|cluster| cluster.pool_history_until(key, now));
    Some(HtmlPage::new(
        id,
        vec![
            ("head", head),
            ("size", render_size(request, id, &details, &pool)),
            ("jobs", render_jobs(request, key).await),
            ("history", pool_history::render(&history, now)),
            ("nodes", engine.read(|cluster| render_nodes(cluster, key, &details))),
        ],
    ))
}

fn render_shortfall(shortfall: PoolShortfall) -> Markup {
    html! {
        @match shortfall {
            PoolShortfall::NoImage(reason) => p.warning { (format::sentence(reason)) },
            PoolShortfall::ResizeFailed { errors, advice } => {
                @for error in errors { p.warning { (error) } }
                @if let Some(advice) = advice { p.note { (format::sentence(advice)) } }
            }
            PoolShortfall::Growing { missing, reason: Some(reason) } => p.warning {
                "The pool is waiting for " (counted(missing, "more node")) ": "
                (format::sentence(reason)) "."
            },
            PoolShortfall::Growing { reason: None, .. } => {}
        }
    }
}

async fn render_jobs(request: &PageRequest, pool: PoolKey) -> Markup {
    let is_in_pool = |cluster: &Cluster, job: &JobRecord| {
        cluster.pool(pool).is_some_and(|pool| cluster.current_run(job).spec.pool == pool.id)
    };
    let (rows, next) = jobs::find_rows(request, None, is_in_pool, SHOWN_JOBS_MAX).await;

    html! {
        h2 { "Jobs" }
        @if rows.is_empty() { p { "None." } } @else { (jobs::render_table(&rows)) }
        @if next.is_some() {
            p.note { "The pool may have more jobs; " a href=(link(&[])) { "show all jobs" } }
        }
    }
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
        } @else if formula.is_empty() && !request.visitor.may_act {
            p { "This pool has a fixed size of " (counted(details.target.into(), "node")) "." }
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
                    label {
                        "If the pool shrinks "
                        select name="tasks" {
                            option value="requeue" { "stop and requeue tasks" }
                            option value="taskcompletion" { "let tasks finish" }
                        }
                    }
                    button { "Resize" }
                }
            ))
        } @else {
            pre { (formula) }
            @if let Some(results) = &run.results {
                p.note.long-words { "Latest result: " (results) }
            }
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

fn render_nodes(cluster: &Cluster, pool: PoolKey, details: &PoolDetails) -> Markup {
    let has_systems = details.nodes.iter().any(|node| node.system.is_some());
    let slots_heading =
        if cluster.is_per_machine_pool(pool) { "Machine's cores in use" } else { "Slots in use" };

    html! {
        h2 { "Nodes" }
        @if details.nodes.len() > SHOWN_NODES_MAX {
            p.note {
                "Only the first " (SHOWN_NODES_MAX) " nodes are shown; "
                a href=(format!("{}?pool={}", link(&["nodes"]), encode(&details.pool))) {
                    "show all"
                }
            }
        }
        @if details.nodes.is_empty() { p { "None." } }
        @else {
            table {
                thead {
                    tr {
                        th { "Node" }
                        th { "State" }
                        th { (slots_heading) }
                        @if has_systems { th { "System" } }
                        th { "Machine" }
                        th { "Machine's processor" }
                        th { "Machine's memory" }
                    }
                }
                tbody {
                    @for node in cluster.nodes_of(pool, None).take(SHOWN_NODES_MAX) {
                        (node_row(cluster, &details.pool, node, has_systems))
                    }
                }
            }
        }
    }
}

fn node_row(cluster: &Cluster, pool: &str, node: &NodeRecord, has_systems: bool) -> Markup {
    let busy = nodes::busy_slots(cluster, node);
    let load = cluster.machine_load(node.host).map(LoadSummary::from);
    let [processor, memory, _] = load.as_ref().map(cluster_page::render_load).unwrap_or_default();

    html! {
        tr {
            th scope="row" {
                a href=(link(&["nodes", pool, &node.id])) { (wording::node(&node.id)) }
            }
            td { (format::node_state(node.state)) }
            td {
                span.in-use {
                    progress max=(node.slots) value=(busy) aria-hidden="true" {}
                    (busy) " of " (node.slots)
                }
            }
            @if has_systems { td { (wording::system(cluster.node_system(node.key))) } }
            td { @if let Some(host) = cluster.host(node.host) { (host.name) } }
            td { (processor) }
            td { (memory) }
        }
    }
}

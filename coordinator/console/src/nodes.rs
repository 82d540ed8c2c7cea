//! The node pages: a map of all nodes, a table of the nodes that need attention, and the page of
//! one node.

use super::address::{Address, encoded, link};
use super::layout::{FormAction, Page, button};
use super::words::{self, count, counted, maybe_moment, moment, node_class};
use super::{PageRequest, ROOT, inputs};
use lote_api::wording;
use lote_coordinator::api::batch::operations::Operation;
use lote_coordinator::api::native::inspect::of_node;
use lote_core::state::{Cluster, NodeRecord};
use lote_types::model::{NodeKey, NodeState, PoolKey, SchedulingState, Timestamp};
use maud::{Markup, html};
use serde_json::Value;
use std::ops::ControlFlow;

const ROWS: usize = 100;

/// The property by which the map colours its squares.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shade {
    State,
    /// The share of the node's slots in use.
    Slots,
    /// The share of the machine's memory that tasks have requested.
    Memory,
}

impl Shade {
    const ALL: [(Shade, &str, &str); 3] = [
        (Shade::State, "", "state"),
        (Shade::Slots, "slots", "slots in use"),
        (Shade::Memory, "memory", "reserved memory"),
    ];

    /// Encodes a node as one character: a letter for its state, or a digit for its load.
    fn letter(self, cluster: &Cluster, node: &NodeRecord) -> char {
        let digit = |part: u64, whole: u64| {
            char::from(b'0' + (part * 9).div_ceil(whole.max(1)).min(9) as u8)
        };
        match self {
            // Each CSS class has a unique first letter.
            Shade::State => node_class(node.state).chars().next().unwrap_or('u'),
            Shade::Slots => digit(cluster.node_load(node.key).slots().into(), node.slots.into()),
            Shade::Memory => cluster.machine_of(node.host).map_or('0', |(has, free)| {
                digit(has.memory_mib.saturating_sub(free.memory_mib), has.memory_mib)
            }),
        }
    }
}

/// Ranks a class of nodes by how urgently it needs an operator.
fn rank(class: &str) -> Option<usize> {
    ["failed", "unknown", "waiting", "running", "idle"].iter().position(|one| *one == class)
}

/// Calls `look` for each node, pool by pool.
pub async fn each(
    ask: &PageRequest,
    pools: Vec<PoolKey>,
    mut look: impl FnMut(&Cluster, &NodeRecord),
) {
    let mut pools = pools.into_iter().peekable();
    let mut seen = None;
    let looking = ask.console.api.engine.by_turns(|cluster, turn| {
        while let Some(pool) = pools.peek() {
            for node in cluster.nodes_of(*pool, seen.take()) {
                look(cluster, node);
                if turn.is_over() {
                    seen = Some((node.allocated, node.id.clone()));
                    return ControlFlow::Continue(());
                }
            }
            pools.next();
        }
        ControlFlow::Break(())
    });
    looking.await;
}

/// Returns the map's data (a letter per node, with separators between pools) and all nodes, the
/// most urgent first.
async fn all(
    ask: &PageRequest,
    pools: Vec<PoolKey>,
    shade: Shade,
) -> (String, Vec<(Option<usize>, NodeKey)>) {
    let mut cells = String::new();
    let mut nodes = Vec::new();
    let mut last = None;

    let looking = each(ask, pools, |cluster, node| {
        if last.replace(node.pool).is_some_and(|last| last != node.pool) {
            cells.push('|');
        }
        cells.push(shade.letter(cluster, node));
        nodes.push((rank(node_class(node.state)), node.key));
    });
    looking.await;

    nodes.sort_unstable();
    (cells, nodes)
}

pub async fn page(ask: &PageRequest, address: &Address) -> Page {
    let by = address.get("by");
    let shade = Shade::ALL
        .iter()
        .find(|(_, name, _)| *name == by)
        .map_or(Shade::State, |(shade, ..)| *shade);
    let wanted = address.get("pool");
    let from = address.get("from").parse::<usize>().unwrap_or(0);

    let engine = &ask.console.api.engine;
    let pools: Vec<(PoolKey, String)> = engine.read(|cluster| {
        let pools = cluster.pools(ask.visitor.caller.account, None);
        pools.map(|pool| (pool.key, pool.id.to_string())).collect()
    });
    let chosen =
        pools.iter().filter(|(_, id)| wanted.is_empty() || wanted == id).map(|(pool, _)| *pool);
    let (cells, nodes) = all(ask, chosen.collect(), shade).await;
    let of = |wanted: &str| nodes.iter().filter(|(found, _)| *found == rank(wanted)).count() as u64;
    let total = nodes.len();

    let head = html! {
        div.head {
            h1 { "Nodes" }
            p.note {
                (counted(total as u64, "node")) " in " (counted(pools.len() as u64, "pool")) " · " (count(of("running"))) " busy · " (count(of("failed"))) " failed · "
                (count(of("unknown"))) " unknown"
            }
        }
        nav.chips aria-label="Which pool" {
            a href=(address.with(&[("pool", ""), ("from", "")])) aria-current=[wanted.is_empty().then_some("true")] { "all" }
            @for (_, id) in pools.iter().take(ROWS) {
                a href=(address.with(&[("pool", id), ("from", "")])) aria-current=[(wanted == id).then_some("true")] { (id) }
            }
        }
        @if total == 0 { p { "No nodes. " code { "lote pool create mine --nodes 4" } " creates a pool." } }
    };

    let map = html! {
        @if total > 0 {
            nav.chips aria-label="What the map shows" {
                "Map of "
                @for (one, name, text) in Shade::ALL {
                    a href=(address.with(&[("by", name)])) aria-current=[(one == shade).then_some("true")] { (text) }
                }
            }
            canvas.map data-cells=(cells) height="60" role="img" aria-label="A square for each node, in the colour of its state; the table below has the same" {}
        }
    };

    let shown = nodes.iter().skip(from).take(ROWS);
    let rows = engine.read(|cluster| {
        let row = |node: &NodeRecord| row(cluster, node);
        shown.filter_map(|(_, key)| cluster.node(*key).map(row)).collect::<Vec<_>>()
    });
    let table = html! {
        @if total > 0 {
            table {
                thead { tr { th { "Node" } th { "State" } th { "Pool" } th { "Machine" } th.number { "Running" } th.number { "Tasks run" } th.number { "Failed" } th { "Since" } } }
                tbody { @for row in &rows { (row) } }
            }
            (pages(address, from, total))
        }
    };

    Page::new("Nodes", vec![("nodes", head), ("map", map), ("table", table)])
}

fn row(cluster: &Cluster, node: &NodeRecord) -> Markup {
    let pool = cluster.pool(node.pool).map(|pool| pool.id.as_str()).unwrap_or_default();
    let running = cluster.node_load(node.key).running;
    html! {
        tr {
            th scope="row" { a href=(link(&["nodes", pool, &node.id])) { (wording::node(&node.id)) } }
            td { (words::node(node.state)) }
            td { (pool) }
            td { @if let Some(host) = cluster.host(node.host) { (host.name) } }
            td.number { (running) }
            td.number { (node.tasks_run) }
            td.number { (node.tasks_run.saturating_sub(node.tasks_succeeded + running)) }
            td { (moment(node.state_changed)) }
        }
    }
}

/// Renders the links to the previous and the next page.
fn pages(address: &Address, from: usize, found: usize) -> Markup {
    let back = from.saturating_sub(ROWS);
    html! {
        @if from > 0 || found > from + ROWS {
            nav.pages aria-label="More" {
                @if from > 0 {
                    a rel="prev" href=(address.with(&[("from", &if back == 0 { String::new() } else { back.to_string() })])) { "Previous page" }
                }
                span { (from + 1) "–" (found.min(from + ROWS)) " of " (count(found as u64)) }
                @if found > from + ROWS { a rel="next" href=(address.with(&[("from", &(from + ROWS).to_string())])) { "Next page" } }
            }
        }
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub async fn one(ask: &PageRequest, pool: &str, name: &str) -> Option<Page> {
    let facts =
        ask.console.api.engine.read(|cluster| of_node(cluster, &ask.visitor.caller, pool, name))?;
    let names = [("pool", pool), ("node", name)];
    let deed = |what, asks| FormAction { what, names: &names, asks };

    let known = facts.state.known().unwrap_or(NodeState::Unknown);
    // While a node waits for its tasks, a stronger request can replace the first.
    let is_in_transition =
        matches!(known, NodeState::Rebooting | NodeState::Reimaging | NodeState::Deallocating)
            && facts.holds.is_empty();
    let can_restart = !facts.leaving
        && !is_in_transition
        && !matches!(known, NodeState::Deallocated | NodeState::Preempted);
    let is_enabled = facts.scheduling == SchedulingState::Enabled;
    let file = |name: &str| {
        format!("{ROOT}/node-file/{}/{}/{name}", encoded(pool), encoded(facts.node.as_str()))
    };

    let head = html! {
        div.head {
            h1 title=(facts.node) { (wording::node(&facts.node)) }
            p.note {
                (words::node(known)) " · pool " a href=(link(&["pools", pool])) { (pool) }
                " · on " (facts.host.as_deref().unwrap_or_default()) " · " (counted(facts.tasks_run.into(), "task")) " run, " (facts.tasks_succeeded) " succeeded"
            }
            div.deeds {
                @if known == NodeState::Deallocated { (button(ask, "Start", &deed("node-start", None))) }
                @else if !facts.leaving {
                    @if is_enabled { (button(ask, "Disable", &deed("node-disable", None))) }
                    @else { (button(ask, "Enable", &deed("node-enable", None))) }
                }
                @if can_restart {
                    (button(ask, "Reboot when idle", &deed("node-reboot-idle", None)))
                    (button(ask, "Reboot now …", &deed("node-reboot", Some("End its tasks, and restart the node?"))))
                    (button(ask, "Reimage …", &deed("node-reimage", Some("End its tasks, and delete all files of the node?"))))
                }
            }
        }
        @for error in &facts.errors { p.warning { (error) } }
    };

    let holds = &facts.holds;
    let tasks = html! {
        h2 { "Running tasks" }
        @if holds.is_empty() { p { "None." } }
        @else {
            table {
                thead { tr { th { "Task" } th.number { "Attempt" } th.number { "Slots" } th { "State" } } }
                tbody {
                    @for held in holds {
                        @let (job, task) = (held.job.as_deref().unwrap_or_default(), held.task.as_str());
                        tr {
                            th scope="row" { a href=(link(&["jobs", job, task])) { (job) " › " (inputs::name_by_id(ask, job, task)) } }
                            td.number { (held.attempt) } td.number { (held.slots) }
                            td { @if held.started { "runs" } @else { "will start" } @if let Some(ending) = &held.ending { ", " (ending) } }
                        }
                    }
                }
            }
        }
    };

    let node =
        ask.perform(Operation::NodeGet, &[pool, name], &Value::Null).await.unwrap_or_default();
    let recent = node["recentTasks"].as_array().cloned().unwrap_or_default();
    let lately = html! {
        @if !recent.is_empty() {
            h2 { "Recent tasks" }
            table {
                thead { tr { th { "Task" } th { "State" } th { "Began" } th.number { "Exit code" } } }
                tbody {
                    @for recent in &recent {
                        @let (job, task, info) = (text(&recent["jobId"]), text(&recent["taskId"]), &recent["executionInfo"]);
                        tr {
                            th scope="row" { a href=(link(&["jobs", job, task])) { (job) " › " (inputs::name_by_id(ask, job, task)) } }
                            td { (text(&recent["taskState"])) }
                            td { (maybe_moment(info["startTime"].as_str().and_then(Timestamp::parse))) }
                            td.number { @if let Some(code) = info["exitCode"].as_i64() { (code) } }
                        }
                    }
                }
            }
        }
    };

    let log = html! {
        div.log {
            div.head {
                h2 { "Start task" }
                button type="button" data-log=(file("startup/stderr.txt")) aria-pressed="true" { "stderr" }
                button type="button" data-log=(file("startup/stdout.txt")) aria-pressed="false" { "stdout" }
                label { "Find " input type="search" data-find; }
                a data-whole href=(format!("{}?whole=yes", file("startup/stderr.txt"))) { "whole file" }
            }
            p.note data-obstacle role="status" {}
            pre tabindex="0" aria-label="What the start task wrote" { "…" }
        }
    };

    Some(Page::new(
        wording::node(name),
        vec![("head", head), ("tasks", tasks), ("lately", lately), ("log", log)],
    ))
}

//! The node pages: a map of all nodes, a table of the nodes that need attention, and the page of
//! one node.

use crate::format::{self, count, counted, node_class, optional_timestamp, timestamp};
use crate::job_status::job_labels;
use crate::layout::{FormAction, HtmlPage, button};
use crate::page_url::{PageUrl, encode, link};
use crate::task_details::task_inputs;
use crate::{PageRequest, ROOT};
use lote_api::capacity::inspect_pool_and_node::NodeDetails;
use lote_api::wording;
use lote_coordinator::api::batch::operations::Operation;
use lote_coordinator::api::native::capacity::inspect_pools::node_details;
use lote_core::state::{Cluster, NodeRecord};
use lote_types::model::{NodeKey, NodeState, PoolId, PoolKey, SchedulingState, Timestamp};
use maud::{Markup, html};
use serde_json::Value;
use std::ops::ControlFlow;

const PAGE_SIZE: usize = 100;

/// The property by which the map colours its squares.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MapColouring {
    State,
    /// The share of the node's slots in use.
    Slots,
    /// The share of the machine's memory that tasks have requested.
    Memory,
}

impl MapColouring {
    const ALL: [(MapColouring, &str, &str); 3] = [
        (MapColouring::State, "", "state"),
        (MapColouring::Slots, "slots", "slots in use"),
        (MapColouring::Memory, "memory", "reserved memory"),
    ];

    /// Encodes a node as one character: a letter for its state, or a digit for its load.
    fn letter(self, cluster: &Cluster, node: &NodeRecord) -> char {
        let digit = |part: u64, whole: u64| {
            char::from(b'0' + (part * 9).div_ceil(whole.max(1)).min(9) as u8)
        };
        match self {
            // Each CSS class has a unique first letter.
            MapColouring::State => node_class(node.state).chars().next().unwrap_or('u'),
            MapColouring::Slots => {
                digit(cluster.node_load(node.key).slots().into(), node.slots.into())
            }
            MapColouring::Memory => cluster.machine_of(node.host).map_or('0', |(total, free)| {
                digit(total.memory_mib.saturating_sub(free.memory_mib), total.memory_mib)
            }),
        }
    }
}

/// How many of a node's slots are in use. In a pool of machines, a slot is a core, so the cores
/// that tasks have claimed count.
pub fn busy_slots(cluster: &Cluster, node: &NodeRecord) -> u32 {
    let machine = cluster.machine_of(node.host).filter(|_| cluster.is_per_machine_pool(node.pool));
    let claimed = machine.map_or(0, |(capacity, free)| capacity.minus(&free).cores);
    cluster.node_load(node.key).slots().max(claimed.min(node.slots.into()))
}

/// Ranks a class of nodes by how urgently it needs an operator.
fn urgency_rank(class: &str) -> Option<usize> {
    ["failed", "unknown", "waiting", "running", "idle"]
        .iter()
        .position(|candidate| *candidate == class)
}

/// Calls `visit` for each node, pool by pool.
pub async fn for_each_node(
    request: &PageRequest,
    pools: Vec<PoolKey>,
    mut visit: impl FnMut(&Cluster, &NodeRecord),
) {
    let mut pools = pools.into_iter().peekable();
    let mut cursor = None;
    let scan = request.console.api.engine.read_in_batches(|cluster, budget| {
        while let Some(pool) = pools.peek() {
            for node in cluster.nodes_of(*pool, cursor.take()) {
                visit(cluster, node);
                if budget.is_over() {
                    cursor = Some((node.allocated, node.id.clone()));
                    return ControlFlow::Continue(());
                }
            }
            pools.next();
        }
        ControlFlow::Break(())
    });
    scan.await;
}

/// Returns the map's data (a letter per node, with separators between pools) and all nodes, the
/// most urgent first.
async fn scan_nodes(
    request: &PageRequest,
    pools: Vec<PoolKey>,
    colouring: MapColouring,
) -> (String, Vec<(Option<usize>, NodeKey)>) {
    let mut cells = String::new();
    let mut nodes = Vec::new();
    let mut last = None;

    let scan = for_each_node(request, pools, |cluster, node| {
        if last.replace(node.pool).is_some_and(|last| last != node.pool) {
            cells.push('|');
        }
        cells.push(colouring.letter(cluster, node));
        nodes.push((urgency_rank(node_class(node.state)), node.key));
    });
    scan.await;

    nodes.sort_unstable();
    (cells, nodes)
}

pub async fn page(request: &PageRequest, address: &PageUrl) -> HtmlPage {
    let colouring_name = address.get("by");
    let colouring = MapColouring::ALL
        .iter()
        .find(|(_, name, _)| *name == colouring_name)
        .map_or(MapColouring::State, |(colouring, ..)| *colouring);
    let pool_filter = address.get("pool");
    let offset = address.get("from").parse::<usize>().unwrap_or(0);

    let engine = &request.console.api.engine;
    let pools: Vec<(PoolKey, String)> = engine.read(|cluster| {
        let pools = cluster.pools(request.visitor.caller.account, None);
        pools.map(|pool| (pool.key, pool.id.to_string())).collect()
    });
    let selected_pools = pools
        .iter()
        .filter(|(_, id)| pool_filter.is_empty() || pool_filter == id)
        .map(|(pool, _)| *pool);
    let (cells, nodes) = scan_nodes(request, selected_pools.collect(), colouring).await;
    let count_in_class = |pool_filter: &str| {
        nodes.iter().filter(|(found, _)| *found == urgency_rank(pool_filter)).count() as u64
    };
    let total = nodes.len();
    let offset = offset.min(total.saturating_sub(1) / PAGE_SIZE * PAGE_SIZE);

    let head = html! {
        div.head {
            h1 { "Nodes" }
            p.note {
                (counted(total as u64, "node"))
                @if pool_filter.is_empty() { " in " (counted(pools.len() as u64, "pool")) }
                " · " (count(count_in_class("running"))) " busy · "
                (count(count_in_class("failed"))) " failed · "
                (count(count_in_class("unknown"))) " unknown"
            }
        }
        nav.chips aria-label="Which pool" {
            a href=(address.with(&[("pool", ""), ("from", "")]))
                aria-current=[pool_filter.is_empty().then_some("true")]
            {
                "all"
            }
            @for (_, id) in pools.iter().take(PAGE_SIZE) {
                a href=(address.with(&[("pool", id), ("from", "")]))
                    aria-current=[(pool_filter == id).then_some("true")]
                {
                    (id)
                }
            }
        }
        @if total == 0 {
            p { "No nodes. " code { "lote pool create mine --nodes 4" } " creates a pool." }
        }
    };

    let map = html! {
        @if total > 0 {
            nav.chips aria-label="What the map shows" {
                "Colour by "
                @for (option, name, text) in MapColouring::ALL {
                    a href=(address.with(&[("by", name)]))
                        aria-current=[(option == colouring).then_some("true")]
                    {
                        (text)
                    }
                }
            }
            canvas.map data-cells=(cells) height="60" role="img"
                aria-label="A square for each node, in the colour of its state; the table below \
                            has the same data" {}
        }
    };

    let visible = nodes.iter().skip(offset).take(PAGE_SIZE);
    let rows = engine.read(|cluster| {
        let row = |node: &NodeRecord| row(cluster, node);
        visible.filter_map(|(_, key)| cluster.node(*key).map(row)).collect::<Vec<_>>()
    });
    let table = html! {
        @if total > 0 {
            table {
                thead {
                    tr {
                        th { "Node" }
                        th { "State" }
                        th { "Pool" }
                        th { "Machine" }
                        th.number { "Running" }
                        th.number { "Tasks run" }
                        th.number { "Succeeded" }
                        th { "Since" }
                    }
                }
                tbody { @for row in &rows { (row) } }
            }
            (pagination_links(address, offset, total))
        }
    };

    HtmlPage::new("Nodes", vec![("nodes", head), ("map", map), ("table", table)])
}

fn row(cluster: &Cluster, node: &NodeRecord) -> Markup {
    let pool = cluster.pool(node.pool).map(|pool| pool.id.as_str()).unwrap_or_default();
    let running = cluster.node_load(node.key).running;
    html! {
        tr {
            th scope="row" {
                a href=(link(&["nodes", pool, &node.id])) { (wording::node(&node.id)) }
            }
            td { (format::node_state(node.state)) }
            td { (pool) }
            td { @if let Some(host) = cluster.host(node.host) { (host.name) } }
            td.number { (running) }
            td.number { (node.tasks_run) }
            td.number { (node.tasks_succeeded) }
            td { (timestamp(node.state_changed)) }
        }
    }
}

/// Renders the links to the previous and the next page.
fn pagination_links(address: &PageUrl, offset: usize, total: usize) -> Markup {
    let previous_offset = offset.saturating_sub(PAGE_SIZE);
    html! {
        @if offset > 0 || total > offset + PAGE_SIZE {
            nav.pages aria-label="More" {
                @if offset > 0 {
                    a rel="prev"
                        href=(address.with(&[(
                            "from",
                            &if previous_offset == 0 {
                                String::new()
                            } else {
                                previous_offset.to_string()
                            }
                        )]))
                    {
                        "Previous page"
                    }
                }
                span {
                    (offset + 1) "–" (total.min(offset + PAGE_SIZE)) " of " (count(total as u64))
                }
                @if total > offset + PAGE_SIZE {
                    a rel="next"
                        href=(address.with(&[("from", &(offset + PAGE_SIZE).to_string())]))
                    {
                        "Next page"
                    }
                }
            }
        }
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub async fn detail_page(request: &PageRequest, pool: &str, name: &str) -> Option<HtmlPage> {
    let details = request
        .console
        .api
        .engine
        .read(|cluster| node_details(cluster, &request.visitor.caller, pool, name))?;

    let head = detail_head(request, &details, pool, name);
    let tasks = running_tasks_section(request, &details);

    let node =
        request.perform(Operation::NodeGet, &[pool, name], &Value::Null).await.unwrap_or_default();
    let recent_tasks = recent_tasks_section(request, &node);
    let log = start_task_section(&details, pool);

    Some(HtmlPage::new(
        wording::node(name),
        vec![("head", head), ("tasks", tasks), ("lately", recent_tasks), ("log", log)],
    ))
}

/// Renders the node's name, its state, and the buttons that apply in that state.
fn detail_head(request: &PageRequest, details: &NodeDetails, pool: &str, name: &str) -> Markup {
    let targets = [("pool", pool), ("node", name)];
    let action = |kind, confirmation| FormAction { kind, targets: &targets, confirmation };

    let node_state = details.state.known().unwrap_or(NodeState::Unknown);
    // While a node waits for its tasks, a stronger request can replace the first.
    let is_in_transition =
        matches!(node_state, NodeState::Rebooting | NodeState::Reimaging | NodeState::Deallocating)
            && details.holds.is_empty();
    let can_restart = !details.leaving
        && !is_in_transition
        && !matches!(node_state, NodeState::Deallocated | NodeState::Preempted);
    let is_enabled = details.scheduling == SchedulingState::Enabled;

    let (is_drained, awaits_reboot) = request.console.api.engine.read(|cluster| {
        let pool = PoolId::new(pool).ok();
        let pool = pool.and_then(|id| cluster.pool_by_id(request.visitor.caller.account, &id));
        let node = pool.and_then(|pool| cluster.node_by_id(pool.key, &details.node));
        (
            node.is_some_and(|node| cluster.is_draining(node.host)),
            node.is_some_and(|node| cluster.is_rebooting(node.key)) && !details.holds.is_empty(),
        )
    });
    let enable_question =
        is_drained.then_some("This node's machine is drained. Let new tasks start on it anyway?");
    let start_task_failure =
        details.failure.as_ref().filter(|failure| !details.errors.contains(failure));

    html! {
        div.head {
            h1 title=(details.node) { (wording::node(&details.node)) }
            p.note {
                (format::node_state(node_state))
                " · pool " a href=(link(&["pools", pool])) { (pool) }
                " · on " (details.host.as_deref().unwrap_or_default())
                " · system: " (wording::system(details.system.as_ref()))
                " · " (counted(details.tasks_run.into(), "task")) " run, "
                (details.tasks_succeeded) " succeeded"
            }
            div.deeds {
                @if node_state == NodeState::Deallocated {
                    (button(request, "Start", &action("node-start", None)))
                } @else if !details.leaving {
                    @if is_enabled { (button(request, "Disable", &action("node-disable", None))) }
                    @else { (button(request, "Enable", &action("node-enable", enable_question))) }
                }
                @if can_restart {
                    (button(request, "Reboot when idle", &action("node-reboot-idle", None)))
                    (button(
                        request,
                        "Reboot now …",
                        &action("node-reboot", Some("Stop the node's tasks and restart the node?"))
                    ))
                    (button(
                        request,
                        "Reimage …",
                        &action(
                            "node-reimage",
                            Some("Stop the node's tasks and delete all of its files?")
                        )
                    ))
                }
            }
        }
        @if is_drained {
            p.warning {
                "This node's machine is drained; you can resume it on the page "
                a href=(link(&["cluster"])) { "Machines" } "."
            }
        }
        @if awaits_reboot { p.note { "The node will restart when its tasks have ended." } }
        @if let Some(failure) = start_task_failure { p.warning { (format::sentence(failure)) } }
        @for error in &details.errors { p.warning { (error) } }
    }
}

fn running_tasks_section(request: &PageRequest, details: &NodeDetails) -> Markup {
    let holds = &details.holds;
    html! {
        h2 { "Running tasks" }
        @if holds.is_empty() { p { "None." } }
        @else {
            table {
                thead {
                    tr {
                        th { "Task" }
                        th.number { "Attempt" }
                        th.number { "Slots" }
                        th { "State" }
                    }
                }
                tbody {
                    @for held in holds {
                        @let (job, task) =
                            (held.job.as_deref().unwrap_or_default(), held.task.as_str());
                        tr {
                            th scope="row" {
                                a href=(link(&["jobs", job, task])) {
                                    (job_labels::label(request, job)) " › "
                                    (task_inputs::name_by_id(request, job, task))
                                }
                            }
                            td.number { (held.attempt) } td.number { (held.slots) }
                            td {
                                @if held.started { "running" } @else { "starting" }
                                @if let Some(ending) = &held.ending { ", " (ending) }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// Renders the tasks that ran last. `node` is the node as the Batch API returns it.
fn recent_tasks_section(request: &PageRequest, node: &Value) -> Markup {
    let recent = node["recentTasks"].as_array().cloned().unwrap_or_default();
    html! {
        @if !recent.is_empty() {
            h2 { "Recent tasks" }
            table {
                thead {
                    tr { th { "Task" } th { "State" } th { "Started" } th.number { "Exit code" } }
                }
                tbody {
                    @for recent in &recent {
                        @let (job, task, info) = (
                            text(&recent["jobId"]),
                            text(&recent["taskId"]),
                            &recent["executionInfo"]
                        );
                        tr {
                            th scope="row" {
                                a href=(link(&["jobs", job, task])) {
                                    (job_labels::label(request, job)) " › "
                                    (task_inputs::name_by_id(request, job, task))
                                }
                            }
                            td { (text(&recent["taskState"])) }
                            td {
                                (optional_timestamp(
                                    info["startTime"].as_str().and_then(Timestamp::parse)
                                ))
                            }
                            td.number { @if let Some(code) = info["exitCode"].as_i64() { (code) } }
                        }
                    }
                }
            }
        }
    }
}

/// Renders the viewer for the start task's output, which the page's script fills.
fn start_task_section(details: &NodeDetails, pool: &str) -> Markup {
    let file_url = |name: &str| {
        format!("{ROOT}/node-file/{}/{}/{name}", encode(pool), encode(details.node.as_str()))
    };

    html! {
        div.log {
            div.head {
                h2 { "Start task" }
                button type="button"
                    data-log=(file_url("startup/stderr.txt"))
                    aria-pressed="true"
                {
                    "stderr"
                }
                button type="button"
                    data-log=(file_url("startup/stdout.txt"))
                    aria-pressed="false"
                {
                    "stdout"
                }
                label { "Find " input type="search" data-find; }
                a data-whole href=(format!("{}?whole=yes", file_url("startup/stderr.txt"))) {
                    "whole file"
                }
            }
            p.note data-obstacle role="status" {}
            pre tabindex="0" role="region" aria-label="Output of the start task" { "…" }
        }
    }
}

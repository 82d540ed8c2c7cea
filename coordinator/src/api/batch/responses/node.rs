//! Writes nodes and node counts as response JSON (`pools-and-nodes.md` §15).

use super::{result_text, task, write_container_info, write_failure_info, write_start_task};
use crate::api::batch::json_writer::{ObjectWriter, name_value};
use crate::api::batch::record_copies::{NodeView, RecentTaskView};
use lote_types::model::{ExtraProperties, NodeState, StartTaskInfo, StartTaskState};
use serde_json::{Value, json};
use std::net::IpAddr;

pub fn url(base: &str, pool: &str, node: &str) -> String {
    format!("{base}/pools/{pool}/nodes/{node}")
}

/// The affinity id by which a task asks to be placed on this node.
pub fn affinity_id(node: &str) -> String {
    format!("TVM:{node}")
}

pub fn write(object: &mut ObjectWriter, base: &str, node: &NodeView) {
    let record = &node.record;
    object.text("id", &record.id);
    object.text("url", &url(base, node.pool.as_str(), &record.id));
    object.text("state", record.state.as_str());
    object.text("schedulingState", record.scheduling.as_str());
    object.time("stateTransitionTime", record.state_changed);
    object.time("lastBootTime", record.booted.unwrap_or(record.allocated));
    object.time("allocationTime", record.allocated);

    // Clients parse these properties as IP addresses, so omit an empty value or a host name.
    match node.address.parse() {
        Ok(IpAddr::V4(_)) => object.text("ipAddress", &node.address),
        Ok(IpAddr::V6(_)) => object.text("ipv6Address", &node.address),
        Err(_) => {}
    }
    object.text("affinityId", &affinity_id(&record.id));
    object.text("vmSize", &node.pool_spec.vm_size);

    object.count("totalTasksRun", record.tasks_run.into());
    object.count("runningTasksCount", node.running.into());
    object.count("runningTaskSlotsCount", node.running_slots.into());
    object.count("totalTasksSucceeded", record.tasks_succeeded.into());
    object.list("recentTasks", &node.recent, |object, recent| write_recent(object, base, recent));

    if let Some(task) = &node.pool_spec.start_task {
        write_start_task(object, task);
    }
    if let Some(info) = &record.start_task {
        object.object("startTaskInfo", |object| start_task_info(object, info));
    }

    object.list("errors", &record.errors, |object, error| {
        object.text("code", &error.code);
        object.text("message", &error.message);
        // The details of a full disk name files of other users.
        let details = if error.full_disk().is_some() { &[] } else { error.details.as_slice() };
        object.list("errorDetails", details, name_value);
    });

    object.boolean("isDedicated", record.dedicated);
    object.echo(&endpoint_configuration(
        node.pool_spec.others.text(),
        &node.address,
        node.login_port,
    ));
    object.object("nodeAgentInfo", |object| {
        object.text("version", &node.software);
        object.time("lastUpdateTime", record.booted.unwrap_or(record.allocated));
    });
    object.object("virtualMachineInfo", |object| {
        if let Some(image) = image_reference(node.pool_spec.others.text()) {
            object.echo(&image);
        }
    });
}

/// Returns `endpointConfiguration` if the pool opens ports on its nodes. There is no NAT in front
/// of a machine, so each endpoint is the machine's own address with the same port.
fn endpoint_configuration(
    pool: &ExtraProperties,
    address: &str,
    login_port: Option<u16>,
) -> String {
    let network: Value = pool.get("networkConfiguration").unwrap_or_default();
    let requested = network["endpointConfiguration"]["inboundNATPools"].as_array();
    let endpoint = |name: &str, protocol: &Value, port: &Value| {
        json!({
            "name": format!("{name}.0"),
            "protocol": protocol,
            "publicIPAddress": address,
            "publicFQDN": address,
            "frontendPort": port,
            "backendPort": port,
        })
    };

    let pool_endpoints = requested.into_iter().flatten().map(|requested| {
        endpoint(
            requested["name"].as_str().unwrap_or_default(),
            &requested["protocol"],
            &requested["backendPort"],
        )
    });
    // `SSHRule` is Azure's name for this endpoint.
    let login = login_port.map(|port| endpoint("SSHRule", &"tcp".into(), &port.into()));

    let endpoints: Vec<Value> = pool_endpoints.chain(login).collect();
    if endpoints.is_empty() {
        String::new()
    } else {
        json!({ "endpointConfiguration": { "inboundEndpoints": endpoints } }).to_string()
    }
}

/// The pool's `imageReference`, as an object with that one property.
fn image_reference(pool: &ExtraProperties) -> Option<String> {
    let machine: Value = pool.get("virtualMachineConfiguration")?;
    let image = machine.get("imageReference")?;
    Some(json!({ "imageReference": image }).to_string())
}

fn write_recent(object: &mut ObjectWriter, base: &str, recent: &RecentTaskView) {
    let job = recent.job.as_str();
    let id = recent.record.id.as_str();
    object.text("taskUrl", &task::url(base, job, id));
    object.text("jobId", job);
    object.text("taskId", id);
    object.maybe_number("subtaskId", recent.subtask.map(i64::from));
    object.text("taskState", recent.record.state().as_str());
    object.object("executionInfo", |object| {
        task::execution_info(object, &recent.record, recent.container.as_deref());
    });
}

/// The start task's state as the Batch API spells it.
pub(crate) fn start_task_state(info: &StartTaskInfo) -> &'static str {
    match info.state {
        StartTaskState::Running => "running",
        StartTaskState::Completed => "completed",
    }
}

fn start_task_info(object: &mut ObjectWriter, info: &StartTaskInfo) {
    object.text("state", start_task_state(info));
    object.time("startTime", info.start_time);
    object.maybe_time("endTime", info.end_time);
    object.maybe_number("exitCode", info.exit_code.map(i64::from));
    write_container_info(object, None, info.end_time.is_some(), info.failure.as_ref());
    write_failure_info(object, info.failure.as_ref());
    object.count("retryCount", info.retry_count.into());
    object.maybe_time("lastRetryTime", info.last_retry_time);
    object.maybe_text("result", info.result.map(result_text));
}

/// Writes the counts of one kind of node by state. Property names are in camel case, unlike the
/// state values.
pub(crate) fn write_counts(object: &mut ObjectWriter, count: impl Fn(NodeState) -> u32) {
    let mut total = 0;
    for state in NodeState::ALL {
        let name = match state {
            NodeState::StartTaskFailed => "startTaskFailed",
            NodeState::LeavingPool => "leavingPool",
            NodeState::WaitingForStartTask => "waitingForStartTask",
            other => other.as_str(),
        };
        let nodes = u64::from(count(state));
        object.count(name, nodes);
        total += nodes;
    }

    // Lote's nodes are never in this state, but newer clients require its count.
    object.count("upgradingOS", 0);
    object.count("total", total);
}

//! `/lote/status`: an overview of the cluster's members and work, for `lote status`. Requests must be signed like Batch API requests,
//! because the answer names pools and jobs.

use super::{health, jobs, upgrade};
use crate::api::batch::{Caller, For, Pages};
use crate::auth::rights::{Right, Who};
use crate::conditions::Own;
use crate::engine::Engine;
use crate::leader::HostSessionStatus;
use crate::pools::inputs::InputLocator;
use crate::pools::{GroupStatus, LeaderTree};
use crate::replication::{MemberId, MemberStatus, Replica};
use crate::scheduling::Forecast;
use crate::state::{Cluster, HostRecord, HostState, MemberRecord, version};
use crate::versions::{CoordinatorBuild, Versions};
use actix_web::http::Method;
use actix_web::{HttpResponse, web};
use lote_shared::model::{AccountId, CONTAINERS_LABEL, HostKey, MachineLoad, USER_LABEL, USERS_LABEL};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

/// Maximum number of jobs shown, newest first; the status is only an overview.
const JOBS_MAX: usize = 20;

/// The sources from which the status page is built.
#[derive(Debug, Clone)]
pub struct StatusSources {
    pub engine: Engine,
    pub replica: Arc<Replica>,
    pub tree: Arc<LeaderTree>,
    pub versions: Versions,
    pub own: Own,
    pub inputs: InputLocator,
}

/// The caller who reads the status: only an account sees the names of its pools, and only the operator sees paths.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Viewer {
    /// `None` for a request without a key, such as `/metrics`.
    pub account: Option<AccountId>,
    pub is_operator: bool,
}

/// Registers the route; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig, watch: StatusSources) {
    config.app_data(web::Data::new(watch)).page(For::May(Right::See), Method::GET, "/lote/status", status);
}

async fn status(caller: Caller, watch: web::Data<StatusSources>) -> HttpResponse {
    let is_operator = watch.engine.read(|cluster| caller.who(cluster)) == Who::Operator;
    let mut body = facts(&watch, caller.account, is_operator).await;
    body["notes"] = watch.engine.read(|cluster| super::measured::notes(cluster, &caller)).into();
    HttpResponse::Ok().json(body)
}

/// Builds the JSON body of the status page.
pub async fn facts(watch: &StatusSources, account: AccountId, is_operator: bool) -> Value {
    let problems = health::problems(watch, Viewer { account: Some(account), is_operator }).await;
    let groups = watch.tree.inspect().await;
    let replica = watch.replica.status();
    let facts = watch.tree.hosts().await;
    let leadership = watch.tree.leadership();
    let disk_trouble = replica.disk_trouble.map(|full| match is_operator {
        true => format!("the disk is full, {}", full.details()),
        false => full.to_string(),
    });
    let mut body = watch.engine.read(|cluster| of_cluster(cluster, account, &groups));
    body["heldUp"] = watch.engine.read(|cluster| Forecast::held_up(cluster, account, replica.now)).into();
    body["hosts"] = hosts(&watch.engine, &facts).await.into();
    body["replica"] = json!({
        "member": replica.member,
        "leader": replica.leader,
        "role": format!("{:?}", replica.role).to_lowercase(),
        "term": replica.term,
        "lastLogIndex": replica.last_log,
        "appliedIndex": replica.applied,
        "snapshotIndex": replica.snapshot,
        "snapshotTrouble": replica.snapshot_trouble,
        "diskFull": disk_trouble.is_some(),
        "diskTrouble": disk_trouble,
        "stateHash": replica.state_hash,
        "clusterTime": replica.now.to_string(),
        "logSyncs": replica.log.syncs,
        "logBytes": replica.log.bytes,
    });
    // Only the leader has sessions, leases and actor groups. Other members report those fields as null or omit them; `leadership` tells the
    // caller which member leads.
    body["leadership"] = json!({
        "term": leadership.term,
        "isOurs": leadership.is_ours,
        "leader": leadership.leader.as_ref().map(|leader| json!({
            "member": leader.member,
            "peer": leader.peer,
            "addresses": leader.addresses,
        })),
    });
    let told = watch.versions.told();
    body["members"] = watch.engine.read(|cluster| members(cluster, &watch.replica.members(), &told)).into();
    body["software"] = json!(version::software());
    body["version"] = upgrade::shown(&watch.engine, &watch.versions);
    let clocks = watch.replica.clocks();
    // `offMs` shows, for each voter with a known clock, at least how far that clock is from the median of the known clocks.
    body["clocks"] = json!({
        "offMs": clocks.off_ms.iter().map(|(member, off_ms)| (member.to_string(), json!(off_ms)))
            .collect::<serde_json::Map<_, _>>(),
        "isOff": clocks.is_off,
    });
    body["health"] = health::shown(&problems);
    body
}

/// Lists the admitted members, with the Raft status of each coordinator. Only the leader knows their replication progress.
fn members(
    cluster: &Cluster,
    raft: &BTreeMap<MemberId, MemberStatus>,
    builds: &BTreeMap<String, CoordinatorBuild>,
) -> Vec<Value> {
    let member = |record: &MemberRecord| {
        let mut told = json!({
            "name": record.name,
            "role": record.role.to_string(),
            "peer": record.peer,
            "addresses": record.addresses,
        });
        if let Some(number) = record.member {
            let known = raft.get(&number);
            told["member"] = json!(number);
            told["leaving"] = json!(cluster.is_leaving(&record.peer));
            told["voter"] = json!(known.is_some_and(|known| known.is_voter));
            told["matchedIndex"] = json!(known.and_then(|known| known.matched));
            // Null for a coordinator that does not answer.
            let build = builds.get(&record.peer);
            told["software"] = json!(build.map(|build| &build.software));
            told["supports"] = json!(build.map(|build| upgrade::range(&build.supported)));
        }
        told
    };
    cluster.members().map(member).collect()
}

/// Counts the host's nodes that have at least one task.
pub fn busy_nodes(cluster: &Cluster, host: HostKey) -> usize {
    cluster.nodes_on_host(host).filter(|node| cluster.node_load(node.key).tasks() > 0).count()
}

pub fn host_state(cluster: &Cluster, host: &HostRecord) -> &'static str {
    match host.state {
        HostState::Joined if cluster.is_draining(host.key) => {
            let is_done = cluster.is_in_maintenance(host.key) && busy_nodes(cluster, host.key) == 0;
            if is_done { "drained" } else { "draining" }
        }
        HostState::Joined => "joined",
        HostState::Unknown => "unknown",
        HostState::Lost => "lost",
    }
}

async fn hosts(engine: &Engine, facts: &[HostSessionStatus]) -> Vec<Value> {
    let facts: BTreeMap<u32, &HostSessionStatus> = facts.iter().map(|facts| (facts.host, facts)).collect();
    let (mut hosts, mut seen) = (Vec::new(), HostKey::default());
    let looking = engine.by_turns(|cluster, turn| {
        for host in cluster.hosts_after(seen) {
            if cluster.is_present(host) {
                hosts.push(of_host(cluster, host, facts.get(&host.key.0).copied()));
            }
            if turn.is_over() {
                seen = host.key;
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(())
    });
    looking.await;
    hosts
}

fn of_host(cluster: &Cluster, host: &HostRecord, facts: Option<&HostSessionStatus>) -> Value {
    let label = |wanted| host.capacity.labels.iter().find(|(name, _)| name == wanted).map(|(_, value)| value);
    let mut shown = json!({
        "host": host.key.0,
        "peer": host.peer,
        "name": host.name,
        "state": host_state(cluster, host),
        "software": host.software,
        "cores": host.capacity.real_cores(),
        "containers": label(CONTAINERS_LABEL),
        "taskUsers": label(USERS_LABEL),
        "taskUser": label(USER_LABEL),
        "nodes": cluster.nodes_on_host(host.key).count(),
        "session": facts.and_then(|facts| facts.session),
        "silentMs": facts.map(|facts| facts.silent_ms),
        "lostInMs": facts.map(|facts| facts.lost_in_ms),
    });
    if let Some(load) = cluster.machine_load(host.key) {
        shown["load"] = of_load(load);
    }
    if let Some(drain) = cluster.planned_drain(host.key) {
        shown["drain"] = json!({ "at": drain.at.to_string(), "reason": drain.reason });
    }
    shown
}

/// Formats a machine's load as JSON.
pub fn of_load(load: MachineLoad) -> Value {
    json!({
        "cpuPercent": load.cpu_percent.min(100),
        "memoryUsedMiB": load.memory.used_mib,
        "memoryMiB": load.memory.all_mib,
        "diskUsedMiB": load.disk.used_mib,
        "diskMiB": load.disk.all_mib,
    })
}

fn of_cluster(cluster: &Cluster, account: AccountId, groups: &[GroupStatus]) -> Value {
    let pools = cluster.pools(account, None).map(|pool| {
        let group = groups.iter().find(|group| group.pool == pool.key.0);
        let nodes = cluster.node_counts(pool.key);
        json!({
            "pool": pool.id.to_string(),
            "state": pool.state.as_str(),
            "allocation": pool.allocation.as_str(),
            "nodes": nodes.total(true) + nodes.total(false),
            "target": pool.spec.target_dedicated + pool.spec.target_low_priority,
            "disabled": cluster.nodes_disabled(pool.key),
            "generation": group.map(|group| group.generation),
            "restarts": group.map(|group| group.restarts),
            "lastFailure": group.and_then(|group| group.last_failure.clone()),
        })
    });
    let newest = jobs::after(cluster, account, jobs::Order::Newest, None).take(JOBS_MAX);
    let jobs = newest.map(|job| jobs::shown(cluster, job));
    json!({
        "pools": pools.collect::<Vec<_>>(),
        "jobs": jobs.collect::<Vec<_>>(),
    })
}

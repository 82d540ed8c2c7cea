//! `/lote/status`: an overview of the cluster's members and work, for `lote status`. Requests must
//! be signed like Batch API requests, because the answer names pools and jobs.

use super::{health, jobs, upgrade};
use crate::api::batch::{Caller, For, Pages};
use crate::auth::rights::{Right, Who};
use crate::clock;
use crate::conditions::Own;
use crate::engine::Engine;
use crate::pools::inputs::InputLocator;
use crate::pools::{GroupStatus, LeaderTree};
use crate::replication::{MemberId, MemberStatus, Replica};
use crate::versions::{CoordinatorBuild, Versions};
use actix_web::http::Method;
use actix_web::{HttpResponse, web};
use lote_api::members::{Drain, Load};
use lote_api::states::MemberState;
use lote_api::status::{self as view, PATH, Status};
use lote_core::leader::HostSessionStatus;
use lote_core::scheduling::Forecast;
use lote_core::state::{Cluster, HostRecord, HostState, MemberRecord, version};
use lote_types::model::{AccountId, CONTAINERS_LABEL, HostKey, USER_LABEL, USERS_LABEL};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

/// Maximum number of jobs shown, newest first; the status is only an overview.
const JOBS_MAX: usize = 20;

/// The sources from which the status response is built.
#[derive(Debug, Clone)]
pub struct StatusSources {
    pub engine: Engine,
    pub replica: Arc<Replica>,
    pub tree: Arc<LeaderTree>,
    pub versions: Versions,
    pub own: Own,
    pub inputs: InputLocator,
}

/// The caller who reads the status: only an account sees the names of its pools, and only the
/// operator sees paths.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Viewer {
    /// The caller's account; `None` for a request without a key, such as `/metrics`.
    pub account: Option<AccountId>,
    pub is_operator: bool,
}

/// Registers the route; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig, watch: StatusSources) {
    config.app_data(web::Data::new(watch)).page(For::May(Right::See), Method::GET, PATH, status);
}

async fn status(caller: Caller, watch: web::Data<StatusSources>) -> HttpResponse {
    let is_operator = watch.engine.read(|cluster| caller.who(cluster)) == Who::Operator;
    let mut body = facts(&watch, caller.account, is_operator).await;
    body.notes = watch.engine.read(|cluster| super::measured::notes(cluster, &caller));
    HttpResponse::Ok().json(body)
}

/// Builds the status, without the notes for one caller.
pub async fn facts(watch: &StatusSources, account: AccountId, is_operator: bool) -> Status {
    let problems = health::problems(watch, Viewer { account: Some(account), is_operator }).await;
    let groups = watch.tree.inspect().await;
    let replica = watch.replica.status();
    let facts = watch.tree.hosts().await;
    let leadership = watch.tree.leadership();
    let disk_trouble = replica.disk_trouble.map(|full| {
        if is_operator { format!("the disk is full, {}", full.details()) } else { full.to_string() }
    });

    let (pools, jobs) = watch.engine.read(|cluster| {
        let newest = jobs::after(cluster, account, jobs::Order::Newest, None).take(JOBS_MAX);
        (pools(cluster, account, &groups), newest.map(|job| jobs::shown(cluster, job)).collect())
    });
    let hosts = hosts(&watch.engine, &facts).await;
    let told = watch.versions.told();
    let clocks = watch.replica.clocks();

    Status {
        health: health::shown(&problems),
        software: version::software().to_owned(),
        version: Some(upgrade::shown(&watch.engine, &watch.versions)),
        // Cluster time advances only with commands, so no job of an idle cluster would become
        // overdue by it.
        held_up: watch.engine.read(|cluster| Forecast::held_up(cluster, account, clock::wall())),
        replica: view::Replica {
            member: replica.member,
            leader: replica.leader,
            role: format!("{:?}", replica.role).to_lowercase(),
            term: replica.term,
            last_log_index: replica.last_log,
            applied_index: replica.applied,
            snapshot_index: replica.snapshot,
            snapshot_trouble: replica.snapshot_trouble,
            disk_full: disk_trouble.is_some(),
            disk_trouble,
            state_hash: replica.state_hash,
            cluster_time: replica.now.to_string(),
            log_syncs: replica.log.syncs,
            log_bytes: replica.log.bytes,
        },
        leadership: view::Leadership {
            term: leadership.term,
            is_ours: leadership.is_ours,
            leader: leadership.leader.map(|leader| view::Leader {
                member: leader.member,
                peer: leader.peer,
                addresses: leader.addresses,
            }),
        },
        clocks: view::Clocks {
            off_ms: clocks
                .off_ms
                .iter()
                .map(|(member, off_ms)| (member.to_string(), *off_ms))
                .collect(),
            is_off: clocks.is_off,
        },
        members: watch.engine.read(|cluster| members(cluster, &watch.replica.members(), &told)),
        hosts,
        pools,
        jobs,
        notes: Vec::new(),
        last_backup: watch.engine.read(Cluster::last_backup).map(|at| at.to_string()),
    }
}

/// Lists the admitted members, with the Raft status of each coordinator. Only the leader knows
/// their replication progress.
fn members(
    cluster: &Cluster,
    raft: &BTreeMap<MemberId, MemberStatus>,
    builds: &BTreeMap<String, CoordinatorBuild>,
) -> Vec<view::Member> {
    let member = |record: &MemberRecord| view::Member {
        name: record.name.clone(),
        role: record.role.into(),
        peer: record.peer.clone(),
        addresses: record.addresses.clone(),
        coordinator: record.member.map(|member| {
            let known = raft.get(&member);
            let build = builds.get(&record.peer);
            view::Coordinator {
                member,
                leaving: cluster.is_leaving(&record.peer),
                voter: known.is_some_and(|known| known.is_voter),
                matched_index: known.and_then(|known| known.matched),
                software: build.map(|build| build.software.clone()),
                supports: build.map(|build| upgrade::range(&build.supported)),
            }
        }),
    };
    cluster.members().map(member).collect()
}

/// Counts the host's nodes that have at least one task.
pub fn busy_nodes(cluster: &Cluster, host: HostKey) -> usize {
    cluster.nodes_on_host(host).filter(|node| cluster.node_load(node.key).tasks() > 0).count()
}

pub fn host_state(cluster: &Cluster, host: &HostRecord) -> MemberState {
    match host.state {
        HostState::Joined if cluster.is_draining(host.key) => {
            let is_done = cluster.is_in_maintenance(host.key) && busy_nodes(cluster, host.key) == 0;
            if is_done { MemberState::Drained } else { MemberState::Draining }
        }
        HostState::Joined => MemberState::Joined,
        HostState::Unknown => MemberState::Unknown,
        HostState::Lost => MemberState::Lost,
    }
}

async fn hosts(engine: &Engine, facts: &[HostSessionStatus]) -> Vec<view::Host> {
    let facts: BTreeMap<u32, &HostSessionStatus> =
        facts.iter().map(|facts| (facts.host, facts)).collect();
    let mut hosts = Vec::new();
    let mut seen = HostKey::default();
    let sharing = engine.read(sharing_hosts);

    let looking = engine.by_turns(|cluster, turn| {
        for host in cluster.hosts_after(seen) {
            if cluster.is_present(host) {
                hosts.push(of_host(cluster, host, facts.get(&host.key.0).copied(), &sharing));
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

fn of_host(
    cluster: &Cluster,
    host: &HostRecord,
    facts: Option<&HostSessionStatus>,
    sharing: &BTreeSet<HostKey>,
) -> view::Host {
    let label = |wanted| {
        host.capacity.labels.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.clone())
    };
    let cores = host.capacity.real_cores();

    view::Host {
        host: host.key.0,
        peer: host.peer.clone(),
        name: host.name.clone(),
        state: host_state(cluster, host).into(),
        software: host.software.clone(),
        cores,
        machine_cores: Some(machine_cores(cluster, host)).filter(|all| *all != cores),
        shares_machine: sharing.contains(&host.key),
        containers: label(CONTAINERS_LABEL),
        task_users: label(USERS_LABEL),
        task_user: label(USER_LABEL),
        nodes: cluster.nodes_on_host(host.key).count(),
        session: facts.and_then(|facts| facts.session),
        silent_ms: facts.map(|facts| facts.silent_ms),
        lost_in_ms: facts.map(|facts| facts.lost_in_ms),
        load: cluster.machine_load(host.key).map(Load::from),
        drain: drain(cluster, host),
    }
}

pub(super) fn drain(cluster: &Cluster, host: &HostRecord) -> Option<Drain> {
    cluster
        .planned_drain(host.key)
        .map(|drain| Drain { at: drain.at.to_string(), reason: drain.reason.clone() })
}

/// The cores that the host's tasks can claim. Older workers do not report their machine.
pub(super) fn machine_cores(cluster: &Cluster, host: &HostRecord) -> u32 {
    let reported = cluster.machine_of(host.key).map(|(has, _)| has.cores);
    reported.filter(|cores| *cores > 0).unwrap_or_else(|| host.capacity.real_cores())
}

/// The workers that share their machine with another worker, as in a cluster started by `lote up`.
pub(super) fn sharing_hosts(cluster: &Cluster) -> BTreeSet<HostKey> {
    let live = |hosts: Vec<&HostRecord>| -> Vec<HostKey> {
        hosts.iter().filter(|host| host.state != HostState::Lost).map(|host| host.key).collect()
    };
    cluster.hosts_by_machine().map(live).filter(|hosts| hosts.len() > 1).flatten().collect()
}

fn pools(cluster: &Cluster, account: AccountId, groups: &[GroupStatus]) -> Vec<view::Pool> {
    let pools = cluster.pools(account, None).map(|pool| {
        let group = groups.iter().find(|group| group.pool == pool.key.0);
        let nodes = cluster.node_counts(pool.key);
        view::Pool {
            pool: pool.id.to_string(),
            state: pool.state.into(),
            allocation: pool.allocation.into(),
            nodes: nodes.total(true) + nodes.total(false),
            target: pool.spec.target_dedicated + pool.spec.target_low_priority,
            disabled: cluster.nodes_disabled(pool.key),
            generation: group.map(|group| group.generation),
            restarts: group.map(|group| group.restarts),
            last_failure: group.and_then(|group| group.last_failure.clone()),
        }
    });
    pools.collect()
}

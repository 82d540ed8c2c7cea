//! `/lote/status`: an overview of the cluster's members and work, for `lote status`. Requests must
//! be signed like Batch API requests, because the answer names pools and jobs.

use crate::actors::input_locator::InputLocator;
use crate::actors::{LeaderActors, PoolActorStatus};
use crate::api::batch::{BatchCaller, RouteAccess};
use crate::api::error::Error;
use crate::api::native::TableRoutes;
use crate::api::native::cluster::health;
use crate::api::native::cluster::health::{Assessment, SafetyQuestion};
use crate::api::native::cluster::upgrade;
use crate::api::native::file_storage::chunk_status;
use crate::api::native::file_storage::chunk_status::CoordinatorStores;
use crate::api::native::job_status::{job_views, jobs};
use crate::api::native::task_details::resource_usage;
use crate::auth::rights::{Principal, Right};
use crate::chunks::census::Ticket;
use crate::clock;
use crate::engine::Engine;
use crate::health::health_exchange::OwnHealth;
use crate::membership::version_upgrade::{CoordinatorBuild, VersionTracker};
use crate::remotes::reports::RemoteReports;
use crate::replication::{MemberId, MemberStatus, Replica};
use actix_web::web;
use lote_api::cluster::members::{Drain, LoadSummary};
use lote_api::cluster::status as view;
use lote_api::cluster::status::{ClusterStatus, FRESH_TICKET, TICKET_PARAMETER};
use lote_api::job_status::released_shapes::JobSummary;
use lote_api::routes;
use lote_api::states::MemberState;
use lote_core::leader::HostSessionStatus;
use lote_core::scheduling::{Forecast, NodeTotals};
use lote_core::state::{Cluster, HostRecord, HostState, JobRecord, MemberRecord, cluster_version};
use lote_types::format::size;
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
    pub tree: Arc<LeaderActors>,
    pub versions: VersionTracker,
    pub own: OwnHealth,
    pub inputs: InputLocator,
    pub remotes: RemoteReports,
}

/// The caller who reads the status: only an account sees the names of its pools, and only the
/// operator sees paths.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StatusViewer {
    /// The caller's account; `None` for a request without a key, such as `/metrics`.
    pub account: Option<AccountId>,
    pub is_operator: bool,
}

/// Registers the route; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig, sources: StatusSources) {
    config.app_data(web::Data::new(sources));
    config.serve(routes::STATUS, RouteAccess::May(Right::See), get);
}

async fn get(
    caller: BatchCaller,
    query: web::Query<BTreeMap<String, String>>,
    sources: web::Data<StatusSources>,
    stores: web::Data<CoordinatorStores>,
) -> Result<ClusterStatus, Error> {
    let is_operator = sources.engine.read(|cluster| caller.who(cluster)) == Principal::Operator;
    let viewer = StatusViewer { account: Some(caller.account), is_operator };
    // A count is costly, so only operators start one.
    let shown_ticket = query.get(TICKET_PARAMETER).filter(|_| is_operator);
    let question = shown_ticket
        .map(|text| SafetyQuestion { ticket: Ticket::parse(text), is_fresh: text == FRESH_TICKET });
    let assessment = health::assess(&sources, viewer, question).await;

    let mut body = describe_cluster(&sources, caller.account, is_operator, assessment).await;
    let usage_notes = sources.engine.read(|cluster| resource_usage::status_notes(cluster, &caller));
    body.notes.extend(usage_notes);
    body.notes.extend(slow_link_notes(&sources));
    if is_operator {
        body.notes.extend(chunk_status::warnings(&stores, caller.account).await);
    }
    Ok(body)
}

/// Names the workers whose links recently held up others. Only the leader finds them, so the other
/// coordinators' reports count too.
fn slow_link_notes(sources: &StatusSources) -> Vec<String> {
    let mut links = sources.own.slow_links();
    links.extend(sources.versions.peers().polls().into_values().flat_map(|poll| poll.slow_links));

    let mut notes = Vec::new();
    for (peer, link) in links {
        let name = sources.engine.read(|cluster| Some(cluster.host_by_peer(&peer)?.name.clone()));
        let Some(name) = name else { continue };
        notes.push(format!(
            "worker {name} has a slow link: it passed on a file at {}/s, and another worker got \
             {}/s without it. Other workers now bypass {name}, but its own tasks may wait longer \
             for their files",
            size(link.rate),
            size(link.rate_without)
        ));
    }
    notes
}

/// Builds the status, without the notes for one caller.
pub async fn build_status(
    sources: &StatusSources,
    account: AccountId,
    is_operator: bool,
) -> ClusterStatus {
    let viewer = StatusViewer { account: Some(account), is_operator };
    let assessment = health::assess(sources, viewer, None).await;
    describe_cluster(sources, account, is_operator, assessment).await
}

async fn describe_cluster(
    sources: &StatusSources,
    account: AccountId,
    is_operator: bool,
    assessment: Assessment,
) -> ClusterStatus {
    let groups = sources.tree.inspect().await;
    let replica = sources.replica.status();
    let sessions = sources.tree.hosts().await;
    let leadership = sources.tree.leadership();
    let disk_trouble = replica.disk_trouble.map(|full| {
        if is_operator { format!("the disk is full: {}", full.details()) } else { full.to_string() }
    });

    let (pools, jobs) = sources
        .engine
        .read(|cluster| (pool_views(cluster, account, &groups), newest_jobs(cluster, account)));
    let hosts = host_views(&sources.engine, &sessions, is_operator).await;
    let remotes = sources.engine.read(|cluster| {
        let is_own_account = cluster.operator() == Some(account);
        if is_own_account { sources.remotes.statuses(cluster) } else { Vec::new() }
    });
    let builds = sources.versions.builds();
    let clocks = sources.replica.clocks();

    ClusterStatus {
        health: assessment.health(),
        software: cluster_version::software().to_owned(),
        version: Some(upgrade::version_view(&sources.engine, &sources.versions)),
        // Cluster time advances only with commands, so no job of an idle cluster would become
        // overdue by it.
        held_up: sources
            .engine
            .read(|cluster| Forecast::overdue_warnings(cluster, account, clock::wall())),
        replica: view::ReplicaReport {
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
            cluster_time: sources
                .engine
                .read(|cluster| cluster.time_of_stamp(replica.now))
                .to_string(),
            log_syncs: replica.log.syncs,
            log_bytes: replica.log.bytes,
        },
        leadership: view::LeadershipReport {
            term: leadership.term,
            is_ours: leadership.is_ours,
            leader: leadership.leader.map(|leader| view::LeaderSummary {
                member: leader.member,
                peer: leader.peer,
                addresses: leader.addresses,
            }),
        },
        clocks: view::ClocksReport {
            off_ms: clocks
                .off_ms
                .iter()
                .map(|(member, off_ms)| (member.to_string(), *off_ms))
                .collect(),
            is_off: clocks.is_off,
        },
        members: sources
            .engine
            .read(|cluster| member_views(cluster, &sources.replica.members(), &builds)),
        hosts,
        remotes,
        pools,
        jobs,
        notes: assessment.notes,
        last_backup: sources.engine.read(Cluster::last_backup).map(|at| at.to_string()),
    }
}

/// Lists the newest jobs, and after them the older jobs that some of them retry, because a retry is
/// shown in the row of its job.
fn newest_jobs(cluster: &Cluster, account: AccountId) -> Vec<JobSummary> {
    let newest = jobs::jobs_after(cluster, account, jobs::JobListOrder::Newest, None);
    let mut listed: Vec<&JobRecord> = newest.take(JOBS_MAX).collect();

    for job in listed.clone().into_iter().map(|run| cluster.listed_job(run)) {
        if listed.iter().all(|other| other.key != job.key) {
            listed.push(job);
        }
    }
    listed.into_iter().map(|job| job_views::job_view(cluster, job, false).into()).collect()
}

/// Lists the admitted members, with the Raft status of each coordinator. Only the leader knows
/// their replication progress.
fn member_views(
    cluster: &Cluster,
    raft: &BTreeMap<MemberId, MemberStatus>,
    builds: &BTreeMap<String, CoordinatorBuild>,
) -> Vec<view::MemberReport> {
    let member = |record: &MemberRecord| view::MemberReport {
        name: record.name.clone(),
        role: record.role.into(),
        peer: record.peer.clone(),
        addresses: record.addresses.clone(),
        coordinator: record.member.map(|member| {
            let status = raft.get(&member);
            let build = builds.get(&record.peer);
            view::CoordinatorReport {
                member,
                leaving: cluster.is_leaving(&record.peer),
                voter: status.is_some_and(|status| status.is_voter),
                matched_index: status.and_then(|status| status.matched),
                software: build.map(|build| build.software.clone()),
                supports: build.map(|build| upgrade::supported_range(&build.supported)),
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
            let is_drained =
                cluster.is_in_maintenance(host.key) && busy_nodes(cluster, host.key) == 0;
            if is_drained { MemberState::Drained } else { MemberState::Draining }
        }
        HostState::Joined => MemberState::Joined,
        HostState::Unknown => MemberState::Unknown,
        HostState::Lost => MemberState::Lost,
    }
}

async fn host_views(
    engine: &Engine,
    sessions: &[HostSessionStatus],
    is_operator: bool,
) -> Vec<view::HostStatusReport> {
    let sessions: BTreeMap<u32, &HostSessionStatus> =
        sessions.iter().map(|sessions| (sessions.host, sessions)).collect();
    let mut hosts = Vec::new();
    let mut cursor = HostKey::default();
    let sharing = engine.read(sharing_hosts);
    let names_accounts = is_operator && engine.read(|cluster| cluster.accounts().count() > 1);

    let scan = engine.read_in_batches(|cluster, budget| {
        for host in cluster.hosts_after(cursor) {
            if cluster.is_present(host) {
                let session = sessions.get(&host.key.0).copied();
                hosts.push(host_view(cluster, host, session, &sharing, names_accounts));
            }
            if budget.is_over() {
                cursor = host.key;
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(())
    });
    scan.await;

    hosts
}

fn host_view(
    cluster: &Cluster,
    host: &HostRecord,
    session: Option<&HostSessionStatus>,
    sharing: &BTreeSet<HostKey>,
    names_accounts: bool,
) -> view::HostStatusReport {
    let label = |key| {
        host.capacity.labels.iter().find(|(name, _)| name == key).map(|(_, value)| value.clone())
    };
    let cores = host.capacity.real_cores();

    view::HostStatusReport {
        host: host.key.0,
        peer: host.peer.clone(),
        name: host.name.clone(),
        remote: cluster.remote_of_host(host.key).map(ToString::to_string),
        state: host_state(cluster, host).into(),
        software: host.software.clone(),
        cores,
        machine_cores: Some(machine_cores(cluster, host)).filter(|total| *total != cores),
        shares_machine: sharing.contains(&host.key),
        containers: label(CONTAINERS_LABEL),
        task_users: label(USERS_LABEL),
        task_user: label(USER_LABEL),
        nodes: cluster.nodes_on_host(host.key).count(),
        accounts: if names_accounts { reserved_room(cluster, host.key) } else { Vec::new() },
        session: session.and_then(|session| session.session),
        silent_ms: session.map(|session| session.silent_ms),
        lost_in_ms: session.map(|session| session.lost_in_ms),
        load: cluster.machine_load(host.key).map(LoadSummary::from),
        drain: drain_view(cluster, host),
    }
}

fn reserved_room(cluster: &Cluster, host: HostKey) -> Vec<view::ReservedRoom> {
    let room = |(account, NodeTotals { nodes, cores })| {
        Some(view::ReservedRoom { account: cluster.account(account)?.name.clone(), nodes, cores })
    };
    NodeTotals::on_host(cluster, host).into_iter().filter_map(room).collect()
}

pub(in crate::api::native) fn drain_view(cluster: &Cluster, host: &HostRecord) -> Option<Drain> {
    cluster
        .planned_drain(host.key)
        .map(|drain| Drain { at: drain.at.to_string(), reason: drain.reason.clone() })
}

/// The cores that the host's tasks can claim.
pub fn machine_cores(cluster: &Cluster, host: &HostRecord) -> u32 {
    let reported = cluster.machine_of(host.key).map(|(capacity, _)| capacity.cores);
    reported.filter(|cores| *cores > 0).unwrap_or_else(|| host.capacity.real_cores())
}

/// The workers that share their machine with another worker, as in a cluster started by `lote up`.
pub(in crate::api::native) fn sharing_hosts(cluster: &Cluster) -> BTreeSet<HostKey> {
    let live = |hosts: Vec<&HostRecord>| -> Vec<HostKey> {
        hosts.iter().filter(|host| host.state != HostState::Lost).map(|host| host.key).collect()
    };
    cluster.hosts_by_machine().map(live).filter(|hosts| hosts.len() > 1).flatten().collect()
}

fn pool_views(
    cluster: &Cluster,
    account: AccountId,
    groups: &[PoolActorStatus],
) -> Vec<view::PoolReport> {
    let pools = cluster.pools(account, None).map(|pool| {
        let group = groups.iter().find(|group| group.pool == pool.key.0);
        let nodes = cluster.node_counts(pool.key);
        view::PoolReport {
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

//! Asks the hosts whether they have the submitter's folder.

use super::folder_snapshots::snapshot_container;
use crate::api::batch::{BatchApi, BatchCaller, RouteAccess, SignedJson};
use crate::api::error::Error;
use crate::api::native::TableRoutes;
use crate::api::native::job_control::vouched_tasks::VouchedRequest;
use crate::auth::rights::Right;
use crate::engine::Engine;
use crate::node_files::HostFiles;
use actix_web::{HttpRequest, web};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use lote_api::file_storage::submitter_folder::{
    COURIER_ONLY_QUERY, FolderProbe, FolderProbeResults, HostProbeResult, HostSize,
    UNSEEN_JOBS_QUERY, UnseenJob, WAIT_FOR_ALL_QUERY,
};
use lote_api::routes;
use lote_core::state::jobs::results::PendingJob;
use lote_core::state::{Cluster, HostRecord, HostState};
use lote_types::model::{HostKey, Machine, PoolId};
use lote_types::protocol::folder::{FolderAction, FolderRequest, FolderResponse, FolderVisibility};
use lote_types::spec::folder_snapshot::AwaitedResults;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The longer timeout for the submitting machine and the first other host, because their answers
/// decide the result.
const FIRST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout of a second probe. It allows for an automount, or a slow directory of users.
const EXTENDED_RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Registers the route. It needs the app data that [`crate::api::native::task_details::tunnels::service`]
/// registers.
pub fn service(config: &mut web::ServiceConfig) {
    config.serve(routes::PROBE_FOLDER, RouteAccess::May(Right::Add), probe_folder);
}

async fn probe_folder(
    http: HttpRequest,
    caller: BatchCaller,
    api: web::Data<BatchApi>,
    files: web::Data<HostFiles>,
    SignedJson(body): SignedJson<Value>,
) -> Result<FolderProbeResults, Error> {
    let (probe, person): (FolderProbe, _) = VouchedRequest::open(body, &api, &caller)?;
    api.engine.linearize().await?;
    let (candidates, now, after) = api.engine.read(|cluster| {
        let principal = caller.who(cluster);
        let after = cluster.awaited_in(
            (caller.account, principal.person()),
            &probe.folder,
            &probe.name,
            &probe.after,
        );
        (CandidateHosts::new(cluster, &caller, &probe), cluster.clock(), after)
    });
    let CandidateHosts { mut hosts, mut usable, mut lost, has_node_per_machine } = candidates;

    let has_query = |wanted: &str| http.query_string().split('&').any(|pair| pair == wanted);
    if has_query(COURIER_ONLY_QUERY) {
        hosts.retain(|host| host.is_own);
        usable.clear();
        lost.clear();
    }

    let unseen = if has_query(UNSEEN_JOBS_QUERY) {
        find_unseen_jobs(&api.engine, &caller, &probe, &after)?
    } else {
        Vec::new()
    };

    if let Some(marker) = probe.marker {
        let waits_longer = has_query(WAIT_FOR_ALL_QUERY);
        let request =
            FolderRequest { folder: probe.folder, person, action: FolderAction::Look { marker } };
        probe_hosts(&files, &mut hosts, &request, waits_longer).await;
    }

    let courier = hosts
        .iter()
        .find(|host| {
            host.is_own && matches!(host.sight, FolderVisibility::Same { is_owner: true, .. })
        })
        .map(|host| host.key);
    let is_courier_silent =
        courier.is_none() && hosts.iter().any(|host| host.is_own && host.is_silent);
    hosts.retain(|host| usable.contains(&host.key));

    // Results delivered before this moment are already in the folder.
    Ok(FolderProbeResults {
        hosts,
        container: Some(api.engine.read(|cluster| snapshot_container(cluster, &caller))),
        now: now.plus_ms(1),
        lost,
        has_node_per_machine,
        courier,
        is_courier_silent,
        syncing: api.engine.read(|cluster| cluster.syncing_runs(caller.account, &after)),
        after,
        unseen,
    })
}

/// Lists the caller's jobs in the probed folder, above it or below it, whose results a snapshot job
/// will not see. Reads from disk, because only the tasks of a job in place name its folder.
fn find_unseen_jobs(
    engine: &Engine,
    caller: &BatchCaller,
    probe: &FolderProbe,
    awaited: &[AwaitedResults],
) -> Result<Vec<UnseenJob>, Error> {
    let candidates: Vec<_> = engine.read(|cluster| {
        let principal = caller.who(cluster);
        let owner = (caller.account, principal.person());
        let pending = cluster.unseen_jobs(owner, &probe.name, &probe.after, awaited);

        let describe = |PendingJob { job, is_dependency }| {
            let label = cluster.job_label(job);
            let folder = job.spec.snapshot.as_ref().map(|snapshot| snapshot.folder.path.clone());
            let unseen = UnseenJob { id: job.id.to_string(), label, is_dependency };
            (unseen, folder, cluster.first_task(job.key))
        };
        pending.into_iter().map(describe).collect()
    });

    let own_folder = Path::new(&probe.folder);
    let mut unseen = Vec::new();
    for (job, snapshot_folder, first_task) in candidates {
        let folder = match (snapshot_folder, first_task) {
            (None, Some(task)) => {
                engine.task_spec(caller.account, task)?.and_then(|spec| spec.process?.folder)
            }
            (folder, _) => folder,
        };

        if let Some(folder) = folder.as_deref().map(Path::new)
            && (own_folder.starts_with(folder) || folder.starts_with(own_folder))
        {
            unseen.push(job);
        }
    }
    Ok(unseen)
}

/// The hosts that matter to a new job.
#[derive(Default)]
struct CandidateHosts {
    /// The hosts to ask: those that the job may use, and those of the submitting machine.
    hosts: Vec<HostProbeResult>,
    usable: BTreeSet<HostKey>,
    lost: Vec<HostProbeResult>,
    has_node_per_machine: bool,
}

impl CandidateHosts {
    fn new(cluster: &Cluster, caller: &BatchCaller, probe: &FolderProbe) -> CandidateHosts {
        let pool =
            PoolId::new(&probe.pool).ok().and_then(|id| cluster.pool_by_id(caller.account, &id));
        let mut slots = BTreeMap::<HostKey, u16>::new();
        for node in pool.into_iter().flat_map(|pool| cluster.nodes_of(pool.key, None)) {
            let max_slots = slots.entry(node.host).or_default();
            *max_slots = node.slots.max(*max_slots);
        }

        // A new pool of machines, or a new machine, gets its nodes a moment later.
        let per_machine_pool = pool.filter(|pool| cluster.is_per_machine_pool(pool.key));
        let future_hosts =
            per_machine_pool.map(|pool| cluster.hosts_for(pool.key)).unwrap_or_default();

        let has_node_per_machine = per_machine_pool.is_some();
        let mut candidates = CandidateHosts { has_node_per_machine, ..CandidateHosts::default() };
        // A remote's workers run only the jobs that name the remote, and those take a snapshot.
        let is_local = |host: &&HostRecord| cluster.remote_of_host(host.key).is_none();
        let principal = caller.who(cluster);
        let serves_caller =
            |host: &&HostRecord| cluster.serves(host.key, caller.account, principal.person());
        for host in cluster.present_hosts().filter(is_local).filter(serves_caller) {
            let entry = unanswered_host(host, probe, slots.get(&host.key).copied());
            // A pool without nodes may later get nodes on any host.
            let is_in_pool = slots.is_empty()
                || slots.contains_key(&host.key)
                || future_hosts.contains(&host.key);
            let is_admitted = probe.hosts.admits(&host.name, &host.capacity);

            if host.state == HostState::Lost {
                candidates.lost.extend(is_admitted.then_some(entry));
            } else if is_in_pool && is_admitted {
                candidates.usable.insert(host.key);
                candidates.hosts.push(entry);
            } else if entry.is_own {
                candidates.hosts.push(entry);
            }
        }

        candidates
    }
}

/// Describes a host before it has answered.
fn unanswered_host(host: &HostRecord, probe: &FolderProbe, slots: Option<u16>) -> HostProbeResult {
    let machine = Machine::of(&host.capacity);
    HostProbeResult {
        key: host.key,
        name: host.name.clone(),
        sight: FolderVisibility::Unknown,
        is_own: machine.as_ref().is_some_and(|machine| probe.machine.contains(&machine.id)),
        is_old: false,
        is_silent: probe.marker.is_some(),
        mount_obstacle: host.capacity.mount_obstacle().map(str::to_owned),
        size: HostSize {
            resources: machine.map(|machine| machine.has),
            gpu_type: host.capacity.gpu_type().map(str::to_owned),
            slots,
        },
    }
}

async fn probe_hosts(
    files: &HostFiles,
    hosts: &mut [HostProbeResult],
    request: &FolderRequest,
    waits_longer: bool,
) {
    let started = Instant::now();
    // Tracks whether a first answer is still missing from the other hosts (index 0) and from the
    // submitter's own host (index 1).
    let mut is_awaited = [false, true].map(|is_own| hosts.iter().any(|host| host.is_own == is_own));

    let probes = hosts.iter_mut().map(|host| async move {
        loop {
            match files.ask_about_folder(host.key, request.clone()).await {
                Ok(FolderResponse::Seen(visibility)) if visibility != FolderVisibility::Unknown => {
                    host.sight = visibility;
                    host.is_silent = false;
                    return Some(host.is_own);
                }
                // The host may be about to connect, after its own restart or a change of leader.
                _ if waits_longer => sleep(RETRY_INTERVAL).await,
                _ => return None,
            }
        }
    });

    let mut answers: FuturesUnordered<_> = probes.collect();
    loop {
        let timeout = if waits_longer {
            EXTENDED_RESPONSE_TIMEOUT
        } else if is_awaited.contains(&true) {
            FIRST_RESPONSE_TIMEOUT
        } else {
            RESPONSE_TIMEOUT
        };
        let Ok(Some(answer)) = timeout_at(started + timeout, answers.next()).await else { return };
        if let Some(is_own) = answer {
            is_awaited[usize::from(is_own)] = false;
        }
    }
}

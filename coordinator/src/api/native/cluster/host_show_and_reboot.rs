//! One worker with its history, for `lote host show`, and the request of `lote host reboot`.

use super::members::{AdminContext, member_views};
use crate::api::batch::{BatchCaller, RouteAccess, SignedJson};
use crate::api::native::TableRoutes;
use crate::api::native::cluster::admin_error::AdminError;
use crate::auth::rights::{Principal, Right};
use crate::clock;
use actix_web::http::StatusCode;
use actix_web::web;
use lote_api::cluster::hosts::{HistoryEntry, HostDetails, JobOnHost, RebootPhase, RebootRequest};
use lote_api::cluster::members::MachineSummary;
use lote_api::routes;
use lote_core::state::persistence::keys;
use lote_core::state::{Action, Cluster, HostRecord, HostState};
use lote_types::model::{AccountId, HostKey, MemberRole};
use std::collections::{BTreeMap, BTreeSet};

/// Registers the routes. They need the app data that [`super::members::service`] registers.
pub fn service(config: &mut web::ServiceConfig) {
    config.serve(routes::SHOW_MACHINE, RouteAccess::May(Right::See), show);
    config.serve(routes::REBOOT_MEMBER, RouteAccess::Operator, reboot);
}

async fn show(
    caller: BatchCaller,
    name: web::Path<String>,
    admin: web::Data<AdminContext>,
) -> Result<HostDetails, AdminError> {
    fetch_details(&admin, &caller, &name).await
}

async fn reboot(
    caller: BatchCaller,
    peer: web::Path<String>,
    admin: web::Data<AdminContext>,
    SignedJson(request): SignedJson<RebootRequest>,
) -> Result<HostDetails, AdminError> {
    let details = fetch_details(&admin, &caller, &peer).await?;
    let action = Action::HostReboot { peer: peer.into_inner(), reason: request.reason };
    admin.engine.propose(keys::CLUSTER, action).await??;
    Ok(details)
}

async fn fetch_details(
    admin: &AdminContext,
    caller: &BatchCaller,
    name: &str,
) -> Result<HostDetails, AdminError> {
    admin.engine.linearize().await?;
    let found = admin.engine.read(|cluster| {
        find_host(cluster, name).map(|host| host_details(cluster, admin, caller, host))
    });
    found.map_err(|reason| AdminError::new(StatusCode::NOT_FOUND, "MemberNotFound", &reason))
}

/// Finds a worker by name or peer id. Prefers a live worker, because a replacement often reuses the
/// name of a lost worker.
fn find_host<'a>(cluster: &'a Cluster, name: &str) -> Result<&'a HostRecord, String> {
    let candidates: Vec<_> =
        cluster.hosts().filter(|host| host.name == name || host.peer == name).collect();
    let is_live = |host: &HostRecord| host.state != HostState::Lost;
    if candidates.iter().filter(|host| is_live(host)).count() > 1 {
        return Err(format!(
            "several workers are called `{name}`; specify one by its peer id from `lote host list`"
        ));
    }

    let best = candidates
        .into_iter()
        .max_by_key(|host| (is_live(host), cluster.is_present(host), host.key));
    if best.is_none() && cluster.find_coordinator(name, "").is_ok() {
        return Err("this member is a coordinator, not a worker; `lote status` shows the \
                    coordinators"
            .to_owned());
    }

    best.ok_or_else(|| {
        format!("no worker called `{name}` has connected; `lote host list` shows the workers")
    })
}

fn host_details(
    cluster: &Cluster,
    admin: &AdminContext,
    caller: &BatchCaller,
    host: &HostRecord,
) -> HostDetails {
    let member =
        member_views(cluster, &admin.farewells).into_iter().find(|member| member.peer == host.peer);
    let removed = || MachineSummary {
        role: MemberRole::Worker.into(),
        name: host.name.clone(),
        ..MachineSummary::default()
    };
    let boot = cluster.boot_of(host.key);

    let nodes = cluster.nodes_on_host(host.key).filter(|node| node.account == caller.account);
    let pools: BTreeSet<_> =
        nodes.filter_map(|node| Some(cluster.pool(node.pool)?.id.to_string())).collect();
    let history = cluster
        .host_history(host.key)
        .map(|(time, event)| HistoryEntry { time: time.to_string(), text: event.to_string() });

    HostDetails {
        is_removed: member.is_none(),
        summary: member.map_or_else(removed, |member| member.public),
        peer: (caller.who(cluster) == Principal::Operator).then(|| host.peer.clone()),
        software: host.software.clone(),
        kernel: boot.map(|record| record.boot.kernel.clone()),
        booted: boot.map(|record| record.boot.since.to_string()),
        reboots: boot.map_or(0, |record| record.reboots),
        reboot: reboot_phase(cluster, host.key),
        pools: pools.into_iter().collect(),
        jobs: jobs_on_host(cluster, caller.account, host.key),
        tasks: cluster.occupants(host.key).count(),
        history: history.collect(),
    }
}

fn jobs_on_host(cluster: &Cluster, account: AccountId, host: HostKey) -> Vec<JobOnHost> {
    let mut counts = BTreeMap::new();
    for (task, _) in cluster.occupants(host).filter(|(task, _)| task.account == account) {
        *counts.entry(task.job).or_insert(0) += 1;
    }

    let jobs = counts.into_iter().filter_map(|(key, tasks)| {
        let job = cluster.job(key)?;
        let owner = cluster.owner(key).map(str::to_owned);
        Some(JobOnHost { number: job.first_run().0, job: job.id.to_string(), owner, tasks })
    });
    jobs.collect()
}

pub(in crate::api::native) fn reboot_phase(
    cluster: &Cluster,
    host: HostKey,
) -> Option<RebootPhase> {
    let reboot = cluster.pending_reboot(host)?;
    Some(match reboot.order {
        None => RebootPhase::Requested,
        Some(_) if reboot.is_overdue(clock::wall()) => RebootPhase::Overdue,
        Some(_) => RebootPhase::Issued,
    })
}

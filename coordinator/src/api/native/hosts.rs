//! One worker with its history, for `lote host show`, and the request of `lote host reboot`.

use super::members::{Admin, change, members_of, refuse, unavailable};
use crate::api::batch::{Caller, For, Pages, SignedJson};
use crate::auth::rights::{Right, Who};
use crate::clock;
use actix_web::http::{Method, StatusCode};
use actix_web::{HttpResponse, web};
use lote_api::hosts::{
    HistoryEntry, HostDetails, JobOnHost, RebootPhase, RebootRequest, path, reboot_path,
};
use lote_api::members::Machine;
use lote_core::state::{Action, Cluster, ClusterVersion, HostRecord, HostState};
use lote_types::model::{AccountId, HostKey, MemberRole};
use std::collections::{BTreeMap, BTreeSet};

/// Registers the routes. They need the app data that [`super::members::service`] registers.
pub fn service(config: &mut web::ServiceConfig) {
    config.page(For::May(Right::See), Method::GET, &path("{host}"), show);
    config.page(For::Operator, Method::POST, &reboot_path("{peer}"), reboot);
}

async fn show(caller: Caller, name: web::Path<String>, admin: web::Data<Admin>) -> HttpResponse {
    match look_up(&admin, &caller, &name).await {
        Ok(details) => HttpResponse::Ok().json(details),
        Err(refusal) => refusal,
    }
}

async fn reboot(
    caller: Caller,
    peer: web::Path<String>,
    SignedJson(request): SignedJson<RebootRequest>,
    admin: web::Data<Admin>,
) -> HttpResponse {
    match look_up(&admin, &caller, &peer).await {
        Ok(before) => {
            change(
                &admin,
                Action::HostReboot { peer: peer.into_inner(), reason: request.reason },
                || before,
            )
            .await
        }
        Err(refusal) => refusal,
    }
}

async fn look_up(admin: &Admin, caller: &Caller, name: &str) -> Result<HostDetails, HttpResponse> {
    admin.engine.linearize().await.map_err(|error| unavailable(&error))?;
    let found = admin
        .engine
        .read(|cluster| find(cluster, name).map(|host| details(cluster, admin, caller, host)));
    found.map_err(|why| refuse(StatusCode::NOT_FOUND, "MemberNotFound", &why))
}

/// Finds a worker by name or peer id. Prefers a live worker, because a replacement often reuses the
/// name of a lost worker.
fn find<'a>(cluster: &'a Cluster, name: &str) -> Result<&'a HostRecord, String> {
    let named: Vec<_> =
        cluster.hosts().filter(|host| host.name == name || host.peer == name).collect();
    let is_live = |host: &HostRecord| host.state != HostState::Lost;
    if named.iter().filter(|host| is_live(host)).count() > 1 {
        return Err(format!(
            "several workers are called `{name}`; name one by its peer id from `lote host list`"
        ));
    }

    let meant =
        named.into_iter().max_by_key(|host| (is_live(host), cluster.is_present(host), host.key));
    if meant.is_none() && cluster.find_coordinator(name, "").is_ok() {
        return Err("this member is a coordinator, not a worker; `lote status` shows the \
                    coordinators"
            .to_owned());
    }

    meant.ok_or_else(|| {
        format!("no worker called `{name}` has connected; `lote host list` shows the workers")
    })
}

fn details(cluster: &Cluster, admin: &Admin, caller: &Caller, host: &HostRecord) -> HostDetails {
    let member =
        members_of(cluster, &admin.farewells).into_iter().find(|member| member.peer == host.peer);
    let removed = || Machine {
        role: MemberRole::Worker.into(),
        name: host.name.clone(),
        ..Machine::default()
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
        peer: (caller.who(cluster) == Who::Operator).then(|| host.peer.clone()),
        software: host.software.clone(),
        kernel: boot.map(|record| record.boot.kernel.clone()),
        booted: boot.map(|record| record.boot.since.to_string()),
        reboots: boot.map_or(0, |record| record.reboots),
        reboot: reboot_phase(cluster, host.key),
        pools: pools.into_iter().collect(),
        jobs: jobs_on(cluster, caller.account, host.key),
        tasks: cluster.occupants(host.key).count(),
        history: (cluster.version() >= ClusterVersion::V12).then(|| history.collect()),
    }
}

fn jobs_on(cluster: &Cluster, account: AccountId, host: HostKey) -> Vec<JobOnHost> {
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

pub(super) fn reboot_phase(cluster: &Cluster, host: HostKey) -> Option<RebootPhase> {
    let reboot = cluster.pending_reboot(host)?;
    Some(match reboot.order {
        None => RebootPhase::Requested,
        Some(_) if reboot.is_overdue(clock::wall()) => RebootPhase::Overdue,
        Some(_) => RebootPhase::Issued,
    })
}

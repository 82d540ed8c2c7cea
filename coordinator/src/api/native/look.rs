//! Asks the hosts whether they have the submitter's folder.

use super::folders::container;
use super::people::VouchedRequest;
use super::refuse;
use crate::api::batch::errors::Error;
use crate::api::batch::{BatchApi, Caller, For, Pages, SignedJson};
use crate::auth::rights::Right;
use crate::node_files::HostFiles;
use actix_web::http::Method;
use actix_web::{HttpRequest, HttpResponse, web};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use lote_api::folder::{HostSight, HostSize, LOOK_PATH, Look, PATIENT_QUERY, Sights};
use lote_core::state::{Cluster, ClusterVersion, HostRecord, HostState};
use lote_types::model::{HostKey, Machine, PoolId};
use lote_types::protocol::folder::{Action, FOLDER_PROTOCOL, Request, Response, Sight};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

const ANSWERS_WITHIN: Duration = Duration::from_secs(1);
/// The longer timeout for the submitting machine and the first other host, because their answers
/// decide the result.
const FIRST_ANSWERS_WITHIN: Duration = Duration::from_secs(3);
/// The timeout of a second look. It allows for an automount, or a slow directory of users.
const PATIENT_ANSWERS_WITHIN: Duration = Duration::from_secs(15);
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(500);

/// Registers the route. It needs the app data that [`super::tunnels::service`] registers.
pub fn service(config: &mut web::ServiceConfig) {
    config.page(For::May(Right::Add), Method::POST, LOOK_PATH, look);
}

async fn look(
    http: HttpRequest,
    caller: Caller,
    SignedJson(body): SignedJson<Value>,
    api: web::Data<BatchApi>,
    files: web::Data<HostFiles>,
) -> HttpResponse {
    let answer = async {
        let (look, person): (Look, _) = VouchedRequest::open(body, &api, &caller)?;
        api.engine.linearize().await?;
        if api.engine.version() < ClusterVersion::V11 {
            return Ok(Sights::default());
        }

        let (Candidates { mut hosts, usable, lost }, now, after) = api.engine.read(|cluster| {
            let who = caller.who(cluster);
            let after = cluster.awaited_in(
                (caller.account, who.person()),
                &look.folder,
                &look.name,
                &look.after,
            );
            (Candidates::of(cluster, &caller, &look), cluster.clock(), after)
        });

        if let Some(marker) = look.marker {
            let is_patient = http.query_string().split('&').any(|pair| pair == PATIENT_QUERY);
            let request = Request { folder: look.folder, person, action: Action::Look { marker } };
            ask(&files, &mut hosts, &request, is_patient).await;
        }

        let courier = hosts
            .iter()
            .find(|host| host.is_own && matches!(host.sight, Sight::Same { is_owner: true, .. }))
            .map(|host| host.key);
        let is_courier_silent =
            courier.is_none() && hosts.iter().any(|host| host.is_own && host.is_silent);
        hosts.retain(|host| usable.contains(&host.key));

        // Results delivered before this moment are already in the folder.
        Ok::<_, Error>(Sights {
            hosts,
            container: Some(container(&caller)),
            now: now.plus_ms(1),
            lost,
            knows_sync: true,
            courier,
            is_courier_silent,
            after,
        })
    };

    answer.await.map_or_else(|error| refuse(&error), |sights| HttpResponse::Ok().json(sights))
}

/// The hosts that matter to a new job.
#[derive(Default)]
struct Candidates {
    /// The hosts to ask: those that the job may use, and those of the submitting machine.
    hosts: Vec<HostSight>,
    usable: BTreeSet<HostKey>,
    lost: Vec<HostSight>,
}

impl Candidates {
    fn of(cluster: &Cluster, caller: &Caller, look: &Look) -> Candidates {
        let pool =
            PoolId::new(&look.pool).ok().and_then(|id| cluster.pool_by_id(caller.account, &id));
        let mut slots = BTreeMap::<HostKey, u16>::new();
        for node in pool.into_iter().flat_map(|pool| cluster.nodes_of(pool.key, None)) {
            let most = slots.entry(node.host).or_default();
            *most = node.slots.max(*most);
        }

        // A new pool of machines, or a new machine, gets its nodes a moment later.
        let coming = match pool {
            Some(pool) if cluster.is_of_machines(pool.key) => cluster.hosts_for(pool.key),
            _ => BTreeSet::new(),
        };

        let mut found = Candidates::default();
        for host in cluster.present_hosts() {
            let sight = unanswered(cluster, host, look, slots.get(&host.key).copied());
            // A pool without nodes may later get nodes on any host.
            let is_in_pool =
                slots.is_empty() || slots.contains_key(&host.key) || coming.contains(&host.key);
            let is_admitted = look.hosts.admits(&host.name, &host.capacity);

            if host.state == HostState::Lost {
                found.lost.extend(is_admitted.then_some(sight));
            } else if is_in_pool && is_admitted {
                found.usable.insert(host.key);
                found.hosts.push(sight);
            } else if sight.is_own {
                found.hosts.push(sight);
            }
        }

        found
    }
}

/// Describes a host before it has answered.
fn unanswered(cluster: &Cluster, host: &HostRecord, look: &Look, slots: Option<u16>) -> HostSight {
    let machine = Machine::of(&host.capacity);
    let is_old = !cluster.host_speaks(host.key, FOLDER_PROTOCOL);
    HostSight {
        key: host.key,
        name: host.name.clone(),
        sight: Sight::Unknown,
        is_own: machine.as_ref().is_some_and(|machine| look.machine.contains(&machine.id)),
        is_old,
        is_silent: look.marker.is_some() && !is_old,
        mount_obstacle: host.capacity.mount_obstacle().map(str::to_owned),
        size: HostSize {
            resources: machine.map(|machine| machine.has),
            gpu_type: host.capacity.gpu_type().map(str::to_owned),
            slots,
        },
    }
}

async fn ask(files: &HostFiles, hosts: &mut [HostSight], request: &Request, is_patient: bool) {
    let begun = Instant::now();
    // Tracks whether a first answer is still missing from the other hosts (index 0) and from the
    // submitter's own host (index 1).
    let mut is_awaited = [false, true].map(|is_own| hosts.iter().any(|host| host.is_own == is_own));

    let asked = hosts.iter_mut().filter(|host| !host.is_old).map(|host| async move {
        loop {
            match files.ask_about_folder(host.key, request.clone()).await {
                Ok(Response::Seen(sight)) if sight != Sight::Unknown => {
                    host.sight = sight;
                    host.is_silent = false;
                    return Some(host.is_own);
                }
                // The host may be about to connect, after its own restart or a change of leader.
                _ if is_patient => sleep(ASK_AGAIN_AFTER).await,
                _ => return None,
            }
        }
    });

    let mut answers: FuturesUnordered<_> = asked.collect();
    loop {
        let within = if is_patient {
            PATIENT_ANSWERS_WITHIN
        } else if is_awaited.contains(&true) {
            FIRST_ANSWERS_WITHIN
        } else {
            ANSWERS_WITHIN
        };
        let Ok(Some(answer)) = timeout_at(begun + within, answers.next()).await else { return };
        if let Some(is_own) = answer {
            is_awaited[usize::from(is_own)] = false;
        }
    }
}

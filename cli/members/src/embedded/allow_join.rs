//! `lote up --allow-join`: opens an embedded cluster to workers on other machines.
//!
//! The data folder keeps the layout of `lote up`. The folder stores the cluster's id and
//! certificate authority, by which joined workers recognise the cluster after a restart and after
//! `lote init`.

use super::https;
use super::locked_data_dir::LockedDataDir;
use super::up_settings::{JoinSettings, UpSettings};
use crate::membership::guessed_address::GuessedAddress;
use crate::membership::saved_membership;
use crate::membership::saved_membership::SavedCoordinator;
use anyhow::{Context, ensure};
use lote_api::cluster::members::JoinTokenRequest;
use lote_api::routes;
use lote_client::Client;
use lote_client::local_cluster::data_dir::JOINABLE_FILE;
use lote_coordinator::membership::join::JoinConfig;
use lote_core::state::Cluster;
use lote_shared::network::PeerId;
use lote_shared::voucher::{SOCKETS_FOLDER, root_socket_name};
use lote_terminal::{note, outln};
use lote_types::model::MemberRole;
use lote_worker::users::TaskUsers;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

const TOKEN_LIFETIME_S: u64 = 60 * 60;

/// The settings that must survive a restart.
#[derive(Debug, Serialize, Deserialize)]
pub struct SavedJoinSettings {
    pub coordinator: SavedCoordinator,
    /// The port that joined workers dial. It is saved so that `--p2p-port 0` chooses a port only
    /// once.
    p2p_port: u16,
}

/// Reads the saved settings; `None` if the folder was never started with `--allow-join`.
pub fn read_saved(data_dir: &Path) -> anyhow::Result<Option<SavedJoinSettings>> {
    saved_membership::read(data_dir, JOINABLE_FILE)
}

/// The addresses and keys with which other machines reach this one.
#[derive(Debug)]
pub struct JoinEndpoints {
    pub joinable: JoinConfig,
    pub p2p_bind: SocketAddr,
    /// The name or address of this machine.
    pub host: String,
}

impl JoinEndpoints {
    pub fn prepare(
        data_dir: &LockedDataDir,
        settings: &UpSettings,
        join: &JoinSettings,
    ) -> anyhow::Result<JoinEndpoints> {
        let host = join.advertise.clone().map_or_else(|| guess_host(data_dir), Ok)?;
        let unspecified = match host.parse() {
            Ok(IpAddr::V6(_)) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
            _ => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        };

        let earlier = read_saved(data_dir.path())?;
        let p2p_port = match (settings.p2p_port, &earlier) {
            (0, Some(earlier)) => earlier.p2p_port,
            (0, None) => std::net::TcpListener::bind((unspecified, 0))
                .context("could not find a free port")?
                .local_addr()?
                .port(),
            (port, _) => port,
        };

        let coordinator =
            SavedCoordinator::founder(data_dir, "coordinator".to_owned(), settings.lease_ms)?;
        let bind = SocketAddr::new(unspecified, join.port);
        let domain = settings.domain.as_deref().unwrap_or(https::DOMAIN);
        let names = saved_membership::certificate_names(
            Some(&host),
            Some(domain),
            &[bind],
            &settings.web.certificate_names,
        );

        let joinable = JoinConfig {
            settings: coordinator.settings(),
            name: coordinator.name.clone(),
            authority: Arc::new(coordinator.authority.clone()),
            tls: coordinator.tls(data_dir, &names)?,
            bind,
            advertise: Some(host.clone()),
            peers: Vec::new(),
            is_embedded: true,
        };

        saved_membership::write(
            data_dir,
            JOINABLE_FILE,
            &SavedJoinSettings { coordinator, p2p_port },
        )?;
        Ok(JoinEndpoints { joinable, p2p_bind: SocketAddr::new(unspecified, p2p_port), host })
    }
}

fn guess_host(data_dir: &LockedDataDir) -> anyhow::Result<String> {
    let address = GuessedAddress::choose(data_dir).address;
    ensure!(
        !address.is_loopback(),
        "--allow-join: this machine has no IPv4 address besides {address}; connect it to a \
         network, or give its address with --advertise"
    );
    Ok(address.to_string())
}

/// Removes the socket at which an embedded worker confirms that a request comes from root, because
/// the coordinator now refuses such confirmations. The worker still runs the tasks that root
/// submitted earlier.
pub(crate) fn stop_vouching_for_root(worker: PeerId) -> anyhow::Result<()> {
    let socket = Path::new(SOCKETS_FOLDER).join(root_socket_name(&worker.to_string()));
    if socket.exists() { super::locked_data_dir::remove_if_exists(&socket) } else { Ok(()) }
}

/// The notice for root that names the user that new tasks run as.
pub(crate) fn root_notice(users: TaskUsers) -> &'static str {
    match users {
        TaskUsers::Worker => "tasks on this machine run as root, because of --task-users worker",
        TaskUsers::Machine => {
            "tasks that request administrator rights run as root on this machine, because of \
             --task-users machine"
        }
        TaskUsers::Own | TaskUsers::People => {
            "with --allow-join, new tasks do not run as root, so they cannot write to root's \
             folders; to run them as root, add --task-users worker"
        }
    }
}

/// Prints how to add a machine.
pub(crate) async fn print_invitation(env: &BTreeMap<String, String>) {
    match create_join_command(env).await {
        Ok(line) => outln!(
            "To add a machine, run this line there. The token works once, and expires in an hour \
             (`lote token create` creates another):\n  {line}"
        ),
        // Keep the cluster running without a new token, because machines that have already joined
        // need none.
        Err(error) => {
            note!("could not create a join token: {error:#}; try `lote token create`")
        }
    }
}

/// Makes a token for one worker, and returns the command that uses it.
pub(crate) async fn create_join_command(env: &BTreeMap<String, String>) -> anyhow::Result<String> {
    let token =
        create_token(&Client::from_env(env)?, &worker_token_request("lote up --allow-join"))
            .await?;
    Ok(format!("lote worker --join {token}"))
}

/// The request for a token that admits one worker within an hour.
pub(crate) fn worker_token_request(note: &str) -> JoinTokenRequest {
    JoinTokenRequest {
        role: MemberRole::Worker,
        uses: 1,
        expires_seconds: TOKEN_LIFETIME_S,
        note: note.to_owned(),
        grants_trust: false,
        owner: None,
    }
}

pub(crate) async fn create_token(
    client: &Client,
    request: &JoinTokenRequest,
) -> anyhow::Result<String> {
    Ok(client.ask(routes::CREATE_JOIN_TOKEN.body(request)?).await?.token)
}

/// The reason why other machines will get no work, if there is one.
pub fn warning(cluster: &Cluster, allows_join: bool) -> Option<String> {
    if allows_join {
        let pool =
            cluster.default_pool(cluster.operator()?).filter(|pool| !pool.spec.follows_machines)?;
        return Some(format!(
            "the pool `{}` does not grow when a machine joins; to create a pool that does, run \
             `lote pool create NAME --machines --here`",
            pool.id
        ));
    }

    let joined = cluster
        .members()
        .filter(|member| member.token.is_some() && cluster.remote_of_peer(&member.peer).is_none());
    let names: Vec<&str> = joined.map(|member| member.name.as_str()).collect();
    (!names.is_empty()).then(|| format!("{} cannot connect without --allow-join", names.join(", ")))
}

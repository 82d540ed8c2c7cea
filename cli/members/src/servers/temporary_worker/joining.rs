//! Joins a temporary worker to its cluster, directly or through a remote's gateway. The worker
//! tries again while no coordinator answers, because it may be started only once.

use crate::embedded::locked_data_dir::LockedDataDir;
use crate::membership::discovery_switch::Discovery;
use crate::membership::saved_membership::SavedWorker;
use crate::remote::folder::{GatewayAddress, RemoteFolder};
use crate::servers::member_settings::WorkerSettings;
use crate::servers::worker::request_join;
use anyhow::{Context, ensure};
use futures::FutureExt;
use futures::future::select_ok;
use lote_api::access::credentials::join_token::JoinToken;
use lote_coordinator::membership::join::client::Error as JoinError;
use lote_shared::network::{GatewayLookup, PeerIdentity, multiaddr};
use lote_terminal::outln;
use lote_worker::users::TaskUsers;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout, timeout_at};

const RETRY_PAUSE: Duration = Duration::from_secs(1);
const GATEWAY_TIMEOUT: Duration = Duration::from_secs(5);

/// The way to the cluster.
pub enum Route {
    Direct(Box<JoinToken>),
    Gateway(RemoteFolder),
}

impl Route {
    /// Also gives a remote's worker its fixed settings.
    pub fn choose(
        settings: &mut WorkerSettings,
        remote: Option<RemoteFolder>,
    ) -> anyhow::Result<Route> {
        let Some(remote) = remote else {
            let token = settings.join.as_deref().context(
                "a temporary worker needs a join token every time it starts; put a token in \
                 LOTE_JOIN, or pass it on standard input with `--join -`",
            )?;
            return Ok(Route::Direct(Box::new(JoinToken::parse(token)?)));
        };

        ensure!(
            settings.join.is_none()
                && !settings.discovery.is_requested()
                && settings.tasks.users.is_none_or(|users| users == TaskUsers::Worker),
            "a remote's worker uses the remote's token, and runs tasks as its own user; unset \
             LOTE_JOIN, LOTE_DISCOVER and LOTE_TASK_USERS"
        );
        settings.discovery = Discovery::Off;
        settings.tasks.users = Some(TaskUsers::Worker);
        Ok(Route::Gateway(remote))
    }

    /// Returns the membership, or else the last failure if no coordinator has answered by
    /// `deadline`. A refusal is an error.
    pub async fn join(
        &self,
        settings: &mut WorkerSettings,
        folder: &LockedDataDir,
        identity: &PeerIdentity,
        deadline: Instant,
    ) -> anyhow::Result<Result<SavedWorker, String>> {
        let mut failure = "no answer".to_owned();
        let tries = async {
            loop {
                let error = match self.try_join(settings, folder, identity).await {
                    Ok(saved) => return Ok(saved),
                    Err(error) => error,
                };
                let Some(JoinError::Unreachable(reason)) = error.downcast_ref() else {
                    return Err(error);
                };

                if *reason != failure {
                    outln!("cannot reach the cluster ({reason}); retrying ...");
                    failure.clone_from(reason);
                }
                sleep(RETRY_PAUSE).await;
            }
        };

        let joined = timeout_at(deadline, tries).await;
        joined.map_or(Ok(Err(failure)), |saved| saved.map(Ok))
    }

    async fn try_join(
        &self,
        settings: &mut WorkerSettings,
        folder: &LockedDataDir,
        identity: &PeerIdentity,
    ) -> anyhow::Result<SavedWorker> {
        let remote = match self {
            Route::Direct(token) => {
                return request_join(settings, folder, identity, token, None).await;
            }
            Route::Gateway(remote) => remote,
        };

        let (gateway, own_address) = reach_gateway(remote.addresses()?).await?;
        let mut token = remote.token()?;
        token.addresses.sort_by_key(|address| *address != gateway.to_string());
        let saved = request_join(settings, folder, identity, &token, None).await?;

        // The remote's other workers are in the network that leads to the gateway.
        settings.advertise.get_or_insert(own_address.to_string());
        settings.p2p_bind.get_or_insert(SocketAddr::new(own_address, 0));
        Ok(saved)
    }
}

/// Returns the gateway's address that answers first, and this machine's address on that route.
async fn reach_gateway(
    addresses: Vec<GatewayAddress>,
) -> Result<(GatewayAddress, IpAddr), JoinError> {
    let names: Vec<String> = addresses.iter().map(GatewayAddress::to_string).collect();
    let connect = async |address: GatewayAddress| {
        let stream = TcpStream::connect((address.host.as_str(), address.port)).await?;
        Ok::<_, std::io::Error>((address, stream.local_addr()?.ip()))
    };

    let connections =
        select_ok(addresses.into_iter().map(|address| connect(address).boxed_local()));
    let cause = match timeout(GATEWAY_TIMEOUT, connections).await {
        Ok(Ok((reached, _))) => return Ok(reached),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "no answer".to_owned(),
    };
    Err(JoinError::Unreachable(format!(
        "could not connect to the gateway at {}: {cause}",
        names.join(", ")
    )))
}

/// Reads the gateway's addresses for each dial.
pub fn gateway_lookup(remote: RemoteFolder) -> GatewayLookup {
    Arc::new(move || {
        let addresses = remote.addresses().map_err(|error| format!("{error:#}"))?;
        Ok(addresses.iter().map(|address| multiaddr(&address.host, address.port)).collect())
    })
}

//! Finds coordinators on the local network when the addresses in a join token are missing or stale.
//!
//! Multicast only supplies addresses. The token authenticates the coordinator there, as at any
//! other address.

use lote_api::access::credentials::join_token::{ADDRESSES_MAX, JoinToken};
use lote_coordinator::membership::join::client;
use lote_coordinator::membership::join::client::{Error, JoiningMember};
use lote_coordinator::membership::join::message::JoinResponse;
use lote_shared::network::{Multiaddr, Network, NetworkConfig, PeerIdentity, multiaddr};
use lote_terminal::outln;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

const POLLS_MAX: u32 = 40;
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub async fn join(
    token: &JoinToken,
    identity: &PeerIdentity,
    joining_member: &JoiningMember,
    may_discover: bool,
) -> anyhow::Result<JoinResponse> {
    match client::join(token, identity, joining_member).await {
        Err(Error::Unreachable(reason)) if may_discover => {
            outln!(
                "no coordinator answers at the addresses in the token; searching the local \
                 network ..."
            );
            join_by_discovery(token, identity, joining_member, reason).await
        }
        result => Ok(result?),
    }
}

async fn join_by_discovery(
    token: &JoinToken,
    identity: &PeerIdentity,
    joining_member: &JoiningMember,
    mut reason: String,
) -> anyhow::Result<JoinResponse> {
    // Use a throwaway identity, because this machine is not a member yet.
    let config = NetworkConfig::new(PeerIdentity::ephemeral(), vec![multiaddr("0.0.0.0", 0)]);
    let network = Network::start(NetworkConfig { discover: true, ..config }).await?;

    let mut polls = 0;
    let mut tried = BTreeSet::new();
    let ports: BTreeSet<&str> =
        token.addresses.iter().filter_map(|address| Some(address.rsplit_once(':')?.1)).collect();
    let result = loop {
        polls += 1;
        let machines: BTreeSet<IpAddr> = network.neighbours().iter().filter_map(parse_ip).collect();
        let new_machines =
            machines.into_iter().filter(|machine| !tried.contains(machine)).collect::<Vec<_>>();
        tried.extend(new_machines.iter().copied());
        let addresses: Vec<String> = new_machines
            .iter()
            .flat_map(|ip| ports.iter().map(move |port| join_address(*ip, port)))
            .collect();

        let mut outcome = None;
        for address_group in addresses.chunks(ADDRESSES_MAX) {
            let candidate_token = JoinToken { addresses: address_group.to_vec(), ..token.clone() };
            match client::join(&candidate_token, identity, joining_member).await {
                Err(Error::Unreachable(other_reason)) => {
                    reason = format!("{reason}; {other_reason}")
                }
                result => outcome = Some(result),
            }
            if outcome.is_some() {
                break;
            }
        }

        match outcome {
            Some(result) => break result,
            None if polls == POLLS_MAX => break Err(Error::Unreachable(reason)),
            None => tokio::time::sleep(POLL_INTERVAL).await,
        }
    };

    network.shutdown().await;
    Ok(result?)
}

fn join_address(ip: IpAddr, port: &str) -> String {
    match ip {
        IpAddr::V4(ip) => format!("{ip}:{port}"),
        IpAddr::V6(ip) => format!("[{ip}]:{port}"),
    }
}

fn parse_ip(address: &Multiaddr) -> Option<IpAddr> {
    address.to_string().split('/').nth(2)?.parse().ok()
}

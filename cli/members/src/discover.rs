//! Finds coordinators on the local network when the addresses in a join token are missing or stale.
//!
//! Multicast only supplies addresses. The token authenticates the coordinator there, as at any
//! other address.

use lote_coordinator::join::client::{self, Error, Newcomer};
use lote_coordinator::join::message::Answer;
use lote_coordinator::join::token::{ADDRESSES_MAX, Token};
use lote_shared::network::{Config, Identity, Multiaddr, Network, multiaddr};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

const LOOKS: u32 = 40;
const LOOK_EVERY: Duration = Duration::from_millis(500);

pub async fn join(
    token: &Token,
    identity: &Identity,
    newcomer: &Newcomer,
    discovers: bool,
) -> anyhow::Result<Answer> {
    match client::join(token, identity, newcomer).await {
        Err(Error::Unreachable(why)) if discovers => {
            println!(
                "no coordinator answers where the token says; looking on the local network ..."
            );
            look_around(token, identity, newcomer, why).await
        }
        answer => Ok(answer?),
    }
}

async fn look_around(
    token: &Token,
    identity: &Identity,
    newcomer: &Newcomer,
    mut why: String,
) -> anyhow::Result<Answer> {
    // Use a throwaway identity, because this machine is not a member yet.
    let config = Config::new(Identity::ephemeral(), vec![multiaddr("0.0.0.0", 0)]);
    let network = Network::start(Config { discover: true, ..config }).await?;

    let mut looks = 0;
    let mut tried = BTreeSet::new();
    let ports: BTreeSet<&str> =
        token.addresses.iter().filter_map(|address| Some(address.rsplit_once(':')?.1)).collect();
    let answer = loop {
        looks += 1;
        let machines: BTreeSet<IpAddr> = network.neighbours().iter().filter_map(ip_of).collect();
        let new =
            machines.into_iter().filter(|machine| !tried.contains(machine)).collect::<Vec<_>>();
        tried.extend(new.iter().copied());
        let addresses: Vec<String> = new
            .iter()
            .flat_map(|ip| ports.iter().map(move |port| join_address(*ip, port)))
            .collect();

        let mut found = None;
        for some in addresses.chunks(ADDRESSES_MAX) {
            let there = Token { addresses: some.to_vec(), ..token.clone() };
            match client::join(&there, identity, newcomer).await {
                Err(Error::Unreachable(more)) => why = format!("{why}; {more}"),
                answer => found = Some(answer),
            }
            if found.is_some() {
                break;
            }
        }

        match found {
            Some(answer) => break answer,
            None if looks == LOOKS => break Err(Error::Unreachable(why)),
            None => tokio::time::sleep(LOOK_EVERY).await,
        }
    };

    network.shutdown().await;
    Ok(answer?)
}

fn join_address(ip: IpAddr, port: &str) -> String {
    match ip {
        IpAddr::V4(ip) => format!("{ip}:{port}"),
        IpAddr::V6(ip) => format!("[{ip}]:{port}"),
    }
}

fn ip_of(address: &Multiaddr) -> Option<IpAddr> {
    address.to_string().split('/').nth(2)?.parse().ok()
}

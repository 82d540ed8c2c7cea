//! Finds the address that a worker announces: the one in the network over which the machines reach
//! the coordinators.

use crate::membership::local_networks::{address_towards, local_addresses, outward_address};
use crate::servers::member_settings::WorkerSettings;
use lote_shared::network::{Multiaddr, host_and_port, is_loopback};
use lote_worker::Coordinator;
use lote_worker::machine::address::AnnouncedAddress;
use std::net::{IpAddr, Ipv4Addr, ToSocketAddrs};
use std::sync::Arc;

pub async fn find(settings: &WorkerSettings, coordinators: &[Coordinator]) -> AnnouncedAddress {
    if let Some(address) = &settings.advertise {
        return AnnouncedAddress::fixed(address.clone());
    }

    let addresses: Vec<Multiaddr> =
        coordinators.iter().flat_map(|(_, addresses)| addresses).cloned().collect();
    if !addresses.is_empty() && remote_hosts(&addresses).is_empty() {
        return AnnouncedAddress::fixed(Ipv4Addr::LOCALHOST.to_string());
    }

    match settings.p2p_bind {
        Some(bound) if !bound.ip().is_unspecified() => {
            AnnouncedAddress::fixed(bound.ip().to_string())
        }
        _ => {
            let guess = outward_address().to_string();
            AnnouncedAddress::following(guess, Arc::new(find_route_address), addresses).await
        }
    }
}

/// The names and IP addresses that are not loopback.
fn remote_hosts(addresses: &[Multiaddr]) -> Vec<String> {
    let remote = addresses.iter().filter(|address| !is_loopback(address));
    remote.filter_map(host_and_port).map(|(host, _)| host).collect()
}

/// This machine's address on the route to one of the coordinators.
fn find_route_address(coordinators: &[Multiaddr]) -> Result<String, String> {
    let mut own_name = None;
    let mut reason = "there is no IPv4 route to a coordinator".to_owned();

    for host in remote_hosts(coordinators) {
        let Ok(addresses) = (host.as_str(), 0).to_socket_addrs() else {
            reason = format!("the name `{host}` cannot be resolved");
            continue;
        };
        for address in addresses {
            if address.ip().is_loopback() {
                own_name = Some(host.clone());
            } else if let IpAddr::V4(ip) = address.ip()
                && let Some(local_address) = address_towards(ip)
            {
                return Ok(local_address.to_string());
            }
        }
    }

    // Debian resolves a machine's own name to 127.0.1.1, which does not tell the network. But the
    // other machines reach the coordinator by that name, so they reach this worker by it too.
    let name = own_name.ok_or(reason)?;
    let outward = outward_address();
    let has_one_network = !outward.is_loopback()
        && local_addresses().iter().all(|local_address| *local_address == outward);
    Ok(if has_one_network { outward.to_string() } else { name })
}

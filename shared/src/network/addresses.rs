//! Where peers can be reached: addresses given by the join token, the member list, or a setting,
//! and addresses that a search has found.
//!
//! Names are resolved at each dial, so that a machine that moved is found again.

use super::MultiaddrProtocol;
use libp2p::{Multiaddr, PeerId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The maximum number of addresses per peer; the oldest address is evicted first.
const ADDRESSES_PER_PEER_MAX: usize = 8;
/// The maximum number of peers in the address book. Members are far fewer; this only bounds a
/// faulty caller.
const PEERS_MAX: usize = 65_536;
/// The maximum number of addresses to use from one DNS name.
const RESOLVED_PER_NAME_MAX: usize = 8;
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(3);

/// The maximum number of peers learnt by multicast, which anybody on the local network can send.
const DISCOVERED_MAX: usize = 1_024;

type AddressesByPeer = BTreeMap<PeerId, VecDeque<Multiaddr>>;

/// Returns the current addresses of a gateway that leads to the coordinators, or the reason why
/// they are not known. It may block.
pub type GatewayLookup = Arc<dyn Fn() -> Result<Vec<Multiaddr>, String> + Send + Sync>;

/// Known addresses, newest first.
#[derive(Default)]
pub(super) struct AddressBook {
    configured: Mutex<AddressesByPeer>,
    /// The addresses that a search has found. A forged address is harmless: every peer must prove
    /// its identity when it is dialled.
    discovered: Mutex<AddressesByPeer>,
    /// The names that only a search looks up, because a look-up may delay a dial by seconds.
    host_names: Mutex<BTreeMap<PeerId, String>>,
    /// If it is set, no other address of a coordinator is dialled.
    pub(super) gateway: OnceLock<GatewayLookup>,
}

fn insert_address(
    book: &mut AddressesByPeer,
    peer: PeerId,
    address: Multiaddr,
    peers_max: usize,
) -> bool {
    if book.len() >= peers_max && !book.contains_key(&peer) {
        return false;
    }

    let known = book.entry(peer).or_default();
    known.retain(|other| *other != address);
    known.push_front(address);
    known.truncate(ADDRESSES_PER_PEER_MAX);
    true
}

impl AddressBook {
    /// Adds an address without its final `/p2p/…` part. An address that is already known becomes
    /// the newest.
    pub(super) fn add(&self, peer: PeerId, address: Multiaddr) {
        let Some(address) = without_peer(peer, address) else { return };
        if !insert_address(&mut self.configured.lock(), peer, address, PEERS_MAX) {
            tracing::warn!(
                %peer,
                "ignored a peer's address, because the table of known addresses is full"
            );
        }
    }

    /// Records an address that a search has found.
    pub(super) fn add_discovered(&self, peer: PeerId, address: Multiaddr) {
        if let Some(address) = without_peer(peer, address) {
            insert_address(&mut self.discovered.lock(), peer, address, DISCOVERED_MAX);
        }
    }

    pub(super) fn all_discovered(&self) -> Vec<Multiaddr> {
        self.discovered.lock().values().flatten().cloned().collect()
    }

    pub(super) fn get(&self, peer: &PeerId) -> Vec<Multiaddr> {
        let mut addresses: Vec<Multiaddr> = Vec::new();
        for book in [&self.configured, &self.discovered] {
            addresses.extend(book.lock().get(peer).into_iter().flatten().cloned());
        }

        let mut seen = BTreeSet::new();
        addresses.retain(|address| seen.insert(address.to_vec()));
        addresses
    }

    pub(super) fn set_host_name(&self, peer: PeerId, name: String) {
        self.host_names.lock().insert(peer, name);
    }

    pub(super) fn host_name(&self, peer: &PeerId) -> Option<String> {
        self.host_names.lock().get(peer).cloned()
    }

    pub(super) fn forget(&self, peer: &PeerId) {
        self.configured.lock().remove(peer);
        self.discovered.lock().remove(peer);
        self.host_names.lock().remove(peer);
    }
}

/// Builds the multiaddress for an IP address or host name.
pub fn multiaddr(host: &str, port: u16) -> Multiaddr {
    let host_part = match host.parse::<IpAddr>() {
        Ok(ip) => ip.into(),
        Err(_) => MultiaddrProtocol::Dns(host.into()),
    };
    Multiaddr::empty().with(host_part).with(MultiaddrProtocol::Tcp(port))
}

/// The reverse of [`multiaddr`]; `None` for an address of another form.
pub fn host_and_port(address: &Multiaddr) -> Option<(String, u16)> {
    let mut parts = address.iter();
    let host = match parts.next()? {
        MultiaddrProtocol::Ip4(ip) => ip.to_string(),
        MultiaddrProtocol::Ip6(ip) => ip.to_string(),
        _ => dns_name(address)?,
    };

    let MultiaddrProtocol::Tcp(port) = parts.next()? else { return None };
    Some((host, port))
}

/// Whether the address leads to this machine on every machine.
pub fn is_loopback(address: &Multiaddr) -> bool {
    host_and_port(address).is_some_and(|(host, _)| {
        host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    })
}

/// The address with the same port on this machine.
pub(super) fn at_loopback(address: &Multiaddr) -> Option<Multiaddr> {
    match address.iter().next()? {
        MultiaddrProtocol::Ip6(_) => with_ip(address, Ipv6Addr::LOCALHOST.into()),
        _ => with_ip(address, Ipv4Addr::LOCALHOST.into()),
    }
}

/// Strips the final `/p2p/…` part; `None` if it names a different peer.
fn without_peer(peer: PeerId, address: Multiaddr) -> Option<Multiaddr> {
    match address.iter().last() {
        Some(MultiaddrProtocol::P2p(named)) if named != peer => {
            tracing::warn!(%peer, %address, "ignored an address that belongs to another peer");
            None
        }
        _ => Some(strip_peer_id(address)),
    }
}

/// The address without a final `/p2p/…` part.
pub(super) fn strip_peer_id(mut address: Multiaddr) -> Multiaddr {
    if let Some(MultiaddrProtocol::P2p(_)) = address.iter().last() {
        address.pop();
    }
    address
}

/// Returns the DNS name at the start of the address, if any.
fn dns_name(address: &Multiaddr) -> Option<String> {
    match address.iter().next() {
        Some(
            MultiaddrProtocol::Dns(name)
            | MultiaddrProtocol::Dns4(name)
            | MultiaddrProtocol::Dns6(name),
        ) => Some(name.into_owned()),
        _ => None,
    }
}

pub(super) fn need_resolving(addresses: &[Multiaddr]) -> bool {
    addresses.iter().any(|address| dns_name(address).is_some())
}

/// The IP addresses of the gateway; empty if the lookup fails.
pub(super) async fn resolve_gateway(lookup: GatewayLookup) -> Vec<Multiaddr> {
    let looking_up = tokio::task::spawn_blocking(move || lookup());
    let reason = match tokio::time::timeout(RESOLVE_TIMEOUT, looking_up).await {
        Ok(Ok(Ok(addresses))) => return resolve(addresses).await,
        Ok(Ok(Err(reason))) => reason,
        Ok(Err(error)) => error.to_string(),
        Err(_) => "the lookup timed out".to_owned(),
    };

    tracing::info!(reason, "could not look up the address of the gateway");
    Vec::new()
}

/// Resolves DNS names to IP addresses, and drops the names that cannot be resolved.
pub(super) async fn resolve(addresses: Vec<Multiaddr>) -> Vec<Multiaddr> {
    let mut resolved = Vec::new();
    for address in addresses {
        let Some(name) = dns_name(&address) else {
            resolved.push(address);
            continue;
        };

        match tokio::time::timeout(RESOLVE_TIMEOUT, tokio::net::lookup_host((name.as_str(), 0)))
            .await
        {
            Ok(Ok(sockets)) => {
                let ips = sockets
                    .map(|socket| socket.ip())
                    .filter(|ip| matches_ip_version(&address, *ip));
                resolved
                    .extend(ips.take(RESOLVED_PER_NAME_MAX).filter_map(|ip| with_ip(&address, ip)));
            }
            Ok(Err(error)) => tracing::debug!(%name, %error, "name was not resolved"),
            Err(_) => tracing::debug!(%name, "resolving the name took too long"),
        }
    }
    resolved
}

fn matches_ip_version(address: &Multiaddr, ip: IpAddr) -> bool {
    match address.iter().next() {
        Some(MultiaddrProtocol::Dns4(_)) => ip.is_ipv4(),
        Some(MultiaddrProtocol::Dns6(_)) => ip.is_ipv6(),
        _ => true,
    }
}

fn with_ip(address: &Multiaddr, ip: IpAddr) -> Option<Multiaddr> {
    address.replace(0, |_| Some(ip.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> Multiaddr {
        text.parse().unwrap()
    }

    #[test]
    fn newest_first_without_repeats_and_bounded() {
        let book = AddressBook::default();
        let peer = PeerId::random();
        for port in 1..=9 {
            book.add(peer, address(&format!("/ip4/10.0.0.1/tcp/{port}")));
        }
        book.add(peer, address(&format!("/ip4/10.0.0.1/tcp/5/p2p/{peer}")));
        let ports: Vec<String> = book.get(&peer).iter().map(|a| a.to_string()).collect();
        let expected = [5, 9, 8, 7, 6, 4, 3, 2].map(|port| format!("/ip4/10.0.0.1/tcp/{port}"));
        assert_eq!(ports, expected);
    }

    #[test]
    fn an_address_of_somebody_else_is_not_kept() {
        let book = AddressBook::default();
        let peer = PeerId::random();
        book.add(peer, address(&format!("/ip4/10.0.0.1/tcp/5/p2p/{}", PeerId::random())));
        assert!(book.get(&peer).is_empty());
    }

    #[test]
    fn discovered_addresses_come_last_and_are_forgotten_with_their_peer() {
        let book = AddressBook::default();
        let peer = PeerId::random();
        let [told, heard] = [5, 6].map(|port| address(&format!("/ip4/10.0.0.1/tcp/{port}")));
        book.add_discovered(peer, heard.clone().with(MultiaddrProtocol::P2p(peer)));
        book.add_discovered(peer, told.clone());
        book.add(peer, told.clone());
        assert_eq!(book.get(&peer), [told, heard]);

        book.set_host_name(peer, "node1".to_owned());
        book.forget(&peer);
        assert_eq!((book.get(&peer), book.host_name(&peer)), (vec![], None));

        (0..2 * DISCOVERED_MAX)
            .for_each(|_| book.add_discovered(PeerId::random(), address("/ip4/10.0.0.1/tcp/7")));
        assert_eq!(book.all_discovered().len(), DISCOVERED_MAX);
    }

    #[tokio::test]
    async fn names_become_addresses() {
        let given = vec![address("/dns4/localhost/tcp/7"), address("/ip4/10.0.0.1/tcp/5")];
        assert!(need_resolving(&given) && !need_resolving(&given[1..]));
        let resolved = resolve(given).await;
        assert_eq!(resolved, [address("/ip4/127.0.0.1/tcp/7"), address("/ip4/10.0.0.1/tcp/5")]);
    }
}

//! Where peers can be reached: addresses given by the join token, the member list, or a setting.
//!
//! Names are resolved at each dial, so that a machine that moved is found again.

use super::MultiaddrProtocol;
use libp2p::{Multiaddr, PeerId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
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
const FOUND_MAX: usize = 1_024;

type Addresses = BTreeMap<PeerId, VecDeque<Multiaddr>>;

/// Known addresses, newest first.
#[derive(Default)]
pub(super) struct AddressBook {
    told: Mutex<Addresses>,
    /// The addresses from multicast discovery. A forged address is harmless: every peer must prove
    /// its identity when it is dialled.
    found: Mutex<Addresses>,
}

fn enter(book: &mut Addresses, peer: PeerId, address: Multiaddr, most: usize) -> bool {
    if book.len() >= most && !book.contains_key(&peer) {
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
        if !enter(&mut self.told.lock(), peer, address, PEERS_MAX) {
            tracing::warn!(%peer, "ignored an address: the address book is full");
        }
    }

    /// Records an address that was announced by multicast.
    pub(super) fn found(&self, peer: PeerId, address: Multiaddr) {
        if let Some(address) = without_peer(peer, address) {
            enter(&mut self.found.lock(), peer, address, FOUND_MAX);
        }
    }

    /// Removes a multicast address that has expired.
    pub(super) fn lost(&self, peer: PeerId, address: Multiaddr) {
        let address = bare(address);
        let mut found = self.found.lock();
        if let Some(known) = found.get_mut(&peer) {
            known.retain(|other| *other != address);
            if known.is_empty() {
                found.remove(&peer);
            }
        }
    }

    pub(super) fn all_found(&self) -> Vec<Multiaddr> {
        self.found.lock().values().flatten().cloned().collect()
    }

    pub(super) fn get(&self, peer: &PeerId) -> Vec<Multiaddr> {
        let mut all: Vec<Multiaddr> = Vec::new();
        for book in [&self.told, &self.found] {
            all.extend(book.lock().get(peer).into_iter().flatten().cloned());
        }

        let mut seen = BTreeSet::new();
        all.retain(|address| seen.insert(address.to_vec()));
        all
    }

    pub(super) fn forget(&self, peer: &PeerId) {
        self.told.lock().remove(peer);
    }
}

/// Builds the multiaddress for an IP address or host name.
pub fn multiaddr(host: &str, port: u16) -> Multiaddr {
    let machine = match host.parse::<IpAddr>() {
        Ok(ip) => ip.into(),
        Err(_) => MultiaddrProtocol::Dns(host.into()),
    };
    Multiaddr::empty().with(machine).with(MultiaddrProtocol::Tcp(port))
}

/// Strips the final `/p2p/…` part; `None` if it names a different peer.
fn without_peer(peer: PeerId, address: Multiaddr) -> Option<Multiaddr> {
    match address.iter().last() {
        Some(MultiaddrProtocol::P2p(named)) if named != peer => {
            tracing::warn!(%peer, %address, "ignored an address that belongs to another peer");
            None
        }
        _ => Some(bare(address)),
    }
}

/// The address without a final `/p2p/…` part.
pub(super) fn bare(mut address: Multiaddr) -> Multiaddr {
    if let Some(MultiaddrProtocol::P2p(_)) = address.iter().last() {
        address.pop();
    }
    address
}

/// Returns the DNS name at the start of the address, if any.
fn name_of(address: &Multiaddr) -> Option<String> {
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
    addresses.iter().any(|address| name_of(address).is_some())
}

/// Resolves DNS names to IP addresses, and drops the names that cannot be resolved.
pub(super) async fn resolve(addresses: Vec<Multiaddr>) -> Vec<Multiaddr> {
    let mut resolved = Vec::new();
    for address in addresses {
        let Some(name) = name_of(&address) else {
            resolved.push(address);
            continue;
        };

        match tokio::time::timeout(RESOLVE_TIMEOUT, tokio::net::lookup_host((name.as_str(), 0)))
            .await
        {
            Ok(Ok(found)) => {
                let ips = found.map(|socket| socket.ip()).filter(|ip| fits(&address, *ip));
                resolved
                    .extend(ips.take(RESOLVED_PER_NAME_MAX).filter_map(|ip| with_ip(&address, ip)));
            }
            Ok(Err(error)) => tracing::debug!(%name, %error, "name was not resolved"),
            Err(_) => tracing::debug!(%name, "resolving the name took too long"),
        }
    }
    resolved
}

fn fits(address: &Multiaddr, ip: IpAddr) -> bool {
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
    fn what_was_heard_by_multicast_comes_last_and_goes_again() {
        let book = AddressBook::default();
        let peer = PeerId::random();
        let [told, heard] = [5, 6].map(|port| address(&format!("/ip4/10.0.0.1/tcp/{port}")));
        book.found(peer, heard.clone().with(MultiaddrProtocol::P2p(peer)));
        book.found(peer, told.clone());
        book.add(peer, told.clone());
        assert_eq!(book.get(&peer), [told.clone(), heard.clone()]);
        book.lost(peer, heard.with(MultiaddrProtocol::P2p(peer)));
        assert_eq!((book.get(&peer), book.all_found().len()), (vec![told], 1));
        (0..2 * FOUND_MAX)
            .for_each(|_| book.found(PeerId::random(), address("/ip4/10.0.0.1/tcp/7")));
        assert_eq!(book.all_found().len(), FOUND_MAX);
    }

    #[tokio::test]
    async fn names_become_addresses() {
        let given = vec![address("/dns4/localhost/tcp/7"), address("/ip4/10.0.0.1/tcp/5")];
        assert!(need_resolving(&given) && !need_resolving(&given[1..]));
        let resolved = resolve(given).await;
        assert_eq!(resolved, [address("/ip4/127.0.0.1/tcp/7"), address("/ip4/10.0.0.1/tcp/5")]);
    }
}

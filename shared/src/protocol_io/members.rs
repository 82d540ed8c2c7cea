//! Encodes and parses the member lists that peers exchange.
//!
//! A received list is untrusted: [`read`] keeps only valid entries and limits their number.

pub use lote_types::protocol::members::*;

use crate::network::{Multiaddr, PeerId};

/// A validated entry of a received member list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParsedMember {
    pub peer: PeerId,
    pub role: PeerRole,
    pub addresses: Vec<Multiaddr>,
}

/// Returns a member in its wire format.
pub fn member(peer: PeerId, role: PeerRole, addresses: &[Multiaddr]) -> Member {
    let addresses = addresses.iter().take(ADDRESSES_MAX).map(Multiaddr::to_string).collect();
    Member { peer: peer.to_string(), role, addresses, storage: None }
}

/// Returns the valid members in their original order, without duplicates.
pub fn read(members: &[Member]) -> Vec<ParsedMember> {
    let mut seen = std::collections::BTreeSet::new();
    let parse = |member: &Member| {
        let peer: PeerId = member.peer.parse().ok()?;
        let addresses = member.addresses.iter().take(ADDRESSES_MAX);
        let addresses = addresses.filter_map(|address| address.parse().ok()).collect();
        Some(ParsedMember { peer, role: member.role, addresses })
    };

    let parsed = members.iter().take(MEMBERS_MAX).filter_map(parse);
    parsed.filter(|member| seen.insert(member.peer)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_makes_no_sense_is_left_out() {
        let [a, b] = [(); 2].map(|()| PeerId::random());
        let address: Multiaddr = "/ip4/10.0.0.1/tcp/11010".parse().unwrap();
        let good = member(a, PeerRole::Coordinator, std::slice::from_ref(&address));
        let mut odd = member(b, PeerRole::Worker, &[]);
        odd.addresses = vec!["no address".into(); 3];
        odd.addresses.extend(vec![address.to_string(); ADDRESSES_MAX]);
        let nobody = Member { peer: "nobody".into(), ..good.clone() };
        let known = read(&[good.clone(), nobody, odd, good]);
        assert_eq!(known.len(), 2);
        assert_eq!(
            known[0],
            ParsedMember { peer: a, role: PeerRole::Coordinator, addresses: vec![address] }
        );
        assert_eq!((known[1].peer, known[1].addresses.len()), (b, ADDRESSES_MAX - 3));
    }
}

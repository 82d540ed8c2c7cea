//! Peer ids by number, the same in every run.

use lote_shared::network::PeerId;

/// The bytes before the key in a peer id. They mark the key as unhashed, and give its length and
/// type.
const PEER_ID_PREFIX: [u8; 6] = [0x00, 0x24, 0x08, 0x01, 0x12, 0x20];

/// Returns the peer id for this number. No private key exists for it.
pub fn peer(number: u64) -> PeerId {
    let mut bytes = PEER_ID_PREFIX.to_vec();
    bytes.extend(number.to_be_bytes().iter().cycle().take(32));
    PeerId::from_bytes(&bytes).expect("a well-formed peer id")
}

/// Returns the number from which a peer id was made.
pub fn peer_number(peer: &PeerId) -> Option<u64> {
    let bytes = peer.to_bytes();
    bytes.get(PEER_ID_PREFIX.len()..)?.first_chunk().map(|number| u64::from_be_bytes(*number))
}

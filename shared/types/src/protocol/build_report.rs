//! Reports a coordinator's build: a peer opens a `Protocol::Build` stream, and the coordinator
//! answers with one frame.
//!
//! All builds must understand this protocol and its message, so neither may change. Any new
//! information needs its own protocol.

use serde::{Deserialize, Serialize};

/// The build, and the first and the last cluster version that it supports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BuildReport {
    pub software: String,
    pub oldest: u32,
    pub newest: u32,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::codec;

    #[test]
    fn the_bytes_on_the_wire_stay() {
        let build = BuildReport { software: "0.1".to_owned(), oldest: 1, newest: 2 };
        let bytes = codec::encode(1, &build).unwrap();
        assert_eq!(bytes, [1, 1, 3, b'0', b'.', b'1', 1, 2]);
        assert_eq!(codec::decode::<BuildReport>(1, &bytes, 100).unwrap(), build);
    }
}
